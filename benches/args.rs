//! Command-line arguments of a benchmark.

use std::fmt::Debug;
use std::str::FromStr;

/// Whether to run each case once as a smoke test: under `cargo test`, or with `--test`. `cargo
/// bench` passes `--bench`, which is also how criterion tells the two apart.
pub fn runs_once() -> bool {
    has("--test") || !has("--bench")
}

/// Whether this flag was given.
pub fn has(flag: &str) -> bool {
    std::env::args().any(|arg| arg == flag)
}

/// The value of this flag.
pub fn value(flag: &str) -> Option<String> {
    std::env::args().skip_while(|arg| arg != flag).nth(1)
}

/// The comma-separated values of this flag.
///
/// # Panics
/// If a value does not parse.
pub fn list<T>(flag: &str) -> Option<Vec<T>>
where
    T: FromStr,
    T::Err: Debug,
{
    let parse =
        |text: &str| text.parse::<T>().unwrap_or_else(|error| panic!("{flag} {text}: {error:?}"));
    value(flag).map(|text| text.split(',').map(parse).collect())
}

/// The numeric value of this flag, or `default`.
///
/// # Panics
/// If the value is not a number.
pub fn number(flag: &str, default: u64) -> u64 {
    let given = value(flag);
    given.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{flag} {text}")))
}

/// The numeric value of this flag. Its default is `once` in a smoke test, and otherwise `full`.
///
/// # Panics
/// If the value is not a number.
pub fn size(flag: &str, once: usize, full: usize) -> usize {
    let given = list(flag).and_then(|mut values| values.pop());
    given.unwrap_or(if runs_once() { once } else { full })
}
