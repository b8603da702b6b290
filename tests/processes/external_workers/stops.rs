//! Stop, interruptible steps and saves on the Rust client.

use std::future::pending;
use std::time::Duration;

use quorate_client::{Job, JobError, StepOptions};
use quorate_types::TaskState;
use quorate_types::session::STATE_KEYS_MAX;

use super::deploys::Deploys;
use super::flow::{DAY, Effects};
use crate::harness::{assert_mentions, finished};

const WORDS: [&str; 8] = ["Your ", "refund ", "is ", "on ", "its ", "way ", "to ", "you"];

/// Notes that the model's future was dropped.
struct Connection<'a>(&'a Effects);

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.0.note("aborted");
    }
}

/// An interruptible step that streams the words, and never ends.
async fn model(job: &Job, effects: &Effects, words: &[&str]) -> Result<String, JobError> {
    job.step_with("model", StepOptions::default().interruptible(), || async {
        let _connection = Connection(effects);
        words.iter().try_for_each(|word| job.emit(word))?;
        effects.note("streamed");
        pending().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_keeps_the_message_the_words_and_the_refund() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, message, effects| async move {
        job.state().set("message", &message)?;
        job.state().set("paid", &effects.step(&job, "refund").await?)?;
        job.state().save().await?;

        let stop = model(&job, &effects, &WORDS).await.expect_err("it never ends");
        job.state().set("answer", &stop.events::<String>()?.concat())?;
        job.state().save().await?;
        job.state().set("unsaved", "lost")?;
        Err(stop)
    })
    .await;

    let turn = chat.send("refund me").await;
    chat.effects.until("streamed").await;
    chat.stop(turn).await;

    assert_eq!(finished(&chat.client, turn).await.state, TaskState::Cancelled);
    assert_eq!(chat.transcript(turn).await, WORDS);
    let kept = [("message", "refund me"), ("paid", "refund"), ("answer", &WORDS.concat())];
    for (key, value) in kept {
        assert_eq!(chat.state(key).await.as_deref(), Some(value));
    }
    assert_eq!(chat.state("unsaved").await, None);
    assert_eq!(chat.effects.list(), "refund streamed aborted");
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_aborts_the_model_at_once_and_lets_a_payment_finish() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, _message, effects| async move {
        let payment = job.step("pay", || async {
            effects.note("paying");
            effects.until("aborted").await;
            Ok(effects.note("paid"))
        });
        let (paid, answer) = futures::join!(payment, model(&job, &effects, &WORDS));

        let stop = answer.expect_err("it never ends");
        Ok(format!("paid {} time, doubt {:?}", paid?, stop.in_doubt()))
    })
    .await;

    let turn = chat.send("").await;
    chat.effects.until("streamed").await;
    chat.stop(turn).await;

    assert_eq!(chat.result(turn).await, r#"paid 1 time, doubt ["model"]"#);
    assert_eq!(chat.effects.list(), "paying streamed aborted paid");
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_gets_the_same_events_from_a_blob_and_the_same_doubts() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, _message, effects| async move {
        let page = "x".repeat(50_000);
        let stop = model(&job, &effects, &[&page, &page]).await.expect_err("it never ends");
        let length = stop.events::<String>()?.concat().len();
        effects.note(&format!("{length}/{}", stop.in_doubt().join(",")));

        job.signal("undone").await?;
        Err(stop)
    })
    .await;

    let turn = chat.send("").await;
    chat.effects.until("streamed").await;
    chat.client.cancel_within(turn, DAY).await.expect("cancelling");
    chat.suspended_on(turn, "undone").await;
    chat.signal(turn, "undone", "").await;

    assert_eq!(finished(&chat.client, turn).await.state, TaskState::Cancelled);
    assert_eq!(chat.effects.list(), "streamed aborted 100000/model 100000/model");
}

#[tokio::test(flavor = "multi_thread")]
async fn step_whose_worker_left_is_in_doubt() {
    async fn turn(job: Job, _message: String, effects: Effects) -> Result<String, JobError> {
        effects.step(&job, "reserve").await?;
        let charged = job.step("charge", || async {
            effects.note("charge");
            pending::<Result<(), JobError>>().await
        });
        Ok(charged.await.expect_err("it never ends").in_doubt().join(","))
    }

    let mut chat = Deploys::new().await;
    chat.replace(chat.worker("v1", turn).drain_timeout(Duration::ZERO)).await;
    let id = chat.send("").await;
    chat.effects.until("charge").await;

    chat.stop(id).await;
    chat.deploy("v1", turn).await;
    assert_eq!(chat.result(id).await, "charge");
    assert_eq!(chat.effects.list(), "reserve charge");
}

#[tokio::test(flavor = "multi_thread")]
async fn turn_that_is_stopped_before_it_starts_runs_no_step() {
    async fn turn(job: Job, message: String, effects: Effects) -> Result<String, JobError> {
        job.state().set("message", &message)?;
        job.state().save().await?;
        effects.step(&job, "pay").await
    }

    let mut chat = Deploys::new().await;
    chat.replace(chat.worker("v1", turn).queue("elsewhere")).await;
    let id = chat.send("hello").await;
    chat.stop(id).await;

    chat.deploy("v1", turn).await;
    assert_eq!(finished(&chat.client, id).await.state, TaskState::Cancelled);
    assert_eq!(chat.state("message").await.as_deref(), Some("hello"));
    assert_eq!(chat.effects.list(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_that_fails_early_keeps_the_later_save() {
    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, _message, effects| async move {
        let state = job.state();
        state.set("payment", "unknown")?;
        state.save().await?;
        if job.attempt > 1 {
            return Err(JobError::permanent("giving up"));
        }

        effects.step(&job, "pay").await?;
        state.set("payment", "paid")?;
        state.set("receipt", &"x".repeat(100_000))?;
        state.save().await?;
        job.signal("go").await.map(|_value| String::new())
    })
    .await;

    let turn = chat.send("").await;
    chat.suspended_on(turn, "go").await;
    assert_eq!(chat.state("payment").await, None);
    chat.signal(turn, "go", "").await;

    assert_eq!(finished(&chat.client, turn).await.state, TaskState::DeadLetter);
    assert_eq!(chat.state("payment").await.as_deref(), Some("paid"));
    assert_eq!(chat.state("receipt").await.map(|receipt| receipt.len()), Some(100_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_save_pauses_the_run_and_loses_no_result() {
    async fn turn(job: Job, keys: u32, effects: Effects) -> Result<String, JobError> {
        let payment = job.step("pay", || async {
            effects.until("saving").await;
            Ok(effects.note("pay"))
        });
        let hoard = async {
            job.step("first", || async { Ok(()) }).await?;
            (0..keys).try_for_each(|key| job.state().set(&key.to_string(), &0))?;
            effects.note("saving");
            job.state().save().await
        };

        let (paid, ()) = futures::try_join!(payment, hoard)?;
        let in_step = job.step("save", || job.state().save()).await.expect_err("in a step");
        Ok(format!("{paid}, {in_step}"))
    }

    let mut chat = Deploys::new().await;
    chat.deploy("v1", |job, _message, effects| turn(job, STATE_KEYS_MAX + 1, effects)).await;
    let id = chat.send("").await;
    assert_mentions(&chat.paused(id).await, &["keys"]);

    chat.deploy("v2", |job, _message, effects| turn(job, 1, effects)).await;
    assert_mentions(&chat.result(id).await, &["1, ", "the step `save` saves the state"]);
    assert_eq!(chat.effects.list(), "saving pay saving");
}
