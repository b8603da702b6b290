//! The query parameters of the route table, with the types that the OpenAPI document gives them.

use quorate_types::gossip::{Clock, TTL_MS_MAX};
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::kv::{LeaseId, Revision};
use quorate_types::service::Consistency;
use quorate_types::workflow::TIMER_MS_MAX;
use quorate_types::{EventRevision, Incarnation, PolicyEpoch, TaskState, Time};

use super::tasks::task_wait::WAIT_MS_MAX;
use crate::server::params::LIMIT_MAX;
use crate::server::route::Param;

/// A key, or the name of a lock or an election.
pub(super) const KEY_PATTERN: &str = "^[^/]+(/[^/]+)*$";

/// Defines constants: `NAME: TYPE = "name", "description";`, then any methods of [`Param`].
macro_rules! parameters {
    ($($constant:ident: $type:ty = $name:literal, $description:literal
        $(, $method:ident($($argument:expr),*))*;)*) => {$(
        pub(crate) const $constant: Param =
            Param::new::<$type>($name, $description)$(.$method($($argument),*))*;
    )*};
}

// Listings and reads.
parameters! {
    CONSISTENCY: Consistency = "consistency", "`stale` reads this node's own copy.";
    LIMIT: u32 = "limit", "The page size; 100 by default.", within(1, LIMIT_MAX as u64);
    RECENT: u32 = "limit", "The number of recent entries; 100 by default.";
    CURSOR: String = "cursor", "The `cursor` of the previous page.";
    LEASE_CURSOR: LeaseId = "cursor", "The `cursor` of the previous page.";
    PREFIX: String = "prefix", "Selects the keys that start with this text.";
    WATCH: bool = "watch", "Streams the changes as server-sent events.";
}

// Tasks, agents and calls.
parameters! {
    STATE: TaskState = "state", "Selects the tasks in this state.";
    QUEUE: String = "queue", "Selects the tasks of this queue.";
    LABEL: String = "label", "Selects the tasks with this label: `NAME=VALUE`, or `NAME`.",
        matching("^[^=]");
    TASK_CAPABILITY: String = "capability", "Selects the tasks that require this capability.";
    ORDER: String = "order", "`id`, the default, or `newest` for the latest submission first.",
        one_of(&["id", "newest"]);
    ALL: bool = "all", "Selects every task that the route accepts.";
    TREE: bool = "tree", "With `false`, the descendants stay. With `true`, a filter also reports the unfinished tasks that it matches.";
    ROOTS: bool = "roots", "Leaves out the children of other tasks.";
    WAITING: bool = "waiting",
        "Selects the tasks that wait for a signal, child, sleep or dependency, or all others.";
    PAUSED: bool = "paused", "Selects the paused runs, whose state is `retrying`.";
    CANCELLING: bool = "cancelling", "Selects the runs that have yet to compensate for a cancel.";
    GRACE_MS: u64 = "grace_ms", "The time that a handler gets to compensate, milliseconds. Without it, there is no limit.",
        within(0, TIMER_MS_MAX);
    TASK_WAIT_MS: u64 = "wait_ms", "The time to wait for the end of a single task, milliseconds.",
        within(0, WAIT_MS_MAX);
    TASK_KEY: String = "idempotency_key", "Selects the task that was submitted with this key.";
    FROM_STEP: String = "from", "Forgets this step, and whatever began after it.";
    SKIP_MS: u64 = "ms", "The longest time to skip, milliseconds.", within(0, TIMER_MS_MAX);
    AFTER_SEQ: u64 = "after", "Selects the entries with a higher `seq`.";
    TREE_LIMIT: u32 = "limit", "The number of tasks; 1000 by default.", within(1, LIMIT_MAX as u64);
    CAPABILITY: String = "capability", "A capability that the agent must have.";
    CALLABLE: bool = "callable", "Selects the agents that take calls.";
    INCARNATION: Incarnation = "incarnation", "The agent's incarnation.", required();
    DEADLINE_MS: u64 = "deadline_ms", "Overrides the header `quorate-deadline-ms`.",
        within(1, DEADLINE_MS_MAX);
    IDEMPOTENT: bool = "idempotent", "Allows a retry after an attempt that may have run.";
    STREAM: bool = "stream", "Streams the reply, with the routing headers as trailers.";
    ATTEMPT: u32 = "attempt", "Resumes in this attempt, if it is still the latest.";
    OFFSET: u64 = "offset", "The number of bytes of the output that came before.";
    ROUTING_KEY: String = "key", "The key by which a hashing policy picks the agent.";
    CALL_LABEL: String = "label", "A label for the policy: `NAME=VALUE`.", matching("^[^=]+=");
    COST: u32 = "cost", "An estimate of the effort, for the policy.";
    WAIT: bool = "wait", "With `false`, a call that no agent can serve fails at once with 404.";
    REPLIES: bool = "replies", "Gathers the replies of all members.";
    FIRST: u32 = "first", "Gathers the first replies, up to this number.", within(1, u32::MAX as u64);
    AFTER_TIME: Time = "after", "Selects the lines after this time.";
}

