//! The invariant checkers, one per file. Each records what it observes and returns a verdict. A
//! [`GroupChecker`] holds the checkers of one Raft group; [`Checkers`] holds the cluster-wide ones.
//!
//! | Event | Checkers |
//! |---|---|
//! | a file is written, truncated, synced, renamed or removed, or a directory is synced | `entries`, on the node's log |
//! | a frame is sent or delivered, or a peer connects or disconnects | `entries`, on the sender's or receiver's log |
//! | entries are applied | `archive`, `entries`, `committed` (same entries, and on a quorum), `states`, `tasks`, `policies`, `epochs`, `locks`, `primaries`, `priority`, `quotas`, `schedules`, `sessions`, `workflows` |
//! | a snapshot is installed | `states`, `committed` |
//! | the leader or term changes | `leaders`, `terms`; `committed`, on a new leader's log |
//! | a node restarts | `committed`, on all logs before any message arrives; `terms` and `committed` once the node is up |
//! | a voter change is appended or applied, or a leader is elected | `voters`, `workers`, `blobs` |
//! | a node replies to a request | `tasks`, `policies`, `calls`, `blobs`; the workload checks deadlines |
//! | an agent starts a call | `calls`, `swarms` |
//! | a node loads a deployment, or starts or stops a replica | `deployments` |
//! | a swarm's leader is read or answers a call | `swarms` |
//! | a KV client gets a reply or gives up | `keys`, which checks the history at the end |
//! | a contender gets a lease or a lock, or writes a guarded key | `locks` |
//! | a worker writes or reads a journal, or a signal is accepted | `workflows` |
//! | a client or a worker reads a session's state, or a reader gets events | `sessions` |
//! | a watch receives changes or a compaction error | `watches` |
//! | a compaction ends | `blobs`; `erasure`, if it is complete |
//! | the run ends with all faults healed | `states` (recomputed digest), `tasks`, `keys`, `watches`, `blobs`, `workers`, `deployments`, `swarms`, `sessions`, `workflows` |
//!
//! An acknowledgement sent before its fsync is detected at the next power loss, when the recovered
//! log lacks a committed entry.

pub(crate) mod archive;
mod blobs;
mod calls;
pub(crate) mod clocks;
mod committed;
mod deployments;
mod entries;
mod epochs;
pub(crate) mod erasure;
mod group;
pub(crate) mod keys;
mod leaders;
mod locks;
mod log_view;
mod policies;
mod primaries;
mod priority;
pub(crate) mod quotas;
mod schedules;
pub(crate) mod sessions;
mod states;
mod swarms;
mod tasks;
mod terms;
mod voters;
mod watches;
mod workers;
mod workflows;

pub(crate) use calls::{AGAIN, ONCE};
pub(crate) use group::GroupChecker;
pub(crate) use locks::LOCK_NAMES;
pub(crate) use log_view::{GroupLog, LogView};
pub(crate) use primaries::PAIR;
pub(crate) use swarms::{BROADCAST, Swarms};
pub(crate) use tasks::{DEPLOYED, result_under};
pub(crate) use workers::Workers;
pub(crate) use workflows::program;

/// The checkers that span all groups, nodes and restarts.
#[derive(Default)]
pub(crate) struct Checkers {
    pub(crate) blobs: blobs::Blobs,
    pub(crate) calls: calls::Calls,
    pub(crate) deployments: deployments::Deployments,
    pub(crate) epochs: epochs::Epochs,
    pub(crate) erasure: erasure::Erasure,
    pub(crate) keys: keys::Keys,
    pub(crate) locks: locks::Locks,
    pub(crate) policies: policies::Policies,
    pub(crate) primaries: primaries::Primaries,
    pub(crate) priority: priority::Priority,
    pub(crate) schedules: schedules::Schedules,
    pub(crate) sessions: sessions::Sessions,
    pub(crate) swarms: swarms::Swarms,
    pub(crate) tasks: tasks::Tasks,
    pub(crate) watches: watches::Watches,
    pub(crate) workers: workers::Workers,
    pub(crate) workflows: workflows::Workflows,
    pub(crate) quotas: quotas::Quotas,
    pub(crate) archive: archive::Archive,
}
