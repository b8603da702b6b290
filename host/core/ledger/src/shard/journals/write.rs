//! A lease holder's writes to its journal.

use std::time::Duration;

use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_INTERRUPTED, EntryContent, JournalPage, JournalWrite, JournalWritten,
    NewEntry, note,
};
use quorate_types::{Payload, Submission, TaskId, Time};

use super::compensation::pause_overdue;
use super::notes::is_writable_note;
use super::records::{Entry, Parent};
use super::saves::Save;
use super::send::send;
use super::space::payload_of;
use super::table::Journals;
use crate::command::WriteRules;
use crate::limits::clip;
use crate::outcome::{Outcome, StepResult};
use crate::shard::context::Ctx;
use crate::shard::task::{Phase, SUSPENDED, Task, TaskLease};

/// The inline value of a note.
fn text_of(new: &NewEntry) -> String {
    let Some(Payload::Inline(bytes)) = payload_of(new) else { return String::new() };
    clip(String::from_utf8_lossy(bytes).into_owned())
}

impl Journals {
    pub(in crate::shard) fn write(
        &mut self,
        cx: &mut Ctx<'_>,
        write: JournalWrite,
        rules: WriteRules,
    ) -> StepResult {
        let JournalWrite { task: id, after, .. } = write;
        let task = cx.find(id)?;
        let is_stored = |new: &NewEntry| {
            is_writable_note(new, rules.notes) || self.entry(id, &new.name).is_some()
        };
        let is_repeat = write.suspend.is_some()
            && task.was_suspended(write.token)
            && write.entries.iter().all(is_stored);

        let suspended = if is_repeat {
            true
        } else {
            let unfenced = task.lease().filter(|_lease| cx.faults.injected().journal_unfenced);
            let lease = unfenced.map_or_else(|| cx.check_token(&task, write.token), Ok)?;
            self.check_write(cx, &task, &write, rules)?;

            let first_new = cx.tasks().next_id();
            let suspends = self.apply_write(cx, &task, lease, write, rules);
            if rules.records_ancestors {
                self.record_ancestors(id, first_new);
            }
            suspends
        };

        let JournalPage { entries, more } = self.page(id, after, cx.clock);
        Ok(Outcome::JournalWritten(JournalWritten { suspended, entries, more }))
    }

    /// Records the writer's ancestors in its children from `first_new` on.
    fn record_ancestors(&mut self, writer: TaskId, first_new: TaskId) {
        let Some(above) = self.parent(writer) else { return };

        let ancestors = [&[above.task], above.ancestors.as_slice()].concat();
        let children: Vec<TaskId> = self.children_from(writer, first_new).collect();
        for child in children {
            self.update(child, |workflow| {
                if let Some(parent) = &mut workflow.parent {
                    parent.ancestors.clone_from(&ancestors);
                }
            });
        }
    }

    pub(super) fn depth(&self, id: TaskId) -> u32 {
        self.parent(id).map_or(0, |parent| parent.depth)
    }

    /// Applies a checked write, and returns whether the task is suspended.
    fn apply_write(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &Task,
        lease: &TaskLease,
        write: JournalWrite,
        rules: WriteRules,
    ) -> bool {
        let JournalWrite { task: id, token: _, after, entries, handled, suspend, events } = write;
        cx.store_events(task, &events, self.seq(id));

        let cancel = self.entry(id, ENTRY_CANCEL);
        let is_informed = cancel.is_none_or(|cancel| cancel.content.seq <= after);

        let is_work = |new: &NewEntry| !note::is_note(&new.name);
        let goes_on = self.ignores_overdue(task, after) && entries.iter().any(is_work);

        let mut updated = task.clone();
        if entries.iter().any(|new| is_work(new) || note::shows_step(&new.name)) {
            self.on_begun(cx, &mut updated);
        }

        let mut has_progressed = false;
        for mut new in entries {
            if let Some(save) = Save::of(&new) {
                self.save(cx, task, &save);
                continue;
            }
            if let Some((tries, step)) = note::failed_step(&new.name) {
                // The note may have been overtaken by the step's result.
                if self.entry(id, step).is_none() {
                    updated.note_failing(step, tries, text_of(&new));
                    self.note_tried(cx, task, step);
                }
                let running = format!("{}{step}", note::RUNNING);
                self.drop_entry(id, &running, &mut cx.store.journal_blobs());
                continue;
            }

            let is_repeated = match new.content {
                EntryContent::Step { .. } => cx.faults.injected().step_overwritten,
                EntryContent::Child { .. } => cx.faults.injected().child_doubled,
                EntryContent::Signal { .. }
                | EntryContent::Sleep { .. }
                | EntryContent::Send(_)
                | EntryContent::Save(..) => false,
            };
            let is_new = if rules.makes_way {
                self.make_way(id, &new, &mut cx.store.journal_blobs())
            } else {
                self.entry(id, &new.name).is_none()
            };
            if !(is_new || is_repeated) {
                continue;
            }

            let is_note = is_writable_note(&new, rules.notes);
            let is_step = matches!(new.content, EntryContent::Step { .. });
            has_progressed |=
                !is_note && matches!(new.content, EntryContent::Step { result: Ok(_), .. });
            if rules.records_order && (is_note || !is_step) {
                new.began_after = Some(self.seq(id));
            }

            if !is_note {
                self.note_extension(cx.at.now, &mut updated, &new.name);
                self.on_once_ended(cx, &updated, &new.name);
            } else if let Some(step) = new.name.strip_prefix(note::ONCE) {
                self.on_once_started(cx, &mut updated, step);
            }

            let is_attached = matches!(new.content, EntryContent::Child { detached: false, .. });
            let child = self.add_entry(cx, task, new);
            // The writer did not know of the cancel, so this child is no part of a compensation.
            if let Some(child) =
                child.filter(|_| rules.cancels_late_children && is_attached && !is_informed)
            {
                self.cancel_by(cx, child, cx.at.now, "its parent was cancelled");
            }
        }

        for name in handled {
            let entry = self.entry(id, &name);
            if let Some(entry) = entry.filter(|it| it.content.error.is_some() && !it.handled) {
                let entry = Entry { handled: true, ..entry.clone() };
                self.store_entry(entry.into(), &mut cx.store.journal_blobs());
            }
        }

        if goes_on {
            pause_overdue(cx, updated, lease);
            return true;
        }
        self.track_overdue(cx, &mut updated);

        // The writer must learn of a graceful cancel, which has already woken the task once.
        let suspend = suspend.filter(|_wait| is_informed);
        let mut awaited = suspend.iter().flat_map(|wait| &wait.on);
        let is_backoff = awaited.any(|name| name.starts_with(note::RETRY));
        let since = rules.records_wait_start.then_some(cx.at.now);
        let suspends = suspend.is_some_and(|wait| self.suspend(id, wait, since));
        if suspends {
            self.drop_notes(id, note::RUNNING, &mut cx.store.journal_blobs());
        }
        if suspends && is_backoff {
            self.reset_overdue(cx, &mut updated);
        }

        // A step that keeps failing must use up the task's attempts in the end.
        let had_failures = (has_progressed || suspends && !is_backoff) && updated.reset_failures();
        if suspends {
            updated.attempt_ended(lease.token, SUSPENDED.to_owned());
            cx.release(updated, lease, Phase::Suspended, SUSPENDED.to_owned());
        } else if had_failures || updated.run() != task.run() {
            cx.store.replace(updated);
        }
        suspends
    }

