//! Change feeds over a ledger's tables. A feed keeps the table as it last saw it, and compares it
//! with the current one. The tables are persistent and the comparison skips what they share, so the
//! cost depends on the changes only. A feed needs no events, so it also sees what a snapshot changed.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use quorate_types::{AgentId, TaskId};

use crate::ledger::Ledger;
use crate::system::records::Agent;

/// The difference between two records of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentChange {
    /// The agent.
    pub id: AgentId,
    /// The record at the previous poll, if there was one.
    pub before: Option<Arc<Agent>>,
    /// The current record, unless it was removed.
    pub after: Option<Arc<Agent>>,
}

/// A feed of the changes to the agent records.
#[derive(Clone, Debug, Default)]
pub struct AgentFeed(OrdMap<AgentId, Arc<Agent>>);

impl AgentFeed {
    /// Returns the changes since the previous poll, ordered by id. The first returns every agent.
    pub fn poll(&mut self, system: &Ledger) -> Vec<AgentChange> {
        catch_up(&mut self.0, system.system.agents().records(), |id, before, after| AgentChange {
            id,
            before: before.cloned(),
            after: after.cloned(),
        })
    }
}

/// A feed of the agents whose leases in one shard have changed.
#[derive(Clone, Debug, Default)]
pub struct LeaseFeed(OrdMap<AgentId, OrdSet<TaskId>>);

impl LeaseFeed {
    /// Returns the agents that hold other leases than at the previous poll.
    pub fn poll(&mut self, shard: &Ledger) -> Vec<AgentId> {
        catch_up(&mut self.0, shard.shard.leases().by_agent(), |id, _before, _after| id)
    }
}

/// Makes `seen` equal to `current`, and describes each entry that differed.
pub(crate) fn catch_up<V: Clone + PartialEq, T>(
    seen: &mut OrdMap<AgentId, V>,
    current: &OrdMap<AgentId, V>,
    describe: impl Fn(AgentId, Option<&V>, Option<&V>) -> T,
) -> Vec<T> {
    if seen.ptr_eq(current) {
        return Vec::new();
    }
    let before = std::mem::replace(seen, current.clone());
    let changes = before.diff(current).map(|item| match item {
        DiffItem::Add(id, new) => describe(*id, None, Some(new)),
        DiffItem::Update { old: (id, old), new: (_id, new) } => describe(*id, Some(old), Some(new)),
        DiffItem::Remove(id, old) => describe(*id, Some(old), None),
    });
    changes.collect()
}
