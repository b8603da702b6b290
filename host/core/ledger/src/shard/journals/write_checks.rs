//! The checks of a write to a journal, which all pass before the write changes anything.

use std::collections::BTreeSet;

use quorate_types::error::check_size;
use quorate_types::task_event::check_events;
use quorate_types::workflow::{
    DEPTH_MAX, ENTRY_INTERRUPTED, ENTRY_NAME_BYTES_MAX, EntryContent, EntryKind, JOURNAL_BYTES_MAX,
    JOURNAL_ENTRIES_MAX, JournalWrite, NewEntry, TYPES_BYTES_MAX, WAIT_NAMES_MAX,
    WRITE_ENTRIES_MAX, Wait, note,
};
use quorate_types::{RequestError, TaskId};

use super::notes::{check_note, is_writable_note};
use super::records::{Entry, JournalSize, inline_bytes};
use super::send::check_send;
use super::table::Journals;
use crate::command::WriteRules;
use crate::limits::{check_payload, check_task, check_timer, clip};
use crate::shard::context::Ctx;
use crate::shard::task::Task;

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
    let NewEntry { name, content, cause, types, began_after: _, extends: _ } = new;
    if name != ENTRY_INTERRUPTED || content.kind() != EntryKind::Step {
        check_entry_name(name)?;
    }
    match content {
        EntryContent::Step { result: Ok(value), .. } => {
            check_payload(&format!("the value of `{name}`"), value)?;
            let types = types.as_ref().map_or(0, String::len);
            check_size("the field `types`", types, TYPES_BYTES_MAX)?;
            return Ok(inline_bytes(value) + types);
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

/// The run would never again go to a worker like this one.
fn check_once(task: &Task, new: &NewEntry) -> Result<(), RequestError> {
    if new.name.starts_with(note::ONCE) && !task.run().checks_replay {
        return invalid(format!("the note `{}` needs a worker that registers `failing`", new.name));
    }
    Ok(())
}

pub(super) fn other_kind(entry: &Entry, wanted: EntryKind) -> RequestError {
    let (task, name, kind) = (entry.owner, &entry.content.name, entry.content.kind);
    RequestError::Conflict(format!(
        "`{name}` is a {kind} in the journal of task {task}, not a {wanted}; use another name"
    ))
}

impl Journals {
    pub(super) fn check_write(
        &self,
        cx: &Ctx<'_>,
        task: &Task,
        write: &JournalWrite,
        rules: WriteRules,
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
            let is_note = is_writable_note(new, rules.notes);
            let size = if is_note { check_note(new)? } else { check_entry(new)? };
            let kind = new.content.kind();
            check_child_key(task, new)?;
            check_once(task, new)?;
            if !names.insert(new.name.as_str()) {
                return invalid(format!("the name `{}` is used twice in one write", new.name));
            }

            let gives_way = |stored: &&Entry| {
                let stored = &stored.content;
                rules.makes_way && stored.kind != kind && stored.is_early_signal()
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
        self.check_values(cx, &task.spec.namespace, write, rules.space)?;
        self.check_saves(cx, task, write)?;
        if rules.checks_receivers {
            self.check_receivers(cx, task, write)?;
        }

        if added + added_notes == 0 {
            return Ok(());
        }

        let mut size = self.size(id);
        if rules.has_separate_limits {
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
        self.check_memory(cx.tasks(), children, rules)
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