// Sessions and events.
parameters! {
    SESSION_CAPABILITY: String = "capability", "Selects the sessions of this capability.";
    SESSION_SEARCH: String = "search", "Selects the names that contain this text, ignoring case.";
    CANCEL_TURNS: bool = "force", "Cancels unfinished turns and their descendants, which are otherwise a conflict.";
    STATE_KEY: String = "key", "Selects this key of the state.";
    LAST_ITEMS: u64 = "last", "Returns only this many items from the end of the list in `key`.";
    LEASE_TOKEN: u64 = "token", "The lease's token.", required();
    AFTER_OFFSET: u64 = "after", "Starts after this offset; 0 is the oldest event that is kept.";
    LAST_TURNS: u64 = "last_turns", "Without an offset, starts at this many ended turns before the end.", within(0, 40);
    QUEUED: bool = "queued", "Adds notices with the messages of the unfinished turns.";
    FOLLOW: bool = "follow", "With `false`, the stream ends after the latest event.";
}

// The cluster, policies and the council.
parameters! {
    AFTER_EVENT: EventRevision = "after", "Starts after the event with this id.";
    AFTER_CLUSTER_EVENT: String = "after", "Starts after the event with this id, or `now`.",
        matching("^(now|[0-9]+)$");
    BLOBS: bool = "blobs", "With `false`, the backup omits the blobs.";
    ACCEPT_DATA_LOSS: bool = "accept_data_loss",
        "Removes the server even if it may have the only copy of a blob.";
    EPOCH: PolicyEpoch = "epoch", "The version's epoch, from `GET /v1/policies`.", required();
    POLICY_NAME: String = "name", "The policy's name. Required if the body is a component.";
    FORCE: bool = "force", "Applies the component even if a live member is not ready.";
    ALLOW_SLOW: bool = "allow_slow", "Applies the component even if it embeds a slow runtime.";
    PLAN: String = "plan", "The component's rollout plan, as JSON.";
    RULES: String = "rules", "The balancer's rules, as JSON.";
    CONFIG: String = "config", "The component's configuration, as JSON.";
    ACTORS: bool = "actors", "Names the admin token as an actor too.";
    DECISIONS_LIMIT: u32 = "limit", "The page size; 100 by default.", within(1, u32::MAX as u64);
    AFTER_HEIGHT: u64 = "after", "Selects the decisions above this height.";
    TOPIC: String = "topic", "Selects the decisions on this topic.";
    WAIT_MS: u64 = "wait_ms", "The time to wait for a first decision, milliseconds.";
}

// Keys, locks and gossip keys.
parameters! {
    KEY: String = "key", "The key to watch. Pass either this or `prefix`.",
        matching(KEY_PATTERN);
    SEGMENT_PREFIX: String = "prefix", "Selects the keys under a whole first segment, as in `app/`.",
        matching("^([^/]+/)+[^/]*$");
    AFTER_REVISION: Revision = "after", "Starts the watch after this revision.";
    LEASE: LeaseId = "lease", "Deletes the key when this lease ends.";
    HOLDER: LeaseId = "lease", "The lease that holds the lock or waits for it.", required();
    FOR_WORKER: bool = "worker", "Selects the frames of a worker.";
    KEEP_PLACE: bool = "keep_place", "Leaves the lease in the queue when the request ends.";
    ABSENT: bool = "absent", "Requires that the key does not exist.";
    PRESENT: bool = "present", "Requires that the key exists.";
    VERSION: u64 = "version", "Requires that the key has this version.";
    MODIFIED: Revision = "modified", "Requires that the key was last modified at this revision.";
    SEQUENCE: String = "sequence", "`CLIENT.NUMBER.OLDEST`, instead of an `Idempotency-Key`.",
        matching("^[0-9a-fA-F]{32}([.][1-9][0-9]*){2}$");
    CLOCK: Clock = "clock", "Replaces the values that were read with this clock.";
    LWW: bool = "lww", "Lets the last writer win, instead of keeping siblings.";
    TTL_MS: u64 = "ttl_ms", "Deletes the value after this time, milliseconds.", within(1, TTL_MS_MAX);
    INITIAL: bool = "initial", "Sends the current state of every key first.";
}
