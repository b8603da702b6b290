//! The listing of namespaces. A namespace is not created: it exists while something is in it.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The position and size of one page of namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamespaceQuery {
    /// The namespaces to list, even if nothing is in them. Empty for all that are in use.
    pub only: BTreeSet<String>,
    /// The previous page's cursor.
    pub cursor: Option<String>,
    /// Maximum items to return, 1–1,000.
    pub limit: u32,
}

/// A namespace, and the numbers of the things in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NamespaceView {
    /// The namespace's name.
    pub name: String,
    /// Stored tasks, including finished ones.
    pub tasks: u64,
    /// Keys, including those of sessions, as a cap counts them.
    pub keys: u64,
    /// Registered agents.
    pub agents: u64,
    /// Deployments.
    pub deployments: u64,
    /// Policy slots that are scoped to the namespace.
    pub policies: u64,
    /// Quotas.
    pub quotas: u64,
    /// Schedules.
    pub schedules: u64,
    /// Secrets.
    pub secrets: u64,
}

/// One page of namespaces, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NamespacePage {
    /// The namespaces.
    pub namespaces: Vec<NamespaceView>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}
