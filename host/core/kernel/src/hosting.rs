//! The kernel's instructions to the plugin host about deployments.

use quorate_ledger::Deployment;
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::secret::SecretValues;
use quorate_types::{Digest, Index};

/// The deployment for which a component is prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeploymentLoad {
    /// The key under which the host keeps the component and the settings. With `None`, the host
    /// only checks a deployment that is not in the log yet.
    pub key: Option<Index>,
    /// The deployment's namespace and name.
    pub id: DeploymentName,
    /// The deployment's settings.
    pub spec: DeploymentSpec,
    /// The earlier versions to serve as well, newest first, if the log has a deployment from source.
    pub kept: Option<Vec<Digest>>,
    /// The values for the leader's trial start, if it could decrypt them. A node with a replica
    /// fetches its own.
    pub secrets: Option<SecretValues>,
}

impl DeploymentLoad {
    /// Describes a deployment that the log has.
    pub(crate) fn of(record: &Deployment, key: Option<Index>) -> Self {
        let kept = record.from_source.then(|| record.kept.clone());
        Self { key, id: record.id.clone(), spec: record.spec.clone(), kept, secrets: None }
    }
}

/// A change to the replicas that this node hosts. Work that has started is not affected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hosting {
    /// Adds or replaces a replica, with the settings that were last prepared for its deployment.
    Add {
        /// The number by which work orders refer to the replica.
        agent: usize,
        /// The replica's agent name.
        name: String,
        /// The deployment's key.
        deployment: Index,
    },
    /// Tells a replica that it is stopping, so that it hands its workflows over between steps.
    Drain(usize),
    /// Removes a replica.
    Remove(usize),
    /// Drops these earlier versions of the deployment with this key.
    Free(Index, Vec<Digest>),
    /// Drops the components and the settings of the deployment with this key.
    Unload(Index),
}
