//! Spreads group leadership evenly over the nodes.
//!
//! A node that leads at least two groups more than another voter transfers one to it. It then still
//! leads no fewer, so leadership cannot oscillate. Transfers happen only while all voters are alive
//! and no leader or voter has changed for [`QUIET_PERIOD`]. Nodes act at staggered times, and every
//! transfer restarts that period, so one group moves at a time. If the target is not caught up, the
//! Raft adapter declines and the transfer is tried later.
//!
//! A group that an operator moved is pinned for [`PIN_DURATION`], or until it leaves that node. The
//! old leader tells the new one, which could not otherwise distinguish the transfer from an
//! election caused by a busy CPU or a slow disk.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::member::NewLeader;
use quorate_types::{GroupId, NodeId, Time};

use super::Cluster;
use crate::context::Ctx;
use crate::frame::ControlFrame;
use crate::io::{ChangeResult, DiskHealth, GroupChange, Ticket};

const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// The extra wait for each member with a lower id. Longer than a transfer takes to become visible.
const STAGGER: Duration = Duration::from_secs(1);
const PIN_DURATION: Duration = Duration::from_secs(600);
/// The interval between checks for an imbalance that arose without a leader change.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct LeaderBalance {
    changed_at: Time,
    /// Groups that an operator moved to this node, and the end of each pin.
    pinned: BTreeMap<GroupId, Time>,
    /// Groups that an operator moved away, and when, until their new leader is known.
    moved_away: BTreeMap<GroupId, Time>,
    transfer: Option<Ticket>,
    check_at: Option<Time>,
}

impl LeaderBalance {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.check_at
    }

    /// Restarts the quiet period after a leader, a voter or a connection changed.
    pub(super) fn on_change(&mut self, now: Time) {
        self.changed_at = now;
    }

    /// The earliest transfer by a node that has `rank` members with a lower id.
    fn due(&self, rank: u32) -> Time {
        self.changed_at + QUIET_PERIOD + STAGGER.saturating_mul(rank)
    }

    /// Handles the result of a group change, and returns whether it was the balancing transfer.
    pub(super) fn on_result(
        &mut self,
        cx: &Ctx<'_>,
        ticket: Ticket,
        result: &ChangeResult,
    ) -> bool {
        let is_ours = self.transfer.take_if(|own| *own == ticket).is_some();
        if is_ours {
            self.on_change(cx.now.mono);
            if let Err(error) = result {
                tracing::info!(?error, "leadership transfer for balancing failed");
            }
        }
        is_ours
    }

    /// Tells a group's new leader to pin it, if an operator's request recently moved it there. A
    /// much later leader change has another cause: the request found no other leader.
    fn send_pin(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        if let Some(to) = cx.state.leader(group).filter(|leader| *leader != cx.config.node)
            && self.moved_away.remove(&group).is_some_and(|at| at + QUIET_PERIOD > cx.now.mono)
        {
            cx.send_control(to, &ControlFrame::Pin(group));
        }
    }
}

impl Cluster {
    pub(crate) fn on_leader_changed(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        self.balance.on_change(cx.now.mono);
        self.health.invalidate(cx.now.mono);
        if cx.state.leader(group).is_some_and(|leader| leader != cx.config.node) {
            self.balance.pinned.remove(&group);
        }
        self.balance.send_pin(cx, group);
    }

    pub(super) fn on_manual_transfer(&mut self, cx: &mut Ctx<'_>, transfer: &NewLeader) {
        if transfer.to == Some(cx.config.node) {
            return self.pin_leadership(cx, transfer.group);
        }
        self.balance.moved_away.insert(transfer.group, cx.now.mono);
        self.balance.send_pin(cx, transfer.group);
    }

    pub(crate) fn pin_leadership(&mut self, cx: &Ctx<'_>, group: GroupId) {
        if cx.config.layout.groups().any(|known| known == group) {
            self.balance.pinned.insert(group, cx.now.mono + PIN_DURATION);
        }
    }

    pub(crate) fn balance_leaders(&mut self, cx: &mut Ctx<'_>) {
        let (balance, now) = (&mut self.balance, cx.now.mono);
        if !cx.config.balance_leaders || cx.state.groups_led() < 2 || balance.transfer.is_some() {
            balance.check_at = None;
            return;
        }
        let rank = self.members.servers().iter().filter(|id| **id < cx.config.node).count();
        let due = balance.due(u32::try_from(rank).unwrap_or(u32::MAX));
        if due > now {
            balance.check_at = Some(due);
            return;
        }
        if balance.check_at.is_some_and(|at| at > now) {
            return;
        }
        balance.check_at = Some(now + CHECK_INTERVAL);
        balance.pinned.retain(|_group, until| *until > now);
        let Some((group, to)) = self.find_imbalance(cx) else { return };
        tracing::info!(%group, %to, "transferring leadership to a node that leads fewer groups");
        self.balance.transfer = Some(cx.change_group(group, GroupChange::Rebalance(to)));
    }

