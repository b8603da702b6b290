//! Puts the buffered additions that fit into one write.

use std::time::Duration;

use quorate_types::worker_stream::{Entry, EntryBody, NewTask, Write};
use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_INTERRUPTED, EntryKind, WRITE_ENTRIES_MAX, note,
};
use quorate_types::{Payload, cbor};
use serde_json::json;

use super::Leave;
use crate::blobs::Uploads;
use crate::failure::Failure;
use crate::millis;
use crate::run::events::Batch;
use crate::run::journal::{Addition, Content, FailureKind};
use crate::run::{Run, StateWrite};

/// With one more entry, a request stays below the 1 MiB to which proxies commonly limit a body.
const WRITE_BYTES: usize = 768 << 10;
/// The inline values of a save, which may be the last entry of a write that is almost full.
const SAVE_BYTES_MAX: usize = 256 << 10;
/// The entries that a write leaves to the notes about its events, which is more than `WRITE_BYTES` needs.
const EVENT_NOTES_MAX: usize = 32;

/// The place of a blob in a write: an entry, and in a save also a key.
pub(super) struct Place {
    pub(super) entry: String,
    key: Option<String>,
}

pub(super) struct Draft {
    pub(super) write: Write,
    pub(super) uploads: Uploads<Place>,
    /// Copies of the children, sends and waits, which are held back if there is no space.
    pub(super) new_work: Vec<Addition>,
    /// The number of additions up to this write.
    pub(super) taken: usize,
    /// The encoded size of the entries.
    size: usize,
}

impl Draft {
    pub(super) fn of(run: &mut Run) -> Result<Self, Failure> {
        let token =
            run.token.ok_or_else(|| Failure::needs_repair("a checked replay cannot write"))?;
        let write = Write {
            task: run.task,
            token,
            after: run.scheduler.journal.seq(),
            entries: Vec::new(),
            handled: Vec::new(),
            suspend: None,
            events: Vec::new(),
        };
        let mut draft =
            Self { write, uploads: Uploads::new(), new_work: Vec::new(), taken: 0, size: 0 };
        let mut batch = Batch::default();

        draft.add_additions(run, &mut batch)?;
        draft.close(run, &mut batch);
        for note in run.scheduler.events.notes_for(&batch) {
            draft.add(run, note, None);
        }

        batch.events.sort_unstable_by_key(|event| event.seq);
        draft.write.events = batch.events;
        Ok(draft)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.size == 0 && self.write.events.is_empty() && self.write.suspend.is_none()
    }

    fn add_additions(&mut self, run: &mut Run, batch: &mut Batch) -> Result<(), Failure> {
        let seq = self.write.after;
        let knows_cancel = run.scheduler.journal.entries().contains_key(ENTRY_CANCEL);

        while self.write.entries.len() < WRITE_ENTRIES_MAX - EVENT_NOTES_MAX
            && self.size + batch.weight < WRITE_BYTES
        {
            // The cluster would cancel the compensation's children along with the earlier ones.
            let end = (self.write.after < seq).then_some(ENTRY_INTERRUPTED);
            let Some(mut addition) = run.scheduler.next_addition(end)? else { break };
            if !self.take_events(run, &mut addition, batch) {
                run.scheduler.journal.put_back(addition);
                break;
            }

            let kind = addition.content.kind();
            if kind == EntryKind::Child && knows_cancel {
                // The cluster cancels a child whose writer did not know of a graceful cancel.
                self.write.after = self.write.after.min(addition.began_after.unwrap_or(u64::MAX));
            }
            if addition.begins_work() {
                self.new_work.push(addition.without_events());
            }

            let is_late = |began_after: &u64| *began_after < seq || self.size > 0;
            let began_after =
                addition.began_after.filter(|_seq| kind == EntryKind::Step).filter(is_late);
            self.add(run, addition, began_after);
        }
        Ok(())
    }

    /// Takes the events that precede an addition, and its own. Returns false if the addition has to
    /// wait for the next write.
    fn take_events(&self, run: &mut Run, addition: &mut Addition, batch: &mut Batch) -> bool {
        let events = &mut run.scheduler.events;
        // A step that was put back is not held up again by the events since then.
        let is_next = addition.events.as_ref().is_some_and(|own| own.is_next);
        if !is_next && !events.take_outside(batch, WRITE_BYTES.saturating_sub(self.size)) {
            return false;
        }
        let Some(own) = &mut addition.events else { return true };

        // A step's events cannot be split, but always fit into an empty write.
        let used = self.size + batch.weight;
        if used > 0 && used + own.weight > WRITE_BYTES {
            own.is_next = true;
            return false;
        }
        events.take_try(own, batch);
        true
    }

