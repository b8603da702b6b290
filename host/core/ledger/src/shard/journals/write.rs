//! A lease holder's writes to its journal. Each is checked whole before it changes anything.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::error::check_size;
use quorate_types::task_event::check_events;
use quorate_types::workflow::{
    DEPTH_MAX, ENTRY_CANCEL, ENTRY_INTERRUPTED, ENTRY_NAME_BYTES_MAX, EntryContent, EntryKind,
    JOURNAL_BYTES_MAX, JOURNAL_ENTRIES_MAX, JournalPage, JournalWrite, JournalWritten, NewEntry,
    WAIT_NAMES_MAX, WRITE_ENTRIES_MAX, Wait, note,
};
use quorate_types::{Payload, RequestError, Submission, TaskId, Time};

use super::notes::{Notes, check_note};
use super::records::{Entry, JournalSize, Parent, inline_bytes};
use super::send::{check_send, send};
use super::space::{Space, payload_of};
use super::table::Journals;
use crate::limits::{check_payload, check_task, check_timer, clip};
use crate::outcome::{Outcome, StepResult};
use crate::shard::context::Ctx;
use crate::shard::task::{Phase, SUSPENDED, Task, TaskLease};

fn invalid<T>(reason: String) -> Result<T, RequestError> {
    Err(RequestError::Invalid(reason))
}

pub(super) fn check_entry_name(name: &str) -> Result<(), RequestError> {
    check_size("a name", name.len(), ENTRY_NAME_BYTES_MAX)?;
    if name.is_empty() {
        return invalid("a name must not be empty".to_owned());
    }
    if name.starts_with('$') {
        return invalid(format!("the name `{name}` starts with `$`, which is reserved"));
    }
    Ok(())
}

/// Validates an entry, and returns the bytes that count against [`JOURNAL_BYTES_MAX`].
fn check_entry(new: &NewEntry) -> Result<usize, RequestError> {
    let NewEntry { name, content, cause, began_after: _ } = new;
    if name != ENTRY_INTERRUPTED || content.kind() != EntryKind::Step {
        check_entry_name(name)?;
    }
    match content {
        EntryContent::Step { result: Ok(value), .. } => {
            check_payload(&format!("the value of `{name}`"), value)?;
            return Ok(inline_bytes(value));
        }
        EntryContent::Step { result: Err(error), .. } => {
            let cause = cause.as_ref().map_or(0, String::len);
            check_size("the field `cause`", cause, note::VALUE_BYTES_MAX)?;
            return Ok(clip(error.clone()).len() + cause);
        }
        EntryContent::Child { submission, .. } => {
            check_task(&submission.spec)?;
            if submission.spec.idempotency_key.is_some() {
                return invalid(format!(
                    "the child `{name}` has an idempotency key; remove it, because its name \
                     already identifies it"
                ));
            }
        }
        EntryContent::Signal { timeout_ms } => check_timer("timeout_ms", timeout_ms.unwrap_or(0))?,
        EntryContent::Sleep { sleep_ms } => check_timer("sleep_ms", *sleep_ms)?,
        EntryContent::Send(_) => {}
        EntryContent::Save(..) => {
            return invalid(format!(
                "the entry `{name}` has `state`, so it must be `$save/PLACE/N`"
            ));
        }
    }
    Ok(0)
}

/// Two workflows with ordered keys would deadlock if each waited for a child with the other's key.
fn check_child_key(parent: &Task, new: &NewEntry) -> Result<(), RequestError> {
    let EntryContent::Child { submission, .. } = &new.content else { return Ok(()) };
    match parent.spec.fairness_key().zip(submission.spec.fairness_key.as_deref()) {
        Some((key, other)) if key != other => invalid(format!(
            "the child `{}` must have its parent's fairness key `{key}`, not `{other}`; remove it, \
             or submit an independent task",
            new.name
        )),
        Some(_) | None => Ok(()),
    }
}

/// The inline value of a note.
fn text_of(new: &NewEntry) -> String {
    let Some(Payload::Inline(bytes)) = payload_of(new) else { return String::new() };
    clip(String::from_utf8_lossy(bytes).into_owned())
}

pub(super) fn other_kind(entry: &Entry, wanted: EntryKind) -> RequestError {
    let (task, name, kind) = (entry.owner, &entry.content.name, entry.content.kind);
    RequestError::Conflict(format!(
        "`{name}` is a {kind} in the journal of task {task}, not a {wanted}; use another name"
    ))
}

