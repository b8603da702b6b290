//! Deserializers for the config values that the shared adapters do not cover.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _};

use quorate_http_egress::TcpRule;
use quorate_types::address::Address;
use quorate_types::member::{Labels, check_labels};
use quorate_types::parse::{self, Unit};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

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

/// Removes the scheme and slash of an address that is written as a URL.
fn without_scheme(text: &str) -> String {
    let lower = parse::trim(text).to_ascii_lowercase();
    lower.trim_start_matches("http://").trim_start_matches("https://").trim_end_matches('/').into()
}

/// Reads a listen address. A host name is resolved at once, and `:PORT` means every interface.
pub(super) fn listen_address<'de, D: Deserializer<'de>>(input: D) -> Result<SocketAddr, D::Error> {
    let mut text = without_scheme(&String::deserialize(input)?);
    if text.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()) {
        text.insert_str(0, "0.0.0.0");
    }
    let address: Address = text.parse().map_err(D::Error::custom)?;
    if let Some(address) = address.socket_addr() {
        return Ok(address);
    }
    if address.host() == "localhost" {
        return Ok((Ipv4Addr::LOCALHOST, address.port()).into());
    }
    let unresolved = |cause| D::Error::custom(format!("cannot resolve {address}: {cause}"));
    let found = text.to_socket_addrs().map_err(|error| unresolved(error.to_string()))?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| unresolved("no address".to_owned()))
}

/// Reads `HOST:PORT`.
pub(super) fn address<'de, D: Deserializer<'de>>(input: D) -> Result<Address, D::Error> {
    without_scheme(&String::deserialize(input)?).parse().map_err(D::Error::custom)
}

/// Parses `HOST[:PORT]`. A missing port is 0, which later becomes the node's own.
fn host_or_address<E: Error>(text: &str) -> Result<Address, E> {
    Address::parse_or_port(&without_scheme(text), 0).map_err(E::custom)
}

pub(super) fn advertise<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Address>, D::Error> {
    let address = host_or_address::<D::Error>(&String::deserialize(input)?)?;
    if address.is_unspecified() {
        return Err(D::Error::custom("other machines cannot reach this address; name the host"));
    }
    Ok(Some(address))
}

pub(super) fn seeds<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Address>, D::Error> {
    input.deserialize_any(List)?.iter().map(|text| host_or_address(text)).collect()
}

pub(super) fn list<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    input.deserialize_any(List)
}

/// Reads `HOST:PORT` and `*.DOMAIN:PORT`.
pub(super) fn tcp_rules<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    let rule = |text: &String| Ok(text.parse::<TcpRule>().map_err(D::Error::custom)?.to_string());
    input.deserialize_any(List)?.iter().map(rule).collect()
}

/// Reads host names and the patterns `*` and `*.suffix`. Ports are dropped.
pub(super) fn hosts<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    let host = |text: &String| match text.strip_prefix("*.") {
        _ if text == "*" => Ok(text.clone()),
        Some(suffix) => host_or_address(suffix).map(|address| format!("*.{}", address.host())),
        None => host_or_address(text).map(|address| address.host()),
    };
    input.deserialize_any(List)?.iter().map(host).collect()
}

/// Reads origins and the pattern `*`, and spells them as browsers do.
pub(super) fn origins<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    let origin = |text: &String| {
        if text == "*" {
            return Ok(text.clone());
        }

        let url = parse::url(text).map_err(D::Error::custom)?;
        if !text.contains("://") || text.contains('*') || url.path() != "/" {
            let advice = "write `*`, or a scheme and a host such as https://app.example.org";
            return Err(D::Error::custom(format!("`{text}` is not an origin; {advice}")));
        }
        Ok(url.origin().ascii_serialization())
    };
    input.deserialize_any(List)?.iter().map(origin).collect()
}

pub(super) fn url<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    let text = String::deserialize(input)?;
    if !text.contains("://") {
        return Err(D::Error::custom("write a URL that starts with https:// or http://"));
    }
    parse::base_url(&text).map(Some).map_err(D::Error::custom)
}

pub(super) fn labels<'de, D: Deserializer<'de>>(input: D) -> Result<Labels, D::Error> {
    let labels = input.deserialize_any(Pairs)?;
    check_labels(&labels).map_err(D::Error::custom)?;
    Ok(labels)
}

/// A table of strings, or a [`List`] of `KEY=VALUE`.
struct Pairs;

fn split_pairs<E: Error>(pairs: &[String]) -> Result<Labels, E> {
    let mut labels = Labels::new();
    for pair in pairs {
        let malformed = || E::custom(format!("`{pair}` is not a label; write KEY=VALUE"));
        let (key, value) = pair.split_once('=').ok_or_else(malformed)?;
        let (key, value) = (key.trim(), value.trim());
        if labels.insert(key.to_owned(), value.to_owned()).is_some_and(|other| other != value) {
            return Err(E::custom(format!("the label `{key}` has two values")));
        }
    }
    Ok(labels)
}

impl<'de> Visitor<'de> for Pairs {
    type Value = Labels;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a table of strings such as { zone = \"a\" }")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Labels, E> {
        split_pairs(&List.visit_str::<E>(text)?)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Labels, A::Error> {
        split_pairs(&List.visit_seq(items)?)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Labels, A::Error> {
        Deserialize::deserialize(MapAccessDeserializer::new(entries))
    }
}

/// An array of strings, or one string in which commas separate them.
struct List;

impl<'de> Visitor<'de> for List {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array of strings")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<String>, E> {
        Ok(text.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<String>, A::Error> {
        Deserialize::deserialize(SeqAccessDeserializer::new(items))
    }
}
