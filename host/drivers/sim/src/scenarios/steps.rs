//! The steps that scripted scenarios share. A step that fails returns the reason as text.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_ledger::FEATURE_LEVEL_SUPPORTED;
use quorate_raft::Profile;
use quorate_types::rng::Rng;
use quorate_types::service::{TypedRequest, op};
use quorate_types::{Faults, NodeId, NodeService as _, ShardLayout, Submission, TaskId};

use crate::cluster::node::SimHandle;
use crate::config::{Knobs, Plan};
use crate::invariant::Invariant;
use crate::runner::{Outcome, simulate};
use crate::runtime::{SimRuntime, elapsed, spawn_at};
use crate::scenarios::Fixture;
use crate::world::World;

pub(super) const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
pub(super) const TIMEOUT_MS: u64 = 5_000;
const WAIT_MAX: Duration = Duration::from_secs(15);
const WAIT_STEP: Duration = Duration::from_millis(1);

/// Runs a script on three ready nodes. An error of the script violates `invariant`.
pub(super) fn run_script(
    seed: u64,
    shards: u16,
    faults: &Faults,
    invariant: Invariant,
    script: impl AsyncFnOnce(&Fixture) -> Result<(), String>,
) -> Outcome {
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let layout = ShardLayout::new(shards).unwrap_or_default();
    let knobs = Knobs { layout, ..Knobs::calm(Profile::Default) };

    let run = |world: World| async move {
        let mut rng = Rng::new(seed);
        let mut fixture =
            Fixture::start_with(world.clone(), &mut rng, &[None; 3], knobs, faults.clone()).await;

        let are_ready = || NODES.into_iter().all(|node| is_ready(&fixture, node));
        if let Err(message) = until("all nodes are ready", are_ready).await {
            world.report(Invariant::Liveness, message);
        } else if let Err(message) = script(&fixture).await {
            world.report(invariant, message);
        }
        fixture.end();
    };
    simulate(seed, &plan, false, run).0
}

fn is_ready(fixture: &Fixture, node: NodeId) -> bool {
    let Ok(handle) = handle(fixture, node) else { return false };
    handle.ready().is_ok() && handle.views().system().feature_level() == FEATURE_LEVEL_SUPPORTED
}

pub(super) async fn until(what: &str, holds: impl Fn() -> bool) -> Result<(), String> {
    let deadline = elapsed() + WAIT_MAX;
    while !holds() {
        if elapsed() > deadline {
            return Err(format!("timed out waiting until {what}"));
        }
        SimRuntime::sleep(WAIT_STEP).await;
    }
    Ok(())
}

pub(super) fn handle(fixture: &Fixture, node: NodeId) -> Result<SimHandle, String> {
    fixture.cluster.on(node, |it| it.handle()).flatten().ok_or_else(|| format!("{node} is down"))
}

pub(super) async fn send<T>(
    fixture: &Fixture,
    node: NodeId,
    request: impl Into<TypedRequest<T>>,
) -> Result<T, String> {
    let TypedRequest { request, unwrap_reply } = request.into();
    let what = request.spec().name;
    let reply = spawn_at(node, handle(fixture, node)?.request(request, TIMEOUT_MS)).await;
    let reply = reply.map_err(|_stopped| format!("{node} stopped"))?;
    reply.and_then(unwrap_reply).map_err(|error| format!("{what} at {node}: {error}"))
}

pub(super) async fn submit(
    fixture: &Fixture,
    node: NodeId,
    submission: Submission,
) -> Result<TaskId, String> {
    let accepted = send(fixture, node, op::submit(vec![submission])).await?.pop();
    accepted.and_then(Result::ok).map(|it| it.id).ok_or_else(|| format!("{node} refused a task"))
}
