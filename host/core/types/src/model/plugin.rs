//! Plugins as a cluster knows them: whose it takes, which there are, and what was done
//! with them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::council::{Followed, Heed};
use crate::id::{BadId, Digest, Index};
use crate::time::Time;

/// A publisher's ed25519 public key; shown as 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PublisherKey(Digest);

impl PublisherKey {
    /// The key of these 32 bytes.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(Digest(bytes))
    }

    /// Its 32 bytes.
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0.0
    }
}

impl fmt::Display for PublisherKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for PublisherKey {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        let kind = "key of 64 hexadecimal digits";
        text.parse().map(Self).map_err(|bad: BadId| BadId { kind, ..bad })
    }
}

/// A plugin's version: three numbers, of which the first that differs decides.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(into = "String", try_from = "String")]
pub struct Version(pub [u32; 3]);

impl Version {
    /// The first one after it.
    #[must_use]
    pub const fn next(self) -> Self {
        let Self([major, minor, patch]) = self;
        Self([major, minor, patch.saturating_add(1)])
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// Why a text is no version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is no version; it has three numbers, like 1.2.0")]
pub struct BadVersion(String);

impl FromStr for Version {
    type Err = BadVersion;

    fn from_str(text: &str) -> Result<Self, BadVersion> {
        let bad = || BadVersion(text.to_owned());
        let numbers: Vec<u32> = text
            .split('.')
            .map(|number| number.parse().ok().filter(|read: &u32| read.to_string() == number))
            .collect::<Option<_>>()
            .ok_or_else(bad)?;
        numbers.try_into().map(Self).map_err(|_numbers| bad())
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl TryFrom<String> for Version {
    type Error = BadVersion;

    fn try_from(text: String) -> Result<Self, BadVersion> {
        text.parse()
    }
}

/// What a publisher says of a plugin, and signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Its name. While its publisher is trusted, nobody else's plugin of that name is taken.
    pub name: String,
    /// Its version.
    pub version: Version,
    /// What it is for: `balancer` or `agent`.
    pub world: String,
    /// The interfaces of `quorate:host` that it wants, each by its own name.
    pub grants: BTreeSet<String>,
    /// Who signed.
    pub publisher: PublisherKey,
}

impl Manifest {
    /// Which plugin it is of.
    pub fn origin(&self) -> PluginOrigin {
        let Self { name, version, publisher, .. } = self.clone();
        PluginOrigin { publisher, name, version }
    }
}

/// Who vouches for a component that a node file names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seal {
    /// None is asked for: it ships with the program, or the node takes what nobody has signed.
    Needless,
    /// Nobody has signed it.
    Missing,
    /// It is truly signed, with this.
    Signed(Box<Manifest>),
}

/// The slot that holds the version by which a plugin's agents work.
pub fn agent_slot(plugin: &str) -> String {
    format!("{AGENT_SLOTS}{plugin}")
}

/// How the slots of agents begin.
pub const AGENT_SLOTS: &str = "agent:";

/// A version of somebody's plugin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginOrigin {
    /// Whose.
    pub publisher: PublisherKey,
    /// Which.
    pub name: String,
    /// Its version.
    pub version: Version,
}

/// Somebody whose plugins the cluster takes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Publisher {
    /// What they sign with.
    pub key: PublisherKey,
    /// For people.
    pub name: String,
    /// What their plugins may be granted.
    #[serde(default)]
    pub grants: BTreeSet<String>,
}

/// A plugin that the cluster holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: Version,
    /// Who signed it.
    pub publisher: PublisherKey,
    /// The component, a blob.
    pub digest: Digest,
    /// Its length, bytes.
    pub size: u64,
}

/// A change of what the cluster knows of plugins. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LibraryChange {
    /// Take this publisher's plugins; named again, under these terms.
    Trust(Publisher),
    /// Take no more of theirs. What is in a slot stays, and what that may go back to.
    Distrust(PublisherKey),
    /// Hold a plugin. While a version is held it does not become another component.
    Add(Release),
    /// Hold it no more.
    Remove(String, Version),
    /// Follow a change that the council has decided, which every node checks: what a slot takes, or who votes.
    Heed(Heed),
}

/// What the cluster knows of plugins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// Whose it takes, by key.
    pub publishers: Vec<Publisher>,
    /// What it holds, by name and version.
    pub releases: Vec<Release>,
    /// What it follows of its council; none before that has decided anything for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub council: Option<Followed>,
}

