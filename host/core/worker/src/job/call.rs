//! One call or broadcast, and its reply.

use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::http::{CallReport, DeferCall};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::worker::{OutputPart, WorkerCall};
use quorate_types::worker_stream::WorkRequest;
use quorate_types::{Payload, Time};

use super::NO_SLOT;
use super::feed::{CHUNK_BYTES_MAX, Feed, Sink};
use super::response::Response;
use crate::context::Cx;
use crate::event::{Event, Level};
use crate::failure::Failure;
use crate::millis;
use crate::net::{Retry, Ticket};

enum Stage {
    Running,
    /// The call is on its way back to the node, because it has got no slot.
    Leaving(Ticket),
    /// The caller gets the output before the end.
    Flushing(Result<(), Failure>),
    /// The function has written nothing, and this is its result.
    Whole(Bytes),
    /// The call fails if the node refuses to defer it.
    Deferring(Ticket, Failure),
    Replying(Ticket),
    Done,
}

pub(crate) struct Call {
    pub(crate) call: Arc<WorkerCall>,
    pub(super) feed: Feed,
    pub(super) response: Response,
    deadline: Time,
    /// Whether the node would take the call back. A broadcast has no other agent to go to.
    can_leave: bool,
    stage: Stage,
}

impl Call {
    pub(crate) fn new(now: Time, call: WorkerCall, is_http: bool) -> Self {
        let is_streamed = call.reply && call.swarm.is_none();
        Self {
            feed: Feed::new(if is_streamed { Sink::Call(call.id) } else { Sink::None }),
            response: Response::new(call.id, is_http),
            deadline: now + Duration::from_millis(call.deadline_ms),
            can_leave: call.swarm.is_none(),
            stage: Stage::Running,
            call: Arc::new(call),
        }
    }

    pub(super) const fn can_leave(&self) -> bool {
        self.can_leave
    }

    pub(super) fn has_timed_out(&self, now: Time) -> bool {
        self.deadline <= now
    }

    pub(super) const fn is_leaving(&self) -> bool {
        matches!(self.stage, Stage::Leaving(_))
    }

    pub(super) fn hand_back(&mut self, cx: &mut Cx<'_>) {
        cx.shared.log(Level::Warning, self.call.id, "handing a call back", NO_SLOT);
        self.stage = Stage::Leaving(defer(cx, &self.call, Duration::ZERO, NO_SLOT));
    }

    pub(super) fn on_returned(&mut self, outcome: Result<Bytes, Failure>) {
        self.stage = match outcome {
            Ok(_unused) if self.response.has_begun() => Stage::Done,
            Ok(whole) if self.feed.is_unused() => Stage::Whole(whole),
            outcome => Stage::Flushing(outcome.and_then(|last| self.feed.append(&last))),
        };
    }

    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) -> Poll<()> {
        if cx.is_due(self.deadline) {
            return Poll::Ready(());
        }

        loop {
            self.stage = match &mut self.stage {
                Stage::Running => {
                    self.feed.poll(cx);
                    if self.response.poll(cx) {
                        cx.emit(Event::Changed(cx.job));
                    }
                    return Poll::Pending;
                }
                Stage::Leaving(ticket) => {
                    if ready!(cx.answer(*ticket)).is_ok() {
                        return Poll::Ready(());
                    }
                    self.can_leave = false;
                    cx.shared.dirty.insert(cx.job);
                    Stage::Running
                }
                Stage::Flushing(outcome) => {
                    // A reply can carry the last chunk itself.
                    let unsent_max = if outcome.is_ok() { CHUNK_BYTES_MAX } else { 0 };
                    self.feed.receive(cx);
                    if !self.feed.is_flushed(unsent_max) {
                        self.feed.poll(cx);
                        return Poll::Pending;
                    }
                    match outcome.clone() {
                        Ok(()) => self.reply_with_rest(cx),
                        Err(failure) => self.defer_or_fail(cx, failure),
                    }
                }
                Stage::Whole(whole) => {
                    let whole = std::mem::take(whole);
                    self.reply(cx, whole, None)
                }
                Stage::Deferring(ticket, failure) => match ready!(cx.answer(*ticket)) {
                    Ok(_deferred) => Stage::Done,
                    Err(_refused) => fail(cx, &self.call, failure),
                },
                Stage::Replying(ticket) => {
                    if let Err(fault) = ready!(cx.answer(*ticket)) {
                        cx.shared.log(
                            Level::Info,
                            self.call.id,
                            "the reply was not delivered",
                            fault,
                        );
                    }
                    Stage::Done
                }
                Stage::Done => return Poll::Ready(()),
            };
        }
    }

    fn reply_with_rest(&mut self, cx: &mut Cx<'_>) -> Stage {
        let (offset, rest) = self.feed.take_rest();
        self.reply(cx, rest, offset)
    }

    /// `offset` is the number of bytes before `rest`, if the function has streamed. A chunk beyond it
    /// may have reached the node too.
    fn reply(&self, cx: &mut Cx<'_>, rest: Bytes, offset: Option<u64>) -> Stage {
        if rest.len() > CALL_BYTES_MAX {
            let reason =
                format!("the reply has {} bytes; the limit is {CALL_BYTES_MAX}", rest.len());
            return fail(cx, &self.call, &Failure::needs_repair(reason));
        }

        let Some(offset) = offset else { return reply(cx, &self.call, Ok(Payload::Inline(rest))) };
        let part = OutputPart { offset, bytes: rest };
        let request = WorkRequest::ReplyPart { call: self.call.id, part, is_last: true };
        Stage::Replying(cx.send(request, Retry::ALWAYS))
    }

    fn defer_or_fail(&self, cx: &mut Cx<'_>, failure: Failure) -> Stage {
        match failure.delay.filter(|_delay| self.call.reply) {
            Some(delay) => {
                Stage::Deferring(defer(cx, &self.call, delay, &failure.summary), failure)
            }
            None => fail(cx, &self.call, &failure),
        }
    }
}

fn defer(cx: &mut Cx<'_>, call: &WorkerCall, delay: Duration, reason: &str) -> Ticket {
    let deferral = DeferCall { delay_ms: millis(delay), reason: reason.to_owned() };
    cx.send(WorkRequest::DeferCall(call.id, deferral), Retry::ALWAYS)
}

fn fail(cx: &mut Cx<'_>, call: &WorkerCall, failure: &Failure) -> Stage {
    cx.shared.log(Level::Report, call.id, "call failed", failure.log_text());
    reply(cx, call, Err(AttemptFailure { error: failure.summary.clone(), retry: failure.retry }))
}

fn reply(cx: &mut Cx<'_>, call: &WorkerCall, result: AttemptResult) -> Stage {
    if !call.reply {
        return Stage::Done;
    }
    let report = CallReport::new(call.id, result);
    Stage::Replying(cx.send(WorkRequest::Reply(Box::new(report)), Retry::ALWAYS))
}
