//! Swarms: reads of their members and leaders, and messages that name their recipients.
//!
//! A broadcast, a call to a leader and a call to one agent take the same path. The node that gets
//! the request looks the recipients up in its view, and sends one frame to each of their nodes
//! (`outgoing`). There, each recipient has a mailbox (`mailboxes`). Nothing enters the log.
//!
//! A request first waits for a read barrier, so that it sees every member that has joined. Without
//! a quorum, a message goes ahead after a short wait, to the members that this node knows. A call
//! to a leader does not, because that leader may have been replaced.

mod mailboxes;
mod outgoing;
mod polls;
mod report;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::service::Consistency;
use quorate_types::swarm::{Envelope, Recipients, SwarmReply, SwarmRequest};
use quorate_types::{CallId, GroupId, Index, NodeId, Reply, Request, RequestError, Time};

use self::mailboxes::Mailboxes;
use self::outgoing::{Outgoing, Unsent};
use self::polls::LeaderPolls;
use crate::agents::Agents;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::frame::swarm::SwarmFrame;
use crate::frame::{CallUpdate, OpResult, OperationError};
use crate::io::{ApiRequestId, Effect};
use crate::message::{Purpose, Target};
use crate::request::not_raised;

/// Requests that wait here or for their recipients, as many as calls. Further ones get `Busy`.
const REQUESTS_MAX: usize = 10_000;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait of a message for a read barrier: above a round trip between distant sites.
const BARRIER_WAIT: Duration = Duration::from_millis(500);
/// The pause before a call looks for its recipient again, unless the view changes earlier.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A request that cannot be served yet.
#[derive(Debug)]
struct Parked {
    request: SwarmRequest,
    deadline: Time,
}

impl Parked {
    fn bytes(&self) -> usize {
        if let SwarmRequest::Send(envelope) = &self.request { envelope.body.len() } else { 0 }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Swarms {
    parked: BTreeMap<ApiRequestId, Parked>,
    /// The bodies of the parked messages, which share a limit with those that were sent.
    parked_bytes: usize,
    /// The time at which each parked request stops waiting.
    timers: Deadlines<ApiRequestId>,
    /// The requests for the next read barrier.
    next_barrier: Vec<ApiRequestId>,
    /// The barrier in flight, with its start and its requests.
    barrier: Option<(Time, Vec<ApiRequestId>)>,
    /// The requests that are served again when the system group's view moves past `watched_at`.
    watching: BTreeSet<ApiRequestId>,
    watched_at: Index,
    outgoing: Outgoing,
    mailboxes: Mailboxes,
    polls: LeaderPolls,
}

/// Counters since the node started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwarmCounts {
    pub(crate) broadcasts: u64,
    pub(crate) accepted: u64,
    pub(crate) dropped: u64,
}

impl Swarms {
    pub(crate) fn new(boot: u64) -> Self {
        Self { outgoing: Outgoing::new(boot), ..Self::default() }
    }

    pub(crate) fn counts(&self, agents: &Agents) -> SwarmCounts {
        let (accepted, dropped) = self.mailboxes.counts();
        let dropped = dropped + agents.external.dropped_broadcasts();
        SwarmCounts { broadcasts: self.outgoing.broadcasts(), accepted, dropped }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.timers.earliest(),
            self.outgoing.poll_timeout(),
            self.mailboxes.poll_timeout(),
            self.polls.poll_timeout(),
        ];
        timeouts.into_iter().flatten().min()
    }

    pub(crate) fn on_request(
        &mut self,
        cx: &mut Ctx<'_>,
        cluster: &Cluster,
        id: ApiRequestId,
        (request, consistency): (SwarmRequest, Consistency),
        timeout: Duration,
    ) {
        if let Err(error) = self.admit(cx, &request) {
            return respond(cx, id, Err(error));
        }
        let (now, deadline) = (cx.now.mono, cx.now.mono + timeout);
        let until = match consistency {
            Consistency::Stale => now,
            Consistency::Linearizable if needs_quorum(&request) => deadline,
            Consistency::Linearizable if !can_reach_leader(cx) => now,
            Consistency::Linearizable => {
                let started = self.barrier.as_ref().map_or(now, |(started, _ids)| *started);
                (started + BARRIER_WAIT).min(now + timeout / 4)
            }
        };
        let parked = Parked { request, deadline };
        if until <= now {
            return self.serve(cx, cluster, id, parked);
        }
        self.next_barrier.push(id);
        self.park(id, parked, until);
    }

