//! Keeps a node that was stopped, frozen or cut off from accepting a token that was revoked meanwhile.
//!
//! A request with an issued token needs a recent read barrier of the system group. Requests start
//! the next barrier before the last one is too old, so those of a busy node do not wait.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::{GroupId, NodeService, Request};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Less than the two seconds for which a revocation waits for a node that does not answer.
const AGE_MAX: Duration = Duration::from_secs(1);
/// The time between barriers, and their usual timeout. So each ends before the last is too old.
const INTERVAL_MS: u64 = 500;
/// After this long without a barrier the node may have to reconnect, and gets more time.
const PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Default)]
struct Barriers {
    /// The start of the latest one that has passed.
    passed: Option<Instant>,
    /// The end of the latest one that has failed.
    failed: Option<Instant>,
}

impl Barriers {
    fn latest(self) -> Option<Instant> {
        self.passed.max(self.failed)
    }
}

fn is_within(age: Duration, time: Option<Instant>, now: Instant) -> bool {
    time.is_some_and(|time| now < time + age)
}

/// The age of this node's list of tokens.
#[derive(Default)]
pub(crate) struct Freshness {
    last_started: Mutex<Option<Instant>>,
    ended: watch::Sender<Barriers>,
}

impl Freshness {
    pub(super) fn is_fresh(&self) -> bool {
        is_within(AGE_MAX, self.ended.borrow().passed, Instant::now())
    }

    /// Waits until a recent barrier has passed or failed.
    pub(super) async fn refresh(&self, node: &Arc<dyn NodeService>) {
        let now = Instant::now();
        self.start_if_due(node, now);

        let mut ended = self.ended.subscribe();
        ended.wait_for(|barriers| is_within(AGE_MAX, barriers.latest(), now)).await.ok();
    }

    pub(super) fn start_if_due(&self, node: &Arc<dyn NodeService>, now: Instant) {
        let mut last_started = self.last_started.lock();
        if is_within(Duration::from_millis(INTERVAL_MS), *last_started, now) {
            return;
        }
        *last_started = Some(now);

        let is_steady = is_within(PAUSE, self.ended.borrow().latest(), now);
        let timeout_ms = if is_steady { INTERVAL_MS } else { super::CATCH_UP_MS };
        let deadline = now + Duration::from_millis(timeout_ms);

        let node = Arc::clone(node);
        let ended = self.ended.clone();
        tokio::spawn(async move {
            let barrier = node.request(Request::ReadBarrier(vec![GroupId::SYSTEM]), timeout_ms);
            let has_passed = matches!(timeout_at(deadline, barrier).await, Ok(Ok(_)));
            ended.send_modify(|barriers| {
                if has_passed {
                    barriers.passed = barriers.passed.max(Some(now));
                } else {
                    // A timeout that a frozen process notices late says nothing about the present.
                    barriers.failed = barriers.failed.max(Some(deadline.min(Instant::now())));
                }
            });
        });
    }
}
