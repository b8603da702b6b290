//! The messages that this node has sent, until their recipients have accepted or answered them.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_ledger::Agent;
use quorate_types::deadlines::Deadlines;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::swarm::{AgentAnswer, Envelope, Gather, Recipients, SwarmReply};
use quorate_types::{AgentId, Incarnation, NodeId, RequestError, Time, Token};

use super::report::{Broadcast, may_report};
use super::respond;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::frame::CallFrame;
use crate::frame::swarm::{Content, MemberOutcome, MessageId, Refusal, SwarmFrame};
use crate::io::ApiRequestId;

/// The memory of all messages in flight, with their replies. Further messages get `Busy`.
const BYTES_MAX: usize = 256 << 20;
/// The estimated memory for tracking one recipient.
const RECIPIENT_BYTES: usize = 64;
/// A broadcast that has its first N replies waits this long for the remaining nodes to accept it.
const ACCEPT_GRACE: Duration = Duration::from_millis(100);

/// A call that has not run, and that may reach its recipient later.
#[derive(Debug)]
pub(super) struct Unsent {
    pub(super) id: ApiRequestId,
    pub(super) envelope: Box<Envelope>,
    pub(super) deadline: Time,
    pub(super) reason: String,
}

#[derive(Debug)]
struct Sent {
    id: ApiRequestId,
    deadline: Time,
    /// The memory that the message counts against `BYTES_MAX`.
    bytes: usize,
    state: State,
}

#[derive(Debug)]
enum State {
    Broadcast(Broadcast),
    Call(Call),
}

/// A call to one agent.
#[derive(Debug)]
struct Call {
    envelope: Box<Envelope>,
    agent: AgentId,
    node: NodeId,
    token: Option<Token>,
}

#[derive(Debug, Default)]
pub(super) struct Outgoing {
    table: BTreeMap<MessageId, Sent>,
    by_request: BTreeMap<ApiRequestId, MessageId>,
    deadlines: Deadlines<MessageId>,
    bytes: usize,
    last_message: MessageId,
    broadcasts: u64,
}

