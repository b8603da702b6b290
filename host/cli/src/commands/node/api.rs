//! Runs a node's API server, and keeps its certificate current.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::{ApiOptions, Secret, ServeError, Startup, Tls, serve_starting};
use quorate_node::{Certificates, Credentials, NodeConfig, PemPair, RetiredSecrets, StartupState};
use quorate_types::NodeService;
use quorate_types::doctor::Resources;
use quorate_types::http_egress::LocalApi;
use quorate_types::jwt::JwtVerifier;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::signals::hangups;

const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(1);

/// Binds `api.listen`, and replaces a port 0 in it by the port that was chosen.
pub(super) async fn bind(config: &mut NodeConfig) -> anyhow::Result<std::net::TcpListener> {
    let listen = config.api.listen;
    let listener = TcpListener::bind(listen).await;
    let listener = listener
        .with_context(|| format!("cannot bind api.listen {listen}; choose another port"))?;
    config.api.listen = listener.local_addr()?;
    Ok(listener.into_std()?)
}

/// Raises the soft limit on open files, often 1,024, to the hard limit, because each connection
/// needs one. Returns the resulting limit.
fn raise_open_files() -> usize {
    let limits = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limits.maximum, ..limits };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!(%error, "cannot raise the open file limit");
    }
    let open = getrlimit(Resource::Nofile).current;
    open.and_then(|open| usize::try_from(open).ok()).unwrap_or(usize::MAX)
}

/// Loads the first certificate.
pub(super) fn load_tls(certificates: &mut Certificates) -> anyhow::Result<(Tls, PemPair)> {
    let pair = certificates.load(SystemTime::now())?;
    let tls = Tls::new(pair.chain.as_bytes(), pair.key.as_bytes());
    Ok((tls.context("cannot use api.tls_cert and api.tls_key")?, pair))
}

/// The server. It stops when it is dropped.
pub(super) struct ApiServer {
    node: Option<oneshot::Sender<Arc<dyn NodeService>>>,
    close: oneshot::Sender<()>,
    drain: watch::Sender<()>,
    passthrough_connections: watch::Sender<()>,
    served: JoinHandle<Result<(), ServeError>>,
    options: ApiOptions,
    token: Secret,
    jwt: Option<Arc<dyn JwtVerifier>>,
    renewal: Option<(Arc<Mutex<Renewal>>, JoinSet<()>)>,
}

impl ApiServer {
    /// Starts to answer health checks. Other requests are served after [`Self::attach`].
    pub(super) fn open(
        listener: std::net::TcpListener,
        config: &NodeConfig,
        credentials: Credentials,
        startup: StartupState,
    ) -> anyhow::Result<Self> {
        let api = &config.api;
        let token = Secret::from_sha256(credentials.accepted);
        let mut options = ApiOptions::with_secret(token.clone()).with_limits(
            raise_open_files(),
            api.connections_max,
            api.watches_max,
            api.sessions_max,
        );
        let drain = watch::Sender::new(());
        options.drain = Some(drain.subscribe());
        let passthrough_connections = options.passthrough_connections.clone();
        options.allowed_origins.clone_from(&api.allowed_origins);
        options.cluster.clone_from(&config.cluster.id);
        let jwt = config.oidc.as_ref().map(|oidc| oidc.start_verifier());
        options.jwt.clone_from(&jwt);
        let builtins = quorate_node::builtin_policies();
        options.builtins =
            builtins.map(|(name, bytes)| (name.to_owned(), Bytes::from_static(bytes))).collect();
        options.default_on_error = quorate_node::default_on_error;
        options.builtin_plugins = quorate_node::builtin_plugins(&config.node.data_dir);
        let (mut hosts, mut renewal) = (config.api_hosts(), None);
        if let Some(mut certificates) = credentials.certificates {
            let (tls, pair) = load_tls(&mut certificates)?;
            hosts.extend(pair.names());
            options.tls = Some(tls.clone());
            let shared = Arc::new(Mutex::new(Renewal { certificates, tls, current: pair }));
            renewal = Some((Arc::clone(&shared), keep_current(shared)?));
        } else if !api.listen.ip().is_loopback() {
            tracing::warn!(listen = %api.listen, "the API serves plain HTTP off loopback");
        }
        let bracketed = |host: String| if host.contains(':') { format!("[{host}]") } else { host };
        options.allowed_hosts.clear();
        for host in hosts.into_iter().map(bracketed) {
            if !options.allowed_hosts.contains(&host) {
                options.allowed_hosts.push(host);
            }
        }

        let ((node, started), (close, closing)) = (oneshot::channel(), oneshot::channel());
        let started = Box::pin(async {
            match started.await {
                Ok(node) => node,
                Err(_never_started) => std::future::pending().await,
            }
        });
        let startup = Startup { node: started, waiting_for: Box::new(move || startup.reason()) };
        let stopped = Box::pin(async {
            // Dropping the sender is the shutdown signal.
            closing.await.ok();
        });
        let listener = TcpListener::from_std(listener)?;
        let served = tokio::spawn(serve_starting(listener, startup, options.clone(), stopped));
        Ok(Self {
            node: Some(node),
            close,
            drain,
            passthrough_connections,
            served,
            options,
            token,
            jwt,
            renewal,
        })
    }

