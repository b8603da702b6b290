//! Counters of the work done in a run. An idle run violates nothing, so tests check these too.

use std::fmt;
use std::ops::AddAssign;

/// The names of the counters that depend on faults which few seeds draw.
pub const RARE_COUNTERS: [&str; 2] = ["nodes repaired", "nodes refused"];

/// The names of the counters that only seeds with worker nodes raise.
pub const WORKER_COUNTERS: [&str; 10] = [
    "workers joined",
    "deployment changes",
    "results of workers",
    "results fenced",
    "swarm leaders seen",
    "broadcast replies",
    "external replies",
    "schedule firings",
    "tasks run behind a cut link",
    "scoped policy swaps",
];

/// The names of the counters that only seeds with workflows raise.
pub const WORKFLOW_COUNTERS: [&str; 6] = [
    "workflow results",
    "suspensions",
    "timers fired",
    "signals accepted",
    "children cancelled",
    "stale writes refused",
];

/// The names of the counters that only seeds with sessions raise.
pub const SESSION_COUNTERS: [&str; 7] = [
    "turns completed",
    "turns retried",
    "sends delivered",
    "sends across shards",
    "events read",
    "events dropped",
    "stale effects refused",
];

/// The name of the counter that only seeds with quotas raise.
pub const QUOTA_COUNTER: &str = "leases under quotas";

/// The name of the counter that only seeds with an archive raise.
pub const ARCHIVE_COUNTER: &str = "reads of archived tasks";

/// The name of the counter that only seeds with sessions, and an archive or compactions, raise.
pub const COLD_COUNTERS: [&str; 2] = ["turns of sessions on disk", "turns that read from disk"];

/// The names of the counters that only seeds with compactions raise.
pub const COMPACTION_COUNTERS: [&str; 3] =
    ["searches for deleted data", "blobs erased", "packs rewritten"];

