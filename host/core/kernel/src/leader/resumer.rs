//! Decides when a shard's paused runs are tried at another version.

use std::time::Duration;

use quorate_ledger::{Agent, ShardCommand};
use quorate_types::{GroupId, Time};

use crate::context::Ctx;

/// The interval between searches while a run is paused. A search visits the workers of each kind
/// of paused run, so it does not follow every change.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The runs that one entry resumes.
const BATCH: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Resumer {
    /// Absent while no run is paused.
    search_at: Option<Time>,
    is_proposing: bool,
}

impl Resumer {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        if self.is_proposing { None } else { self.search_at }
    }

    pub(super) fn poll(
        &mut self,
        cx: &Ctx<'_>,
        group: GroupId,
        takes_work: &dyn Fn(&Agent) -> bool,
    ) -> Option<ShardCommand> {
        let now = cx.now.mono;
        let Some(shard) = cx.view.group(group).filter(|shard| shard.has_paused_runs()) else {
            self.search_at = None;
            return None;
        };
        if self.is_proposing || self.search_at.is_some_and(|at| now < at) {
            return None;
        }

        let runs = shard.resumptions(cx.view.system(), takes_work, BATCH);
        self.search_at = Some(if runs.len() == BATCH { now } else { now + SEARCH_INTERVAL });
        self.is_proposing = !runs.is_empty();
        self.is_proposing.then_some(ShardCommand::Resume(runs))
    }

    pub(super) const fn on_result(&mut self) {
        self.is_proposing = false;
    }
}
