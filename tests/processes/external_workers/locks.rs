//! Locks in the functions of a Rust worker, and locks that are lost.

use std::time::Duration;

use quorate_client::{Job, JobError, LockGuard, StreamSession, Worker};
use quorate_types::problem::ProblemKind;
use quorate_types::{Payload, TaskId, TaskSpec};
use tokio::task::JoinSet;

use super::flow::{Effects, spec, until_paused};
use crate::harness::{TIMEOUT, TestNamespace, assert_mentions, finished};

/// An account that a lock guards.
#[derive(Clone)]
struct Account {
    stream: StreamSession,
    namespace: String,
    effects: Effects,
}

impl Account {
    async fn open(namespace: &TestNamespace) -> Self {
        let stream = namespace.connect().connect_stream().await.expect("a stream");
        Self { stream, namespace: namespace.name.clone(), effects: Effects::default() }
    }

    async fn lock(&self) -> LockGuard {
        self.stream.lock(&self.namespace, "account", TIMEOUT).await.expect("the lock")
    }

    /// Ends the lease as the cluster would for a holder that is frozen.
    async fn expire(&self, lock: &LockGuard) {
        self.stream.revoke(&self.namespace, lock.lease().id()).await.expect("revoked");
    }

    async fn withdraw(self, job: Job) -> Result<String, JobError> {
        let way = job.text()?;
        let in_step = || async {
            let lock = self.lock().await;
            self.effects.note(way);
            if way == "lost" {
                self.expire(&lock).await;
            }
            Ok(lock.release().await?)
        };

        match way {
            "inside" | "lost" => {
                if job.step("withdraw", in_step).await.is_err() {
                    self.effects.note("caught");
                }
            }
            _around => {
                let _lock = self.lock().await;
                match way {
                    "step" => _ = self.effects.step(&job, "withdraw").await,
                    "child" => _ = job.spawn("withdraw", "withdraw", "inside"),
                    _wait => _ = job.sleep("withdraw", Duration::from_millis(1)).await,
                }
            }
        }
        job.sleep("nap", Duration::from_millis(1)).await.map(|()| "done".to_owned())
    }

    fn serve(&self, namespace: &TestNamespace) -> JoinSet<()> {
        let account = self.clone();
        let worker = Worker::new(namespace.connect()).namespace(&self.namespace);
        let worker = worker.task("withdraw", move |job| account.clone().withdraw(job));

        let mut running = JoinSet::new();
        running.spawn(async { worker.run_until(std::future::pending()).await.expect("a token") });
        running
    }
}

async fn submit(namespace: &TestNamespace, way: &'static str) -> TaskId {
    let spec = TaskSpec { namespace: namespace.name.clone(), ..spec("withdraw", way) };
    namespace.connect().submit(spec).await.expect("submitted").id
}

#[tokio::test(flavor = "multi_thread")]
async fn work_under_a_lock_is_refused_but_a_lock_inside_a_step_is_not() {
    let namespace = TestNamespace::shared().await;
    let (client, account) = (namespace.connect(), Account::open(&namespace).await);
    let _worker = account.serve(&namespace);

    for way in ["step", "child", "wait"] {
        let (_run, reason) = until_paused(&client, submit(&namespace, way).await).await;
        assert_mentions(&reason, &["`withdraw` is under the lock `account`", "inside one step"]);
    }

    let task = finished(&client, submit(&namespace, "inside").await).await;
    assert_eq!(task.result, Some(Payload::Inline("done".into())));
    assert_eq!(account.effects.list(), "inside");
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_that_a_step_loses_pauses_the_run_until_a_retry() {
    let namespace = TestNamespace::shared().await;
    let (client, account) = (namespace.connect(), Account::open(&namespace).await);
    let _worker = account.serve(&namespace);

    let (run, reason) = until_paused(&client, submit(&namespace, "lost").await).await;
    assert_mentions(&reason, &["`withdraw`", "lost the lock `account`", "in doubt"]);
    assert!(run.until_retry);
    assert_eq!(account.effects.list(), "lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn release_fails_if_another_holder_has_got_the_lock() {
    let namespace = TestNamespace::shared().await;
    let account = Account::open(&namespace).await;

    let first = account.lock().await;
    account.expire(&first).await;
    let second = account.lock().await;

    let error = first.release().await.expect_err("the lock was lost");
    assert_eq!(error.kind(), Some(ProblemKind::Conflict));
    assert_mentions(&error.to_string(), &["lock `account` was lost"]);
    second.release().await.expect("the lock was held");
}
