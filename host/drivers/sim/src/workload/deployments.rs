//! The deployment workload. One deployment always has replicas, which form a swarm and get tasks
//! and calls. An operator scales it and rolls it back, and deploys, changes and removes a second one.

use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::deployment::{DeploymentName, DeploymentRequest, DeploymentSpec, Replicas};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, Reply, Request, RequestError};

use super::swarms::SWARM;
use super::{Api, calls, tasks};
use crate::checkers::DEPLOYED;
use crate::cluster::node::ZONE;
use crate::invariant::Invariant;
use crate::runtime::SimRuntime;

const STEADY: &str = "steady";
const TRANSIENT: &str = "transient";
/// The leader fetches and checks the component before it commits a deployment.
const TIMEOUT_MS: u64 = 6_000;
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn run(api: Api, mut rng: Rng) {
    // Replicas stay where they start, so worker nodes get time to join first.
    SimRuntime::sleep(Duration::from_millis(1_000 + rng.below(2_000))).await;
    while !deploy(&api, &mut rng, STEADY).await {
        if api.is_over() {
            return;
        }
        SimRuntime::sleep(RETRY_DELAY).await;
    }
    drop(SimRuntime::spawn(use_replicas(api.clone(), rng.fork())));
    loop {
        SimRuntime::sleep(Duration::from_millis(500 + rng.below(8_000))).await;
        if api.is_over() {
            return;
        }
        match rng.below(8) {
            0 => {
                deploy(&api, &mut rng, STEADY).await
                    && rng.bernoulli(500_000)
                    && change(&api, &mut rng, DeploymentRequest::RollBack(id(STEADY))).await
            }
            1..4 => {
                let request = DeploymentRequest::Scale(id(STEADY), replicas(&mut rng, 1));
                change(&api, &mut rng, request).await
            }
            4..7 => deploy(&api, &mut rng, TRANSIENT).await,
            _undeploy => change(&api, &mut rng, DeploymentRequest::Undeploy(id(TRANSIENT))).await,
        };
    }
}

fn id(name: &str) -> DeploymentName {
    DeploymentName::new(NAMESPACE_DEFAULT, name)
}

fn replicas(rng: &mut Rng, least: u32) -> Replicas {
    match u32::try_from(rng.below(5)).unwrap_or(0) {
        4 => Replicas::EveryNode,
        more => Replicas::Count(least + more),
    }
}

/// Deploys one of two components with random settings. Returns whether that was acknowledged.
async fn deploy(api: &Api, rng: &mut Rng, name: &str) -> bool {
    let component = Bytes::from(format!("component {name} {}", rng.below(2)));
    let mut spec = DeploymentSpec::new(replicas(rng, u32::from(name == STEADY)));
    spec.slots = if rng.bernoulli(500_000) { 8 } else { 12 };
    if name == STEADY {
        spec.swarms.insert(SWARM.to_owned());
    }
    if name == TRANSIENT && rng.bernoulli(500_000) {
        spec.on.insert(ZONE.to_owned(), rng.below(2).to_string());
    }
    let request = DeploymentRequest::Deploy(id(name), Digest::of(&component), Box::new(spec));
    api.put_component(rng, &component).await && change(api, rng, request).await
}

async fn change(api: &Api, rng: &mut Rng, change: DeploymentRequest) -> bool {
    let may_be_absent = matches!(change, DeploymentRequest::Undeploy(_));
    // There may be no previous version, or the cluster may still be at the previous feature level.
    let may_conflict = matches!(change, DeploymentRequest::RollBack(_));
    let request = Request::Deployment(change.clone());
    match api.request_with_timeout(rng, "change a deployment", request, TIMEOUT_MS).await {
        Some(Ok(Reply::Done)) => {
            api.world().count(|stats| stats.deployments += 1);
            return true;
        }
        Some(Err(RequestError::NotFound(_))) if may_be_absent => {}
        Some(Err(RequestError::Conflict(_))) if may_conflict => {}
        Some(Err(
            RequestError::Unavailable(_)
            | RequestError::Timeout(_)
            | RequestError::Busy { .. }
            | RequestError::Full { .. },
        ))
        | None => {}
        Some(other) => {
            let message = format!("{change:?} was answered with {other:?}");
            api.world().report(Invariant::Deployment, message);
        }
    }
    false
}

async fn use_replicas(api: Api, mut rng: Rng) {
    for count in 1.. {
        SimRuntime::sleep(Duration::from_millis(rng.below(1_200))).await;
        if api.is_over() {
            return;
        }
        let (api, own) = (api.clone(), rng.fork());
        if rng.bernoulli(700_000) {
            drop(SimRuntime::spawn(tasks::deployed(api, own, count)));
        } else {
            drop(SimRuntime::spawn(calls::call(api, own, DEPLOYED, count)));
        }
    }
}
