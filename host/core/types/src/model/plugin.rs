//! The plugin registry: trusted publishers, stored releases, the audit log, and the rules that
//! decide whether a signed plugin may run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::schema::text_schema;
use crate::base::tolerant::tolerant_in_responses;
use crate::council::{ApplyDecision, FollowedCouncil};
use crate::error::stored::NOT_TRUSTED;
use crate::id::{Digest, Index, ParseIdError};
use crate::task::Payload;
use crate::time::Time;

/// A publisher's ed25519 public key; shown as 64 hexadecimal digits.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct PublisherKey(Digest);

impl PublisherKey {
    /// Wraps a raw key.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(Digest(bytes))
    }

    /// The raw key.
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
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let kind = "key of 64 hexadecimal digits";
        text.parse().map(Self).map_err(|bad: ParseIdError| ParseIdError { kind, ..bad })
    }
}

/// A plugin's version: major, minor and patch, compared in that order.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(into = "String", try_from = "String")]
pub struct Version(pub [u32; 3]);

impl Version {
    /// The next patch version.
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

/// An error from parsing a [`Version`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid version `{0}`; use three numbers, such as 1.2.0")]
pub struct ParseVersionError(String);

impl FromStr for Version {
    type Err = ParseVersionError;

    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        let bad = || ParseVersionError(text.to_owned());
        let numbers: Vec<u32> = text
            .split('.')
            .map(|number| number.parse().ok().filter(|read: &u32| read.to_string() == number))
            .collect::<Option<_>>()
            .ok_or_else(bad)?;
        numbers.try_into().map(Self).map_err(|_numbers| bad())
    }
}

text_schema!(Version, r"^[0-9]+\.[0-9]+\.[0-9]+$", "A plugin's version, such as 1.2.0.");

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl TryFrom<String> for Version {
    type Error = ParseVersionError;

    fn try_from(text: String) -> Result<Self, ParseVersionError> {
        text.parse()
    }
}

/// The description of a plugin that its publisher signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct Manifest {
    /// The plugin's name, reserved for its publisher while that publisher is trusted.
    pub name: String,
    /// The plugin's version.
    pub version: Version,
    /// The WIT world: `balancer`, `failure` or `agent`.
    pub world: String,
    /// The names of the `quorate:host` interfaces that the plugin requests.
    pub grants: BTreeSet<String>,
    /// The signing key.
    pub publisher: PublisherKey,
}

tolerant_in_responses!(Manifest);

impl Manifest {
    /// The plugin's publisher, name and version.
    pub fn origin(&self) -> PluginOrigin {
        let Self { name, version, publisher, .. } = self.clone();
        PluginOrigin { publisher, name, version }
    }
}

/// The signature status of a component named in a config file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SignatureStatus {
    /// No signature is needed: the component is built in, or the node allows unsigned plugins.
    NotRequired,
    /// The component is unsigned.
    Missing,
    /// The component has a valid signature over this manifest.
    Signed(Box<Manifest>),
}

/// The name of the slot that holds the active version of an agent plugin.
pub fn agent_slot(plugin: &str) -> String {
    format!("{AGENT_SLOT_PREFIX}{plugin}")
}

/// The prefix of every agent plugin's slot name.
pub const AGENT_SLOT_PREFIX: &str = "agent:";

/// The identity of a plugin version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct PluginOrigin {
    /// The publisher's key.
    pub publisher: PublisherKey,
    /// The plugin's name.
    pub name: String,
    /// The plugin's version.
    pub version: Version,
}

tolerant_in_responses!(PluginOrigin);

/// A trusted plugin publisher.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct Publisher {
    /// The publisher's signing key.
    pub key: PublisherKey,
    /// The publisher's display name.
    pub name: String,
    /// The host interfaces that the publisher's plugins may use.
    #[serde(default)]
    pub grants: BTreeSet<String>,
}

tolerant_in_responses!(Publisher);

/// A plugin version stored in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct Release {
    /// The plugin's name.
    pub name: String,
    /// The plugin's version.
    pub version: Version,
    /// The signing key.
    pub publisher: PublisherKey,
    /// The digest of the component's blob.
    pub digest: Digest,
    /// The component's length, bytes.
    pub size: u64,
}

tolerant_in_responses!(Release);

/// A change to the plugin registry. Every change is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RegistryChange {
    /// Trusts a publisher, or updates a trusted publisher's name and grants.
    Trust(Publisher),
    /// Stops trusting a publisher. Its policies are withdrawn, and its running agents stay.
    Distrust(PublisherKey),
    /// Stores a release. A stored version cannot be replaced by another component.
    Add(Release),
    /// Removes a release.
    Remove(String, Version),
    /// Applies a council decision, which every node verifies: a policy pin or a validator change.
    Heed(ApplyDecision),
}

