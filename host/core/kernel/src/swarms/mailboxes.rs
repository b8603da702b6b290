//! The mailboxes of this node's agents.
//!
//! Each recipient has a queue of its own, so a slow one delays no other. The mailbox starts its
//! messages in order, as calls from this node, and keeps a message that the agent is too busy for.
//! A message that has started is never started again. A broadcast that wants no reply skips the
//! empty mailbox of an external worker, and waits for a poll without becoming a call.

mod forward;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_ledger::Agent;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::swarm::BroadcastInfo;
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, CallId, Incarnation, NodeId, Time};

use crate::agents::{Agents, Backlog, CallAttempt, CallKey, OneWay};
use crate::context::Ctx;
use crate::frame::swarm::{Content, MemberOutcome, MessageId, Refusal, SwarmFrame};
use crate::frame::{CallFrame, CallUpdate};

/// Messages in one mailbox, including those that run. A full mailbox refuses further ones.
const MESSAGES_MAX: usize = 1024;
/// Bytes in one mailbox: sixteen of the largest messages.
const MAILBOX_BYTES_MAX: usize = 16 * CALL_BYTES_MAX;
/// Bytes in all mailboxes, where a shared message counts once. Beyond that, only an empty mailbox
/// takes a message, so that slow agents cannot cut off the others.
const NODE_BYTES_MAX: usize = 256 << 20;
/// The interval at which expired messages are dropped and busy agents are tried again.
const SWEEP_INTERVAL: Duration = Duration::from_millis(20);
/// Marks the call ids of mailboxes. The API numbers its calls from 1.
const CALL_MARK: u64 = 1 << 63;

type Recipient = (AgentId, Incarnation);

/// A message as this node received it.
#[derive(Debug)]
struct Received {
    from: NodeId,
    message: MessageId,
    /// The position in the order of arrival.
    number: u64,
    deadline: Time,
    content: Content,
}

impl Received {
    const fn bytes(&self) -> usize {
        self.content.body.len() + 256
    }

    /// A forwarded message was sent before those that came here directly.
    const fn place(&self) -> (bool, u64) {
        (self.content.forwarded_for.is_none(), self.number)
    }

    fn one_way(&self, received_at: Time) -> OneWay {
        let Content { swarm, capability, content_type, body, trace, parent, .. } =
            self.content.clone();
        let deadline = self.deadline;
        OneWay { received_at, deadline, swarm, capability, content_type, body, trace, parent }
    }
}

#[derive(Debug, Default)]
struct Mailbox {
    queue: VecDeque<Arc<Received>>,
    running: usize,
    bytes: usize,
    /// The number of messages that ran when the agent last refused one, until the next sweep.
    throttle: Option<usize>,
}

impl Mailbox {
    fn enqueue(&mut self, received: Arc<Received>) {
        let at = self.queue.partition_point(|queued| queued.place() < received.place());
        self.queue.insert(at, received);
    }
}

#[derive(Debug)]
struct Running {
    recipient: Recipient,
    received: Arc<Received>,
    /// `None` once the reply has exceeded its limit.
    reply: Option<BytesMut>,
}

#[derive(Debug, Default)]
pub(super) struct Mailboxes {
    /// Only mailboxes that hold a message.
    table: BTreeMap<Recipient, Mailbox>,
    running: BTreeMap<CallId, Running>,
    bytes: usize,
    /// The outcomes of this step, by the node that waits for them.
    finished: BTreeMap<NodeId, Vec<(MessageId, AgentId, MemberOutcome)>>,
    sweep_at: Time,
    last_number: u64,
    last_call: u64,
    accepted: u64,
    dropped: u64,
}

impl Mailboxes {
    pub(super) const fn owns(call: CallId) -> bool {
        call.0 & CALL_MARK != 0
    }

    /// The messages that mailboxes have accepted, and those of them that did not run to the end.
    pub(super) const fn counts(&self) -> (u64, u64) {
        (self.accepted, self.dropped)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        (!self.table.is_empty()).then_some(self.sweep_at)
    }

