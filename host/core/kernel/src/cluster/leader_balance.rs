//! Leaders of several groups spread over the nodes by themselves.
//!
//! A node that leads at least two groups more than another voter hands that one a group:
//! afterwards it leads no fewer, so that nothing goes back and forth. Only where
//! everything has been quiet for a while: every group has had its leader and its voters
//! for [`SETTLED`], and all voters live. Nodes take turns, and each move begins that
//! span anew for all of them, so that one moves at a time. A voter that is not caught
//! up is asked again later; the log room judges that.
//!
//! A group that was moved by command is left alone for [`HELD`]: whoever moved it finds it where
//! they put it. The leader that carried the command out tells the new one, since nobody could
//! tell from outside: a busy processor or a slow disk moves groups between nodes that live, too.
//! Once the group has left that node, however it did, it may be moved again.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::{GroupId, NodeId, Time};

use crate::asks::Stage;
use crate::frame::Control;
use crate::io::{Effect, GroupChange, GroupSetback, Now, Ticket};
use crate::kernel::Kernel;

/// So long nothing has moved before something is moved.
const SETTLED: Duration = Duration::from_secs(10);
/// And so much longer for each member before this one. More than a move takes to be seen.
const TURN: Duration = Duration::from_secs(1);
/// A group that was put somewhere by command stays there.
const HELD: Duration = Duration::from_secs(600);
/// How often one looks at what may have become uneven without a move.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// What was seen of moves.
#[derive(Debug, Default)]
pub(crate) struct Spread {
    /// When something moved last.
    moved: Time,
    /// Groups that were put on this node by command, and until when they stay.
    held: BTreeMap<GroupId, Time>,
    /// Groups that left this node by command, and when, until it sees to whom they went.
    put: BTreeMap<GroupId, Time>,
    /// Asks that any other node lead a group: who led it when they were first tried, and whether that one has
    /// once given no answer, so that it may have handed the group on.
    relieved: BTreeMap<u64, (NodeId, bool)>,
    /// One is being handed over.
    moving: Option<Ticket>,
    /// When one looks again.
    look: Option<Time>,
}

impl Spread {
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.look
    }

    /// Something moved: a leader, a voter, a node.
    pub(crate) fn unsettle(&mut self, now: Now) {
        self.moved = now.mono;
    }

    /// When something may be moved by the node before which so many others have their turn.
    fn due(&self, turn: u32) -> Time {
        self.moved + SETTLED + TURN.saturating_mul(turn)
    }
}

impl Kernel {
    /// A group has another leader, or none.
    pub(crate) fn leader_moved(&mut self, now: Now, group: GroupId) {
        self.spread.unsettle(now);
        let Some(to) = self.leader(group) else { return };
        if to != self.config.node {
            self.spread.held.remove(&group);
            self.tell_put(now, group, to);
        }
    }

    /// This node has carried out what was asked. Where that was to hand over a group, whoever leads it now is
    /// told.
    pub(crate) fn put_by_command(&mut self, now: Now, id: u64) {
        let Some(&MemberRequest::Lead(NewLeader { group, to })) = self.member_request(id) else {
            return;
        };
        let own = self.config.node;
        if to == Some(own) {
            return self.hold(now, group);
        }
        self.spread.put.insert(group, now.mono);
        if let Some(to) = self.leader(group).filter(|leader| *leader != own) {
            self.tell_put(now, group, to);
        }
    }

    fn tell_put(&mut self, now: Now, group: GroupId, to: NodeId) {
        // Where nobody else could lead the command has changed nothing; what comes long after is no part of it.
        if self.spread.put.remove(&group).is_some_and(|at| at + SETTLED > now.mono) {
            self.send_control(to, &Control::Put(group));
        }
    }

    /// A group was put on this node.
    pub(crate) fn hold(&mut self, now: Now, group: GroupId) {
        if self.config.layout.groups().any(|known| known == group) {
            self.spread.held.insert(group, now.mono + HELD);
        }
    }

    /// Whether an ask wants any node to lead a group but the one that does.
    fn wants_any_other(&self, id: u64) -> bool {
        matches!(self.member_request(id), Some(MemberRequest::Lead(NewLeader { to: None, .. })))
    }

