//! The polls at this node that take calls.
//!
//! A worker's calls wait at its home, the node that accepted its registration or to which it has
//! moved. An open poll pulls them from there, also if the home is this node. Calls that arrive after
//! their poll has closed go back, so no call is lost or runs twice because a poll ended.
//!
//! A running call stays at its node when the worker moves. Only that node knows whether the call
//! was cancelled, so the poll asks there too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::worker::Work;
use quorate_types::{AgentId, NodeId, Reply, Time};

use crate::context::Ctx;
use crate::frame::{CallFrame, Pull, RelayFrame};
use crate::message::{PendingId, Poll};

/// A pull is repeated at this interval, because frames can be lost.
pub(super) const PULL_INTERVAL: Duration = Duration::from_millis(500);
/// After an answer with calls, a ready task gets this long to be assigned. Calls need no commit, so
/// they would otherwise win every poll.
const TASK_HEAD_START: Duration = Duration::from_millis(50);
/// A worker that got calls is expected back for this long, so its leases wait here for it.
const RETURN_WAIT: Duration = Duration::from_secs(10);

impl RelayFrame {
    pub(super) fn send(self, cx: &mut Ctx<'_>, to: NodeId) {
        cx.send_call(to, CallFrame::Relay(self));
    }
}

/// The nodes besides its home that hold a worker's running calls, and can be asked about them.
fn other_holders(cx: &Ctx<'_>, home: NodeId, pull: &Pull) -> BTreeSet<NodeId> {
    let nodes = pull.running.iter().map(|id| id.node).filter(|node| *node != home);
    nodes.filter(|node| *node == cx.config.node || cx.state.connected.contains(node)).collect()
}

fn withdraw(cx: &mut Ctx<'_>, nodes: impl IntoIterator<Item = NodeId>, pull: &Pull) {
    nodes.into_iter().for_each(|node| RelayFrame::Withdraw(pull.poll, pull.worker).send(cx, node));
}

#[derive(Debug, Default)]
pub(super) struct CallPolls {
    /// The pull of each open poll, with its worker's home.
    table: BTreeMap<PendingId, (NodeId, Pull)>,
    pull_at: Deadlines<PendingId>,
    closed: Vec<(NodeId, Pull)>,
    /// Workers whose latest work was calls, and the time at which that is forgotten.
    served: Deadlines<AgentId>,
}

impl CallPolls {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.pull_at.earliest()
    }

    /// Starts to pull for a poll at the end of the step, if its worker takes calls.
    pub(super) fn open(&mut self, cx: &Ctx<'_>, poll: &Poll, has_task: impl FnOnce() -> bool) {
        let Some(record) = cx.view.agent(poll.agent) else { return };
        if !record.options.calls && record.options.swarms.is_empty() {
            return;
        }
        let pull = Pull {
            poll: poll.id,
            worker: (poll.agent, poll.incarnation),
            max: poll.max_calls,
            running: poll.running.clone(),
            confirm: poll.until < poll.extended_until,
            feeds_stream: poll.feeds_stream,
        };
        self.table.insert(poll.id, (record.spec.node, pull));
        let yields = self.was_served(poll.agent) && has_task();
        self.pull_at.set(poll.id, if yields { cx.now.mono + TASK_HEAD_START } else { cx.now.mono });
    }

    pub(super) fn close(&mut self, id: PendingId) {
        self.pull_at.cancel(id);
        self.closed.extend(self.table.remove(&id));
    }

    pub(super) fn contains(&self, id: PendingId) -> bool {
        self.table.contains_key(&id)
    }

    /// Whether the home has yet to say if a call is queued for this poll.
    pub(super) fn is_unconfirmed(&self, id: PendingId) -> bool {
        self.table.get(&id).is_some_and(|(_home, pull)| pull.confirm)
    }

    pub(super) fn was_served(&self, agent: AgentId) -> bool {
        self.served.get(agent).is_some()
    }

    pub(super) fn on_leases_delivered(&mut self, agent: AgentId) {
        self.served.cancel(agent);
    }

    /// Returns a worker that got calls and has not come back.
    pub(super) fn pop_departed(&mut self, now: Time) -> Option<AgentId> {
        self.served.pop_expired(now)
    }

    /// Sends the withdrawals, and the pulls that are due.
    pub(super) fn flush(&mut self, cx: &mut Ctx<'_>) {
        for (home, pull) in self.closed.drain(..) {
            let others = other_holders(cx, home, &pull);
            withdraw(cx, others.into_iter().chain([home]), &pull);
        }

        let now = cx.now.mono;
        for id in self.pull_at.rearm_expired(now, now + PULL_INTERVAL, usize::MAX) {
            if let Some((home, pull)) = self.table.get_mut(&id) {
                *home = cx.view.agent(pull.worker.0).map_or(*home, |record| record.spec.node);
                RelayFrame::Pull(pull.clone()).send(cx, *home);

                for node in other_holders(cx, *home, pull) {
                    RelayFrame::Pull(Pull { max: 0, confirm: false, ..pull.clone() })
                        .send(cx, node);
                }
            }
        }
    }

    /// Answers a poll with the calls from its worker's home. Returns whether it did.
    pub(super) fn on_handed(
        &mut self,
        cx: &mut Ctx<'_>,
        from: NodeId,
        id: PendingId,
        mut work: Work,
    ) -> bool {
        let has_calls = !work.calls.is_empty() || !work.broadcasts.is_empty();
        let open = self.table.get_mut(&id).filter(|(home, _)| *home == from || !has_calls);
        let Some((home, pull)) = open else {
            if has_calls {
                // The calls go back to the front of their queues, so their order matters.
                assert!(work.decode_broadcasts().is_ok(), "this node has encoded the broadcasts");
                RelayFrame::Return(work.calls.iter().map(|call| call.id).collect()).send(cx, from);
            }
            return false;
        };

        if *home == from {
            pull.confirm = false;
        } else {
            work.cancelled.retain(|call| call.node == from && pull.running.contains(call));
        }
        if !has_calls && work.cancelled.is_empty() {
            return false;
        }

        self.served.set(pull.worker.0, cx.now.mono + RETURN_WAIT);
        // The sender has dropped its pull, so it needs no withdrawal.
        let asked = other_holders(cx, *home, pull).into_iter().chain([*home]);
        withdraw(cx, asked.filter(|node| *node != from), pull);
        self.table.remove(&id);

        let one_way = work.calls.iter().filter(|call| !call.reply).map(|call| call.id);
        let taken: Vec<_> = one_way.chain(work.broadcasts.iter().map(|one| one.id)).collect();
        cx.reply(id, Reply::Work(work));
        if !taken.is_empty() {
            RelayFrame::Taken(taken).send(cx, from);
        }
        true
    }
}
