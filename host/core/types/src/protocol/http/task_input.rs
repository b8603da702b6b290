//! A task as people write it, in a request body or a spec file. [`TaskSpec`] is the stored
//! form.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::error::RequestError;
use crate::id::TraceId;
use crate::limits::{ATTEMPTS_MAX, BYZANTINE_MAX, CAPABILITIES_MAX, LABELS_MAX, RETENTION_MS_MAX};
use crate::parse;
use crate::routing::{LABEL_COST, LABEL_ROUTING_KEY};
use crate::task::{
    LABEL_FAIRNESS_KEY, Payload, RETENTION_MS_DEFAULT, Retry, SessionSettings, SessionTarget,
    TaskSpec, Timeouts, chosen_retention_ms,
};
use crate::time::Time;

/// A task, whose fields are all optional. Times are RFC 3339, or Unix times in any unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TaskInput {
    /// The namespace, which must agree with the query parameter.
    #[schemars(length(min = 1))]
    namespace: Option<String>,
    /// The queue; `default` if omitted.
    #[schemars(length(min = 1))]
    queue: Option<String>,
    /// The capabilities that the agent must have.
    #[schemars(length(max = CAPABILITIES_MAX), inner(length(min = 1)))]
    capabilities: Vec<String>,
    /// The input's media type; `application/octet-stream` if omitted.
    #[schemars(length(min = 1))]
    content_type: Option<String>,
    /// The input. More than 64 KiB must be a blob.
    input: Payload,
    /// A higher priority runs first; 5 if omitted.
    #[schemars(range(max = 9))]
    priority: Option<u8>,
    /// The earliest start.
    #[schemars(schema_with = "crate::base::schema::optional_time")]
    #[serde(deserialize_with = "parse::de::time")]
    not_before: Option<Time>,
    /// The time at which an unfinished task becomes a dead letter.
    #[schemars(schema_with = "crate::base::schema::optional_time")]
    #[serde(deserialize_with = "parse::de::time")]
    deadline: Option<Time>,
    /// Sets `not_before` to this many milliseconds after the cluster accepts the task.
    delay_ms: u64,
    /// Limits on the phases of an attempt.
    timeouts: Timeouts,
    /// The attempts and the back-off between them.
    retry: RetryInput,
    /// A repeated submission with this key returns the first task.
    #[schemars(length(min = 1))]
    idempotency_key: Option<String>,
    /// Free-form labels, by which listings can filter.
    #[serde(deserialize_with = "distinct_labels")]
    #[schemars(extend("maxProperties" = LABELS_MAX, "propertyNames" = { "minLength": 1 }))]
    labels: BTreeMap<String, String>,
    /// Within a priority, keys share the slots. The label `quorate.fairness-key` means the same.
    #[schemars(length(min = 1))]
    fairness_key: Option<String>,
    /// A policy can keep tasks with the same key on one agent. Stored as the label
    /// `quorate.routing-key`.
    #[schemars(length(min = 1))]
    routing_key: Option<String>,
    /// An estimate of the effort, for the policy. Stored as the label `quorate.cost`.
    cost: Option<u32>,
    /// The trace id; that of the request if omitted.
    trace: TraceId,
    /// The time for which the finished task is stored, milliseconds. If omitted, that is a day, and
    /// a dead letter stays until it is retried or removed.
    #[schemars(range(max = RETENTION_MS_MAX))]
    retention_ms: Option<u64>,
    /// Whether the same input always gives the same result.
    deterministic: bool,
    /// Tolerates this many Byzantine nodes by comparing results. Requires `deterministic`.
    #[schemars(range(max = BYZANTINE_MAX))]
    liars_max: u8,
    /// Makes the task a turn of the session with this name and the task's first capability.
    #[schemars(length(min = 1))]
    session: Option<String>,
    /// The settings that the session gets with this turn.
    session_settings: SessionSettings,
}

/// A retry policy, with a default for each omitted field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct RetryInput {
    /// Attempts before the task becomes a dead letter.
    #[schemars(range(min = 1, max = ATTEMPTS_MAX))]
    attempts_max: Option<u32>,
    /// The wait after the first failure, milliseconds. It doubles with each further failure.
    backoff_ms: Option<u64>,
    /// The longest wait, milliseconds.
    backoff_max_ms: Option<u64>,
    /// Random variation of each wait, parts per million.
    #[schemars(range(max = 1_000_000))]
    jitter_ppm: Option<u32>,
}

