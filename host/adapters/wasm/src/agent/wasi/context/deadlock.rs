//! Detects a guest that waits for a response, while the request waits for the rest of its body.
//!
//! A guest that also waits for anything else, such as a timer, may still finish the body. So a
//! guest that blocks on responses alone hands their requests a barrier. A request enters it once it
//! has read all that was written and found no end. If all of them do, nothing can wake the guest.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;

use tokio::sync::{Barrier, watch};

type Wait = Option<Arc<Barrier>>;

/// The guest's side.
#[derive(Default)]
pub(in crate::agent) struct DeadlockDetector {
    /// The request that has just been made. Its future response has no index yet.
    newest: Option<watch::Sender<Wait>>,
    /// Requests by the index of their future response in the resource table, which bounds them.
    requests: BTreeMap<u32, watch::Sender<Wait>>,
}

impl DeadlockDetector {
    pub(super) fn add_request(&mut self) -> GuestWaits {
        let (sender, announced) = watch::channel(None);
        self.newest = Some(sender);
        GuestWaits { announced, current: None }
    }

    /// Names the future response of the request that was added last.
    pub(in crate::agent) fn set_response(&mut self, response: u32) {
        self.requests.extend(self.newest.take().map(|request| (response, request)));
    }

    /// Announces that the guest blocks until one of these responses arrives.
    pub(super) fn block_on(&self, responses: &BTreeSet<u32>) {
        let barrier = Arc::new(Barrier::new(responses.len()));
        for request in responses.iter().filter_map(|response| self.requests.get(response)) {
            request.send_replace(Some(Arc::clone(&barrier)));
        }
    }
}

/// A request's side.
#[derive(Clone)]
pub(super) struct GuestWaits {
    announced: watch::Receiver<Wait>,
    current: Wait,
}

impl GuestWaits {
    /// Must be polled only while the body has nothing to read. Returns `true` at a deadlock. Returns
    /// `false` when the guest begins to wait: it may just have finished the body, so read again.
    pub(super) async fn next(&mut self) -> bool {
        // Taken, because a request that entered a barrier twice would count as two.
        let current = self.current.take();
        let all_are_held = async {
            match current {
                Some(barrier) => barrier.wait().await,
                None => pending().await,
            }
        };

        tokio::select! {
            biased;
            Ok(()) = self.announced.changed() => {
                self.current.clone_from(&self.announced.borrow_and_update());
                false
            }
            _released = all_are_held => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn deadlock_needs_every_awaited_request_to_be_held() {
        let mut detector = DeadlockDetector::default();
        let [mut first, mut second, mut other] = [1, 2, 3].map(|response| {
            let waits = detector.add_request();
            detector.set_response(response);
            waits
        });

        detector.block_on(&[1, 2].into());
        assert_eq!(first.next().now_or_never(), Some(false));
        for _repeat in 0..2 {
            assert_eq!(first.next().now_or_never(), None);
            assert_eq!(other.next().now_or_never(), None);
        }

        assert_eq!(second.next().now_or_never(), Some(false));
        assert_eq!(second.next().now_or_never(), Some(true));
    }
}
