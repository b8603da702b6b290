//! `quorate node run`, `start` and `check`. The first two run a node and its API server until a
//! shutdown request or a fatal error.

mod api;
mod drain;
mod leave;
mod sd_notify;
mod start;

use std::convert::Infallible;
use std::io::Read as _;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use quorate_node::{
    CheckInError, Credentials, Node, NodeConfig, NodeDirectory, StartupState, environment_overrides,
};
use quorate_types::join::JoinToken;
use quorate_types::{ByzantineBehaviour, Faults, NodeId};
use serde::Serialize;
use tokio::sync::oneshot;

use self::api::ApiServer;
use self::sd_notify::notify;
use crate::args::node::{NodeCheckArgs, NodeStartArgs};
use crate::args::run::NodeRunArgs;
use crate::exit::{Exit, fatal, with_details};
use crate::launch::Launch;
use crate::logging;
use crate::output::{Output, notice};
use crate::signals::{Signals, hangups};

const RESOURCES_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A worker has no log whose failure is urgent, and should wake rarely.
const WORKER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time that a restarting worker waits for a server before it uses its stored credentials.
const CHECK_IN_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a worker that has no usable credentials.
const FIRST_CHECK_IN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time that a new node waits to be ready before it serves requests.
const FIRST_READY_TIMEOUT: Duration = Duration::from_secs(10);
const READY_INTERVAL: Duration = Duration::from_millis(10);
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The reason why a node of a local cluster stops. All its peers stop too, so it does not drain.
const PARENT_EXITED: &str = "parent process exited";
/// The tables and keys that the environment may set for all nodes of a local cluster alike.
const COMMON_SETTINGS: [(&str, &str); 4] = [
    ("api", "allowed_origins"),
    ("plugins", "cache_dir"),
    ("plugins", "http_any_host"),
    ("plugins", "tcp_any_host"),
];

/// A node's id and URL, printed once it accepts requests or its config has passed the check.
#[derive(Serialize)]
struct Serving {
    node: NodeId,
    api: String,
}

/// Everything that a node needs to start.
struct Prepared {
    config: NodeConfig,
    credentials: Credentials,
    listener: std::net::TcpListener,
    /// The directory of `quorate node start`.
    dir: Option<NodeDirectory>,
    /// The join token of this start, whose servers a worker asks too.
    token: Option<JoinToken>,
    /// Whether the node leaves the cluster when it is asked to stop.
    leaves: bool,
}

pub(crate) fn run(args: &NodeRunArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    let mut faults = launch.faults().clone();
    if args.byzantine {
        faults.inject().byzantine.get_or_insert(ByzantineBehaviour::Equivocator);
    }
    faults.inject().forges_results |= args.byzantine;
    block_on(launch, async {
        let shutdown = Shutdown { signals: Signals::listen()?, parent: watch_parent(args.tied)? };
        let mut overrides = environment_overrides();
        if args.tied {
            // The nodes of `quorate dev` share one environment, but need different settings.
            overrides.retain(|it| COMMON_SETTINGS.contains(&(it.table, it.key)));
        }

        let mut config = NodeConfig::read_with(&args.file, &overrides)?;
        config.check_initial_voters(&args.file)?;
        if config.api.credentials_file.is_some() {
            or_stored_credentials(&config, confirm_worker(&config).await)?;
        } else if !args.tied
            && let Err(copy @ CheckInError::AlreadyRunning { .. }) = confirm_worker(&config).await
        {
            // A worker with the cluster secret needs nothing else from a server before it starts.
            return Err(copy.into());
        }
        let credentials = Credentials::read(&config)?;
        let in_file = || format!("cannot start the node of {}", args.file.display());
        let listener = api::bind(&mut config).await.with_context(in_file)?;
        let leaves = leave::applies(args.leave_on_exit, &config);
        let prepared = Prepared { config, credentials, listener, dir: None, token: None, leaves };
        serve(prepared, &faults, launch, shutdown, output).await
    })
}

