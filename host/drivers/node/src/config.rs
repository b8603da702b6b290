//! The node's TOML config file: its identity, the cluster's members and the hosted agents. An
//! unknown key is an error that suggests the closest known key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_kernel::{CRASH_WINDOW, CRASHES_MAX, RestartRule, Supervisor};
use quorate_raft::Profile;
use quorate_types::http::capability_warning;
use quorate_types::quorum::{VotersError, check_voters};
use quorate_types::sharding::SHARDS_MAX;
use quorate_types::{CapabilitySet, NodeId, ShardLayout};
use quorate_wasm::{AgentLimits, Grant, Grants};
use serde::Deserialize;

use crate::toml_file::{self, TomlError};

mod paths;
#[cfg(test)]
mod tests;
mod values;

pub use paths::expand_path;

/// The largest agent weight that policies accept.
const WEIGHT_MAX: u32 = 1_000_000;

/// The most memory that a single agent may need, in MiB.
const AGENT_MIB_MAX: usize = AgentLimits::interpreted().shape.memory_bytes_max >> 20;

/// An unusable config file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is unreadable or malformed, or has an unknown key or a value of the wrong type.
    #[error("cannot use the config file {0}")]
    File(TomlError),
    /// The listed members cannot bootstrap a cluster.
    #[error(
        "cannot bootstrap a cluster from the [[member]] entries in `{}`, which all become voters \
         because there is no data directory. Remove one from every config file and add it later \
         with `quorate cluster member add`. If the cluster already exists, put this node's \
         directory back under `data_dir`, finish an interrupted `quorate cluster recover`, or \
         give the node a new id with `quorate cluster member replace`", file.display()
    )]
    InitialVoters {
        /// The file.
        file: PathBuf,
        /// The problem with the number of voters.
        #[source]
        source: VotersError,
    },
    /// A value is out of range or conflicts with another.
    #[error("invalid config file `{}`: {reason}", file.display())]
    Invalid {
        /// The file.
        file: PathBuf,
        /// The violated rule.
        reason: String,
    },
}

/// A parsed config file.
#[derive(Clone, Debug, Deserialize)]
pub struct NodeConfig {
    /// The cluster.
    pub cluster: ClusterSection,
    /// This node.
    pub node: NodeSection,
    /// Every member, this node included.
    #[serde(rename = "member")]
    pub members: Vec<MemberSection>,
    /// The HTTP API.
    pub api: ApiSection,
    /// Raft timing.
    #[serde(default)]
    pub raft: RaftSection,
    /// The council that this node belongs to or follows.
    #[serde(default)]
    pub council: Option<CouncilSection>,
    /// Plugin trust and resource limits.
    #[serde(default)]
    pub plugins: PluginsSection,
    /// Agents hosted here.
    #[serde(default, rename = "agent")]
    pub agents: Vec<AgentSection>,
    /// Groups of agents that are restarted together.
    #[serde(default, rename = "supervisor")]
    pub supervisors: Vec<SupervisorSection>,
}

/// `[cluster]`
#[derive(Clone, Debug, Deserialize)]
pub struct ClusterSection {
    /// The cluster id. A data directory of another cluster is rejected.
    pub id: String,
    /// The number of shards for tasks and keys, 1 to 64. It is the same on every node and fixed at
    /// bootstrap. With one shard, a single Raft group holds everything.
    #[serde(default = "one_shard")]
    pub shards: u16,
}

/// `[node]`
#[derive(Clone, Debug, Deserialize)]
pub struct NodeSection {
    /// The node id, which is never reused.
    pub id: u64,
    /// The directory for all durable state.
    pub data_dir: PathBuf,
    /// The node's ed25519 seed: 64 hexadecimal digits in a file of mode 0600.
    pub key_file: PathBuf,
    /// The listen address for peers.
    #[serde(deserialize_with = "values::address")]
    pub listen: SocketAddr,
    /// Whether the node joins an existing cluster, before or after being added to it. The listed
    /// members are then only peers to contact, not the voters of a new cluster.
    #[serde(default, alias = "joins")]
    pub join: bool,
}

