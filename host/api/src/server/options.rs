//! Configuration of the HTTP server: the token, allowed hosts and limits.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_types::Digest;

/// The bearer token, stored as its SHA-256.
#[derive(Clone)]
pub struct Secret(Digest);

impl Secret {
    /// Hashes `token`.
    pub fn new(token: &str) -> Self {
        Self(Digest::of(token.as_bytes()))
    }

    /// Compares whole digests, so that timing reveals neither the length nor a common prefix.
    pub(crate) fn is(&self, token: &[u8]) -> bool {
        let given = Digest::of(token);
        let differing = self.0.0.iter().zip(given.0).fold(0, |all, (a, b)| all | (a ^ b));
        std::hint::black_box(differing) == 0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Eight times the observed peak. Unfinished request headers could then take 512 MiB.
const CONNECTIONS_MAX: usize = 8192;

/// Options of [`serve`](crate::serve). There is no way to serve without a token.
#[derive(Clone, Debug)]
pub struct ApiOptions {
    /// The bearer token that clients must send.
    pub token: Secret,
    /// Host names, without ports, that requests may use.
    pub allowed_hosts: Vec<String>,
    /// Built-in policies, by name.
    pub builtins: BTreeMap<String, Bytes>,
    /// Maximum size of a JSON body. Fits a full command (2 MiB) with all inputs in base64.
    pub json_bytes_max: u64,
    /// Maximum size of a policy component. Rust and C produce tens of kB; JavaScript and Python
    /// components, which embed an engine, tens of MB.
    pub component_bytes_max: u64,
    /// Total blob and component bytes in flight; further requests wait. Fits four maximal blobs.
    pub blob_bytes_in_flight_max: u64,
    /// Maximum open connections. More wait in the listen backlog; idle ones close after 30 s. A
    /// long poll holds one, so this also bounds external workers. Each costs a file and some kB.
    pub connections_max: usize,
    /// Maximum open event streams and watches; more are rejected.
    pub streams_max: usize,
    /// Maximum open native streams; more are rejected. Each holds up to 64 MiB plus its outbox.
    pub sessions_max: usize,
}

impl ApiOptions {
    /// Default options for a loopback server with this token.
    pub fn new(token: &str) -> Self {
        Self {
            token: Secret::new(token),
            allowed_hosts: ["127.0.0.1", "localhost", "[::1]"].map(str::to_owned).into(),
            builtins: BTreeMap::new(),
            json_bytes_max: 4 << 20,
            component_bytes_max: 32 << 20,
            blob_bytes_in_flight_max: 256 << 20,
            connections_max: CONNECTIONS_MAX,
            streams_max: 256,
            sessions_max: 1024,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Secret;

    #[test]
    fn only_exact_token_matches() {
        let secret = Secret::new("correct horse");
        assert!(secret.is(b"correct horse"));
        for other in ["", "correct", "correct horse ", "correct hors"] {
            assert!(!secret.is(other.as_bytes()), "{other:?}");
        }
        assert_eq!(format!("{secret:?}"), "Secret", "a token never reaches a log");
    }
}
