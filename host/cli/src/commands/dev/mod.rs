//! `quorate dev`: runs a local cluster until interrupted, and points the context file at it.

mod hot_reload;

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_client::{Client, ClientOptions};
use quorate_types::limits::PREPARE_TIMEOUT;
use serde::Serialize;

use self::hot_reload::LivePlugin;
use crate::args::run::DevArgs;
use crate::args::strings::{tcp_strings, to_strings};
use crate::context::{self, Context};
use crate::exit::{Exit, fatal};
use crate::launch::Launch;
use crate::local::{LocalAgent, LocalCluster, LocalClusterSpec, LocalWorker};
use crate::output::{Output, notice, quote, warn};
use crate::signals::Signals;

/// A new cluster is ready within a second. A restarted one may have to recompile its plugins.
const READY_TIMEOUT: Duration = Duration::from_secs(10 + PREPARE_TIMEOUT.as_secs());
/// Time for the nodes to transfer leadership and close their logs.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Connect timeout when probing a loopback port, which answers at once if it is open.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// Connection details, printed once the cluster is ready.
#[derive(Serialize)]
struct ClusterInfo {
    urls: Vec<String>,
    token: String,
    /// A link that signs in. The token is in the fragment, which a browser sends to no server.
    dashboard: String,
    data: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<PathBuf>,
}

pub(crate) fn run(args: &DevArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(run_cluster(args, launch, output))
}

async fn run_cluster(args: &DevArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    let mut signals = Signals::listen()?;
    if args.signed && !args.plugins.is_empty() {
        let message = "--plugin deploys unsigned builds, which --signed rejects";
        return Err(fatal(Exit::Usage, message, "omit --signed: quorate dev --plugin DIR"));
    }
    args.data.as_deref().map_or(Ok(()), check_data)?;
    let plugins = args.plugins.iter().map(|dir| LivePlugin::build(dir));
    let plugins: Vec<LivePlugin> = plugins.collect::<anyhow::Result<_>>()?;
    let http = &to_strings(&args.http);
    let tcp = &tcp_strings(&args.tcp);
    let hosted = |node| {
        let own = plugins.iter().filter_map(move |plugin| plugin.agent(node, http, tcp));
        agents(node).into_iter().chain(own).collect()
    };
    let spec = LocalClusterSpec {
        nodes: args.nodes,
        dir: args.data.clone(),
        shards: args.shards,
        first_api_port: args.port.filter(|port| *port != 0),
        agents: (1..=args.nodes).map(hosted).collect(),
        signed: args.signed,
    };
    let mut cluster = LocalCluster::create(&spec, launch.clone())?;
    cluster.add_workers(&vec![LocalWorker::default(); args.workers.into()])?;
    cluster.allow_http(http)?;
    cluster.allow_tcp(tcp)?;
    cluster.share_compile_cache()?;
    cluster.start()?;
    let ready = tokio::select! {
        ready = cluster.wait_all_ready(READY_TIMEOUT) => Some(ready?),
        _signal = signals.next() => None,
    };
    if ready.is_some() {
        let (urls, token) = (cluster.urls(), Some(cluster.token().to_owned()));
        let own = Context { urls, token, ..Context::default() };
        // The cluster is usable without a context file, for example by a user without a home.
        let guard =
            ContextGuard::write(own.clone()).inspect_err(|error| warn(format!("{error:#}"))).ok();
        print_info(&cluster, guard.as_ref(), output)?;
        tokio::select! {
            _signal = signals.next() => {}
            end = reload(plugins, &own, output), if !args.plugins.is_empty() => end?,
            () = monitor(&mut cluster) => {}
        }
    }
    output.info("stopping")?;
    stop(cluster, &mut signals).await;
    Ok(())
}

/// Reports each node that exits, with the command that restarts it. Never returns.
async fn monitor(cluster: &mut LocalCluster) {
    let mut reported = BTreeSet::new();
    loop {
        tokio::time::sleep(MONITOR_INTERVAL).await;
        for index in 0..cluster.urls().len() {
            if let Some(status) =
                cluster.exit_status(index).filter(|_status| reported.insert(index))
            {
                let file = cluster.dir().join(format!("node-{}/node.toml", index + 1));
                notice(&format!(
                    "note: node {} exited ({status}); to restart it, run this in another \
                     terminal: quorate node run -f {}",
                    index + 1,
                    quote(file.display())
                ));
            }
        }
    }
}

async fn reload(plugins: Vec<LivePlugin>, cluster: &Context, output: Output) -> anyhow::Result<()> {
    let options = ClientOptions::new(cluster.urls.clone(), cluster.token.clone());
    hot_reload::watch(plugins, &Client::new(options)?, cluster, output).await
}

