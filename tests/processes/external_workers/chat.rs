//! The fixture of the tests of sessions and events on the Rust client. Each scenario brings a worker
//! and a capability of its own, so that several can share a cluster.

use std::future::pending;

use quorate_client::{Client, EventJson as _, Job, JobError, Session, TaskEventStream, Worker};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::task_event::{TaskEvent, TaskEventKind};
use quorate_types::{Payload, TaskId, TaskState};
use serde::Serialize;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::flow::Effects;
use crate::harness::{TIMEOUT, assert_mentions, finished, until_async};

/// A session whose messages are strings, and a worker for its capability.
pub(super) struct Chat {
    client: Client,
    pub(super) session: Session,
    pub(super) effects: Effects,
    worker: JoinSet<()>,
}

impl Chat {
    pub(super) fn start<F, T>(
        client: &Client,
        capability: &str,
        turn: fn(Job, String, Effects) -> F,
    ) -> Self
    where
        F: Future<Output = Result<T, JobError>> + Send + 'static,
        T: Serialize,
    {
        let effects = Effects::default();
        let shared = effects.clone();
        let serving = Worker::new(client.clone())
            .name(capability)
            .concurrency(8)
            .session(capability, move |job, message| turn(job, message, shared.clone()));

        let mut worker = JoinSet::new();
        worker.spawn(async { serving.run_until(pending()).await.expect("a valid token") });
        let session = client.session(capability, "a/b c");
        Self { client: client.clone(), session, effects, worker }
    }

    /// Ends the worker without a drain.
    pub(super) async fn kill(mut self) {
        self.worker.shutdown().await;
    }

    pub(super) async fn send(&self, message: &str) -> TaskId {
        self.session.send(message).await.expect("sent").id
    }

    pub(super) async fn ask(&self, message: &str) -> Value {
        self.result(self.send(message).await).await
    }

    pub(super) async fn result(&self, turn: TaskId) -> Value {
        let task = finished(&self.client, turn).await;
        let Some(Payload::Inline(data)) = &task.result else { panic!("{task:?}") };
        serde_json::from_slice(data).expect("JSON")
    }

    pub(super) async fn dead(&self, turn: TaskId, reason: &str) {
        let task = finished(&self.client, turn).await;
        assert_eq!((task.state, task.attempts), (TaskState::DeadLetter, 1), "{task:?}");
        assert_mentions(&task.error.expect("a reason"), &[reason]);
    }

    pub(super) async fn suspended(&self, turn: TaskId) {
        until_async("a suspension", async || {
            let read = self.client.task_with_workflow(turn, Linearizable).await.expect("the task");
            assert!(read.task.task.finished.is_none(), "{read:?}");
            read.waiting
        })
        .await;
    }

    /// The texts that a new reader of the session gets.
    pub(super) async fn transcript(&self) -> Vec<String> {
        let stream = self.session.events(0, false).await.expect("a stream");
        Reader { stream, shown: Vec::new() }.rest().await
    }
}

/// Keeps the events that a page would show.
pub(super) struct Reader {
    stream: TaskEventStream,
    shown: Vec<TaskEvent>,
}

impl Reader {
    pub(super) async fn of(client: &Client, task: TaskId) -> Self {
        let stream = client.task_events(task, 0, true).await.expect("a stream");
        Self { stream, shown: Vec::new() }
    }

    pub(super) async fn until(&mut self, texts: &[&str]) {
        while self.texts() != texts {
            assert!(self.advance().await, "expected {texts:?}, got {:?}", self.texts());
        }
    }

    pub(super) async fn rest(mut self) -> Vec<String> {
        while self.advance().await {}
        self.texts()
    }

    fn texts(&self) -> Vec<String> {
        self.shown.iter().map(|event| event.json().expect("a string")).collect()
    }

    async fn advance(&mut self) -> bool {
        let Ok(next) = timeout(TIMEOUT, self.stream.next()).await else {
            panic!("no event after {:?}", self.shown.last());
        };
        let Some(event) = next.transpose().expect("no error") else { return false };

        if event.kind == TaskEventKind::Data {
            self.shown.push(event);
        } else {
            self.shown.retain(|earlier| !event.drops(earlier.offset));
        }
        true
    }
}
