//! Policy swaps on a live cluster: no request fails, and a failing policy is rolled back.
//!
//! `QUORATE_SWAPS` sets the number of swaps. Every tenth swap also kills a node.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::guests::{self, PolicyGuest};
use crate::harness::{
    TIMEOUT, TestCluster, advances, agent, checks_timing, create_cluster, finished, quorate, scale,
    terms, write_file,
};
use quorate_client::{CallRequest, Client, ClientError, PolicyOptions, PolicySource};
use quorate_types::rollout::{Plan, RolloutEvent, Stage};
use quorate_types::service::Consistency;
use quorate_types::view::PolicyView;
use quorate_types::{PolicyEpoch, TaskId, TaskSpec, TaskState};

const CALLERS: usize = 12;
const OWNERS: usize = 4;
/// Minimum calls and tasks per second in the timing suite.
const CALLS_MIN: f64 = 1_000.0;
const TASKS_MIN: f64 = 200.0;

/// The policies of odd and even epochs. Both export state, and neither can import the other's.
const NAMES: [&str; 2] = ["peak-ewma", "round-robin"];

/// Starts three nodes whose agents wait this many milliseconds before responding.
async fn start(pauses: [u64; 3]) -> TestCluster {
    let hosted = |dir: &Path, node: u8, pause| {
        let answer = "(call $inline (i32.const 64) (i32.const 6))";
        let component = match pause {
            0 => guests::agent(&[], answer),
            pause => {
                guests::agent(&["sleep"], &format!("(call $sleep (i64.const {pause})) {answer}"))
            }
        };
        let plugin = write_file(dir, &format!("dig-{node}.wasm"), &component);
        vec![agent(&format!("dig-{node}"), &plugin, 8)]
    };
    TestCluster::launch(|dir| {
        let agents = (1..).zip(pauses).map(|(node, pause)| hosted(dir, node, pause));
        create_cluster(dir, 3, agents.collect())
    })
    .await
}

async fn balancer_slot(env: &TestCluster) -> PolicyView {
    let policies = env.client.policies(Consistency::Linearizable).await.expect("replies");
    policies.policies.into_iter().next().expect("a policy was applied")
}

/// The observations of the callers and task submitters.
#[derive(Default)]
struct Seen {
    over: AtomicBool,
    answered: AtomicU64,
    submitted: AtomicU64,
    /// The latest requested epoch, and the latest acknowledged one.
    requested: AtomicU64,
    applied: AtomicU64,
}

impl Seen {
    /// For tests that do not track epochs.
    fn of_any_epoch() -> Self {
        Self { requested: AtomicU64::new(u64::MAX), ..Self::default() }
    }

    fn is_running(&self) -> bool {
        !self.over.load(Ordering::Relaxed)
    }
}

/// Calls continuously, retrying the errors that a node failure can cause.
async fn call(client: Client, seen: Arc<Seen>) {
    while seen.is_running() {
        let mut request = CallRequest::new("dig", "x");
        (request.idempotent, request.deadline) = (true, Duration::from_secs(30));
        let before = seen.applied.load(Ordering::Relaxed);
        let reply = client.call(&request).await.expect("no call fails");
        let (epoch, after) = (reply.policy_epoch.0, seen.requested.load(Ordering::Relaxed));
        // A node applies an entry a moment after its leader.
        assert!(epoch + 1 >= before && epoch <= after, "{epoch} between {before} and {after}");
        seen.answered.fetch_add(1, Ordering::Relaxed);
    }
}

/// Applies a built-in policy. If a node may fail meanwhile, retries until acknowledged.
async fn apply(client: Client, name: &'static str, plan: Plan, loses: bool) -> PolicyView {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let source = PolicySource::Builtin(name.to_owned());
        match client.apply_policy("balancer", source, plan.clone()).await {
            Ok(applied) => return applied,
            Err(error) => assert!(loses && Instant::now() < deadline, "{error}"),
        }
    }
}

