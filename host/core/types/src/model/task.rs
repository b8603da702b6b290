//! Task specifications, payloads and states.

mod spec;
mod turn;

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::spec::TaskSpec;
pub use self::turn::{LABEL_SESSION, SessionSettings, SessionTarget};
use crate::base::tolerant::tolerant_in_responses;
use crate::id::Digest;
use crate::model::json::{content_schema, text_or_object};

/// The namespace of a request that names none.
pub const NAMESPACE_DEFAULT: &str = "default";

/// A task's input or result: inline if small, a blob reference if large.
///
/// In JSON `{"text": …}`, `{"base64": …}` or `{"blob": sha256, "size": bytes}`.
#[derive(Clone, PartialEq, Eq)]
pub enum Payload {
    /// The bytes themselves, at most `INLINE_BYTES_MAX`.
    Inline(Bytes),
    /// A blob of the cluster, at most `BLOB_BYTES_MAX`.
    Blob {
        /// The blob's SHA-256.
        digest: Digest,
        /// The blob's length, bytes.
        size: u64,
    },
}

impl Default for Payload {
    fn default() -> Self {
        Self::Inline(Bytes::new())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inline(bytes) => write!(f, "Inline({} B)", bytes.len()),
            Self::Blob { digest, size } => write!(f, "Blob({}, {size} B)", digest.short()),
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
struct PayloadJson {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    blob: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
}

tolerant_in_responses!(PayloadJson);

#[derive(Serialize, Deserialize)]
enum PayloadCbor<B> {
    #[serde(rename = "i")]
    Inline(B),
    #[serde(rename = "b")]
    Blob(Digest, u64),
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use base64::Engine as _;
        if !serializer.is_human_readable() {
            return match self {
                Self::Inline(bytes) => PayloadCbor::Inline(bytes),
                Self::Blob { digest, size } => PayloadCbor::Blob(*digest, *size),
            }
            .serialize(serializer);
        }
        let mut json = PayloadJson { text: None, base64: None, blob: None, size: None };
        match self {
            Self::Inline(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => json.text = Some(text.to_owned()),
                Err(_binary) => {
                    json.base64 = Some(base64::engine::general_purpose::STANDARD.encode(bytes));
                }
            },
            Self::Blob { digest, size } => {
                json.blob = Some(*digest);
                json.size = Some(*size);
            }
        }
        json.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        use base64::Engine as _;
        use serde::de::Error as _;
        if !deserializer.is_human_readable() {
            return Ok(match PayloadCbor::<Bytes>::deserialize(deserializer)? {
                PayloadCbor::Inline(bytes) => Self::Inline(bytes),
                PayloadCbor::Blob(digest, size) => Self::Blob { digest, size },
            });
        }
        let text = |text| PayloadJson { text: Some(text), base64: None, blob: None, size: None };
        let expected = "a string, or an object with `text`, `base64`, or `blob` and `size`";
        match text_or_object(deserializer, expected, text)? {
            PayloadJson { text: Some(text), base64: None, blob: None, size: None } => {
                Ok(Self::Inline(text.into()))
            }
            PayloadJson { text: None, base64: Some(text), blob: None, size: None } => {
                let bytes = base64::engine::general_purpose::STANDARD.decode(text);
                bytes.map(|bytes| Self::Inline(bytes.into())).map_err(D::Error::custom)
            }
            PayloadJson { text: None, base64: None, blob: Some(digest), size: Some(size) } => {
                Ok(Self::Blob { digest, size })
            }
            _other => {
                Err(D::Error::custom("give exactly one of `text`, `base64`, or `blob` with `size`"))
            }
        }
    }
}

impl JsonSchema for Payload {
    fn schema_name() -> Cow<'static, str> {
        "Payload".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let (blob, size) = (generator.subschema_for::<Digest>(), generator.subschema_for::<u64>());
        let reference = json_schema!({
            "type": "object",
            "properties": { "blob": blob, "size": size },
            "required": ["blob", "size"],
            "additionalProperties": false,
        });
        let description = "An input or result: UTF-8 text, other bytes, or a reference to a blob.";
        content_schema(generator, description, Some(reference))
    }
}

/// A task's four timeouts, in milliseconds. An absent timeout takes its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
pub struct Timeouts {
    /// From submission to the first lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_ms: Option<u64>,
    /// From the lease to the start of the attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_ms: Option<u64>,
    /// Between two heartbeats: the lease's TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_ms: Option<u64>,
    /// From the start to the end of one attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_ms: Option<u64>,
}

tolerant_in_responses!(Timeouts);

/// A task's retry policy: exponential backoff with jitter, then the dead-letter state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
pub struct Retry {
    /// Failed attempts before the task is dead-lettered. Attempts lost with a node do not count.
    pub attempts_max: u32,
    /// Backoff after the first failure, milliseconds. Each further failure doubles it.
    pub backoff_ms: u64,
    /// Maximum backoff, milliseconds.
    pub backoff_max_ms: u64,
    /// The randomised share of the backoff, parts per million.
    pub jitter_ppm: u32,
}

