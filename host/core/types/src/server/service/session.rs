//! The requests about sessions and events. Turns are submitted and completed like other tasks.

use serde::{Deserialize, Serialize};

use crate::id::{GroupId, TaskId, Token};
use crate::query::Consistency;
use crate::queue::Listing;
use crate::session::{SessionId, SessionSettings};
use crate::task::Submission;
use crate::task_event::{EventDrop, NewEvent};
use crate::ticket::TicketClaims;

/// A request about sessions or events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionRequest {
    /// Lists sessions, optionally only those of one capability.
    List(Listing, Option<String>, Consistency),
    /// Reads a session with its turns.
    Get(SessionId, Consistency),
    /// Reads a session's state.
    State(SessionId, StateQuery, Consistency),
    /// Reads the state that a leased turn sees. Even a stale copy is right if it has the lease.
    TurnState(TaskId, Token, StateQuery, Consistency),
    /// Changes a session's settings.
    Configure(SessionId, SessionSettings),
    /// Deletes a session with its state and events.
    Remove {
        /// The session.
        session: SessionId,
        /// Whether unfinished turns are cancelled. Otherwise they are a conflict.
        force: bool,
    },
    /// Hands events to the shard's leader, for the readers that follow the task.
    Publish(Publication),
    /// Hands the start of a shard's outbox to this shard. The sending shard's leader sends this.
    Deliver(GroupId, Delivery),
    /// Like `List`, for the sessions whose name contains this text.
    Search(Listing, Option<String>, String, Consistency),
    /// Stops a turn, unless it has ended.
    Stop {
        /// The session.
        session: SessionId,
        /// The turn.
        turn: TaskId,
        /// Whether the sender may also stop a turn whose handler does not pause on failure.
        is_operator: bool,
    },
    /// Like `Get`, but never reads a disk, so it may lack turns that have ended.
    Current(SessionId, Consistency),
    /// Has any server sign a ticket.
    SignTicket(Box<TicketClaims>),
}

/// The stored values that a read of the state returns. [`super::StateReader`] puts lists together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateQuery {
    /// The value of this key, if it has one, and the latest segments of a list. A list's head is left
    /// to the last page if it is on disk.
    Key(String),
    /// A page of the values after this key. The first page follows the empty key. A page that follows
    /// a segment has only that list, and the last such page has the head too.
    After(String),
}

/// A lease holder's events and drops that are not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The task.
    pub task: TaskId,
    /// The lease's fencing token.
    pub token: Token,
    /// The events.
    pub events: Vec<NewEvent>,
    /// The withdrawals of earlier events.
    pub drops: Vec<EventDrop>,
}

/// The owner of a stream of events.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StreamId {
    /// A session, for all its turns.
    Session(SessionId),
    /// A task that is no turn.
    Task(TaskId),
}

/// A read of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventQuery {
    /// The stream.
    pub stream: StreamId,
    /// Selects one turn of a session's stream.
    pub turn: Option<TaskId>,
    /// The offset of the last event that the reader has, or 0 for the oldest that is kept.
    pub after: u64,
    /// Whether to wait for events. A single read waits a few seconds, and a subscription for ever.
    pub waits: bool,
    /// A stale read never returns a wrong event, but it can refuse an offset that is valid.
    pub consistency: Consistency,
}

/// The oldest messages that one shard holds for another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delivery {
    /// The sending shard.
    pub from: GroupId,
    /// The turns, each with its rising number in the sender's outbox.
    pub messages: Vec<(u64, Submission)>,
}
