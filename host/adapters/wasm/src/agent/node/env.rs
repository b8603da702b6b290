//! The services that a node provides to an agent: real I/O and time in production, fakes in tests.

use std::sync::Arc;

use bytes::Bytes;
use quorate_types::agent::AgentDetail;
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten};
use quorate_types::http_egress::{EgressError, EgressErrorKind, EgressRequest, EgressResponse};
use quorate_types::kv::{Expect, Revision};
use quorate_types::problem::Problem;
use quorate_types::service::ReplyFuture;
use quorate_types::span::Tracer;
use quorate_types::swarm::{SwarmLeader, SwarmMember, SwarmReply};
use quorate_types::tcp_egress::TcpEgress;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{AgentId, Digest, Incarnation, RequestError, TaskId};

use super::actions::ActionsEnv;
use super::message::{AgentCall, AgentMessage};
use super::workflow::JournalEnv;

/// Severity of an agent's log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Debugging detail.
    Debug,
    /// Normal operation.
    Info,
    /// An unexpected condition.
    Warn,
    /// A failure.
    Error,
}

/// The swarms, agents and gossip keys of an agent's namespace.
pub trait ClusterEnv: Send + Sync {
    /// Returns the name and the incarnation under which the agent is registered.
    fn identity(&self) -> (&str, Incarnation);

    /// Returns the agent's namespace.
    fn namespace(&self) -> &str {
        quorate_types::task::NAMESPACE_DEFAULT
    }

    /// Returns the services behind the interfaces of `quorate:actions`, if there are any.
    fn actions(&self) -> Option<&dyn ActionsEnv> {
        None
    }

    /// Delivers a message at most once.
    fn send(&self, message: AgentMessage) -> ReplyFuture<Result<SwarmReply, RequestError>>;

    /// Lists a swarm's members.
    fn swarm_members(&self, swarm: String) -> ReplyFuture<Result<Vec<SwarmMember>, RequestError>>;

    /// Returns a swarm's leader, or `None` while no member is up.
    fn swarm_leader(&self, swarm: String)
    -> ReplyFuture<Result<Option<SwarmLeader>, RequestError>>;

    /// Lists up to `limit` agents that have all of `capabilities`, starting after `after`.
    fn find_agents(
        &self,
        capabilities: Vec<String>,
        after: Option<AgentId>,
        limit: u32,
    ) -> ReplyFuture<Result<Vec<AgentDetail>, RequestError>>;

    /// Reads a gossip key.
    fn read_gossip(&self, key: &str) -> Result<Option<GossipEntry>, RequestError>;

    /// Puts or deletes a gossip key.
    fn write_gossip(&self, write: GossipWrite) -> Result<GossipWritten, RequestError>;

    /// Lists up to `limit` gossip keys with this prefix, starting after `cursor`.
    fn list_gossip(
        &self,
        prefix: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError>;
}

fn unsupported<T: Send + 'static>(what: &str) -> ReplyFuture<Result<T, RequestError>> {
    let why = format!("{what} is not available in this environment");
    Box::pin(std::future::ready(Err(RequestError::Invalid(why))))
}

