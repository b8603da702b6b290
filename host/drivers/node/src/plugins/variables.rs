//! The environment variables of a hosted agent. A node holds the values of secrets only in memory.

use std::collections::BTreeMap;

use quorate_kernel::DeploymentLoad;
use quorate_types::RequestError;
use quorate_types::secret::SecretValues;
use quorate_types::service::op;

use super::agent_env::SharedEnv;

/// Outlasts an election. After a timeout, the deployment's load fails and is retried.
const FETCH_TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Variables {
    settings: BTreeMap<String, String>,
    secrets: SecretValues,
}

impl Variables {
    pub(crate) fn from_settings(settings: &BTreeMap<String, String>) -> Self {
        Self { settings: settings.clone(), secrets: SecretValues::new() }
    }

    /// Collects a deployment's variables. Its secrets come from the system group's leader.
    pub(crate) async fn fetch(
        shared_env: &SharedEnv,
        DeploymentLoad { id, spec, secrets, .. }: &DeploymentLoad,
    ) -> Result<Self, RequestError> {
        let mut variables = Self::from_settings(&spec.env);
        if let Some(secrets) = secrets {
            variables.secrets = secrets.clone();
        } else if !spec.secrets.is_empty() {
            let request = op::fetch_secrets(id.clone());
            variables.secrets = shared_env.service()?.send(request, FETCH_TIMEOUT_MS).await?;
        }
        // The secrets of a later revision are not meant for this revision's component.
        if !variables.secrets.keys().eq(&spec.secrets) {
            return Err(RequestError::Conflict(format!("deployment {id} has changed")));
        }
        Ok(variables)
    }

    pub(crate) fn all(&self) -> Vec<(String, String)> {
        let secrets = self.secrets.keys().cloned().zip(self.secret_values());
        self.settings.clone().into_iter().chain(secrets).collect()
    }

    pub(crate) fn secret_values(&self) -> Vec<String> {
        self.secrets.values().map(|value| value.expose().to_owned()).collect()
    }
}
