//! The ways in which a step of the Rust client ends: failures, deferrals, timeouts and retries.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use quorate_client::{JobError, StepOptions};
use quorate_types::service::Consistency::Linearizable;

use super::flow::{DAY, Setup};
use crate::harness::{TestNamespace, until_async};

#[tokio::test(flavor = "multi_thread")]
async fn running_step_is_recorded_before_a_failure_beside_it_ends_the_attempt() {
    let setup = Setup::start(|job, effects| async move {
        let charge = job.step("charge", || async {
            effects.note("charge");
            effects.until("mail").await;
            // This outlasts the poll in which the other step fails.
            tokio::time::sleep(Duration::from_millis(20)).await;
            Ok("charged".to_owned())
        });
        let mail = job.step("mail", || async {
            if effects.note("mail") == 1 { Err(JobError::retryable("busy")) } else { Ok(()) }
        });
        Ok(tokio::try_join!(biased; charge, mail)?.0)
    })
    .await;

    setup.completed(setup.submit("").await, "charged").await;
    assert_eq!(setup.effects.list(), "charge mail mail");
}

#[tokio::test(flavor = "multi_thread")]
async fn deferral_runs_no_cleanup_and_a_recorded_failure_says_how_to_retry() {
    let setup = Setup::start(|job, effects| async move {
        effects.step(&job, "prepare").await?;
        let upload = || async {
            match effects.note("upload") {
                1 => Err(JobError::retry_later(Duration::from_millis(1))),
                2 => Err(JobError::retryable("disk full")),
                _ => Ok("uploaded".to_owned()),
            }
        };
        let uploaded = job.step("upload", upload).await;
        effects.step(&job, "tidy").await?;
        uploaded
    })
    .await;
    let id = setup.submit("").await;

    setup.paused(id, &format!("use `quorate task retry {id} --from upload`")).await;
    assert_eq!(setup.effects.list(), "prepare upload upload tidy");

    setup.namespace.exits(&format!("task retry {id} --from uplaod"), 2, &["no step `uplaod`"]);
    setup.namespace.run(&format!("task retry {id} --from upload"));
    setup.completed(id, "uploaded").await;
    assert_eq!(setup.effects.list(), "prepare upload upload tidy upload tidy");
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_from_a_step_is_not_answered_from_the_cached_journal() {
    let setup = Setup::start(|job, effects| async move {
        let quote = job.step("quote", || async { Ok(effects.note("quote")) }).await?;
        for number in 0..20 {
            job.step(format!("part/{number}"), || async { Ok(quote) }).await?;
        }
        job.signal("go").await?;
        Ok(quote.to_string())
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "go").await;

    setup.namespace.run(&format!("task cancel {id} --grace 0"));
    setup.client.retry_task_from(id, "quote").await.expect("retried");
    setup.signal(id, "go", "").await;
    setup.completed(id, "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_drops_a_cached_child_that_it_spawns_again() {
    let setup = Setup::start(|job, _effects| async move {
        let child = job.spawn("part", if job.attempt == 1 { "absent" } else { "copy" }, "again")?;
        for number in 0..20 {
            job.step(format!("step/{number}"), || async { Ok(()) }).await?;
        }
        Ok(child.await?.text()?.to_owned())
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "part").await;
    let child = setup.client.tree(id, 2, Linearizable).await.expect("the tree").tasks[1].id;

    for command in [format!("cancel {id} --grace 0"), format!("rm {child}"), format!("retry {id}")]
    {
        setup.namespace.run(&format!("task {command}"));
    }
    setup.completed(id, "again").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn result_that_cannot_be_stored_is_not_a_failed_step() {
    let setup = Setup::start(|job, effects| async move {
        let charged = job.step("charge", || async { Ok(BTreeMap::from([((1, 2), 3)])) }).await;
        effects.step(&job, if charged.is_ok() { "ship" } else { "decline" }).await
    })
    .await;

    assert!(setup.paused(setup.submit("").await, "its result cannot be stored").await.until_retry);
    assert_eq!(setup.effects.list(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn try_that_times_out_is_repeated_and_a_long_pause_holds_no_slot() {
    // Skipping time would fire the timers of other tests.
    let setup = Setup::start_in(TestNamespace::alone().await, |job, effects| async move {
        if job.text()? == "other" {
            return effects.step(&job, "other").await;
        }
        let options = StepOptions::default().retries(2).backoff(DAY);
        let call = || async {
            if effects.note("call") < 3 {
                pending::<()>().await;
            }
            Ok("answered".to_owned())
        };
        job.step_with("call", options.timeout(Duration::from_millis(10)), call).await
    });
    let id = setup.submit("").await;

    setup.suspended_on(id, "$retry/0/call").await;
    setup.namespace.exits(&format!("task why {id}"), 0, &["the next try of step `call`"]);
    setup.completed(setup.submit("other").await, "other").await;

    setup.client.skip_time(&setup.namespace.name, 2 * DAY).await.expect("skipped");
    let task = setup.completed(id, "answered").await;
    assert_eq!((task.failures, setup.effects.list().as_str()), (0, "call other call call"));
}

#[tokio::test(flavor = "multi_thread")]
async fn explanation_names_a_step_that_is_still_running() {
    let setup = Setup::start(|job, effects| async move {
        let render = || async {
            effects.until("explained").await;
            Ok("rendered".to_owned())
        };
        job.step("render", render).await
    })
    .await;
    let id = setup.submit("").await;

    let why = || setup.namespace.run(&format!("task why {id}"));
    until_async("the note", async || why().find("step `render` has been running for")).await;
    setup.effects.note("explained");

    setup.completed(id, "rendered").await;
    let journal = setup.client.journal(id, Linearizable).await.expect("the journal");
    assert_eq!(journal.len(), 1, "the result removes the note: {journal:?}");
}