    fn admit(&self, cx: &Ctx<'_>, request: &SwarmRequest) -> Result<(), RequestError> {
        if cx.state.is_removed() {
            let reason = "this node was removed from the cluster; use another member";
            return Err(RequestError::Unavailable(reason.to_owned()));
        }
        let lacks_memory =
            matches!(request, SwarmRequest::Send(_)) && self.outgoing.is_full(self.parked_bytes);
        if self.parked.len() + self.outgoing.len() >= REQUESTS_MAX || lacks_memory {
            let what = "the node's table of broadcasts and direct calls".to_owned();
            return Err(RequestError::Busy { what, retry_after_ms: 50 });
        }
        if let SwarmRequest::Send(envelope) = request { envelope.check() } else { Ok(()) }
    }

    /// Notes a request that another subsystem serves, in case it is the poll of a member.
    pub(crate) fn observe_request(&mut self, cx: &Ctx<'_>, id: ApiRequestId, request: &Request) {
        self.polls.on_request(cx, id, request);
    }

    /// Forgets a request whose client has gone. A message that was sent is still delivered.
    pub(crate) fn cancel(&mut self, cx: &Ctx<'_>, id: ApiRequestId) {
        self.unpark(id);
        self.outgoing.cancel(id);
        self.polls.on_cancelled(cx, id);
    }

    fn park(&mut self, id: ApiRequestId, parked: Parked, until: Time) {
        self.timers.set(id, until.min(parked.deadline));
        self.parked_bytes += parked.bytes();
        self.parked.insert(id, parked);
    }

    fn unpark(&mut self, id: ApiRequestId) -> Option<Parked> {
        let parked = self.parked.remove(&id)?;
        self.parked_bytes -= parked.bytes();
        self.timers.cancel(id);
        self.watching.remove(&id);
        Some(parked)
    }

    /// Parks a request until the view changes, or until `until`.
    fn watch(&mut self, id: ApiRequestId, parked: Parked, until: Time) {
        self.watching.insert(id);
        self.park(id, parked, until);
    }

    fn serve(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, id: ApiRequestId, parked: Parked) {
        let deadline = parked.deadline;
        let result = match parked.request {
            SwarmRequest::Send(envelope) => return self.send(cx, cluster, id, envelope, deadline),
            SwarmRequest::List(namespace) => Ok(views::list(cx, namespace.as_deref())),
            SwarmRequest::Members(namespace, swarm) => views::detail(cx, cluster, namespace, swarm),
            SwarmRequest::Leader(namespace, swarm) => views::leader(cx, &namespace, &swarm),
            SwarmRequest::AwaitLeader(ref namespace, ref swarm, known) => {
                let leader = cx.view.system().swarm_leader(namespace, swarm);
                if leader.map(|leader| leader.token) == known && cx.now.mono < deadline {
                    return self.watch(id, parked, deadline);
                }
                Ok(SwarmReply::Leader(leader.cloned()))
            }
        };
        respond(cx, id, result);
    }

    fn send(
        &mut self,
        cx: &mut Ctx<'_>,
        cluster: &Cluster,
        id: ApiRequestId,
        envelope: Box<Envelope>,
        deadline: Time,
    ) {
        if cx.view.system().needs_initial_raise() {
            return respond(cx, id, Err(not_raised()));
        }
        if let Err(unsent) = self.outgoing.send(cx, cluster, id, envelope, deadline) {
            self.retry(cx, unsent);
        }
    }

    /// Lets a call that has not run wait for its recipient.
    fn retry(&mut self, cx: &mut Ctx<'_>, Unsent { id, envelope, deadline, reason }: Unsent) {
        if deadline <= cx.now.mono {
            return respond(cx, id, Err(RequestError::Timeout(reason)));
        }
        let parked = Parked { request: SwarmRequest::Send(envelope), deadline };
        self.watch(id, parked, cx.now.mono + RETRY_DELAY);
    }

    pub(crate) fn on_barrier(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, result: &OpResult) {
        let error = match result {
            Ok(_done) => None,
            Err(OperationError::Refused(error)) => Some(error.clone()),
            Err(OperationError::NotLeader(_)) => Some(no_quorum()),
        };
        for id in self.barrier.take().map(|(_started, ids)| ids).unwrap_or_default() {
            if !self.watching.contains(&id) {
                self.resume(cx, cluster, id, error.as_ref());
            }
        }
    }

