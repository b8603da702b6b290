//! A workload whose values are too large for the log, so that the cluster stores them as blobs.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_client::{CallRequest, Client, ClientError};
use quorate_types::deployment::{DeploymentName, DeploymentSpec, Replicas};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Digest, Payload, TaskId, TaskSpec, TaskState};

use super::fixture;
use crate::harness::{TIMEOUT, finished, read_task, until_async};

const NAMESPACE: &str = "default";
/// The deployment's name, and its capability.
const PLUGIN: &str = "parrot";
const SIGNAL: &str = "resume";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Text that exceeds the inline limit, and differs for each role and name.
fn content(role: &str, name: &str) -> String {
    let line = format!("{role} of {name}\n");
    line.repeat(INLINE_BYTES_MAX / line.len() + 1)
}

fn blob_of(payload: Option<&Payload>) -> Digest {
    match payload {
        Some(Payload::Blob { digest, .. }) => *digest,
        Some(Payload::Inline(_)) | None => panic!("the value is not a blob"),
    }
}

async fn assert_blob(client: &Client, digest: Digest, expected: &[u8], what: &str) {
    let read = client.get_blob(digest).await;
    let read = read.unwrap_or_else(|error| panic!("the {what} is lost: {error}"));
    // `assert_eq!` would print both values.
    assert!(read == expected, "the {what} has changed");
}

/// Five acknowledged blobs: one that a key names, the input and the result of a completed task, and
/// the input and a step of a suspended workflow.
pub(super) struct Record {
    name: String,
    task: TaskId,
    workflow: TaskId,
}

impl Record {
    /// Fails if a write is not acknowledged. It needs a `ReleasedWorker`.
    pub(super) async fn write(client: &Client, name: String) -> Result<Self, ClientError> {
        let stored = client.put_blob(content("file", &name).into()).await?;
        let digest = stored.sha256.to_string();
        let link = client.connect_stream().await?;
        link.put(NAMESPACE, &format!("files/{name}"), digest.as_str().into()).await?;

        let task = Self::submit(client, "shout", &name).await?;
        let workflow = Self::submit(client, "hold", &name).await?;

        let record = Self { name, task, workflow };
        let deadline = Instant::now() + TIMEOUT;
        while !record.has_settled(client).await.unwrap_or(false) {
            assert!(Instant::now() < deadline, "{task} must complete, and {workflow} suspend");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(record)
    }

    async fn has_settled(&self, client: &Client) -> Result<bool, ClientError> {
        let task = client.task(self.task, Linearizable).await?.task;
        let workflow = client.task_with_workflow(self.workflow, Linearizable).await?;
        for view in [&task, &workflow.task.task] {
            assert_ne!(view.state, TaskState::DeadLetter, "{}: {:?}", view.id, view.error);
        }
        Ok(task.state == TaskState::Completed && workflow.waiting.is_some())
    }

    async fn submit(client: &Client, capability: &str, name: &str) -> Result<TaskId, ClientError> {
        let stored = client.put_blob(Self::input(capability, name).into()).await?;
        let input = Payload::Blob { digest: stored.sha256, size: stored.size };
        let spec = TaskSpec { capabilities: vec![capability.into()], input, ..TaskSpec::default() };
        Ok(client.submit(spec).await?.id)
    }

    fn input(capability: &str, name: &str) -> String {
        content(&format!("{capability} input"), name)
    }

    /// The record's blobs. This reads none of them, because a read may leave a copy behind.
    pub(super) async fn digests(&self, client: &Client) -> BTreeSet<Digest> {
        let task = read_task(client, self.task).await;
        let workflow = read_task(client, self.workflow).await;
        let journal = client.journal(self.workflow, Linearizable).await.expect("a journal");

        BTreeSet::from([
            Digest::of(content("file", &self.name).as_bytes()),
            blob_of(Some(&task.spec.input)),
            blob_of(task.result.as_ref()),
            blob_of(Some(&workflow.spec.input)),
            blob_of(journal.iter().find_map(|entry| entry.value.as_ref())),
        ])
    }

    /// Reads every value back, and runs the workflow to its end. It needs a `ReleasedWorker`.
    pub(super) async fn verify(&self, client: &Client) {
        let name = &self.name;
        let link = client.connect_stream().await.expect("a stream");
        let key = format!("files/{name}");
        let (record, _as_of) = link.get(NAMESPACE, &key, Linearizable).await.expect("a read");
        let record = record.unwrap_or_else(|| panic!("the acknowledged key {key} is lost"));
        let file = content("file", name);
        let digest = Digest::of(file.as_bytes());
        assert_eq!(record.value, digest.to_string().as_str().into(), "{key}");
        assert_blob(client, digest, file.as_bytes(), &format!("blob of {key}")).await;

        let task = read_task(client, self.task).await;
        let input = Self::input("shout", name);
        let what = format!("input of {}", self.task);
        assert_blob(client, blob_of(Some(&task.spec.input)), input.as_bytes(), &what).await;
        let result = input.to_ascii_uppercase();
        let what = format!("result of {}", self.task);
        assert_blob(client, blob_of(task.result.as_ref()), result.as_bytes(), &what).await;

        client.signal(self.workflow, SIGNAL, Bytes::new()).await.expect("the signal is stored");
        let workflow = finished(client, self.workflow).await;
        assert_eq!(workflow.state, TaskState::Completed, "{name}: {:?}", workflow.error);
        let input = Self::input("hold", name);
        let result = format!("{input}{}", input.replace("input", "steps"));
        let what = format!("result of {}", self.workflow);
        assert_blob(client, blob_of(workflow.result.as_ref()), result.as_bytes(), &what).await;
    }
}

/// A deployed agent that no binary embeds, so its blob is the only source of its code.
pub(super) struct Plugin {
    component: Bytes,
    pub(super) digest: Digest,
}

impl Plugin {
    /// Deploys one replica. With more, each of their nodes would fetch a copy of the blob.
    pub(super) async fn deploy(client: &Client) -> Self {
        let file = std::fs::read(fixture::path("surface/files/agent.wasm"));
        let component = Bytes::from(file.expect("a component"));
        let digest = client.put_blob(component.clone()).await.expect("an upload").sha256;

        let mut spec = DeploymentSpec::new(Replicas::Count(1));
        spec.capabilities = Some([PLUGIN.to_owned()].into_iter().collect());
        let name = DeploymentName::new(NAMESPACE, PLUGIN);
        client.deploy(&name, digest, &spec).await.expect("a deployment");
        Self::wait_for_answer(client).await;
        Self { component, digest }
    }

    /// Reads the component back, and starts it on the nodes that have not run it.
    pub(super) async fn verify(&self, client: &Client) {
        assert_blob(client, self.digest, &self.component, "deployed plugin").await;

        let name = DeploymentName::new(NAMESPACE, PLUGIN);
        client.scale(&name, Replicas::EveryNode).await.expect("the deployment exists");
        Self::wait_for_answer(client).await;
    }

    async fn wait_for_answer(client: &Client) {
        let request = CallRequest { idempotent: true, ..CallRequest::new(PLUGIN, "hello") };
        let call = async || client.call(&request).await.ok();
        assert_eq!(until_async("the deployed plugin answers", call).await.body, "hello");
    }
}
