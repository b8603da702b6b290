//! Hosted agents across upgrades, crashes and hostile behaviour.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::guests;
use crate::harness::{WITHIN, advances, agent, checks_timing, client, lay_out, quorate, terms};
use quorate_cli::local::LocalCluster;
use quorate_client::{CallRequest, Client, PolicySource, PolicyTerms};
use quorate_types::door::Consistency;
use quorate_types::{EventKind, Payload, TaskId, TaskSpec, TaskState};

/// An agent that reports progress, waits, and returns one letter.
fn version(letter: u8, ms: u64) -> Vec<u8> {
    let handle = format!(
        "(call $progress (i32.const 500000) (i32.const 64) (i32.const 6))
        (call $sleep (i64.const {ms}))
        (i32.store8 (i32.const 400) (i32.const {letter}))
        (call $inline (i32.const 400) (i32.const 1))"
    );
    guests::agent(&["sleep", "progress"], &handle)
}

struct House {
    client: Client,
    cluster: LocalCluster,
    dir: tempfile::TempDir,
}

impl House {
    async fn open(nodes: u8, component: &[u8]) -> Self {
        Self::with_others(nodes, component, &[]).await
    }

    /// Each node also hosts these built-in agents.
    async fn with_others(nodes: u8, component: &[u8], others: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let plugin = dir.path().join("digger.wasm");
        std::fs::write(&plugin, component).expect("writable");
        let plugin = plugin.display().to_string();
        let hosted = |node| {
            let others = others.iter().map(|name| agent(&format!("{name}-{node}"), name, 4));
            others.chain([agent(&format!("dig-{node}"), &plugin, 4)]).collect()
        };
        let agents = (1..=nodes).map(hosted).collect();
        let mut cluster = lay_out(dir.path(), nodes, agents);
        cluster.start().expect("they start");
        cluster.wait_all_ready(WITHIN).await.expect("they are ready");
        let client = client(cluster.urls(), cluster.token());
        Self { client, cluster, dir }
    }

    async fn submit(&self) -> TaskId {
        let spec = TaskSpec { capabilities: vec!["dig".to_owned()], ..TaskSpec::default() };
        self.client.submit(spec).await.expect("it is taken").id
    }

    async fn result(&self, task: TaskId) -> Vec<u8> {
        let ended = tokio::time::timeout(WITHIN, self.client.wait(task)).await;
        let ended = ended.expect("no task is lost").expect("they serve");
        assert_eq!((ended.state, ended.attempts), (TaskState::Completed, 1), "{ended:?}");
        let Some(Payload::Inline(result)) = ended.result else { panic!("a letter: {ended:?}") };
        result.to_vec()
    }

