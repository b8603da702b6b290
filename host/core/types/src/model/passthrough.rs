//! HTTP pass-through: a call whose method, path, headers and status travel beside its body.
//!
//! Header values are text in which each character stands for one byte, as in the Fetch standard.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::{RequestError, check_size};
use crate::id::Digest;

/// The largest head of a request or a response, bytes.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// The bytes of a response that may be on their way to the caller. An agent that is further ahead
/// waits. The caller's node reports after each quarter.
pub const WINDOW_BYTES: u64 = 256 << 10;

/// With this header, an agent says that its server has not started the request, so that any method
/// may go to another agent. The value is the pause that the server asks for, in milliseconds.
pub const HEADER_REFUSED: &str = "quorate-refused";

/// The headers that describe one connection (RFC 9110, 7.6.1), and so are never passed on.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Header names in lower case, with their values. A name may repeat.
pub type Headers = Vec<(String, String)>;

/// The head of a request, as an agent gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RequestHead {
    /// The method, such as `POST`.
    pub method: String,
    /// The path after the capability, still percent-encoded. It is empty or starts with a slash.
    pub path: String,
    /// The query, without the question mark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// The headers, without the caller's token and cookies.
    pub headers: Headers,
    /// The length of a body that the agent must read from `GET /v1/calls/{id}/body`. The call's
    /// input is then empty. Only an agent that registers with `streamed_bodies` gets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streamed_bytes: Option<u64>,
}

impl RequestHead {
    /// Creates a head from its fields.
    pub const fn new(
        method: String,
        path: String,
        query: Option<String>,
        headers: Headers,
    ) -> Self {
        Self { method, path, query, headers, streamed_bytes: None }
    }

    /// The size of the texts, bytes.
    pub fn size(&self) -> usize {
        let query = self.query.as_ref().map_or(0, String::len);
        self.method.len() + self.path.len() + query + size_of_headers(&self.headers)
    }
}

/// The parts of a call that make it an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passthrough {
    /// The head.
    pub head: RequestHead,
    /// The digest and the length of a body that is too large for a frame. The call's own body then
    /// is only for the policy, and may be only the start.
    pub blob: Option<(Digest, u64)>,
}

impl Passthrough {
    /// The length of a body that is too large for a frame: a blob, or a streamed one.
    pub fn large_body_bytes(&self) -> Option<u64> {
        self.blob.map(|(_digest, size)| size).or(self.head.streamed_bytes)
    }
}

/// The head of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ResponseHead {
    /// The status.
    #[schemars(range(min = 200, max = 599))]
    pub status: u16,
    /// The headers.
    #[serde(default)]
    pub headers: Headers,
}

impl ResponseHead {
    /// Creates a head from its fields.
    pub const fn new(status: u16, headers: Headers) -> Self {
        Self { status, headers }
    }

    /// Validates the status, the size and the headers. Fails with `Invalid` or `TooLarge`.
    pub fn check(&self) -> Result<(), RequestError> {
        if !(200..=599).contains(&self.status) {
            let reason = format!("the status is {}; it must be from 200 to 599", self.status);
            return Err(RequestError::Invalid(reason));
        }
        check_size("the head of the response", size_of_headers(&self.headers), HEAD_BYTES_MAX)?;

        let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
        let is_field = |c: char| matches!(c, '\t' | ' '..='~' | '\u{80}'..='\u{ff}');
        let is_valid = |(name, value): &&(String, String)| {
            !name.is_empty() && name.chars().all(is_token) && value.chars().all(is_field)
        };
        match self.headers.iter().find(|header| !is_valid(header)) {
            Some((name, _value)) => Err(RequestError::Invalid(format!(
                "the header {name:?} has a character that HTTP does not allow"
            ))),
            None => Ok(()),
        }
    }

    /// The first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _value)| known.eq_ignore_ascii_case(name));
        found.map(|(_name, value)| value.trim())
    }

    /// Whether the server has not started the request. See [`HEADER_REFUSED`].
    pub fn is_refusal(&self) -> bool {
        self.status >= 400 && self.header(HEADER_REFUSED).is_some()
    }

    /// The pause that the response asks for. Only a proxy has the clock to read a date.
    pub fn retry_after_ms(&self) -> Option<u32> {
        let read = |name: &str, unit_ms: f64| {
            let seconds = self.header(name)?.parse::<f64>().ok()? * unit_ms / 1_000.0;
            let ms = std::time::Duration::try_from_secs_f64(seconds).ok()?.as_millis();
            (ms > 0).then(|| u32::try_from(ms).unwrap_or(u32::MAX))
        };
        read(HEADER_REFUSED, 1.0)
            .or_else(|| read("retry-after-ms", 1.0))
            .or_else(|| read("retry-after", 1_000.0))
    }

    /// Whether the server blames itself, so that the response counts as a failure of the agent.
    pub const fn is_server_error(&self) -> bool {
        self.status >= 500
    }
}

