//! Sends requests to the kernel, and waits for their responses.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Oneshot};
use parking_lot::Mutex;
use quorate_kernel::ApiRequestId;
use quorate_kernel::io::Input;
use quorate_types::service::ReplyFuture;
use quorate_types::{Request, RequestError};

use super::{Response, Waiters};
use crate::queue::Queue;

/// The part of a handle that a request or call in flight needs. A clone of the whole handle would
/// update twenty reference counts that all threads share.
pub(super) struct Submitter<RT: AsyncRuntime> {
    pub(super) waiters: Arc<Mutex<Waiters<RT>>>,
    pub(super) inputs: Queue<Input>,
}

impl<RT: AsyncRuntime> Submitter<RT> {
    pub(super) fn push(&self, input: Input) -> Result<(), RequestError> {
        self.inputs.push(input).map_err(|_full| {
            let what = "the node's mailbox".to_owned();
            RequestError::Busy { what, retry_after_ms: 50 }
        })
    }

    pub(super) fn request(self, request: Request, deadline_ms: u64) -> ReplyFuture<Response> {
        Box::pin(async move {
            let (sender, receiver) = <RT::Oneshot as Oneshot>::channel();
            let id = {
                let mut waiters = self.waiters.lock();
                if waiters.ended {
                    return Err(stopping());
                }
                let id = ApiRequestId(waiters.next_id());
                waiters.requests.insert(id, sender);
                id
            };
            let mut guard = RequestGuard { submitter: self, id, is_answered: false };
            let timeout = Duration::from_millis(deadline_ms);
            guard.submitter.push(Input::Request { id, request, timeout })?;
            let response = receiver.await;
            guard.is_answered = true;
            response.unwrap_or_else(|_stopped| Err(stopping()))
        })
    }
}

pub(super) fn stopping() -> RequestError {
    RequestError::Unavailable("this node is stopping".to_owned())
}

/// Cancels a request in the kernel if its future is dropped before the response.
struct RequestGuard<RT: AsyncRuntime> {
    submitter: Submitter<RT>,
    id: ApiRequestId,
    is_answered: bool,
}

impl<RT: AsyncRuntime> Drop for RequestGuard<RT> {
    fn drop(&mut self) {
        let Submitter { waiters, inputs } = &self.submitter;
        if !self.is_answered && waiters.lock().requests.remove(&self.id).is_some() {
            inputs.push_always(Input::CancelRequest(self.id));
        }
    }
}
