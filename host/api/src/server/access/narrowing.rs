//! A request's own limit on the rights of its token, as for the tools that a model runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_types::Time;
use quorate_types::access::{Role, TokenInfo};

use super::Access;

/// The extension of an in-process request that has fewer rights than its token.
#[derive(Clone, Debug, Default)]
pub(crate) struct Narrowing {
    /// The highest role.
    pub(crate) role: Option<Role>,
    /// The only namespace. The token must allow it.
    pub(crate) namespace: Option<String>,
}

impl Narrowing {
    /// Never adds a right. A caller without a role stays as it is.
    pub(crate) fn apply(&self, access: Access) -> Access {
        let is_empty = self.role.is_none() && self.namespace.is_none();
        if is_empty || access.check_role(Role::Viewer, "narrowing").is_err() {
            return access;
        }

        let mut rights = access.token().cloned().unwrap_or_else(|| TokenInfo {
            name: access.actor().to_owned(),
            role: Role::Admin,
            namespaces: BTreeSet::new(),
            created: Time::ZERO,
            expires: None,
        });
        rights.role = rights.role.min(self.role.unwrap_or(Role::Admin));
        if let Some(namespace) = self.namespace.as_ref().filter(|name| rights.allows(name)) {
            rights.namespaces = BTreeSet::from([namespace.clone()]);
        }
        Access::Narrowed(Arc::new((access, rights)))
    }
}
