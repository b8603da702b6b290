//! The versions of a deployment from source.
//!
//! Such a deployment keeps an earlier version for as long as unfinished runs stay with it. Each
//! replica serves all of those versions.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::{CapabilitySet, VersionTie};
use crate::id::{AgentId, Digest, Incarnation};

/// The earlier versions that one deployment keeps. Every node with a replica has them all loaded.
pub const KEPT_VERSIONS_MAX: usize = 16;

/// One version of a worker's source, as a replica has loaded it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceVersion {
    /// The name by which runs stay with the version, which is the start of `digest`.
    pub name: String,
    /// The component's blob.
    pub digest: Digest,
    /// The capabilities of its handlers.
    pub capabilities: CapabilitySet,
    /// The capabilities whose tasks pause on failure, even before they have begun a step.
    pub pausing: BTreeSet<String>,
    /// The capabilities whose runs never pause on failure, as in an agent's profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<BTreeSet<String>>,
    /// The queues that it takes tasks from. With none, it serves every queue.
    pub queues: BTreeSet<String>,
}

impl SourceVersion {
    /// Chooses among versions that are ordered newest first. A run stays with the version `tie`.
    /// Other work gets the newest version that has a handler for it.
    pub fn choose<'a>(
        versions: &'a [Self],
        capabilities: &[String],
        tie: Option<&str>,
    ) -> Option<&'a Self> {
        let has_handlers = |version: &&Self| {
            capabilities.iter().all(|name| version.capabilities.names().contains(name))
        };

        let tied = versions.iter().find(|version| Some(version.name.as_str()) == tie);
        tied.or_else(|| versions.iter().find(has_handlers)).or(versions.first())
    }

    /// Like [`Self::choose`], but a run that is failing tries the newest version.
    pub fn choose_for_run<'a>(
        versions: &'a [Self],
        capabilities: &[String],
        tie: Option<&VersionTie>,
    ) -> Option<&'a Self> {
        let newest = Self::choose(versions, capabilities, None)?;
        match tie {
            Some(tie) if !tie.yields_to(&newest.name) => {
                Self::choose(versions, capabilities, Some(&tie.version))
            }
            Some(_) | None => Some(newest),
        }
    }

    /// The queues of all these versions, or none if one of them serves every queue.
    pub fn all_queues(versions: &[Self]) -> BTreeSet<String> {
        if versions.iter().any(|version| version.queues.is_empty()) {
            return BTreeSet::new();
        }
        versions.iter().flat_map(|version| version.queues.clone()).collect()
    }
}

/// A node's report of the versions that one of its replicas serves, and of the settings that their
/// source may change. Registering again instead would end the running attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaVersions {
    /// The replica's agent.
    pub agent: AgentId,
    /// The agent's incarnation.
    pub incarnation: Incarnation,
    /// The versions, newest first.
    pub versions: Vec<SourceVersion>,
    /// The tasks that the replica runs at once.
    pub slots: u32,
    /// The swarms that the replica joins, if they have changed.
    pub swarms: Option<BTreeSet<String>>,
}

impl ReplicaVersions {
    /// Whether one of the versions has `failing`.
    pub fn checks_replay(&self) -> bool {
        self.versions.iter().any(|version| version.failing.is_some())
    }
}

/// An earlier version that a deployment keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct KeptVersion {
    /// The component's blob.
    pub digest: Digest,
    /// The unfinished runs that stay with the version.
    pub runs: u64,
}

impl KeptVersion {
    /// Creates the view of a version with this many runs.
    pub const fn new(digest: Digest, runs: u64) -> Self {
        Self { digest, runs }
    }
}

/// The message for a deployment that cannot keep another version.
pub fn too_many_versions(name: &str) -> String {
    format!(
        "deployment `{name}` keeps {KEPT_VERSIONS_MAX} earlier versions for unfinished runs, which \
         is the limit; let the runs of one version finish, or cancel them; `quorate agent \
         deployments {name}` lists the versions"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(name: &str, capabilities: &[&str]) -> SourceVersion {
        SourceVersion {
            name: name.to_owned(),
            digest: Digest::of(name.as_bytes()),
            capabilities: capabilities.iter().map(|name| (*name).to_owned()).collect(),
            pausing: BTreeSet::new(),
            failing: None,
            queues: BTreeSet::new(),
        }
    }

    #[test]
    fn run_stays_and_other_work_gets_the_newest_handler() {
        let versions = [version("3", &["a"]), version("2", &["a", "b"]), version("1", &["a", "b"])];
        let chosen = |capability: &str, tie| {
            SourceVersion::choose(&versions, &[capability.to_owned()], tie).map(|it| &*it.name)
        };

        assert_eq!(chosen("a", Some("1")), Some("1"));
        assert_eq!(chosen("a", None), Some("3"));
        assert_eq!(chosen("a", Some("of an external worker")), Some("3"));
        assert_eq!(chosen("b", None), Some("2"));
    }
}