    /// Serves a parked request. If its barrier has failed, so does a request that needs a quorum.
    fn resume(
        &mut self,
        cx: &mut Ctx<'_>,
        cluster: &Cluster,
        id: ApiRequestId,
        barrier_error: Option<&RequestError>,
    ) {
        let Some(parked) = self.unpark(id) else { return };
        match barrier_error.filter(|_error| needs_quorum(&parked.request)) {
            Some(error) => respond(cx, id, Err(error.clone())),
            None => self.serve(cx, cluster, id, parked),
        }
    }

    /// Runs before the requests' own tick, which then sends the read barrier in the same step.
    pub(crate) fn tick(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, agents: &mut Agents) {
        let index = cx.view.system().index();
        if std::mem::replace(&mut self.watched_at, index) != index {
            for id in std::mem::take(&mut self.watching) {
                self.resume(cx, cluster, id, None);
            }
        }
        while let Some(id) = self.timers.pop_expired(cx.now.mono) {
            let error = (!self.watching.contains(&id)).then(no_quorum);
            self.resume(cx, cluster, id, error.as_ref());
        }
        if self.barrier.is_none() && !self.next_barrier.is_empty() {
            self.barrier = Some((cx.now.mono, std::mem::take(&mut self.next_barrier)));
            let (own, barrier) = (cx.config.node, Request::ReadBarrier(vec![GroupId::SYSTEM]));
            cx.request(Purpose::SwarmBarrier, Target::Node(own), barrier, BARRIER_TIMEOUT);
        } else if self.next_barrier.len() > 2 * REQUESTS_MAX {
            self.next_barrier.retain(|id| self.parked.contains_key(id));
        }
        self.outgoing.tick(cx);
        self.mailboxes.tick(cx, agents);
        self.polls.tick(cx);
    }

    /// Sends the replies of this step, in one frame per node.
    pub(crate) fn flush(&mut self, cx: &mut Ctx<'_>) {
        self.mailboxes.flush(cx);
    }

    pub(crate) fn on_frame(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &mut Agents,
        from: NodeId,
        frame: SwarmFrame,
    ) {
        match frame {
            SwarmFrame::Deliver { message, members, timeout_ms, content } => {
                let deadline = cx.now.mono + Duration::from_millis(timeout_ms);
                self.mailboxes.deliver(cx, agents, (from, message), &members, deadline, *content);
            }
            SwarmFrame::Accepted { message, refused } => {
                if let Some(unsent) = self.outgoing.on_accepted(cx, from, message, &refused) {
                    self.retry(cx, unsent);
                }
            }
            SwarmFrame::Finished(outcomes) => {
                for (message, agent, outcome) in outcomes {
                    if let Some(unsent) =
                        self.outgoing.on_outcome(cx, from, message, agent, outcome)
                    {
                        self.retry(cx, unsent);
                    }
                }
            }
        }
    }

    /// Whether a call on this node's agents came from a mailbox.
    pub(crate) const fn owns(call: CallId) -> bool {
        Mailboxes::owns(call)
    }

    pub(crate) fn on_call_update(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &mut Agents,
        call: CallId,
        update: CallUpdate,
    ) {
        self.mailboxes.on_update(cx, agents, call, update);
    }

    pub(crate) fn on_node_suspected(&mut self, cx: &mut Ctx<'_>, node: NodeId) {
        self.outgoing.on_node_failed(cx, node, false);
    }

    pub(crate) fn on_peer_gone(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        self.outgoing.on_node_failed(cx, peer, true);
    }
}

fn needs_quorum(request: &SwarmRequest) -> bool {
    let SwarmRequest::Send(envelope) = request else { return true };
    matches!(envelope.to, Recipients::Leader(_))
}

fn can_reach_leader(cx: &Ctx<'_>) -> bool {
    let leader = cx.state.leader(GroupId::SYSTEM);
    leader.is_some_and(|node| node == cx.config.node || cx.state.connected.contains(&node))
}

fn no_quorum() -> RequestError {
    RequestError::Unavailable("this node cannot confirm that its view is current".to_owned())
}

fn respond(cx: &mut Ctx<'_>, id: ApiRequestId, result: Result<SwarmReply, RequestError>) {
    cx.emit(Effect::Respond(id, result.map(Reply::Swarm)));
}