impl Journals {
    pub(in crate::shard) fn write(
        &mut self,
        cx: &mut Ctx<'_>,
        write: JournalWrite,
        notes: Notes,
        space: Space,
    ) -> StepResult {
        let JournalWrite { task: id, after, .. } = write;
        let task = cx.find(id)?;
        let is_stored = |new: &NewEntry| notes.admit(new) || self.entry(id, &new.name).is_some();
        let is_repeat = write.suspend.is_some()
            && task.was_suspended(write.token)
            && write.entries.iter().all(is_stored);

        let suspended = if is_repeat {
            true
        } else {
            let unfenced = task.lease().filter(|_lease| cx.faults.injected().journal_unfenced);
            let lease = unfenced.map_or_else(|| cx.check_token(&task, write.token), Ok)?;
            self.check_write(cx, &task, &write, notes, space)?;
            self.apply_write(cx, &task, lease, write, notes)
        };

        let JournalPage { entries, more } = self.page(id, after, cx.clock);
        Ok(Outcome::JournalWritten(JournalWritten { suspended, entries, more }))
    }

    fn check_write(
        &self,
        cx: &Ctx<'_>,
        task: &Task,
        write: &JournalWrite,
        notes: Notes,
        space: Space,
    ) -> Result<(), RequestError> {
        let id = task.id;
        if task.spec.liars_max > 0 {
            // One node's entries would decide the results of all the others.
            return invalid(format!("task {id} compares results, so it cannot have a journal"));
        }
        if write.entries.len() > WRITE_ENTRIES_MAX {
            let count = write.entries.len();
            return invalid(format!(
                "{count} entries in one write; the limit is {WRITE_ENTRIES_MAX}"
            ));
        }
        check_events(&write.events)?;

        let mut names = BTreeSet::new();
        let mut added = 0;
        let mut added_notes = 0;
        let mut children = 0;
        let mut bytes = 0;
        for new in &write.entries {
            let is_note = notes.admit(new);
            let size = if is_note { check_note(new)? } else { check_entry(new)? };
            let kind = new.content.kind();
            check_child_key(task, new)?;
            if !names.insert(new.name.as_str()) {
                return invalid(format!("the name `{}` is used twice in one write", new.name));
            }

            let gives_way = |stored: &&Entry| {
                let stored = &stored.content;
                notes != Notes::Refused && stored.kind != kind && stored.is_early_signal()
            };
            match self.entry(id, &new.name).filter(|stored| !gives_way(stored)) {
                Some(stored) if stored.content.kind != kind => {
                    return Err(other_kind(stored, kind));
                }
                Some(_) => {}
                None if is_note => {
                    added_notes += 1;
                    bytes += size;
                }
                None => {
                    if let EntryContent::Send(turn) = &new.content {
                        check_send(cx, task, &new.name, turn)?;
                    }
                    added += u32::from(new.name != ENTRY_INTERRUPTED);
                    children += u64::from(kind == EntryKind::Child);
                    bytes += size;
                }
            }
        }

        if children > 0 && self.depth(id) >= DEPTH_MAX {
            return invalid(format!(
                "task {id} has {DEPTH_MAX} ancestors, which is the limit, so it cannot have children"
            ));
        }
        let awaited = write.suspend.iter().flat_map(|wait| &wait.on);
        let is_unknown =
            |name: &&String| !names.contains(name.as_str()) && self.entry(id, name).is_none();
        if let Some(name) = awaited.chain(&write.handled).find(is_unknown) {
            let name = clip(name.clone());
            return invalid(format!(
                "the journal of task {id} has no entry `{name}`; add it first"
            ));
        }
        write.suspend.as_ref().map_or(Ok(()), check_wait)?;
        self.check_values(cx, &task.spec.namespace, write, space)?;
        self.check_saves(cx, task, write)?;
        if notes == Notes::All {
            self.check_receivers(cx, task, write)?;
        }

        if added + added_notes == 0 {
            return Ok(());
        }

        let mut size = self.size(id);
        if notes != Notes::Refused {
            // Each has a limit of its own, so that no outside sender can use up the handler's.
            check_journal_limits(
                id,
                JournalSize { entries: size.notes, ..JournalSize::default() },
                added_notes,
                0,
            )?;
            size.entries -= size.early_signals + size.notes;
            size.written_bytes -= size.early_bytes;
        }
        check_journal_limits(id, size, added, bytes)?;
        if children > 0 {
            cx.tasks().check_workflow_capacity(children, self.open_bytes())
        } else {
            self.check_journal_capacity(cx.tasks(), space)
        }
    }

