//! The callers that wait for the kernel, and the status that the kernel publishes for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use openraft_rt::{AsyncRuntime, OneshotSender};
use quorate_kernel::{ApiRequestId, HealthGauges, KernelMetrics, SubscriptionId};
use quorate_ledger::ClockOffset;
use quorate_types::access::ValidTokens;
use quorate_types::service::{NodePhase, ReplyMemory};
use quorate_types::view::CallEvent;
use quorate_types::{CallId, RequestError};

use super::submitter::stopping;
use super::{CallItem, PageItem, ResponseSender};
use crate::queue::Queue;

/// Reply chunks buffered for one slow caller. A reply is at most 64 MiB; the count is high enough
/// for an agent that streams a token at a time.
pub(super) const CALL_EVENTS_MAX: usize = 4096;

/// The receiving end of a call.
pub(super) struct Caller {
    pub(super) queue: Queue<CallItem>,
    /// `None` for a caller inside the node, which reads each chunk as it arrives.
    pub(super) memory: Option<Box<dyn ReplyMemory>>,
}

impl Caller {
    /// Queues an event. Returns false if the queue is full, or there is no memory for the chunk.
    fn push(&self, mut event: CallItem) -> bool {
        if let (Ok(CallEvent::Chunk(chunk)), Some(memory)) = (&mut event, &self.memory) {
            let Some(held) = memory.hold(std::mem::take(chunk)) else { return false };
            *chunk = held;
        }
        self.queue.push(event).is_ok()
    }
}

/// Whether no further event of the call follows.
pub(crate) fn is_last(event: &CallItem) -> bool {
    event.as_ref().map_or(true, CallEvent::is_last)
}

/// The requests and calls that wait for the kernel, and the status that the kernel last published.
pub(crate) struct Waiters<RT: AsyncRuntime> {
    pub(super) requests: BTreeMap<ApiRequestId, ResponseSender<RT>>,
    pub(super) calls: BTreeMap<CallId, Caller>,
    pub(super) subscriptions: BTreeMap<SubscriptionId, Queue<PageItem>>,
    /// The callers that have got events in this step. Each is woken once, after the step, and then
    /// finds a short reply complete.
    callers: Vec<Waker>,
    next: u64,
    pub(super) ended: bool,
    pub(super) ready: Result<(), String>,
    pub(crate) phase: NodePhase,
    /// None before the kernel's first step.
    pub(super) counts: Option<KernelMetrics>,
    /// The offset from this machine's wall clock to the cluster's time.
    pub(crate) clock_correction: ClockOffset,
    /// The tokens that remain after the latest revocation, which the log may not have delivered yet.
    pub(crate) valid_tokens: Option<Arc<ValidTokens>>,
    pub(super) health: Arc<HealthGauges>,
}

impl<RT: AsyncRuntime> Default for Waiters<RT> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            calls: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            callers: Vec::new(),
            next: 0,
            ended: false,
            ready: Err("the node is starting".to_owned()),
            phase: NodePhase::Serving,
            counts: None,
            clock_correction: ClockOffset::default(),
            valid_tokens: None,
            health: Arc::default(),
        }
    }
}

impl<RT: AsyncRuntime> Waiters<RT> {
    pub(crate) fn requester(&mut self, id: ApiRequestId) -> Option<ResponseSender<RT>> {
        self.requests.remove(&id)
    }

    /// Forwards a call event. Returns false if the caller was cut off for reading too slowly.
    pub(crate) fn send_event(&mut self, id: CallId, event: CallItem) -> bool {
        let last = is_last(&event);
        let Some(caller) = self.calls.get(&id) else { return true };
        let queue = &caller.queue;
        self.callers.extend(queue.take_reader());
        let taken = caller.push(event);
        if !taken {
            queue.push_always(Err(RequestError::Timeout("the caller reads too slowly".to_owned())));
        }
        if last || !taken {
            queue.close();
            self.calls.remove(&id);
        }
        taken || last
    }

    pub(crate) fn send_page(&mut self, id: SubscriptionId, page: PageItem) {
        if let Some(queue) = self.subscriptions.get(&id) {
            self.callers.extend(queue.take_reader());
            queue.push_always(page);
        }
    }

    /// Ends a step. Returns the callers to wake, which should happen outside the lock.
    pub(crate) fn publish(
        &mut self,
        ready: Result<(), String>,
        counts: KernelMetrics,
        health: Arc<HealthGauges>,
    ) -> Vec<Waker> {
        self.ready = ready;
        self.counts = Some(counts);
        self.health = health;
        std::mem::take(&mut self.callers)
    }

    pub(crate) fn end(&mut self) {
        self.ended = true;
        self.callers.drain(..).for_each(Waker::wake);
        self.ready = Err("the node is stopping".to_owned());
        for (_id, sender) in std::mem::take(&mut self.requests) {
            drop(sender.send(Err(stopping())));
        }
        for (_id, Caller { queue, .. }) in std::mem::take(&mut self.calls) {
            queue.push_always(Err(stopping()));
            queue.close();
        }
        self.subscriptions.values().for_each(|queue| queue.push_always(Err(stopping())));
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use quorate_sim_runtime::SimRuntime;

    use super::*;

    #[test]
    fn caller_is_woken_once_after_the_step_or_when_the_node_stops() {
        struct Wakes(AtomicUsize);
        impl std::task::Wake for Wakes {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let (mut waiters, queue) = (Waiters::<SimRuntime>::default(), Queue::new(CALL_EVENTS_MAX));
        waiters.calls.insert(CallId(1), Caller { queue: queue.clone(), memory: None });
        let caller = Arc::new(Wakes(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&caller));
        let mut context = std::task::Context::from_waker(&waker);
        assert!(std::pin::pin!(queue.pop()).poll(&mut context).is_pending());
        waiters.send_event(CallId(1), Ok(CallEvent::Chunk("reply".into())));
        waiters.send_event(CallId(1), Err(RequestError::Agent("failed".to_owned())));
        assert_eq!((caller.0.load(Ordering::Relaxed), waiters.callers.len()), (0, 1));
        waiters.end();
        assert_eq!((caller.0.load(Ordering::Relaxed), queue.len()), (1, 2));
    }

    #[test]
    fn call_is_aborted_when_its_chunk_finds_no_memory() {
        struct ShortChunks;
        impl ReplyMemory for ShortChunks {
            fn hold(&self, chunk: Bytes) -> Option<Bytes> {
                (chunk.len() <= 4).then_some(chunk)
            }
        }
        let (mut waiters, queue) = (Waiters::<SimRuntime>::default(), Queue::new(CALL_EVENTS_MAX));
        let memory = Some(Box::new(ShortChunks) as Box<dyn ReplyMemory>);
        waiters.calls.insert(CallId(1), Caller { queue: queue.clone(), memory });

        assert!(waiters.send_event(CallId(1), Ok(CallEvent::Chunk("fits".into()))));
        assert!(!waiters.send_event(CallId(1), Ok(CallEvent::Chunk("too long".into()))));

        assert!(matches!(queue.try_pop(), Some(Ok(CallEvent::Chunk(chunk))) if chunk == "fits"));
        assert!(matches!(queue.try_pop(), Some(Err(RequestError::Timeout(_)))));
        assert!(waiters.calls.is_empty());
    }
}
