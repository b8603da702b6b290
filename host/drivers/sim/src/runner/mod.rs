//! Runs one seed: starts the cluster and workloads, injects and heals faults, then checks.

pub(crate) mod batch;
pub(crate) mod injected_bugs;
pub(crate) mod shrink;
mod watchdog;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Once;
use std::time::Duration;

use crate::runtime::{SimInstant, SimRuntime, TIME_STALLED, elapsed, set_clock, spawn_at};
use openraft_rt::{AsyncRuntime as _, Instant as _};
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::{GroupId, NodeId, NodeService as _, Request};

use crate::chaos::FaultInjector;
use crate::chaos::schedule::{self, Fault};
use crate::checkers::clocks;
use crate::cluster::Cluster;
use crate::cluster::node::{ClusterEnv, Handles, SimHandle, SimNode};
use crate::config::{Knobs, Plan};
use crate::invariant::{Invariant, Violation};
use crate::network::SimNetwork;
use crate::stats::Stats;
use crate::workload::rolling_upgrade::{self, RollingUpgrade};
use crate::workload::{self, Api, membership, pinned_tasks, worker_nodes};
use crate::world::{RunResults, World};

/// After all faults are healed, every acknowledged task must finish within this time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Workers and deployments then get this time. It is shorter than the grace period of a stopping
/// replica, which has no work left to wait for.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(10);
const SETTLE_STEP: Duration = Duration::from_millis(100);
/// After that, every node must be able to read every group within this time.
const READ_TIMEOUT_MS: u64 = 2_000;

/// The commit that this binary was built from, with the suffix `-dirty` if there were uncommitted
/// changes. `unknown` outside a git repository.
pub const COMMIT: &str = env!("QUORATE_COMMIT");

pub(crate) fn replay_hint(command: &str) -> String {
    format!("replay with: {command} (at commit {COMMIT})")
}

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    static COMMAND: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The result of one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The hash of all events. Equal seeds give equal hashes.
    pub hash: u64,
    /// The number of events.
    pub events: u64,
    /// The virtual time that passed.
    pub lasted: Duration,
    /// The number of injected faults.
    pub faults: u64,
    /// Workload counters.
    pub stats: Stats,
    /// The violations found. Empty if the seed passed.
    pub violations: Vec<Violation>,
}

impl Outcome {
    /// Adds a determinism violation if a second run of the seed had a different outcome.
    pub fn compare(&mut self, again: &Self) {
        if again != self {
            let message = format!("two runs differ: {:x} and {:x}", self.hash, again.hash);
            let invariant = Invariant::Determinism;
            self.violations.push(Violation { at: self.lasted, invariant, message });
        }
    }
}

/// Runs one seed.
pub fn run_seed(seed: u64, plan: &Plan) -> Outcome {
    simulate(seed, plan, false, |world| run(seed, plan.clone(), world)).0
}

/// Runs one seed, and also returns one line per event.
pub fn replay(seed: u64, plan: &Plan) -> (Outcome, Vec<String>) {
    simulate(seed, plan, true, |world| run(seed, plan.clone(), world))
}

pub(crate) fn simulate<F: Future<Output = ()>>(
    seed: u64,
    plan: &Plan,
    keep_lines: bool,
    scenario: impl FnOnce(World) -> F,
) -> (Outcome, Vec<String>) {
    install_panic_hook();
    let _silence = tracing::subscriber::set_default(tracing::subscriber::NoSubscriber::default());
    PANICS.take();
    COMMAND.set(Some(plan.command(seed)));
    let nodes = Knobs::draw(plan, &mut Rng::new(seed)).nodes;
    let world = World::new(keep_lines, (1..=nodes).map(NodeId).collect());
    let mut runtime = SimRuntime::with_seed(seed);
    if keep_lines {
        runtime.keep_steps();
    }
    let (shared, result) = (world.clone(), scenario(world.clone()));
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(async move {
            result.await;
            for panic in PANICS.take() {
                shared.report(Invariant::Panic, panic);
            }
            elapsed()
        })
    }));
    let mut results = world.close();
    // The runtime panics on a busy loop or a deadlock.
    let lasted = result.unwrap_or_else(|_panic| {
        results.lines.extend(runtime.take_steps());
        results.violations.extend(PANICS.take().into_iter().map(|message| {
            let invariant =
                if message.contains(TIME_STALLED) { Invariant::Busy } else { Invariant::Panic };
            Violation { at: Duration::ZERO, invariant, message }
        }));
        Duration::ZERO
    });
    let hash = results.hash ^ runtime.hash();
    drop(runtime);
    COMMAND.set(None);
    let RunResults { events, faults, stats, violations, lines, .. } = results;
    let outcome = Outcome { seed, hash, events, lasted, faults, stats, violations };
    (outcome, lines)
}

