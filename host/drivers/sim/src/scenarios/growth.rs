//! A cluster's first minutes, under all workloads: one node invites three others, of which two become
//! voters by themselves. The first node is then drained, restarted and put back to work.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_raft::Profile;
use quorate_types::member::{MemberRequest, NewVoters};
use quorate_types::rng::Rng;
use quorate_types::{NodeId, Request, ShardLayout};

use crate::cluster::node::{SimHandle, SimNode};
use crate::config::{Knobs, Plan};
use crate::invariant::{Invariant, Verdict};
use crate::runner::{Outcome, settle, simulate};
use crate::runtime::SimRuntime;
use crate::scenarios::Fixture;
use crate::workload::{self, Api, membership};
use crate::world::World;

const FIRST: NodeId = NodeId(1);
/// A change that is due happens within this time, and one that is not due is watched for as long.
const STEP: Duration = Duration::from_secs(3);
const DURATION: Duration = Duration::from_secs(32);
const TIMEOUT_MS: u64 = 10_000;
const RATE: u64 = 20;

/// Runs the scenario with this many shards.
pub fn run_growth(seed: u64, shards: u16) -> Outcome {
    let plan = Plan { nodes: Some(1), ..Plan::default() };
    let layout = ShardLayout::new(shards).unwrap_or_default();
    let run = |world: World| async move {
        let mut rng = Rng::new(seed);
        let knobs = Knobs { layout, auto_voters: Some(3), ..Knobs::calm(Profile::Default) };
        let mut fixture = Fixture::start(world.clone(), &mut rng, &[None], knobs).await;
        let api = fixture.api(DURATION);
        workload::start(&api, &mut rng, RATE, knobs.profile);
        world.record(operate(&fixture, &api, &mut rng).await);
        while !api.is_over() {
            SimRuntime::sleep(STEP).await;
        }
        settle(&world, &fixture.cluster, &api, &mut rng).await;
        fixture.end();
    };
    simulate(seed, &plan, false, run).0
}

async fn operate(fixture: &Fixture, api: &Api, rng: &mut Rng) -> Verdict {
    for (id, voters) in [(2, &[1][..]), (3, &[1, 2, 3]), (4, &[1, 2, 3])] {
        let id = NodeId(id);
        if membership::invite(api, rng, id).await != Some(id) {
            return Invariant::Join.violated(format!("{id} was not admitted under the next id"));
        }
        let members = fixture.cluster.ids().into_iter().collect();
        let mut node = SimNode::joining(fixture.env.clone(), id, rng.fork(), members);
        node.boot();
        fixture.cluster.add(node);
        expect_voters(fixture, voters).await?;
    }

    request(api, rng, Invariant::Drain, Request::Drain(FIRST, true)).await?;
    let before = leases_granted(fixture);
    for restarts in [false, true] {
        if restarts {
            fixture.cluster.on(FIRST, SimNode::crash);
            fixture.cluster.on(FIRST, SimNode::boot);
        }
        SimRuntime::sleep(STEP).await;
        let mut groups = fixture.env.knobs.layout.groups();
        let leads =
            groups.any(|group| fixture.cluster.on(FIRST, |node| node.leads(group)) == Some(true));
        if leads || leases_granted(fixture) != before {
            return Invariant::Drain
                .violated(format!("{FIRST} leads or gets tasks while it is drained"));
        }
    }
    request(api, rng, Invariant::Drain, Request::Drain(FIRST, false)).await?;
    // A balancer need not choose the first node while it has others.
    let others = [2, 3, 4].map(NodeId);
    for other in others {
        request(api, rng, Invariant::Drain, Request::Drain(other, true)).await?;
    }
    SimRuntime::sleep(STEP).await;
    if leases_granted(fixture) == before {
        return Invariant::Drain
            .violated(format!("{FIRST} gets no tasks after its drain was undone"));
    }
    for other in others {
        request(api, rng, Invariant::Drain, Request::Drain(other, false)).await?;
    }

    for group in fixture.env.knobs.layout.groups() {
        let chosen = MemberRequest::Voters(NewVoters { group, voters: [NodeId(2)].into() });
        request(api, rng, Invariant::Join, Request::Membership(chosen)).await?;
    }
    expect_voters(fixture, &[2]).await
}

async fn request(api: &Api, rng: &mut Rng, invariant: Invariant, request: Request) -> Verdict {
    match api.request_with_timeout(rng, "operate", request.clone(), TIMEOUT_MS).await {
        Some(Ok(_done)) => Ok(()),
        other => invariant.violated(format!("{request:?} was answered with {other:?}")),
    }
}

/// A node that is never stopped.
fn observer(fixture: &Fixture) -> Option<SimHandle> {
    fixture.cluster.on(NodeId(2), |node| node.handle()).flatten()
}

async fn expect_voters(fixture: &Fixture, expected: &[u64]) -> Verdict {
    SimRuntime::sleep(STEP).await;
    let expected: BTreeSet<_> = expected.iter().copied().map(NodeId).collect();
    for group in fixture.env.knobs.layout.groups() {
        let status = observer(fixture).and_then(|node| Some(node.groups().get(group)?.status()));
        let voters: BTreeSet<_> = status.into_iter().flat_map(|status| status.voters).collect();
        if voters != expected {
            return Invariant::Join
                .violated(format!("group {group} has voters {voters:?}, not {expected:?}"));
        }
    }
    Ok(())
}

/// The number of tasks that were ever leased to the first node's hosted agent.
fn leases_granted(fixture: &Fixture) -> Option<u64> {
    let views = observer(fixture)?.views();
    let agent = views.system().agent_named("default", &format!("worker-{FIRST}"))?;
    Some(views.leases_granted(agent.id))
}
