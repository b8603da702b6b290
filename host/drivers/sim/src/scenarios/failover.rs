//! Measures how long writes stall when the leader goes away: the `failover` benchmark in virtual
//! time. Without scheduling noise the result is the protocol's own delay, so tests can assert it.
//!
//! A put is sent through a surviving node every 2 ms, without waiting for earlier ones. Entries are
//! therefore in flight when the leader exits, and the followers' logs differ.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use parking_lot::Mutex;
use quorate_raft::Profile;
use quorate_types::kv::{KvOperation, KvRequest, Op, Value};
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{GroupId, NodeId, NodeService as _, Reply, Request};

use crate::chaos::schedule::{Shape, Target};
use crate::cluster::node::{SimHandle, SimNode};
use crate::config::{Knobs, Plan};
use crate::invariant::{Invariant, Violation};
use crate::runner::simulate;
use crate::runtime::{SimRuntime, elapsed, spawn_at};
use crate::scenarios::Fixture;
use crate::world::World;

const PUT_INTERVAL: Duration = Duration::from_millis(2);
/// Puts start between one and two times this long before the leader exits.
const BEFORE_US: u64 = 50_000;
/// Some followers miss a killed leader's frames for up to this long before the kill.
const UNWRITTEN_US: u64 = 3_000;
/// The timeout of a put or a leadership transfer.
const TIMEOUT_MS: u64 = 5_000;
/// How many puts sent after the exit must be acknowledged.
const AFTER: usize = 25;

/// The way in which a leader goes away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderExit {
    /// The process is killed, and its machine refuses connections.
    Killed,
    /// The leader goes silent without closing connections, as in a power loss or a partition.
    Silent,
    /// The leader shuts down gracefully, as on SIGTERM.
    Stopped,
    /// An operator transfers the leadership.
    Transferred,
}

/// A failover scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failover {
    /// The way in which the leader goes away.
    pub exit: LeaderExit,
    /// The number of voters.
    pub nodes: u64,
    /// The number of followers killed beforehand. A quorum must remain without them and the leader.
    pub down: u64,
    /// The Raft timing profile.
    pub profile: Profile,
    /// The seed for delays, the exit time, the killed followers and the node that gets the puts.
    pub seed: u64,
}

/// The send time and acknowledgement time of each put, in order of acknowledgement.
type Acks = Arc<Mutex<Vec<(Duration, Duration)>>>;

/// Runs a failover scenario. Returns the longest virtual time between two acknowledgements, and any
/// violations.
pub fn run_failover(scenario: Failover) -> (Duration, Vec<Violation>) {
    let plan = Plan { nodes: Some(scenario.nodes), ..Plan::default() };
    let acks = Acks::default();
    let recorded = Arc::clone(&acks);
    let (outcome, _lines) =
        simulate(scenario.seed, &plan, false, move |world| run(scenario, world, recorded));
    let acks = acks.lock();
    let gaps = acks.array_windows().map(|[(_, before), (_, after)]| *after - *before);
    (gaps.max().unwrap_or(Duration::MAX), outcome.violations)
}

async fn run(scenario: Failover, world: World, acks: Acks) {
    let mut rng = Rng::new(scenario.seed);
    let levels: Vec<_> = (0..scenario.nodes).map(|_node| None).collect();
    let knobs = Knobs::calm(scenario.profile);
    let mut fixture = Fixture::start(world.clone(), &mut rng, &levels, knobs).await;
    let leader = fixture.chaos.target(Target::Leader(0));
    let mut followers = fixture.cluster.ids();
    followers.retain(|node| *node != leader);
    followers.sort_by_cached_key(|_node| rng.next_u64());
    for node in (0..scenario.down).filter_map(|_| followers.pop()) {
        fixture.cluster.on(node, SimNode::kill);
    }
    let handle = |node: &NodeId| Some((*node, fixture.cluster.on(*node, |it| it.handle())??));
    let Some((node, handle)) = followers.iter().find_map(handle) else {
        return world
            .report(Invariant::Liveness, format!("no follower is available in {scenario:?}"));
    };
    drop(spawn_at(node, put(handle.clone(), Arc::clone(&acks))));
    SimRuntime::sleep(Duration::from_micros(BEFORE_US + rng.below(BEFORE_US))).await;

    if scenario.exit == LeaderExit::Killed {
        // Frames that a process has not yet written to a socket die with it.
        followers.retain(|_node| rng.bernoulli(500_000));
        fixture.env.network.cut_silently(&Vec::from_iter(followers.iter().map(|to| (leader, *to))));
        SimRuntime::sleep(Duration::from_micros(rng.below(UNWRITTEN_US))).await;
    }
    let exited_at = elapsed();
    world.fault(&format!("{leader} is {:?}", scenario.exit), 1);
    exit_now(&fixture, scenario.exit, leader, (node, &handle));
    while acks.lock().iter().filter(|(sent, _)| *sent > exited_at).count() < AFTER {
        if elapsed() > exited_at + Duration::from_millis(TIMEOUT_MS) {
            world.report(Invariant::Liveness, format!("puts did not resume in {scenario:?}"));
            break;
        }
        SimRuntime::sleep(PUT_INTERVAL).await;
    }
    if fixture.cluster.ids_where(|it| it.id != leader && it.leads(GroupId::SYSTEM)).is_empty() {
        world.report(Invariant::Liveness, format!("no node replaced {leader} in {scenario:?}"));
    }
    fixture.end();
}

fn exit_now(
    fixture: &Fixture,
    exit: LeaderExit,
    leader: NodeId,
    (node, handle): (NodeId, &SimHandle),
) {
    match exit {
        LeaderExit::Killed => drop(fixture.cluster.on(leader, SimNode::kill)),
        LeaderExit::Silent => {
            fixture.env.network.cut_silently(&fixture.chaos.cut_links(leader, Shape::Isolated))
        }
        LeaderExit::Stopped => drop(fixture.cluster.on(leader, SimNode::terminate)),
        LeaderExit::Transferred => {
            let lead = MemberRequest::Lead(NewLeader { group: GroupId::SYSTEM, to: None });
            drop(spawn_at(node, handle.request(Request::Membership(lead), TIMEOUT_MS)));
        }
    }
}

async fn put(handle: SimHandle, acks: Acks) {
    loop {
        let (key, value) = ("failover/x".to_owned(), Value::from("x"));
        let operations = vec![KvOperation::Op(Op::Put { key, value, lease: None, expect: None })];
        let namespace = NAMESPACE_DEFAULT.to_owned();
        let request = KvRequest { namespace, request_id: None, operations };
        let (sent, acks) = (elapsed(), Arc::clone(&acks));
        let pending = handle.request(Request::Kv(vec![request]), TIMEOUT_MS);
        drop(SimRuntime::spawn(async move {
            if let Ok(Reply::Kv(each)) = pending.await
                && each.iter().flatten().all(Result::is_ok)
            {
                acks.lock().push((sent, elapsed()));
            }
        }));
        SimRuntime::sleep(PUT_INTERVAL).await;
    }
}
