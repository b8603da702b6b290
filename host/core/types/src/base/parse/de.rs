//! Adapters for `#[serde(deserialize_with = "...")]`. A number keeps the field's unit, and a string
//! follows the shared grammar. They need a self-describing format, and an `Option` field also
//! needs `#[serde(default)]`.

use std::fmt;
use std::marker::PhantomData;
use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};

use serde::de::{Deserializer, Error, Unexpected, Visitor};

use super::{ParseError, Unit};
use crate::Time;

/// The type of a field that can hold a parsed `V`.
pub trait Field<V>: Sized {
    /// Converts the value, or names the range that it is outside of.
    fn from_value(value: V) -> Result<Self, String>;

    /// The field's value for `null`, if it has one.
    fn from_null() -> Option<Self> {
        None
    }
}

macro_rules! integer_fields {
    ($($name:ty),*) => {$(
        impl Field<u64> for $name {
            fn from_value(value: u64) -> Result<Self, String> {
                let field = value.to_string().parse().ok();
                field.ok_or_else(|| format!("{value} is not from {} to {}", Self::MIN, Self::MAX))
            }
        }
    )*};
}

integer_fields!(u8, u16, u32, usize, NonZeroU32, NonZeroU64, NonZeroUsize);

impl Field<Self> for u64 {
    fn from_value(value: Self) -> Result<Self, String> {
        Ok(value)
    }
}

impl Field<Self> for Time {
    fn from_value(value: Self) -> Result<Self, String> {
        Ok(value)
    }
}

impl Field<Time> for u64 {
    fn from_value(value: Time) -> Result<Self, String> {
        Ok(value.0)
    }
}

impl<V, T: Field<V>> Field<V> for Option<T> {
    fn from_value(value: V) -> Result<Self, String> {
        T::from_value(value).map(Some)
    }

    fn from_null() -> Option<Self> {
        Some(None)
    }
}

/// Reads a duration as microseconds.
pub fn micros<'de, D: Deserializer<'de>, T: Field<u64>>(input: D) -> Result<T, D::Error> {
    let expected = "a duration such as \"1.5s\", or a number of microseconds";
    with(input, expected, |text| super::duration_in(text, Unit::Micros))
}

/// Reads a duration as milliseconds.
pub fn millis<'de, D: Deserializer<'de>, T: Field<u64>>(input: D) -> Result<T, D::Error> {
    with(input, "a duration such as \"1.5s\", or a number of milliseconds", super::millis)
}

/// Reads a size as bytes.
pub fn size<'de, D: Deserializer<'de>, T: Field<u64>>(input: D) -> Result<T, D::Error> {
    with(input, "a size such as \"64KiB\", or a number of bytes", super::size)
}

/// Reads a point in time. A `u64` field receives microseconds.
pub fn time<'de, D: Deserializer<'de>, T: Field<Time>>(input: D) -> Result<T, D::Error> {
    with(input, "an RFC 3339 time or a Unix time", super::time)
}

/// Reads a string or a number through `parse`. `expected` describes the accepted forms.
pub fn with<'de, D: Deserializer<'de>, V, T: Field<V>>(
    input: D,
    expected: &'static str,
    parse: fn(&str) -> Result<V, ParseError>,
) -> Result<T, D::Error> {
    input.deserialize_any(Scalar { expected, parse, field: PhantomData })
}

struct Scalar<V, T> {
    expected: &'static str,
    parse: fn(&str) -> Result<V, ParseError>,
    field: PhantomData<T>,
}

impl<'de, V, T: Field<V>> Visitor<'de> for Scalar<V, T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        T::from_value((self.parse)(text).map_err(E::custom)?).map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_unit<E: Error>(self) -> Result<T, E> {
        T::from_null().ok_or_else(|| E::invalid_type(Unexpected::Other("null"), &self))
    }

    fn visit_none<E: Error>(self) -> Result<T, E> {
        self.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<T, D::Error> {
        input.deserialize_any(self)
    }
}
