//! The [`Client`] type: its nodes and token, and the generation of idempotency keys and trace ids.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_types::limits::SUBMIT_BATCH_MAX;
use quorate_types::parse::is_loopback;
use quorate_types::view::Submitted;
use quorate_types::{TraceId, parse};
use reqwest::Url;

use crate::credentials::Setting;
use crate::error::ClientError;
use crate::http::connector::Connector;
use crate::http::draining::DrainingNodes;
use crate::http::leader::LeaderHint;
use crate::http::merge::Merger;
use crate::tasks::shared_waits::SharedWaits;

/// Names the file with the token of a client whose options have none.
const TOKEN_FILE_VARIABLE: &str = "QUORATE_TOKEN_FILE";
/// Names the PEM file that a client trusts unless it is given a CA.
const CA_VARIABLE: &str = "QUORATE_CA_CERT";

/// The settings of a [`Client`].
#[derive(Clone)]
pub struct ClientOptions {
    /// The nodes' API URLs, `https://HOST:PORT` or `http://HOST:PORT`; at least one.
    pub urls: Vec<String>,
    /// The bearer token. Surrounding whitespace and a byte order mark are ignored. Without one, the
    /// client reads the file that QUORATE_TOKEN_FILE names: see [`Client::with_files`].
    pub token: Option<String>,
    /// The total timeout of a request, across all nodes and retries.
    pub timeout: Duration,
}

impl ClientOptions {
    /// Creates options with a timeout of 10 s.
    pub fn new(urls: impl IntoIterator<Item = String>, token: Option<String>) -> Self {
        Self { urls: urls.into_iter().collect(), token, timeout: Duration::from_secs(10) }
    }

    fn token_setting(&self, file: Option<&Path>) -> Result<Setting, ClientError> {
        match (self.token.clone().filter(|token| !token.trim().is_empty()), file) {
            (Some(token), _) => Ok(Setting::fixed(token)),
            (None, Some(file)) => Setting::from_file(file),
            (None, None) => Setting::from_variable(TOKEN_FILE_VARIABLE),
        }
    }
}

/// A client of one cluster. Clones are cheap and share their connections.
#[derive(Clone)]
pub struct Client(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) connector: Arc<Connector>,
    pub(crate) nodes: Vec<Url>,
    pub(crate) timeout: Duration,
    /// The index of the node that answered last, which is tried first.
    preferred: AtomicUsize,
    pub(crate) leader: LeaderHint,
    pub(crate) draining: DrainingNodes,
    pub(crate) submissions: Merger<Submitted>,
    pub(crate) waits: SharedWaits,
    /// A random value that is unique to this client.
    origin: u128,
    count: AtomicU64,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<&str> = self.0.nodes.iter().map(Url::as_str).collect();
        f.debug_struct("Client").field("nodes", &nodes).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client, which connects on first use. A URL without a scheme is HTTPS, except on
    /// loopback. For HTTPS, the client trusts the PEM file that QUORATE_CA_CERT names, or else the
    /// system's root certificates.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), quorate_client::ClientError> {
    /// use quorate_client::{Client, ClientOptions};
    /// let urls = ["http://127.0.0.1:7400".to_owned()];
    /// let client = Client::new(ClientOptions::new(urls, std::env::var("QUORATE_TOKEN").ok()))?;
    /// client.ready().await?;
    /// # Ok(()) }
    /// ```
    pub fn new(options: ClientOptions) -> Result<Self, ClientError> {
        Self::with_files(options, None, None)
    }

    /// Creates a client whose token and CA are in files, which may be replaced while it runs. The
    /// defaults are QUORATE_TOKEN_FILE and QUORATE_CA_CERT, and a token in `options` takes
    /// precedence. With a `ca_file`, a URL without a scheme is HTTPS on loopback too.
    ///
    /// If credentials that have worked are refused, workers and streams wait two minutes for new
    /// files, and other requests for their timeout.
    ///
    /// ```no_run
    /// # fn run() -> Result<(), quorate_client::ClientError> {
    /// use quorate_client::{Client, ClientOptions};
    /// let options = ClientOptions::new(["node-1:7400".to_owned()], None);
    /// let client = Client::with_files(options, Some("token".as_ref()), Some("ca.pem".as_ref()))?;
    /// # Ok(()) }
    /// ```
    pub fn with_files(
        options: ClientOptions,
        token_file: Option<&Path>,
        ca_file: Option<&Path>,
    ) -> Result<Self, ClientError> {
        let token = options.token_setting(token_file)?;
        let ca = ca_file.map(Setting::from_file).transpose()?.unwrap_or_default();
        Self::with_settings(&options.urls, token, ca, options.timeout)
    }

    /// Creates a client that trusts only the certificates in `ca_pem`, such as a node's `ca.pem`. A
    /// URL without a scheme is HTTPS.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate_client::{Client, ClientOptions};
    /// let options = ClientOptions::new(["node-1:7400".to_owned()], std::env::var("QUORATE_TOKEN").ok());
    /// let client = Client::with_ca(options, &std::fs::read("ca.pem")?)?.discover().await?;
    /// # Ok(()) }
    /// ```
    pub fn with_ca(options: ClientOptions, ca_pem: &[u8]) -> Result<Self, ClientError> {
        let ca = Setting::fixed(parse::text(ca_pem).unwrap_or_default().into_owned());
        Self::with_settings(&options.urls, options.token_setting(None)?, ca, options.timeout)
    }

    /// Returns a client that also fails over to every other member's advertised API address.
    pub async fn discover(&self) -> Result<Self, ClientError> {
        let mut nodes = self.0.nodes.clone();
        for url in self.advertised().await? {
            if !nodes.contains(&url) {
                nodes.push(url);
            }
        }
        Self::assemble(Arc::clone(&self.0.connector), nodes, self.0.timeout)
    }

    /// The API addresses that the members advertise. Addresses with another scheme than this
    /// client's are left out, so that a token sent over TLS is never sent without it. So are
    /// loopback addresses, unless this client uses one: they would name another machine's node.
    pub async fn advertised(&self) -> Result<Vec<Url>, ClientError> {
        let has_tls = self.0.nodes.iter().any(|url| url.scheme() == "https");
        let scheme = if has_tls { "https" } else { "http" };
        let is_local = self.0.nodes.iter().any(is_loopback);
        let members = self.members().await?;
        let urls =
            members.iter().filter_map(|member| parse_node_url(member.api.as_ref()?, has_tls).ok());
        Ok(urls.filter(|url| url.scheme() == scheme && (is_local || !is_loopback(url))).collect())
    }

    /// Creates a client for the CLI, which finds its own credentials.
    #[doc(hidden)]
    pub fn with_settings(
        urls: &[String],
        token: Setting,
        mut ca: Setting,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let nodes = parse_node_urls(urls, ca.text.is_some())?;
        let has_tls = nodes.iter().any(|url| url.scheme() == "https");
        if has_tls && ca.text.is_none() {
            ca = Setting::from_variable(CA_VARIABLE)?;
        }

        Self::assemble(Arc::new(Connector::new(token, ca, has_tls)?), nodes, timeout)
    }

    pub(crate) fn assemble(
        connector: Arc<Connector>,
        nodes: Vec<Url>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let mut origin = [0; 16];
        getrandom::fill(&mut origin)
            .map_err(|error| ClientError::Setup(error.to_string().into()))?;
        Ok(Self(Arc::new(Shared {
            connector,
            nodes,
            timeout,
            preferred: AtomicUsize::new(0),
            leader: LeaderHint::default(),
            draining: DrainingNodes::default(),
            submissions: Merger::new(SUBMIT_BATCH_MAX),
            waits: SharedWaits::new(),
            origin: u128::from_ne_bytes(origin),
            count: AtomicU64::new(1),
        })))
    }

    /// The configured node URLs.
    pub fn nodes(&self) -> &[Url] {
        &self.0.nodes
    }

    pub(crate) fn preferred(&self) -> usize {
        self.0.preferred.load(Ordering::Relaxed)
    }

    pub(crate) fn prefer(&self, node: usize) {
        self.0.preferred.store(node % self.0.nodes.len(), Ordering::Relaxed);
    }

    /// Generates a globally unique idempotency key.
    pub(crate) fn new_idempotency_key(&self) -> String {
        format!("{:032x}-{}", self.0.origin, self.0.count.fetch_add(1, Ordering::Relaxed))
    }

    /// Generates a globally unique trace id.
    pub(crate) fn new_trace_id(&self) -> TraceId {
        let count = self.0.count.fetch_add(1, Ordering::Relaxed);
        TraceId(self.0.origin.wrapping_add(u128::from(count) << 64).max(1))
    }
}

