//! The notices in a session's stream: where it starts, and the messages that have no events yet.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use quorate_types::RequestError;
use quorate_types::service::{Page, Topic, op};
use quorate_types::session::{QueuedTurn, SessionId};
use quorate_types::task_event::TaskEvent;
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::Input;
use crate::server::sse::EventData;
use crate::server::subscription::Subscription;

/// An event of a session, or a notice.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum SessionEvent {
    Event(TaskEvent),
    Notice(Notice),
}

#[derive(Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
#[schemars(rename = "SessionNotice")]
pub(crate) enum Notice {
    /// The stream starts after this offset, from which its reader can resume.
    Start { offset: u64 },
    /// The session's unfinished turns, which replace those of any earlier notice.
    Queued { turns: Vec<QueuedTurn> },
}

impl SessionEvent {
    /// The SSE `id`. A browser keeps the previous one for an event that has none.
    pub(super) fn id(&self) -> Option<String> {
        match self {
            Self::Event(event) => Some(event.offset.to_string()),
            Self::Notice(Notice::Start { offset }) => Some(offset.to_string()),
            Self::Notice(Notice::Queued { .. }) => None,
        }
    }
}

impl EventData for SessionEvent {
    const NAMES: &'static [&'static str] = &[];

    fn name(&self) -> &'static str {
        match self {
            Self::Event(event) => event.kind.name(),
            Self::Notice(Notice::Start { .. }) => "start",
            Self::Notice(Notice::Queued { .. }) => "queued",
        }
    }
}

type Items = BoxStream<'static, Result<SessionEvent, RequestError>>;

pub(super) struct QueuedTurns(Subscription);

impl QueuedTurns {
    pub(super) fn new(input: &Input, session: SessionId, deadline_ms: u64) -> Self {
        let topic = Topic::Queued { session, known: None };
        Self(Subscription::new(Arc::clone(&input.api), topic, deadline_ms))
    }

    /// Waits for a change, except for the first notice. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Result<SessionEvent, RequestError> {
        let Page::Queued(turns) = self.0.next().await? else {
            return Err(op::unexpected_reply());
        };
        Ok(SessionEvent::Notice(Notice::Queued { turns }))
    }

    /// Adds the further notices to a stream of events, and ends with that stream.
    pub(super) fn merge_with(self, events: Items) -> Items {
        let next = |(mut queued, mut events): (Self, Items)| async move {
            let item = tokio::select! {
                // A turn's last events then usually precede the notice that it is gone.
                biased;
                event = events.next() => event?,
                notice = queued.next() => notice,
            };
            Some((item, (queued, events)))
        };
        stream::unfold((self, events), next).boxed()
    }
}
