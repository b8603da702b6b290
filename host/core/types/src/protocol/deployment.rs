//! Deployments: agents whose replicas the cluster places on its nodes.

mod instance;
mod network;
mod source;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::agent::CapabilitySet;
use crate::agent_log::LogQuery;
use crate::base::tolerant::tolerant_in_responses;
use crate::id::{AgentId, Digest, Incarnation, Index, NodeId};
use crate::plugin::Version;
use crate::query::Consistency;
pub use instance::{Mount, TMP_PATH};
pub use network::{PUBLIC_RULE, is_public_rule};
pub use source::{
    KEPT_VERSIONS_MAX, KeptVersion, ReplicaVersions, SourceVersion, too_many_versions,
};

/// The most replicas of one deployment.
pub const REPLICAS_MAX: u32 = 4096;

/// The number of replicas that a deployment should have. In JSON, a number or `"every-node"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "ReplicasForm")]
pub enum Replicas {
    /// This many, spread over the matching nodes.
    Count(u32),
    /// One on each matching node, including nodes that join later.
    EveryNode,
}

const EVERY_NODE: &str = "every-node";

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum ReplicasForm {
    Count(u32),
    Word(String),
}

impl From<Replicas> for ReplicasForm {
    fn from(replicas: Replicas) -> Self {
        match replicas {
            Replicas::Count(count) => Self::Count(count),
            Replicas::EveryNode => Self::Word(EVERY_NODE.to_owned()),
        }
    }
}

impl<'de> Deserialize<'de> for Replicas {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        match ReplicasForm::deserialize(input) {
            Ok(ReplicasForm::Count(count)) => Ok(Self::Count(count)),
            Ok(ReplicasForm::Word(word)) if word == EVERY_NODE => Ok(Self::EveryNode),
            Ok(ReplicasForm::Word(_)) | Err(_) => {
                Err(serde::de::Error::custom("expected a number of replicas, or \"every-node\""))
            }
        }
    }
}

impl JsonSchema for Replicas {
    fn schema_name() -> Cow<'static, str> {
        "Replicas".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A number of replicas, or one on each matching node.",
            "oneOf": [
                { "type": "integer", "minimum": 0, "maximum": REPLICAS_MAX },
                { "type": "string", "const": EVERY_NODE },
            ],
        })
    }
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => count.fmt(f),
            Self::EveryNode => f.write_str(EVERY_NODE),
        }
    }
}

/// The placement and the settings of a deployment's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct DeploymentSpec {
    /// The number of replicas; one by default.
    pub replicas: Replicas,
    /// The labels that a node must have. Every node also has the labels `name` and `role`.
    pub on: BTreeMap<String, String>,
    /// The number of calls and tasks that each replica runs concurrently; one by default.
    #[serde(alias = "concurrency")]
    pub slots: u32,
    /// Each replica's share of work under weighted policies; one by default.
    pub weight: u32,
    /// Overrides the capabilities that the component declares.
    pub capabilities: Option<CapabilitySet>,
    /// The host interfaces that the component may import; all of them by default.
    pub grants: Option<BTreeSet<String>>,
    /// The hosts that the replicas may send HTTP requests to. A node must allow them too.
    pub http: Vec<String>,
    /// Whether they may also send requests to every host that has a public address outside the
    /// cluster. A node must allow that too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub http_public: bool,
    /// The hosts to which the replicas may open TCP connections, each as `HOST:PORT`. A node must
    /// allow them too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tcp: Vec<String>,
    /// Whether every call and task gets a new instance.
    pub fresh: bool,
    /// The name of the agent for which each replica is a standby.
    pub standby_for: Option<String>,
    /// The swarms that each replica joins.
    pub swarms: BTreeSet<String>,
    /// The replicas' environment variables. Every reader of the deployment sees them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The secrets of the namespace that the replicas get as environment variables.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<String>,
    /// The replicas' labels, which policies see.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Whether the replicas take the requests to `/v1/http/CAPABILITY`. Needs a `wasi:http` handler.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// The command-line arguments, after the program's name. Every reader of the deployment sees them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// The folders that each instance sees, by their absolute paths in the instance.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, Mount>,
    /// The space that each instance may fill in `/tmp` and its writable mounts. By default 64 MiB.
    /// With 0, there is no `/tmp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tmp_bytes: Option<u64>,
    /// The memory limit of each instance. By default 64 MiB, or 256 MiB for a large component.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// The exit statuses besides 0 with which a command succeeds.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub success_statuses: BTreeSet<u8>,
    /// Whether a caller gets a program's output as it is written. Such a call is not retried.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stream_output: bool,
}

impl DeploymentSpec {
    /// Creates the default settings for this many replicas.
    pub const fn new(replicas: Replicas) -> Self {
        Self {
            replicas,
            on: BTreeMap::new(),
            slots: 1,
            weight: 1,
            capabilities: None,
            grants: None,
            http: Vec::new(),
            http_public: false,
            tcp: Vec::new(),
            fresh: false,
            standby_for: None,
            swarms: BTreeSet::new(),
            env: BTreeMap::new(),
            secrets: BTreeSet::new(),
            labels: BTreeMap::new(),
            passthrough: false,
            args: Vec::new(),
            mounts: BTreeMap::new(),
            tmp_bytes: None,
            memory_bytes: None,
            success_statuses: BTreeSet::new(),
            stream_output: false,
        }
    }
}

impl Default for DeploymentSpec {
    fn default() -> Self {
        Self::new(Replicas::Count(1))
    }
}

/// The identity of a deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeploymentName {
    /// The namespace of the deployment and its replicas.
    pub namespace: String,
    /// The name, unique in the namespace.
    pub name: String,
}

