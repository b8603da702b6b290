//! JSON that every client and runner can read.

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

/// Half of the depth that `serde_json` reads, so that a handler can still wrap the value.
const DEPTH_MAX: usize = 64;

/// A value without a lone surrogate, a number beyond a double's range or deep nesting. It keeps its
/// text, and so the order of its keys and the digits of its integers.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Json(Box<RawValue>);

impl Json {
    pub(super) fn parse(data: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(data)
    }

    pub(super) fn empty_object() -> Self {
        Self::parse(b"{}").unwrap_or_else(|_defect| unreachable!("that is JSON"))
    }

    /// The value's text.
    pub fn text(&self) -> &str {
        self.0.get()
    }

    /// Whether the value has an integer that a `serde_json::Value` would round.
    pub fn has_wide_integer(&self) -> bool {
        let is_wide = |token: &str| {
            let digits = token.strip_prefix('-').unwrap_or(token);
            let is_integer = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
            is_integer && token.parse::<i64>().is_err() && token.parse::<u64>().is_err()
        };

        let unescaped = self.text().replace(r"\\", "").replace(r#"\""#, "");
        let outside_strings = unescaped.split('"').step_by(2);
        let tokens = outside_strings.flat_map(|part| part.split([',', ':', '[', ']', '{', '}']));
        tokens.map(str::trim).any(is_wide)
    }

    pub(super) fn len(&self) -> usize {
        self.text().len()
    }

    pub(super) fn is_array(&self) -> bool {
        self.text().starts_with('[')
    }

    pub(super) fn is_object(&self) -> bool {
        self.text().starts_with('{')
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        let value: Value = serde_json::from_str(raw.get()).map_err(D::Error::custom)?;

        if depth_of(&value) > DEPTH_MAX {
            return Err(D::Error::custom(format!("a value is nested more than {DEPTH_MAX} deep")));
        }
        Ok(Self(raw))
    }
}

fn depth_of(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth_of).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth_of).max().unwrap_or(0),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Reads a field whose `null` is a value, and differs from its absence.
pub(super) fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Json>, D::Error> {
    Json::deserialize(field).map(Some)
}

pub(super) fn encode(record: &impl Serialize) -> Bytes {
    let text = serde_json::to_vec(record);
    text.unwrap_or_else(|error| unreachable!("a record has no map: {error}")).into()
}
