//! The bodies of the routes for sessions and events.

use std::collections::BTreeMap;
use std::ops::Not;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::RequestError;
use crate::id::{TaskId, Token};
use crate::session::{StateAppends, StateChanges};
use crate::task::Payload;
use crate::task_event::{EVENT_SEQ_MAX, EventDrop, NewEvent, check_events};

/// An event that a worker emits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EventInput {
    /// The event's number in its attempt.
    #[schemars(range(min = 1, max = EVENT_SEQ_MAX))]
    pub seq: u32,
    /// The content, which must be inline.
    pub data: Payload,
    /// Whether a step emitted the event.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub in_step: bool,
}

impl EventInput {
    /// Creates an event.
    pub const fn new(seq: u32, data: Bytes, in_step: bool) -> Self {
        Self { seq, data: Payload::Inline(data), in_step }
    }

    /// Converts and validates the events of one request.
    pub fn into_events(inputs: Vec<Self>) -> Result<Vec<NewEvent>, RequestError> {
        let convert = |Self { seq, data, in_step }| match data {
            Payload::Inline(data) => Ok(NewEvent { seq, data, in_step }),
            Payload::Blob { .. } => Err(RequestError::Invalid(
                "an event cannot be a blob; send `text` or `base64`".to_owned(),
            )),
        };
        let events = inputs.into_iter().map(convert).collect::<Result<Vec<_>, _>>()?;
        check_events(&events).map(|()| events)
    }
}

/// Events that readers get before they are stored: `POST /v1/tasks/{id}/events`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishEvents {
    /// The lease's token.
    pub token: Token,
    /// The events.
    #[serde(default)]
    pub events: Vec<EventInput>,
    /// The withdrawals of earlier events.
    #[serde(default)]
    pub drops: Vec<EventDrop>,
}

/// The state and events that commit with one result of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ResultEffects {
    /// The task.
    pub task: TaskId,
    /// The lease's token.
    pub token: Token,
    /// The new values of the session's state. `null` deletes its key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub state: StateChanges,
    /// For each list of the state, a JSON array of all items that the turn has added to it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub append: StateAppends,
    /// The events that no write has stored yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<EventInput>,
}

impl ResultEffects {
    /// Creates the effects of a result.
    pub const fn new(
        task: TaskId,
        token: Token,
        state: StateChanges,
        events: Vec<EventInput>,
    ) -> Self {
        Self { task, token, state, append: StateAppends::new(), events }
    }
}

/// A signal to a turn: `POST /v1/sessions/{capability}/{name}/signal`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignalSession {
    /// The signal's name.
    #[schemars(length(min = 1))]
    pub name: String,
    /// The value; empty if omitted.
    #[serde(default)]
    pub value: Payload,
    /// The turn that the signal is meant for; the current one if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<TaskId>,
}

/// The response to [`SignalSession`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SessionSignalled {
    /// The turn that got the signal.
    pub turn: TaskId,
}

/// The request of `POST /v1/sessions/{capability}/{name}/stop`, and its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StopTurn {
    /// In the request, the turn to stop; the current one if omitted. In the response, the turn that
    /// was stopped; absent if there was nothing to stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<TaskId>,
}

impl StopTurn {
    /// Creates a request or a response.
    pub const fn new(turn: Option<TaskId>) -> Self {
        Self { turn }
    }
}
