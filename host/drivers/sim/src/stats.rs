//! Counters of the work done in a run. An idle run violates nothing, so tests check these too.

use std::fmt;
use std::ops::AddAssign;

/// The names of the counters that depend on faults which few seeds draw.
// RENAME: RARE_COUNTERS
pub const RARE: [&str; 2] = ["nodes repaired", "nodes refused"];

/// Counts of acknowledged operations and other notable events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
// RENAME: Stats
pub struct Tally {
    /// Submissions acknowledged.
    pub acks: u64,
    /// Tasks completed.
    pub completed: u64,
    /// Tasks that ended as dead letters.
    pub dead_letters: u64,
    /// Lost or failed attempts that were retried.
    pub requeued: u64,
    /// Cancellations acknowledged.
    pub cancelled: u64,
    /// Completions acknowledged to external workers.
    pub external: u64,
    /// Calls answered with a reply.
    pub calls: u64,
    /// Calls that ended in a typed error.
    pub calls_failed: u64,
    /// Blobs acknowledged.
    pub blobs: u64,
    /// Linearizable reads answered.
    pub reads: u64,
    /// Policies activated and adopted.
    pub swaps: u64,
    /// Nodes that joined.
    pub joined: u64,
    /// Voter changes acknowledged.
    pub voter_changes: u64,
    /// Members removed.
    pub removed: u64,
    /// KV operations with a known outcome.
    pub keys: u64,
    /// KV operations with an unknown outcome.
    pub keys_unknown: u64,
    /// Locks and elections acquired.
    pub locks: u64,
    /// Changes delivered to watchers.
    pub changes: u64,
    /// Watches that got a compaction error and resumed.
    pub watches_behind: u64,
    /// Times that all groups served requests again within the bound after a fault.
    pub recoveries: u64,
    /// Nodes whose corrupt log or snapshot was fetched from peers.
    pub repaired: u64,
    /// Nodes that were rejected because they had lost data.
    pub rejected: u64,
}

impl Tally {
    /// The counters in a fixed order. The names are part of the CLI's JSON output.
    pub fn counts(&self) -> [(&'static str, u64); 22] {
        let Self {
            acks,
            completed,
            dead_letters,
            requeued,
            cancelled,
            external,
            calls,
            calls_failed,
            blobs,
            reads,
            swaps,
            joined,
            voter_changes,
            removed,
            keys,
            keys_unknown,
            locks,
            changes,
            watches_behind,
            recoveries,
            repaired,
            rejected,
        } = *self;
        [
            ("acknowledgements", acks),
            ("completed", completed),
            ("dead letters", dead_letters),
            ("requeued", requeued),
            ("cancelled", cancelled),
            ("completed outside", external),
            ("calls answered", calls),
            ("calls refused", calls_failed),
            ("blobs", blobs),
            ("reads", reads),
            ("swaps", swaps),
            ("joined", joined),
            ("changes of voters", voter_changes),
            ("removed", removed),
            ("acts on keys", keys),
            ("acts without an outcome", keys_unknown),
            ("seats held", locks),
            ("changes shown", changes),
            ("watches that fell behind", watches_behind),
            ("recoveries in time", recoveries),
            (RARE[0], repaired),
            (RARE[1], rejected),
        ]
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.acks += other.acks;
        self.completed += other.completed;
        self.dead_letters += other.dead_letters;
        self.requeued += other.requeued;
        self.cancelled += other.cancelled;
        self.external += other.external;
        self.calls += other.calls;
        self.calls_failed += other.calls_failed;
        self.blobs += other.blobs;
        self.reads += other.reads;
        self.swaps += other.swaps;
        self.joined += other.joined;
        self.voter_changes += other.voter_changes;
        self.removed += other.removed;
        self.keys += other.keys;
        self.keys_unknown += other.keys_unknown;
        self.locks += other.locks;
        self.changes += other.changes;
        self.watches_behind += other.watches_behind;
        self.recoveries += other.recoveries;
        self.repaired += other.repaired;
        self.rejected += other.rejected;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts().map(|(name, count)| format!("{count} {name}"));
        f.write_str(&counts.join(", "))
    }
}
