//! The command line as a user runs it: output, exit codes and plugin toolchains.

mod access;
mod backups;
mod bench;
mod commands;
mod failures;
mod input;
mod locks;
mod mcp;
mod misread;
mod pauses;
mod plugins;
mod recovery;
mod repeats;
mod scope;
mod sessions;
mod setup;
mod shared;
mod sim;
mod sim_policy;
mod sim_trace;
mod terminal;
mod workflows;
