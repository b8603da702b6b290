//! The node's TOML config file: its identity, the cluster's members and the hosted agents. An
//! unknown key is an error that suggests the closest known key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_http_egress::Proxy;
use quorate_raft::Profile;
use quorate_types::address::Address;
use quorate_types::member::{Labels, NodeRole};
use quorate_types::quorum::{VotersError, check_voters};
use quorate_types::sharding::SHARDS_MAX;
use quorate_types::{NodeId, ShardLayout};
use quorate_wasm::AgentLimits;
use serde::{Deserialize, Serialize};

use crate::toml_file::{self, Override, TomlError};

mod agents;
mod api;
mod check;
mod environment;
mod gossip;
mod oidc;
mod paths;
mod tasks;
mod telemetry;
#[cfg(test)]
mod tests;
mod values;
mod worker;

pub(crate) use agents::parse_grants;
pub use agents::{AgentSection, RestartName, SupervisorSection};
pub use api::ApiSection;
pub use environment::environment_overrides;
pub use gossip::GossipSection;
pub use oidc::OidcSection;
pub use telemetry::TelemetrySection;

/// The largest agent weight that policies accept.
const WEIGHT_MAX: u32 = 1_000_000;

/// The most memory that a single agent may need, in MiB.
const AGENT_MIB_MAX: usize = AgentLimits::interpreted().memory_bytes_default >> 20;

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
    /// The OpenID issuers whose tokens the API accepts.
    #[serde(default)]
    pub oidc: Option<OidcSection>,
    /// Further ways to find the members.
    #[serde(default)]
    pub discovery: DiscoverySection,
    /// The spreading and the limits of gossip keys.
    #[serde(default)]
    pub gossip: GossipSection,
    /// Raft timing.
    #[serde(default)]
    pub raft: RaftSection,
    /// The council that this node belongs to or follows.
    #[serde(default)]
    pub council: Option<CouncilSection>,
    /// Plugin trust and resource limits.
    #[serde(default)]
    pub plugins: PluginsSection,
    /// The export of traces.
    #[serde(default)]
    pub telemetry: TelemetrySection,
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
    /// The number of voters up to which members that have caught up are promoted. None by default.
    pub voters: Option<u8>,
    /// The secret from which the cluster's CA and the default admin token derive.
    pub secret_file: Option<PathBuf>,
    /// The time after which a worker node that is down is removed, milliseconds. 0 means never.
    #[serde(
        default = "worker::remove_after_default",
        rename = "remove_worker_after_s",
        deserialize_with = "values::seconds_as_millis"
    )]
    pub remove_worker_after_ms: u64,
    /// The number of unfinished tasks that each shard accepts.
    #[serde(default = "tasks::open_default")]
    pub open_tasks_max: u64,
    /// The size of those tasks' inline inputs, bytes.
    #[serde(
        default = "tasks::open_bytes_default",
        rename = "open_tasks_mib",
        deserialize_with = "tasks::mib_as_bytes"
    )]
    pub open_tasks_bytes: u64,
    /// The memory of a shard's completed tasks above which the oldest move to disk, bytes.
    #[serde(
        default = "tasks::completed_bytes_default",
        rename = "completed_tasks_mib",
        deserialize_with = "tasks::mib_as_bytes"
    )]
    pub completed_tasks_bytes: u64,
    /// The number of tasks that each shard keeps on disk.
    #[serde(default = "tasks::archived_default")]
    pub archived_tasks_max: u64,
    /// The memory of a shard's session state and events above which idle sessions move to disk, bytes.
    #[serde(
        default = "tasks::sessions_bytes_default",
        rename = "sessions_mib",
        deserialize_with = "tasks::mib_as_bytes"
    )]
    pub sessions_bytes: u64,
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
    #[serde(deserialize_with = "values::listen_address")]
    pub listen: SocketAddr,
    /// The address at which peers reach this node. It replaces the node's own `[[member]]` address,
    /// also in the cluster's member list.
    #[serde(default, deserialize_with = "values::advertise")]
    pub advertise: Option<Address>,
    /// Whether the node joins an existing cluster, before or after being added to it. The listed
    /// members are then only peers to contact, not the voters of a new cluster.
    #[serde(default, alias = "joins")]
    pub join: bool,
    /// Whether the node is a server or a worker. A worker always joins.
    #[serde(default)]
    pub role: NodeRole,
    /// The labels by which deployments select the node.
    #[serde(default, deserialize_with = "values::labels")]
    pub labels: Labels,
    /// The time that running calls and tasks get to finish after a stop signal, milliseconds.
    #[serde(
        default = "drain_timeout_default",
        rename = "drain_timeout_s",
        deserialize_with = "values::seconds_as_millis"
    )]
    pub drain_timeout_ms: u64,
}

/// With the rest of a shutdown, this fits the 30 s that Kubernetes gives a pod by default.
const fn drain_timeout_default() -> u64 {
    10_000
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
    pub address: Address,
}

/// `[discovery]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct DiscoverySection {
    /// Addresses at which members may be found. Every record of a name is tried.
    #[serde(deserialize_with = "values::seeds")]
    pub seeds: Vec<Address>,
    /// Whether to announce this node, and look for members, on the local network.
    pub mdns: bool,
}

