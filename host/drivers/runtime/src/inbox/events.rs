//! Retains recent log events for watchers.
//!
//! Every node orders one group's events identically, and a revision holds a position per group, so
//! a watcher can resume on any node. Watchers read from the shared history at their own pace, so a
//! slow one costs no memory.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::revision::EventPosition;
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::{Event, EventKind, EventRevision, GroupId, Index, RequestError, TaskId};

use super::notify::{Notifier, Subscription};
use super::task_watchers::{TaskWatch, TaskWatchers};

/// Events retained, rounded up to whole entries: 64 MiB at 1 KiB each, or a few seconds at peak
/// load. A watcher that lags by more must list again.
const RETAINED_MAX: usize = 65_536;

type Item = Result<Event, RequestError>;

/// The events of one log entry, which the kernel shares.
struct RetainedEntry {
    /// The entry's number in this node's order, from 1.
    sequence: u64,
    group: GroupId,
    last: EventPosition,
    kinds: Arc<[EventKind]>,
}

#[derive(Default)]
struct History {
    retained: VecDeque<RetainedEntry>,
    /// The number of events in `retained`.
    events: usize,
    newest: EventRevision,
    /// Events up to and including this revision are no longer retained.
    compacted: EventRevision,
    last_sequence: u64,
    /// The sequence number of the newest entry that was dropped.
    dropped: u64,
}

impl History {
    fn has_all_after(&self, seen: &EventRevision) -> bool {
        self.compacted.positions().all(|(group, position)| seen.at(group) >= Some(position))
    }

    /// Drops the entries up to the sequence number `upto`, and those above the limit.
    fn trim(&mut self, upto: u64) {
        while let Some(oldest) = self.retained.pop_front_if(|oldest| {
            oldest.sequence <= upto || self.events - oldest.kinds.len() >= RETAINED_MAX
        }) {
            self.events -= oldest.kinds.len();
            self.compacted.advance(oldest.group, oldest.last);
            self.dropped = oldest.sequence;
        }
    }
}

/// The recent events of all groups. Clones share state.
#[derive(Clone, Default)]
pub struct EventLog {
    history: Arc<Mutex<History>>,
    changed: Notifier,
    tasks: TaskWatchers,
}

impl std::fmt::Debug for EventLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let retained = self.history.lock().events;
        f.debug_struct("EventLog").field("retained", &retained).finish_non_exhaustive()
    }
}

impl EventLog {
    /// Appends the events of one log entry.
    pub fn append(&self, group: GroupId, index: Index, kinds: &Arc<[EventKind]>) {
        let Some(ordinal) = kinds.len().checked_sub(1) else { return };
        let last = (index, u32::try_from(ordinal).unwrap_or(u32::MAX));
        let mut history = self.history.lock();
        self.tasks.deliver(&history.newest, group, index, kinds);
        history.last_sequence += 1;
        history.events += kinds.len();
        history.newest.advance(group, last);
        let (sequence, kinds) = (history.last_sequence, Arc::clone(kinds));
        history.retained.push_back(RetainedEntry { sequence, group, last, kinds });
        history.trim(0);
        drop(history);
        self.changed.wake();
    }

    /// Records that a snapshot replaced a group's entries up to `index`, whose events are unknown.
    pub fn skip_to(&self, group: GroupId, index: Index) {
        let position = (index, u32::MAX);
        let mut history = self.history.lock();
        history.retained.retain(|retained| retained.group != group);
        history.events = history.retained.iter().map(|retained| retained.kinds.len()).sum();
        history.newest.advance(group, position);
        history.compacted.advance(group, position);
        self.tasks.on_snapshot();
        drop(history);
        self.changed.wake();
    }

    /// The number of the newest entry, for `erase_upto`.
    pub(crate) fn newest_entry(&self) -> u64 {
        self.history.lock().last_sequence
    }

    /// Drops the events of the entries up to this one, because they have results and labels.
    pub(crate) fn erase_upto(&self, entry: u64) {
        self.history.lock().trim(entry);
    }

