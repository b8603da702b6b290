//! Responses with which a server says that it has not started a request, as with `--retry-on 429`.
//!
//! The call moves on, to each agent at most once. It keeps the latest such response, which the caller
//! gets if no other agent takes the request. An agent that sends `Retry-After` *rests* for that time,
//! and is only a last resort meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::BytesMut;
use quorate_policy::Outcome;
use quorate_policy::failure::Cause;
use quorate_policy::failure::guard::Next;
use quorate_types::passthrough::ResponseHead;
use quorate_types::view::CallEvent;
use quorate_types::{AgentId, CallId, PolicyEpoch, Time};

use super::{CallCtx, Calls, Delivery, OVERLOAD_RETRY_MS, Target, pool_busy};

/// The largest body that is kept. Of a larger refusal, the caller would get only the head.
const BODY_BYTES_MAX: usize = 64 << 10;
/// A provider may ask for hours, but its limit may concern only one caller or one model.
const REST_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Refusal {
    head: Box<ResponseHead>,
    body: BytesMut,
    agent: AgentId,
    policy_epoch: PolicyEpoch,
    attempts: u32,
}

impl Refusal {
    /// The whole response, for the caller.
    pub(super) fn into_events(self) -> impl Iterator<Item = CallEvent> {
        let Self { head, body, agent, policy_epoch, attempts } = self;
        let chunk = (!body.is_empty()).then(|| CallEvent::Chunk(body.freeze()));
        let head = CallEvent::Head { head, agent, policy_epoch, attempts };
        [head].into_iter().chain(chunk).chain([CallEvent::Done { agent, policy_epoch, attempts }])
    }

    fn drop_body(&mut self) {
        self.body = BytesMut::new();
        let describes_body = |name: &str| name.to_ascii_lowercase().starts_with("content-");
        self.head.headers.retain(|(name, _value)| !describes_body(name));
    }
}

/// The refusals of one call.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    pub(super) agents: BTreeSet<AgentId>,
    /// The response of the current attempt, while its body arrives.
    arriving: Option<Box<Refusal>>,
    last: Option<Box<Refusal>>,
}

impl Refusals {
    pub(super) fn begin(
        &mut self,
        head: Box<ResponseHead>,
        by: (AgentId, PolicyEpoch),
        attempts: u32,
    ) {
        let (agent, policy_epoch) = by;
        let body = BytesMut::new();
        self.arriving = Some(Box::new(Refusal { head, body, agent, policy_epoch, attempts }));
    }

    pub(super) const fn is_arriving(&self) -> bool {
        self.arriving.is_some()
    }

    pub(super) const fn has_response(&self) -> bool {
        self.last.is_some()
    }

    pub(super) fn take_last(&mut self) -> Option<Box<Refusal>> {
        self.last.take()
    }

    /// Once an attempt may have run, a refusal would wrongly tell the caller that none has.
    pub(super) fn on_attempt_ended(&mut self, outcome: Outcome) {
        if outcome != Outcome::Refused {
            self.arriving = None;
            self.last = None;
        }
    }
}

/// The agents that rest, with the end of each rest. The agent that refused longest ago is first.
/// A new rest removes those that are over.
#[derive(Debug, Default)]
pub(super) struct Rests(Vec<(AgentId, Time)>);

impl Rests {
    fn start(&mut self, now: Time, agent: AgentId, ms: u32) {
        self.0.retain(|(other, until)| *other != agent && now < *until);
        self.0.push((agent, now + REST_MAX.min(Duration::from_millis(ms.into()))));
    }

    /// Ends a rest, because the agent has taken a request that began during it.
    pub(super) fn end(&mut self, agent: AgentId) {
        self.0.retain(|(other, _until)| *other != agent);
    }

    pub(super) fn agents(&self, now: Time) -> impl Iterator<Item = AgentId> {
        self.0.iter().filter(move |(_agent, until)| now < *until).map(|(agent, _until)| *agent)
    }
}

impl Calls {
    /// Takes what follows the head of a refusal. The call moves on even if the body is incomplete.
    pub(super) fn on_refusal_part(
        &mut self,
        now: Time,
        id: CallId,
        part: Delivery,
        cx: &mut CallCtx<'_>,
    ) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let Some(refusal) = &mut call.refusals.arriving else { return };
        let received = u64::try_from(refusal.body.len()).unwrap_or(u64::MAX);

        match part {
            Delivery::Part(offset, _) if offset < received => return,
            Delivery::Part(offset, _) if offset > received => refusal.drop_body(),
            Delivery::Part(_, bytes) | Delivery::Chunk(bytes) => {
                refusal.body.extend_from_slice(&bytes);
                if refusal.body.len() <= BODY_BYTES_MAX {
                    return;
                }
                refusal.drop_body();
            }
            Delivery::Head(_) | Delivery::Delayed => return,
            Delivery::Done(bytes) if bytes == received => {}
            Delivery::Done(_)
            | Delivery::Busy
            | Delivery::TooLate
            | Delivery::Unknown
            | Delivery::Failed(_)
            | Delivery::Faulted { .. } => refusal.drop_body(),
        }

        if let Some(ms) = refusal.head.retry_after_ms() {
            self.rests.start(now, refusal.agent, ms);
        }
        call.refusals.agents.insert(refusal.agent);
        call.refusals.last = call.refusals.arriving.take();
        self.move_on(now, id, cx);
    }

    fn move_on(&mut self, now: Time, id: CallId, cx: &mut CallCtx<'_>) {
        let Some(target) = self.abandon(now, id, Outcome::Refused) else { return };
        cx.failures.in_scope(target.failure_scope).unused(now, target.agent, target.probe);

        let Some(call) = self.calls.get_mut(&id) else { return };
        match call.plan((now, id), Target { probe: false, ..target }, Cause::Refused, cx).next {
            Next::Retry { after_ms, .. } => self.retry(now, id, after_ms, cx),
            Next::GiveUp => self.end_with_refusal(now, id, cx),
        }
    }

    /// Gives the caller the last refusal. Without one, the agents count as busy.
    pub(super) fn end_with_refusal(&mut self, now: Time, id: CallId, cx: &mut CallCtx<'_>) {
        let Some(call) = self.calls.get(&id) else { return };
        let busy = pool_busy(&call.wanted, OVERLOAD_RETRY_MS);
        self.finish(now, id, Err(busy), cx);
    }
}
