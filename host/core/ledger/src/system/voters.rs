//! The groups whose voters an operator has chosen. Only members that join later become voters of
//! such a group by themselves.

use quorate_types::{GroupId, NodeId};

use super::table::{Item, Stored, Table};

#[derive(Clone, Debug)]
pub(crate) struct ChosenVoters {
    /// The lowest node id that was unused when an operator last chose a group's voters.
    chosen: Table<GroupId, NodeId>,
}

impl ChosenVoters {
    pub(super) fn new() -> Self {
        Self { chosen: Table::new(Item::Chosen) }
    }

    pub(super) fn table(&self) -> &dyn Stored {
        &self.chosen
    }

    /// Whether a member may become a voter by itself: no operator has passed it over.
    pub(crate) fn may_promote(&self, group: GroupId, node: NodeId) -> bool {
        self.chosen.get(&group).is_none_or(|next| node >= *next)
    }

    /// Records that an operator has passed over the members below `next` that do not vote.
    pub(super) fn choose(&mut self, group: GroupId, next: NodeId) {
        self.chosen.insert(group, next);
    }

    pub(super) fn clear(&mut self) {
        self.chosen.clear();
    }
}
