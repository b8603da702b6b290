//! The `swarms`, `registry` and `gossip` host interfaces. Converts between the guest's types and
//! those of the agent's [`ClusterEnv`], which confines the agent to its namespace.

use quorate_types::agent::{AgentDetail, AgentStatus};
use quorate_types::gossip::{GossipEntry, GossipWrite, GossipWritten};
use quorate_types::http_egress::EGRESS_BYTES_MAX;
use quorate_types::swarm::{
    BROADCAST_REPLY_BYTES_MAX, BroadcastReport, Gather, MemberReply, MissingMember, Recipients,
    SwarmReply,
};
use quorate_types::{AgentId, Payload};

use super::host_calls::{CALL_MS_MAX, HostResult, KEYS_MAX};
use crate::agent::node::env::ClusterEnv;
use crate::agent::node::message::AgentMessage;
use crate::agent::store::arguments::{fault, parse};
use crate::agent::store::bindings::quorate::cluster::{gossip, registry, swarms};
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::state::AgentState;
use crate::limits::{CAPABILITIES_MAX, NAME_BYTES_MAX};

/// Returns a fault to the guest, where `?` would make it trap.
macro_rules! or_fault {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(fault) => return Ok(Err(fault)),
        }
    };
}
pub(in crate::agent) use or_fault;

fn unexpected_reply() -> Fault {
    Fault::Internal("unexpected reply from the node".to_owned())
}

impl AgentState {
    fn cluster(&self) -> Result<&dyn ClusterEnv, Fault> {
        let absent = || Fault::Invalid("this environment has no cluster".to_owned());
        self.env.cluster().ok_or_else(absent)
    }

    async fn send_message(
        &mut self,
        to: Recipients,
        message: swarms::Message,
    ) -> Result<SwarmReply, Fault> {
        let bytes_max = match to {
            Recipients::Swarm(_, Gather::Nothing) => 0,
            Recipients::Swarm(_, Gather::All | Gather::First(_)) => BROADCAST_REPLY_BYTES_MAX,
            Recipients::Leader(_) | Recipients::Agent(_) => EGRESS_BYTES_MAX,
        };
        let swarms::Message { capability, content_type, body, timeout_ms } = message;
        let (body, timeout_ms) = (body.into(), timeout_ms.clamp(1, CALL_MS_MAX).into());
        let message =
            AgentMessage { to, capability, content_type, body, timeout_ms, trace: self.trace };
        let reply = self.cluster()?.send(message);
        self.held(bytes_max, reply).await
    }

    fn write_gossip(
        &self,
        mut write: GossipWrite,
        clock: Option<&str>,
    ) -> Result<GossipWritten, Fault> {
        write.clock = clock.map(parse).transpose()?;
        self.cluster()?.write_gossip(write).map_err(fault)
    }
}

fn member(id: AgentId, name: String) -> swarms::Member {
    swarms::Member { id: id.to_string(), name }
}

fn report(reply: SwarmReply) -> Result<swarms::Report, Fault> {
    let SwarmReply::Broadcast(report) = reply else { return Err(unexpected_reply()) };
    let BroadcastReport { delivered, missing, replies, unanswered } = *report;
    let failure = |MissingMember { agent, name, reason }| swarms::Failure {
        member: member(agent, name),
        reason,
    };
    let mut report = swarms::Report {
        delivered: u32::try_from(delivered).unwrap_or(u32::MAX),
        missing: missing.into_iter().map(failure).collect(),
        replies: Vec::new(),
        unanswered: unanswered.into_iter().map(failure).collect(),
    };
    for MemberReply { agent, name, result, error } in replies.unwrap_or_default() {
        let member = member(agent, name);
        if let Some(Payload::Inline(body)) = result {
            report.replies.push(swarms::Reply { member, body: body.into() });
        } else {
            let reason = error.unwrap_or_else(|| "the reply is a blob".to_owned());
            report.unanswered.push(swarms::Failure { member, reason });
        }
    }
    Ok(report)
}

fn answer(reply: SwarmReply) -> Result<Vec<u8>, Fault> {
    let SwarmReply::Answer(answer) = reply else { return Err(unexpected_reply()) };
    Ok(answer.body.into())
}

impl swarms::Host for AgentState {
    async fn broadcast(
        &mut self,
        swarm: String,
        message: swarms::Message,
    ) -> HostResult<swarms::Report> {
        let to = Recipients::Swarm(swarm, Gather::Nothing);
        Ok(self.send_message(to, message).await.and_then(report))
    }

    async fn gather(
        &mut self,
        swarm: String,
        message: swarms::Message,
        first: Option<u32>,
    ) -> HostResult<swarms::Report> {
        let to = Recipients::Swarm(swarm, first.map_or(Gather::All, Gather::First));
        Ok(self.send_message(to, message).await.and_then(report))
    }

    async fn members(&mut self, swarm: String) -> HostResult<Vec<swarms::Member>> {
        let members = or_fault!(self.cluster()).swarm_members(swarm);
        let members = or_fault!(members.await.map_err(fault));
        Ok(Ok(members.into_iter().map(|one| member(one.id, one.name)).collect()))
    }

