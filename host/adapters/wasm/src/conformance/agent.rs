//! Conformance checks for agents, and an in-memory environment to run them in.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::deployment::DeploymentSpec;
use quorate_types::http_egress::{EgressError, EgressRequest, EgressResponse};
use quorate_types::kv::{Expect, Revision};
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::TcpEgress;
use quorate_types::text::{clipped, error_chain};
use quorate_types::{Digest, Index, Payload, RequestError, TraceId};

use super::lone_cluster::LoneCluster;
use super::run::local_settings;
use super::{Check, Machine, check_size};
use crate::agent::Shape;
use crate::agent::{
    AgentComponent, AgentEnv, AgentFault, AgentHost, ClusterEnv, Grant, Grants, Level, Work,
    WorkKind,
};
use crate::engine::CompileMode;
use crate::error::HostError;
use crate::inspect::ComponentInfo;
use crate::limit_classes::{agent_shapes, classify};
use crate::limits::{AgentLimits, Class};
use crate::source::{Bundle, Source};

const WORK_MS_MAX: u64 = 10_000;
const SHOWN_BYTES_MAX: usize = 60;

/// Checks an agent by sending `input` to its first capability. Needs a tokio runtime with timers.
pub async fn check_agent(component: &[u8], input: Bytes) -> Result<Vec<Check>, HostError> {
    let host = AgentHost::new(AgentLimits::trial(), None)?.with_compile_mode(CompileMode::Parallel);
    let agent = match host.admit(component, Grants::ALL) {
        Ok(agent) => agent,
        Err(error) => return Ok(vec![Check::of("world", Err(error_chain(&error)))]),
    };
    // The limits of a component apply to a worker's interpreter, without its packages.
    let component = Bundle::read(component).ok().flatten().map_or(component, |it| it.interpreter);
    let classify = classify(component, &agent_shapes());
    let class = classify.as_ref().map_or(Class::Interpreted, |(class, _why)| *class);
    let shape = AgentLimits::of(class).shape;
    let size = check_size(component, &classify, &shape, agent.check_needs(&shape));
    let size = Check::of("size", size);
    let descriptor = agent.descriptor();
    let world = Check::of("world", Ok(describes(&agent, component)));
    let capabilities = crate::agent::actions::routable(&descriptor.capabilities);
    let Some(capability) = capabilities.names().first() else {
        let nothing = "the agent declares no capability, so no work can be routed to it";
        return Ok(vec![world, size, Check::of("work", Err(nothing.to_owned()))]);
    };
    // Its handlers need a cluster.
    if agent.is_source() {
        return Ok(vec![world, size]);
    }
    let env = Arc::new(InMemoryEnv::default());
    let work = Work {
        kind: WorkKind::Task,
        id: "t0000000000000001".to_owned(),
        attempt: 1,
        lease: None,
        capability: capability.clone(),
        content_type: "text/plain".to_owned(),
        input: Payload::Inline(input),
        trace: TraceId(1),
        deadline_ms: WORK_MS_MAX,
        http: None,
    };
    let settings = local_settings(&DeploymentSpec::default(), BTreeMap::new()).unwrap_or_default();
    let mut instance =
        agent.start(Arc::clone(&env) as Arc<dyn AgentEnv>, 7).with_settings(settings);
    let first = instance.handle(work.clone()).await;
    let again = instance.handle(Work { attempt: 2, ..work }).await;
    let lines = env.lines.lock().join("; ");
    let logged = if lines.is_empty() { "nothing".to_owned() } else { clipped(lines, 200) };
    Ok(vec![
        world,
        size,
        Check::of("work", answered(first)),
        Check::of("the same again", answered(again)),
        Check::of("log", Ok(logged)),
    ])
}

/// Returns the name from an agent's descriptor, or a human-readable error. A WASI program has none.
pub fn agent_name(component: &[u8]) -> Result<Option<String>, String> {
    if let Some(source) = Source::read(component).map_err(|error| error_chain(&error))? {
        return Ok(Some(source.description.name));
    }

    let shape = ComponentInfo::read(component).and_then(|outline| Shape::of(&outline));
    if shape.map_err(|error| error_chain(&error))? != Shape::Working {
        return Ok(None);
    }
    Ok(Some(admit_on_trial(component, Grants::ALL)?.descriptor().name.clone()))
}

/// Compiles an agent quickly and under relaxed limits, in order to inspect it.
pub fn admit_on_trial(component: &[u8], grants: Grants) -> Result<Arc<AgentComponent>, String> {
    let host = AgentHost::new(AgentLimits::trial(), None).map_err(|error| error_chain(&error))?;
    let host = host.with_compile_mode(CompileMode::Unoptimized);
    host.admit(component, grants).map_err(|error| error_chain(&error))
}

