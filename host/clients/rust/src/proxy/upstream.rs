//! The HTTP server behind a proxy: requests to it, and whether it can take any.

use std::convert::Infallible;
use std::fmt::Display;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use quorate_types::parse;
use quorate_types::passthrough::{RequestHead, check_path, drop_hop_by_hop, header_bytes};
use quorate_types::text::error_chain;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue};
use reqwest::{Body, Method, Request, Response, Url};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::InvalidSetting;
use super::connector::Connector;
use crate::http::tls;

/// Connecting takes milliseconds on a LAN, and a lost SYN is resent after 1 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for a scrape, and the shortest silence after which a server counts as unavailable.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for a health page, which a model server under load can queue behind its requests.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between health checks of an available upstream.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// The time between checks of an unavailable upstream.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Common servers close an idle connection after 2 s or more, so the pool drops it before that.
const POOL_IDLE_MAX: Duration = Duration::from_secs(1);
/// The largest health or metrics page, bytes. A larger one counts as a failure.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The header that authenticates the proxy to the upstream. Its `Debug` form hides the value.
#[derive(Debug)]
pub struct Credential {
    name: HeaderName,
    value: HeaderValue,
}

impl Credential {
    /// Sends `secret` as the whole value of `header`, or by default as a bearer token.
    pub fn new(secret: &str, header: Option<&str>) -> Result<Self, InvalidSetting> {
        let unusable = |cause: &dyn Display| {
            InvalidSetting(format!("the upstream's credential is unusable: {cause}"))
        };
        let secret = parse::token(secret).map_err(|error| unusable(&error))?;

        let (name, value) = match header.map(HeaderName::try_from) {
            None => (AUTHORIZATION, format!("Bearer {secret}")),
            Some(Ok(name)) => (name, secret.to_owned()),
            // The text is not shown, because it may be `NAME: SECRET`.
            Some(Err(_invalid)) => return Err(unusable(&"the header's name is not valid in HTTP")),
        };
        let mut value = HeaderValue::try_from(value).map_err(|error| unusable(&error))?;
        value.set_sensitive(true);
        Ok(Self { name, value })
    }
}

/// The settings of an [`Upstream`].
#[derive(Debug)]
pub struct UpstreamOptions {
    /// The base URL, to whose path each request's path is appended.
    pub url: String,
    /// The credential to add to every request.
    pub credential: Option<Credential>,
    /// A path from the server's root that answers 2xx while the server can take requests.
    pub health_path: Option<String>,
    /// The longest silence before or within a response.
    pub idle_timeout: Duration,
    /// Whether requests share connections. A request that is written just as the server closes such
    /// a connection cannot be told from one that ran, and fails.
    pub reuses_connections: bool,
    /// The statuses with which the server says that it has not started a request.
    pub retry_on: Vec<u16>,
}

/// The reason why the upstream gave no whole response. No message has the upstream's address,
/// because callers read them.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamError {
    #[error("cannot pass the request on: {0}")]
    BadRequest(String),
    /// The request has not started.
    #[error("cannot connect to the upstream: {0}")]
    NotConnected(String),
    #[error("the upstream did not complete its response: {0}")]
    Cut(String),
    #[error("the upstream sent nothing for {0:?}")]
    Stalled(Duration),
}

impl UpstreamError {
    pub(super) fn cut(error: reqwest::Error) -> Self {
        Self::Cut(root_cause(&error))
    }
}

/// The outer layers of the error only repeat that a request has failed.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    Unchecked,
    Available,
    Unavailable,
}

/// An HTTP server.
#[derive(Debug)]
pub struct Upstream {
    http: Client<HttpsConnector<Connector>, Body>,
    base: Url,
    credential: Option<Credential>,
    health: Option<Url>,
    idle_timeout: Duration,
    retry_on: Vec<u16>,
    availability: watch::Sender<Availability>,
    /// Whether the server has sent a part of a response since the monitor last looked.
    has_answered: AtomicBool,
}