    async fn get_leader(&mut self, swarm: String) -> HostResult<Option<swarms::Leader>> {
        let leader = or_fault!(self.cluster()).swarm_leader(swarm);
        let leader = or_fault!(leader.await.map_err(fault));
        let caller = or_fault!(self.cluster()).identity();
        Ok(Ok(leader.map(|leader| swarms::Leader {
            is_caller: caller == (leader.name.as_str(), leader.incarnation),
            token: leader.token.0,
            member: member(leader.agent, leader.name),
        })))
    }

    async fn call_leader(
        &mut self,
        swarm: String,
        message: swarms::Message,
    ) -> HostResult<Vec<u8>> {
        Ok(self.send_message(Recipients::Leader(swarm), message).await.and_then(answer))
    }

    async fn call_agent(&mut self, agent: String, message: swarms::Message) -> HostResult<Vec<u8>> {
        Ok(self.send_message(Recipients::Agent(agent), message).await.and_then(answer))
    }
}

fn registry_entry(detail: AgentDetail) -> registry::Entry {
    let spec = detail.agent.spec;
    registry::Entry {
        id: detail.agent.id.to_string(),
        name: spec.name,
        node: spec.node.to_string(),
        capabilities: spec.capabilities.names().to_vec(),
        swarms: detail.options.swarms.into_iter().collect(),
        hosted: spec.hosted,
        status: match detail.status {
            AgentStatus::Up => registry::Status::Up,
            AgentStatus::Suspect => registry::Status::Suspect,
            AgentStatus::Down => registry::Status::Down,
            AgentStatus::Ejected => registry::Status::Ejected,
            AgentStatus::Standby => registry::Status::Standby,
        },
    }
}

/// Bounds the work that a query causes on the event loop.
fn check_capabilities(names: &[String]) -> Result<(), Fault> {
    if names.len() <= CAPABILITIES_MAX && names.iter().all(|name| name.len() <= NAME_BYTES_MAX) {
        return Ok(());
    }
    Err(Fault::Invalid(format!(
        "a query takes at most {CAPABILITIES_MAX} capabilities of {NAME_BYTES_MAX} bytes each"
    )))
}

impl registry::Host for AgentState {
    async fn find(
        &mut self,
        capabilities: Vec<String>,
        after: Option<String>,
        limit: u32,
    ) -> HostResult<Vec<registry::Entry>> {
        or_fault!(check_capabilities(&capabilities));
        let after = or_fault!(after.as_deref().map(parse).transpose());
        let limit = limit.clamp(1, KEYS_MAX);
        let found = or_fault!(self.cluster()).find_agents(capabilities, after, limit);
        let found = or_fault!(found.await.map_err(fault));
        Ok(Ok(found.into_iter().map(registry_entry).collect()))
    }

    fn own_name(&mut self) -> wasmtime::Result<String> {
        Ok(self.env.cluster().map_or("", |cluster| cluster.identity().0).to_owned())
    }
}

fn gossip_entry(GossipEntry { key, values, clock }: GossipEntry) -> gossip::Entry {
    let values = values.into_iter().map(|value| value.0.into()).collect();
    gossip::Entry { key, values, clock: clock.to_string() }
}

impl gossip::Host for AgentState {
    fn get(&mut self, key: String) -> HostResult<Option<gossip::Entry>> {
        let entry = or_fault!(self.cluster()).read_gossip(&key).map_err(fault);
        Ok(entry.map(|entry| entry.map(gossip_entry)))
    }

    fn put(
        &mut self,
        key: String,
        value: Vec<u8>,
        replace: gossip::Replace,
        ttl_ms: Option<u64>,
    ) -> HostResult<Option<String>> {
        let mut write = GossipWrite::put(key, value);
        write.ttl_ms = ttl_ms;
        let written = match replace {
            // The empty clock covers no value.
            gossip::Replace::Nothing => self.write_gossip(write, Some("")),
            gossip::Replace::Seen(clock) => self.write_gossip(write, Some(&clock)),
            gossip::Replace::Everything => self.write_gossip(write.last_writer_wins(), None),
        };
        Ok(written.map(|written| written.clock.map(|clock| clock.to_string())))
    }

    fn delete(&mut self, key: String, clock: Option<String>) -> HostResult<()> {
        Ok(self.write_gossip(GossipWrite::delete(key), clock.as_deref()).map(drop))
    }

    fn find(
        &mut self,
        prefix: String,
        cursor: Option<String>,
        limit: u32,
    ) -> HostResult<gossip::Page> {
        let limit = usize::try_from(limit.clamp(1, KEYS_MAX)).unwrap_or(1);
        let page = or_fault!(self.cluster()).list_gossip(&prefix, cursor.as_deref(), limit);
        Ok(page.map_err(fault).map(|page| gossip::Page {
            entries: page.entries.into_iter().map(gossip_entry).collect(),
            cursor: page.cursor,
        }))
    }
}
