//! The frames of a broadcast or a direct call on the `Call` lane.

use bytes::Bytes;
use quorate_types::{AgentId, Incarnation, NodeId, Token, TraceId};
use serde::{Deserialize, Serialize};

/// Identifies a message among those that one node has sent.
pub(crate) type MessageId = u64;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SwarmFrame {
    /// Put a message into the mailboxes of these agents of the receiving node.
    Deliver {
        message: MessageId,
        members: Vec<(AgentId, Incarnation)>,
        timeout_ms: u64,
        content: Box<Content>,
    },
    /// The response to `Deliver`: every mailbox but these has taken the message.
    Accepted { message: MessageId, refused: Vec<(AgentId, Refusal)> },
    /// The outcomes of messages that want a reply.
    Finished(Vec<(MessageId, AgentId, MemberOutcome)>),
}

/// The part of a message that is the same for all recipients on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Content {
    /// The incarnation of the receiving node under which the recipients registered.
    pub(crate) node_incarnation: Incarnation,
    pub(crate) namespace: String,
    pub(crate) swarm: Option<String>,
    /// The token under which the recipient must lead `swarm`.
    pub(crate) leader: Option<Token>,
    pub(crate) wants_reply: bool,
    pub(crate) capability: Option<String>,
    pub(crate) content_type: String,
    pub(crate) body: Bytes,
    pub(crate) trace: TraceId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<quorate_types::span::SpanId>,
    /// The first sender, if the recipient's previous node passes the message on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forwarded_for: Option<NodeId>,
}

/// The reason why a recipient did not run a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Ended,
    MailboxFull,
    Deposed,
}

impl Refusal {
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Ended => "its registration has ended",
            Self::MailboxFull => "its mailbox is full",
            Self::Deposed => "it no longer leads the swarm",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberOutcome {
    Replied(Bytes),
    Failed(String),
    /// The message was accepted, but never started.
    Refused(Refusal),
    /// The message has followed its recipient to this node, which reports the outcome.
    Moved(NodeId),
}

impl MemberOutcome {
    /// An upper estimate of the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        64 + match self {
            Self::Replied(body) => body.len(),
            Self::Failed(reason) => reason.len(),
            Self::Refused(_) | Self::Moved(_) => 0,
        }
    }
}
