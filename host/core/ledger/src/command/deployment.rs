//! The bodies of the commands that change deployments.

use serde::{Deserialize, Serialize};

use quorate_types::deployment::{
    DeploymentName, DeploymentSpec, NodeReport, ReplicaVersions, Replicas,
};
use quorate_types::plugin::PluginOrigin;
use quorate_types::{Digest, Index, NodeId};

/// A deployment whose component the leader has checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewDeployment {
    /// The namespace and the name.
    pub id: DeploymentName,
    /// The name that the component declares.
    pub plugin: String,
    /// The component's blob.
    pub digest: Digest,
    /// The publisher, name and version of a signed component.
    pub origin: Option<PluginOrigin>,
    /// The placement and the settings.
    pub spec: DeploymentSpec,
    /// Whether the component holds a worker's source. Requires feature level 27.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_source: bool,
}

/// Earlier versions that a deployment from source no longer needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnusedVersions {
    /// The deployment.
    pub id: DeploymentName,
    /// The revision at which they were unused. A later one may have used them again.
    pub revision: Index,
    /// The versions' blobs.
    pub digests: Vec<Digest>,
}

/// Changes to the replicas of one deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    /// The deployment.
    pub id: DeploymentName,
    /// The deployment's `changed` index. The placement is skipped if that is no longer current.
    pub base: Index,
    /// Replicas to remove now. Their leases end.
    pub remove: Vec<u32>,
    /// Replicas that get no new work from now on.
    pub stop: Vec<u32>,
    /// The node of each new replica.
    pub add: Vec<NodeId>,
}

/// A change to the deployments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentCommand {
    /// Creates a deployment, or replaces its component and settings.
    Deploy(Box<NewDeployment>),
    /// Fails with `Denied` for this reason, which the audit log records.
    Deny(DeploymentName, String),
    /// Changes the number of replicas.
    Scale(DeploymentName, Replicas),
    /// Marks a deployment for removal.
    Undeploy(DeploymentName),
    /// Records a node's report, unless it is outdated.
    Report(DeploymentName, NodeReport),
    /// Adds, stops and removes replicas.
    Place(Vec<Placement>),
    /// Records the versions that a replica serves. Requires feature level 27.
    SetVersions(ReplicaVersions),
    /// Drops earlier versions, unless the deployment has changed. Requires feature level 27.
    Free(UnusedVersions),
    /// Restores the previous component, if it is still the one that the leader has checked.
    /// Requires feature level 28.
    RollBack(DeploymentName, Option<Digest>),
}
