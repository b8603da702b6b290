//! Retains recent log events for watchers.
//!
//! Every node orders one group's events identically, and a revision holds a position per group, so
//! a watcher can resume on any node.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_types::revision::EventPosition;
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::{Event, EventKind, EventRevision, GroupId, Index, RequestError};

use crate::queue::Queue;

/// Events retained: 64 MiB at 1 KiB each, or a few seconds at peak load.
const RETAINED_MAX: usize = 65_536;
/// Events that a watcher may lag behind before it must list again.
const WATCHER_LAG: usize = 16_384;

type Item = Result<Event, RequestError>;

struct RetainedEvent {
    group: GroupId,
    position: EventPosition,
    kind: EventKind,
}

/// A subscriber. It receives only events after `seen`, since a lagging node applies older ones.
struct Watcher {
    seen: EventRevision,
    queue: Queue<Item>,
}

#[derive(Default)]
struct EventLogState {
    retained: VecDeque<RetainedEvent>,
    newest: EventRevision,
    /// Events up to and including this revision are no longer retained.
    compacted: EventRevision,
    watchers: Vec<Watcher>,
}

/// The recent events of all groups. Clones share state.
#[derive(Clone, Default)]
pub struct EventLog(Arc<Mutex<EventLogState>>);

impl std::fmt::Debug for EventLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let retained = self.lock().retained.len();
        f.debug_struct("EventLog").field("retained", &retained).finish_non_exhaustive()
    }
}

impl EventLog {
    /// Appends the events of one log entry.
    pub fn append(&self, group: GroupId, index: Index, kinds: &[EventKind]) {
        if kinds.is_empty() {
            return;
        }
        let mut state = self.lock();
        for (ordinal, kind) in (0_u32..).zip(kinds) {
            let retained = RetainedEvent { group, position: (index, ordinal), kind: kind.clone() };
            state.watchers.retain_mut(|watcher| watcher.offer(&retained));
            state.newest.advance(group, retained.position);
            state.retained.push_back(retained);
        }
        while state.retained.len() > RETAINED_MAX {
            if let Some(RetainedEvent { group, position, .. }) = state.retained.pop_front() {
                state.compacted.advance(group, position);
            }
        }
    }

    /// Records that a snapshot replaced a group's entries up to `index`, whose events are unknown.
    pub fn skip_to(&self, group: GroupId, index: Index) {
        let position = (index, u32::MAX);
        let mut state = self.lock();
        state.retained.retain(|retained| retained.group != group);
        state.newest.advance(group, position);
        state.compacted.advance(group, position);
        state.watchers.retain(|watcher| {
            let missed = watcher.seen.at(group) < Some(position);
            if missed {
                end(&watcher.queue, "the event history before a snapshot");
            }
            !missed
        });
    }

    /// Watches the events after a revision, or from now on if it is `None`.
    pub fn watch(&self, after: Option<EventRevision>) -> Watch {
        let queue = Queue::new(RETAINED_MAX + WATCHER_LAG);
        let mut state = self.lock();
        let seen = after.unwrap_or_else(|| state.newest.clone());
        if state.compacted.positions().any(|(group, position)| seen.at(group) < Some(position)) {
            end(&queue, "the event history after that revision");
            return Watch(queue);
        }
        let mut watcher = Watcher { seen, queue: queue.clone() };
        // The queue is large enough for all retained events.
        if state.retained.iter().all(|retained| watcher.offer(retained)) {
            state.watchers.push(watcher);
        }
        Watch(queue)
    }

    fn lock(&self) -> MutexGuard<'_, EventLogState> {
        self.0.lock()
    }
}

impl Watcher {
    /// Queues an event unless it was seen. Returns false if the watcher is gone or too slow.
    fn offer(&mut self, RetainedEvent { group, position, kind }: &RetainedEvent) -> bool {
        if self.queue.is_closed() {
            return false;
        }
        if self.seen.at(*group) >= Some(*position) {
            return true;
        }
        self.seen.advance(*group, *position);
        let event = Event { revision: self.seen.clone(), kind: kind.clone() };
        if self.queue.push(Ok(event)).is_err() {
            end(&self.queue, "the watcher is too slow: an event");
            return false;
        }
        true
    }
}

