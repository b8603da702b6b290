//! The Rust client tells its callers of failures, restarted output and a replaced worker.

use std::future::pending;
use std::io;

use futures::future::join_all;
use quorate_client::{Job, JobError, OutputEvent, Worker};
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency::Linearizable;
use tokio::time::timeout;
use tracing::instrument::WithSubscriber as _;

use super::flow::{Effects, Setup};
use crate::harness::{TIMEOUT, TestNamespace, assert_mentions, until_async};

#[tokio::test(flavor = "multi_thread")]
async fn reader_of_the_output_gets_an_error_when_a_retry_starts_over() {
    let setup = Setup::start(|job, effects| async move {
        job.write("1 2").await?;
        effects.until("read").await;
        if job.attempt == 1 { Err(JobError::retryable("cut off")) } else { Ok(" 3".to_owned()) }
    })
    .await;
    let mut output = setup.client.follow(setup.submit("").await).await.expect("a stream");

    let first = output.next().await.expect("an event").expect("a chunk");
    assert_eq!(first, OutputEvent::Chunk { attempt: 1, offset: 0, data: "1 2".into() });
    setup.effects.note("read");

    let error = output.next().await.expect("an event").expect_err("a restart");
    assert_eq!(error.kind(), Some(ProblemKind::Conflict));
    assert_mentions(&error.to_string(), &["started over in attempt 2"]);
}

/// Notes each line of a log.
struct Log(Effects);

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.note(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_wait_reports_the_failing_step_once_and_goes_on() {
    /// More than get a request of their own.
    const WAITS: usize = 10;

    let setup = Setup::start(|job, effects| async move {
        if job.text()? == "parent" {
            return Ok(job.spawn("payment", "flow", "")?.await?.name);
        }
        let charge = || async {
            if !effects.has("recovered") {
                return Err(JobError::retryable("the bank is down"));
            }
            Ok("paid".to_owned())
        };
        job.step("charge", charge).await
    })
    .await;
    let ids = [setup.submit("").await, setup.submit("parent").await];

    let log = Effects::default();
    let lines = log.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || Log(lines.clone())).finish();
    let reports = || log.list().matches("step `charge` has failed").count();

    let waits = (0..WAITS).map(|number| setup.client.wait(ids[number % 2]));
    let waits = join_all(waits).with_subscriber(subscriber);
    let repair = async {
        until_async("the reports", async || (reports() >= WAITS).then_some(())).await;
        setup.effects.note("recovered");
    };
    let (ended, ()) = tokio::join!(waits, repair);

    assert!(ended.into_iter().all(|task| task.is_ok_and(|task| task.result.is_some())));
    assert_eq!(reports(), WAITS);
    assert_mentions(&log.list(), &["the bank is down", &ids[1].to_string()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_yields_to_a_later_one_with_its_name() {
    let namespace = TestNamespace::shared().await;
    let client = namespace.connect();
    let worker = || {
        let worker = Worker::new(namespace.connect()).namespace(&namespace.name).name("echo");
        worker.task("echo", |job: Job| async move { Ok(job.data) }).run_until(pending())
    };
    let agents = async || {
        let listed = namespace.run("agent ls -o json");
        let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
        serde_json::from_value(listed["agents"][0]["id"].clone()).ok()
    };

    let old = tokio::spawn(worker());
    let id = until_async("a registration", agents).await;
    let new = tokio::spawn(worker());

    let ended = timeout(TIMEOUT, old).await.expect("the old worker stops").expect("no panic");
    ended.expect("a clean exit");
    let agent = client.agent(id, Linearizable).await.expect("the agent").agent;
    assert_eq!((agent.status.to_string().as_str(), new.is_finished()), ("up", false));
    new.abort();
}
