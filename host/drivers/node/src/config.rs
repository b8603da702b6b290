//! The node's TOML config file: its identity, the cluster's members and the hosted agents. An
//! unknown key is an error that suggests the closest known key.
//!
//! `docs/site/references` builds the manual's list of keys from the comments of the tables. Fields
//! that end in `_ms` or `_bytes` have that unit, whatever the unit of their key.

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
    /// These keys must be the same on every server. A worker uses only `id` and `shards`, which
    /// cannot change after the first start.
    pub cluster: ClusterSection,
    /// The identity, addresses and storage of this node.
    pub node: NodeSection,
    /// One table per server, and one for this node. Ids and addresses must be unique. See
    /// [Initial members](docs/reference/configuration.md#initial-members).
    #[serde(rename = "member")]
    pub members: Vec<MemberSection>,
    /// The [HTTP API](docs/reference/api.md) of this node.
    pub api: ApiSection,
    /// The [OpenID issuers](docs/operate/security.md#openid-connect) whose JWTs the API accepts.
    #[serde(default)]
    pub oidc: Option<OidcSection>,
    /// Discovery finds the addresses of members. It never makes a node a member.
    #[serde(default)]
    pub discovery: DiscoverySection,
    /// These keys govern [gossip keys](docs/guides/gossip.md), not failure detection.
    #[serde(default)]
    pub gossip: GossipSection,
    /// The timing of heartbeats and elections.
    #[serde(default)]
    pub raft: RaftSection,
    /// Without this table, the node takes no part in the [BFT council](docs/guides/council.md).
    #[serde(default)]
    pub council: Option<CouncilSection>,
    /// The trust in plugins, and the resources of all agents on this node.
    #[serde(default)]
    pub plugins: PluginsSection,
    /// The export of traces. OpenTelemetry's variables set the
    /// [other options](docs/operate/observability.md#exporter-settings).
    #[serde(default)]
    pub telemetry: TelemetrySection,
    /// One table per [agent that this node hosts](docs/guides/writing-agents.md).
    #[serde(default, rename = "agent")]
    pub agents: Vec<AgentSection>,
    /// One table per group of agents that are restarted together.
    #[serde(default, rename = "supervisor")]
    pub supervisors: Vec<SupervisorSection>,
}

/// `[cluster]`
#[derive(Clone, Debug, Deserialize)]
pub struct ClusterSection {
    /// The cluster's name. A node rejects peers and data directories of another cluster.
    pub id: String,
    /// The number of [shards](docs/operate/members.md#shards) for tasks and keys, 1 to 64. With one
    /// shard, a single Raft group holds everything.
    #[serde(default = "one_shard")]
    pub shards: u16,
    /// Members that have caught up become voters, in odd numbers up to this one: 1, 3, 5 or 7.
    pub voters: Option<u8>,
    /// A secret file with the [cluster secret](docs/reference/configuration.md#the-cluster-secret),
    /// of at least 32 characters.
    pub secret_file: Option<PathBuf>,
    /// The time after which a [worker node](docs/operate/workers.md) that is down is removed. It is
    /// at least 1 second, or `0` for never.
    #[serde(
        default = "worker::remove_after_default",
        rename = "remove_worker_after_s",
        deserialize_with = "values::seconds_as_millis"
    )]
    pub remove_worker_after_ms: u64,
    /// The number of unfinished tasks that each shard [accepts](docs/operate/capacity.md), from 1.
    #[serde(default = "tasks::open_default")]
    pub open_tasks_max: u64,
    /// The total size of those tasks' inline inputs and journals, at least 1 MiB.
    #[serde(
        default = "tasks::open_bytes_default",
        rename = "open_tasks_mib",
        deserialize_with = "tasks::mib_as_bytes"
    )]
    pub open_tasks_bytes: u64,
    /// The memory of a shard's completed tasks above which the oldest
    /// [move to disk](docs/operate/retention.md), 1 KiB to 128 MiB.
    #[serde(
        default = "tasks::completed_bytes_default",
        rename = "completed_tasks_mib",
        deserialize_with = "tasks::mib_as_bytes"
    )]
    pub completed_tasks_bytes: u64,
    /// The number of tasks that each shard keeps on disk, from 1.
    #[serde(default = "tasks::archived_default")]
    pub archived_tasks_max: u64,
    /// The memory of a shard's session state and events above which idle sessions
    /// [move to disk](docs/operate/retention.md#sessions-on-disk), 1 KiB to 128 MiB.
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
    /// This node's id, which must match a `[[member]]`. Ids are never reused.
    pub id: u64,
    /// The directory for the log, snapshots and blobs, created on the first start. It may be a
    /// mount point.
    pub data_dir: PathBuf,
    /// The node's Ed25519 key: 64 hexadecimal digits in a secret file. `quorate node key FILE`
    /// creates it.
    pub key_file: PathBuf,
    /// The address on which the node accepts connections from peers.
    #[serde(deserialize_with = "values::listen_address")]
    pub listen: SocketAddr,
    /// The address at which peers reach this node. The port defaults to that of `listen`. The node
    /// corrects the cluster's member list if it differs. Default: the node's `[[member]]` address.
    #[serde(default, deserialize_with = "values::advertise")]
    pub advertise: Option<Address>,
    /// Whether the node joins a running cluster instead of bootstrapping one, before or after being
    /// added to it. The file must then list at least one other member to contact.
    #[serde(default, alias = "joins")]
    pub join: bool,
    /// A [worker](docs/operate/workers.md) stores no shards and never votes. It always joins, and
    /// cannot have a `[council]`.
    #[serde(default)]
    pub role: NodeRole,
    /// The [labels](docs/operate/workers.md#labels) by which deployments select this node. A
    /// variable gives them as `KEY=VALUE,KEY=VALUE`.
    #[serde(default, deserialize_with = "values::labels")]
    pub labels: Labels,
    /// The time that running calls and tasks get to finish when the node
    /// [stops](docs/operate/members.md#restarting-a-node). `0` skips the drain.
    #[serde(
        default = "drain_timeout_default",
        rename = "drain_timeout_s",
        deserialize_with = "values::seconds_as_millis"
    )]
    pub drain_timeout_ms: u64,
}

