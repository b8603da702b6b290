//! The output of an external worker's call: a streamed reply, or the response to an HTTP request.
//!
//! A part has an offset, so that it can be repeated, and is passed on at once. A response also has a
//! window: if the worker is further ahead of the caller, the answer to its report is held back.

use bytes::Bytes;
use quorate_types::passthrough::{ResponseHead, WINDOW_BYTES};
use quorate_types::window::Window;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, OutputPart, WorkerCallId};
use quorate_types::{Reply, RequestError, Time};

use super::{Call, Worker, WorkerCalls};
use crate::agents::calls::{CallKey, StatusClass};
use crate::context::Ctx;
use crate::frame::{CallUpdate, Pull};
use crate::message::PendingId;

/// The progress of a reply.
#[derive(Debug, Default)]
pub(super) struct ResponseFlow {
    pub(super) has_head: bool,
    pub(super) status: StatusClass,
    pub(super) first_byte_at: Option<Time>,
    /// The time since which the worker's polls have not listed the request as running.
    pub(super) unlisted_since: Option<Time>,
    pub(super) window: Window<WINDOW_BYTES>,
    /// The report that waits for the caller.
    waiter: Option<PendingId>,
}

impl ResponseFlow {
    /// Tells a waiting worker that nobody reads its response any more.
    pub(super) fn end(&mut self, cx: &mut Ctx<'_>) {
        if let Some(waiter) = self.waiter.take() {
            let reason = "the call has ended; discard the rest of the response".to_owned();
            cx.reject(waiter, RequestError::Conflict(reason));
        }
    }
}

fn too_far_ahead() -> RequestError {
    RequestError::Busy { what: "the caller's buffer".to_owned(), retry_after_ms: 100 }
}

impl Call {
    /// Whether the caller has been sent anything, so that the call cannot start over.
    pub(super) const fn has_begun(&self) -> bool {
        self.flow.window.sent() > 0 || self.flow.has_head
    }

    pub(super) fn send_chunk(&mut self, cx: &mut Ctx<'_>, chunk: Bytes) {
        // An ordinary reply to an HTTP request is a success without headers.
        self.send_head(cx, || ResponseHead::new(200, Vec::new()));
        if chunk.is_empty() {
            return;
        }

        let offset = self.flow.window.sent();
        self.flow.window.on_sent(u64::try_from(chunk.len()).unwrap_or(u64::MAX));
        if self.flow.has_head {
            self.flow.first_byte_at.get_or_insert(cx.now.mono);
            self.key.send(cx, CallUpdate::Part(offset, chunk));
        } else {
            self.key.send(cx, CallUpdate::Chunk(chunk));
        }
    }

    /// Sends the head of an HTTP response, unless one was sent or the call is an ordinary one.
    fn send_head(&mut self, cx: &mut Ctx<'_>, head: impl FnOnce() -> ResponseHead) {
        if self.spec.http.is_some() && !std::mem::replace(&mut self.flow.has_head, true) {
            let head = Box::new(head());
            self.flow.status = StatusClass::of(&head);
            self.key.send(cx, CallUpdate::Head(head));
        }
    }
}

impl WorkerCalls {
    /// Sends the bytes of a part that the caller does not have yet.
    pub(super) fn stream(
        &mut self,
        cx: &mut Ctx<'_>,
        id: WorkerCallId,
        part: &OutputPart,
        is_last: bool,
    ) -> Result<Worker, RequestError> {
        let call = self.awaited(cx, id)?;
        let sent = call.flow.window.sent();
        let new = part.since(sent).filter(|_new| !is_last || sent <= part.end());
        let Some(new) = new else {
            return Err(RequestError::Invalid(format!(
                "call {id} has {sent} bytes of its reply, which bytes {} to {} do not continue",
                part.offset,
                part.end()
            )));
        };
        if is_last {
            return self.finish(cx, id, Ok(new));
        }
        call.send_chunk(cx, new);
        Ok(call.worker)
    }

    /// Passes a part on, and answers the report now or once the caller has caught up.
    pub(super) fn respond(
        &mut self,
        cx: &mut Ctx<'_>,
        report: PendingId,
        id: WorkerCallId,
        head: Option<ResponseHead>,
        part: &OutputPart,
        is_last: bool,
    ) -> Result<Worker, RequestError> {
        let call = self.awaited(cx, id)?;
        if call.spec.http.is_none() {
            let reason = format!("call {id} is not an HTTP request; send a reply instead");
            return Err(RequestError::Invalid(reason));
        }
        if call.flow.window.is_full() {
            // The worker has waited in vain, perhaps because a frame was lost in either direction.
            call.key.send(cx, CallUpdate::Part(call.flow.window.sent(), Bytes::new()));
            if part.end() > call.flow.window.sent() {
                return Err(too_far_ahead());
            }
        }
        match head {
            Some(head) => call.send_head(cx, || head),
            None if call.flow.has_head => {}
            None => {
                let reason = format!("the first part of the response to {id} needs a `head`");
                return Err(RequestError::Invalid(reason));
            }
        }

        let worker = self.stream(cx, id, part, is_last)?;
        match self.table.get_mut(&id.nonce).filter(|call| call.flow.window.is_full()) {
            // An earlier report has timed out at the worker, which has now repeated it.
            Some(call) => {
                let earlier = call.flow.waiter.replace(report);
                earlier.into_iter().for_each(|earlier| cx.reject(earlier, too_far_ahead()));
            }
            None => cx.reply(report, Reply::Done),
        }
        Ok(worker)
    }

    /// Notes which of its HTTP requests a worker's new poll does not list. They were probably lost
    /// with the response to an earlier poll.
    pub(super) fn note_unlisted(&mut self, now: Time, pull: &Pull) {
        let Some(inbox) = self.inboxes.get(&pull.worker) else { return };
        if pull.running.len() >= EXCHANGE_ITEMS_MAX {
            return;
        }
        for nonce in &inbox.running {
            if let Some(call) = self.table.get_mut(nonce)
                && call.spec.http.is_some()
                && !call.has_begun()
            {
                let is_listed = pull.running.iter().any(|id| id.nonce == *nonce);
                let since = call.flow.unlisted_since.unwrap_or(now);
                call.flow.unlisted_since = (!is_listed).then_some(since);
            }
        }
    }

    pub(in crate::agents::external) fn on_response_read(
        &mut self,
        cx: &mut Ctx<'_>,
        key: CallKey,
        bytes: u64,
    ) {
        let call = self.by_key.get(&key).and_then(|nonce| self.table.get_mut(nonce));
        let Some(call) = call else { return };

        call.flow.window.on_read(bytes);
        if !call.flow.window.is_full()
            && let Some(waiter) = call.flow.waiter.take()
        {
            cx.reply(waiter, Reply::Done);
        }
    }
}
