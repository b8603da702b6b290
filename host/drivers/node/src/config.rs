//! The node file (TOML): who this node is, who the members are, what it hosts.
//! An unknown key is an error that names the nearest known one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_kernel::{CRASHES_MAX, CRASHES_WITHIN, RestartRule, Supervisor};
use quorate_raft::Profile;
use quorate_types::layout::SHARDS_MAX;
use quorate_types::quorum::{VotersError, check_voters};
use quorate_types::{CapabilitySet, Layout, NodeId};
use quorate_wasm::{AgentLimits, Grant, Grants};
use serde::Deserialize;

mod keys;

/// The largest weight of an agent, as policies count them.
const WEIGHT_MAX: u32 = 1_000_000;

/// What one agent alone may need, MiB.
const AGENT_MIB_MAX: usize = AgentLimits::interpreted().shape.memory_bytes_max >> 20;

/// Why a node file is of no use.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It cannot be read.
    #[error("cannot read the node file `{}`", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// It is not TOML, or a value has the wrong type.
    #[error("the node file `{}` is wrong: {reason}", file.display())]
    Syntax {
        /// The file.
        file: PathBuf,
        /// Where and why.
        reason: String,
    },
    /// It has a key that nothing reads.
    #[error("the node file `{}` has an unknown key `{key}`; {hint}", file.display())]
    UnknownKey {
        /// The file.
        file: PathBuf,
        /// The key.
        key: String,
        /// The nearest one that exists, or all of them.
        hint: String,
    },
    /// Its members are to begin a cluster and cannot.
    #[error(
        "the [[member]]s of the node file `{}` are the voters of a new cluster, since there is no data \
         directory: leave one out of every file, and let it follow later with `quorate cluster member \
         add`. If the cluster has begun before, put this node's directory back under `data_dir`, finish \
         a `quorate cluster recover` that was interrupted, or give the node a new id: `quorate cluster \
         member replace`", file.display()
    )]
    Founders {
        /// The file.
        file: PathBuf,
        /// What is wrong with so many.
        #[source]
        source: VotersError,
    },
    /// Its parts contradict each other.
    #[error("the node file `{}` contradicts itself: {reason}", file.display())]
    Contradiction {
        /// The file.
        file: PathBuf,
        /// How.
        reason: String,
    },
}

/// A node file.
#[derive(Clone, Debug, Deserialize)]
pub struct NodeConfig {
    /// The cluster.
    pub cluster: ClusterSection,
    /// This node.
    pub node: NodeSection,
    /// Every member, this node included.
    #[serde(rename = "member")]
    pub members: Vec<MemberSection>,
    /// The HTTP door.
    pub api: ApiSection,
    /// The log.
    #[serde(default)]
    pub raft: RaftSection,
    /// The council that this node belongs to or follows.
    #[serde(default)]
    pub council: Option<CouncilSection>,
    /// Whose components run here.
    #[serde(default)]
    pub plugins: PluginsSection,
    /// Agents hosted here.
    #[serde(default, rename = "agent")]
    pub agents: Vec<AgentSection>,
    /// Agents that are looked after together.
    #[serde(default, rename = "supervisor")]
    pub supervisors: Vec<SupervisorSection>,
}

/// `[cluster]`
#[derive(Clone, Debug, Deserialize)]
pub struct ClusterSection {
    /// The cluster's id; a data directory of another one is refused.
    pub id: String,
    /// How many shards share its tasks and keys, 1 to 64: the same on every node, and fixed when the
    /// cluster is made. One group carries all where there is one.
    #[serde(default = "one_shard")]
    pub shards: u16,
}

/// `[node]`
#[derive(Clone, Debug, Deserialize)]
pub struct NodeSection {
    /// The node's number; never given to another.
    pub id: u64,
    /// Where everything durable lies.
    pub data_dir: PathBuf,
    /// The node's ed25519 seed: 64 hexadecimal digits in a file of mode 0600.
    pub key_file: PathBuf,
    /// Where peers connect.
    pub listen: SocketAddr,
    /// Whether it joins a running cluster, which admitted it before or does so later: the members
    /// in the file are then whom it asks, and not the voters of a new cluster.
    #[serde(default)]
    pub joins: bool,
}

/// `[[member]]`
#[derive(Clone, Debug, Deserialize)]
pub struct MemberSection {
    /// Its number.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its libp2p peer id.
    pub peer: String,
    /// Where it listens.
    pub address: SocketAddr,
}

/// `[api]`
#[derive(Clone, Debug, Deserialize)]
pub struct ApiSection {
    /// Where the HTTP door listens; loopback only.
    pub listen: SocketAddr,
    /// The bearer token, in a file of mode 0600.
    pub token_file: PathBuf,
}

/// `[plugins]`
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default)]
pub struct PluginsSection {
    /// Whether a policy may be applied that nobody whom the cluster trusts has signed: for trying
    /// things out.
    pub unsigned: bool,
    /// Whether it is kept for ten minutes who was chosen for which call or task, for `quorate policy explain` and `replay`.
    pub record: bool,
    /// How many agents compute at the same time; as many as there are processors where 0.
    pub threads: usize,
    /// Memory that all agents have together, MiB.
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
    /// The folder with `genesis.toml`, which all members have, and with `key`, which is this node's own. It
    /// is no part of the data directory: what was said with the key stands beside that.
    pub dir: PathBuf,
}

