//! The plugin registry and the audit log. Nothing here is written below feature level 4.
//!
//! An operator trusts publishers by command. A release is a plugin stored under its name and
//! version. The newest activated version of each plugin is remembered, which prevents downgrades to
//! versions with known bugs. The audit log is replicated state, so readers see what a quorum has
//! committed. Its oldest entries are evicted first.

use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_proof::members::Members;
use quorate_types::plugin::{
    AuditEntry, LibraryChange, PluginOrigin, Publisher, PublisherKey, Release, Trust, Version,
};
use quorate_types::text::printable;
use quorate_types::{Digest, EventKind, Index, Refusal, cbor};

use super::{System, council};
use crate::command::{AuditNote, SystemCommand};
use crate::entry::Moment;
use crate::feature_level::FEATURE_LEVEL_CAPABILITIES;
use crate::limits::{check_member_text, clip};
use crate::outcome::{CommandResult, Outcome};
use crate::set_hash::{Canon, Canonical, canonical};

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

/// A record of the plugin registry, the audit log or the council.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Item {
    Publisher(Publisher),
    Release(Release),
    /// The newest activated version of a plugin.
    Newest(PluginOrigin),
    Audit(AuditEntry),
    /// The council's members and the slots that it has pinned.
    Members(Box<Members>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    Publisher(PublisherKey),
    Release(String, Version),
    Newest(PublisherKey, String),
    Audit(Index),
    Members,
}

impl Item {
    pub(crate) fn place(&self) -> Place {
        match self {
            Self::Publisher(publisher) => Place::Publisher(publisher.key),
            Self::Release(release) => Place::Release(release.name.clone(), release.version),
            Self::Newest(origin) => Place::Newest(origin.publisher, origin.name.clone()),
            Self::Audit(entry) => Place::Audit(entry.index),
            Self::Members(_members) => Place::Members,
        }
    }
}

impl Canonical for PublisherKey {
    fn write(&self, canon: &mut Canon) {
        Digest(*self.bytes()).write(canon);
    }
}

canonical!(Publisher { key, name, grants });
canonical!(Release { name, version, publisher, digest, size });
canonical!(PluginOrigin { publisher, name, version });
canonical!(AuditEntry { index, at, act, subject, denied });

impl Canonical for Item {
    fn write(&self, canon: &mut Canon) {
        match self {
            Self::Publisher(publisher) => (0_u8, publisher.clone()).write(canon),
            Self::Release(release) => (1_u8, release.clone()).write(canon),
            Self::Newest(origin) => (2_u8, origin.clone()).write(canon),
            Self::Audit(entry) => (3_u8, entry.clone()).write(canon),
            Self::Members(members) => (4_u8, Digest::of(&cbor::encode(members))).write(canon),
        }
    }
}

const AUDIT: RangeInclusive<Place> = Place::Audit(Index(0))..=Place::Audit(Index(u64::MAX));

impl System {
    pub(crate) fn change_library(
        &mut self,
        at: Moment,
        change: LibraryChange,
        events: &mut Vec<EventKind>,
    ) -> CommandResult {
        match change {
            LibraryChange::Trust(publisher) => {
                check_member_text("the publisher's name", &publisher.name)?;
                if publisher.grants.len() > GRANTS_MAX {
                    return Err(Refusal::Invalid(format!(
                        "too many grants; the limit is {GRANTS_MAX}"
                    )));
                }
                publisher
                    .grants
                    .iter()
                    .try_for_each(|grant| check_member_text("a grant", grant))?;
                self.keep(Item::Publisher(publisher), PUBLISHERS_MAX, "publishers")?;
            }
            LibraryChange::Distrust(key) => {
                let what = || Refusal::NotFound(format!("publisher {key}"));
                self.forget_item(&Place::Publisher(key)).ok_or_else(what)?;
            }
            LibraryChange::Add(release) => {
                check_member_text("the plugin's name", &release.name)?;
                self.check_release(&release)?;
                self.keep(Item::Release(release), RELEASES_MAX, "plugins")?;
            }
            LibraryChange::Remove(name, version) => {
                let what = format!("plugin `{name}` {version}");
                let place = Place::Release(name, version);
                self.forget_item(&place).ok_or(Refusal::NotFound(what))?;
            }
            LibraryChange::Heed(heed) => return self.heed(at, &heed, events),
        }
        Ok(Outcome::Done)
    }

