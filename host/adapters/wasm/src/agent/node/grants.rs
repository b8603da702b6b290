//! Grants: per-interface permissions that control what an agent may import.

use std::str::FromStr;

use crate::contract::{InterfaceName, PREVIEW_1, same_contract};
use crate::error::AdmitError;
use crate::source::Source;

pub(crate) const WORLD: &str = "quorate:agent/agent@0.1.0";
const TYPES: &str = "quorate:common/types@0.1.0";
const REPLAY: &str = "quorate:replay/replay@0.1.0";
const SESSION: &str = "quorate:session/session@0.1.0";
/// Needs no grant, because it affects only the work that the agent itself gets.
const METRICS: &str = "quorate:metrics/metrics@0.1.0";
/// Needs no grant, because the node checks each request of the core.
pub(in crate::agent) const CORE: &str = "quorate:worker/core@0.1.0";
/// Needs no grant, because the rules of `--tcp` are the permission.
const TCP: &str = "quorate:worker/tcp@0.1.0";

/// A permission. All but `Files` and `Api` allow an interface of Quorate's own packages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// Write to the node's log.
    Log,
    /// Read the time and sleep.
    Clock,
    /// Seeded random numbers.
    Random,
    /// Read and write content-addressed blobs.
    Blobs,
    /// Read and write the agent's own keys.
    Keys,
    /// Call other agents.
    Calls,
    /// Stream partial replies and report progress.
    Output,
    /// Send HTTP requests to hosts on the node's allowlist.
    Http,
    /// Send messages to swarms and to single agents, and read a swarm's members and leader.
    Swarms,
    /// Find agents by capability.
    Registry,
    /// Read and write gossip keys.
    Gossip,
    /// Submit, inspect and cancel tasks.
    Tasks,
    /// Take locks.
    Locks,
    /// Join and leave swarms.
    Membership,
    /// Send messages to agents without waiting.
    Messages,
    /// Propose and read council decisions.
    Council,
    /// Record steps, start child tasks, wait for signals and timers, and use sessions and events.
    Journal,
    /// Write files in `/tmp` and in writable mounts.
    Files,
    /// For a worker from source, use the HTTP API as a worker of its namespace.
    Api,
}

impl Grant {
    /// Every grant.
    pub const ALL: [Self; 19] = [
        Self::Log,
        Self::Clock,
        Self::Random,
        Self::Blobs,
        Self::Keys,
        Self::Calls,
        Self::Output,
        Self::Http,
        Self::Swarms,
        Self::Registry,
        Self::Gossip,
        Self::Tasks,
        Self::Locks,
        Self::Membership,
        Self::Messages,
        Self::Council,
        Self::Journal,
        Self::Files,
        Self::Api,
    ];

    /// The grants that a worker from source uses for its own work.
    pub const OF_SOURCE: [Self; 2] = [Self::Blobs, Self::Journal];

    /// Returns the grant that allows an import such as `quorate:host/log@0.1.0`.
    pub fn of_import(import: &str) -> Option<Self> {
        if same_contract(import, REPLAY) || same_contract(import, SESSION) {
            return Some(Self::Journal);
        }
        Self::ALL
            .into_iter()
            .find(|grant| grant.interface().is_some_and(|it| same_contract(import, it)))
    }

    /// Returns the grants that a WASI import can use. The import links without them.
    ///
    /// `files` is left out, because a signature must not request more than it did in an earlier
    /// release: its publisher may not be trusted with that.
    pub fn of_wasi_import(import: &str) -> &'static [Self] {
        match import.split('@').next().unwrap_or_default() {
            PREVIEW_1 => &[Self::Log, Self::Clock, Self::Random],
            "wasi:cli/stdout" | "wasi:cli/stderr" | "wasi:logging/logging" => &[Self::Log],
            "wasi:keyvalue/store" => &[Self::Keys],
            "wasi:http/outgoing-handler" => &[Self::Http],
            name if name.starts_with("wasi:clocks/") => &[Self::Clock],
            name if name.starts_with("wasi:random/") => &[Self::Random],
            _ => &[],
        }
    }

    /// Returns the name used in manifests and config files.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Clock => "clock",
            Self::Random => "random",
            Self::Blobs => "blobs",
            Self::Keys => "keys",
            Self::Calls => "calls",
            Self::Output => "output",
            Self::Http => "http",
            Self::Swarms => "swarms",
            Self::Registry => "registry",
            Self::Gossip => "gossip",
            Self::Tasks => "tasks",
            Self::Locks => "locks",
            Self::Membership => "membership",
            Self::Messages => "messages",
            Self::Council => "council",
            Self::Journal => "journal",
            Self::Files => "files",
            Self::Api => "api",
        }
    }

    const fn interface(self) -> Option<&'static str> {
        Some(match self {
            Self::Log => "quorate:host/log@0.1.0",
            Self::Clock => "quorate:host/clock@0.1.0",
            Self::Random => "quorate:host/random@0.1.0",
            Self::Blobs => "quorate:host/blobs@0.1.0",
            Self::Keys => "quorate:host/keys@0.1.0",
            Self::Calls => "quorate:host/calls@0.1.0",
            Self::Output => "quorate:host/output@0.1.0",
            Self::Http => "quorate:host/http@0.1.0",
            Self::Swarms => "quorate:cluster/swarms@0.1.0",
            Self::Registry => "quorate:cluster/registry@0.1.0",
            Self::Gossip => "quorate:cluster/gossip@0.1.0",
            Self::Tasks => "quorate:actions/tasks@0.1.0",
            Self::Locks => "quorate:actions/locks@0.1.0",
            Self::Membership => "quorate:actions/membership@0.1.0",
            Self::Messages => "quorate:actions/messages@0.1.0",
            Self::Council => "quorate:actions/council@0.1.0",
            Self::Journal => "quorate:workflow/journal@0.1.0",
            Self::Files | Self::Api => return None,
        })
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// An unrecognized grant name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown grant `{0}`; use one of: {names}", names = Grant::ALL.map(Grant::name).join(", "))]
pub struct UnknownGrant(String);

