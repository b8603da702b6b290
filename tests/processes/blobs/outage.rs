//! The only server that has some blobs is down.

use std::fs;
use std::future::pending;
use std::path::Path;

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{Client, Job, JobError, Worker};
use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_types::{Digest, NodeId, Payload, TaskId, TaskSpec, TaskState};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::data::{await_signal_wait, result_of};
use super::{
    LARGE, blob_file, content, data_dir, reference, single_attempt, status_at, stored_blobs,
};
use crate::guests::wasi::Probe;
use crate::harness::{
    TIMEOUT, TestCluster, agent, create_cluster, read_task, until_async, write_file,
};

/// The index of the server that is stopped.
const HOLDER: usize = 2;
/// The capabilities of an agent with bindings, a WASI command, a WASI HTTP handler and an external
/// worker. Each has one slot.
const CAPABILITIES: [&str; 4] = ["flow", "command", "handler", "copy"];

/// Kills the third server, and moves the other servers' blobs into its directory. Replication leaves
/// no such state by itself: it takes the loss of files on a majority.
async fn stop_only_holder(cluster: &mut TestCluster) -> Vec<Digest> {
    cluster.kill_node(HOLDER).expect("a live node");
    let [first, second, holder] = [0, 1, HOLDER].map(|node| data_dir(cluster, node));

    // A server may fetch a file again from the other, before that one's is gone too.
    until_async("only the stopped server has the blobs", async || {
        move_blobs(&first, &holder);
        move_blobs(&second, &holder);
        let blobs = stored_blobs(&holder);
        let at_both = blobs.iter().flat_map(|digest| [(0, *digest), (1, *digest)]);
        let statuses = join_all(at_both.map(|(node, digest)| status_at(cluster, node, digest)));
        (!statuses.await.contains(&200)).then_some(blobs)
    })
    .await
}

fn move_blobs(from: &Path, to: &Path) {
    for digest in stored_blobs(from) {
        let target = blob_file(to, digest);
        fs::create_dir_all(target.parent().expect("a folder")).expect("writable");
        fs::rename(blob_file(from, digest), target).expect("movable");
    }
}

/// Three servers, of which the first hosts an agent of each shape.
async fn cluster_with_agents() -> TestCluster {
    let plugins = [
        ("flow", WORKFLOW_PROBE.to_vec()),
        ("command", Probe::Module.bytes()),
        ("handler", Probe::Handler.bytes()),
    ];
    TestCluster::launch(|dir| {
        let hosted = plugins
            .map(|(name, bytes)| agent(name, &write_file(dir, &format!("{name}.wasm"), &bytes), 1));
        create_cluster(dir, 3, vec![hosted.to_vec()])
    })
    .await
}

/// An external worker. Its workflows would return `caught` if an outage were an error to them.
fn external_worker(client: Client) -> Worker {
    let text = |name| String::from_utf8(content(name, LARGE).to_vec()).expect("text");
    Worker::new(client)
        .concurrency(1)
        .task("copy", |job: Job| async move { Ok(job.data) })
        .task("step", move |job: Job| async move {
            let value = job.step("value", || async { Ok(text("step")) }).await;
            job.signal("go").await?;
            Ok(value.unwrap_or_else(|_error: JobError| "caught".to_owned()))
        })
        .task("parent", move |job: Job| async move {
            let child = job.spawn("child", "copy", text("child"))?;
            let result = job.first(&[child]).await;
            job.signal("go").await?;
            Ok(result.map_or(Bytes::from("caught"), |result| result.data))
        })
}

/// A task that needs a blob, and the result that it must have in the end.
struct Expected {
    what: String,
    task: TaskId,
    result: Bytes,
}

/// Submits a task with a large input for each kind of agent, to the paused queue `held`.
async fn hold_inputs(cluster: &TestCluster) -> Vec<Expected> {
    cluster.run("queue pause held");
    let mut held = Vec::new();
    for capability in CAPABILITIES {
        // Every agent returns a line of capitals as it is.
        let input = content(&capability.to_uppercase(), LARGE);
        cluster.client.put_blob(input.clone()).await.expect("stored");
        let spec = single_attempt(capability, reference(&input));
        let spec = TaskSpec { queue: "held".to_owned(), ..spec };
        let task = cluster.client.submit(spec).await.expect("submitted").id;
        held.push(Expected { what: format!("the input of `{capability}`"), task, result: input });
    }
    held
}

