//! Updates: a cluster that begins with older programs gets the newer one, node by node,
//! while all else goes on, and agrees on a higher feature level as soon as all know it.
//!
//! Until then nodes of both programs write what the older one reads, and have one state;
//! the judges compare it as ever.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_ledger::FEATURE_LEVEL_KNOWN;
use quorate_raft::Profile;
use quorate_types::member::{MemberRequest, NewLevel};
use quorate_types::rng::Rng;
use quorate_types::{NodeId, Reply, Request};

use crate::fleet::Fleet;
use crate::knobs::{Knobs, Plan};
use crate::law::{Complaint, Law};
use crate::node::SimNode;
use crate::run::conduct;
use crate::runtime::{SimRuntime, elapsed};
use crate::stage::Stage;
use crate::workload::{self, Front};
use crate::world::{World, locked};

/// Every member is asked what it knows, and the log commits.
const WITHIN_MS: u64 = 12_000;
/// Between two tries.
const AGAIN: Duration = Duration::from_secs(1);
/// A node that is told to stop has so long for it, and is looked at so often.
const STOP_WITHIN: Duration = Duration::from_secs(2);
const STOP_STEP: Duration = Duration::from_millis(10);

/// Who updates the nodes.
pub(crate) struct Updates {
    front: Front,
    fleet: Fleet,
    rng: Rng,
}

impl Updates {
    pub(crate) fn new(front: Front, fleet: Fleet, rng: Rng) -> Self {
        Self { front, fleet, rng }
    }

    /// Until every node has the newest program, and the cluster knows it.
    pub(crate) async fn roll_out(mut self) {
        while let Some(node) = self.any_older() {
            if !self.front.is_over() {
                self.sleep_ms(500, 9_500).await;
            }
            self.update(node).await;
            // Too early, mostly: it is refused, or raised as far as all know.
            if self.rng.chance(400_000) {
                self.raise().await;
            }
        }
        while level(&self.fleet) < FEATURE_LEVEL_KNOWN {
            self.raise().await;
            SimRuntime::sleep(AGAIN).await;
        }
    }

    fn any_older(&mut self) -> Option<NodeId> {
        let older = self.fleet.those(SimNode::is_older);
        let drawn = self.rng.below(u64::try_from(older.len()).unwrap_or(0).max(1));
        older.into_iter().nth(usize::try_from(drawn).unwrap_or(0))
    }

    /// Its process ends, mostly in order, and the newer program begins on what it left.
    async fn update(&mut self, id: NodeId) {
        let world = self.front.world();
        world.fault(&format!("{id} gets the newest program"), 0);
        if self.rng.chance(700_000)
            && let Some(has_stopped) = self.fleet.on(id, SimNode::terminate)
        {
            let killed_at = elapsed() + STOP_WITHIN;
            while !has_stopped() && elapsed() < killed_at {
                SimRuntime::sleep(STOP_STEP).await;
            }
        }
        world.set_calm(BTreeSet::new());
        self.fleet.on(id, |node| {
            node.crash();
            node.run_program(None);
        });
        self.sleep_ms(5, 300).await;
        self.fleet.on(id, |node| {
            // Power may have come back to it meanwhile, or it may have lost its disk.
            if !node.lives() && !node.is_ruined() {
                node.boot();
            }
        });
    }

    async fn raise(&mut self) {
        let level = MemberRequest::Level(NewLevel { to: None });
        let request = Request::Membership(level);
        let asked = self.front.ask_within(&mut self.rng, "raise the level", request, WITHIN_MS);
        let said = match asked.await {
            Some(Ok(Reply::Done)) => "done".to_owned(),
            Some(Err(refusal)) => refusal.to_string(),
            Some(Ok(_)) | None => "no answer".to_owned(),
        };
        self.front.world().tell(|| format!("the feature level is to be raised: {said}"));
    }

    async fn sleep_ms(&mut self, least: u64, spread: u64) {
        SimRuntime::sleep(Duration::from_millis(least + self.rng.below(spread))).await;
    }
}

/// What the cluster has agreed on, as whoever has applied most has it.
fn level(fleet: &Fleet) -> u32 {
    let doors = fleet.doors().into_iter().filter_map(|(_, handle)| handle);
    doors.map(|handle| handle.views().system().feature_level()).max().unwrap_or(0)
}

/// All is healed, and time enough has passed: unless a member is lost, which might know anything,
/// the cluster has agreed on all that it knows.
pub(crate) fn judge_end(world: &World, fleet: &Fleet) {
    let lost = fleet.those(|node| !node.is_sound());
    let agreed = level(fleet);
    if lost.is_empty() && agreed < FEATURE_LEVEL_KNOWN {
        let what = format!("all were updated, and the feature level is still {agreed}");
        world.complain(Law::Liveness, what);
    }
}

/// What was seen of a cluster whose nodes got the newest program one by one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Updated {
    /// The feature level that it had agreed on before the first update, and after the last.
    pub levels: [u32; 2],
    /// Acknowledgements that were given meanwhile.
    pub acks: u64,
    /// What the judges found wrong: nothing, where all is well.
    pub complaints: Vec<Complaint>,
}

/// Three nodes that know these feature levels at first (`None`: the newest) serve and are updated.
pub fn play_updates(known: [Option<u32>; 3]) -> Updated {
    let levels = Arc::new(Mutex::new([0; 2]));
    let found = Arc::clone(&levels);
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let (outcome, _lines) = conduct(1, &plan, false, move |world| play(world, known, found));
    let levels = *locked(&levels);
    Updated { levels, acks: outcome.tally.acks, complaints: outcome.complaints }
}

async fn play(world: World, known: [Option<u32>; 3], levels: Arc<Mutex<[u32; 2]>>) {
    let mut rng = Rng::new(1);
    let knobs = Knobs::calm(Profile::Default);
    let mut stage = Stage::set(world, &mut rng, &known, knobs).await;
    let front = stage.front(Duration::from_secs(30));
    workload::begin(&front, &mut rng, 10, Profile::Default);
    SimRuntime::sleep(Duration::from_secs(5)).await;
    locked(&levels)[0] = level(&stage.fleet);
    let updates = Updates::new(front, stage.fleet.clone(), rng.fork());
    if SimRuntime::timeout(Duration::from_secs(60), updates.roll_out()).await.is_ok() {
        locked(&levels)[1] = level(&stage.fleet);
    }
    // What is written from now on is read by all.
    SimRuntime::sleep(Duration::from_secs(5)).await;
    stage.end();
}
