//! The worker of the `upgrade` soak suite, which builds it against the released client.
//!
//! It stops at the end of its standard input, and fails if a turn's step has run twice.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_client::{Client, ClientOptions, Job, JobError, Worker};

const HISTORY: &str = "history";

/// How often the step of each session's message has run.
type Effects = Arc<Mutex<BTreeMap<(String, String), u32>>>;

/// Answers with another large value.
async fn shout(job: Job) -> Result<Vec<u8>, JobError> {
    Ok(job.data.to_ascii_uppercase())
}

/// Records a large step and suspends. The result needs both the input and the recorded step.
async fn hold(job: Job) -> Result<Vec<u8>, JobError> {
    let input = job.text()?.to_owned();
    let step: String = job.step("swap", || async { Ok(input.replace("input", "steps")) }).await?;
    job.signal("resume").await?;

    Ok([input, step].concat().into_bytes())
}

async fn chat(job: Job, message: String, effects: Effects) -> Result<(), JobError> {
    let session = job.session().unwrap_or_default().to_owned();
    let answer = || async {
        let mut effects = effects.lock().unwrap_or_else(PoisonError::into_inner);
        *effects.entry((session.clone(), message.clone())).or_default() += 1;
        job.emit(&message)
    };
    job.step("answer", answer).await?;

    if message == "refund" {
        job.signal("approval").await?;
    }

    let mut history = job.state().get::<Vec<String>>(HISTORY).await?.unwrap_or_default();
    history.push(message);
    job.state().set(HISTORY, &history)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let urls = std::env::var("QUORATE_URL")?;
    let options = ClientOptions::new(
        urls.split(',').map(str::to_owned),
        Some(std::env::var("QUORATE_TOKEN")?),
    );
    let client = match std::env::var_os("QUORATE_CA_CERT") {
        Some(file) => Client::with_ca(options, &std::fs::read(file)?)?,
        None => Client::new(options)?,
    };

    let effects = Effects::default();
    let counted = Arc::clone(&effects);
    let worker = Worker::new(client).concurrency(8).task("shout", shout).task("hold", hold);
    let worker =
        worker.session("chat", move |job, message| chat(job, message, Arc::clone(&counted)));

    let input_ended = tokio::task::spawn_blocking(|| std::io::stdin().lines().count());
    worker.run_until(async { drop(input_ended.await) }).await?;

    let mut repeated = effects.lock().unwrap_or_else(PoisonError::into_inner);
    repeated.retain(|_step, runs| *runs > 1);
    assert!(repeated.is_empty(), "{repeated:?}");
    Ok(())
}
