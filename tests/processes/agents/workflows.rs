//! Hosted agents that run workflows on real nodes.

use std::time::Duration;

use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};

use crate::harness::{
    TIMEOUT, TestCluster, agent, assert_mentions, create_cluster, create_cluster_with_workers,
    finished, read_task, send_signal, start_all, until_async, worker, write_file,
};

/// One server, and a worker node with the probe. It has one slot, so every wait must free it.
pub(super) async fn one_slot() -> TestCluster {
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

pub(super) async fn start(cluster: &TestCluster, script: &str) -> TaskId {
    cluster.client.submit(spec(script)).await.expect("submitted").id
}

pub(super) async fn answers(cluster: &TestCluster, task: TaskId) -> String {
    let task = finished(&cluster.client, task).await;
    let Some(Payload::Inline(result)) = &task.result else { panic!("{task:?}") };
    String::from_utf8_lossy(result).replace('\n', "; ")
}

pub(super) async fn run(cluster: &TestCluster, script: &str) -> String {
    answers(cluster, start(cluster, script).await).await
}

async fn dead_letter(cluster: &TestCluster, script: &str) -> TaskView {
    let task = finished(&cluster.client, start(cluster, script).await).await;
    assert_eq!(task.state, TaskState::DeadLetter, "{task:?}");
    task
}

/// Waits until a run has paused, and returns the reason.
pub(super) async fn paused(cluster: &TestCluster, task: TaskId) -> String {
    until_async("the pause", async || {
        let found = cluster.client.task_with_workflow(task, Linearizable).await.ok()?;
        let view = found.task.task;
        assert!(view.finished.is_none(), "the run has ended instead of pausing: {view:?}");
        found.run?.paused.and(view.error)
    })
    .await
}

pub(super) async fn await_wait(cluster: &TestCluster, task: TaskId, name: &str) {
    until_async(name, async || {
        let task = cluster.client.task_with_workflow(task, Linearizable).await.ok()?;
        (task.waiting?.on.join(" ") == name).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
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
async fn results_of_children_may_fill_many_pages_of_the_journal() {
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
#[ignore = "soak suite: processes"]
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

pub(super) async fn send(cluster: &TestCluster, task: TaskId, signal: &str) {
    cluster.client.signal(task, signal, signal.to_owned().into()).await.expect("signalled");
}

pub(super) async fn names(cluster: &TestCluster, task: TaskId) -> Vec<String> {
    let journal = cluster.client.journal(task, Linearizable).await.expect("a journal");
    journal.into_iter().map(|entry| entry.name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn race_of_signals_and_a_timer_keeps_its_first_winner() {
    let cluster = one_slot().await;
    let race = "expect approve; expect reject; timer late 86400000; first approve reject late";
    let script = format!("{race}; step after-$; signal close");

    let rejected = start(&cluster, &script).await;
    await_wait(&cluster, rejected, "approve late reject").await;
    send(&cluster, rejected, "reject").await;
    await_wait(&cluster, rejected, "close").await;
    send(&cluster, rejected, "approve").await;
    send(&cluster, rejected, "close").await;
    assert_eq!(answers(&cluster, rejected).await, "reject; after-reject@2; close");

    let ignored = start(&cluster, race).await;
    await_wait(&cluster, ignored, "approve late reject").await;
    cluster.client.skip_time("default", Duration::from_secs(86_400)).await.expect("skipped");
    assert_eq!(answers(&cluster, ignored).await, "late");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn spawn_that_follows_a_cancel_is_never_sent() {
    let cluster = one_slot().await;
    let script = "signal paid; spawn ship step sent; need ship; on-cancel; step refund";
    let task = start(&cluster, script).await;
    await_wait(&cluster, task, "paid").await;

    cluster.run("queue pause default");
    send(&cluster, task, "paid").await;
    cluster.run(&format!("task cancel {task} --grace 10m"));
    cluster.run("queue resume default");

    assert_eq!(finished(&cluster.client, task).await.state, TaskState::Cancelled);
    let expected = ["paid", "$cancel", "$last-wait/paid", "$interrupted", "refund"];
    assert_eq!(names(&cluster, task).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn signal_with_the_name_of_a_later_step_breaks_nothing() {
    let cluster = one_slot().await;
    let task = start(&cluster, "signal go; step refund; sleep nap 1").await;
    await_wait(&cluster, task, "go").await;

    send(&cluster, task, "refund").await;
    send(&cluster, task, "go").await;
    assert_eq!(answers(&cluster, task).await, "go; refund@2");
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_from_a_step_repeats_it_and_what_followed() {
    let cluster = one_slot().await;
    let task = dead_letter(&cluster, "step a; step b; step c; fail-until 2").await;
    cluster.run(&format!("task retry {} --from b", task.id));
    assert_eq!(answers(&cluster, task.id).await, "a@1; b@2; c@2");
}

#[tokio::test(flavor = "multi_thread")]
async fn patched_step_runs_only_in_the_turns_after_the_deploy() {
    let cluster = one_slot().await;
    let turn = |n: u32| format!("signal m{n}; step file{n}; from 4 patched mail step mail{n}");
    let task = start(&cluster, &[0, 1, 2, 3].map(turn).join("; ")).await;

    for n in 0..4 {
        await_wait(&cluster, task, &format!("m{n}")).await;
        send(&cluster, task, &format!("m{n}")).await;
    }
    let expected = "m0; file0@2; m1; file1@3; m2; file2@4; mail2@4; m3; file3@5; mail3@5";
    assert_eq!(answers(&cluster, task).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_agent_pauses_at_a_skipped_signal_and_waits_for_other_code_in_a_cancel() {
    let cluster = one_slot().await;

    let denied = start(&cluster, "strict; until 2 signal approval; step pay").await;
    await_wait(&cluster, denied, "approval").await;
    send(&cluster, denied, "approval").await;
    paused(&cluster, denied).await;
    assert_eq!(names(&cluster, denied).await, ["approval"]);

    // Only the second attempt has the code that skips `book`.
    let script = "strict; until 2 step book; from 3 step book; from 2 until 3 step other; \
                  try signal paid; step release";
    let trip = start(&cluster, script).await;
    await_wait(&cluster, trip, "paid").await;
    cluster.run(&format!("task cancel {trip} --grace 10m"));
    assert_eq!(answers(&cluster, trip).await, "book@1; refused; release@3");
}

#[tokio::test(flavor = "multi_thread")]
async fn loop_with_short_waits_is_not_replayed_at_every_turn() {
    let cluster = one_slot().await;
    let task = start(&cluster, "turns 200; done").await;

    assert_eq!(answers(&cluster, task).await, "done");
    let attempts = read_task(&cluster.client, task).await.attempts;
    assert!(attempts < 50, "{attempts} attempts");
}

#[tokio::test(flavor = "multi_thread")]
async fn explanation_names_a_step_that_is_still_running() {
    let cluster = one_slot().await;
    let task = start(&cluster, "hang render").await;

    let why = || cluster.run(&format!("task why {task}"));
    until_async("the note", async || why().find("step `render` has been running for")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misuse_pauses_a_run_and_fails_a_plain_task() {
    let cluster = one_slot().await;
    let foreign = TaskSpec { namespace: "other".to_owned(), ..spec("") };
    let foreign = cluster.client.submit(foreign).await.expect("submitted").id;
    for (script, reason) in [
        ("step a; sleep a 1", "`a` is used twice"),
        ("step a; all a", "neither a child nor a dependency"),
    ] {
        assert_mentions(&paused(&cluster, start(&cluster, script).await).await, &[reason]);
    }
    for (script, reason) in [
        ("end a", "`a` is no running step"),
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

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_hands_a_workflow_over_between_steps() {
    let mut cluster = one_slot().await;
    let log = cluster.log_file(1).to_owned();
    let mails = || std::fs::read_to_string(&log).expect("a log").matches("ran mail-").count();

    let script: Vec<_> = (1..=4).map(|mail| format!("slow-step mail-{mail} 700")).collect();
    let task = start(&cluster, &script.join("; ")).await;
    until_async("the first mail", async || (mails() > 0).then_some(())).await;

    send_signal(cluster.pid(1).expect("a running node"), "TERM");
    let status = until_async("the node exits", async || cluster.exit_status(1)).await;
    assert!(status.success(), "{status}");
    cluster.start_node(1).expect("the node starts");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready nodes");

    assert_mentions(&answers(&cluster, task).await, &["mail-1@1", "mail-4@"]);
    assert_eq!(mails(), 4);
}
