//! Moves a shard's completed tasks to disk: has packs of them stored, and then proposes each pack.
//!
//! A leader that steps down in between leaves unreferenced blobs, which are collected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{FEATURE_LEVEL_ARCHIVE, FEATURE_LEVEL_PACK_FILTERS, ShardCommand};
use quorate_types::{GroupId, RequestError, Time};

use super::Leader;
use crate::context::Ctx;
use crate::io::{ArchiveLimits, Effect, StoredPacks, Ticket};

/// Commands in the log at once. Replicas may apply them together, at some milliseconds each.
const PROPOSED_MAX: usize = 4;
/// The pause after packs could not be stored, such as on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Archiver {
    storing: Option<Ticket>,
    stored: VecDeque<ShardCommand>,
    proposed: usize,
    /// The memory that the last scan had to leave. The next one waits until there is clearly more.
    remainder: u64,
    retry_at: Time,
}

impl Archiver {
    /// Returns the next command to propose, whose result must reach [`Self::on_result`].
    pub(super) fn poll(&mut self, cx: &mut Ctx<'_>, group: GroupId) -> Option<ShardCommand> {
        let ledger = cx.view.group(group).filter(|_| cx.supports(FEATURE_LEVEL_ARCHIVE))?;
        let ArchiveLimits { memory_bytes, tasks_max } = cx.config.archive;
        let command = match self.proposed {
            0 if ledger.archived_tasks() > tasks_max => Some(ShardCommand::TrimArchive(tasks_max)),
            0..PROPOSED_MAX => self.stored.pop_front().map(|command| supported(cx, command)),
            _ => None,
        };
        self.proposed += usize::from(command.is_some());
        let memory = ledger.completed_memory();
        self.remainder = self.remainder.min(memory);
        let is_idle = self.proposed == 0 && self.storing.is_none() && self.retry_at <= cx.now.mono;
        if is_idle && memory > memory_bytes.max(self.remainder.saturating_add(memory_bytes / 4)) {
            let store = |ticket| Effect::StorePacks(ticket, Arc::clone(ledger), memory_bytes);
            self.storing = Some(cx.emit_ticketed(store));
        }
        command
    }

    /// The tasks of a command that has failed are packed again.
    pub(super) const fn on_result(&mut self) {
        self.proposed -= 1;
    }
}

/// Drops a pack's filter while some member could not decode it.
fn supported(cx: &Ctx<'_>, command: ShardCommand) -> ShardCommand {
    if !cx.supports(FEATURE_LEVEL_PACK_FILTERS)
        && let ShardCommand::ArchiveWithFilter(pack, tasks, _filter) = command
    {
        return ShardCommand::Archive(pack, tasks);
    }
    command
}

impl Leader {
    pub(crate) fn on_packs_stored(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: Result<StoredPacks, RequestError>,
    ) {
        let mut archivers = self.groups.values_mut().map(|led| &mut led.archiver);
        let Some(archiver) = archivers.find(|it| it.storing == Some(ticket)) else { return };
        archiver.storing = None;
        match result {
            Ok(StoredPacks { commands, remainder }) => {
                (archiver.stored, archiver.remainder) = (commands.into(), remainder);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot archive completed tasks; they stay in memory");
                archiver.retry_at = now + RETRY_DELAY;
            }
        }
    }
}