    /// Whether an ask wants that any other node lead a group, and one does since it was first tried: whoever
    /// leads by now is not to hand it on.
    pub(crate) fn is_relieved(&mut self, id: u64, leader: NodeId) -> bool {
        if !self.wants_any_other(id) {
            return false;
        }
        let stage = self.asks.table.get(&id).map(|ask| ask.stage);
        let was_sent = matches!(stage, Some(Stage::Sent(..)));
        let (first, is_open) = self.spread.relieved.entry(id).or_insert((leader, false));
        *is_open |= was_sent;
        *first != leader
    }

    /// Whether this node, which was asked to hand a group on, says itself whether it did.
    pub(crate) fn will_tell(&self, id: u64, node: NodeId) -> bool {
        self.wants_any_other(id) && self.up.contains(&node)
    }

    /// Who was asked did not lead. It is tried again, and nobody is relieved yet, unless by an earlier try.
    pub(crate) fn never_led(&mut self, now: Now, id: u64) {
        self.spread.relieved.retain(|ask, (_first, is_open)| *ask != id || *is_open);
        self.park(now, id);
    }

    /// Who was asked went before it answered. It is tried again; whoever was to be relieved may be by now.
    pub(crate) fn never_heard(&mut self, now: Now, id: u64) {
        if let Some((_first, is_open)) = self.spread.relieved.get_mut(&id) {
            *is_open = true;
        }
        self.park(now, id);
    }

    pub(crate) fn forget_relieved(&mut self, id: u64) {
        self.spread.relieved.remove(&id);
    }

    pub(crate) fn settle_spread(&mut self, now: Now) {
        if !self.config.spreads_leaders || self.leading.len() < 2 || self.spread.moving.is_some() {
            self.spread.look = None;
            return;
        }
        let before = self.config.members.keys().filter(|id| **id < self.config.node).count();
        let turn = u32::try_from(before).unwrap_or(u32::MAX);
        let due = self.spread.due(turn);
        if due > now.mono {
            self.spread.look = Some(due);
            return;
        }
        if self.spread.look.is_some_and(|look| look > now.mono) {
            return;
        }
        self.spread.look = Some(now.mono + LOOK_EVERY);
        self.spread.held.retain(|_group, until| *until > now.mono);
        let Some((group, to)) = self.uneven() else { return };
        tracing::info!(%group, %to, "hands a group to a node that leads fewer");
        let ticket = self.ticket();
        self.spread.moving = Some(ticket);
        self.effects.push_back(Effect::ChangeGroup(ticket, group, GroupChange::HandOver(to)));
    }

    fn uneven(&self) -> Option<(GroupId, NodeId)> {
        let mut sight = BTreeMap::new();
        for group in self.config.layout.groups() {
            let voters = self.members_desk.voters(group);
            if voters.is_empty() || !voters.iter().all(|voter| self.is_reachable(*voter)) {
                return None;
            }
            sight.insert(group, (self.leader(group)?, voters));
        }
        choose(self.config.node, &sight, &self.spread.held)
    }

    /// Whether a change of a group was one of this file's.
    pub(crate) fn handed_over(
        &mut self,
        now: Now,
        ticket: Ticket,
        result: &Result<(), GroupSetback>,
    ) -> bool {
        if self.spread.moving != Some(ticket) {
            return false;
        }
        self.spread.moving = None;
        self.spread.unsettle(now);
        if let Err(setback) = result {
            tracing::info!(?setback, "a group was not handed over");
        }
        true
    }
}

/// A group that `own` leads, and the voter of it that leads fewest, where that is at least two
/// groups fewer.
fn choose(
    own: NodeId,
    sight: &BTreeMap<GroupId, (NodeId, Vec<NodeId>)>,
    held: &BTreeMap<GroupId, Time>,
) -> Option<(GroupId, NodeId)> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (leader, _voters) in sight.values() {
        *counts.entry(*leader).or_default() += 1;
    }
    let count = |node: &NodeId| counts.get(node).copied().unwrap_or(0);
    let mine =
        sight.iter().filter(|(group, (leader, _))| *leader == own && !held.contains_key(group));
    let fewer = mine.filter_map(|(group, (_, voters))| {
        let to = voters.iter().copied().min_by_key(|voter| (count(voter), *voter))?;
        (count(&to) + 2 <= count(&own)).then_some((count(&to), *group, to))
    });
    // The system group, which has most to do, goes last.
    let best = fewer.min_by_key(|(count, group, _to)| (*count, std::cmp::Reverse(*group)));
    best.map(|(_count, group, to)| (group, to))
}

