//! The feature levels that stored logs have passed through.
//!
//! A node serves only from [`FEATURE_LEVEL_MIN`], but it replays each entry by the rules of the level
//! at which the entry was written. So these constants never change, and no other crate needs them.

pub(crate) use quorate_types::feature_level::{FEATURE_LEVEL_SAFE_RUNS, FEATURE_LEVEL_SUPPORTED};

/// The level at which every log starts.
pub(crate) const FEATURE_LEVEL_FIRST: u32 = 1;

/// The level that adds voter reservations.
pub(crate) const FEATURE_LEVEL_RESERVATIONS: u32 = 2;

/// The level that adds staged rollouts.
pub(crate) const FEATURE_LEVEL_ROLLOUTS: u32 = 3;

/// The level that adds the plugin registry and the audit log.
pub(crate) const FEATURE_LEVEL_REGISTRY: u32 = 4;

/// The level that raises the slot limit.
pub(crate) const FEATURE_LEVEL_SLOTS: u32 = 5;

/// The level that lets a running agent change its capabilities.
pub(crate) const FEATURE_LEVEL_CAPABILITIES: u32 = 6;

/// The level that audits rollout stages.
pub(crate) const FEATURE_LEVEL_STAGE_AUDIT: u32 = 7;

/// The level that adds council decisions.
pub(crate) const FEATURE_LEVEL_COUNCIL: u32 = 8;

/// The level that adds comparison of attested results.
pub(crate) const FEATURE_LEVEL_ATTESTATION: u32 = 9;

/// The feature level from which every write honours an idempotency key.
pub(crate) const FEATURE_LEVEL_IDEMPOTENCY: u32 = 10;

/// The feature level that adds failure policies, agent liveness and standbys.
pub(crate) const FEATURE_LEVEL_FAILURE_HANDLING: u32 = 11;

/// The feature level that adds API tokens, invitations, automatic voters and draining.
pub(crate) const FEATURE_LEVEL_ACCESS: u32 = 12;

/// The feature level that adds worker nodes, deployments, and calls and queues for external workers.
pub(crate) const FEATURE_LEVEL_WORKERS: u32 = 13;

/// The feature level that adds swarms and gossip keys.
pub(crate) const FEATURE_LEVEL_SWARMS: u32 = 14;

/// The feature level that adds paused queues, schedules, and submissions with a delay.
pub(crate) const FEATURE_LEVEL_QUEUES: u32 = 15;

/// The level that adds entries of several commands.
pub(crate) const FEATURE_LEVEL_BATCHES: u32 = 16;

/// The level from which the log sets the limits on unfinished tasks.
pub(crate) const FEATURE_LEVEL_TASK_LIMITS: u32 = 16;

/// The level from which an external worker outlives its node and moves to another.
pub(crate) const FEATURE_LEVEL_MOVES: u32 = 17;

/// The level that separates civil time from ledger time.
pub(crate) const FEATURE_LEVEL_CLOCK: u32 = 17;

/// The level from which a crash that a suspected task shares with others does not end it.
pub(crate) const FEATURE_LEVEL_SPARING: u32 = 17;

/// The level that adds progress, streamed output and deferral for external workers.
pub(crate) const FEATURE_LEVEL_HANDLERS: u32 = 18;

/// The level that adds secrets, and environment variables of deployments.
pub(crate) const FEATURE_LEVEL_SECRETS: u32 = 19;

/// The level that adds workflows.
pub(crate) const FEATURE_LEVEL_WORKFLOWS: u32 = 20;

/// The level that adds fairness keys, quotas, and the overlap rule of schedules.
pub(crate) const FEATURE_LEVEL_QUOTAS: u32 = 21;

/// The level that moves completed tasks to disk, and evicts from the largest namespace.
pub(crate) const FEATURE_LEVEL_ARCHIVE: u32 = 22;

/// The level that adds caps on a namespace's records.
pub(crate) const FEATURE_LEVEL_CAPS: u32 = 22;

/// The level that adds restricted worker nodes, and the node in the audit log.
pub(crate) const FEATURE_LEVEL_RESTRICTIONS: u32 = 23;

/// The level from which servers sign revocations, and every node passes them on.
pub(crate) const FEATURE_LEVEL_REVOCATIONS: u32 = 23;

