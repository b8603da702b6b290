//! The table of log commands. A row declares a command with its fields, its kind number, its
//! [`Batching`] if it is a shard command, and the feature level that it requires.
//!
//! The fields, in their order, are the body of the log entry. A kind number is never reused: system
//! commands have 1 to 100, and shard commands 101 to 200. Worker nodes apply every system command
//! and no shard command. Only system commands are audited, by `system/audit_rules.rs`.
//!
//! The state machines apply *operations*. Most commands are their own operation. A command that
//! another has superseded stays in old logs, so its row ends with `=>` and the operation that it
//! becomes. Its level, and the copy that worker nodes get, are those of the command as encoded.

use bytes::Bytes;

use quorate_types::agent::{LivenessChange, Promote, Registration};
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::feature_level::*;
use quorate_types::kv::{KvRequest, LeaseId};
use quorate_types::plugin::RegistryChange;
use quorate_types::quota::QuotaChange;
use quorate_types::recovery::{RecoveryPlan, TaskSelector};
use quorate_types::rotation::RotationStep;
use quorate_types::run::Pause;
use quorate_types::service::{Delivery, SessionPack};
use quorate_types::session::{SessionId, SessionSettings};
use quorate_types::swarm::SwarmChange;
use quorate_types::worker::{AttemptEnd, Deferral, FEATURE_LEVEL_HANDLERS};
use quorate_types::workflow::{GraphTask, JournalWrite, Signal};
use quorate_types::{
    AgentId, AgentSpec, Digest, GroupId, Incarnation, Index, NodeId, Payload, Submission, TaskId,
    TaskState, Time, Token,
};

use super::entry::{read, read_as, read_batch, read_keyed, write};
use super::levels::{
    adoption_level, cluster_level, deployment_level, finish_level, loss_level, policy_level,
    registry_level, schedule_level, submit_level,
};
use super::*;
use crate::limits::TaskLimits;
use crate::outcome::ApplyError;

/// Expands to the first of its expressions.
macro_rules! first {
    ($first:expr $(, $_others:expr)*) => {
        $first
    };
}

