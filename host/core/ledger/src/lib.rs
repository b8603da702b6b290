//! The replicated state machine: nodes, agents, the policy in each slot, tasks and keys.
//!
//! There are two state machines, `System` and `Shard`, each with its own commands. A group runs
//! either or both. An *adoption* entry copies a change from the system into a shard. Changes that
//! span both are fenced rather than atomic: the system commits a new epoch (an agent's incarnation
//! or a policy's activation), the shard adopts it, and from that entry on the shard rejects
//! assignments under any other epoch.
//!
//! The state is a deterministic function of the applied entries. The crate has no clock (the leader
//! stamps each entry), no entropy (jitter is seeded by the task id), no floats and no hash maps.
//! The maps are persistent, so a clone costs a few reference counts and readers can hold a view
//! indefinitely. Replicas at the same index have the same [`Ledger::digest`].
//!
//! Reasons, audit entries and errors recorded under a request id or idempotency key are part of the
//! state. Their text must not change within a feature level, or nodes of different releases would
//! compute different digests.
//!
//! Each state machine consists of parts with private state, which the headers of `shard` and `system`
//! list. Imports run one way, in the order that `tests/tidy.rs` lists: `command` and the other shared
//! modules are below the state machines, and `query` and `views` are above the `ledger`.

#![forbid(unsafe_code)]

mod adoptions;
mod agent_set;
mod blob_uses;
mod caps;
mod clock;
mod command;
mod feature_level;
mod feeds;
mod generation_reset;
mod kv;
mod ledger;
mod limits;
mod maps;
mod mentions;
mod mirror;
mod outcome;
mod query;
mod recent;
mod set_hash;
mod shard;
mod snapshot;
mod snapshot_parts;
mod stores;
mod system;
mod views;

#[cfg(test)]
mod tests;

pub use self::feature_level::FEATURE_LEVEL_MIN;
pub use adoptions::Adoptions;
pub use agent_set::AgentSet;
pub use blob_uses::{BlobUse, UseKind};
pub use clock::{CLOCK_STEP_MIN, ClockOffset};
pub use command::AttachmentChange;
pub use command::{
    Activate, Actor, AdoptedStatus, Advance, AgentAdoption, AgentMove, Assignment, AuditNote,
    Batching, ClusterCommand, ClusterMember, Command, CommandKind, DeploymentCommand, LostAttempt,
    NewDeployment, NodeDown, NodeUp, Offer, Placement, PolicyAdoption, Reencrypted, Reservation,
    Resumption, RetireAgent, Retry, Revert, Review, SLOT_BALANCER, SLOT_FAILURE, ScheduleCommand,
    ScheduleStep, SetCapabilities, ShardCommand, SystemCommand, TaskBatch, Unarchived,
    UnusedVersions,
};
pub use feeds::{AgentChange, AgentFeed, LeaseFeed};
pub use generation_reset::GenerationReset;
pub use ledger::Ledger;
pub use limits::{
    GENERATION_GAP, TaskLimits, check_agent, check_name, check_options, check_payload,
    check_plain_name, check_plan, check_policy, check_task,
};
pub use mentions::mentions;
pub use mirror::TaskRecord;
pub use outcome::{Applied, ApplyError, AssignError, Outcome, RestoreError};
pub use query::{AttemptInfo, AttemptTiming, Backlog, LiveEvents, ReadyTask, TaskRouting};
pub use query::{EventPage, EventPart, LoadedEvents, PlacementInputs, pack_mentions};
pub use quorate_types::feature_level::FEATURE_LEVEL_SUPPORTED;
pub use shard::fairness::{Claims, Turn};
pub use shard::journals::large_values::{large_step_value, large_values_refusal};
pub use shard::packs::{Drafts, ListedPack, PackDraft, PackError};
pub use shard::schedules::{Schedule, check_schedule};
pub use shard::session_packs::{MergedPack, MergedParts, SessionDraft, SessionDrafts};
pub use shard::spec::SharedSpec;
pub use snapshot::Restorer;
pub use snapshot_parts::SnapshotParts;
pub use stores::Store;
pub use system::agents::Tag;
pub use system::deployments::{REPLICA_STOPPED, check_deployment};
pub use system::members::MemberList;
pub use system::records::{Agent, Deployment, Node, Policy, Replica, Retired, Role, Standing};
pub use system::slots::{Rollout, SlotHistory};
pub use views::{
    ArchiveRead, AttachmentIndex, ColdRead, SessionRead, StoreGauge, TaskRead, Views, WantedPack,
};
