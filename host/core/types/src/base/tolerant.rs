//! Records that are strict everywhere but in a response, to which a later release may add fields.
//!
//! The same type is often a request, a part of a log entry and a response. Only the reader knows
//! which, and serde's buffers for flattened and tagged values hide any adapter around the
//! deserializer. So a client says it for the thread, with [`read_response`].

use std::cell::Cell;
use std::fmt;

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

type FieldNames = &'static [&'static str];

thread_local! {
    static IS_IN_RESPONSE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `decode`, during which records skip their unknown fields instead of refusing them.
pub fn read_response<T>(decode: impl FnOnce() -> T) -> T {
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_IN_RESPONSE.set(self.0);
        }
    }

    let _restore = Restore(IS_IN_RESPONSE.replace(true));
    decode()
}

/// Implements serde's traits for structs that are declared with
/// `#[serde(remote = "Self", deny_unknown_fields)]` and `#[schemars(!remote)]`.
macro_rules! tolerant_in_responses {
    ($($record:ty),* $(,)?) => {$(
        impl serde::Serialize for $record {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                <$record>::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $record {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                <$record>::deserialize(crate::base::tolerant::Record(from))
            }
        }
    )*};
}
pub(crate) use tolerant_in_responses;

/// The deserializer of one struct. It does not wrap those of the struct's fields.
pub(crate) struct Record<D>(pub(crate) D);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Record<D> {
    type Error = D::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: FieldNames,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let only = IS_IN_RESPONSE.get().then_some(fields);
        self.0.deserialize_struct(name, fields, Filtered { inner: visitor, only })
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// A struct's visitor, or its entries.
struct Filtered<T> {
    inner: T,
    /// The fields to pass on, or `None` for all.
    only: Option<FieldNames>,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Filtered<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(items)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Filtered { inner: entries, only: self.only })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Filtered<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let Some(fields) = self.only else { return self.inner.next_key_seed(seed) };

        while let Some(key) = self.inner.next_key_seed(KnownField(fields))? {
            if let Some(name) = key {
                return seed.deserialize(StrDeserializer::new(name)).map(Some);
            }
            self.inner.next_value::<IgnoredAny>()?;
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(seed)
    }
}

/// Reads a key as one of these names, or as `None`.
struct KnownField(FieldNames);

impl<'de> DeserializeSeed<'de> for KnownField {
    type Value = Option<&'static str>;

    fn deserialize<D: Deserializer<'de>>(self, key: D) -> Result<Self::Value, D::Error> {
        key.deserialize_identifier(self)
    }
}

impl Visitor<'_> for KnownField {
    type Value = Option<&'static str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field's name")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<Self::Value, E> {
        Ok(self.0.iter().copied().find(|name| *name == key))
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(remote = "Self", deny_unknown_fields)]
    struct Inner {
        known: u8,
    }
    tolerant_in_responses!(Inner);

    #[derive(Debug, PartialEq, Deserialize)]
    struct Middle {
        inner: Inner,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Outer {
        #[serde(flatten)]
        middle: Middle,
    }

    #[test]
    fn unknown_field_is_skipped_only_in_a_response() {
        let decode = || serde_json::from_str::<Outer>(r#"{"inner": {"new": [{}], "known": 7}}"#);

        let tolerated = read_response(decode).expect("a response");
        assert_eq!(tolerated.middle.inner, Inner { known: 7 });

        let refusal = decode().expect_err("not a response").to_string();
        assert!(refusal.contains("unknown field `new`"), "{refusal}");
    }
}
