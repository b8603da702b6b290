//! Scenes without weather. In some a cut leaves a quorum connected and a naive leader
//! election stuck for ever (`reference` measurements of bare openraft: ten of ten runs
//! stuck for a whole minute); each is set up by hand and watched for a while, with
//! writers who began before or with nobody. In one nothing happens at all, and nobody
//! may be elected.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_raft::{GroupStatus, Profile};
use quorate_types::quorum::majority;
use quorate_types::rng::Rng;
use quorate_types::{GroupId, NodeId, Payload, Reply, Request, Submission, TaskSpec, Term};

use crate::knobs::{Knobs, Plan};
use crate::law::{Complaint, Law};
use crate::run::conduct;
use crate::runtime::{SimRuntime, elapsed, spawn_at};
use crate::schedule::{Shape, Whom};
use crate::stage::Stage;
use crate::wire::Mesh;
use crate::workload::Front;
use crate::world::{World, locked};

/// Writers begin so long before the cut.
const BUSY: Duration = Duration::from_secs(1);
/// The cut lasts so long.
const HOLD: Duration = Duration::from_secs(8);
/// A connected quorum is never without a leader for longer, nor are its writers without an answer.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(2);
/// Who leads is looked at so often.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Each door is asked with this deadline, and again so soon after.
const WITHIN_MS: u64 = 400;
const PAUSE: Duration = Duration::from_millis(20);
const IDLE_NODES: usize = 3;

/// Who is cut from whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trap {
    /// The leader speaks and hears nobody.
    DeafLeader,
    /// The leader hears all and is heard by nobody.
    MuteLeader,
    /// The leader is cut off.
    LostLeader,
    /// A follower hears nobody.
    DeafFollower,
    /// A follower is heard by nobody.
    MuteFollower,
    /// The leader and one follower do not reach each other; all else do.
    Pair,
    /// Two halves reach each other over one follower only.
    Bridge,
    /// One follower reaches all, and the others only it.
    Star,
    /// The leader's frames and those of the others arrive, and are of two versions of the wire format.
    ForeignLeader,
}

impl Trap {
    /// All of them.
    pub const ALL: [Self; 9] = [
        Self::DeafLeader,
        Self::MuteLeader,
        Self::LostLeader,
        Self::DeafFollower,
        Self::MuteFollower,
        Self::Pair,
        Self::Bridge,
        Self::Star,
        Self::ForeignLeader,
    ];

    const fn shape(self) -> (bool, Shape) {
        match self {
            Self::DeafLeader => (true, Shape::Deaf),
            Self::MuteLeader => (true, Shape::Mute),
            Self::LostLeader | Self::ForeignLeader => (true, Shape::Isolated),
            Self::DeafFollower => (false, Shape::Deaf),
            Self::MuteFollower => (false, Shape::Mute),
            Self::Pair => (true, Shape::Pair),
            Self::Bridge => (false, Shape::Bridge),
            Self::Star => (false, Shape::Star),
        }
    }
}

/// A trap and the cluster in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scene {
    /// The cut.
    pub trap: Trap,
    /// Voters.
    pub nodes: u64,
    /// How fast they notice.
    pub profile: Profile,
    /// Whether somebody writes, from before the cut on.
    pub busy: bool,
    /// Draws delays and who is cut.
    pub seed: u64,
}

/// What was seen of a scene.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The longest time in which nobody led whom a quorum follows and can answer.
    pub leaderless: Duration,
    /// The longest time without an acknowledged write; in an idle cluster somebody writes only after
    /// all the rest.
    pub unserved: Duration,
    /// What the judges found wrong: nothing, where all is well.
    pub complaints: Vec<Complaint>,
}

/// Plays a scene.
pub fn play_trap(scene: Scene) -> Seen {
    let plan = Plan { nodes: Some(scene.nodes), ..Plan::default() };
    let seen = Arc::new(Mutex::new(Seen::default()));
    let found = Arc::clone(&seen);
    let (outcome, _lines) =
        conduct(scene.seed, &plan, false, move |world| play(scene, world, found));
    let seen = locked(&seen).clone();
    Seen { complaints: outcome.complaints, ..seen }
}

/// How often three nodes that have nothing to do elect a leader in `span`, beside the first time,
/// while frames take up to `jitter_us` microseconds; and what the judges found wrong.
pub fn idle_elections(
    profile: Profile,
    jitter_us: u64,
    seed: u64,
    span: Duration,
) -> (u64, Vec<Complaint>) {
    let plan = Plan { nodes: u64::try_from(IDLE_NODES).ok(), ..Plan::default() };
    let elections = Arc::new(Mutex::new(0));
    let found = Arc::clone(&elections);
    let idle = move |world: World| async move {
        let knobs = Knobs { wire_us_max: jitter_us, ..Knobs::calm(profile) };
        let mut stage = Stage::set(world, &mut Rng::new(seed), &[None; IDLE_NODES], knobs).await;
        let first = stage.term();
        SimRuntime::sleep(span).await;
        *locked(&found) = stage.term().0 - first.0;
        if !stage.is_led() {
            stage.site.world.complain(Law::Liveness, "nobody leads at the end");
        }
        stage.end();
    };
    let (outcome, _lines) = conduct(seed, &plan, false, idle);
    let elections = *locked(&elections);
    (elections, outcome.complaints)
}

