//! How long a cluster acknowledges nothing when its leader goes: the bench `failover` in virtual
//! time. No machine is late here, so what is seen is what the protocol takes, and can be asserted.
//!
//! A put is sent every two milliseconds through a node that lives on, whatever became of those
//! before. So entries are under way when the leader goes, and its followers differ by them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_raft::Profile;
use quorate_types::kv::{Act, KvRequest, Op, Value};
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Door as _, GroupId, NodeId, Reply, Request};

use crate::knobs::{Knobs, Plan};
use crate::law::{Complaint, Law};
use crate::node::{SimHandle, SimNode};
use crate::run::conduct;
use crate::runtime::{SimRuntime, elapsed, spawn_at};
use crate::schedule::{Shape, Whom};
use crate::stage::Stage;
use crate::world::{World, locked};

const PACE: Duration = Duration::from_millis(2);
/// Puts begin so long before the leader goes, and up to as long again.
const BEFORE_US: u64 = 50_000;
/// A killed leader's last frames to some followers are lost: those of up to so long.
const UNWRITTEN_US: u64 = 3_000;
/// A put or a transfer is answered so soon, or not at all.
const WITHIN_MS: u64 = 5_000;
/// Of the puts that are sent after the leader went, so many are waited for.
const AFTER: usize = 25;

/// How a leader goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Its process ends, and its machine refuses connections.
    Killed,
    /// Nothing more is heard of it and no connection breaks: power loss, or a partition.
    Silent,
    /// It is told to stop, as by SIGTERM.
    Stopped,
    /// It hands over by command.
    Transferred,
}

/// A leader's exit and the cluster around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failover {
    /// How it goes.
    pub exit: Exit,
    /// Voters.
    pub nodes: u64,
    /// So many followers were killed before; a quorum must be left without them and the leader.
    pub down: u64,
    /// How fast they notice.
    pub profile: Profile,
    /// Draws delays, the moment, who is down and whose door is asked.
    pub seed: u64,
}

/// When each put that was acknowledged was sent, and when acknowledged; by the latter.
type Acks = Arc<Mutex<Vec<(Duration, Duration)>>>;

/// Plays it: the longest virtual time between two acknowledgements, and what the judges found
/// wrong, which is nothing where all is well.
pub fn play_failover(scene: Failover) -> (Duration, Vec<Complaint>) {
    let plan = Plan { nodes: Some(scene.nodes), ..Plan::default() };
    let acks = Acks::default();
    let noted = Arc::clone(&acks);
    let (outcome, _lines) =
        conduct(scene.seed, &plan, false, move |world| play(scene, world, noted));
    let acks = locked(&acks);
    let gaps = acks.array_windows().map(|[(_, before), (_, after)]| *after - *before);
    (gaps.max().unwrap_or(Duration::MAX), outcome.complaints)
}

async fn play(scene: Failover, world: World, acks: Acks) {
    let mut rng = Rng::new(scene.seed);
    let programs: Vec<_> = (0..scene.nodes).map(|_node| None).collect();
    let mut stage =
        Stage::set(world.clone(), &mut rng, &programs, Knobs::calm(scene.profile)).await;
    let leader = stage.chaos.whom(Whom::Leader(0));
    let mut followers = stage.fleet.ids();
    followers.retain(|node| *node != leader);
    followers.sort_by_cached_key(|_node| rng.next_u64());
    for node in (0..scene.down).filter_map(|_| followers.pop()) {
        stage.fleet.on(node, SimNode::kill);
    }
    let door = |node: &NodeId| Some((*node, stage.fleet.on(*node, |it| it.handle())??));
    let Some((node, door)) = followers.iter().find_map(door) else {
        return world.complain(Law::Liveness, format!("no door is open in {scene:?}"));
    };
    drop(spawn_at(node, put(door.clone(), Arc::clone(&acks))));
    SimRuntime::sleep(Duration::from_micros(BEFORE_US + rng.below(BEFORE_US))).await;

    if scene.exit == Exit::Killed {
        // What a process has not written to a socket yet ends with it.
        followers.retain(|_node| rng.chance(500_000));
        stage.site.mesh.cut_unnoticed(&Vec::from_iter(followers.iter().map(|to| (leader, *to))));
        SimRuntime::sleep(Duration::from_micros(rng.below(UNWRITTEN_US))).await;
    }
    let went = elapsed();
    world.fault(&format!("{leader} is {:?}", scene.exit), 1);
    go(&stage, scene.exit, leader, (node, &door));
    while locked(&acks).iter().filter(|(sent, _)| *sent > went).count() < AFTER {
        if elapsed() > went + Duration::from_millis(WITHIN_MS) {
            world.complain(Law::Liveness, format!("puts do not go on in {scene:?}"));
            break;
        }
        SimRuntime::sleep(PACE).await;
    }
    if stage.fleet.those(|it| it.id != leader && it.leads(GroupId::SYSTEM)).is_empty() {
        world.complain(Law::Liveness, format!("nobody took over from {leader} in {scene:?}"));
    }
    stage.end();
}

fn go(stage: &Stage, exit: Exit, leader: NodeId, (node, door): (NodeId, &SimHandle)) {
    match exit {
        Exit::Killed => drop(stage.fleet.on(leader, SimNode::kill)),
        Exit::Silent => stage.site.mesh.cut_unnoticed(&stage.chaos.ways(leader, Shape::Isolated)),
        Exit::Stopped => drop(stage.fleet.on(leader, SimNode::terminate)),
        Exit::Transferred => {
            let lead = MemberRequest::Lead(NewLeader { group: GroupId::SYSTEM, to: None });
            drop(spawn_at(node, door.ask(Request::Membership(lead), WITHIN_MS)));
        }
    }
}

/// Sends puts for ever; notes each acknowledgement.
async fn put(door: SimHandle, acks: Acks) {
    loop {
        let (key, value) = ("failover/x".to_owned(), Value::from("x"));
        let acts = vec![Act::Op(Op::Put { key, value, lease: None, expect: None })];
        let request = KvRequest { namespace: NAMESPACE_DEFAULT.to_owned(), nonce: None, acts };
        let (sent, acks) = (elapsed(), Arc::clone(&acks));
        let asked = door.ask(Request::Kv(vec![request]), WITHIN_MS);
        drop(SimRuntime::spawn(async move {
            if let Ok(Reply::Kv(each)) = asked.await
                && each.iter().flatten().all(Result::is_ok)
            {
                locked(&acks).push((sent, elapsed()));
            }
        }));
        SimRuntime::sleep(PACE).await;
    }
}
