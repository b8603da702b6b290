//! Connecting to a node and upgrading the connection to the native stream protocol.

use std::time::Duration;

use bytes::BytesMut;
use quorate_types::problem::Problem;
use quorate_types::stream_protocol::{PATH, PROTOCOL};
use reqwest::Url;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::client::Client;
use crate::error::ClientError;

/// Maximum size of the upgrade response, including an error body, bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Connecting takes milliseconds on a LAN.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// An upgraded connection, with any bytes that arrived after the response headers.
pub(super) struct Socket {
    pub(super) stream: TcpStream,
    pub(super) early: BytesMut,
    /// The node's index in the client's list.
    pub(super) node: usize,
}

enum DialOutcome {
    Connected(TcpStream, BytesMut),
    Retryable(ClientError),
    Rejected(ClientError),
}

impl Client {
    /// Connects to the preferred node, or to any other that is reachable within the timeout.
    pub(super) async fn dial_any(
        &self,
        timeout: Duration,
    ) -> Result<(Socket, String), ClientError> {
        let started = tokio::time::Instant::now();
        let nodes = self.0.nodes.len();
        let mut rejection = None;
        for tried in 1.. {
            let node = self.preferred() % nodes;
            let url = &self.0.nodes[node];
            let error = match self.dial(url).await {
                DialOutcome::Connected(stream, early) => {
                    return Ok((Socket { stream, early, node }, url.to_string()));
                }
                // Another node may still accept, e.g. during a token rotation.
                DialOutcome::Rejected(error) => {
                    rejection = Some(error);
                    None
                }
                DialOutcome::Retryable(error) => Some(error),
            };
            self.prefer(node + 1);
            let round = tried % nodes == 0;
            let pause = if round { ROUND_PAUSE } else { Duration::ZERO };
            let timed_out = started.elapsed() + pause >= timeout;
            // A rejection is more informative than an unreachable node.
            let failure = rejection
                .take_if(|_rejection| round || timed_out)
                .or(error.filter(|_error| timed_out));
            if let Some(failure) = failure {
                return Err(failure);
            }
            tokio::time::sleep(pause).await;
        }
        unreachable!("the loop ends only by returning")
    }

    async fn dial(&self, url: &Url) -> DialOutcome {
        let malformed =
            |what: &str| ClientError::Garbled { url: url.to_string(), what: what.to_owned() };
        let timed_out = || ClientError::Timeout { url: url.to_string(), after: DIAL_TIMEOUT };
        let upgraded = tokio::time::timeout(DIAL_TIMEOUT, self.upgrade(url)).await;
        let (stream, mut read) = match upgraded {
            Ok(Ok(upgraded)) => upgraded,
            Ok(Err(error)) => {
                let url = url.to_string();
                return DialOutcome::Retryable(ClientError::Broken { url, source: error });
            }
            Err(_elapsed) => return DialOutcome::Retryable(timed_out()),
        };
        let Some(end) = head_end(&read) else {
            return DialOutcome::Retryable(malformed("incomplete HTTP headers"));
        };
        let head = read.split_to(end);
        let status = std::str::from_utf8(&head).ok().and_then(|text| text.split(' ').nth(1));
        match status {
            Some("101") => DialOutcome::Connected(stream, read),
            Some("503" | "429") => {
                DialOutcome::Retryable(parse_problem(&read).unwrap_or_else(|| malformed("503")))
            }
            Some(_status) => DialOutcome::Rejected(
                parse_problem(&read)
                    .unwrap_or_else(|| malformed("the native stream is not supported")),
            ),
            None => DialOutcome::Rejected(malformed("no status line")),
        }
    }

    /// Sends the upgrade request and reads the response, with any bytes that follow it.
    async fn upgrade(&self, url: &Url) -> std::io::Result<(TcpStream, BytesMut)> {
        let host = url.host_str().unwrap_or_default();
        let port = url.port_or_known_default().unwrap_or(80);
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let mut stream = TcpStream::connect((bare, port)).await?;
        stream.set_nodelay(true)?;
        let token = self.0.token.as_deref();
        let token = token.map_or(String::new(), |it| format!("Authorization: Bearer {it}\r\n"));
        let head = format!(
            "GET {PATH} HTTP/1.1\r\nHost: {host}:{port}\r\nConnection: upgrade\r\n\
             Upgrade: {PROTOCOL}\r\n{token}\r\n"
        );
        stream.write_all(head.as_bytes()).await?;
        let mut read = BytesMut::with_capacity(4096);
        while !is_complete(&read) && read.len() < HEAD_BYTES_MAX {
            if stream.read_buf(&mut read).await? == 0 {
                break;
            }
        }
        Ok((stream, read))
    }
}

fn head_end(read: &[u8]) -> Option<usize> {
    read.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 4)
}

/// Whether the headers and the announced body have both arrived.
fn is_complete(read: &[u8]) -> bool {
    let Some(end) = head_end(read) else { return false };
    let Ok(head) = std::str::from_utf8(&read[..end]) else { return true };
    let length = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    });
    read.len() >= end + length.unwrap_or(0)
}

fn parse_problem(body: &[u8]) -> Option<ClientError> {
    serde_json::from_slice::<Problem>(body).ok().map(ClientError::from)
}

#[cfg(test)]
mod tests {
    use super::is_complete;

    #[test]
    fn response_is_complete_only_with_its_body() {
        let text = b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 2\r\n\r\n{}";
        for end in 0..text.len() {
            assert!(!is_complete(&text[..end]), "cut at {end}");
        }
        assert!(is_complete(text));
        assert!(is_complete(b"HTTP/1.1 101 Switching Protocols\r\n\r\n"));
    }
}
