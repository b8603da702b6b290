//! Secondary indexes over a shard's tasks. Every index key is a function of the task's record and,
//! for ready versus delayed, of ledger time. Each change is therefore one `update`, and a restored
//! ledger rebuilds the same indexes.

use std::cmp::Reverse;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::{AgentId, Digest, Payload, Requirements, TaskId, TaskState, Time};

use super::task::{SubmitNonce, Task};

/// The waiting tasks that have the same requirements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    /// Tasks that may be leased now, in dispatch order.
    pub(crate) ready: OrdSet<(Reverse<u8>, TaskId)>,
    /// Delayed tasks, by the time that they become ready.
    pub(crate) waiting: OrdSet<(Time, Reverse<u8>, TaskId)>,
}

impl Queue {
    /// Adds a task that is ready from `from`, given that ledger time is `now`.
    fn insert(&mut self, task: &Task, from: Time, now: Time) {
        let priority = Reverse(task.spec.priority);
        if from <= now {
            self.ready.insert((priority, task.id));
        } else {
            self.waiting.insert((from, priority, task.id));
        }
    }

    /// Removes a task, and returns whether that emptied the queue.
    fn remove(&mut self, task: &Task, from: Time, now: Time) -> bool {
        let priority = Reverse(task.spec.priority);
        if from <= now {
            self.ready.remove(&(priority, task.id));
        } else {
            self.waiting.remove(&(from, priority, task.id));
        }
        self.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.waiting.is_empty()
    }

    pub(crate) fn is_ready(&self, now: Time) -> bool {
        !self.ready.is_empty() || self.waiting.get_min().is_some_and(|(from, ..)| *from <= now)
    }

