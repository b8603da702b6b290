//! The records of workflows, and their digests. They are kept apart from the task's record, so that
//! a change costs the same however long the journal is.

use std::collections::BTreeSet;
use std::ops::Not;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::workflow::{EntryKind, JournalEntry, note};
use quorate_types::{Digest, Payload, TaskId, Time};

use crate::set_hash::{Canonical, HashWriter, RecordHash};
use crate::shard::cold::PackRef;

/// The memory of an entry and its index keys, apart from its name, value and error. It decides
/// admission and purging, so it can change only with a feature level.
const ENTRY_OVERHEAD_BYTES: usize = 320;
/// A smaller value frees too little memory to be worth a read from disk. This decides which parts of a
/// pack are adopted, so it too can change only with a feature level.
const MOVABLE_BYTES_MIN: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Parent {
    pub(crate) task: TaskId,
    /// The child's name in the parent's journal.
    pub(crate) name: String,
    pub(crate) detached: bool,
    /// The number of the child's ancestors.
    pub(crate) depth: u32,
    /// The parent's ancestors, nearest first, which link the child to its tree after the parent has
    /// expired. Empty below feature level 27.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ancestors: Vec<TaskId>,
}

/// Work on a task's children that is still to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cascade {
    /// The task has ended, so its attached children are cancelled.
    End,
    /// Attached children below this id share the task's grace period. Later ones compensate.
    Grace(TaskId),
    /// Failed children and dependencies are retried, and then the task is.
    Retry,
}

/// The state of a task that has a journal or a parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Workflow {
    pub(crate) task: TaskId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<Parent>,
    /// The last `seq` given to an entry.
    pub(crate) seq: u64,
    /// The entries of the task's wait that must still settle.
    pub(crate) missing: u32,
    /// The time at which the task ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) finished: Option<Time>,
    /// The end of the grace period, if the task is being cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cancel_by: Option<Time>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cascade: Option<Cascade>,
    /// The digest of the graph whose first task this is, to recognize a repeated submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) graph: Option<Digest>,
    /// The task's namespace, once it has ended. Derived.
    #[serde(skip)]
    pub(crate) namespace: Option<Arc<str>>,
    /// Whether the task has ended with a result. Derived.
    #[serde(skip)]
    pub(crate) is_completed: bool,
    /// Whether the task has ended, and is kept. Derived.
    #[serde(skip)]
    pub(crate) is_kept: bool,
}

impl Workflow {
    pub(super) const fn new(task: TaskId) -> Self {
        Self {
            task,
            parent: None,
            seq: 0,
            missing: 0,
            finished: None,
            cancel_by: None,
            cascade: None,
            graph: None,
            namespace: None,
            is_completed: false,
            is_kept: false,
        }
    }

    pub(super) fn grace_key(&self) -> Option<(Time, TaskId)> {
        self.cancel_by.filter(|_time| self.finished.is_none()).map(|time| (time, self.task))
    }
}

/// An entry of the journal of `owner`. Its times are ledger times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    pub(crate) owner: TaskId,
    pub(crate) content: JournalEntry,
    /// Whether the handler has dealt with the entry's failure, so that a retry leaves it alone.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) handled: bool,
    /// The journal's `seq` when the entry began. It is absent for a step that ran alone, and below
    /// feature level 26.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) began_after: Option<u64>,
    /// Stands for the value while that is on disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cold: Option<Box<ColdValue>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ColdValue {
    pub(crate) place: PackRef,
    /// The size of the value, which the limit on one journal still counts.
    pub(crate) bytes: u64,
}

impl Entry {
    /// Creates a pending entry, which gets its `seq` when it is stored.
    pub(super) const fn new(owner: TaskId, name: String, kind: EntryKind, created: Time) -> Self {
        let content = JournalEntry {
            name,
            kind,
            seq: 0,
            created,
            settled: None,
            value: None,
            types: None,
            error: None,
            timed_out: false,
            task: None,
            due: None,
        };
        Self { owner, content, handled: false, began_after: None, cold: None }
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.content.settled.is_none()
    }

    /// The value, if it may move to disk.
    pub(crate) fn movable_value(&self) -> Option<&Bytes> {
        let JournalEntry { name, kind, value, error, .. } = &self.content;
        let Some(Payload::Inline(value)) = value else { return None };

        let is_result = matches!(kind, EntryKind::Step | EntryKind::Child) && error.is_none();
        (value.len() >= MOVABLE_BYTES_MIN && is_result && !note::is_note(name)).then_some(value)
    }

    pub(crate) fn size(&self) -> JournalSize {
        let JournalEntry { name, kind, value, types, error, .. } = &self.content;
        let texts: usize = types.iter().chain(error).map(String::len).sum();
        let content = value.as_ref().map_or(0, inline_bytes) + texts;
        let is_written = matches!(kind, EntryKind::Step | EntryKind::Signal);
        let wide = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        let is_early = self.content.is_early_signal();
        let on_disk = self.cold.as_ref().map_or(0, |cold| cold.bytes);
        JournalSize {
            entries: 1,
            cold: u32::from(self.cold.is_some()),
            movable_bytes: wide(self.movable_value().map_or(0, Bytes::len)),
            early_signals: u32::from(is_early),
            early_bytes: if is_early { wide(content) } else { 0 },
            notes: u32::from(!is_early && note::is_note(name)),
            settled: u32::from(!self.is_pending()),
            bytes: wide(ENTRY_OVERHEAD_BYTES + name.len() + content),
            written_bytes: if is_written { wide(content) + on_disk } else { 0 },
        }
    }
}

