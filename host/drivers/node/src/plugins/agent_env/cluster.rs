//! An agent's access to swarms, the registry and gossip keys. Every request names the agent's own
//! namespace, which the agent cannot choose.

use std::convert::identity;

use quorate_types::agent::{AgentDetail, AgentQuery};
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten};
use quorate_types::service::{Consistency, ReplyFuture};
use quorate_types::service::{TypedRequest, op};
use quorate_types::swarm::{Envelope, SwarmLeader, SwarmMember, SwarmReply};
use quorate_types::{AgentId, Incarnation, RequestError};
use quorate_wasm::agent::actions::ActionsEnv;
use quorate_wasm::{AgentMessage, ClusterEnv};

use super::AgentEnvironment;

/// Timeout of linearizable reads, which outlasts an election.
const READ_TIMEOUT_MS: u64 = 10_000;

impl AgentEnvironment {
    pub(super) fn envelope(&self, message: AgentMessage) -> Envelope {
        let AgentMessage { to, capability, content_type, body, trace, .. } = message;
        let namespace = self.namespace.clone();
        Envelope { namespace, to, capability, content_type, body, trace, parent: None }
    }

    /// Sends a request, and maps its reply.
    fn ask<T: 'static, U: 'static>(
        &self,
        request: TypedRequest<T>,
        timeout_ms: u64,
        map: fn(T) -> U,
    ) -> ReplyFuture<Result<U, RequestError>> {
        let service = self.shared_env.service();
        Box::pin(async move { service?.send(request, timeout_ms).await.map(map) })
    }
}

impl ClusterEnv for AgentEnvironment {
    fn namespace(&self) -> &str {
        &self.namespace
    }

    fn identity(&self) -> (&str, Incarnation) {
        (&self.name, self.incarnation)
    }

    fn actions(&self) -> Option<&dyn ActionsEnv> {
        Some(self)
    }

    fn send(&self, message: AgentMessage) -> ReplyFuture<Result<SwarmReply, RequestError>> {
        let (timeout_ms, envelope) = (message.timeout_ms, self.envelope(message));
        self.ask(op::send(envelope, Consistency::Linearizable), timeout_ms, identity)
    }

    fn swarm_members(&self, swarm: String) -> ReplyFuture<Result<Vec<SwarmMember>, RequestError>> {
        let request = op::swarm(self.namespace.clone(), swarm, Consistency::Linearizable);
        self.ask(request, READ_TIMEOUT_MS, |swarm| swarm.members)
    }

    fn swarm_leader(
        &self,
        swarm: String,
    ) -> ReplyFuture<Result<Option<SwarmLeader>, RequestError>> {
        let request = op::swarm_leader(self.namespace.clone(), swarm, Consistency::Linearizable);
        self.ask(request, READ_TIMEOUT_MS, identity)
    }

    fn find_agents(
        &self,
        capabilities: Vec<String>,
        after: Option<AgentId>,
        limit: u32,
    ) -> ReplyFuture<Result<Vec<AgentDetail>, RequestError>> {
        let query = AgentQuery {
            namespace: Some(self.namespace.clone()),
            capabilities: capabilities.into(),
            callable: false,
            after,
            limit: Some(limit),
        };
        self.ask(op::find_agents(query, Consistency::Linearizable), READ_TIMEOUT_MS, |page| {
            page.agents
        })
    }

    fn read_gossip(&self, key: &str) -> Result<Option<GossipEntry>, RequestError> {
        self.shared_env.service()?.gossip()?.get(&self.namespace, key)
    }

    fn write_gossip(&self, write: GossipWrite) -> Result<GossipWritten, RequestError> {
        self.shared_env.service()?.gossip()?.write_one(&self.namespace, write)
    }

    fn list_gossip(
        &self,
        prefix: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError> {
        self.shared_env.service()?.gossip()?.list(&self.namespace, prefix, cursor, limit)
    }
}
