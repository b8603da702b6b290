//! `quorate doctor`: the facts that each node reports, and the findings derived from all of them.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::id::{Digest, GroupId, NodeId, TaskId};
use crate::queue::ScopedName;
use crate::rotation::SecretReport;
use crate::session::SessionId;
use crate::time::Time;

/// A clock that is off by more than this is reported, milliseconds.
pub const CLOCK_SKEW_MS_MAX: u64 = 2000;

/// The ranges of damaged council decisions that a node reports.
pub const DAMAGED_RANGES_MAX: usize = 10;

/// The status of a slot whose component a node has not loaded yet, although no attempt has failed.
pub const SLOT_LOADING: &str = "its component is being fetched and compiled";

/// The response to `GET /v1/cluster/diagnosis`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The node that examined the cluster.
    pub node: NodeId,
    /// That node's wall clock.
    pub time: Time,
    /// The problems, and then the notices.
    pub findings: Vec<Finding>,
    /// The checks that could not run, each with the reason.
    pub skipped: Vec<String>,
}

/// Whether a finding needs a repair.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster is impaired, or soon will be.
    Problem,
    /// The state may be intended, such as a paused queue.
    Notice,
}

/// One result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Finding {
    /// The check's name, such as `clock-skew`. Later releases add checks.
    pub check: String,
    /// Whether a repair is needed.
    pub severity: Severity,
    /// The node, if the finding is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The symptom.
    pub summary: String,
    /// The cause, as far as it is known.
    pub cause: String,
    /// The repair. Commands are in backticks.
    pub repair: String,
}

impl Finding {
    /// Creates a problem.
    pub fn new(
        check: &str,
        summary: impl Into<String>,
        cause: impl Into<String>,
        repair: impl Into<String>,
    ) -> Self {
        let (summary, cause, repair) = (summary.into(), cause.into(), repair.into());
        let (check, severity) = (check.to_owned(), Severity::Problem);
        Self { check, severity, node: None, summary, cause, repair }
    }

    /// Names the node that the finding is about.
    #[must_use]
    pub fn at(self, node: NodeId) -> Self {
        Self { node: Some(node), ..self }
    }

    /// Makes the finding a notice if `is_notice` holds.
    #[must_use]
    pub fn notice_if(self, is_notice: bool) -> Self {
        Self { severity: if is_notice { Severity::Notice } else { self.severity }, ..self }
    }

    /// Whether the finding needs a repair.
    pub fn is_problem(&self) -> bool {
        self.severity == Severity::Problem
    }
}

/// The space on the file system of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The bytes that the node could still write.
    pub free: u64,
    /// The file system's size in bytes.
    pub size: u64,
}

impl DiskSpace {
    /// The bytes that blobs leave free for the log: 5 % of the disk, up to 1 GiB.
    pub fn log_reserve(self) -> u64 {
        (self.size / 20).min(1 << 30)
    }
}

/// The state of a node's machine, which the driver samples for the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// The data directory's space, if it is known.
    pub disk: Option<DiskSpace>,
    /// The expiry of the certificate that the API serves, if it uses TLS.
    pub certificate_expiry: Option<Time>,
    /// The OpenID issuers whose keys the node cannot get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub issuer_faults: Vec<IssuerFault>,
    /// The heights of the council's decisions that are missing or corrupt on the node, as the
    /// lowest [`DAMAGED_RANGES_MAX`] ranges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_decisions: Vec<RangeInclusive<u64>>,
}

/// A failure to get the keys of an OpenID issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerFault {
    /// The issuer's URL.
    pub issuer: String,
    /// The error, which may name files and internal addresses.
    pub cause: String,
}

/// One node's account of itself. The node needs no quorum to give it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The node.
    pub node: NodeId,
    /// The node's wall clock.
    pub time: Time,
    /// That clock minus the time on which a majority of the voters agree, milliseconds.
    pub clock_skew_ms: Option<i64>,
    /// Whether the log refuses writes for lack of space.
    pub disk_full: bool,
    /// Whether the log's fsyncs are too slow for a leader.
    pub disk_slow: bool,
    /// The latest sample of the machine.
    pub resources: Resources,
    /// The reason why the node is not ready, if it is not.
    pub not_ready: Option<String>,
    /// The members with which the node has no working link.
    pub unreachable: Vec<NodeId>,
    /// The number of voters that each group should have.
    pub voters_wanted: usize,
    /// Whether the cluster has never had another member.
    pub is_alone: bool,
    /// The work that cannot proceed. A worker node lacks the state to tell.
    pub work: Option<StuckWork>,
    /// Up to 100 packs of archived tasks of which the node cannot get a valid copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreadable_packs: Vec<Digest>,
    /// The cluster secrets that the node uses, once its API has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<SecretReport>,
    /// The state of a server's copies of blobs, once the server has checked them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blobs: Option<BlobFacts>,
    /// The work that is left, if the node is drained or stopping.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainProgress>,
}

