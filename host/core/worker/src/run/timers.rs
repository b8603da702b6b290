//! Notices when something outside the journal, such as a native timer, steers a function.
//!
//! A replay cannot repeat that. So the entry that the function then begins gets a mark, and a later
//! attempt begins nothing new until the function has asked for the marked entry again.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::Time;

use super::history::History;
use super::journal::Addition;
use super::operation::OperationId;

/// A timer may have started before the last result arrived, by at most this much.
const EARLIER_MAX: Duration = Duration::from_secs(60);

pub(super) struct NativeEvents {
    started: Time,
    delivered_at: Time,
    /// Whether the function has not been quiet since it started or got a result.
    is_reacting: bool,
    /// Whether an entry of this attempt was new and got a mark.
    pub(super) has_begun_work: bool,
    /// The names that the function has stopped waiting for, without having got a result.
    abandoned: Option<Vec<String>>,
    marked: BTreeMap<OperationId, (Duration, Vec<String>)>,
}

impl NativeEvents {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            started: now,
            delivered_at: now,
            is_reacting: true,
            has_begun_work: false,
            abandoned: None,
            marked: BTreeMap::new(),
        }
    }

    pub(super) fn on_delivered(&mut self, now: Time) {
        self.delivered_at = now;
        self.abandoned = None;
        self.is_reacting = true;
    }

    pub(super) const fn on_quiet(&mut self) {
        self.is_reacting = false;
    }

    pub(super) fn on_abandoned(&mut self, names: impl Iterator<Item = String>) {
        if !self.is_reacting {
            self.abandoned.get_or_insert_default().extend(names);
        }
    }

    /// The function has gone on before the latest result reached it, so that was not the cause.
    pub(super) fn on_overtaken(&mut self, abandoned: impl Iterator<Item = String>) {
        self.abandoned.get_or_insert_default().extend(abandoned);
    }

    pub(super) fn on_asked(&mut self, now: Time, id: OperationId, is_beside_others: bool) {
        if self.abandoned.is_none() && (self.is_reacting || !is_beside_others) {
            return;
        }

        let waited = now.since(self.started).min(now.since(self.delivered_at) + EARLIER_MAX);
        self.marked.insert(id, (waited, self.abandoned.take().unwrap_or_default()));
        // One mark stands for all that the function asks for until it is quiet again.
        self.is_reacting = true;
    }

    /// The mark, if any, of an operation whose entry the journal lacks.
    pub(super) fn mark(
        &mut self,
        id: OperationId,
        name: &str,
        history: &mut History,
    ) -> Option<Addition> {
        let (waited, abandoned) = self.marked.remove(&id)?;
        self.has_begun_work = true;
        history.mark(name, waited, &abandoned)
    }
}