/// `[raft]`
#[derive(Clone, Debug, Default, Deserialize)]
pub struct RaftSection {
    /// `default`, `lan` or `wan`.
    #[serde(default)]
    pub profile: ProfileName,
}

/// Timing of elections.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProfileName {
    /// Heartbeat 50 ms, election 150–300 ms.
    #[default]
    Default,
    /// Heartbeat 20 ms, election 60–120 ms.
    Lan,
    /// Heartbeat 300 ms, election 1–2 s: for sites less than 300 ms apart, there and back.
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
    /// Its name, unique in the cluster.
    pub name: String,
    /// A built-in agent's name, or the path of a component.
    pub plugin: String,
    /// How many pieces of work it takes at once.
    #[serde(default = "one")]
    pub slots: u32,
    /// Its share of the work beside others', for policies that go by weights; 0 for none while there
    /// are others.
    #[serde(default = "one")]
    pub weight: u32,
    /// Whose it is.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Instead of what the component says of itself.
    #[serde(default)]
    pub capabilities: Option<CapabilitySet>,
    /// The interfaces of `quorate:host` that it may have; every one where none is named.
    #[serde(default)]
    pub grants: Option<Vec<String>>,
    /// The hosts of the web that it may speak to, as they stand in URLs; `*.example.org` for all under one.
    #[serde(default)]
    pub http: Vec<String>,
    /// Whether each piece of work has an instance of its own, which remembers nothing.
    #[serde(default)]
    pub fresh: bool,
}

impl AgentSection {
    /// What it may import.
    pub(crate) fn grants(&self) -> Result<Grants, String> {
        let Some(names) = &self.grants else { return Ok(Grants::ALL) };
        names.iter().map(|name| name.parse::<Grant>().map_err(|error| error.to_string())).collect()
    }
}

/// `[[supervisor]]`
#[derive(Clone, Debug, Deserialize)]
pub struct SupervisorSection {
    /// The names of its agents, in the order in which they start.
    pub agents: Vec<String>,
    /// Whom the crash of one restarts.
    #[serde(default)]
    pub restart: RestartName,
    /// So many crashes of an agent in a row restart it.
    #[serde(default = "crashes")]
    pub crashes: u32,
    /// Within this many seconds.
    #[serde(default = "within_s")]
    pub within_s: u64,
}

