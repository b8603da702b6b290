//! Runs a request at most once per idempotency key. The receiving node drives the steps.
//!
//! A request that is one command carries its key into the log, where the effect and the recorded
//! answer are one entry. Any other request claims the key, runs, and then records its reply; if
//! the node fails in between, a repetition runs it again. A key is always claimed in its home
//! group, so that its reuse for another request conflicts whichever shard that request belongs to.

use quorate_types::idempotency::ANSWER_BYTES_MAX;
use quorate_types::service::OpKind;
use quorate_types::{Reply, Request, RequestError, cbor};

use super::{Requests, into_reply, route, secrets};
use crate::context::Ctx;
use crate::frame::{OpResult, reject, reply, unexpected};
use crate::message::{PendingId, Target};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Claim,
    /// Runs the request, whose result is final.
    Run,
    RunAndRecord,
    Record,
    /// Asks a hosted agent's node for a task's progress. This request has no key.
    Progress,
}

impl Requests {
    pub(super) fn start_keyed(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        // The steps run in this node's name, and their reply enters the log.
        let request = self.pending.get(id).and_then(|pending| pending.operation.as_request());
        if request.is_some_and(secrets::is_fetch) {
            let reason = "a fetch of secrets takes no idempotency key".to_owned();
            return self.finish(cx, id, reject(RequestError::Invalid(reason)));
        }
        self.run_next_step(cx, id, false);
    }

    /// Claims the key, or runs the request if the key `is_claimed` or needs no claim of its own.
    fn run_next_step(&mut self, cx: &mut Ctx<'_>, id: PendingId, is_claimed: bool) {
        let Some(pending) = self.pending.get(id) else { return };
        let Some(Request::Keyed(key, inner)) = pending.operation.as_request() else {
            unreachable!("request {id} has no key")
        };
        let key = *key;
        let inner = Request::clone(inner);
        let home = Target::Leader(key.home(cx.config.layout));
        let target = match route::target_of(cx, &inner) {
            Ok(target) => target,
            Err(error) => return self.finish(cx, id, reject(error)),
        };

        let is_one_command = inner.spec().kind == OpKind::Command;
        let (step, target, request) = if is_one_command && (is_claimed || target == home) {
            (Step::Run, target, Request::Keyed(key, Box::new(inner)))
        } else if is_claimed {
            (Step::RunAndRecord, target, inner)
        } else {
            (Step::Claim, home, Request::ClaimKey(key))
        };
        self.start_step(cx, (id, step), target, request);
    }

    /// Starts the step after the one that has finished.
    pub(super) fn on_keyed_step(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        finished: Step,
        result: OpResult,
    ) {
        if finished == Step::Run {
            return self.finish(cx, id, result);
        }
        if finished == Step::Progress {
            return self.on_hosted_progress(cx, id, result);
        }
        let Some(pending) = self.pending.get_mut(id) else { return };
        let Some(Request::Keyed(key, _inner)) = pending.operation.as_request() else {
            unreachable!("request {id} has no key")
        };
        let key = *key;
        let home = Target::Leader(key.home(cx.config.layout));
        match (finished, into_reply(result)) {
            (Step::Claim | Step::Record, Ok(Reply::Recorded(Some(answer)))) => {
                let first =
                    cbor::decode(&answer, ANSWER_BYTES_MAX).map_err(|error| unexpected(&error));
                self.finish(cx, id, first.map_or_else(reject, reply));
            }
            // The request took effect, so its reply stands even if it could not be recorded.
            (Step::Record, _) => {
                let answer = pending.unrecorded.take().map_or(Reply::Done, |answer| *answer);
                self.finish(cx, id, reply(answer));
            }
            (_, Err(error)) => self.finish(cx, id, reject(error)),
            (Step::Run | Step::RunAndRecord, Ok(answer)) => {
                let encoded = cbor::encode(&answer);
                if encoded.len() > ANSWER_BYTES_MAX {
                    return self.finish(cx, id, reply(answer));
                }
                pending.unrecorded = Some(Box::new(answer));
                let record = Request::RecordKey(key, encoded.into());
                self.start_step(cx, (id, Step::Record), home, record);
            }
            (Step::Progress, Ok(_)) => unreachable!("the answer has been passed on"),
            (Step::Claim, Ok(_)) => self.run_next_step(cx, id, true),
        }
    }
}