    fn check_release(&self, release: &Release) -> Result<(), Refusal> {
        let Release { name, version, publisher, .. } = release;
        self.check_trusted(*publisher, name, *version)?;
        match self.release(name, *version) {
            Some(held) if held != release => Err(Refusal::Conflict(format!(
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
    ) -> Result<(), Refusal> {
        if self.library.contains_key(&Place::Publisher(publisher)) {
            return Ok(());
        }
        Err(Refusal::Denied(format!(
            "`{name}` {version} is signed by {publisher}, whom this cluster does not trust"
        )))
    }

    /// Checks that a plugin may be offered to a slot.
    ///
    /// # Errors
    /// `Denied` if the publisher is not trusted, a newer version was in use, or this version is
    /// registered with another component.
    pub(crate) fn check_offered(
        &self,
        origin: &PluginOrigin,
        digest: Digest,
    ) -> Result<(), Refusal> {
        let PluginOrigin { publisher, name, version } = origin;
        // The publisher may have lost trust while the members compiled the plugin.
        self.check_trusted(*publisher, name, *version)?;
        if let Some(newest) = self.trust().newer_than(origin) {
            // The audit log stores this text, so it must be the same in every release.
            let why = format!(
                "`{name}` {version} is older than {newest}, which was in use; `quorate policy rollback` \
                 goes back to the last one that was watched to its end"
            );
            return Err(Refusal::Denied(why));
        }
        match self.release(name, *version).filter(|held| held.digest != digest) {
            Some(held) if self.counters.feature_level >= FEATURE_LEVEL_CAPABILITIES => {
                Err(Refusal::Denied(format!(
                    "the cluster holds `{name}` {version}, which is another component ({}): sign this one \
                     with a new version",
                    held.digest.short()
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn release(&self, name: &str, version: Version) -> Option<&Release> {
        as_release(self.library.get(&Place::Release(name.to_owned(), version))?)
    }

    /// Records an activated version, so that older versions are denied from now on.
    ///
    /// # Errors
    /// `Full` if no more plugins can be remembered.
    pub(crate) fn remember_newest(&mut self, origin: PluginOrigin) -> Result<(), Refusal> {
        if self.trust().newer_than(&origin).is_some() {
            // A newer version was activated in another slot during this version's canary.
            return Ok(());
        }
        self.make_room_for_newest();
        self.keep(Item::Newest(origin), ORIGINS_MAX, "plugins in use")
    }

    /// Evicts a remembered version of a distrusted publisher, if the table is full.
    fn make_room_for_newest(&mut self) {
        let newest = |item: &Arc<Item>| {
            if let Item::Newest(origin) = item.as_ref() { Some(origin.publisher) } else { None }
        };
        if self.library.values().filter_map(newest).count() < ORIGINS_MAX {
            return;
        }
        let fallen = |key: &PublisherKey| !self.library.contains_key(&Place::Publisher(*key));
        let mut places = self.library.iter();
        let old = places.find(|(_place, item)| newest(item).is_some_and(|key| fallen(&key)));
        if let Some(place) = old.map(|(place, _item)| place.clone()) {
            self.forget_item(&place);
        }
    }

    /// Appends a completed or denied operation to the audit log.
    pub(crate) fn note(&mut self, at: Moment, note: AuditNote) -> CommandResult {
        let AuditNote { act, subject, denied } = note;
        let (index, at) = (at.index, at.now);
        let line = |text: String| printable(&clip(text));
        let (act, subject, denied) = (line(act), line(subject), denied.map(line));
        let is_denial = |item: &Item| matches!(item, Item::Audit(entry) if entry.denied.is_some());
        let denials = self.library.range(AUDIT).filter(|(_place, item)| is_denial(item));
        // Denials have their own limit, so a flood of them cannot evict all completed operations.
        let oldest = if denials.clone().count() >= DENIALS_MAX {
            denials.map(|(place, _item)| place).next().cloned()
        } else if self.library.range(AUDIT).count() >= AUDIT_MAX {
            self.library.range(AUDIT).next().map(|(place, _item)| place.clone())
        } else {
            None
        };
        if let Some(oldest) = oldest {
            self.forget_item(&oldest);
        }
        self.store_item(Item::Audit(AuditEntry { index, at, act, subject, denied }));
        Ok(Outcome::Done)
    }

    fn keep(&mut self, item: Item, most: usize, what: &str) -> Result<(), Refusal> {
        let place = item.place();
        let alike =
            |other: &&Place| std::mem::discriminant(*other) == std::mem::discriminant(&place);
        if !self.library.contains_key(&place) && self.library.keys().filter(alike).count() >= most {
            let what = format!("the cluster's list of {what}");
            let next = "remove a plugin or distrust a publisher first".to_owned();
            return Err(Refusal::Full { what, next });
        }
        self.store_item(item);
        Ok(())
    }

    pub(crate) fn trust(&self) -> Trust {
        let mut trust = Trust::default();
        for item in self.library.values() {
            match item.as_ref() {
                Item::Publisher(publisher) => trust.publishers.push(publisher.clone()),
                Item::Newest(origin) => trust.newest.push(origin.clone()),
                Item::Release(_) | Item::Audit(_) | Item::Members(_) => {}
            }
        }
        let rollouts = self.courses.values().filter_map(|course| course.rollout.as_ref());
        trust.on_trial = rollouts.filter_map(|rollout| rollout.origin.clone()).collect();
        trust
    }

    pub(crate) fn audit_log(&self, most: usize) -> Vec<AuditEntry> {
        let entries = self.library.range(AUDIT).rev().take(most);
        let entry = |item: &Item| {
            if let Item::Audit(entry) = item { Some(entry.clone()) } else { None }
        };
        entries.filter_map(|(_place, item)| entry(item)).collect()
    }

    pub(crate) fn releases(&self) -> impl Iterator<Item = &Release> {
        self.library.values().filter_map(|item| as_release(item))
    }
}

fn as_release(item: &Item) -> Option<&Release> {
    if let Item::Release(release) = item { Some(release) } else { None }
}

/// Returns the audit entry for a command that changes the cluster's configuration or plugins.
/// Commands that nodes issue on their own produce events instead.
pub(crate) fn audited(command: &SystemCommand) -> Option<AuditNote> {
    let (act, subject) = match command {
        SystemCommand::OfferPolicy(offer) => {
            let policy = &offer.activate;
            let digest = policy.digest.short();
            ("apply policy", format!("{} ({digest}) to slot {}", policy.name, policy.slot))
        }
        SystemCommand::ActivatePolicy(policy) => {
            let digest = policy.digest.short();
            ("activate policy", format!("{} ({digest}) in slot {}", policy.name, policy.slot))
        }
        SystemCommand::RevertPolicy(revert) => {
            let subject =
                format!("epoch {} of slot {}: {}", revert.epoch, revert.slot, revert.reason);
            ("take policy back", subject)
        }
        SystemCommand::ChangeLibrary(LibraryChange::Trust(publisher)) => {
            ("trust publisher", format!("{} ({})", publisher.name, publisher.key))
        }
        SystemCommand::ChangeLibrary(LibraryChange::Distrust(key)) => {
            ("distrust publisher", key.to_string())
        }
        SystemCommand::ChangeLibrary(LibraryChange::Add(release)) => {
            ("add plugin", format!("{}@{}", release.name, release.version))
        }
        SystemCommand::ChangeLibrary(LibraryChange::Remove(name, version)) => {
            ("remove plugin", format!("{name}@{version}"))
        }
        SystemCommand::ChangeLibrary(LibraryChange::Heed(heed)) => {
            ("follow decision", council::told(heed))
        }
        SystemCommand::AdmitMember(member) => {
            ("admit member", format!("{} ({}) at {}", member.id, member.name, member.address))
        }
        SystemCommand::RemoveMember(node) => ("remove member", node.to_string()),
        SystemCommand::RaiseFeatureLevel(level) => ("raise feature level", level.to_string()),
        SystemCommand::NodeUp(_)
        | SystemCommand::NodeDown(_)
        | SystemCommand::RegisterAgent(_)
        | SystemCommand::RetireAgent(_)
        | SystemCommand::SetCapabilities(_)
        | SystemCommand::SeedMembers(_)
        | SystemCommand::ReserveVoters(_)
        | SystemCommand::AdvancePolicy(_)
        | SystemCommand::Note(_) => return None,
    };
    Some(AuditNote { act: act.to_owned(), subject, denied: None })
}
