//! The watches of particular tasks. They are indexed by task, so an event costs the others nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::{Event, EventKind, EventRevision, GroupId, Index, RequestError, TaskId};

use super::events::too_slow;
use crate::queue::Queue;

/// A watch may have this many unread events, and two more per task for a lease and an end. A further
/// event ends the watch with an error.
const UNREAD_BASE: usize = 64;

type Item = Result<Event, RequestError>;

#[derive(Default)]
struct Table {
    /// The queue of each watch, by task and number of the watch.
    queues: BTreeMap<(TaskId, u64), Queue<Item>>,
    last_number: u64,
}

/// Clones share the watches.
#[derive(Clone, Default)]
pub(super) struct TaskWatchers(Arc<Mutex<Table>>);

impl TaskWatchers {
    pub(super) fn watch(&self, tasks: &BTreeSet<TaskId>) -> TaskWatch {
        let queue = Queue::new(UNREAD_BASE + 2 * tasks.len());
        let mut table = self.0.lock();
        table.last_number += 1;

        let number = table.last_number;
        table.queues.extend(tasks.iter().map(|task| ((*task, number), queue.clone())));
        TaskWatch { watchers: self.clone(), number, tasks: tasks.iter().copied().collect(), queue }
    }

    /// Delivers the events of one entry, which follows the revision `before`.
    pub(super) fn deliver(
        &self,
        before: &EventRevision,
        group: GroupId,
        index: Index,
        kinds: &[EventKind],
    ) {
        let table = self.0.lock();
        for (ordinal, kind) in (0..).zip(kinds) {
            let EventKind::Task { task, .. } = kind else { continue };
            for (_key, queue) in table.queues.range((*task, 0)..=(*task, u64::MAX)) {
                let mut revision = before.clone();
                revision.advance(group, (index, ordinal));
                if queue.push(Ok(Event { revision, kind: kind.clone() })).is_err() {
                    fail(queue, too_slow);
                }
            }
        }
    }

    /// Ends all watches, because they may have missed events.
    pub(super) fn on_snapshot(&self) {
        let error = || RequestError::Compacted("the event history before a snapshot".to_owned());
        self.0.lock().queues.values().for_each(|queue| fail(queue, error));
    }
}

fn fail(queue: &Queue<Item>, error: fn() -> RequestError) {
    if !queue.is_closed() {
        queue.push_always(Err(error()));
        queue.close();
    }
}

/// The events of some tasks. Dropping it ends the watch.
pub(crate) struct TaskWatch {
    watchers: TaskWatchers,
    number: u64,
    tasks: Vec<TaskId>,
    queue: Queue<Item>,
}

impl Source<Item> for TaskWatch {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Item>> {
        Box::pin(self.queue.pop())
    }
}

impl Drop for TaskWatch {
    fn drop(&mut self) {
        let mut table = self.watchers.0.lock();
        for task in &self.tasks {
            table.queues.remove(&(*task, self.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::TaskState;

    use super::*;
    use crate::inbox::events::EventLog;

    fn completed(task: u64) -> EventKind {
        EventKind::Task {
            task: TaskId(task),
            namespace: "default".to_owned(),
            state: TaskState::Completed,
            agent: None,
            token: None,
            attempt: 1,
            policy_epoch: None,
            reason: None,
            result: None,
            labels: Default::default(),
        }
    }

    fn watch(log: &EventLog, task: u64) -> TaskWatch {
        log.watch_tasks(&[TaskId(task)].into()).0
    }

    #[test]
    fn event_reaches_only_the_watches_of_its_task() {
        let log = EventLog::default();
        let watches: Vec<_> = (0..1000).map(|task| watch(&log, task)).collect();
        log.append(GroupId(0), Index(4), &[completed(5000), completed(7)].into());

        assert_eq!(watches.iter().map(|watch| watch.queue.len()).sum::<usize>(), 1);
        let event = watches[7].queue.try_pop().expect("an item").expect("an event");
        assert_eq!(event.revision.to_string(), "0-4.1");

        let watchers = watches[0].watchers.clone();
        drop(watches);
        assert!(watchers.0.lock().queues.is_empty());
    }

    #[test]
    fn watch_that_misses_events_ends_with_an_error() {
        let log = EventLog::default();
        let slow = watch(&log, 1);
        let idle = watch(&log, 2);
        log.append(GroupId(0), Index(1), &vec![completed(1); 100].into());
        log.skip_to(GroupId(0), Index(9));

        assert_eq!(std::iter::from_fn(|| slow.queue.try_pop()).last(), Some(Err(too_slow())));
        assert!(matches!(idle.queue.try_pop(), Some(Err(RequestError::Compacted(_)))));
    }
}