impl Outgoing {
    /// Ids start at the random `boot` id, so that a frame for an earlier run matches no message.
    pub(super) fn new(boot: u64) -> Self {
        Self { last_message: boot >> 1, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) const fn is_full(&self, unsent_bytes: usize) -> bool {
        self.bytes + unsent_bytes >= BYTES_MAX
    }

    pub(super) const fn broadcasts(&self) -> u64 {
        self.broadcasts
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.earliest()
    }

    /// Sends a message, or responds with an error. Returns a call whose recipient is out of reach.
    pub(super) fn send(
        &mut self,
        cx: &mut Ctx<'_>,
        cluster: &Cluster,
        id: ApiRequestId,
        envelope: Box<Envelope>,
        deadline: Time,
    ) -> Result<(), Unsent> {
        self.last_message += 1;
        let message = self.last_message;
        let started = match &envelope.to {
            Recipients::Swarm(swarm, gather) => {
                broadcast(cx, cluster, (message, deadline), &envelope, swarm, *gather)
            }
            Recipients::Leader(_) | Recipients::Agent(_) => match recipient(cx, cluster, &envelope)
            {
                Ok(Ok((agent, token))) if cx.now.mono < deadline => {
                    deliver(cx, (message, deadline), &envelope, token, &[agent]);
                    let (bytes, node) = (envelope.body.len(), agent.spec.node);
                    Ok((bytes, State::Call(Call { envelope, agent: agent.id, node, token })))
                }
                Ok(found) => {
                    let reason = found.err().unwrap_or_else(|| "the call did not start".to_owned());
                    return Err(Unsent { id, envelope, deadline, reason });
                }
                Err(error) => Err(error),
            },
        };
        match started {
            Ok((bytes, state)) => {
                self.broadcasts += u64::from(matches!(state, State::Broadcast(_)));
                self.bytes += bytes;
                self.by_request.insert(id, message);
                self.deadlines.set(message, deadline);
                self.table.insert(message, Sent { id, deadline, bytes, state });
                self.advance(cx, message);
            }
            Err(error) => respond(cx, id, Err(error)),
        }
        Ok(())
    }

    pub(super) fn cancel(&mut self, id: ApiRequestId) {
        if let Some(message) = self.by_request.get(&id).copied() {
            self.remove(message);
        }
    }

    fn remove(&mut self, message: MessageId) -> Option<Sent> {
        let sent = self.table.remove(&message)?;
        self.by_request.remove(&sent.id);
        self.deadlines.cancel(message);
        self.bytes -= sent.bytes;
        Some(sent)
    }

    /// Reports a broadcast that has nothing left to wait for.
    fn advance(&mut self, cx: &mut Ctx<'_>, message: MessageId) {
        let Some(Sent { state: State::Broadcast(broadcast), .. }) = self.table.get(&message) else {
            return;
        };
        if broadcast.is_complete() {
            self.end(cx, message);
        } else if broadcast.has_enough()
            && self.deadlines.get(message) > Some(cx.now.mono + ACCEPT_GRACE)
        {
            self.deadlines.set(message, cx.now.mono + ACCEPT_GRACE);
        }
    }

    /// Stops waiting: a broadcast reports what it has, and a call times out.
    fn end(&mut self, cx: &mut Ctx<'_>, message: MessageId) {
        let Some(Sent { id, state, .. }) = self.remove(message) else { return };
        let result = match state {
            State::Broadcast(all) => Ok(SwarmReply::Broadcast(Box::new(all.into_report(cx)))),
            State::Call(Call { agent, .. }) => {
                let reason = format!("no reply from agent {agent} before the deadline");
                Err(RequestError::Timeout(RequestError::with_doubt(&reason)))
            }
        };
        respond(cx, id, result);
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        while let Some(message) = self.deadlines.pop_expired(cx.now.mono) {
            self.end(cx, message);
        }
    }

    pub(super) fn on_accepted(
        &mut self,
        cx: &mut Ctx<'_>,
        from: NodeId,
        message: MessageId,
        refused: &[(AgentId, Refusal)],
    ) -> Option<Unsent> {
        if let State::Broadcast(broadcast) = &mut self.table.get_mut(&message)?.state {
            broadcast.on_accepted(cx, from, refused);
            self.advance(cx, message);
            return None;
        }
        let (agent, refusal) = *refused.first()?;
        self.on_outcome(cx, from, message, agent, MemberOutcome::Refused(refusal))
    }

    /// Returns a call that did not run, and that another incarnation or leader may take.
    pub(super) fn on_outcome(
        &mut self,
        cx: &mut Ctx<'_>,
        from: NodeId,
        message: MessageId,
        agent: AgentId,
        outcome: MemberOutcome,
    ) -> Option<Unsent> {
        let sent = self.table.get_mut(&message)?;
        match &mut sent.state {
            State::Broadcast(broadcast) => {
                let bytes_left = BYTES_MAX.saturating_sub(self.bytes);
                let bytes = broadcast.on_outcome(cx, (from, agent), outcome, bytes_left);
                sent.bytes += bytes;
                self.bytes += bytes;
                self.advance(cx, message);
                return None;
            }
            State::Call(call) if call.agent != agent || !may_report(cx, from, agent, call.node) => {
                return None;
            }
            State::Call(call) => {
                if let MemberOutcome::Moved(node) = outcome {
                    call.node = node;
                    return None;
                }
            }
        }
        let Some(Sent { id, deadline, state: State::Call(call), .. }) = self.remove(message) else {
            unreachable!("message {message} is a call")
        };
        let result = match outcome {
            MemberOutcome::Replied(body) => {
                Ok(SwarmReply::Answer(AgentAnswer { agent, token: call.token, body }))
            }
            MemberOutcome::Moved(_) => unreachable!("a call that has moved stays open"),
            MemberOutcome::Failed(reason) => Err(RequestError::Agent(reason)),
            MemberOutcome::Refused(Refusal::MailboxFull) => {
                let what = format!("the mailbox of agent {agent}");
                Err(RequestError::Busy { what, retry_after_ms: 50 })
            }
            MemberOutcome::Refused(refusal @ (Refusal::Ended | Refusal::Deposed)) => {
                let reason = format!("agent {agent} did not take the call: {}", refusal.reason());
                return Some(Unsent { id, envelope: call.envelope, deadline, reason });
            }
        };
        respond(cx, id, result);
        None
    }

    /// Stops waiting for a node that is suspected or gone. A suspected node may still reply.
    pub(super) fn on_node_failed(&mut self, cx: &mut Ctx<'_>, node: NodeId, is_gone: bool) {
        for message in self.table.keys().copied().collect::<Vec<_>>() {
            let Some(sent) = self.table.get_mut(&message) else { continue };
            match &mut sent.state {
                State::Broadcast(broadcast) => {
                    broadcast.on_node_failed(cx, node, is_gone);
                    self.advance(cx, message);
                }
                State::Call(call) if is_gone && call.node == node => {
                    let reason = format!("node {node} of agent {} disconnected", call.agent);
                    let error = RequestError::Unavailable(RequestError::with_doubt(&reason));
                    respond(cx, sent.id, Err(error));
                    self.remove(message);
                }
                State::Call(_) => {}
            }
        }
    }
}

/// Sends one frame to each node with a live member. Also returns the memory that the state takes.
fn broadcast(
    cx: &mut Ctx<'_>,
    cluster: &Cluster,
    timing: (MessageId, Time),
    envelope: &Envelope,
    swarm: &str,
    gather: Gather,
) -> Result<(usize, State), RequestError> {
    let (view, mut state, mut bytes) = (cx.view, Broadcast::new(gather), 0);
    let mut by_node: BTreeMap<NodeId, Vec<&Agent>> = BTreeMap::new();
    for agent in view.system().swarm_members(&envelope.namespace, swarm)? {
        bytes += RECIPIENT_BYTES;
        match obstacle(cx, agent, envelope) {
            Some(reason) => state.skip(cx, agent.id, &reason),
            None => by_node.entry(agent.spec.node).or_default().push(agent),
        }
    }
    for (node, members) in by_node {
        if cluster.is_reachable(cx, node) {
            deliver(cx, timing, envelope, None, &members);
            state.on_sent(node, members.iter().map(|agent| agent.id).collect());
        } else {
            let reason = format!("node {node} is unreachable");
            members.iter().for_each(|agent| state.skip(cx, agent.id, &reason));
        }
    }
    Ok((bytes, State::Broadcast(state)))
}

/// An agent with its fencing token as a leader, or else the reason to look again later.
type Found<'a> = Result<(&'a Agent, Option<Token>), String>;

