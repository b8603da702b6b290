//! Gives each attempt the current token, and connections that trust the current CA.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::parse;
use quorate_types::problem::ProblemKind;
use reqwest::{Method, RequestBuilder, Url};

use crate::credentials::{Credential, Setting, Source, without_scheme};
use crate::error::ClientError;
use crate::http::tls::{self, TlsFailure};

/// Nodes close a connection after 30 idle seconds, so the pool drops it well before that.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// Connecting takes milliseconds on a LAN, and a lost SYN is resent after 1 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between rounds through the nodes while the client waits for new credentials.
const REFUSED_PAUSE_MS: u64 = 250;
pub(crate) const REFUSED_PAUSE: Duration = Duration::from_millis(REFUSED_PAUSE_MS);

pub(crate) struct Connector {
    token: Credential<Option<String>>,
    /// A new CA gets a new pool, so that no request uses a connection that only the old one allowed.
    pool: Credential<reqwest::Client>,
}

/// The token and the connections of one attempt.
pub(crate) struct Sender {
    pub(crate) token: Arc<Option<String>>,
    pub(crate) pool: Arc<reqwest::Client>,
}

impl Sender {
    pub(crate) fn request(&self, method: Method, url: Url) -> RequestBuilder {
        let builder = self.pool.request(method, url);
        match &*self.token {
            Some(token) => builder.bearer_auth(token),
            None => builder,
        }
    }
}

impl Connector {
    /// Without a CA, a client that `has_tls` trusts the system's root certificates.
    pub(crate) fn new(token: Setting, ca: Setting, has_tls: bool) -> Result<Self, ClientError> {
        let parse = if matches!(token.source, Source::Fixed) { parse_token } else { parse_pasted };
        let token = Credential::new(token, parse, || Ok(None))?;

        let with_ca = |pem: &str| new_pool(tls::tls_config(Some(pem.as_bytes()))?);
        let without_ca =
            || new_pool(if has_tls { tls::system_config()? } else { tls::tls_config(None)? });
        Ok(Self { token, pool: Credential::new(ca, with_ca, without_ca)? })
    }

    pub(crate) fn sender(&self) -> Sender {
        Sender { token: self.token.current(), pool: self.pool.current() }
    }

    /// Reads the token's file first, for a request that has only one chance.
    pub(crate) fn newest_sender(&self) -> Sender {
        Sender { token: self.token.newest(), pool: self.pool.current() }
    }

    /// Whether a stream that a node has ended with `error` may go on with another token.
    pub(crate) fn may_resume_after(&self, error: &ClientError) -> bool {
        error.kind() == Some(ProblemKind::Unauthorized) && self.token.can_change()
    }

    /// Notes that the credentials work. From now on, a refusal waits for new files.
    pub(crate) fn on_accepted(&self) {
        self.token.on_accepted();
        self.pool.on_accepted();
    }

    /// Reads the credential that `error` blames again, and decides whether the error
    /// [awaits credentials](ClientError::awaits_credentials).
    pub(crate) fn on_error(&self, used: &Sender, error: &mut ClientError) {
        if let ClientError::Refused(problem) = error
            && problem.kind == ProblemKind::Unauthorized
        {
            let may_pass = blame(&self.token, &used.token, &mut problem.detail);
            problem.retry_after_ms = may_pass.then_some(REFUSED_PAUSE_MS);
        } else if let ClientError::Broken { source, .. } = error
            && let Some(failure) = source.get_mut().and_then(|it| it.downcast_mut::<TlsFailure>())
        {
            failure.awaits_ca = blame(&self.pool, &used.pool, &mut failure.text);
        }
    }
}

/// Adds the credential's file to the text of its refusal, and returns whether a retry may pass.
fn blame<T>(credential: &Credential<T>, used: &Arc<T>, text: &mut String) -> bool {
    if let Some(file) = credential.file() {
        *text = format!("{text} (using {})", file.display());
    }
    credential.on_refused(used, text)
}

fn parse_token(text: &str) -> Result<Option<String>, ClientError> {
    let token = parse::token(text).map_err(|error| ClientError::Setup(Box::new(error)))?;
    Ok(Some(token.to_owned()))
}

fn parse_pasted(text: &str) -> Result<Option<String>, ClientError> {
    parse_token(without_scheme(text))
}

fn new_pool(tls: rustls::ClientConfig) -> Result<reqwest::Client, ClientError> {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(IDLE_MAX)
        .build()
        .map_err(|error| ClientError::Setup(Box::new(error)))
}