fn end(watcher: &Queue<Item>, what: &str) {
    watcher.push_always(Err(RequestError::Compacted(what.to_owned())));
    watcher.close();
}

/// A stream of events. Dropping it ends the watch.
#[derive(Debug)]
pub struct Watch(Queue<Item>);

impl Source<Item> for Watch {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Item>> {
        Box::pin(self.0.pop())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{AgentId, Incarnation};

    use super::*;

    const G0: GroupId = GroupId(0);
    const G1: GroupId = GroupId(1);

    fn down(agent: u64) -> EventKind {
        let reason = "test".to_owned();
        EventKind::AgentDown { agent: AgentId(agent), incarnation: Incarnation(1), reason }
    }

    fn revision(text: &str) -> Option<EventRevision> {
        Some(text.parse().expect("a revision"))
    }

    fn received(watch: &Watch) -> Vec<String> {
        std::iter::from_fn(|| watch.0.try_pop())
            .map(|item| item.expect("stored").revision.to_string())
            .collect()
    }

    #[test]
    fn watch_resumes_after_revision() {
        let log = EventLog::default();
        log.append(G0, Index(1), &[down(1), down(2)]);
        let watch = log.watch(revision("0-1.0"));
        log.append(G0, Index(2), &[down(3)]);
        assert_eq!(received(&watch), ["0-1.1", "0-2.0"]);
    }

    #[test]
    fn lagging_node_delivers_no_duplicates() {
        let log = EventLog::default();
        let watch = log.watch(revision("0-7.0"));
        log.append(G0, Index(6), &[down(1)]);
        log.append(G0, Index(7), &[down(2), down(3)]);
        assert_eq!(received(&watch), ["0-7.1"]);
    }

    #[test]
    fn watch_resumes_across_group_interleavings() {
        let (here, there) = (EventLog::default(), EventLog::default());
        let watch = here.watch(None);
        here.append(G0, Index(1), &[down(1)]);
        here.append(G1, Index(5), &[down(2)]);
        here.append(G0, Index(2), &[down(3)]);
        let seen = received(&watch);
        assert_eq!(seen, ["0-1.0", "0-1.0_1-5.0", "0-2.0_1-5.0"]);
        there.append(G1, Index(5), &[down(2)]);
        there.append(G1, Index(6), &[down(4)]);
        there.append(G0, Index(1), &[down(1)]);
        there.append(G0, Index(2), &[down(3)]);
        let left = received(&there.watch(revision(&seen[1])));
        assert_eq!(left, ["0-1.0_1-6.0", "0-2.0_1-6.0"], "each event arrives exactly once");
    }

    #[test]
    fn watch_from_now_includes_idle_groups() {
        let log = EventLog::default();
        log.append(G0, Index(3), &[down(1)]);
        let watch = log.watch(None);
        log.append(G1, Index(1), &[down(2)]);
        assert_eq!(received(&watch), ["0-3.0_1-1.0"]);
    }

    #[test]
    fn compacted_revision_is_rejected() {
        let log = EventLog::default();
        log.skip_to(G0, Index(5));
        let watch = log.watch(revision("0-3.0"));
        assert!(matches!(watch.0.try_pop(), Some(Err(RequestError::Compacted(_)))));
        assert!(watch.0.is_closed());
        let other = log.watch(revision("1-9.0"));
        assert!(
            matches!(other.0.try_pop(), Some(Err(RequestError::Compacted(_)))),
            "nothing seen of g0"
        );
        let ahead = log.watch(revision("0-6.0"));
        log.skip_to(G0, Index(6));
        assert!(ahead.0.is_closed(), "an event of entry 6 may have been missed");
    }
}