/// `[[member]]`
#[derive(Clone, Debug, Deserialize)]
pub struct MemberSection {
    /// The member's node id.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// The member's libp2p peer id.
    pub peer: String,
    /// The member's peer address.
    #[serde(deserialize_with = "values::address")]
    pub address: SocketAddr,
}

/// `[api]`
#[derive(Clone, Debug, Deserialize)]
pub struct ApiSection {
    /// The listen address of the HTTP API, which must be loopback.
    #[serde(deserialize_with = "values::address")]
    pub listen: SocketAddr,
    /// The bearer token, in a file of mode 0600.
    pub token_file: PathBuf,
    /// The limit on client connections of all kinds. The limit on open files may lower it.
    pub connections_max: Option<NonZeroUsize>,
    /// The limit on HTTP watches and event streams.
    pub watches_max: Option<NonZeroUsize>,
    /// The limit on native streams.
    pub sessions_max: Option<NonZeroUsize>,
}

/// `[plugins]`
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default)]
pub struct PluginsSection {
    /// Whether plugins without a trusted signature are accepted. Meant for development.
    pub unsigned: bool,
    /// Whether to keep routing decisions ten minutes for `quorate policy explain` and `replay`.
    pub record: bool,
    /// The number of agent threads; 0 means one per processor.
    pub threads: usize,
    /// The memory limit of all agents together.
    #[serde(rename = "memory_mib", deserialize_with = "values::mib_as_bytes")]
    pub memory_bytes: usize,
}

impl Default for PluginsSection {
    fn default() -> Self {
        Self { unsigned: false, record: true, threads: 0, memory_bytes: 4 << 30 }
    }
}

/// `[council]`
#[derive(Clone, Debug, Deserialize)]
pub struct CouncilSection {
    /// The directory with the shared `genesis.toml` and this node's `key`. It is separate from the
    /// data directory, because the record of what the key has signed must stay with the key.
    pub dir: PathBuf,
}

/// `[raft]`
#[derive(Clone, Debug, Default, Deserialize)]
pub struct RaftSection {
    /// `default`, `lan` or `wan`.
    #[serde(default)]
    pub profile: ProfileName,
}

/// A Raft timing profile.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProfileName {
    /// Heartbeat 50 ms, election 150–300 ms.
    #[default]
    Default,
    /// Heartbeat 20 ms, election 60–120 ms.
    Lan,
    /// Heartbeat 300 ms, election 1–2 s: for round-trip times below 300 ms.
    Wan,
}

impl From<ProfileName> for Profile {
    fn from(name: ProfileName) -> Self {
        match name {
            ProfileName::Default => Self::Default,
            ProfileName::Lan => Self::Lan,
            ProfileName::Wan => Self::Wan,
        }
    }
}

/// `[[agent]]`
#[derive(Clone, Debug, Deserialize)]
pub struct AgentSection {
    /// The agent's name, unique in the cluster.
    pub name: String,
    /// A built-in agent's name, or the path of a component.
    pub plugin: String,
    /// The number of calls and tasks that the agent runs concurrently.
    #[serde(default = "one")]
    pub slots: u32,
    /// The agent's share of work under weighted policies. With 0 it is used only as a last resort.
    #[serde(default = "one")]
    pub weight: u32,
    /// The agent's namespace.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Overrides the capabilities that the component declares.
    #[serde(default)]
    pub capabilities: Option<CapabilitySet>,
    /// The `quorate:host` interfaces that the agent may import; all of them by default.
    #[serde(default)]
    pub grants: Option<Vec<String>>,
    /// The hosts that the agent may send HTTP requests to. `*.example.org` matches all subdomains.
    #[serde(default)]
    pub http: Vec<String>,
    /// Whether every call and task gets a new instance, so that no memory carries over.
    #[serde(default)]
    pub fresh: bool,
    /// The name of the agent, on any node, whose place this agent takes when that one is down.
    #[serde(default)]
    pub standby_for: Option<String>,
}

