//! Access to a cluster: API tokens for clients, and invitations for new nodes. The log stores only
//! the hashes of their secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{Digest, Index, NodeId};
use crate::member::NodeRole;
use crate::plugin::AuditEntry;
use crate::restriction::Restriction;
use crate::time::Time;

/// The name under which the audit log lists the token in a node's config. No other token has it.
pub const ADMIN_ACTOR: &str = "admin";

/// Hashes the secret of a token or an invitation. Secrets are long and random, so one round of
/// SHA-256 is enough.
pub fn hash_secret(secret: &[u8]) -> Digest {
    Digest::of(&[b"quorate secret\0", secret].concat())
}

/// Hashes the secret of a token that may only take backups. No secret has this [`hash_secret`], so
/// code that does not know of such tokens rejects them, and cannot grant them their stored role.
pub fn hash_backup_secret(secret: &[u8]) -> Digest {
    Digest::of(&[b"quorate backup secret\0", secret].concat())
}

/// Like [`hash_backup_secret`], for a token that may only call some capabilities.
pub fn hash_call_secret(secret: &[u8]) -> Digest {
    Digest::of(&[b"quorate call secret\0", secret].concat())
}

/// Like [`hash_backup_secret`], for a token that may only read metrics.
pub fn hash_metrics_secret(secret: &[u8]) -> Digest {
    Digest::of(&[b"quorate metrics secret\0", secret].concat())
}

/// The log stores a token for metrics as one that only calls this, under its
/// [`hash_metrics_secret`]. The hash decides the token's rights, and this name only labels it.
pub const METRICS_CALL: &str = "GET /metrics";

/// The set of operations that a token permits.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Reads.
    Viewer,
    /// Also takes and submits work.
    Worker,
    /// Also operates tasks, agents and policies.
    Operator,
    /// Everything, including members and tokens.
    Admin,
}

impl Role {
    /// Every role, from the least to the most privileged.
    pub const ALL: [Self; 4] = [Self::Viewer, Self::Worker, Self::Operator, Self::Admin];
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Worker => "worker",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}

impl FromStr for Role {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|role| text.eq_ignore_ascii_case(&role.to_string()));
        found.ok_or_else(|| {
            format!("unknown role `{text}`; choose viewer, worker, operator or admin")
        })
    }
}

/// An API token to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The name, by which the token is revoked and appears in the audit log.
    pub name: String,
    /// The token's role.
    pub role: Role,
    /// The namespaces that the token is limited to. Empty for all.
    pub namespaces: BTreeSet<String>,
    /// The token's lifetime in milliseconds, if it expires.
    pub ttl_ms: Option<u64>,
    /// The [`hash_secret`] of the bearer text.
    pub hash: Digest,
}

/// An API token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// The token's name.
    pub name: String,
    /// The token's role.
    pub role: Role,
    /// The namespaces that the token is limited to. Empty for all.
    #[serde(default)]
    pub namespaces: BTreeSet<String>,
    /// Ledger time of creation.
    pub created: Time,
    /// The end of the token's lifetime, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Time>,
}

impl TokenInfo {
    /// Whether the token's lifetime has ended.
    pub fn is_expired(&self, now: Time) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// Whether the token may be used in this namespace.
    pub fn allows(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.contains(namespace)
    }
}

/// An API token with its restriction to backups, calls or metrics, if it has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TokenInfo")]
#[non_exhaustive]
pub struct TokenDetail {
    /// The token.
    #[serde(flatten)]
    pub info: TokenInfo,
    /// Whether the token may take backups and nothing else. Its role then has no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backup_only: bool,
    /// If not empty, the token may call these capabilities and do nothing else. Its role then has
    /// no effect.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub call_only: BTreeSet<String>,
    /// Whether the token may read metrics and nothing else. Its role then has no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metrics_only: bool,
}

impl TokenDetail {
    /// Adds the restriction to a token's record.
    pub const fn new(info: TokenInfo, backup_only: bool) -> Self {
        Self { info, backup_only, call_only: BTreeSet::new(), metrics_only: false }
    }
}

/// An invitation to create.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewInvitation {
    /// The [`hash_secret`] of the join token's secret.
    pub hash: Digest,
    /// The number of nodes that may join: 1–64 servers, or 1–256 workers.
    pub uses: u32,
    /// The invitation's lifetime in milliseconds, at most 30 days.
    pub ttl_ms: u64,
}

/// An invitation, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InvitationInfo {
    /// The id by which the invitation is revoked.
    pub id: String,
    /// The number of nodes that may join.
    pub uses: u32,
    /// The nodes that have joined.
    pub joined: Vec<NodeId>,
    /// Ledger time of creation.
    pub created: Time,
    /// The end of the invitation's lifetime.
    pub expires: Time,
    /// Whether the invitation was revoked.
    pub revoked: bool,
    /// The role of the nodes that join.
    #[serde(default, skip_serializing_if = "NodeRole::is_server")]
    pub role: NodeRole,
}

/// A change to the tokens or invitations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Creates a token.
    CreateToken(NewToken),
    /// Deletes the token with this name.
    RevokeToken(String),
    /// Creates an invitation for servers.
    Invite(NewInvitation),
    /// Ends the invitation with this id.
    RevokeInvitation(String),
    /// Creates an invitation for workers.
    InviteWorkers(NewInvitation),
    /// Creates an invitation for restricted workers.
    InviteRestricted(NewInvitation, Restriction),
    /// Creates a token for backups only, under its [`hash_backup_secret`].
    CreateBackupToken(NewToken),
    /// Creates a token that may only call these capabilities, under its [`hash_call_secret`].
    CreateCallToken(NewToken, BTreeSet<String>),
}

/// All tokens by name, and all invitations by age.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessList {
    /// The tokens, including expired ones.
    pub tokens: Vec<TokenInfo>,
    /// The invitations, including those that have ended.
    pub invitations: Vec<InvitationInfo>,
    /// The restrictions of invitations, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restrictions: BTreeMap<String, Restriction>,
    /// The names of the tokens that may only take backups.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub backup_tokens: BTreeSet<String>,
    /// The capabilities of the tokens that may only call, by the token's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub call_tokens: BTreeMap<String, BTreeSet<String>>,
}

/// A node that asks to become a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Joiner {
    /// The node's display name.
    pub name: String,
    /// The node's peer id.
    pub peer: String,
    /// The host and port at which peers reach the node.
    pub address: String,
}

/// An audit entry with the token that caused it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRecord {
    /// The entry.
    #[serde(flatten)]
    pub entry: AuditEntry,
    /// The token's name. Absent for the cluster's own operations, and in the oldest entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
}

/// An audit record with the node through which its change came.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AuditDetail {
    /// The entry and its actor.
    #[serde(flatten)]
    pub record: AuditRecord,
    /// The node that received the request and named the actor. Absent for the cluster's own
    /// operations, and in the oldest entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

impl AuditDetail {
    /// Adds a node to a record.
    pub const fn new(record: AuditRecord, node: Option<NodeId>) -> Self {
        Self { record, node }
    }
}

/// The tokens that were valid after a revocation. Nodes whose own state is older reject all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValidTokens {
    /// The log index of the revocation.
    pub revoked_at: Index,
    /// The [`hash_secret`] of each token.
    pub hashes: BTreeSet<Digest>,
}

impl ValidTokens {
    /// Whether a token that a node has at the log index `applied` has been revoked since.
    pub fn revokes(&self, hash: &Digest, applied: Index) -> bool {
        applied < self.revoked_at && !self.hashes.contains(hash)
    }
}
