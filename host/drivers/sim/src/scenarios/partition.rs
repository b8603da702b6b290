//! Partitions that leave a quorum connected but can stall a naive leader election indefinitely:
//! unmodified openraft stayed stuck for a whole minute in ten of ten runs. Each is observed for a
//! while, with or without writers. Another scenario checks that an idle cluster holds no election.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use parking_lot::Mutex;
use quorate_raft::{GroupStatus, Profile};
use quorate_types::quorum::majority;
use quorate_types::rng::Rng;
use quorate_types::{GroupId, NodeId, Payload, Reply, Request, Submission, TaskSpec, Term};

use crate::chaos::schedule::{Shape, Target};
use crate::config::{Knobs, Plan};
use crate::invariant::{Invariant, Violation};
use crate::network::SimNetwork;
use crate::runner::simulate;
use crate::runtime::{SimRuntime, elapsed, spawn_at};
use crate::scenarios::Fixture;
use crate::workload::Api;
use crate::world::World;

/// Writers start this long before the partition.
const BUSY: Duration = Duration::from_secs(1);
const HOLD: Duration = Duration::from_secs(8);
/// The longest time that a connected quorum may lack a leader or fail to acknowledge writes.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT_MS: u64 = 400;
const PAUSE: Duration = Duration::from_millis(20);
const IDLE_NODES: usize = 3;

/// A network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    /// The leader can send but not receive.
    DeafLeader,
    /// The leader can receive but not send.
    MuteLeader,
    /// The leader is isolated.
    LostLeader,
    /// A follower cannot receive.
    DeafFollower,
    /// A follower cannot send.
    MuteFollower,
    /// Only the link between the leader and one follower is cut.
    Pair,
    /// Two halves are connected only through one follower.
    Bridge,
    /// One follower reaches all nodes, and the others reach only that follower.
    Star,
    /// Frames arrive, but the leader and the followers use different protocol versions.
    ForeignLeader,
}

impl Partition {
    /// All partitions.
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

/// A partition and the cluster that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionScenario {
    /// The partition.
    pub partition: Partition,
    /// The number of voters.
    pub nodes: u64,
    /// The Raft timing profile.
    pub profile: Profile,
    /// Whether clients write before and during the partition.
    pub busy: bool,
    /// The seed for delays and for the choice of follower.
    pub seed: u64,
}

/// The measurements of a partition scenario.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionReport {
    /// The longest time without a leader that a quorum follows and can reply to.
    pub leaderless: Duration,
    /// The longest time without an acknowledged write. Idle scenarios write only at the end.
    pub unserved: Duration,
    /// The violations found.
    pub violations: Vec<Violation>,
}

/// Runs a partition scenario.
pub fn run_partition(scenario: PartitionScenario) -> PartitionReport {
    let plan = Plan { nodes: Some(scenario.nodes), ..Plan::default() };
    let report = Arc::new(Mutex::new(PartitionReport::default()));
    let found = Arc::clone(&report);
    let (outcome, _lines) =
        simulate(scenario.seed, &plan, false, move |world| run(scenario, world, found));
    let report = report.lock().clone();
    PartitionReport { violations: outcome.violations, ..report }
}

/// Runs three idle nodes for `duration`, with frame delays of up to `jitter_us` microseconds.
/// Returns the number of elections after the first, and any violations.
pub fn idle_elections(
    profile: Profile,
    jitter_us: u64,
    seed: u64,
    duration: Duration,
) -> (u64, Vec<Violation>) {
    let plan = Plan { nodes: u64::try_from(IDLE_NODES).ok(), ..Plan::default() };
    let elections = Arc::new(Mutex::new(0));
    let found = Arc::clone(&elections);
    let idle = move |world: World| async move {
        let knobs = Knobs { delay_us_max: jitter_us, ..Knobs::calm(profile) };
        let mut fixture =
            Fixture::start(world, &mut Rng::new(seed), &[None; IDLE_NODES], knobs).await;
        let first = fixture.term();
        SimRuntime::sleep(duration).await;
        *found.lock() = fixture.term().0 - first.0;
        if !fixture.has_leader() {
            fixture.env.world.report(Invariant::Liveness, "no leader at the end of the run");
        }
        fixture.end();
    };
    let (outcome, _lines) = simulate(seed, &plan, false, idle);
    let elections = *elections.lock();
    (elections, outcome.violations)
}

impl Fixture {
    fn statuses(&self) -> Vec<(NodeId, GroupStatus)> {
        let handles = self.cluster.handles().into_iter();
        handles
            .filter_map(|(id, handle)| Some((id, handle?.groups().get(GroupId::SYSTEM)?.status())))
            .collect()
    }

