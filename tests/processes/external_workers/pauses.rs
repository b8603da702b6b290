//! Runs of the Rust client that outlast outages and deploys.

use std::time::Duration;

use quorate_client::{Job, JobError, OnFailure, StepOptions};
use quorate_types::TaskState;
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency::Linearizable;

use super::deploys::Deploys;
use super::flow::{DAY, Effects};
use crate::harness::{assert_mentions, finished};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread")]
async fn outage_of_the_model_refunds_once_and_answers_both_messages() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, message, effects| async move {
        if message == "refund" {
            effects.step(&job, "refund").await?;
        }
        let options = StepOptions::default().retries(1).backoff(Duration::ZERO);
        job.step_with("model", options, || async {
            if !effects.has("recovered") {
                return Err(JobError::retryable("the model is down"));
            }
            Ok(format!("answer to {message}"))
        })
        .await
    })
    .await;

    let first = chat.send("refund").await;
    chat.client.skip_time(&chat.namespace.name, HOUR).await.expect("skipped");
    assert_mentions(&chat.paused(first).await, &["the model is down"]);

    let read = chat.client.task_with_workflow(first, Linearizable).await.expect("the task");
    let failing = read.run.and_then(|run| run.failing).expect("a failing step");
    assert_eq!((failing.step.as_str(), failing.error.as_str()), ("model", "the model is down"));
    assert_eq!(failing.tries, 2 * read.task.task.attempts);

    chat.effects.note("recovered");
    let second = chat.send("thanks").await;
    assert_eq!(chat.result(first).await, "answer to refund");
    assert_eq!(chat.result(second).await, "answer to thanks");
    assert_eq!(chat.effects.list(), "refund recovered");
}

async fn approve_all(job: Job, amount: String, effects: Effects) -> Result<String, JobError> {
    if job.signal("approval").await?.text()? != "yes" {
        return Ok("denied".to_owned());
    }
    effects.step(&job, &format!("pay/{amount}")).await
}

