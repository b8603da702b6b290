//! The one grammar for each kind of value that people type: durations, sizes, times, URLs, tokens
//! and text files. Flags, environment variables, config keys and request fields all use it.
//!
//! An ordinary spelling gives the same result as the clean one. An ambiguous spelling, an overflow
//! and a value finer than its field can hold are errors that name the cause.

pub mod de;
mod message;
mod quantity;
mod strict;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

pub use message::plain_message;
pub use quantity::{Unit, duration, duration_in, epoch, millis, size, size_with_unit, time, whole};
pub use strict::{FieldNames, Strict, strict};
pub use url::Url;

/// The deepest nesting of tables, maps and arrays in TOML and CBOR input.
pub const NESTING_MAX: usize = 64;

/// A value that cannot be read. The message is one line, and never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

impl ParseError {
    fn new(kind: &str, text: &str, cause: &str) -> Self {
        let shown = &text[..text.floor_char_boundary(80)];
        let more = if shown.len() < text.len() { "..." } else { "" };
        Self(format!("invalid {kind} {shown:?}{more}: {cause}"))
    }
}

/// Removes blanks, line ends and the invisible characters that editors and web pages add.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}'))
}

/// Decodes a text file: UTF-8 with or without a byte order mark, or UTF-16 with one.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, ParseError> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if !is_malformed {
        return Ok(text);
    }

    let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let line = valid.split('\n').count();
    Err(ParseError(format!("line {line} is not valid {}; save the file as UTF-8", encoding.name())))
}

/// Trims a bearer token, and checks that an HTTP header can carry it.
pub fn token(text: &str) -> Result<&str, ParseError> {
    let token = trim(text);
    let cause = match token.chars().find(|c| c.is_control() && *c != '\t') {
        None if token.is_empty() => "the token is empty",
        None => return Ok(token),
        Some('\n' | '\r') => "the token has more than one line, which an HTTP header cannot carry",
        Some('\0') => "the token contains a NUL character; if it is UTF-16, save it as UTF-8",
        Some(_) => "the token contains a control character, which an HTTP header cannot carry",
    };
    Err(ParseError(cause.to_owned()))
}

/// Parses the base URL of an HTTP service. A missing scheme means `https`, so that no credential
/// crosses a network in plain text, or `http` on loopback. A missing host means 127.0.0.1. The path
/// of the result ends in one `/`.
pub fn url(text: &str) -> Result<Url, ParseError> {
    let text = trim(text);
    let bad = |cause: &str| {
        // A password precedes `@`, and a query may hold a token.
        let shown = text.rsplit('@').next().and_then(|rest| rest.split(['?', '#']).next());
        let cause = format!("{cause}; write a URL such as http://127.0.0.1:7400");
        ParseError::new("URL", shown.unwrap_or_default(), &cause)
    };
    if text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(bad("the URL contains a blank or a control character"));
    }
    let (head, tail) = text.split_at(text.find([':', '/']).unwrap_or(text.len()));
    let is_http = head.eq_ignore_ascii_case("http") || head.eq_ignore_ascii_case("https");
    let has_port = tail.strip_prefix(':').is_some_and(|port| port.starts_with(char::is_numeric));
    let complete = match (head, tail) {
        _ if is_http && tail.starts_with("//") => return Err(bad("the scheme lacks its colon")),
        _ if tail.starts_with("://") || (is_http && !has_port) => text.to_owned(),
        ("", _) if has_port => format!("http://127.0.0.1{tail}"),
        ("", _) if tail.starts_with("//") => with_scheme(&tail[2..]),
        ("", _) if !tail.starts_with(':') => return Err(bad("the host is missing")),
        _ => with_scheme(text),
    };
    let authority = complete.split("://").nth(1).and_then(|rest| rest.split('/').next());
    let address = authority.and_then(|it| it.rsplit('@').next()).unwrap_or_default();
    if address.matches(':').count() > 1 && !address.starts_with('[') && !address.contains(',') {
        return Err(bad("an IPv6 address needs brackets, as in [::1]:7400"));
    }
    // The URL standard reads `7400` as the address 0.0.28.232.
    if address.parse::<u32>().is_ok() {
        return Err(bad("a port needs a host"));
    }
    let mut url = Url::parse(&complete).map_err(|error| bad(&error.to_string()))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(bad("the scheme must be http or https"));
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(bad("a base URL cannot have a query or a fragment"));
    }
    let path = format!("{}/", url.path().trim_end_matches('/'));
    url.set_path(&path);
    Ok(url)
}

fn with_scheme(address: &str) -> String {
    let plain = format!("http://{address}");
    if Url::parse(&plain).is_ok_and(|url| is_loopback(&url)) {
        plain
    } else {
        format!("https://{address}")
    }
}

/// Whether a URL's host is `localhost` or a loopback address.
pub fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(url::Host::Domain(name)) => name == "localhost",
        Some(url::Host::Ipv4(address)) => address.is_loopback(),
        Some(url::Host::Ipv6(address)) => address.to_canonical().is_loopback(),
        None => false,
    }
}

/// Like [`url()`], but returns text without the trailing slash, to which a path can be appended.
pub fn base_url(text: &str) -> Result<String, ParseError> {
    Ok(url(text)?.as_str().trim_end_matches('/').to_owned())
}
