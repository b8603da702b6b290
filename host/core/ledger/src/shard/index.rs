//! Secondary indexes over a shard's tasks. Every index key is a function of the task's record and,
//! for ready versus delayed, of ledger time. Each change is therefore one `update`, and a restored
//! ledger rebuilds the same indexes.

use std::cmp::Reverse;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::queue::ScopedName;
use quorate_types::{AgentId, Digest, Payload, Requirements, TaskId, TaskState, Time};

use super::fairness::Hint;
use super::identities::Identities;
use super::queues::QueueTable;
use super::shares::Shares;
use super::task::Task;
use super::task_set::{Block, TaskSet};
use crate::clock::ClockOffset;
use crate::maps::{count_down, slot};

/// The waiting tasks that have the same requirements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    /// Tasks that may be leased now, in dispatch order.
    pub(crate) ready: TaskSet<Reverse<u8>>,
    /// Delayed tasks, by the time that they become ready.
    pub(crate) waiting: TaskSet<(Time, Reverse<u8>)>,
}

impl Queue {
    /// Adds a task that is ready from `from`, given that ledger time is `now`.
    fn insert(&mut self, task: &Task, from: Time, now: Time) {
        let priority = Reverse(task.spec.priority);
        if from <= now {
            self.ready.insert(priority, task.id);
        } else {
            self.waiting.insert((from, priority), task.id);
        }
    }

    /// Removes a task, and returns whether that emptied the queue.
    fn remove(&mut self, task: &Task, from: Time, now: Time) -> bool {
        let priority = Reverse(task.spec.priority);
        if from <= now {
            self.ready.remove(priority, task.id);
        } else {
            self.waiting.remove((from, priority), task.id);
        }
        self.ready.is_empty() && self.waiting.is_empty()
    }

    /// The delayed tasks that are due by `now`.
    fn due(&self, now: Time) -> impl Iterator<Item = Block<(Time, Reverse<u8>)>> {
        self.waiting.blocks().take_while(move |block| block.key().0 <= now)
    }

    /// Makes the delayed tasks that are due by `now` ready.
    fn wake(&mut self, now: Time) {
        let due: Vec<_> = self.due(now).collect();
        for block in due {
            self.waiting.remove_block(block);
            self.ready.insert_block(block.with_key(block.key().1));
        }
    }

    pub(crate) fn is_ready(&self, now: Time) -> bool {
        !self.ready.is_empty() || self.due(now).next().is_some()
    }

    /// The tasks that may be leased at `now`, in dispatch order. The scan of delayed tasks is short,
    /// because it covers only those that became ready since the last entry.
    pub(crate) fn ready(&self, now: Time) -> impl Iterator<Item = TaskId> {
        let mut due = TaskSet::default();
        self.due(now).for_each(|block| due.insert_block(block.with_key(block.key().1)));
        let due: Vec<_> = due.blocks().collect();
        let mut due = due.into_iter().flat_map(Block::tasks).peekable();
        let mut ready = self.ready.iter().peekable();
        std::iter::from_fn(move || {
            let woken = due.next_if(|woken| ready.peek().is_none_or(|next| woken < next));
            woken.or_else(|| ready.next()).map(|(_priority, id)| id)
        })
    }
}

/// Waiting tasks, by their requirements and then by the name of their queue.
type NamedQueues = OrdMap<Arc<Requirements>, OrdMap<Arc<str>, Queue>>;

/// The time at which delayed tasks become ready, their requirements, and the name of their queue.
type Wake = (Time, Arc<Requirements>, Arc<str>);

fn wake_of(task: &Task, from: Time) -> Wake {
    (from, Arc::clone(task.wanted()), task.spec.queue.as_str().into())
}

