//! HTTP requests that agents send to hosts outside the cluster.

use bytes::Bytes;

/// Maximum request or response body, bytes.
pub const EGRESS_BYTES_MAX: usize = 8 << 20;

/// An outbound HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EgressRequest {
    /// `GET`, `POST` and so on.
    pub method: String,
    /// `http://…` or `https://…`
    pub url: String,
    /// Header names and values.
    pub headers: Vec<(String, String)>,
    /// At most [`EGRESS_BYTES_MAX`].
    pub body: Bytes,
    /// The timeout, milliseconds.
    pub timeout_ms: u64,
}

/// The response to an outbound request, with any status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EgressResponse {
    /// The HTTP status.
    pub status: u16,
    /// Header names and values. Values that are not text are omitted.
    pub headers: Vec<(String, String)>,
    /// At most [`EGRESS_BYTES_MAX`].
    pub body: Bytes,
}
