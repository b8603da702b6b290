//! The cluster that an agent sees during a check: one node, on which every swarm is empty and no
//! other agent is registered.

use std::collections::BTreeMap;
use std::future::ready;

use parking_lot::Mutex;
use quorate_types::agent::AgentDetail;
use quorate_types::gossip::{
    Clock, Dot, GossipEntry, GossipPage, GossipWrite, GossipWritten, Writer,
};
use quorate_types::kv::Value;
use quorate_types::service::ReplyFuture;
use quorate_types::swarm::{Recipients, SwarmLeader, SwarmMember, SwarmReply};
use quorate_types::{AgentId, Incarnation, NodeId, RequestError};

use super::lone_actions::LoneActions;
use crate::agent::actions::ActionsEnv;
use crate::agent::{AgentMessage, ClusterEnv};

const WRITER: Writer = Writer { boot: 1, node: NodeId(1) };

/// The clock is frozen during a check, so no gossip key expires.
#[derive(Default)]
pub(super) struct LoneCluster {
    gossip: Mutex<BTreeMap<String, Siblings>>,
    actions: LoneActions,
}

#[derive(Default)]
struct Siblings {
    writes: u64,
    /// Each value, with the number of the write that made it.
    values: Vec<(u64, Value)>,
}

impl Siblings {
    fn clock(&self) -> Clock {
        vec![Dot { writer: WRITER, counter: self.writes }].into()
    }

    fn entry(&self, key: &str) -> Option<GossipEntry> {
        let values: Vec<Value> = self.values.iter().map(|(_, value)| value.clone()).collect();
        (!values.is_empty()).then(|| GossipEntry {
            key: key.to_owned(),
            values,
            clock: self.clock(),
        })
    }
}

impl ClusterEnv for LoneCluster {
    fn identity(&self) -> (&str, Incarnation) {
        ("check", Incarnation(1))
    }

    fn actions(&self) -> Option<&dyn ActionsEnv> {
        Some(&self.actions)
    }

    fn send(&self, message: AgentMessage) -> ReplyFuture<Result<SwarmReply, RequestError>> {
        Box::pin(ready(match message.to {
            Recipients::Swarm(..) => Ok(SwarmReply::Broadcast(Box::default())),
            Recipients::Leader(_) | Recipients::Agent(_) => Err(RequestError::Invalid(
                "calling other agents is not available in this environment".to_owned(),
            )),
        }))
    }

    fn swarm_members(&self, _swarm: String) -> ReplyFuture<Result<Vec<SwarmMember>, RequestError>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn swarm_leader(
        &self,
        _swarm: String,
    ) -> ReplyFuture<Result<Option<SwarmLeader>, RequestError>> {
        Box::pin(ready(Ok(None)))
    }

    fn find_agents(
        &self,
        _capabilities: Vec<String>,
        _after: Option<AgentId>,
        _limit: u32,
    ) -> ReplyFuture<Result<Vec<AgentDetail>, RequestError>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn read_gossip(&self, key: &str) -> Result<Option<GossipEntry>, RequestError> {
        Ok(self.gossip.lock().get(key).and_then(|siblings| siblings.entry(key)))
    }

    fn write_gossip(&self, write: GossipWrite) -> Result<GossipWritten, RequestError> {
        write.check()?;
        let mut keys = self.gossip.lock();
        let key = keys.entry(write.key).or_default();
        let seen = write.clock.map_or(key.writes, |clock| clock.get(WRITER));
        key.values.retain(|(number, _)| *number > seen);
        let has_others = !key.values.is_empty();
        key.writes += 1;
        let number = key.writes;
        key.values.extend(write.value.map(|value| (number, value)));
        Ok(GossipWritten { siblings: key.values.len(), clock: (!has_others).then(|| key.clock()) })
    }

    fn list_gossip(
        &self,
        prefix: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError> {
        let keys = self.gossip.lock();
        let entries: Vec<GossipEntry> = keys
            .iter()
            .filter(|(key, _)| key.starts_with(prefix) && Some(key.as_str()) > cursor)
            .filter_map(|(key, siblings)| siblings.entry(key))
            .take(limit)
            .collect();
        let cursor = entries.last().filter(|_| entries.len() == limit).map(|last| last.key.clone());
        Ok(GossipPage { entries, cursor })
    }
}