    fn term(&self) -> Term {
        self.statuses().iter().map(|(_, status)| status.term).max().unwrap_or_default()
    }

    /// Whether there is a leader that a quorum follows and can reply to, directly or by a relay.
    fn has_leader(&self) -> bool {
        let statuses = self.statuses();
        let leads = |(leader, own): &(NodeId, GroupStatus)| {
            let follows = |(node, status): &&(NodeId, GroupStatus)| {
                let agrees = (status.leader, status.term) == (Some(*leader), own.term);
                let reaches =
                    |one: NodeId, other| one == other || self.env.network.is_healthy((one, other));
                let mut relays = statuses.iter().map(|(relay, _status)| *relay);
                node == leader
                    || agrees && relays.any(|via| reaches(*leader, via) && reaches(via, *node))
            };
            let quorum = majority(self.nodes);
            own.is_leader && statuses.iter().filter(follows).count() >= quorum
        };
        statuses.iter().any(leads)
    }
}

/// The time of the last acknowledged write, and the longest gap between two.
type AckGaps = Arc<Mutex<(Duration, Duration)>>;

async fn run(scenario: PartitionScenario, world: World, found: Arc<Mutex<PartitionReport>>) {
    let mut rng = Rng::new(scenario.seed);
    let levels: Vec<_> = (0..scenario.nodes).map(|_node| None).collect();
    let knobs = Knobs::calm(scenario.profile);
    let mut fixture = Fixture::start(world, &mut rng, &levels, knobs).await;
    let acks = AckGaps::default();
    if scenario.busy {
        write_everywhere(&fixture, &acks, BUSY + HOLD);
        SimRuntime::sleep(BUSY).await;
    }
    let (leads, shape) = scenario.partition.shape();
    let leader = fixture.chaos.target(Target::Leader(0));
    let drawn = rng.below(scenario.nodes - 1);
    let node = if leads { leader } else { NodeId(1 + (leader.0 + drawn) % scenario.nodes) };
    let cut_links = if scenario.partition == Partition::ForeignLeader {
        SimNetwork::make_incompatible
    } else {
        SimNetwork::cut_silently
    };
    cut_links(&fixture.env.network, &fixture.chaos.cut_links(node, shape));
    fixture.env.world.fault(&format!("{:?} at {node}", scenario.partition), 1);

    let (cut, mut led, mut leaderless) = (elapsed(), elapsed(), Duration::ZERO);
    while elapsed() < cut + HOLD {
        SimRuntime::sleep(POLL_INTERVAL).await;
        if fixture.has_leader() {
            led = elapsed();
        }
        leaderless = leaderless.max(elapsed() - led);
    }
    if !scenario.busy {
        write_everywhere(&fixture, &acks, LEADERLESS_MAX + BUSY);
        SimRuntime::sleep(LEADERLESS_MAX + BUSY).await;
    }
    let (last, longest) = *acks.lock();
    let unserved = longest.max(elapsed() - last);
    *found.lock() = PartitionReport { leaderless, unserved, violations: Vec::new() };
    if leaderless > LEADERLESS_MAX {
        let message = format!("a connected quorum had no leader for {leaderless:?}: {scenario:?}");
        fixture.env.world.report(Invariant::Liveness, message);
    }
    if unserved > LEADERLESS_MAX {
        let message = format!("no write succeeded for {unserved:?} in {scenario:?}");
        fixture.env.world.report(Invariant::Liveness, message);
    }
    fixture.end();
}

fn write_everywhere(fixture: &Fixture, acks: &AckGaps, duration: Duration) {
    *acks.lock() = (elapsed(), Duration::ZERO);
    let api = fixture.api(duration);
    for node in fixture.cluster.ids() {
        drop(SimRuntime::spawn(write(api.clone(), node, Arc::clone(acks))));
    }
}

/// Submits tasks at one node forever, and records each acknowledgement.
async fn write(api: Api, node: NodeId, acks: AckGaps) {
    for count in 0_u64.. {
        let Some(handle) = api.handle(node) else { return };
        let input = Payload::Inline(format!("{node}-{count}").into_bytes().into());
        let spec =
            TaskSpec { capabilities: vec!["nobody".to_owned()], input, ..TaskSpec::default() };
        let request = Request::Submit(vec![Submission::new(spec, (0, 0, 0))]);
        let pending =
            spawn_at(node, quorate_types::NodeService::request(&handle, request, TIMEOUT_MS));
        if let Ok(Ok(Reply::Submitted(each))) = pending.await
            && each.iter().all(Result::is_ok)
        {
            let mut acks = acks.lock();
            let since = elapsed() - acks.0;
            *acks = (elapsed(), since.max(acks.1));
        }
        SimRuntime::sleep(PAUSE).await;
    }
}
