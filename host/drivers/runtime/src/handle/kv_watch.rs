//! A watch on keys or on a lock, which reads the latest state and waits for a notification if
//! nothing is new. A node that is behind the watch's revision reports nothing until it catches up,
//! so no change is delivered twice.

use std::sync::Arc;

use quorate_ledger::Ledger;
use quorate_types::kv::{Changes, KvWatch, Revision};
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::{GroupId, RequestError};

use crate::inbox::key_watchers::{KeyWatchers, Wait};

const BATCH_MAX: usize = 256;
/// Entries without a matching change after which a watcher gets a progress notification, so that it
/// can resume before its revision is compacted. One is sent earlier if that revision falls into the
/// older half of the retained changes.
const PROGRESS_INTERVAL: u64 = 10_000;

pub(crate) struct KvWatchStream<F> {
    watch: KvWatch,
    view: F,
    group: GroupId,
    watchers: KeyWatchers,
    /// Kept across a cancelled read, because its result tells which changes can be skipped.
    wait: Option<Wait>,
    reported: Option<Revision>,
    /// Whether the start revision was found to be retained.
    has_started: bool,
    ended: bool,
}

impl<F: Fn() -> Arc<Ledger> + Send> KvWatchStream<F> {
    pub(crate) fn new(watch: KvWatch, group: GroupId, watchers: KeyWatchers, view: F) -> Self {
        let reported = watch.after;
        Self {
            watch,
            view,
            group,
            watchers,
            wait: None,
            reported,
            has_started: false,
            ended: false,
        }
    }

    async fn changes(&mut self) -> Option<Result<Changes, RequestError>> {
        while !self.ended {
            if let Some(wait) = &mut self.wait {
                let quiet_until = wait.woken().await;
                self.wait = None;
                self.ended = quiet_until.is_none();
                self.watch.after = self.watch.after.max(Some(quiet_until?));
            }

            let wait = self.watchers.wait(self.group, &self.watch);
            let view = (self.view)();
            let found = view.kv_changes(&self.watch, BATCH_MAX);
            let changes = match found {
                Ok(changes) => changes,
                Err(error) => {
                    self.ended = true;
                    return Some(Err(self.explain(error)));
                }
            };
            self.has_started = true;
            // A watch without a start revision first receives the current one.
            let is_progress_due = self.reported.is_none_or(|reported| {
                changes.seen.index.0 > reported.index.0.saturating_add(PROGRESS_INTERVAL)
                    || is_nearly_compacted(&view, reported, changes.seen)
            });
            self.watch.after = Some(changes.seen);
            if !changes.changes.is_empty() || is_progress_due {
                self.reported = Some(changes.seen);
                return Some(Ok(changes));
            }
            self.wait = Some(wait);
        }
        None
    }

    /// Names the cause when compaction overtakes a running watch. The error keeps its kind, on
    /// which clients list again.
    fn explain(&self, error: RequestError) -> RequestError {
        if !self.has_started || !matches!(error, RequestError::Compacted(_)) {
            return error;
        }
        let what = "the watch fell behind, because its reader was too slow or its node installed a \
                    snapshot, and its next change";
        RequestError::Compacted(what.to_owned())
    }
}

/// Whether compaction has started and the reported revision is in the older half of what remains.
fn is_nearly_compacted(view: &Ledger, reported: Revision, seen: Revision) -> bool {
    let compacted = view.kv_compacted().index.0;
    let retained = |until: Revision| until.index.0.saturating_sub(compacted);
    compacted > 0 && retained(reported).saturating_mul(2) < retained(seen)
}

impl<F: Fn() -> Arc<Ledger> + Send> Source<Result<Changes, RequestError>> for KvWatchStream<F> {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Changes, RequestError>>> {
        Box::pin(self.changes())
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future as _;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Waker};

    use parking_lot::Mutex;
    use quorate_ledger::{Command, ShardCommand};
    use quorate_types::kv::{KvOperation, KvRequest, Op, WatchTarget};
    use quorate_types::{Faults, Index, Time};

    use super::*;

    struct Node {
        ledger: Arc<Mutex<Arc<Ledger>>>,
        notifier: KeyWatchers,
    }

    impl Node {
        fn new() -> Self {
            let ledger = Arc::new(Ledger::new(&Faults::none()));
            Self { ledger: Arc::new(Mutex::new(ledger)), notifier: KeyWatchers::default() }
        }

        fn keep_changes(&self, changes_max: usize) {
            let mut held = self.ledger.lock();
            *held = Arc::new(Ledger::clone(&held).with_change_log_limit(changes_max));
        }

        fn put(&self, index: u64, key: &str) {
            let mut held = self.ledger.lock();
            let mut ledger = Ledger::clone(&held);
            let op = Op::Put { key: key.to_owned(), value: "x".into(), lease: None, expect: None };
            let namespace = "default".to_owned();
            let request =
                KvRequest { namespace, request_id: None, operations: vec![KvOperation::Op(op)] };
            let entry = Command::from(ShardCommand::Kv(vec![request])).encode(Time(1));
            ledger.apply(Index(index), &entry).expect("a valid entry");
            *held = Arc::new(ledger);
            self.notifier.notify(GroupId::SYSTEM, &held);
        }

