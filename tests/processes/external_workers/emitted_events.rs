//! The events that functions of the Rust client emit, as live and late readers see them.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Client, Job, JobError, StepOptions, Worker};
use tokio::task::spawn_blocking;

use super::chat::{Chat, Reader};
use super::flow::{Effects, spec};
use crate::harness::{TestCluster, leader_index};

#[tokio::test(flavor = "multi_thread")]
async fn readers_get_each_event_once() {
    let cluster = TestCluster::of(1).await;
    let client = &cluster.connect();

    failed_try_drops_its_events(client).await;
    report_of_a_failure_hides_no_event_of_the_retry(client).await;
    concurrent_steps_keep_their_events_apart(client).await;
    cold_replay_emits_nothing_twice(client).await;
    large_amounts_are_split_into_writes(client).await;
    plain_task_emits_from_a_thread(client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_gets_the_unstored_events_again() {
    let mut cluster = TestCluster::of(3).await;
    let client = &cluster.connect();
    let chat = Chat::start(client, "retry", second_try);
    chat.effects.note("seen 1");
    let turn = chat.send("").await;
    let mut reader = Reader::of(client, turn).await;
    reader.until(&["before", "try 2"]).await;

    cluster.kill_node(leader_index(client).await).expect("killed");
    Reader::of(client, turn).await.until(&["before", "try 2"]).await;
    chat.effects.note("seen 2");
    assert_eq!(reader.rest().await, ["before", "try 2", "after"]);
}

/// Has a step that fails once. Each try lasts until the test has seen its event.
async fn second_try(job: Job, _message: String, effects: Effects) -> Result<(), JobError> {
    job.emit("before")?;
    job.step_with_retries("model", 1, Duration::ZERO, || async {
        let number = effects.note("try").min(2);
        job.emit(&format!("try {number}"))?;
        effects.until(&format!("seen {number}")).await;
        if number == 1 { Err(JobError::retryable("cut off")) } else { Ok(()) }
    })
    .await?;
    job.emit("after")
}

async fn failed_try_drops_its_events(client: &Client) {
    let chat = Chat::start(client, "retry", second_try);
    let mut reader = Reader::of(client, chat.send("").await).await;

    for number in 1..=2 {
        reader.until(&["before", &format!("try {number}")]).await;
        chat.effects.note(&format!("seen {number}"));
    }
    assert_eq!(reader.rest().await, ["before", "try 2", "after"]);
    assert_eq!(chat.transcript().await, ["before", "try 2", "after"]);
}

async fn report_of_a_failure_hides_no_event_of_the_retry(client: &Client) {
    let chat = Chat::start(client, "apology", |job, _message, _effects| async move {
        // The child is written after the function has returned.
        job.spawn_detached("child", job.child_spec("unserved", "")?)?;
        if job.attempt == 1 {
            job.emit("error")?;
            return Err(JobError::retryable("broken"));
        }
        job.emit("answer")
    });

    let reader = Reader::of(client, chat.send("").await).await;
    assert_eq!(reader.rest().await, ["answer"]);
}

async fn concurrent_steps_keep_their_events_apart(client: &Client) {
    async fn speak(job: &Job, effects: &Effects, script: [[&str; 2]; 2]) -> Result<(), JobError> {
        for [cue, text] in script {
            effects.until(cue).await;
            job.emit(text)?;
            effects.note(text);
        }
        Ok(())
    }

    let chat = Chat::start(client, "pair", |job, _message, effects| async move {
        let good = job.step("a", || speak(&job, &effects, [["go", "a1"], ["b1", "a2"]]));
        let bad = job.step("b", || async {
            speak(&job, &effects, [["a1", "b1"], ["a2", "b2"]]).await?;
            effects.until("seen").await;
            Err::<(), _>(JobError::permanent("broken"))
        });
        let (good, _failure) = tokio::join!(good, bad);
        effects.until("dropped").await;
        good
    });
    let mut reader = Reader::of(client, chat.send("").await).await;

    chat.effects.note("go");
    reader.until(&["a1", "b1", "a2", "b2"]).await;
    chat.effects.note("seen");
    reader.until(&["a1", "a2"]).await;
    chat.effects.note("dropped");
    assert_eq!(reader.rest().await, ["a1", "a2"]);
    assert_eq!(chat.transcript().await, ["a1", "a2"]);
}

async fn cold_replay_emits_nothing_twice(client: &Client) {
    async fn approval(job: Job, message: String, _effects: Effects) -> Result<(), JobError> {
        let turns: u32 = job.state().get("turns").await?.unwrap_or(0);
        job.state().set("turns", &(turns + 1))?;
        job.emit(&message)?;
        job.progress(0.1, "thinking")?;
        job.step("model", || async { job.emit("token") }).await?;
        job.send("audit", "unserved", "log", &message).await?;

        job.emit("approve?")?;
        job.progress(0.5, "waiting")?;
        job.signal("approve").await?;
        job.emit("approved")?;
        job.step("tool", || async { job.emit("result") }).await
    }

    let chat = Chat::start(client, "cold", approval);
    let turn = chat.send("hi").await;
    let reader = Reader::of(client, turn).await;
    chat.suspended(turn).await;
    assert_eq!(client.progress(turn).await.expect("read").expect("kept").note, "waiting");

    let checker = Worker::new(client.clone())
        .session("cold", |job, message| approval(job, message, Effects::default()));
    assert_eq!(checker.check_replay().await.expect("checked"), []);
    assert_eq!(chat.transcript().await, ["hi", "token", "approve?"]);

    chat.kill().await;
    let chat = Chat::start(client, "cold", approval);
    chat.session.signal("approve", Bytes::new(), Some(turn)).await.expect("awaited");
    let whole = ["hi", "token", "approve?", "approved", "result"];
    assert_eq!(reader.rest().await, whole);
    assert_eq!(chat.transcript().await, whole);
    assert_eq!(chat.session.state("turns").await.expect("read"), Some(1));
}

async fn large_amounts_are_split_into_writes(client: &Client) {
    let chat = Chat::start(client, "flood", |job, _message, _effects| async move {
        let flood = |letter: &str| (0..20).try_for_each(|_n| job.emit(&letter.repeat(60_000)));
        let fill = |name| job.step(name, move || async move { Ok(flood("s").is_err()) });

        flood("a")?;
        let are_full = tokio::try_join!(fill("one"), fill("two"))?;
        job.sleep("nap", Duration::from_millis(1)).await?;
        flood("z")?;
        Ok(are_full == (true, true) && job.emit(&"x".repeat(70_000)).is_err())
    });

    assert_eq!(chat.ask("").await, true);
    let letters: String = chat.transcript().await.iter().map(|text| &text[..1]).collect();
    assert_eq!(letters, ["a".repeat(20), "s".repeat(2 * 17), "z".repeat(20)].concat());
}

async fn plain_task_emits_from_a_thread(client: &Client) {
    let worker = Worker::new(client.clone()).task("plain", |job: Job| async move {
        let escaped = std::sync::OnceLock::new();
        let options = StepOptions::default().timeout(Duration::from_millis(1));
        let slow = job.step_with("slow", options, || async {
            let emitter = job.emitter()?;
            escaped.get_or_init(|| emitter).emit("timed out")?;
            pending::<Result<(), JobError>>().await
        });
        slow.await.expect_err("a timeout");
        escaped.get().expect("the step ran").emit("late")?;

        job.step("thread", || async {
            let emitter = job.emitter()?;
            let job = job.clone();
            spawn_blocking(move || job.emit("unbound").or_else(|_error| emitter.emit("bound")))
                .await?
        })
        .await?;
        Ok("done")
    });

    let id = client.submit(spec("plain", "")).await.expect("submitted").id;
    let check = async { assert_eq!(Reader::of(client, id).await.rest().await, ["bound"]) };
    worker.run_until(check).await.expect("a valid token");
}
