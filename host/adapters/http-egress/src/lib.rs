//! Outbound HTTP for agents, restricted to the allowlist in the node's config file. The only crate
//! that uses TLS.
//!
//! An allowlist entry is a host as written in a URL, with the port unless it is the scheme's
//! default. `*.example.org` matches every subdomain, and an entry with a scheme allows only that
//! scheme. An allowed name is trusted whatever it resolves to. Redirects are not followed, since
//! they could leave the allowlist, and proxy environment variables are ignored.
//!
//! Once a request has a connection, the server may act on it. Every later failure is therefore
//! [in doubt](RequestError::is_in_doubt), whatever the method: only the agent knows whether the
//! server takes a repetition well.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Body as _;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::{HttpConnector, capture_connection};
use hyper_util::client::legacy::{Builder, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use quorate_types::RequestError;
use quorate_types::http_egress::{EGRESS_BYTES_MAX, EgressRequest, EgressResponse};
use quorate_types::text::error_chain;

/// Headers that agents may not set, because they could reroute a request or change its framing.
const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "host",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Time after which an unused connection is closed. Most servers wait at least a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Unused connections kept per host, since each costs a file descriptor. Others are closed.
const IDLE_MAX: usize = 32;

type Body = Full<Bytes>;
type TlsClient = Client<HttpsConnector<HttpConnector>, Body>;

/// An HTTP client whose connection pool is shared by all agents of a node.
#[derive(Debug)]
pub struct HttpEgress {
    builder: Builder,
    plain: Client<HttpConnector, Body>,
    /// Built by the first HTTPS request, because only that needs the system's CA certificates.
    tls: OnceLock<TlsClient>,
}

fn default_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

impl Default for HttpEgress {
    fn default() -> Self {
        Self::new(IDLE_TIMEOUT)
    }
}

impl HttpEgress {
    fn new(idle_timeout: Duration) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(idle_timeout);
        builder.pool_max_idle_per_host(IDLE_MAX);
        Self { plain: builder.build_http(), builder, tls: OnceLock::new() }
    }

    fn tls(&self) -> Result<&TlsClient, RequestError> {
        if let Some(client) = self.tls.get() {
            return Ok(client);
        }
        let roots = HttpsConnectorBuilder::new().with_provider_and_native_roots(default_provider());
        let roots = roots.map_err(|_none_found| {
            let why = "this machine has no root certificates; install ca-certificates";
            RequestError::Unavailable(why.to_owned())
        })?;
        Ok(self.tls.get_or_init(|| self.builder.build(roots.https_only().enable_http1().build())))
    }

    /// Sends a request if its host is in the `hosts` allowlist.
    ///
    /// # Errors
    /// `Invalid` for a malformed request, `Denied` for a host that is not allowed, `TooLarge`,
    /// `Timeout`, or `Unavailable` if the connection fails. The last two are in doubt unless the
    /// request was not sent.
    pub async fn send(
        &self,
        hosts: &[String],
        request: EgressRequest,
    ) -> Result<EgressResponse, RequestError> {
        let timeout = Duration::from_millis(request.timeout_ms);
        let url = request.url.clone();
        let mut request = checked(hosts, request)?;
        let connection = capture_connection(&mut request);

        let exchanged = tokio::time::timeout(timeout, self.exchange(&url, request)).await;
        exchanged.unwrap_or_else(|_elapsed| {
            let reason = if connection.connection_metadata().is_some() {
                RequestError::with_doubt(&format!("no response from {url} in time"))
            } else {
                format!("no connection to {url} in time")
            };
            Err(RequestError::Timeout(reason))
        })
    }

    async fn exchange(
        &self,
        url: &str,
        request: Request<Body>,
    ) -> Result<EgressResponse, RequestError> {
        let describe = |error: &dyn std::error::Error| format!("{url}: {}", error_chain(error));
        let lost = |error: &dyn std::error::Error| {
            RequestError::Unavailable(RequestError::with_doubt(&describe(error)))
        };

        let response = if request.uri().scheme_str() == Some("https") {
            self.tls()?.request(request)
        } else {
            self.plain.request(request)
        };
        let response = response.await.map_err(|error| {
            if error.is_connect() {
                RequestError::Unavailable(describe(&error))
            } else {
                lost(&error)
            }
        })?;

        let (head, body) = response.into_parts();
        let limit = u64::try_from(EGRESS_BYTES_MAX).unwrap_or(u64::MAX);
        // Report the announced length, or one byte over the limit if that is larger.
        let announced = body.size_hint().lower();
        let large = || {
            let got = announced.max(limit.saturating_add(1));
            RequestError::TooLarge { what: format!("the response from {url}"), got, limit }
        };
        if announced > limit {
            return Err(large());
        }
        let body = Limited::new(body, EGRESS_BYTES_MAX).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() { large() } else { lost(error.as_ref()) }
        })?;
        let body = body.to_bytes();
        let text = |(name, value): (&HeaderName, &HeaderValue)| {
            Some((name.as_str().to_owned(), value.to_str().ok()?.to_owned()))
        };
        let headers = head.headers.iter().filter_map(text).collect();
        Ok(EgressResponse { status: head.status.as_u16(), headers, body })
    }
}