    pub(super) fn deliver(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &mut Agents,
        (from, message): (NodeId, MessageId),
        members: &[Recipient],
        deadline: Time,
        content: Content,
    ) {
        let is_restarted = agents.node_incarnation() != Some(content.node_incarnation);
        let is_forwarded = content.forwarded_for.is_some();
        let from = content.forwarded_for.unwrap_or(from);
        self.last_number += 1;
        let number = self.last_number;
        let received = Arc::new(Received { from, message, number, deadline, content });
        let (mut refused, mut accepted, mut direct) = (Vec::new(), Vec::new(), Vec::new());
        for &recipient in members {
            match check(cx, recipient, &received.content) {
                _ if is_restarted => refused.push((recipient.0, Refusal::Ended)),
                Err(refusal) => refused.push((recipient.0, refusal)),
                Ok(_record) if agents.moves.holds(recipient.0) => accepted.push(recipient),
                Ok(Some(agent)) if self.can_skip(cx, agent, &received) => direct.push(recipient),
                Ok(_record) => accepted.push(recipient),
            }
        }
        if !direct.is_empty() {
            match agents.broadcast(cx, received.one_way(cx.now.mono), &direct) {
                Some(full) => {
                    self.accepted += (direct.len() - full.len()) as u64;
                    refused.extend(full.into_iter().map(|agent| (agent, Refusal::MailboxFull)));
                }
                None => accepted.append(&mut direct),
            }
        }
        accepted.retain(|recipient| {
            let pushed = self.push(*recipient, &received, agents.external.backlog(*recipient));
            pushed.map_err(|refusal| refused.push((recipient.0, refusal))).is_ok()
        });
        self.bytes += received.bytes();
        self.release(received);

        if is_forwarded {
            // The sender has heard from the previous node that the message was accepted.
            for (agent, refusal) in refused {
                self.dropped += 1;
                self.finished.entry(from).or_default().push((
                    message,
                    agent,
                    MemberOutcome::Refused(refusal),
                ));
            }
        } else {
            cx.send_call(from, CallFrame::Swarm(SwarmFrame::Accepted { message, refused }));
        }
        for recipient in accepted {
            self.start_next(cx, agents, recipient);
        }
    }

    /// Whether a message can skip this agent's mailbox without passing an earlier one.
    fn can_skip(&self, cx: &Ctx<'_>, agent: &Agent, received: &Received) -> bool {
        !received.content.wants_reply
            && !agent.spec.hosted
            && !agent.is_standby()
            && agent.spec.node == cx.config.node
            && !self.table.contains_key(&(agent.id, agent.incarnation))
    }

    fn push(
        &mut self,
        recipient: Recipient,
        received: &Arc<Received>,
        skipped: Backlog,
    ) -> Result<(), Refusal> {
        let own = self.table.get(&recipient);
        let held = skipped.messages + own.map_or(0, |it| it.queue.len() + it.running);
        let bytes = skipped.bytes + own.map_or(0, |it| it.bytes);
        let is_full = held >= MESSAGES_MAX
            || bytes + received.content.body.len() > MAILBOX_BYTES_MAX
            || self.bytes + skipped.node_bytes >= NODE_BYTES_MAX;
        if held > 0 && is_full {
            return Err(Refusal::MailboxFull);
        }
        let mailbox = self.table.entry(recipient).or_default();
        mailbox.bytes += received.content.body.len();
        mailbox.enqueue(Arc::clone(received));
        self.accepted += 1;
        Ok(())
    }

    /// Drops one reference to a message, and stops counting the message if that was the last.
    fn release(&mut self, received: Arc<Received>) {
        if let Some(last) = Arc::into_inner(received) {
            self.bytes -= last.bytes();
        }
    }

