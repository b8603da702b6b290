//! Configuration of gossip and failure detection.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{Incarnation, NodeId};

/// Maximum incarnation jump in a relayed delta, enough for microseconds since 1970. The owner
/// itself may send any value below `INCARNATION_MAX`.
pub(crate) const INCARNATION_AHEAD_MAX: u64 = 1 << 52;

/// Maximum cluster size. A digest lists all members in one frame; the full mesh is designed for 64.
pub const MEMBERS_MAX: usize = 1024;

/// Membership settings. `Config::new` fills in intervals that suit a LAN.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// Every member, this node included; at most `MEMBERS_MAX`.
    pub members: BTreeSet<NodeId>,
    /// This process's gossip incarnation, below 2^52 and unrelated to the one that the ledger
    /// assigns. It should exceed every earlier one, as the start time in microseconds since 1970
    /// does. A smaller value costs one exchange, after which the node jumps above the value that
    /// its peers know.
    pub incarnation: Incarnation,
    /// Failure detector settings.
    pub detection: Detection,
    /// Minimum interval between delta flushes. A change after an idle period is sent at once.
    pub flush_every: Duration,
    /// Interval between digests, each sent to one random peer.
    pub sync_every: Duration,
}

/// Intervals and timeouts of the failure detector.
#[derive(Clone, Copy, Debug)]
pub struct Detection {
    /// Silence after which a peer is pinged. The lower ID pings after 7/8 of it, so that only one
    /// of a pair pings. Above 64 members the interval grows in proportion, so that a node sends at
    /// most 64 pings per interval.
    pub probe_every: Duration,
    /// Timeout of a direct ping, after which indirect probes start.
    pub ping_timeout: Duration,
    /// Timeout of indirect probes, after which the peer is suspect. Must exceed `ping_timeout`,
    /// which the relays wait themselves.
    pub indirect_timeout: Duration,
    /// Number of relays per indirect probe (k in the SWIM paper).
    pub indirect_probes: usize,
    /// Suspicion timeout when enough other nodes confirm the suspicion.
    pub suspicion_min: Duration,
    /// Suspicion timeout when no other node confirms the suspicion.
    pub suspicion_max: Duration,
    /// A tick delayed by more than this indicates a local stall.
    pub late_after: Duration,
}

impl Default for Detection {
    /// A silent peer is suspect after 450 ms and down after 2.45 s to 10.45 s. Two seconds gave no
    /// false positive per day on healthy hosts, and ten seconds is one lease.
    fn default() -> Self {
        Self {
            probe_every: Duration::from_millis(200),
            ping_timeout: Duration::from_millis(100),
            indirect_timeout: Duration::from_millis(150),
            indirect_probes: 2,
            suspicion_min: Duration::from_secs(2),
            suspicion_max: Duration::from_secs(10),
            late_after: Duration::from_millis(50),
        }
    }
}

impl Config {
    /// Returns the default settings for `node`. The incarnation wraps at 2^52, which a clock in
    /// microseconds reaches in 2112.
    pub fn new(node: NodeId, members: BTreeSet<NodeId>, incarnation: Incarnation) -> Self {
        Self {
            node,
            members,
            incarnation: Incarnation(incarnation.0 % INCARNATION_AHEAD_MAX),
            detection: Detection::default(),
            flush_every: Duration::from_millis(10),
            sync_every: Duration::from_secs(1),
        }
    }

    /// Adjusts the timeouts for round trips of up to 300 ms (600 ms for an indirect probe). A
    /// silent peer is suspect after 2.5 s and down after 6.5 s to 12.5 s.
    pub fn across_sites(self) -> Self {
        let detection = Detection {
            probe_every: Duration::from_secs(1),
            ping_timeout: Duration::from_millis(500),
            indirect_timeout: Duration::from_secs(1),
            suspicion_min: Duration::from_secs(4),
            ..self.detection
        };
        Self { detection, sync_every: Duration::from_secs(5), ..self }
    }

    /// Panics if the configuration is invalid, which is a bug in the caller.
    pub(crate) fn check(&self) {
        let Detection { ping_timeout, indirect_timeout, suspicion_min, suspicion_max, .. } =
            self.detection;
        assert!(self.members.contains(&self.node), "the member set must include this node");
        assert!(self.members.len() <= MEMBERS_MAX, "too many members for one digest frame");
        let is_relayable = self.incarnation.0 < INCARNATION_AHEAD_MAX;
        assert!(
            is_relayable,
            "the incarnation must be below 2^52, or peers reject it when relayed"
        );
        assert!(ping_timeout < indirect_timeout, "indirect_timeout must exceed ping_timeout");
        assert!(suspicion_min <= suspicion_max, "suspicion_min must not exceed suspicion_max");
        let are_nonzero = !self.flush_every.is_zero() && !self.sync_every.is_zero();
        assert!(are_nonzero, "intervals must be nonzero");
    }
}