impl Stage {
    fn standings(&self) -> Vec<(NodeId, GroupStatus)> {
        let doors = self.fleet.doors().into_iter();
        doors
            .filter_map(|(id, handle)| Some((id, handle?.groups().get(GroupId::SYSTEM)?.status())))
            .collect()
    }

    fn term(&self) -> Term {
        self.standings().iter().map(|(_, status)| status.term).max().unwrap_or_default()
    }

    /// Whether somebody leads whom a quorum follows, and can answer.
    fn is_led(&self) -> bool {
        let standings = self.standings();
        let leads = |(leader, own): &(NodeId, GroupStatus)| {
            let follows = |(node, status): &&(NodeId, GroupStatus)| {
                let agrees = (status.leader, status.term) == (Some(*leader), own.term);
                node == leader || agrees && self.site.mesh.is_whole((*leader, *node))
            };
            let quorum = majority(self.nodes);
            own.leads && standings.iter().filter(follows).count() >= quorum
        };
        standings.iter().any(leads)
    }
}

/// When a write was acknowledged last, and the longest time between two.
type Acks = Arc<Mutex<(Duration, Duration)>>;

async fn play(scene: Scene, world: World, found: Arc<Mutex<Seen>>) {
    let mut rng = Rng::new(scene.seed);
    let programs: Vec<_> = (0..scene.nodes).map(|_node| None).collect();
    let knobs = Knobs::calm(scene.profile);
    let mut stage = Stage::set(world, &mut rng, &programs, knobs).await;
    let acks = Acks::default();
    if scene.busy {
        write_everywhere(&stage, &acks, BUSY + HOLD);
        SimRuntime::sleep(BUSY).await;
    }
    let (leads, shape) = scene.trap.shape();
    let leader = stage.chaos.whom(Whom::Leader(0));
    let drawn = rng.below(scene.nodes - 1);
    let node = if leads { leader } else { NodeId(1 + (leader.0 + drawn) % scene.nodes) };
    let part =
        if scene.trap == Trap::ForeignLeader { Mesh::make_foreign } else { Mesh::cut_unnoticed };
    part(&stage.site.mesh, &stage.chaos.ways(node, shape));
    stage.site.world.fault(&format!("{:?} at {node}", scene.trap), 1);

    let (cut, mut led, mut leaderless) = (elapsed(), elapsed(), Duration::ZERO);
    while elapsed() < cut + HOLD {
        SimRuntime::sleep(LOOK_EVERY).await;
        if stage.is_led() {
            led = elapsed();
        }
        leaderless = leaderless.max(elapsed() - led);
    }
    if !scene.busy {
        write_everywhere(&stage, &acks, LEADERLESS_MAX + BUSY);
        SimRuntime::sleep(LEADERLESS_MAX + BUSY).await;
    }
    let (last, longest) = *locked(&acks);
    let unserved = longest.max(elapsed() - last);
    *locked(&found) = Seen { leaderless, unserved, complaints: Vec::new() };
    if leaderless > LEADERLESS_MAX {
        let what = format!("a connected quorum was without a leader for {leaderless:?}: {scene:?}");
        stage.site.world.complain(Law::Liveness, what);
    }
    if unserved > LEADERLESS_MAX {
        let what = format!("no write was taken for {unserved:?} in {scene:?}");
        stage.site.world.complain(Law::Liveness, what);
    }
    stage.end();
}

/// Somebody writes at each door from now on.
fn write_everywhere(stage: &Stage, acks: &Acks, span: Duration) {
    *locked(acks) = (elapsed(), Duration::ZERO);
    let front = stage.front(span);
    for node in stage.fleet.ids() {
        drop(SimRuntime::spawn(write(front.clone(), node, Arc::clone(acks))));
    }
}

/// Submits at one door, for ever; notes each acknowledgement.
async fn write(front: Front, node: NodeId, acks: Acks) {
    for count in 0_u64.. {
        let Some(handle) = front.door(node) else { return };
        let input = Payload::Inline(format!("{node}-{count}").into_bytes().into());
        let spec =
            TaskSpec { capabilities: vec!["nobody".to_owned()], input, ..TaskSpec::default() };
        let request = Request::Submit(vec![Submission { spec, nonce: (0, 0, 0) }]);
        let asked = spawn_at(node, quorate_types::Door::ask(&handle, request, WITHIN_MS));
        if let Ok(Ok(Reply::Submitted(each))) = asked.await
            && each.iter().all(Result::is_ok)
        {
            let mut acks = locked(&acks);
            let since = elapsed() - acks.0;
            *acks = (elapsed(), since.max(acks.1));
        }
        SimRuntime::sleep(PAUSE).await;
    }
}