fn size_of_headers(headers: &Headers) -> usize {
    // A separator and a line break follow each name and value.
    headers.iter().map(|(name, value)| name.len() + value.len() + 4).sum()
}

/// Converts a header value to text.
pub fn header_text(value: &[u8]) -> String {
    value.iter().copied().map(char::from).collect()
}

/// Reverses [`header_text`]. Returns `None` if a character does not stand for a byte.
pub fn header_bytes(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|character| u8::try_from(character).ok()).collect()
}

/// Removes the hop-by-hop headers, including those that `Connection` names.
pub fn drop_hop_by_hop(headers: &mut Headers) {
    headers.iter_mut().for_each(|(name, _value)| name.make_ascii_lowercase());
    let lists = headers.iter().filter(|(name, _value)| name == "connection");
    let named: Vec<String> = lists
        .flat_map(|(_name, value)| value.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect();
    headers.retain(|(name, _value)| !HOP_BY_HOP.contains(&name.as_str()) && !named.contains(name));
}

/// Checks that no server can read a path as leaving the base that it is appended to. Servers differ
/// in how often they decode, and in what they take for a separator. Fails with `Invalid`.
pub fn check_path(path: &str) -> Result<(), RequestError> {
    let mut decoded = Vec::with_capacity(path.len());
    for byte in path.bytes() {
        decoded.push(byte);
        // Decoding at the end of the output also resolves escapes that were escaped again.
        while let [.., b'%', high, low] = decoded[..]
            && let Some(byte) = hex_byte(high, low)
        {
            decoded.truncate(decoded.len() - 3);
            decoded.push(byte);
        }
        // URL parsers drop tabs and line breaks, even from the middle of an escape.
        decoded.pop_if(|byte| b"\t\n\r".contains(byte));
    }

    let is_parent = |segment: &[u8]| {
        let name = segment.split(|byte| b";?#\0".contains(byte)).next().unwrap_or_default();
        // URL parsers trim spaces and control characters.
        name.iter().filter(|byte| **byte > b' ').eq(b"..")
    };
    let is_rooted = path.is_empty() || path.starts_with('/');
    if is_rooted && !decoded.split(|byte| b"/\\".contains(byte)).any(is_parent) {
        return Ok(());
    }
    Err(RequestError::Invalid(
        "the path has a `..` segment, or does not start with a slash".to_owned(),
    ))
}

fn hex_byte(high: u8, low: u8) -> Option<u8> {
    let digit = |byte| char::from(byte).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_cannot_leave_its_base() {
        for path in ["", "/", "/v1/chat", "/a..b/..c/...", "/a%2Fb", "/./a", "/100%", "/a%0Ab"] {
            assert_eq!(check_path(path), Ok(()), "{path}");
        }
        for path in [
            "/..",
            "/a/../b",
            "/%2e%2E/",
            "/.%2e",
            "/a%2f..%2fb",
            "/a\\..\\b",
            "/%252e%252e/",
            "/%25%32%65./",
            "/..;x/",
            "/.%09./",
            "/..%01",
            "/%\t2e%2\r\ne/",
            "/%25%092e./",
            "/..%\n2fb",
            "@other.example/",
        ] {
            assert!(check_path(path).is_err(), "{path}");
        }
    }

    #[test]
    fn connection_names_further_hop_by_hop_headers() {
        let headers = [("Connection", "close, X-Hop"), ("x-hop", "1"), ("TE", "x"), ("X-End", "2")];
        let mut headers: Headers = headers.map(|(name, value)| (name.into(), value.into())).into();
        drop_hop_by_hop(&mut headers);
        assert_eq!(headers, [("x-end".to_owned(), "2".to_owned())]);
    }

    #[test]
    fn retry_after_is_read_in_seconds_or_milliseconds() {
        let of = |name: &str, value: &str| {
            ResponseHead::new(429, vec![(name.into(), value.into())]).retry_after_ms()
        };
        assert_eq!(of("Retry-After", " 2"), Some(2_000));
        assert_eq!(of("retry-after", "0.5"), Some(500));
        assert_eq!(of("retry-after-ms", "250"), Some(250));
        assert_eq!(of("retry-after", "99999999999"), Some(u32::MAX));
        for value in ["", "0", "-1", "NaN", "inf", "soon"] {
            assert_eq!(of("retry-after", value), None, "{value}");
        }
    }

    #[test]
    fn head_cannot_smuggle_a_header() {
        let head = |value: &str| ResponseHead::new(200, vec![("a".into(), value.into())]);
        assert_eq!(head(&header_text("é".as_bytes())).check(), Ok(()));
        assert!(head("1\r\nset-cookie: a=b").check().is_err());
        assert!(head("€").check().is_err());
        assert!(ResponseHead::new(101, Vec::new()).check().is_err());
    }
}