impl DeploymentName {
    /// Creates the identity of the deployment `name` in `namespace`.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// The agent name of a replica, such as `crier.2`.
    pub fn replica(&self, number: u32) -> String {
        format!("{}.{number}", self.name)
    }
}

impl fmt::Display for DeploymentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` in namespace `{}`", self.name, self.namespace)
    }
}

/// Splits an agent name of the form that replicas have into the deployment's name and the number.
pub fn split_replica_name(name: &str) -> Option<(&str, u32)> {
    let (deployment, digits) = name.rsplit_once('.')?;
    let number = digits.parse().ok().filter(|number: &u32| number.to_string() == digits)?;
    Some((deployment, number))
}

/// The result of loading a deployment's component on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoadStatus {
    /// The component is compiled, and has started once.
    Loaded,
    /// The node keeps its replicas, and tries again after a back-off.
    Failed(String),
    /// The node's config forbids the deployment, so its replicas go to other nodes.
    Refused(String),
}

/// A node's report on one revision of a deployment. The report ends with the node's incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct NodeReport {
    /// The node.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// The revision that the node loaded, or tried to.
    pub revision: Index,
    /// The result.
    pub status: LoadStatus,
}

tolerant_in_responses!(NodeReport);

/// A request about deployments, or about the logs of hosted agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentRequest {
    /// Creates or replaces a deployment of the component in this blob.
    Deploy(DeploymentName, Digest, Box<DeploymentSpec>),
    /// Changes the number of replicas.
    Scale(DeploymentName, Replicas),
    /// Stops all replicas, and then removes the deployment.
    Undeploy(DeploymentName),
    /// Records how a node fared with a deployment. The node sends this.
    Report(DeploymentName, NodeReport),
    /// Lists the deployments of a namespace or of all, without their replicas.
    List(Option<String>, Consistency),
    /// Reads one deployment with its replicas.
    Get(DeploymentName, Consistency),
    /// Reads the log lines that one node holds.
    Logs(NodeId, LogQuery),
    /// Records the versions that a replica of a deployment from source serves. Its node sends this.
    ReportVersions(ReplicaVersions),
    /// Reads the earlier versions that a deployment from source keeps.
    KeptVersions(DeploymentName),
    /// Checks a component as for `Deploy`, and changes nothing.
    Check(DeploymentName, Digest, Box<DeploymentSpec>),
    /// Restores the component that a deployment had before its current one.
    RollBack(DeploymentName),
}

/// The progress of a deployment or of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DeploymentState {
    /// Every wanted replica runs the current component and settings, and there is no other.
    Running,
    /// Replicas are being placed, loaded or upgraded.
    Starting,
    /// Replicas cannot run at present.
    Waiting,
    /// Replicas get no new work, and stop once their work has finished.
    Stopping,
}

impl fmt::Display for DeploymentState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Waiting => "waiting",
            Self::Stopping => "stopping",
        })
    }
}

/// One replica of a deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaView {
    /// The replica's agent name.
    pub name: String,
    /// The node on which the replica is placed.
    pub node: NodeId,
    /// The replica's agent, while it is registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentId>,
    /// The replica's progress.
    pub state: DeploymentState,
    /// The cause of any state but `running`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A deployment and its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeploymentView {
    /// The deployment's namespace.
    pub namespace: String,
    /// The deployment's name.
    pub name: String,
    /// The name that the component declares.
    pub plugin: String,
    /// The component's version, if a trusted publisher signed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The component's blob.
    pub digest: Digest,
    /// The placement and the settings.
    pub spec: DeploymentSpec,
    /// The deployment's progress.
    pub state: DeploymentState,
    /// The cause of any state but `running`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The number of replicas that should run now.
    pub desired: u32,
    /// The number of replicas that run the current component and settings.
    pub running: u32,
    /// The replicas. A listing omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ReplicaView>,
}

/// A deployment, with the fields that [`DeploymentView`] cannot gain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DeploymentDetail {
    /// The deployment and its state.
    #[serde(flatten)]
    pub view: DeploymentView,
    /// The earlier versions that a deployment from source keeps for unfinished runs, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_versions: Vec<KeptVersion>,
}

impl DeploymentDetail {
    /// Combines a deployment with its earlier versions.
    pub const fn new(view: DeploymentView, kept_versions: Vec<KeptVersion>) -> Self {
        Self { view, kept_versions }
    }
}

/// A component that could be deployed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CheckedComponent {
    /// The name that the component declares.
    pub plugin: String,
    /// The capabilities that the component declares.
    pub capabilities: CapabilitySet,
}

impl CheckedComponent {
    /// Creates the description of a component.
    pub const fn new(plugin: String, capabilities: CapabilitySet) -> Self {
        Self { plugin, capabilities }
    }
}

/// The response to `GET /v1/deployments`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deployments {
    /// The deployments, ordered by namespace and name.
    pub deployments: Vec<DeploymentView>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cbor;

    #[test]
    fn replica_names_split_only_in_their_own_form() {
        let name = DeploymentName::new("default", "a.b").replica(12);
        assert_eq!(split_replica_name(&name), Some(("a.b", 12)));
        for other in ["a", "a-1", "a.", "a.01", "a.+1", "a.x"] {
            assert_eq!(split_replica_name(other), None, "{other}");
        }
    }

    #[test]
    fn replicas_are_a_number_or_every_node() {
        for replicas in [Replicas::Count(0), Replicas::Count(300), Replicas::EveryNode] {
            assert_eq!(cbor::decode(&cbor::encode(&replicas), 64).ok(), Some(replicas));
        }
        assert!(cbor::decode::<Replicas>(&cbor::encode(&"all"), 64).is_err());
        assert!(cbor::decode::<Replicas>(&cbor::encode(&-1), 64).is_err());
    }
}
