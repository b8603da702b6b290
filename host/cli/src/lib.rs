//! The `quorate` command line. Two binaries share it: `quorate`, and `quorate-faulty`, which
//! injects the fault named by its first arguments.
//!
//! `args` defines the commands and `commands` runs them. Most send a request to a node, print the
//! response through `output`, and return one of eight exit codes. An error is printed once, with
//! its causes and a next step. No command reports success before its effect is committed.

#![forbid(unsafe_code)]

mod allocator;
mod args;
mod commands;
mod context;
mod deadline;
mod entry;
mod exit;
mod input;
mod keys;
mod launch;
pub mod load;
pub mod local;
mod logging;
mod output;
mod plugin;
pub mod ports;
mod process;
mod signals;

pub use entry::{main, report_error};
pub use launch::{FaultArgError, Launch};
