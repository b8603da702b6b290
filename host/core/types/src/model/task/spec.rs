//! A task as its submitter describes it, and its two encodings.
//!
//! Logs and snapshots have the fairness key among the labels, and their digests cover it there. CBOR
//! therefore encodes the key as that label. A new field is omitted while it has its default, and may
//! be set only from the feature level that adds it.
//!
//! JSON has the fairness key and the session's name twice: as a field, and as a label.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    LABEL_FAIRNESS_KEY, LABEL_SESSION, NAMESPACE_DEFAULT, Payload, RETENTION_MS_DEFAULT, Retry,
    SessionTarget, Timeouts, is_zero,
};
use crate::agent::Requirements;
use crate::base::tolerant::Record;
use crate::error::RequestError;
use crate::id::TraceId;
use crate::time::Time;

/// A task as its submitter described it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
pub struct TaskSpec {
    /// The task's namespace, which also scopes its idempotency key.
    pub namespace: String,
    /// The queue that the task waits in.
    pub queue: String,
    /// The capabilities that the agent must have.
    pub capabilities: Vec<String>,
    /// Media type of the input.
    pub content_type: String,
    /// The task's input.
    pub input: Payload,
    /// 0–9; higher goes first.
    pub priority: u8,
    /// The earliest ledger time at which the task may be leased.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Time>,
    /// The ledger time at which an unfinished task is dead-lettered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Time>,
    /// The task's timeouts.
    pub timeouts: Timeouts,
    /// The task's retry policy.
    pub retry: Retry,
    /// A key that deduplicates submissions for as long as the task's record is retained. Reusing
    /// the key with a different spec is a conflict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Free-form labels. In JSON, they also show `fairness_key` and `session`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The key by which the task shares slots with the others of its priority. Never empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fairness_key: Option<String>,
    /// The task's trace id.
    pub trace: TraceId,
    /// Time for which the record of a finished task is retained, milliseconds. With the default,
    /// a dead letter stays until it is retried or removed.
    pub retention_ms: u64,
    /// Whether every agent produces the same result, byte for byte.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deterministic: bool,
    /// The number N of Byzantine nodes to tolerate. The task needs N+1 matching results from
    /// different nodes, out of at most 2N+1. With 0, the first result is accepted.
    #[serde(skip_serializing_if = "is_zero")]
    pub liars_max: u8,
    /// The session of which the task is a turn.
    #[serde(skip_serializing_if = "Option::is_none", with = "session_field")]
    #[schemars(with = "Option<String>")]
    pub session: Option<Box<SessionTarget>>,
}

impl TaskSpec {
    /// The conditions that the task's agent must meet.
    pub fn requirements(&self) -> Requirements {
        Requirements::new(&self.namespace, &self.capabilities)
    }

    /// Whether the task uses result comparison.
    pub const fn is_compared(&self) -> bool {
        self.deterministic || self.liars_max > 0
    }

    /// A label's value, as filters and programs see it.
    pub fn label(&self, name: &str) -> Option<&str> {
        let key = self.fairness_key.as_ref().filter(|_key| name == LABEL_FAIRNESS_KEY);
        let session = self.session.as_ref().filter(|_session| name == LABEL_SESSION);
        key.or(session.map(|it| &it.name)).or_else(|| self.labels.get(name)).map(String::as_str)
    }

    /// All labels, as filters and programs see them.
    pub fn visible_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.all_labels().into_owned();
        if let Some(session) = &self.session {
            labels.insert(LABEL_SESSION.to_owned(), session.name.clone());
        }
        labels
    }

    /// The labels as they are stored.
    pub fn all_labels(&self) -> Cow<'_, BTreeMap<String, String>> {
        let mut labels = Cow::Borrowed(&self.labels);
        if let Some(key) = &self.fairness_key {
            labels.to_mut().insert(LABEL_FAIRNESS_KEY.to_owned(), key.clone());
        }
        labels
    }

    /// Reverses [`Self::all_labels`]. An empty key is no key, and stays a label.
    #[must_use]
    pub fn with_all_labels(self, mut labels: BTreeMap<String, String>) -> Self {
        let has_key = labels.get(LABEL_FAIRNESS_KEY).is_some_and(|key| !key.is_empty());
        let fairness_key = if has_key { labels.remove(LABEL_FAIRNESS_KEY) } else { None };
        Self { labels, fairness_key, ..self }
    }

    /// Makes the task a turn of the session with this name.
    #[must_use]
    pub fn in_session(self, name: impl Into<String>) -> Self {
        let target = SessionTarget { name: name.into(), ..SessionTarget::default() };
        Self { session: Some(Box::new(target)), ..self }
    }

    /// Fails for a turn, where `what` must be in a shard that its session does not choose.
    pub fn refuse_session(&self, what: &str) -> Result<(), RequestError> {
        if self.session.is_none() {
            return Ok(());
        }
        Err(RequestError::Invalid(format!(
            "{what} cannot be a turn of a session; remove `session`, and use `send` in a handler"
        )))
    }

    /// The key by which this task shares slots with the others of its priority.
    pub fn fairness_key(&self) -> Option<&str> {
        self.label(LABEL_FAIRNESS_KEY).filter(|key| !key.is_empty())
    }

    /// Sets the fairness key, such as a tenant's name.
    #[must_use]
    pub fn with_fairness_key(mut self, key: impl Into<String>) -> Self {
        let mut labels = std::mem::take(&mut self.labels);
        labels.insert(LABEL_FAIRNESS_KEY.to_owned(), key.into());
        self.with_all_labels(labels)
    }
}

