//! The call workload. Each call must end once, within its deadline, with a reply or a typed error.

use crate::runtime::{SimInstant, SimRuntime};
use bytes::{Bytes, BytesMut};
use openraft_rt::{AsyncRuntime as _, Instant as _};
use quorate_types::passthrough::{Passthrough, RequestHead};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{NodeService as _, RequestError, TraceId};

use super::{Api, with_slack};
use crate::checkers::{AGAIN, ONCE};
use crate::cluster::fake_agents::output_of;
use crate::invariant::Invariant;

enum CallEnd {
    Reply(Bytes),
    Failed(RequestError),
    /// The stream ended without a final event, or had a head too few or too many.
    NoResult,
    Late,
}

pub(super) async fn call(api: Api, rng: Rng, capability: &str, count: u64) {
    send(api, rng, capability, count, None).await;
}

/// Makes a call that is an HTTP request, whose reply must start with exactly one head.
pub(super) async fn http_request(api: Api, rng: Rng, capability: &str, count: u64) {
    let head = RequestHead::new("POST".to_owned(), String::new(), None, Vec::new());
    send(api, rng, capability, count, Some(Box::new(Passthrough { head, blob: None }))).await;
}

async fn send(
    api: Api,
    mut rng: Rng,
    capability: &str,
    count: u64,
    http: Option<Box<Passthrough>>,
) {
    let mut awaits_head = http.is_some();
    let Some(endpoint) = api.any(&mut rng) else { return };
    let idempotent = rng.bernoulli(500_000);
    let body =
        Bytes::from(format!("{}{capability}-{count}", if idempotent { AGAIN } else { ONCE }));
    let deadline_ms = 300 + rng.below(3_000);
    let spec = CallSpec {
        namespace: NAMESPACE_DEFAULT.to_owned(),
        capabilities: vec![capability.to_owned()],
        content_type: "text/plain".to_owned(),
        body: body.clone(),
        deadline_ms,
        idempotent,
        trace: TraceId::default(),
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http,
    };
    let due = SimInstant::now() + with_slack(deadline_ms);
    let mut events = endpoint.handle.call(spec);
    let mut reply = BytesMut::new();
    let end = loop {
        let left = due - SimInstant::now();
        match SimRuntime::timeout(left, events.next()).await {
            Ok(Some(Ok(CallEvent::Head { .. }))) if awaits_head => awaits_head = false,
            Ok(Some(Ok(_headless))) if awaits_head => break CallEnd::NoResult,
            Ok(Some(Ok(CallEvent::Chunk(part)))) => reply.extend_from_slice(&part),
            Ok(Some(Ok(CallEvent::Done { .. }))) => break CallEnd::Reply(reply.freeze()),
            Ok(Some(Err(error))) => break CallEnd::Failed(error),
            Ok(Some(Ok(CallEvent::Head { .. } | CallEvent::Rejected(_))) | None) => {
                break CallEnd::NoResult;
            }
            Err(_elapsed) => break CallEnd::Late,
        }
    };
    // A paused node may be late, but any reply from it is still checked.
    if api.is_open(&endpoint) && (!matches!(end, CallEnd::Late) || !endpoint.was_paused()) {
        check_outcome(&api, &body, end);
    }
}

fn check_outcome(api: &Api, body: &Bytes, end: CallEnd) {
    let name = String::from_utf8_lossy(body).into_owned();
    match end {
        CallEnd::Reply(reply) => {
            api.world().count(|stats| stats.calls += 1);
            api.world().check(|checkers| checkers.calls.answered(body, &reply, &output_of(body)));
        }
        CallEnd::Failed(
            RequestError::Timeout(_)
            | RequestError::Unavailable(_)
            | RequestError::Agent(_)
            | RequestError::Busy { .. },
        ) => api.world().count(|stats| stats.calls_failed += 1),
        CallEnd::Failed(
            error @ (RequestError::Invalid(_)
            | RequestError::NotFound(_)
            | RequestError::Conflict(_)
            | RequestError::Across(_)
            | RequestError::Denied(_)
            | RequestError::Full { .. }
            | RequestError::TooLarge { .. }
            | RequestError::Compacted(_)),
        ) => api.world().report(Invariant::Call, format!("call {name} failed: {error}")),
        CallEnd::NoResult => {
            api.world().report(Invariant::Call, format!("call {name} has no result"))
        }
        CallEnd::Late => api.world().report(Invariant::Deadline, format!("call {name} timed out")),
    }
}