/// Installs a hook that records panics and prints the replay command. Otherwise a task's panic
/// would show only on its join handle, which is usually dropped.
fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let in_a_run = COMMAND.with_borrow(|command| {
                if let Some(command) = command {
                    // Keep this short: an injected bug can cause hundreds of panics.
                    eprintln!("{panic}\nin a simulated run; {}", replay_hint(command));
                    PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
                }
                command.is_some()
            });
            if !in_a_run {
                before(panic);
            }
        }));
    });
}

/// All faults that a seed draws, including those that the plan filters out.
pub(crate) fn draw_faults(seed: u64, plan: &Plan) -> Vec<Fault> {
    let knobs = Knobs::draw(plan, &mut Rng::new(seed));
    schedule::draw(plan, &knobs, &mut Rng::new(!seed))
}

async fn run(seed: u64, plan: Plan, world: World) {
    let mut rng = Rng::new(seed);
    let knobs = Knobs::draw(&plan, &mut rng);
    let network = SimNetwork::new(world.clone(), rng.next_u64(), &knobs);
    let initial_voters: BTreeSet<NodeId> = (1..=knobs.nodes).map(NodeId).collect();
    let handles = Handles::default();
    let env = ClusterEnv {
        world: world.clone(),
        network: network.clone(),
        handles: Handles::clone(&handles),
        all_handles: Handles::default(),
        faults: plan.faults.clone(),
        knobs,
        initial_voters: initial_voters.clone(),
    };
    let mut nodes: Vec<SimNode> = Vec::new();
    for id in initial_voters {
        set_clock(id, knobs.clock(&mut rng));
        let mut node = SimNode::new(env.clone(), id, rng.fork());
        // Node 1 always runs the older binary, and the newer one may or may not have a majority.
        let older = knobs.older.filter(|_| id == NodeId(1) || rng.bernoulli(500_000));
        node.set_binary(older);
        node.boot();
        nodes.push(node);
    }
    let cluster = Cluster::new(nodes);
    let mut chaos = FaultInjector::new(env.clone(), cluster.clone());
    let duration = Duration::from_secs(plan.seconds);
    let planned = draw_faults(seed, &plan);
    let chosen = |number: &usize| plan.only.as_ref().is_none_or(|only| only.contains(number));
    let planned: Vec<_> =
        planned.into_iter().enumerate().filter(|(number, _)| chosen(number)).collect();
    let api = Api::new(world.clone(), handles, duration).for_store(plan.store_only);
    workload::start(&api, &mut rng, knobs.rate, knobs.profile);
    if knobs.workers > 0 {
        drop(SimRuntime::spawn(worker_nodes::stop_removed(cluster.clone())));
        if !plan.store_only {
            workload::start_deployed(&api, &mut rng);
        }
    }
    let schedules = (knobs.workers > 0 && !plan.store_only)
        .then(|| SimRuntime::spawn(workload::schedules::run(api.clone(), rng.fork(), plan.quotas)));
    let gossip = (!plan.store_only)
        .then(|| SimRuntime::spawn(workload::gossip::run(api.clone(), rng.fork())));
    if !plan.store_only {
        let probe = pinned_tasks::run(api.clone(), env.clone(), cluster.clone(), rng.fork());
        drop(SimRuntime::spawn(probe));
    }
    if plan.workflows {
        workload::workflows::start(&api, &mut rng);
    }
    if plan.quotas {
        workload::quotas::start(&api, &mut rng);
    }
    if plan.archive {
        workload::archive::start(&api, &mut rng);
    }
    let compactions = plan.compaction.then(|| {
        SimRuntime::spawn(workload::compaction::run(api.clone(), cluster.clone(), rng.fork()))
    });
    if plan.sessions && plan.compaction {
        workload::marked_sessions::start(&api, &mut rng);
    }
    let readers = plan.sessions.then(|| workload::sessions::start(&api, &mut rng));
    let operator = membership::Operator::new(api.clone(), env, cluster.clone(), rng.fork());
    let operator = SimRuntime::spawn(operator.run());
    let upgrade = knobs.older.map(|_| {
        let upgrade = RollingUpgrade::new(api.clone(), cluster.clone(), rng.fork());
        SimRuntime::spawn(upgrade.roll_out())
    });
    if knobs.older.is_some() {
        rolling_upgrade::await_creation(&cluster).await;
    }
    chaos.run(&planned, duration).await;
    if !world.has_violations() {
        chaos.heal();
        // Let changes in progress finish or give up.
        if membership::may_change(&knobs, &cluster) {
            drop(SimRuntime::timeout(SETTLE_TIMEOUT, operator).await);
        }
        if let Some(upgrade) = upgrade {
            drop(SimRuntime::timeout(SETTLE_TIMEOUT, upgrade).await);
        }
        if let Some(schedules) = schedules {
            drop(SimRuntime::timeout(SETTLE_TIMEOUT, schedules).await);
        }
        if let Some(compactions) = compactions {
            drop(compactions.await);
            let live = || live_members(&cluster).into_iter().map(|(node, _handle)| node).collect();
            workload::compaction::check_final(&api, &cluster, &mut rng, live).await;
        }
        settle(&world, &cluster, &api, &mut rng).await;
        if let Some(readers) = readers {
            readers.check_final(&api, &mut rng).await;
        }
        if let Some(gossip) = gossip
            && let Ok(history) = gossip.await
        {
            history.check_final(&api, live_members(&cluster)).await;
        }
        // Check only after settling, because a node may have just restarted.
        if knobs.older.is_some() {
            rolling_upgrade::check_final(&world, &cluster);
        }
    }
    chaos.end();
    network.end();
}

