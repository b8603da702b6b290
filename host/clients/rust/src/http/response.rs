//! Reads responses, and tells a node's answer from the page of a proxy in front of it.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_types::http::HEADER_TRACE;
use quorate_types::text::printable;
use quorate_types::tolerant::read_response;
use reqwest::header::{CONTENT_TYPE, HeaderMap};
use reqwest::{Response, StatusCode, Url};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use crate::error::ClientError;

/// The part of an unexpected body that an error shows, bytes: enough for a page's title.
const EXCERPT_BYTES: usize = 200;
/// The part of an error's body that is read, bytes. No problem document comes near it.
const ERROR_BYTES_MAX: usize = 1 << 20;
/// The time for which an error's body is read. Nodes send it together with the headers.
const ERROR_BODY_TIMEOUT: Duration = Duration::from_millis(500);

/// A response whose body is still unread, and the URL that it came from.
pub(crate) struct OpenResponse {
    pub(crate) response: Response,
    pub(crate) url: Url,
}

/// The time that a body may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyTimeouts {
    /// For the whole body.
    pub(crate) total: Duration,
    /// Between two chunks. A stalled node then leaves time to try another.
    pub(crate) idle: Duration,
}

/// A response with its body.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) url: Url,
}

impl OpenResponse {
    /// Reads the whole body.
    pub(crate) async fn read(mut self, timeouts: BodyTimeouts) -> Result<Answer, ClientError> {
        let (started, mut chunks) = (Instant::now(), Vec::new());
        loop {
            let after = timeouts.total.saturating_sub(started.elapsed()).min(timeouts.idle);
            match timeout(after, self.response.chunk()).await {
                Ok(Ok(Some(chunk))) => chunks.push(chunk),
                Ok(Ok(None)) => break,
                Ok(Err(source)) => {
                    return Err(ClientError::Unreachable { url: self.url.to_string(), source });
                }
                Err(_elapsed) => {
                    return Err(ClientError::Timeout { url: self.url.to_string(), after });
                }
            }
        }
        let body = if chunks.len() == 1 { chunks.swap_remove(0) } else { chunks.concat().into() };
        Ok(self.with_body(body))
    }

    /// Reads as much of an error's body as arrives promptly.
    pub(crate) async fn read_error(mut self) -> Answer {
        let mut body = BytesMut::new();
        let read = async {
            while body.len() < ERROR_BYTES_MAX {
                let Ok(Some(chunk)) = self.response.chunk().await else { break };
                body.extend_from_slice(&chunk);
            }
        };
        timeout(ERROR_BODY_TIMEOUT, read).await.ok();
        self.with_body(body.freeze())
    }

    /// Returns the unread response if a node sent it.
    pub(crate) async fn require_node(self) -> Result<Self, ClientError> {
        if is_from_node(self.response.headers()) {
            return Ok(self);
        }
        Err(self.read_error().await.foreign())
    }

    fn with_body(mut self, body: Bytes) -> Answer {
        let headers = std::mem::take(self.response.headers_mut());
        Answer { status: self.response.status(), headers, body, url: self.url }
    }
}

impl Answer {
    /// The body as JSON.
    pub(crate) fn json<T: DeserializeOwned>(self) -> Result<T, ClientError> {
        read_response(|| serde_json::from_slice(&self.body))
            .map_err(|error| self.garbled(&format!("with the wrong body ({error})")))
    }

    /// Checks that a node confirmed a request whose response has no content of interest.
    pub(crate) fn confirmation(self) -> Result<(), ClientError> {
        if self.status == StatusCode::NO_CONTENT { Ok(()) } else { self.require_node().map(drop) }
    }

    /// Returns the answer if a node sent it.
    pub(crate) fn require_node(self) -> Result<Self, ClientError> {
        if is_from_node(&self.headers) { Ok(self) } else { Err(self.foreign()) }
    }

    /// Whether a node sent this body and all of it arrived, as with a JSON-RPC error.
    pub(crate) fn is_json_from_node(&self) -> bool {
        is_from_node(&self.headers)
            && serde_json::from_slice::<serde::de::IgnoredAny>(&self.body).is_ok()
    }

    fn foreign(&self) -> ClientError {
        self.garbled(&format!("without a {HEADER_TRACE} header"))
    }

    /// An error with the status, the `defect` and the start of the body.
    pub(crate) fn garbled(&self, defect: &str) -> ClientError {
        let mut what = format!("HTTP status {} {defect}", self.status);
        let start = String::from_utf8_lossy(&self.body[..self.body.len().min(EXCERPT_BYTES)]);
        let start = printable(&start.split_whitespace().collect::<Vec<_>>().join(" "));
        if !start.is_empty() {
            what = format!("{what}: {start}");
        }
        ClientError::Garbled { url: self.url.to_string(), what }
    }
}

