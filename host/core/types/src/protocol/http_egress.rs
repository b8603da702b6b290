//! Requests that agents send beyond the cluster.

use bytes::Bytes;

/// Most bytes of a body, either way.
pub const WEB_BYTES_MAX: usize = 8 << 20;

/// A request to a host of the web.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebRequest {
    /// `GET`, `POST` and so on.
    pub method: String,
    /// `http://…` or `https://…`
    pub url: String,
    /// By name and value.
    pub headers: Vec<(String, String)>,
    /// At most [`WEB_BYTES_MAX`].
    pub body: Bytes,
    /// Within this span, milliseconds, there is a response or a refusal.
    pub within_ms: u64,
}

/// What came back, whatever its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebResponse {
    /// Its status.
    pub status: u16,
    /// By name and value; what is no text is left out.
    pub headers: Vec<(String, String)>,
    /// At most [`WEB_BYTES_MAX`].
    pub body: Bytes,
}
