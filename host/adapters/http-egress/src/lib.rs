//! Outbound HTTP and TCP for agents, restricted to allowlists. Both bodies of a request stream.
//!
//! Redirects are not followed, since they could leave the allowlist. A proxy comes from the node's
//! config, and never from variables such as `HTTPS_PROXY`.
//!
//! Once a request has a connection, the server may act on it. Every later failure is therefore in
//! doubt, whatever the method: only the agent knows whether the server takes a repetition well.

mod allowlist;
mod dial;
mod proxy;
mod public;
mod tcp;
#[cfg(test)]
mod tests;
mod tls;

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::client::legacy::{Builder, Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use quorate_types::http_egress::{
    Chunks, EgressError, EgressErrorKind as Kind, EgressRequest, EgressResponse,
};
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::text::error_chain;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use allowlist::Reach;
pub use allowlist::{Allowlist, covers, rule_warning};
use proxy::{Connector, ProxyError};
pub use proxy::{InvalidProxy, Proxy};
pub use public::MemberAddresses;
use public::{NotPublic, PublicFilter};
pub use tcp::{InvalidTcpRule, TcpConnections, TcpRule};
use tls::{NO_ROOTS, Roots};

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
/// The time for a connection and its handshake, unless the agent sets one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

type Body = UnsyncBoxBody<Bytes, EgressError>;
type TlsClient = Client<HttpsConnector<Connector>, Body>;

/// The connections that one connector has made.
#[derive(Debug)]
struct Pool {
    builder: Builder,
    connector: Connector,
    plain: Client<Connector, Body>,
    /// Built by the first HTTPS request, because only that needs the system's CA certificates.
    tls: OnceLock<TlsClient>,
}

impl Pool {
    fn new(connector: Connector, idle_timeout: Duration) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(idle_timeout);
        builder.pool_max_idle_per_host(IDLE_MAX);

        Self { plain: builder.build(connector.clone()), connector, builder, tls: OnceLock::new() }
    }

    fn tls(&self) -> Result<&TlsClient, EgressError> {
        let roots = Roots::of_machine().ok_or_else(|| Kind::Certificate.because(NO_ROOTS))?;

        Ok(self.tls.get_or_init(|| {
            let https = HttpsConnectorBuilder::new().with_tls_config(roots.https_config());
            let connector = self.connector.clone();
            self.builder.build(https.https_only().enable_http1().wrap_connector(connector))
        }))
    }

    fn request(&self, mut request: Request<Body>) -> Result<ResponseFuture, EgressError> {
        if request.uri().scheme_str() == Some("https") {
            return Ok(self.tls()?.request(request));
        }

        if let Some(credential) = self.connector.credential_for(request.uri()) {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, credential);
        }
        Ok(self.plain.request(request))
    }
}

/// An HTTP client whose connection pools are shared by all agents of a node.
#[derive(Debug)]
pub struct HttpEgress {
    /// For hosts that a rule names. These connections may end at any address.
    named: Pool,
    /// For the rule `public`. A pool is keyed by name, so this rule must not share the other one.
    public: Pool,
    /// One permit per open request; further ones wait. Created at first use, by when the node has
    /// raised its limit.
    descriptors: OnceLock<Arc<Semaphore>>,
}

impl HttpEgress {
    /// Creates a client for a machine outside a cluster. A proxy does not widen any allowlist.
    pub fn new(proxy: Option<Proxy>) -> Self {
        Self::in_cluster(proxy, Box::new(|| Ok(Vec::new())))
    }

    /// Creates a client whose rule `public` also excludes the cluster's `members`.
    pub fn in_cluster(proxy: Option<Proxy>, members: MemberAddresses) -> Self {
        let filter = PublicFilter::new(members);
        Self {
            named: Pool::new(Connector::new(proxy.clone(), None), IDLE_TIMEOUT),
            public: Pool::new(Connector::new(proxy, Some(filter)), IDLE_TIMEOUT),
            descriptors: OnceLock::new(),
        }
    }

    async fn descriptor(&self, wait_max: Duration) -> Result<OwnedSemaphorePermit, EgressError> {
        let descriptors = self.descriptors.get_or_init(|| Arc::new(dial::descriptor_share()));

        let permit = timeout(wait_max, Arc::clone(descriptors).acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| {
            Kind::Node.because("the node's agents have too many open requests; raise `ulimit -n`")
        })
    }