async fn approve_none(job: Job, amount: String, effects: Effects) -> Result<String, JobError> {
    effects.step(&job, &format!("pay/{amount}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_of_a_broken_deploy_completes_the_waiting_and_the_queued_turn() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", approve_all).await;
    let waiting = chat.send("1").await;
    let queued = chat.send("2").await;
    chat.suspended_on(waiting, "approval").await;

    chat.deploy("v2", |_job, _amount, _effects| async { panic!("a typo") }).await;
    chat.signal(waiting, "approval", "yes").await;
    chat.client.skip_time(&chat.namespace.name, HOUR).await.expect("skipped");
    assert_mentions(&chat.paused(waiting).await, &["a typo"]);

    chat.deploy("v3", approve_all).await;
    assert_eq!(chat.result(waiting).await, "pay/1");
    chat.signal(queued, "approval", "yes").await;
    assert_eq!(chat.result(queued).await, "pay/2");
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_is_not_skipped_and_a_rollback_reads_it() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", approve_all).await;
    let turn = chat.send("50").await;
    chat.suspended_on(turn, "approval").await;

    chat.deploy("v2", approve_none).await;
    chat.signal(turn, "approval", "no").await;
    assert_mentions(&chat.paused(turn).await, &["began `pay/50`", "recorded `approval`"]);

    let problems = chat.worker("v2", approve_none).check_replay().await.expect("checked");
    assert_eq!(problems.iter().map(|problem| problem.id).collect::<Vec<_>>(), [turn]);

    chat.deploy("v1", approve_all).await;
    assert_eq!(chat.result(turn).await, "denied");
    assert_eq!(chat.effects.list(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn skipped_sleep_pauses_a_run_or_ends_one_that_may_not_pause() {
    async fn cool_off(job: Job, _message: String, _effects: Effects) -> Result<String, JobError> {
        job.sleep("cool-off", DAY).await.map(|()| "slept".to_owned())
    }

    for on_failure in [OnFailure::default(), OnFailure::Pause, OnFailure::Fail] {
        let mut chat = Deploys::new().await;
        chat.replace(chat.worker("v1", cool_off).on_failure(on_failure)).await;
        let turn = chat.send("").await;
        chat.suspended_on(turn, "cool-off").await;

        let hurried = chat.worker("v2", |_job, _message, _effects| async { Ok("now".to_owned()) });
        chat.replace(hurried.on_failure(on_failure)).await;
        chat.client.skip_time(&chat.namespace.name, DAY).await.expect("skipped");

        let reason = if on_failure == OnFailure::Fail {
            finished(&chat.client, turn).await.error.expect("a dead letter")
        } else {
            chat.paused(turn).await
        };
        assert_mentions(&reason, &["ended", "recorded `cool-off`"]);
    }
}

/// Emits the texts before its wait, with `{}` replaced by the attempt, and `answer` after it.
async fn narrate(job: Job, texts: &[&str]) -> Result<String, JobError> {
    for text in texts {
        job.emit(&text.replace("{}", &job.attempt.to_string()))?;
    }
    job.signal("first").await?;
    job.emit("answer")?;
    job.signal("second").await?;
    job.emit("bye").map(|()| String::new())
}

#[tokio::test(flavor = "multi_thread")]
async fn added_or_removed_event_is_reported_and_each_appears_once() {
    let check = async |is_added: bool| {
        let mut chat = Deploys::new().await;
        let old = |job, _message, _effects| narrate(job, &["hello", "at {}"]);
        chat.deploy("v1", old).await;
        let turn = chat.send("").await;
        chat.suspended_on(turn, "first").await;
        assert_eq!(chat.worker("v2", old).check_replay().await.expect("checked"), []);

        let new = if is_added {
            chat.worker("v2", |job, _message, _effects| narrate(job, &["hello", "at {}", "new"]))
        } else {
            chat.worker("v2", |job, _message, _effects| narrate(job, &["at {}"]))
        };
        let [problem] = &new.check_replay().await.expect("checked")[..] else { panic!("one") };
        let counts = if is_added { "emits 3 at its start" } else { "emits 1 at its start" };
        assert_mentions(&problem.reason, &[counts, "stored 2"]);

        chat.replace(new).await;
        chat.signal(turn, "first", "").await;
        chat.suspended_on(turn, "second").await;
        chat.signal(turn, "second", "").await;
        chat.transcript(turn).await.join(", ")
    };

    let (added, removed) = tokio::join!(check(true), check(false));
    assert_eq!(added, "hello, at 1, new, answer, bye");
    assert_eq!(removed, "hello, at 1, answer, bye");
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_fails_once_beside_a_charge_charges_once() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, combinator, effects| async move {
        let lookup = job.step("lookup", || async {
            match effects.note(&format!("lookup/{combinator}")) {
                1 => Err(JobError::retryable("a hiccup")),
                _ => Ok("found".to_owned()),
            }
        });
        let order = async {
            effects.step(&job, "charge").await?;
            effects.step(&job, "ship").await
        };
        if combinator == "try_join" {
            return futures::try_join!(lookup, order).map(|(found, _shipped)| found);
        }
        let (found, shipped) = futures::join!(lookup, order);
        shipped.and(found)
    })
    .await;

    assert_eq!(chat.result(chat.send("try_join").await).await, "found");
    assert_eq!(chat.effects.list().matches("charge").count(), 1);

    assert_eq!(chat.result(chat.send("join").await).await, "found");
    assert_eq!(chat.effects.list().matches("charge").count(), 2, "one for each turn");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_applications_verdict_or_a_bad_message_ends_a_run() {
    async fn turn(job: Job, message: String, _effects: Effects) -> Result<String, JobError> {
        let verdict = match message.as_str() {
            "step" => job.step("check", || async { Err(JobError::permanent("fraud")) }).await,
            "child" => job.spawn("check", "check", "")?.await.map(|_value| String::new()),
            _other => Ok(message),
        };
        // From here on, the failure comes from the journal.
        job.sleep("nap", Duration::from_millis(1)).await?;
        verdict
    }

    let mut chat = Deploys::new().await;
    let check = |_job: Job| async { Err::<String, _>(JobError::permanent("fraud")) };
    chat.replace(chat.worker("v1", turn).task("check", check)).await;

    let bad = chat.session.send(&[1]).await.expect("sent").id;
    let turns = [
        (bad, "invalid input"),
        (chat.send("step").await, "fraud"),
        (chat.send("child").await, "fraud"),
    ];
    for (turn, reason) in turns {
        let task = finished(&chat.client, turn).await;
        assert_eq!(task.state, TaskState::DeadLetter, "{task:?}");
        assert_mentions(&task.error.expect("a reason"), &[reason]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn message_or_state_that_no_longer_decodes_pauses_the_run() {
    async fn turn(job: Job, _message: String, effects: Effects) -> Result<String, JobError> {
        effects.step(&job, "pay").await?;
        job.signal("go").await.map(|_value| "done".to_owned())
    }

    let mut chat = Deploys::new().await;
    chat.deploy("v1", turn).await;
    let id = chat.send("text").await;
    chat.suspended_on(id, "go").await;

    let numeric =
        chat.worker("v2", turn).session("chat", |_job, number: u8| async move { Ok(number) });
    chat.replace(numeric).await;
    chat.signal(id, "go", "").await;
    assert_mentions(&chat.paused(id).await, &["invalid input"]);

    chat.deploy("v3", |job, _message, effects| async move {
        job.state().set("total", "one")?;
        let total = job.state().get::<u8>("total").await;
        effects.note("read");
        total.map(|_total| String::new())
    })
    .await;
    chat.effects.until("read").await;
    assert_mentions(&chat.paused(id).await, &["`total` has another type"]);

    chat.deploy("v1", turn).await;
    assert_eq!(chat.result(id).await, "done");
    assert_eq!(chat.effects.list(), "pay read");
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_with_a_bad_version_or_override_does_not_start() {
    let chat = Deploys::new().await;
    let misspelt = chat.worker("v1", approve_all).on_failure_of("chta", OnFailure::Fail);

    for (worker, reason) in [(misspelt, "`chta`"), (chat.worker("", approve_all), "version")] {
        let error = worker.run_until(std::future::pending()).await.expect_err(reason);
        assert_eq!(error.kind(), Some(ProblemKind::Invalid));
        assert_mentions(&error.to_string(), &[reason]);
    }
}