pub(super) const fn inline_bytes(payload: &Payload) -> usize {
    match payload {
        Payload::Inline(bytes) => bytes.len(),
        Payload::Blob { .. } => 0,
    }
}

/// The entries that were pending when a task suspended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wait {
    pub(crate) task: TaskId,
    pub(crate) on: BTreeSet<String>,
    /// The time at which the handler suspended the task. Absent for a wait that no handler has
    /// begun, and below feature level 27.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<Time>,
}

/// A record in a snapshot. A task's `Workflow` precedes its other records.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    Workflow(Arc<Workflow>),
    Entry(Arc<Entry>),
    Wait(Arc<Wait>),
}

impl Canonical for JournalEntry {
    fn write(&self, out: &mut HashWriter) {
        let Self { name, kind, seq, created, settled, value, types, error, timed_out, task, due } =
            self;
        name.write(out);
        kind.write(out);
        seq.write(out);
        created.write(out);
        settled.write(out);
        value.write(out);
        error.write(out);
        timed_out.write(out);
        task.write(out);
        due.write(out);
        // An absent value adds nothing, so the digest matches that of older feature levels.
        if let Some(types) = types {
            "types".write(out);
            types.write(out);
        }
    }
}

impl Canonical for Wait {
    fn write(&self, out: &mut HashWriter) {
        let Self { task, on, since } = self;
        task.write(out);
        on.write(out);
        // An absent time adds nothing, so the digest matches that of older feature levels.
        if let Some(since) = since {
            since.write(out);
        }
    }
}

impl Canonical for Parent {
    fn write(&self, out: &mut HashWriter) {
        let Self { task, name, detached, depth, ancestors } = self;
        task.write(out);
        name.write(out);
        detached.write(out);
        depth.write(out);
        // An empty list adds nothing, so the digest matches that of older feature levels.
        if !ancestors.is_empty() {
            ancestors.write(out);
        }
    }
}

impl Canonical for Entry {
    fn write(&self, out: &mut HashWriter) {
        let Self { owner, content, handled, began_after, cold } = self;
        owner.write(out);
        content.write(out);
        handled.write(out);
        // An absent value adds nothing, so the digest matches that of older feature levels.
        if let Some(seq) = began_after {
            seq.write(out);
        }
        if let Some(cold) = cold {
            (cold.place, cold.bytes).write(out);
        }
    }
}

impl Canonical for Workflow {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            task,
            parent,
            seq,
            missing,
            finished,
            cancel_by,
            cascade,
            graph,
            namespace: _,
            is_completed: _,
            is_kept: _,
        } = self;
        task.write(out);
        parent.write(out);
        (*seq, *missing).write(out);
        (*finished, *cancel_by).write(out);
        (*cascade, *graph).write(out);
    }
}

impl Canonical for EntryKind {
    fn write(&self, out: &mut HashWriter) {
        self.name().write(out);
    }
}

impl Canonical for Cascade {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::End => 0_u8.write(out),
            Self::Grace(before) => (1_u8, *before).write(out),
            Self::Retry => 2_u8.write(out),
        }
    }
}

impl Record {
    pub(crate) fn hash(&self) -> RecordHash {
        match self {
            Self::Workflow(workflow) => RecordHash::of("workflow", workflow),
            Self::Entry(entry) => RecordHash::of("journal-entry", entry),
            Self::Wait(wait) => RecordHash::of("wait", wait),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalSize {
    pub(crate) entries: u32,
    pub(crate) settled: u32,
    /// An estimate of the memory, which counts against the shard's limits.
    pub(crate) bytes: u64,
    /// The content of steps and signals. A child's result cannot be refused, so it is not limited.
    pub(crate) written_bytes: u64,
    /// The parts of `entries` and `written_bytes` that the handler did not ask for.
    pub(crate) early_signals: u32,
    pub(crate) early_bytes: u64,
    pub(crate) notes: u32,
    /// The entries whose value is on disk, and the bytes that could follow them.
    pub(crate) cold: u32,
    pub(crate) movable_bytes: u64,
}

impl JournalSize {
    pub(super) const fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.settled += other.settled;
        self.bytes += other.bytes;
        self.written_bytes += other.written_bytes;
        self.early_signals += other.early_signals;
        self.early_bytes += other.early_bytes;
        self.notes += other.notes;
        self.cold += other.cold;
        self.movable_bytes += other.movable_bytes;
    }

    pub(super) const fn remove(&mut self, other: Self) {
        self.entries -= other.entries;
        self.settled -= other.settled;
        self.bytes -= other.bytes;
        self.written_bytes -= other.written_bytes;
        self.early_signals -= other.early_signals;
        self.early_bytes -= other.early_bytes;
        self.notes -= other.notes;
        self.cold -= other.cold;
        self.movable_bytes -= other.movable_bytes;
    }
}