    /// The expiry of the certificate in use, and the faults of the OpenID issuers.
    pub(super) fn resources(&self) -> Resources {
        Resources {
            certificate_expiry: self.renewal.as_ref().and_then(|it| it.0.lock().current.expiry()),
            issuer_faults: self.jwt.as_ref().map(|jwt| jwt.faults()).unwrap_or_default(),
            ..Resources::default()
        }
    }

    /// Accepts other admin tokens, and serves a certificate of another CA to new connections.
    pub(super) fn replace(&self, credentials: Credentials) -> anyhow::Result<()> {
        self.token.replace(credentials.accepted);
        // A rotation does not concern the operator's own certificate.
        let certificates = credentials.certificates.filter(|it| it.ca_pem().is_some());
        let Some(((renewal, _tasks), certificates)) = self.renewal.as_ref().zip(certificates)
        else {
            return Ok(());
        };
        let mut renewal = renewal.lock();
        renewal.certificates = certificates;
        renewal.refresh(true)
    }

    pub(super) fn attach(&mut self, service: Arc<dyn NodeService>, retired: RetiredSecrets) {
        self.token.check_with(move |secret| retired.contains(secret));
        // A server that has failed reports its error when it is closed.
        self.node.take().and_then(|node| node.send(service).ok());
    }

    /// Creates the API of the workers that the node hosts.
    pub(super) fn local(&self, node: Arc<dyn NodeService>) -> anyhow::Result<Arc<dyn LocalApi>> {
        Ok(Arc::new(quorate_api::local(node, self.options.clone())?))
    }

    /// Completes when every connection that has carried `/v1/http` is closed.
    pub(super) fn passthrough_closed(&self) -> impl Future<Output = ()> + use<> {
        let connections = self.passthrough_connections.clone();
        async move { connections.closed().await }
    }

    /// Stops listening. Requests in flight go on until shortly after `drained` completes.
    pub(super) async fn close(self, drained: impl Future<Output = ()>) -> anyhow::Result<()> {
        drop(self.close);
        drained.await;
        drop(self.drain);
        Ok(self.served.await.context("the API server task failed")??)
    }
}

/// The API's certificate, and the source of the next.
struct Renewal {
    certificates: Certificates,
    tls: Tls,
    current: PemPair,
}

impl Renewal {
    fn refresh(&mut self, is_forced: bool) -> anyhow::Result<()> {
        let (now, source) = (SystemTime::now(), &mut self.certificates);
        if let Some(pair) = if is_forced { Some(source.load(now)?) } else { source.refresh(now)? } {
            pair.check_expiry(now).map_err(anyhow::Error::msg)?;
            self.tls.replace(pair.chain.as_bytes(), pair.key.as_bytes())?;
            tracing::info!("the API's certificate was replaced");
            self.current = pair;
        }
        self.current.check_expiry(now).map_err(anyhow::Error::msg)
    }
}

/// Replaces the certificate when it is due or its files change, and at each SIGHUP. This runs on a
/// thread of its own, until the returned tasks are dropped.
fn keep_current(renewal: Arc<Mutex<Renewal>>) -> anyhow::Result<JoinSet<()>> {
    // A signal that finds a reload waiting needs no second one.
    let (reload, reloads) = mpsc::sync_channel(1);
    let (mut hangups, mut tasks) = (hangups()?, JoinSet::new());
    tasks.spawn(async move {
        while hangups.recv().await.is_some() {
            reload.try_send(()).ok();
        }
    });
    let mut reported: Option<String> = None;
    std::thread::Builder::new().name("quorate-tls".to_owned()).spawn(move || {
        loop {
            let is_forced = match reloads.recv_timeout(CERTIFICATE_INTERVAL) {
                Ok(()) => true,
                Err(RecvTimeoutError::Timeout) => false,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let problem = renewal.lock().refresh(is_forced).err().map(|error| format!("{error:#}"));
            if let Some(error) = problem.as_deref().filter(|_| is_forced || problem != reported) {
                tracing::error!(
                    error,
                    "no new certificate is usable; the API keeps its current one"
                );
            }
            reported = problem;
        }
    })?;
    Ok(tasks)
}
