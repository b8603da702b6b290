//! A Rust workflow without options is safe through outages, deploys and cancels.

use std::future::pending;
use std::time::Duration;

use quorate_client::{Job, JobError, StepOptions, Worker};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{TaskSpec, TaskState};

use super::deploys::Deploys;
use super::flow::{DAY, Effects, Setup};
use crate::harness::{TestNamespace, assert_mentions, finished, read_task, until_async};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns the shipment, or `None` if the order was denied.
async fn charge_and_ship(job: &Job, effects: &Effects) -> Result<Option<String>, JobError> {
    let charge = || async {
        effects.note("charge");
        if job.text()? == "slow" {
            effects.until("charged").await;
        }
        Ok(())
    };
    job.step(if effects.has("renamed") { "pay" } else { "charge" }, charge).await?;

    if !effects.has("unapproved") && job.signal("approval").await?.text()? != "yes" {
        return Ok(None);
    }

    let ship = || async {
        if effects.has("outage") && !effects.has("recovered") {
            return Err(JobError::retryable("the warehouse is down"));
        }
        Ok(effects.note("ship").to_string())
    };
    job.step(if effects.has("rerouted") { "dispatch" } else { "ship" }, ship).await.map(Some)
}

/// The effects `renamed`, `unapproved` and `rerouted` stand for deploys.
async fn order(job: Job, effects: Effects) -> Result<String, JobError> {
    match charge_and_ship(&job, &effects).await {
        Ok(Some(shipment)) => Ok(shipment),
        Ok(None) => effects.step(&job, "refund").await,
        Err(error) if error.is_cancelled() => effects.step(&job, "undo").await.and(Err(error)),
        Err(error) => Err(error),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deploy_that_renames_the_payment_or_removes_the_approval_pauses() {
    for (deploy, skipped) in [("renamed", "charge"), ("unapproved", "approval")] {
        let setup = Setup::start(order).await;
        let id = setup.submit("").await;
        setup.suspended_on(id, "approval").await;

        setup.effects.note(deploy);
        setup.signal(id, "approval", "no").await;
        setup.paused(id, &format!("`quorate task retry {id} --from {skipped}`")).await;
        assert_eq!(setup.effects.list(), format!("charge {deploy}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_pauses_a_paid_order_whose_tried_step_no_deploy_may_skip() {
    let setup = Setup::start_in(TestNamespace::alone().await, order);
    setup.effects.note("outage");
    let id = setup.submit("").await;
    setup.suspended_on(id, "approval").await;

    setup.signal(id, "approval", "yes").await;
    setup.client.skip_time(&setup.namespace.name, HOUR).await.expect("skipped");
    setup.paused(id, "the warehouse is down").await;

    setup.effects.note("recovered");
    setup.effects.note("rerouted");
    setup.client.retry_task(id).await.expect("retried");
    setup.paused(id, "began `dispatch` without asking for the tried `ship`").await;

    setup.client.retry_task_from(id, "ship").await.expect("retried");
    setup.completed(id, "1").await;
    assert_eq!(setup.effects.list(), "outage charge recovered rerouted ship");
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_cancel_compensates_in_a_wait_and_in_the_first_step() {
    for input in ["", "slow"] {
        let setup = Setup::start(order).await;
        let id = setup.submit(input).await;
        setup.effects.until("charge").await;
        if input.is_empty() {
            setup.suspended_on(id, "approval").await;
            setup.effects.note("charged");
        }

        setup.client.cancel(id).await.expect("cancelling");
        if !input.is_empty() {
            setup.effects.note("charged");
        }
        assert_eq!(finished(&setup.client, id).await.state, TaskState::Cancelled);
        assert_eq!(setup.effects.list(), "charge charged undo");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grace_of_zero_ends_a_run_without_its_compensation() {
    let setup = Setup::start(order).await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "approval").await;

    setup.client.cancel_within(id, Duration::ZERO).await.expect("cancelled");
    assert_eq!(read_task(&setup.client, id).await.state, TaskState::Cancelled);
    assert_eq!(setup.effects.list(), "charge");
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_that_swallows_its_cancel_pauses_after_a_minute() {
    let setup = Setup::start_in(TestNamespace::alone().await, |job, effects| async move {
        for day in 0..3 {
            job.sleep(format!("wait/{day}"), DAY).await.ok();
            effects.step(&job, &format!("mail/{day}")).await.ok();
        }
        Ok(String::new())
    });
    let id = setup.submit("").await;
    setup.suspended_on(id, "wait/0").await;

    setup.client.cancel(id).await.expect("cancelling");
    setup.suspended_on(id, "wait/1").await;
    setup.client.skip_time(&setup.namespace.name, 3 * DAY).await.expect("skipped");

    assert!(setup.paused(id, "went on after its cancel").await.until_retry);
    assert_eq!(setup.effects.list(), "mail/0");
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_task_has_three_attempts_and_a_first_step_that_panics_has_more() {
    let setup = Setup::start_in(TestNamespace::alone().await, |job, _effects| async move {
        if job.text()? == "plain" {
            return Err(JobError::retryable("broken"));
        }
        job.step("charge", || async { panic!("a typo") }).await
    });
    let (plain, workflow) = (setup.submit("plain").await, setup.submit("").await);
    until_async("an attempt", async || read_task(&setup.client, plain).await.error).await;
    setup.client.skip_time(&setup.namespace.name, HOUR).await.expect("skipped");

    let dead = finished(&setup.client, plain).await;
    assert_eq!((dead.state, dead.attempts), (TaskState::DeadLetter, 3));
    let run = setup.paused(workflow, "a typo").await;
    assert_eq!(run.failing.map(|failing| failing.step).as_deref(), Some("charge"));
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_without_a_version_has_that_of_its_executable() {
    let setup = Setup::start(order).await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "approval").await;

    let read = setup.client.task_with_workflow(id, Linearizable).await.expect("the task");
    assert_eq!(read.run.and_then(|run| run.version).map(|version| version.len()), Some(12));
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_waits_for_the_children_that_it_never_awaited() {
    let setup = Setup::start(|job, effects| async move {
        if let Some(receipt) = job.text()?.strip_prefix("receipt/") {
            return effects.step(&job, receipt).await;
        }
        for number in 0..10 {
            job.spawn(number.to_string(), "flow", format!("receipt/{number}"))?;
        }
        job.spawn("audit", "fail-once", "audit")?;
        job.first(&[job.spawn("loser", "absent", "")?, job.spawn("winner", "copy", "")?]).await?;
        job.spawn("last", "flow", "receipt/last")?;
        Ok("sent".to_owned())
    })
    .await;
    let id = setup.submit("").await;

    setup.paused(id, "the child `audit`").await;
    assert_eq!(setup.effects.count(), 12, "{}", setup.effects.list());
    setup.client.retry_task(id).await.expect("retried");
    setup.completed(id, "sent").await;
    assert_eq!(setup.effects.count(), 13, "{}", setup.effects.list());
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_is_never_awaited_pauses_the_run_unless_an_error_came_first() {
    let setup = Setup::start(|job, effects| async move {
        let charge = job.step("charge", || async { Ok(effects.note("charge")) });
        if job.text()? == "declined" {
            let check = job.step("check", || async { Err::<(), _>(JobError::permanent("fraud")) });
            check.await.expect_err("declined");
        }
        drop(charge);

        if job.text()? == "last" {
            return Ok(String::new());
        }
        effects.step(&job, "mail").await
    })
    .await;

    for input in ["last", "first"] {
        setup.paused(setup.submit(input).await, "the step `charge` was never awaited").await;
    }
    assert_eq!(setup.effects.list(), "");
    setup.completed(setup.submit("declined").await, "mail").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn result_that_would_come_back_changed_runs_again_only_at_a_retry() {
    async fn quote(job: Job, _message: String, effects: Effects) -> Result<String, JobError> {
        let rate = || async { Ok(Some(if effects.note("quote") == 1 { f64::NAN } else { 1.5 })) };
        job.step("quote", rate).await.map(|rate| format!("{rate:?}"))
    }

    let mut chat = Deploys::new().await;
    chat.deploy("v1", quote).await;
    let turn = chat.send("").await;
    assert_mentions(&chat.paused(turn).await, &["`quote`", "NaN is not a JSON number"]);

    let read = chat.client.task_with_workflow(turn, Linearizable).await.expect("the task");
    assert!(read.run.is_some_and(|run| run.until_retry));
    chat.client.retry_task(turn).await.expect("retried");
    assert_eq!(chat.result(turn).await, "Some(1.5)");
}

#[tokio::test(flavor = "multi_thread")]
async fn state_messages_and_events_refuse_a_number_that_json_lacks() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, _message, _effects| async move {
        let outcomes = [
            job.state().set("rate", &f64::NAN),
            job.state().set("choice", &Some(None::<u8>)),
            job.state().append("rates", &[f32::INFINITY]),
            job.emit(&f64::NAN),
            job.send("log", "chat", "other", &f64::NAN).await,
        ];
        Ok(outcomes.iter().filter(|outcome| outcome.is_err()).count().to_string())
    })
    .await;

    assert_eq!(chat.result(chat.send("").await).await, "5");
    chat.session.send(&f64::NAN).await.expect_err("not a number");
}

#[tokio::test(flavor = "multi_thread")]
async fn turn_keeps_its_message_if_its_first_step_fails_for_good_or_is_stopped() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, message, effects| async move {
        job.emit(&message)?;
        if message == "refused" {
            return Err(JobError::permanent("not allowed"));
        }

        job.step_with("model", StepOptions::default().interruptible(), || async {
            effects.note(&message);
            if message == "fails" { Err(JobError::permanent("too long")) } else { pending().await }
        })
        .await
    })
    .await;

    for message in ["fails", "refused", "stopped"] {
        let turn = chat.send(message).await;
        if message == "stopped" {
            chat.effects.until(message).await;
            chat.stop(turn).await;
        }
        finished(&chat.client, turn).await;
        assert_eq!(chat.transcript(turn).await, [message]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_blocks_its_thread_is_shown_as_running() {
    let setup = Setup::start(|job, effects| async move {
        let render = || async {
            tokio::runtime::Handle::current().block_on(effects.until("shown"));
            Ok("rendered".to_owned())
        };
        job.step("render", render).await
    })
    .await;
    let id = setup.submit("").await;

    until_async("the note", async || setup.entry(id, "$running/render").await).await;
    setup.effects.note("shown");
    setup.completed(id, "rendered").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_without_a_capability_runs_only_if_there_is_no_choice() {
    let setup = Setup::start(order).await;
    let unnamed = TaskSpec { capabilities: Vec::new(), ..setup.spec("", "") };
    let id = setup.client.submit(unnamed.clone()).await.expect("submitted").id;
    setup.dead(id, "names no capability, and this worker has several: copy, fail-once, flow").await;

    let alone = TestNamespace::shared().await;
    let worker = Worker::new(alone.connect()).namespace(&alone.name);
    let check = async {
        let spec = TaskSpec { namespace: alone.name.clone(), ..unnamed };
        setup.completed(setup.client.submit(spec).await.expect("submitted").id, "only").await;
    };
    let worker = worker.task("only", |job: Job| async move { Ok(job.capability) });
    worker.run_until(check).await.expect("a clean exit");
}
