//! Sends the messages that wait for a worker to the node to which it has moved.

use quorate_types::time::micros;
use quorate_types::{Incarnation, NodeId, Time};

use super::{Mailboxes, Recipient, Running, key_of};
use crate::agents::{Agents, OneWay};
use crate::context::Ctx;
use crate::frame::CallFrame;
use crate::frame::swarm::{Content, MemberOutcome, MessageId, Refusal, SwarmFrame};

/// The id of a message for which no sender waits.
const UNTRACKED: MessageId = 0;

impl Mailboxes {
    pub(super) fn forward(&mut self, cx: &mut Ctx<'_>, agents: &mut Agents) {
        let Agents { external, moves, .. } = agents;

        // These skipped an empty mailbox, so they are older than any message in it.
        for (recipient, message) in external.take_broadcasts(|agent| moves.has_departed(agent)) {
            let deadline = message.deadline;
            let content = content_of(message, cx.config.node);
            self.dropped += u64::from(send(cx, recipient, UNTRACKED, deadline, content).is_none());
        }

        let unstarted = self.running.extract_if(.., |call, running| {
            moves.has_departed(running.recipient.0) && external.withdraw_call(key_of(cx, *call))
        });
        for (_call, Running { recipient, received, .. }) in unstarted {
            let mailbox = self.table.entry(recipient).or_default();
            mailbox.running -= 1;
            mailbox.enqueue(received);
        }

        let mut waiting = Vec::new();
        for (recipient, mailbox) in
            self.table.iter_mut().filter(|(it, _mailbox)| moves.has_departed(it.0))
        {
            waiting.extend(mailbox.queue.drain(..).map(|received| (*recipient, received)));
        }
        for (recipient, received) in waiting {
            let content =
                Content { forwarded_for: Some(received.from), ..received.content.clone() };
            match send(cx, recipient, received.message, received.deadline, content) {
                Some(node) => self.finish(recipient, received, Some(MemberOutcome::Moved(node))),
                None => self.discard(recipient, received, Some(Refusal::Ended)),
            }
        }
    }
}

/// [`send`] fills in the fields that depend on the recipient.
fn content_of(message: OneWay, sender: NodeId) -> Content {
    let OneWay { swarm, capability, content_type, body, trace, parent, .. } = message;
    Content {
        node_incarnation: Incarnation(0),
        namespace: String::new(),
        swarm,
        leader: None,
        wants_reply: false,
        capability,
        content_type,
        body,
        trace,
        parent,
        forwarded_for: Some(sender),
    }
}

/// Returns the recipient's node, unless its record is gone.
fn send(
    cx: &mut Ctx<'_>,
    recipient: Recipient,
    message: MessageId,
    deadline: Time,
    content: Content,
) -> Option<NodeId> {
    let spec = &cx.view.agent(recipient.0)?.spec;
    let node = spec.node;
    let content = Box::new(Content {
        node_incarnation: spec.node_incarnation,
        namespace: spec.namespace.clone(),
        ..content
    });

    let timeout_ms = micros(deadline.since(cx.now.mono)) / 1000;
    let frame = SwarmFrame::Deliver { message, members: vec![recipient], timeout_ms, content };
    cx.send_call(node, CallFrame::Swarm(frame));
    Some(node)
}
