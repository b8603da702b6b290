//! The host environment of agents: blobs, their own keys, calls to other agents, HTTP and TCP.

mod actions;
mod blobs;
mod cluster;
mod journals;
mod locks;
mod network;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_http_egress::{HttpEgress, Proxy, TcpConnections};
use quorate_types::http_egress::{
    EGRESS_BYTES_MAX, EgressError, EgressErrorKind, EgressRequest, EgressResponse, LocalApi,
};
use quorate_types::kv::{
    AGENT_KEY_PREFIX, ClientId, Expect, KvOperation, KvRead, KvReadResult, KvRequest, KvResponse,
    Op, OpResult, OperationResult, RequestId, RequestIdAllocator, Revision, Value,
    is_unmet_expectation,
};
use quorate_types::problem::Problem;
use quorate_types::service::op::{self, unexpected_reply};
use quorate_types::service::{Consistency, NodePhase, ReplyFuture};
use quorate_types::span::Tracer;
use quorate_types::tcp_egress::TcpEgress;
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{AgentId, Digest, Incarnation, NodeService, Payload, RequestError, TaskId};
use quorate_wasm::agent::workflow::JournalEnv;
use quorate_wasm::{AgentCall, AgentEnv, ClusterEnv};
use tokio::sync::Notify;

use crate::plugins::variables::Variables;
use crate::secrets::entropy;
pub(crate) use actions::ActionLimits;
use network::HeldTcp;
pub(crate) use network::{AgentNetwork, NodeRules};

/// Timeout of key operations, which outlasts an election. The agent's work blocks meanwhile.
const KV_TIMEOUT_MS: u64 = 10_000;
/// The pause before a newly promoted agent repeats a write, while its shard adopts the promotion.
const ADOPTION_PAUSE: Duration = Duration::from_millis(20);

/// An agent that has a primary or a standby, with which it shares one set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Role {
    /// The writer's identity, by which the log fences a replaced primary.
    pub(crate) writer: (AgentId, Incarnation),
    /// The plugin name under which the role's keys are stored.
    pub(crate) key_owner: String,
}

type Answer = ReplyFuture<Result<WorkAnswer, Box<Problem>>>;

/// Set once the node runs. The reference is weak because the node owns the agents.
#[derive(Default)]
struct ServiceSlot(OnceLock<Weak<dyn NodeService>>);

impl ServiceSlot {
    fn get(&self) -> Result<Arc<dyn NodeService>, RequestError> {
        let away = |what: &str| RequestError::Unavailable(format!("the node {what}"));
        let service = self.0.get().ok_or_else(|| away("is starting"))?;
        service.upgrade().ok_or_else(|| away("has stopped"))
    }
}

pub(crate) struct SharedEnv {
    service: Arc<ServiceSlot>,
    /// Set and weak like the service, because the API refers to the node too.
    api: OnceLock<Weak<dyn LocalApi>>,
    request_ids: Mutex<RequestIdAllocator>,
    http: HttpEgress,
    tcp: TcpConnections,
}

fn client() -> ClientId {
    ClientId(u128::from_le_bytes(entropy()))
}

/// Marks the error of an unanswered write, which may have been committed. An agent that repeats the
/// write gets a new request id, so the log would apply both.
#[expect(clippy::wildcard_enum_match_arm, reason = "every other error is an answer")]
fn in_doubt(error: RequestError) -> RequestError {
    match error {
        RequestError::Unavailable(why) => RequestError::Unavailable(RequestError::with_doubt(&why)),
        RequestError::Timeout(why) => RequestError::Timeout(RequestError::with_doubt(&why)),
        other => other,
    }
}

impl SharedEnv {
    pub(crate) fn new(proxy: Option<Proxy>) -> Self {
        let service = Arc::<ServiceSlot>::default();
        let slot = Arc::clone(&service);
        let members = move || Ok(slot.get().map_err(std::io::Error::other)?.member_addresses());

        Self {
            service,
            api: OnceLock::new(),
            request_ids: Mutex::new(RequestIdAllocator::new(client())),
            http: HttpEgress::in_cluster(proxy, Box::new(members)),
            tcp: TcpConnections::default(),
        }
    }

