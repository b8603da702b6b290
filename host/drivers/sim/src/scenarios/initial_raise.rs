//! The initial raise of the feature level, through the loss of a leader or of a server.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_ledger::{ClusterMember, Command, FEATURE_LEVEL_MIN, SystemCommand};
use quorate_raft::Profile;
use quorate_types::feature_level::FEATURE_LEVEL_SUPPORTED;
use quorate_types::rng::Rng;
use quorate_types::{Faults, GroupId, NodeId, NodeService as _, Submission, TaskSpec, Time};

use super::Fixture;
use super::steps::{NODES, handle, submit, until};
use crate::cluster::node::{SimNode, address_of, peer_of};
use crate::config::{Knobs, Plan};
use crate::invariant::Invariant;
use crate::runner::{Outcome, simulate};
use crate::runtime::{SimRuntime, elapsed, spawn_at};
use crate::workload::rolling_upgrade::level;
use crate::world::World;

/// Far less than the round trips that lie between the first entry and the raise.
const POLL_INTERVAL: Duration = Duration::from_micros(20);
const FIRST_ENTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Kills the leader of a new cluster after its first entry, and before the raise.
pub fn run_leader_loss_before_raise(seed: u64) -> Outcome {
    run(seed, None, &Faults::none(), async |fixture| {
        let first = await_first_entry(fixture).await?;
        if level(&fixture.cluster) >= FEATURE_LEVEL_MIN {
            return Err("the level was raised before the leader could be killed".to_owned());
        }
        fixture.cluster.on(first, SimNode::crash);

        check_serving(fixture, first, FEATURE_LEVEL_SUPPORTED).await
    })
}

/// Upgrades two of three servers whose data is at the first level. The third, which is outdated,
/// must block the raise while it answers, and no longer once it is lost.
pub fn run_raise_with_lost_server(seed: u64, faults: &Faults) -> Outcome {
    run(seed, Some(FEATURE_LEVEL_MIN - 1), faults, async |fixture| {
        seed_members(fixture).await?;

        let outdated = NODES[usize::try_from(seed % 3).unwrap_or(0)];
        for node in NODES.into_iter().filter(|node| *node != outdated) {
            fixture.cluster.on(node, |node| {
                node.crash();
                node.set_binary(None);
                node.boot();
            });
        }
        SimRuntime::sleep(Duration::from_secs(15)).await;

        for node in NODES {
            let readiness = handle(fixture, node)?.ready();
            if !readiness.as_ref().is_err_and(|it| it.contains(&format!("binary of {outdated} "))) {
                return Err(format!("{node} does not name the outdated server: {readiness:?}"));
            }
        }

        fixture.cluster.on(outdated, SimNode::crash);
        check_serving(fixture, outdated, FEATURE_LEVEL_MIN).await
    })
}

fn run(
    seed: u64,
    supported: Option<u32>,
    faults: &Faults,
    script: impl AsyncFnOnce(&Fixture) -> Result<(), String>,
) -> Outcome {
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let knobs = Knobs::calm(Profile::Default);

    let run = |world: World| async move {
        let mut rng = Rng::new(seed);
        let mut fixture =
            Fixture::boot(world.clone(), &mut rng, &[supported; 3], knobs, faults.clone());
        if let Err(message) = script(&fixture).await {
            world.report(Invariant::Liveness, message);
        }
        fixture.end();
    };
    simulate(seed, &plan, false, run).0
}

/// Returns the leader as soon as it has applied the start of a node.
async fn await_first_entry(fixture: &Fixture) -> Result<NodeId, String> {
    let has_entry = |node: &SimNode| {
        node.leads(GroupId::SYSTEM)
            && node.handle().is_some_and(|it| it.views().nodes().next().is_some())
    };

    while elapsed() < FIRST_ENTRY_TIMEOUT {
        if let Some(leader) = fixture.cluster.ids_where(has_entry).into_iter().next() {
            return Ok(leader);
        }
        SimRuntime::sleep(POLL_INTERVAL).await;
    }
    Err("no leader has applied an entry".to_owned())
}

/// Writes the entry with which an earlier release begins its log, before any raise.
async fn seed_members(fixture: &Fixture) -> Result<(), String> {
    let node = await_first_entry(fixture).await?;
    let raft = handle(fixture, node)?.groups().get(GroupId::SYSTEM).cloned().ok_or("no group")?;

    let member = |id: NodeId| {
        let address = address_of(id).to_string();
        ClusterMember { id, name: id.to_string(), peer: peer_of(id), address }
    };
    let entry = Command::from(SystemCommand::SeedMembers(NODES.map(member).into()));
    let proposed = spawn_at(node, async move { raft.propose(entry.encode(Time::ZERO)).await });
    match proposed.await {
        Ok(Ok(_applied)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err("the member list was not committed".to_owned()),
    }
}

/// Checks that the nodes other than `lost` get ready at a level, and accept a task.
async fn check_serving(fixture: &Fixture, lost: NodeId, expected: u32) -> Result<(), String> {
    for node in NODES.into_iter().filter(|node| *node != lost) {
        let is_ready = || handle(fixture, node).is_ok_and(|it| it.ready().is_ok());
        until(&format!("{node} is ready"), is_ready).await?;

        let found = handle(fixture, node)?.views().system().feature_level();
        if found != expected {
            return Err(format!("{node} is ready at feature level {found}, not {expected}"));
        }
        submit(fixture, node, Submission::new(TaskSpec::default(), (node.0, 0, 0))).await?;
    }
    Ok(())
}