    /// Sends a request if the allowlist has its host, and waits for the response's head.
    pub async fn send(
        &self,
        allowlist: &Allowlist,
        request: EgressRequest,
    ) -> Result<EgressResponse, EgressError> {
        let head = checked_head(&request)?;
        let uri = head.uri().clone();
        let scheme = uri.scheme_str().unwrap_or_default();
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let pool = match allowlist.check(scheme, authority)? {
            Reach::Anywhere => &self.named,
            Reach::Public => &self.public,
        };

        let EgressRequest { url, body, rest, connect_timeout, response_timeout, .. } = request;
        let connect_timeout = connect_timeout.unwrap_or(CONNECT_TIMEOUT);
        let response_timeout = response_timeout.unwrap_or(Duration::MAX);
        let descriptor = self.descriptor(connect_timeout.min(response_timeout)).await?;

        let (writing, written) = oneshot::channel();
        let mut request = head.map(|()| request_body(body, rest, writing));
        let connection = capture_connection(&mut request);
        let is_connected = || connection.connection_metadata().is_some();
        let response = pool.request(request)?;

        let no_connection = async {
            sleep(connect_timeout).await;
            !is_connected()
        };
        let no_response = async {
            written.await.ok();
            sleep(response_timeout).await;
        };
        let response = tokio::select! {
            biased;
            response = response => response,
            true = no_connection => return Err(timed_out(&url, false)),
            () = no_response => return Err(timed_out(&url, is_connected())),
        };

        let (head, body) = match response {
            Ok(response) => response.into_parts(),
            Err(error) if error.is_connect() => {
                let kind = kind_of(&error);
                if kind == Kind::Denied {
                    return Err(allowlist.not_public(scheme, authority));
                }
                return Err(kind.because(format!("{url}: {}", error_chain(&error))));
            }
            Err(error) => return Err(cut(&url, &error)),
        };
        let headers = head.headers.iter();
        Ok(EgressResponse {
            status: head.status.as_u16(),
            headers: headers.map(|(name, it)| (name.to_string(), it.as_bytes().into())).collect(),
            body: Box::new(ResponseBody { url, body, _descriptor: descriptor }),
        })
    }
}

/// Builds the head to send, if the request is valid.
fn checked_head(request: &EgressRequest) -> Result<Request<()>, EgressError> {
    let EgressRequest { method, url, headers, .. } = request;
    let invalid = |what: &str| Kind::Invalid.because(format!("`{url}`: {what}"));
    let uri: Uri = url.parse().map_err(|_bad| invalid("invalid URL"))?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.authority().is_none() {
        return Err(invalid("the URL must start with http:// or https://"));
    }

    let mut head = Request::new(());
    *head.uri_mut() = uri;
    *head.method_mut() = method.parse().map_err(|_bad| invalid("invalid method"))?;
    for (name, value) in headers {
        let bad = || invalid(&format!("invalid name or value for header `{name}`"));
        let named = HeaderName::try_from(name).map_err(|_bad| bad())?;
        if RESERVED_HEADERS.contains(&named.as_str()) {
            return Err(invalid(&format!("the header `{named}` is reserved for the node")));
        }
        head.headers_mut().append(named, HeaderValue::from_bytes(value).map_err(|_bad| bad())?);
    }

    // Left to itself, hyper omits a length of zero, and the body of a GET that has no length.
    let expects_body = [Method::POST, Method::PUT, Method::PATCH].contains(head.method());
    let framing = match (&request.rest, request.length) {
        (None, None) if !expects_body => None,
        (None, _) => Some((header::CONTENT_LENGTH, request.body.len().into())),
        (Some(_), Some(length)) => Some((header::CONTENT_LENGTH, length.into())),
        (Some(_), None) => Some((header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"))),
    };
    head.headers_mut().extend(framing);
    Ok(head)
}

/// Joins the parts of a body, and drops `writing` once there is no more to come.
fn request_body(start: Bytes, rest: Option<Chunks>, writing: oneshot::Sender<()>) -> Body {
    let Some(rest) = rest else {
        return Full::new(start).map_err(|never| match never {}).boxed_unsync();
    };

    let rest = stream::unfold((rest, writing), |(mut rest, writing)| async move {
        Some((rest.next().await?, (rest, writing)))
    });
    StreamBody::new(stream::iter([Ok(start)]).chain(rest).map_ok(Frame::data)).boxed_unsync()
}

struct ResponseBody {
    url: String,
    body: Incoming,
    _descriptor: OwnedSemaphorePermit,
}

impl Source<Result<Bytes, EgressError>> for ResponseBody {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(async {
            match self.body.frame().await? {
                // Any other frame holds the trailers, which end the body.
                Ok(frame) => frame.into_data().ok().map(Ok),
                Err(error) => Some(Err(cut(&self.url, &error))),
            }
        })
    }
}

fn in_doubt(kind: Kind, reason: &str) -> EgressError {
    kind.because(format!("{reason}; the request may have run"))
}

fn cut(url: &str, error: &dyn Error) -> EgressError {
    in_doubt(Kind::Cut, &format!("{url}: {}", error_chain(error)))
}

fn timed_out(url: &str, is_connected: bool) -> EgressError {
    if is_connected {
        return in_doubt(Kind::ResponseTimeout, &format!("no response from {url} in time"));
    }
    Kind::ConnectTimeout.because(format!("no connection to {url} in time"))
}

/// Classifies a failure to connect.
fn kind_of(error: &(dyn Error + 'static)) -> Kind {
    if error.is::<NotPublic>() {
        return Kind::Denied;
    }
    if error.is::<ProxyError>() {
        return Kind::Node;
    }
    if let Some(tls) = error.downcast_ref::<rustls::Error>() {
        let is_untrusted = matches!(tls, rustls::Error::InvalidCertificate(_));
        return if is_untrusted { Kind::Certificate } else { Kind::Tls };
    }

    match error.downcast_ref::<io::Error>() {
        Some(error) if error.kind() == io::ErrorKind::ConnectionRefused => Kind::Refused,
        // The `source` of an I/O error skips the error that it wraps.
        Some(error) => error.get_ref().map_or(Kind::Unreachable, |inner| kind_of(inner)),
        None => error.source().map_or(Kind::Unreachable, kind_of),
    }
}