    pub(crate) fn open(&self, service: &Arc<dyn NodeService>) {
        let is_first = self.service.0.set(Arc::downgrade(service)).is_ok();
        assert!(is_first, "the service is attached only once");
    }

    pub(crate) fn attach_api(&self, api: &Arc<dyn LocalApi>) {
        let is_first = self.api.set(Arc::downgrade(api)).is_ok();
        assert!(is_first, "the API is attached only once");
    }

    /// `None` while the node starts or stops.
    pub(super) fn api(&self) -> Option<Arc<dyn LocalApi>> {
        self.api.get()?.upgrade()
    }

    pub(super) fn service(&self) -> Result<Arc<dyn NodeService>, RequestError> {
        self.service.get()
    }

    async fn read(&self, read: KvRead) -> Result<KvReadResult, RequestError> {
        let request = op::kv_read(vec![read], Consistency::Linearizable);
        let (mut found, _stale) = self.service()?.send(request, KV_TIMEOUT_MS).await?;
        found.pop().unwrap_or_else(|| Err(unexpected_reply()))
    }

    async fn change(
        &self,
        namespace: String,
        op: Op,
        writer: Option<(AgentId, Incarnation)>,
    ) -> Result<OpResult, RequestError> {
        let service = self.service()?;
        if let Op::Put { key, value, .. } = &op {
            service.check_agents_key(&namespace, key, value.0.len())?;

            let values = vec![Payload::Inline(value.0.clone())];
            service.screen_values(&[namespace.clone()].into(), values, KV_TIMEOUT_MS).await?;
        }

        let result = self.apply(namespace, KvOperation::Op(op), writer).await.map_err(in_doubt)?;
        let OperationResult::Op(done) = result else { return Err(unexpected_reply()) };
        Ok(done)
    }

    async fn apply(
        &self,
        namespace: String,
        operation: KvOperation,
        writer: Option<(AgentId, Incarnation)>,
    ) -> Result<OperationResult, RequestError> {
        let service = self.service()?;
        let guard = RequestIdGuard::next(&self.request_ids);
        let request = KvRequest {
            namespace,
            request_id: Some(guard.request_id),
            operations: vec![operation],
        };
        let mut answers = match writer {
            Some(writer) => write_fenced(&*service, writer, request).await?,
            None => service.send(op::kv(vec![request]), KV_TIMEOUT_MS).await?,
        };
        answers.pop().and_then(|mut each| each.pop()).ok_or_else(unexpected_reply)?
    }
}

