//! Feature levels: the versions of the replicated rules that a cluster can agree on.

pub use quorate_types::limits::{
    FEATURE_LEVEL_ACCESS, FEATURE_LEVEL_FAILURE_HANDLING, FEATURE_LEVEL_IDEMPOTENCY,
    FEATURE_LEVEL_QUEUES, FEATURE_LEVEL_SWARMS, FEATURE_LEVEL_WORKERS,
};

use quorate_types::access::AccessChange;
use quorate_types::plugin::RegistryChange;
use quorate_types::worker::FEATURE_LEVEL_HANDLERS;

use crate::command::{AdoptedStatus, ClusterCommand, Command, ShardCommand, SystemCommand};
use crate::shard::schedules::ScheduleCommand;

/// The feature level of a new cluster.
pub(crate) const FEATURE_LEVEL_FIRST: u32 = 1;

/// The highest feature level that this binary supports.
///
/// | level | adds |
/// |---|---|
/// | 1 | everything that predates feature levels |
/// | 2 | voter reservations: a current or future voter cannot be removed |
/// | 3 | staged policy rollouts, with monitoring and rollback |
/// | 4 | trusted publishers, the plugin registry and the audit log |
/// | 5 | 1,024 slots instead of 64 |
/// | 6 | hosted agents change capabilities without a new incarnation; only an activated version blocks downgrades; rollbacks stay longer in the history; an offered version must match the registered component |
/// | 7 | an audit entry for each rollout stage |
/// | 8 | council decisions, which can pin a slot's policy |
/// | 9 | comparison of the results of deterministic tasks |
/// | 10 | idempotency keys for every write; a leader transfer carries the remaining time of leases |
/// | 11 | failure policies, agent liveness, standbys, backoff after lost attempts, task retry and removal |
/// | 12 | API tokens, invitations, the actor in the audit log, automatic voters and draining |
/// | 13 | worker nodes, deployments, and external workers that take calls or name their queues |
/// | 14 | swarms and gossip keys |
/// | 15 | paused queues, schedules, delays, and retry and removal by label or capability |
/// | 16 | several task commands in one entry; limits on unfinished tasks come from the log; compact call frames |
/// | 17 | corrections of civil time; external workers that outlive their node; crashes that a suspected task shares do not end it; removal of a lost voter; relays; health reports |
/// | 18 | progress, streamed output and deferral for external workers |
pub const FEATURE_LEVEL_SUPPORTED: u32 = 18;

/// The level that adds voter reservations.
pub const FEATURE_LEVEL_RESERVATIONS: u32 = 2;

/// The level that adds staged rollouts.
pub const FEATURE_LEVEL_ROLLOUTS: u32 = 3;

/// The level that adds the plugin registry and the audit log.
pub const FEATURE_LEVEL_REGISTRY: u32 = 4;

/// The level that raises the slot limit.
pub(crate) const FEATURE_LEVEL_SLOTS: u32 = 5;

/// The level that lets a running agent change its capabilities.
pub const FEATURE_LEVEL_CAPABILITIES: u32 = 6;

/// The level that audits rollout stages.
pub(crate) const FEATURE_LEVEL_STAGE_AUDIT: u32 = 7;

/// The level that adds council decisions.
pub const FEATURE_LEVEL_COUNCIL: u32 = quorate_types::council::FEATURE_LEVEL;

/// The level that adds comparison of attested results.
pub const FEATURE_LEVEL_ATTESTATION: u32 = 9;

/// The level from which an external worker outlives its node and moves to another.
pub(crate) const FEATURE_LEVEL_MOVES: u32 = 17;

/// The level that adds entries of several commands.
pub const FEATURE_LEVEL_BATCHES: u32 = 16;

/// The level from which the log sets the limits on unfinished tasks.
pub const FEATURE_LEVEL_TASK_LIMITS: u32 = 16;

/// The level that separates civil time from ledger time.
pub const FEATURE_LEVEL_CLOCK: u32 = 17;

