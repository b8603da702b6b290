//! The values of a setup file that are written as text, such as `"90s"` and `"64MiB"`.

use std::fmt::Display;
use std::str::FromStr;

use quorate_types::parse;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::Value;

/// Omits a value that is the default.
pub(super) fn unless<T: PartialEq>(value: T, default: T) -> Option<T> {
    (value != default).then_some(value)
}

/// Omits an empty collection, `false` and zero.
pub(super) fn unless_empty<T: PartialEq + Default>(value: T) -> Option<T> {
    unless(value, T::default())
}

/// Reads text with a unit. A bare number is refused, because the flags and the API give it
/// different units.
fn with_unit<'de, D: Deserializer<'de>>(input: D, example: &str) -> Result<String, D::Error> {
    let value = Value::deserialize(input)?;
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    if text == "0" || value.is_str() && text.contains(char::is_alphabetic) {
        return Ok(text);
    }
    Err(D::Error::custom(format!("{value} has no unit; write it like \"{example}\"")))
}

/// Writes an amount in the largest of `units` that divides it, or else in `base`.
fn in_whole_units(amount: u64, units: &[(u64, &str)], base: &str) -> String {
    let whole = units.iter().find(|(size, _unit)| amount > 0 && amount.is_multiple_of(*size));
    let (size, unit) = whole.copied().unwrap_or((1, base));
    format!("{}{unit}", amount / size)
}

#[derive(Clone, Copy)]
pub(super) struct Millis(pub(super) u64);

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        parse::millis(&with_unit(input, "90s")?).map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for Millis {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        in_whole_units(self.0, &units, "ms").serialize(output)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Size(pub(super) u64);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        parse::size(&with_unit(input, "64MiB")?).map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for Size {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
        in_whole_units(self.0, &units, "B").serialize(output)
    }
}

/// A value with the spelling of its flag.
pub(super) struct Parsed<T>(pub(super) T);

impl<T: Display> Serialize for Parsed<T> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.collect_str(&self.0)
    }
}

impl<'de, T: FromStr<Err: Display>> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map(Self).map_err(D::Error::custom)
    }
}
