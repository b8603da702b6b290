//! Calls to an external worker, which registers at one node, and polls and replies at any node.

use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::agent::Registration;
use quorate_types::attestation::AttemptResult;
use quorate_types::passthrough::ResponseHead;
use quorate_types::rng::Rng;
use quorate_types::worker::{OutputPart, WorkPoll, WorkerCall, WorkerCallId, WorkerRequest};
use quorate_types::{Payload, Reply, Request, RequestError};

use super::workers::external_spec;
use super::{Api, TIMEOUT_MS, calls};
use crate::cluster::fake_agents::output_of;
use crate::invariant::Invariant;
use crate::runtime::SimRuntime;

const CAPABILITY: &str = "answer";
const WAIT_MS: u64 = 1_500;
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn call(api: Api, mut rng: Rng) {
    for count in 1.. {
        SimRuntime::sleep(Duration::from_millis(rng.below(2_000))).await;
        if api.is_over() {
            return;
        }
        if rng.bernoulli(300_000) {
            drop(SimRuntime::spawn(calls::http_request(
                api.clone(),
                rng.fork(),
                CAPABILITY,
                count,
            )));
        } else {
            drop(SimRuntime::spawn(calls::call(api.clone(), rng.fork(), CAPABILITY, count)));
        }
    }
}

pub(super) async fn serve(api: Api, mut rng: Rng) {
    while !api.is_over() {
        poll(&api, &mut rng).await;
        SimRuntime::sleep(RETRY_DELAY).await;
    }
}

/// Registers, and polls until a request fails.
async fn poll(api: &Api, rng: &mut Rng) -> Option<()> {
    let home = api.any(rng)?;
    let mut registration =
        Registration::from(external_spec("answerer", home.node, &[CAPABILITY], 4));
    registration.options.calls = true;
    registration.profile.passthrough = rng.bernoulli(700_000);
    let request = Request::RegisterAgent(registration);
    let Ok(Reply::Registered(agent, incarnation)) =
        api.request(&home, "register", request, TIMEOUT_MS).await?
    else {
        return None;
    };
    while !api.is_over() {
        let other = rng.bernoulli(300_000).then(|| api.any(rng)).flatten();
        let poll = WorkPoll::new(agent, incarnation, 2, WAIT_MS);
        let request = Request::Worker(WorkerRequest::Poll(poll));
        let endpoint = other.as_ref().unwrap_or(&home);
        let reply = api.request(endpoint, "poll", request, WAIT_MS + TIMEOUT_MS).await?.ok()?;
        if let Reply::Work(work) = reply {
            for call in work.calls {
                let is_http = work.heads.iter().any(|(id, _head)| *id == call.id);
                drop(SimRuntime::spawn(answer(api.clone(), rng.fork(), call, is_http)));
            }
        }
    }
    Some(())
}

/// Replies to a call, and sometimes again, which must be refused.
async fn answer(api: Api, mut rng: Rng, call: WorkerCall, is_http: bool) {
    let Payload::Inline(body) = call.input else { return };
    if !api.is_over() && rng.bernoulli(100_000) {
        let (delay_ms, reason) = (rng.below(3) * 100, String::new());
        let defer = WorkerRequest::DeferCall { call: call.id, delay_ms, reason };
        api.request_any(&mut rng, "defer", Request::Worker(defer)).await;
        return;
    }
    api.world().check(|checkers| checkers.calls.ran(&body, call.attempt));
    let output = output_of(&body);
    let status = is_http.then(|| if rng.bernoulli(200_000) { 503 } else { 200 });
    let is_streamed = is_http || rng.bernoulli(300_000);
    if is_streamed && stream(&api, &mut rng, call.id, status, &output).await {
        return;
    }
    let result: AttemptResult = Ok(Payload::Inline(output));
    let mut accepted = 0;
    for _ in 0..1 + rng.below(2) {
        SimRuntime::sleep(Duration::from_millis(rng.below(300))).await;
        let request = Request::Worker(WorkerRequest::Reply(vec![(call.id, result.clone())]));
        let reply = api.request_any(&mut rng, "reply", request).await;
        accepted += u64::from(reply == Some(Ok(Reply::Reported(vec![Ok(())]))));
    }
    if accepted > 1 {
        api.world().report(Invariant::Call, format!("two replies to {} were accepted", call.id));
    }
    api.world().count(|stats| stats.external_replies += accepted);
}

/// Sends a reply in parts that overlap, as after lost responses. Returns false if the first part
/// was refused.
async fn stream(
    api: &Api,
    rng: &mut Rng,
    call: WorkerCallId,
    status: Option<u16>,
    output: &Bytes,
) -> bool {
    let length = output.len();
    for (index, end) in [length / 3, length / 2, length].into_iter().enumerate() {
        let part = OutputPart { offset: 0, bytes: output.slice(..end) };
        let is_last = index == 2;
        let request = match status.map(|status| ResponseHead::new(status, Vec::new())) {
            head @ Some(_) => WorkerRequest::CallResponse { call, head, part, is_last },
            None => WorkerRequest::CallOutput { call, part, is_last },
        };
        match api.request_any(rng, "output", Request::Worker(request)).await {
            Some(Err(RequestError::Conflict(_))) => return index > 0,
            Some(_) | None => SimRuntime::sleep(Duration::from_millis(rng.below(50))).await,
        }
    }
    true
}