impl Command {
    /// The feature level that the cluster must reach before this command is proposed or applied.
    pub fn level(&self) -> u32 {
        match self {
            Self::System(SystemCommand::ReserveVoters(_)) => FEATURE_LEVEL_RESERVATIONS,
            Self::System(
                SystemCommand::OfferPolicy(_)
                | SystemCommand::AdvancePolicy(_)
                | SystemCommand::RevertPolicy(_),
            ) => FEATURE_LEVEL_ROLLOUTS,
            Self::System(SystemCommand::ChangeRegistry(RegistryChange::Heed(_))) => {
                FEATURE_LEVEL_COUNCIL
            }
            Self::System(SystemCommand::ChangeRegistry(_) | SystemCommand::Audit(_)) => {
                FEATURE_LEVEL_REGISTRY
            }
            Self::System(SystemCommand::SetCapabilities(_)) => FEATURE_LEVEL_CAPABILITIES,
            Self::System(SystemCommand::Deployment(command)) => command.level(),
            Self::Shard(ShardCommand::SetLimits(_)) => FEATURE_LEVEL_TASK_LIMITS,
            Self::Shard(ShardCommand::Defer(_)) => FEATURE_LEVEL_HANDLERS,
            Self::Shard(ShardCommand::Attest { .. }) => FEATURE_LEVEL_ATTESTATION,
            Self::Shard(ShardCommand::Schedule(ScheduleCommand::Advance(steps)))
                if steps.iter().any(|step| step.closes_period) =>
            {
                FEATURE_LEVEL_CLOCK
            }
            Self::Shard(ShardCommand::PauseQueue(..) | ShardCommand::Schedule(_)) => {
                FEATURE_LEVEL_QUEUES
            }
            Self::Shard(ShardCommand::Submit(batch))
                if batch.iter().any(|one| one.delay_ms > 0) =>
            {
                FEATURE_LEVEL_QUEUES
            }
            Self::Shard(
                ShardCommand::RetryTasks(selector) | ShardCommand::RemoveTasks(selector),
            ) => selector.level(),
            Self::Shard(ShardCommand::Lose(lost)) if lost.iter().any(|one| one.spares_suspect) => {
                crate::LostAttempt::FEATURE_LEVEL_SPARING
            }
            Self::Shard(ShardCommand::AssignIf(..)) => FEATURE_LEVEL_BATCHES,
            Self::Shard(ShardCommand::Finish { .. }) => FEATURE_LEVEL_WORKERS,
            Self::Keyed(_key, inner) => inner.level().max(FEATURE_LEVEL_IDEMPOTENCY),
            Self::Batch(all) => all.iter().map(Self::level).fold(FEATURE_LEVEL_BATCHES, u32::max),
            Self::As(_actor, inner) => inner.level().max(FEATURE_LEVEL_ACCESS),
            Self::System(SystemCommand::Cluster(
                ClusterCommand::JoinWorker(_)
                | ClusterCommand::AdmitWorker(_)
                | ClusterCommand::SetLabels(..)
                | ClusterCommand::ChangeAccess(AccessChange::InviteWorkers(_)),
            )) => FEATURE_LEVEL_WORKERS,
            Self::System(SystemCommand::Cluster(_)) => FEATURE_LEVEL_ACCESS,
            Self::SetClock(_) => FEATURE_LEVEL_CLOCK,
            Self::ClaimKey(_) | Self::RecordKey(..) => FEATURE_LEVEL_IDEMPOTENCY,
            Self::System(SystemCommand::MoveAgents(_)) => FEATURE_LEVEL_MOVES,
            Self::System(SystemCommand::Swarm(_)) => FEATURE_LEVEL_SWARMS,
            Self::System(SystemCommand::Register(registration)) => registration.level(),
            Self::System(
                SystemCommand::SetLiveness(_)
                | SystemCommand::RemoveAgents { .. }
                | SystemCommand::Promote(..),
            )
            | Self::Shard(
                ShardCommand::FailPlanned { .. }
                | ShardCommand::Lose(_)
                | ShardCommand::AgentKv { .. },
            ) => FEATURE_LEVEL_FAILURE_HANDLING,
            Self::Shard(ShardCommand::Submit(batch)) if batch.iter().any(|one| one.counts_lost) => {
                FEATURE_LEVEL_FAILURE_HANDLING
            }
            Self::Shard(ShardCommand::AdoptAgents { agents, .. })
                if agents
                    .iter()
                    .any(|one| one.loss.is_some() || one.status == AdoptedStatus::Standby) =>
            {
                FEATURE_LEVEL_FAILURE_HANDLING
            }
            Self::System(_) | Self::Shard(_) => FEATURE_LEVEL_FIRST,
        }
    }
}