/// Declares a struct of counters from `field: key` pairs.
macro_rules! counters {
    ($(#[$meta:meta])* pub struct $ty:ident { $($(#[$doc:meta])* $field:ident: $key:expr,)* }) => {
        $(#[$meta])*
        pub struct $ty { $($(#[$doc])* pub $field: u64,)* }

        impl $ty {
            /// The counters in a fixed order. The names are part of the CLI's JSON output.
            pub fn counts(&self) -> [(&'static str, u64); [$(stringify!($field)),*].len()] {
                [$(($key, self.$field)),*]
            }
        }

        impl AddAssign for $ty {
            fn add_assign(&mut self, other: Self) {
                $(self.$field += other.$field;)*
            }
        }
    };
}

counters! {
    /// Counts of acknowledged operations and other notable events.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Stats {
        /// Submissions acknowledged.
        acks: "acknowledgements",
        /// Tasks completed.
        completed: "completed",
        /// Tasks that ended as dead letters.
        dead_letters: "dead letters",
        /// Lost or failed attempts that were retried.
        requeued: "requeued",
        /// Cancellations acknowledged.
        cancelled: "cancelled",
        /// Completions acknowledged to external workers.
        external: "completed outside",
        /// Calls answered with a reply.
        calls: "calls answered",
        /// Calls that ended in a typed error.
        calls_failed: "calls refused",
        /// Blobs acknowledged.
        blobs: "blobs",
        /// Linearizable reads answered.
        reads: "reads",
        /// Policies activated and adopted.
        swaps: "swaps",
        /// Nodes that joined.
        joined: "joined",
        /// Voter changes acknowledged.
        voter_changes: "changes of voters",
        /// Members removed.
        removed: "removed",
        /// KV operations with a known outcome.
        keys: "acts on keys",
        /// KV operations with an unknown outcome.
        keys_unknown: "acts without an outcome",
        /// Locks and elections acquired.
        locks: "seats held",
        /// Changes delivered to watchers.
        changes: "changes shown",
        /// Watches that got a compaction error and resumed.
        watches_behind: "watches that fell behind",
        /// Times that all groups served requests again within the bound after a fault.
        recoveries: "recoveries in time",
        /// Failure policies activated and adopted.
        failure_swaps: "failure policy swaps",
        /// Promotions of a standby.
        promotions: "promotions",
        /// Repeated requests that got their recorded answer.
        repeats: "repeated keys",
        /// Tasks of a backlog that were leased in priority order.
        ordered: "tasks in priority order",
        /// Log entries of several commands.
        batches: "batched entries",
        /// Assignments that a leader made on a predicted state.
        predicted: "predicted assignments",
        /// Writes of gossip keys acknowledged.
        gossip_writes: "gossip writes",
        /// Times that the nodes' gossip keys were found equal after a fault.
        gossip_converged: "gossip convergences",
        /// Worker nodes that joined.
        workers: WORKER_COUNTERS[0],
        /// Deployments created, scaled or removed.
        deployments: WORKER_COUNTERS[1],
        /// Task attempts that finished on a worker node.
        worker_results: WORKER_COUNTERS[2],
        /// Those of them whose result was rejected, because the lease had been lost.
        fenced: WORKER_COUNTERS[3],
        /// Reads of a swarm's leader, and calls that the leader answered.
        swarm_leaders: WORKER_COUNTERS[4],
        /// Replies that broadcasts gathered.
        broadcast_replies: WORKER_COUNTERS[5],
        /// Replies of an external worker that were accepted.
        external_replies: WORKER_COUNTERS[6],
        /// Tasks that a schedule submitted.
        firings: WORKER_COUNTERS[7],
        /// Tasks that one end of a cut link accepted and ran in time.
        relayed_tasks: WORKER_COUNTERS[8],
        /// Policies applied to one scope.
        scoped_swaps: WORKER_COUNTERS[9],
        /// Results of workflow tasks that were compared with the interpreter's.
        workflow_results: WORKFLOW_COUNTERS[0],
        /// Attempts that ended by suspending their task.
        suspensions: WORKFLOW_COUNTERS[1],
        /// Sleeps that ended, and signals that timed out.
        timers: WORKFLOW_COUNTERS[2],
        /// Signals acknowledged.
        signals: WORKFLOW_COUNTERS[3],
        /// Children that were cancelled with their parent.
        children_cancelled: WORKFLOW_COUNTERS[4],
        /// Journal writes that deliberately had an earlier token, and were refused.
        stale_writes: WORKFLOW_COUNTERS[5],
        /// Turns that completed.
        turns: SESSION_COUNTERS[0],
        /// Cancelled or dead turns that an operator retried.
        turns_retried: SESSION_COUNTERS[1],
        /// Recorded sends that became turns.
        sends: SESSION_COUNTERS[2],
        /// Those of them that went through an outbox.
        sends_across: SESSION_COUNTERS[3],
        /// Events that readers kept, and that were compared with the journals.
        events_read: SESSION_COUNTERS[4],
        /// Events that readers got live, and were then told to drop.
        events_dropped: SESSION_COUNTERS[5],
        /// State and events that were deliberately sent under an ended lease, and refused.
        zombies: SESSION_COUNTERS[6],
        /// Leases that were checked against a quota or another key's turn.
        quota_leases: QUOTA_COUNTER,
        /// Archived tasks that were read and compared with their records at completion.
        archive_reads: ARCHIVE_COUNTER,
        /// Turns that arrived while their session's state was on disk.
        cold_turns: COLD_COUNTERS[0],
        /// Turns that read a history which stayed on disk.
        cold_reads: COLD_COUNTERS[1],
        /// Deleted markers that all disks were searched for, summed over the complete compactions.
        markers_searched: COMPACTION_COUNTERS[0],
        /// Copies of blobs that complete compactions deleted.
        blobs_erased: COMPACTION_COUNTERS[1],
        /// Packs that were written again without their removed tasks.
        packs_rewritten: COMPACTION_COUNTERS[2],
        /// Nodes whose corrupt log or snapshot was fetched from peers.
        repaired: RARE_COUNTERS[0],
        /// Nodes that were rejected because they had lost data.
        rejected: RARE_COUNTERS[1],
    }
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts().map(|(name, count)| format!("{count} {name}"));
        f.write_str(&counts.join(", "))
    }
}