fn parse_node_urls(texts: &[String], has_tls: bool) -> Result<Vec<Url>, ClientError> {
    if texts.is_empty() {
        return Err(ClientError::Address(String::new()));
    }
    texts.iter().map(|text| parse_node_url(text, has_tls)).collect()
}

/// Parses a node's URL. With `has_tls`, one without a scheme is HTTPS on loopback too.
fn parse_node_url(text: &str, has_tls: bool) -> Result<Url, ClientError> {
    let invalid = || ClientError::Address(text.to_owned());
    let mut url = parse::url(text).ok().filter(|url| url.path() == "/").ok_or_else(invalid)?;
    if has_tls && !text.contains("://") {
        url.set_scheme("https").map_err(|()| invalid())?;
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_url_is_http_or_https_without_a_path() {
        let client = |url: &str| Client::new(ClientOptions::new([url.to_owned()], None));
        for same in ["http://127.0.0.1:7400/", "127.0.0.1:7400", " HTTP://127.0.0.1:7400\n"] {
            assert_eq!(client(same).expect("valid").nodes()[0].as_str(), "http://127.0.0.1:7400/");
        }
        for other in ["ftp://node:1", "http://node/v1", "node:port", ""] {
            let error = client(other).expect_err("invalid URL");
            assert!(matches!(&error, ClientError::Address(text) if text == other), "{error}");
        }
    }

    #[test]
    fn node_url_without_a_scheme_is_https_off_loopback() {
        for (text, has_tls, expected) in [
            ("node-1:7400", false, "https://node-1:7400/"),
            ("localhost:7400", false, "http://localhost:7400/"),
            ("localhost:7400", true, "https://localhost:7400/"),
            ("http://node-1:7400", true, "http://node-1:7400/"),
        ] {
            assert_eq!(parse_node_url(text, has_tls).expect("valid").as_str(), expected);
        }
    }

    #[test]
    fn token_is_trimmed_or_refused() {
        let client = |token: &str| {
            Client::new(ClientOptions::new(["127.0.0.1:1".to_owned()], Some(token.to_owned())))
        };
        assert_eq!(
            client("\u{feff}secret\r\n").expect("valid").0.connector.sender().token.as_deref(),
            Some("secret")
        );
        assert!(matches!(client("two\nlines"), Err(ClientError::Setup(_))));
    }
}
