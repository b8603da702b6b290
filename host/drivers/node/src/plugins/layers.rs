//! Fetches the interpreter and the packages that a worker's manifest names. Everything here blocks.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_kernel::PreparationError;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::layers::Layers;
use quorate_wasm::source::Source;
use quorate_wasm::{AdmitError, AgentComponent, AgentHosts, Grants, LayerStore};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::agent_env::SharedEnv;
use super::hosted_agent::AgentServices;

/// The time between the end of a worker's check and its commit, for which a compaction waits.
const COMMIT_MS: u64 = 10_000;
/// The time between two edits of a worker, for which a node that only checks them keeps its layers.
const CHECKED_HOLD: Duration = Duration::from_mins(10);

/// Admits an agent. A manifest gets its layers from the cluster, unless this node has them loaded.
pub(super) fn admit(
    services: &AgentServices,
    hosts: &AgentHosts,
    component: &[u8],
    grants: Grants,
    plugin: &str,
) -> Result<Arc<AgentComponent>, PreparationError> {
    let fetch =
        |digest| Handle::current().block_on(services.shared_env.service()?.get_blob(digest));
    let store = LayerStore { fetch: &fetch, files: &services.files };

    hosts.admit_stored(component, grants, plugin, Some(store)).map_err(|error| {
        if matches!(error, AdmitError::LayerAbsent { .. }) {
            PreparationError::Absent(error.to_string())
        } else {
            PreparationError::NotReady(error.to_string())
        }
    })
}

/// Refuses a worker from source that not every node could run.
pub(super) fn check_level(env: &SharedEnv, component: &[u8]) -> Result<(), PreparationError> {
    // Admission reports a damaged component.
    let Ok(Some(source)) = Source::read(component) else { return Ok(()) };
    let service = env.service().map_err(|error| PreparationError::Absent(error.to_string()))?;

    let level = service.feature_level();
    let is_of_first_release =
        source.description.failing.is_none() && Layers::of(source.interpreter).is_none();
    if level < FEATURE_LEVEL_SAFE_RUNS && !is_of_first_release {
        return Err(PreparationError::NotReady(format!(
            "this worker needs feature level {FEATURE_LEVEL_SAFE_RUNS}, and the cluster has {level}; \
             upgrade every node, and run `quorate cluster feature-level raise`"
        )));
    }
    Ok(())
}

/// Makes sure that a manifest's layers are stored durably. A compilation can take minutes, so this
/// comes last before the commit.
pub(super) fn retain(env: &SharedEnv, component: &[u8]) -> Result<(), PreparationError> {
    for digest in Layers::named_by(component) {
        let retained = async { env.service()?.retain_blob(digest, COMMIT_MS).await };
        Handle::current().block_on(retained).map_err(|error| {
            let absent = AdmitError::LayerAbsent { digest, reason: error.to_string() };
            PreparationError::NotReady(absent.to_string())
        })?;
    }
    Ok(())
}

/// Holds the layers of the worker that this node has checked last. Its commit, or its next edit,
/// then finds them loaded.
#[derive(Default)]
pub(super) struct CheckedLayers(Mutex<Option<AbortHandle>>);

impl CheckedLayers {
    pub(super) fn hold(&self, component: &AgentComponent) {
        let Some(layers) = component.layers() else { return };
        let holder = tokio::spawn(async move {
            tokio::time::sleep(CHECKED_HOLD).await;
            drop(layers);
        });

        if let Some(earlier) = self.0.lock().replace(holder.abort_handle()) {
            earlier.abort();
        }
    }

    pub(super) fn release(&self) {
        if let Some(holder) = self.0.lock().take() {
            holder.abort();
        }
    }
}
