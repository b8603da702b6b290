//! Draining a node before maintenance.
//!
//! The mark is in the log. Every node that applies it stops giving work to the drained node's hosted
//! agents, and the drained node hands over each group that it leads, or comes to lead later. The
//! node keeps voting and serving its API. A node whose disk is full or hung hands over too.
//!
//! The request waits here for leadership and tasks. Only the drained node knows its running calls,
//! so the API then asks it for those.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_ledger::{ClusterCommand, SystemCommand, Tag};
use quorate_types::service::NodePhase;
use quorate_types::{GroupId, NodeId, Reply, RequestError, Time};

use super::Cluster;
use crate::context::Ctx;
use crate::io::GroupChange;
use crate::message::{Message, PendingId, ToRequests};
use crate::request::Requests;

/// The interval between attempts to hand groups over, and between checks of waiting requests. A
/// request waits at least this long, for assignments that were in flight.
const INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Drains {
    /// The drained nodes that routing and placement know of.
    known: BTreeMap<NodeId, NodePhase>,
    /// The time at which this node learned that it is drained.
    since: Option<Time>,
    /// The node that each request waits for, and the time of its first check.
    waiting: BTreeMap<PendingId, (NodeId, Time)>,
    check_at: Option<Time>,
    /// Attempts to hand over so far. Each tries the next voter.
    attempts: usize,
}

impl Drains {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.check_at
    }

    pub(super) fn wait(&mut self, cx: &Ctx<'_>, id: PendingId, node: NodeId) {
        self.waiting.insert(id, (node, cx.now.mono + INTERVAL));
    }
}

impl Cluster {
    pub(super) fn drain(&self, cx: &mut Ctx<'_>, id: PendingId, node: NodeId, drain: bool) {
        let is_stuck = |group: &GroupId| {
            self.members.voters(*group).contains(&node)
                && self.successors(cx, *group, node).is_empty()
        };
        match cx.config.layout.groups().find(is_stuck).filter(|_group| drain) {
            Some(group) => {
                let reason = format!(
                    "node {node} cannot be drained: group {group} has no other voter that is up and \
                     not drained; check `quorate cluster member ls`"
                );
                cx.reject(id, RequestError::Conflict(reason));
            }
            None => cx.propose_for(id, SystemCommand::Cluster(ClusterCommand::Drain(node, drain))),
        }
    }

    /// The voters that could lead a group instead of `node`. A slow disk is the last resort.
    fn successors(&self, cx: &Ctx<'_>, group: GroupId, node: NodeId) -> Vec<NodeId> {
        let mut voters = self.members.voters(group);
        voters.retain(|voter| {
            *voter != node && self.is_reachable(cx, *voter) && !cx.view.system().is_drained(*voter)
        });
        voters.retain(|voter| !self.disk_of(cx, *voter).is_blocked());
        if voters.iter().any(|voter| !self.disk_of(cx, *voter).slow) {
            voters.retain(|voter| !self.disk_of(cx, *voter).slow);
        }
        voters
    }

    pub(crate) const fn drained_since(&self) -> Option<Time> {
        self.drains.since
    }

    pub(crate) fn tick_drain(&mut self, cx: &mut Ctx<'_>, requests: &Requests) {
        let (system, own) = (cx.view.system(), cx.config.node);
        let drained: BTreeMap<_, _> = system.drained().map(|it| (it, system.phase(it))).collect();
        if drained != self.drains.known {
            let since = self.drains.since.unwrap_or(cx.now.mono);
            self.drains.since = drained.contains_key(&own).then_some(since);
            self.drains.known = drained;
            cx.post(Message::ReachabilityChanged);
        }
        self.drains.check_at.take_if(|at| *at <= cx.now.mono);
        let cannot_lead = self.drains.since.is_some() || cx.state.disk.is_blocked();
        let must_hand_over = cannot_lead && cx.state.groups_led() > 0;
        if self.drains.check_at.is_some() || (!must_hand_over && self.drains.waiting.is_empty()) {
            return;
        }
        self.drains.check_at = Some(cx.now.mono + INTERVAL);
        if must_hand_over {
            self.hand_over(cx);
        }
        self.drains.waiting.retain(|id, (node, from)| {
            let Some(left) = requests.time_left(cx, *id) else { return false };
            *from > cx.now.mono || !answer(cx, *id, *node, left)
        });
    }

    fn hand_over(&mut self, cx: &mut Ctx<'_>) {
        self.drains.attempts += 1;
        for (turn, group) in (self.drains.attempts..).zip(cx.config.layout.groups()) {
            let successors = self.successors(cx, group, cx.config.node);
            if cx.state.is_elected(group) && !successors.is_empty() {
                // A failure needs no handling, because the next attempt follows anyway.
                cx.change_group(group, GroupChange::Rebalance(successors[turn % successors.len()]));
            }
        }
    }
}

/// Answers a request if the node is drained, or time is running out. Returns whether it did.
fn answer(cx: &mut Ctx<'_>, id: PendingId, node: NodeId, time_left: Duration) -> bool {
    let is_unmoved = |group: &GroupId| cx.state.leader(*group).is_none_or(|leader| leader == node);
    let groups = cx.config.layout.groups().filter(is_unmoved).count();
    let hosted = cx.view.find_agents(&[Tag::Node(node), Tag::Hosted]);
    let tasks: usize = hosted.map(|agent| cx.view.leases_count(agent.id)).sum();
    let unfinished = || {
        RequestError::Timeout(format!(
            "node {node} is still draining (groups to hand over: {groups}, running tasks: {tasks})"
        ))
    };
    if !cx.view.system().is_drained(node) {
        cx.reject(id, RequestError::Conflict(format!("the drain of node {node} was undone")));
    } else if groups + tasks == 0 {
        cx.reply(id, Reply::Done);
    } else if time_left <= 2 * INTERVAL {
        // The node that forwarded the request would otherwise time out without this reason.
        cx.reject(id, unfinished());
    } else {
        cx.post(ToRequests::RejectAtDeadline(id, unfinished()));
        return false;
    }
    true
}
