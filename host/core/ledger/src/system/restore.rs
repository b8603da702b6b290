//! Changes that no command makes: restoring a snapshot, preparing the copy that a worker node gets,
//! and starting a new generation.

use std::sync::Arc;

use quorate_types::NodeId;
use quorate_types::restriction::Restriction;

use super::members::MemberList;
use super::records::{Agent, Node, Policy};
use super::slots::SlotHistory;
use super::swarms::SwarmReview;
use super::table::Item;
use super::tables::Tables;
use super::{System, SystemCounters};
use crate::clock::ApplyAt;
use crate::command::{AuditNote, ClusterMember};

impl System {
    /// Restores the header of a snapshot, which must precede its records.
    pub(crate) fn restore_header(&mut self, counters: SystemCounters, members: MemberList) {
        let SystemCounters { feature_level, agents, shards } = counters;
        self.feature_level = feature_level;
        self.agents.restore_last_id(agents);
        self.nodes.restore_shards(shards);
        self.membership.store(members);
    }

    pub(crate) fn restore_node(&mut self, node: Node) {
        self.nodes.restore(node);
    }

    pub(crate) fn restore_agent(&mut self, agent: Agent) {
        self.agents.restore(agent);
    }

    pub(crate) fn restore_policy(&mut self, policy: Policy) {
        self.slots.restore_policy(policy);
    }

    pub(crate) fn restore_history(&mut self, history: SlotHistory) {
        self.slots.restore_history(history, self.feature_level);
    }

    pub(crate) fn restore_item(&mut self, item: Item) {
        self.tables_mut().restore(item);
    }

    /// Drops the ciphertext of secrets, which no worker node may have.
    pub(crate) fn drop_ciphertexts(&mut self) {
        self.tables_mut().secrets.drop_ciphertexts();
    }

    /// Clears the variables of the deployments outside a restricted worker's namespaces.
    pub(crate) fn redact(&mut self, restriction: &Restriction) {
        self.tables_mut().deployments.redact(restriction);
    }

    /// Starts a new generation with these members, in which every node is down.
    pub(crate) fn reset_generation(
        &mut self,
        at: ApplyAt,
        members: Vec<ClusterMember>,
        max_node_id: NodeId,
        reason: &str,
    ) {
        let review = SwarmReview::new(&self.agents, false);
        self.membership.store(MemberList::of(members, max_node_id));
        self.forget_membership();

        let Tables { drains, audit, rotations, council, swarms, .. } =
            Arc::make_mut(&mut self.tables);
        // The servers keep the secret that they have. An old record would revive a retired one.
        rotations.clear();
        // The council may be lost or belong to another cluster. Dropping it gives away nothing,
        // because an operator who can reset the generation already controls the cluster.
        if let Some(followed) = council.followed() {
            council.clear();
            let subject = format!("{}: its slots are free", followed.council.short());
            let note = AuditNote { operation: "forget council".to_owned(), subject, denied: None };
            audit.append(at, note);
        }

        self.nodes.reset_generation(reason);
        self.agents.reset_generation(at.now, reason);
        swarms.settle(at, &review, &self.agents, drains);
    }

    /// Drops what refers to the members of an earlier generation. Tokens stay.
    fn forget_membership(&mut self) {
        let Tables { drains, voters, access, .. } = self.tables_mut();
        access.clear_invitations();
        voters.clear();

        let drained: Vec<_> = drains.nodes().collect();
        for node in drained {
            self.set_drained(node, false);
            self.set_stopping(node, false);
        }
    }
}