/// Builds the request to send, if it is valid and its host is in the `hosts` allowlist.
fn checked(hosts: &[String], request: EgressRequest) -> Result<Request<Body>, RequestError> {
    let EgressRequest { method, url, headers, body, timeout_ms: _ } = request;
    let invalid = |what: &str| RequestError::Invalid(format!("`{url}`: {what}"));
    let uri: Uri = url.parse().map_err(|_bad| invalid("invalid URL"))?;
    let authority =
        uri.authority().ok_or_else(|| invalid("the URL must start with http:// or https://"))?;
    let scheme = uri.scheme_str().unwrap_or_default();
    let mut rules = hosts.iter().filter_map(|rule| rule_for(rule, scheme));
    if !rules.any(|rule| rule_matches(rule, authority.as_str())) {
        return Err(RequestError::Denied(format!(
            "host `{authority}` is not allowed (this agent may reach {}); add it to `http` \
             under [[agent]] in the config file, or deploy the agent with `--http`",
            if hosts.is_empty() { "no host".to_owned() } else { hosts.join(", ") }
        )));
    }

    let method = Method::from_bytes(method.as_bytes()).map_err(|_bad| invalid("invalid method"))?;
    let mut sent = Request::new(Full::new(body));
    (*sent.method_mut(), *sent.uri_mut()) = (method, uri);
    for (name, value) in headers {
        let bad = || invalid(&format!("invalid name or value for header `{name}`"));
        let named = HeaderName::try_from(&name).map_err(|_bad| bad())?;
        if RESERVED_HEADERS.contains(&named.as_str()) {
            return Err(invalid(&format!("the header `{named}` is reserved for the node")));
        }
        let value = HeaderValue::try_from(value).map_err(|_bad| bad())?;
        sent.headers_mut().append(named, value);
    }
    Ok(sent)
}

/// Returns the host and port of an allowlist rule, unless the rule names another scheme.
fn rule_for<'a>(rule: &'a str, scheme: &str) -> Option<&'a str> {
    let rule = rule.trim().trim_end_matches('/');
    let (named, host) = rule.split_once("://").unwrap_or((scheme, rule));
    named.eq_ignore_ascii_case(scheme).then_some(host)
}

/// Whether `allowlist` allows every request that `rule` allows.
pub fn covers(allowlist: &[String], rule: &str) -> bool {
    ["http", "https"].into_iter().all(|scheme| {
        let mut allowed = allowlist.iter().filter_map(|entry| rule_for(entry, scheme));
        rule_for(rule, scheme).is_none_or(|host| allowed.any(|entry| rule_matches(entry, host)))
    })
}

/// Explains why an allowlist rule can never match, if that is so.
pub fn rule_warning(rule: &str) -> Option<String> {
    let host = rule_for(rule, "http").or_else(|| rule_for(rule, "https")).unwrap_or_default();
    let host = host.strip_prefix("*.").unwrap_or(host);
    (host.is_empty() || host.contains(['*', '/', ',', ' '])).then(|| {
        format!(
            "the `http` entry {rule:?} allows nothing; give each host an entry such as \
             \"example.org\", \"*.example.org\" or \"example.org:8443\""
        )
    })
}

