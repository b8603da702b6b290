//! The table of log commands. A row declares a command with its fields, its kind number, its
//! [`Batching`] if it is a shard command, and the feature level that it requires.
//!
//! The fields, in their order, are the body of the log entry. A kind number is never reused: system
//! commands have 1 to 100, and shard commands 101 to 200. Worker nodes apply every system command
//! and no shard command. Only system commands are audited, by `system/audit_rules.rs`.
//!
//! The state machines apply *operations*. Most commands are their own operation. Where several
//! commands do one job, each row ends with `=>` and their common operation, with the
//! [rules](super::rules) in which they differ. The level, and the copy that worker nodes get, are
//! those of the command as encoded.
//!
//! A name that ends in `V1` or `V2` belongs to a superseded command. Nothing proposes it, but stored
//! logs hold it, so its rules never change. The log has only the kind number, and not the name.

use bytes::Bytes;

use quorate_types::agent::{LivenessChange, Promote, Registration};
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::kv::{KvRequest, LeaseId};
use quorate_types::plugin::RegistryChange;
use quorate_types::quota::QuotaChange;
use quorate_types::recovery::{RecoveryPlan, TaskSelector};
use quorate_types::rotation::RotationStep;
use quorate_types::run::Pause;
use quorate_types::service::{BlobRightsChange, Delivery, SessionPack};
use quorate_types::session::{SessionId, SessionSettings};
use quorate_types::swarm::SwarmChange;
use quorate_types::worker::{AttemptEnd, Deferral};
use quorate_types::workflow::{GraphTask, JournalWrite, Signal, TIMER_MS_MAX};
use quorate_types::{
    AgentId, AgentSpec, Digest, GroupId, Incarnation, Index, NodeId, Payload, Submission, TaskId,
    TaskState, Time, Token,
};

