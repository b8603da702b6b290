//! Hosted agents that run workflows on real nodes.

use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};

use crate::harness::{
    TestCluster, agent, assert_mentions, create_cluster, create_cluster_with_workers, finished,
    read_task, start_all, until_async, worker, write_file,
};

/// One server, and a worker node with the probe. It has one slot, so every wait must free it.
async fn one_slot() -> TestCluster {
    TestCluster::launch(|dir| {
        let file = write_file(dir, "probe.wasm", WORKFLOW_PROBE);
        create_cluster_with_workers(dir, 1, &[worker(&[], vec![agent("probe", &file, 1)])])
    })
    .await
}

fn spec(script: &str) -> TaskSpec {
    let input = Payload::Inline(script.replace("; ", "\n").into());
    TaskSpec { capabilities: vec!["flow".to_owned()], input, ..TaskSpec::default() }
}

async fn start(cluster: &TestCluster, script: &str) -> TaskId {
    cluster.client.submit(spec(script)).await.expect("submitted").id
}

async fn answers(cluster: &TestCluster, task: TaskId) -> String {
    let task = finished(&cluster.client, task).await;
    let Some(Payload::Inline(result)) = &task.result else { panic!("{task:?}") };
    String::from_utf8_lossy(result).replace('\n', "; ")
}

async fn run(cluster: &TestCluster, script: &str) -> String {
    answers(cluster, start(cluster, script).await).await
}

async fn dead_letter(cluster: &TestCluster, script: &str) -> TaskView {
    let task = finished(&cluster.client, start(cluster, script).await).await;
    assert_eq!(task.state, TaskState::DeadLetter, "{task:?}");
    task
}

async fn await_wait(cluster: &TestCluster, task: TaskId, name: &str) {
    until_async(name, async || {
        let task = cluster.client.task_with_workflow(task, Linearizable).await.ok()?;
        (task.waiting?.on == [name]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_children_and_timers_replay_in_one_slot() {
    let cluster = one_slot().await;
    let script = "step a; spawn x step b; spawn y fail-until 9; all x y; step c; sleep nap 1; \
                  signal late 1; big large 200000; sleep again 1";
    let got = run(&cluster, script).await;
    assert_eq!(got, "a@1; b@1,failed; c@2; timed out; 200000");
    assert_eq!(
        run(&cluster, "spawn slow signal never; spawn quick hi; first slow quick").await,
        "quick"
    );

    // These children take two writes.
    let parent = start(&cluster, "fan 1100").await;
    assert_eq!(answers(&cluster, parent).await, (1100 * 1101 / 2).to_string());
    assert_eq!(read_task(&cluster.client, parent).await.attempts, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn results_are_read_again_from_a_journal_too_large_to_copy() {
    let cluster = one_slot().await;
    assert_eq!(run(&cluster, "fan 100 60000; step a; sleep nap 1").await, "5050; a@2");
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_argument_leaves_its_name_and_the_attempt_usable() {
    let cluster = one_slot().await;
    let script = "try sleep a 999999999999999; try detach b ; step a; step b; sleep nap 1";
    assert_eq!(run(&cluster, script).await, "refused; refused; a@1; b@1");
}

#[tokio::test(flavor = "multi_thread")]
async fn children_inherit_get_signals_and_may_be_detached() {
    let cluster = one_slot().await;
    let script = "spawn x signal go; id x; send $ go now; need x; key k; detach left nobody";
    let urgent = TaskSpec { queue: "urgent".to_owned(), priority: 9, ..spec(script) };
    let parent = cluster.client.submit(urgent).await.expect("submitted").id;
    let got = answers(&cluster, parent).await;
    let trace = read_task(&cluster.client, parent).await.spec.trace;
    assert!(got.ends_with(&format!("; now; {trace}-{parent}/k")), "{got}");

    let tree = cluster.client.tree(parent, 10, Linearizable).await.expect("a tree");
    let left = read_task(&cluster.client, tree.tasks[2].id).await;
    assert_eq!(
        (left.state, &*left.spec.queue, left.spec.priority),
        (TaskState::Queued, "urgent", 9)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_repeats_only_the_failures_that_were_not_handled() {
    let cluster = one_slot().await;
    let script = "spawn seen fail-until 2; all seen; step a; spawn fatal fail-until 2; need fatal";
    let task = dead_letter(&cluster, script).await;
    cluster.run(&format!("task retry {}", task.id));
    assert_eq!(answers(&cluster, task.id).await, "failed; a@2; ");
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_cancel_interrupts_every_attempt_at_one_place() {
    let cluster = one_slot().await;
    let script = "step a; signal go; step b; on-cancel; step undo; signal undone; step tidy";
    let task = start(&cluster, script).await;
    await_wait(&cluster, task, "go").await;
    cluster.run(&format!("task cancel {task} --grace 10m"));
    await_wait(&cluster, task, "undone").await;
    for signal in ["go", "undone"] {
        cluster.run(&format!("task signal {task} {signal} --input yes"));
    }
    assert_eq!(finished(&cluster.client, task).await.state, TaskState::Cancelled);
    let journal = cluster.client.journal(task, Linearizable).await.expect("a journal");
    let has = |name: &str| journal.iter().any(|entry| entry.name == name);
    assert_eq!([has("undo"), has("tidy"), has("b")], [true, true, false], "{journal:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn misuse_fails_the_task_with_its_reason() {
    let cluster = one_slot().await;
    let foreign = TaskSpec { namespace: "other".to_owned(), ..spec("") };
    let foreign = cluster.client.submit(foreign).await.expect("submitted").id;
    for (script, reason) in [
        ("step a; sleep a 1", "`a` is used twice"),
        ("end a", "`a` is no running step"),
        ("step a; all a", "neither a child nor a dependency"),
        ("first", "at least one child"),
        ("sleep long 999999999999999", "exceeds"),
        ("detach x ", "capabilit"),
        (&format!("send {foreign} go now"), "in namespace `default`"),
    ] {
        assert_mentions(&dead_letter(&cluster, script).await.error.expect(script), &[reason]);
    }
    let call = quorate_client::CallRequest::new("flow", "step a");
    let refusal = cluster.client.call(&call).await.expect_err("a call has no journal");
    assert_mentions(&refusal.to_string(), &["a call has no journal"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_continues_after_all_nodes_are_killed() {
    let mut cluster = TestCluster::launch(|dir| {
        let file = write_file(dir, "probe.wasm", WORKFLOW_PROBE);
        create_cluster(dir, 3, ["p1", "p2", "p3"].map(|name| vec![agent(name, &file, 1)]).into())
    })
    .await;
    let task = start(&cluster, "step a; signal go; fan 3").await;
    await_wait(&cluster, task, "go").await;
    for node in 0..3 {
        cluster.kill_node(node).expect("killed");
    }
    start_all(&mut cluster).await;
    cluster.run(&format!("task signal {task} go --input yes"));
    assert_eq!(answers(&cluster, task).await, "a@1; yes; 6");
}
