//! Uploads while the voters are replaced as fast as possible, disks are destroyed, and nodes are cut
//! off so that blobs land on a bare majority. Right after the last change, a minority of the voters
//! and all other servers are destroyed, and every acknowledged blob must still be readable.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_raft::Profile;
use quorate_types::quorum::fault_tolerance;
use quorate_types::rng::Rng;
use quorate_types::{Faults, NodeId};

use crate::cluster::Cluster;
use crate::cluster::node::SimNode;
use crate::config::{Knobs, Plan};
use crate::invariant::Invariant;
use crate::network::SimNetwork;
use crate::runner::{Outcome, simulate};
use crate::runtime::SimRuntime;
use crate::scenarios::Fixture;
use crate::workload::membership::Operator;
use crate::workload::{Api, blobs};
use crate::world::World;

const DURATION: Duration = Duration::from_secs(20);
const UPLOAD_GAP_MS_MAX: u64 = 200;
const POLL: Duration = Duration::from_millis(100);
/// The polls within which a healed cluster has a leader that is not changing the voters.
const POLLS_MAX: u32 = 300;

/// Runs the scenario with this many voters, and these injected bugs.
pub fn run_blob_churn(seed: u64, voters: u8, faults: &Faults) -> Outcome {
    let nodes = u64::from(voters);
    let plan = Plan { nodes: Some(nodes), ..Plan::default() };
    let run = |world: World| async move {
        let mut rng = Rng::new(seed);
        let knobs = Knobs { nodes, voters_max: nodes, ..Knobs::calm(Profile::Default) };
        let levels = vec![None; usize::from(voters)];
        let mut fixture =
            Fixture::start_with(world.clone(), &mut rng, &levels, knobs, faults.clone()).await;
        let api = fixture.api(DURATION);
        let cluster = fixture.cluster.clone();

        drop(SimRuntime::spawn(upload(api.clone(), rng.fork())));
        let network = fixture.env.network.clone();
        let cuts = SimRuntime::spawn(cut_off(api.clone(), cluster.clone(), network, rng.fork()));
        let mut operator =
            Operator::new(api.clone(), fixture.env.clone(), cluster.clone(), rng.fork());
        while !api.is_over() && !world.has_violations() {
            if let Some(voters) = operator.voters().filter(|_voters| rng.bernoulli(250_000)) {
                destroy_one(&cluster, &voters, &mut rng);
            }
            operator.change_once().await;
            SimRuntime::sleep(POLL).await;
        }
        drop(cuts.await);

        read_from_bare_majority(&world, &cluster, &operator, &mut rng).await;
        fixture.end();
    };
    simulate(seed, &plan, false, run).0
}

async fn upload(api: Api, mut rng: Rng) {
    let mut count = 0;
    while !api.is_over() {
        count += 1;
        drop(SimRuntime::spawn(blobs::in_key(api.clone(), rng.fork(), count)));
        SimRuntime::sleep(Duration::from_millis(rng.below(UPLOAD_GAP_MS_MAX))).await;
    }
}

/// Isolates one node after another.
async fn cut_off(api: Api, cluster: Cluster, network: SimNetwork, mut rng: Rng) {
    while !api.is_over() {
        let ids = cluster.ids();
        let Some(node) = pick(&ids, &mut rng) else { return };
        let others = ids.into_iter().filter(|other| *other != node);
        let links: Vec<_> = others.flat_map(|other| [(node, other), (other, node)]).collect();

        network.cut(&links);
        SimRuntime::sleep(Duration::from_millis(rng.below(1_500))).await;
        network.heal();
        SimRuntime::sleep(Duration::from_millis(rng.below(1_500))).await;
    }
}

/// Wipes a voter's disk, unless the operator has yet to replace or start another node.
fn destroy_one(cluster: &Cluster, voters: &BTreeSet<NodeId>, rng: &mut Rng) {
    let intact = cluster.ids_where(|node| !node.has_lost_data());
    let starting = cluster.ids_where(|node| node.awaits_admission() && !node.has_lost_data());
    if !voters.is_subset(&intact) || !starting.is_empty() {
        return;
    }

    let Some(victim) = pick(&Vec::from_iter(voters.iter().copied()), rng) else { return };
    cluster.on(victim, |node| {
        node.crash();
        node.wipe();
        node.boot();
    });
}

async fn read_from_bare_majority(
    world: &World,
    cluster: &Cluster,
    operator: &Operator,
    rng: &mut Rng,
) {
    for _poll in 0..POLLS_MAX {
        if operator.voters().is_none() {
            SimRuntime::sleep(POLL).await;
        }
    }
    let Some(voters) = operator.voters() else {
        return world.report(Invariant::Liveness, "the healed cluster has no stable voters");
    };

    let intact = cluster.ids_where(|node| !node.has_lost_data());
    let mut survivors: Vec<NodeId> = voters.intersection(&intact).copied().collect();
    while survivors.len() > voters.len() - fault_tolerance(voters.len()) {
        let victim = pick(&survivors, rng);
        survivors.retain(|node| Some(*node) != victim);
    }
    for node in cluster.ids().into_iter().filter(|node| !survivors.contains(node)) {
        cluster.on(node, SimNode::crash);
    }

    let running = cluster.handles().into_iter().filter_map(|(node, handle)| Some((node, handle?)));
    let running: Vec<_> = running.collect();
    assert!(!running.is_empty(), "no survivor runs");
    blobs::read_all(world, &running).await;
}

fn pick(nodes: &[NodeId], rng: &mut Rng) -> Option<NodeId> {
    let drawn = rng.below(u64::try_from(nodes.len()).ok()?.max(1));
    nodes.get(usize::try_from(drawn).ok()?).copied()
}