/// Rejects a repeated label, of which a plain map would keep only the last.
fn distinct_labels<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    struct Labels;

    impl<'de> Visitor<'de> for Labels {
        type Value = BTreeMap<String, String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut labels = BTreeMap::new();
            while let Some((name, value)) = map.next_entry::<String, String>()? {
                if labels.insert(name.clone(), value).is_some() {
                    return Err(A::Error::custom(format!("duplicate label `{name}`")));
                }
            }
            Ok(labels)
        }
    }

    from.deserialize_map(Labels)
}

impl TaskInput {
    /// The namespace that the input names.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// The delay of the task's start, which is not part of its spec, milliseconds.
    pub const fn delay_ms(&self) -> u64 {
        self.delay_ms
    }

    /// Whether the author chose `retry.attempts_max`. A serialised default [`Retry`], which client
    /// libraries send with every task, is not a choice.
    pub fn sets_attempts_max(&self) -> bool {
        let Retry { attempts_max, backoff_ms, backoff_max_ms, jitter_ppm } = Retry::default();
        let serialised_default = RetryInput {
            attempts_max: Some(attempts_max),
            backoff_ms: Some(backoff_ms),
            backoff_max_ms: Some(backoff_max_ms),
            jitter_ppm: Some(jitter_ppm),
        };
        self.retry.attempts_max.is_some() && self.retry != serialised_default
    }

    /// The Rust client and the CLI send a whole [`TaskSpec`], whose default retention is not a choice.
    fn retention_ms(&self) -> u64 {
        let is_whole_spec =
            self.namespace.is_some() && self.content_type.is_some() && self.priority.is_some();
        match self.retention_ms {
            Some(ms) if is_whole_spec => ms,
            Some(ms) => chosen_retention_ms(ms),
            None => RETENTION_MS_DEFAULT,
        }
    }

    /// Like [`Self::into_spec`], with the parent's namespace, queue and priority as defaults.
    pub fn into_child(mut self, parent: &TaskSpec) -> Result<TaskSpec, RequestError> {
        self.queue.get_or_insert_with(|| parent.queue.clone());
        self.priority.get_or_insert(parent.priority);
        self.into_spec(Some(&parent.namespace))
    }

    /// Makes the task a turn of a session. The input's own capabilities follow the session's.
    pub fn into_turn(mut self, capability: &str, name: &str) -> Result<Self, RequestError> {
        if let Some(other) = self.session.replace(name.to_owned()).filter(|other| other != name) {
            return Err(RequestError::Invalid(format!(
                "the request is for session `{name}`, but the field `session` is `{other}`"
            )));
        }

        self.capabilities.retain(|own| own != capability);
        self.capabilities.insert(0, capability.to_owned());
        Ok(self)
    }

    /// Whether the task has only an inline input and its media type.
    pub fn is_plain_message(&self) -> bool {
        let input = self.input.clone();
        let plain = Self { input, content_type: self.content_type.clone(), ..Self::default() };
        matches!(self.input, Payload::Inline(_)) && *self == plain
    }

    fn add_routing_labels(&mut self) -> Result<(), RequestError> {
        if self.routing_key.as_deref() == Some("") {
            let reason = "the field `routing_key` is empty; omit it for a task without a key";
            return Err(RequestError::Invalid(reason.to_owned()));
        }

        let fields = [
            ("routing_key", LABEL_ROUTING_KEY, self.routing_key.take()),
            ("cost", LABEL_COST, self.cost.map(|cost| cost.to_string())),
        ];
        for (field, label, value) in fields {
            let Some(value) = value else { continue };
            if self.labels.insert(label.to_owned(), value.clone()).is_some_and(|it| it != value) {
                return Err(RequestError::Invalid(format!(
                    "the field `{field}` differs from the label `{label}`; remove one"
                )));
            }
        }
        Ok(())
    }

