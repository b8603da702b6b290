//! Deterministic simulation of whole clusters on one thread. The production event loop, Raft,
//! storage and ledger code runs on virtual time, over a faulty disk and a faulty network.
//!
//! A seed determines the configuration, the faults and the task scheduling, so it always gives the
//! same run and trace hash. Workloads exercise tasks, calls, keys, locks, watches, policy swaps,
//! membership changes and upgrades. Checkers inspect every disk change, frame and applied entry.
//! Finally all faults are healed: every acknowledged task must finish, and every acknowledged blob
//! must be readable.
//!
//! * `runtime`, `disk`, `network`: the simulated environment. `cluster`: the nodes in it.
//! * `config`: the parameters of a run. `chaos`: its faults. `workload`: its clients.
//! * `world`: routes observations to the `trace` and the `checkers`.
//! * `runner`: [`run_seed`] and [`run_many`]. A seed that violates an invariant, panics or hangs is
//!   reported with the command that replays it.
//! * `scenarios`: scripted partitions, failovers and upgrades.

#![forbid(unsafe_code)]

mod chaos;
mod checkers;
mod desk;
mod disk;
mod failover;
mod fleet;
mod guests;
mod knobs;
mod law;
pub mod linear;
mod many;
mod members;
mod node;
mod planted;
mod run;
mod runtime;
mod schedule;
mod shrink;
mod stage;
mod tally;
mod trace;
mod traps;
mod updates;
mod wire;
mod workload;
mod world;

pub use failover::{Exit, Failover, play_failover};
pub use knobs::{NODES_MAX, PROFILES, Plan};
pub use law::{Law, Violation};
pub use many::{Budget, COMMIT, Failure, Summary, run_many};
pub use planted::{BUGS, Bug, Detection, RECORD, UnknownFault, enabled_bugs, plant};
pub use quorate_raft::Profile;
pub use run::{Outcome, replay, run_seed};
pub use shrink::{Shrunk, shrink};
pub use tally::{RARE, Tally};
pub use traps::{LEADERLESS_MAX, Scene, Seen, Trap, idle_elections, play_trap};
pub use updates::{UpgradeReport, play_updates};