    /// Starts as many messages as the agent can run, and removes its mailbox once that is empty.
    fn start_next(&mut self, cx: &mut Ctx<'_>, agents: &mut Agents, recipient: Recipient) {
        while let Some(mailbox) = self.table.get_mut(&recipient) {
            let Some(next) = mailbox.queue.pop_front() else {
                if mailbox.running == 0 {
                    self.table.remove(&recipient);
                }
                return;
            };
            match check(cx, recipient, &next.content) {
                // The sender enforces the same deadline, so it needs no notice.
                _ if next.deadline <= cx.now.mono => self.discard(recipient, next, None),
                Err(refusal) => self.discard(recipient, next, Some(refusal)),
                Ok(_) if agents.moves.holds(recipient.0) => return mailbox.queue.push_front(next),
                Ok(Some(agent)) if mailbox.running < mailbox.throttle.unwrap_or(window(agent)) => {
                    mailbox.running += 1;
                    self.start(cx, agents, agent, next);
                }
                Ok(_) => return mailbox.queue.push_front(next),
            }
        }
    }

    fn start(&mut self, cx: &mut Ctx<'_>, agents: &mut Agents, agent: &Agent, next: Arc<Received>) {
        let Content {
            namespace, swarm, wants_reply, capability, content_type, body, trace, ..
        } = &next.content;
        let timeout = next.deadline.since(cx.now.mono);
        let capability = capability.as_ref().or(agent.spec.capabilities.names().first());
        let spec = CallSpec {
            namespace: namespace.clone(),
            capabilities: capability.cloned().into_iter().collect(),
            content_type: content_type.clone(),
            body: body.clone(),
            deadline_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
            idempotent: false,
            trace: *trace,
            parent: next.content.parent,
            key: None,
            broadcast: swarm
                .clone()
                .map(|swarm| BroadcastInfo { swarm, wants_reply: *wants_reply }),
            hints: None,
            http: None,
        };
        self.last_call += 1;
        let (call, recipient) = (CallId(CALL_MARK | self.last_call), (agent.id, agent.incarnation));
        let key = key_of(cx, call);
        agents.start_call(cx, CallAttempt { key, agent: recipient, timeout, spec });
        let reply = Some(BytesMut::new());
        self.running.insert(call, Running { recipient, received: next, reply });
    }

    /// Gives up on a message that the agent has not finished.
    fn discard(&mut self, recipient: Recipient, received: Arc<Received>, why: Option<Refusal>) {
        self.dropped += 1;
        self.finish(recipient, received, why.map(MemberOutcome::Refused));
    }

    fn finish(
        &mut self,
        recipient: Recipient,
        received: Arc<Received>,
        outcome: Option<MemberOutcome>,
    ) {
        if let Some(mailbox) = self.table.get_mut(&recipient) {
            mailbox.bytes -= received.content.body.len();
        }
        if let Some(outcome) = outcome.filter(|_outcome| received.content.wants_reply) {
            let finished = self.finished.entry(received.from).or_default();
            finished.push((received.message, recipient.0, outcome));
        }
        self.release(received);
    }

