//! A task as nodes hold, store and exchange it.
//!
//! No client sees this type, so it can gain fields. A new field is omitted from the encoding while
//! it has its default, and may be set only from the feature level that adds it. The API converts
//! from `TaskInput` and to its own bodies; the type has no JSON schema, so no route can return it.
//!
//! Released logs and snapshots have the fairness key among the labels, and their digests cover it
//! there. It is therefore encoded as that label.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    LABEL_FAIRNESS_KEY, LABEL_SESSION, Payload, Retry, SessionTarget, TaskSpec, Timeouts, is_zero,
};
use crate::agent::Requirements;
use crate::error::RequestError;
use crate::id::TraceId;
use crate::time::Time;

/// Everything that a submitter has said about a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", default, deny_unknown_fields)]
pub struct TaskDefinition {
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
    /// Free-form labels, without the one that stands for `fairness_key`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The key by which the task shares slots with the others of its priority. Never empty.
    #[serde(skip)]
    pub fairness_key: Option<String>,
    /// The task's trace id.
    pub trace: TraceId,
    /// Time for which the record of a finished task is retained, milliseconds.
    pub retention_ms: u64,
    /// Whether every agent produces the same result, byte for byte.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deterministic: bool,
    /// The number N of Byzantine nodes to tolerate. The task needs N+1 matching results from
    /// different nodes, out of at most 2N+1. With 0, the first result is accepted.
    #[serde(skip_serializing_if = "is_zero")]
    pub liars_max: u8,
    /// The session of which the task is a turn. Requires feature level 26.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Box<SessionTarget>>,
}

impl TaskDefinition {
    /// The conditions that the task's agent must meet.
    pub fn requirements(&self) -> Requirements {
        Requirements::new(&self.namespace, &self.capabilities)
    }

    /// Whether the task uses result comparison, which binaries below feature level 9 cannot decode.
    pub const fn is_compared(&self) -> bool {
        self.deterministic || self.liars_max > 0
    }

    /// A label's value, as filters and programs see it.
    pub fn label(&self, name: &str) -> Option<&str> {
        let key = self.fairness_key.as_ref().filter(|_key| name == LABEL_FAIRNESS_KEY);
        let session = self.session.as_ref().filter(|_session| name == LABEL_SESSION);
        key.or(session.map(|it| &it.name)).or_else(|| self.labels.get(name)).map(String::as_str)
    }

    /// The labels as they are encoded.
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

    /// Sets the fairness key.
    #[must_use]
    pub fn with_fairness_key(mut self, key: impl Into<String>) -> Self {
        let mut labels = std::mem::take(&mut self.labels);
        labels.insert(LABEL_FAIRNESS_KEY.to_owned(), key.into());
        self.with_all_labels(labels)
    }
}

impl Default for TaskDefinition {
    fn default() -> Self {
        TaskSpec::default().into()
    }
}

impl Serialize for TaskDefinition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.all_labels() {
            Cow::Borrowed(_) => Self::serialize(self, serializer),
            Cow::Owned(labels) => Self::serialize(&Self { labels, ..self.clone() }, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for TaskDefinition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut task = Self::deserialize(deserializer)?;
        let labels = std::mem::take(&mut task.labels);
        Ok(task.with_all_labels(labels))
    }
}

impl From<TaskSpec> for TaskDefinition {
    fn from(spec: TaskSpec) -> Self {
        let TaskSpec {
            namespace,
            queue,
            capabilities,
            content_type,
            input,
            priority,
            not_before,
            deadline,
            timeouts,
            retry,
            idempotency_key,
            labels,
            trace,
            retention_ms,
            deterministic,
            liars_max,
        } = spec;

        let task = Self {
            namespace,
            queue,
            capabilities,
            content_type,
            input,
            priority,
            not_before,
            deadline,
            timeouts,
            retry,
            idempotency_key,
            labels: BTreeMap::new(),
            fairness_key: None,
            trace,
            retention_ms,
            deterministic,
            liars_max,
            session: None,
        };
        task.with_all_labels(labels)
    }
}

/// Keeps what released programs can see.
impl From<TaskDefinition> for TaskSpec {
    fn from(task: TaskDefinition) -> Self {
        let TaskDefinition {
            namespace,
            queue,
            capabilities,
            content_type,
            input,
            priority,
            not_before,
            deadline,
            timeouts,
            retry,
            idempotency_key,
            mut labels,
            fairness_key,
            trace,
            retention_ms,
            deterministic,
            liars_max,
            session,
        } = task;
        labels.extend(session.map(|session| (LABEL_SESSION.to_owned(), session.name)));
        labels.extend(fairness_key.map(|key| (LABEL_FAIRNESS_KEY.to_owned(), key)));

        Self {
            namespace,
            queue,
            capabilities,
            content_type,
            input,
            priority,
            not_before,
            deadline,
            timeouts,
            retry,
            idempotency_key,
            labels,
            trace,
            retention_ms,
            deterministic,
            liars_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cbor;

    #[test]
    fn fairness_key_is_a_field_with_the_released_encoding() {
        for (label, key) in [("tenant", Some("tenant")), ("", None)] {
            let labels = [("a", "1"), (LABEL_FAIRNESS_KEY, label), ("z", "2")];
            let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let released = TaskSpec { labels, ..TaskSpec::default() };
            let encoded = cbor::encode(&released);

            let task: TaskDefinition = cbor::decode(&encoded, 4096).expect("decoded");

            assert_eq!(task.fairness_key.as_deref(), key);
            assert_eq!(task.labels.contains_key(LABEL_FAIRNESS_KEY), key.is_none());
            assert_eq!(task.label(LABEL_FAIRNESS_KEY), Some(label));
            assert_eq!(cbor::encode(&task), encoded);
            assert_eq!(task, released.clone().into());
            assert_eq!(TaskSpec::from(task), released);
        }
    }
}
