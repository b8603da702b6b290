//! Deterministic simulation of whole clusters on one thread. The production event loop, Raft,
//! storage and ledger code runs on virtual time, over a faulty disk and a faulty network.
//!
//! A seed determines the configuration, the faults and the task scheduling, so it always gives the
//! same run and trace hash. Workloads exercise tasks, calls, keys, locks, watches, policy swaps,
//! idempotency keys, standbys, worker nodes, deployments, swarms, workflows, sessions, quotas,
//! membership changes and upgrades. Checkers inspect every disk change, frame and applied entry.
//! Finally all faults are healed: every acknowledged task must finish, and every acknowledged blob
//! must be readable.
//!
//! * `disk`, `network` and the crate `quorate-sim-runtime`: the simulated environment. `cluster`:
//!   the nodes in it.
//! * `config`: the parameters of a run. `chaos`: its faults. `workload`: its clients.
//! * `world`: routes observations to the `trace` and the `checkers`.
//! * `runner`: [`run_seed`] and [`run_batch`]. A seed that violates an invariant, panics or hangs
//!   is reported with the command that replays it.
//! * `scenarios`: scripted partitions, failovers, leader transfers, backlogs, upgrades, a rogue
//!   worker node, restarts, racing idempotency keys, caps, and blobs under changes of the voters.

#![forbid(unsafe_code)]

mod chaos;
mod checkers;
mod cluster;
mod config;
mod disk;
mod invariant;
pub mod linearizability;
mod network;
mod runner;
mod scenarios;
mod stats;
mod trace;
mod workload;
mod world;

use quorate_sim_runtime as runtime;

pub use config::bug_names::{UnknownBug, enabled_bugs, inject_bug};
pub use config::{NODES_MAX, PROFILES, Plan, WORKERS_MAX};
pub use invariant::{Invariant, Violation};
pub use quorate_raft::Profile;
pub use runner::batch::{Budget, Failure, Summary, run_batch};
pub use runner::injected_bugs::{BUGS, Bug, Detection, RECORDED_SEEDS_PATH};
pub use runner::shrink::{Shrunk, shrink};
pub use runner::{COMMIT, Outcome, replay, run_seed};
pub use scenarios::back_pressure::run_capped_workflow;
pub use scenarios::blobs::run_blob_churn;
pub use scenarios::failover::{Failover, LeaderExit, run_failover};
pub use scenarios::growth::run_growth;
pub use scenarios::initial_raise::{run_leader_loss_before_raise, run_raise_with_lost_server};
pub use scenarios::machines::{run_full_disk, run_hung_disk, run_wrong_clocks};
pub use scenarios::once_steps::run_payment;
pub use scenarios::ordering::{run_backlog, run_transfers};
pub use scenarios::partition::{
    LEADERLESS_MAX, Partition, PartitionReport, PartitionScenario, idle_elections, run_partition,
};
pub use scenarios::paused_runs::{run_cancelled_turn, run_paused_turn};
pub use scenarios::restarts::run_restarts;
pub use scenarios::rogue_worker::run_rogue_worker;
pub use scenarios::rolling_upgrade::{UpgradeReport, run_rolling_upgrade};
pub use scenarios::task_keys::run_key_races;
pub use stats::{
    ARCHIVE_COUNTER, COLD_COUNTERS, COMPACTION_COUNTERS, QUOTA_COUNTER, RARE_COUNTERS,
    SESSION_COUNTERS, Stats, WORKER_COUNTERS, WORKFLOW_COUNTERS,
};
