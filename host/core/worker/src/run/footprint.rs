//! Estimates the memory that a handler has made its run hold.

use quorate_types::Payload;
use quorate_types::workflow::JournalEntry;

use super::Run;
use super::journal::Content;
use super::turn_state::{Change, Changes};

/// An operation, a wait, an entry or a change apart from its name and its data.
pub(super) const ITEM_BYTES: usize = 512;

impl Run {
    /// This visits every operation and entry.
    pub(crate) fn held_bytes(&self) -> usize {
        let state = self.turn.as_ref().map_or(0, |turn| turn.held_bytes());
        self.scheduler.held_bytes() + self.code.held_bytes() + state
    }
}

pub(super) fn of_content(content: &Content) -> usize {
    match content {
        Content::Step { data, types, .. } => data.len() + types.as_ref().map_or(0, String::len),
        Content::Failure { error, cause, .. } => {
            error.len() + cause.as_ref().map_or(0, |cause| cause.len())
        }
        Content::Child { task, .. } | Content::Send(task) => {
            task.options.len() + of_payload(&task.input)
        }
        Content::Save(changes) => of_changes(changes),
        Content::Signal { .. } | Content::Sleep(_) | Content::Handled => 0,
    }
}

pub(super) fn of_entry(entry: &JournalEntry) -> usize {
    ITEM_BYTES + entry.name.len() + entry.value.as_ref().map_or(0, of_payload)
}

pub(super) fn of_changes(changes: &Changes) -> usize {
    let data = |change: &Change| match change {
        Change::Delete => 0,
        Change::Set(data) | Change::Append(data) => data.len(),
    };
    changes.iter().map(|(key, change)| ITEM_BYTES + key.len() + data(change)).sum()
}

pub(super) fn of_payload(payload: &Payload) -> usize {
    match payload {
        Payload::Inline(data) => data.len(),
        Payload::Blob { .. } => 0,
    }
}
