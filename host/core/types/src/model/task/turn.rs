//! The part of a task's spec that makes it a turn of a session.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The label under which programs see the name of a turn's session. Setting it makes no turn.
pub const LABEL_SESSION: &str = "quorate.session";

/// Changes to a session's settings. An absent field stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SessionSettings {
    /// The time without a turn after which the session is deleted, milliseconds; 0 for never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_ms: Option<u64>,
    /// The time for which events are kept, milliseconds; 0 for as long as the session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events_ms: Option<u64>,
}

impl SessionSettings {
    /// Creates the changes.
    pub const fn new(idle_ms: Option<u64>, events_ms: Option<u64>) -> Self {
        Self { idle_ms, events_ms }
    }

    /// Whether nothing changes.
    pub const fn is_empty(&self) -> bool {
        self.idle_ms.is_none() && self.events_ms.is_none()
    }
}

/// The session that a task is sent to. The task's first capability is the session's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SessionTarget {
    /// The session's name.
    pub name: String,
    /// The settings that the session gets with this task.
    #[serde(skip_serializing_if = "SessionSettings::is_empty")]
    pub settings: SessionSettings,
}
