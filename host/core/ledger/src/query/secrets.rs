//! Queries on secrets.

use std::collections::BTreeMap;

use quorate_types::queue::ScopedName;
use quorate_types::secret::{EncryptedSecret, SecretView};

use crate::ledger::Ledger;

impl Ledger {
    /// Looks up a secret's encrypted value.
    pub fn secret(&self, id: &ScopedName) -> Option<&EncryptedSecret> {
        self.system.tables.secrets.get(id).map(|secret| &secret.value)
    }

    /// The secrets of a namespace, as seen by a server that has the key `key_id`.
    pub fn secret_views(&self, namespace: &str, key_id: Option<u64>) -> Vec<SecretView> {
        let mut users = BTreeMap::<&String, Vec<String>>::new();
        for user in self.deployments().filter(|it| !it.undeployed && it.id.namespace == namespace) {
            for name in &user.spec.secrets {
                users.entry(name).or_default().push(user.id.name.clone());
            }
        }
        let found = self.system.tables.secrets.iter().filter(|(id, _)| id.namespace == namespace);
        let views = found.map(|(id, secret)| SecretView {
            namespace: id.namespace.clone(),
            name: id.name.clone(),
            updated: secret.updated,
            deployments: users.remove(&id.name).unwrap_or_default(),
            decryptable: key_id == Some(secret.value.key_id),
        });
        views.collect()
    }
}
