//! The command line as a user runs it: output, exit codes and plugin toolchains.

mod commands;
mod plugins;
mod sim;
mod sim_policy;
