//! A hosted workflow meets each limit. Other work goes on, and so does the task once there is space.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::ops::Range;
use std::path::Path;

use quorate_cli::local::LocalCluster;
use quorate_node::builtin::testing::{SESSION_PROBE, WORKFLOW_PROBE};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{TaskId, TaskState};

use super::sessions::{submit, turn};
use super::workflows::{answers, await_wait, send, start};
use crate::harness::{
    TestCluster, agent, assert_mentions, create_cluster, read_task, until_async, write_file,
};
use crate::mounts::{Mount, need};

fn server(dir: &Path, probe: &[u8], slots: u32, setting: &str) -> LocalCluster {
    let plugin = write_file(dir, "probe.wasm", probe);
    let cluster = create_cluster(dir, 1, vec![vec![agent("probe", &plugin, slots)]]);

    let file = dir.join("node-1/node.toml");
    let text = fs::read_to_string(&file).expect("a config file");
    fs::write(file, text.replacen("[cluster]", &format!("[cluster]\n{setting}"), 1))
        .expect("writable");
    cluster
}

/// Waits until `doctor` reports that the task is deferred for this reason.
async fn await_deferral(cluster: &TestCluster, task: TaskId, reason: &str) {
    let report = until_async("a deferral", async || {
        let view = read_task(&cluster.client, task).await;
        assert!(view.failures == 0 && view.finished.is_none(), "{view:?}");
        if view.state != TaskState::Retrying {
            return None;
        }
        let (code, report) = cluster.try_run("doctor");
        (code == Some(7) && report.contains(&format!("task {task} has reached"))).then_some(report)
    })
    .await;
    assert_mentions(&report, &["limit-reached", reason]);
}