    fn run(&self, verb: &str) -> String {
        let (code, said) = quorate(verb, &self.cluster.urls(), self.cluster.token());
        assert_eq!(code, Some(0), "{verb}: {said}");
        said
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_version_takes_over_and_work_in_hand_ends_as_it_began() {
    let mut house = House::open(3, &version(b'a', 1_500)).await;
    let mut begun = Vec::new();
    for _task in 0..6 {
        let task = house.submit().await;
        let deadline = Instant::now() + WITHIN;
        while house.client.progress(task).await.expect("they serve").is_none() {
            // On a stalled machine the task can finish between two polls.
            let read = house.client.task(task, Consistency::Linearizable).await;
            if read.expect("the task exists").task.state == TaskState::Completed {
                break;
            }
            assert!(Instant::now() < deadline, "the task does not start");
        }
        begun.push(task);
    }
    let next = house.dir.path().join("next.wasm");
    std::fs::write(&next, version(b'b', 1)).expect("writable");
    let said = house.run(&format!("agent apply {}", next.display()));
    assert!(said.contains("agent:digger"), "{said}");
    for _task in 0..6 {
        let task = house.submit().await;
        assert_eq!(house.result(task).await, b"b");
    }
    let mut ends = Vec::new();
    for task in begun {
        ends.push(house.result(task).await);
    }
    // Some tasks may finish before the upgrade, but the new version must rerun none.
    assert!(ends.iter().all(|end| end == b"a"), "{ends:?}");

    // A node that was down catches up from the log.
    house.cluster.kill_node(2).expect("it runs");
    house.cluster.start_node(2).expect("it starts");
    house.cluster.wait_ready(2, WITHIN).await.expect("it comes back");
    for _call in 0..12 {
        let reply = house.client.call(&CallRequest::new("dig", "x")).await.expect("an answer");
        assert_eq!(reply.body, "b");
    }
    house.run("agent rollback digger");
    let task = house.submit().await;
    assert_eq!(house.result(task).await, b"a");

    std::fs::write(&next, guests::agent(&["sleep"], "(unreachable)")).expect("writable");
    let other = format!("agent apply {} --plugin gravedigger", next.display());
    let (code, said) = quorate(&other, &house.cluster.urls(), house.cluster.token());
    assert!(code == Some(4) && said.contains("it calls itself `digger`"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_crashes_in_a_row_is_restarted_and_the_events_say_why() {
    let house = House::open(1, &guests::agent(&[], "(unreachable)")).await;
    let mut events = house.client.events(None).await.expect("they serve");
    let caller = house.client.clone();
    let calls = tokio::spawn(async move {
        loop {
            let mut call = CallRequest::new("dig", "x");
            call.deadline = Duration::from_secs(2);
            caller.call(&call).await.expect_err("it traps, or is away");
        }
    });
    let mut told = Vec::new();
    while told.len() < 2 {
        let seen = tokio::time::timeout(WITHIN, events.next()).await;
        let seen = seen.expect("in time").expect("no end").expect("they serve");
        let of_interest = matches!(seen.kind, EventKind::AgentDown { .. })
            || matches!(seen.kind, EventKind::AgentUp { .. }) && !told.is_empty();
        told.extend(of_interest.then_some(seen.kind));
    }
    calls.abort();
    let [EventKind::AgentDown { reason, .. }, EventKind::AgentUp { incarnation, .. }] = &told[..]
    else {
        panic!("{told:?}")
    };
    assert!(reason.contains("unreachable") && reason.contains("it comes back in 1 s"), "{reason}");
    assert_eq!(incarnation.0, 2);
}

/// The errors that hostile agents cause.
const LATE: &str = "deadline: 1 attempts at an agent";
const TRAPPED: &str = "trapped and was ended";

/// Each hostile agent's name, code, imports and expected error.
const MISDEEDS: [(&str, &str, &[&str], &str); 7] = [
    ("loops for ever", LATE, &[], "(loop $more (br $more)) (unreachable)"),
    (
        "asks its host without end",
        LATE,
        &["draw"],
        "(loop $more (drop (call $draw)) (br $more)) (unreachable)",
    ),
    (
        "forges a handle",
        TRAPPED,
        &["read"],
        "(call $read (i32.const 77) (i32.const 1) (i32.const 320)) (call $internal)",
    ),
    (
        "hoards handles",
        TRAPPED,
        &["create"],
        "(loop $more (call $create (i32.const 344)) (br $more)) (unreachable)",
    ),
    (
        "takes all memory, and fills it again and again",
        LATE,
        &[],
        "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))
        (loop $again
          (memory.fill (i32.const 4096) (i32.const 7) (i32.const 60000000)) (br $again))
        (unreachable)",
    ),
    (
        "logs without end",
        LATE,
        &["log"],
        "(loop $more (call $log (i32.const 2) (i32.const 4096) (i32.const 9000)) (br $more))
        (unreachable)",
    ),
    ("answers with 4 GB", TRAPPED, &[], "(call $inline (i32.const 4096) (i32.const -294967296))"),
];

#[tokio::test(flavor = "multi_thread")]
async fn hostile_agents_cost_no_other_work_and_no_leader() {
    let good = version(b'a', 1);
    let house = House::with_others(3, &good, &["dev-echo"]).await;
    let answered = Arc::new(AtomicU64::new(0));
    let (client, counted) = (house.client.clone(), Arc::clone(&answered));
    let others = tokio::spawn(async move {
        let mut call = CallRequest::new("echo", "x");
        call.deadline = WITHIN;
        loop {
            let reply = client.call(&call).await;
            assert_eq!(reply.expect("no call of another agent fails").body, "x");
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    let apply = async |component: Vec<u8>| {
        let source = PolicySource::Component(component.into(), "digger".to_owned());
        let terms = PolicyTerms { allow_slow: true, ..PolicyTerms::default() };
        house.client.apply_policy("agent:digger", source, terms).await.expect("it is applied");
    };
    let before = terms(&house.client).await;
    for (misdeed, end, imports, handle) in MISDEEDS {
        apply(guests::agent(imports, handle)).await;
        let mut call = CallRequest::new("dig", "x");
        call.deadline = if end == LATE { Duration::from_millis(500) } else { WITHIN / 4 };
        let deadline = Instant::now() + WITHIN;
        // A node may briefly run the previous version, or be in its restart backoff.
        while let said = house.client.call(&call).await.map_err(|error| error.to_string())
            && !matches!(&said, Err(said) if said.contains(end))
        {
            assert!(Instant::now() < deadline, "one that {misdeed}: {said:?}");
        }
        advances(&format!("calls beside an agent that {misdeed}"), &answered, 20).await;
        assert!(!others.is_finished(), "a call failed beside an agent that {misdeed}");
    }
    if checks_timing() {
        assert_eq!(terms(&house.client).await, before, "a leader missed its heartbeats");
    }
    apply(good).await;
    let task = house.submit().await;
    assert_eq!(house.result(task).await, b"a", "whoever has its place next is not held to account");
    others.abort();
}