/// As long as a hosted task or a proxied reply may take by default.
const fn drain_timeout_default() -> u64 {
    600_000
}

/// `[[member]]`
#[derive(Clone, Debug, Deserialize)]
pub struct MemberSection {
    /// The member's node id, from 1.
    pub id: u64,
    /// A display name.
    pub name: String,
    /// The member's libp2p peer id, as printed by `quorate node key FILE`.
    pub peer: String,
    /// The address at which other nodes reach the member.
    #[serde(deserialize_with = "values::address")]
    pub address: Address,
}

/// `[discovery]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct DiscoverySection {
    /// Further addresses at which members are looked for. Every record of a name is tried. The port
    /// defaults to that of `node.listen`.
    #[serde(deserialize_with = "values::seeds")]
    pub seeds: Vec<Address>,
    /// Whether to announce this node, and look for members, on the local network.
    pub mdns: bool,
}

/// `[plugins]`
#[derive(Clone, Debug, Deserialize)]
#[serde(default)]
pub struct PluginsSection {
    /// The hosts to which [deployed agents](docs/guides/agents.md) may send HTTP requests, written
    /// as under `[[agent]]`. The node refuses a deployment that names another host. With
    /// `public`, a deployment may name any host, and reaches it at a public address.
    #[serde(deserialize_with = "values::list")]
    pub http: Vec<String>,
    /// Whether a deployment may name hosts that are not in `http`. It still reaches only those that
    /// it names. This is meant for tests, whose mock servers start after the node.
    pub http_any_host: bool,
    /// The hosts to which deployed agents may open TCP connections, written as under `[[agent]]`.
    /// The node refuses a deployment that names another host or port.
    #[serde(deserialize_with = "values::tcp_rules")]
    pub tcp: Vec<String>,
    /// Whether a deployment may name hosts that are not in `tcp`. It still reaches only those that
    /// it names. This is meant for tests.
    pub tcp_any_host: bool,
    /// A forward proxy for all agents' HTTP requests, as `http://[USER:PASSWORD@]HOST:PORT`. HTTPS
    /// is tunnelled, and the allowlists still apply. Variables such as `HTTPS_PROXY` are ignored.
    pub http_proxy: Option<String>,
    /// The domains (with subdomains), addresses and networks that agents reach without the proxy.
    #[serde(deserialize_with = "values::list")]
    pub no_proxy: Vec<String>,
    /// Whether to run [unsigned plugins](docs/guides/signing.md), and allow downgrades. This is
    /// meant for development. Use the same value on every node.
    pub unsigned: bool,
    /// Whether to keep routing decisions ten minutes for `quorate policy explain` and `replay`.
    pub record: bool,
    /// The directory for compiled plugins, with mode 0700. Nodes that run as one user on one
    /// machine may share it, and then compile each plugin once. Those of `quorate dev` share
    /// `~/.cache/quorate/compiled`.
    /// Default: `compiled` in the data directory.
    pub cache_dir: Option<PathBuf>,
    /// The number of threads that run agents. `0` means one per processor.
    pub threads: usize,
    /// The memory limit of all agents on the node together, at least 256 MiB.
    #[serde(rename = "memory_mib", deserialize_with = "values::mib_as_bytes")]
    pub memory_bytes: usize,
    /// The disk space for all agents' [mounts and written files](docs/guides/programs.md), and the unpacked packages of
    /// hosted workers, together.
    #[serde(rename = "files_mib", deserialize_with = "values::mib_as_bytes")]
    pub files_bytes: usize,
}

impl Default for PluginsSection {
    fn default() -> Self {
        Self {
            http: Vec::new(),
            http_any_host: false,
            tcp: Vec::new(),
            tcp_any_host: false,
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
    /// The directory with the shared `genesis.toml` and this node's council `key`. Keep it outside
    /// `data_dir`, and never restore it from a backup, because the record of what the key has
    /// signed must stay with the key.
    pub dir: PathBuf,
}

/// `[raft]`
#[derive(Clone, Debug, Default, Deserialize)]
pub struct RaftSection {
    /// The [timing profile](docs/reference/configuration.md#timing-profiles), the same on all
    /// nodes.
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
