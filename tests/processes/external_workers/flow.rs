//! The fixture of the tests that run a workflow on the Rust client's worker.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Client, Job, JobError, OnFailure, Worker};
use quorate_types::run::RunView;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::workflow::JournalEntry;
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, TestNamespace, assert_mentions, finished, until_async};

pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// The side effects of a test's functions.
#[derive(Clone, Default)]
pub(crate) struct Effects(Arc<Mutex<Vec<String>>>, Arc<Notify>);

impl Effects {
    /// Notes an effect, and returns how often it has happened.
    pub(super) fn note(&self, effect: &str) -> usize {
        let mut effects = self.0.lock();
        effects.push(effect.to_owned());
        self.1.notify_waiters();
        effects.iter().filter(|noted| *noted == effect).count()
    }

    /// A step that has its name as its effect and its result.
    pub(super) async fn step(&self, job: &Job, name: &str) -> Result<String, JobError> {
        job.step(name, || async {
            self.note(name);
            Ok(name.to_owned())
        })
        .await
    }

    pub(super) fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(super) fn has(&self, effect: &str) -> bool {
        self.0.lock().iter().any(|noted| noted == effect)
    }

    /// Waits until the test or another branch has noted `effect`.
    pub(super) async fn until(&self, effect: &str) {
        loop {
            let noted = self.1.notified();
            if self.has(effect) {
                return;
            }
            timeout(TIMEOUT, noted).await.expect(effect);
        }
    }

    pub(super) fn list(&self) -> String {
        self.0.lock().join(" ")
    }
}

/// A namespace, and a worker with one slot. It serves `flow`, which also has the names `lenient` and
/// `unpausing` with those options, and the children.
pub(super) struct Setup {
    pub(super) client: Client,
    pub(super) effects: Effects,
    _worker: JoinSet<()>,
    pub(super) namespace: TestNamespace,
}

impl Setup {
    pub(super) async fn start<F>(flow: fn(Job, Effects) -> F) -> Self
    where
        F: Future<Output = Result<String, JobError>> + Send + 'static,
    {
        Self::start_in(TestNamespace::shared().await, flow)
    }

    pub(super) fn start_in<F>(namespace: TestNamespace, flow: fn(Job, Effects) -> F) -> Self
    where
        F: Future<Output = Result<String, JobError>> + Send + 'static,
    {
        let effects = Effects::default();
        let (of_flow, of_child) = (effects.clone(), effects.clone());
        let flow = move |job: Job| flow(job, of_flow.clone());
        let worker = Worker::new(namespace.connect())
            .namespace(&namespace.name)
            .task("flow", flow.clone())
            .lenient_task("lenient", flow.clone())
            .task("unpausing", flow)
            .on_failure_of("unpausing", OnFailure::Fail)
            .task("copy", |job: Job| async move { Ok(job.data) })
            .task("fail-once", move |job: Job| {
                let effects = of_child.clone();
                async move {
                    match effects.note(job.text()?) {
                        1 => Err(JobError::permanent("broken")),
                        _ => Ok("repaired"),
                    }
                }
            });
        let mut running = JoinSet::new();
        running.spawn(async { worker.run_until(pending()).await.expect("a valid token") });
        Self { client: namespace.connect(), effects, _worker: running, namespace }
    }

    pub(super) fn spec(&self, capability: &str, input: &'static str) -> TaskSpec {
        TaskSpec { namespace: self.namespace.name.clone(), ..spec(capability, input) }
    }

    pub(super) async fn submit(&self, input: &'static str) -> TaskId {
        self.submit_to("flow", input).await
    }

    pub(super) async fn submit_to(&self, capability: &str, input: &'static str) -> TaskId {
        self.client.submit(self.spec(capability, input)).await.expect("submitted").id
    }

    pub(super) async fn suspended_on(&self, id: TaskId, name: &str) {
        until_async(name, async || {
            let read = self.client.task_with_workflow(id, Linearizable).await.expect("the task");
            assert!(read.task.task.finished.is_none(), "{read:?}");
            read.waiting.filter(|waiting| waiting.on.join(" ") == name)
        })
        .await;
    }

    pub(super) async fn signal(&self, id: TaskId, name: &str, value: &'static str) {
        self.client.signal(id, name, value.into()).await.expect("signalled");
    }

    pub(super) async fn completed(&self, id: TaskId, result: &'static str) -> TaskView {
        let task = finished(&self.client, id).await;
        assert_eq!(task.result, Some(Payload::Inline(result.into())), "{task:?}");
        task
    }

    /// Waits until the run is paused for this reason.
    pub(super) async fn paused(&self, id: TaskId, reason: &str) -> RunView {
        let (run, error) = until_paused(&self.client, id).await;
        assert_mentions(&error, &[reason]);
        run
    }

    pub(super) async fn entry(&self, id: TaskId, name: &str) -> Option<JournalEntry> {
        let journal = self.client.journal(id, Linearizable).await.expect("the journal");
        journal.into_iter().find(|entry| entry.name == name)
    }

    pub(super) async fn dead(&self, id: TaskId, reason: &str) {
        let task = finished(&self.client, id).await;
        assert_eq!((task.state, task.failures), (TaskState::DeadLetter, 1), "{task:?}");
        assert_mentions(&task.error.expect("a reason"), &[reason]);
    }
}

/// Waits until the run is paused, and also returns the reason.
pub(super) async fn until_paused(client: &Client, id: TaskId) -> (RunView, String) {
    until_async("a pause", async || {
        let read = client.task_with_workflow(id, Linearizable).await.expect("the task");
        assert!(read.task.task.finished.is_none(), "{read:?}");
        read.run.filter(|run| run.paused.is_some()).zip(read.task.task.error)
    })
    .await
}

pub(super) fn spec(capability: &str, input: &'static str) -> TaskSpec {
    let (capabilities, input) = (vec![capability.to_owned()], Payload::Inline(input.into()));
    TaskSpec { capabilities, input, ..TaskSpec::default() }
}