/// Waits until all acknowledged tasks finish and all nodes agree, then runs the final checks.
pub(crate) async fn settle(world: &World, cluster: &Cluster, api: &Api, rng: &mut Rng) {
    let end = SimInstant::now() + SETTLE_TIMEOUT;
    // Clients without a reply resubmit their tasks, and those acknowledgements count too.
    SimRuntime::sleep(Duration::from_secs(5)).await;
    await_settled(world, cluster, end).await;
    // The operator may have given up on a removal that committed later.
    let members = live_members(cluster);
    for id in cluster.ids().into_iter().filter(|id| members.iter().all(|(node, _)| node != id)) {
        cluster.on(id, SimNode::drain);
    }
    read_all_groups(world, cluster).await;
    workload::keys::read_all(api, rng).await;
    workload::locks::take_all(api, rng).await;
    SimRuntime::sleep(workload::watchers::CAUGHT_UP).await;
    world.record(world.inspect(|checkers| checkers.watches.end()));
    read_blobs(world, cluster).await;
    let workers = cluster.workers();
    for (node, handle) in live_members(cluster).into_iter().filter(|(it, _)| !workers.contains(it))
    {
        workload::archive::read_packs(world, node, handle).await;
    }
    await_settled(world, cluster, end).await;
    let members = live_members(cluster);
    let servers: Vec<NodeId> =
        members.iter().map(|(node, _)| *node).filter(|node| !workers.contains(node)).collect();
    for (node, handle) in members {
        match handle {
            Some(_partial) if workers.contains(&node) => {}
            Some(handle) => world.check_final(node, &handle.views(), &servers),
            None => world.report(Invariant::Liveness, format!("{node} is down")),
        }
    }
    check_clocks(world, cluster);
    let end = SimInstant::now() + CONVERGE_TIMEOUT;
    while !world.has_violations() {
        let verdict = worker_nodes::check_final(world, cluster, &live_members(cluster));
        if verdict.is_ok() || SimInstant::now() >= end {
            return world.record(verdict);
        }
        SimRuntime::sleep(SETTLE_STEP).await;
    }
}

/// Checks the groups' times, unless a voter is lost: the others may then have no majority.
fn check_clocks(world: &World, cluster: &Cluster) {
    let live = live_members(cluster);
    let is_server = |(node, _): &&(NodeId, _)| !cluster.workers().contains(node);
    let Some(handle) = live.iter().filter(is_server).find_map(|(_, it)| it.as_ref()) else {
        return;
    };
    let Some(system) = handle.groups().get(GroupId::SYSTEM) else { return };
    let voters: BTreeSet<_> = system.status().voters.into_iter().collect();
    if voters.iter().all(|voter| live.iter().any(|(node, _)| node == voter)) {
        for group in handle.layout().groups() {
            world.record(clocks::check_final(&handle.views(), group, &voters));
        }
    }
}