/// The work that is left at a node that is drained or stopping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainProgress {
    /// Whether the log has yet to tell the other nodes that this one is stopping.
    pub is_unannounced: bool,
    /// The live external workers that have not moved to another node.
    pub workers: usize,
    /// The running calls of those workers.
    pub pinned_calls: usize,
    /// The other calls that the drain waits for.
    pub calls: usize,
    /// The tasks of hosted agents that the drain waits for.
    pub tasks: usize,
    /// The deployments that serve here until their first replica on another node has started.
    pub deployments: usize,
    /// Whether the node reaches no quorum, without which no task can record its result.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_quorum: bool,
}

/// The state of one server's copies of the blobs that records refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobFacts {
    /// The referenced blobs of which the server has no valid copy.
    pub missing: u64,
    /// The missing blobs for which every server has answered that it has no valid copy.
    pub lost: u64,
    /// Up to ten of the missing blobs, the lost ones first.
    pub examples: Vec<Digest>,
    /// The blobs that remain of the copy in progress. Before a change of the members, this includes
    /// uploads that no record refers to yet.
    pub copying: u64,
    /// Whether the last copy stopped for lack of disk space.
    pub lacks_space: bool,
}

/// The work that cannot proceed, by one server's applied state. Each list is bounded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckWork {
    /// Queues with a ready task that no live agent can take.
    pub unserved: Vec<StuckQueue>,
    /// Other queues in which a ready task has waited for long.
    pub stalled: Vec<StuckQueue>,
    /// Paused queues that have waiting tasks.
    pub paused: Vec<ScopedName>,
    /// Deployments that are not in their wanted state.
    pub deployments: Vec<StuckDeployment>,
    /// Rollouts whose canary stage should have ended.
    pub rollouts: Vec<StuckRollout>,
    /// The evictions of all shards, if one was within the last hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evictions: Option<Evictions>,
    /// The queues, tables and caps that refuse work.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub full: Vec<ReachedLimit>,
    /// The namespaces that have paused runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused_runs: Vec<PausedRuns>,
    /// The stores and caps that are nearly full.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stores: Vec<FullStore>,
    /// The stored quotas that the shards together can exceed, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uneven_quotas: Vec<(ScopedName, String)>,
    /// The namespaces that have dead letters, each with their number. The largest is first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dead_letters: Vec<(String, u64)>,
    /// The namespaces whose sessions keep many events, largest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transcripts: Vec<KeptTranscripts>,
}

/// The events that the sessions of one namespace keep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptTranscripts {
    /// The namespace.
    pub namespace: String,
    /// The size of the events before compression.
    pub bytes: u64,
    /// The session that has most, with its bytes, if that has many.
    pub largest: Option<(SessionId, u64)>,
}

/// A store, or a namespace's cap, that is nearly full.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullStore {
    /// The group that has the store.
    pub group: GroupId,
    /// The store's label in the metrics. It ends in `bytes` if the amounts are bytes.
    pub name: String,
    /// The store in words.
    pub what: String,
    /// Whether this is a cap of `namespace`.
    pub is_cap: bool,
    /// The amount in use.
    pub used: u64,
    /// The limit.
    pub limit: u64,
    /// The namespace that uses the most.
    pub namespace: Option<String>,
    /// The way to free space.
    pub repair: String,
}

/// The paused runs of one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedRuns {
    /// The namespace.
    pub namespace: String,
    /// The number of runs.
    pub count: u64,
    /// One of them.
    pub task: TaskId,
    /// The first line of its error.
    pub reason: String,
}

/// A limit at which tasks wait, or clients are refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReachedLimit {
    /// The session, shard or task that is affected.
    pub subject: String,
    /// The refusal.
    pub reason: String,
    /// A task whose explanation says more.
    pub task: Option<TaskId>,
}

/// The finished tasks that a limit has removed before the end of their retention.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct Evictions {
    /// The number of such tasks so far.
    pub tasks: u64,
    /// The time of the latest eviction.
    pub last: Time,
    /// The namespace of the latest eviction.
    pub namespace: String,
    /// Whether the latest eviction was from the archive, rather than from memory.
    pub from_archive: bool,
}

tolerant_in_responses!(Evictions);

/// A queue whose tasks do not start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckQueue {
    /// The queue.
    pub queue: ScopedName,
    /// One of the tasks.
    pub task: TaskId,
    /// The reason why that task waits.
    pub reason: String,
    /// The longest wait in the queue, milliseconds.
    pub waited_ms: u64,
}

/// A deployment that is not in its wanted state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckDeployment {
    /// The deployment.
    pub deployment: ScopedName,
    /// Whether replicas cannot run. Otherwise they are starting or stopping.
    pub is_waiting: bool,
    /// The number of replicas that run.
    pub running: u32,
    /// The number of replicas that should run.
    pub desired: u32,
    /// The cause.
    pub reason: String,
}

/// A rollout whose canary stage should have ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckRollout {
    /// The slot.
    pub slot: String,
    /// The new version's name.
    pub policy: String,
    /// The time since the stage's planned end, milliseconds.
    pub overdue_ms: u64,
}