    fn find_imbalance(&self, cx: &Ctx<'_>) -> Option<(GroupId, NodeId)> {
        let mut current = BTreeMap::new();
        for group in cx.config.layout.groups() {
            let mut voters = self.members.voters(group);
            if voters.is_empty() || !voters.iter().all(|voter| self.is_reachable(cx, *voter)) {
                return None;
            }
            voters.retain(|voter| !cx.view.system().is_drained(*voter));
            voters.retain(|voter| self.disk_of(cx, *voter) == DiskHealth::default());
            current.insert(group, (cx.state.leader(group)?, voters));
        }
        choose(cx.config.node, &current, &self.balance.pinned)
    }
}

/// Picks an unpinned group that `own` leads, and its voter that leads the fewest groups, if that
/// is at least two fewer than `own`.
fn choose(
    own: NodeId,
    current: &BTreeMap<GroupId, (NodeId, Vec<NodeId>)>,
    pinned: &BTreeMap<GroupId, Time>,
) -> Option<(GroupId, NodeId)> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (leader, _voters) in current.values() {
        *counts.entry(*leader).or_default() += 1;
    }
    let count = |node: &NodeId| counts.get(node).copied().unwrap_or(0);
    let movable =
        current.iter().filter(|(group, (leader, _))| *leader == own && !pinned.contains_key(group));
    let fewer = movable.filter_map(|(group, (_, voters))| {
        let to = voters.iter().copied().min_by_key(|voter| (count(voter), *voter))?;
        (count(&to) + 2 <= count(&own)).then_some((count(&to), *group, to))
    });
    // The system group is the busiest, so it moves last.
    let best = fewer.min_by_key(|(count, group, _to)| (*count, std::cmp::Reverse(*group)));
    best.map(|(_count, group, to)| (group, to))
}

#[cfg(test)]
mod tests {
    use quorate_types::rng::Rng;

    use super::*;

    type Leaders = BTreeMap<GroupId, (NodeId, Vec<NodeId>)>;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn led(leaders: &[u64], voters: &[u64]) -> Leaders {
        let groups = (0..).map(GroupId);
        groups.zip(leaders.iter().map(|leader| (NodeId(*leader), ids(voters)))).collect()
    }

    fn chosen(own: u64, current: &Leaders) -> Option<(u32, u64)> {
        let chosen = choose(NodeId(own), current, &BTreeMap::new());
        chosen.map(|(group, to)| (group.0, to.0))
    }

    #[test]
    fn transfer_requires_an_imbalance_of_two() {
        let all_on_one = led(&[1, 1, 1], &[1, 2, 3]);
        assert_eq!(chosen(1, &all_on_one), Some((2, 2)), "the system group moves last");
        assert_eq!(chosen(2, &all_on_one), None, "a follower transfers nothing");
        assert_eq!(chosen(1, &led(&[1, 1, 2], &[1, 2, 3])), Some((1, 3)));
        assert_eq!(chosen(1, &led(&[1, 3, 2], &[1, 2, 3])), None);
        assert_eq!(chosen(1, &led(&[1, 1, 2], &[1, 2])), None, "an imbalance of one is even");
        assert_eq!(chosen(1, &led(&[1, 1, 1, 1], &[1])), None, "there is no other voter");
    }

    #[test]
    fn pinned_group_is_not_transferred() {
        let current = led(&[1, 1, 1], &[1, 2, 3]);
        let pinned = [0, 1, 2].map(|group| (GroupId(group), Time(1)));
        assert_eq!(
            choose(NodeId(1), &current, &pinned[..2].iter().copied().collect()),
            Some((GroupId(2), NodeId(2)))
        );
        assert_eq!(choose(NodeId(1), &current, &pinned.into_iter().collect()), None);
    }

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn changes_restart_the_staggered_quiet_period() {
        let mut balance = LeaderBalance::default();
        balance.on_change(at(100));
        let due = [0, 1, 2].map(|rank| balance.due(rank));
        assert_eq!(due[0], at(100) + QUIET_PERIOD);
        assert!(due[0] < due[1] && due[1] < due[2]);
        balance.on_change(at(105));
        assert!(balance.due(0) > due[2], "later nodes see the change and wait");
    }

    #[test]
    fn balancing_converges_from_any_start() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            let nodes = 1 + rng.below(7);
            let groups = 1 + rng.below(17);
            let voters: Vec<u64> = (1..=nodes).collect();
            let leaders: Vec<u64> = (0..groups).map(|_| 1 + rng.below(nodes)).collect();
            let mut current = led(&leaders, &voters);
            let mut moves = 0;
            while let Some((group, to)) =
                voters.iter().find_map(|own| choose(NodeId(*own), &current, &BTreeMap::new()))
            {
                current.entry(group).and_modify(|(leader, _)| *leader = to);
                moves += 1;
                assert!(moves <= groups, "seed {seed}: no group moves twice");
            }
            let count =
                |node: &u64| current.values().filter(|(leader, _)| leader.0 == *node).count();
            let counts: Vec<usize> = voters.iter().map(count).collect();
            let (least, most) = (counts.iter().min(), counts.iter().max());
            assert!(most <= least.map(|least| least + 1).as_ref(), "seed {seed}: {counts:?}");
        }
    }
}
