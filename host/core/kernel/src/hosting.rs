//! The kernel's instructions to the plugin host about deployments.

use quorate_types::Index;
use quorate_types::deployment::{DeploymentName, DeploymentSpec};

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
    /// Removes a replica.
    Remove(usize),
    /// Drops the components and the settings of the deployment with this key.
    Unload(Index),
}