impl AgentSection {
    pub(crate) fn grants(&self) -> Result<Grants, String> {
        let Some(names) = &self.grants else { return Ok(Grants::ALL) };
        let grants = names.iter().map(|name| name.trim().to_lowercase().parse::<Grant>());
        grants.map(|grant| grant.map_err(|error| error.to_string())).collect()
    }

    /// Warns of values that are valid, but will never match what their author meant.
    fn warn(&self) {
        let capabilities = self.capabilities.iter().flat_map(CapabilitySet::names);
        let capabilities = capabilities.filter_map(|name| capability_warning(name));
        let hosts = self.http.iter().filter_map(|rule| quorate_http_egress::rule_warning(rule));
        for warning in capabilities.chain(hosts) {
            tracing::warn!(agent = self.name, "{warning}");
        }
    }
}

/// `[[supervisor]]`
#[derive(Clone, Debug, Deserialize)]
pub struct SupervisorSection {
    /// The names of the supervised agents, in start order.
    pub agents: Vec<String>,
    /// The agents to restart after a crash.
    #[serde(default)]
    pub restart: RestartName,
    /// The number of consecutive crashes that triggers a restart.
    #[serde(default = "crashes")]
    pub crashes: u32,
    /// The window in which those crashes must occur, in milliseconds.
    #[serde(rename = "within_s", default = "within_ms")]
    #[serde(deserialize_with = "values::seconds_as_millis")]
    pub within_ms: u64,
}

/// The agents that a supervisor restarts after a crash.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestartName {
    /// The crashed agent.
    #[default]
    One,
    /// All of the supervisor's agents.
    All,
    /// The crashed agent and those that start after it.
    Rest,
}

impl From<RestartName> for RestartRule {
    fn from(name: RestartName) -> Self {
        match name {
            RestartName::One => Self::One,
            RestartName::All => Self::All,
            RestartName::Rest => Self::Rest,
        }
    }
}

const fn crashes() -> u32 {
    CRASHES_MAX
}

const fn within_ms() -> u64 {
    CRASH_WINDOW.as_secs() * 1000
}

fn one_shard() -> u16 {
    1
}

fn one() -> u32 {
    1
}

fn default_namespace() -> String {
    quorate_types::task::NAMESPACE_DEFAULT.to_owned()
}

impl NodeConfig {
    /// Reads and validates a config file. Paths in it are relative to its directory.
    pub fn read(file: &Path) -> Result<Self, ConfigError> {
        let mut config =
            Self::parse(file, &toml_file::read_text(file).map_err(ConfigError::File)?)?;
        let folder = file.parent().unwrap_or(Path::new("."));
        paths::resolve(&mut config, folder, &paths::process_environment)
            .map_err(|reason| ConfigError::Invalid { file: file.to_owned(), reason })?;
        config.agents.iter().for_each(AgentSection::warn);
        Ok(config)
    }

    /// Checks that the members are a valid voter set, if starting this node would bootstrap a
    /// cluster. Afterwards the list only names peers to contact, and may include learners.
    pub fn check_initial_voters(&self, file: &Path) -> Result<(), ConfigError> {
        let bootstraps = !self.node.join && !self.node.data_dir.join("identity").exists();
        if bootstraps {
            check_voters(self.members.len())
                .map_err(|source| ConfigError::InitialVoters { file: file.to_owned(), source })?;
        }
        Ok(())
    }

    fn parse(file: &Path, text: &str) -> Result<Self, ConfigError> {
        let config: Self = toml_file::parse(file, text).map_err(ConfigError::File)?;
        config.check(file)?;
        Ok(config)
    }

