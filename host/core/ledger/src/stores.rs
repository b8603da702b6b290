//! The table of the stores that can fill. Their gauges and `doctor`'s warnings come from it.
//!
//! A part that limits a store also reports its [`Usage`], which `tests/tidy.rs` checks. Limits on a
//! single object, such as the members of one swarm, are not stores.

macro_rules! stores {
    ($($store:ident = $name:literal, $what:literal, $repair:literal;)+) => {
        /// A store of one group.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Store {
            $(#[doc = $what] $store,)+
        }

        impl Store {
            /// All stores.
            pub const ALL: &[Self] = &[$(Self::$store),+];

            /// The value of the metrics' label. It ends with the unit, unless that is records.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$store => $name,)+ }
            }

            /// The store in words.
            pub const fn what(self) -> &'static str {
                match self { $(Self::$store => $what,)+ }
            }

            /// The way to free space.
            pub const fn repair(self) -> &'static str {
                match self { $(Self::$store => $repair,)+ }
            }
        }
    };
}

stores! {
    OpenTasks = "open_tasks", "the table of unfinished tasks",
        "add workers, run `quorate task cancel`, or raise `cluster.open_tasks_max`";
    OpenTaskBytes = "open_task_bytes", "the memory for inputs and journals of unfinished tasks",
        "add workers, run `quorate task cancel`, or raise `cluster.open_tasks_mib`";
    FinishedTasks = "finished_tasks", "the table of finished tasks",
        "run `quorate task rm --state cancelled`, or free disk space for the archive";
    FinishedTaskBytes = "finished_task_bytes", "the memory for finished tasks",
        "run `quorate task rm --state cancelled`, or free disk space for the archive";
    FinishedJournalBytes = "finished_journal_bytes", "the memory for journals of finished tasks",
        "run `quorate task rm --state cancelled`, or free disk space for the archive";
    DeadLetters = "dead_letters", "the table of dead letters",
        "run `quorate task retry --state dead-letter` or `quorate task rm --state dead-letter`";
    DeadLetterBytes = "dead_letter_bytes", "the memory for dead letters",
        "run `quorate task rm --state dead-letter`, or free disk space for the archive";
    ArchivedTasks = "archived_tasks", "the archive",
        "run `quorate task rm --state completed`, or raise `cluster.archived_tasks_max`";
    SessionBytes = "session_bytes", "the memory for sessions",
        "run `quorate session rm`, give sessions an idle expiry, or free disk space";
    SessionEventBytes = "session_event_bytes", "the memory for events of sessions",
        "free disk space, or run `quorate session rm` or `quorate session set --event-retention`";
    SessionStreamBytes = "session_stream_bytes", "the longest stream of a session",
        "run `quorate cluster feature-level raise`, after which sessions keep all events";
    EventBytes = "event_bytes", "the memory for events",
        "run `quorate task rm` for finished tasks, or submit tasks with a shorter `--retention`";
    Outbox = "outbox_messages", "the outbox for another shard",
        "find the shard without a leader with `quorate cluster status`";
    Schedules = "schedules", "the table of schedules", "run `quorate schedule rm`";
    Quotas = "quotas", "the table of quotas", "run `quorate quota rm`";
    PausedQueues = "paused_queues", "the table of paused queues", "run `quorate queue resume`";
    Keys = "keys", "the table of keys", "run `quorate kv del`";
    KeyBytes = "key_bytes", "the memory for keys and their values", "run `quorate kv del`";
    Leases = "leases", "the table of leases", "run `quorate kv lease revoke`";
    Locks = "locks", "the table of locks and elections",
        "stop the holders that `quorate lock ls` shows";
    IdempotencyKeys = "idempotency_keys", "the table of idempotency keys",
        "send fewer writes with a key, or limit a namespace with `quorate quota set`";
    BarredBlobs = "barred_blobs", "the list of blobs that a namespace has named without access",
        "remove the values that mention blobs of other namespaces";
    Tokens = "tokens", "the list of API tokens", "run `quorate token revoke`";
    Secrets = "secrets", "the list of secrets", "run `quorate secret rm`";
    Deployments = "deployments", "the list of deployments", "run `quorate agent undeploy`";
    Replicas = "replicas", "the list of replicas", "run `quorate agent undeploy`";
    Swarms = "swarms", "the list of swarms", "empty the swarms that `quorate swarm ls` shows unused";
    Plugins = "plugins", "the list of plugins", "run `quorate plugin rm`";
    Publishers = "publishers", "the list of trusted publishers", "run `quorate plugin distrust`";
}

/// How much of a store is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) store: Store,
    /// The records or bytes in use.
    pub(crate) used: u64,
    /// The amount at which the store refuses more, or drops its oldest.
    pub(crate) limit: u64,
}

impl Store {
    pub(crate) fn usage(self, used: impl TryInto<u64>, limit: impl TryInto<u64>) -> Usage {
        Usage {
            store: self,
            used: used.try_into().unwrap_or(u64::MAX),
            limit: limit.try_into().unwrap_or(u64::MAX),
        }
    }
}
