//! `quorate node run`: runs a node and its API server until a shutdown request or a fatal error.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use quorate_api::{ApiOptions, ServeError, serve};
use quorate_node::{Node, NodeConfig};
use quorate_types::{ByzantineBehaviour, NodeId};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::args::run::NodeRunArgs;
use crate::exit::{Exit, fatal};
use crate::launch::Launch;
use crate::output::Output;
use crate::signals::Signals;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Printed once the node accepts requests.
#[derive(Serialize)]
struct Serving {
    node: NodeId,
    api: String,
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

pub(crate) fn run(args: &NodeRunArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let result = runtime.block_on(run_node(args, launch, output));
    // After a second signal, do not wait for a stuck disk.
    runtime.shutdown_background();
    result
}

async fn run_node(args: &NodeRunArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    if launch.faults().needs_simulator() {
        let message = "this fault needs a simulated disk or network, which a real node lacks";
        let next = "quorate sim run --seeds 1..1000 --fault NAME";
        return Err(fatal(Exit::Usage, message, next));
    }
    let mut shutdown = Shutdown { signals: Signals::listen()?, parent: watch_parent(args.tied)? };
    let config = NodeConfig::read(&args.file)?;
    config.check_initial_voters(&args.file)?;
    let token = quorate_node::read_token(&config.api.token_file)?;
    let listen = config.api.listen;
    let listener = TcpListener::bind(listen).await.with_context(|| {
        format!("cannot bind api.listen {listen}; choose another port in {}", args.file.display())
    })?;
    let compiler = Some(launch.compiler().context("cannot locate the quorate binary")?);
    let mut faults = launch.faults().clone();
    if args.byzantine {
        faults.inject().byzantine.get_or_insert(ByzantineBehaviour::Equivocator);
    }
    faults.inject().forges_results |= args.byzantine;
    let files = raise_open_files();
    let node = tokio::select! {
        started = Node::start(&config, &faults, compiler) => started?,
        reason = shutdown.next() => {
            tracing::info!(reason, "node stopped during startup");
            return Ok(());
        }
    };
    tracing::info!(node = %config.id(), api = %listen, "node started");
    let api = &config.api;
    let mut options = ApiOptions::new(&token).with_limits(
        files,
        api.connections_max,
        api.watches_max,
        api.sessions_max,
    );
    options.builtins = builtin_policies();
    let server = ApiServer::open(listener, &node, options);
    let serving = Serving { node: config.id(), api: format!("http://{}", listen) };
    output.emit(&serving, |serving| format!("{} is serving on {}", serving.node, serving.api))?;

    let reason = until_stopped(&node, &mut shutdown).await;
    tracing::info!(reason, "node is shutting down");
    let failure = node.failure();
    let stop = async {
        let closed = server.close().await;
        (closed, node.stop().await)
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
        None => Ok(()),
    }
}

struct ApiServer {
    close: oneshot::Sender<()>,
    served: JoinHandle<Result<(), ServeError>>,
}

impl ApiServer {
    fn open(listener: TcpListener, node: &Node, options: ApiOptions) -> Self {
        let (close, closing) = oneshot::channel();
        let stopped = Box::pin(async {
            // Dropping the sender is the shutdown signal.
            closing.await.ok();
        });
        let served = tokio::spawn(serve(listener, node.service(), options, stopped));
        Self { close, served }
    }

    async fn close(self) -> anyhow::Result<()> {
        drop(self.close);
        Ok(self.served.await.context("the API server task failed")??)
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
            () = self.parent.closed() => "parent process exited",
        }
    }
}

async fn until_stopped(node: &Node, shutdown: &mut Shutdown) -> &'static str {
    let mut check = tokio::time::interval(CHECK_INTERVAL);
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

fn builtin_policies() -> BTreeMap<String, Bytes> {
    quorate_node::builtin_policies()
        .map(|(name, bytes)| (name.to_owned(), Bytes::from_static(bytes)))
        .collect()
}