use super::entry::{read, read_as, read_batch, read_keyed, write};
use super::levels::*;
use super::macros::{commands, first};
use super::*;
use crate::feature_level::*;
use crate::limits::TaskLimits;
use crate::outcome::ApplyError;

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
        SetCapabilities(change: SetCapabilities) = 16, capabilities_level(change);
        /// Like `RegisterAgent`, possibly as a standby.
        Register(registration: Registration) = 17, registration_level(registration);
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
        /// Migrates a policy version that was stored below feature level 28. Ignores duplicates.
        ReviewPolicy(review: Review) = 36, FEATURE_LEVEL_SAFE_RUNS;

        // Superseded commands, which only stored logs hold.

        /// Superseded by `OfferPolicy`. Activates a policy at once, and starts no history.
        ActivatePolicyV1(activate: Activate) = 5, policy_level(activate, FEATURE_LEVEL_FIRST);
    } applied as SystemOperation {}

    /// A change to the tasks, leases or keys of one shard.
    pub enum ShardCommand {
        /// Submits tasks independently, grouped by their template. Returns `Outcome::Submitted`, in
        /// the same order.
        SubmitTasks(batches: Vec<TaskBatch>) = 134 in Shared, FEATURE_LEVEL_GRAPH_KEYS
            => Self::SubmitTasks(batches, GraphKeys::Exclusive);
        /// Grants leases independently. Returns `Outcome::Assigned`, in the same order.
        Assign(assignments: Vec<Assignment>) = 102 in Shared, assign_level(assignments, FEATURE_LEVEL_FIRST);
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
        /// Like `Complete`, but defers a task with a journal whose result or state exceeds a cap.
        CompleteOrDefer(task: TaskId, token: Token, result: Payload)
            = 149 in Shared, FEATURE_LEVEL_BACK_PRESSURE
            => Self::FinishOne(AttemptEnd::new(task, token, Ok(result)), None, OnFull::Defer);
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
        /// Dead-letters overdue tasks, fires timers, and purges the tasks past their retention. A
        /// full table evicts from its largest namespace. Returns `Outcome::Swept`.
        Sweep = 129 in Shared, FEATURE_LEVEL_ARCHIVE
            => Self::Sweep(Eviction::FromLargest);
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
        RetryTasks(selector: TaskSelector) = 115 in Alone, selector_level(selector);
        /// Purges finished tasks. Returns `Outcome::TasksChanged`.
        RemoveTasks(selector: TaskSelector) = 116 in Alone, selector_level(selector);
        /// Like `Kv`, but only if the shard has adopted the agent's incarnation as a primary.
        AgentKv {
            /// The agent that writes.
            agent: AgentId,
            /// The agent's incarnation.
            incarnation: Incarnation,
            /// The write.
            request: KvRequest,
        } = 117 in Bypass, FEATURE_LEVEL_FAILURE_HANDLING;
        /// Ends attempts independently, and defers a task with a journal whose result or state
        /// exceeds a cap. Returns `Outcome::Finished`.
        Finish {
            /// The namespace that the tasks must be in, if any.
            namespace: Option<String>,
            /// The attempts. A retryable failure has the failure policy's plan.
            attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
        } = 148 in Shared, FEATURE_LEVEL_BACK_PRESSURE
            => Self::Finish { namespace, attempts, on_full: OnFull::Defer };
        /// Pauses this shard's part of a queue, or with `false` resumes it.
        PauseQueue(queue: ScopedName, paused: bool) = 119 in Alone, FEATURE_LEVEL_QUEUES;
        /// Changes or advances schedules.
        Schedule(command: ScheduleCommand) = 120 in Alone, schedule_level(command);
        /// Like `Assign`, but rejected as a whole unless `Ledger::task_digest` has this value.
        AssignIf(predicted: Digest, all: Vec<Assignment>) = 121 in Shared, assign_level(all, FEATURE_LEVEL_BATCHES);
        /// Replaces the limits on unfinished tasks.
        SetLimits(limits: TaskLimits) = 122 in Alone, FEATURE_LEVEL_TASK_LIMITS;
        /// Ends an attempt that counts neither as failed nor as lost.
        Defer(deferral: Deferral) = 123 in Shared, FEATURE_LEVEL_HANDLERS;
        /// Adds to a leased task's journal, and may suspend it. Returns `Outcome::JournalWritten`.
        WriteJournal(change: JournalWrite) = 147 in Shared, write_level(change, FEATURE_LEVEL_ANCESTORS)
            => Self::WriteJournal(change, WriteRules::USUAL);
        /// Like `WriteJournal`, from an agent that drains. Its steps may exceed the limits.
        WriteWhileLeaving(change: JournalWrite) = 150 in Shared, write_level(change, FEATURE_LEVEL_BACK_PRESSURE)
            => Self::WriteJournal(change, WriteRules::LEAVING);
        /// Like `WriteJournal`, for the one run that may exceed the memory for journals.
        WriteBeyondLimit(change: JournalWrite) = 172 in Shared, FEATURE_LEVEL_SAFE_RUNS
            => Self::WriteJournal(change, WriteRules::BEYOND_LIMIT);
        /// Settles a task's signal.
        Signal(signal: Signal) = 125 in Shared, FEATURE_LEVEL_WORKFLOWS;
        /// Submits all of these tasks, or none. Returns `Outcome::GraphSubmitted`.
        SubmitGraph(tasks: Vec<GraphTask>) = 126 in Shared, FEATURE_LEVEL_WORKFLOWS;
        /// Cancels tasks, with a grace period in milliseconds. Returns `Outcome::TasksChanged`.
        CancelTasks(selector: TaskSelector, grace_ms: u64) = 154 in Alone, FEATURE_LEVEL_PAUSES
            => Self::CancelTasks(selector, grace_ms, CancelKind::Graceful);
        /// Like `CancelTasks`, without a limit on the time that a compensation takes.
        CancelAndCompensate(selector: TaskSelector) = 161 in Alone, FEATURE_LEVEL_SAFE_RUNS
            => Self::CancelTasks(selector, TIMER_MS_MAX, CancelKind::Unlimited);
        /// Sets or removes a quota in one of this many shards.
        ChangeQuota(change: Box<QuotaChange>, shards: u16) = 128 in Alone, quota_level(change);
        /// Drops finished tasks from memory, because this blob has their records. Each comes with
        /// the checksum of the record that was written. Searches skip the pack by its Bloom filter.
        Archive(pack: Digest, tasks: Vec<(TaskId, u64)>, filter: Bytes) = 145 in Alone, FEATURE_LEVEL_PACK_FILTERS;
        /// From here on, a dead letter without a retention stays. A full shard then accepts retries,
        /// and refuses the submissions of its largest namespaces first.
        KeepDeadLetters = 170 in Alone, FEATURE_LEVEL_SAFE_RUNS;
        /// Brings tasks back from the archive, and retries. Returns `Outcome::TasksChanged`.
        RetryArchived(records: Unarchived, retry: Retry) = 171 in Alone, FEATURE_LEVEL_SAFE_RUNS;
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
        /// Records that these digests in values are blobs of these sizes, skipping those that no
        /// value mentions.
        RecordBlobs(blobs: Vec<(Digest, u64)>) = 140 in Bypass, FEATURE_LEVEL_BLOBS;
        /// Records that attachments are blobs, or forgets those that no value mentions.
        ChangeAttachments(change: AttachmentChange) = 185 in Bypass, FEATURE_LEVEL_SAFE_RUNS;
        /// Changes the owners of blobs, or the namespaces that are barred from them.
        ChangeBlobRights(change: BlobRightsChange) = 162 in Bypass, FEATURE_LEVEL_SAFE_RUNS;
        /// Retries a task without this entry, and without those that began after it. Returns
        /// `Outcome::TasksChanged`.
        RetryFrom(task: TaskId, entry: String) = 136 in Alone, FEATURE_LEVEL_REPLAY;
        /// Moves a namespace's timers and delayed turns forward, by at most this many milliseconds
        /// and no further than the first of them. Returns `Outcome::TimeSkipped`.
        SkipTime(namespace: String, ms: u64) = 159 in Alone, FEATURE_LEVEL_PAUSES
            => Self::SkipTime { namespace, ms, includes_turns: true };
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
        /// Like `SubmitGraph`, for tasks with a delay or a start time, which their records tell apart.
        SubmitTimedGraph(tasks: Vec<GraphTask>) = 146 in Shared, FEATURE_LEVEL_CLOCK_CORRECTION
            => Self::SubmitGraph(tasks);
        /// Ends an attempt, and pauses its run.
        Pause(pause: Pause) = 151 in Shared, pause_level(pause);
        /// Queues paused runs again, skipping those that are no longer paused.
        Resume(runs: Vec<Resumption>) = 152 in Alone, FEATURE_LEVEL_PAUSES;
        /// Like `RetryTasks`, for the paused runs among the tasks.
        RetryPaused(selector: TaskSelector) = 153 in Alone, FEATURE_LEVEL_PAUSES;
        /// Stops a turn, unless it has ended. With `pauses`, its handler pauses on failure, and runs
        /// even if it has not started. Returns `Outcome::TasksChanged`.
        StopTurn(session: SessionId, turn: TaskId, pauses: bool) = 155 in Shared, FEATURE_LEVEL_PAUSES;
        /// Announces that the shard's sessions move to disk. From here on, their events do not give
        /// way to others, and a lack of memory refuses new messages before it fails a turn.
        UseDisk = 156 in Alone, FEATURE_LEVEL_SESSION_PACKS;
        /// From here on, a session's events last as long as the session unless it has a retention, and
        /// their limits refuse new messages. The earlier default retention counts as none.
        KeepEvents = 180 in Alone, FEATURE_LEVEL_SAFE_RUNS;
        /// Points the parts of sessions that this pack has to it, and drops them from memory. Skips
        /// those that have changed since the pack was written.
        AdoptSessionPack(pack: SessionPack) = 157 in Alone, session_pack_level(pack);
        /// Brings a shared part of a session's state back from its pack.
        ThawState(session: SessionId, values: Vec<(String, Bytes)>)
            = 158 in Shared, FEATURE_LEVEL_SESSION_PACKS;
        /// Brings values of a task's journal back from their pack.
        ThawJournal(task: TaskId, values: Vec<(String, Bytes)>)
            = 160 in Shared, FEATURE_LEVEL_SESSION_PACKS;

        // Superseded commands, which only stored logs hold.

        /// Superseded by `SubmitTasks`. Has no templates, and a task may share a graph's key.
        SubmitTasksV1(batch: Vec<Submission>) = 101 in Shared, submit_level(batch)
            => Self::SubmitTasks(TaskBatch::group(batch), GraphKeys::Shared);
        /// Superseded by `SubmitTasks`. A task may share a graph's idempotency key.
        SubmitTasksV2(batches: Vec<TaskBatch>) = 133 in Shared, FEATURE_LEVEL_TEMPLATES
            => Self::SubmitTasks(batches, GraphKeys::Shared);
        /// Superseded by `Finish`. Fails a task whose result or state exceeds a cap.
        FinishV1 {
            /// The namespace that the tasks must be in, if any.
            namespace: Option<String>,
            /// The attempts. A retryable failure has the failure policy's plan.
            attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
        } = 118 in Shared, finish_level(attempts)
            => Self::Finish { namespace, attempts, on_full: OnFull::Fail };
        /// Superseded by `WriteJournal`. Has no notes.
        WriteJournalV1(change: JournalWrite) = 124 in Shared, FEATURE_LEVEL_WORKFLOWS
            => Self::WriteJournal(change, WriteRules::V1);
        /// Superseded by `WriteJournal`. Has no notes about the run, and records no ancestors.
        WriteJournalV2(change: JournalWrite) = 135 in Shared, FEATURE_LEVEL_REPLAY
            => Self::WriteJournal(change, WriteRules::V2);
        /// Superseded by `CancelTasks`. Wakes only a suspended task, and records no outcome.
        CancelTasksV1(selector: TaskSelector, grace_ms: u64) = 127 in Alone, FEATURE_LEVEL_WORKFLOWS
            => Self::CancelTasks(selector, grace_ms, CancelKind::Plain);
        /// Superseded by `SkipTime`. Leaves delayed turns alone.
        SkipTimeV1(namespace: String, ms: u64) = 137 in Alone, FEATURE_LEVEL_REPLAY
            => Self::SkipTime { namespace, ms, includes_turns: false };
        /// Superseded by `Sweep`. A full table evicts regardless of namespaces.
        SweepV1 = 109 in Shared, FEATURE_LEVEL_FIRST
            => Self::Sweep(Eviction::Earliest);
        /// Superseded by `Archive`. The pack has no filter.
        ArchiveV1(pack: Digest, tasks: Vec<(TaskId, u64)>) = 130 in Alone, FEATURE_LEVEL_ARCHIVE
            => Self::Archive(pack, tasks, Bytes::new());
    } applied as ShardOperation {
        SubmitTasks(Vec<TaskBatch>, GraphKeys),
        Finish {
            namespace: Option<String>,
            attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
            on_full: OnFull,
        },
        /// Like `Finish` for a single attempt, whose answer is the outcome: `Done` or `Rejected`.
        FinishOne(AttemptEnd, Option<RecoveryPlan>, OnFull),
        /// Revokes leases, skipping any that already ended. Returns `Outcome::Requeued`.
        Revoke(Vec<Revocation>),
        WriteJournal(JournalWrite, WriteRules),
        CancelTasks(TaskSelector, u64, CancelKind),
        SkipTime { namespace: String, ms: u64, includes_turns: bool },
        Sweep(Eviction),
    }

    // The other variants of `Command`, with their decoders.
    impl Command {
        Keyed = 201, read_keyed;
        ClaimKey = 202, |kind, body| read(kind, body).map(Command::ClaimKey);
        RecordKey = 203,
            |kind, body| read(kind, body).map(|(key, answer)| Command::RecordKey(key, answer));
        As = 204, read_as;
        Batch = 205, read_batch;
        ChangeCaps = 207,
            |kind, body| read(kind, body).map(|(change, shards)| Command::ChangeCaps(change, shards));
        Erase = 208, |kind, body| read(kind, body).map(Command::Erase);
        SetClock = 209, |kind, body| read(kind, body).map(Command::SetClock);
        SetClockV1 = 206, |kind, body| read(kind, body).map(Command::SetClockV1);
    }
}
