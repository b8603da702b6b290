//! Fetches the mounts of a deployment. Both functions block on the disk.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use quorate_kernel::PreparationError;
use quorate_types::deployment::DeploymentSpec;
use quorate_wasm::files::archive::Tree;
use quorate_wasm::files::{AgentFiles, FileStore};

use super::agent_env::SharedEnv;

/// The time between the check of a deployment's mounts and its commit.
const DEPLOY_MS: u64 = 60_000;

fn describe(path: &str, error: impl Display) -> String {
    format!("the mount at {path}: {error}")
}

/// Checks, before a deployment is committed, that its mounts are valid and stored durably.
pub(super) async fn check(env: &SharedEnv, spec: &DeploymentSpec) -> Result<(), PreparationError> {
    for (path, mount) in &spec.mounts {
        let absent = |error| PreparationError::NotReady(describe(path, error));
        let service = env.service().map_err(absent)?;
        service.retain_blob(mount.digest, DEPLOY_MS).await.map_err(absent)?;

        let archive = service.get_blob(mount.digest).await.map_err(absent)?;
        Tree::read(&archive).map_err(|error| PreparationError::NotReady(describe(path, error)))?;
    }
    Ok(())
}

/// Unpacks the mounts that this node does not have yet.
pub(super) async fn unpack(
    env: &SharedEnv,
    store: &Arc<FileStore>,
    spec: &DeploymentSpec,
) -> Result<AgentFiles, PreparationError> {
    let mut unpacked = BTreeMap::new();
    for (path, mount) in &spec.mounts {
        let absent = |error| PreparationError::Absent(describe(path, error));
        let failed = |error| PreparationError::NotReady(describe(path, error));
        let content = match store.find(mount.digest) {
            Some(content) => content,
            None => {
                let archive = env.service().map_err(absent)?.get_blob(mount.digest).await;
                store.unpack(mount.digest, &archive.map_err(absent)?).map_err(failed)?
            }
        };
        unpacked.insert(mount.digest, content);
    }
    Ok(AgentFiles::new(store, spec, &unpacked))
}
