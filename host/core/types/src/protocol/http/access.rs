//! The bodies of the routes for API tokens and invitations.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::{InvitationInfo, Role, TokenDetail, TokenInfo};
use crate::member::NodeRole;
use crate::restriction::{Restriction, WithRestriction};

/// A request for an API token: `POST /v1/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// A unique name, under which the audit log records the token's actions.
    #[schemars(length(min = 1))]
    pub name: String,
    /// The token's role. Required unless `backup_only`, `call_only` or `metrics_only` is set.
    pub role: Option<Role>,
    /// Lets the token take backups and nothing else. Excludes `role` and `namespaces`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backup_only: bool,
    /// Lets the token call these capabilities and do nothing else. Excludes `role`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(inner(length(min = 1)))]
    pub call_only: Vec<String>,
    /// Lets the token read `/metrics` and nothing else. Excludes `role` and `namespaces`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metrics_only: bool,
    /// The namespaces that the token is limited to. If empty, it is not limited.
    #[serde(default)]
    #[schemars(inner(length(min = 1)))]
    pub namespaces: Vec<String>,
    /// Time until the token expires, milliseconds. Without one, the token lasts until revoked.
    #[serde(default)]
    #[schemars(range(min = 1))]
    pub ttl_ms: Option<u64>,
}

/// A request for a join token: `POST /v1/cluster/invitations`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewInvitation {
    /// The number of nodes that may join. The default is 1.
    #[schemars(range(min = 1))]
    pub uses: Option<u32>,
    /// Time until the invitation expires, milliseconds. The default is an hour.
    #[schemars(range(min = 1))]
    pub ttl_ms: Option<u64>,
    /// The role of the nodes that join. The default is `server`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<NodeRole>,
    /// The namespaces, labels and hosts of the nodes that join. Needs the role `worker`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restriction: Option<Restriction>,
    /// Whether the worker nodes have an administrator's rights. By default they are restricted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unrestricted: bool,
}

/// A new secret with its record. The cluster stores only the secret's hash. `Debug` omits it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Issued{T}")]
pub struct Issued<T> {
    /// The secret.
    pub token: String,
    /// The record, as it is listed.
    #[serde(flatten)]
    pub info: T,
}

impl<T: fmt::Debug> fmt::Debug for Issued<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("info", &self.info).finish_non_exhaustive()
    }
}

/// The response to [`NewToken`].
pub type IssuedToken = Issued<TokenInfo>;

/// The response to [`NewInvitation`].
pub type IssuedInvitation = Issued<InvitationInfo>;

/// The response to `GET /v1/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tokens {
    /// The tokens, without their secrets.
    pub tokens: Vec<TokenDetail>,
}

/// The response to `GET /v1/cluster/invitations`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Invitations {
    /// The invitations, without their secrets.
    pub invitations: Vec<WithRestriction<InvitationInfo>>,
}
