//! A plugin's workflow sets no option, and neither repeats an effect nor loses work.

use std::time::Duration;

use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_types::kv::LockKind;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{TaskId, TaskSpec, TaskState};

use super::workflows::{answers, await_wait, names, one_slot, paused, run, send, start};
use crate::guests;
use crate::harness::{TestCluster, assert_mentions, finished, read_task, until_async, write_file};

/// Writes the probe with another digit for its command `edition`.
fn edition(cluster: &TestCluster, digit: u8) -> String {
    let mut probe = WORKFLOW_PROBE.to_vec();
    let at = probe.windows(9).position(|bytes| bytes == b"edition-1").expect("the version");
    probe[at + 8] = b'0' + digit;
    write_file(cluster.dir(), &format!("edition-{digit}.wasm"), &probe)
}

async fn deployed() -> TestCluster {
    let cluster = TestCluster::of(1).await;
    cluster.run(&format!("agent deploy {}", edition(&cluster, 1)));
    cluster
}

/// Creates a key for the probe's commands `await` and `flaky-step`.
fn create_key(cluster: &TestCluster, key: &str) {
    cluster.run(&format!("kv put agent.workflow-probe/{key} yes"));
}

/// The handler's own entries.
async fn work_of(cluster: &TestCluster, task: TaskId) -> Vec<String> {
    let mut names = names(cluster, task).await;
    names.retain(|name| !name.starts_with('$'));
    names
}

async fn needs_retry(cluster: &TestCluster, task: TaskId) -> bool {
    let found = cluster.client.task_with_workflow(task, Linearizable).await.expect("a task");
    found.run.expect("a run").until_retry
}

