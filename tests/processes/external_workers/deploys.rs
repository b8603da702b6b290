//! The fixture of the tests in which versions of a Rust worker serve one session in turn.

use quorate_client::{Client, Job, JobError, Session, Worker};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Payload, TaskId};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::chat::Reader;
use super::flow::{Effects, until_paused};
use crate::harness::{TestNamespace, finished, until_async};

/// A session of the capability `chat`, whose messages and results are strings.
pub(super) struct Deploys {
    pub(super) client: Client,
    pub(super) session: Session,
    pub(super) effects: Effects,
    running: JoinSet<()>,
    /// The number of workers so far.
    started: u32,
    /// Dropping this makes the running worker drain.
    drain: Option<oneshot::Sender<()>>,
    pub(super) namespace: TestNamespace,
}

impl Deploys {
    pub(super) async fn new() -> Self {
        let namespace = TestNamespace::shared().await;
        let client = namespace.connect();
        let session = client.session("chat", "customer-42").in_namespace(&namespace.name);
        let effects = Effects::default();
        Self {
            client,
            session,
            effects,
            running: JoinSet::new(),
            started: 0,
            drain: None,
            namespace,
        }
    }

    pub(super) fn worker<F>(&self, version: &str, turn: fn(Job, String, Effects) -> F) -> Worker
    where
        F: Future<Output = Result<String, JobError>> + Send + 'static,
    {
        let effects = self.effects.clone();
        Worker::new(self.namespace.connect())
            .namespace(&self.namespace.name)
            .version(version)
            .concurrency(4)
            .session("chat", move |job, message| turn(job, message, effects.clone()))
    }

    pub(super) async fn deploy<F>(&mut self, version: &str, turn: fn(Job, String, Effects) -> F)
    where
        F: Future<Output = Result<String, JobError>> + Send + 'static,
    {
        self.replace(self.worker(version, turn)).await;
    }

    /// Starts a worker once the previous one has left, and waits until it has registered. Skipping
    /// time any sooner would skip none of its retries.
    pub(super) async fn replace(&mut self, worker: Worker) {
        let (drain, is_draining) = oneshot::channel();
        self.drain = Some(drain);
        if let Some(left) = self.running.join_next().await {
            left.expect("a clean exit");
        }

        self.started += 1;
        let name = format!("{}-worker-{}", self.namespace.name, self.started);
        let worker = worker.name(&name);
        let shutdown = async { drop(is_draining.await) };
        self.running.spawn(async { worker.run_until(shutdown).await.expect("a valid worker") });

        until_async("a registration", async || {
            let agents = self.client.agents(&[], Linearizable).await.expect("the agents");
            agents.into_iter().find(|agent| agent.spec.name == name)
        })
        .await;
    }

    pub(super) async fn send(&self, message: &str) -> TaskId {
        self.session.send(message).await.expect("sent").id
    }

    pub(super) async fn signal(&self, turn: TaskId, name: &str, value: &'static str) {
        self.client.signal(turn, name, value.into()).await.expect("signalled");
    }

    pub(super) async fn stop(&self, turn: TaskId) {
        assert_eq!(self.session.stop(None).await.expect("stopping"), Some(turn));
    }

    pub(super) async fn result(&self, turn: TaskId) -> String {
        let task = finished(&self.client, turn).await;
        let Some(Payload::Inline(data)) = &task.result else { panic!("{task:?}") };
        serde_json::from_slice(data).expect("a string")
    }

    pub(super) async fn state(&self, key: &str) -> Option<String> {
        self.session.state(key).await.expect("the state")
    }

    /// The texts that a reader of the turn ends up with.
    pub(super) async fn transcript(&self, turn: TaskId) -> Vec<String> {
        Reader::of(&self.client, turn).await.rest().await
    }

    pub(super) async fn suspended_on(&self, turn: TaskId, name: &str) {
        until_async(name, async || {
            let read = self.client.task_with_workflow(turn, Linearizable).await.expect("the task");
            assert!(read.task.task.finished.is_none(), "{read:?}");
            read.waiting.filter(|waiting| waiting.on.join(" ") == name)
        })
        .await;
    }

    /// Waits until the run is paused, and returns the reason.
    pub(super) async fn paused(&self, turn: TaskId) -> String {
        until_paused(&self.client, turn).await.1
    }
}