tolerant_in_responses!(Retry);

impl Default for Retry {
    fn default() -> Self {
        Self { attempts_max: 3, backoff_ms: 200, backoff_max_ms: 30_000, jitter_ppm: 100_000 }
    }
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// The retention of a task whose owner has set none: 24 h. A dead letter outlasts it.
pub const RETENTION_MS_DEFAULT: u64 = 24 * 3600 * 1000;

/// The `retention_ms` for a retention that the owner has chosen. Exactly a day stands for no choice,
/// so it becomes a millisecond longer.
pub const fn chosen_retention_ms(ms: u64) -> u64 {
    if ms == RETENTION_MS_DEFAULT { ms + 1 } else { ms }
}

/// The label under which programs can also set and read a task's fairness key.
pub const LABEL_FAIRNESS_KEY: &str = "quorate.fairness-key";

/// A task submission, as proposed to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The submitted task.
    pub spec: TaskSpec,
    /// The accepting node's id, incarnation and a counter. For a task without an idempotency key,
    /// this lets the node retry after a leader change without submitting twice.
    pub nonce: (u64, u64, u64),
    /// Whether the submitter set `retry.attempts_max`, so that attempts lost with a worker count
    /// against it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_lost: bool,
    /// If not 0, the ledger sets `not_before` to this many milliseconds after the submission.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub delay_ms: u64,
}

impl Submission {
    /// Creates a submission whose lost attempts do not count against `retry.attempts_max`.
    pub const fn new(spec: TaskSpec, nonce: (u64, u64, u64)) -> Self {
        Self { spec, nonce, counts_lost: false, delay_ms: 0 }
    }
}

/// A task's lifecycle state.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum TaskState {
    /// Waits for an agent.
    Queued,
    /// An agent holds its lease.
    Leased,
    /// Failed and waits for its next attempt.
    Retrying,
    /// Done; its result is kept until its retention ends.
    Completed,
    /// Out of attempts, or past its deadline.
    DeadLetter,
    /// Cancelled by its owner.
    Cancelled,
}

impl TaskState {
    /// Every state.
    pub const ALL: [Self; 6] = [
        Self::Queued,
        Self::Leased,
        Self::Retrying,
        Self::Completed,
        Self::DeadLetter,
        Self::Cancelled,
    ];

    /// Whether nothing more will happen to the task.
    pub const fn is_final(self) -> bool {
        match self {
            Self::Queued | Self::Leased | Self::Retrying => false,
            Self::Completed | Self::DeadLetter | Self::Cancelled => true,
        }
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Queued => "queued",
            Self::Leased => "leased",
            Self::Retrying => "retrying",
            Self::Completed => "completed",
            Self::DeadLetter => "dead-letter",
            Self::Cancelled => "cancelled",
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::cbor;

    #[test]
    fn spec_round_trips_through_cbor() {
        let input = Payload::Blob { digest: Digest::of(b"x"), size: 1 };
        let labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let spec = TaskSpec { input, labels, ..TaskSpec::default() };
        let bytes = cbor::encode(&spec);
        assert_eq!(cbor::decode::<TaskSpec>(&bytes, 4096).ok(), Some(spec));
    }

    #[test]
    fn comparison_fields_are_encoded_only_when_set() {
        let of = |deterministic, byzantine| {
            let spec = TaskSpec { deterministic, liars_max: byzantine, ..TaskSpec::default() };
            let encoded = cbor::encode(&spec);
            let names = ["deterministic", "liars_max"];
            let names =
                names.map(|name| encoded.windows(name.len()).any(|part| part == name.as_bytes()));
            (spec.is_compared(), names)
        };
        assert_eq!(of(false, 0), (false, [false, false]));
        assert_eq!(of(true, 0), (true, [true, false]));
        assert_eq!(of(false, 1), (true, [false, true]));
    }

    #[test]
    fn requirements_list_capabilities_and_debug_hides_payloads() {
        let capabilities = vec!["b".to_owned(), "a".to_owned()];
        let spec = TaskSpec { namespace: "a".to_owned(), capabilities, ..TaskSpec::default() };
        assert_eq!(spec.requirements().to_string(), "[a, b] in namespace `a`");
        let input = Payload::Inline(Bytes::from_static(b"secret"));
        let blob = Payload::Blob { digest: Digest::of(b"abc"), size: 3 };
        assert_eq!(format!("{input:?} {blob:?}"), "Inline(6 B) Blob(ba7816bf8f01, 3 B)");
    }

    #[test]
    fn states_display_as_their_filter_names() {
        let encoded = TaskState::ALL.map(|state| state.to_string());
        let names = ["queued", "leased", "retrying", "completed", "dead-letter", "cancelled"];
        assert_eq!(encoded, names);
        let is_final = TaskState::ALL.map(TaskState::is_final);
        assert_eq!(is_final, [false, false, false, true, true, true]);
    }
}