/// The level that adds rotation of the cluster secret.
pub(crate) const FEATURE_LEVEL_ROTATION: u32 = 24;

/// The level from which the log holds the common fields of a submission's tasks once.
pub(crate) const FEATURE_LEVEL_TEMPLATES: u32 = 25;

/// The level from which the log records which digests in keys are blobs.
pub(crate) const FEATURE_LEVEL_BLOBS: u32 = 26;

/// The level from which a graph and a single task cannot share an idempotency key.
pub(crate) const FEATURE_LEVEL_GRAPH_KEYS: u32 = 26;

/// The level that adds tokens for backups only, and the time of the last backup.
pub(crate) const FEATURE_LEVEL_BACKUPS: u32 = 26;

/// The level that adds notes to journals, retrying from a step, and skipping time.
pub(crate) const FEATURE_LEVEL_REPLAY: u32 = 26;

/// The level that adds caps on a namespace's deployments and blobs.
pub(crate) const FEATURE_LEVEL_BLOB_CAPS: u32 = 26;

/// The level from which a quota can cover a key within one queue.
pub(crate) const FEATURE_LEVEL_QUEUE_KEYS: u32 = 26;

/// The level that adds agents' labels and metrics, scoped policies and HTTP pass-through.
pub(crate) const FEATURE_LEVEL_ROUTING: u32 = 26;

/// The level that adds a deployment's arguments, mounts, limits and streamed output.
pub(crate) const FEATURE_LEVEL_PROGRAMS: u32 = 26;

/// The level from which a task can be removed together with its descendants.
pub(crate) const FEATURE_LEVEL_TREE_REMOVAL: u32 = 26;

/// The level from which the namespaces and the configurations of policies can be read, and a
/// schedule can be replaced.
pub(crate) const FEATURE_LEVEL_SETUP: u32 = 26;

/// The level that adds sessions, and the events of tasks.
pub(crate) const FEATURE_LEVEL_SESSIONS: u32 = 26;

/// The level from which a pack has a Bloom filter, by which searches skip it.
pub(crate) const FEATURE_LEVEL_PACK_FILTERS: u32 = 26;

/// The level that adds the compaction of deleted data.
pub(crate) const FEATURE_LEVEL_COMPACTION: u32 = 26;

/// The level from which a clock that returns in several steps corrects all times since its jump.
pub(crate) const FEATURE_LEVEL_CLOCK_CORRECTION: u32 = 26;

/// The lowest level at which a node serves. A cluster below it raises itself first.
pub const FEATURE_LEVEL_MIN: u32 = 27;

/// The level from which workers move off a drained node, and a node drains itself before it stops.
pub(crate) const FEATURE_LEVEL_DRAINS: u32 = 27;

/// The level from which a child's record names all of its ancestors.
pub(crate) const FEATURE_LEVEL_ANCESTORS: u32 = 27;

/// The level from which a workflow is deferred if there is no space for its result or state.
pub(crate) const FEATURE_LEVEL_BACK_PRESSURE: u32 = 27;

/// The level that adds paused runs, versions of workers, saves, stops, and outcomes of cancels.
pub(crate) const FEATURE_LEVEL_PAUSES: u32 = 27;

/// The level that adds subscriptions, the frames of a proxy, and streamed bodies of requests.
pub(crate) const FEATURE_LEVEL_STREAMS: u32 = 27;

/// The level from which the state and the events of idle sessions move to disk.
pub(crate) const FEATURE_LEVEL_SESSION_PACKS: u32 = 27;

/// The level that adds appends to lists in a session's state.
pub(crate) const FEATURE_LEVEL_APPENDS: u32 = 27;

/// The level that adds tokens for calls only.
pub(crate) const FEATURE_LEVEL_CALL_TOKENS: u32 = 27;

/// The level from which the value of an agent's label can be longer than that of a node's.
pub(crate) const FEATURE_LEVEL_LONG_LABELS: u32 = 27;

/// The level that adds a balancer's error mode, and rollbacks for refused calls.
pub(crate) const FEATURE_LEVEL_POLICY_RULES: u32 = 27;

/// The level that adds deployments from source, and the grant `api`.
pub(crate) const FEATURE_LEVEL_SOURCE: u32 = 27;
