//! The tools' arguments. Doc comments on fields become the descriptions that a model reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::Payload;
use quorate_types::http::DEADLINE_MS_MAX;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::truncate::{BYTES_DEFAULT, BYTES_MIN};
use crate::server::{ApiError, ApiResult};

/// Below the 60 s after which many MCP hosts abandon a request.
const TIMEOUT_MS_DEFAULT: u64 = 30_000;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct FindAgents {
    /// Only agents that have all of these capabilities.
    #[serde(default)]
    pub(super) capabilities: Vec<String>,
    /// Only agents in this namespace.
    pub(super) namespace: Option<String>,
    /// Agents per page, 20 by default.
    pub(super) limit: Option<u32>,
    /// The `cursor` of the previous page.
    pub(super) cursor: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Call {
    /// The capabilities that the agent must have; at least one.
    pub(super) capabilities: Vec<String>,
    /// The agent's input. A string is sent as it is, and any other value as JSON.
    pub(super) input: Option<Value>,
    /// Binary input in base64, instead of `input`.
    pub(super) input_base64: Option<String>,
    /// The input's media type. By default it follows from the input.
    pub(super) content_type: Option<String>,
    /// The agent's namespace.
    pub(super) namespace: Option<String>,
    /// Time to wait for the reply: 30000 by default, at most 300000.
    pub(super) timeout_ms: Option<u64>,
    /// Whether the call is safe to run twice, so that it is retried if its agent dies.
    pub(super) idempotent: Option<bool>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SubmitTask {
    /// The capabilities that the agent must have.
    pub(super) capabilities: Vec<String>,
    /// The task's input. A string is sent as it is, and any other value as JSON.
    pub(super) input: Option<Value>,
    /// Binary input in base64, instead of `input`.
    pub(super) input_base64: Option<String>,
    /// The input's media type. By default it follows from the input.
    pub(super) content_type: Option<String>,
    /// The task's namespace.
    pub(super) namespace: Option<String>,
    /// The queue that the task waits in.
    pub(super) queue: Option<String>,
    /// 0 to 9, and 5 by default. A higher priority runs first.
    pub(super) priority: Option<u8>,
    /// A key, such as a tenant's name. Within a priority, keys share the slots.
    pub(super) fairness_key: Option<String>,
    /// Time before the task may start.
    pub(super) delay_ms: Option<u64>,
    /// Attempts before the task becomes a dead letter.
    pub(super) attempts_max: Option<u32>,
    /// Free-form labels, by which `list_tasks` can filter.
    pub(super) labels: Option<BTreeMap<String, String>>,
    /// A key that makes a repeated submission return the first task instead of a new one.
    pub(super) idempotency_key: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct OneTask {
    /// The task's id, as `submit_task` returned it.
    pub(super) id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CancelTask {
    /// The task's id, as `submit_task` returned it.
    pub(super) id: String,
    /// A limit on the time for compensating, in milliseconds. 0 ends the task at once, and leaves
    /// the effects of its steps in place.
    pub(super) grace_ms: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WatchTask {
    /// The task's id, as `submit_task` returned it.
    pub(super) id: String,
    /// Time to wait for the task to finish: 30000 by default, at most 300000.
    pub(super) timeout_ms: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListTasks {
    /// The tasks' namespace.
    pub(super) namespace: Option<String>,
    /// One of queued, leased, retrying, completed, dead-letter and cancelled.
    pub(super) state: Option<String>,
    /// Only tasks in this queue.
    pub(super) queue: Option<String>,
    /// Only tasks that need all of these capabilities.
    #[serde(default)]
    pub(super) capabilities: Vec<String>,
    /// Only tasks that have all of these labels, with these values.
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    /// Tasks per page, 20 by default.
    pub(super) limit: Option<u32>,
    /// The `cursor` of the previous page.
    pub(super) cursor: Option<String>,
}

/// The record that holds a truncated field.
#[derive(Clone, Copy, Deserialize, JsonSchema, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Source {
    Task,
    Why,
    Agent,
    Reply,
    Session,
    State,
    Event,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadMore {
    pub(super) source: Source,
    /// The id of the record, such as a task or a stored reply.
    pub(super) id: String,
    /// The field, as a JSON Pointer such as `/result`.
    pub(super) path: String,
    /// The number of bytes to skip.
    #[serde(default)]
    pub(super) offset: usize,
}

/// The argument that every tool takes besides its own.
pub(super) const BYTES_MAX: &str = "bytes_max";

pub(super) fn bytes_max(given: Option<Value>) -> ApiResult<usize> {
    /// Fits a call's whole reply in base64. A tool may have had an effect, so its answer cannot wait
    /// for memory, and must have a bound.
    const ANSWER_BYTES_MAX: usize = 2 << 20;

    let Some(given) = given.filter(|given| !given.is_null()) else { return Ok(BYTES_DEFAULT) };
    let bytes = given.as_u64().and_then(|bytes| usize::try_from(bytes).ok());
    let bytes = bytes.map(|bytes| bytes.min(ANSWER_BYTES_MAX));
    bytes.filter(|bytes| *bytes >= BYTES_MIN).ok_or_else(|| {
        let next = format!("set it to a whole number of at least {BYTES_MIN}");
        ApiError::invalid(format!("`{BYTES_MAX}` is invalid: {given}"), next)
    })
}

/// The JSON Schema of `T`, without references, which some hosts do not resolve.
pub(super) fn schema<T: JsonSchema>() -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.inline_subschemas = true;
    settings.meta_schema = None;
    let mut schema = settings.into_generator().into_root_schema_for::<T>();
    schema.remove("title");
    let mut schema = schema.to_value();
    schema["properties"][BYTES_MAX] = json!({
        "description": format!("The answer's size limit. Text and listings have {BYTES_DEFAULT} by default."),
        "type": ["integer", "null"],
        "minimum": BYTES_MIN,
    });
    schema
}

pub(super) fn timeout_ms(given: Option<u64>) -> ApiResult<u64> {
    let timeout_ms = given.unwrap_or(TIMEOUT_MS_DEFAULT);
    if (1..=DEADLINE_MS_MAX).contains(&timeout_ms) {
        return Ok(timeout_ms);
    }
    let next = format!("set it to 1 to {DEADLINE_MS_MAX}");
    Err(ApiError::invalid(format!("`timeout_ms` is out of range: {timeout_ms}"), next))
}

pub(super) fn from_base64(text: &str) -> Option<Bytes> {
    match serde_json::from_value::<Payload>(json!({ "base64": text })) {
        Ok(Payload::Inline(bytes)) => Some(bytes),
        Ok(Payload::Blob { .. }) | Err(_) => None,
    }
}

/// The media type and the bytes of an input.
pub(super) fn content(
    input: Option<Value>,
    base64: Option<String>,
    content_type: Option<String>,
) -> ApiResult<(String, Bytes)> {
    let (default_type, bytes) = match (input, base64) {
        (None, None) => ("text/plain", Bytes::new()),
        (Some(Value::String(text)), None) => ("text/plain", Bytes::from(text)),
        (Some(value), None) => ("application/json", Bytes::from(value.to_string())),
        (None, Some(text)) => {
            let next = "use the standard alphabet, with padding";
            let invalid = || ApiError::invalid("`input_base64` is not base64", next);
            ("application/octet-stream", from_base64(&text).ok_or_else(invalid)?)
        }
        (Some(_), Some(_)) => {
            return Err(ApiError::invalid("`input` and `input_base64` are both set", "omit one"));
        }
    };
    Ok((content_type.unwrap_or_else(|| default_type.to_owned()), bytes))
}
