//! The records of workflows, with their digest and indexes. They are kept apart from the task's
//! record, so that a change costs the same however long the journal is.

use std::collections::BTreeSet;
use std::ops::{Bound, Not};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::workflow::{EntryKind, JournalEntry};
use quorate_types::{Digest, Payload, TaskId, Time};

use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};
use crate::shard::shares::Shares;

/// The memory of an entry and its index keys, apart from its name, value and error. It decides
/// admission and purging, so it can change only with a feature level.
const ENTRY_OVERHEAD_BYTES: usize = 320;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Parent {
    pub(crate) task: TaskId,
    /// The child's name in the parent's journal.
    pub(crate) name: String,
    pub(crate) detached: bool,
    /// The number of the child's ancestors.
    pub(crate) depth: u32,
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
}

impl Workflow {
    const fn new(task: TaskId) -> Self {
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
        }
    }

    fn grace_key(&self) -> Option<(Time, TaskId)> {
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
            error: None,
            timed_out: false,
            task: None,
            due: None,
        };
        Self { owner, content, handled: false }
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.content.settled.is_none()
    }

    pub(crate) fn size(&self) -> JournalSize {
        let JournalEntry { name, kind, value, error, .. } = &self.content;
        let content =
            value.as_ref().map_or(0, inline_bytes) + error.as_ref().map_or(0, String::len);
        let is_written = matches!(kind, EntryKind::Step | EntryKind::Signal);
        let wide = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        JournalSize {
            entries: 1,
            settled: u32::from(!self.is_pending()),
            bytes: wide(ENTRY_OVERHEAD_BYTES + name.len() + content),
            written_bytes: if is_written { wide(content) } else { 0 },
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
}

/// A record in a snapshot. A task's `Workflow` precedes its other records.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    Workflow(Arc<Workflow>),
    Entry(Arc<Entry>),
    Wait(Arc<Wait>),
}

canonical!(Parent { task, name, detached, depth });
canonical!(JournalEntry { name, kind, seq, created, settled, value, error, timed_out, task, due });
canonical!(Entry { owner, content, handled });
canonical!(Wait { task, on });

