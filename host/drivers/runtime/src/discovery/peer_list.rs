//! The member list as discovery sends and persists it.

use std::collections::BTreeSet;

use quorate_ledger::{ClusterMember, MemberList};
use quorate_types::restriction::Restrictions;
use quorate_types::{Generation, Index, NodeId};
use serde::{Deserialize, Serialize};

/// A member list with the generation and log index that it reflects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct PeerList {
    #[serde(rename = "era")]
    pub(super) generation: Option<Generation>,
    pub(super) at: Index,
    pub(super) members: Vec<ClusterMember>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) workers: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "Restrictions::is_empty")]
    pub(super) restrictions: Restrictions,
}

impl PeerList {
    pub(super) fn of(generation: Option<Generation>, at: Index, list: &MemberList) -> Self {
        Self {
            generation,
            at,
            members: list.members().cloned().collect(),
            workers: list.workers().clone(),
            restrictions: list.restrictions().clone(),
        }
    }
}
