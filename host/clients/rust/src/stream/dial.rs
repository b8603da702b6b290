//! Connecting to a node and upgrading the connection to the native stream protocol, or finding
//! that a proxy allows only plain HTTP.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::stream_protocol::{HEARTBEAT, PATH, PROTOCOL};
use reqwest::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, UPGRADE};
use reqwest::{RequestBuilder, Response, StatusCode, Upgraded};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::connector::{REFUSED_PAUSE, Sender};
use crate::http::response::{Answer, OpenResponse};
use crate::http::retry::HttpRequest;

/// Connecting takes milliseconds on a LAN.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// A way to reach a node.
pub(super) struct Socket {
    /// The connection, or `None` if frames must travel over plain HTTP.
    pub(super) upgraded: Option<Upgraded>,
    /// The node's index in the client's list.
    pub(super) node: usize,
}

pub(super) enum DialOutcome {
    Connected(Option<Upgraded>),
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
                DialOutcome::Connected(upgraded) => {
                    return Ok((Socket { upgraded, node }, url.to_string()));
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
            let is_refused = error.as_ref().is_some_and(ClientError::awaits_credentials);
            let round_pause = if is_refused { REFUSED_PAUSE } else { ROUND_PAUSE };
            let pause = if round { round_pause } else { Duration::ZERO };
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
        let sender = self.0.connector.newest_sender();
        let upgrade = self.try_dial(node, &sender, self.upgrade(node, &sender)).await;
        // A node calls the request invalid if a proxy dropped the upgrade. Other proxies refuse it.
        let is_proxied = matches!(
            &upgrade,
            DialOutcome::Rejected(error) | DialOutcome::Retryable(error)
                if error.kind() == Some(ProblemKind::Invalid)
                    || matches!(error, ClientError::Garbled { .. })
        );
        if is_proxied { self.probe_fallback(node).await } else { upgrade }
    }

    async fn try_dial(
        &self,
        node: usize,
        sender: &Sender,
        dialling: impl Future<Output = reqwest::Result<DialOutcome>>,
    ) -> DialOutcome {
        let url = || self.0.nodes[node].to_string();
        let outcome = match tokio::time::timeout(DIAL_TIMEOUT, dialling).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => match crate::http::tls::failure(&error) {
                Some(failure) => DialOutcome::Rejected(failure),
                None => DialOutcome::Retryable(ClientError::Broken {
                    url: url(),
                    source: io_cause(error),
                }),
            },
            Err(_elapsed) => {
                DialOutcome::Retryable(ClientError::Timeout { url: url(), after: DIAL_TIMEOUT })
            }
        };

        match outcome {
            DialOutcome::Connected(_) => {
                self.0.connector.on_accepted();
                outcome
            }
            DialOutcome::Retryable(_) => outcome,
            DialOutcome::Rejected(mut error) => {
                self.0.connector.on_error(sender, &mut error);
                if error.awaits_credentials() {
                    DialOutcome::Retryable(error)
                } else {
                    DialOutcome::Rejected(error)
                }
            }
        }
    }

    async fn upgrade(&self, node: usize, sender: &Sender) -> reqwest::Result<DialOutcome> {
        let request = self.stream_request(node, sender, HttpRequest::get);
        let response =
            request.header(CONNECTION, "upgrade").header(UPGRADE, PROTOCOL).send().await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(DialOutcome::Connected(Some(response.upgrade().await?)));
        }
        Ok(refusal(&read(response).await))
    }

    /// Checks that a node takes frames over plain HTTP. It answers an empty body with a heartbeat.
    pub(super) async fn probe_fallback(&self, node: usize) -> DialOutcome {
        let sender = self.0.connector.sender();
        let probe = async {
            let answer =
                read(self.fallback_request(node, &sender, Bytes::new()).send().await?).await;
            let is_served = answer.status == StatusCode::OK && answer.body == HEARTBEAT;
            Ok(if is_served { DialOutcome::Connected(None) } else { refusal(&answer) })
        };
        self.try_dial(node, &sender, probe).await
    }

    pub(super) fn fallback_request(
        &self,
        node: usize,
        sender: &Sender,
        frame: Bytes,
    ) -> RequestBuilder {
        // Some proxies refuse a POST without a length, which an empty body would not get.
        let request = self.stream_request(node, sender, HttpRequest::post);
        let request = request.header(CONTENT_TYPE, "application/octet-stream");
        request.header(CONTENT_LENGTH, frame.len()).body(frame)
    }

    fn stream_request(
        &self,
        node: usize,
        sender: &Sender,
        new: fn(&[&str]) -> HttpRequest,
    ) -> RequestBuilder {
        let path: Vec<&str> = PATH.split('/').skip(1).collect();
        let request = new(&path).streaming();
        let url = self.url(node, &request);
        request.build(sender, &url, DIAL_TIMEOUT, self.new_trace_id())
    }
}

pub(crate) async fn read(response: Response) -> Answer {
    let url = response.url().clone();
    OpenResponse { response, url }.read_error().await
}

fn refusal(answer: &Answer) -> DialOutcome {
    let Ok(problem) = serde_json::from_slice::<Problem>(&answer.body) else {
        // A proxy's error page may be gone at the next attempt.
        return DialOutcome::Retryable(answer.garbled("instead of the native stream"));
    };
    if matches!(answer.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        return DialOutcome::Retryable(problem.into());
    }
    DialOutcome::Rejected(problem.into())
}

/// The I/O error behind a failed request, so that callers can match on its kind.
pub(crate) fn io_cause(error: reqwest::Error) -> io::Error {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    let found = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).last();
    let found = found.map(|cause| io::Error::new(cause.kind(), cause.to_string()));
    found.unwrap_or_else(|| io::Error::other(error))
}
