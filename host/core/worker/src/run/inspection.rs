//! Shows a library what the journal has, without counting as a request for any entry.

use std::collections::BTreeMap;

use quorate_types::workflow::EntryKind;

use super::Run;
use crate::context::Cx;
use crate::event::Event;

/// The facts about a run that an adapter for another library may need.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The entries that the handler has created in any attempt, each with its `seq`.
    pub entries: BTreeMap<String, (EntryKind, u64)>,
    /// Whether the task is being cancelled gracefully.
    pub is_cancel_requested: bool,
}

impl Run {
    /// Loads the journal, and with `is_fresh` reads its changes. `Event::Changed` follows.
    pub const fn prepare_inspection(&mut self, is_fresh: bool) {
        self.scheduler.needs_journal = true;
        self.writer.needs_read |= is_fresh;
        self.is_inspected = true;
    }

    /// Returns `None` while the reads of [`Self::prepare_inspection`] are not over.
    pub fn inspect(&self) -> Option<Inspection> {
        if self.is_inspected {
            return None;
        }

        let own = self.scheduler.journal.entries().values().filter(|it| it.is_from_handler());
        Some(Inspection {
            entries: own.map(|entry| (entry.name.clone(), (entry.kind, entry.seq))).collect(),
            is_cancel_requested: self.scheduler.cancellation.is_requested(),
        })
    }

    pub(super) fn poll_inspection(&mut self, cx: &mut Cx<'_>) {
        if self.is_inspected && self.scheduler.journal.is_loaded() && !self.writer.is_reading() {
            self.is_inspected = false;
            cx.emit(Event::Changed(cx.job));
        }
    }
}