pub(crate) fn start(args: &NodeStartArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    block_on(launch, async {
        let mut shutdown = Shutdown { signals: Signals::listen()?, parent: ParentWatch(None) };
        let Some(prepared) = start::prepare(args, &mut shutdown).await? else { return Ok(()) };
        serve(prepared, launch.faults(), launch, shutdown, output).await
    })
}

/// Renews a worker's credentials. Fails if no server answers, or if the worker was removed or
/// runs already.
async fn confirm_worker(config: &NodeConfig) -> Result<(), CheckInError> {
    if !config.is_worker() {
        return Ok(());
    }
    let has_credentials = Credentials::read(config).is_ok();
    let timeout = if has_credentials { CHECK_IN_TIMEOUT } else { FIRST_CHECK_IN_TIMEOUT };
    quorate_node::check_in(config, timeout).await
}

/// Lets a worker that no server answered start if it has credentials from an earlier start.
fn or_stored_credentials(
    config: &NodeConfig,
    confirmed: Result<(), CheckInError>,
) -> anyhow::Result<()> {
    match confirmed {
        Err(error @ CheckInError::NoAnswer(_)) if Credentials::read(config).is_ok() => {
            tracing::info!(%error, "starting with the stored credentials");
            Ok(())
        }
        done => done.map_err(|error| start::explain(error.into())),
    }
}

pub(crate) fn check(args: &NodeCheckArgs, output: Output) -> anyhow::Result<()> {
    let in_dir = args.dir.as_ref().map(|dir| dir.join("node.toml"));
    let file = args.file.clone().or(in_dir).unwrap_or_default();
    let failed = |message: String| fatal(Exit::CheckFailed, message, "");
    let config = NodeConfig::read_with(&file, &environment_overrides());
    let config = config.map_err(|error| failed(error.to_string()))?;
    let problems = problems(&config, &file);
    if !problems.is_empty() {
        let message = format!("the node of {} cannot start", file.display());
        return Err(with_details(failed(message), problems));
    }
    let valid = Serving { node: config.id(), api: config.api_url() };
    let role = if config.is_worker() { "worker " } else { "" };
    output.emit(&valid, |Serving { node, api }| {
        format!("the config is valid: {role}{node} would serve on {api}")
    })
}

fn problems(config: &NodeConfig, file: &Path) -> Vec<String> {
    let api = || {
        // A server issues a worker's credentials at its first start.
        if config.api.credentials_file.as_ref().is_some_and(|file| !file.exists()) {
            return Ok(());
        }
        let Some(mut certificates) = Credentials::read(config)?.certificates else { return Ok(()) };
        let (_tls, pair) = api::load_tls(&mut certificates)?;
        pair.check_expiry(SystemTime::now()).map_err(anyhow::Error::msg)
    };
    let errors = [config.check_initial_voters(file).map_err(anyhow::Error::from), api()];
    let errors = errors.into_iter().filter_map(Result::err).map(|error| format!("{error:#}"));
    errors.chain(config.file_problems()).collect()
}

fn block_on(launch: &Launch, node: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    if launch.faults().needs_simulator() {
        let message = "this fault needs a simulated disk or network, which a real node lacks";
        let next = "quorate sim run --seeds 1..1000 --fault NAME";
        return Err(fatal(Exit::Usage, message, next));
    }

    crate::allocator::return_large_buffers();
    let runtime = api_runtime()?;
    quorate_node::defer_huge_pages(runtime.handle());
    let result = runtime.block_on(async {
        // SIGHUP must not end a node that is still starting, or that has no certificate.
        let _hangups = hangups()?;
        node.await
    });
    // After a second signal, do not wait for a stuck disk.
    runtime.shutdown_background();
    result
}

/// Leaves a core to the event loop's thread. One more thread here would only add wake-ups.
fn api_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        builder.worker_threads((cores - 1).max(1));
    }
    builder.enable_all().build()
}