    /// Adds the last events, and the wait to suspend on, if any.
    fn close(&mut self, run: &mut Run, batch: &mut Batch) {
        self.taken = run.scheduler.journal.taken();
        let has_work = run.advance();
        let is_blocked = matches!(run.leave(has_work), Some(Leave::Now));

        let scheduler = &mut run.scheduler;
        let has_all_events =
            scheduler.events.take_outside(batch, WRITE_BYTES.saturating_sub(self.size));
        if !is_blocked || !has_all_events {
            return;
        }

        scheduler.prepare_suspension();
        // A wait may be as large as a write, so it does not go with a large one.
        let is_small = self.size + batch.weight < WRITE_BYTES / 4;
        if is_small && !scheduler.journal.has_buffered() {
            self.write.suspend = scheduler.blocked().union();
            scheduler.is_suspending = self.write.suspend.is_some();
        }
    }

    fn add(&mut self, run: &mut Run, addition: Addition, began_after: Option<u64>) {
        let Addition { name, content, .. } = addition;

        match self.body_of(run, &name, content) {
            Some(body) => {
                let entry = Entry { name, began_after, body };
                self.size += cbor::length(&entry);
                self.write.entries.push(entry);
            }
            None => {
                self.size += cbor::length(&name);
                self.write.handled.push(name);
            }
        }
    }

    /// Returns `None` for a handled failure, which is no entry.
    fn body_of(&mut self, run: &mut Run, name: &str, content: Content) -> Option<EntryBody> {
        let place = |key| Place { entry: name.to_owned(), key };
        let mut with_input = |NewTask { options, input }| match input {
            Payload::Inline(data) => {
                NewTask { options, input: self.uploads.add_if_large(data, || place(None)) }
            }
            Payload::Blob { .. } => NewTask { options, input },
        };

        Some(match content {
            Content::Child { task, detached } => {
                EntryBody::Child { task: with_input(task), detached }
            }
            Content::Send(task) => EntryBody::Send(with_input(task)),
            Content::Step { data, types, took } => {
                let value = self.uploads.add_if_large(data, || place(None));
                EntryBody::Value { value, types, took_ms: whole_millis(took) }
            }
            Content::Failure { error, cause, took, after, kind } => EntryBody::Error {
                error,
                cause: cause_of(cause.as_deref(), after, kind),
                took_ms: whole_millis(took),
            },
            Content::Signal { timeout } => EntryBody::Signal(timeout.map(millis)),
            Content::Sleep(duration) => EntryBody::Sleep(millis(duration)),
            Content::Handled => return None,
            Content::Save(changes) => {
                let Some(turn) = &mut run.turn else { unreachable!("only a turn saves") };
                let (changes, extension) = turn.saved.add(name, changes);
                let upload = |key, data| self.uploads.add(data, place(Some(key)));
                let StateWrite { state, append } = StateWrite::new(changes, SAVE_BYTES_MAX, upload);
                EntryBody::Save { state, append, extends: extension.map(Box::new) }
            }
        })
    }

    /// Takes the saves out of the write. Returns whether it had any.
    pub(super) fn remove_saves(&mut self) -> bool {
        self.remove(|name| name.starts_with(note::SAVE))
    }

    /// Returns whether any entry had such a name.
    pub(super) fn remove(&mut self, is_removed: impl Fn(&str) -> bool) -> bool {
        let count = self.write.entries.len();
        self.write.entries.retain(|entry| !is_removed(&entry.name));
        self.uploads.retain(|place| !is_removed(&place.entry));
        self.write.entries.len() < count
    }
}

/// Puts a stored blob in the place of its placeholder.
pub(super) fn fill(write: &mut Write, place: Place, blob: Payload) {
    let entry = write.entries.iter_mut().find(|entry| entry.name == place.entry);

    match (entry.map(|entry| &mut entry.body), place.key) {
        (Some(EntryBody::Value { value, .. }), None) => *value = blob,
        (Some(EntryBody::Child { task, .. } | EntryBody::Send(task)), None) => task.input = blob,
        (Some(EntryBody::Save { state, append, .. }), Some(key)) => {
            StateWrite::fill(state, append, key, blob);
        }
        _ => unreachable!("an upload is removed with its entry"),
    }
}

fn cause_of(described: Option<&[u8]>, after: Option<u64>, kind: FailureKind) -> String {
    let mut cause = match kind {
        FailureKind::Error => json!({ "after": after }),
        FailureKind::Permanent => {
            json!({ "after": after, "type": "PermanentError", "ends_run": true })
        }
        FailureKind::Dropped => json!({ "after": after, "in_doubt": true }),
    };

    let described = described.and_then(|json| serde_json::from_slice(json).ok());
    if let Some(serde_json::Value::Object(members)) = described {
        // These members decide the order and the fate of a replay, so only the core sets them.
        let is_reserved = |name: &str| matches!(name, "after" | "ends_run" | "in_doubt");
        for (name, value) in members.into_iter().filter(|(name, _value)| !is_reserved(name)) {
            cause[name] = value;
        }
        // Without this member, a replay would take the type for the application's own verdict.
        if kind != FailureKind::Permanent
            && cause.get("type").is_some_and(|name| name == "PermanentError")
        {
            cause["ends_run"] = false.into();
        }
    }
    cause.to_string()
}

/// Rounding up could date a step's start before the result that it followed.
fn whole_millis(took: Duration) -> u64 {
    u64::try_from(took.as_millis()).unwrap_or(u64::MAX)
}