/// Writes as the primary of a role. The log rejects the write if the agent has been replaced.
async fn write_fenced(
    service: &dyn NodeService,
    (agent, incarnation): (AgentId, Incarnation),
    request: KvRequest,
) -> Result<Vec<KvResponse>, RequestError> {
    let deadline = tokio::time::Instant::now() + Duration::from_millis(KV_TIMEOUT_MS);
    loop {
        let write = op::agent_kv(agent, incarnation, request.clone());
        match service.send(write, KV_TIMEOUT_MS).await {
            Err(RequestError::Busy { .. }) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(ADOPTION_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// A request id that is released on drop, so that the log can forget it.
struct RequestIdGuard<'a> {
    request_ids: &'a Mutex<RequestIdAllocator>,
    request_id: RequestId,
}

impl<'a> RequestIdGuard<'a> {
    fn next(request_ids: &'a Mutex<RequestIdAllocator>) -> Self {
        let request_id = request_ids.lock().next(client);
        Self { request_ids, request_id }
    }
}

impl Drop for RequestIdGuard<'_> {
    fn drop(&mut self) {
        self.request_ids.lock().done(&self.request_id);
    }
}

#[derive(Clone)]
pub(crate) struct AgentEnvironment {
    pub(crate) shared_env: Arc<SharedEnv>,
    pub(crate) namespace: String,
    /// The name under which the agent is registered.
    pub(crate) name: String,
    pub(crate) incarnation: Incarnation,
    pub(crate) log: crate::plugins::agent_logs::AgentLog,
    /// The name that the component declares.
    pub(crate) plugin: String,
    pub(crate) network: AgentNetwork,
    pub(crate) variables: Arc<Variables>,
    pub(crate) role: Option<Role>,
    pub(crate) action_limits: ActionLimits,
    /// Whether the agent is a replica that its deployment is stopping.
    pub(crate) is_stopping: Arc<AtomicBool>,
    /// Set in the leader's trial of a worker's source, which must have no effect. A request then
    /// only notifies this.
    pub(crate) on_request: Option<Arc<Notify>>,
}

impl AgentEnvironment {
    /// The answer to a request during a trial, which never comes.
    fn hold_request(&self) -> Option<ReplyFuture<Result<EgressResponse, EgressError>>> {
        self.on_request.as_ref()?.notify_one();
        Some(Box::pin(std::future::pending()))
    }

    /// The prefix of the agent's keys. Plugin names contain no `/`.
    fn root(&self) -> String {
        let owner = self.role.as_ref().map_or(&self.plugin, |role| &role.key_owner);
        format!("{AGENT_KEY_PREFIX}{owner}/")
    }
}

impl AgentEnv for AgentEnvironment {
    fn now_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn journals(&self) -> Option<&dyn JournalEnv> {
        Some(self)
    }

    fn cluster(&self) -> Option<&dyn ClusterEnv> {
        Some(self)
    }

    fn log(&self, level: quorate_wasm::Level, text: &str) {
        self.log.write(level, text);
    }

    fn log_for_task(&self, task: TaskId, level: quorate_wasm::Level, text: &str) {
        self.log.write_for(Some(task), level, text);
    }

    fn variables(&self) -> Vec<(String, String)> {
        self.variables.all()
    }

    fn secret_values(&self) -> Vec<String> {
        self.variables.secret_values()
    }

    fn blob_bytes(&self, digest: Digest) -> ReplyFuture<Result<u64, RequestError>> {
        let service = self.shared_env.service();
        Box::pin(async move { service?.blob_bytes(digest).await })
    }

    fn read_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        let (service, namespace) = (self.shared_env.service(), self.namespace.clone());
        Box::pin(async move { blobs::read(&*service?, namespace, digest).await })
    }

    fn write_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        let (service, namespace) = (self.shared_env.service(), self.namespace.clone());
        Box::pin(async move { blobs::write(&*service?, namespace, content).await })
    }

    fn get_key(&self, key: String) -> ReplyFuture<Result<Option<(Bytes, Revision)>, RequestError>> {
        let (shared_env, namespace) = (Arc::clone(&self.shared_env), self.namespace.clone());
        let key = self.root() + &key;
        Box::pin(async move {
            let found = shared_env.read(KvRead::Get { namespace, key }).await?;
            let KvReadResult::Get(record, _as_of) = found else { return Err(unexpected_reply()) };
            Ok(record.map(|record| (record.value.0, record.modified)))
        })
    }

    fn change_key(
        &self,
        key: String,
        value: Option<Bytes>,
        expect: Option<Expect>,
    ) -> ReplyFuture<Result<Option<Revision>, RequestError>> {
        let (shared_env, namespace) = (Arc::clone(&self.shared_env), self.namespace.clone());
        let key = self.root() + &key;
        let writer = self.role.as_ref().map(|role| role.writer);
        let op = match value {
            Some(value) => Op::Put { key, value: Value(value), lease: None, expect },
            None => Op::Delete { key, expect },
        };
        Box::pin(async move {
            match shared_env.change(namespace, op, writer).await {
                Ok(OpResult::Put { revision, .. }) => Ok(Some(revision)),
                Ok(OpResult::Deleted { revision, .. }) => Ok(Some(revision.unwrap_or_default())),
                Ok(OpResult::Got(_)) => Err(unexpected_reply()),
                Err(error) if is_unmet_expectation(&error) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    fn find_keys(
        &self,
        prefix: String,
        after: Option<String>,
        limit: u32,
    ) -> ReplyFuture<Result<Vec<String>, RequestError>> {
        let (shared_env, namespace) = (Arc::clone(&self.shared_env), self.namespace.clone());
        let root = self.root();
        let prefix = format!("{root}{prefix}");
        let cursor = after.map(|key| format!("{root}{key}"));
        Box::pin(async move {
            let (mut cursor, mut found) = (cursor, Vec::new());
            // A page can end early because of its size.
            loop {
                let left = limit - u32::try_from(found.len()).unwrap_or(limit);
                let (namespace, prefix) = (namespace.clone(), prefix.clone());
                let range = KvRead::Range { namespace, prefix, cursor, limit: left };
                let KvReadResult::Range(page) = shared_env.read(range).await? else {
                    return Err(unexpected_reply());
                };
                let own = |key: &str| key.strip_prefix(&root).map(str::to_owned);
                found.extend(page.keys.iter().filter_map(|record| own(&record.key)));
                cursor = page.cursor;
                if cursor.is_none() || found.len() >= usize::try_from(limit).unwrap_or(usize::MAX) {
                    return Ok(found);
                }
            }
        })
    }

    fn call(&self, call: AgentCall) -> ReplyFuture<Result<Bytes, RequestError>> {
        let service = self.shared_env.service();
        let AgentCall { capability, content_type, body, deadline_ms, idempotent, trace } = call;
        let spec = CallSpec {
            namespace: self.namespace.clone(),
            capabilities: vec![capability],
            content_type,
            body,
            deadline_ms,
            idempotent,
            trace,
            parent: None,
            key: None,
            broadcast: None,
            hints: None,
            http: None,
        };
        Box::pin(async move {
            let mut events = service?.call(spec);
            let mut reply = BytesMut::new();
            while let Some(event) = events.next().await {
                let CallEvent::Chunk(chunk) = event? else { return Ok(reply.freeze()) };
                if reply.len() + chunk.len() > EGRESS_BYTES_MAX {
                    let bytes = |count| u64::try_from(count).unwrap_or(u64::MAX);
                    let (got, limit) = (bytes(reply.len() + chunk.len()), bytes(EGRESS_BYTES_MAX));
                    let what = "the reply".to_owned();
                    return Err(RequestError::TooLarge { what, got, limit });
                }
                reply.extend_from_slice(&chunk);
            }
            Err(RequestError::Agent("the reply stream ended unexpectedly".to_owned()))
        })
    }

    fn send_http(
        &self,
        request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        if let Some(held) = self.hold_request() {
            return held;
        }
        let shared_env = Arc::clone(&self.shared_env);
        let hosts = self.network.http.clone();
        Box::pin(async move { shared_env.http.send(&hosts, request).await })
    }

    fn tcp(&self) -> Option<Arc<dyn TcpEgress>> {
        Some(match &self.on_request {
            Some(on_request) => Arc::new(HeldTcp(Arc::clone(on_request))),
            None => Arc::clone(&self.network.tcp),
        })
    }

    fn send_api(&self, request: EgressRequest) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        if let Some(held) = self.hold_request() {
            return held;
        }
        match self.shared_env.api() {
            Some(api) => api.send(&self.namespace, &self.name, request),
            None => {
                let error = EgressErrorKind::Refused.because("the node is starting or stopping");
                Box::pin(std::future::ready(Err(error)))
            }
        }
    }

    fn serve(&self, request: WorkRequest) -> Answer {
        let Some(api) = self.shared_env.api() else {
            let error = RequestError::Unavailable("the node is starting or stopping".to_owned());
            return Box::pin(std::future::ready(Err(Box::new(error.into()))));
        };
        api.serve(&self.namespace, &self.name, request)
    }

    fn tracer(&self) -> Option<Arc<dyn Tracer>> {
        self.shared_env.service().ok()?.tracer().cloned()
    }

    fn is_draining(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
            || self.shared_env.service().is_ok_and(|node| node.phase() != NodePhase::Serving)
    }
}

#[cfg(test)]
mod tests;
