//! The nodes that may be voters, according to the replicated member list.
//!
//! openraft adopts a voter set as soon as it is appended, so the state machine cannot reject one.
//! Instead, leaders propose only listed members, and replicas reject appends that name a node which
//! was never listed. The list is stored in the system group's ledger and shared with all local
//! groups.
//!
//! The two checks differ for former members: a log may name voters that were removed later, groups
//! advance independently, and a new leader resends old entries. A replica therefore accepts any
//! node that it knows was admitted at some time.

use std::sync::Arc;

use arc_swap::ArcSwap;
use quorate_ledger::MemberList;
use quorate_types::NodeId;

/// The latest member list applied on this node. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct AllowList(Arc<ArcSwap<MemberList>>);

impl AllowList {
    /// Whether `node` may become a voter. Until a list exists every node may: the cluster file
    /// decides then, and a replica that is catching up has not applied the list yet.
    pub fn admits(&self, node: NodeId) -> bool {
        let roster = self.0.load();
        !roster.is_seeded() || roster.role(node).is_some_and(|role| role.is_server())
    }

    /// Whether `node` is or ever was a member, and so may appear as a voter in a log entry.
    pub(crate) fn has_admitted(&self, node: NodeId) -> bool {
        let roster = self.0.load();
        !roster.is_seeded() || node < roster.next_id()
    }

    pub(crate) fn follow(&self, roster: &Arc<MemberList>) {
        if !Arc::ptr_eq(&self.0.load(), roster) {
            self.0.store(Arc::clone(roster));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_ledger::{ClusterMember, Command, Ledger, SystemCommand};
    use quorate_types::{Faults, Index, Time};

    use super::*;

    #[test]
    fn former_member_is_accepted_but_not_proposed() {
        let list = AllowList::default();
        assert!(list.admits(NodeId(9)) && list.has_admitted(NodeId(9)), "there is no list yet");
        let member = |id: u64| ClusterMember {
            id: NodeId(id),
            name: format!("node-{id}"),
            peer: format!("peer-{id}"),
            address: format!("127.0.0.1:{}", 7_000 + id),
        };
        let mut ledger = Ledger::new(&Faults::none());
        let seed = SystemCommand::SeedMembers((1..=3).map(member).collect());
        for (at, command) in (1..).zip([seed, SystemCommand::RemoveMember(NodeId(2))]) {
            let entry = Command::from(command).encode(Time(1));
            ledger.apply(Index(at), &entry).unwrap();
        }
        list.follow(ledger.member_list());
        let seen = [1, 2, 3, 4].map(NodeId).map(|id| (list.admits(id), list.has_admitted(id)));
        assert_eq!(seen, [(true, true), (false, true), (true, true), (false, false)]);
    }
}
