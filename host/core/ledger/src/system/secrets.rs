//! Encrypted secrets (feature level 19). Every secret that a deployment names exists.
//!
//! Worker nodes get these commands and records without their ciphertext, and must reach the same
//! digest. So no rule here depends on the ciphertext, and the digest covers the value through its
//! nonce.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_types::queue::ScopedName;
use quorate_types::secret::{EncryptedSecret, check_variable_name};
use quorate_types::{RequestError, Time};

use super::records::Secret;
use super::table::{Item, Stored, Table};
use crate::command::Reencrypted;
use crate::limits::check_name;
use crate::outcome::{Outcome, StepResult};
use crate::stores::{Store, Usage};

/// Secrets in a cluster, which take at most 32 MiB on each server. Further ones are refused.
const SECRETS_MAX: usize = 2048;

#[derive(Clone, Debug)]
pub(crate) struct Secrets {
    records: Table<ScopedName, Arc<Secret>>,
}

impl Secrets {
    pub(super) fn new() -> Self {
        Self { records: Table::new(Item::Secret) }
    }

    pub(super) fn table(&self) -> &dyn Stored {
        &self.records
    }

    pub(crate) fn usage(&self) -> Usage {
        Store::Secrets.usage(self.records.len(), SECRETS_MAX)
    }

    pub(crate) fn get(&self, id: &ScopedName) -> Option<&Secret> {
        self.records.get(id).map(Arc::as_ref)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ScopedName, &Secret)> {
        self.records.iter().map(|(id, secret)| (id, &**secret))
    }

    pub(super) fn check_exist(
        &self,
        namespace: &str,
        names: &BTreeSet<String>,
    ) -> Result<(), RequestError> {
        let exists = |name: &str| self.records.contains_key(&ScopedName::new(namespace, name));
        let Some(name) = names.iter().find(|name| !exists(name)) else { return Ok(()) };
        Err(RequestError::Invalid(format!(
            "secret `{name}` does not exist in namespace `{namespace}`; create it with `quorate \
             secret set {name}`"
        )))
    }

    pub(super) fn set(
        &mut self,
        id: &ScopedName,
        value: EncryptedSecret,
        updated: Time,
    ) -> Result<(), RequestError> {
        check_name("namespace", &id.namespace)?;
        check_variable_name(&id.name)?;
        if self.records.len() >= SECRETS_MAX && !self.records.contains_key(id) {
            let what = format!("the list of secrets ({SECRETS_MAX} at most)");
            return Err(RequestError::Full { what, next: "remove another secret".to_owned() });
        }

        self.records.insert(id.clone(), Secret { value, updated });
        Ok(())
    }

    /// The plaintexts stay the same, so no deployment is reloaded.
    pub(super) fn reencrypt(&mut self, values: Vec<Reencrypted>) -> Outcome {
        for Reencrypted { id, replaces, value } in values {
            if let Some(old) = self.records.get(&id)
                && old.value.without_ciphertext() == replaces
            {
                let secret = Secret { value, updated: old.updated };
                self.records.insert(id, secret);
            }
        }
        Outcome::Done
    }

    pub(super) fn remove(&mut self, id: &ScopedName) -> StepResult {
        let ScopedName { namespace, name } = id;
        if !self.records.remove(id) {
            return Err(RequestError::NotFound(format!(
                "secret `{name}` in namespace `{namespace}`"
            )));
        }
        Ok(Outcome::Done)
    }

    /// Turns the secrets into the records that a worker node holds. The digest does not change.
    pub(super) fn drop_ciphertexts(&mut self) {
        for (id, secret) in self.records.clone().iter() {
            self.records.insert(id.clone(), secret.without_ciphertext());
        }
    }

    pub(super) fn restore(&mut self, id: ScopedName, secret: Arc<Secret>) {
        self.records.insert(id, secret);
    }
}
