//! The endpoint table that a router chooses from. An agent keeps its slot and its in-flight count
//! while it is away, so that work which ends in the meantime is still counted.

use std::collections::BTreeMap;

use quorate_policy::{Feature, Slot};
use quorate_types::member::Labels;
use quorate_types::routing::EndpointDetails;
use quorate_types::{AgentId, Incarnation, LoadSample, NodeId};

/// An agent that can be chosen, with its routing inputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The agent's ID.
    pub agent: AgentId,
    /// The agent's incarnation.
    pub incarnation: Incarnation,
    /// The node that hosts the agent.
    pub node: NodeId,
    /// The agent's concurrency limit.
    pub capacity: u32,
    /// Configured weight, 1 when unset.
    pub weight: u32,
    /// The latest load sample, which is delayed by gossip.
    pub reading: LoadSample,
    /// The name, the labels and the metrics.
    pub details: EndpointDetails,
}

impl Candidate {
    /// Whether both are equal, apart from the figures that the agent reports.
    fn is_same_agent(&self, other: &Self) -> bool {
        let Self { agent, incarnation, node, capacity, weight, reading: _, details } = self;
        (*agent, *incarnation, *node) == (other.agent, other.incarnation, other.node)
            && (*capacity, *weight) == (other.capacity, other.weight)
            && details.identity == other.details.identity
    }
}

#[cfg(test)]
impl Candidate {
    /// Creates an agent on node 1 with a capacity of four and no load sample.
    pub(crate) fn plain(agent: u64) -> Self {
        Self {
            agent: AgentId(agent),
            incarnation: Incarnation(1),
            node: NodeId(1),
            capacity: 4,
            weight: 1,
            reading: LoadSample::default(),
            details: EndpointDetails {
                identity: quorate_types::routing::EndpointIdentity::new(
                    "default",
                    &agent.to_string(),
                )
                .into(),
                metrics: None,
            },
        }
    }
}

/// A row of the table.
#[derive(Clone, Debug, Default)]
struct Row {
    /// The agent, unless the slot is vacant or its agent is away.
    candidate: Option<Candidate>,
    /// Open picks, as counted by this node.
    in_flight: i64,
    /// The part of the latest load sample that was not this node's. Adding it to `in_flight` lets
    /// each of this node's picks count before the next sample has it.
    of_other_nodes: i64,
}

impl Row {
    fn note_sample(&mut self, reading: LoadSample) {
        self.of_other_nodes = (i64::from(reading.in_flight) - self.in_flight).max(0);
    }
}

/// The effect of [`Endpoints::set`].
#[derive(Debug, PartialEq, Eq)]
pub enum TableChange {
    /// Agents joined, left or changed, so a policy needs the whole table.
    Replaced,
    /// Only the load samples or metrics of these slots changed. There may be none.
    Resampled(Vec<Slot>),
}

/// The agents of a pool, each with a stable slot.
#[derive(Debug, Default)]
pub struct Endpoints {
    slots: BTreeMap<AgentId, Slot>,
    /// Indexed by slot.
    rows: Vec<Row>,
    vacant: Vec<Slot>,
    /// The slots of the agents that can be chosen, ascending.
    members: Vec<Slot>,
    revision: u64,
    /// The node whose agents are local. A table for tasks has none.
    home: Option<NodeId>,
    home_labels: Labels,
}

impl Endpoints {
    /// Restores the slot assignments that were saved before a restart.
    pub fn restore(assignments: &[(AgentId, Slot)]) -> Self {
        let mut taken: Vec<Slot> = assignments.iter().map(|(_agent, slot)| *slot).collect();
        taken.sort_unstable();
        let next = taken.last().map_or(0, |last| last.saturating_add(1));
        Self {
            slots: assignments.iter().copied().collect(),
            rows: vec![Row::default(); index(next)],
            vacant: (0..next).filter(|slot| taken.binary_search(slot).is_err()).collect(),
            ..Self::default()
        }
    }