/// Suspends workflows that need a step's value or a child's result for their replay.
async fn suspend_workflows(client: &Client) -> Vec<Expected> {
    // Each `$` stands for the line before, so the child is large although its parent's input is not.
    let line = "x".repeat(1_000);
    let parent = format!("{line}\nspawn child {}\ntry first child\nsignal go", "$".repeat(70));
    let workflows = [
        ("flow", format!("try big value {LARGE}\nsignal go"), format!("{LARGE}\nyes").into()),
        ("flow", parent, format!("{line}\nchild\nyes").into()),
        ("step", String::new(), content("step", LARGE)),
        ("parent", String::new(), content("child", LARGE)),
    ];
    let mut suspended = Vec::new();
    for (number, (capability, script, result)) in workflows.into_iter().enumerate() {
        let what = format!("the journal of workflow {number}, `{capability}`");
        let spec = single_attempt(capability, Payload::Inline(script.into()));
        let task = client.submit(spec).await.expect("submitted").id;
        await_signal_wait(client, task).await;
        suspended.push(Expected { what, task, result });
    }
    suspended
}

/// Waits until a task is deferred for a blob. Returns what happened to it instead, if anything.
async fn await_deferral(client: &Client, expected: &Expected) -> Option<String> {
    let task = until_async(&expected.what, async || {
        let task = read_task(client, expected.task).await;
        (!matches!(task.state, TaskState::Queued | TaskState::Leased)).then_some(task)
    })
    .await;
    let is_deferred = task.state == TaskState::Retrying && task.failures == 0;
    (!is_deferred).then(|| format!("{}: {}, {:?}", expected.what, task.state, task.error))
}

async fn assert_result(client: &Client, expected: &Expected) {
    let Expected { what, task, result } = expected;
    let got = timeout(TIMEOUT, result_of(client, *task)).await;
    assert!(got.ok().flatten().as_ref() == Some(result), "{what}: {task} has another result");
    assert_eq!(read_task(client, *task).await.failures, 0, "{what}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn tasks_wait_without_a_slot_until_the_holder_returns() {
    let mut cluster = cluster_with_agents().await;
    let client = cluster.at(0);
    let mut running = JoinSet::new();
    running.spawn(external_worker(cluster.at(0)).run_until(pending()));
    let held = hold_inputs(&cluster).await;
    let suspended = suspend_workflows(&client).await;

    let blobs = stop_only_holder(&mut cluster).await;
    let mut faults = Vec::new();
    let status = status_at(&cluster, 0, blobs[0]).await;
    if status != 503 {
        faults.push(format!("GET: {status}"));
    }

    cluster.run("queue resume held");
    for workflow in &suspended {
        client.signal(workflow.task, "go", "yes".into()).await.expect("the task waits");
    }
    let waiting: Vec<Expected> = held.into_iter().chain(suspended).collect();
    let deferrals = join_all(waiting.iter().map(|expected| await_deferral(&client, expected)));
    faults.extend(deferrals.await.into_iter().flatten());
    assert!(faults.is_empty(), "{faults:#?}");
    cluster.exits(&format!("task why {}", waiting[0].task), 0, &["waiting for a blob"]);

    // No slot is held, and no agent has been ejected.
    for capability in CAPABILITIES {
        let result = Bytes::from("SMALL");
        let spec = single_attempt(capability, Payload::Inline(result.clone()));
        let task = client.submit(spec).await.expect("submitted").id;
        assert_result(&client, &Expected { what: capability.to_owned(), task, result }).await;
    }

    cluster.start_node(HOLDER).expect("spawned");
    for expected in &waiting {
        assert_result(&client, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_holder_is_removed_only_if_data_loss_is_accepted() {
    let mut cluster = TestCluster::of(3).await;
    let blob = content("only", LARGE);
    let digest = cluster.client.put_blob(blob.clone()).await.expect("stored").sha256;
    cluster.client.submit(single_attempt("unserved", reference(&blob))).await.expect("submitted");
    stop_only_holder(&mut cluster).await;
    cluster.targets.truncate(HOLDER);
    let client = cluster.connect();
    let holder = async || {
        let members = client.members().await.expect("a reply");
        members.into_iter().find(|member| member.node == NodeId(3))
    };
    until_async("the holder is down", async || holder().await.filter(|it| it.status == "down"))
        .await;

    cluster.exits("cluster member remove 3", 4, &["--accept-data-loss"]);
    assert!(holder().await.is_some(), "the refused command has removed the server");
    assert_eq!(status_at(&cluster, 0, digest).await, 503);

    // The blob counts as lost once the remaining servers have all answered.
    cluster.run("cluster member remove 3 --accept-data-loss");
    until_async("the blob is lost", async || {
        (status_at(&cluster, 0, digest).await == 404).then_some(())
    })
    .await;

    // Another upload of the content repairs the task's input.
    client.put_blob(blob).await.expect("stored");
    assert_eq!(status_at(&cluster, 1, digest).await, 200);
}