/// Rejects a non-empty directory that does not hold a local cluster.
fn check_data(dir: &Path) -> anyhow::Result<()> {
    let Ok(mut entries) = std::fs::read_dir(dir) else { return Ok(()) };
    let is_foreign =
        entries.any(|entry| entry.is_ok_and(|entry| entry.file_name() != "lost+found"));
    if !is_foreign || dir.join("token").exists() {
        return Ok(());
    }
    let message = format!("{} is not empty and holds no `quorate dev` cluster", dir.display());
    let next = "pass a new or empty directory to --data; nothing was written";
    Err(fatal(Exit::Conflict, message, next))
}

/// Whether the context refers to a loopback cluster that is no longer running.
fn is_stopped(cluster: &Context) -> bool {
    let parse = |url: &String| url.strip_prefix("http://")?.parse::<SocketAddr>().ok();
    let addrs: Vec<SocketAddr> = cluster.urls.iter().filter_map(parse).collect();
    let is_local =
        addrs.len() == cluster.urls.len() && addrs.iter().all(|addr| addr.ip().is_loopback());
    is_local && addrs.iter().all(|addr| TcpStream::connect_timeout(addr, PROBE_TIMEOUT).is_err())
}

/// The newest context in the chain whose cluster may still be running.
fn newest_running(mut cluster: Option<Box<Context>>) -> Option<Context> {
    while let Some(found) = cluster {
        if found.name.is_some() || !is_stopped(&found) {
            return Some(*found);
        }
        cluster = found.before;
    }
    None
}

/// Points the context file at this cluster, and restores the previous context on drop.
struct ContextGuard {
    path: PathBuf,
    current: Context,
}

impl ContextGuard {
    fn write(cluster: Context) -> anyhow::Result<Self> {
        let path = context::path()?;
        let before =
            newest_running(Context::read(&path).ok().flatten().map(Box::new)).map(Box::new);
        let current = Context { before, ..cluster };
        current.write(&path)?;
        Ok(Self { path, current })
    }
}

impl Drop for ContextGuard {
    fn drop(&mut self) {
        // Another `quorate dev` may have replaced the context since; it does its own cleanup.
        if Context::read(&self.path).is_ok_and(|now| now.as_ref() == Some(&self.current)) {
            let result = match newest_running(self.current.before.take()) {
                Some(before) => before.write(&self.path),
                None => std::fs::remove_file(&self.path).map_err(Into::into),
            };
            if let Err(error) = result {
                notice(&format!("note: cannot reset {}: {error}", self.path.display()));
            }
        }
    }
}

fn print_info(
    cluster: &LocalCluster,
    guard: Option<&ContextGuard>,
    output: Output,
) -> anyhow::Result<()> {
    let urls = cluster.urls();
    let secret: String = form_urlencoded::byte_serialize(cluster.token().as_bytes()).collect();
    let info = ClusterInfo {
        dashboard: format!("{}/ui/#token={secret}", urls.first().map_or("", String::as_str)),
        urls,
        token: cluster.token().to_owned(),
        data: cluster.dir().to_owned(),
        context: guard.map(|guard| guard.path.clone()),
    };
    if let Some(before) = guard.and_then(|guard| guard.current.before.as_ref()) {
        let before = before.name.clone().unwrap_or_else(|| before.urls.join(","));
        notice(&format!("note: commands now use this cluster instead of {before}, until it stops"));
    }
    output.emit_lines(&info, |info| {
        let saved = match &info.context {
            Some(file) => format!("Both are saved in {}.", file.display()),
            None => "Pass them with --url and --token.".to_owned(),
        };
        let nodes = match info.urls.len() - cluster.servers() {
            0 => format!("{} nodes", info.urls.len()),
            workers => format!("{} servers and {workers} workers", cluster.servers()),
        };
        vec![
            format!("{nodes} running locally, data in {}", info.data.display()),
            format!("url    {}", info.urls.join(",")),
            format!("token  {}", info.token),
            format!("{saved} In another terminal, try:"),
            "  quorate cluster status".to_owned(),
            format!("Dashboard: {}", info.dashboard),
            "Press Ctrl-C to stop.".to_owned(),
        ]
    })
}

/// Shuts the nodes down gracefully. A second signal or a timeout kills them.
async fn stop(mut cluster: LocalCluster, signals: &mut Signals) {
    cluster.request_stop();
    let deadline = Instant::now() + STOP_TIMEOUT;
    while !cluster.all_exited() && Instant::now() < deadline {
        tokio::select! {
            () = tokio::time::sleep(STOP_POLL_INTERVAL) => {}
            _signal = signals.next() => break,
        }
    }
    // Dropping the cluster kills the remaining nodes and removes a temporary directory.
    drop(cluster);
}

fn agents(node: u8) -> Vec<LocalAgent> {
    ["code-indexer", "code-searcher", "dev-echo"]
        .map(|plugin| LocalAgent {
            name: format!("{plugin}-{node}"),
            plugin: plugin.to_owned(),
            slots: 4,
            http: Vec::new(),
            tcp: Vec::new(),
            swarms: Vec::new(),
        })
        .into()
}