/// Whom the crash of an agent restarts.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestartName {
    /// That one.
    #[default]
    One,
    /// All of its supervisor's.
    All,
    /// It and those that start after it.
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
    CRASHES_WITHIN.as_secs()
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
    /// Reads and checks a node file. Paths in it are relative to its folder.
    pub fn read(file: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(file)
            .map_err(|source| ConfigError::Read { file: file.to_owned(), source })?;
        let mut config = Self::parse(file, &text)?;
        let folder = file.parent().unwrap_or(Path::new("."));
        for path in
            [&mut config.node.data_dir, &mut config.node.key_file, &mut config.api.token_file]
        {
            *path = folder.join(&*path);
        }
        if let Some(council) = &mut config.council {
            council.dir = folder.join(&council.dir);
        }
        Ok(config)
    }

    /// Whether the members can begin a cluster, where this node would begin one with them if it was
    /// run now. Later the file merely says whom to ask, and may name those too that do not vote.
    pub fn check_founders(&self, file: &Path) -> Result<(), ConfigError> {
        let founds = !self.node.joins && !self.node.data_dir.join("identity").exists();
        if founds {
            check_voters(self.members.len())
                .map_err(|source| ConfigError::Founders { file: file.to_owned(), source })?;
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
        let contradiction =
            |reason: String| Err(ConfigError::Contradiction { file: file.to_owned(), reason });
        let ids: BTreeMap<u64, &str> =
            self.members.iter().map(|member| (member.id, member.name.as_str())).collect();
        if ids.len() != self.members.len() {
            return contradiction("two members have one id".to_owned());
        }
        // As the cluster's own list has them, or it would never begin.
        if let Some(member) = self.members.iter().find(|member| member.id == 0) {
            return contradiction(format!("member `{}` has id 0; ids begin at 1", member.name));
        }
        let mut addresses = BTreeSet::new();
        if let Some(member) = self.members.iter().find(|member| !addresses.insert(member.address)) {
            return contradiction(format!("two members have the address {}", member.address));
        }
        if Layout::new(self.cluster.shards).is_none() {
            let got = self.cluster.shards;
            return contradiction(format!(
                "cluster.shards is {got}; it goes from 1 to {SHARDS_MAX}"
            ));
        }
        if !ids.contains_key(&self.node.id) {
            return contradiction(format!("node {} is not among the members", self.node.id));
        }
        if self.node.joins && self.members.len() < 2 {
            return contradiction(
                "a node that joins needs a [[member]] besides itself to ask".to_owned(),
            );
        }
        if !self.api.listen.ip().is_loopback() {
            return contradiction(format!(
                "api.listen is {}, which is not loopback; the door has no TLS yet",
                self.api.listen
            ));
        }
        if self.plugins.memory_mib < AGENT_MIB_MAX {
            return contradiction(format!(
                "plugins.memory_mib is {}; one agent alone may need {AGENT_MIB_MAX}",
                self.plugins.memory_mib
            ));
        }
        if let Some(agent) = self.agents.iter().find(|agent| agent.slots == 0) {
            return contradiction(format!("agent `{}` has no slots", agent.name));
        }
        if let Some(agent) = self.agents.iter().find(|agent| agent.weight > WEIGHT_MAX) {
            let AgentSection { name, weight, .. } = agent;
            return contradiction(format!(
                "agent `{name}` has weight {weight}; it goes from 0 to {WEIGHT_MAX}"
            ));
        }
        self.check_supervisors().or_else(contradiction)?;
        Ok(())
    }

    fn check_supervisors(&self) -> Result<(), String> {
        let mut supervised = BTreeSet::new();
        for name in self.supervisors.iter().flat_map(|one| &one.agents) {
            if !self.agents.iter().any(|agent| agent.name == *name) {
                return Err(format!(
                    "a [[supervisor]] has agent `{name}`, and no [[agent]] is called so"
                ));
            }
            if !supervised.insert(name) {
                return Err(format!("agent `{name}` is supervised twice"));
            }
        }
        Ok(())
    }

    /// Whom of its agents a node looks after together.
    pub(crate) fn supervisors(&self) -> Vec<Supervisor> {
        let place = |name: &String| self.agents.iter().position(|agent| agent.name == *name);
        let one = |section: &SupervisorSection| Supervisor {
            agents: section.agents.iter().filter_map(place).collect(),
            rule: section.restart.into(),
            crashes_max: section.crashes.max(1),
            within: Duration::from_secs(section.within_s),
        };
        self.supervisors.iter().map(one).collect()
    }

    /// How the cluster's groups share its work.
    pub fn layout(&self) -> Layout {
        Layout::new(self.cluster.shards).unwrap_or_default()
    }

    /// This node's number.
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
    fn an_unknown_key_is_named_with_the_nearest() {
        let text = GOOD.replace("data_dir", "data_dri");
        let said = refused(&text);
        assert!(said.contains("`node.data_dri`; did you mean `node.data_dir`?"), "{said}");
        let said = refused(&GOOD.replace("[api]", "[apis]"));
        assert!(said.contains("`apis`; did you mean `api`?"), "{said}");
    }

    #[test]
    fn contradictions_are_named() {
        let said = refused(&GOOD.replace("id = 1\n        data_dir", "id = 7\n        data_dir"));
        assert!(said.contains("node 7 is not among the members"), "{said}");
        let said = refused(&GOOD.replace("id = \"c\"", "id = \"c\"\nshards = 65"));
        assert!(said.contains("cluster.shards is 65; it goes from 1 to 64"), "{said}");
        let agent = "\n[[agent]]\nname = \"a\"\nplugin = \"echo\"\nweight = 1000001\n";
        let said = refused(&format!("{GOOD}{agent}"));
        assert!(said.contains("weight 1000001; it goes from 0 to 1000000"), "{said}");
        let said = refused(&format!("{GOOD}\n[plugins]\nmemory_mib = 100"));
        assert!(said.contains("memory_mib is 100; one agent alone may need 256"), "{said}");
        let said = refused(&GOOD.replace("127.0.0.1:2", "0.0.0.0:2"));
        assert!(said.contains("not loopback"), "{said}");
        let said = refused(&GOOD.replace("id = 1", "id = 0"));
        assert!(said.contains("`one` has id 0"), "{said}");
        let same =
            "\n[[member]]\nid = 2\nname = \"two\"\npeer = \"q\"\naddress = \"127.0.0.1:1\"\n";
        let said = refused(&format!("{GOOD}{same}"));
        assert!(said.contains("two members have the address 127.0.0.1:1"), "{said}");
    }

    #[test]
    fn a_file_may_name_more_than_voters_unless_a_cluster_begins_with_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("node.toml");
        let another =
            "\n[[member]]\nid = 2\nname = \"two\"\npeer = \"q\"\naddress = \"127.0.0.1:3\"\n";
        std::fs::write(&file, format!("{GOOD}{another}")).expect("ours");
        // A directory may be away while the cluster is recovered, which reads the file as well.
        let config = NodeConfig::read(&file).expect("good");
        let said = config.check_founders(&file).expect_err("two voters").to_string();
        for words in ["cluster member add", "cluster recover", "cluster member replace"] {
            assert!(said.contains(words), "no `{words}` in: {said}");
        }
        std::fs::create_dir(dir.path().join("data")).expect("ours");
        std::fs::write(dir.path().join("data/identity"), "").expect("ours");
        config.check_founders(&file).expect("it has begun before");
    }

    #[test]
    fn a_good_file_is_taken() {
        let config = NodeConfig::parse(Path::new("node.toml"), GOOD).expect("good");
        assert_eq!((config.id(), config.members.len()), (NodeId(1), 1));
    }
}
