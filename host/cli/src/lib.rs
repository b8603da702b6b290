//! The `quorate` command line. Two binaries share it: `quorate`, and `quorate-faulty`, which
//! injects the fault named by its first arguments.
//!
//! `args` defines the commands and `commands` runs them. Most send a request to a node, print the
//! response through `output`, and return one of eight exit codes. An error is printed once, with
//! its causes and a next step. No command reports success before its effect is committed.

#![forbid(unsafe_code)]

mod args;
mod cluster_args;
mod context;
mod demo;
mod dev;
mod exit;
mod key_args;
mod launch;
pub mod local;
mod node_run;
mod output;
mod plugin;
mod policy_args;
pub mod ports;
mod program;
mod run_args;
mod seats;
mod signals;
mod sim;
mod sim_args;
mod sim_policy;
mod verbs;

pub use launch::{FaultArgError, Launch};
pub use program::{main, report_error};

/// The allocator of both binaries. Under 256 B writes, a node spent an eighth of its time in the C
/// library's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
