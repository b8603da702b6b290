//! The immutable endpoint table that a router chooses from. It is replaced when an agent joins,
//! leaves or reports new load. In-flight counts are shared atomics that survive the replacement, so
//! all workers of a node update the same counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use quorate_policy::{Feature, Slot};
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
        }
    }
}

/// A row of the table.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The endpoint's index in the policy's pool.
    pub slot: Slot,
    /// The agent.
    pub candidate: Candidate,
    /// Open picks, as counted by this node.
    pub in_flight: Arc<AtomicI64>,
}

/// Assigns each known agent a stable slot, and carries its in-flight count across tables.
#[derive(Debug, Default)]
pub struct SlotTable {
    slots: BTreeMap<AgentId, (Slot, Arc<AtomicI64>)>,
    vacant: Vec<Slot>,
    next: Slot,
    revision: u64,
}

impl SlotTable {
    /// Restores the slot assignments that were saved before a restart.
    pub fn restore(assignments: &[(AgentId, Slot)]) -> Self {
        let own = |(agent, slot): &(AgentId, Slot)| (*agent, (*slot, Arc::default()));
        let slots: BTreeMap<_, (Slot, Arc<AtomicI64>)> = assignments.iter().map(own).collect();
        let taken: BTreeSet<Slot> = slots.values().map(|(slot, _count)| *slot).collect();
        let next = taken.last().map_or(0, |last| last.saturating_add(1));
        let vacant = (0..next).filter(|slot| !taken.contains(slot)).collect();
        Self { slots, vacant, next, revision: 0 }
    }

    /// Each agent with its slot.
    pub fn assignments(&self) -> impl Iterator<Item = (AgentId, Slot)> + '_ {
        self.slots.iter().map(|(agent, (slot, _count))| (*agent, *slot))
    }

    /// Builds a new table from `candidates`, which must be sorted by agent.
    pub fn table(&mut self, candidates: Vec<Candidate>) -> Endpoints {
        self.revision += 1;
        let mut rows: Vec<_> = candidates.into_iter().map(|agent| self.row(agent)).collect();
        rows.sort_unstable_by_key(|row| row.slot);
        let slot_count = rows.last().map_or(0, |row| index(row.slot) + 1);
        let mut position = vec![None; slot_count];
        for (at, row) in rows.iter().enumerate() {
            position[index(row.slot)] = Some(at);
        }
        let counts = self.counts();
        Endpoints { revision: self.revision, rows, position, counts }
    }

    /// Overrides an agent's in-flight count, for work that the ledger counts more accurately.
    pub fn set_in_flight(&mut self, agent: AgentId, count: u32) {
        let (_slot, own) = self.assign(agent);
        own.store(i64::from(count), Ordering::Relaxed);
    }

    fn counts(&self) -> Vec<Option<Arc<AtomicI64>>> {
        let mut counts = vec![None; index(self.next)];
        for (slot, count) in self.slots.values() {
            counts[index(*slot)] = Some(Arc::clone(count));
        }
        counts
    }

    /// Forgets an agent that will not return, so that its slot can be reused.
    pub fn forget(&mut self, agent: AgentId) {
        if let Some((slot, _count)) = self.slots.remove(&agent) {
            self.vacant.push(slot);
        }
    }

    /// The agents that have a slot.
    pub fn agents(&self) -> impl Iterator<Item = AgentId> + '_ {
        self.slots.keys().copied()
    }

    /// The agent's number of open picks.
    pub fn in_flight(&self, agent: AgentId) -> i64 {
        self.slots.get(&agent).map_or(0, |(_slot, count)| count.load(Ordering::Relaxed))
    }

    fn row(&mut self, candidate: Candidate) -> Endpoint {
        let (slot, in_flight) = self.assign(candidate.agent);
        Endpoint { slot, candidate, in_flight }
    }

    fn assign(&mut self, agent: AgentId) -> (Slot, Arc<AtomicI64>) {
        let (vacant, next) = (&mut self.vacant, &mut self.next);
        let (slot, count) = self.slots.entry(agent).or_insert_with(|| {
            let slot = vacant.pop().unwrap_or_else(|| {
                *next += 1;
                *next - 1
            });
            (slot, Arc::new(AtomicI64::new(0)))
        });
        (*slot, Arc::clone(count))
    }
}

/// The immutable table.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    revision: u64,
    rows: Vec<Endpoint>,
    /// The row index of each slot.
    position: Vec<Option<usize>>,
    /// The counts of all known slots, because a pick may end after its endpoint has left.
    counts: Vec<Option<Arc<AtomicI64>>>,
}

impl Endpoints {
    /// The slot's counter of open picks.
    pub fn count(&self, slot: Slot) -> Option<&AtomicI64> {
        self.counts.get(index(slot))?.as_deref()
    }

    /// A number that increases with each table built by the same `SlotTable`.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The rows, by ascending slot.
    pub fn rows(&self) -> &[Endpoint] {
        &self.rows
    }

    /// The table's size in entries, including the counts of slots without a row.
    pub fn width(&self) -> usize {
        self.rows.len().max(self.counts.len())
    }

    /// The row of this slot, if it is in the table.
    pub fn at(&self, slot: Slot) -> Option<&Endpoint> {
        self.position.get(index(slot)).copied().flatten().map(|at| &self.rows[at])
    }

    /// The row of this agent, if it is in the table.
    pub fn of(&self, agent: AgentId) -> Option<&Endpoint> {
        self.rows.iter().find(|row| row.candidate.agent == agent)
    }

    /// Appends one column: this feature of every row.
    pub fn column(&self, feature: Feature, out: &mut Vec<i64>) {
        out.extend(self.rows.iter().map(|row| row.value(feature)));
    }
}

impl Endpoint {
    /// The value of `feature` for this endpoint, in the unit that `Feature` documents.
    pub fn value(&self, feature: Feature) -> i64 {
        let own = self.in_flight.load(Ordering::Relaxed);
        let reading = &self.candidate.reading;
        match feature {
            Feature::InFlight => own,
            // Gossiped load is delayed and the local count is partial, so use the larger.
            Feature::Load => {
                i64::from(reading.load).max(10 * own / i64::from(self.candidate.capacity.max(1)))
            }
            Feature::LatencyUs => i64::try_from(reading.latency_us).unwrap_or(i64::MAX),
            Feature::SuccessPpm => i64::from(reading.success_ppm),
            Feature::Weight => i64::from(self.candidate.weight),
            Feature::Capacity => i64::from(self.candidate.capacity),
        }
    }
}

fn index(slot: Slot) -> usize {
    usize::try_from(slot).unwrap_or(usize::MAX)
}