async fn await_settled(world: &World, cluster: &Cluster, end: SimInstant) {
    while SimInstant::now() < end && !world.has_violations() && !is_settled(world, cluster) {
        SimRuntime::sleep(SETTLE_STEP).await;
    }
}

fn is_settled(world: &World, cluster: &Cluster) -> bool {
    let of = |handle: SimHandle| {
        let views = handle.views();
        let index = |group| views.group(group).map(|view| view.index());
        handle.layout().groups().map(index).collect::<Vec<_>>()
    };
    let workers = cluster.workers();
    let servers = live_members(cluster).into_iter().filter(|(node, _)| !workers.contains(node));
    let indices = servers.map(|(_, handle)| handle.map(of));
    let indices: BTreeSet<_> = indices.collect();
    world.is_settled() && indices.len() == 1 && !indices.contains(&None)
}

/// The nodes that must converge: recoverable members of the most recent member list.
fn live_members(cluster: &Cluster) -> Vec<(NodeId, Option<SimHandle>)> {
    let mut lost = cluster.ids_where(SimNode::is_unrecoverable);
    let mut handles = cluster.handles();
    // To be repaired or rejected, a node may need a peer that has also lost its data.
    let waiting = cluster.ids_where(|node| node.has_lost_data() && node.awaits_admission());
    if waiting.len() + lost.len() > 1 {
        lost.extend(waiting);
    }
    let views = handles.iter().filter_map(|(_, handle)| Some(handle.as_ref()?.views()));
    if let Some(newest) = views.max_by_key(|views| views.system().index())
        && newest.member_list().is_seeded()
    {
        handles.retain(|(node, _)| newest.member_list().get(*node).is_some());
    }
    handles.retain(|(node, _)| !lost.contains(node));
    handles
}

async fn read_all_groups(world: &World, cluster: &Cluster) {
    for (node, handle) in live_members(cluster) {
        let Some(handle) = handle else { continue };
        let everywhere = Request::Policies(Consistency::Linearizable);
        let answer = spawn_at(node, handle.request(everywhere, READ_TIMEOUT_MS)).await;
        if let Ok(Err(error)) = answer {
            let message = format!("{node} cannot read all groups: {error}");
            world.report(Invariant::Liveness, message);
        }
    }
}

/// Checks that the servers have their copies, and that the nodes return every acknowledged blob.
async fn read_blobs(world: &World, cluster: &Cluster) {
    let running = live_members(cluster).into_iter().filter_map(|(node, it)| Some((node, it?)));
    let running: Vec<_> = running.collect();
    for (node, handle) in running.iter().filter(|(node, _)| !cluster.workers().contains(node)) {
        workload::blobs::await_copies(world, *node, handle.clone()).await;
    }
    workload::blobs::read_all(world, &running).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violated(outcome: &Outcome) -> Vec<Invariant> {
        outcome.violations.iter().map(|violation| violation.invariant).collect()
    }

    #[test]
    fn task_panic_is_a_violation() {
        let plan = Plan::default();
        let in_a_task = |_world| async {
            drop(SimRuntime::spawn(async { panic!("test panic in a task") }));
            SimRuntime::sleep(Duration::from_secs(1)).await;
        };
        let (outcome, _) = simulate(41, &plan, false, in_a_task);
        assert_eq!((outcome.seed, violated(&outcome)), (41, vec![Invariant::Panic]));
        assert!(outcome.violations[0].message.contains("test panic in a task"));
        let (outcome, _) = simulate(42, &plan, false, |_world| async { panic!("in the scenario") });
        assert_eq!(violated(&outcome), [Invariant::Panic]);
        let (outcome, _) = simulate(43, &plan, false, |_world| async {});
        assert_eq!(violated(&outcome), []);
    }

    #[test]
    fn busy_loop_is_a_violation() {
        let spin = |_world| {
            std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                std::task::Poll::Pending
            })
        };
        let (outcome, lines) = simulate(44, &Plan::default(), true, spin);
        assert_eq!((outcome.seed, violated(&outcome)), (44, vec![Invariant::Busy]));
        assert!(!lines.is_empty(), "the last steps are reported");
    }
}