    pub(super) fn on_update(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &mut Agents,
        call: CallId,
        update: CallUpdate,
    ) {
        if let CallUpdate::Chunk(chunk) = &update {
            if let Some(running) = self.running.get_mut(&call)
                && running.received.content.wants_reply
            {
                running.reply.take_if(|reply| reply.len() + chunk.len() > CALL_BYTES_MAX);
                running.reply.iter_mut().for_each(|reply| reply.extend_from_slice(chunk));
            }
            return;
        }
        let Some(Running { recipient, received, reply }) = self.running.remove(&call) else {
            return;
        };
        let Some(mailbox) = self.table.get_mut(&recipient) else {
            unreachable!("a running message keeps its mailbox")
        };
        mailbox.running -= 1;
        let outcome = match (update, reply) {
            // The work did not start. An unknown agent's registration is still on its way here.
            (CallUpdate::Busy | CallUpdate::TooLate | CallUpdate::Unknown, _) => {
                mailbox.enqueue(received);
                mailbox.throttle = Some(mailbox.running);
                return;
            }
            (CallUpdate::Delayed, _) => unreachable!("only a routed call is reported as delayed"),
            (CallUpdate::Head(_) | CallUpdate::Part(..), _) => {
                unreachable!("a message is never an HTTP request")
            }
            (CallUpdate::Failed(message) | CallUpdate::Faulted { message, .. }, _) => {
                MemberOutcome::Failed(message)
            }
            (CallUpdate::Done(_) | CallUpdate::Chunk(_), Some(reply)) => {
                MemberOutcome::Replied(reply.freeze())
            }
            (CallUpdate::Done(_) | CallUpdate::Chunk(_), None) => {
                MemberOutcome::Failed(format!("its reply exceeds {CALL_BYTES_MAX} bytes"))
            }
        };
        self.finish(recipient, received, Some(outcome));
        self.start_next(cx, agents, recipient);
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>, agents: &mut Agents) {
        if agents.moves.has_departures() {
            self.forward(cx, agents);
        }

        let now = cx.now.mono;
        if now < self.sweep_at || self.table.is_empty() {
            return;
        }
        self.sweep_at = now + SWEEP_INTERVAL;
        // The agents cancel these calls themselves, and report nothing.
        let expired =
            self.running.extract_if(.., |_call, running| running.received.deadline <= now);
        for (_call, Running { recipient, received, .. }) in expired.collect::<Vec<_>>() {
            self.table.entry(recipient).and_modify(|mailbox| mailbox.running -= 1);
            self.discard(recipient, received, None);
        }
        // An external worker's calls wait for its next poll, and a deposed leader must not get them.
        let deposed = self.running.extract_if(.., |call, Running { recipient, received, .. }| {
            received.content.leader.is_some()
                && matches!(check(cx, *recipient, &received.content), Err(Refusal::Deposed))
                && agents.external.withdraw_call(key_of(cx, *call))
        });
        for (_call, Running { recipient, received, .. }) in deposed.collect::<Vec<_>>() {
            self.table.entry(recipient).and_modify(|mailbox| mailbox.running -= 1);
            self.discard(recipient, received, Some(Refusal::Deposed));
        }
        self.table.values_mut().for_each(|mailbox| mailbox.throttle = None);
        for recipient in self.table.keys().copied().collect::<Vec<_>>() {
            self.start_next(cx, agents, recipient);
        }
    }

    pub(super) fn flush(&mut self, cx: &mut Ctx<'_>) {
        for (node, outcomes) in std::mem::take(&mut self.finished) {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            let mut outcomes = outcomes.into_iter().peekable();
            while let Some(outcome) = outcomes.next() {
                bytes += outcome.2.bytes();
                batch.push(outcome);
                // A batch stays below twice the largest reply, which is half a frame.
                if bytes >= CALL_BYTES_MAX || outcomes.peek().is_none() {
                    let frame = SwarmFrame::Finished(std::mem::take(&mut batch));
                    cx.send_call(node, CallFrame::Swarm(frame));
                    bytes = 0;
                }
            }
        }
    }
}

const fn key_of(cx: &Ctx<'_>, call: CallId) -> CallKey {
    CallKey { from: cx.config.node, call, attempt: 1 }
}

/// Checks that a recipient may still run a message, and returns its record. `None` if this node's
/// view is behind the sender's.
fn check<'a>(
    cx: &Ctx<'a>,
    (agent, incarnation): Recipient,
    content: &Content,
) -> Result<Option<&'a Agent>, Refusal> {
    let view = cx.view;
    if let (Some(swarm), Some(token)) = (&content.swarm, content.leader) {
        let leader = view.system().swarm_leader(&content.namespace, swarm);
        // A token is the index of its election, so a view that is this far has seen it.
        let has_seen = view.system().index().0 >= token.0;
        if has_seen && leader.is_none_or(|leader| leader.token != token) {
            return Err(Refusal::Deposed);
        }
    }
    match view.agent(agent).filter(|record| record.incarnation >= incarnation) {
        Some(record) if record.incarnation > incarnation || record.retired.is_some() => {
            Err(Refusal::Ended)
        }
        record => Ok(record),
    }
}

/// The number of messages that an agent is given at once. A hosted agent gets one per slot, which
/// leaves its short queue to routed calls. An external worker takes many with each poll.
fn window(agent: &Agent) -> usize {
    if agent.spec.hosted { usize::try_from(agent.spec.slots).unwrap_or(1) } else { MESSAGES_MAX }
}
