//! The plugin registry. Nothing here is written below feature level 4.
//!
//! An operator trusts publishers by command. A release is a plugin stored under its name and
//! version. The newest activated version of each plugin is remembered, which prevents downgrades to
//! versions with known bugs.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::error::stored::NOT_TRUSTED;
use quorate_types::plugin::{PluginOrigin, Publisher, PublisherKey, Release, Trust, Version};
use quorate_types::{Digest, RequestError};

use super::table::{Item, Stored, Table};
use crate::feature_level::FEATURE_LEVEL_CAPABILITIES;
use crate::limits::check_name;
use crate::stores::{Store, Usage};

/// Trusted publishers: the people and teams whose plugins a cluster runs.
const PUBLISHERS_MAX: usize = 64;
/// Stored releases. Each refers to a blob of a megabyte or more.
const RELEASES_MAX: usize = 1024;
/// Plugins whose newest version is remembered: one for each release that can be stored.
const ORIGINS_MAX: usize = 1024;
const GRANTS_MAX: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct Registry {
    publishers: Table<PublisherKey, Arc<Publisher>>,
    releases: Table<(String, Version), Arc<Release>>,
    /// The newest activated version of each plugin, by publisher and name.
    newest: Table<(PublisherKey, String), Arc<PluginOrigin>>,
}

impl Registry {
    pub(super) fn new() -> Self {
        Self {
            publishers: Table::new(|_key, publisher| Item::Publisher(publisher)),
            releases: Table::new(|_key, release| Item::Release(release)),
            newest: Table::new(|_key, origin| Item::Newest(origin)),
        }
    }

    pub(super) fn tables(&self) -> [&dyn Stored; 3] {
        [&self.publishers, &self.releases, &self.newest]
    }

    pub(super) fn add_publisher(&mut self, publisher: Publisher) -> Result<(), RequestError> {
        check_name("the publisher's name", &publisher.name)?;
        if publisher.grants.len() > GRANTS_MAX {
            return Err(RequestError::Invalid(format!(
                "too many grants; the limit is {GRANTS_MAX}"
            )));
        }
        publisher.grants.iter().try_for_each(|grant| check_name("a grant", grant))?;
        check_capacity(&self.publishers, &publisher.key, PUBLISHERS_MAX, "publishers")?;

        self.publishers.insert(publisher.key, publisher);
        Ok(())
    }

    pub(super) fn remove_publisher(&mut self, key: PublisherKey) -> Result<(), RequestError> {
        if !self.publishers.remove(&key) {
            return Err(RequestError::NotFound(format!("publisher {key}")));
        }
        Ok(())
    }

    pub(super) fn trusts(&self, key: PublisherKey) -> bool {
        self.publishers.contains_key(&key)
    }

    pub(super) fn add_release(&mut self, release: Release) -> Result<(), RequestError> {
        check_name("the plugin's name", &release.name)?;
        self.check_release(&release)?;
        let key = (release.name.clone(), release.version);
        check_capacity(&self.releases, &key, RELEASES_MAX, "plugins")?;

        self.releases.insert(key, release);
        Ok(())
    }

    pub(super) fn remove_release(
        &mut self,
        name: String,
        version: Version,
    ) -> Result<(), RequestError> {
        let what = format!("plugin `{name}` {version}");
        if !self.releases.remove(&(name, version)) {
            return Err(RequestError::NotFound(what));
        }
        Ok(())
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
        if self.publishers.contains_key(&publisher) {
            return Ok(());
        }
        Err(RequestError::Denied(format!(
            "`{name}` {version} is signed by {publisher}, whom {NOT_TRUSTED}"
        )))
    }

    /// Checks that a plugin may be offered to a slot.
    ///
    /// # Errors
    /// `Denied` if the publisher is not trusted, a newer version was in use, or this version is
    /// registered with another component.
    pub(super) fn check_offer(
        &self,
        origin: &PluginOrigin,
        digest: Digest,
        level: u32,
    ) -> Result<(), RequestError> {
        let PluginOrigin { publisher, name, version } = origin;
        // The publisher may have lost trust while the members compiled the plugin.
        self.check_trusted(*publisher, name, *version)?;
        if let Some(newest) = self.trust(Vec::new()).newer_than(origin) {
            // The audit log stores this text, so it must be the same in every release.
            let reason = format!(
                "`{name}` {version} is older than {newest}, which was in use; `quorate policy rollback` \
                 goes back to the last one that was watched to its end"
            );
            return Err(RequestError::Denied(reason));
        }
        match self.release(name, *version).filter(|stored| stored.digest != digest) {
            Some(stored) if level >= FEATURE_LEVEL_CAPABILITIES => {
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
        self.releases.get(&(name.to_owned(), version)).map(Arc::as_ref)
    }

    /// Records an activated version, so that older versions are denied from now on.
    ///
    /// # Errors
    /// `Full` if no more plugins can be remembered.
    pub(super) fn remember_newest(&mut self, origin: PluginOrigin) -> Result<(), RequestError> {
        if self.trust(Vec::new()).newer_than(&origin).is_some() {
            // A newer version was activated in another slot during this version's canary.
            return Ok(());
        }
        self.evict_distrusted();
        let key = (origin.publisher, origin.name.clone());
        check_capacity(&self.newest, &key, ORIGINS_MAX, "plugins in use")?;
        self.newest.insert(key, origin);
        Ok(())
    }

    /// Evicts a remembered version of a distrusted publisher, if the table is full.
    fn evict_distrusted(&mut self) {
        let is_distrusted = |key: &&(PublisherKey, String)| !self.publishers.contains_key(&key.0);
        if self.newest.len() >= ORIGINS_MAX
            && let Some(key) = self.newest.keys().find(is_distrusted).cloned()
        {
            self.newest.remove(&key);
        }
    }

    /// The trusted publishers and newest versions, together with the versions in a canary stage.
    pub(crate) fn trust(&self, in_canary: Vec<PluginOrigin>) -> Trust {
        Trust {
            publishers: self.publishers.values().map(Arc::as_ref).cloned().collect(),
            newest: self.newest.values().map(Arc::as_ref).cloned().collect(),
            in_canary,
        }
    }

    pub(crate) fn usage(&self) -> [Usage; 2] {
        [
            Store::Plugins.usage(self.releases.len(), RELEASES_MAX),
            Store::Publishers.usage(self.publishers.len(), PUBLISHERS_MAX),
        ]
    }

    pub(crate) fn releases(&self) -> impl Iterator<Item = &Release> {
        self.releases.values().map(Arc::as_ref)
    }

    pub(super) fn restore_publisher(&mut self, publisher: Arc<Publisher>) {
        self.publishers.insert(publisher.key, publisher);
    }

    pub(super) fn restore_release(&mut self, release: Arc<Release>) {
        self.releases.insert((release.name.clone(), release.version), release);
    }

    pub(super) fn restore_newest(&mut self, origin: Arc<PluginOrigin>) {
        self.newest.insert((origin.publisher, origin.name.clone()), origin);
    }
}

/// Checks that a table has the key already, or fewer than `limit` records.
fn check_capacity<K: Ord, V>(
    table: &OrdMap<K, V>,
    key: &K,
    limit: usize,
    what: &str,
) -> Result<(), RequestError> {
    if table.contains_key(key) || table.len() < limit {
        return Ok(());
    }
    let next = "remove a plugin or distrust a publisher first".to_owned();
    Err(RequestError::Full { what: format!("the cluster's list of {what}"), next })
}
