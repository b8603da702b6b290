//! Durations, sizes and times.
//!
//! `humantime` and `bytesize` define the units. The numbers are multiplied here, exactly, because
//! the first reads `1 5s` as 15 seconds, and the second saturates and rounds through a float.

use std::time::Duration;

use super::{ParseError, trim};
use crate::Time;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The unit of a duration that is written as a bare number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Microseconds.
    Micros,
    /// Milliseconds.
    Millis,
    /// Seconds.
    Seconds,
    /// Minutes.
    Minutes,
    /// Hours.
    Hours,
    /// Days.
    Days,
}

impl Unit {
    const fn nanos(self) -> u128 {
        match self {
            Self::Micros => 1_000,
            Self::Millis => 1_000_000,
            Self::Seconds => NANOS_PER_SECOND,
            Self::Minutes => 60 * NANOS_PER_SECOND,
            Self::Hours => 3_600 * NANOS_PER_SECOND,
            Self::Days => 86_400 * NANOS_PER_SECOND,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Micros => "microseconds",
            Self::Millis => "milliseconds",
            Self::Seconds => "seconds",
            Self::Minutes => "minutes",
            Self::Hours => "hours",
            Self::Days => "days",
        }
    }
}

const TOO_LARGE: &str = "the value is too large";

/// Splits `text` into its leading number and the rest, which is trimmed.
fn split_number(text: &str) -> Result<(&str, &str), &'static str> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_');
    let (number, rest) = text.split_at(end.unwrap_or(text.len()));
    let digit_follows = |rest: &str| rest.starts_with(|c: char| c.is_ascii_digit());
    if text.is_empty() {
        Err("the value is empty")
    } else if text.starts_with('-') {
        Err("the value cannot be negative")
    } else if !number.contains(|c: char| c.is_ascii_digit()) || number.matches('.').count() > 1 {
        Err("a number is expected")
    } else if rest.strip_prefix(',').is_some_and(digit_follows) {
        Err("a comma in a number is ambiguous; use a point for fractions and no separators")
    } else if digit_follows(rest.trim_start()) {
        Err("a blank separates two numbers")
    } else {
        Ok((number, rest.trim_start()))
    }
}

/// Multiplies a decimal number by `factor`. Returns the whole part, and whether that is exact.
fn multiply(number: &str, factor: u128) -> Result<(u128, bool), &'static str> {
    let number = number.replace('_', "");
    let (units, fraction) = number.split_once('.').unwrap_or((&number, ""));
    let digit = |byte: u8| u128::from(byte - b'0');
    // Long multiplication from the last digit, so that a fraction may have any length.
    let (mut carry, mut exact) = (0, true);
    for byte in fraction.bytes().rev() {
        let product = digit(byte) * factor + carry;
        (carry, exact) = (product / 10, exact && product.is_multiple_of(10));
    }
    let units = units.bytes().try_fold(0_u128, |n, b| n.checked_mul(10)?.checked_add(digit(b)));
    let product = units.and_then(|units| units.checked_mul(factor)?.checked_add(carry));
    product.map(|product| (product, exact)).ok_or(TOO_LARGE)
}

fn unsigned(text: &str) -> &str {
    let text = trim(text);
    text.strip_prefix('+').unwrap_or(text)
}

/// Parses a duration such as `500ms`, `1.5s`, `60 s` or `1h30m`. A bare number is in `bare`.
pub fn duration(text: &str, bare: Unit) -> Result<Duration, ParseError> {
    let nanos = duration_nanos(unsigned(text), bare).and_then(|nanos| {
        let seconds = u64::try_from(nanos / NANOS_PER_SECOND).ok();
        let fraction = u32::try_from(nanos % NANOS_PER_SECOND).ok();
        seconds.zip(fraction).ok_or_else(|| TOO_LARGE.to_owned())
    });
    nanos.map(|(seconds, nanos)| Duration::new(seconds, nanos)).map_err(|cause| {
        let forms = format!("write 500ms, 1.5s, 2m, 1h30m, 7d or a number of {}", bare.name());
        ParseError::new("duration", text, &format!("{cause}; {forms}"))
    })
}

