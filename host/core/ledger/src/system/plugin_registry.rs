//! The plugin registry and the audit log. Nothing here is written below feature level 4.
//!
//! An operator trusts publishers by command. A release is a plugin stored under its name and
//! version. The newest activated version of each plugin is remembered, which prevents downgrades to
//! versions with known bugs. The audit log is replicated state, so readers see what a quorum has
//! committed. Its oldest entries are evicted first.

use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_signing::members::Members;
use quorate_types::access::{AuditRecord, InvitationInfo, TokenInfo};
use quorate_types::deployment::DeploymentName;
use quorate_types::plugin::{
    AuditEntry, PluginOrigin, Publisher, PublisherKey, RegistryChange, Release, Trust, Version,
};
use quorate_types::text::printable;
use quorate_types::{Digest, GroupId, Index, NodeId, RequestError, cbor};

use super::System;
use super::deployments::Deployment;
use crate::command::AuditNote;
use crate::entry::ApplyAt;
use crate::feature_level::FEATURE_LEVEL_CAPABILITIES;
use crate::limits::{check_name, clip};
use crate::outcome::{Events, Outcome, StepResult};
use crate::set_hash::{Canonical, HashWriter, canonical};

/// Trusted publishers: the people and teams whose plugins a cluster runs.
const PUBLISHERS_MAX: usize = 64;
/// Stored releases. Each refers to a blob of a megabyte or more.
const RELEASES_MAX: usize = 1024;
/// Plugins whose newest version is remembered: one for each release that can be stored.
const ORIGINS_MAX: usize = 1024;
/// Audit entries, each under 1 KiB.
const AUDIT_MAX: usize = 1000;
/// Denials among the audit entries.
const DENIALS_MAX: usize = 500;
const GRANTS_MAX: usize = 32;

/// A record of the plugin registry, the audit log, the council or the cluster's access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Item {
    Publisher(Publisher),
    Release(Release),
    /// The newest activated version of a plugin.
    Newest(PluginOrigin),
    Audit(AuditEntry),
    /// The council's members and the slots that it has pinned.
    Members(Box<Members>),
    /// The token that caused the audit entry at this index.
    Actor(Index, String),
    /// A token, by the hash of its secret.
    Token(Digest, TokenInfo),
    /// An invitation, by the hash of its secret.
    Invitation(Digest, InvitationInfo),
    Drained(NodeId),
    /// The lowest node id that was unused when an operator last chose a group's voters.
    Chosen(GroupId, NodeId),
    /// The leader of a swarm, by namespace and name.
    SwarmLeader(String, String, quorate_types::swarm::SwarmLeader),
    /// The swarms that an agent has joined by command.
    SwarmsJoined(quorate_types::AgentId, std::collections::BTreeSet<String>),
    Deployment(Arc<Deployment>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ItemKey {
    Publisher(PublisherKey),
    Release(String, Version),
    Newest(PublisherKey, String),
    Audit(Index),
    Members,
    Actor(Index),
    Token(Digest),
    Invitation(Digest),
    Drained(NodeId),
    Chosen(GroupId),
    SwarmLeader(String, String),
    SwarmsJoined(quorate_types::AgentId),
    Deployment(DeploymentName),
}

impl Item {
    pub(crate) fn key(&self) -> ItemKey {
        match self {
            Self::Publisher(publisher) => ItemKey::Publisher(publisher.key),
            Self::Release(release) => ItemKey::Release(release.name.clone(), release.version),
            Self::Newest(origin) => ItemKey::Newest(origin.publisher, origin.name.clone()),
            Self::Audit(entry) => ItemKey::Audit(entry.index),
            Self::Members(_members) => ItemKey::Members,
            Self::Actor(index, _actor) => ItemKey::Actor(*index),
            Self::Token(hash, _token) => ItemKey::Token(*hash),
            Self::Invitation(hash, _invitation) => ItemKey::Invitation(*hash),
            Self::Drained(node) => ItemKey::Drained(*node),
            Self::SwarmLeader(namespace, swarm, _leader) => {
                ItemKey::SwarmLeader(namespace.clone(), swarm.clone())
            }
            Self::SwarmsJoined(agent, _swarms) => ItemKey::SwarmsJoined(*agent),
            Self::Chosen(group, _next) => ItemKey::Chosen(*group),
            Self::Deployment(deployment) => ItemKey::Deployment(deployment.id.clone()),
        }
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
            | Self::Chosen(..) => {
                (5_u8, Digest::of(&cbor::encode(self))).write(out);
            }
        }
    }
}