/// Node services available to an agent. Storage and network methods fail unless overridden.
pub trait AgentEnv: Send + Sync + 'static {
    /// Milliseconds since 1970-01-01 UTC; virtual in simulation.
    fn now_ms(&self) -> u64;

    /// Sleeps. Work deadlines also use this method, so they follow virtual time in simulation.
    fn sleep(&self, ms: u64) -> ReplyFuture<()> {
        Box::pin(tokio::time::sleep(std::time::Duration::from_millis(ms)))
    }

    /// Logs a line that is already truncated and rate limited. Runs inside the work's span.
    fn log(&self, level: Level, text: &str) {
        match level {
            Level::Debug => tracing::debug!(target: "quorate::agent", "{text}"),
            Level::Info => tracing::info!(target: "quorate::agent", "{text}"),
            Level::Warn => tracing::warn!(target: "quorate::agent", "{text}"),
            Level::Error => tracing::error!(target: "quorate::agent", "{text}"),
        }
    }

    /// Like [`Self::log`], for a line that belongs to an attempt at this task.
    fn log_for_task(&self, _task: TaskId, level: Level, text: &str) {
        self.log(level, text);
    }

    /// Returns the environment variables of a new instance: the agent's settings and secrets.
    fn variables(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// Returns the values that must not appear in the agent's log lines and errors.
    fn secret_values(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns a blob's unverified size in bytes, so that memory can be reserved before the fetch.
    /// The default implementation reads the whole blob.
    fn blob_bytes(&self, digest: Digest) -> ReplyFuture<Result<u64, RequestError>> {
        let content = self.read_blob(digest);
        Box::pin(async move { Ok(u64::try_from(content.await?.len()).unwrap_or(u64::MAX)) })
    }

    /// Returns a whole, verified blob, fetching it from a peer if necessary.
    fn read_blob(&self, _digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        unsupported("blob storage")
    }

    /// Stores a blob durably and returns its digest.
    fn write_blob(&self, _content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        unsupported("blob storage")
    }

    /// Returns the value and modification revision of one of the agent's keys.
    fn get_key(
        &self,
        _key: String,
    ) -> ReplyFuture<Result<Option<(Bytes, Revision)>, RequestError>> {
        unsupported("key-value storage")
    }

    /// Sets a key, or deletes it if the value is `None`. Returns `None` if the precondition fails.
    fn change_key(
        &self,
        _key: String,
        _value: Option<Bytes>,
        _expect: Option<Expect>,
    ) -> ReplyFuture<Result<Option<Revision>, RequestError>> {
        unsupported("key-value storage")
    }

    /// Lists up to `limit` of the agent's keys with this prefix, starting after `after`.
    fn find_keys(
        &self,
        _prefix: String,
        _after: Option<String>,
        _limit: u32,
    ) -> ReplyFuture<Result<Vec<String>, RequestError>> {
        unsupported("key-value storage")
    }

    /// Calls another agent and returns its complete reply.
    fn call(&self, _call: AgentCall) -> ReplyFuture<Result<Bytes, RequestError>> {
        unsupported("calling other agents")
    }

    /// Sends an outbound HTTP request.
    fn send_http(
        &self,
        _request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        let reason = "outbound HTTP is not available in this environment";
        Box::pin(std::future::ready(Err(EgressErrorKind::Invalid.because(reason))))
    }

    /// Returns the hosts that the agent may connect to. Without them, every connection is denied.
    fn tcp(&self) -> Option<Arc<dyn TcpEgress>> {
        None
    }

    /// Sends a request to this node's HTTP API, as a worker of the agent's namespace.
    fn send_api(
        &self,
        _request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        let reason = "the API is not available in this environment";
        Box::pin(std::future::ready(Err(EgressErrorKind::Invalid.because(reason))))
    }

    /// Answers a request of the worker core about one of the agent's own tasks.
    fn serve(&self, _request: WorkRequest) -> ReplyFuture<Result<WorkAnswer, Box<Problem>>> {
        let refusal = unsupported("the API");
        Box::pin(async { refusal.await.map_err(|error| Box::new(error.into())) })
    }

    /// Returns the node's exporter of spans, if it has one.
    fn tracer(&self) -> Option<Arc<dyn Tracer>> {
        None
    }

    /// Whether the agent or its node is stopping, or the node is drained.
    fn is_draining(&self) -> bool {
        false
    }

    /// Returns the services behind the interfaces of `quorate:cluster`, if there are any.
    fn cluster(&self) -> Option<&dyn ClusterEnv> {
        None
    }

    /// Returns the services behind `quorate:workflow`, if there are any.
    fn journals(&self) -> Option<&dyn JournalEnv> {
        None
    }
}

/// An empty environment for the trial instantiation, which only calls `describe`.
pub(crate) struct NoEnv;

impl AgentEnv for NoEnv {
    fn now_ms(&self) -> u64 {
        0
    }

    fn sleep(&self, _ms: u64) -> ReplyFuture<()> {
        Box::pin(std::future::ready(()))
    }

    fn log(&self, _level: Level, _text: &str) {}
}

/// Whether a read or write of a blob that has failed may succeed without anybody's help.
pub(in crate::agent) const fn is_outage(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Unavailable(_) | RequestError::Timeout(_) | RequestError::Busy { .. }
    )
}
