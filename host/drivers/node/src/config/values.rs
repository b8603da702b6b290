//! Deserializers for the config values that the shared adapters do not cover.

use std::net::SocketAddr;

use quorate_types::parse::{self, Unit};
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};

/// Reads a size whose bare unit is MiB, as bytes.
pub(super) fn mib_as_bytes<'de, D: Deserializer<'de>>(input: D) -> Result<usize, D::Error> {
    let expected = "a size such as \"4GiB\", or a number of MiB";
    parse::de::with(input, expected, |text| parse::size_with_unit(text, 1 << 20))
}

/// Reads a duration whose bare unit is seconds, as milliseconds.
pub(super) fn seconds_as_millis<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    parse::de::with(input, "a duration such as \"1.5s\", or a number of seconds", |text| {
        parse::whole(parse::duration(text, Unit::Seconds)?, Unit::Millis)
    })
}

/// Reads `IP:PORT`, also when it is written as an HTTP URL or with `localhost`.
pub(super) fn address<'de, D: Deserializer<'de>>(input: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(input)?;
    let lower = parse::trim(&text).to_ascii_lowercase();
    let plain = lower.trim_start_matches("http://").trim_end_matches('/');
    let local = plain.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
    local.as_deref().unwrap_or(plain).parse().map_err(|_syntax| {
        D::Error::custom(format!(
            "invalid address {text:?}: write an IP address and a port up to 65535, such as \
             10.0.0.1:7000 or [::1]:7000; host names are not resolved"
        ))
    })
}
