//! The latest load samples, by agent.

use std::collections::BTreeMap;

use quorate_types::{AgentId, LoadSample, NodeId, Time};

/// A load sample with its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadingView {
    /// The sampled agent.
    pub agent: AgentId,
    /// The reporting node.
    pub node: NodeId,
    /// The sample.
    pub reading: LoadSample,
    /// The local arrival time.
    pub received: Time,
}

/// Samples by (agent, node): an agent that moved may briefly have one on each node.
#[derive(Debug, Default)]
pub(crate) struct LoadSamples(BTreeMap<(AgentId, NodeId), (LoadSample, Time)>);

impl LoadSamples {
    /// Stores a sample, or removes it on `None`. Returns whether it changed.
    pub(crate) fn set(
        &mut self,
        now: Time,
        agent: AgentId,
        node: NodeId,
        reading: Option<LoadSample>,
    ) -> bool {
        let old = match reading {
            Some(reading) => self.0.insert((agent, node), (reading, now)),
            None => self.0.remove(&(agent, node)),
        };
        old.map(|(reading, _received)| reading) != reading
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(NodeId) -> bool) {
        self.0.retain(|(_agent, node), _reading| keep(*node));
    }

    pub(crate) fn of(&self, agent: AgentId) -> impl Iterator<Item = ReadingView> + '_ {
        let nodes = (agent, NodeId(0))..=(agent, NodeId(u64::MAX));
        self.0.range(nodes).map(view)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = ReadingView> + '_ {
        self.0.iter().map(view)
    }
}

fn view(
    ((agent, node), (reading, received)): (&(AgentId, NodeId), &(LoadSample, Time)),
) -> ReadingView {
    ReadingView { agent: *agent, node: *node, reading: *reading, received: *received }
}