async fn submit(client: Client, seen: Arc<Seen>, owner: usize) -> Vec<TaskId> {
    let mut tasks = Vec::new();
    while seen.is_running() {
        let key = Some(format!("task-{owner}-{}", tasks.len()));
        let spec = TaskSpec {
            capabilities: vec!["dig".to_owned()],
            idempotency_key: key,
            ..TaskSpec::default()
        };
        tasks.push(client.submit(spec).await.expect("no task is refused").id);
        seen.submitted.fetch_add(1, Ordering::Relaxed);
    }
    tasks
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn policies_swap_under_load_and_no_request_fails() {
    let swaps = scale("QUORATE_SWAPS", 10);
    let mut env = start([0; 3]).await;
    let seen = Arc::new(Seen::default());
    let callers: Vec<_> =
        (0..CALLERS).map(|_| tokio::spawn(call(env.client.clone(), Arc::clone(&seen)))).collect();
    let owners: Vec<_> = (0..OWNERS)
        .map(|owner| tokio::spawn(submit(env.client.clone(), Arc::clone(&seen), owner)))
        .collect();
    let started = Instant::now();
    let plan = Plan { soak_ms: 0, ..Plan::default() };
    advances("tasks before the first swap", &seen.submitted, 10).await;
    for swap in 1..=swaps {
        advances("calls between swaps", &seen.answered, 2).await;
        advances("tasks between swaps", &seen.submitted, 1).await;
        let name = NAMES[usize::from(swap % 2 == 0)];
        let lost = usize::try_from(swap / 10 % 3).expect("one of three");
        let loses = swap % 10 == 0;
        seen.requested.store(swap, Ordering::Relaxed);
        let applying = tokio::spawn(apply(env.client.clone(), name, plan.clone(), loses));
        if loses {
            // Kill a node while the swap is in flight.
            env.kill_node(lost).expect("a live node");
        }
        let applied = applying.await.expect("applied");
        seen.applied.store(swap, Ordering::Relaxed);
        assert_eq!((applied.name.as_str(), applied.epoch), (name, PolicyEpoch(swap)));
        if loses {
            env.start_node(lost).expect("spawned");
            env.wait_ready(lost, TIMEOUT).await.expect("the node restarts");
        }

        // On a busy machine, a follower could otherwise fall behind by more than the callers allow.
        for node in 0..3 {
            env.at(node).policies(Consistency::Linearizable).await.expect("a current view");
        }
    }
    let took = started.elapsed().as_secs_f64();
    seen.over.store(true, Ordering::Relaxed);
    for caller in callers {
        caller.await.expect("no call fails");
    }
    let mut tasks = Vec::new();
    for owner in owners {
        tasks.extend(owner.await.expect("no task is refused"));
    }
    for task in &tasks {
        let ended = finished(&env.client, *task).await;
        assert_eq!(ended.state, TaskState::Completed, "{ended:?}");
    }
    for task in tasks.iter().step_by(tasks.len() / 100 + 1) {
        let why = env.client.why(*task, Consistency::Stale).await.expect("the node is known");
        for decision in &why.why.decisions {
            let epoch = decision.policy_epoch.0;
            let named = epoch == 0 || decision.policy == NAMES[usize::from(epoch % 2 == 0)];
            assert!(named && epoch <= swaps, "{decision:?}");
        }
        assert!(!why.why.decisions.is_empty(), "{why:?}");
    }
    let answered = seen.answered.load(Ordering::Relaxed);
    #[expect(clippy::cast_precision_loss, reason = "for people")]
    let (calls, submitted) = (answered as f64 / took, tasks.len() as f64 / took);
    eprintln!(
        "{swaps} swaps under {calls:.0} calls/s and {submitted:.0} tasks/s: none failed, none lost"
    );
    assert!(answered > swaps && tasks.len() > 10, "tasks ran throughout");
    let enough = calls >= CALLS_MIN && submitted >= TASKS_MIN;
    assert!(
        !checks_timing() || enough,
        "the load was below {CALLS_MIN} calls/s or {TASKS_MIN} tasks/s"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_is_controlled_manually() {
    let env = start([0; 3]).await;
    let run = |line: &str, word: &str| env.exits(line, 0, &[word]);
    run("policy apply round-robin --soak 0s --wait", "activated");
    run("policy promote", "round-robin");
    run("policy apply least-used --canary 5%,25% --soak 10m", "least-used canary at 5%");
    env.client.call(&CallRequest::new("dig", "x")).await.expect("an answer");
    run("policy diff", "least-used");
    run("policy promote", "active and monitored");
    run("policy history", "activated");
    run("policy rollback", "round-robin");
    assert_eq!(balancer_slot(&env).await.name, "round-robin");
    env.exits("policy promote", 4, &["`least-used` was rolled back"]);

    // A command that waits for the soak period reports that another policy replaced its own.
    let (urls, token) = (env.urls(), env.token().to_owned());
    let line = "policy apply least-used --soak 10m --wait";
    let waits = tokio::task::spawn_blocking(move || quorate(line, &urls, &token));
    let until_async = async { while balancer_slot(&env).await.name != "least-used" {} };
    tokio::time::timeout(TIMEOUT, until_async).await.expect("completion");
    run("policy apply peak-ewma --soak 0s", "peak-ewma");
    let (code, output) = waits.await.expect("an exit");
    assert!(code == Some(4) && output.contains("superseded by"), "{code:?}: {output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn decisions_are_explained_and_replayed_with_another_policy() {
    let env = start([0; 3]).await;
    let first = PolicySource::Builtin("round-robin".to_owned());
    env.client.apply_policy("balancer", first, Plan::default()).await.expect("applied");
    for _call in 0..90 {
        let mut request = CallRequest::new("dig", "x");
        request.idempotent = true;
        env.client.call(&request).await.expect("an answer");
    }
    let explained = env.run("policy explain --last 2");
    assert!(explained.contains("Ok after") && explained.contains("[dig]"), "{explained}");
    // The calls that each agent would have received, in ascending order.
    let shares = |policy: &str| {
        let command = format!("policy replay --since 9m --candidate {policy} -o json");
        let replayed: serde_json::Value = serde_json::from_str(&env.run(&command)).expect("JSON");
        assert_eq!(replayed["decisions"], 90);
        let shares = replayed["shares"].as_object().expect("by agent").values();
        let mut shares: Vec<u64> = shares.filter_map(|pair| pair[1].as_u64()).collect();
        shares.sort_unstable();
        shares
    };
    let turns = shares("round-robin");
    assert!(turns.iter().all(|turn| (27..=33).contains(turn)), "{turns:?}");

    // One call at a time leaves nobody busy, but a load sample can arrive after its call has ended.
    let mut least_used = vec![0; 3];
    for node in 0..3 {
        for recorded in env.at(node).detailed_decisions("balancer", 90).await.expect("decisions") {
            let endpoints = recorded.decision.endpoints;
            let first_least = (0..3).min_by_key(|index| endpoints[*index].reading.in_flight);
            least_used[first_least.expect("three agents")] += 1;
        }
    }
    least_used.sort_unstable();
    assert_eq!(shares("least-used"), least_used);
    env.exits("policy replay no-such", 3, &[]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn hostile_policies_cost_no_requests_or_leadership() {
    let env = start([0; 3]).await;
    let seen = Arc::new(Seen::of_any_epoch());
    let callers: Vec<_> =
        (0..2).map(|_| tokio::spawn(call(env.client.clone(), Arc::clone(&seen)))).collect();
    let before = terms(&env.client).await;
    let (mut refused, mut forced) = (0, 0);
    for (attack, component) in guests::corpus::hostile().into_iter().chain(guests::corpus::slow()) {
        let source = PolicySource::Component(component.into(), "hostile".to_owned());
        let plan = Plan { soak_ms: 0, ..Plan::default() };
        match env.client.apply_policy("balancer", source.clone(), plan.clone()).await {
            Ok(_view) => {}
            // A policy that compiles too slowly is rejected up front.
            Err(ClientError::Refused(_)) if attack.contains("compile") => refused += 1,
            Err(ClientError::Refused(_)) => {
                refused += 1;
                let terms = PolicyOptions { force: true, plan, ..PolicyOptions::default() };
                let came = env.client.apply_policy("balancer", source, terms).await;
                came.unwrap_or_else(|error| panic!("one that {attack} is not forced: {error}"));
                forced += 1;
            }
            Err(error) => panic!("one that {attack}: {error}"),
        }
        advances(&format!("calls after a policy that {attack}"), &seen.answered, 5).await;
    }
    eprintln!("{refused} refused, {forced} forced all the same and answered for natively");
    assert!(refused >= 30 && forced >= 30, "{refused} and {forced}");
    if checks_timing() {
        assert_eq!(terms(&env.client).await, before, "a leader missed its heartbeats");
    }
    seen.over.store(true, Ordering::Relaxed);
    for caller in callers {
        caller.await.expect("no call fails");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn slower_policy_fails_its_canary() {
    // Round-robin sends a third of the calls to the slow agent.
    let env = start([1, 1, 250]).await;
    let trusted = Plan { soak_ms: 0, ..Plan::default() };
    let first = PolicySource::Builtin("peak-ewma".to_owned());
    env.client.apply_policy("balancer", first, trusted).await.expect("applied");
    let seen = Arc::new(Seen::of_any_epoch());
    let callers: Vec<_> =
        (0..CALLERS).map(|_| tokio::spawn(call(env.client.clone(), Arc::clone(&seen)))).collect();
    let canary = Stage { share_ppm: 250_000, span_ms: 600_000 };
    let limits = "p99>+20%".parse().expect("limits");
    let plan = Plan { stages: vec![canary], limits, ..Plan::default() };
    let slower = PolicySource::Builtin("round-robin".to_owned());
    env.client.apply_policy("balancer", slower, plan).await.expect("the policy is accepted");
    let deadline = Instant::now() + TIMEOUT;
    let slot = loop {
        let slot = balancer_slot(&env).await;
        if slot.rollout.is_none() {
            break slot;
        }
        let trial = env.client.canary_report("balancer").await.expect("replies");
        assert!(Instant::now() < deadline, "{slot:?}: {trial:?}");
    };
    seen.over.store(true, Ordering::Relaxed);
    for caller in callers {
        caller.await.expect("no call fails");
    }
    let last = slot.history.last().expect("the event is recorded");
    eprintln!("{}: {}", last.name, last.note);
    assert_eq!((slot.name.as_str(), last.turn), ("peak-ewma", RolloutEvent::RolledBack));
    assert!(last.note.contains("p99"), "{last:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn trapping_policy_is_rolled_back() {
    let env = start([0; 3]).await;
    let first = PolicySource::Builtin("round-robin".to_owned());
    // A policy that is still soaking is not a rollback target.
    let trusted = Plan { soak_ms: 0, ..Plan::default() };
    let applied = env.client.apply_policy("balancer", first, trusted).await;
    applied.expect("applied");
    let seen = Arc::new(Seen::of_any_epoch());
    let caller = tokio::spawn(call(env.client.clone(), Arc::clone(&seen)));
    let bad = || {
        // The admission check uses other pool sizes, so it misses this trap.
        let attack = "(if (i32.eq (global.get $count) (i32.const 3)) (then (unreachable)))";
        let guest = PolicyGuest::named("round-robin");
        let guest = guest.before("pick", attack).before("pick-batch", attack);
        PolicySource::Component(guest.component().into(), "bad".to_owned())
    };
    let shadow = Stage { share_ppm: 0, span_ms: 600_000 };
    for (plan, epoch) in [
        (Plan::default(), PolicyEpoch(3)),
        // In a shadow stage, the policy routes no real request.
        (Plan { stages: vec![shadow], ..Plan::default() }, PolicyEpoch(3)),
    ] {
        let applied = env.client.apply_policy("balancer", bad(), plan).await;
        applied.expect("the policy passes admission");
        let deadline = Instant::now() + TIMEOUT;
        let slot = loop {
            let slot = balancer_slot(&env).await;
            if slot.rollout.is_none() {
                break slot;
            }
            assert!(Instant::now() < deadline, "{slot:?}");
        };
        assert_eq!((slot.name.as_str(), slot.epoch), ("round-robin", epoch));
        let back = slot.history.iter().rfind(|step| step.turn == RolloutEvent::RolledBack);
        let back = back.expect("the event is recorded");
        let requested = slot
            .history
            .iter()
            .find(|step| step.epoch == back.epoch)
            .expect("the policy passes admission");
        eprintln!("taken back after {:?}: {}", back.at.since(requested.at), back.note);
        assert!(back.note.contains("native fallback"), "{back:?}");
    }
    seen.over.store(true, Ordering::Relaxed);
    caller.await.expect("no call fails");
}
