//! The progress of one broadcast, from which its report is made.

use std::collections::BTreeMap;

use quorate_types::swarm::{
    BROADCAST_REPLY_BYTES_MAX, BroadcastReport, Gather, MemberReply, MissingMember,
};
use quorate_types::{AgentId, NodeId, Payload};

use crate::context::Ctx;
use crate::frame::swarm::{MemberOutcome, Refusal};

#[derive(Debug)]
pub(super) struct Broadcast {
    gather: Gather,
    report: BroadcastReport,
    /// The members on each node that has not responded yet.
    unconfirmed: BTreeMap<NodeId, Vec<AgentId>>,
    /// The members that owe a reply, with their nodes.
    awaited: BTreeMap<AgentId, NodeId>,
    successes: u32,
    reply_bytes: usize,
}

impl Broadcast {
    pub(super) fn new(gather: Gather) -> Self {
        let replies = (gather != Gather::Nothing).then(Vec::new);
        let report = BroadcastReport { replies, ..BroadcastReport::default() };
        let (unconfirmed, awaited) = (BTreeMap::new(), BTreeMap::new());
        Self { gather, report, unconfirmed, awaited, successes: 0, reply_bytes: 0 }
    }

    /// Notes a member to which the message is not sent.
    pub(super) fn skip(&mut self, cx: &Ctx<'_>, agent: AgentId, reason: &str) {
        self.report.missing.push(listed(cx, agent, reason));
    }

    pub(super) fn on_sent(&mut self, node: NodeId, members: Vec<AgentId>) {
        self.unconfirmed.insert(node, members);
    }

    pub(super) const fn has_enough(&self) -> bool {
        matches!(self.gather, Gather::First(wanted) if self.successes >= wanted)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.unconfirmed.is_empty() && (self.awaited.is_empty() || self.has_enough())
    }

    pub(super) fn on_accepted(
        &mut self,
        cx: &Ctx<'_>,
        node: NodeId,
        refused: &[(AgentId, Refusal)],
    ) {
        let refused: BTreeMap<AgentId, Refusal> = refused.iter().copied().collect();
        for agent in self.unconfirmed.remove(&node).unwrap_or_default() {
            if let Some(refusal) = refused.get(&agent) {
                self.report.missing.push(listed(cx, agent, refusal.reason()));
                continue;
            }
            self.report.delivered += 1;
            if self.gather != Gather::Nothing {
                self.awaited.insert(agent, node);
            }
        }
    }

    /// Records a member's outcome, and returns the bytes that it occupies.
    pub(super) fn on_outcome(
        &mut self,
        cx: &Ctx<'_>,
        (node, agent): (NodeId, AgentId),
        outcome: MemberOutcome,
        bytes_left: usize,
    ) -> usize {
        let is_awaited =
            self.awaited.get(&agent).is_some_and(|asked| may_report(cx, node, agent, *asked));
        if self.has_enough() || !is_awaited {
            return 0;
        }
        self.awaited.remove(&agent);
        let bytes = outcome.bytes();
        let fits = bytes <= bytes_left && self.reply_bytes + bytes <= BROADCAST_REPLY_BYTES_MAX;
        let (result, error) = match outcome {
            MemberOutcome::Moved(node) => {
                self.awaited.insert(agent, node);
                return 0;
            }
            MemberOutcome::Refused(refusal) => {
                self.report.delivered -= 1;
                self.report.missing.push(listed(cx, agent, refusal.reason()));
                return 0;
            }
            MemberOutcome::Replied(_) | MemberOutcome::Failed(_) if !fits => {
                let reason = "its reply was dropped, because the replies are too large together";
                self.report.unanswered.push(listed(cx, agent, reason));
                return 0;
            }
            MemberOutcome::Replied(body) => (Some(Payload::Inline(body)), None),
            MemberOutcome::Failed(reason) => (None, Some(reason)),
        };
        self.successes += u32::from(result.is_some());
        self.reply_bytes += bytes;
        let reply = MemberReply { agent, name: name_of(cx, agent), result, error };
        self.report.replies.get_or_insert_default().push(reply);
        bytes
    }

    pub(super) fn on_node_failed(&mut self, cx: &Ctx<'_>, node: NodeId, is_gone: bool) {
        self.give_up_on(cx, node);
        let lost = self.awaited.extract_if(.., |_agent, at| is_gone && *at == node);
        let lost = lost.map(|(agent, _node)| listed(cx, agent, "its node disconnected"));
        self.report.unanswered.extend(lost);
    }

    fn give_up_on(&mut self, cx: &Ctx<'_>, node: NodeId) {
        let Some(members) = self.unconfirmed.remove(&node) else { return };
        let reason = format!("node {node} did not confirm the delivery");
        self.report.missing.extend(members.into_iter().map(|agent| listed(cx, agent, &reason)));
    }

    pub(super) fn into_report(mut self, cx: &Ctx<'_>) -> BroadcastReport {
        while let Some(node) = self.unconfirmed.keys().next().copied() {
            self.give_up_on(cx, node);
        }
        let reason = match self.has_enough() {
            true => "enough other members replied first",
            false => "no reply before the deadline",
        };
        let mut report = self.report;
        report.unanswered.extend(self.awaited.into_keys().map(|agent| listed(cx, agent, reason)));
        report.missing.sort_by_key(|member| member.agent);
        report.unanswered.sort_by_key(|member| member.agent);
        report
    }
}

fn name_of(cx: &Ctx<'_>, agent: AgentId) -> String {
    cx.view.agent(agent).map(|agent| agent.spec.name.clone()).unwrap_or_default()
}

fn listed(cx: &Ctx<'_>, agent: AgentId, reason: &str) -> MissingMember {
    MissingMember { agent, name: name_of(cx, agent), reason: reason.to_owned() }
}

/// Whether an outcome from this node counts. It can arrive before the news that its agent has moved.
pub(super) fn may_report(cx: &Ctx<'_>, from: NodeId, agent: AgentId, asked: NodeId) -> bool {
    from == asked || cx.view.agent(agent).is_some_and(|record| record.spec.node == from)
}
