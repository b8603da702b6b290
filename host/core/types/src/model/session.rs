//! Sessions: a name, some state, and an ordered line of tasks, which are its *turns*.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cbor;
use crate::error::{RequestError, check_size};
use crate::id::{GroupId, Index, TaskId};
use crate::sharding::ShardLayout;
pub use crate::task::{LABEL_SESSION, SessionSettings, SessionTarget};
use crate::task::{Payload, TaskSpec, TaskState};
use crate::task_event::{NewEvent, check_events};
use crate::time::Time;
use crate::workflow::WRITE_BYTES_MAX;

/// Maximum name of a session, and key of its state, bytes.
pub const SESSION_NAME_BYTES_MAX: usize = 256;
/// Maximum keys in a session's state.
pub const STATE_KEYS_MAX: u32 = 4096;
/// Maximum size of a session's keys and values, including blobs, bytes.
pub const STATE_BYTES_MAX: u64 = 64 << 20;
/// Maximum unfinished turns of one session.
pub const TURNS_MAX: u64 = 4096;
/// The default retention of a session's events below feature level 28: seven days.
pub const EVENTS_MS_DEFAULT: u64 = 7 * 24 * 3600 * 1000;

const SEPARATOR: char = '\0';

/// A session's namespace, capability and name. They share one allocation, because a shard may hold
/// millions, and they are ordered by those parts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionId(Arc<str>);

impl SessionId {
    /// Creates an id, which [`Self::check`] may refuse.
    pub fn new(namespace: &str, capability: &str, name: &str) -> Self {
        Self(format!("{namespace}{SEPARATOR}{capability}{SEPARATOR}{name}").into())
    }

    /// The session of which a task is a turn.
    pub fn of(task: &TaskSpec) -> Option<Self> {
        let target = task.session.as_ref()?;
        let capability = task.capabilities.first().map_or("", String::as_str);
        Some(Self::new(&task.namespace, capability, &target.name))
    }

    fn part(&self, nth: usize) -> &str {
        self.0.splitn(3, SEPARATOR).nth(nth).unwrap_or_default()
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        self.part(0)
    }

    /// The capability of the agents that run the turns.
    pub fn capability(&self) -> &str {
        self.part(1)
    }

    /// The name, which is unique for the capability.
    pub fn name(&self) -> &str {
        self.part(2)
    }

    /// All three parts, as they are encoded.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The shard that has the session.
    pub fn group(&self, layout: ShardLayout) -> GroupId {
        layout.group_of_session(self.namespace(), self.name())
    }

    /// Validates the parts. A separator in any of them ends up in the name.
    pub fn check(&self) -> Result<(), RequestError> {
        check_size("the session's name", self.name().len(), SESSION_NAME_BYTES_MAX)?;
        let reason = if self.capability().is_empty() {
            "a session needs a capability"
        } else if self.name().is_empty() {
            "a session's name must not be empty"
        } else if self.name().contains(char::is_control) {
            "a session's name must not contain control characters"
        } else {
            return Ok(());
        };
        Err(RequestError::Invalid(reason.to_owned()))
    }

    /// The error for a session that does not exist.
    pub fn not_found(&self) -> RequestError {
        RequestError::NotFound(format!("session `{self}` in namespace `{}`", self.namespace()))
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.capability(), self.name())
    }
}

/// New values of a session's state. `None` deletes its key.
pub type StateChanges = BTreeMap<String, Option<Payload>>;

/// For each list of a session's state, a JSON array of all items that a turn has added to it.
pub type StateAppends = BTreeMap<String, Payload>;

/// The changes that commit together with a task's completion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Effects {
    /// The changes to the state. Only a turn can have any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub state: StateChanges,
    /// The items to add to lists of the state.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub append: StateAppends,
    /// The events that no write has stored yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<NewEvent>,
}

impl Effects {
    /// Validates all that does not depend on the session's state.
    pub fn check(&self) -> Result<(), RequestError> {
        check_state_keys(&self.state, &self.append)?;
        check_events(&self.events)?;
        check_size("the inline state with the events", cbor::length(self), WRITE_BYTES_MAX)
    }
}

