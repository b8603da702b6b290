//! Connecting to a node and upgrading the connection to the native stream protocol.

use std::error::Error;
use std::io;
use std::time::Duration;

use quorate_types::stream_protocol::{PATH, PROTOCOL};
use reqwest::header::{CONNECTION, UPGRADE};
use reqwest::{StatusCode, Upgraded};

use crate::client::Client;
use crate::error::ClientError;
use crate::retry::{HttpRequest, read_problem};

/// Connecting takes milliseconds on a LAN.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// An upgraded connection.
pub(super) struct Socket {
    pub(super) stream: Upgraded,
    /// The node's index in the client's list.
    pub(super) node: usize,
}

enum DialOutcome {
    Connected(Upgraded),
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
            let error = match self.dial(node).await {
                DialOutcome::Connected(stream) => {
                    return Ok((Socket { stream, node }, url.to_string()));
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

    async fn dial(&self, node: usize) -> DialOutcome {
        let url = || self.0.nodes[node].to_string();
        match tokio::time::timeout(DIAL_TIMEOUT, self.upgrade(node)).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => match crate::tls::failure(&error) {
                Some(failure) => DialOutcome::Rejected(failure),
                None => DialOutcome::Retryable(ClientError::Broken {
                    url: url(),
                    source: io_cause(error),
                }),
            },
            Err(_elapsed) => {
                DialOutcome::Retryable(ClientError::Timeout { url: url(), after: DIAL_TIMEOUT })
            }
        }
    }

    async fn upgrade(&self, node: usize) -> reqwest::Result<DialOutcome> {
        let path: Vec<&str> = PATH.split('/').skip(1).collect();
        let request = HttpRequest::get(&path).streaming();
        let url = self.url(node, &request);
        let request = self.build_request(&request, &url, DIAL_TIMEOUT, self.new_trace_id());
        let response =
            request.header(CONNECTION, "upgrade").header(UPGRADE, PROTOCOL).send().await?;
        let status = response.status();
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(DialOutcome::Connected(response.upgrade().await?));
        }
        let unsupported = || ClientError::Garbled {
            url: self.0.nodes[node].to_string(),
            what: format!("HTTP status {status} instead of an upgrade to the native stream"),
        };
        let error = read_problem(response).await.map_or_else(unsupported, ClientError::from);
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            return Ok(DialOutcome::Retryable(error));
        }
        Ok(DialOutcome::Rejected(error))
    }
}

/// The I/O error behind a failed request, so that callers can match on its kind.
fn io_cause(error: reqwest::Error) -> io::Error {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    let found = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).last();
    let found = found.map(|cause| io::Error::new(cause.kind(), cause.to_string()));
    found.unwrap_or_else(|| io::Error::other(error))
}
