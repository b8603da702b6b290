//! Hosted agents across upgrades, crashes and hostile behaviour.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::guests;
use crate::harness::{
    TIMEOUT, TestCluster, advances, agent, assert_mentions, checks_timing, create_cluster,
    finished, terms, write_file,
};
use quorate_client::{CallRequest, PolicyOptions, PolicySource};
use quorate_types::service::Consistency;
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

/// Starts nodes that each host the component and these built-in agents.
async fn start(nodes: u8, component: &[u8], others: &[&str]) -> TestCluster {
    TestCluster::launch(|dir| {
        let plugin = write_file(dir, "digger.wasm", component);
        let hosted = |node| {
            let others = others.iter().map(|name| agent(&format!("{name}-{node}"), name, 4));
            others.chain([agent(&format!("dig-{node}"), &plugin, 4)]).collect()
        };
        create_cluster(dir, nodes, (1..=nodes).map(hosted).collect())
    })
    .await
}

async fn submit(env: &TestCluster) -> TaskId {
    let spec = TaskSpec { capabilities: vec!["dig".to_owned()], ..TaskSpec::default() };
    env.client.submit(spec).await.expect("accepted").id
}

async fn result(env: &TestCluster, task: TaskId) -> Vec<u8> {
    let ended = finished(&env.client, task).await;
    assert_eq!((ended.state, ended.attempts), (TaskState::Completed, 1), "{ended:?}");
    let Some(Payload::Inline(result)) = ended.result else { panic!("a letter: {ended:?}") };
    result.to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_lets_running_tasks_finish_on_old_version() {
    let mut env = start(3, &version(b'a', 1_500), &[]).await;
    let mut started = Vec::new();
    for _task in 0..6 {
        let task = submit(&env).await;
        let deadline = Instant::now() + TIMEOUT;
        while env.client.progress(task).await.expect("replies").is_none() {
            // On a stalled machine the task can finish between two polls.
            let read = env.client.task(task, Consistency::Linearizable).await;
            if read.expect("the task exists").task.state == TaskState::Completed {
                break;
            }
            assert!(Instant::now() < deadline, "the task does not start");
        }
        started.push(task);
    }
    let next = env.dir().join("next.wasm");
    std::fs::write(&next, version(b'b', 1)).expect("writable");
    let output = env.run(&format!("agent apply {}", next.display()));
    assert!(output.contains("agent:digger"), "{output}");
    for _task in 0..6 {
        let task = submit(&env).await;
        assert_eq!(result(&env, task).await, b"b");
    }
    let mut ends = Vec::new();
    for task in started {
        ends.push(result(&env, task).await);
    }
    // Some tasks may finish before the upgrade, but the new version must rerun none.
    assert!(ends.iter().all(|end| end == b"a"), "{ends:?}");

    // A node that was down catches up from the log.
    env.kill_node(2).expect("a live node");
    env.start_node(2).expect("spawned");
    env.wait_ready(2, TIMEOUT).await.expect("the node restarts");
    for _call in 0..12 {
        let reply = env.client.call(&CallRequest::new("dig", "x")).await.expect("an answer");
        assert_eq!(reply.body, "b");
    }
    env.run("agent rollback digger");
    let task = submit(&env).await;
    assert_eq!(result(&env, task).await, b"a");

    std::fs::write(&next, guests::agent(&["sleep"], "(unreachable)")).expect("writable");
    let other = format!("agent apply {} --plugin gravedigger", next.display());
    env.exits(&other, 4, &["is named `digger`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn crashing_agent_is_restarted_and_reported() {
    let env = start(1, &guests::agent(&[], "(unreachable)"), &[]).await;
    let mut events = env.client.events(None).await.expect("replies");
    let caller = env.client.clone();
    let calls = tokio::spawn(async move {
        loop {
            let mut call = CallRequest::new("dig", "x");
            call.deadline = Duration::from_secs(2);
            caller.call(&call).await.expect_err("the agent traps or is restarting");
        }
    });
    let mut reported = Vec::new();
    while reported.len() < 2 {
        let seen = tokio::time::timeout(TIMEOUT, events.next()).await;
        let seen = seen.expect("no timeout").expect("the stream stays open").expect("replies");
        let of_interest = matches!(seen.kind, EventKind::AgentDown { .. })
            || matches!(seen.kind, EventKind::AgentUp { .. }) && !reported.is_empty();
        reported.extend(of_interest.then_some(seen.kind));
    }
    calls.abort();
    let [EventKind::AgentDown { reason, .. }, EventKind::AgentUp { incarnation, .. }] =
        &reported[..]
    else {
        panic!("{reported:?}")
    };
    assert!(reason.contains("unreachable") && reason.contains("it comes back in 1 s"), "{reason}");
    assert_eq!(incarnation.0, 2);
}

/// An uncaught exception ends a JavaScript or Go instance with an exit, and a Python or Rust instance
/// with a message and a trap. The probe does both.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn exception_fails_only_its_attempt() {
    let env = start(1, &guests::wasi::Probe::Agent.bytes(), &[]).await;
    let run = async |input: &str| {
        let input = Payload::Inline(input.to_owned().into());
        let mut spec =
            TaskSpec { capabilities: vec!["probe".to_owned()], input, ..TaskSpec::default() };
        spec.retry.attempts_max = 1;
        finished(&env.client, env.client.submit(spec).await.expect("accepted").id).await
    };

    for (input, error) in [("exit 1", "exit status 1"), ("panic no model", "no model")] {
        for _task in 0..6 {
            assert_mentions(&run(input).await.error.expect("an error"), &[error]);
        }
    }

    assert_eq!(run("back").await.result, Some(Payload::Inline("BACK".into())));
    let agents = env.client.agents(&[], Consistency::Linearizable).await.expect("replies");
    assert_eq!(agents[0].incarnation.0, 1, "the agent was restarted");
    env.exits("agent logs dig-1", 0, &["no model"]);
}

/// The errors that hostile agents cause.
const LATE: &str = "timed out: no reply after 1 attempt";
const TRAPPED: &str = "trapped and was stopped";

/// Each hostile agent's name, code, imports and expected error.
const ATTACKS: [(&str, &str, &[&str], &str); 7] = [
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
async fn hostile_agents_cost_no_requests_or_leadership() {
    let good = version(b'a', 1);
    let env = start(3, &good, &["dev-echo"]).await;
    let answered = Arc::new(AtomicU64::new(0));
    let (client, counted) = (env.client.clone(), Arc::clone(&answered));
    let others = tokio::spawn(async move {
        let mut call = CallRequest::new("echo", "x");
        call.deadline = TIMEOUT;
        loop {
            let reply = client.call(&call).await;
            assert_eq!(reply.expect("no call of another agent fails").body, "x");
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    let apply = async |component: Vec<u8>| {
        let source = PolicySource::Component(component.into(), "digger".to_owned());
        let terms = PolicyOptions { allow_slow: true, ..PolicyOptions::default() };
        env.client.apply_policy("agent:digger", source, terms).await.expect("applied");
    };
    let before = terms(&env.client).await;
    for (attack, end, imports, handle) in ATTACKS {
        apply(guests::agent(imports, handle)).await;
        let mut call = CallRequest::new("dig", "x");
        call.deadline = if end == LATE { Duration::from_millis(500) } else { TIMEOUT / 4 };
        let deadline = Instant::now() + TIMEOUT;
        // A node may briefly run the previous version, or be in its restart backoff.
        while let output = env.client.call(&call).await.map_err(|error| error.to_string())
            && !matches!(&output, Err(output) if output.contains(end))
        {
            assert!(Instant::now() < deadline, "one that {attack}: {output:?}");
        }
        advances(&format!("calls beside an agent that {attack}"), &answered, 20).await;
        assert!(!others.is_finished(), "a call failed beside an agent that {attack}");
    }
    if checks_timing() {
        assert_eq!(terms(&env.client).await, before, "a leader missed its heartbeats");
    }
    apply(good).await;
    let task = submit(&env).await;
    assert_eq!(result(&env, task).await, b"a", "the next version is not penalised");
    others.abort();
}