const AUDIT: RangeInclusive<ItemKey> = ItemKey::Audit(Index(0))..=ItemKey::Audit(Index(u64::MAX));

impl System {
    pub(crate) fn change_registry(
        &mut self,
        at: ApplyAt,
        change: RegistryChange,
        events: &mut Events,
    ) -> StepResult {
        match change {
            RegistryChange::Trust(publisher) => {
                check_name("the publisher's name", &publisher.name)?;
                if publisher.grants.len() > GRANTS_MAX {
                    return Err(RequestError::Invalid(format!(
                        "too many grants; the limit is {GRANTS_MAX}"
                    )));
                }
                publisher.grants.iter().try_for_each(|grant| check_name("a grant", grant))?;
                self.insert_item(Item::Publisher(publisher), PUBLISHERS_MAX, "publishers")?;
                self.retry_refused(at);
            }
            RegistryChange::Distrust(key) => {
                let what = || RequestError::NotFound(format!("publisher {key}"));
                self.remove_item(&ItemKey::Publisher(key)).ok_or_else(what)?;
            }
            RegistryChange::Add(release) => {
                check_name("the plugin's name", &release.name)?;
                self.check_release(&release)?;
                self.insert_item(Item::Release(release), RELEASES_MAX, "plugins")?;
            }
            RegistryChange::Remove(name, version) => {
                let what = format!("plugin `{name}` {version}");
                let key = ItemKey::Release(name, version);
                self.remove_item(&key).ok_or(RequestError::NotFound(what))?;
            }
            RegistryChange::Heed(decision) => return self.apply_decision(at, &decision, events),
        }
        Ok(Outcome::Done)
    }