fn describes(agent: &AgentComponent, component: &[u8]) -> String {
    let imports = ComponentInfo::read(component).map_or(Vec::new(), |outline| outline.imports);
    let uses = |grant: &Grant| {
        imports.iter().any(|it| {
            Grant::of_import(it) == Some(*grant) || Grant::of_wasi_import(it).contains(grant)
        })
    };
    let granted: Vec<&str> = Grant::ALL.into_iter().filter(uses).map(Grant::name).collect();
    let granted = if granted.is_empty() { "nothing".to_owned() } else { granted.join(", ") };
    if agent.is_program() {
        return format!("a WASI program that imports {granted}");
    }
    let descriptor = agent.descriptor();
    let capabilities = descriptor.capabilities.names().join(", ");
    format!("an agent, `{}`, that can {capabilities} and imports {granted}", descriptor.name)
}

/// Rejecting the input passes the check, because only the author knows which input is valid.
fn answered(answer: Result<Payload, AgentFault>) -> Result<String, String> {
    match answer {
        Ok(Payload::Inline(bytes)) => {
            let text = clipped(String::from_utf8_lossy(&bytes).into_owned(), SHOWN_BYTES_MAX);
            Ok(format!("{} bytes: {text:?}", bytes.len()))
        }
        Ok(Payload::Blob { digest, size }) => {
            Ok(format!("{size} bytes in blob {}", digest.short()))
        }
        Err(AgentFault::Invalid(reason)) => Ok(format!("this input is refused: {reason}")),
        Err(fault) => Err(error_chain(&fault)),
    }
}

/// An agent environment with in-memory blobs, keys, gossip keys and log, and a frozen clock.
#[derive(Default)]
pub(crate) struct InMemoryEnv {
    blobs: Mutex<BTreeMap<Digest, Bytes>>,
    lines: Mutex<Vec<String>>,
    keys: Mutex<BTreeMap<String, (Bytes, Revision)>>,
    cluster: LoneCluster,
    /// Replaces the clock and the log, and adds variables and the network.
    machine: Option<Box<dyn Machine>>,
}

impl InMemoryEnv {
    pub(super) fn on(machine: Box<dyn Machine>) -> Self {
        Self { machine: Some(machine), ..Self::default() }
    }
}

impl AgentEnv for InMemoryEnv {
    fn now_ms(&self) -> u64 {
        self.machine.as_ref().map_or(1_767_225_600_000, |machine| machine.now_ms())
    }

    fn variables(&self) -> Vec<(String, String)> {
        self.machine.as_ref().map_or(Vec::new(), |machine| machine.variables())
    }

    fn send_http(
        &self,
        request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        match &self.machine {
            Some(machine) => machine.send_http(request),
            None => crate::agent::NoEnv.send_http(request),
        }
    }

    fn tcp(&self) -> Option<Arc<dyn TcpEgress>> {
        self.machine.as_ref()?.tcp()
    }

    fn cluster(&self) -> Option<&dyn ClusterEnv> {
        Some(&self.cluster)
    }

    fn log(&self, level: Level, text: &str) {
        match &self.machine {
            Some(machine) => machine.log(level, text),
            None => self.lines.lock().push(text.to_owned()),
        }
    }

    fn get_key(&self, key: String) -> ReplyFuture<Result<Option<(Bytes, Revision)>, RequestError>> {
        let keys = self.keys.lock();
        Box::pin(std::future::ready(Ok(keys.get(&key).cloned())))
    }

    fn change_key(
        &self,
        key: String,
        value: Option<Bytes>,
        expect: Option<Expect>,
    ) -> ReplyFuture<Result<Option<Revision>, RequestError>> {
        let mut keys = self.keys.lock();
        let known = keys.get(&key).map(|(_value, revision)| *revision);
        let as_expected = match expect {
            Some(Expect::Absent) => known.is_none(),
            Some(Expect::Modified(revision)) => known == Some(revision),
            Some(Expect::Present | Expect::Version(_) | Expect::Value(_)) | None => true,
        };
        let newest = keys.values().map(|(_value, revision)| revision.index.0).max();
        let revision = Revision::end_of(Index(newest.unwrap_or(0) + 1));
        if as_expected {
            match value {
                Some(value) => keys.insert(key, (value, revision)),
                None => keys.remove(&key),
            };
        }
        Box::pin(std::future::ready(Ok(as_expected.then_some(revision))))
    }

    fn find_keys(
        &self,
        prefix: String,
        after: Option<String>,
        limit: u32,
    ) -> ReplyFuture<Result<Vec<String>, RequestError>> {
        let keys = self.keys.lock();
        let wanted = |key: &&String| {
            key.starts_with(&prefix) && after.as_ref().is_none_or(|after| *key > after)
        };
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let found = keys.keys().filter(wanted).take(limit).cloned().collect();
        Box::pin(std::future::ready(Ok(found)))
    }

    fn read_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        let blobs = self.blobs.lock();
        let none = || RequestError::NotFound(format!("blob {digest}"));
        Box::pin(std::future::ready(blobs.get(&digest).cloned().ok_or_else(none)))
    }

    fn write_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        let digest = Digest::of(&content);
        self.blobs.lock().insert(digest, content);
        Box::pin(std::future::ready(Ok(digest)))
    }
}