/// Removes the parts of a named queue, one for each set of requirements, and returns them.
fn take_parts(from: &mut NamedQueues, id: &ScopedName) -> Vec<(Arc<Requirements>, Queue)> {
    let name = id.name.as_str();
    let parts = from.iter().filter(|(wanted, _named)| wanted.namespace == id.namespace);
    let parts: Vec<_> = parts
        .filter_map(|(wanted, named)| Some((Arc::clone(wanted), named.get(name)?.clone())))
        .collect();
    parts.iter().for_each(|(wanted, _part)| drop_part(from, wanted, name));
    parts
}

fn drop_part(from: &mut NamedQueues, wanted: &Arc<Requirements>, name: &str) {
    let emptied = from.get_mut(wanted).is_some_and(|named| {
        named.remove(name);
        named.is_empty()
    });
    if emptied {
        from.remove(wanted);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TasksByState {
    sets: [TaskSet; TaskState::ALL.len()],
    /// The time at which a task without a fairness key last got or gave up a slot.
    pub(crate) unkeyed_served: Hint<Time>,
}

impl TasksByState {
    pub(crate) fn of(&self, state: TaskState) -> &TaskSet {
        let [queued, leased, retrying, completed, dead, cancelled] = &self.sets;
        match state {
            TaskState::Queued => queued,
            TaskState::Leased => leased,
            TaskState::Retrying => retrying,
            TaskState::Completed => completed,
            TaskState::DeadLetter => dead,
            TaskState::Cancelled => cancelled,
        }
    }

    fn of_mut(&mut self, state: TaskState) -> &mut TaskSet {
        let [queued, leased, retrying, completed, dead, cancelled] = &mut self.sets;
        match state {
            TaskState::Queued => queued,
            TaskState::Leased => leased,
            TaskState::Retrying => retrying,
            TaskState::Completed => completed,
            TaskState::DeadLetter => dead,
            TaskState::Cancelled => cancelled,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskIndex {
    /// Tasks that are ready at this time or earlier are in `ready`, and others in `waiting`.
    pub(super) now: Time,
    /// Turns appointments into the ledger times by which they are indexed.
    pub(super) offset: ClockOffset,
    /// One queue per set of requirements, ordered by namespace first. Tasks that need different
    /// agents never share a queue. Empty queues are removed. Tasks with a fairness key wait in the
    /// shard's `keys` instead.
    pub(crate) queues: OrdMap<Arc<Requirements>, Queue>,
    /// The same tasks, divided further by the name of their queue, for agents that serve only some.
    pub(crate) named: NamedQueues,
    /// The waiting tasks of paused queues, which are in neither `queues` nor `named`.
    held: NamedQueues,
    pub(crate) by_queue: QueueTable,
    /// The number of delayed tasks that become ready together.
    pub(crate) wakes: OrdMap<Wake, u64>,
    /// Tasks with a deadline or a queue timeout, by the time that it passes.
    pub(super) due: OrdSet<(Time, TaskId)>,
    /// Finished tasks, by the end of their retention, and weighed by their inline content.
    pub(crate) expires: Shares,
    pub(crate) leases: OrdMap<AgentId, OrdSet<TaskId>>,
    /// The leases of suspected tasks.
    pub(crate) suspects: OrdSet<(AgentId, TaskId)>,
    pub(crate) by_state: OrdMap<Arc<str>, TasksByState>,
    pub(super) identities: Identities,
    /// Reference counts of blobs.
    pub(crate) blobs: OrdMap<Digest, u64>,
    pub(super) open_bytes: u64,
    /// The memory of the tasks that could be archived.
    pub(super) completed_bytes: u64,
}

/// The index keys of a task that change with its state.
struct IndexKeys {
    ready_from: Option<Time>,
    due: Option<Time>,
    expires: Option<Time>,
    holder: Option<AgentId>,
    state: TaskState,
}

impl IndexKeys {
    fn of(task: &Task, offset: ClockOffset) -> Self {
        let (ready_from, due, expires) =
            (task.ready_from(offset), task.due(offset), task.expires());
        let holder = task.lease().map(|lease| lease.agent);
        Self { ready_from, due, expires, holder, state: task.state() }
    }
}

impl TaskIndex {
    pub(super) fn insert(&mut self, task: &Task) {
        self.identities.insert(task);
        self.add_ref(&task.spec.input);
        self.put(task, &IndexKeys::of(task, self.offset));
    }

    pub(super) fn remove(&mut self, task: &Task) {
        self.identities.remove(task);
        self.drop_ref(&task.spec.input);
        self.take(task, &IndexKeys::of(task, self.offset));
    }

    /// Reindexes a task after a state change. A task's specification never changes.
    pub(super) fn update(&mut self, before: &Task, after: &Task) {
        let (mut old, mut new) =
            (IndexKeys::of(before, self.offset), IndexKeys::of(after, self.offset));
        assert!(old.state != new.state, "{} was stored without a state change", after.id);
        if old.due == new.due {
            (old.due, new.due) = (None, None);
        }
        // The old and new keys are disjoint. Inserting first avoids dropping and recreating a set.
        self.put(after, &new);
        self.take(before, &old);
    }

    /// Moves delayed tasks that are due by `now` to their ready queues.
    pub(super) fn advance(&mut self, now: Time) {
        self.now = now;
        while let Some((wake, count)) =
            self.wakes.get_min().filter(|(wake, _count)| wake.0 <= now).cloned()
        {
            self.wakes.remove(&wake);
            let (_from, wanted, name) = wake;
            let parts = [&mut self.named, &mut self.held].into_iter();
            let parts = parts.filter_map(|by_name| by_name.get_mut(&wanted)?.get_mut(&name));
            parts.chain(self.queues.get_mut(&wanted)).for_each(|queue| queue.wake(now));
            self.by_queue.count_woken(&wanted.namespace, &name, count);
        }
    }

    fn enqueue(&mut self, task: &Task, from: Time, now: Time) {
        if task.spec.fairness_key().is_some() {
            return;
        }
        let by_name = if self.by_queue.is_paused(&task.spec) {
            &mut self.held
        } else {
            self.queues.entry(Arc::clone(task.wanted())).or_default().insert(task, from, now);
            &mut self.named
        };
        let named = by_name.entry(Arc::clone(task.wanted())).or_default();
        let name = task.spec.queue.as_str();
        match named.get_mut(name) {
            Some(queue) => queue.insert(task, from, now),
            None => named.entry(name.into()).or_default().insert(task, from, now),
        }
    }

    fn dequeue(&mut self, task: &Task, from: Time, now: Time) {
        if task.spec.fairness_key().is_some() {
            return;
        }
        let by_name = if self.by_queue.is_paused(&task.spec) {
            &mut self.held
        } else {
            if self.queues.get_mut(task.wanted()).is_some_and(|all| all.remove(task, from, now)) {
                self.queues.remove(task.wanted());
            }
            &mut self.named
        };
        let name = task.spec.queue.as_str();
        let queue = by_name.get_mut(task.wanted()).and_then(|named| named.get_mut(name));
        if queue.is_some_and(|queue| queue.remove(task, from, now)) {
            drop_part(by_name, task.wanted(), name);
        }
    }

    /// Hides a queue's waiting tasks from placement. Blocks of tasks are touched only where
    /// another queue has tasks with the same requirements.
    pub(super) fn hold(&mut self, id: &ScopedName) {
        for (wanted, part) in take_parts(&mut self.named, id) {
            if !self.named.contains_key(&wanted) {
                self.queues.remove(&wanted);
            } else if let Some(all) = self.queues.get_mut(&wanted) {
                part.ready.blocks().for_each(|block| all.ready.remove_block(block));
                part.waiting.blocks().for_each(|block| all.waiting.remove_block(block));
            }
            self.held.entry(wanted).or_default().insert(id.name.as_str().into(), part);
        }
    }

    /// Undoes [`Self::hold`].
    pub(super) fn release(&mut self, id: &ScopedName) {
        for (wanted, part) in take_parts(&mut self.held, id) {
            if let Some(all) = self.queues.get_mut(&wanted) {
                part.ready.blocks().for_each(|block| all.ready.insert_block(block));
                part.waiting.blocks().for_each(|block| all.waiting.insert_block(block));
            } else {
                self.queues.insert(Arc::clone(&wanted), part.clone());
            }
            self.named.entry(wanted).or_default().insert(id.name.as_str().into(), part);
        }
    }

    fn put(&mut self, task: &Task, keys: &IndexKeys) {
        self.by_queue.add(task, keys.ready_from, self.now);
        if let Some(from) = keys.ready_from {
            self.enqueue(task, from, self.now);
            if from > self.now {
                *self.wakes.entry(wake_of(task, from)).or_default() += 1;
            }
        }
        if let Some(due) = keys.due {
            self.due.insert((due, task.id));
        }
        self.count_content(task, keys, true);
        if let Some(holder) = keys.holder {
            self.leases.entry(holder).or_default().insert(task.id);
            if task.recovery().suspected {
                self.suspects.insert((holder, task.id));
            }
        }
        if let Some(result) = task.result() {
            self.add_ref(result);
        }
        for blob in pending_blobs(task, keys) {
            *self.blobs.entry(*blob).or_default() += 1;
        }
        slot(&mut self.by_state, &task.spec.namespace).of_mut(keys.state).insert((), task.id);
    }

    fn take(&mut self, task: &Task, keys: &IndexKeys) {
        self.by_queue.remove(task, keys.ready_from, self.now);
        if let Some(from) = keys.ready_from {
            self.dequeue(task, from, self.now);
            if from > self.now {
                count_down(&mut self.wakes, &wake_of(task, from));
            }
        }
        if let Some(due) = keys.due {
            self.due.remove(&(due, task.id));
        }
        self.count_content(task, keys, false);
        if let Some(holder) = keys.holder {
            if task.recovery().suspected {
                self.suspects.remove(&(holder, task.id));
            }
            let emptied = self.leases.get_mut(&holder).is_some_and(|held| {
                held.remove(&task.id);
                held.is_empty()
            });
            if emptied {
                self.leases.remove(&holder);
            }
        }
        if let Some(result) = task.result() {
            self.drop_ref(result);
        }
        pending_blobs(task, keys).iter().for_each(|blob| count_down(&mut self.blobs, blob));
        let emptied = self.by_state.get_mut(task.spec.namespace.as_str()).is_some_and(|by_state| {
            by_state.of_mut(keys.state).remove((), task.id);
            TaskState::ALL.into_iter().all(|state| by_state.of(state).is_empty())
        });
        if emptied {
            self.by_state.remove(task.spec.namespace.as_str());
        }
    }

    fn count_content(&mut self, task: &Task, keys: &IndexKeys, present: bool) {
        let (bytes, memory) = (task.inline_bytes(), super::archive::memory_of(task).unwrap_or(0));
        self.completed_bytes =
            if present { self.completed_bytes + memory } else { self.completed_bytes - memory };
        match keys.expires {
            Some(at) => {
                self.expires.count(&task.spec.namespace, Some((at, task.id)), bytes, present)
            }
            None if present => self.open_bytes += bytes,
            None => self.open_bytes = self.open_bytes.saturating_sub(bytes),
        }
    }

    pub(super) fn add_ref(&mut self, payload: &Payload) {
        if let Payload::Blob { digest, .. } = payload {
            *self.blobs.entry(*digest).or_default() += 1;
        }
    }

    pub(super) fn drop_ref(&mut self, payload: &Payload) {
        if let Payload::Blob { digest, .. } = payload {
            count_down(&mut self.blobs, digest);
        }
    }
}

fn pending_blobs<'a>(task: &'a Task, keys: &IndexKeys) -> &'a [Digest] {
    if keys.state.is_final() { &[] } else { &task.progress().blobs }
}
