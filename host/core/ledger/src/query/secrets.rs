//! Queries on agents' secrets, and on the rotation of the cluster secret.

use std::collections::BTreeMap;

use quorate_types::queue::ScopedName;
use quorate_types::rotation::Rotation;
use quorate_types::secret::{EncryptedSecret, SecretView};

use crate::ledger::Ledger;

impl Ledger {
    /// Looks up a secret's encrypted value.
    pub fn secret(&self, id: &ScopedName) -> Option<&EncryptedSecret> {
        self.system.tables().secrets.get(id).map(|secret| &secret.value)
    }

    /// The encrypted values of all secrets.
    pub fn secrets(&self) -> impl Iterator<Item = (&ScopedName, &EncryptedSecret)> {
        self.system.tables().secrets.iter().map(|(id, secret)| (id, &secret.value))
    }

    /// The latest rotation of the cluster secret.
    pub fn rotation(&self) -> Option<&Rotation> {
        self.system.tables().rotations.latest()
    }

    /// The secrets of a namespace, as seen by a server that has the keys that `has_key` accepts.
    pub fn secret_views(&self, namespace: &str, has_key: impl Fn(u64) -> bool) -> Vec<SecretView> {
        let mut users = BTreeMap::<&String, Vec<String>>::new();
        for user in self.deployments().filter(|it| !it.undeployed && it.id.namespace == namespace) {
            for name in &user.spec.secrets {
                users.entry(name).or_default().push(user.id.name.clone());
            }
        }
        let found = self.system.tables().secrets.iter().filter(|(id, _)| id.namespace == namespace);
        let views = found.map(|(id, secret)| SecretView {
            namespace: id.namespace.clone(),
            name: id.name.clone(),
            updated: secret.updated,
            deployments: users.remove(&id.name).unwrap_or_default(),
            decryptable: has_key(secret.value.key_id),
        });
        views.collect()
    }
}