fn duration_nanos(text: &str, bare: Unit) -> Result<u128, String> {
    let (mut rest, mut total, mut previous) = (text, 0_u128, Vec::new());
    loop {
        let (number, tail) = split_number(rest)?;
        let (unit, tail) =
            tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        let factor = match unit {
            "" if !tail.is_empty() => return Err("a unit is expected after the number".to_owned()),
            "" if previous.is_empty() => bare.nanos(),
            "" => return Err(format!("the last number, {number}, has no unit")),
            "M" => return Err("`M` could mean minutes or months".to_owned()),
            _ => unit_nanos(unit).ok_or_else(|| "the unit is unknown".to_owned())?,
        };
        if previous.contains(&factor) {
            return Err("a unit occurs twice".to_owned());
        }
        previous.push(factor);
        let (nanos, exact) = multiply(number, factor)?;
        if !exact {
            return Err("the value is finer than a nanosecond".to_owned());
        }
        total = total.checked_add(nanos).ok_or(TOO_LARGE)?;
        rest = tail.trim_start();
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

fn unit_nanos(unit: &str) -> Option<u128> {
    let unit = unit.to_lowercase();
    let unit = match unit.as_str() {
        "nanosecond" | "nanoseconds" => "ns",
        "microsecond" | "microseconds" | "micros" | "\u{3bc}s" => "us",
        "millisecond" | "milliseconds" | "msecs" => "ms",
        other => other,
    };
    humantime::parse_duration(&format!("1{unit}")).ok().map(|one| one.as_nanos())
}

/// Converts a duration to a whole number of `unit`, without rounding.
pub fn whole(duration: Duration, unit: Unit) -> Result<u64, ParseError> {
    let bad = |cause: &str| {
        ParseError::new("duration", &humantime::format_duration(duration).to_string(), cause)
    };
    if !duration.as_nanos().is_multiple_of(unit.nanos()) {
        return Err(bad(&format!("the value must be a whole number of {}", unit.name())));
    }
    u64::try_from(duration.as_nanos() / unit.nanos()).map_err(|_overflow| bad(TOO_LARGE))
}

/// Parses a duration as a whole number of `unit`, which is also the unit of a bare number.
pub fn duration_in(text: &str, unit: Unit) -> Result<u64, ParseError> {
    whole(duration(text, unit)?, unit)
}

/// Parses a duration as whole milliseconds.
pub fn millis(text: &str) -> Result<u64, ParseError> {
    duration_in(text, Unit::Millis)
}

/// Parses a size such as `512MiB`, `10 MB` or `4096` as bytes. `k`, `M` and `G` are decimal.
pub fn size(text: &str) -> Result<u64, ParseError> {
    size_with_unit(text, 1)
}

/// Like [`size`], but a bare number counts units of `bare` bytes. The result is in bytes.
pub fn size_with_unit(text: &str, bare: u64) -> Result<u64, ParseError> {
    let bytes = split_number(unsigned(text)).and_then(|(number, unit)| {
        let factor = match unit.to_ascii_lowercase().as_str() {
            "" => bare,
            "byte" | "bytes" => 1,
            unit if unit.starts_with(char::is_alphabetic) => {
                let one = format!("1{unit}").parse::<bytesize::ByteSize>();
                one.map_err(|_unknown| "the unit is unknown")?.as_u64()
            }
            _ => return Err("a unit is expected after the number"),
        };
        // A size such as 0.1GiB is ordinary, although it ends in a fraction of a byte.
        match multiply(number, factor.into())? {
            (bytes, false) if factor == 1 || bytes == 0 => Err("a byte cannot be divided"),
            (bytes, _) => u64::try_from(bytes).map_err(|_overflow| TOO_LARGE),
        }
    });
    bytes.map_err(|cause| {
        let forms = format!("write 64KiB, 10MB, 1.5GiB or a number of {}", size_name(bare));
        ParseError::new("size", text, &format!("{cause}; {forms}"))
    })
}

fn size_name(unit_bytes: u64) -> String {
    match unit_bytes {
        1 => "bytes".to_owned(),
        bytesize::KIB => "KiB".to_owned(),
        bytesize::MIB => "MiB".to_owned(),
        bytesize::GIB => "GiB".to_owned(),
        other => format!("{other}-byte units"),
    }
}

/// Parses an RFC 3339 time with an offset, or a Unix time whose unit [`epoch`] determines.
/// Digits below a microsecond are dropped.
pub fn time(text: &str) -> Result<Time, ParseError> {
    let micros = match split_number(unsigned(text)) {
        Ok((number, "")) => epoch_micros(number),
        _ => timestamp_micros(trim(text)),
    };
    micros.map(Time).map_err(|cause| {
        let forms = "write RFC 3339, such as 2030-01-02T15:04:05Z, or a Unix time";
        ParseError::new("time", text, &format!("{cause}; {forms}"))
    })
}

/// Reads a Unix time in seconds (below 10^11), milliseconds (below 10^14), microseconds (below
/// 10^17) or nanoseconds. Every unit then covers the years 1974 to 2554 at least.
pub fn epoch(number: u64) -> Result<Time, ParseError> {
    time(&number.to_string())
}

fn epoch_micros(number: &str) -> Result<u64, &'static str> {
    let unit = match u64::try_from(multiply(number, 1)?.0).map_err(|_overflow| TOO_LARGE)? {
        ..100_000_000_000 => NANOS_PER_SECOND,
        100_000_000_000..100_000_000_000_000 => Unit::Millis.nanos(),
        100_000_000_000_000..100_000_000_000_000_000 => Unit::Micros.nanos(),
        _ => 1,
    };
    u64::try_from(multiply(number, unit)?.0 / 1_000).map_err(|_overflow| TOO_LARGE)
}

fn timestamp_micros(text: &str) -> Result<u64, &'static str> {
    const TOO_EARLY: &str = "the time is before 1970";
    if let Ok(timestamp) = text.parse::<jiff::Timestamp>() {
        u64::try_from(timestamp.as_microsecond()).map_err(|_negative| TOO_EARLY)
    } else if text.parse::<jiff::civil::DateTime>().is_ok() {
        Err("without an offset such as Z or +02:00, the time zone is ambiguous")
    } else if text.starts_with('-') {
        Err(TOO_EARLY)
    } else if duration_nanos(unsigned(text), Unit::Seconds).is_ok() {
        Err("the value is a duration, not a point in time")
    } else {
        Err("the value is not a valid date and time")
    }
}
