//! Retains this node's failure events, so that a client that connects after a failure still sees it.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::RequestError;
use quorate_types::health::{ClusterEvent, ClusterEventKind};
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::{NodeId, Time};

use super::events::too_slow;
use super::notify::{Notifier, Subscription};

/// Events retained: five partitions of the largest cluster. The oldest are dropped.
const RETAINED_MAX: usize = 1_024;

type Item = Result<ClusterEvent, RequestError>;

#[derive(Debug, Default)]
struct History {
    retained: VecDeque<ClusterEvent>,
    /// The id of the newest event that is no longer retained.
    dropped: u64,
}

impl History {
    fn newest(&self) -> u64 {
        self.retained.back().map_or(0, |event| event.id)
    }
}

/// The recent cluster events. Clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterEventLog {
    history: Arc<Mutex<History>>,
    appended: Notifier,
}

impl ClusterEventLog {
    pub(crate) fn append(&self, at: Time, observer: NodeId, kind: ClusterEventKind) {
        let mut history = self.history.lock();
        let event = ClusterEvent::after(history.newest(), at, observer, kind);
        history.retained.push_back(event);
        if history.retained.len() > RETAINED_MAX
            && let Some(oldest) = history.retained.pop_front()
        {
            history.dropped = oldest.id;
        }
        drop(history);
        self.appended.wake();
    }

    /// Watches the retained events after an id, or all of them, and then every new event.
    pub(crate) fn watch(&self, after: Option<u64>) -> ClusterWatch {
        let history = self.history.lock();
        // An id from a node whose clock is ahead must not hide new events.
        let after = after.unwrap_or(history.dropped).min(history.newest());
        let subscription = self.appended.subscribe();
        let was_compacted = after < history.dropped;
        ClusterWatch {
            history: self.history.clone(),
            subscription,
            after: Some(after),
            was_compacted,
        }
    }
}

/// A stream of cluster events.
pub(crate) struct ClusterWatch {
    history: Arc<Mutex<History>>,
    subscription: Subscription,
    /// `None` once an error has ended the stream.
    after: Option<u64>,
    was_compacted: bool,
}

impl ClusterWatch {
    fn try_next(&mut self) -> Option<Item> {
        let (history, after) = (self.history.lock(), self.after?);
        if after < history.dropped {
            self.after = None;
            let what = "the cluster event history after that id".to_owned();
            return Some(Err(if self.was_compacted {
                RequestError::Compacted(what)
            } else {
                too_slow()
            }));
        }
        let next = history.retained.partition_point(|event| event.id <= after);
        let event = history.retained.get(next)?;
        self.after = Some(event.id);
        Some(Ok(event.clone()))
    }
}

impl Source<Item> for ClusterWatch {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Item>> {
        Box::pin(async {
            loop {
                self.subscription.mark_seen();
                let item = self.try_next();
                if item.is_some() || self.after.is_none() || !self.subscription.changed().await {
                    return item;
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use quorate_types::AgentId;

    use super::*;

    fn append(log: &ClusterEventLog, at: u64) {
        log.append(Time(at), NodeId(1), ClusterEventKind::BreakerClosed { agent: AgentId(1) });
    }

    fn ids(watch: &mut ClusterWatch) -> Vec<u64> {
        std::iter::from_fn(|| watch.next().now_or_never()?).map(|item| item.unwrap().id).collect()
    }

    #[test]
    fn watch_replays_history_and_resumes_after_any_id() {
        let log = ClusterEventLog::default();
        for at in [10, 20, 20] {
            append(&log, at);
        }
        let mut watches = [None, Some(20), Some(15), Some(u64::MAX)].map(|after| log.watch(after));
        append(&log, 5);
        let expected: [&[u64]; 4] = [&[10, 20, 21, 22], &[21, 22], &[20, 21, 22], &[22]];
        assert_eq!(watches.each_mut().map(ids), expected);
    }

    #[test]
    fn history_is_bounded_and_a_gap_names_its_cause() {
        let log = ClusterEventLog::default();
        let mut slow = log.watch(None);
        (1..=2_000).for_each(|at| append(&log, at));
        assert_eq!(ids(&mut log.watch(None)).len(), RETAINED_MAX);
        assert_eq!(slow.try_next(), Some(Err(too_slow())));
        assert_eq!(slow.next().now_or_never(), Some(None));
        assert!(matches!(log.watch(Some(5)).try_next(), Some(Err(RequestError::Compacted(_)))));
    }
}