/// Validates the keys of one save or completion.
pub fn check_state_keys(state: &StateChanges, append: &StateAppends) -> Result<(), RequestError> {
    state.keys().chain(append.keys()).try_for_each(|key| check_state_key(key))?;

    let Some(key) = append.keys().find(|key| state.contains_key(*key)) else { return Ok(()) };
    Err(RequestError::Invalid(format!(
        "the key `{key}` is in both `state` and `append`; add the items to its new value"
    )))
}

/// Validates a key of a session's state.
pub fn check_state_key(key: &str) -> Result<(), RequestError> {
    if key.is_empty() {
        return Err(RequestError::Invalid("a key of the state must not be empty".to_owned()));
    }
    check_size("a key of the state", key.len(), SESSION_NAME_BYTES_MAX)
}

/// Values of a session's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StatePage {
    /// The values, by key.
    pub values: BTreeMap<String, Payload>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The events after this offset belong to turns that had not ended at the time of the read.
    pub offset: u64,
    /// Only servers exchange this, to put a list together from several pages.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub version: Option<PageVersion>,
}

/// Tells whether two pages of a list fit together.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageVersion {
    /// The entry of the shard's log at which the page was read.
    pub read_at: Index,
    /// After this entry, the list that the page continues has only grown.
    pub grown_since: Index,
}

/// A turn of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TurnView {
    /// The task.
    pub task: TaskId,
    /// The task's state.
    pub state: TaskState,
    /// The time at which the turn ended, or else at which it takes its place in the line.
    pub at: Time,
    /// The start of the reason why the turn became a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The offset of the turn's `end`. Absent until it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
}

impl TurnView {
    /// Creates a view.
    pub const fn new(task: TaskId, state: TaskState, at: Time, error: Option<String>) -> Self {
        Self { task, state, at, error, offset: None }
    }
}

/// A turn that has not ended, with its message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueuedTurn {
    /// The task.
    pub task: TaskId,
    /// The message. Absent if it is a blob, or if the messages up to it exceed 64 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Payload>,
}

/// The status of a session's current turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SessionStatus {
    /// The session has no current turn.
    Idle,
    /// The turn waits for a worker.
    Queued,
    /// A worker runs the turn.
    Running,
    /// The turn waits for a signal, a child or a sleep.
    Waiting,
    /// The turn or one of its steps has failed, and will be tried again.
    Retrying,
    /// The turn is paused.
    Paused,
    /// The turn has been stopped or cancelled, and has not ended yet.
    Stopping,
    /// A status of a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl fmt::Display for SessionStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idle => "idle",
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Retrying => "retrying",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
            Self::Unknown => "unknown",
        })
    }
}

/// A session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SessionView {
    /// The namespace.
    pub namespace: String,
    /// The capability of the agents that run the turns.
    pub capability: String,
    /// The name.
    pub name: String,
    /// The time of the first message.
    pub created: Time,
    /// The time at which a turn last ended.
    pub active: Time,
    /// The idle time after which the session is deleted, milliseconds; absent for never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_ms: Option<u64>,
    /// The time for which events are kept, milliseconds; 0 for as long as the session.
    pub events_ms: u64,
    /// The number of keys in the state.
    pub state_keys: u32,
    /// The size of the state, bytes.
    pub state_bytes: u64,
    /// The number of turns that have reached the head of the line and ended.
    pub ended_turns: u64,
    /// The number of unfinished turns, including the current one and delayed ones.
    pub open_turns: u64,
    /// The turn at the head of the line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<TaskId>,
    /// The status of that turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<SessionStatus>,
    /// The events after this offset belong to turns that have not ended.
    pub offset: u64,
    /// The signals that the current turn awaits. A listing omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaits: Vec<String>,
    /// The latest 50 ended turns whose events are kept, and the next 50. A listing omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub turns: Vec<TurnView>,
}

/// One page of sessions, ordered by capability and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SessionPage {
    /// The sessions.
    pub sessions: Vec<SessionView>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_an_id_can_pass_for_another() {
        let id = SessionId::new("team", "chat", "a/b c");
        assert_eq!((id.namespace(), id.capability(), id.name()), ("team", "chat", "a/b c"));
        assert_eq!(id.check(), Ok(()));

        for [namespace, capability, name] in
            [["a\0b", "c", "d"], ["a", "b\0c", "d"], ["a", "", "d"], ["a", "b", ""]]
        {
            assert!(SessionId::new(namespace, capability, name).check().is_err());
        }
    }
}
