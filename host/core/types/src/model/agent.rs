//! Agents: the logical workers that tasks are leased to and calls are routed to.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{AgentId, Incarnation, Index, NodeId};
use crate::routing::AgentProfile;
use crate::time::Time;
use crate::view::AgentView;

/// The record of an agent that is down or retired is removed after this long: 24 h.
pub const AGENT_RETENTION_MS: u64 = 24 * 3600 * 1000;

/// A set of capability names, sorted and deduplicated so that equal sets compare equal.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct CapabilitySet(Vec<String>);

impl CapabilitySet {
    /// Whether this set contains every capability in `required`.
    pub fn covers(&self, required: &Self) -> bool {
        required.0.iter().all(|name| self.0.binary_search(name).is_ok())
    }

    /// The names, sorted.
    pub fn names(&self) -> &[String] {
        &self.0
    }
}

impl From<Vec<String>> for CapabilitySet {
    fn from(mut names: Vec<String>) -> Self {
        names.sort_unstable();
        names.dedup();
        Self(names)
    }
}

impl From<CapabilitySet> for Vec<String> {
    fn from(set: CapabilitySet) -> Self {
        set.0
    }
}

impl FromIterator<String> for CapabilitySet {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Self {
        Self::from(names.into_iter().collect::<Vec<_>>())
    }
}

/// The conditions that an agent must meet to run a task or call. Work never crosses namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Requirements {
    /// The namespace that the agent must belong to.
    pub namespace: String,
    /// The capabilities that the agent must have.
    pub capabilities: CapabilitySet,
    /// Nodes that already ran this task and must not run it again, in ascending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "elsewhere")]
    pub excluded_nodes: Vec<NodeId>,
    /// Whether the agent must take HTTP requests. Only a call can require this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// The version that a run stays with. Only placement reads it, because it holds only while such
    /// a worker is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tie: Option<Box<VersionTie>>,
    /// Whether the handler must check its replays. Any other would repeat a step that may run only
    /// once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_replay: bool,
}

/// A run's tie to the version that last extended its journal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VersionTie {
    /// The version.
    pub version: String,
    /// The run's queue, which a worker of that version must serve for the tie to hold.
    pub queue: String,
    /// Present while the run is failing, when a later version may have the fix. Lists the versions
    /// that could not continue the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tried: Option<Vec<String>>,
}

impl VersionTie {
    /// Whether the run's next attempt should go to this later version instead.
    pub fn yields_to(&self, later: &str) -> bool {
        later != self.version
            && self.tried.as_ref().is_some_and(|tried| tried.iter().all(|it| it != later))
    }
}

impl Requirements {
    /// Requires these capabilities in this namespace, and nothing else.
    pub fn new(namespace: &str, capabilities: &[String]) -> Self {
        let capabilities = capabilities.iter().cloned().collect();
        Self { namespace: namespace.to_owned(), capabilities, ..Self::default() }
    }
}

impl std::fmt::Display for Requirements {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { namespace, capabilities, excluded_nodes, passthrough, tie: _, checks_replay } =
            self;
        write!(f, "[{}] in namespace `{namespace}`", capabilities.names().join(", "))?;
        if *passthrough {
            f.write_str(", for HTTP")?;
        }
        if *checks_replay {
            f.write_str(", with a library that knows `once`")?;
        }
        for (index, node) in excluded_nodes.iter().enumerate() {
            write!(f, "{}{node}", if index == 0 { ", at another node than " } else { ", " })?;
        }
        Ok(())
    }
}

/// An agent's registration. Registering the same namespace and name again starts a new incarnation
/// of that agent and fences the previous incarnation's leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentSpec {
    /// The agent's namespace.
    pub namespace: String,
    /// The agent's name, unique in its namespace.
    pub name: String,
    /// The node that hosts the agent, or that an external worker connects to.
    pub node: NodeId,
    /// That node's incarnation. The registration ends with it.
    pub node_incarnation: Incarnation,
    /// The agent's capabilities.
    pub capabilities: CapabilitySet,
    /// Maximum concurrent leases. An external worker offers this capacity only while it polls, and
    /// a hosted agent offers it all the time.
    pub slots: u32,
    /// Whether the agent runs inside the node's process.
    pub hosted: bool,
}

impl AgentSpec {
    /// Whether the agent meets these requirements.
    pub fn satisfies(&self, required: &Requirements) -> bool {
        self.namespace == required.namespace
            && self.capabilities.covers(&required.capabilities)
            && !required.excluded_nodes.contains(&self.node)
    }
}

/// The optional parts of an agent's registration. Each registration replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentOptions {
    /// Whether an external worker takes calls. A hosted agent always does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub calls: bool,
    /// The queues whose tasks the agent takes. An agent that names none serves every queue.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub queues: BTreeSet<String>,
    /// The deployment, in the agent's namespace, of which the agent is a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment: Option<String>,
    /// The swarms, in the agent's namespace, of which the agent is a member.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub swarms: BTreeSet<String>,
}

impl AgentOptions {
    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// An agent's registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Registration {
    /// The agent.
    pub spec: AgentSpec,
    /// The name of the agent, in the same namespace, that this one replaces if it fails.
    pub standby_for: Option<String>,
    /// The name of a hosted agent's plugin, under which its durable keys are stored.
    pub plugin: Option<String>,
    /// The optional parts.
    #[serde(default, skip_serializing_if = "AgentOptions::is_default")]
    pub options: AgentOptions,
    /// The labels, the weight, and whether the agent takes HTTP requests.
    #[serde(default, skip_serializing_if = "AgentProfile::is_default")]
    pub profile: AgentProfile,
}

