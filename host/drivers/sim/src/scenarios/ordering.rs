//! Guarantees about order and time that hold only while no node fails: the priority order across
//! shards, and the remaining time of leases across leader transfers.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_raft::Profile;
use quorate_types::kv::{KvOperation, KvRequest};
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{
    NodeId, NodeService as _, Reply, Request, ShardLayout, Submission, TaskSpec, Timeouts,
};

use crate::config::{Knobs, Plan};
use crate::invariant::Invariant;
use crate::runner::{Outcome, simulate};
use crate::runtime::{SimRuntime, elapsed, spawn_at};
use crate::scenarios::Fixture;
use crate::workload::backlog;
use crate::workload::workers::external_spec;
use crate::world::World;

const NODE: NodeId = NodeId(1);
const TIMEOUT_MS: u64 = 5_000;
const TTL_MS: u64 = 6_000;
const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);
/// Transfers happen until this close to the expiry, and the lease must end this soon after it.
const MARGIN: Duration = Duration::from_millis(500);

fn run<F: Future<Output = Fixture>>(
    seed: u64,
    shards: u16,
    scenario: impl FnOnce(Fixture, Rng) -> F,
) -> Outcome {
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let layout = ShardLayout::new(shards).unwrap_or_default();
    let start = |world: World| async move {
        let (mut rng, knobs) = (Rng::new(seed), Knobs { layout, ..Knobs::calm(Profile::Default) });
        let fixture = Fixture::start(world, &mut rng, &[None; 3], knobs).await;
        scenario(fixture, rng).await.end();
    };
    simulate(seed, &plan, false, start).0
}

/// Has one worker take a backlog that is spread over `shards` shards.
pub fn run_backlog(seed: u64, shards: u16) -> Outcome {
    run(seed, shards, |fixture, rng| async move {
        backlog::run(fixture.api(Duration::from_secs(60)), rng).await;
        fixture
    })
}

/// Transfers every shard's leadership each second while a task lease and a key lease run out.
pub fn run_transfers(seed: u64, shards: u16) -> Outcome {
    run(seed, shards, |fixture, _rng| async move {
        if let Err(message) = transfer_leaders(&fixture).await {
            fixture.env.world.report(Invariant::LeaseTime, message);
        }
        fixture
    })
}

async fn transfer_leaders(fixture: &Fixture) -> Result<(), String> {
    let handle =
        fixture.cluster.on(NODE, |node| node.handle()).flatten().ok_or("the node is down")?;
    let send = async |request: Request| {
        let reply = spawn_at(NODE, handle.request(request, TIMEOUT_MS)).await;
        reply.ok().ok_or("the node stopped")?.map_err(|error| error.to_string())
    };
    let timeouts = Timeouts { heartbeat_ms: Some(TTL_MS), ..Timeouts::default() };
    let spec = TaskSpec { capabilities: vec!["held".to_owned()], timeouts, ..TaskSpec::default() };
    send(Request::Submit(vec![Submission::new(spec, (0, 0, 0))])).await?;
    let Reply::Registered(agent, incarnation) =
        send(Request::Register(external_spec("holder", NODE, &["held"], 1))).await?
    else {
        return Err("unexpected reply to a registration".to_owned());
    };
    send(Request::Take { agent, incarnation, max: 1, wait_ms: 2_000, holding: None }).await?;
    let operations = vec![KvOperation::Grant { segment: "held".to_owned(), ttl_ms: TTL_MS }];
    let namespace = NAMESPACE_DEFAULT.to_owned();
    send(Request::Kv(vec![KvRequest { namespace, request_id: None, operations }])).await?;

    let expiry = elapsed() + Duration::from_millis(TTL_MS);
    while elapsed() + TRANSFER_INTERVAL + MARGIN < expiry {
        SimRuntime::sleep(TRANSFER_INTERVAL).await;
        for group in handle.layout().shards() {
            send(Request::Membership(MemberRequest::Lead(NewLeader { group, to: None }))).await?;
        }
    }
    for (at, expected) in [(expiry - MARGIN, 1), (expiry + MARGIN, 0)] {
        SimRuntime::sleep(at.saturating_sub(elapsed())).await;
        let views = handle.views();
        let (tasks, keys) = (
            views.leases_count(agent),
            views.shards().map(|shard| shard.kv_lease_count()).sum::<usize>(),
        );
        if (tasks, keys) != (expected, expected) {
            return Err(format!(
                "{tasks} task leases and {keys} key leases exist at {at:?}; both expire at {expiry:?}"
            ));
        }
    }
    Ok(())
}