#[cfg(test)]
mod tests {
    use quorate_types::rng::Rng;

    use super::*;

    type Sight = BTreeMap<GroupId, (NodeId, Vec<NodeId>)>;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Groups led by these, all with the same voters.
    fn led(leaders: &[u64], voters: &[u64]) -> Sight {
        let groups = (0..).map(GroupId);
        groups.zip(leaders.iter().map(|leader| (NodeId(*leader), ids(voters)))).collect()
    }

    fn chosen(own: u64, sight: &Sight) -> Option<(u32, u64)> {
        let chosen = choose(NodeId(own), sight, &BTreeMap::new());
        chosen.map(|(group, to)| (group.0, to.0))
    }

    #[test]
    fn only_whoever_leads_at_least_two_more_gives_one_away() {
        let all_on_one = led(&[1, 1, 1], &[1, 2, 3]);
        assert_eq!(chosen(1, &all_on_one), Some((2, 2)), "the system group is not the first to go");
        assert_eq!(chosen(2, &all_on_one), None, "who leads none gives none");
        assert_eq!(chosen(1, &led(&[1, 1, 2], &[1, 2, 3])), Some((1, 3)));
        assert_eq!(chosen(1, &led(&[1, 3, 2], &[1, 2, 3])), None);
        assert_eq!(chosen(1, &led(&[1, 1, 2], &[1, 2])), None, "one more is no more");
        assert_eq!(chosen(1, &led(&[1, 1, 1, 1], &[1])), None, "nobody else votes");
    }

    #[test]
    fn a_group_that_was_put_somewhere_stays_there() {
        let sight = led(&[1, 1, 1], &[1, 2, 3]);
        let held = [0, 1, 2].map(|group| (GroupId(group), Time(1)));
        assert_eq!(
            choose(NodeId(1), &sight, &held[..2].iter().copied().collect()),
            Some((GroupId(2), NodeId(2)))
        );
        assert_eq!(choose(NodeId(1), &sight, &held.into_iter().collect()), None);
    }

    fn at(seconds: u64) -> Now {
        let mono = Time::ZERO + Duration::from_secs(seconds);
        Now { mono, wall: mono }
    }

    #[test]
    fn every_move_begins_the_quiet_anew_and_nodes_take_turns() {
        let mut spread = Spread::default();
        spread.unsettle(at(100));
        let turns = [0, 1, 2].map(|turn| spread.due(turn));
        assert_eq!(turns[0], at(100).mono + SETTLED);
        assert!(turns[0] < turns[1] && turns[1] < turns[2]);
        spread.unsettle(at(105));
        assert!(spread.due(0) > turns[2], "who comes later sees it and waits");
    }

    #[test]
    fn from_any_beginning_it_ends_even_and_at_rest() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            let nodes = 1 + rng.below(7);
            let groups = 1 + rng.below(17);
            let voters: Vec<u64> = (1..=nodes).collect();
            let leaders: Vec<u64> = (0..groups).map(|_| 1 + rng.below(nodes)).collect();
            let mut sight = led(&leaders, &voters);
            let mut moves = 0;
            while let Some((group, to)) =
                voters.iter().find_map(|own| choose(NodeId(*own), &sight, &BTreeMap::new()))
            {
                sight.entry(group).and_modify(|(leader, _)| *leader = to);
                moves += 1;
                assert!(moves <= groups, "seed {seed}: no group moves twice");
            }
            let count = |node: &u64| sight.values().filter(|(leader, _)| leader.0 == *node).count();
            let counts: Vec<usize> = voters.iter().map(count).collect();
            let (least, most) = (counts.iter().min(), counts.iter().max());
            assert!(most <= least.map(|least| least + 1).as_ref(), "seed {seed}: {counts:?}");
        }
    }
}
