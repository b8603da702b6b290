//! The tasks that wait for an agent, in dispatch order, and the queues that are paused. Every shard
//! pauses its own part of a queue.
//!
//! A task's place is a function of its record and, for ready versus delayed, of ledger time.

mod totals;

use std::cmp::Reverse;
use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::queue::ScopedName;
use quorate_types::{RequestError, Requirements, TaskId, TaskState, Time};

use self::totals::QueueTable;
use super::task::Task;
use super::task_set::{Block, TaskSet};
use super::transition::Transition;
use crate::limits::{PAUSED_QUEUES_MAX, check_name};
use crate::maps::count_down;
use crate::outcome::{Outcome, StepResult};
use crate::set_hash::{RecordHash, SetHash, canonical};
use crate::stores::{Store, Usage};

canonical!(ScopedName { namespace, name });

fn paused_hash(queue: &ScopedName) -> RecordHash {
    RecordHash::of("paused-queue", queue)
}

/// The waiting tasks that have the same requirements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    /// Tasks that may be leased now, in dispatch order.
    ready: TaskSet<Reverse<u8>>,
    /// Delayed tasks, by the time that they become ready.
    waiting: TaskSet<(Time, Reverse<u8>)>,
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

    #[cfg(test)]
    pub(crate) const fn has_delayed(&self) -> bool {
        !self.waiting.is_empty()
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
pub(crate) struct Queues {
    /// Tasks that are ready at this time or earlier are in `ready`, and others in `waiting`.
    now: Time,
    /// One queue per set of requirements, ordered by namespace first. Tasks that need different
    /// agents never share a queue. Empty queues are removed. Tasks with a fairness key wait in the
    /// `fairness` part instead.
    queues: OrdMap<Arc<Requirements>, Queue>,
    /// The same tasks, divided further by the name of their queue, for agents that serve only some.
    named: NamedQueues,
    /// The waiting tasks of paused queues, which are in neither `queues` nor `named`.
    held: NamedQueues,
    by_queue: QueueTable,
    /// The number of delayed tasks that become ready together.
    wakes: OrdMap<Wake, u64>,
    /// The digest of the paused queues.
    sum: SetHash,
}

/// Reads.
impl Queues {
    /// Ledger time, as far as the queues have advanced.
    pub(super) const fn now(&self) -> Time {
        self.now
    }

    /// The waiting tasks that have no fairness key and are not paused, by their requirements.
    pub(crate) const fn by_requirements(&self) -> &OrdMap<Arc<Requirements>, Queue> {
        &self.queues
    }

    /// The same tasks, divided further by the name of their queue.
    pub(crate) const fn named(&self) -> &NamedQueues {
        &self.named
    }

    pub(crate) const fn totals(&self) -> &QueueTable {
        &self.by_queue
    }

    /// The earliest time after `now` at which a delayed task becomes ready.
    pub(crate) fn next_wake(&self, now: Time) -> Option<Time> {
        self.wakes.keys().map(|(from, ..)| *from).find(|from| *from > now)
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.by_queue.paused().iter().map(paused_hash).collect()
    }
}

/// Changes.
impl Queues {
    pub(super) fn on_transition(&mut self, transition: &Transition<'_>) {
        let Transition { before, after, now, offset } = *transition;
        if let Some(task) = after {
            let ready_from = task.ready_from(offset);
            self.by_queue.add(task, ready_from, now);
            if let Some(from) = ready_from {
                self.enqueue(task, from, now);
                if from > now {
                    *self.wakes.entry(wake_of(task, from)).or_default() += 1;
                }
            }
        }

        if let Some(task) = before {
            let ready_from = task.ready_from(offset);
            self.by_queue.remove(task, ready_from, now);
            if let Some(from) = ready_from {
                self.dequeue(task, from, now);
                if from > now {
                    count_down(&mut self.wakes, &wake_of(task, from));
                }
            }
        }
    }

    /// Adds archived tasks to a queue's totals, or removes them.
    pub(super) fn count_archived(
        &mut self,
        namespace: &str,
        name: &str,
        state: TaskState,
        tasks: u64,
        present: bool,
    ) {
        self.by_queue.count_archived(namespace, name, state, tasks, present);
    }

    /// Moves delayed tasks that are due by `now` to their ready queues.
    pub(super) fn advance(&mut self, now: Time) {
        self.now = now;
        while let Some((wake, count)) =
            self.wakes.get_min().filter(|(wake, _count)| wake.0 <= now).cloned()
        {
            self.wakes.remove(&wake);
            let (from, wanted, name) = wake;
            let parts = [&mut self.named, &mut self.held].into_iter();
            let parts = parts.filter_map(|by_name| by_name.get_mut(&wanted)?.get_mut(&name));
            parts.chain(self.queues.get_mut(&wanted)).for_each(|queue| queue.wake(now));
            self.by_queue.count_woken(&wanted.namespace, &name, from, count);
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

    pub(crate) fn usage(&self) -> Usage {
        Store::PausedQueues.usage(self.by_queue.paused().len(), PAUSED_QUEUES_MAX)
    }

    pub(super) fn pause(&mut self, queue: ScopedName, paused: bool) -> StepResult {
        check_name("namespace", &queue.namespace)?;
        check_name("queue", &queue.name)?;
        let known = self.by_queue.paused();
        if paused && known.len() >= PAUSED_QUEUES_MAX && !known.contains(&queue) {
            return Err(RequestError::Full {
                what: format!("the table of {PAUSED_QUEUES_MAX} paused queues"),
                next: "resume a queue first".to_owned(),
            });
        }
        self.store_pause(queue, paused);
        Ok(Outcome::Done)
    }

    pub(super) fn store_pause(&mut self, queue: ScopedName, paused: bool) {
        if self.by_queue.paused().contains(&queue) == paused {
            return;
        }

        if paused {
            self.sum.add(paused_hash(&queue));
            self.hold(&queue);
        } else {
            self.sum.remove(paused_hash(&queue));
            self.release(&queue);
        }
        self.by_queue.set_paused(queue, paused);
    }

    /// Hides a queue's waiting tasks from placement. Blocks of tasks are touched only where
    /// another queue has tasks with the same requirements.
    fn hold(&mut self, id: &ScopedName) {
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
    fn release(&mut self, id: &ScopedName) {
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
}
