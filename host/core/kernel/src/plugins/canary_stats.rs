//! Per-version call statistics from all connected members, which the leader polls in rounds during
//! a rollout. A distant member answers late, and counts with its previous report until then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::rollout::VersionStats;
use quorate_types::{NodeId, PolicyEpoch, Time};

pub(super) type StatsByVersion = BTreeMap<PolicyEpoch, VersionStats>;

/// A report older than this no longer describes its member.
const STALE: Duration = Duration::from_secs(2);
/// A rollout stops waiting for a member that has been silent this long.
const SILENT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct CanaryStats {
    /// Each member's last report and its time; before the first report, the time of the first poll.
    reports: BTreeMap<NodeId, (Time, Option<StatsByVersion>)>,
    awaited: BTreeSet<NodeId>,
    /// Worker nodes: their reports count, but a rollout never waits for one.
    pub(super) optional: BTreeSet<NodeId>,
    /// Whether the current round has not been evaluated yet.
    open: bool,
}

impl CanaryStats {
    /// Starts a round, and returns the peers to poll: those without a request in flight.
    pub(super) fn start_round(&mut self, now: Time, peers: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.reports.retain(|peer, _report| peers.contains(peer));
        self.awaited.retain(|peer| peers.contains(peer));
        self.open = true;
        for peer in peers {
            self.reports.entry(*peer).or_insert((now, None));
        }
        peers.iter().copied().filter(|peer| self.awaited.insert(*peer)).collect()
    }

    /// Stores a member's report. `None` means that the request failed.
    pub(super) fn record(&mut self, now: Time, peer: NodeId, stats: Option<StatsByVersion>) {
        if self.awaited.remove(&peer) && stats.is_some() {
            self.reports.insert(peer, (now, stats));
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.open && self.awaited.is_empty()
    }

    /// Closes the round, and returns whether it was open.
    pub(super) fn close_round(&mut self) -> bool {
        std::mem::take(&mut self.open)
    }

    /// Adds all members' reports to this node's statistics.
    pub(super) fn sum(&self, local: StatsByVersion) -> StatsByVersion {
        let mut all = local;
        for (epoch, counters) in
            self.reports.values().filter_map(|(_at, stats)| stats.as_ref()).flatten()
        {
            all.entry(*epoch).or_default().merge(counters);
        }
        all
    }

    /// Whether a member has no recent report but may still send one.
    pub(super) fn is_partial(&self, now: Time) -> bool {
        let missing = |(at, stats): &(Time, Option<StatsByVersion>)| {
            let silent_for = now.since(*at);
            silent_for < SILENT && (silent_for > STALE || stats.is_none())
        };
        self.reports.iter().any(|(node, report)| !self.optional.contains(node) && missing(report))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats(traps: u64) -> StatsByVersion {
        StatsByVersion::from([(PolicyEpoch(1), VersionStats { traps, ..VersionStats::default() })])
    }

    fn traps(canary: &CanaryStats) -> u64 {
        canary.sum(stats(0))[&PolicyEpoch(1)].traps
    }

    #[test]
    fn slow_member_counts_with_last_report_until_timeout() {
        let (near, far) = (NodeId(2), NodeId(3));
        let peers = BTreeSet::from([near, far]);
        let at = |ms| Time::from_millis(ms);
        let mut canary = CanaryStats::default();
        assert_eq!(canary.start_round(at(0), &peers), [near, far]);
        canary.record(at(1), near, Some(stats(1)));
        assert!(!canary.is_complete() && canary.is_partial(at(1)), "one has not reported yet");
        assert!(canary.close_round() && !canary.close_round());
        assert_eq!(canary.start_round(at(300), &peers), [near], "the other's request is in flight");
        canary.record(at(301), near, Some(stats(2)));
        canary.record(at(400), far, Some(stats(40)));
        assert!(canary.is_complete() && !canary.is_partial(at(400)));
        assert_eq!(traps(&canary), 42);

        assert!(canary.close_round());
        assert_eq!(canary.start_round(at(600), &peers), [near, far]);
        canary.record(at(601), near, Some(stats(3)));
        assert_eq!(traps(&canary), 43, "the previous report counts");
        canary.record(at(1_600), far, None);
        assert!(!canary.is_partial(at(2_000)) && canary.is_partial(at(2_500)));
        canary.record(at(30_000), near, Some(stats(3)));
        assert_eq!(canary.start_round(at(30_300), &peers), [near, far]);
        canary.record(at(30_301), near, Some(stats(3)));
        assert!(!canary.is_partial(at(30_500)), "the wait is bounded");
        canary.start_round(at(30_600), &BTreeSet::from([near]));
        assert_eq!(traps(&canary), 3, "a disconnected member does not count");
    }
}
