//! Acknowledged data of every kind that needs blobs, and the check that it is all still there.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use quorate_client::Client;
use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Digest, Payload, TaskId, TaskSpec};
use tokio::time::{Instant, timeout, timeout_at};

use super::servers::Servers;
use super::{LARGE, content, reference, single_attempt};
use crate::harness::{TIMEOUT, until_async, write_file};

/// The requests in flight.
const CONCURRENCY: usize = 16;
/// The tasks in one submission.
const BATCH: usize = 250;
/// The size of most blobs. Their number is what makes a copy slow.
const SMALL: usize = 1_000;
/// A client retries a lost blob for a minute, for which a failing test need not wait each time.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

struct Workflow {
    task: TaskId,
    result: Bytes,
}

pub(super) struct Data {
    blobs: Vec<Digest>,
    workflows: Vec<Workflow>,
}

impl Data {
    /// Deploys a plugin, suspends workflows in it, and stores blobs that tasks and keys refer to.
    pub(super) async fn store(servers: &Servers, blobs: usize, workflows: usize) -> Self {
        let plugin = write_file(&servers.path(""), "probe.wasm", WORKFLOW_PROBE);
        servers.run(&format!("agent deploy {plugin}"));

        let client = servers.client();
        let workflows = stream::iter(0..workflows).map(|number| suspend(&client, number));
        let workflows = workflows.buffered(CONCURRENCY).collect().await;
        Self { blobs: store_referenced(&client, blobs).await, workflows }
    }

    /// Reads every blob and finishes every workflow. Returns a line for each kind of loss.
    pub(super) async fn losses(&self, client: &Client) -> Vec<String> {
        let mut losses = Vec::new();
        if count_unreadable(client, &[Digest::of(WORKFLOW_PROBE)]).await > 0 {
            losses.push("the plugin".to_owned());
        }
        let unreadable = count_unreadable(client, &self.blobs).await;
        if unreadable > 0 {
            losses.push(format!("{unreadable} of {} blobs", self.blobs.len()));
        }

        for workflow in &self.workflows {
            client.signal(workflow.task, "go", "yes".into()).await.expect("the task waits");
        }
        let deadline = Instant::now() + TIMEOUT;
        let mut failed = 0;
        for workflow in &self.workflows {
            let result = timeout_at(deadline, result_of(client, workflow.task)).await;
            failed += usize::from(result.ok().flatten().as_ref() != Some(&workflow.result));
        }
        if failed > 0 {
            losses.push(format!("{failed} of {} workflows", self.workflows.len()));
        }
        losses
    }
}

/// Starts a workflow whose input and step are large, and waits until it suspends.
async fn suspend(client: &Client, number: usize) -> Workflow {
    // The probe's value consists of one letter, so only its size sets it apart.
    let size = LARGE + number;
    let padding = content(&format!("workflow-{number}"), LARGE);
    let padding = str::from_utf8(&padding).expect("text");
    let script = Bytes::from(format!("big value {size}\nsignal go\n{padding}"));

    client.put_blob(script.clone()).await.expect("stored");
    let spec = single_attempt("flow", reference(&script));
    let task = client.submit(spec).await.expect("submitted").id;
    await_signal_wait(client, task).await;
    Workflow { task, result: format!("{size}\nyes\n{padding}").into() }
}

/// Waits until a task is suspended on the signal `go`.
pub(super) async fn await_signal_wait(client: &Client, task: TaskId) {
    until_async("the task waits for its signal", async || {
        let task = client.task_with_workflow(task, Linearizable).await.ok()?;
        (task.waiting?.on == ["go"]).then_some(())
    })
    .await;
}

/// Uploads blobs. Every tenth is named in a key, and the others are the inputs of queued tasks.
async fn store_referenced(client: &Client, count: usize) -> Vec<Digest> {
    let session = client.connect_stream().await.expect("connected");
    let store = async |number: usize| {
        let size = if number.is_multiple_of(25) { LARGE } else { SMALL };
        let blob = content(&format!("blob-{number}"), size);
        let digest = client.put_blob(blob.clone()).await.expect("stored").sha256;
        if !number.is_multiple_of(10) {
            return (digest, Some(single_attempt("unserved", reference(&blob))));
        }

        let key = format!("blobs/{number}");
        session.put("default", &key, digest.to_string().as_str().into()).await.expect("written");
        (digest, None)
    };
    let (digests, specs): (Vec<Digest>, Vec<Option<TaskSpec>>) =
        stream::iter(0..count).map(store).buffered(CONCURRENCY).unzip().await;

    let specs: Vec<TaskSpec> = specs.into_iter().flatten().collect();
    for batch in specs.chunks(BATCH) {
        for submitted in client.submit_many(batch.to_vec()).await.expect("a reply") {
            submitted.expect("accepted");
        }
    }
    digests
}

/// Counts the blobs that cannot be read. The client verifies each against its digest.
pub(super) async fn count_unreadable(client: &Client, blobs: &[Digest]) -> usize {
    let is_unreadable = async |digest: Digest| {
        !matches!(timeout(READ_TIMEOUT, client.get_blob(digest)).await, Ok(Ok(_verified)))
    };
    let reads = stream::iter(blobs.iter().copied()).map(is_unreadable);
    let reads: Vec<bool> = reads.buffer_unordered(CONCURRENCY).collect().await;
    reads.into_iter().filter(|is_unreadable| *is_unreadable).count()
}

/// Waits until a task ends, and returns its result if it has one that can be read.
pub(super) async fn result_of(client: &Client, task: TaskId) -> Option<Bytes> {
    match client.wait(task).await.ok()?.result? {
        Payload::Inline(result) => Some(result),
        Payload::Blob { digest, .. } => client.get_blob(digest).await.ok(),
    }
}
