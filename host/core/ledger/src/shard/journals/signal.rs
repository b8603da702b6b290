//! Signals: the values that reach a journal from outside.

use quorate_types::RequestError;
use quorate_types::workflow::{EntryKind, Signal};

use super::records::{Entry, JournalSize, inline_bytes};
use super::table::Journals;
use super::write_checks::{check_entry_name, check_journal_limits, other_kind};
use crate::limits::check_payload;
use crate::outcome::{Outcome, StepResult};
use crate::shard::context::Ctx;

impl Journals {
    pub(in crate::shard) fn signal(&mut self, cx: &mut Ctx<'_>, signal: Signal) -> StepResult {
        let Signal { task: id, name, value } = signal;
        let task = cx.find(id)?;
        check_entry_name(&name)?;
        check_payload("the signal's value", &value)?;

        let conflict = |reason| Err(RequestError::Conflict(reason));
        let stored = self.entry(id, &name);
        match stored {
            Some(entry) if entry.content.kind != EntryKind::Signal => {
                return Err(other_kind(entry, EntryKind::Signal));
            }
            Some(entry)
                if entry.content.value.as_ref().is_some_and(|it| it.digest() == value.digest()) =>
            {
                cx.note_repeated_input(&value);
                return Ok(Outcome::Done);
            }
            Some(entry) if entry.content.value.is_some() => {
                return conflict(format!(
                    "task {id} already has the signal `{name}`, with another value"
                ));
            }
            _ if task.finished().is_some() => {
                return conflict(format!("task {id} has already ended: {}", task.state()));
            }
            Some(entry) if entry.content.timed_out && !cx.faults.injected().timeout_ignored => {
                return conflict(format!(
                    "the wait of task {id} for the signal `{name}` has timed out"
                ));
            }
            Some(_) | None => {}
        }
        cx.check_blob_cap(&task.spec.namespace, [&value], [])?;
        let size = self.size(id);
        let size = JournalSize { entries: size.entries - size.notes, ..size };
        check_journal_limits(id, size, u32::from(stored.is_none()), inline_bytes(&value))?;
        if stored.is_none() {
            cx.tasks().check_workflow_capacity(0, self.open_bytes())?;
        }

        cx.note_input(&value);
        let new = || Entry::new(id, name, EntryKind::Signal, cx.at.now);
        let mut entry = stored.cloned().unwrap_or_else(new);
        entry.content.value = Some(value);
        self.settle(cx, entry);
        Ok(Outcome::Done)
    }
}