/// Keeps the service manager informed of what the node waits for.
async fn notify_status(startup: &StartupState) -> Infallible {
    let mut reported = String::new();
    loop {
        let reason = startup.reason();
        if reason != reported {
            notify(&format!("STATUS={}\n", quorate_types::text::escaped(&reason)));
            reported = reason;
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Keeps the node informed of its disk's space, its certificate's expiry and its OpenID issuers.
async fn report_resources(node: &Node, server: &ApiServer) -> Infallible {
    loop {
        node.report_resources(server.resources()).await;
        tokio::time::sleep(RESOURCES_INTERVAL).await;
    }
}

/// A node that is not ready would refuse the first commands of a script, such as `cluster invite`.
async fn wait_until_ready(node: &Node, startup: &StartupState) {
    let service = node.service();
    let ready = async {
        while let (Err(reason), None) = (service.ready(), node.failure()) {
            startup.set(reason);
            tokio::time::sleep(READY_INTERVAL).await;
        }
    };
    // A node that takes longer answers requests as well as it can.
    tokio::time::timeout(FIRST_READY_TIMEOUT, ready).await.ok();
}

/// Writes `ca.pem` for a node that has no directory of `quorate node start`.
fn export_roots(config: &NodeConfig, ca_pem: Option<String>) {
    let (file, new) =
        (config.node.data_dir.join("ca.pem"), config.node.data_dir.join("ca.pem.new"));
    // A client may read the file during a rotation.
    let replace = |pem| std::fs::write(&new, pem).and_then(|()| std::fs::rename(&new, file));
    if let Some(Err(error)) = ca_pem.map(replace) {
        tracing::warn!(%error, "cannot write ca.pem into the data directory");
    }
}

/// Replaces the credentials of a running node, and the copies for its clients.
fn apply_credentials(
    config: &NodeConfig,
    dir: Option<&NodeDirectory>,
    server: &ApiServer,
    credentials: Credentials,
) -> anyhow::Result<()> {
    let mut exported = Ok(());
    match dir {
        Some(dir) => {
            exported = dir.export(config, &credentials);
            if let Err(error) = start::update_contexts(&credentials) {
                tracing::warn!(error = format!("{error:#}"), "cannot update the CLI contexts");
            }
        }
        None => export_roots(config, credentials.ca_pem()),
    }
    // A full disk must not keep an old token valid.
    server.replace(credentials)?;
    Ok(exported?)
}

async fn serve(
    Prepared { config, credentials, listener, dir, token, leaves }: Prepared,
    faults: &Faults,
    launch: &Launch,
    mut shutdown: Shutdown,
    output: Output,
) -> anyhow::Result<()> {
    let compiler = Some(launch.compiler().context("cannot locate the quorate binary")?);
    let (startup, ca_pem) = (StartupState::default(), credentials.ca_pem());
    let source = credentials.source.clone();
    let mut server = ApiServer::open(listener, &config, credentials, startup.clone())?;
    let service = OnceLock::new();
    let mut removal = quorate_node::watch_membership(&config, token.as_ref(), &startup, &service);
    let node = tokio::select! {
        removed = &mut removal => return Err(start::explain(removed.into())),
        started = Node::start_reporting(&config, faults, compiler, startup.clone()) => started?,
        never = notify_status(&startup) => match never {},
        reason = shutdown.next() => {
            tracing::info!(reason, "node stopped during startup");
            return Ok(());
        }
    };
    let local_api = server.local(node.service())?;
    node.attach_api(&local_api);
    let is_interactive = dir.is_some() && logging::is_interactive(output);
    let is_new = dir.as_ref().is_some_and(|dir| !dir.has_started());
    match &dir {
        Some(dir) => dir.mark_started()?,
        None => export_roots(&config, ca_pem),
    }
    if is_new {
        wait_until_ready(&node, &startup).await;
    }
    let retired = node.retired_secrets().clone();
    server.attach(Arc::clone(service.get_or_init(|| node.service())), retired);
    tracing::info!(node = %config.id(), api = %config.api.listen, "node started");
    let serving = Serving { node: config.id(), api: config.api_url() };
    let line = format!("{} is serving on {}", serving.node, serving.api);
    notify(&format!("READY=1\nSTATUS={line}\n"));
    output.emit(&serving, |_serving| line.clone())?;
    if is_interactive {
        // A worker has no admin token, so it saves no CLI context.
        let place = if config.is_worker() { "on a server" } else { "in another terminal" };
        notice(&format!("next: {place}, run: quorate cluster status"));
    }

    let interval = if config.is_worker() { WORKER_CHECK_INTERVAL } else { CHECK_INTERVAL };
    let apply = |credentials| {
        apply_credentials(&config, dir.as_ref(), &server, credentials)
            .map_err(|it| format!("{it:#}"))
    };
    let (reason, removed) = tokio::select! {
        never = node.follow_rotation(&config, source, &apply) => match never {},
        reason = until_stopped(&node, interval, &mut shutdown) => (reason, None),
        removed = &mut removal => ("removed from the cluster", Some(removed)),
        never = report_resources(&node, &server) => match never {},
    };
    // The service keeps the data directory locked.
    drop(removal);
    drop(service);
    tracing::info!(reason, "node is shutting down");
    notify("STOPPING=1\n");
    let failure = node.failure();
    let stop = async {
        let is_planned = failure.is_none() && removed.is_none();
        let timeout = Duration::from_millis(config.node.drain_timeout_ms);
        let closed = if is_planned && reason != PARENT_EXITED && !timeout.is_zero() {
            drain::drain(&node, server, timeout).await
        } else {
            server.close(std::future::ready(())).await
        };

        let leaves = leaves && is_planned;
        let left = if leaves { leave::leave(&node, &config, &startup).await } else { Ok(()) };
        drop(local_api);
        (closed.and(left), node.stop().await)
    };
    let last_failure = tokio::select! {
        (closed, failure) = stop => {
            closed?;
            failure
        }
        reason = shutdown.next() => {
            tracing::warn!(reason, "forced shutdown; aborting in-flight requests");
            let message = "forced shutdown: a second stop request aborted the requests in flight";
            return Err(fatal(Exit::Failed, message, ""));
        }
    };
    match failure.or(last_failure) {
        Some(failure) => anyhow::bail!("node failed: {failure}"),
        None => removed.map_or(Ok(()), |removed| Err(start::explain(removed.into()))),
    }
}

struct Shutdown {
    signals: Signals,
    parent: ParentWatch,
}

impl Shutdown {
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            signal = self.signals.next() => signal.describe(),
            () = self.parent.closed() => PARENT_EXITED,
        }
    }
}

async fn until_stopped(node: &Node, interval: Duration, shutdown: &mut Shutdown) -> &'static str {
    let mut check = tokio::time::interval(interval);
    loop {
        tokio::select! {
            reason = shutdown.next() => return reason,
            _tick = check.tick() => {
                if node.failure().is_some() {
                    return "fatal error";
                }
            }
        }
    }
}

/// Detects the parent's exit through the end of standard input.
struct ParentWatch(Option<oneshot::Receiver<()>>);

fn watch_parent(tied: bool) -> anyhow::Result<ParentWatch> {
    if !tied {
        return Ok(ParentWatch(None));
    }
    let (sender, receiver) = oneshot::channel::<()>();
    std::thread::Builder::new().name("quorate-tie".to_owned()).spawn(move || {
        let mut buffer = [0; 64];
        while std::io::stdin().read(&mut buffer).is_ok_and(|read| read > 0) {}
        drop(sender);
    })?;
    Ok(ParentWatch(Some(receiver)))
}

impl ParentWatch {
    /// Completes once, when standard input closes. Never completes without `--tied`.
    async fn closed(&mut self) {
        match &mut self.0 {
            Some(receiver) => {
                // The reader thread drops the sender at end of input.
                receiver.await.ok();
                self.0 = None;
            }
            None => std::future::pending().await,
        }
    }
}
