//! Pings sent on behalf of other nodes (SWIM's ping-req, with Lifeguard's nack).

use std::collections::BTreeMap;

use quorate_types::{NodeId, Time};

/// Maximum relayed pings in flight: two for each of 64 members. Further requests get a nack.
const RELAYED_PROBES_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RelayedProbe {
    pub(crate) requester: NodeId,
    /// The requester's nonce; the relayed ping has its own.
    pub(crate) nonce: u64,
    pub(crate) target: NodeId,
    pub(crate) until: Time,
}

/// Relayed pings in flight, by the nonce of the local ping.
#[derive(Debug, Default)]
pub(crate) struct RelayedProbes(BTreeMap<u64, RelayedProbe>);

impl RelayedProbes {
    /// Returns false if the table is full.
    pub(crate) fn insert(&mut self, ping: u64, relayed: RelayedProbe) -> bool {
        let has_capacity = self.0.len() < RELAYED_PROBES_MAX;
        if has_capacity {
            self.0.insert(ping, relayed);
        }
        has_capacity
    }

    /// Removes and returns the probe that an ack from `target` completes.
    pub(crate) fn complete(&mut self, ping: u64, target: NodeId) -> Option<RelayedProbe> {
        self.0.get(&ping).filter(|relayed| relayed.target == target)?;
        self.0.remove(&ping)
    }

    pub(crate) fn expire(&mut self, now: Time) -> Vec<RelayedProbe> {
        let expired = self.0.extract_if(.., |_ping, relayed| relayed.until <= now);
        expired.map(|(_, relayed)| relayed).collect()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.0.values().map(|relayed| relayed.until).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn relayed(target: u64, until: u64) -> RelayedProbe {
        RelayedProbe { requester: NodeId(1), nonce: 9, target: NodeId(target), until: Time(until) }
    }

    #[test]
    fn only_target_ack_completes_probe_once() {
        let mut relayed_probes = RelayedProbes::default();
        assert!(relayed_probes.insert(5, relayed(2, 10)));
        assert_eq!(relayed_probes.complete(5, NodeId(3)), None);
        assert_eq!(relayed_probes.complete(5, NodeId(2)), Some(relayed(2, 10)));
        assert_eq!(relayed_probes.complete(5, NodeId(2)), None);
    }

    #[test]
    fn relayed_probes_are_bounded_and_expire() {
        let mut probes = RelayedProbes::default();
        let started =
            (0..200).filter(|ping| probes.insert(*ping, relayed(2, 10 + ping % 2))).count();
        assert_eq!(started, RELAYED_PROBES_MAX);
        assert_eq!(probes.deadline(), Some(Time(10)));
        assert_eq!(probes.expire(Time(10)).len(), RELAYED_PROBES_MAX / 2);
        assert_eq!(probes.deadline(), Some(Time(11)));
    }
}
