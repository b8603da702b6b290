//! The kernel's configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_signing::council::Signer;
use quorate_signing::secret_cipher::SecretKeys;
use quorate_types::member::{Labels, NodeRole};
use quorate_types::plugin::SignatureStatus;
use quorate_types::{CapabilitySet, Faults, NodeId, ShardLayout};

/// A cluster member's name, identity and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The node's name.
    pub name: String,
    /// The libp2p peer id.
    pub peer: String,
    /// The address for peer connections.
    pub address: String,
}

/// The weight of an agent that has none configured.
pub const WEIGHT_DEFAULT: u32 = 1;

/// The configuration of an agent that this node hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAgent {
    /// The agent's name, unique in its namespace across the cluster.
    pub name: String,
    /// The namespace that the agent serves.
    pub namespace: String,
    /// The capabilities of the configured component.
    pub capabilities: CapabilitySet,
    /// The number of tasks and calls that the agent runs concurrently.
    pub slots: u32,
    /// The agent's relative share of work under weighted policies.
    pub weight: u32,
    /// The name that the component declares. The agent's slot is named after it.
    pub plugin: String,
    /// The signature status of the component.
    pub signature: SignatureStatus,
    /// Whether `capabilities` also applies to later versions, whatever they declare.
    pub fixed_capabilities: bool,
    /// The name of the agent that this one is a standby for.
    pub standby_for: Option<String>,
    /// The swarms that the agent joins.
    pub swarms: BTreeSet<String>,
    /// The version of `plugin` in the plugin registry, if the config names that instead of a file.
    pub release: Option<quorate_types::plugin::Version>,
    /// The deployment of which the agent is a replica.
    pub deployment: Option<String>,
    /// The labels from the config file, and whether the agent takes HTTP requests.
    pub profile: quorate_types::routing::AgentProfile,
}

/// The agents that restart when one agent of a supervision group keeps crashing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartRule {
    /// Only the agent that crashed (OTP's `one_for_one`).
    #[default]
    One,
    /// The whole group (`one_for_all`).
    All,
    /// The agent that crashed and those started after it (`rest_for_one`).
    Rest,
}

/// A group of agents that are supervised together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Supervisor {
    /// Indexes into `KernelConfig::agents`, in start order.
    pub agents: Vec<usize>,
    /// The restart strategy.
    pub rule: RestartRule,
    /// Consecutive crashes that restart an agent. Those on one task or for one caller count once.
    pub crashes_max: u32,
    /// The period over which crashes are counted.
    pub window: Duration,
}

/// The default of `Supervisor::crashes_max`.
pub const CRASHES_MAX: u32 = 5;
/// The default of `Supervisor::window`.
pub const CRASH_WINDOW: Duration = Duration::from_secs(10);

/// The changes to the membership that a node makes without an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Autopilot {
    /// The number of voters to which this node grows the groups that it leads.
    pub voters: Option<u8>,
    /// The address that this node writes into the member list if the list has another one.
    pub advertise: Option<String>,
}

/// The configuration of a kernel.
#[derive(Clone, Debug)]
pub struct KernelConfig {
    /// This node's id.
    pub node: NodeId,
    /// The sharding layout, which is the same on every node and never changes.
    pub layout: ShardLayout,
    /// All members, including this node. The member list in the log replaces it once applied.
    pub members: BTreeMap<NodeId, MemberInfo>,
    /// The API address that this node advertises.
    pub api: Option<String>,
    /// A random id, new at each start, that identifies this run until it has an incarnation.
    pub boot: u64,
    /// The seed of every random choice.
    pub seed: u64,
    /// The hosted agents.
    pub agents: Vec<LocalAgent>,
    /// Supervision groups. An agent in no group is supervised alone.
    pub supervisors: Vec<Supervisor>,
    /// A task lease expires this long after its last heartbeat, unless the task sets its own TTL.
    pub lease_ttl: Duration,
    /// Whether members are in different sites, with round trips of up to 300 ms.
    pub spans_sites: bool,
    /// Whether a node that leads at least two groups more than another voter transfers one.
    pub balance_leaders: bool,
    /// The membership changes that this node makes by itself.
    pub autopilot: Autopilot,
    /// This node's role and labels.
    pub member: MemberConfig,
    /// The limits that this node logs in the shards that it leads. `None` leaves them as they are.
    pub task_limits: Option<quorate_ledger::TaskLimits>,
    /// The limits on completed tasks that this node applies to the shards that it leads.
    pub archive: ArchiveLimits,
    /// Whether recent balancer decisions are recorded for inspection and replay.
    pub records_decisions: bool,
    /// Signs attested results with the key behind this node's peer id.
    pub signer: Signer,
    /// Encrypts agents' secrets. Empty on a node that lacks the cluster secret.
    pub secret_keys: SecretKeys,
    /// The last `Effect::SavePolicyState` of the previous run, or empty.
    pub policy_state: Vec<u8>,
    /// The ledgers' injected bugs: a node reports its feature level before it applies any entry.
    pub faults: Faults,
}

/// One shard's limits on the data that can move to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveLimits {
    /// The memory above which the oldest records move to the archive, bytes.
    pub memory_bytes: u64,
    /// The number of archived tasks above which some are evicted.
    pub tasks_max: u64,
    /// The memory of sessions' state and events above which the least recently used move, bytes.
    pub session_bytes: u64,
}

impl ArchiveLimits {
    /// About 25,000 small tasks in memory, and more than a day at 1,000 tasks a second on disk.
    /// About 1,000 chats of 40 KB stay in memory.
    pub const DEFAULT: Self =
        Self { memory_bytes: 32 << 20, tasks_max: 100_000_000, session_bytes: 64 << 20 };
}

/// A node's role and labels, and how it treats workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberConfig {
    /// The role under which this node was admitted.
    pub role: NodeRole,
    /// The labels that this node writes into the member list.
    pub labels: Labels,
    /// While this node leads the system group, it removes workers that have been down this long.
    pub remove_workers_after: Option<Duration>,
}

/// The default lease TTL: survives three missed 3 s heartbeats, and is still a tolerable wait.
pub const LEASE_TTL_DEFAULT: Duration = Duration::from_secs(10);
