//! Calls to an external worker, which registers at one node, and polls and replies at any node.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::agent::Registration;
use quorate_types::attestation::AttemptResult;
use quorate_types::rng::Rng;
use quorate_types::worker::{WorkPoll, WorkerCall, WorkerRequest};
use quorate_types::{Payload, Reply, Request};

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
        drop(SimRuntime::spawn(calls::call(api.clone(), rng.fork(), CAPABILITY, count)));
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
    let request = Request::RegisterAgent(registration);
    let Ok(Reply::Registered(agent, incarnation)) =
        api.request(&home, "register", request, TIMEOUT_MS).await?
    else {
        return None;
    };
    while !api.is_over() {
        let other = rng.bernoulli(300_000).then(|| api.any(rng)).flatten();
        let (holding, running, reported) = (None, Vec::new(), Vec::new());
        let poll =
            WorkPoll { agent, incarnation, max: 2, wait_ms: WAIT_MS, holding, running, reported };
        let request = Request::Worker(WorkerRequest::Poll(poll));
        let endpoint = other.as_ref().unwrap_or(&home);
        let reply = api.request(endpoint, "poll", request, WAIT_MS + TIMEOUT_MS).await?.ok()?;
        if let Reply::Work(work) = reply {
            for call in work.calls {
                drop(SimRuntime::spawn(answer(api.clone(), rng.fork(), call)));
            }
        }
    }
    Some(())
}

/// Replies to a call, and sometimes again, which must be refused.
async fn answer(api: Api, mut rng: Rng, call: WorkerCall) {
    let Payload::Inline(body) = call.input else { return };
    api.world().check(|checkers| checkers.calls.ran(&body, call.attempt));
    let result: AttemptResult = Ok(Payload::Inline(output_of(&body)));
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