/// The contents of the plugin registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PluginRegistry {
    /// The trusted publishers, ordered by key.
    pub publishers: Vec<Publisher>,
    /// The stored releases, ordered by name and version.
    pub releases: Vec<Release>,
    /// The applied council state; `None` until the cluster applies its first decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub council: Option<FollowedCouncil>,
}

/// The plugins that are built into one node's binary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BuiltinPlugins {
    /// Each plugin's component, inline, by name.
    pub components: BTreeMap<String, Payload>,
    /// The digests of the other builds that this node's earlier binaries had.
    pub earlier: BTreeSet<Digest>,
}

/// An audit log entry: a change to the cluster's members or code, or a denied attempt at one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct AuditEntry {
    /// The index in the system group's log.
    pub index: Index,
    /// Ledger time.
    pub at: Time,
    /// The operation, e.g. `apply policy`.
    pub act: String,
    /// The operation's target.
    pub subject: String,
    /// The reason, if the operation was denied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied: Option<String>,
}

tolerant_in_responses!(AuditEntry);

/// The registry state against which a node validates plugins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// The trusted publishers.
    pub publishers: Vec<Publisher>,
    /// The newest version of each plugin that was ever in a slot.
    pub newest: Vec<PluginOrigin>,
    /// The plugins in a canary rollout.
    pub in_canary: Vec<PluginOrigin>,
}

impl Trust {
    /// Checks that a plugin with a verified signature may run, and returns its identity.
    pub fn check(&self, manifest: &Manifest) -> Result<PluginOrigin, String> {
        self.check_publisher(manifest)?;
        let origin = manifest.origin();
        if let Some(newest) = self.newer_than(&origin) {
            let PluginOrigin { name, version, .. } = &origin;
            return Err(format!(
                "`{name}` {version} is older than {newest}, which has been in use; to downgrade, sign it \
                 with a newer version: quorate plugin sign FILE --name {name} --version {}",
                newest.next()
            ));
        }
        self.check_name(&origin)?;
        Ok(origin)
    }

    /// Rejects a name that another publisher has used. Agents find their stored keys by plugin
    /// name, so a name changes owner only after its publisher is distrusted, and its version never
    /// drops.
    fn check_name(&self, origin: &PluginOrigin) -> Result<(), String> {
        let PluginOrigin { publisher, name, version } = origin;
        let others =
            self.newest.iter().filter(|used| used.name == *name && used.publisher != *publisher);
        for used in others {
            let owner = self.publishers.iter().find(|known| known.key == used.publisher);
            if let Some(Publisher { name: owner_name, .. }) = owner {
                return Err(format!(
                    "`{name}` is a plugin of `{owner_name}`; choose another name, or distrust that publisher: \
                     quorate plugin distrust '{owner_name}'"
                ));
            }
            if used.version > *version {
                return Err(format!(
                    "`{name}` {version} is older than {}, which another publisher used; sign a newer version",
                    used.version
                ));
            }
        }
        Ok(())
    }

    /// Checks that the publisher is trusted and has the requested grants. Allows older versions.
    pub fn check_publisher(&self, manifest: &Manifest) -> Result<(), String> {
        let Manifest { name, version, grants, publisher: key, .. } = manifest;
        let publisher = self.publishers.iter().find(|known| known.key == *key);
        let publisher = publisher.ok_or_else(|| {
            format!(
                "`{name}` {version} is signed by {key}, a key that {NOT_TRUSTED}: quorate \
                 plugin trust {key} --name NAME"
            )
        })?;
        if let Some(grant) = grants.difference(&publisher.grants).next() {
            let all = grants.union(&publisher.grants).map(|grant| format!(" --grant {grant}"));
            return Err(format!(
                "`{name}` {version} requests `{grant}`, which is not granted to publisher `{owner_name}` (to grant \
                 it, run `quorate plugin trust {key} --name '{owner_name}'{}`)",
                all.collect::<String>(),
                owner_name = publisher.name,
            ));
        }
        Ok(())
    }

    /// Checks a plugin that the log has already put in a slot, for a node that missed its
    /// validation. The publisher must be trusted now, or have been trusted when the plugin was
    /// offered.
    pub fn check_committed(&self, manifest: &Manifest) -> Result<(), String> {
        let Manifest { name, version, publisher: key, .. } = manifest;
        let was_validated = |used: &PluginOrigin| (&used.publisher, &used.name) == (key, name);
        let mut used = self.newest.iter().chain(&self.in_canary);
        if self.publishers.iter().any(|known| known.key == *key) || used.any(was_validated) {
            return Ok(());
        }
        Err(format!(
            "`{name}` {version} is signed by {key}, a key that this cluster has never trusted"
        ))
    }

