//! Configuration of the HTTP server: the token, allowed hosts and limits.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_types::jwt::JwtVerifier;
use quorate_types::plugin::BuiltinPlugins;
use quorate_types::rotation::SecretId;
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, parse};
use subtle::ConstantTimeEq as _;
use tokio::sync::Semaphore;

use crate::serve::Tls;

/// The admin tokens, stored as their SHA-256. There are two during a rotation. Clones share them.
#[derive(Clone)]
pub struct Secret {
    tokens: Arc<RwLock<AdminTokens>>,
    /// Every token that this process has accepted, which grows by one with each rotation.
    seen: Arc<RwLock<AdminTokens>>,
    is_retired: Arc<OnceLock<RetirementCheck>>,
}

type RetirementCheck = Box<dyn Fn(SecretId) -> ReplyFuture<bool> + Send + Sync>;

/// The hash of each token, and the cluster secret that it derives from.
type AdminTokens = Vec<(Option<SecretId>, Digest)>;

impl Secret {
    /// Hashes `token`, without the blanks and byte order mark around it.
    pub fn new(token: &str) -> Self {
        Self::from_sha256(vec![(None, Digest::of(parse::trim(token).as_bytes()))])
    }

    /// Tokens that are known only by their SHA-256.
    pub fn from_sha256(hashes: AdminTokens) -> Self {
        let seen = Arc::new(RwLock::new(hashes.clone()));
        Self { tokens: Arc::new(RwLock::new(hashes)), seen, is_retired: Arc::default() }
    }

    /// Accepts these tokens from now on. The streams of any other end.
    pub fn replace(&self, hashes: AdminTokens) {
        let mut seen = self.seen.write();
        seen.retain(|token| !hashes.contains(token));
        seen.extend(&hashes);
        *self.tokens.write() = hashes;
    }

    /// Lets `is_retired` refuse each request whose token derives from a cluster secret, because the
    /// node may have missed a rotation. Only the first call has an effect.
    pub fn check_with(
        &self,
        is_retired: impl Fn(SecretId) -> ReplyFuture<bool> + Send + Sync + 'static,
    ) {
        self.is_retired.get_or_init(|| Box::new(is_retired));
    }

    /// Whether this is or was an admin token, and its secret has been retired.
    pub(crate) async fn is_retired(&self, hash: &Digest) -> bool {
        let seen = self.seen.read().iter().find(|(_secret, known)| known == hash).copied();
        match self.is_retired.get().zip(seen.and_then(|(secret, _hash)| secret)) {
            Some((is_retired, secret)) => is_retired(secret).await,
            None => false,
        }
    }

    /// Compares whole digests, so that timing reveals neither the length nor a common prefix.
    pub(crate) fn accepts(&self, hash: &Digest) -> bool {
        self.tokens.read().iter().any(|(_secret, known)| known.0.ct_eq(&hash.0).into())
    }

    /// A name for a token that a ticket may show to its holder.
    pub(crate) fn alias(hash: &Digest) -> Digest {
        Digest::of(&[b"quorate admin alias 1\n", &hash.0[..]].concat())
    }

    /// The hash of the accepted token that has this alias.
    pub(crate) fn with_alias(&self, alias: &Digest) -> Option<Digest> {
        self.tokens.read().iter().map(|(_secret, hash)| *hash).find(|it| Self::alias(it) == *alias)
    }

    /// The cluster secret that an accepted token derives from.
    pub(crate) fn secret_of(&self, hash: &Digest) -> Option<SecretId> {
        self.tokens.read().iter().find(|(_secret, known)| known == hash)?.0
    }