        fn watch(
            &self,
            after: Option<Revision>,
        ) -> KvWatchStream<impl Fn() -> Arc<Ledger> + use<>> {
            let ledger = Arc::clone(&self.ledger);
            let subject = WatchTarget::Prefix("app/".to_owned());
            let watch = KvWatch { namespace: "default".to_owned(), subject, after };
            let view = move || Arc::clone(&ledger.lock());
            KvWatchStream::new(watch, GroupId::SYSTEM, self.notifier.clone(), view)
        }
    }

    fn poll<F>(watch: &mut KvWatchStream<F>) -> Poll<Option<Result<Changes, RequestError>>>
    where
        F: Fn() -> Arc<Ledger> + Send,
    {
        let next = std::pin::pin!(watch.changes());
        next.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn count(polled: Poll<Option<Result<Changes, RequestError>>>) -> usize {
        let Poll::Ready(Some(Ok(changes))) = polled else { panic!("{polled:?}") };
        changes.changes.len()
    }

    #[test]
    fn changes_arrive_once_even_from_lagging_node() {
        let (ahead, behind) = (Node::new(), Node::new());
        for node in [&ahead, &behind] {
            node.put(1, "app/a");
        }
        ahead.put(2, "app/b");
        let mut watch = ahead.watch(Some(Revision::default()));
        assert_eq!(count(poll(&mut watch)), 2);
        assert!(poll(&mut watch).is_pending());
        ahead.put(3, "other/a");
        assert!(poll(&mut watch).is_pending(), "the key is outside the prefix");
        let mut resumed = behind.watch(watch.watch.after);
        behind.put(2, "app/b");
        assert!(poll(&mut resumed).is_pending(), "the other node already delivered this change");
        behind.put(3, "other/a");
        behind.put(4, "app/c");
        assert_eq!(count(poll(&mut resumed)), 1);
    }

    #[test]
    fn change_makes_only_its_own_watches_read() {
        let node = Node::new();
        let reads = AtomicUsize::new(0);
        let view = || {
            reads.fetch_add(1, Ordering::Relaxed);
            Arc::clone(&node.ledger.lock())
        };
        let open = |prefix| {
            let subject = WatchTarget::Prefix(prefix);
            let watch = KvWatch {
                namespace: "default".to_owned(),
                subject,
                after: Some(Revision::default()),
            };
            KvWatchStream::new(watch, GroupId::SYSTEM, node.notifier.clone(), view)
        };
        let prefixes = (0..1000).map(|user| format!("app/{user}/")).chain(["app/".to_owned()]);
        let mut watches: Vec<_> = prefixes.map(open).collect();
        assert!(watches.iter_mut().all(|watch| poll(watch).is_pending()));

        reads.store(0, Ordering::Relaxed);
        node.put(1, "app/77/name");
        let told: Vec<_> = (0..=1000).filter(|nth| poll(&mut watches[*nth]).is_ready()).collect();
        assert_eq!(told, [77, 1000]);
        assert_eq!(reads.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn idle_watch_outlives_the_erasure_of_changes_that_it_has_not_read() {
        let node = Node::new();
        let mut watch = node.watch(Some(Revision::default()));
        assert!(poll(&mut watch).is_pending());
        node.put(1, "other/a");
        node.put(2, "other/b");
        node.keep_changes(1);

        node.put(3, "app/a");
        assert_eq!(count(poll(&mut watch)), 1);
    }

    #[test]
    fn idle_watch_gets_progress_before_compaction() {
        let node = Node::new();
        node.keep_changes(16);
        node.put(1, "app/a");
        let mut watch = node.watch(Some(Revision::default()));
        assert_eq!(count(poll(&mut watch)), 1);
        let mut reported = 0;
        for index in 2..200 {
            node.put(index, "other/a");
            if let Poll::Ready(Some(Ok(changes))) = poll(&mut watch) {
                assert!(changes.changes.is_empty());
                reported += 1;
            }
            let again = poll(&mut node.watch(watch.reported));
            assert!(!matches!(again, Poll::Ready(Some(Err(_)))), "cannot resume at {index}");
        }
        assert!((15..=50).contains(&reported), "not at every change: {reported}");
    }

    #[test]
    fn watch_from_a_far_future_revision_waits_after_compaction() {
        let node = Node::new();
        node.keep_changes(16);
        (1..100).for_each(|index| node.put(index, "app/a"));
        let mut watch = node.watch(Some(Revision::end_of(Index(u64::MAX))));
        assert!(poll(&mut watch).is_pending());
    }

    #[test]
    fn slow_reader_is_told_that_it_fell_behind() {
        let node = Node::new();
        node.keep_changes(16);
        node.put(1, "app/a");
        let mut slow = node.watch(Some(Revision::default()));
        assert_eq!(count(poll(&mut slow)), 1);
        (2..100).for_each(|index| node.put(index, "app/a"));
        let blames_reader = |polled| {
            let Poll::Ready(Some(Err(RequestError::Compacted(what)))) = polled else {
                panic!("{polled:?}")
            };
            what.contains("too slow")
        };
        assert!(blames_reader(poll(&mut slow)));
        assert!(!blames_reader(poll(&mut node.watch(Some(Revision::default())))));
    }

    #[test]
    fn watch_from_now_reports_revision_and_ends_on_close() {
        let node = Node::new();
        node.put(1, "app/a");
        let mut watch = node.watch(None);
        assert_eq!(count(poll(&mut watch)), 0);
        assert_eq!(watch.reported, Some(Revision::end_of(Index(1))));
        node.notifier.close();
        assert!(matches!(poll(&mut watch), Poll::Ready(None)));
    }
}