/// Something that changed what a cluster is or runs, or was to and was denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditEntry {
    /// Where it stands in the system group's log.
    pub index: Index,
    /// Ledger time.
    pub at: Time,
    /// What was to be done, e.g. `apply policy`.
    pub act: String,
    /// With what.
    pub subject: String,
    /// Why it was denied, where it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied: Option<String>,
}

/// By what a node judges a plugin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// Whose plugins are taken.
    pub publishers: Vec<Publisher>,
    /// The newest version of each plugin that was ever in a slot.
    pub newest: Vec<PluginOrigin>,
    /// What is on its way into one.
    pub on_trial: Vec<PluginOrigin>,
}

impl Trust {
    /// Whether a plugin may be run that was found to be truly signed; why not.
    pub fn check(&self, manifest: &Manifest) -> Result<PluginOrigin, String> {
        self.check_publisher(manifest)?;
        let origin = manifest.origin();
        if let Some(newest) = self.newer_than(&origin) {
            let PluginOrigin { name, version, .. } = &origin;
            return Err(format!(
                "`{name}` {version} is older than {newest}, which was in use; who wants it all the same signs it \
                 as a newer one: quorate plugin sign FILE --name {name} --version {}",
                newest.next()
            ));
        }
        self.check_name(&origin)?;
        Ok(origin)
    }

    /// Whether a plugin of this name was another publisher's when it was in use. Agents find by it what
    /// they have kept, so it passes to somebody else only once that one is trusted no more, and then goes
    /// on from where it was.
    fn check_name(&self, origin: &PluginOrigin) -> Result<(), String> {
        let PluginOrigin { publisher, name, version } = origin;
        let others =
            self.newest.iter().filter(|used| used.name == *name && used.publisher != *publisher);
        for used in others {
            let owner = self.publishers.iter().find(|known| known.key == used.publisher);
            if let Some(Publisher { name: who, .. }) = owner {
                return Err(format!(
                    "`{name}` is a plugin of `{who}`; give yours another name, or take no more of theirs: \
                     quorate plugin distrust '{who}'"
                ));
            }
            if used.version > *version {
                return Err(format!(
                    "`{name}` {version} is older than {}, which was in use when it was another publisher's",
                    used.version
                ));
            }
        }
        Ok(())
    }

    /// Whether its publisher is trusted, and may have what it asks for. Older versions pass.
    pub fn check_publisher(&self, manifest: &Manifest) -> Result<(), String> {
        let Manifest { name, version, grants, publisher: key, .. } = manifest;
        let publisher = self.publishers.iter().find(|known| known.key == *key);
        let publisher = publisher.ok_or_else(|| {
            format!(
                "`{name}` {version} is signed by {key}, whom this cluster does not trust: quorate plugin trust \
                 {key} --name WHO"
            )
        })?;
        if let Some(grant) = grants.difference(&publisher.grants).next() {
            let all = grants.union(&publisher.grants).map(|grant| format!(" --grant {grant}"));
            return Err(format!(
                "`{name}` {version} asks for `{grant}`, which plugins of `{who}` may not have (`quorate \
                 plugin trust {key} --name '{who}'{}` lets them)",
                all.collect::<String>(),
                who = publisher.name,
            ));
        }
        Ok(())
    }

    /// Whether a plugin that the log has put into a slot may be run by who was away when it was judged:
    /// its publisher is trusted, or was when it was offered.
    pub fn check_agreed(&self, manifest: &Manifest) -> Result<(), String> {
        let Manifest { name, version, publisher: key, .. } = manifest;
        let judged = |used: &PluginOrigin| (&used.publisher, &used.name) == (key, name);
        let mut used = self.newest.iter().chain(&self.on_trial);
        if self.publishers.iter().any(|known| known.key == *key) || used.any(judged) {
            return Ok(());
        }
        Err(format!("`{name}` {version} is signed by {key}, whom this cluster has never trusted"))
    }

    /// The newer version of the plugin that was in use, if there was one: an older one may still have the
    /// faults that it was to mend.
    pub fn newer_than(&self, origin: &PluginOrigin) -> Option<Version> {
        let PluginOrigin { publisher, name, version } = origin;
        let same = |used: &&PluginOrigin| (&used.publisher, &used.name) == (publisher, name);
        let newest = self.newest.iter().find(same).map(|used| used.version);
        newest.filter(|newest| newest > version)
    }