impl FromStr for Grant {
    type Err = UnknownGrant;

    fn from_str(text: &str) -> Result<Self, UnknownGrant> {
        let found = Self::ALL.into_iter().find(|grant| grant.name() == text);
        found.ok_or_else(|| UnknownGrant(text.to_owned()))
    }
}

/// The set of host interfaces that an agent may import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grants(u32);

impl Grants {
    /// No grants: the agent can only compute.
    pub const NONE: Self = Self(0);

    /// Every grant.
    pub const ALL: Self = Self(u32::MAX);

    /// The grants of a deployment that names none. A component can use only what it imports, but
    /// an interpreter can reach every route, so `api` depends on the worker's source.
    pub fn default_for(component: &[u8]) -> Self {
        let source = Source::read(component).ok().flatten();
        let has_no_client = source.is_some_and(|it| it.description.uses_client == Some(false));
        if has_no_client { Self(Self::ALL.0 & !Grant::Api.bit()) } else { Self::ALL }
    }

    /// Returns the intersection of both sets.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) const fn has(self, grant: Grant) -> bool {
        self.0 & grant.bit() != 0
    }

    pub(crate) fn check(self, import: &str) -> Result<(), AdmitError> {
        if [TYPES, METRICS, CORE, TCP].iter().any(|free| same_contract(import, free)) {
            return Ok(());
        }
        let found = Grant::of_import(import);
        let import = import.to_owned();
        match found {
            Some(grant) if self.has(grant) => Ok(()),
            Some(grant) => Err(AdmitError::NotGranted { import, grant: grant.name() }),
            None => {
                let interface = InterfaceName::of(&import).interface;
                let names: Vec<&str> =
                    Grant::ALL.into_iter().filter_map(Grant::interface).collect();
                if let Some(known) =
                    names.iter().find(|it| InterfaceName::of(it).interface == interface)
                {
                    let known = format!("`{known}`");
                    return Err(AdmitError::OtherVersion { found: import, known });
                }
                let allowed = format!(
                    "WASI 0.2, `wasi:keyvalue`, `wasi:config`, `wasi:logging`, \
                     `{TYPES}`, `{METRICS}` and, where granted, `{}`",
                    names.join("`, `")
                );
                Err(AdmitError::UnknownImport { import, world: WORLD, allowed })
            }
        }
    }
}

impl FromIterator<Grant> for Grants {
    fn from_iter<I: IntoIterator<Item = Grant>>(grants: I) -> Self {
        Self(grants.into_iter().fold(0, |bits, grant| bits | grant.bit()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_need_a_grant_and_a_compatible_version() {
        let grants: Grants =
            ["log", "keys"].map(|name| name.parse().unwrap()).into_iter().collect();
        assert!(grants.check("quorate:host/keys@0.1.0").is_ok());
        assert!(grants.check("quorate:host/log@0.1.7").is_ok(), "patch versions are compatible");
        assert!(grants.check("quorate:common/types@0.1.0").is_ok());
        let message = |import| grants.check(import).unwrap_err().to_string();
        assert!(message("quorate:host/http@0.1.0").contains("grant `http`"));
        assert!(message("quorate:cluster/gossip@0.1.0").contains("grant `gossip`"));
        assert!(message("quorate:host/log@0.3.0").contains("`quorate:host/log@0.1.0`"));
        assert!(message("wasi:cli/run@0.2.0").contains("does not have"));
        assert_eq!(Grants::ALL.and(grants), grants);
        assert!("lgo".parse::<Grant>().unwrap_err().to_string().contains("`lgo`"));
    }
}
