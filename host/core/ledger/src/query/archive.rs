//! The size of the archive, and its packs.

use imbl::ordmap::DiffItem;

use quorate_types::doctor::Evictions;
use quorate_types::recovery::TaskSelector;
use quorate_types::{Digest, RequestError, TaskId};

use crate::command::ShardCommand;
use crate::ledger::Ledger;

impl Ledger {
    /// The number of archived tasks.
    pub const fn archived_tasks(&self) -> u64 {
        self.shard.archive.shares().weight()
    }

    /// The ids of the archived tasks, pack by pack.
    pub fn archived_ids(&self) -> impl Iterator<Item = TaskId> {
        self.shard.archive.packs().values().flat_map(|pack| pack.tasks()).map(|(_queue, id)| id)
    }

    /// The blobs that have archived records.
    pub fn packs(&self) -> impl Iterator<Item = Digest> {
        self.shard.archive.packs().values().map(|pack| pack.digest)
    }

    /// The packs that an earlier state of this group lacks. The cost depends on their number.
    pub fn packs_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Digest> {
        earlier.shard.archive.packs().diff(self.shard.archive.packs()).filter_map(|item| match item
        {
            DiffItem::Add(_number, new) => Some(new.digest),
            DiffItem::Update { old, new } => Some(new.1.digest).filter(|it| *it != old.1.digest),
            DiffItem::Remove(..) => None,
        })
    }

    /// The tasks that limits have removed early, with the civil time of the latest eviction.
    pub fn evictions(&self) -> Option<Evictions> {
        let evictions = self.shard.counters.evictions.clone()?;
        Some(Evictions { last: self.display_time(evictions.last), ..evictions })
    }

    /// Evaluates one page of a removal, and returns the command that removes exactly those tasks.
    ///
    /// # Errors
    /// Those of `RemoveTasks`.
    pub fn listed_removal(&self, selector: &TaskSelector) -> Result<ShardCommand, RequestError> {
        let (tasks, next) = self.shard.select_removed(selector)?;
        let state = if let TaskSelector::Matching { state, .. } = selector { *state } else { None };
        Ok(ShardCommand::RemoveListed { tasks, state, next })
    }
}
