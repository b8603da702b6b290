//! The short JSON form of payloads and values: a plain string stands for `{"text": …}`.

use std::fmt;

use schemars::{Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Deserializes `T` from an object, or builds it from a string with `text`.
pub(super) fn text_or_object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
    expected: &'static str,
    text: fn(String) -> T,
) -> Result<T, D::Error> {
    deserializer.deserialize_any(TextOrObject { expected, text })
}

/// The schema of bytes as `{"text": …}`, `{"base64": …}` or the `other` form. Input may also be a
/// plain string.
pub(super) fn content_schema(
    generator: &SchemaGenerator,
    description: &str,
    other: Option<Schema>,
) -> Schema {
    let object = |name: &str, content: Schema| {
        json_schema!({
            "type": "object",
            "properties": { name: content },
            "required": [name],
            "additionalProperties": false,
        })
    };
    let mut forms = vec![
        object("text", json_schema!({ "type": "string" })),
        object("base64", json_schema!({ "type": "string", "format": "byte" })),
    ];
    forms.extend(other);
    if generator.contract().is_deserialize() {
        forms.push(json_schema!({ "type": "string" }));
    }
    json_schema!({ "description": description, "oneOf": forms })
}

struct TextOrObject<T> {
    expected: &'static str,
    text: fn(String) -> T,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for TextOrObject<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        Ok((self.text)(text.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::from_str;

    use crate::Payload;
    use crate::kv::Value;

    #[test]
    fn string_is_text_and_other_forms_are_rejected_without_type_names() {
        for json in [r#""hello""#, r#"{"text":"hello"}"#, r#"{"base64":"aGVsbG8="}"#] {
            assert_eq!(from_str::<Payload>(json).ok(), Some(Payload::Inline("hello".into())));
            assert_eq!(from_str::<Value>(json).ok(), Some(Value::from("hello")));
        }
        for json in [r#"["hello"]"#, "7", "{}", r#"{"text":"a","base64":"YQ=="}"#, r#"{"txt":""}"#]
        {
            for error in [from_str::<Payload>(json).err(), from_str::<Value>(json).err()] {
                let error = error.expect(json).to_string();
                assert!(error.contains("`text`") && !error.contains("Json"), "{json}: {error}");
            }
        }
    }
}
