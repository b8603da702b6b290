//! The settings that all instances of one deployment share on a node.

use std::collections::BTreeSet;

use quorate_types::deployment::DeploymentSpec;

/// An agent's arguments, files, limits and rules for its output.
pub struct AgentSettings {
    pub(super) args: Vec<String>,
    pub(super) memory_bytes: Option<u64>,
    pub(super) success_statuses: BTreeSet<u8>,
}

impl AgentSettings {
    /// Takes the settings from a deployment.
    pub fn of(spec: &DeploymentSpec) -> Self {
        Self {
            args: spec.args.clone(),
            memory_bytes: spec.memory_bytes,
            success_statuses: spec.success_statuses.clone(),
        }
    }
}

impl Default for AgentSettings {
    fn default() -> Self {
        Self::of(&DeploymentSpec::default())
    }
}
