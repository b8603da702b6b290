//! Feature levels: the versions of the replicated rules that a cluster can agree on.

/// The feature level of a new cluster.
pub const FEATURE_LEVEL_FIRST: u32 = 1;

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
/// | 19 | secrets, and environment variables of deployments |
/// | 20 | workflows: journals, children, signals, dependencies, and cancelling by filter or with a grace period |
/// | 21 | fairness keys, quotas, and the overlap rule of schedules |
/// | 22 | the archive of completed tasks, eviction from the largest namespace, and caps on a namespace's records |
/// | 23 | restricted worker nodes, signed revocations, and the node in the audit log |
/// | 24 | rotation of the cluster secret |
/// | 25 | submissions that share a template in the log |
/// | 26 | a record of the digests in keys that are blobs; a graph's idempotency key belongs to the graph alone; listings skip lost packs; submissions are forwarded with shared templates; listings of waiting tasks; scoped policies and HTTP pass-through; arguments, mounts, limits and streamed output of deployments |
/// | 27 | workers move off drained nodes, and a node drains before it stops; reserved idempotency keys; the ancestors of children; workflows wait at a cap; paused runs, versions, saves and stops |
pub const FEATURE_LEVEL_SUPPORTED: u32 = 27;

/// The level that adds voter reservations.
pub const FEATURE_LEVEL_RESERVATIONS: u32 = 2;

/// The level that adds staged rollouts.
pub const FEATURE_LEVEL_ROLLOUTS: u32 = 3;

/// The level that adds the plugin registry and the audit log.
pub const FEATURE_LEVEL_REGISTRY: u32 = 4;

/// The level that raises the slot limit.
pub const FEATURE_LEVEL_SLOTS: u32 = 5;

/// The level that lets a running agent change its capabilities.
pub const FEATURE_LEVEL_CAPABILITIES: u32 = 6;

/// The level that audits rollout stages.
pub const FEATURE_LEVEL_STAGE_AUDIT: u32 = 7;

/// The level that adds council decisions.
pub const FEATURE_LEVEL_COUNCIL: u32 = 8;

/// The level that adds comparison of attested results.
pub const FEATURE_LEVEL_ATTESTATION: u32 = 9;

/// The feature level from which every write honours an idempotency key.
pub const FEATURE_LEVEL_IDEMPOTENCY: u32 = 10;

/// The feature level that adds failure policies, agent liveness and standbys.
pub const FEATURE_LEVEL_FAILURE_HANDLING: u32 = 11;

/// The feature level that adds API tokens, invitations, automatic voters and draining.
pub const FEATURE_LEVEL_ACCESS: u32 = 12;

/// The feature level that adds worker nodes, deployments, and calls and queues for external workers.
pub const FEATURE_LEVEL_WORKERS: u32 = 13;

/// The feature level that adds swarms and gossip keys.
pub const FEATURE_LEVEL_SWARMS: u32 = 14;

/// The feature level that adds paused queues, schedules, and submissions with a delay.
pub const FEATURE_LEVEL_QUEUES: u32 = 15;

/// The feature level from which calls and messages carry their parent span.
pub const FEATURE_LEVEL_TRACING: u32 = 15;

/// The level from which an external worker outlives its node and moves to another.
pub const FEATURE_LEVEL_MOVES: u32 = 17;

/// The level that adds entries of several commands.
pub const FEATURE_LEVEL_BATCHES: u32 = 16;

/// The level from which the log sets the limits on unfinished tasks.
pub const FEATURE_LEVEL_TASK_LIMITS: u32 = 16;

/// The level that separates civil time from ledger time.
pub const FEATURE_LEVEL_CLOCK: u32 = 17;

/// The level that adds secrets, and environment variables of deployments.
pub const FEATURE_LEVEL_SECRETS: u32 = 19;

/// The level that adds workflows.
pub const FEATURE_LEVEL_WORKFLOWS: u32 = 20;

/// The level that adds fairness keys, quotas, and the overlap rule of schedules.
pub const FEATURE_LEVEL_QUOTAS: u32 = 21;

/// The level that moves completed tasks to disk, and evicts from the largest namespace.
pub const FEATURE_LEVEL_ARCHIVE: u32 = 22;

/// The level that adds caps on a namespace's records.
pub const FEATURE_LEVEL_CAPS: u32 = 22;

/// The level that adds restricted worker nodes, and the node in the audit log.
pub const FEATURE_LEVEL_RESTRICTIONS: u32 = 23;

/// The level from which servers sign revocations, and every node passes them on.
pub const FEATURE_LEVEL_REVOCATIONS: u32 = 23;

/// The level that adds rotation of the cluster secret.
pub const FEATURE_LEVEL_ROTATION: u32 = 24;

