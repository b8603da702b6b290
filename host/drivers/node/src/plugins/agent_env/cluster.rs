//! An agent's access to swarms, the registry and gossip keys. Every request names the agent's own
//! namespace, which the agent cannot choose.

use quorate_types::agent::{AgentDetail, AgentQuery};
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten};
use quorate_types::service::{Consistency, ReplyFuture};
use quorate_types::swarm::{Envelope, SwarmLeader, SwarmMember, SwarmReply, SwarmRequest};
use quorate_types::{AgentId, Incarnation, Reply, Request, RequestError};
use quorate_wasm::{AgentMessage, ClusterEnv};

use super::{AgentEnvironment, unexpected_reply};

/// Timeout of linearizable reads, which outlasts an election.
const READ_TIMEOUT_MS: u64 = 10_000;

impl AgentEnvironment {
    fn swarm_request(
        &self,
        request: SwarmRequest,
        timeout_ms: u64,
    ) -> ReplyFuture<Result<SwarmReply, RequestError>> {
        let service = self.shared_env.service();
        Box::pin(async move {
            let request = Request::Swarm(request, Consistency::Linearizable);
            let reply = service?.request(request, timeout_ms);
            let Reply::Swarm(reply) = reply.await? else { return Err(unexpected_reply()) };
            Ok(reply)
        })
    }
}

impl ClusterEnv for AgentEnvironment {
    fn identity(&self) -> (&str, Incarnation) {
        (&self.name, self.incarnation)
    }

    fn send(&self, message: AgentMessage) -> ReplyFuture<Result<SwarmReply, RequestError>> {
        let AgentMessage { to, capability, content_type, body, timeout_ms, trace } = message;
        let namespace = self.namespace.clone();
        let envelope =
            Envelope { namespace, to, capability, content_type, body, trace, parent: None };
        self.swarm_request(SwarmRequest::Send(Box::new(envelope)), timeout_ms)
    }

    fn swarm_members(&self, swarm: String) -> ReplyFuture<Result<Vec<SwarmMember>, RequestError>> {
        let request = SwarmRequest::Members(self.namespace.clone(), swarm);
        let reply = self.swarm_request(request, READ_TIMEOUT_MS);
        Box::pin(async move {
            let SwarmReply::Detail(swarm) = reply.await? else { return Err(unexpected_reply()) };
            Ok(swarm.members)
        })
    }

    fn swarm_leader(
        &self,
        swarm: String,
    ) -> ReplyFuture<Result<Option<SwarmLeader>, RequestError>> {
        let request = SwarmRequest::Leader(self.namespace.clone(), swarm);
        let reply = self.swarm_request(request, READ_TIMEOUT_MS);
        Box::pin(async move {
            let SwarmReply::Leader(leader) = reply.await? else { return Err(unexpected_reply()) };
            Ok(leader)
        })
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
        let service = self.shared_env.service();
        Box::pin(async move {
            let request = Request::FindAgents(query, Consistency::Linearizable);
            let reply = service?.request(request, READ_TIMEOUT_MS);
            let Reply::AgentPage(page) = reply.await? else { return Err(unexpected_reply()) };
            Ok(page.agents)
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
