//! The steps of a Rust workflow that `select!` drops, or whose failures `join!` takes.

use std::future::pending;
use std::time::Duration;

use quorate_client::{Job, JobError};
use quorate_types::Payload;

use super::flow::{Effects, Setup};

/// Notes its drop, and thereby that a race has ended.
struct Loser<'a>(&'a Effects);

impl Drop for Loser<'_> {
    fn drop(&mut self) {
        self.0.note("dropped");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_loses_a_race_finishes_and_is_recorded() {
    let setup = Setup::start(|job, effects| async move {
        let pay = job.step("pay", || async {
            effects.note("paying");
            effects.until("dropped").await;
            Ok(effects.note("paid"))
        });
        let winner = tokio::select! {
            biased;
            paid = pay => paid.map(|_count| "pay")?,
            skipped = async {
                let _loser = (!effects.has("dropped")).then(|| Loser(&effects));
                job.signal("skip").await
            } => skipped.map(|_value| "skip")?,
        };
        job.signal("close").await?;
        Ok(winner.to_owned())
    })
    .await;
    let id = setup.submit("").await;
    setup.effects.until("paying").await;

    setup.signal(id, "skip", "").await;
    setup.suspended_on(id, "close").await;
    let recorded = setup.entry(id, "pay").await.and_then(|entry| entry.value);
    assert_eq!(recorded, Some(Payload::Inline("1".into())));

    setup.signal(id, "close", "").await;
    setup.completed(id, "skip").await;
    assert_eq!(setup.effects.list(), "paying dropped paid");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn step_that_loses_a_race_and_hangs_is_recorded_as_in_doubt() {
    let setup = Setup::start(|job, effects| async move {
        let pay = job.step("pay", || async {
            effects.note("paying");
            pending::<Result<(), JobError>>().await
        });
        tokio::select! {
            paid = pay => paid?,
            late = job.sleep("late", Duration::from_millis(1)) => late?,
        }
        effects.step(&job, "apologise").await?;
        Ok(job.signal("close").await.expect_err("cancelled").in_doubt().join(","))
    })
    .await;
    let id = setup.submit("").await;

    setup.suspended_on(id, "close").await;
    let error = setup.entry(id, "pay").await.and_then(|entry| entry.error);
    assert!(error.as_ref().is_some_and(|error| error.contains("dropped")), "{error:?}");

    setup.client.cancel(id).await.expect("cancelling");
    setup.completed(id, "pay").await;
    assert_eq!(setup.effects.list(), "paying apologise");
}

async fn flaky(job: &Job, effects: &Effects, failures: usize) -> Result<String, JobError> {
    job.step("lookup", || async {
        if effects.note("lookup") <= failures {
            return Err(JobError::retryable("a hiccup"));
        }
        Ok("found".to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_fails_in_a_join_is_retried_and_the_others_run_once() {
    let setup = Setup::start(|job, effects| async move {
        let order = async {
            effects.step(&job, "charge").await?;
            effects.step(&job, "ship").await
        };
        let (found, shipped) = futures::join!(flaky(&job, &effects, 1), order);
        shipped.and(found)
    })
    .await;

    setup.completed(setup.submit("").await, "found").await;
    assert_eq!(setup.effects.list(), "lookup charge ship lookup");
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_fails_beside_a_wait_is_retried_during_the_wait() {
    let setup = Setup::start(|job, effects| async move {
        let (found, approval) = futures::join!(flaky(&job, &effects, 3), job.signal("approval"));
        approval.and(found)
    })
    .await;
    let id = setup.submit("").await;

    setup.suspended_on(id, "approval").await;
    assert_eq!(setup.effects.count(), 4);
    setup.signal(id, "approval", "").await;
    setup.completed(id, "found").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_that_a_branch_deals_with_is_recorded() {
    let setup = Setup::start(|job, effects| async move {
        let lookup = async {
            match flaky(&job, &effects, 1).await {
                Err(_failure) => effects.step(&job, "guess").await,
                found => found,
            }
        };
        let (found, approval) = futures::join!(lookup, job.signal("approval"));
        approval.and(found)
    })
    .await;
    let id = setup.submit("").await;

    setup.suspended_on(id, "approval").await;
    setup.signal(id, "approval", "").await;
    setup.completed(id, "guess").await;
    assert_eq!(setup.effects.list(), "lookup guess");
}