impl From<AgentSpec> for Registration {
    fn from(spec: AgentSpec) -> Self {
        let options = AgentOptions::default();
        Self { spec, standby_for: None, plugin: None, options, profile: AgentProfile::default() }
    }
}

/// The finding that an agent is down, or that it is back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LivenessChange {
    /// The agent.
    pub agent: AgentId,
    /// The agent's incarnation, which continues either way.
    pub incarnation: Incarnation,
    /// The time since the agent was last seen, milliseconds, or `None` if it is back.
    pub silent_ms: Option<u64>,
}

/// A request to promote a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Promote {
    /// Promotes this standby. Promoting it again has no effect.
    Standby(AgentId),
    /// Replaces this incarnation of a primary with one of its standbys.
    Replace(AgentId, Incarnation),
}

/// The record of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Promoted {
    /// The agents' namespace.
    pub namespace: String,
    /// The role, which has the name of its first primary.
    pub role: String,
    /// The new primary.
    pub agent: AgentId,
    /// The new primary's name.
    pub name: String,
    /// The new primary's incarnation.
    pub incarnation: Incarnation,
    /// The previous primary, unless its record was already removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<AgentId>,
    /// The previous primary's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_name: Option<String>,
    /// The cause.
    pub reason: String,
    /// Ledger time.
    pub at: Time,
    /// The log index in the system group.
    pub index: Index,
}

/// Whether an agent gets work.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum AgentStatus {
    /// The agent is alive and gets work.
    Up,
    /// The agent has missed heartbeats.
    Suspect,
    /// The agent has been silent for too long, or its registration has ended.
    Down,
    /// The agent's circuit breaker is open.
    Ejected,
    /// The agent gets no work until it is promoted.
    Standby,
}

impl std::fmt::Display for AgentStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Ejected => "ejected",
            Self::Standby => "standby",
        })
    }
}

/// A registered agent with its status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentDetail {
    /// The registration and the load.
    #[serde(flatten)]
    pub agent: AgentView,
    /// Whether the agent gets work.
    pub status: AgentStatus,
    /// The time of the agent's latest heartbeat or poll, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_seen: Option<Time>,
    /// The name of the current primary, if this agent is a standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_for: Option<String>,
    /// The role that this agent shares with others, named after its first primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The prefix of the role's durable keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<String>,
    /// The reason why the agent's registration ended, if it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The optional parts of the registration.
    #[serde(flatten)]
    pub options: AgentOptions,
}

/// A query for one page of agents. The default matches every agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentQuery {
    /// In this namespace. `None` matches every namespace.
    pub namespace: Option<String>,
    /// With all of these capabilities.
    pub capabilities: CapabilitySet,
    /// Only agents that take calls.
    pub callable: bool,
    /// After this agent: the cursor of the previous page.
    pub after: Option<AgentId>,
    /// Maximum agents to return. `None` returns all of them.
    pub limit: Option<u32>,
}

/// A page of agents, ordered by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentPage {
    /// The agents.
    pub agents: Vec<AgentDetail>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<AgentId>,
}

/// A sample of an agent's load. Samples travel by gossip and may be stale.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoadSample {
    /// Leases and calls in flight.
    pub in_flight: u32,
    /// Utilisation, from 0 (idle) to 10 (at capacity). The value may exceed 10.
    pub load: u32,
    /// Exponentially weighted latency of finished work, microseconds.
    pub latency_us: u64,
    /// Exponentially weighted success rate, parts per million.
    pub success_ppm: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> CapabilitySet {
        names.iter().copied().map(str::to_owned).collect()
    }

    #[test]
    fn agent_needs_every_capability_and_the_same_namespace() {
        let agent = AgentSpec {
            namespace: "a".to_owned(),
            name: "worker".to_owned(),
            node: NodeId(1),
            node_incarnation: Incarnation(1),
            capabilities: names(&["read", "write"]),
            slots: 1,
            hosted: false,
        };
        let required = |namespace: &str, capabilities: &[&str]| Requirements {
            namespace: namespace.to_owned(),
            capabilities: names(capabilities),
            ..Requirements::default()
        };
        for capabilities in [&[][..], &["write"], &["write", "read"]] {
            assert!(agent.satisfies(&required("a", capabilities)), "{capabilities:?}");
            assert!(
                !agent.satisfies(&required("b", capabilities)),
                "wrong namespace: {capabilities:?}"
            );
        }
        for capabilities in [&["erase"][..], &["read", "erase"]] {
            assert!(!agent.satisfies(&required("a", capabilities)), "{capabilities:?}");
        }
        let text = required("a", &["write", "read"]).to_string();
        assert_eq!(text, "[read, write] in namespace `a`");
        let excluding =
            |node| Requirements { excluded_nodes: vec![NodeId(node)], ..required("a", &["read"]) };
        assert!(agent.satisfies(&excluding(2)) && !agent.satisfies(&excluding(1)));
        assert_eq!(excluding(2).to_string(), "[read] in namespace `a`, at another node than n2");
    }

    #[test]
    fn capability_set_ignores_order_and_duplicates() {
        let set = names(&["b", "a", "b"]);
        assert_eq!(set.names(), ["a", "b"]);
        assert_eq!(set, names(&["a", "b"]));
        assert_eq!(Vec::from(set.clone()), ["a", "b"]);
        let sent = crate::cbor::encode(&["b", "b", "a"]);
        assert_eq!(crate::cbor::decode::<CapabilitySet>(&sent, 64).ok(), Some(set));
    }
}