/// Waits until a step's result is refused for this reason.
async fn await_refusal(cluster: &TestCluster, task: TaskId, reason: &str) {
    until_async("a refusal", async || {
        assert_eq!(read_task(&cluster.client, task).await.failures, 0);
        let log = fs::read_to_string(cluster.log_file(0)).expect("a log");
        log.lines()
            .any(|line| line.contains("cannot record a step yet") && line.contains(reason))
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn send_and_state_wait_for_space_under_the_caps() {
    let cluster = TestCluster::launch(|dir| server(dir, SESSION_PROBE, 1, "")).await;
    for (cap, script, reason) in [
        ("--max-keys 1", "send hello bob 0 append log hello", "on keys"),
        // The events of the earlier turns fit this cap, or the message itself would be refused.
        ("--max-key-bytes 4000", "step model name; fill small 5000", "the bytes of keys"),
        ("--max-blob-bytes 1", "step model name; fill large 70000", "the bytes of blobs"),
    ] {
        cluster.run(&format!("quota set cap {cap}"));
        let task = submit(&cluster, Some("ann"), script).await;
        await_deferral(&cluster, task, reason).await;
        assert_eq!(answers(&cluster, submit(&cluster, None, "name").await).await, "none");

        cluster.run("quota rm cap");
        answers(&cluster, task).await;
        assert_eq!(turn(&cluster, "bob", "get log").await, "hello");
    }
    assert_eq!(turn(&cluster, "ann", "size small; size large").await, "5000; 70000");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_every_task_that_waits_at_a_cap() {
    let cluster = TestCluster::launch(|dir| server(dir, SESSION_PROBE, 1, "")).await;
    cluster.run("quota set cap --max-key-bytes 20");

    let script = "step model name; fill small 100";
    let ann = submit(&cluster, Some("ann"), script).await;
    let bob = submit(&cluster, Some("bob"), script).await;
    until_async("both tasks in one report", async || {
        let (_code, report) = cluster.try_run("doctor");
        let is_named = |task: &TaskId| report.contains(&format!("task {task} has reached"));
        [ann, bob].iter().all(is_named).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn child_waits_for_space_among_the_unfinished_tasks() {
    let cluster =
        TestCluster::launch(|dir| server(dir, WORKFLOW_PROBE, 1, "open_tasks_max = 2")).await;
    let other = start(&cluster, "signal go").await;

    // Workflows get twice the limit.
    let script = "detach third nobody; detach fourth nobody; step a; detach fifth nobody";
    let task = start(&cluster, script).await;
    await_deferral(&cluster, task, "the queue is full").await;

    send(&cluster, other, "go").await;
    assert_eq!(answers(&cluster, other).await, "go");
    assert_eq!(answers(&cluster, task).await, "a@1");
}

fn steps(numbers: Range<u32>, bytes: usize) -> String {
    Vec::from_iter(numbers.map(|number| format!("big {number} {bytes}"))).join("; ")
}

#[tokio::test(flavor = "multi_thread")]
async fn large_results_beyond_the_memory_for_journals_hold_no_slot() {
    let cluster =
        TestCluster::launch(|dir| server(dir, WORKFLOW_PROBE, 1, "open_tasks_mib = 1")).await;
    cluster.run("quota set cap --max-blob-bytes 1");

    let script = format!("signal begin; {}; signal end", steps(0..30, 60_000));
    let tasks = [start(&cluster, &script).await, start(&cluster, &script).await];
    for task in tasks {
        await_wait(&cluster, task, "begin").await;
    }
    for task in tasks {
        send(&cluster, task, "begin").await;
        await_wait(&cluster, task, "end").await;
    }
    // The shard takes no new tasks meanwhile.
    assert_mentions(&cluster.try_run("doctor").1, &["limit-reached", "inline content"]);

    for task in tasks {
        send(&cluster, task, "end").await;
        assert_eq!(answers(&cluster, task).await, format!("begin; {}end", "60000; ".repeat(30)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_ends_although_journals_fill_the_memory() {
    let cluster =
        TestCluster::launch(|dir| server(dir, WORKFLOW_PROBE, 2, "open_tasks_mib = 1")).await;

    // Journals get three times the limit, which holds one of these two. Small values stay in memory.
    // The signals divide the many commits among several waits.
    let [a, b, c] = [0..400, 400..800, 800..1600].map(|numbers| steps(numbers, 1024));
    let script = format!("signal a; {a}; signal b; {b}; signal c; {c}; step last");
    let task = start(&cluster, &script).await;
    let other = start(&cluster, &format!("{}; signal end", steps(0..30, 60_000))).await;
    await_wait(&cluster, other, "end").await;
    for signal in ["a", "b", "c"] {
        await_wait(&cluster, task, signal).await;
        send(&cluster, task, signal).await;
    }
    assert_mentions(&answers(&cluster, task).await, &["last@4"]);

    send(&cluster, other, "end").await;
    answers(&cluster, other).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn result_of_a_step_waits_for_space_under_the_cap_on_blobs() {
    let cluster = TestCluster::launch(|dir| server(dir, WORKFLOW_PROBE, 2, "")).await;
    cluster.run("quota set cap --max-blob-bytes 1");

    let task = start(&cluster, "big large 200000; step last").await;
    await_refusal(&cluster, task, "the bytes of blobs").await;
    assert_mentions(&cluster.try_run("doctor").1, &["limit-reached", "the bytes of blobs"]);
    assert_eq!(answers(&cluster, start(&cluster, "step other").await).await, "other@1");

    cluster.run("quota rm cap");
    assert_eq!(answers(&cluster, task).await, "200000; last@1");
    assert!(!cluster.try_run("doctor").1.contains("limit-reached"));
}

#[tokio::test(flavor = "multi_thread")]
async fn surplus_replica_records_a_result_that_waits_at_a_cap() {
    let cluster = TestCluster::of(1).await;
    let plugin = write_file(cluster.dir(), "probe.wasm", WORKFLOW_PROBE);
    cluster.run(&format!("agent deploy {plugin} --name probe --timeout 2m"));
    cluster.run("quota set cap --max-blob-bytes 1");

    let task = start(&cluster, "big large 200000; signal end").await;
    await_refusal(&cluster, task, "the bytes of blobs").await;
    cluster.run("agent scale probe --replicas 0 --timeout 2m");

    let journal = cluster.client.journal(task, Linearizable).await.expect("the journal");
    assert!(journal.iter().any(|entry| entry.name == "large"), "{journal:?}");
}

/// Fills a disk of 200 MiB with a file, except for this much.
fn leave_free(mount: &Mount, mib: u64) -> File {
    let mut ballast = File::create(mount.point.join("ballast")).expect("a file");
    io::copy(&mut io::repeat(1).take(200 << 20), &mut ballast).expect_err("the disk fills up");
    ballast.set_len(ballast.metadata().expect("a size").len() - (mib << 20)).expect("shortened");
    ballast
}

#[tokio::test(flavor = "multi_thread")]
async fn results_that_become_blobs_leave_space_for_the_uploads_of_clients() {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(200)) else { return };
    let setting = "open_tasks_mib = 1";
    let cluster =
        TestCluster::launch(|_dir| server(&mount.point, WORKFLOW_PROBE, 1, setting)).await;

    // Agents leave twice as much free as clients do.
    let ballast = leave_free(&mount, 19);
    let task = start(&cluster, &steps(0..30, 60_000)).await;
    await_refusal(&cluster, task, "disk").await;
    cluster.client.put_blob(vec![1; 100_000].into()).await.expect("space for a client");

    ballast.set_len(0).expect("emptied");
    assert_eq!(answers(&cluster, task).await, ["60000"; 30].join("; "));
}

#[tokio::test(flavor = "multi_thread")]
async fn result_of_a_step_waits_for_space_on_the_disk() {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(200)) else { return };
    let cluster = TestCluster::launch(|_dir| server(&mount.point, WORKFLOW_PROBE, 2, "")).await;

    // The log can use the last twentieth of the disk, and blobs cannot.
    let ballast = leave_free(&mount, 8);

    let task = start(&cluster, "big large 200000; step last").await;
    await_refusal(&cluster, task, "disk").await;
    assert_eq!(answers(&cluster, start(&cluster, "step other").await).await, "other@1");

    ballast.set_len(0).expect("emptied");
    assert_eq!(answers(&cluster, task).await, "200000; last@1");
}
