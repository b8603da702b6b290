//! Subscriptions: a reader names a topic and an offset, and the shard's leader pushes what follows.

use serde::{Deserialize, Serialize};

use super::{EventQuery, StreamId};
use crate::id::TaskId;
use crate::session::{QueuedTurn, SessionId};
use crate::task_event::{TaskEvent, TaskEventKind};
use crate::worker::{OutputPart, OutputPosition};

/// The bytes of a subscription that may be on their way to its reader. With its last page, this is
/// all the memory that a reader costs once it has stopped reading.
pub const SUBSCRIPTION_WINDOW_BYTES: u64 = 128 << 10;

/// Something to follow, with the position of its reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Topic {
    /// The events of a session or a task. The first page comes at once, and may be empty. Unless
    /// the query `waits`, an empty page is the last.
    Events(EventQuery),
    /// The output of a task's running attempt.
    Output(TaskId, OutputPosition),
    /// The moment at which a turn awaits a signal, or is no longer its session's current turn.
    Signal {
        /// The session.
        session: SessionId,
        /// The turn.
        turn: TaskId,
        /// The name of the signal.
        name: String,
    },
    /// A session's unfinished turns, whenever they differ from those that the reader has.
    Queued {
        /// The session.
        session: SessionId,
        /// The turns of the last page, or `None` before the first.
        known: Option<Vec<TaskId>>,
    },
}

/// The next part of the [`Topic`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Page {
    /// Events, in order.
    Events(Vec<TaskEvent>),
    /// The number of an attempt, and a part of its output.
    Output(u32, OutputPart),
    /// The moment has come.
    Signal,
    /// The next turns, in order.
    Queued(Vec<QueuedTurn>),
}

impl Topic {
    /// The session or the task that the topic belongs to.
    pub fn stream(&self) -> StreamId {
        match self {
            Self::Events(query) => query.stream.clone(),
            Self::Output(task, _position) => StreamId::Task(*task),
            Self::Signal { session, .. } | Self::Queued { session, .. } => {
                StreamId::Session(session.clone())
            }
        }
    }

    /// Moves the position past one of the topic's pages.
    pub fn advance(&mut self, page: &Page) {
        match (self, page) {
            (Self::Events(query), Page::Events(events)) => {
                query.after = events.last().map_or(query.after, |last| last.offset);
            }
            (Self::Output(_task, position), Page::Output(attempt, part)) => {
                *position = OutputPosition { attempt: *attempt, offset: part.end() };
            }
            (Self::Queued { known, .. }, Page::Queued(turns)) => {
                *known = Some(turns.iter().map(|turn| turn.task).collect());
            }
            (Self::Events(_) | Self::Output(..) | Self::Signal { .. } | Self::Queued { .. }, _) => {
            }
        }
    }

    /// Whether no page follows this one.
    pub fn ends_with(&self, page: &Page) -> bool {
        let (Self::Events(query), Page::Events(events)) = (self, page) else {
            return matches!(page, Page::Signal);
        };

        let is_one_task = query.turn.is_some() || matches!(query.stream, StreamId::Task(_));
        match events.last() {
            Some(last) => is_one_task && last.kind == TaskEventKind::End,
            None => !query.waits,
        }
    }
}

impl Page {
    /// The bytes that the page takes of its subscription's window.
    pub fn size(&self) -> u64 {
        /// Counted for every page, so that the window also bounds the number of pages.
        const OVERHEAD_BYTES: usize = 64;

        let content = match self {
            Self::Events(events) => events.iter().map(TaskEvent::size).sum(),
            Self::Output(_attempt, part) => part.bytes.len(),
            Self::Signal => 0,
            Self::Queued(turns) => crate::cbor::length(turns),
        };
        u64::try_from(OVERHEAD_BYTES + content).unwrap_or(u64::MAX)
    }
}
