//! The requests that open a stream, and the messages that a stream carries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_types::compaction::Compaction;
use quorate_types::council::{
    CouncilReply, CouncilRequest, CouncilStatus, Decided, Decisions, Proposal,
};
use quorate_types::kv::{Changes, KvWatch};
use quorate_types::restriction::Restriction;
use quorate_types::revision::EventPosition;
use quorate_types::service::{BlobAccess, TasksByNamespace};
use quorate_types::{
    AgentId, Event, EventKind, EventRevision, GroupId, Incarnation, NodeId, Payload, PolicyEpoch,
    RequestError, TaskId, TaskState, Token,
};
use serde::{Deserialize, Serialize};

/// An [`EventRevision`], whose text form cannot be empty.
pub(super) type Positions = Vec<(GroupId, EventPosition)>;

pub(super) fn revision(positions: Positions) -> EventRevision {
    let mut revision = EventRevision::default();
    positions.into_iter().for_each(|(group, position)| revision.advance(group, position));
    revision
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Open {
    /// The events after a position, or from now on: all of them, or those of some tasks.
    Events {
        after: Option<Positions>,
        task: Option<TaskId>,
        /// A server of release 0.1.0 ignores these.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        tasks: BTreeSet<TaskId>,
    },
    /// Asks which of these tasks are unfinished now.
    Unfinished(BTreeSet<TaskId>),
    Keys(KvWatch),
    Backup {
        blobs: bool,
    },
    Compact,
    Council {
        request: CouncilRequest,
        deadline_ms: u64,
    },
    /// A question about blobs, whose answer is the end of the stream.
    Blobs {
        namespaces: BTreeSet<String>,
        access: BlobAccess,
        deadline_ms: u64,
    },
}

impl Open {
    /// Checks the stream against a worker's restriction. Events, tasks and the namespaces of a
    /// question about blobs are filtered instead.
    pub(super) fn check(&self, restriction: &Restriction) -> Result<(), String> {
        match self {
            Self::Events { .. } | Self::Unfinished(_) | Self::Blobs { .. } => Ok(()),
            Self::Keys(watch) => restriction.permits_namespace(&watch.namespace),
            Self::Backup { .. } => Err("a backup needs the role admin".to_owned()),
            Self::Compact => Err("a compaction needs the role admin".to_owned()),
            Self::Council { request, .. } => restriction.permits_council(request),
        }
    }

    /// Moves a watch's start past a message, so that it can be opened again without a gap.
    pub(super) fn advance(&mut self, message: &Message) {
        match (self, message) {
            (Self::Events { after, .. }, Message::Opened(start)) => *after = Some(start.clone()),
            (Self::Events { after, .. }, Message::Events(events)) => {
                if let Some(WireEvent(last, _kind)) = events.last() {
                    *after = Some(last.positions().collect());
                }
            }
            (Self::Keys(watch), Message::Changes(changes)) => watch.after = Some(changes.seen),
            (_, _) => {}
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// The first message of a watch that has no item yet. Events start at this position.
    Opened(Positions),
    Events(Vec<WireEvent>),
    Changes(Changes),
    Chunk(Bytes),
    Council(WireReply),
    Compacted(Compaction),
    Unfinished(TasksByNamespace),
    /// The last message.
    End(Option<RequestError>),
}

/// An [`Event`]. Its own form has an internal tag, which cannot decode the compact form of an id.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WireEvent(EventRevision, #[serde(with = "WireKind")] EventKind);

impl From<Event> for WireEvent {
    fn from(event: Event) -> Self {
        Self(event.revision, event.kind)
    }
}

impl From<WireEvent> for Event {
    fn from(WireEvent(revision, kind): WireEvent) -> Self {
        Self { revision, kind }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "EventKind")]
enum WireKind {
    Task {
        task: TaskId,
        namespace: String,
        state: TaskState,
        agent: Option<AgentId>,
        token: Option<Token>,
        attempt: u32,
        policy_epoch: Option<PolicyEpoch>,
        reason: Option<String>,
        result: Option<Payload>,
        labels: BTreeMap<String, String>,
    },
    AgentUp {
        agent: AgentId,
        incarnation: Incarnation,
        node: NodeId,
        name: String,
    },
    AgentDown {
        agent: AgentId,
        incarnation: Incarnation,
        reason: String,
    },
    Policy {
        slot: String,
        name: String,
        epoch: PolicyEpoch,
        step: String,
        group: GroupId,
    },
}

/// A [`Decided`], whose own form is flattened and has the same problem.
type WireDecided = (u64, u32, Proposal);

/// A [`CouncilReply`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum WireReply {
    Decided(WireDecided),
    Decisions(Vec<WireDecided>, u64),
    Proof(Bytes),
    Chain(Vec<Bytes>),
    Status(Box<CouncilStatus>),
}

impl From<CouncilReply> for WireReply {
    fn from(reply: CouncilReply) -> Self {
        let wire = |Decided { height, place, motion }| (height, place, motion);
        match reply {
            CouncilReply::Decided(decided) => Self::Decided(wire(*decided)),
            CouncilReply::Decisions(Decisions { decisions, after }) => {
                Self::Decisions(decisions.into_iter().map(wire).collect(), after)
            }
            CouncilReply::Proof(proof) => Self::Proof(proof),
            CouncilReply::Chain(chain) => Self::Chain(chain),
            // The worker that asks is no validator, whatever its server is.
            CouncilReply::Status(status) => {
                Self::Status(Box::new(CouncilStatus { seat: None, barred: None, ..*status }))
            }
        }
    }
}

impl From<WireReply> for CouncilReply {
    fn from(reply: WireReply) -> Self {
        let decided = |(height, place, motion)| Decided { height, place, motion };
        match reply {
            WireReply::Decided(wire) => Self::Decided(Box::new(decided(wire))),
            WireReply::Decisions(wire, after) => Self::Decisions(Decisions {
                decisions: wire.into_iter().map(decided).collect(),
                after,
            }),
            WireReply::Proof(proof) => Self::Proof(proof),
            WireReply::Chain(chain) => Self::Chain(chain),
            WireReply::Status(status) => Self::Status(status),
        }
    }
}
