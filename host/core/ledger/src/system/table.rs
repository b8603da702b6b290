//! A small table, which a snapshot and the digest see as a list of [`Item`]s.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use quorate_signing::members::Members;
use quorate_types::access::{InvitationInfo, TokenInfo};
use quorate_types::plugin::{AuditEntry, PluginOrigin, Publisher, PublisherKey, Release};
use quorate_types::queue::ScopedName;
use quorate_types::restriction::Restriction;
use quorate_types::rotation::Rotation;
use quorate_types::swarm::SwarmLeader;
use quorate_types::{AgentId, Digest, GroupId, Index, NodeId, Time, cbor};

use super::records::{Deployment, Secret};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

/// An ordered map that maintains the digest of its records. Reads go to the map.
#[derive(Clone, Debug)]
pub(super) struct Table<K: Ord, V> {
    /// Clones share this until either is written to, which is how readers detect a change.
    contents: Arc<Contents<K, V>>,
    encode: fn(K, V) -> Item,
}

#[derive(Clone, Debug)]
struct Contents<K: Ord, V> {
    records: OrdMap<K, V>,
    sum: SetHash,
}

impl<K: Ord + Clone, V: Clone> Table<K, V> {
    pub(super) fn new(encode: fn(K, V) -> Item) -> Self {
        let contents = Contents { records: OrdMap::new(), sum: SetHash::default() };
        Self { contents: Arc::new(contents), encode }
    }

    pub(super) fn insert(&mut self, key: K, value: impl Into<V>) {
        let Contents { records, sum } = Arc::make_mut(&mut self.contents);
        let value = value.into();

        sum.add((self.encode)(key.clone(), value.clone()).hash());
        if let Some(before) = records.insert(key.clone(), value) {
            sum.remove((self.encode)(key, before).hash());
        }
    }

    /// Returns whether the key had a record.
    pub(super) fn remove(&mut self, key: &K) -> bool {
        let Contents { records, sum } = Arc::make_mut(&mut self.contents);
        let Some((key, value)) = records.remove_with_key(key) else { return false };

        sum.remove((self.encode)(key, value).hash());
        true
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.encode);
    }
}

impl<K: Ord, V> Deref for Table<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &OrdMap<K, V> {
        &self.contents.records
    }
}

/// A table as the snapshot and the digest see it.
pub(super) trait Stored {
    fn count(&self) -> usize;
    fn sum(&self) -> SetHash;
    fn items(&self) -> Box<dyn Iterator<Item = Item> + '_>;
    /// Equal for two clones of a table until either is written to.
    fn address(&self) -> *const ();
}

impl<K: Ord + Clone, V: Clone> Stored for Table<K, V> {
    fn count(&self) -> usize {
        self.len()
    }

    fn sum(&self) -> SetHash {
        self.contents.sum
    }

    fn items(&self) -> Box<dyn Iterator<Item = Item> + '_> {
        Box::new(self.iter().map(|(key, value)| (self.encode)(key.clone(), value.clone())))
    }

    fn address(&self) -> *const () {
        Arc::as_ptr(&self.contents).cast()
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
    BackupToken(Digest),
    LastBackup(Time),
    Rotation(Arc<Rotation>),
    Stopping(NodeId),
    CallToken(Digest, Arc<BTreeSet<String>>),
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
            | Self::Stopping(_)
            | Self::SwarmLeader(..)
            | Self::SwarmsJoined(..)
            | Self::AuditNode(..)
            | Self::RestrictedInvitation(..)
            | Self::LastRevocation(_)
            | Self::BackupToken(_)
            | Self::CallToken(..)
            | Self::LastBackup(_)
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
