//! A real node: tokio for a runtime, files for a disk, libp2p for a wire, wasmtime
//! for its guests. Everything that decides is elsewhere; this room only supplies.
//!
//! * [`anew`]: a data directory in which another era of the cluster begins.
//! * [`config`]: the node file.
//! * [`council`]: this node's part in one.
//! * `disk`: the `Disk` seam over files.
//! * `agents`, `policies`: components as the crank's guests; `hosted`: one agent, `versions`: what is
//!   compiled of them.
//! * `figures`: what `/metrics` says of its rooms.
//! * `network`: its peers; `learnt`: what policies know; `secrets`: keys and tokens.
//! * [`node`]: start and stop.
//! * [`storage`]: a data directory that no node has open, for people.
//!
//! What other crates await is boxed here: an `async fn` is compiled again in every crate that awaits
//! it, and these bring a whole node along.

#![forbid(unsafe_code)]

mod agents;
pub mod anew;
pub mod config;
pub mod council;
mod disk;
mod figures;
mod home;
mod hosted;
mod judge;
mod network;
pub mod node;
mod notes;
mod policies;
mod reach;
mod secrets;
pub mod storage;
mod versions;

pub use config::{ConfigError, NodeConfig};
pub use disk::{FileDisk, FileDiskError, sync_name};
pub use node::{Node, StartError, builtin_balancers};
pub use quorate_crank::AdmissionError;
pub use quorate_storage::BackupError;
pub use quorate_wasm::{
    Class, CompilerProgram, Grant, Outline, PolicyHost, PolicyLimits, builtin::World, check,
    compile_order, componentize, pace,
};
pub use secrets::{new_key, peer_id_of, read_token};