impl Upstream {
    /// Validates the settings, without connecting.
    pub fn new(options: UpstreamOptions) -> Result<Self, InvalidSetting> {
        let base = base_url(&options.url)?;
        let health = options.health_path.map(|path| page_url(&base, &path)).transpose()?;

        let tls =
            if base.scheme() == "https" { tls::system_config() } else { tls::tls_config(None) };
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.map_err(|error| InvalidSetting(error_chain(&error)))?)
            .https_or_http()
            .enable_http1()
            .wrap_connector(Connector::new(CONNECT_TIMEOUT));
        let http = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE_MAX)
            .pool_max_idle_per_host(if options.reuses_connections { usize::MAX } else { 0 })
            .build(connector);

        Ok(Self {
            http,
            base,
            credential: options.credential,
            health,
            idle_timeout: options.idle_timeout,
            retry_on: options.retry_on,
            availability: watch::Sender::new(Availability::Unchecked),
            has_answered: AtomicBool::new(false),
        })
    }

    /// The base URL.
    pub const fn url(&self) -> &Url {
        &self.base
    }

    pub(super) const fn idle_timeout(&self) -> Duration {
        self.idle_timeout
    }

    pub(super) fn is_refusal(&self, status: u16) -> bool {
        self.retry_on.contains(&status)
    }

    /// Notes that the server has sent a part of a response, so it runs even if its health page is slow.
    pub(super) fn note_answer(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
    }

    /// Sends a caller's request, and returns when the head of the response has arrived.
    pub(super) async fn send(
        &self,
        head: RequestHead,
        body: Bytes,
    ) -> Result<Response, UpstreamError> {
        let request = self.request(head, body).map_err(UpstreamError::BadRequest)?;
        match timeout(self.idle_timeout, self.execute(request)).await {
            Ok(outcome) => outcome,
            Err(_elapsed) => Err(UpstreamError::Stalled(self.idle_timeout)),
        }
    }

    fn request(&self, mut head: RequestHead, body: Bytes) -> Result<Request, String> {
        let method = Method::try_from(head.method.as_str()).map_err(|error| error.to_string())?;
        let expects_body = [Method::POST, Method::PUT, Method::PATCH].contains(&method);
        let mut request = Request::new(method, target(&self.base, &head)?);

        drop_hop_by_hop(&mut head.headers);
        let headers = request.headers_mut();
        for (name, value) in &head.headers {
            let invalid = || format!("the header {name:?} is not valid in HTTP");
            let field = HeaderName::try_from(name).ok().ok_or_else(invalid)?;
            let value = header_bytes(value).and_then(|bytes| HeaderValue::try_from(bytes).ok());
            headers.append(field, value.ok_or_else(invalid)?);
        }
        headers.remove(HOST);
        headers.remove(CONTENT_LENGTH);

        // Some servers answer 411 to an empty POST without a length.
        if expects_body || !body.is_empty() {
            headers.insert(CONTENT_LENGTH, body.len().into());
            *request.body_mut() = Some(body.into());
        }
        Ok(request)
    }

    async fn execute(&self, mut request: Request) -> Result<Response, UpstreamError> {
        if let Some(Credential { name, value }) = &self.credential {
            request.headers_mut().insert(name, value.clone());
        }
        request.headers_mut().entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        let request = hyper::Request::<Body>::try_from(request);
        let mut request = request.map_err(|error| UpstreamError::BadRequest(root_cause(&error)))?;

        // The connector's own timeout covers neither the name's lookup nor the TLS handshake.
        let connection = capture_connection(&mut request);
        let no_connection = async {
            sleep(CONNECT_TIMEOUT).await;
            connection.connection_metadata().is_none()
        };
        let response = tokio::select! {
            biased;
            response = self.http.request(request) => response,
            true = no_connection => return Err(UpstreamError::NotConnected("timed out".to_owned())),
        };

        match response {
            Ok(response) => Ok(response.map(Body::wrap).into()),
            Err(error) if error.is_connect() => {
                Err(UpstreamError::NotConnected(root_cause(&error)))
            }
            Err(error) => Err(UpstreamError::Cut(root_cause(&error))),
        }
    }

    /// Reads a metrics page. Any status but 2xx is a failure.
    pub(super) async fn get(&self, url: &Url) -> Result<Vec<u8>, String> {
        self.get_within(url, CHECK_TIMEOUT).await
    }

    async fn get_within(&self, url: &Url, limit: Duration) -> Result<Vec<u8>, String> {
        let read = async {
            let response = self.execute(Request::new(Method::GET, url.clone())).await;
            let mut response = response.map_err(|error| error.to_string())?;
            if !response.status().is_success() {
                return Err(format!("the status is {}", response.status()));
            }

            let mut page = Vec::new();
            while let Some(chunk) = response.chunk().await.map_err(|error| root_cause(&error))? {
                page.extend_from_slice(&chunk);
                if page.len() > PAGE_BYTES_MAX {
                    return Err(format!("the page is larger than {PAGE_BYTES_MAX} bytes"));
                }
            }
            Ok(page)
        };

        let late = |_elapsed| Err(format!("no response within {limit:?}"));
        let page = timeout(limit, read).await.unwrap_or_else(late);
        page.map_err(|cause| format!("GET {}: {cause}", url.path()))
    }

    pub(super) fn is_available(&self) -> bool {
        *self.availability.borrow() == Availability::Available
    }

    pub(super) fn watch(&self) -> watch::Receiver<Availability> {
        self.availability.subscribe()
    }

    /// Waits for the result of the first check.
    pub(super) async fn checked(&self) {
        self.watch().wait_for(|state| *state != Availability::Unchecked).await.ok();
    }

    /// Keeps work away until a check succeeds.
    pub(super) fn set_unavailable(&self, cause: &dyn Display) {
        if self.set(Availability::Unavailable) {
            tracing::warn!(%cause, "the upstream is unavailable; taking no requests");
        }
    }

    /// Returns whether the state has changed.
    fn set(&self, new: Availability) -> bool {
        self.availability.send_if_modified(|state| std::mem::replace(state, new) != new)
    }

    /// Keeps the availability up to date.
    pub(super) async fn monitor(&self) -> Infallible {
        let mut availability = self.watch();
        let mut limit = CHECK_TIMEOUT;
        loop {
            let started = Instant::now();
            let checked = self.check_while_answering(limit).await;
            // A page that was slow is likely to be slow again, also while no request runs.
            limit = CHECK_TIMEOUT;
            if checked.is_ok() {
                limit = limit.max(2 * started.elapsed());
            }

            match checked {
                Ok(()) if self.set(Availability::Available) => {
                    tracing::info!("the upstream is available");
                }
                Ok(()) => {}
                Err(cause) => self.set_unavailable(&cause),
            }

            // Without a health path, only a request can find the upstream gone.
            tokio::select! {
                () = sleep(HEALTH_INTERVAL), if self.health.is_some() => continue,
                _lost = availability.wait_for(|state| *state == Availability::Unavailable) => {}
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Waits for a check. The server is unavailable meanwhile if it sends nothing at all for `limit`.
    async fn check_while_answering(&self, limit: Duration) -> Result<(), String> {
        let mut check = pin!(self.check());
        loop {
            self.has_answered.store(false, Ordering::Relaxed);
            if let Ok(checked) = timeout(limit, &mut check).await {
                return checked;
            }
            if !self.has_answered.load(Ordering::Relaxed) {
                self.set_unavailable(&format_args!("no response within {limit:.0?}"));
            }
        }
    }

    async fn check(&self) -> Result<(), String> {
        if let Some(url) = &self.health {
            return self.get_within(url, HEALTH_TIMEOUT).await.map(drop);
        }

        let host = self.base.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = self.base.port_or_known_default().unwrap_or_default();
        match timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await {
            Ok(Ok(_connection)) => Ok(()),
            Ok(Err(error)) => Err(format!("cannot connect to {host}:{port}: {error}")),
            Err(_elapsed) => Err(format!("cannot connect to {host}:{port} in {CONNECT_TIMEOUT:?}")),
        }
    }
}

/// Parses the base URL. A trailing slash is kept only if it was written.
fn base_url(text: &str) -> Result<Url, InvalidSetting> {
    let mut url = parse::url(text).map_err(|error| InvalidSetting(error.to_string()))?;
    if !url.username().is_empty() || url.password().is_some() {
        let cause = "the upstream's URL has a user name or a password, which other users of this \
                     machine can read; pass the credential in a file or a variable";
        return Err(InvalidSetting(cause.to_owned()));
    }

    if !text.trim_end().ends_with('/') {
        let path = url.path().trim_end_matches('/').to_owned();
        url.set_path(&path);
    }
    Ok(url)
}

/// The URL of a health or metrics page. Servers have those at their root, whatever the base is.
pub(super) fn page_url(base: &Url, page: &str) -> Result<Url, InvalidSetting> {
    if !page.starts_with('/') {
        return Err(InvalidSetting(format!("the path `{page}` does not start with a slash")));
    }

    let mut parts = page.splitn(2, '?');
    let mut url = base.clone();
    url.set_path(parts.next().unwrap_or_default());
    url.set_query(parts.next());
    Ok(url)
}

/// The URL of a caller's request. The node has checked the path too, but only the proxy has a base
/// and a credential to protect.
fn target(base: &Url, head: &RequestHead) -> Result<Url, String> {
    check_path(&head.path).map_err(|error| error.to_string())?;

    let mut url = base.clone();
    if !head.path.is_empty() {
        url.set_path(&format!("{}{}", base.path().trim_end_matches('/'), head.path));
    }
    url.set_query(head.query.as_deref());
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target_of(base: &str, path: &str) -> Result<String, String> {
        let head = RequestHead::new("GET".to_owned(), path.to_owned(), None, Vec::new());
        target(&base_url(base).expect("a URL"), &head).map(String::from)
    }

    #[test]
    fn path_is_appended_to_the_base() {
        for (base, path, expected) in [
            ("http://127.0.0.1:1", "", "http://127.0.0.1:1/"),
            ("http://127.0.0.1:1", "//a/b", "http://127.0.0.1:1//a/b"),
            ("http://127.0.0.1:1/api", "", "http://127.0.0.1:1/api"),
            ("http://127.0.0.1:1/api/", "", "http://127.0.0.1:1/api/"),
            ("http://127.0.0.1:1/api/", "/a%2Fb/", "http://127.0.0.1:1/api/a%2Fb/"),
            ("http://127.0.0.1:1/api", "/a?b#c", "http://127.0.0.1:1/api/a%3Fb%23c"),
        ] {
            assert_eq!(target_of(base, path).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn path_cannot_leave_the_base() {
        for path in ["/../admin", "/%2e%2e/admin", "/..\\admin", "/.\t./admin", "-private"] {
            assert!(target_of("http://127.0.0.1:1/api", path).is_err(), "{path}");
        }
    }

    #[test]
    fn secrets_stay_out_of_messages() {
        let shown = [
            base_url("http://me:hunter2@127.0.0.1:1").expect_err("a password").to_string(),
            Credential::new("a", Some("x-key: hunter2")).expect_err("not a name").to_string(),
            Credential::new("hunter2\nmore", None).expect_err("two lines").to_string(),
            format!("{:?}", Credential::new("hunter2", None).expect("valid")),
        ];
        assert!(!shown.concat().contains("hunter2"), "{shown:?}");
    }
}