    /// The tasks that may be leased at `now`, in dispatch order. The scan of delayed tasks is short,
    /// because it covers only those that became ready since the last entry.
    pub(crate) fn ready(&self, now: Time) -> impl Iterator<Item = TaskId> {
        let until = (now, Reverse(0), TaskId(u64::MAX));
        let due = self.waiting.range(..=until).map(|(_from, priority, id)| (*priority, *id));
        let mut due: Vec<_> = due.collect();
        due.sort_unstable();
        let (mut due, mut ready) =
            (due.into_iter().peekable(), self.ready.iter().copied().peekable());
        std::iter::from_fn(move || {
            let woken = due.next_if(|woken| ready.peek().is_none_or(|next| woken < next));
            woken.or_else(|| ready.next()).map(|(_priority, id)| id)
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TasksByState([OrdSet<TaskId>; TaskState::ALL.len()]);

impl TasksByState {
    pub(crate) fn of(&self, state: TaskState) -> &OrdSet<TaskId> {
        let [queued, leased, retrying, completed, dead, cancelled] = &self.0;
        match state {
            TaskState::Queued => queued,
            TaskState::Leased => leased,
            TaskState::Retrying => retrying,
            TaskState::Completed => completed,
            TaskState::DeadLetter => dead,
            TaskState::Cancelled => cancelled,
        }
    }

    fn of_mut(&mut self, state: TaskState) -> &mut OrdSet<TaskId> {
        let [queued, leased, retrying, completed, dead, cancelled] = &mut self.0;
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
    now: Time,
    /// One queue per set of requirements, ordered by namespace first. Tasks that need different
    /// agents never share a queue. Empty queues are removed.
    pub(crate) queues: OrdMap<Arc<Requirements>, Queue>,
    /// The same tasks, divided further by the name of their queue, for agents that serve only some.
    pub(crate) named: OrdMap<Arc<Requirements>, OrdMap<Arc<str>, Queue>>,
    /// All delayed tasks, by the time that they become ready.
    pub(crate) wakes: OrdSet<(Time, TaskId)>,
    /// Tasks with a deadline or a queue timeout, by the time that it passes.
    pub(super) due: OrdSet<(Time, TaskId)>,
    /// Finished tasks, by the end of their retention.
    pub(crate) expires: OrdSet<(Time, TaskId)>,
    pub(crate) leases: OrdMap<AgentId, OrdSet<TaskId>>,
    /// The leases of suspected tasks.
    pub(crate) suspects: OrdSet<(AgentId, TaskId)>,
    pub(crate) by_state: OrdMap<Arc<str>, TasksByState>,
    pub(super) keys: OrdMap<Arc<(String, String)>, TaskId>,
    pub(super) nonces: OrdMap<SubmitNonce, TaskId>,
    /// Reference counts of blobs.
    pub(crate) blobs: OrdMap<Digest, u64>,
    pub(super) open_bytes: u64,
    pub(super) finished_bytes: u64,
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
    fn of(task: &Task) -> Self {
        let (ready_from, due, expires) = (task.ready_from(), task.due(), task.expires());
        let holder = task.lease().map(|lease| lease.agent);
        Self { ready_from, due, expires, holder, state: task.state() }
    }
}

impl TaskIndex {
    pub(super) fn insert(&mut self, task: &Task) {
        if let Some(key) = key(task) {
            self.keys.insert(Arc::new(key), task.id);
        }
        if let Some(nonce) = task.nonce {
            self.nonces.insert(nonce, task.id);
        }
        self.add_ref(&task.spec.input);
        self.put(task, &IndexKeys::of(task));
    }

    /// Injected bug: drops the index of idempotency keys.
    pub(super) fn clear_keys(&mut self) {
        self.keys.clear();
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some(key) = key(task) {
            self.keys.remove(&key);
        }
        if let Some(nonce) = task.nonce {
            self.nonces.remove(&nonce);
        }
        self.drop_ref(&task.spec.input);
        self.take(task, &IndexKeys::of(task));
    }

    /// Reindexes a task after a state change. A task's specification never changes.
    pub(super) fn update(&mut self, before: &Task, after: &Task) {
        let (mut old, mut new) = (IndexKeys::of(before), IndexKeys::of(after));
        assert!(old.state != new.state, "{} was stored without a state change", after.id);
        if old.due == new.due {
            (old.due, new.due) = (None, None);
        }
        // The old and new keys are disjoint. Inserting first avoids dropping and recreating a set.
        self.put(after, &new);
        self.take(before, &old);
    }

    /// Moves delayed tasks that are due by `now` to their ready queues.
    pub(super) fn advance(&mut self, now: Time, find: impl Fn(TaskId) -> Option<Arc<Task>>) {
        let until = (now, TaskId(u64::MAX));
        let woken: Vec<_> = self.wakes.range(..=until).copied().collect();
        let before = std::mem::replace(&mut self.now, now);
        for (from, id) in woken {
            self.wakes.remove(&(from, id));
            let Some(task) = find(id) else { continue };
            self.enqueue(&task, from, now);
            self.dequeue(&task, from, before);
        }
    }

    fn enqueue(&mut self, task: &Task, from: Time, now: Time) {
        self.queues.entry(Arc::clone(&task.wanted)).or_default().insert(task, from, now);
        let named = self.named.entry(Arc::clone(&task.wanted)).or_default();
        let name = task.spec.queue.as_str();
        match named.get_mut(name) {
            Some(queue) => queue.insert(task, from, now),
            None => named.entry(name.into()).or_default().insert(task, from, now),
        }
    }

    fn dequeue(&mut self, task: &Task, from: Time, now: Time) {
        let name = task.spec.queue.as_str();
        if self.queues.get_mut(&task.wanted).is_some_and(|all| all.remove(task, from, now)) {
            self.queues.remove(&task.wanted);
            self.named.remove(&task.wanted);
        } else if let Some(named) = self.named.get_mut(&task.wanted)
            && named.get_mut(name).is_some_and(|queue| queue.remove(task, from, now))
        {
            named.remove(name);
        }
    }

    /// Returns the queue's shared copy of the requirements, or a new `Arc` if there is no queue.
    pub(super) fn shared(&self, wanted: Requirements) -> Arc<Requirements> {
        let known = self.queues.get_key_value(&wanted).map(|(known, _queue)| Arc::clone(known));
        known.unwrap_or_else(|| Arc::new(wanted))
    }

    /// A namespace's task ids after `after`, ascending, optionally only those in `state`.
    pub(crate) fn ids(
        &self,
        namespace: &str,
        state: Option<TaskState>,
        after: Option<TaskId>,
    ) -> impl Iterator<Item = TaskId> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let states = TaskState::ALL.into_iter().filter(move |one| state.is_none_or(|s| s == *one));
        let sets = self.by_state.get(namespace).into_iter();
        let sets = sets.flat_map(move |by_state| states.clone().map(|one| by_state.of(one)));
        let mut heads: Vec<_> =
            sets.map(|set| set.range((from, Bound::Unbounded)).copied().peekable()).collect();
        std::iter::from_fn(move || {
            let heads = heads.iter_mut().filter_map(|ids| ids.peek().copied().map(|id| (id, ids)));
            heads.min_by_key(|(id, _ids)| *id).and_then(|(_id, ids)| ids.next())
        })
    }

    pub(crate) fn count(set: &OrdSet<TaskId>) -> u64 {
        u64::try_from(set.len()).unwrap_or(u64::MAX)
    }

    fn put(&mut self, task: &Task, keys: &IndexKeys) {
        if let Some(from) = keys.ready_from {
            self.enqueue(task, from, self.now);
            if from > self.now {
                self.wakes.insert((from, task.id));
            }
        }
        if let Some(due) = keys.due {
            self.due.insert((due, task.id));
        }
        if let Some(expires) = keys.expires {
            self.expires.insert((expires, task.id));
        }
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
        *self.bytes_of(keys.state) += task.inline_bytes();
        if !self.by_state.contains_key(task.spec.namespace.as_str()) {
            self.by_state.insert(task.spec.namespace.as_str().into(), TasksByState::default());
        }
        if let Some(by_state) = self.by_state.get_mut(task.spec.namespace.as_str()) {
            by_state.of_mut(keys.state).insert(task.id);
        }
    }

    fn take(&mut self, task: &Task, keys: &IndexKeys) {
        if let Some(from) = keys.ready_from {
            self.dequeue(task, from, self.now);
            if from > self.now {
                self.wakes.remove(&(from, task.id));
            }
        }
        if let Some(due) = keys.due {
            self.due.remove(&(due, task.id));
        }
        if let Some(expires) = keys.expires {
            self.expires.remove(&(expires, task.id));
        }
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
        pending_blobs(task, keys).iter().for_each(|blob| self.drop_blob(blob));
        let bytes = self.bytes_of(keys.state);
        *bytes = bytes.saturating_sub(task.inline_bytes());
        let emptied = self.by_state.get_mut(task.spec.namespace.as_str()).is_some_and(|by_state| {
            by_state.of_mut(keys.state).remove(&task.id);
            TaskState::ALL.into_iter().all(|state| by_state.of(state).is_empty())
        });
        if emptied {
            self.by_state.remove(task.spec.namespace.as_str());
        }
    }

    const fn bytes_of(&mut self, state: TaskState) -> &mut u64 {
        if state.is_final() { &mut self.finished_bytes } else { &mut self.open_bytes }
    }

    fn add_ref(&mut self, payload: &Payload) {
        if let Payload::Blob { digest, .. } = payload {
            *self.blobs.entry(*digest).or_default() += 1;
        }
    }

    fn drop_ref(&mut self, payload: &Payload) {
        if let Payload::Blob { digest, .. } = payload {
            self.drop_blob(digest);
        }
    }

    fn drop_blob(&mut self, digest: &Digest) {
        let unused = self.blobs.get_mut(digest).is_some_and(|count| {
            *count = count.saturating_sub(1);
            *count == 0
        });
        if unused {
            self.blobs.remove(digest);
        }
    }
}

fn pending_blobs<'a>(task: &'a Task, keys: &IndexKeys) -> &'a [Digest] {
    if keys.state.is_final() { &[] } else { &task.blobs }
}

pub(super) fn key(task: &Task) -> Option<(String, String)> {
    task.spec.idempotency_key.clone().map(|key| (task.spec.namespace.clone(), key))
}