    /// Watches some tasks from now on. Also returns the current revision.
    pub(crate) fn watch_tasks(&self, tasks: &BTreeSet<TaskId>) -> (TaskWatch, EventRevision) {
        let history = self.history.lock();
        (self.tasks.watch(tasks), history.newest.clone())
    }

    /// Watches the events after a revision, or from now on if it is `None`.
    pub fn watch(&self, after: Option<EventRevision>) -> Watch {
        let history = self.history.lock();
        let (seen, sequence) = match after {
            Some(after) => (after, history.dropped),
            None => (history.newest.clone(), history.last_sequence),
        };
        let was_compacted = !history.has_all_after(&seen);
        let (history, subscription) = (Arc::clone(&self.history), self.changed.subscribe());
        Watch { history, subscription, seen, sequence, was_compacted, ended: false }
    }
}

/// The error that ends a watch whose next event was dropped before it was read.
pub(crate) fn too_slow() -> RequestError {
    RequestError::Full {
        what: "the watch's buffer".to_owned(),
        next: "the reader was too slow and missed events, so list again and start a new watch"
            .to_owned(),
    }
}

/// A stream of events. Dropping it ends the watch.
pub struct Watch {
    history: Arc<Mutex<History>>,
    subscription: Subscription,
    /// Only later events are delivered, since a lagging node applies older ones.
    seen: EventRevision,
    /// The last entry whose events were all delivered or skipped.
    sequence: u64,
    was_compacted: bool,
    ended: bool,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("seen", &self.seen).finish_non_exhaustive()
    }
}

impl Watch {
    /// The revision after which the next event follows.
    pub(crate) const fn position(&self) -> &EventRevision {
        &self.seen
    }

    fn try_next(&mut self) -> Option<Item> {
        let history = self.history.lock();
        if !history.has_all_after(&self.seen) {
            self.ended = true;
            let compacted = |what: &str| RequestError::Compacted(what.to_owned());
            return Some(Err(if self.was_compacted {
                compacted("the event history after that revision")
            } else if self.sequence < history.dropped {
                too_slow()
            } else {
                compacted("the event history before a snapshot")
            }));
        }
        let unread = history.retained.partition_point(|entry| entry.sequence <= self.sequence);
        for RetainedEntry { sequence, group, last, kinds } in history.retained.range(unread..) {
            let seen = self.seen.at(*group);
            if seen < Some(*last) {
                let begun = seen.filter(|(index, _ordinal)| *index == last.0);
                let ordinal = begun.map_or(0, |(_index, ordinal)| ordinal + 1);
                let kind = kinds.get(usize::try_from(ordinal).ok()?)?.clone();
                self.seen.advance(*group, (last.0, ordinal));
                return Some(Ok(Event { revision: self.seen.clone(), kind }));
            }
            self.sequence = *sequence;
        }
        None
    }
}