impl Canonical for Workflow {
    fn write(&self, out: &mut HashWriter) {
        let Self { task, parent, seq, missing, finished, cancel_by, cascade, graph, namespace: _ } =
            self;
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
}

type EntryKey = (TaskId, Arc<str>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Journals {
    workflows: OrdMap<TaskId, Arc<Workflow>>,
    entries: OrdMap<EntryKey, Arc<Entry>>,
    waits: OrdMap<TaskId, Arc<Wait>>,
    // The remaining fields are derived.
    sum: SetHash,
    by_seq: OrdMap<(TaskId, u64), Arc<Entry>>,
    sizes: OrdMap<TaskId, JournalSize>,
    /// Pending entries, by the time at which they are due.
    timers: OrdSet<(Time, EntryKey)>,
    /// Pending entries, by the task whose end settles them.
    watchers: OrdSet<(TaskId, EntryKey)>,
    /// Failed entries that a retry would settle again, by their task.
    retriable: OrdSet<(TaskId, EntryKey)>,
    /// Parents with their children.
    children: OrdSet<(TaskId, TaskId)>,
    graces: OrdSet<(Time, TaskId)>,
    cascades: OrdSet<TaskId>,
    /// Finished tasks that have a journal, by the time of their end, and weighed by its size.
    finished: Shares,
    open_bytes: u64,
}

/// Adds a key to a set, or removes it.
fn toggle<K: Ord + Clone>(set: &mut OrdSet<K>, key: Option<K>, present: bool) {
    match key {
        Some(key) if present => _ = set.insert(key),
        Some(key) => _ = set.remove(&key),
        None => {}
    }
}

/// Reads.
impl Journals {
    pub(crate) fn is_empty(&self) -> bool {
        self.workflows.is_empty()
    }

    pub(crate) fn get(&self, task: TaskId) -> Option<&Workflow> {
        self.workflows.get(&task).map(Arc::as_ref)
    }

    pub(crate) fn parent(&self, task: TaskId) -> Option<&Parent> {
        self.get(task)?.parent.as_ref()
    }

    pub(crate) fn is_cancelling(&self, task: TaskId) -> bool {
        self.get(task).is_some_and(|workflow| workflow.cancel_by.is_some())
    }

    pub(crate) fn entry(&self, task: TaskId, name: &str) -> Option<&Entry> {
        self.entries.get(&(task, Arc::from(name))).map(Arc::as_ref)
    }

    /// A task's entries with a `seq` above `after`, in that order.
    pub(crate) fn entries(&self, task: TaskId, after: u64) -> impl Iterator<Item = &Entry> {
        let later = self.by_seq.range((Bound::Excluded((task, after)), Bound::Unbounded));
        later.map(|(_key, entry)| &**entry).take_while(move |entry| entry.owner == task)
    }

    pub(crate) fn size(&self, task: TaskId) -> JournalSize {
        self.sizes.get(&task).copied().unwrap_or_default()
    }

    pub(crate) fn wait(&self, task: TaskId) -> Option<&Wait> {
        self.waits.get(&task).map(Arc::as_ref)
    }

    /// A task's children that are still stored, in the order of their creation.
    pub(crate) fn children(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        let all = self.children.range((task, TaskId(0))..=(task, TaskId(u64::MAX)));
        all.map(|(_parent, child)| *child)
    }

    /// A pending entry that the end of `task` settles.
    pub(super) fn first_watcher(&self, task: TaskId) -> Option<&Entry> {
        let (watched, key) = self.watchers.get_next(&(task, (TaskId(0), Arc::from(""))))?;
        self.entries.get(key).filter(|_entry| *watched == task).map(Arc::as_ref)
    }

    pub(super) fn due_timer(&self, now: Time) -> Option<&Entry> {
        let (_due, key) = self.timers.get_min().filter(|(due, _key)| *due <= now)?;
        self.entries.get(key).map(Arc::as_ref)
    }

    pub(super) fn ended_grace(&self, now: Time) -> Option<TaskId> {
        self.graces.get_min().filter(|(end, _task)| *end <= now).map(|(_end, task)| *task)
    }

    pub(super) fn next_cascade(&self) -> Option<TaskId> {
        self.cascades.get_min().copied()
    }

    /// The earliest time at which a sweep has work to do.
    pub(crate) fn next_due(&self, now: Time) -> Option<Time> {
        let timer = self.timers.get_min().map(|(due, _key)| *due);
        let grace = self.graces.get_min().map(|(end, _task)| *end);
        [timer, grace, self.next_cascade().map(|_task| now)].into_iter().flatten().min()
    }

    pub(crate) const fn open_bytes(&self) -> u64 {
        self.open_bytes
    }

    pub(crate) const fn finished(&self) -> &Shares {
        &self.finished
    }

    /// Whether a completed task must stay in memory: its journal may still get the outcome of
    /// another task, or another journal its result.
    pub(crate) fn pins_in_memory(&self, task: TaskId) -> bool {
        let awaits_task = |entry: &Entry| entry.is_pending() && entry.content.task.is_some();
        let next = self.retriable.get_next(&(task, (TaskId(0), Arc::from(""))));
        next.is_some_and(|(linked, _key)| *linked == task)
            || self
                .get(task)
                .is_some_and(|it| it.cascade.is_some() || self.entries(task, 0).any(awaits_task))
    }

    /// The records of a finished task, in an order in which they can be restored.
    pub(crate) fn records_of(&self, task: TaskId) -> impl Iterator<Item = Record> {
        self.workflows.get(&task).into_iter().flat_map(move |workflow| {
            let entries = self.by_seq.range((task, 0)..=(task, u64::MAX));
            let entries = entries.map(|(_key, entry)| Record::Entry(Arc::clone(entry)));
            [Record::Workflow(Arc::clone(workflow))].into_iter().chain(entries)
        })
    }

    pub(crate) fn record_count(&self) -> usize {
        self.workflows.len() + self.entries.len() + self.waits.len()
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        let workflows = self.workflows.values().cloned().map(Record::Workflow);
        let entries = self.entries.values().cloned().map(Record::Entry);
        workflows.chain(entries).chain(self.waits.values().cloned().map(Record::Wait))
    }

    pub(crate) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        self.records().for_each(|record| sum.add(record.hash()));
        sum
    }
}

/// Changes. Entries may refer to blobs, so only `settle`, which counts those, adds and removes them.
impl Journals {
    /// Changes a task's record, which this creates if there is none.
    pub(super) fn update<T>(&mut self, task: TaskId, change: impl FnOnce(&mut Workflow) -> T) -> T {
        let mut workflow = self.get(task).cloned().unwrap_or_else(|| Workflow::new(task));
        let result = change(&mut workflow);
        self.insert_workflow(Arc::new(workflow));
        result
    }

