//! Moves a shard's finished tasks and idle sessions to disk: has packs of them stored, and then
//! proposes each pack. Packs of sessions that are mostly unused are replaced in the same way.
//!
//! A leader that steps down in between leaves unreferenced blobs, which are collected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{Ledger, ShardCommand};
use quorate_types::{GroupId, RequestError, Time};

use super::Leader;
use crate::context::Ctx;
use crate::io::{ArchiveLimits, Effect, PackSource, StoredPacks, Ticket};

/// Commands in the log at once. Replicas may apply them together, at some milliseconds each.
const PROPOSED_MAX: usize = 4;
/// The pause after packs could not be stored, such as on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The time after which the sessions that had to stay are scanned again. Their turns may have ended.
const RESCAN_DELAY: Duration = Duration::from_secs(10);

/// Writes the packs of one source. A source that is stuck delays no other.
#[derive(Debug)]
pub(super) struct Archiver {
    source: PackSource,
    storing: Option<Ticket>,
    stored: VecDeque<ShardCommand>,
    proposed: usize,
    /// The bytes that the last scan had to leave. The next one waits until there are clearly more.
    remainder: u64,
    rescan_at: Time,
    retry_at: Time,
}

#[derive(Debug)]
pub(super) struct Archivers([Archiver; 3]);

impl Default for Archivers {
    fn default() -> Self {
        let sources = [PackSource::Tasks, PackSource::Sessions, PackSource::SparsePacks];
        Self(sources.map(|source| Archiver {
            source,
            storing: None,
            stored: VecDeque::new(),
            proposed: 0,
            remainder: 0,
            rescan_at: Time::ZERO,
            retry_at: Time::ZERO,
        }))
    }
}

impl Archivers {
    /// Returns the next command to propose, whose result must reach [`Self::on_result`].
    pub(super) fn poll(
        &mut self,
        cx: &mut Ctx<'_>,
        group: GroupId,
    ) -> Option<(PackSource, ShardCommand)> {
        self.0.iter_mut().find_map(|archiver| Some((archiver.source, archiver.poll(cx, group)?)))
    }

    /// The data of a command that has failed is packed again.
    pub(super) fn on_result(&mut self, source: PackSource) {
        for archiver in self.0.iter_mut().filter(|archiver| archiver.source == source) {
            archiver.proposed -= 1;
        }
    }
}

impl Archiver {
    fn poll(&mut self, cx: &mut Ctx<'_>, group: GroupId) -> Option<ShardCommand> {
        let ledger = cx.view.group(group)?;
        let ArchiveLimits { memory_bytes, session_bytes, .. } = cx.config.archive;
        let (bytes, bytes_max) = match self.source {
            PackSource::Tasks => (ledger.completed_memory(), memory_bytes),
            PackSource::Sessions => (ledger.session_memory(), session_bytes),
            PackSource::SparsePacks => (ledger.sparse_waste(), session_bytes),
        };

        let command = match self.proposed {
            0 if let Some(command) = self.upkeep(cx, ledger) => Some(command),
            0..PROPOSED_MAX => self.stored.pop_front(),
            _ => None,
        };
        self.proposed += usize::from(command.is_some());

        let is_outdated = self.source != PackSource::Tasks && self.rescan_at <= cx.now.mono;
        self.remainder = if is_outdated { 0 } else { self.remainder.min(bytes) };
        let is_idle = self.proposed == 0 && self.storing.is_none() && self.retry_at <= cx.now.mono;
        if is_idle && bytes > bytes_max.max(self.remainder.saturating_add(bytes_max / 4)) {
            let source = self.source;
            let store = |ticket| Effect::StorePacks(ticket, Arc::clone(ledger), source, bytes_max);
            self.storing = Some(cx.emit_ticketed(store));
        }
        command
    }

    /// The command that must precede further packs.
    fn upkeep(&self, cx: &Ctx<'_>, ledger: &Ledger) -> Option<ShardCommand> {
        let ArchiveLimits { tasks_max, session_bytes, .. } = cx.config.archive;
        match self.source {
            PackSource::Tasks if ledger.archived_tasks() > tasks_max => {
                Some(ShardCommand::TrimArchive(tasks_max))
            }
            // This does not wait for a pack, so that a full disk does not cost any events.
            PackSource::Sessions if ledger.should_use_disk(session_bytes) => {
                Some(ShardCommand::UseDisk)
            }
            PackSource::Tasks | PackSource::Sessions | PackSource::SparsePacks => None,
        }
    }
}

impl Leader {
    pub(crate) fn on_packs_stored(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: Result<StoredPacks, RequestError>,
    ) {
        let mut archivers = self.groups.values_mut().flat_map(|led| &mut led.archivers.0);
        let Some(archiver) = archivers.find(|it| it.storing == Some(ticket)) else { return };
        archiver.storing = None;
        match result {
            Ok(StoredPacks { commands, remainder }) => {
                (archiver.stored, archiver.remainder) = (commands.into(), remainder);
                archiver.rescan_at = now + RESCAN_DELAY;
            }
            Err(error) => {
                match archiver.source {
                    PackSource::Tasks => {
                        tracing::warn!(%error, "cannot archive finished tasks; they stay in memory");
                    }
                    PackSource::Sessions => {
                        tracing::warn!(%error, "cannot move sessions to disk; they stay in memory");
                    }
                    PackSource::SparsePacks => tracing::warn!(%error, "cannot rewrite a pack"),
                }
                archiver.retry_at = now + RETRY_DELAY;
            }
        }
    }
}
