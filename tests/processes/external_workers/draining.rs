//! A Rust worker that drains repeats no step, and loses no call.

use std::time::Duration;

use futures::future::try_join_all;
use quorate_client::{CallRequest, Client, Job, JobError, Worker};
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::flow::{DAY, Effects, spec};
use super::relay::{Relay, contains};
use crate::harness::{TIMEOUT, TestNamespace, client, finished, read_task};

/// Runs a worker until the effect `stop` is noted.
fn run_until(worker: Worker, effects: &Effects, stop: &'static str) -> JoinHandle<()> {
    let effects = effects.clone();
    tokio::spawn(async move { worker.run_until(effects.until(stop)).await.expect("a clean exit") })
}

async fn exited(worker: JoinHandle<()>) {
    timeout(TIMEOUT, worker).await.expect("the worker exits").expect("no panic");
}

/// A workflow that sends 30 mails in each of two branches, whose steps overlap.
struct Mailing {
    namespace: TestNamespace,
    client: Client,
    mails: Effects,
    task: TaskId,
}

impl Mailing {
    async fn submit() -> Self {
        let namespace = TestNamespace::shared().await;
        let client = namespace.connect();
        let spec = TaskSpec { namespace: namespace.name.clone(), ..spec("mail", "") };
        let task = client.submit(spec).await.expect("submitted").id;
        Self { namespace, client, mails: Effects::default(), task }
    }

    fn worker(&self, name: &'static str, step: Duration) -> Worker {
        let mails = self.mails.clone();
        let worker = Worker::new(self.namespace.connect()).namespace(&self.namespace.name);

        worker.task("mail", move |job: Job| {
            let branches = [("a", step), ("b", step * 3 / 4)];
            let sent = branches.map(|(to, step)| send_mails(job.clone(), mails.clone(), to, step));
            async move { try_join_all(sent).await.map(|_sent| name) }
        })
    }

    async fn assert_completed_by(&self, name: &'static str) {
        let task = finished(&self.client, self.task).await;
        assert_eq!(self.mails.count(), 60, "{}", self.mails.list());
        assert_eq!((task.result, task.failures), (Some(Payload::Inline(name.into())), 0));
    }
}

async fn send_mails(job: Job, mails: Effects, to: &str, step: Duration) -> Result<(), JobError> {
    for number in 0..30 {
        let mail = format!("{to}{number}");
        let send = || async {
            mails.note(&mail);
            sleep(step).await;
            Ok(())
        };
        job.step(&mail, send).await.inspect_err(|_error| _ = mails.note("apology"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_is_handed_over_between_steps_before_the_drain_ends() {
    let mailing = Mailing::submit().await;
    let old = mailing.worker("old", Duration::from_secs(2)).drain_timeout(Duration::from_secs(7));
    exited(run_until(old, &mailing.mails, "a0")).await;

    let _new = run_until(mailing.worker("new", Duration::ZERO), &mailing.mails, "never");
    mailing.assert_completed_by("new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_is_handed_over_as_soon_as_a_successor_is_up() {
    let mailing = Mailing::submit().await;
    let old = mailing.worker("old", Duration::from_secs(1)).drain_timeout(DAY);
    let old = run_until(old, &mailing.mails, "a0");
    mailing.mails.until("a0").await;

    let _new = run_until(mailing.worker("new", Duration::ZERO), &mailing.mails, "never");
    exited(old).await;
    mailing.assert_completed_by("new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn short_workflow_finishes_if_no_other_worker_can_take_it() {
    let mailing = Mailing::submit().await;
    let other = mailing.worker("other", Duration::ZERO).queue("other");
    let _other = run_until(other, &mailing.mails, "never");

    let old = mailing.worker("old", Duration::from_millis(40)).drain_timeout(Duration::MAX);
    exited(run_until(old, &mailing.mails, "a0")).await;
    assert_eq!(read_task(&mailing.client, mailing.task).await.state, TaskState::Completed);
    mailing.assert_completed_by("old").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn call_that_is_on_its_way_when_the_drain_begins_is_answered() {
    let namespace = TestNamespace::shared().await;
    let effects = Effects::default();
    let relay = Relay::start(&namespace.url(), &effects, |bytes, effects| async move {
        // CBOR encodes the number 0 as that byte.
        if contains(&bytes, "max_calls\0") {
            effects.note("paused");
        } else if contains(&bytes, "crossing") {
            effects.note("on its way");
            effects.until("paused").await;
        }
        Some(bytes)
    })
    .await;

    let seen = effects.clone();
    let worker = Worker::new(client([relay.url.clone()], namespace.token()));
    let worker = worker.namespace(&namespace.name).concurrency(2).task("echo", move |job: Job| {
        let seen = seen.clone();
        async move {
            seen.note(job.text()?);
            seen.until("crossing").await;
            Ok(job.data)
        }
    });
    let worker = run_until(worker, &effects, "on its way");

    // The task keeps the worker from leaving, however slow the machine is.
    let user = namespace.connect();
    let task = TaskSpec { namespace: namespace.name.clone(), ..spec("echo", "task") };
    user.submit(task).await.expect("submitted");
    effects.until("task").await;

    let call = CallRequest::new("echo", "crossing");
    let call = CallRequest { namespace: namespace.name.clone(), deadline: TIMEOUT, ..call };
    assert_eq!(user.call(&call).await.expect("a reply").body, "crossing");
    exited(worker).await;
}
