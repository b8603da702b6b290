//! Reads the persisted member list before the network exists.

use quorate_storage::load_members;
use quorate_types::{Disk, NodeId, cbor};

use super::PeerList;

/// The address under which the cluster last listed a node, if the list on `disk` is readable.
pub(crate) async fn saved_address(disk: &impl Disk, node: NodeId) -> Option<String> {
    let saved = load_members(disk).await.ok()??;
    let list: PeerList = cbor::decode(&saved, saved.len()).ok()?;
    list.members.into_iter().find(|member| member.id == node).map(|member| member.address)
}