    /// Returns a newer version of the plugin that has been in use, if any. An older version may
    /// still have bugs that the newer one fixed.
    pub fn newer_than(&self, origin: &PluginOrigin) -> Option<Version> {
        let PluginOrigin { publisher, name, version } = origin;
        let same = |used: &&PluginOrigin| (&used.publisher, &used.name) == (publisher, name);
        let newest = self.newest.iter().find(same).map(|used| used.version);
        newest.filter(|newest| newest > version)
    }

    /// Whether the publisher is trusted.
    pub fn trusts(&self, publisher: PublisherKey) -> bool {
        self.publishers.iter().any(|known| known.key == publisher)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_parse_strictly_and_sort_numerically() {
        let version = |text: &str| text.parse::<Version>();
        let ordered = ["0.9.9", "1.0.0", "1.2.10", "1.10.2"]
            .map(|text| version(text).expect("valid version"));
        assert!(ordered.is_sorted());
        assert_eq!(ordered[2].to_string(), "1.2.10");
        for text in ["", "1", "1.2", "1.2.3.4", "1.2.x", "1.-2.3", "01.2.3", "1.2.4294967296"] {
            assert!(version(text).is_err(), "{text}");
        }
    }

    #[test]
    fn versions_and_keys_round_trip_as_text() {
        let version = Version([1, 2, 3]);
        assert_eq!(version.next(), Version([1, 2, 4]));
        let text = String::from(version);
        assert_eq!((text.as_str(), Version::try_from(text.clone())), ("1.2.3", Ok(version)));
        let key = PublisherKey::new([0xa7; 32]);
        assert_eq!(key.to_string(), "a7".repeat(32));
        assert_eq!(key.to_string().parse(), Ok(key));
        assert_eq!(key.bytes(), &[0xa7; 32]);
        let bad = "a7".parse::<PublisherKey>().expect_err("too short").to_string();
        assert!(bad.contains("key of 64 hexadecimal digits"), "{bad}");
        assert_eq!(agent_slot("coder"), format!("{AGENT_SLOT_PREFIX}coder"));
    }

    #[test]
    fn unknown_publishers_excess_grants_and_downgrades_are_denied() {
        let key = PublisherKey::new([7; 32]);
        let granted = BTreeSet::from(["log".to_owned()]);
        let publisher = Publisher { key, name: "acme".to_owned(), grants: granted.clone() };
        let manifest = |version: &str| Manifest {
            name: "fewest".to_owned(),
            version: version.parse().expect("valid version"),
            world: "balancer".to_owned(),
            grants: granted.clone(),
            publisher: key,
        };
        let newest = vec![manifest("1.2.0").origin()];
        let trust = Trust { publishers: vec![publisher], newest, in_canary: Vec::new() };
        assert_eq!(trust.check(&manifest("1.2.0")), Ok(manifest("1.2.0").origin()));
        let denied = |manifest: Manifest| trust.check(&manifest).expect_err("denied");
        assert!(denied(manifest("1.1.9")).contains("older than 1.2.0"));
        let other = PublisherKey::new([9; 32]);
        let also = Publisher { key: other, name: "bolt".to_owned(), grants: granted.clone() };
        let both =
            Trust { publishers: vec![trust.publishers[0].clone(), also.clone()], ..trust.clone() };
        let by_other = |version| Manifest { publisher: other, ..manifest(version) };
        assert!(both.check(&by_other("2.0.0")).expect_err("denied").contains("a plugin of `acme`"));
        let successor = Trust { publishers: vec![also], ..trust.clone() };
        assert!(
            successor.check(&by_other("1.1.9")).expect_err("denied").contains("older than 1.2.0")
        );
        assert!(successor.check(&by_other("1.2.0")).is_ok());
        let greedy = BTreeSet::from(["blobs".to_owned()]);
        let message = denied(Manifest { grants: greedy, ..manifest("2.0.0") });
        assert!(
            message.contains("`blobs`") && message.contains("--grant blobs --grant log`"),
            "{message}"
        );
        let unknown = PublisherKey::new([8; 32]);
        let message = denied(Manifest { publisher: unknown, ..manifest("2.0.0") });
        assert!(message.contains("does not trust"), "{message}");
        assert!(trust.trusts(key) && !trust.trusts(unknown));
        // A node that missed the validation runs the plugin although its publisher is distrusted.
        let since = Trust { publishers: Vec::new(), ..trust };
        assert_eq!(since.check_committed(&manifest("1.2.0")), Ok(()));
        let other = Manifest { publisher: unknown, ..manifest("1.2.0") };
        assert!(since.check_committed(&other).is_err());
        let known = Trust { publishers: both.publishers, ..Trust::default() };
        assert_eq!(known.check_committed(&manifest("1.2.0")), Ok(()), "it was never in use");
        assert!(known.check_committed(&other).is_err());
    }
}
