//! Turns the JSON values of a prompt into the text that is hashed.
//!
//! The text has only the strings, numbers and booleans, and an object's in the order of its keys.
//! So the spacing, the escapes and the order in which a client writes keys do not matter, and the
//! text of a conversation's turn starts with that of the turn before.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::Key;

/// Follows each value. No UTF-8 text has this byte.
const END: u8 = 0xff;

/// Returns `None` if the fields have no text, or have a string that is not valid Unicode.
pub(super) fn text<'a>(
    fields: impl Iterator<Item = &'a RawValue>,
    ignored_keys: &[String],
) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    for field in fields {
        let mut json = serde_json::Deserializer::from_str(field.get());
        Append { text: &mut text, ignored_keys }.deserialize(&mut json).ok()?;
    }
    (!text.is_empty()).then_some(text)
}

/// Appends one value to the text.
struct Append<'a> {
    text: &'a mut Vec<u8>,
    ignored_keys: &'a [String],
}

impl Append<'_> {
    fn child(&mut self) -> Append<'_> {
        Append { text: self.text, ignored_keys: self.ignored_keys }
    }

    fn scalar<E>(self, bytes: &[u8]) -> Result<(), E> {
        self.text.extend_from_slice(bytes);
        self.text.push(END);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Append<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Append<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    /// Clients differ in whether they send an unset field as `null`.
    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.scalar(&[value.into()])
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<(), E> {
        self.scalar(value.to_string().as_bytes())
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<(), E> {
        self.scalar(value.to_string().as_bytes())
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<(), E> {
        self.scalar(&value.to_le_bytes())
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<(), E> {
        self.scalar(value.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self.child())?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        let start = self.text.len();
        let mut parts: Vec<(Cow<'de, str>, Range<usize>)> = Vec::new();
        while let Some(Key(key)) = members.next_key()? {
            if self.ignored_keys.iter().any(|ignored| *ignored == key) {
                members.next_value::<IgnoredAny>()?;
                continue;
            }

            let from = self.text.len() - start;
            members.next_value_seed(self.child())?;
            parts.push((key, from..self.text.len() - start));
        }

        if !parts.is_sorted_by_key(|(key, _part)| key) {
            parts.sort_by(|(one, _), (other, _)| one.cmp(other));
            let unsorted = self.text.split_off(start);
            for (_key, part) in parts {
                self.text.extend_from_slice(&unsorted[part]);
            }
        }
        Ok(())
    }
}
