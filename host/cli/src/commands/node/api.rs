//! Runs a node's API server, and keeps its certificate current.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::{ApiOptions, Secret, ServeError, Startup, Tls, serve_starting};
use quorate_node::{Certificates, Credentials, NodeConfig, PemPair, StartupState};
use quorate_types::{NodeService, Time};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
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
    served: JoinHandle<Result<(), ServeError>>,
    certificate_expiry: Arc<Mutex<Option<Time>>>,
    _renewal: Option<JoinSet<()>>,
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
        let token = Secret::from_sha256(credentials.token_hash);
        let mut options = ApiOptions::with_secret(token).with_limits(
            raise_open_files(),
            api.connections_max,
            api.watches_max,
            api.sessions_max,
        );
        options.cluster.clone_from(&config.cluster.id);
        let builtins = quorate_node::builtin_policies();
        options.builtins =
            builtins.map(|(name, bytes)| (name.to_owned(), Bytes::from_static(bytes))).collect();
        let (mut hosts, mut renewal) = (config.api_hosts(), None);
        let certificate_expiry = Arc::default();
        if let Some(mut certificates) = credentials.certificates {
            let (tls, pair) = load_tls(&mut certificates)?;
            hosts.extend(pair.names());
            options.tls = Some(tls.clone());
            renewal = Some(keep_current(certificates, tls, pair, Arc::clone(&certificate_expiry))?);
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
        let served = tokio::spawn(serve_starting(listener, startup, options, stopped));
        Ok(Self { node: Some(node), close, served, certificate_expiry, _renewal: renewal })
    }

    /// The expiry of the certificate in use, if the server uses TLS.
    pub(super) fn certificate_expiry(&self) -> Option<Time> {
        *self.certificate_expiry.lock()
    }

    pub(super) fn attach(&mut self, service: Arc<dyn NodeService>) {
        // A server that has failed reports its error when it is closed.
        self.node.take().and_then(|node| node.send(service).ok());
    }

    pub(super) async fn close(self) -> anyhow::Result<()> {
        drop(self.close);
        Ok(self.served.await.context("the API server task failed")??)
    }
}

/// Replaces the certificate when it is due or its files change, and at each SIGHUP. This runs on a
/// thread of its own, until the returned tasks are dropped.
fn keep_current(
    mut certificates: Certificates,
    tls: Tls,
    mut current: PemPair,
    expiry: Arc<Mutex<Option<Time>>>,
) -> anyhow::Result<JoinSet<()>> {
    *expiry.lock() = current.expiry();
    let mut refresh = move |is_forced: bool| {
        let now = SystemTime::now();
        let new =
            if is_forced { Some(certificates.load(now)?) } else { certificates.refresh(now)? };
        if let Some(pair) = new {
            pair.check_expiry(now).map_err(anyhow::Error::msg)?;
            tls.replace(pair.chain.as_bytes(), pair.key.as_bytes())?;
            tracing::info!("the API's certificate was replaced");
            *expiry.lock() = pair.expiry();
            current = pair;
        }
        current.check_expiry(now).map_err(anyhow::Error::msg)
    };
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
            let problem = refresh(is_forced).err().map(|error: anyhow::Error| format!("{error:#}"));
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
