//! The settings that all instances of one deployment share on a node.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_types::deployment::DeploymentSpec;
use tokio::sync::{Semaphore, watch};

use crate::files::AgentFiles;

/// Handlers that may run on after their responses, besides one for each slot. The response of a
/// further handler waits.
const BACKGROUND_SPARE: u32 = 64;

/// An agent's arguments, files, limits and rules for its output.
pub struct AgentSettings {
    pub(in crate::agent) args: Vec<String>,
    pub(in crate::agent) files: Option<Arc<AgentFiles>>,
    pub(in crate::agent) memory_bytes: Option<u64>,
    pub(in crate::agent) success_statuses: BTreeSet<u8>,
    pub(in crate::agent) streams_output: bool,
    /// One permit for each handler that runs on after its response.
    pub(in crate::agent) background: Arc<Semaphore>,
    background_max: u32,
    /// Closes when the deployment is removed or replaced, which those handlers watch for.
    pub(in crate::agent) in_force: watch::Sender<()>,
}

impl AgentSettings {
    /// Takes the settings from a deployment.
    pub fn of(spec: &DeploymentSpec) -> Self {
        let background_max = spec.slots.saturating_add(BACKGROUND_SPARE);
        Self {
            args: spec.args.clone(),
            files: None,
            memory_bytes: spec.memory_bytes,
            success_statuses: spec.success_statuses.clone(),
            streams_output: spec.stream_output,
            background: Arc::new(Semaphore::new(background_max as usize)),
            background_max,
            in_force: watch::Sender::new(()),
        }
    }

    /// Returns the settings of an agent in a config file, whose pool has two instances per slot.
    pub fn configured(slots: u32) -> Self {
        let background = Arc::new(Semaphore::new(slots as usize));
        Self { background, background_max: slots, ..Self::default() }
    }

    /// Gives the instances a file system. Without one, every path fails to open.
    #[must_use]
    pub fn with_files(self, files: AgentFiles) -> Self {
        Self { files: Some(Arc::new(files)), ..self }
    }

    /// Waits for the handlers that run on after their responses.
    pub async fn background_ended(&self) {
        drop(self.background.acquire_many(self.background_max).await);
    }
}

impl Default for AgentSettings {
    fn default() -> Self {
        Self::of(&DeploymentSpec::default())
    }
}