    pub(super) fn insert_workflow(&mut self, workflow: Arc<Workflow>) {
        if let Some(before) = self.workflows.insert(workflow.task, Arc::clone(&workflow)) {
            self.index_workflow(before, false);
        }
        self.index_workflow(workflow, true);
    }

    /// Removes a task's record, after its entries.
    pub(super) fn remove_workflow(&mut self, task: TaskId) {
        if let Some(workflow) = self.workflows.remove(&task) {
            self.index_workflow(workflow, false);
        }
    }

    fn index_workflow(&mut self, workflow: Arc<Workflow>, present: bool) {
        let Workflow { task, seq, cascade, finished, .. } = *workflow;
        let child = workflow.parent.as_ref().map(|parent| (parent.task, task));
        toggle(&mut self.children, child, present);
        toggle(&mut self.graces, workflow.grace_key(), present);
        toggle(&mut self.cascades, cascade.map(|_cascade| task), present);
        let key = finished.filter(|_end| seq > 0).map(|end| (end, task));
        self.count_bytes(workflow.namespace.as_deref(), key, self.size(task).bytes, present);
        self.hash(&Record::Workflow(workflow), present);
    }

    /// Adds an entry whose name is free.
    pub(super) fn insert_entry(&mut self, entry: Arc<Entry>) {
        let key = (entry.owner, Arc::from(entry.content.name.as_str()));
        self.entries.insert(key.clone(), Arc::clone(&entry));
        self.by_seq.insert((entry.owner, entry.content.seq), Arc::clone(&entry));
        self.index_entry(&key, entry, true);
    }

    pub(super) fn remove_entry(&mut self, task: TaskId, name: &str) -> Option<Arc<Entry>> {
        let key = (task, Arc::from(name));
        let entry = self.entries.remove(&key)?;
        self.by_seq.remove(&(task, entry.content.seq));
        self.index_entry(&key, Arc::clone(&entry), false);
        Some(entry)
    }

    fn index_entry(&mut self, key: &EntryKey, entry: Arc<Entry>, present: bool) {
        if entry.is_pending() {
            toggle(&mut self.timers, entry.content.due.map(|due| (due, key.clone())), present);
            toggle(&mut self.watchers, entry.content.task.map(|task| (task, key.clone())), present);
        } else if entry.content.error.is_some() && !entry.handled {
            toggle(
                &mut self.retriable,
                entry.content.task.map(|task| (task, key.clone())),
                present,
            );
        }
        let (mut all, one) = (self.size(entry.owner), entry.size());
        if present {
            all.entries += one.entries;
            all.settled += one.settled;
            all.bytes += one.bytes;
            all.written_bytes += one.written_bytes;
        } else {
            all.entries -= one.entries;
            all.settled -= one.settled;
            all.bytes -= one.bytes;
            all.written_bytes -= one.written_bytes;
        }
        if all.entries == 0 {
            self.sizes.remove(&entry.owner);
        } else {
            self.sizes.insert(entry.owner, all);
        }
        let ended_in = self.get(entry.owner).and_then(|it| it.namespace.clone());
        self.count_bytes(ended_in.as_deref(), None, one.bytes, present);
        self.hash(&Record::Entry(entry), present);
    }

    pub(super) fn insert_wait(&mut self, wait: Arc<Wait>) {
        self.remove_wait(wait.task);
        self.waits.insert(wait.task, Arc::clone(&wait));
        self.hash(&Record::Wait(wait), true);
    }

    pub(super) fn remove_wait(&mut self, task: TaskId) {
        if let Some(wait) = self.waits.remove(&task) {
            self.hash(&Record::Wait(wait), false);
        }
    }

    fn count_bytes(
        &mut self,
        ended_in: Option<&str>,
        key: Option<(Time, TaskId)>,
        bytes: u64,
        present: bool,
    ) {
        match ended_in {
            Some(_) if key.is_none() && bytes == 0 => {}
            Some(namespace) => self.finished.count(namespace, key, bytes, present),
            None if present => self.open_bytes += bytes,
            None => self.open_bytes -= bytes,
        }
    }

    fn hash(&mut self, record: &Record, present: bool) {
        if present { self.sum.add(record.hash()) } else { self.sum.remove(record.hash()) }
    }
}
