//! The node's TOML config file: its identity, the cluster's members and the hosted agents. An
//! unknown key is an error that suggests the closest known key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_kernel::{CRASH_WINDOW, CRASHES_MAX, RestartRule, Supervisor};
use quorate_raft::Profile;
use quorate_types::quorum::{VotersError, check_voters};
use quorate_types::sharding::SHARDS_MAX;
use quorate_types::{CapabilitySet, NodeId, ShardLayout};
use quorate_wasm::{AgentLimits, Grant, Grants};
use serde::Deserialize;

mod keys;

/// The largest agent weight that policies accept.
const WEIGHT_MAX: u32 = 1_000_000;

/// The most memory that a single agent may need, in MiB.
const AGENT_MIB_MAX: usize = AgentLimits::interpreted().shape.memory_bytes_max >> 20;

/// An unusable config file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read config file `{}`", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The file is not valid TOML, or a value has the wrong type.
    #[error("cannot parse config file `{}`: {reason}", file.display())]
    Syntax {
        /// The file.
        file: PathBuf,
        /// The parser's message, with the location.
        reason: String,
    },
    /// The file has an unknown key.
    #[error("config file `{}` has an unknown key `{key}`; {hint}", file.display())]
    UnknownKey {
        /// The file.
        file: PathBuf,
        /// The key.
        key: String,
        /// The closest known key, or a list of all keys.
        hint: String,
    },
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
    pub address: SocketAddr,
}

/// `[api]`
#[derive(Clone, Debug, Deserialize)]
pub struct ApiSection {
    /// The listen address of the HTTP API, which must be loopback.
    pub listen: SocketAddr,
    /// The bearer token, in a file of mode 0600.
    pub token_file: PathBuf,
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
    /// The memory limit of all agents together, in MiB.
    pub memory_mib: usize,
}

impl Default for PluginsSection {
    fn default() -> Self {
        Self { unsigned: false, record: true, threads: 0, memory_mib: 4096 }
    }
}

impl PluginsSection {
    pub(crate) fn memory_bytes(self) -> usize {
        self.memory_mib.saturating_mul(1 << 20)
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
}

impl AgentSection {
    pub(crate) fn grants(&self) -> Result<Grants, String> {
        let Some(names) = &self.grants else { return Ok(Grants::ALL) };
        names.iter().map(|name| name.parse::<Grant>().map_err(|error| error.to_string())).collect()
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
    /// The window in which those crashes must occur, in seconds.
    #[serde(default = "within_s")]
    pub within_s: u64,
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

const fn within_s() -> u64 {
    CRASH_WINDOW.as_secs()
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
        let text = std::fs::read_to_string(file)
            .map_err(|source| ConfigError::Read { file: file.to_owned(), source })?;
        let mut config = Self::parse(file, &text)?;
        let folder = file.parent().unwrap_or(Path::new("."));
        let (node, api) = (&mut config.node, &mut config.api);
        for path in [&mut node.data_dir, &mut node.key_file, &mut api.token_file] {
            *path = folder.join(&*path);
        }
        if let Some(council) = &mut config.council {
            council.dir = folder.join(&council.dir);
        }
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
        let syntax = |reason: String| ConfigError::Syntax { file: file.to_owned(), reason };
        let table: toml::Table =
            text.parse().map_err(|error: toml::de::Error| syntax(error.to_string()))?;
        keys::check(file, &table)?;
        let config: Self = toml::from_str(text).map_err(|error| syntax(error.to_string()))?;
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
        if self.plugins.memory_mib < AGENT_MIB_MAX {
            return invalid(format!(
                "plugins.memory_mib is {}; it must be at least {AGENT_MIB_MAX}",
                self.plugins.memory_mib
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
        self.check_supervisors().or_else(invalid)?;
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
            window: Duration::from_secs(section.within_s),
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

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        [cluster]
        id = "c"
        [node]
        id = 1
        data_dir = "data"
        key_file = "key"
        listen = "127.0.0.1:1"
        [[member]]
        id = 1
        name = "one"
        peer = "p"
        address = "127.0.0.1:1"
        [api]
        listen = "127.0.0.1:2"
        token_file = "token"
    "#;

    fn refused(text: &str) -> String {
        NodeConfig::parse(Path::new("node.toml"), text).expect_err("must be refused").to_string()
    }

    #[test]
    fn unknown_key_suggests_closest_match() {
        let text = GOOD.replace("data_dir", "data_dri");
        let message = refused(&text);
        assert!(message.contains("`node.data_dri`; did you mean `node.data_dir`?"), "{message}");
        let message = refused(&GOOD.replace("[api]", "[apis]"));
        assert!(message.contains("`apis`; did you mean `api`?"), "{message}");
    }

    #[test]
    fn invalid_values_are_reported() {
        let message =
            refused(&GOOD.replace("id = 1\n        data_dir", "id = 7\n        data_dir"));
        assert!(message.contains("node 7 is not among the members"), "{message}");
        let message = refused(&GOOD.replace("id = \"c\"", "id = \"c\"\nshards = 65"));
        assert!(message.contains("cluster.shards is 65; it must be from 1 to 64"), "{message}");
        let agent = "\n[[agent]]\nname = \"a\"\nplugin = \"echo\"\nweight = 1000001\n";
        let message = refused(&format!("{GOOD}{agent}"));
        assert!(message.contains("weight 1000001; it must be from 0 to 1000000"), "{message}");
        let message = refused(&format!("{GOOD}\n[plugins]\nmemory_mib = 100"));
        assert!(message.contains("memory_mib is 100; it must be at least 256"), "{message}");
        let message = refused(&GOOD.replace("127.0.0.1:2", "0.0.0.0:2"));
        assert!(message.contains("not loopback"), "{message}");
        let message = refused(&GOOD.replace("id = 1", "id = 0"));
        assert!(message.contains("`one` has id 0"), "{message}");
        let same =
            "\n[[member]]\nid = 2\nname = \"two\"\npeer = \"q\"\naddress = \"127.0.0.1:1\"\n";
        let message = refused(&format!("{GOOD}{same}"));
        assert!(message.contains("two members have the address 127.0.0.1:1"), "{message}");
    }

    #[test]
    fn voter_count_is_checked_only_at_bootstrap() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("node.toml");
        let another =
            "\n[[member]]\nid = 2\nname = \"two\"\npeer = \"q\"\naddress = \"127.0.0.1:3\"\n";
        std::fs::write(&file, format!("{GOOD}{another}")).expect("writable");
        // Reading must succeed without a data directory, because recovery reads the file too.
        let config = NodeConfig::read(&file).expect("valid");
        let message = config.check_initial_voters(&file).expect_err("two voters").to_string();
        for fragment in ["cluster member add", "cluster recover", "cluster member replace"] {
            assert!(message.contains(fragment), "no `{fragment}` in: {message}");
        }
        std::fs::create_dir(dir.path().join("data")).expect("writable");
        std::fs::write(dir.path().join("data/identity"), "").expect("writable");
        config.check_initial_voters(&file).expect("the cluster already exists");
    }

    #[test]
    fn join_and_its_alias_are_read() {
        for key in ["join", "joins"] {
            let message = refused(&GOOD.replace("[node]", &format!("[node]\n{key} = true")));
            assert!(message.contains("needs at least one other [[member]]"), "{message}");
        }
    }

    #[test]
    fn valid_file_is_accepted() {
        let config = NodeConfig::parse(Path::new("node.toml"), GOOD).expect("valid");
        assert_eq!((config.id(), config.members.len()), (NodeId(1), 1));
    }
}