impl Source<Item> for Watch {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Item>> {
        Box::pin(async {
            while !self.ended {
                self.subscription.mark_seen();
                if let Some(item) = self.try_next() {
                    return Some(item);
                }
                self.ended = !self.subscription.changed().await;
            }
            None
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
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

    fn received(watch: &mut Watch) -> Vec<String> {
        std::iter::from_fn(|| watch.try_next())
            .map(|item| item.expect("stored").revision.to_string())
            .collect()
    }

    #[test]
    fn watch_resumes_after_revision() {
        let log = EventLog::default();
        log.append(G0, Index(1), &[down(1), down(2)].into());
        let mut watch = log.watch(revision("0-1.0"));
        log.append(G0, Index(2), &[down(3)].into());
        assert_eq!(received(&mut watch), ["0-1.1", "0-2.0"]);
    }

    #[test]
    fn lagging_node_delivers_no_duplicates() {
        let log = EventLog::default();
        let mut watch = log.watch(revision("0-7.0"));
        log.append(G0, Index(6), &[down(1)].into());
        log.append(G0, Index(7), &[down(2), down(3)].into());
        assert_eq!(received(&mut watch), ["0-7.1"]);
    }

    #[test]
    fn watch_resumes_across_group_interleavings() {
        let (here, there) = (EventLog::default(), EventLog::default());
        let mut watch = here.watch(None);
        here.append(G0, Index(1), &[down(1)].into());
        here.append(G1, Index(5), &[down(2)].into());
        here.append(G0, Index(2), &[down(3)].into());
        let seen = received(&mut watch);
        assert_eq!(seen, ["0-1.0", "0-1.0_1-5.0", "0-2.0_1-5.0"]);
        there.append(G1, Index(5), &[down(2)].into());
        there.append(G1, Index(6), &[down(4)].into());
        there.append(G0, Index(1), &[down(1)].into());
        there.append(G0, Index(2), &[down(3)].into());
        let left = received(&mut there.watch(revision(&seen[1])));
        assert_eq!(left, ["0-1.0_1-6.0", "0-2.0_1-6.0"], "each event arrives exactly once");
    }

    #[test]
    fn watch_from_now_includes_idle_groups() {
        let log = EventLog::default();
        log.append(G0, Index(3), &[down(1)].into());
        let mut watch = log.watch(None);
        log.append(G1, Index(1), &[down(2)].into());
        assert_eq!(received(&mut watch), ["0-3.0_1-1.0"]);
    }

    #[test]
    fn compacted_revision_is_rejected() {
        let log = EventLog::default();
        log.skip_to(G0, Index(5));
        let mut watch = log.watch(revision("0-3.0"));
        assert!(matches!(watch.try_next(), Some(Err(RequestError::Compacted(_)))));
        assert!(watch.ended);
        let mut other = log.watch(revision("1-9.0"));
        assert!(
            matches!(other.try_next(), Some(Err(RequestError::Compacted(_)))),
            "nothing seen of g0"
        );
        let mut ahead = log.watch(revision("0-6.0"));
        log.skip_to(G0, Index(6));
        assert!(
            matches!(ahead.try_next(), Some(Err(RequestError::Compacted(_)))),
            "an event of entry 6 may have been missed"
        );
    }

    #[test]
    fn reader_in_the_middle_of_a_dropped_entry_is_too_slow() {
        let log = EventLog::default();
        let mut watch = log.watch(None);
        log.append(G0, Index(1), &[down(1), down(2)].into());
        log.append(G0, Index(2), &vec![down(3); RETAINED_MAX - 1].into());
        assert_eq!(watch.try_next().expect("an item").expect("retained").kind, down(1));
        log.append(G0, Index(3), &[down(4)].into());
        assert_eq!(watch.try_next(), Some(Err(too_slow())));
        assert_eq!(received(&mut log.watch(revision("0-1.1"))).len(), RETAINED_MAX);
    }

    #[test]
    fn slow_reader_is_told_the_cause_and_delays_no_other_watch() {
        let log = EventLog::default();
        let mut watches: Vec<Watch> = (0..10_000).map(|_| log.watch(None)).collect();
        assert!(watches.iter_mut().all(|watch| watch.next().now_or_never().is_none()));
        log.append(G0, Index(1), &[down(1)].into());
        assert!(watches.iter_mut().all(|watch| received(watch) == ["0-1.0"]));
        let [fast, slow, ..] = &mut watches[..] else { unreachable!() };
        for index in [2, 3] {
            log.append(G0, Index(index), &vec![down(1); RETAINED_MAX].into());
            assert_eq!(received(fast).len(), RETAINED_MAX);
        }
        let error = slow.try_next().expect("an item").expect_err("events were dropped");
        assert!(error.to_string().contains("the reader was too slow"), "{error}");
        assert!(!matches!(error, RequestError::Compacted(_)));
        assert_eq!(slow.next().now_or_never(), Some(None));
    }
}