    /// Treats a task as a workflow, because its handler has begun a step, a child or a wait.
    fn on_begun(&mut self, cx: &Ctx<'_>, task: &mut Task) {
        if task.run().pauses_once_begun && !task.run().pauses {
            task.update_run(|run| run.pauses = true);
        }
        if !cx.faults.injected().compensation_skipped {
            self.confirm_cancel(task);
        }
    }

    /// Updates a run whose handler adds the entry `name` to its journal.
    fn note_extension(&mut self, now: Time, task: &mut Task, name: &str) {
        // The grace period of a stop counts from the end of the steps that were running.
        if task.run().cancel.is_some_and(|cancel| cancel.is_stop && !cancel.has_interrupted) {
            self.restart_grace(now, task.id);
        }

        task.update_run(|run| {
            run.tie.clone_from(&run.version);
            run.failing.take_if(|failing| failing.step == name || name == ENTRY_INTERRUPTED);
            if let Some(cancel) = &mut run.cancel {
                cancel.has_interrupted |= name == ENTRY_INTERRUPTED;
            }
        });
    }

    /// Returns the child, if the entry has one.
    fn add_entry(&mut self, cx: &mut Ctx<'_>, task: &Task, new: NewEntry) -> Option<TaskId> {
        if let Some(value) = payload_of(&new) {
            cx.note_output(value);
        }

        let now = cx.at.now;
        let later = |ms| now + Duration::from_millis(ms);
        let mut entry = Entry::new(task.id, new.name, new.content.kind(), now);
        entry.began_after = new.began_after;
        let stored = &mut entry.content;

        match new.content {
            EntryContent::Step { result, took_ms } => {
                let started = Time(now.0.saturating_sub(took_ms.saturating_mul(1000)));
                stored.created = started.max(task.created);
                stored.settled = Some(now);
                match result {
                    Ok(value) => {
                        stored.value = Some(value);
                        stored.types = new.types.filter(|_types| !note::is_note(&stored.name));
                    }
                    Err(error) => {
                        stored.error = Some(clip(error));
                        stored.value = new.cause.map(|cause| Payload::Inline(cause.into()));
                    }
                }
            }
            EntryContent::Child { submission, detached } => {
                let depth = self.depth(task.id) + 1;
                let parent = Parent {
                    task: task.id,
                    name: stored.name.clone(),
                    detached,
                    depth,
                    ancestors: Vec::new(),
                };
                stored.task = Some(self.spawn(cx, task, parent, *submission));
            }
            EntryContent::Signal { timeout_ms } => stored.due = timeout_ms.map(later),
            EntryContent::Sleep { sleep_ms } => stored.due = Some(later(sleep_ms)),
            EntryContent::Send(turn) => {
                stored.settled = Some(now);
                stored.value = Some(Payload::default());
                send(cx, task, *turn);
            }
            EntryContent::Save(..) => unreachable!("a save of task {} became an entry", task.id),
        }

        let child = stored.task;
        self.append_entry(entry, &mut cx.store.journal_blobs());
        child
    }

    fn spawn(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &Task,
        parent: Parent,
        mut submission: Submission,
    ) -> TaskId {
        submission.spec.namespace.clone_from(&task.spec.namespace);
        submission.spec.trace = task.spec.trace;
        let key = task.spec.fairness_key();
        if let Some(key) = key {
            submission.spec = submission.spec.with_fairness_key(key);
        }

        let inherit = |child: &mut Task| {
            if key.is_some() {
                child.recovery_mut().inherits_key = true;
            }
        };
        let child = cx.create(submission, None, inherit);
        self.update(child, |workflow| workflow.parent = Some(parent));
        child
    }
}