    fn check_release(&self, release: &Release) -> Result<(), RequestError> {
        let Release { name, version, publisher, .. } = release;
        self.check_trusted(*publisher, name, *version)?;
        match self.release(name, *version) {
            Some(stored) if stored != release => Err(RequestError::Conflict(format!(
                "`{name}` {version} is already registered with another component; versions are \
                 immutable, so use a new version"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    fn check_trusted(
        &self,
        publisher: PublisherKey,
        name: &str,
        version: Version,
    ) -> Result<(), RequestError> {
        if self.registry.contains_key(&ItemKey::Publisher(publisher)) {
            return Ok(());
        }
        Err(RequestError::Denied(format!(
            "`{name}` {version} is signed by {publisher}, whom this cluster does not trust"
        )))
    }

    /// Checks that a plugin may be offered to a slot.
    ///
    /// # Errors
    /// `Denied` if the publisher is not trusted, a newer version was in use, or this version is
    /// registered with another component.
    pub(crate) fn check_offer(
        &self,
        origin: &PluginOrigin,
        digest: Digest,
    ) -> Result<(), RequestError> {
        let PluginOrigin { publisher, name, version } = origin;
        // The publisher may have lost trust while the members compiled the plugin.
        self.check_trusted(*publisher, name, *version)?;
        if let Some(newest) = self.trust().newer_than(origin) {
            // The audit log stores this text, so it must be the same in every release.
            let reason = format!(
                "`{name}` {version} is older than {newest}, which was in use; `quorate policy rollback` \
                 goes back to the last one that was watched to its end"
            );
            return Err(RequestError::Denied(reason));
        }
        match self.release(name, *version).filter(|stored| stored.digest != digest) {
            Some(stored) if self.counters.feature_level >= FEATURE_LEVEL_CAPABILITIES => {
                Err(RequestError::Denied(format!(
                    "the cluster holds `{name}` {version}, which is another component ({}): sign this one \
                     with a new version",
                    stored.digest.short()
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn release(&self, name: &str, version: Version) -> Option<&Release> {
        as_release(self.registry.get(&ItemKey::Release(name.to_owned(), version))?)
    }

    /// Records an activated version, so that older versions are denied from now on.
    ///
    /// # Errors
    /// `Full` if no more plugins can be remembered.
    pub(crate) fn remember_newest(&mut self, origin: PluginOrigin) -> Result<(), RequestError> {
        if self.trust().newer_than(&origin).is_some() {
            // A newer version was activated in another slot during this version's canary.
            return Ok(());
        }
        self.evict_distrusted();
        self.insert_item(Item::Newest(origin), ORIGINS_MAX, "plugins in use")
    }

    /// Evicts a remembered version of a distrusted publisher, if the table is full.
    fn evict_distrusted(&mut self) {
        let newest = |item: &Arc<Item>| {
            if let Item::Newest(origin) = item.as_ref() { Some(origin.publisher) } else { None }
        };
        if self.registry.values().filter_map(newest).count() < ORIGINS_MAX {
            return;
        }
        let distrusted =
            |key: &PublisherKey| !self.registry.contains_key(&ItemKey::Publisher(*key));
        let mut items = self.registry.iter();
        let old = items.find(|(_key, item)| newest(item).is_some_and(|key| distrusted(&key)));
        if let Some(key) = old.map(|(key, _item)| key.clone()) {
            self.remove_item(&key);
        }
    }

    /// Appends a completed or denied operation to the audit log.
    pub(crate) fn audit(&mut self, at: ApplyAt, note: AuditNote) -> StepResult {
        let AuditNote { operation: act, subject, denied } = note;
        let (index, at) = (at.index, at.civil);
        let sanitize = |text: String| printable(&clip(text));
        let (act, subject, denied) = (sanitize(act), sanitize(subject), denied.map(sanitize));
        let is_denial = |item: &Item| matches!(item, Item::Audit(entry) if entry.denied.is_some());
        let denials = self.registry.range(AUDIT).filter(|(_key, item)| is_denial(item));
        // Denials have their own limit, so a flood of them cannot evict all completed operations.
        let oldest = if denials.clone().count() >= DENIALS_MAX {
            denials.map(|(key, _item)| key).next().cloned()
        } else if self.registry.range(AUDIT).count() >= AUDIT_MAX {
            self.registry.range(AUDIT).next().map(|(key, _item)| key.clone())
        } else {
            None
        };
        if let Some(ItemKey::Audit(oldest)) = oldest {
            self.remove_item(&ItemKey::Audit(oldest));
            self.remove_item(&ItemKey::Actor(oldest));
        }
        self.store_item(Item::Audit(AuditEntry { index, at, act, subject, denied }));
        Ok(Outcome::Done)
    }

    /// Records the actor of the entry being applied, if that entry was audited.
    pub(crate) fn name_actor(&mut self, at: ApplyAt, actor: String) {
        if self.registry.contains_key(&ItemKey::Audit(at.index)) {
            self.store_item(Item::Actor(at.index, printable(&clip(actor))));
        }
    }

    pub(crate) fn with_actor(&self, entry: AuditEntry) -> AuditRecord {
        let item = self.registry.get(&ItemKey::Actor(entry.index)).map(Arc::as_ref);
        let actor =
            if let Some(Item::Actor(_index, actor)) = item { Some(actor.clone()) } else { None };
        AuditRecord { entry, actor }
    }

    fn insert_item(&mut self, item: Item, limit: usize, what: &str) -> Result<(), RequestError> {
        let key = item.key();
        let same_kind =
            |other: &&ItemKey| std::mem::discriminant(*other) == std::mem::discriminant(&key);
        if !self.registry.contains_key(&key)
            && self.registry.keys().filter(same_kind).count() >= limit
        {
            let what = format!("the cluster's list of {what}");
            let next = "remove a plugin or distrust a publisher first".to_owned();
            return Err(RequestError::Full { what, next });
        }
        self.store_item(item);
        Ok(())
    }

    pub(crate) fn trust(&self) -> Trust {
        let mut trust = Trust::default();
        for item in self.registry.values() {
            match item.as_ref() {
                Item::Publisher(publisher) => trust.publishers.push(publisher.clone()),
                Item::Newest(origin) => trust.newest.push(origin.clone()),
                Item::Release(_)
                | Item::Audit(_)
                | Item::Members(_)
                | Item::Actor(..)
                | Item::Deployment(_)
                | Item::Token(..)
                | Item::Invitation(..)
                | Item::Drained(_)
                | Item::SwarmLeader(..)
                | Item::SwarmsJoined(..)
                | Item::Chosen(..) => {}
            }
        }
        let rollouts = self.rollouts.values().filter_map(|history| history.rollout.as_ref());
        trust.in_canary = rollouts.filter_map(|rollout| rollout.origin.clone()).collect();
        trust
    }

    pub(crate) fn audit_log(&self, limit: usize) -> Vec<AuditEntry> {
        let entries = self.registry.range(AUDIT).rev().take(limit);
        let entry = |item: &Item| {
            if let Item::Audit(entry) = item { Some(entry.clone()) } else { None }
        };
        entries.filter_map(|(_key, item)| entry(item)).collect()
    }

    pub(crate) fn releases(&self) -> impl Iterator<Item = &Release> {
        self.registry.values().filter_map(|item| as_release(item))
    }
}

fn as_release(item: &Item) -> Option<&Release> {
    if let Item::Release(release) = item { Some(release) } else { None }
}