impl Default for TaskSpec {
    fn default() -> Self {
        Self {
            namespace: NAMESPACE_DEFAULT.to_owned(),
            queue: "default".to_owned(),
            capabilities: Vec::new(),
            content_type: "application/octet-stream".to_owned(),
            input: Payload::default(),
            priority: 5,
            not_before: None,
            deadline: None,
            timeouts: Timeouts::default(),
            retry: Retry::default(),
            idempotency_key: None,
            labels: BTreeMap::new(),
            fairness_key: None,
            trace: TraceId::default(),
            retention_ms: RETENTION_MS_DEFAULT,
            deterministic: false,
            liars_max: 0,
            session: None,
        }
    }
}

impl Serialize for TaskSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() && (self.fairness_key.is_some() || self.session.is_some())
        {
            let labels = self.visible_labels();
            return Self::serialize(&Self { labels, ..self.clone() }, serializer);
        }

        match self.all_labels() {
            Cow::Borrowed(_) => Self::serialize(self, serializer),
            Cow::Owned(labels) => {
                Self::serialize(&Self { labels, fairness_key: None, ..self.clone() }, serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for TaskSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let is_json = deserializer.is_human_readable();
        let mut task = Self::deserialize(Record(deserializer))?;

        let mut labels = std::mem::take(&mut task.labels);
        if let Some(key) = task.fairness_key.take() {
            labels.insert(LABEL_FAIRNESS_KEY.to_owned(), key);
        }
        if is_json && task.session.is_some() {
            labels.remove(LABEL_SESSION);
        }
        Ok(task.with_all_labels(labels))
    }
}

/// JSON has only the name of a turn's session.
mod session_field {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::SessionTarget;

    type Session = Option<Box<SessionTarget>>;

    pub(super) fn serialize<S: Serializer>(session: &Session, to: S) -> Result<S::Ok, S::Error> {
        match session {
            Some(session) if to.is_human_readable() => session.name.serialize(to),
            Some(_) | None => session.serialize(to),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Session, D::Error> {
        if !from.is_human_readable() {
            return Session::deserialize(from);
        }
        let name = Option::<String>::deserialize(from)?;
        Ok(name.map(|name| Box::new(SessionTarget { name, ..SessionTarget::default() })))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cbor;

    #[test]
    fn fairness_key_is_stored_as_a_label() {
        for (label, key) in [("tenant", Some("tenant")), ("", None)] {
            let labels = [("a", "1"), (LABEL_FAIRNESS_KEY, label), ("z", "2")];
            let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let encoded = cbor::encode(&TaskSpec { labels, ..TaskSpec::default() });

            let task: TaskSpec = cbor::decode(&encoded, 4096).expect("decoded");

            assert_eq!(task.fairness_key.as_deref(), key);
            assert_eq!(task.labels.contains_key(LABEL_FAIRNESS_KEY), key.is_none());
            assert_eq!(task.label(LABEL_FAIRNESS_KEY), Some(label));
            assert_eq!(cbor::encode(&task), encoded);
        }
    }

    #[test]
    fn json_has_the_fairness_key_and_the_session_as_fields_and_labels() {
        let task = TaskSpec::default().with_fairness_key("tenant").in_session("ada");

        let json = json!(task);

        assert_eq!(json["fairness_key"], "tenant");
        assert_eq!(json["session"], "ada");
        assert_eq!(json["labels"], json!({ LABEL_FAIRNESS_KEY: "tenant", LABEL_SESSION: "ada" }));
        assert_eq!(serde_json::from_value::<TaskSpec>(json).expect("decoded"), task);
    }
}
