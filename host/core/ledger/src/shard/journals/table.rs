//! The table of all workflows' records, with its digest and indexes.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::workflow::{EntryKind, note};
use quorate_types::{TaskId, Time};

use super::cold::ColdIndex;
use super::records::{Entry, JournalSize, Parent, Record, Wait, Workflow};
use crate::set_hash::SetHash;
use crate::shard::shares::Shares;
use crate::snapshot_parts::PartsBuilder;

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
    /// The same for kept tasks, which are not in `finished`.
    kept: Shares,
    open_bytes: u64,
    cold: ColdIndex,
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

    /// The last `seq` that an entry of the task has got.
    pub(crate) fn seq(&self, task: TaskId) -> u64 {
        self.get(task).map_or(0, |workflow| workflow.seq)
    }

    /// Whether the task's handler has recorded a step, a message or a child.
    pub(crate) fn has_work(&self, task: TaskId) -> bool {
        self.entries(task, 0).any(|Entry { content, .. }| {
            // Most notes have the kind of a step.
            matches!(content.kind, EntryKind::Step | EntryKind::Child)
                && !note::is_note(&content.name)
        })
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

    /// A task's entries whose names start with `prefix`, by name.
    pub(super) fn with_prefix<'a>(
        &'a self,
        task: TaskId,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Entry> {
        let later = self.entries.range((task, Arc::<str>::from(prefix))..).map(|(_key, it)| &**it);
        later.take_while(move |entry| entry.owner == task && entry.content.name.starts_with(prefix))
    }

    /// The pending sleeps and timeouts of all tasks.
    pub(super) fn timers(&self) -> impl Iterator<Item = &Entry> {
        self.timers.iter().filter_map(|(_due, key)| self.entries.get(key)).map(Arc::as_ref)
    }

    pub(crate) fn size(&self, task: TaskId) -> JournalSize {
        self.sizes.get(&task).copied().unwrap_or_default()
    }

    pub(crate) fn wait(&self, task: TaskId) -> Option<&Wait> {
        self.waits.get(&task).map(Arc::as_ref)
    }

    /// A task's children that are still stored, in the order of their creation.
    pub(crate) fn children(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        self.children_from(task, TaskId(0))
    }

    pub(super) fn children_from(
        &self,
        task: TaskId,
        first: TaskId,
    ) -> impl Iterator<Item = TaskId> {
        let all = self.children.range((task, first)..=(task, TaskId(u64::MAX)));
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

    /// The unfinished tasks that are being cancelled.
    pub(super) fn cancelling(&self) -> impl Iterator<Item = TaskId> {
        self.graces.iter().map(|(_end, task)| *task)
    }

    pub(super) fn ended_grace(&self, now: Time) -> Option<TaskId> {
        self.graces.get_min().filter(|(end, _task)| *end <= now).map(|(_end, task)| *task)
    }

    pub(super) fn next_cascade(&self) -> Option<TaskId> {
        self.cascades.get_min().copied()
    }

    pub(crate) fn next_timer(&self) -> Option<Time> {
        self.timers.get_min().map(|(due, _key)| *due)
    }

    /// The earliest time at which a sweep has work to do.
    pub(crate) fn next_due(&self, now: Time) -> Option<Time> {
        let timer = self.next_timer();
        let grace = self.graces.get_min().map(|(end, _task)| *end);
        [timer, grace, self.next_cascade().map(|_task| now)].into_iter().flatten().min()
    }

    pub(crate) const fn open_bytes(&self) -> u64 {
        self.open_bytes
    }

    pub(crate) const fn cold_index(&self) -> &ColdIndex {
        &self.cold
    }

    pub(crate) const fn finished(&self) -> &Shares {
        &self.finished
    }

    pub(crate) const fn kept(&self) -> &Shares {
        &self.kept
    }

    /// The tasks whose retry would continue with this one.
    pub(crate) fn retried_by(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        let later = self.retriable.range((task, (TaskId(0), Arc::<str>::from("")))..);
        later.take_while(move |(linked, _key)| *linked == task).map(|(_linked, key)| key.0)
    }

    /// The failed children and dependencies with which a retry of this task would continue.
    pub(super) fn retried_with(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        let failed = self.entries(task, 0).filter(|it| it.content.error.is_some() && !it.handled);
        failed.filter_map(|entry| entry.content.task)
    }

    /// Whether a finished task must stay in memory: its journal may still get the outcome of
    /// another task, or some of its values are still on disk.
    pub(crate) fn pins_in_memory(&self, task: TaskId) -> bool {
        let awaits_task = |entry: &Entry| entry.is_pending() && entry.content.task.is_some();
        self.size(task).cold > 0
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

    /// Like [`Self::records`], for a snapshot.
    pub(crate) fn write_records(&self, out: &mut PartsBuilder) {
        out.push_table(&self.workflows, |_task, workflow| Record::Workflow(Arc::clone(workflow)));
        out.push_table(&self.entries, |_key, entry| Record::Entry(Arc::clone(entry)));
        out.push_table(&self.waits, |_task, wait| Record::Wait(Arc::clone(wait)));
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
        let size = self.size(task);
        self.count_bytes(Some(&workflow), key, size.bytes, present);
        if present && (size.cold > 0 || size.movable_bytes > 0) {
            self.cold.update(task, size, Some(&workflow));
        }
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
        let mut all = self.size(entry.owner);
        let one = entry.size();
        if present {
            all.add(one);
        } else {
            all.remove(one);
        }
        if all.entries == 0 {
            self.sizes.remove(&entry.owner);
        } else {
            self.sizes.insert(entry.owner, all);
        }
        let workflow = self.workflows.get(&entry.owner).cloned();
        self.count_bytes(workflow.as_deref(), None, one.bytes, present);

        if let Some(cold) = &entry.cold {
            self.cold.packs.count(cold.place, present);
        }
        if one.cold > 0 || one.movable_bytes > 0 {
            self.cold.update(entry.owner, all, workflow.as_deref());
        }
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
        workflow: Option<&Workflow>,
        key: Option<(Time, TaskId)>,
        bytes: u64,
        present: bool,
    ) {
        let is_kept = workflow.is_some_and(|it| it.is_kept);
        match workflow.and_then(|it| it.namespace.as_deref()) {
            Some(_) if key.is_none() && bytes == 0 => {}
            Some(namespace) if is_kept => self.kept.count(namespace, key, bytes, present),
            Some(namespace) => self.finished.count(namespace, key, bytes, present),
            None if present => self.open_bytes += bytes,
            None => self.open_bytes -= bytes,
        }
    }

    fn hash(&mut self, record: &Record, present: bool) {
        if present { self.sum.add(record.hash()) } else { self.sum.remove(record.hash()) }
    }
}
