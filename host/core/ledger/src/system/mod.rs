//! The system state machine: nodes, agents, members, slots, plugins and the feature level.
//!
//! A node start, an agent registration and a policy activation each start a new epoch that fences
//! the earlier ones. Tasks are affected only once their shard adopts the new epoch.
//!
//! | Part | State that it owns |
//! |---|---|
//! | `members` | The member list and the reservations of voters |
//! | `nodes` | The incarnations of nodes, and the shard count |
//! | `drains` | The nodes that are drained or stopping |
//! | `voters` | The groups whose voters an operator has chosen |
//! | `audit` | The audit log |
//! | `access` | Tokens and invitations |
//! | `backups` | The time of the last complete backup |
//! | `secrets` | The encrypted secrets of agents |
//! | `rotation` | The rotation of the cluster secret |
//! | `council` | The council's members, and the slots that it has pinned |
//! | `plugin_registry` | Trusted publishers, releases, and the newest version of each plugin |
//! | `agents` | The agents, with their roles and indexes |
//! | `swarms` | The leaders of swarms, and the swarms that agents joined by command |
//! | `deployments` | Deployments and the nodes of their replicas |
//! | `slots` | The policy in each slot, and its rollouts |
//!
//! Each part keeps its state private, and its methods take the earlier parts that they need. Only
//! [`System`] knows them all: `apply` and `cluster` hand each command to its parts in order, and
//! `restore` replaces their state. `tests/tidy.rs` lists the order of imports.

mod access;
pub(crate) mod agents;
mod apply;
mod audit;
mod audit_rules;
mod backups;
mod cluster;
mod context;
mod council;
pub(crate) mod deployments;
mod drains;
pub(crate) mod joining;
pub(crate) mod members;
mod nodes;
mod plugin_registry;
pub(crate) mod records;
mod restore;
mod rotation;
mod secrets;
pub(crate) mod slots;
pub(crate) mod swarms;
pub(crate) mod table;
pub(crate) mod tables;
mod voters;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::Faults;

use self::agents::Agents;
use self::members::{MemberList, Membership};
use self::nodes::Nodes;
use self::slots::Slots;
use self::tables::Tables;
use crate::feature_level::FEATURE_LEVEL_FIRST;
use crate::limits::Limits;
use crate::set_hash::{RecordHash, SetHash, canonical};

/// The counters of all parts, which a snapshot and the digest see as one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SystemCounters {
    pub(crate) feature_level: u32,
    /// The last agent id allocated. Ids start at 1.
    pub(crate) agents: u64,
    /// The cluster's shard count, or 0 until the first node registers.
    pub(crate) shards: u16,
}

canonical!(SystemCounters { feature_level, agents, shards });

#[derive(Clone, Debug)]
pub(crate) struct System {
    feature_level: u32,
    membership: Membership,
    nodes: Nodes,
    agents: Agents,
    slots: Slots,
    tables: Arc<Tables>,
}

impl System {
    pub(crate) fn new(faults: &Faults, limits: Limits) -> Self {
        Self {
            feature_level: FEATURE_LEVEL_FIRST,
            membership: Membership::default(),
            nodes: Nodes::default(),
            agents: Agents::new(faults, limits.agents_max),
            slots: Slots::default(),
            tables: Arc::new(Tables::new(faults)),
        }
    }

    pub(crate) const fn feature_level(&self) -> u32 {
        self.feature_level
    }

    pub(crate) const fn member_list(&self) -> &Arc<MemberList> {
        self.membership.list()
    }

    pub(crate) const fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub(crate) const fn agents(&self) -> &Agents {
        &self.agents
    }

    pub(crate) const fn slots(&self) -> &Slots {
        &self.slots
    }

    pub(crate) const fn tables(&self) -> &Arc<Tables> {
        &self.tables
    }

    fn tables_mut(&mut self) -> &mut Tables {
        Arc::make_mut(&mut self.tables)
    }

    pub(crate) const fn counters(&self) -> SystemCounters {
        SystemCounters {
            feature_level: self.feature_level,
            agents: self.agents.last_id(),
            shards: self.nodes.shards(),
        }
    }

    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.tables.sum();
        sum.add(RecordHash::of("system", &self.counters()));
        sum.merge(self.membership.sum());
        sum.merge(self.nodes.sum());
        sum.merge(self.agents.sum());
        sum.merge(self.slots.sum());
        sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum: SetHash = self.tables.items().map(|item| item.hash()).collect();
        sum.add(RecordHash::of("system", &self.counters()));
        sum.merge(self.membership.recompute_sum());
        sum.merge(self.nodes.recompute_sum());
        sum.merge(self.agents.recompute_sum());
        sum.merge(self.slots.recompute_sum());
        sum
    }
}