/// Nodes put the trace id on every response. In case a gateway removes that header, two media types
/// that no proxy uses for its own pages count too.
fn is_from_node(headers: &HeaderMap) -> bool {
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    headers.contains_key(HEADER_TRACE)
        || matches!(media_type, Some("text/event-stream" | "application/octet-stream"))
}

#[cfg(test)]
mod tests {
    use quorate_types::{TaskId, Token};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::http::retry::{HttpRequest, RetryMode};
    use crate::{CallRequest, Client, ClientOptions};

    /// Starts a server that sends `response` to every request, and then closes or stalls.
    async fn server(response: String, stalls: bool) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = listener.local_addr().expect("bound").to_string();
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _peer)) = listener.accept().await {
                stream.read_buf(&mut Vec::with_capacity(4096)).await.expect("a request");
                stream.write_all(response.as_bytes()).await.expect("written");
                if !stalls {
                    stream.shutdown().await.ok();
                }
                open.push(stream);
            }
        });
        url
    }

    fn page(status: &str, body: &str) -> String {
        let head = "connection: close\r\nlocation: /elsewhere";
        format!("HTTP/1.1 {status}\r\n{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    fn client(urls: &[&String], timeout: Duration) -> Client {
        let urls = urls.iter().map(ToString::to_string).collect();
        Client::new(ClientOptions { urls, token: None, timeout }).expect("valid")
    }

    const LONG: Duration = Duration::from_secs(600);
    const CUT: &str = "HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n{";

    #[tokio::test]
    async fn foreign_answer_is_retried_on_the_next_node() {
        let node = server(page("200 OK", r#"{"term_ms":7}"#), false).await;
        let statuses = ["200 OK", "302 Found", "404 Not Found", "409 Conflict", "413 Too Large"];
        let bodies = ["<html>", "{}", r#"{"type":"about:blank","status":404}"#, ""];
        let pages = statuses.iter().flat_map(|status| bodies.map(|body| page(status, body)));
        for response in pages.chain([CUT.to_owned()]) {
            let proxy = server(response.clone(), false).await;
            let renewed = client(&[&proxy, &node], LONG).renew(TaskId::new(0, 1), Token(1)).await;
            assert_eq!(renewed.expect(&response), Duration::from_millis(7));
        }
    }

    #[tokio::test]
    async fn page_is_no_confirmation_and_the_error_shows_it() {
        for status in ["200 OK", "404 Not Found"] {
            let proxy = server(page(status, "<html>\r\n  <b>Sign in\x1b</b>"), false).await;
            let client = client(&[&proxy], LONG);
            let request = HttpRequest::post(&["v1", "tasks"]).retry(RetryMode::IfNotAccepted);
            let confirmed = client.send_discarding(request.clone()).await;
            for error in [confirmed.err(), client.send_for_headers(request).await.err()] {
                let Some(ClientError::Garbled { what, .. }) = error else { panic!("{error:?}") };
                assert!(what.starts_with(&format!("HTTP status {status} without")), "{what}");
                assert!(what.ends_with(": <html> <b>Sign in\u{fffd}</b>"), "{what}");
            }
        }
    }

    #[tokio::test]
    async fn call_that_may_have_run_is_not_repeated_after_a_page() {
        let proxy = server(page("502 Bad Gateway", "<html>"), false).await;
        let client = client(&[&proxy, &proxy], LONG);
        let call = CallRequest { deadline: LONG, ..CallRequest::new("echo", "") };
        let error = client.call(&call).await.expect_err("no reply");
        assert!(matches!(error, ClientError::Garbled { .. }), "{error}");
        assert_eq!(client.preferred(), 1, "the next request tries another node");
    }

    #[tokio::test]
    async fn stalled_body_times_out_before_the_deadline() {
        let url = Url::parse(&format!("http://{}", server(CUT.to_owned(), true).await));
        let url = url.expect("valid");
        let http = client(&[&url.to_string()], LONG).0.connector.sender().pool;
        let response = http.get(url.clone()).send().await.expect("the headers");
        let timeouts = BodyTimeouts { total: LONG, idle: Duration::from_millis(10) };
        let error = OpenResponse { response, url }.read(timeouts).await.err();
        assert!(matches!(error, Some(ClientError::Timeout { .. })), "{error:?}");
    }
}