    /// Each known agent with its slot.
    pub fn assignments(&self) -> impl Iterator<Item = (AgentId, Slot)> + '_ {
        self.slots.iter().map(|(agent, slot)| (*agent, *slot))
    }

    /// Makes `candidates` the agents that can be chosen.
    pub fn set(&mut self, candidates: Vec<Candidate>) -> TableChange {
        let (mut members, mut resampled) = (Vec::with_capacity(candidates.len()), Vec::new());
        let mut is_replaced = candidates.len() != self.members.len();
        for new in candidates {
            let slot = self.assign(new.agent);
            let row = &mut self.rows[index(slot)];
            if row.candidate.as_ref().is_none_or(|old| old.reading != new.reading) {
                row.note_sample(new.reading);
            }
            match row.candidate.as_ref() {
                Some(old) if *old == new => {}
                Some(old) if old.is_same_agent(&new) => resampled.push(slot),
                Some(_) | None => is_replaced = true,
            }
            row.candidate = Some(new);
            members.push(slot);
        }
        if !is_replaced {
            return TableChange::Resampled(resampled);
        }
        members.sort_unstable();
        for left in self.members.iter().filter(|slot| members.binary_search(slot).is_err()) {
            self.rows[index(*left)].candidate = None;
        }
        self.members = members;
        self.revision += 1;
        TableChange::Replaced
    }

    /// Marks this node's agents as local. Returns whether a policy needs the whole table again.
    pub fn set_home(&mut self, home: Option<NodeId>, labels: &Labels) -> bool {
        if (self.home, &self.home_labels) == (home, labels) {
            return false;
        }

        self.home = home;
        self.home_labels.clone_from(labels);
        let is_changed = !self.members.is_empty();
        self.revision += u64::from(is_changed);
        is_changed
    }

    /// The labels of the node that receives the calls.
    pub const fn home_labels(&self) -> &Labels {
        &self.home_labels
    }

    /// Whether the agent is on the node that receives the calls.
    pub fn is_local(&self, candidate: &Candidate) -> bool {
        Some(candidate.node) == self.home
    }

    /// Stores a load sample. Returns the agent's slot if the agent can be chosen.
    pub fn set_reading(&mut self, agent: AgentId, reading: LoadSample) -> Option<Slot> {
        let slot = self.slot_of(agent)?;
        let row = &mut self.rows[index(slot)];
        if std::mem::replace(&mut row.candidate.as_mut()?.reading, reading) != reading {
            row.note_sample(reading);
        }
        Some(slot)
    }

    /// Overrides an agent's in-flight count, for work that the ledger counts more accurately.
    /// Returns the agent's slot if the count changed.
    pub fn set_in_flight(&mut self, agent: AgentId, count: u32) -> Option<Slot> {
        let (slot, count) = (self.assign(agent), i64::from(count));
        (std::mem::replace(&mut self.rows[index(slot)].in_flight, count) != count).then_some(slot)
    }

    /// Adds to a slot's number of open picks.
    pub fn count(&mut self, slot: Slot, change: i64) {
        if let Some(row) = self.rows.get_mut(index(slot)) {
            row.in_flight += change;
        }
    }

    /// Frees the slots of the agents that are away and for which `known`, given the number of open
    /// picks, returns false.
    pub fn retain(&mut self, known: impl Fn(AgentId, i64) -> bool) {
        self.slots.retain(|agent, slot| {
            let row = &self.rows[index(*slot)];
            let stays = row.candidate.is_some() || known(*agent, row.in_flight);
            self.vacant.extend((!stays).then_some(*slot));
            stays
        });
    }

    fn assign(&mut self, agent: AgentId) -> Slot {
        *self.slots.entry(agent).or_insert_with(|| {
            let slot = self.vacant.pop().unwrap_or_else(|| {
                self.rows.push(Row::default());
                Slot::try_from(self.rows.len() - 1).unwrap_or(Slot::MAX)
            });
            self.rows[index(slot)] = Row::default();
            slot
        })
    }

    /// A number that increases whenever the table is replaced.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The slots of the agents that can be chosen, ascending.
    pub fn members(&self) -> &[Slot] {
        &self.members
    }

    /// The number of agents that have a slot, whether or not they can be chosen.
    pub fn known(&self) -> usize {
        self.slots.len()
    }

    /// The number of slots, including vacant ones.
    pub fn width(&self) -> usize {
        self.rows.len()
    }

    /// The agent in this slot, if it can be chosen.
    pub fn at(&self, slot: Slot) -> Option<&Candidate> {
        self.rows.get(index(slot))?.candidate.as_ref()
    }

    /// An agent, if it can be chosen.
    pub fn candidate(&self, agent: AgentId) -> Option<&Candidate> {
        self.at(self.slot_of(agent)?)
    }

    /// The slot of a known agent.
    pub fn slot_of(&self, agent: AgentId) -> Option<Slot> {
        self.slots.get(&agent).copied()
    }

    /// The agents that can be chosen, by ascending slot, each with its number of open picks.
    pub fn rows(&self) -> impl Iterator<Item = (&Candidate, i64)> {
        self.members.iter().filter_map(|slot| Some((self.at(*slot)?, self.in_flight(*slot))))
    }

    /// The slot's number of open picks.
    pub fn in_flight(&self, slot: Slot) -> i64 {
        self.rows.get(index(slot)).map_or(0, |row| row.in_flight)
    }

    /// The calls that other nodes had open at an agent in its latest load sample. `None` in a table
    /// for tasks, whose own count covers all nodes.
    pub(crate) fn of_other_nodes(&self, agent: AgentId) -> Option<i64> {
        let slot = self.home.and(self.slot_of(agent))?;
        Some(self.rows[index(slot)].of_other_nodes)
    }

    /// The value of `feature` for the agent in `slot`, in the unit that `Feature` documents.
    pub fn value(&self, slot: Slot, feature: Feature) -> i64 {
        let Some(Candidate { node, capacity, weight, reading, details, .. }) = self.at(slot) else {
            return 0;
        };
        let own = self.in_flight(slot);
        match feature {
            Feature::InFlight => own,
            // Gossiped load is delayed and the local count is partial, so use the larger.
            Feature::Load => i64::from(reading.load).max(10 * own / i64::from(*capacity).max(1)),
            Feature::LatencyUs => i64::try_from(reading.latency_us).unwrap_or(i64::MAX),
            Feature::SuccessPpm => i64::from(reading.success_ppm),
            Feature::Weight => i64::from(*weight),
            Feature::Capacity => i64::from(*capacity),
            Feature::Local => i64::from(Some(*node) == self.home),
            Feature::Id => details.identity.id.cast_signed(),
            // For tasks, `own` is the ledger's count, which covers all nodes already.
            Feature::TotalInFlight if self.home.is_none() => own.max(reading.in_flight.into()),
            Feature::TotalInFlight => own + self.rows[index(slot)].of_other_nodes,
        }
    }
}

fn index(slot: Slot) -> usize {
    usize::try_from(slot).unwrap_or(usize::MAX)
}