/// Waits until a step has failed more often than a plain task could, and returns its error.
async fn keeps_failing(cluster: &TestCluster, task: TaskId, step: &str) -> String {
    until_async("four tries", async || {
        cluster.client.skip_time("default", Duration::from_secs(1)).await.ok();

        let found = cluster.client.task_with_workflow(task, Linearizable).await.ok()?;
        assert_eq!(found.task.task.finished, None, "{:?}", found.task.task);
        let failing = found.run?.failing?;
        (failing.step == step && failing.tries > 3).then_some(failing.error)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_code_pauses_before_any_new_work() {
    let cluster = one_slot().await;
    for (script, skipped, recorded) in [
        ("until 2 step charge; from 2 step pay; signal go", "charge", &["charge", "go"][..]),
        ("until 2 signal go; step pay", "go", &["go"]),
        ("until 2 signal go; done", "go", &["go"]),
        ("until 2 timer nap 999999; signal go; step pay", "nap", &["nap", "go"]),
        ("step a; from 2 step mail; step b; signal go", "b", &["a", "b", "go"]),
        ("step a; from 2 spawn mail hi; step b; signal go", "go", &["a", "b", "go"]),
        ("until 2 step a; from 2 sleep a 1; signal go", "a", &["a", "go"]),
    ] {
        let task = start(&cluster, script).await;
        await_wait(&cluster, task, "go").await;
        send(&cluster, task, "go").await;

        let way_forward = format!("quorate task retry {task} --from {skipped}");
        assert_mentions(&paused(&cluster, task).await, &["diverged", &way_forward]);
        assert_eq!(work_of(&cluster, task).await, recorded, "{script}");

        cluster.run(&format!("task retry {task} --from {skipped}"));
        answers(&cluster, task).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_step_that_was_only_tried_pauses_unless_it_is_patched() {
    let cluster = one_slot().await;

    let renamed = start(&cluster, "until 2 flaky-step charge bank; from 2 step pay").await;
    assert_mentions(&paused(&cluster, renamed).await, &["the tried `charge`"]);
    cluster.run(&format!("task retry {renamed} --from charge"));
    assert_eq!(answers(&cluster, renamed).await, "pay@3");

    let guarded = start(&cluster, "from 2 patched v2 step pay; flaky-step charge bank").await;
    keeps_failing(&cluster, guarded, "charge").await;
    create_key(&cluster, "bank");
    assert_eq!(answers(&cluster, guarded).await, "charge");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn rollback_resumes_the_runs_that_a_deploy_has_paused() {
    for cluster in [one_slot().await, deployed().await] {
        let task = start(&cluster, "edition 1 step charge; edition 2 step pay; signal go").await;
        await_wait(&cluster, task, "go").await;

        cluster.run(&format!("agent apply {}", edition(&cluster, 2)));
        until_async("the new code", async || {
            (run(&cluster, "edition 2 new").await == "new").then_some(())
        })
        .await;
        send(&cluster, task, "go").await;
        paused(&cluster, task).await;

        cluster.run(&format!("agent apply {}", edition(&cluster, 1)));
        assert_eq!(answers(&cluster, task).await, "charge@1; go");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_step_is_shown_and_outlasts_an_outage() {
    let cluster = deployed().await;

    let paid = start(&cluster, "step charge; flaky-step ship post").await;
    assert_mentions(&keeps_failing(&cluster, paid, "ship").await, &["`post` is down"]);
    cluster.exits(&format!("task why {paid}"), 0, &["`ship`", "`post` is down"]);
    cluster.exits("agent logs workflow-probe", 0, &["in the step `ship`", "`post` is down"]);
    create_key(&cluster, "post");
    assert_eq!(answers(&cluster, paid).await, "charge@1; ship");

    let trapped = start(&cluster, "begin charge; trap").await;
    assert_mentions(&keeps_failing(&cluster, trapped, "charge").await, &["trapped"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn child_that_runs_out_of_attempts_pauses_its_parent() {
    let cluster = one_slot().await;
    let task = start(&cluster, "step charge; spawn ship until 4 trap; need ship").await;

    assert_mentions(&paused(&cluster, task).await, &["the child `ship` failed"]);
    cluster.run(&format!("task retry {task}"));
    assert_eq!(answers(&cluster, task).await, "charge@1; ");
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_of_a_race_between_steps_pauses_before_the_payment() {
    let cluster = one_slot().await;
    assert_eq!(run(&cluster, "race slow fast; step book").await, "fast; book@1");

    let task = start(&cluster, "race slow fast; step book; signal go; step pay").await;
    await_wait(&cluster, task, "go").await;
    send(&cluster, task, "go").await;

    assert_mentions(&paused(&cluster, task).await, &["`fast` ended while another was running"]);
    assert_eq!(work_of(&cluster, task).await, ["fast", "slow", "book", "go"]);

    cluster.run(&format!("task retry {task} --from fast"));
    assert_eq!(answers(&cluster, task).await, "slow; book@3; go; pay@3");
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_would_be_cut_short_pauses_its_run() {
    let cluster = one_slot().await;
    for script in ["begin pay; signal go", "begin pay; done"] {
        let task = start(&cluster, script).await;
        assert_mentions(&paused(&cluster, task).await, &["the step `pay` has not ended"]);
        assert!(needs_retry(&cluster, task).await);
    }

    assert_eq!(run(&cluster, "begin loser; step winner").await, "winner@1");
}

#[tokio::test(flavor = "multi_thread")]
async fn step_whose_result_cannot_be_stored_waits_for_a_retry() {
    let cluster = one_slot().await;
    let task = start(&cluster, "big report 9000000").await;

    assert_mentions(&paused(&cluster, task).await, &["`report`", "cannot be stored"]);
    assert!(needs_retry(&cluster, task).await);
    assert_eq!(read_task(&cluster.client, task).await.attempts, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_waits_for_the_children_that_it_never_awaited() {
    let cluster = one_slot().await;
    let receipts = Vec::from_iter((0..10).map(|nth| format!("spawn receipt-{nth} step send")));

    let parent = start(&cluster, &format!("{}; done", receipts.join("; "))).await;
    assert_eq!(answers(&cluster, parent).await, "done");
    let tree = cluster.client.tree(parent, 20, Linearizable).await.expect("a tree");
    let states = Vec::from_iter(tree.tasks.iter().map(|task| task.state));
    assert_eq!(states, [TaskState::Completed; 11]);

    let parent = start(&cluster, "spawn receipt fail-until 2; done").await;
    assert_mentions(&paused(&cluster, parent).await, &["the child `receipt`", "not yet"]);
    cluster.run(&format!("task retry {parent}"));
    assert_eq!(answers(&cluster, parent).await, "done");
}

#[tokio::test(flavor = "multi_thread")]
async fn work_under_a_lock_is_refused_before_it_begins() {
    let cluster = one_slot().await;
    for work in ["step withdraw", "sleep withdraw 1", "spawn withdraw hi", "expect withdraw"] {
        let task = start(&cluster, &format!("lock account; {work}")).await;

        let ways_out = ["under the lock `account`", "inside one step", "session", "ordered quota"];
        assert_mentions(&paused(&cluster, task).await, &ways_out);
        assert_eq!(work_of(&cluster, task).await, [""; 0], "{work}");
    }

    let script = "begin a; lock account; release; finish a; lock account; drop-locks; step b";
    assert_eq!(run(&cluster, script).await, "b@1");
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_that_is_lost_in_a_step_leaves_the_step_in_doubt() {
    let cluster = one_slot().await;
    let stream = cluster.client.connect_stream().await.expect("a stream");

    for end in ["release", "drop-locks", "keep"] {
        let script = format!("begin withdraw; lock {end}; await {end}; {end}; finish withdraw");
        let task = start(&cluster, &script).await;
        let holder = until_async("the lock", async || {
            stream.lock_info("default", LockKind::Lock, end).await.ok()?.0.holder
        })
        .await;
        stream.revoke("default", holder.lease).await.expect("revoked");
        create_key(&cluster, end);

        assert_mentions(&paused(&cluster, task).await, &["was lost in the step `withdraw`"]);
        assert!(needs_retry(&cluster, task).await);
        assert_eq!(work_of(&cluster, task).await, [""; 0], "{end}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn compensation_replays_after_a_cancel_at_a_failing_step() {
    let cluster = one_slot().await;
    let script =
        "step book; flaky-step charge bank; on-cancel; step undo; signal undone; step tidy";
    let task = start(&cluster, script).await;
    keeps_failing(&cluster, task, "charge").await;

    cluster.run(&format!("task cancel {task} --grace 10m"));
    await_wait(&cluster, task, "undone").await;
    send(&cluster, task, "undone").await;

    assert_eq!(finished(&cluster.client, task).await.state, TaskState::Cancelled);
    assert_eq!(work_of(&cluster, task).await, ["book", "undo", "undone", "tidy"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_that_swallows_its_cancel_pauses_after_a_minute() {
    let cluster = one_slot().await;
    let task = start(&cluster, "try signal go; sleep nap 120000; step mail").await;
    await_wait(&cluster, task, "go").await;

    cluster.client.cancel(task).await.expect("cancelled");
    await_wait(&cluster, task, "nap").await;
    until_async("the end of the sleep", async || {
        cluster.client.skip_time("default", Duration::from_secs(120)).await.ok();
        let journal = cluster.client.journal(task, Linearizable).await.ok()?;
        journal.iter().find(|entry| entry.name == "nap")?.settled
    })
    .await;

    assert_mentions(&paused(&cluster, task).await, &["went on after its cancel"]);
    assert!(needs_retry(&cluster, task).await);
    assert_eq!(work_of(&cluster, task).await, ["go", "nap"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn task_without_a_capability_is_refused_by_a_plugin_that_has_several() {
    let cluster = TestCluster::of(1).await;
    let file = write_file(cluster.dir(), "shop.wasm", &guests::agent_with_two_capabilities());
    cluster.run(&format!("agent deploy {file}"));

    let task = cluster.client.submit(TaskSpec::default()).await.expect("submitted").id;
    let task = finished(&cluster.client, task).await;
    assert_eq!((task.state, task.attempts), (TaskState::DeadLetter, 1));
    assert_mentions(&task.error.expect("a reason"), &["names no capability", "dig, digger"]);
}