    fn check(&self, file: &Path) -> Result<(), ConfigError> {
        let invalid = |reason: String| Err(ConfigError::Invalid { file: file.to_owned(), reason });
        let ids: BTreeMap<u64, &str> =
            self.members.iter().map(|member| (member.id, member.name.as_str())).collect();
        if ids.len() != self.members.len() {
            return invalid("two members have the same id".to_owned());
        }
        // The replicated member list enforces the same rules, and could otherwise never be seeded.
        if let Some(member) = self.members.iter().find(|member| member.id == 0) {
            return invalid(format!("member `{}` has id 0; ids start at 1", member.name));
        }
        let mut addresses = BTreeSet::new();
        if let Some(member) = self.members.iter().find(|member| !addresses.insert(member.address)) {
            return invalid(format!("two members have the address {}", member.address));
        }
        if ShardLayout::new(self.cluster.shards).is_none() {
            let got = self.cluster.shards;
            return invalid(format!("cluster.shards is {got}; it must be from 1 to {SHARDS_MAX}"));
        }
        if !ids.contains_key(&self.node.id) {
            return invalid(format!("node {} is not among the members", self.node.id));
        }
        if self.node.join && self.members.len() < 2 {
            let reason = "`join = true` needs at least one other [[member]] to contact";
            return invalid(reason.to_owned());
        }
        if !self.api.listen.ip().is_loopback() {
            return invalid(format!(
                "api.listen is {}, which is not loopback; the API has no TLS, so use 127.0.0.1",
                self.api.listen
            ));
        }
        if self.plugins.memory_bytes >> 20 < AGENT_MIB_MAX {
            return invalid(format!(
                "plugins.memory_mib is {}; it must be at least {AGENT_MIB_MAX}",
                self.plugins.memory_bytes >> 20
            ));
        }
        if let Some(agent) = self.agents.iter().find(|agent| agent.slots == 0) {
            return invalid(format!("agent `{}` needs at least 1 slot", agent.name));
        }
        if let Some(agent) = self.agents.iter().find(|agent| agent.weight > WEIGHT_MAX) {
            let AgentSection { name, weight, .. } = agent;
            return invalid(format!(
                "agent `{name}` has weight {weight}; it must be from 0 to {WEIGHT_MAX}"
            ));
        }
        self.check_supervisors().and_then(|()| self.check_standbys()).or_else(invalid)
    }

    /// Refuses cycles among this file's agents. The cluster refuses those that span nodes.
    fn check_standbys(&self) -> Result<(), String> {
        let primary = |standby: &&AgentSection| {
            self.agents.iter().find(|agent| standby.standby_for.as_ref() == Some(&agent.name))
        };
        for agent in &self.agents {
            let chain = std::iter::successors(Some(agent), primary).take(self.agents.len() + 1);
            let names: Vec<&str> = chain.map(|agent| agent.name.as_str()).collect();
            if let Some(end) = (1..names.len()).find(|at| names[*at] == agent.name) {
                let cycle = names[..=end].join("` -> `");
                return Err(format!("`standby_for` forms a cycle: `{cycle}`"));
            }
        }
        Ok(())
    }

    fn check_supervisors(&self) -> Result<(), String> {
        let mut supervised = BTreeSet::new();
        for name in self.supervisors.iter().flat_map(|one| &one.agents) {
            if !self.agents.iter().any(|agent| agent.name == *name) {
                return Err(format!(
                    "a [[supervisor]] lists agent `{name}`, but no [[agent]] has that name"
                ));
            }
            if !supervised.insert(name) {
                return Err(format!("agent `{name}` is supervised twice"));
            }
        }
        Ok(())
    }

    pub(crate) fn supervisors(&self) -> Vec<Supervisor> {
        let index_of = |name: &String| self.agents.iter().position(|agent| agent.name == *name);
        let one = |section: &SupervisorSection| Supervisor {
            agents: section.agents.iter().filter_map(index_of).collect(),
            rule: section.restart.into(),
            crashes_max: section.crashes.max(1),
            window: Duration::from_millis(section.within_ms),
        };
        self.supervisors.iter().map(one).collect()
    }

    /// Returns the shard layout.
    pub fn layout(&self) -> ShardLayout {
        ShardLayout::new(self.cluster.shards).unwrap_or_default()
    }

    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        NodeId(self.node.id)
    }
}
