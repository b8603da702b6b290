//! The events of a call, as its caller reads them.

use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_kernel::io::Input;
use quorate_types::CallId;
use quorate_types::passthrough::WINDOW_BYTES;
use quorate_types::service::{BorrowedFuture, ReplyMemory, Source};
use quorate_types::span::{ActiveSpan, Tracer};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::window::ReadCount;

use super::CallItem;
use super::submitter::{Submitter, stopping};
use super::waiters::{CALL_EVENTS_MAX, Caller, is_last};
use crate::queue::Queue;
use crate::telemetry::spans;

/// The caller's stream of call events. Dropping it cancels the call.
pub(super) struct CallStream<RT: AsyncRuntime> {
    submitter: Submitter<RT>,
    id: CallId,
    queue: Queue<CallItem>,
    span: Option<ActiveSpan>,
    /// Whether the last event was read, so that nothing is left to cancel.
    has_ended: bool,
    read: ReadCount<WINDOW_BYTES>,
}

impl<RT: AsyncRuntime> CallStream<RT> {
    pub(super) fn start(
        submitter: Submitter<RT>,
        mut call: CallSpec,
        memory: Option<Box<dyn ReplyMemory>>,
        tracer: Option<&Arc<dyn Tracer>>,
    ) -> Self {
        let span = tracer.and_then(|tracer| spans::start_call(tracer, &call));
        call.parent = span.as_ref().map(ActiveSpan::id);

        // The window bounds a paced reply, even if each of its chunks is a single byte.
        let window = usize::try_from(WINDOW_BYTES).unwrap_or_default();
        let queue = Queue::new(CALL_EVENTS_MAX + window);
        let (id, is_stopping) = {
            let mut waiters = submitter.waiters.lock();
            let id = CallId(waiters.next_id());
            if !waiters.ended {
                waiters.calls.insert(id, Caller { queue: queue.clone(), memory });
            }
            (id, waiters.ended)
        };
        let input = Input::Call { id, spec: Box::new(call) };
        let pushed = if is_stopping { Err(stopping()) } else { submitter.push(input) };
        if let Err(error) = pushed {
            submitter.waiters.lock().calls.remove(&id);
            queue.push_always(Err(error));
            queue.close();
        }
        Self { submitter, id, queue, span, has_ended: false, read: ReadCount::default() }
    }

    /// Lets the agent of a paced reply send more.
    fn acknowledge(&mut self, chunk: &[u8]) {
        if let Some(total) = self.read.add(u64::try_from(chunk.len()).unwrap_or_default()) {
            self.submitter.inputs.push_always(Input::CallRead(self.id, total));
        }
    }
}

impl<RT: AsyncRuntime> Source<CallItem> for CallStream<RT> {
    fn next(&mut self) -> BorrowedFuture<'_, Option<CallItem>> {
        Box::pin(async {
            let event = self.queue.pop().await?;
            self.has_ended = is_last(&event);
            if let Ok(CallEvent::Chunk(chunk)) = &event {
                self.acknowledge(chunk);
            }
            spans::on_call_event(&mut self.span, &event);
            Some(event)
        })
    }
}

impl<RT: AsyncRuntime> Drop for CallStream<RT> {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        if self.submitter.waiters.lock().calls.remove(&self.id).is_some() {
            self.submitter.inputs.push_always(Input::CancelCall(self.id));
        }
    }
}
