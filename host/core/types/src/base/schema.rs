//! JSON Schemas for the types whose serde code is written by hand. Other types derive theirs.

use schemars::{Schema, SchemaGenerator, json_schema};

/// Implements `JsonSchema` for a type whose JSON form is a string that matches a pattern.
macro_rules! text_schema {
    ($name:ident, $pattern:literal, $description:literal) => {
        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                $crate::base::schema::text($pattern, $description)
            }
        }
    };
}
pub(crate) use text_schema;

pub(crate) fn text(pattern: &str, description: &str) -> Schema {
    json_schema!({ "type": "string", "pattern": pattern, "description": description })
}

/// The schema of an optional field that is read by [`crate::parse::de::time`].
pub(crate) fn optional_time(_generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "anyOf": [
            { "type": "string", "format": "date-time" },
            { "type": "number", "minimum": 0, "description": "A Unix time in s, ms, µs or ns." },
            { "type": "null" },
        ],
    })
}

/// The schema of an optional field that is read by [`crate::parse::de::millis`].
pub(crate) fn optional_millis(_generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "anyOf": [
            { "type": "integer", "minimum": 0 },
            { "type": "string", "description": "A duration with a unit, such as `30s`." },
            { "type": "null" },
        ],
    })
}