/// Whether an allowlist rule matches a URL's host and port. URLs with a user name never match.
fn rule_matches(rule: &str, authority: &str) -> bool {
    let (rule, authority) = (rule.to_ascii_lowercase(), authority.to_ascii_lowercase());
    match rule.strip_prefix('*') {
        Some(under) if under.starts_with('.') => {
            let host = authority.strip_suffix(under);
            host.is_some_and(|host| !host.is_empty() && !host.contains(['@', ':', '/']))
        }
        Some(_everything) => false,
        None => rule == authority,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, reason = "a failed step is a failed test")]

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn get(url: &str) -> EgressRequest {
        EgressRequest {
            method: "GET".to_owned(),
            url: url.to_owned(),
            headers: vec![("accept".to_owned(), "text/plain".to_owned())],
            body: Bytes::new(),
            timeout_ms: 60_000,
        }
    }

    #[test]
    fn allowlist_covers_only_narrower_rules() {
        let allowlist = ["*.example.org", "https://a.test", "b.test:8443"].map(str::to_owned);
        for rule in
            ["x.example.org", "*.example.org", "*.x.example.org", "https://A.test/", "b.test:8443"]
        {
            assert!(covers(&allowlist, rule), "{rule}");
        }
        for rule in
            ["example.org", "*.org", "x.example.org:81", "a.test", "http://a.test", "b.test"]
        {
            assert!(!covers(&allowlist, rule), "{rule}");
        }
        assert!(!covers(&[], "a.test"));
    }

    /// Serves one request with a fixed response. The task returns the request that it received.
    async fn serve_once(answer: &'static str) -> (String, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let serving = tokio::spawn(async move {
            let (mut stream, _peer) = listener.accept().await.expect("a client");
            let mut head = vec![0; 4096];
            let read = stream.read(&mut head).await.expect("a request");
            stream.write_all(answer.as_bytes()).await.expect("write the response");
            String::from_utf8_lossy(&head[..read]).into_owned()
        });
        (address, serving)
    }

    #[tokio::test]
    async fn allowed_host_is_reached_and_redirect_is_not_followed() {
        let moved =
            "HTTP/1.1 302 Found\r\nlocation: http://elsewhere/\r\ncontent-length: 2\r\n\r\nno";
        let (address, serving) = serve_once(moved).await;
        let url = format!("http://{address}/page?q=1");
        let response = HttpEgress::default().send(&[address], get(&url)).await.expect("a response");
        assert_eq!((response.status, &response.body[..]), (302, &b"no"[..]));
        assert!(
            response.headers.contains(&("location".to_owned(), "http://elsewhere/".to_owned()))
        );
        let received = serving.await.expect("server task");
        assert!(
            received.starts_with("GET /page?q=1 HTTP/1.1") && received.contains("text/plain"),
            "{received}"
        );
    }

    #[tokio::test]
    async fn idle_connection_is_closed_and_plain_http_loads_no_certificates() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let egress = HttpEgress::new(Duration::from_millis(50));
        let serving = async {
            let (mut stream, _peer) = listener.accept().await.expect("a client");
            assert_ne!(stream.read(&mut [0; 4096]).await.expect("a request"), 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.expect("sent");
            stream.read_to_end(&mut Vec::new()).await.expect("the client closes the connection");
        };
        let (url, hosts) = (format!("http://{address}/"), [address]);
        let serving = tokio::time::timeout(Duration::from_secs(60), serving);
        let (response, closed) = tokio::join!(egress.send(&hosts, get(&url)), serving);
        assert_eq!(response.expect("a response").status, 200);
        closed.expect("the idle timeout applies");
        assert!(egress.tls.get().is_none());
    }

    #[test]
    fn rule_with_a_scheme_allows_only_that_scheme() {
        assert_eq!(rule_for(" HTTPS://example.org/", "https"), Some("example.org"));
        assert_eq!(rule_for("https://example.org", "http"), None);
        for rule in ["example.org:81", "*.example.org", "https://example.org/"] {
            assert_eq!(rule_warning(rule), None);
        }
        for rule in ["*", "", "example.org/v1", "a.org,b.org", "ftp://example.org"] {
            assert!(rule_warning(rule).is_some(), "{rule}");
        }
    }

    #[tokio::test]
    async fn oversized_response_is_too_large() {
        let (address, serving) =
            serve_once("HTTP/1.1 200 OK\r\ncontent-length: 8388609\r\n\r\n").await;
        let url = format!("http://{address}/");
        let refused = HttpEgress::default().send(&[address], get(&url)).await;
        assert!(
            matches!(refused, Err(RequestError::TooLarge { got: 8_388_609, limit: 8_388_608, .. })),
            "{refused:?}"
        );
        serving.await.expect("server task");
    }

    #[tokio::test]
    async fn disallowed_and_invalid_requests_are_rejected() {
        let web = HttpEgress::default();
        let hosts = ["example.org".to_owned()];
        for url in ["http://127.0.0.1:1/", "http://example.org:81/", "http://a@example.org/"] {
            let refused = web.send(&hosts, get(url)).await;
            assert!(
                matches!(&refused, Err(RequestError::Denied(why)) if why.contains("example.org")),
                "{refused:?}"
            );
        }
        let mut disguised = get("http://example.org/");
        disguised.headers.push(("Host".to_owned(), "elsewhere.org".to_owned()));
        let refused = web.send(&hosts, disguised).await;
        assert!(
            matches!(&refused, Err(RequestError::Invalid(why)) if why.contains("host")),
            "{refused:?}"
        );
        for url in ["/page", "http://", "no url"] {
            assert!(
                matches!(web.send(&hosts, get(url)).await, Err(RequestError::Invalid(_))),
                "{url}"
            );
        }
    }

    #[tokio::test]
    async fn silent_host_times_out_and_closed_port_is_unavailable() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let request = EgressRequest { timeout_ms: 50, ..get(&format!("http://{address}/")) };
        let silent =
            HttpEgress::default().send(std::slice::from_ref(&address), request.clone()).await;
        assert!(matches!(silent, Err(RequestError::Timeout(_))), "{silent:?}");
        drop(listener);
        let gone = HttpEgress::default()
            .send(&[address], EgressRequest { timeout_ms: 60_000, ..request })
            .await;
        assert!(matches!(gone, Err(RequestError::Unavailable(_))), "{gone:?}");
        assert!(!gone.is_err_and(|error| error.is_in_doubt()), "nothing was sent");
    }

    #[tokio::test]
    async fn request_that_may_have_been_sent_is_in_doubt() {
        for answer in ["", "no HTTP\r\n", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut"] {
            let (address, serving) = serve_once(answer).await;
            let url = format!("http://{address}/");
            let post = EgressRequest { method: "POST".to_owned(), ..get(&url) };

            let error = HttpEgress::default().send(&[address], post).await.expect_err(answer);
            assert!(error.is_in_doubt(), "{error}");
            serving.await.expect("server task");
        }
    }

    #[tokio::test]
    async fn timeout_is_in_doubt_once_the_request_is_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let request = get(&format!("http://{address}/"));
        let staying_silent = async {
            let (mut stream, _peer) = listener.accept().await.expect("a client");
            assert_ne!(stream.read(&mut [0; 4096]).await.expect("a request"), 0);
            // The clock now jumps to the request's deadline.
            tokio::time::pause();
            stream
        };

        let egress = HttpEgress::default();
        let hosts = [address];
        let (late, _open) = tokio::join!(egress.send(&hosts, request), staying_silent);
        let error = late.expect_err("no response");
        assert!(matches!(error, RequestError::Timeout(_)) && error.is_in_doubt(), "{error}");
    }

    #[test]
    fn wildcard_matches_only_subdomains() {
        for (rule, host, named) in [
            ("*.example.org", "a.example.org", true),
            ("*.example.org", "a.b.Example.org", true),
            ("*.example.org", "example.org", false),
            ("*.example.org", "evil.org/a.example.org", false),
            ("*.example.org", "x@a.example.org", false),
            ("*.example.org", "a.example.org:81", false),
            ("*", "example.org", false),
            ("example.org:81", "example.org:81", true),
        ] {
            assert_eq!(rule_matches(rule, host), named, "{rule} {host}");
        }
    }
}
