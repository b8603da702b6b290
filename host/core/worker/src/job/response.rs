//! The reply of a proxy, which sends each part itself, at the pace of the caller.

use std::task::Poll;

use bytes::Bytes;
use quorate_types::passthrough::ResponseHead;
use quorate_types::worker::{OutputPart, WorkerCallId};
use quorate_types::worker_stream::WorkRequest;

use crate::context::Cx;
use crate::net::{Fault, Retry, Ticket};

enum Part {
    Queued(WorkRequest),
    Sent(Ticket),
    Answered(Result<(), Fault>),
}

/// A reply without a limit on its size, of which one part is in flight at a time.
pub struct Response {
    call: WorkerCallId,
    /// Whether the call is an HTTP request, whose response has a head.
    is_http: bool,
    offset: u64,
    part: Part,
    has_begun: bool,
}

impl Response {
    pub(super) const fn new(call: WorkerCallId, is_http: bool) -> Self {
        Self { call, is_http, offset: 0, part: Part::Answered(Ok(())), has_begun: false }
    }

    /// Sends the next part, once the previous one is accepted. An HTTP response starts with its head.
    pub fn send(&mut self, head: Option<ResponseHead>, bytes: Bytes, is_last: bool) {
        assert!(matches!(self.part, Part::Answered(_)), "one part is in flight at a time");
        if !self.is_http && !is_last && bytes.is_empty() {
            return;
        }

        let call = self.call;
        let part = OutputPart { offset: self.offset, bytes };
        self.offset = part.end();
        self.has_begun = true;
        self.part = Part::Queued(if self.is_http {
            WorkRequest::Respond { call, head: head.map(Box::new), part, is_last }
        } else {
            WorkRequest::ReplyPart { call, part, is_last }
        });
    }

    /// Whether the caller is ready for the next part. `Event::Changed` follows a pending answer.
    pub fn accepted(&self) -> Poll<Result<(), Fault>> {
        if let Part::Answered(answer) = &self.part {
            Poll::Ready(answer.clone())
        } else {
            Poll::Pending
        }
    }

    pub(super) const fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Returns whether an answer has arrived.
    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) -> bool {
        let ticket = match std::mem::replace(&mut self.part, Part::Answered(Ok(()))) {
            Part::Queued(request) => cx.send(request, Retry::ALWAYS),
            Part::Sent(ticket) => ticket,
            answered @ Part::Answered(_) => {
                self.part = answered;
                return false;
            }
        };

        self.part = match cx.answer(ticket) {
            Poll::Ready(answer) => Part::Answered(answer.map(drop)),
            Poll::Pending => Part::Sent(ticket),
        };
        matches!(self.part, Part::Answered(_))
    }
}