/// `[plugins]`
#[derive(Clone, Debug, Deserialize)]
#[serde(default)]
pub struct PluginsSection {
    /// The hosts that deployed agents may send HTTP requests to. None by default.
    #[serde(deserialize_with = "values::list")]
    pub http: Vec<String>,
    /// The URL of a forward proxy for the HTTP requests of all agents.
    pub http_proxy: Option<String>,
    /// The domains, addresses and networks that agents reach without the proxy.
    #[serde(deserialize_with = "values::list")]
    pub no_proxy: Vec<String>,
    /// Whether plugins without a trusted signature are accepted. Meant for development.
    pub unsigned: bool,
    /// Whether to keep routing decisions ten minutes for `quorate policy explain` and `replay`.
    pub record: bool,
    /// The directory for compiled code, which nodes may share. By default in the data directory.
    pub cache_dir: Option<PathBuf>,
    /// The number of agent threads; 0 means one per processor.
    pub threads: usize,
    /// The memory limit of all agents together.
    #[serde(rename = "memory_mib", deserialize_with = "values::mib_as_bytes")]
    pub memory_bytes: usize,
    /// The disk space of all agents' mounts and temporary files together.
    #[serde(rename = "files_mib", deserialize_with = "values::mib_as_bytes")]
    pub files_bytes: usize,
}

impl Default for PluginsSection {
    fn default() -> Self {
        Self {
            http: Vec::new(),
            http_proxy: None,
            no_proxy: Vec::new(),
            unsigned: false,
            record: true,
            cache_dir: None,
            threads: 0,
            memory_bytes: 4 << 30,
            files_bytes: 4 << 30,
        }
    }
}

impl PluginsSection {
    pub(crate) fn proxy(&self) -> Result<Option<Proxy>, String> {
        let proxy = self.http_proxy.as_ref().map(|url| Proxy::new(url, &self.no_proxy));
        proxy.transpose().map_err(|error| format!("plugins.http_proxy: {error}"))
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
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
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

const fn one_shard() -> u16 {
    1
}

impl NodeConfig {
    /// Reads and validates a config file. Paths in it are relative to its directory.
    pub fn read(file: &Path) -> Result<Self, ConfigError> {
        Self::read_with(file, &[])
    }

    /// Like [`Self::read`], but `overrides` take precedence over the file.
    pub fn read_with(file: &Path, overrides: &[Override]) -> Result<Self, ConfigError> {
        Self::from_text(file, &toml_file::read_text(file).map_err(ConfigError::File)?, overrides)
    }

    pub(crate) fn from_text(
        file: &Path,
        text: &str,
        overrides: &[Override],
    ) -> Result<Self, ConfigError> {
        let mut config = Self::parse(file, text, overrides)?;
        let folder = file.parent().unwrap_or(Path::new("."));
        paths::resolve(&mut config, folder, &paths::process_environment)
            .map_err(|reason| ConfigError::Invalid { file: file.to_owned(), reason })?;
        config.warn_of_agents();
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

    fn parse(file: &Path, text: &str, overrides: &[Override]) -> Result<Self, ConfigError> {
        let mut config: Self =
            toml_file::parse_with(file, text, overrides).map_err(ConfigError::File)?;
        config.node.join |= config.is_worker();
        let port = config.node.listen.port();
        let with_port = |it: &Address| if it.port() == 0 { it.with_port(port) } else { it.clone() };
        config.discovery.seeds = config.discovery.seeds.iter().map(with_port).collect();
        // The check comes first, because another member's outdated entry may show this address.
        config.check(file)?;
        if let Some(address) = config.node.advertise.as_ref().map(with_port) {
            config.advertise(address);
        }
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
        if let Some(member) = self.members.iter().find(|member| !addresses.insert(&member.address))
        {
            return invalid(format!("two members have the address {}", member.address));
        }
        if ShardLayout::new(self.cluster.shards).is_none() {
            let got = self.cluster.shards;
            return invalid(format!("cluster.shards is {got}; it must be from 1 to {SHARDS_MAX}"));
        }
        if !ids.contains_key(&self.node.id) {
            return invalid(format!("node {} is not among the members", self.node.id));
        }
        self.check_role().or_else(invalid)?;
        self.check_task_limits().or_else(invalid)?;
        self.gossip.config().check().or_else(|error| invalid(error.to_string()))?;
        if self.node.join && self.members.len() < 2 {
            let reason = "`join = true` needs at least one other [[member]] to contact";
            return invalid(reason.to_owned());
        }
        if let Some(Err(error)) = self.cluster.voters.map(|voters| check_voters(voters.into())) {
            return invalid(format!("cluster.voters: {error}"));
        }
        self.api.check(self.cluster.secret_file.is_some()).or_else(invalid)?;
        self.oidc.iter().try_for_each(OidcSection::check).or_else(invalid)?;
        self.plugins.proxy().map(drop).or_else(invalid)?;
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
        self.check_agent_settings().or_else(invalid)?;
        self.check_supervisors().and_then(|()| self.check_standbys()).or_else(invalid)
    }

    /// Sets the address at which peers reach this node.
    pub(crate) fn advertise(&mut self, address: Address) {
        if let Some(own) = self.members.iter_mut().find(|member| member.id == self.node.id) {
            own.address = address.clone();
        }
        self.node.advertise = Some(address);
    }

    /// Returns this node's `[[member]]` table.
    pub fn own_member(&self) -> &MemberSection {
        let own = self.members.iter().find(|member| member.id == self.node.id);
        own.unwrap_or_else(|| unreachable!("a checked config lists its own node"))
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
