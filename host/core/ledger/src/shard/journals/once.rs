//! Steps that may run only once.
//!
//! A worker writes the note `$once/STEP` before it calls the step's function, and no worker calls it
//! while another attempt's note is there. Only a retry that names the step removes the note, and only
//! while the step has no result.
//!
//! The note comes with `$tried/STEP`, and the step is *in doubt* while it has both and no outcome. A
//! retry from an earlier step forgets the outcome and the try, but not the start. The run may then
//! never reach the step again, so the doubt returns only if it does.

use bytes::Bytes;
use quorate_types::run::{doubt_advice, retry_from_command};
use quorate_types::workflow::{EntryContent, EntryKind, NewEntry, note};
use quorate_types::{Payload, RequestError, TaskId};

use super::records::{Entry, JournalSize};
use super::table::Journals;
use super::write_checks::{check_journal_limits, other_kind};
use crate::limits::{check_payload, clip};
use crate::shard::context::Ctx;
use crate::shard::task::Task;

impl Journals {
    /// The steps that have started and have no outcome. Those of a leased task may still be running.
    pub(crate) fn steps_in_doubt(&self, id: TaskId) -> impl Iterator<Item = &str> {
        let notes = self.with_prefix(id, note::ONCE);
        let steps = notes.filter_map(|it| it.content.name.strip_prefix(note::ONCE));
        steps.filter(move |step| self.lacks_outcome(id, step))
    }

    fn lacks_outcome(&self, id: TaskId, step: &str) -> bool {
        let has_outcome = self.entry(id, step).is_some_and(|it| it.content.is_from_handler());
        !has_outcome && self.entry(id, &format!("{}{step}", note::TRIED)).is_some()
    }

    /// A worker has written the note of a step's start.
    pub(super) fn on_once_started(&mut self, cx: &mut Ctx<'_>, task: &mut Task, step: &str) {
        self.note_tried(cx, task, step);
        if task.run().has_once {
            return;
        }

        task.update_run(|run| run.has_once = true);
        let mut below = task.id;
        while let Some(parent) = self.parent(below) {
            below = parent.task;
            cx.amend(parent.task, |parent| parent.update_run(|run| run.has_once_below = true));
        }
    }

    /// Leaves a step that has got its outcome with one note, because a journal's notes are limited.
    pub(super) fn on_once_ended(&mut self, cx: &mut Ctx<'_>, task: &Task, step: &str) {
        if task.run().has_once && self.entry(task.id, &format!("{}{step}", note::ONCE)).is_some() {
            let tried = format!("{}{step}", note::TRIED);
            self.drop_entry(task.id, &tried, &mut cx.store.journal_blobs());
        }
    }

    /// Like [`Self::rewind`], and lets the named step start again unless it has a result. The command
    /// may be the late answer to a doubt that someone else has ended.
    pub(in crate::shard) fn rewind_and_restart(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &Task,
        step: &str,
    ) -> Result<(), RequestError> {
        let outcome = self.entry(task.id, step).filter(|it| it.content.is_from_handler());
        let has_result = outcome.is_some_and(|it| it.content.error.is_none());

        self.rewind(cx, task, step)?;
        if !has_result {
            self.forget_start(cx, task.id, step);
        }
        Ok(())
    }

    /// Refuses to forget a child whose replacement could repeat a step, unless the retry names it.
    pub(super) fn check_forgotten_child(
        cx: &Ctx<'_>,
        parent: &Task,
        name: &str,
        child: TaskId,
    ) -> Result<(), RequestError> {
        let has_once = |child: &Task| child.run().has_once || child.run().has_once_below;
        // The record of a finished child may be on disk, or gone.
        if !parent.run().has_once_below || cx.task(child).is_some_and(|child| !has_once(child)) {
            return Ok(());
        }

        let command = retry_from_command(parent.id, name);
        Err(RequestError::Conflict(clip(format!(
            "this retry would spawn the child `{name}` again, which could repeat a step that may run \
             only once; to allow that, first use `{command}`"
        ))))
    }

    pub(super) fn forget_start(&mut self, cx: &mut Ctx<'_>, id: TaskId, step: &str) {
        self.drop_entry(id, &format!("{}{step}", note::ONCE), &mut cx.store.journal_blobs());
    }

    /// Refuses a retry that names no step, if the next attempt could only pause again.
    pub(in crate::shard) fn check_no_doubt(&self, task: &Task) -> Result<(), RequestError> {
        let id = task.id;
        // A compensation is told of the doubt, and decides for itself.
        let is_held = task.is_paused() && !self.is_cancelling(id);
        let Some(step) = self.steps_in_doubt(id).next().filter(|_step| is_held) else {
            return Ok(());
        };

        let advice = doubt_advice(id, step);
        Err(RequestError::Conflict(clip(format!(
            "the step `{step}` of task {id} may run only once, and is in doubt; {advice}"
        ))))
    }

    /// Forgets a step and whatever began after it, and records this result for the step.
    pub(in crate::shard) fn supply_result(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &Task,
        step: &str,
        result: Bytes,
    ) -> Result<(), RequestError> {
        let id = task.id;
        let bytes = result.len();
        let result = Payload::Inline(result);
        check_payload("the step's result", &result)?;

        match self.entry(id, step).filter(|entry| !entry.content.is_early_signal()) {
            Some(entry) if entry.content.kind != EntryKind::Step => {
                return Err(other_kind(entry, EntryKind::Step));
            }
            Some(entry) if entry.content.is_from_handler() => {}
            // A result for a step that the run has not reached would make its replay diverge.
            None if self.lacks_outcome(id, step) => {}
            Some(_) | None => {
                return Err(RequestError::Invalid(clip(format!(
                    "task {id} has not tried a step `{step}`; `quorate task why {id}` names the \
                     steps that lack a result"
                ))));
            }
        }
        let size = self.size(id);
        check_journal_limits(
            id,
            JournalSize { entries: size.entries - size.notes, ..size },
            1,
            bytes,
        )?;

        self.rewind(cx, task, step)?;

        cx.note_input(&result);
        let content = EntryContent::Step { result: Ok(result.clone()), took_ms: 0 };
        let new = NewEntry::new(step.to_owned(), content);
        let is_new = self.make_way(id, &new, &mut cx.store.journal_blobs());
        assert!(is_new, "the rewind has left the entry `{step}` of task {id}");

        let mut entry = Entry::new(id, step.to_owned(), EntryKind::Step, cx.at.now);
        entry.began_after = Some(self.seq(id));
        entry.content.settled = Some(cx.at.now);
        entry.content.value = Some(result);
        self.append_entry(entry, &mut cx.store.journal_blobs());
        Ok(())
    }
}