/// The level from which the log holds the common fields of a submission's tasks once.
pub const FEATURE_LEVEL_TEMPLATES: u32 = 25;

/// The level from which workers move off a drained node, and a node drains itself before it stops.
pub const FEATURE_LEVEL_DRAINS: u32 = 27;

/// The level from which the log records which digests in keys are blobs.
pub const FEATURE_LEVEL_BLOBS: u32 = 26;

/// The level from which a graph and a single task cannot share an idempotency key.
pub const FEATURE_LEVEL_GRAPH_KEYS: u32 = 26;

/// The level that adds tokens for backups only, and the time of the last backup.
pub const FEATURE_LEVEL_BACKUPS: u32 = 26;

/// The level from which a page or a tree of tasks skips those of a lost pack.
pub const FEATURE_LEVEL_SKIPPED_TASKS: u32 = 26;

/// The level from which a node can forward the common fields of a submission's tasks once.
pub const FEATURE_LEVEL_FORWARDED_TEMPLATES: u32 = 26;

/// The level from which a task is read together with its workflow fields, and listings can select
/// the tasks that wait.
pub const FEATURE_LEVEL_TASK_SEARCH: u32 = 26;

/// The level that adds notes to journals, retrying from a step, and skipping time.
pub const FEATURE_LEVEL_REPLAY: u32 = 26;

/// The level that adds caps on a namespace's deployments and blobs.
pub const FEATURE_LEVEL_BLOB_CAPS: u32 = 26;

/// The level from which a quota can cover a key within one queue.
pub const FEATURE_LEVEL_QUEUE_KEYS: u32 = 26;

/// The level that adds agents' labels and metrics, scoped policies and HTTP pass-through.
pub const FEATURE_LEVEL_ROUTING: u32 = 26;

/// The level that adds a deployment's arguments, mounts, limits and streamed output.
pub const FEATURE_LEVEL_PROGRAMS: u32 = 26;

/// The level from which a task can be removed together with its descendants.
pub const FEATURE_LEVEL_TREE_REMOVAL: u32 = 26;

/// The level from which the namespaces and the configurations of policies can be read, and a
/// schedule can be replaced.
pub const FEATURE_LEVEL_SETUP: u32 = 26;

/// The level that adds sessions, and the events of tasks.
pub const FEATURE_LEVEL_SESSIONS: u32 = 26;

/// The level from which a pack has a Bloom filter, by which searches skip it.
pub const FEATURE_LEVEL_PACK_FILTERS: u32 = 26;

/// The level from which every node takes key writes with a sequence number over HTTP.
pub const FEATURE_LEVEL_SEQUENCES: u32 = 26;

/// The level that adds the compaction of deleted data.
pub const FEATURE_LEVEL_COMPACTION: u32 = 26;

/// The level from which a clock that returns in several steps corrects all times since its jump.
pub const FEATURE_LEVEL_CLOCK_CORRECTION: u32 = 26;

/// The level from which the leaders of shards reserve the idempotency keys of new tasks.
pub const FEATURE_LEVEL_KEY_RESERVATIONS: u32 = 27;

/// The level from which a child's record names all of its ancestors.
pub const FEATURE_LEVEL_ANCESTORS: u32 = 27;

/// The level from which a workflow is deferred if there is no space for its result or state.
pub const FEATURE_LEVEL_BACK_PRESSURE: u32 = 27;

/// The level that adds paused runs, versions of workers, saves, stops, and outcomes of cancels.
pub const FEATURE_LEVEL_PAUSES: u32 = 27;

/// The level that adds subscriptions, the frames of a proxy, and streamed bodies of requests.
pub const FEATURE_LEVEL_STREAMS: u32 = 27;

/// The level from which the state and the events of idle sessions move to disk.
pub const FEATURE_LEVEL_SESSION_PACKS: u32 = 27;

/// The level that adds appends to lists in a session's state.
pub const FEATURE_LEVEL_APPENDS: u32 = 27;

/// The level that adds tickets for sessions, notices of queued messages, and the offsets of turns.
pub const FEATURE_LEVEL_TICKETS: u32 = 27;

/// The level that adds tokens for calls only.
pub const FEATURE_LEVEL_CALL_TOKENS: u32 = 27;

/// The level from which the value of an agent's label can be longer than that of a node's.
pub const FEATURE_LEVEL_LONG_LABELS: u32 = 27;

/// The level that adds a balancer's error mode, and rollbacks for refused calls.
pub const FEATURE_LEVEL_POLICY_RULES: u32 = 27;

/// The level that adds deployments from source, and the grant `api`.
pub const FEATURE_LEVEL_SOURCE: u32 = 27;

pub use super::error::legacy::NEEDS_UPGRADE;
