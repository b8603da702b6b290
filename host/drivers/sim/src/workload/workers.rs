//! The external worker workload. A worker registers and takes leases at one node, and renews,
//! completes or fails them at any node. Some workers abandon a lease or use a forged token.
//! One worker is the standby of another, and an operator sometimes promotes either of them.

use std::time::Duration;

use crate::runtime::SimRuntime;
use openraft_rt::AsyncRuntime as _;
use quorate_types::agent::{Promote, Registration};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::{Deferral, WorkerRequest};
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Incarnation, NodeId, Payload, Reply, Request, RequestError,
    Token,
};

use super::{Api, Endpoint, TIMEOUT_MS};
use crate::checkers::PAIR;
use crate::cluster::fake_agents::output_of;
use crate::invariant::Invariant;

/// The capability that only external workers have.
pub(crate) const EXTERNAL: &str = "outside";

const SLOTS: u32 = 4;
const WAIT_MS: u64 = 1_000;
const TRIES: usize = 5;
/// An offset that puts a token far above every issued one.
const FORGED_OFFSET: u64 = 1 << 40;

/// A silence after which a worker without leases is marked as down.
const SILENCE: Duration = Duration::from_secs(17);

/// Runs one worker, registering repeatedly, until the run ends.
pub(super) async fn work(api: Api, mut rng: Rng, (name, standby_for): (&str, Option<&str>)) {
    loop {
        if let Some(endpoint) = api.any(&mut rng) {
            let spec = external_spec(name, endpoint.node, &[EXTERNAL], SLOTS);
            let request = match standby_for.map(str::to_owned) {
                None => Request::Register(spec),
                standby_for => Request::RegisterAgent(Registration { standby_for, ..spec.into() }),
            };
            if let Some(Ok(Reply::Registered(agent, incarnation))) =
                api.request(&endpoint, "register", request, TIMEOUT_MS).await
            {
                if api.remaining() > SILENCE && rng.bernoulli(30_000) {
                    SimRuntime::sleep(SILENCE).await;
                }
                poll_leases(&api, endpoint, (agent, incarnation), &mut rng).await;
            }
        }
        SimRuntime::sleep(Duration::from_millis(100 + rng.below(300))).await;
    }
}

pub(crate) fn external_spec(
    name: &str,
    node: NodeId,
    capabilities: &[&str],
    slots: u32,
) -> AgentSpec {
    AgentSpec {
        namespace: NAMESPACE_DEFAULT.to_owned(),
        name: name.to_owned(),
        node,
        node_incarnation: Incarnation::default(),
        capabilities: capabilities.iter().copied().map(str::to_owned).collect::<CapabilitySet>(),
        slots,
        hosted: false,
    }
}

/// Promotes whichever worker of the pair one node, which may lag, takes for the standby.
pub(super) async fn promote(api: Api, mut rng: Rng) {
    while !api.is_over() {
        SimRuntime::sleep(Duration::from_millis(3_000 + rng.below(12_000))).await;
        let Some(endpoint) = api.any(&mut rng) else { continue };
        let views = endpoint.handle.views();
        let pair = PAIR.map(|name| views.system().agent_named(NAMESPACE_DEFAULT, name));
        if let Some(standby) = pair.into_iter().flatten().find(|agent| agent.is_standby()) {
            let request = Request::Promote(Promote::Standby(standby.id), "drawn".to_owned());
            // The checker follows the log, so the reply does not matter.
            drop(api.request(&endpoint, "promote", request, TIMEOUT_MS).await);
        }
    }
}

/// Takes leases until the registration ends or a random number of polls is reached. A worker whose
/// node fails either goes on at another node, or gives up.
async fn poll_leases(
    api: &Api,
    mut endpoint: Endpoint,
    (agent, incarnation): (AgentId, Incarnation),
    rng: &mut Rng,
) {
    for _ in 0..10 + rng.below(40) {
        let holding = None;
        let take = Request::Take { agent, incarnation, max: 2, wait_ms: WAIT_MS, holding };
        match api.request(&endpoint, "take", take, WAIT_MS + TIMEOUT_MS).await {
            Some(Ok(Reply::Leases(grants))) => {
                for grant in grants {
                    drop(SimRuntime::spawn(perform(api.clone(), rng.fork(), grant)));
                }
            }
            Some(Ok(_) | Err(RequestError::Conflict(_) | RequestError::NotFound(_))) => return,
            Some(Err(_)) | None => match api.any(rng) {
                Some(next) if rng.bernoulli(750_000) => endpoint = next,
                Some(_) | None => return,
            },
        }
    }
    if rng.bernoulli(500_000) {
        let leave = Request::Deregister(agent, incarnation);
        // The reply does not matter, because the worker registers again next.
        drop(api.request(&endpoint, "deregister", leave, TIMEOUT_MS).await);
    }
}

async fn perform(api: Api, mut rng: Rng, LeaseGrant { lease, spec, .. }: LeaseGrant) {
    SimRuntime::sleep(Duration::from_millis(10 + rng.below(200))).await;
    let LeaseView { task, token, .. } = lease;
    // After the faults end, workers behave correctly so that all tasks finish.
    match if api.is_over() { 20 } else { rng.below(20) } {
        0 => return,
        1 => {
            let forged =
                Request::Complete(task, Token(token.0 + FORGED_OFFSET), Payload::default());
            if let Some(Ok(_)) = api.request_any(&mut rng, "complete", forged).await {
                let message = format!("a forged token completed {task}");
                api.world().report(Invariant::Fencing, message);
            }
        }
        2 | 3 => {
            let again = rng.bernoulli(700_000);
            let fail = Request::Fail(task, token, "drawn to fail".to_owned(), again);
            drop(api.request_any(&mut rng, "fail", fail).await);
            return;
        }
        4 | 5 => {
            drop(api.request_any(&mut rng, "renew", Request::Renew(task, token)).await);
            SimRuntime::sleep(Duration::from_millis(rng.below(2_000))).await;
        }
        6 | 7 => {
            let (delay_ms, reason) = (rng.below(3) * 200, "drawn to wait".to_owned());
            let defer = WorkerRequest::DeferTask(Deferral { task, token, delay_ms, reason });
            // After a refusal or a timeout, the lease may still be held.
            if let Some(Ok(_)) = api.request_any(&mut rng, "defer", Request::Worker(defer)).await {
                return;
            }
        }
        _right => {}
    }
    let Payload::Inline(input) = spec.input else { return };
    let result = Payload::Inline(output_of(&input));
    for _ in 0..TRIES {
        let complete = Request::Complete(task, token, result.clone());
        match api.request_any(&mut rng, "complete", complete).await {
            Some(Ok(_done)) => {
                api.world().count(|stats| stats.external += 1);
                api.world().check(|checkers| checkers.tasks.completed(task, token));
                return;
            }
            Some(Err(RequestError::Conflict(_))) => return,
            Some(Err(_)) | None => {
                SimRuntime::sleep(Duration::from_millis(20 + rng.below(200))).await;
            }
        }
    }
}
