//! Encrypted secrets (feature level 19). Every secret that a deployment names exists.
//!
//! Worker nodes get these commands and records without their ciphertext, and must reach the same
//! digest. So no rule here depends on the ciphertext, and the digest covers the value through its
//! nonce.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::queue::ScopedName;
use quorate_types::secret::{EncryptedSecret, check_variable_name};
use quorate_types::{RequestError, Time};

use super::System;
use super::deployments::Deployment;
use crate::clock::ApplyAt;
use crate::command::Reencrypted;
use crate::limits::check_name;
use crate::outcome::{Outcome, StepResult};

/// Secrets in a cluster, which take at most 32 MiB on each server. Further ones are refused.
const SECRETS_MAX: usize = 2048;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Secret {
    pub(crate) value: EncryptedSecret,
    /// The civil time at which the value was set.
    pub(crate) updated: Time,
}

impl Secret {
    pub(super) const fn without_ciphertext(&self) -> Self {
        Self { value: self.value.without_ciphertext(), updated: self.updated }
    }
}

impl System {
    /// The deployments that name a secret, except those that are being removed.
    fn deployments_with_secret(&self, id: &ScopedName) -> impl Iterator<Item = &Arc<Deployment>> {
        self.deployments().filter(move |it| {
            !it.undeployed && it.id.namespace == id.namespace && it.spec.secrets.contains(&id.name)
        })
    }

    pub(super) fn check_secrets_exist(
        &self,
        namespace: &str,
        names: &BTreeSet<String>,
    ) -> Result<(), RequestError> {
        let exists =
            |name: &str| self.tables.secrets.contains_key(&ScopedName::new(namespace, name));
        let Some(name) = names.iter().find(|name| !exists(name)) else { return Ok(()) };
        Err(RequestError::Invalid(format!(
            "secret `{name}` does not exist in namespace `{namespace}`; create it with `quorate \
             secret set {name}`"
        )))
    }

    pub(super) fn set_secret(
        &mut self,
        at: ApplyAt,
        id: ScopedName,
        value: EncryptedSecret,
    ) -> StepResult {
        check_name("namespace", &id.namespace)?;
        check_variable_name(&id.name)?;
        if self.tables.secrets.len() >= SECRETS_MAX && !self.tables.secrets.contains_key(&id) {
            let what = format!("the list of secrets ({SECRETS_MAX} at most)");
            return Err(RequestError::Full { what, next: "remove another secret".to_owned() });
        }
        self.reload_deployments(at, self.deployments_with_secret(&id).cloned().collect());
        self.tables_mut().secrets.insert(id, Secret { value, updated: at.civil });
        Ok(Outcome::Done)
    }

    /// The plaintexts stay the same, so no deployment is reloaded.
    pub(super) fn reencrypt_secrets(&mut self, values: Vec<Reencrypted>) -> Outcome {
        for Reencrypted { id, replaces, value } in values {
            if let Some(old) = self.tables.secrets.get(&id)
                && old.value.without_ciphertext() == replaces
            {
                let secret = Secret { value, updated: old.updated };
                self.tables_mut().secrets.insert(id, secret);
            }
        }
        Outcome::Done
    }

    pub(super) fn remove_secret(&mut self, id: &ScopedName) -> StepResult {
        let ScopedName { namespace, name } = id;
        if let Some(user) = self.deployments_with_secret(id).next() {
            return Err(RequestError::Conflict(format!(
                "secret `{name}` is used by deployment {}; deploy that without the secret, or \
                 undeploy it",
                user.id
            )));
        }
        if !self.tables_mut().secrets.remove(id) {
            return Err(RequestError::NotFound(format!(
                "secret `{name}` in namespace `{namespace}`"
            )));
        }
        Ok(Outcome::Done)
    }

    /// Turns the secrets into the records that a worker node holds. The digest does not change.
    pub(crate) fn drop_ciphertexts(&mut self) {
        for (id, secret) in self.tables.secrets.clone().iter() {
            self.tables_mut().secrets.insert(id.clone(), secret.without_ciphertext());
        }
    }
}
