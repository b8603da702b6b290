//! The system's small tables: plugins, the audit log, access, drains, swarms, deployments and
//! secrets. All are empty below feature level 4.
//!
//! A snapshot and the digest see each record as an [`Item`]. A snapshot lists the tables in the
//! order of their declaration, and each table in the order of its keys.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use quorate_signing::members::Members;
use quorate_types::access::{InvitationInfo, TokenInfo};
use quorate_types::deployment::DeploymentName;
use quorate_types::plugin::{AuditEntry, PluginOrigin, Publisher, PublisherKey, Release, Version};
use quorate_types::queue::ScopedName;
use quorate_types::restriction::Restriction;
use quorate_types::rotation::Rotation;
use quorate_types::swarm::SwarmLeader;
use quorate_types::{AgentId, Digest, GroupId, Index, NodeId, cbor};

use super::deployments::Deployment;
use super::secrets::Secret;
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

/// An ordered map that maintains the digest of its records. Reads go to the map.
#[derive(Clone, Debug)]
pub(crate) struct Table<K: Ord, V> {
    records: OrdMap<K, V>,
    sum: SetHash,
    encode: fn(K, V) -> Item,
}

impl<K: Ord + Clone, V: Clone> Table<K, V> {
    fn new(encode: fn(K, V) -> Item) -> Self {
        Self { records: OrdMap::new(), sum: SetHash::default(), encode }
    }

    pub(crate) fn insert(&mut self, key: K, value: impl Into<V>) {
        let value = value.into();
        self.sum.add((self.encode)(key.clone(), value.clone()).hash());
        if let Some(before) = self.records.insert(key.clone(), value) {
            self.sum.remove((self.encode)(key, before).hash());
        }
    }

    /// Returns whether the key had a record.
    pub(crate) fn remove(&mut self, key: &K) -> bool {
        let Some((key, value)) = self.records.remove_with_key(key) else { return false };
        self.sum.remove((self.encode)(key, value).hash());
        true
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.encode);
    }
}

impl<K: Ord, V> Deref for Table<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &OrdMap<K, V> {
        &self.records
    }
}

/// A table as the snapshot and the digest see it.
trait Stored {
    fn count(&self) -> usize;
    fn sum(&self) -> SetHash;
    fn items(&self) -> Box<dyn Iterator<Item = Item> + '_>;
}

impl<K: Ord + Clone, V: Clone> Stored for Table<K, V> {
    fn count(&self) -> usize {
        self.records.len()
    }

    fn sum(&self) -> SetHash {
        self.sum
    }

    fn items(&self) -> Box<dyn Iterator<Item = Item> + '_> {
        Box::new(self.records.iter().map(|(key, value)| (self.encode)(key.clone(), value.clone())))
    }
}

