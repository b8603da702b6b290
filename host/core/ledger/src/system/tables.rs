//! The parts that consist of small tables. All are empty below feature level 4.
//!
//! They change seldom, so they share one allocation, and a clone of the ledger costs one reference
//! count for all of them. A snapshot lists the tables in the order of [`Tables::all`], and each
//! table in the order of its keys.

use std::sync::Arc;

use quorate_types::Faults;

use super::access::Access;
use super::audit::AuditLog;
use super::backups::Backups;
use super::council::Council;
use super::deployments::Deployments;
use super::drains::Drains;
use super::plugin_registry::Registry;
use super::rotation::Rotations;
use super::secrets::Secrets;
use super::swarms::Swarms;
use super::table::{Item, Stored};
use super::voters::ChosenVoters;
use crate::set_hash::SetHash;

#[derive(Clone, Debug)]
pub(crate) struct Tables {
    pub(crate) drains: Drains,
    pub(crate) voters: ChosenVoters,
    pub(crate) audit: AuditLog,
    pub(crate) access: Access,
    pub(crate) backups: Backups,
    pub(crate) secrets: Secrets,
    pub(crate) rotations: Rotations,
    pub(crate) council: Council,
    pub(crate) registry: Registry,
    pub(crate) swarms: Swarms,
    pub(crate) deployments: Deployments,
}

impl Tables {
    pub(super) fn new(faults: &Faults) -> Self {
        Self {
            drains: Drains::new(),
            voters: ChosenVoters::new(),
            audit: AuditLog::new(),
            access: Access::new(),
            backups: Backups::new(),
            secrets: Secrets::new(),
            rotations: Rotations::new(),
            council: Council::new(),
            registry: Registry::new(),
            swarms: Swarms::new(),
            deployments: Deployments::new(faults),
        }
    }

    /// The order is part of the snapshot format, so a new table goes last.
    fn all(&self) -> impl Iterator<Item = &dyn Stored> {
        let Self {
            drains,
            voters,
            audit,
            access,
            backups,
            secrets,
            rotations,
            council,
            registry,
            swarms,
            deployments,
        } = self;
        let [publishers, releases, newest] = registry.tables();
        let [audit_entries, actors, audit_nodes] = audit.tables();
        let [
            tokens,
            invitations,
            restricted_invitations,
            last_revocation,
            backup_tokens,
            call_tokens,
        ] = access.tables();
        let [drained, stopping] = drains.tables();
        let [swarm_leaders, swarms_joined] = swarms.tables();

        let tables = [
            publishers,
            releases,
            newest,
            audit_entries,
            council.table(),
            actors,
            tokens,
            invitations,
            drained,
            voters.table(),
            swarm_leaders,
            swarms_joined,
            deployments.table(),
            secrets.table(),
            audit_nodes,
            restricted_invitations,
            last_revocation,
            rotations.table(),
            backup_tokens,
            backups.table(),
            stopping,
            call_tokens,
        ];
        tables.into_iter()
    }

    /// Returns true if neither was written to since they were cloned, or if both are empty.
    pub(crate) fn is_same(self: &Arc<Self>, other: &Arc<Self>) -> bool {
        // Borrowing any part mutably copies the whole group, so only its tables tell of a write.
        Arc::ptr_eq(self, other)
            || self.all().map(Stored::address).eq(other.all().map(Stored::address))
            || (self.count() == 0 && other.count() == 0)
    }

    pub(crate) fn count(&self) -> usize {
        self.all().map(Stored::count).sum()
    }

    pub(super) fn sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        self.all().for_each(|table| sum.merge(table.sum()));
        sum
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = Item> {
        self.all().flat_map(Stored::items)
    }

    pub(super) fn restore(&mut self, item: Item) {
        match item {
            Item::Publisher(publisher) => self.registry.restore_publisher(publisher),
            Item::Release(release) => self.registry.restore_release(release),
            Item::Newest(origin) => self.registry.restore_newest(origin),
            Item::Audit(entry) => self.audit.restore_entry(entry),
            Item::Actor(index, actor) => self.audit.restore_actor(index, actor),
            Item::AuditNode(index, node) => self.audit.restore_node(index, node),
            Item::Members(members) => self.council.restore(members),
            Item::Token(hash, token) => self.access.restore_token(hash, token),
            Item::Invitation(hash, invitation) => self.access.restore_invitation(hash, invitation),
            Item::RestrictedInvitation(hash, it) => self.access.restore_restriction(hash, it),
            Item::LastRevocation(index) => self.access.restore_revocation(index),
            Item::BackupToken(hash) => self.access.restore_backup_token(hash),
            Item::CallToken(hash, names) => self.access.restore_call_token(hash, names),
            Item::LastBackup(taken) => self.backups.restore(taken),
            Item::Drained(node) => _ = self.drains.set(node, true),
            Item::Stopping(node) => _ = self.drains.set_stopping(node, true),
            Item::Chosen(group, next) => self.voters.choose(group, next),
            Item::SwarmLeader(namespace, swarm, leader) => {
                self.swarms.restore_leader(namespace, swarm, leader);
            }
            Item::SwarmsJoined(agent, swarms) => self.swarms.restore_joined(agent, swarms),
            Item::Deployment(deployment) => self.deployments.restore(deployment),
            Item::Secret(id, secret) => self.secrets.restore(id, secret),
            Item::Rotation(rotation) => self.rotations.restore(rotation),
        }
    }
}