macro_rules! commands {
    (
        $($(#[$enum_doc:meta])* pub enum $enum:ident {$(
            $(#[$doc:meta])*
            $name:ident
            $(($($item:ident: $item_type:ty),+))?
            $({$($(#[$field_doc:meta])* $field:ident: $field_type:ty,)+})?
            = $kind:literal $(in $batching:ident)?, $level:expr $(=> $converted:expr)?;
        )+} applied as $operation:ident {$($further:tt)*})+
        impl Command {$($own:ident = $own_kind:literal, $decode:expr;)+}
    ) => {
        $(
            $(#[$enum_doc])*
            #[derive(Clone, Debug, PartialEq, Eq)]
            pub enum $enum {$(
                $(#[$doc])*
                $name $(($($item_type),+))? $({$($(#[$field_doc])* $field: $field_type),+})?,
            )+}

            impl $enum {
                #[expect(unused_variables, reason = "most levels do not depend on the fields")]
                pub(crate) fn level(&self) -> u32 {
                    match self {$(Self::$name $(($($item),+))? $({$($field),+})? => $level,)+}
                }

                pub(crate) fn encode(&self, at: Time) -> Bytes {
                    match self {$(Self::$name $(($($item),+))? $({$($field),+})? => {
                        write(CommandKind::$name, at, &($($($item),+)? $($($field),+)?))
                    })+}
                }
            }

            /// A decoded command, in the form in which it is applied.
            pub(crate) enum $operation {
                $(
                    // Leaves out the variant of a row that has a conversion.
                    $(#[cfg(false)] #[doc = stringify!($converted)])?
                    $name $(($($item_type),+))? $({$($field: $field_type),+})?,
                )+
                $($further)*
            }

            impl From<$enum> for $operation {
                fn from(command: $enum) -> Self {
                    match command {$($enum::$name $(($($item),+))? $({$($field),+})? => {
                        first!($($converted,)? Self::$name $(($($item),+))? $({$($field),+})?)
                    })+}
                }
            }
        )+

        impl ShardCommand {
            pub(super) const fn batching(&self) -> Batching {
                match self {$($($($enum::$name { .. } => Batching::$batching,)?)+)+}
            }
        }

        /// The kind of a log entry, which can be read without decoding the entry.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u16)]
        #[expect(missing_docs, reason = "each kind has the name of its command")]
        pub enum CommandKind {
            $($($name = $kind,)+)+
            $($own = $own_kind,)+
        }

        impl CommandKind {
            /// The kind of an encoded command, unless it is truncated or unknown to this binary.
            pub fn of(entry: &[u8]) -> Option<Self> {
                match u16::from_be_bytes(*entry.first_chunk()?) {
                    $($($kind => Some(Self::$name),)+)+
                    $($own_kind => Some(Self::$own),)+
                    _unknown => None,
                }
            }

            #[allow(unused_parens, reason = "a single field is encoded without a tuple")]
            pub(crate) fn decode(self, body: &[u8]) -> Result<Command, ApplyError> {
                match self {
                    $($(Self::$name => {
                        let ($($($item),+)? $($($field),+)?) = read(self, body)?;
                        Ok($enum::$name $(($($item),+))? $({$($field),+})?.into())
                    })+)+
                    $(Self::$own => $decode(self, body),)+
                }
            }
        }
    };
}

commands! {
    /// A change to nodes, agents or slots. Tasks are unaffected until a shard adopts the change.
    pub enum SystemCommand {
        /// Registers a node's start and retires its earlier agents. Returns `Outcome::NodeUp`.
        NodeUp(up: NodeUp) = 1, FEATURE_LEVEL_FIRST;
        /// Declares a node down and retires its agents. From feature level 17, this command and
        /// `NodeUp` only detach the external workers that are not marked as down.
        NodeDown(down: NodeDown) = 2, FEATURE_LEVEL_FIRST;
        /// Registers an agent, or its next incarnation. Returns `Outcome::Registered`.
        RegisterAgent(spec: AgentSpec) = 3, FEATURE_LEVEL_FIRST
            => Self::Register(spec.into());
        /// Retires an agent that left or crashed.
        RetireAgent(retire: RetireAgent) = 4, FEATURE_LEVEL_FIRST;
        /// Activates a policy, unless it is already active. Returns `Outcome::Activated`.
        ActivatePolicy(activate: Activate) = 5, policy_level(activate, FEATURE_LEVEL_FIRST);
        /// Raises the feature level, once every member supports it.
        RaiseFeatureLevel(level: u32) = 6, FEATURE_LEVEL_FIRST;
        /// Seeds the member list from the config file. Has no effect once the list exists.
        SeedMembers(members: Vec<ClusterMember>) = 7, FEATURE_LEVEL_FIRST;
        /// Adds a member, or changes its name or address.
        AdmitMember(member: ClusterMember) = 8, FEATURE_LEVEL_FIRST;
        /// Removes a member. Its id is never reused.
        RemoveMember(node: NodeId) = 9, FEATURE_LEVEL_FIRST;
        /// Protects a group's current and future voters from removal, until the group's next
        /// reservation.
        ReserveVoters(reservation: Reservation) = 10, FEATURE_LEVEL_RESERVATIONS;
        /// Starts a rollout. Returns `Outcome::Offered` if the plan has stages, and
        /// `Outcome::Activated` if the version is activated immediately.
        OfferPolicy(offer: Offer) = 11, policy_level(&offer.activate, FEATURE_LEVEL_ROLLOUTS);
        /// Moves a rollout to a later stage.
        AdvancePolicy(advance: Advance) = 12, FEATURE_LEVEL_ROLLOUTS;
        /// Rolls a policy version back.
        RevertPolicy(revert: Revert) = 13, FEATURE_LEVEL_ROLLOUTS;
        /// Changes the trusted publishers or the registered plugins.
        ChangeRegistry(change: RegistryChange) = 14, registry_level(change);
        /// Appends a denied operation to the audit log.
        Audit(note: AuditNote) = 15, FEATURE_LEVEL_REGISTRY;
        /// Changes a hosted agent's capabilities.
        SetCapabilities(change: SetCapabilities) = 16, FEATURE_LEVEL_CAPABILITIES;
        /// Like `RegisterAgent`, possibly as a standby.
        Register(registration: Registration) = 17, registration.level();
        /// Marks agents as down or revives them, skipping incarnations that have ended.
        SetLiveness(changes: Vec<LivenessChange>) = 18, FEATURE_LEVEL_FAILURE_HANDLING;
        /// Removes a bounded number of agents that are down or retired.
        RemoveAgents {
            /// The time for which an agent must have been absent, milliseconds.
            absent_ms: u64,
        } = 19, FEATURE_LEVEL_FAILURE_HANDLING;
        /// Promotes a standby, with a reason. Returns `Outcome::Promoted`.
        Promote(promote: Promote, reason: String) = 20, FEATURE_LEVEL_FAILURE_HANDLING;
        /// Changes access to the cluster, or a member's place in it.
        Cluster(command: ClusterCommand) = 21, cluster_level(command);
        /// Changes the deployments or their replicas.
        Deployment(command: DeploymentCommand) = 23, deployment_level(command);
        /// Changes a swarm's members or leader.
        Swarm(change: SwarmChange) = 26, FEATURE_LEVEL_SWARMS;
        /// Attaches detached external workers to nodes, skipping moves that no longer apply.
        MoveAgents(moves: Vec<AgentMove>) = 30, FEATURE_LEVEL_MOVES;
        /// Creates or replaces a secret. The deployments that name it get a new revision.
        SetSecret(id: ScopedName, value: EncryptedSecret) = 31, FEATURE_LEVEL_SECRETS;
        /// Removes a secret, unless a deployment names it.
        RemoveSecret(id: ScopedName) = 32, FEATURE_LEVEL_SECRETS;
        /// Starts or advances a rotation of the cluster secret. Its last phase ends open invitations.
        RotateSecret(step: RotationStep) = 33, FEATURE_LEVEL_ROTATION;
        /// Replaces the ciphertexts of secrets, skipping those that have changed meanwhile.
        ReencryptSecrets(values: Vec<Reencrypted>) = 34, FEATURE_LEVEL_ROTATION;
        /// Removes a scoped policy slot with its history.
        RemoveSlot(slot: String) = 35, FEATURE_LEVEL_ROUTING;
    } applied as SystemOperation {}

    /// A change to the tasks, leases or keys of one shard.
    pub enum ShardCommand {
        /// Submits tasks independently. Returns `Outcome::Submitted`, in the same order.
        Submit(batch: Vec<Submission>) = 101 in Shared, submit_level(batch);
        /// Grants leases independently. Returns `Outcome::Assigned`, in the same order.
        Assign(assignments: Vec<Assignment>) = 102 in Shared, FEATURE_LEVEL_FIRST;
        /// Completes a task.
        Complete {
            /// The task.
            task: TaskId,
            /// The lease's fencing token.
            token: Token,
            /// The task's result.
            result: Payload,
        } = 103 in Shared, FEATURE_LEVEL_FIRST
            => Self::unsigned(task, token, Ok(result), None);
        /// Reports a failed attempt.
        Fail {
            /// The task.
            task: TaskId,
            /// The lease's fencing token.
            token: Token,
            /// The error message.
            error: String,
            /// Whether the failure is retryable.
            retry: bool,
        } = 104 in Shared, FEATURE_LEVEL_FIRST
            => Self::unsigned(task, token, Err(AttemptFailure { error, retry }), None);
        /// Expires task leases that had no heartbeat for their term, skipping any that already
        /// ended. Returns `Outcome::Requeued`.
        Expire {
            /// The leases.
            leases: Vec<(TaskId, Token)>,
            /// The reason to record.
            reason: String,
        } = 105 in Shared, FEATURE_LEVEL_FIRST
            => Self::Revoke(Revocation::of_expired(leases, reason));
        /// Cancels a task.
        Cancel(task: TaskId) = 106 in Shared, FEATURE_LEVEL_FIRST;
        /// Copies agent incarnations from the system state machine. Returns `Outcome::Requeued`.
        AdoptAgents {
            /// The system group's index at which the agents were read. The shard ignores a read
            /// older than its last adoption, which could revive retired agents or evict live ones.
            from: Index,
            /// The incarnations to record.
            agents: Vec<AgentAdoption>,
        } = 107 in Alone, adoption_level(agents);
        /// Copies a slot's policy epoch from the system state machine.
        AdoptPolicy(adoption: PolicyAdoption) = 108 in Alone, FEATURE_LEVEL_FIRST;
        /// Dead-letters overdue tasks and purges those past retention. Returns `Outcome::Swept`.
        Sweep = 109 in Shared, FEATURE_LEVEL_FIRST;
        /// Executes requests on keys, leases and locks. Returns `Outcome::Kv`, in the same order.
        Kv(requests: Vec<KvRequest>) = 110 in Bypass, FEATURE_LEVEL_FIRST;
        /// Expires key-value leases that had no keepalive for their TTL, unless they already ended.
        KvExpire(leases: Vec<LeaseId>) = 111 in Bypass, FEATURE_LEVEL_FIRST;
        /// Ends an attempt of a task whose results are compared.
        Attest {
            /// The task.
            task: TaskId,
            /// The lease's fencing token.
            token: Token,
            /// The attempt's result or failure.
            found: AttemptResult,
            /// The signature of the agent's node over the attestation.
            signature: [Digest; 2],
        } = 112 in Shared, FEATURE_LEVEL_ATTESTATION
            => Self::signed(task, token, found, signature);
        /// Like `Fail`, with the failure policy's plan.
        FailPlanned {
            /// The task.
            task: TaskId,
            /// The lease's fencing token.
            token: Token,
            /// The error message.
            error: String,
            /// Whether the failure is retryable.
            retry: bool,
            /// The failure policy's plan.
            plan: RecoveryPlan,
        } = 113 in Shared, FEATURE_LEVEL_FAILURE_HANDLING
            => Self::unsigned(task, token, Err(AttemptFailure { error, retry }), Some(plan));
        /// Like `Expire`, with the cause of each loss. Returns `Outcome::Requeued`.
        Lose(attempts: Vec<LostAttempt>) = 114 in Shared, loss_level(attempts)
            => Self::Revoke(Revocation::of_lost(attempts));
        /// Queues tasks again with all their attempts. Returns `Outcome::TasksChanged`.
        RetryTasks(selector: TaskSelector) = 115 in Alone, selector.level();
        /// Purges finished tasks. Returns `Outcome::TasksChanged`.
        RemoveTasks(selector: TaskSelector) = 116 in Alone, selector.level();
        /// Like `Kv`, but only if the shard has adopted the agent's incarnation as a primary.
        AgentKv {
            /// The agent that writes.
            agent: AgentId,
            /// The agent's incarnation.
            incarnation: Incarnation,
            /// The write.
            request: KvRequest,
        } = 117 in Bypass, FEATURE_LEVEL_FAILURE_HANDLING;
        /// Ends attempts independently. Returns `Outcome::Finished`.
        Finish {
            /// The namespace that the tasks must be in, if any.
            namespace: Option<String>,
            /// The attempts. A retryable failure has the failure policy's plan.
            attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
        } = 118 in Shared, finish_level(attempts);
        /// Pauses this shard's part of a queue, or with `false` resumes it.
        PauseQueue(queue: ScopedName, paused: bool) = 119 in Alone, FEATURE_LEVEL_QUEUES;
        /// Changes or advances schedules.
        Schedule(command: ScheduleCommand) = 120 in Alone, schedule_level(command);
        /// Like `Assign`, but rejected as a whole unless `Ledger::task_digest` has this value.
        AssignIf(predicted: Digest, all: Vec<Assignment>) = 121 in Shared, FEATURE_LEVEL_BATCHES;
        /// Replaces the limits on unfinished tasks.
        SetLimits(limits: TaskLimits) = 122 in Alone, FEATURE_LEVEL_TASK_LIMITS;
        /// Ends an attempt that counts neither as failed nor as lost.
        Defer(deferral: Deferral) = 123 in Shared, FEATURE_LEVEL_HANDLERS;
        /// Adds to a leased task's journal, and may suspend it. Returns `Outcome::JournalWritten`.
        WriteJournal(change: JournalWrite) = 124 in Shared, FEATURE_LEVEL_WORKFLOWS;
        /// Settles a task's signal.
        Signal(signal: Signal) = 125 in Shared, FEATURE_LEVEL_WORKFLOWS;
        /// Submits all of these tasks, or none. Returns `Outcome::GraphSubmitted`.
        SubmitGraph(tasks: Vec<GraphTask>) = 126 in Shared, FEATURE_LEVEL_WORKFLOWS;
        /// Cancels tasks, with a grace period in milliseconds. Returns `Outcome::TasksChanged`.
        CancelTasks(selector: TaskSelector, grace_ms: u64) = 127 in Alone, FEATURE_LEVEL_WORKFLOWS;
        /// Sets or removes a quota in one of this many shards.
        ChangeQuota(change: Box<QuotaChange>, shards: u16) = 128 in Alone, change.level();
        /// Like `Sweep`, but a full table evicts from its largest namespace, and counts that.
        SweepByNamespace = 129 in Shared, FEATURE_LEVEL_ARCHIVE;
        /// Drops completed tasks from memory, because this blob has their records. Each comes with
        /// the checksum of the record that was written.
        Archive(pack: Digest, tasks: Vec<(TaskId, u64)>) = 130 in Alone, FEATURE_LEVEL_ARCHIVE
            => Self::ArchiveWithFilter(pack, tasks, Bytes::new());
        /// Like `Archive`, with the Bloom filter by which searches skip the pack.
        ArchiveWithFilter(pack: Digest, tasks: Vec<(TaskId, u64)>, filter: Bytes) = 145 in Alone, FEATURE_LEVEL_PACK_FILTERS;
        /// Evicts some packs if the archive has more tasks than this.
        TrimArchive(tasks_max: u64) = 131 in Alone, FEATURE_LEVEL_ARCHIVE;
        /// Like `RemoveTasks`, for a filter that the leader has evaluated on archived records.
        RemoveListed {
            /// The tasks that matched.
            tasks: Vec<TaskId>,
            /// The state that they must still have, if the filter names one.
            state: Option<TaskState>,
            /// The start of the next page.
            next: Option<TaskId>,
        } = 132 in Alone, FEATURE_LEVEL_ARCHIVE;
        /// Removes all these tasks, or none if one is unfinished or has a child that is not listed.
        RemoveSubtrees(tasks: Vec<TaskId>) = 139 in Alone, FEATURE_LEVEL_TREE_REMOVAL;
        /// Like `Submit`, for tasks that are grouped by their template.
        SubmitBatches(batches: Vec<TaskBatch>) = 133 in Shared, FEATURE_LEVEL_TEMPLATES;
        /// Records that these digests in values are blobs of these sizes, skipping those that no
        /// value mentions.
        RecordBlobs(blobs: Vec<(Digest, u64)>) = 140 in Bypass, FEATURE_LEVEL_BLOBS;
        /// Like `SubmitBatches`, but a task conflicts with a graph that has its idempotency key.
        SubmitTasks(batches: Vec<TaskBatch>) = 134 in Shared, FEATURE_LEVEL_GRAPH_KEYS;
        /// Like `WriteJournal`, with notes. An early signal gives way to an entry of another kind.
        WriteWithNotes(change: JournalWrite) = 135 in Shared, FEATURE_LEVEL_REPLAY;
        /// Retries a task without this entry, and without those that began after it. Returns
        /// `Outcome::TasksChanged`.
        RetryFrom(task: TaskId, entry: String) = 136 in Alone, FEATURE_LEVEL_REPLAY;
        /// Moves a namespace's timers forward, by at most this many milliseconds and no further than
        /// the first of them. Returns `Outcome::TimeSkipped`.
        SkipTime(namespace: String, ms: u64) = 137 in Alone, FEATURE_LEVEL_REPLAY;
        /// Replaces the epochs of all scoped policies with those of the system state machine.
        AdoptScopes {
            /// The system group's index at which they were read. The shard ignores an older read.
            from: Index,
            /// The scoped slots that have an active policy.
            slots: Vec<PolicyAdoption>,
        } = 138 in Alone, FEATURE_LEVEL_ROUTING;
        /// Changes a session's settings.
        ConfigureSession(session: SessionId, settings: SessionSettings) = 141 in Shared, FEATURE_LEVEL_SESSIONS;
        /// Deletes a session. With `force`, its unfinished turns are cancelled first.
        RemoveSession(session: SessionId, force: bool) = 142 in Alone, FEATURE_LEVEL_SESSIONS;
        /// Creates the turns from another shard's outbox, skipping those that have arrived before.
        Deliver(delivery: Delivery) = 143 in Shared, FEATURE_LEVEL_SESSIONS;
        /// Removes the messages for a shard from the outbox, up to this number.
        Delivered(to: GroupId, through: u64) = 144 in Shared, FEATURE_LEVEL_SESSIONS;
        /// Like `SubmitGraph`, at a level whose records tell a delay from a chosen start time.
        SubmitTimedGraph(tasks: Vec<GraphTask>) = 146 in Shared, FEATURE_LEVEL_CLOCK_CORRECTION
            => Self::SubmitGraph(tasks);
        /// Like `WriteWithNotes`, and each new child records all of its ancestors. Large values
        /// are refused while memory is short.
        WriteWithAncestors(change: JournalWrite) = 147 in Shared, FEATURE_LEVEL_ANCESTORS;
        /// Like `Finish`, and defers a task with a journal whose result or state exceeds a cap.
        FinishOrDefer {
            /// The namespace that the tasks must be in, if any.
            namespace: Option<String>,
            /// The attempts.
            attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
        } = 148 in Shared, FEATURE_LEVEL_BACK_PRESSURE;
        /// Like `Complete`, with the same difference.
        CompleteOrDefer(task: TaskId, token: Token, result: Payload)
            = 149 in Shared, FEATURE_LEVEL_BACK_PRESSURE;
        /// Like `WriteWithAncestors`, from an agent that drains. Its steps may exceed the limits.
        WriteWhileLeaving(change: JournalWrite) = 150 in Shared, FEATURE_LEVEL_BACK_PRESSURE;
        /// Ends an attempt, and pauses its run.
        Pause(pause: Pause) = 151 in Shared, FEATURE_LEVEL_PAUSES;
        /// Queues paused runs again, skipping those that are no longer paused.
        Resume(runs: Vec<Resumption>) = 152 in Alone, FEATURE_LEVEL_PAUSES;
        /// Like `RetryTasks`, for the paused runs among the tasks.
        RetryPaused(selector: TaskSelector) = 153 in Alone, FEATURE_LEVEL_PAUSES;
        /// Like `CancelTasks`, but wakes a task that waits for its next attempt, and records how
        /// the cancel ends.
        CancelWithOutcome(selector: TaskSelector, grace_ms: u64) = 154 in Alone, FEATURE_LEVEL_PAUSES;
        /// Stops a turn, unless it has ended. With `pauses`, its handler pauses on failure, and runs
        /// even if it has not started. Returns `Outcome::TasksChanged`.
        StopTurn(session: SessionId, turn: TaskId, pauses: bool) = 155 in Shared, FEATURE_LEVEL_PAUSES;
        /// Announces that the shard's sessions move to disk. From here on, their events do not give
        /// way to others, and a lack of memory refuses new messages before it fails a turn.
        UseDisk = 156 in Alone, FEATURE_LEVEL_SESSION_PACKS;
        /// Points the parts of sessions that this pack has to it, and drops them from memory. Skips
        /// those that have changed since the pack was written.
        AdoptSessionPack(pack: SessionPack) = 157 in Alone, FEATURE_LEVEL_SESSION_PACKS;
        /// Brings a part of a session's state back from its pack.
        ThawState(session: SessionId, values: Vec<(String, Bytes)>)
            = 158 in Shared, FEATURE_LEVEL_SESSION_PACKS;
        /// Like `SkipTime`, and also brings delayed turns of sessions forward.
        SkipTimeWithTurns(namespace: String, ms: u64) = 159 in Alone, FEATURE_LEVEL_PAUSES;
        /// Brings values of a task's journal back from their pack.
        ThawJournal(task: TaskId, values: Vec<(String, Bytes)>)
            = 160 in Shared, FEATURE_LEVEL_SESSION_PACKS;
    } applied as ShardOperation {
        /// Like `Finish` for a single attempt, whose answer is the outcome: `Done` or `Rejected`.
        FinishOne(AttemptEnd, Option<RecoveryPlan>),
        /// Revokes leases, skipping any that already ended. Returns `Outcome::Requeued`.
        Revoke(Vec<Revocation>),
    }

    // The other variants of `Command`, with their decoders.
    impl Command {
        Keyed = 201, read_keyed;
        ClaimKey = 202, |kind, body| read(kind, body).map(Command::ClaimKey);
        RecordKey = 203,
            |kind, body| read(kind, body).map(|(key, answer)| Command::RecordKey(key, answer));
        As = 204, read_as;
        Batch = 205, read_batch;
        SetClock = 206, |kind, body| read(kind, body).map(Command::SetClock);
        ChangeCaps = 207,
            |kind, body| read(kind, body).map(|(change, shards)| Command::ChangeCaps(change, shards));
        Erase = 208, |kind, body| read(kind, body).map(Command::Erase);
        CorrectClock = 209, |kind, body| read(kind, body).map(Command::CorrectClock);
    }
}

impl ShardOperation {
    const fn unsigned(
        task: TaskId,
        token: Token,
        result: AttemptResult,
        plan: Option<RecoveryPlan>,
    ) -> Self {
        Self::FinishOne(AttemptEnd::new(task, token, result), plan)
    }

    const fn signed(
        task: TaskId,
        token: Token,
        result: AttemptResult,
        signature: [Digest; 2],
    ) -> Self {
        Self::FinishOne(
            AttemptEnd { task, token, result, signature: Some(signature), effects: None },
            None,
        )
    }
}
