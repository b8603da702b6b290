//! Runs an agent once without a cluster, under a node's limits.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::deployment::DeploymentSpec;
use quorate_types::http_egress::{EgressError, EgressRequest, EgressResponse};
use quorate_types::progress::{AgentUpdate, Listener};
use quorate_types::routing::Metrics;
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::TcpEgress;
use quorate_types::text::error_chain;
use quorate_types::{Digest, Payload};

use super::InMemoryEnv;
use crate::agent::actions::routable;
use crate::agent::{
    AgentEnv, AgentHost, AgentSettings, Completion, Grants, Level, SharedFolder, Turn, Work,
};
use crate::compile::cache::CompileCache;
use crate::engine::CompileMode;
use crate::files::{AgentFiles, FileError, FileStore};
use crate::limits::{AgentLimits, Class};

/// The real parts of a local run. Keys, blobs and the cluster exist only in memory.
pub trait Machine: Send + Sync {
    /// Returns the agent's environment variables.
    fn variables(&self) -> Vec<(String, String)>;
    /// Milliseconds since 1970-01-01 UTC.
    fn now_ms(&self) -> u64;
    /// Shows a log line.
    fn log(&self, level: Level, text: &str);
    /// Sends an outbound HTTP request.
    fn send_http(&self, request: EgressRequest)
    -> ReplyFuture<Result<EgressResponse, EgressError>>;
    /// Returns the hosts that the agent may connect to.
    fn tcp(&self) -> Option<Arc<dyn TcpEgress>>;
}

type WriteReply = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// An agent with the settings of a local run.
pub struct LocalRun<'a> {
    /// The component or module.
    pub component: &'a [u8],
    /// The name of a WASI program.
    pub name: &'a str,
    /// The grants.
    pub grants: Grants,
    /// The settings of the instance.
    pub spec: &'a DeploymentSpec,
    /// The blobs of all its mounts.
    pub archives: BTreeMap<Digest, Bytes>,
    /// A directory in which compiled code is kept for the next run, if it is usable.
    pub cache_dir: Option<PathBuf>,
    /// The name of a new session, if the work is its first turn.
    pub session: Option<&'a str>,
}

/// Passes the agent's reply to `write`, or returns a human-readable error. Work without a capability
/// goes to the agent's only one. Needs a tokio runtime with timers.
pub async fn run_agent(
    run: LocalRun<'_>,
    mut work: Work,
    machine: Box<dyn Machine>,
    write: WriteReply,
) -> Result<(), String> {
    let LocalRun { component, name, grants, spec, archives, cache_dir, session } = run;
    let class = Class::of_agent(component).map_err(|error| error_chain(&error))?;
    let host = local_host(AgentLimits::of(class), cache_dir)?;
    let agent = host.admit_named(component, grants, name).map_err(|error| error_chain(&error))?;
    agent.check_settings(spec)?;
    let settings = local_settings(spec, archives)
        .map_err(|error| format!("cannot unpack a mount: {error}"))?;

    if work.capability.is_empty() {
        work.capability = match routable(&agent.descriptor().capabilities).names() {
            [] => return Err("the agent declares no capability".to_owned()),
            [only] => only.clone(),
            several => {
                let names = several.join(", ");
                return Err(format!("the agent has several capabilities; pass one to -c: {names}"));
            }
        };
    }

    let env: Arc<dyn AgentEnv> = Arc::new(InMemoryEnv::on(machine));
    let held = Arc::new(Mutex::new(Vec::new()));
    let hold = Arc::clone(&held);
    let stream = spec.stream_output.then(|| Arc::clone(&write));
    let console = Arc::clone(&env);
    let listener: Listener = Arc::new(move |update| {
        match update {
            AgentUpdate::Chunk(part) | AgentUpdate::Part(part) => match &stream {
                Some(write) => write(&part),
                None => hold.lock().extend_from_slice(&part),
            },
            AgentUpdate::Metrics(metrics) => console.log(Level::Info, &metrics_line(&metrics)),
            AgentUpdate::Started | AgentUpdate::Progress(_) | AgentUpdate::Head(_) => {}
        }
        Ok(())
    });

    let seed = getrandom::u64().map_err(|error| error.to_string())?;
    let deadline = tokio::time::sleep(Duration::from_millis(work.deadline_ms));
    let mut instance = agent.start(Arc::clone(&env), seed).with_settings(Arc::clone(&settings));
    let turn = session.map(|name| Turn { session: name.to_owned(), state: Some(BTreeMap::new()) });
    let ended = instance.execute(work, turn, Some(listener), None).await;
    let Completion { result, effects } = ended.map_err(|fault| fault.to_string())?;

    for (key, value) in effects.unwrap_or_default().state {
        env.log(Level::Info, &change_line(&key, value));
    }
    let last = match result {
        Payload::Inline(bytes) => bytes,
        Payload::Blob { digest, .. } => {
            env.read_blob(digest).await.map_err(|error| error.to_string())?
        }
    };
    write(&held.lock());
    write(&last);

    tokio::select! {
        biased;
        () = settings.background_ended() => {}
        () = deadline => env.log(Level::Warn, "the deadline stopped the work behind the response"),
    }
    Ok(())
}

/// Lets a worker's interpreter do the job that its variables name, with folders of this machine.
/// Needs a tokio runtime with timers.
pub async fn run_interpreter(
    interpreter: &[u8],
    folders: &[SharedFolder],
    cache_dir: Option<PathBuf>,
    machine: Box<dyn Machine>,
) -> Result<(), String> {
    let limits = AgentLimits { log_lines_max: u32::MAX, ..AgentLimits::interpreted() };
    let host = local_host(limits, cache_dir)?;
    host.interpret(interpreter, Arc::new(InMemoryEnv::on(machine)), folders).await
}

fn local_host(limits: AgentLimits, cache_dir: Option<PathBuf>) -> Result<AgentHost, String> {
    let cache = cache_dir.and_then(|dir| CompileCache::open(&dir).ok()).map(Arc::new);
    let host = AgentHost::new(limits.for_slots(1), cache).map_err(|error| error_chain(&error))?;
    Ok(host.with_compile_mode(CompileMode::Parallel))
}

/// Returns settings whose files are in the system's temporary directory.
pub(super) fn local_settings(
    spec: &DeploymentSpec,
    archives: BTreeMap<Digest, Bytes>,
) -> Result<Arc<AgentSettings>, FileError> {
    let store = FileStore::temporary()?;
    let mut unpacked = BTreeMap::new();
    for (digest, archive) in archives {
        unpacked.insert(digest, store.unpack(digest, &archive)?);
    }
    Ok(Arc::new(AgentSettings::of(spec).with_files(AgentFiles::new(&store, spec, &unpacked))))
}

fn change_line(key: &str, value: Option<Payload>) -> String {
    match value {
        Some(Payload::Inline(bytes)) => {
            format!("set `{key}` to {}", String::from_utf8_lossy(&bytes))
        }
        Some(Payload::Blob { size, .. }) => format!("set `{key}` to {size} bytes"),
        None => format!("deleted `{key}`"),
    }
}

fn metrics_line(metrics: &Metrics) -> String {
    let values = metrics.iter().map(|(name, value)| match value.get() {
        Some(value) => format!("{name}={value}"),
        None => format!("{name}=(not finite)"),
    });
    format!("reported the metrics [{}]", values.collect::<Vec<_>>().join(", "))
}