/// Declares each table with its key, its value and the function that makes an item of them.
macro_rules! tables {
    ($($(#[$doc:meta])* $name:ident: $key:ty => $value:ty = $encode:expr;)+) => {
        #[derive(Clone, Debug)]
        pub(crate) struct Tables {
            $($(#[$doc])* pub(crate) $name: Table<$key, $value>,)+
        }

        impl Tables {
            fn all(&self) -> impl Iterator<Item = &dyn Stored> {
                [$(&self.$name as &dyn Stored),+].into_iter()
            }
        }

        impl Default for Tables {
            fn default() -> Self {
                Self { $($name: Table::new($encode)),+ }
            }
        }
    };
}

tables! {
    publishers: PublisherKey => Arc<Publisher> = |_key, publisher| Item::Publisher(publisher);
    releases: (String, Version) => Arc<Release> = |_key, release| Item::Release(release);
    /// The newest activated version of each plugin, by publisher and name.
    newest: (PublisherKey, String) => Arc<PluginOrigin> = |_key, origin| Item::Newest(origin);
    audit: Index => Arc<AuditEntry> = |_index, entry| Item::Audit(entry);
    /// The council's members and the slots that it has pinned.
    council: () => Arc<Members> = |(), members| Item::Members(members);
    /// The name of the token that caused an audit entry.
    actors: Index => String = Item::Actor;
    /// Keyed by the hash of the secret, like the invitations.
    tokens: Digest => Arc<TokenInfo> = Item::Token;
    invitations: Digest => Arc<InvitationInfo> = Item::Invitation;
    drained: NodeId => () = |node, ()| Item::Drained(node);
    /// The lowest node id that was unused when an operator last chose a group's voters.
    chosen: GroupId => NodeId = Item::Chosen;
    swarm_leaders: (String, String) => Arc<SwarmLeader> =
        |(namespace, swarm), leader| Item::SwarmLeader(namespace, swarm, leader);
    /// The swarms that an agent has joined by command.
    swarms_joined: AgentId => Arc<BTreeSet<String>> = Item::SwarmsJoined;
    deployments: DeploymentName => Arc<Deployment> = |_id, deployment| Item::Deployment(deployment);
    secrets: ScopedName => Arc<Secret> = Item::Secret;
    /// The node through which the change of an audit entry came.
    audit_nodes: Index => NodeId = Item::AuditNode;
    /// The restrictions of invitations, under the same keys.
    restricted_invitations: Digest => Arc<Restriction> = Item::RestrictedInvitation;
    /// The log index at which a token was last revoked.
    last_revocation: () => Index = |(), index| Item::LastRevocation(index);
    /// The latest rotation of the cluster secret.
    rotation: () => Arc<Rotation> = |(), rotation| Item::Rotation(rotation);
}

impl Tables {
    /// Returns true if neither was written to since they were cloned, or if both are empty.
    pub(crate) fn is_same(self: &Arc<Self>, other: &Arc<Self>) -> bool {
        Arc::ptr_eq(self, other) || (self.count() == 0 && other.count() == 0)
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

    pub(crate) fn restore(&mut self, item: Item) {
        match item {
            Item::Publisher(it) => self.publishers.insert(it.key, it),
            Item::Release(it) => self.releases.insert((it.name.clone(), it.version), it),
            Item::Newest(it) => self.newest.insert((it.publisher, it.name.clone()), it),
            Item::Audit(entry) => self.audit.insert(entry.index, entry),
            Item::Members(members) => self.council.insert((), members),
            Item::Actor(index, actor) => self.actors.insert(index, actor),
            Item::Token(hash, token) => self.tokens.insert(hash, token),
            Item::Invitation(hash, invitation) => self.invitations.insert(hash, invitation),
            Item::Drained(node) => self.drained.insert(node, ()),
            Item::Chosen(group, next) => self.chosen.insert(group, next),
            Item::SwarmLeader(namespace, swarm, leader) => {
                self.swarm_leaders.insert((namespace, swarm), leader);
            }
            Item::SwarmsJoined(agent, swarms) => self.swarms_joined.insert(agent, swarms),
            Item::Deployment(it) => self.deployments.insert(it.id.clone(), it),
            Item::Secret(id, secret) => self.secrets.insert(id, secret),
            Item::AuditNode(index, node) => self.audit_nodes.insert(index, node),
            Item::RestrictedInvitation(hash, it) => self.restricted_invitations.insert(hash, it),
            Item::LastRevocation(index) => self.last_revocation.insert((), index),
            Item::Rotation(rotation) => self.rotation.insert((), rotation),
        }
    }
}

/// The stored encoding of a record of any table.
#[derive(Serialize, Deserialize)]
pub(crate) enum Item {
    Publisher(Arc<Publisher>),
    Release(Arc<Release>),
    Newest(Arc<PluginOrigin>),
    Audit(Arc<AuditEntry>),
    Members(Arc<Members>),
    Actor(Index, String),
    Token(Digest, Arc<TokenInfo>),
    Invitation(Digest, Arc<InvitationInfo>),
    Drained(NodeId),
    Chosen(GroupId, NodeId),
    SwarmLeader(String, String, Arc<SwarmLeader>),
    SwarmsJoined(AgentId, Arc<BTreeSet<String>>),
    Deployment(Arc<Deployment>),
    Secret(ScopedName, Arc<Secret>),
    AuditNode(Index, NodeId),
    RestrictedInvitation(Digest, Arc<Restriction>),
    LastRevocation(Index),
    Rotation(Arc<Rotation>),
}

impl Item {
    pub(super) fn hash(&self) -> RecordHash {
        RecordHash::of("library", self)
    }
}

impl Canonical for PublisherKey {
    fn write(&self, out: &mut HashWriter) {
        Digest(*self.bytes()).write(out);
    }
}

canonical!(Publisher { key, name, grants });
canonical!(Release { name, version, publisher, digest, size });
canonical!(PluginOrigin { publisher, name, version });
canonical!(AuditEntry { index, at, act, subject, denied });

impl Canonical for Item {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Publisher(publisher) => (0_u8, publisher.clone()).write(out),
            Self::Release(release) => (1_u8, release.clone()).write(out),
            Self::Newest(origin) => (2_u8, origin.clone()).write(out),
            Self::Audit(entry) => (3_u8, entry.clone()).write(out),
            Self::Members(members) => (4_u8, Digest::of(&cbor::encode(members))).write(out),
            Self::Actor(..)
            | Self::Deployment(_)
            | Self::Token(..)
            | Self::Invitation(..)
            | Self::Drained(_)
            | Self::SwarmLeader(..)
            | Self::SwarmsJoined(..)
            | Self::AuditNode(..)
            | Self::RestrictedInvitation(..)
            | Self::LastRevocation(_)
            | Self::Rotation(_)
            | Self::Chosen(..) => {
                (5_u8, Digest::of(&cbor::encode(self))).write(out);
            }
            Self::Secret(id, secret) => {
                (6_u8, Digest::of(&cbor::encode(&(id, secret.without_ciphertext())))).write(out);
            }
        }
    }
}