    /// Like [`Self::write`], and records the writer's ancestors in each new child.
    pub(in crate::shard) fn write_with_ancestors(
        &mut self,
        cx: &mut Ctx<'_>,
        write: JournalWrite,
        space: Space,
    ) -> StepResult {
        let writer = write.task;
        let first_new = cx.tasks().next_id();
        let outcome = self.write(cx, write, Notes::All, space)?;
        let Some(above) = self.parent(writer) else { return Ok(outcome) };

        let ancestors = [&[above.task], above.ancestors.as_slice()].concat();
        let children: Vec<TaskId> = self.children_from(writer, first_new).collect();
        for child in children {
            self.update(child, |workflow| {
                if let Some(parent) = &mut workflow.parent {
                    parent.ancestors.clone_from(&ancestors);
                }
            });
        }
        Ok(outcome)
    }

    fn depth(&self, id: TaskId) -> u32 {
        self.parent(id).map_or(0, |parent| parent.depth)
    }

    /// Applies a checked write, and returns whether the task is suspended.
    fn apply_write(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &Task,
        lease: &TaskLease,
        write: JournalWrite,
        notes: Notes,
    ) -> bool {
        let JournalWrite { task: id, token: _, after, entries, handled, suspend, events } = write;
        cx.store_events(task, &events, self.seq(id));

        let cancel = self.entry(id, ENTRY_CANCEL);
        let is_informed = cancel.is_none_or(|cancel| cancel.content.seq <= after);

        let mut updated = task.clone();
        let mut has_progressed = false;
        for mut new in entries {
            if let EntryContent::Save(changes, appends) = &new.content {
                self.save(cx, task, new.name, changes, appends);
                continue;
            }
            if let Some((tries, step)) = note::failed_step(&new.name) {
                // The note may have been overtaken by the step's result.
                if self.entry(id, step).is_none() {
                    updated.note_failing(step, tries, text_of(&new));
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
            let is_new = match notes {
                Notes::Refused => self.entry(id, &new.name).is_none(),
                Notes::Accepted | Notes::All => {
                    self.make_way(id, &new, &mut cx.store.journal_blobs())
                }
            };
            if !(is_new || is_repeated) {
                continue;
            }

            let is_note = notes.admit(&new);
            let is_step = matches!(new.content, EntryContent::Step { .. });
            has_progressed |=
                !is_note && matches!(new.content, EntryContent::Step { result: Ok(_), .. });
            if notes != Notes::Refused && (is_note || !is_step) {
                new.began_after = Some(self.seq(id));
            }

            if !is_note {
                self.note_extension(cx.at.now, &mut updated, &new.name);
            }

            let is_attached = matches!(new.content, EntryContent::Child { detached: false, .. });
            let child = self.add_entry(cx, task, new);
            // The writer did not know of the cancel, so this child is no part of a compensation.
            if let Some(child) =
                child.filter(|_| notes != Notes::Refused && is_attached && !is_informed)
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

        // The writer must learn of a graceful cancel, which has already woken the task once.
        let suspend = suspend.filter(|_wait| is_informed);
        let mut awaited = suspend.iter().flat_map(|wait| &wait.on);
        let is_backoff = awaited.any(|name| name.starts_with(note::RETRY));
        let since = (notes == Notes::All).then_some(cx.at.now);
        let suspends = suspend.is_some_and(|wait| self.suspend(id, wait, since));
        if suspends {
            self.drop_notes(id, note::RUNNING, &mut cx.store.journal_blobs());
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
                    Ok(value) => stored.value = Some(value),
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

pub(super) fn check_journal_limits(
    id: TaskId,
    size: JournalSize,
    added: u32,
    bytes: usize,
) -> Result<(), RequestError> {
    if added > 0 && size.entries + added > JOURNAL_ENTRIES_MAX {
        return invalid(format!(
            "the journal of task {id} would exceed {JOURNAL_ENTRIES_MAX} entries; move part of \
             the work into child tasks"
        ));
    }
    if size.written_bytes + u64::try_from(bytes).unwrap_or(0) > JOURNAL_BYTES_MAX {
        return invalid(format!(
            "the journal of task {id} would exceed {JOURNAL_BYTES_MAX} bytes of inline values; \
             store them as blobs, or move part of the work into child tasks"
        ));
    }
    Ok(())
}

fn check_wait(Wait { on, need }: &Wait) -> Result<(), RequestError> {
    let count = on.iter().collect::<BTreeSet<_>>().len();
    if !(1..=WAIT_NAMES_MAX).contains(&count) {
        return invalid(format!("a wait has {count} names; it must have 1 to {WAIT_NAMES_MAX}"));
    }
    match need.map(|need| usize::try_from(need).unwrap_or(usize::MAX)) {
        Some(need) if !(1..=count).contains(&need) => {
            invalid(format!("`need` is {need}; it must be from 1 to the {count} names of the wait"))
        }
        Some(_) | None => Ok(()),
    }
}
