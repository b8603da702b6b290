//! A deserializer adapter for input that people write.
//!
//! A derived `Deserialize` reads a struct from an array too, by position, and reads an enum's names
//! in one case only. This adapter refuses the first and allows any case, at every depth. It cannot
//! see inside the values that serde buffers: untagged, internally tagged and flattened ones.
//!
//! In TOML and other formats that leave type checks to the visitor, an integer or a boolean may also
//! be given as a string, because environment variables are strings.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, Unexpected,
    VariantAccess, Visitor,
};

/// The names of a struct's fields.
pub type FieldNames = &'static [&'static str];

/// Wraps `deserializer`, so that structs must be objects and enum names match in any case.
pub fn strict<D>(deserializer: D) -> Strict<'static, D> {
    Strict { inner: deserializer, expects: Expects::Any, fields: None }
}

/// The adapter that [`strict`] returns. It also wraps the visitors and accessors below it.
pub struct Strict<'a, T> {
    inner: T,
    expects: Expects,
    fields: Option<&'a Cell<FieldNames>>,
}

#[derive(Clone, Copy)]
enum Expects {
    Any,
    Count,
    Flag,
    Struct(FieldNames),
    Variant(FieldNames),
}

impl Expects {
    /// Returns `added`, the expectation of a deserializer method, unless it accepts any value.
    const fn or(self, added: Self) -> Self {
        if matches!(added, Self::Any) { self } else { added }
    }
}

fn flag(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

impl<'a, T> Strict<'a, T> {
    /// Keeps `fields` set to the fields of the struct whose key was read last, for suggestions.
    pub fn noting_fields(self, fields: &Cell<FieldNames>) -> Strict<'_, T> {
        Strict { inner: self.inner, expects: self.expects, fields: Some(fields) }
    }

    fn wrap<U>(&self, inner: U, expects: Expects) -> Strict<'a, U> {
        Strict { inner, expects, fields: self.fields }
    }

    /// Returns the variant that `text` names if case, blanks and `-` against `_` are ignored.
    fn variant(&self, text: &str) -> Option<&'static str> {
        let Expects::Variant(names) = self.expects else { return None };
        let folded = |name: &str| name.trim().to_ascii_lowercase().replace('_', "-");
        let exact = names.iter().find(|name| **name == text);
        exact.or_else(|| names.iter().find(|name| folded(name) == folded(text))).copied()
    }
}

macro_rules! forward_deserialize {
    (expects: $expects:expr; $($method:ident($($name:ident: $kind:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $kind,)* v: V) -> Result<V::Value, D::Error> {
            let visitor = self.wrap(v, self.expects.or($expects));
            self.inner.$method($($name,)* visitor)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Strict<'_, D> {
    type Error = D::Error;

    forward_deserialize! {
        expects: Expects::Count;
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
    }

    forward_deserialize! { expects: Expects::Flag; deserialize_bool() }

    forward_deserialize! {
        expects: Expects::Any;
        deserialize_any() deserialize_char() deserialize_str()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_f32() deserialize_f64() deserialize_string() deserialize_bytes()
        deserialize_byte_buf() deserialize_option() deserialize_unit() deserialize_seq()
        deserialize_map() deserialize_identifier() deserialize_ignored_any()
        deserialize_unit_struct(name: &'static str) deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(len: usize) deserialize_tuple_struct(name: &'static str, len: usize)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: FieldNames,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let visitor = self.wrap(visitor, Expects::Struct(fields));
        self.inner.deserialize_struct(name, fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: FieldNames,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let visitor = self.wrap(visitor, Expects::Variant(variants));
        self.inner.deserialize_enum(name, variants, visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! forward_visit {
    ($($method:ident($($name:ident: $kind:ty)?))*) => {$(
        fn $method<E: Error>(self $(, $name: $kind)?) -> Result<V::Value, E> {
            self.inner.$method($($name)?)
        }
    )*};
}

macro_rules! forward_text {
    ($($method:ident($kind:ty))*) => {$(
        fn $method<E: Error>(self, text: $kind) -> Result<V::Value, E> {
            if let (Expects::Count, Ok(count)) = (self.expects, text.trim().parse()) {
                return self.inner.visit_u64(count);
            }
            if let Expects::Flag = self.expects
                && let Some(flag) = flag(text.as_ref())
            {
                return self.inner.visit_bool(flag);
            }
            match self.variant(text.as_ref()) {
                Some(name) => self.inner.visit_str(name),
                None => self.inner.$method(text),
            }
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Strict<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    forward_visit! {
        visit_bool(v: bool) visit_i64(v: i64) visit_i128(v: i128) visit_u64(v: u64)
        visit_u128(v: u128) visit_f64(v: f64) visit_char(v: char) visit_bytes(v: &[u8])
        visit_borrowed_bytes(v: &'de [u8]) visit_byte_buf(v: Vec<u8>) visit_none() visit_unit()
    }

    forward_text! { visit_str(&str) visit_borrowed_str(&'de str) visit_string(String) }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<V::Value, D::Error> {
        let input = self.wrap(input, Expects::Any);
        self.inner.visit_some(input)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, input: D) -> Result<V::Value, D::Error> {
        let input = self.wrap(input, Expects::Any);
        self.inner.visit_newtype_struct(input)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        if let Expects::Struct(_) = self.expects {
            return Err(Error::invalid_type(Unexpected::Seq, &self));
        }
        let items = self.wrap(items, Expects::Any);
        self.inner.visit_seq(items)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        let entries = self.wrap(entries, self.expects);
        self.inner.visit_map(entries)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, choice: A) -> Result<V::Value, A::Error> {
        let choice = self.wrap(choice, self.expects);
        self.inner.visit_enum(choice)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Strict<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<S::Value, D::Error> {
        let input = self.wrap(input, self.expects);
        self.inner.deserialize(input)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Strict<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let seed = self.wrap(seed, Expects::Any);
        self.inner.next_element_seed(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Strict<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        if let (Some(noted), Expects::Struct(fields)) = (self.fields, self.expects) {
            noted.set(fields);
        }
        self.inner.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let seed = self.wrap(seed, Expects::Any);
        self.inner.next_value_seed(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Strict<'a, A> {
    type Error = A::Error;
    type Variant = Strict<'a, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (seed, fields) = (self.wrap(seed, self.expects), self.fields);
        let (name, inner) = self.inner.variant_seed(seed)?;
        Ok((name, Strict { inner, expects: Expects::Any, fields }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Strict<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        let seed = self.wrap(seed, Expects::Any);
        self.inner.newtype_variant_seed(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        let visitor = self.wrap(visitor, Expects::Any);
        self.inner.tuple_variant(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: FieldNames,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let visitor = self.wrap(visitor, Expects::Struct(fields));
        self.inner.struct_variant(fields, visitor)
    }
}