    /// The secrets of all tokens, or `None` if a token is the operator's own.
    pub(crate) fn secrets(&self) -> Option<Vec<SecretId>> {
        self.tokens.read().iter().map(|(secret, _hash)| *secret).collect()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

const STREAMS_MAX: usize = 10_000;
const SESSIONS_MAX: usize = 1024;
/// Connections for requests: eight times the observed peak.
const REQUESTS_MAX: usize = 8192;
/// Connections beyond the budget. Each lasts for one request, so a few answer many clients.
const SURPLUS_MAX: usize = 64;

/// Options of [`serve`](crate::serve). There is no way to serve without a token.
#[derive(Clone, Debug)]
pub struct ApiOptions {
    /// The bearer token that clients must send.
    pub token: Secret,
    /// The verifier of JWTs, if the server accepts those of an OpenID issuer.
    pub jwt: Option<Arc<dyn JwtVerifier>>,
    /// The cluster id, which join tokens name.
    pub cluster: String,
    /// Host names, without ports, that requests may use.
    pub allowed_hosts: Vec<String>,
    /// The origins whose pages may use tickets, as browsers spell them, or `*` for all.
    pub allowed_origins: Vec<String>,
    /// The server's certificate. Without one, the server speaks plain HTTP.
    pub tls: Option<Tls>,
    /// Built-in policies, by name.
    pub builtins: BTreeMap<String, Bytes>,
    /// Reads from a balancer's component the error mode that it has by default.
    pub default_on_error: fn(&[u8]) -> quorate_types::policy_slot::OnError,
    /// The answer to `GET /v1/plugins/builtin`, which also covers agents and earlier builds.
    pub builtin_plugins: BuiltinPlugins,
    /// Maximum size of a JSON body. Fits a full command (2 MiB) with all inputs in base64.
    pub json_bytes_max: u64,
    /// Maximum size of a policy component. Rust and C produce tens of kB; JavaScript and Python
    /// components, which embed an engine, tens of MB.
    pub component_bytes_max: u64,
    /// Total bytes of uploads in flight; further requests wait. Fits four maximal blobs.
    pub blob_bytes_in_flight_max: u64,
    /// Time for a request body to arrive, plus a second per 256 KiB.
    pub body_timeout: Duration,
    /// Memory for the responses that clients have yet to read. Reads that do not fit wait.
    pub response_bytes_max: usize,
    /// Time for which a client may read nothing of what is sent to it. A twelfth of it applies while
    /// the memory for responses is scarce, and a sixtieth while that is exceeded.
    pub send_timeout: Duration,
    /// Maximum open connections, including event streams and native streams. Idle ones close after
    /// 30 s. A long poll holds one, so this also bounds external workers.
    pub connections_max: usize,
    /// Further connections, which are accepted only for a health check or a 503.
    pub surplus_max: usize,
    /// Maximum open event streams and watches; more are rejected.
    pub streams_max: usize,
    /// Maximum open native streams; more are rejected. Each holds up to 64 MiB plus its outbox.
    pub sessions_max: usize,
    /// At shutdown, no request is cut until the node has drained and drops the sender of this.
    pub drain: Option<tokio::sync::watch::Receiver<()>>,
    /// Has a receiver for each connection that has carried `/v1/http`. Its client may not repeat a
    /// request that crosses the close, so it stays open until the node has drained. The server holds
    /// another receiver for as long as there can be more such connections.
    pub passthrough_connections: tokio::sync::watch::Sender<()>,
}

impl ApiOptions {
    /// Default options for a loopback server with this token.
    pub fn new(token: &str) -> Self {
        Self::with_secret(Secret::new(token))
    }

    /// Like [`Self::new`], for a token that is already hashed.
    pub fn with_secret(token: Secret) -> Self {
        Self {
            token,
            jwt: None,
            allowed_hosts: ["127.0.0.1", "localhost", "[::1]"].map(str::to_owned).into(),
            allowed_origins: Vec::new(),
            cluster: "local".to_owned(),
            tls: None,
            builtins: BTreeMap::new(),
            default_on_error: |_component| quorate_types::policy_slot::OnError::Reject,
            builtin_plugins: BuiltinPlugins::default(),
            json_bytes_max: 4 << 20,
            component_bytes_max: 32 << 20,
            blob_bytes_in_flight_max: 256 << 20,
            body_timeout: Duration::from_secs(20),
            response_bytes_max: 256 << 20,
            send_timeout: Duration::from_secs(60),
            connections_max: STREAMS_MAX + SESSIONS_MAX + REQUESTS_MAX,
            surplus_max: SURPLUS_MAX,
            streams_max: STREAMS_MAX,
            sessions_max: SESSIONS_MAX,
            drain: None,
            passthrough_connections: tokio::sync::watch::Sender::new(()),
        }
    }

    /// Completes once a stopping node waits for its running calls no longer.
    pub(crate) fn drained(&self) -> impl Future<Output = ()> + use<> {
        let drain = self.drain.clone();
        async move {
            if let Some(mut drain) = drain {
                // No value is ever sent.
                drain.changed().await.ok();
            }
        }
    }

    /// Applies the configured limits, and fits them into the process's limit on open files.
    /// `None` selects a default.
    #[must_use]
    pub fn with_limits(
        self,
        files: usize,
        connections_max: Option<NonZeroUsize>,
        streams_max: Option<NonZeroUsize>,
        sessions_max: Option<NonZeroUsize>,
    ) -> Self {
        let or = |configured: Option<NonZeroUsize>, default| {
            configured.map_or(default, NonZeroUsize::get).min(Semaphore::MAX_PERMITS / 4)
        };
        let streams_max = or(streams_max, self.streams_max);
        let sessions_max = or(sessions_max, self.sessions_max);
        let wanted = or(connections_max, streams_max + sessions_max + REQUESTS_MAX);
        // The rest is for the log, snapshots, blobs, peers, compilers and agents' HTTP requests.
        let reserved = (files / 4).clamp(128, 512).min(files / 2);
        let available = files - reserved;
        let surplus_max = (available / 8).clamp(1, SURPLUS_MAX);
        let connections_max = wanted.min(available.saturating_sub(surplus_max));
        if connections_max < wanted {
            tracing::info!(
                files,
                connections_max,
                "the open-file limit lowers the connection limit"
            );
        }
        Self { connections_max, surplus_max, streams_max, sessions_max, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_leaves_files_for_storage_and_follows_the_config() {
        let fitted = |files, all, streams| {
            let [all, streams] = [all, streams].map(NonZeroUsize::new);
            let options = ApiOptions::new("token").with_limits(files, all, streams, None);
            (options.connections_max, options.surplus_max, options.streams_max)
        };
        assert_eq!(fitted(usize::MAX, 0, 0), (19_216, 64, 10_000));
        assert_eq!(fitted(1024, 0, 0), (704, 64, 10_000));
        assert_eq!(fitted(1024, usize::MAX, 0), (704, 64, 10_000));
        assert_eq!(fitted(128, 0, 0), (56, 8, 10_000));
        assert_eq!(fitted(1024, 100, 5), (100, 64, 5));
        assert_eq!(fitted(1 << 20, 0, 50_000), (59_216, 64, 50_000));
    }

    #[test]
    fn only_exact_token_matches() {
        let secret = Secret::new("correct horse");
        assert!(secret.accepts(&Digest::of(b"correct horse")));
        for other in ["", "correct", "correct horse ", "correct hors"] {
            assert!(!secret.accepts(&Digest::of(other.as_bytes())), "{other:?}");
        }
        assert_eq!(format!("{secret:?}"), "Secret", "a token never reaches a log");
    }
}