    /// Fills in the defaults. `namespace` is the one that the request or command line names. Fails
    /// with `Invalid` if the input names another.
    pub fn into_spec(mut self, namespace: Option<&str>) -> Result<TaskSpec, RequestError> {
        self.add_routing_labels()?;
        if self.delay_ms > 0 && self.not_before.is_some() {
            let reason = "the fields `delay_ms` and `not_before` exclude each other; remove one";
            return Err(RequestError::Invalid(reason.to_owned()));
        }
        if self.fairness_key.as_deref() == Some("") {
            let reason = "the field `fairness_key` is empty; omit it for a task without a key";
            return Err(RequestError::Invalid(reason.to_owned()));
        }
        let label = self.labels.get(LABEL_FAIRNESS_KEY);
        if self.fairness_key.as_ref().zip(label).is_some_and(|(key, label)| key != label) {
            return Err(RequestError::Invalid(format!(
                "the field `fairness_key` differs from the label `{LABEL_FAIRNESS_KEY}`; remove one"
            )));
        }
        let settings = self.session_settings;
        if self.session.is_none() && !settings.is_empty() {
            let reason = "the field `session_settings` needs the field `session`";
            return Err(RequestError::Invalid(reason.to_owned()));
        }

        let default = TaskSpec::default();
        let retry = self.retry;
        let retention_ms = self.retention_ms();
        let task = TaskSpec {
            namespace: agreed_namespace(namespace, self.namespace)?,
            queue: self.queue.unwrap_or(default.queue),
            capabilities: self.capabilities,
            content_type: self.content_type.unwrap_or(default.content_type),
            input: self.input,
            priority: self.priority.unwrap_or(default.priority),
            not_before: self.not_before.map(rereadable),
            deadline: self.deadline.map(rereadable),
            timeouts: self.timeouts,
            retry: Retry {
                attempts_max: retry.attempts_max.unwrap_or(default.retry.attempts_max),
                backoff_ms: retry.backoff_ms.unwrap_or(default.retry.backoff_ms),
                backoff_max_ms: retry.backoff_max_ms.unwrap_or(default.retry.backoff_max_ms),
                jitter_ppm: retry.jitter_ppm.unwrap_or(default.retry.jitter_ppm),
            },
            idempotency_key: self.idempotency_key,
            labels: BTreeMap::new(),
            fairness_key: None,
            trace: self.trace,
            retention_ms,
            deterministic: self.deterministic,
            liars_max: self.liars_max,
            session: self.session.map(|name| Box::new(SessionTarget { name, settings })),
        };

        super::check_task_addressable(&task)?;

        let task = task.with_all_labels(self.labels);
        Ok(TaskSpec { fairness_key: self.fairness_key.or(task.fairness_key), ..task })
    }
}

/// A spec is serialised in microseconds and may be read again. Before March 1973 that number would
/// pass for seconds and move to the far future, so such a time becomes a number that stays as it is.
fn rereadable(time: Time) -> Time {
    match time.0 {
        micros @ 100_000_000..100_000_000_000_000 => Time(micros / 1_000_000),
        _unchanged_when_read_again => time,
    }
}

/// The namespace that the request or its `namespace` field names, or else the default one. Fails
/// with `Invalid` if they name different ones.
pub fn agreed_namespace(
    requested: Option<&str>,
    field: Option<String>,
) -> Result<String, RequestError> {
    match (requested, field) {
        (Some(requested), Some(field)) if requested != field => {
            Err(RequestError::Invalid(format!(
                "the request is for namespace `{requested}`, but the field `namespace` is `{field}`"
            )))
        }
        (_, Some(field)) => Ok(field),
        (requested, None) => Ok(requested.unwrap_or(crate::task::NAMESPACE_DEFAULT).to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn retention_of_a_day_is_a_choice_unless_it_is_part_of_a_whole_spec() {
        let retention_of = |body: Value| {
            let input: TaskInput = serde_json::from_value(body).expect("a task");
            let child = input.clone().into_child(&TaskSpec::default()).expect("a child");
            assert_eq!(input.into_spec(None).expect("a task").retention_ms, child.retention_ms);
            child.retention_ms
        };

        assert_eq!(retention_of(json!({})), 86_400_000);
        assert_eq!(retention_of(json!(TaskSpec::default())), 86_400_000);
        assert_eq!(retention_of(json!({ "retention_ms": 86_400_000 })), 86_400_001);
        assert_eq!(retention_of(json!({ "retention_ms": 5 })), 5);
    }
}