fn recipient<'a>(
    cx: &Ctx<'a>,
    cluster: &Cluster,
    envelope: &Envelope,
) -> Result<Found<'a>, RequestError> {
    let (view, namespace) = (cx.view, &envelope.namespace);
    let (agent, token) = match &envelope.to {
        Recipients::Agent(agent) => (view.system().resolve_agent(namespace, agent)?, None),
        Recipients::Leader(swarm) | Recipients::Swarm(swarm, _) => {
            let leader = view.system().swarm_leader(namespace, swarm);
            match leader.and_then(|leader| Some((view.agent(leader.agent)?, Some(leader.token)))) {
                Some(found) => found,
                None => {
                    let reason = format!("swarm `{swarm}` has no leader, because no member is up");
                    return view.system().swarm_members(namespace, swarm).map(|_all| Err(reason));
                }
            }
        }
    };
    let Agent { id, spec, .. } = agent;
    if let Some(reason) = obstacle(cx, agent, envelope) {
        let message = format!("agent `{}` ({id}) cannot take the call: {reason}", spec.name);
        return Err(RequestError::Conflict(message));
    }
    Ok(match cluster.is_reachable(cx, spec.node) {
        true => Ok((agent, token)),
        false => Err(format!("node {} of agent `{}` ({id}) is unreachable", spec.node, spec.name)),
    })
}

/// The reason why an agent cannot get a message, wherever it is.
fn obstacle(cx: &Ctx<'_>, agent: &Agent, envelope: &Envelope) -> Option<String> {
    let capabilities = agent.spec.capabilities.names();
    Some(if let Some(retired) = &agent.retired {
        format!("its registration has ended: {}", retired.reason)
    } else if agent.down.is_some() {
        "it is down".to_owned()
    } else if agent.is_standby() {
        "it is a standby".to_owned()
    } else if !cx.view.system().takes_messages(agent) {
        "it takes no calls; register it with `\"calls\": true`".to_owned()
    } else if let Some(named) = &envelope.capability {
        (!capabilities.contains(named)).then(|| format!("it lacks the capability `{named}`"))?
    } else if capabilities.len() > 1 && cx.supports(FEATURE_LEVEL_SAFE_RUNS) {
        format!("the message names no capability; name one of: {}", capabilities.join(", "))
    } else {
        return None;
    })
}

/// Sends a message to agents that share a node.
fn deliver(
    cx: &mut Ctx<'_>,
    (message, deadline): (MessageId, Time),
    envelope: &Envelope,
    leader: Option<Token>,
    agents: &[&Agent],
) {
    let Some(first) = agents.first() else { return };
    let (swarm, wants_reply) = match &envelope.to {
        Recipients::Swarm(swarm, gather) => (Some(swarm.clone()), *gather != Gather::Nothing),
        Recipients::Leader(swarm) => (Some(swarm.clone()), true),
        Recipients::Agent(_) => (None, true),
    };
    // A detached worker's record names an earlier incarnation of the node.
    let node = cx.view.node(first.spec.node);
    let content = Box::new(Content {
        node_incarnation: node.map_or(first.spec.node_incarnation, |node| node.incarnation),
        namespace: envelope.namespace.clone(),
        swarm,
        leader,
        wants_reply,
        capability: envelope.capability.clone(),
        content_type: envelope.content_type.clone(),
        body: envelope.body.clone(),
        trace: envelope.trace,
        parent: envelope.parent,
        forwarded_for: None,
    });
    let members: Vec<(AgentId, Incarnation)> =
        agents.iter().map(|agent| (agent.id, agent.incarnation)).collect();
    let timeout_ms = u64::try_from(deadline.since(cx.now.mono).as_millis()).unwrap_or(u64::MAX);
    let frame = SwarmFrame::Deliver { message, members, timeout_ms, content };
    cx.send_call(first.spec.node, CallFrame::Swarm(frame));
}