    /// Whether the cluster takes what this publisher signs.
    pub fn knows(&self, publisher: PublisherKey) -> bool {
        self.publishers.iter().any(|known| known.key == publisher)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_has_three_numbers_and_an_order() {
        let version = |text: &str| text.parse::<Version>();
        let ordered =
            ["0.9.9", "1.0.0", "1.2.10", "1.10.2"].map(|text| version(text).expect("one"));
        assert!(ordered.is_sorted());
        assert_eq!(ordered[2].to_string(), "1.2.10");
        for text in ["", "1", "1.2", "1.2.3.4", "1.2.x", "1.-2.3", "01.2.3", "1.2.4294967296"] {
            assert!(version(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_version_and_a_key_are_told_as_texts() {
        let version = Version([1, 2, 3]);
        assert_eq!(version.next(), Version([1, 2, 4]));
        let told = String::from(version);
        assert_eq!((told.as_str(), Version::try_from(told.clone())), ("1.2.3", Ok(version)));
        let key = PublisherKey::new([0xa7; 32]);
        assert_eq!(key.to_string(), "a7".repeat(32));
        assert_eq!(key.to_string().parse(), Ok(key));
        assert_eq!(key.bytes(), &[0xa7; 32]);
        let bad = "a7".parse::<PublisherKey>().expect_err("too short").to_string();
        assert!(bad.contains("key of 64 hexadecimal digits"), "{bad}");
        assert_eq!(agent_slot("coder"), format!("{AGENT_SLOTS}coder"));
    }

    #[test]
    fn strangers_grants_beyond_the_publishers_and_older_versions_are_denied() {
        let key = PublisherKey::new([7; 32]);
        let granted = BTreeSet::from(["log".to_owned()]);
        let publisher = Publisher { key, name: "acme".to_owned(), grants: granted.clone() };
        let manifest = |version: &str| Manifest {
            name: "fewest".to_owned(),
            version: version.parse().expect("one"),
            world: "balancer".to_owned(),
            grants: granted.clone(),
            publisher: key,
        };
        let newest = vec![manifest("1.2.0").origin()];
        let trust = Trust { publishers: vec![publisher], newest, on_trial: Vec::new() };
        assert_eq!(trust.check(&manifest("1.2.0")), Ok(manifest("1.2.0").origin()));
        let denied = |manifest: Manifest| trust.check(&manifest).expect_err("denied");
        assert!(denied(manifest("1.1.9")).contains("older than 1.2.0"));
        let other = PublisherKey::new([9; 32]);
        let also = Publisher { key: other, name: "bolt".to_owned(), grants: granted.clone() };
        let both =
            Trust { publishers: vec![trust.publishers[0].clone(), also.clone()], ..trust.clone() };
        let theirs = |version| Manifest { publisher: other, ..manifest(version) };
        assert!(both.check(&theirs("2.0.0")).expect_err("denied").contains("a plugin of `acme`"));
        let heir = Trust { publishers: vec![also], ..trust.clone() };
        assert!(heir.check(&theirs("1.1.9")).expect_err("denied").contains("older than 1.2.0"));
        assert!(heir.check(&theirs("1.2.0")).is_ok());
        let greedy = BTreeSet::from(["blobs".to_owned()]);
        let said = denied(Manifest { grants: greedy, ..manifest("2.0.0") });
        assert!(said.contains("`blobs`") && said.contains("--grant blobs --grant log`"), "{said}");
        let stranger = PublisherKey::new([8; 32]);
        let said = denied(Manifest { publisher: stranger, ..manifest("2.0.0") });
        assert!(said.contains("does not trust"), "{said}");
        assert!(trust.knows(key) && !trust.knows(stranger));
        // Who was away runs what the others have judged, though its publisher has fallen from trust since.
        let since = Trust { publishers: Vec::new(), ..trust };
        assert_eq!(since.check_agreed(&manifest("1.2.0")), Ok(()));
        let other = Manifest { publisher: stranger, ..manifest("1.2.0") };
        assert!(since.check_agreed(&other).is_err());
        let known = Trust { publishers: both.publishers, ..Trust::default() };
        assert_eq!(known.check_agreed(&manifest("1.2.0")), Ok(()), "it was never in use");
        assert!(known.check_agreed(&other).is_err());
    }
}
