//! The Rust worker of the conformance suite. Its functions obey the steps that
//! `host/clients/conformance/trial.py` describes.

use std::error::Error;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fmt, io, panic, thread};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{Either, select};
use quorate_client::{
    CallRequest, Client, ClientOptions, Job, JobError, LeaseOptions, OutputEvent, Worker,
};
use quorate_types::kv::{KvEvent, KvWatch, WatchTarget};
use quorate_types::text::error_chain;
use quorate_types::{TaskId, TaskState};
use serde::Deserialize;
use serde_json::{Value, from_value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

const TIMEOUT: Duration = Duration::from_secs(300);
/// Short enough for keepalives to be sent during a case.
const LOCK_TTL: Duration = Duration::from_secs(30);

type AnyError = Box<dyn Error + Send + Sync>;

#[derive(Clone, Deserialize)]
struct Settings {
    name: String,
    control: u16,
    concurrency: u32,
    drain_ms: u64,
}

/// An error that panics when it is displayed.
#[derive(Debug)]
struct Unprintable;

impl fmt::Display for Unprintable {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        panic!("no text")
    }
}

impl Error for Unprintable {}

/// A function's connection to the suite.
struct Control(BufReader<TcpStream>);

impl Control {
    async fn say(&mut self, answer: Value) -> io::Result<()> {
        self.0.write_all(format!("{answer}\n").as_bytes()).await
    }

    async fn next(&mut self) -> Result<(String, Value), JobError> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(serde_json::from_str(&line)?)
    }

    async fn stream(&mut self, argument: Value) -> Result<(), AnyError> {
        let (urls, capability, limit): (String, String, u32) = from_value(argument)?;
        let mut call = CallRequest::new(capability, "");
        call.namespace = env::var("QUORATE_NAMESPACE")?;
        call.deadline = TIMEOUT;
        let mut reply = connect(&urls, TIMEOUT)?.call_stream(&call).await?;
        for _ in 0..limit {
            let Some(chunk) = reply.next().await else { break };
            let chunk = chunk?;
            self.say(json!({ "text": String::from_utf8_lossy(&chunk) })).await?;
        }
        Ok(())
    }

    async fn follow(&mut self, argument: Value) -> Result<(), AnyError> {
        let (urls, task): (String, TaskId) = from_value(argument)?;
        let mut output = connect(&urls, TIMEOUT)?.follow(task).await?;
        while let Some(event) = output.next().await {
            let event = event?;
            if let OutputEvent::Chunk { attempt, offset, data } = &event {
                let text = String::from_utf8_lossy(data);
                self.say(json!({ "text": text, "attempt": attempt, "offset": offset })).await?;
            } else if let OutputEvent::End(task) = &event
                && task.state != TaskState::Completed
            {
                return Err(format!("{:?}", task.error).into());
            }
        }
        Ok(())
    }

    async fn hold(&mut self) -> Result<Value, AnyError> {
        let namespace = env::var("QUORATE_NAMESPACE")?;
        let session = connect(&env::var("QUORATE_URL")?, TIMEOUT)?.connect_stream().await?;
        let lock =
            session.lock(&namespace, "lock", LeaseOptions::beyond_connection(LOCK_TTL)).await?;
        let subject = WatchTarget::Prefix("held/".to_owned());
        let mut changes = session.watch(KvWatch { namespace, subject, after: None }).await?;
        self.say(Value::Null).await?;

        while let Some(change) = changes.next().await {
            let KvEvent::Put(record) = change?.what else { continue };
            self.say(json!(&*record.key)).await?;
            if &*record.key == "held/last" {
                break;
            }
        }
        Ok(json!({ "lost": lock.lease().lost().now_or_never().is_some() }))
    }

    async fn read_progress(&mut self, argument: Value) -> Result<(), AnyError> {
        let (urls, task, seconds): (String, TaskId, f64) = from_value(argument)?;
        let client = connect(&urls, Duration::from_secs_f64(seconds))?;
        if let Some(progress) = client.progress(task).await? {
            let done = f64::from(progress.done_ppm) / 1e6;
            self.say(json!({ "done": done, "note": progress.note })).await?;
        }
        Ok(())
    }
}

fn connect(urls: &str, timeout: Duration) -> Result<Client, AnyError> {
    let options = ClientOptions::new(urls.split(',').map(str::to_owned), None);
    let token = env::var("QUORATE_TOKEN").ok();
    Ok(Client::new(ClientOptions { token, timeout, ..options })?)
}

fn value(job: &Job, argument: Value) -> Result<Bytes, JobError> {
    let (kind, content): (String, Value) = from_value(argument)?;
    Ok(match kind.as_str() {
        "text" => from_value::<String>(content)?.into(),
        "bytes" => from_value::<Vec<u8>>(content)?.into(),
        "zeros" => vec![0_u8; from_value::<usize>(content)?].into(),
        "input" => job.data.clone(),
        "parsed" => job.json::<Value>()?.to_string().into(),
        _ => return Err(JobError::permanent(format!("unknown kind of value: {kind}"))),
    })
}

fn failure(ending: &str, message: String) -> JobError {
    match ending {
        "error" => JobError::retryable(message),
        "permanent" => JobError::permanent(message),
        "io-error" => JobError::from(io::Error::other(message)),
        "panic" => panic!("{message}"),
        "panic-without-message" => panic::panic_any(7_u8),
        "unprintable" => Unprintable.into(),
        _ => JobError::permanent(format!("unknown ending: {ending}")),
    }
}

fn end_of(read: Result<(), AnyError>) -> Value {
    json!({ "end": read.err().map(|error| error_chain(&*error)) })
}

async fn obey(settings: Settings, job: Job, step_name: Option<String>) -> Result<Bytes, JobError> {
    let socket = TcpStream::connect(("127.0.0.1", settings.control)).await?;
    socket.set_nodelay(true)?;
    let mut control = Control(BufReader::new(socket));
    let facts = json!({
        "id": job.id, "attempt": job.attempt, "labels": job.labels, "swarm": job.swarm,
        "worker": settings.name, "is_task": job.token.is_some(), "step": step_name,
    });
    control.say(facts).await?;
    loop {
        let (step, argument) = control.next().await?;
        let answer = match step.as_str() {
            "return" => return value(&job, argument),
            "yield" => {
                job.write(value(&job, argument)?).await?;
                Value::Null
            }
            "retry-later" => {
                return Err(JobError::retry_later(Duration::from_millis(from_value(argument)?)));
            }
            "progress" => {
                let (done, note): (f64, String) = from_value(argument)?;
                json!(job.progress(done, &note).err().map(|error| format!("{error:?}")))
            }
            "raise" => {
                let (ending, message): (String, String) = from_value(argument)?;
                return Err(failure(&ending, message));
            }
            "await-cancel" => {
                control.say(Value::Null).await?;
                std::future::pending().await
            }
            "hang" => {
                // Only a future that does not yield can ignore being dropped.
                let wait = async {
                    control.say(Value::Null).await?;
                    control.next().await
                };
                block_in_place(|| Handle::current().block_on(wait))?;
                return Ok(Bytes::new());
            }
            "block" => {
                thread::sleep(Duration::from_secs(from_value(argument)?));
                Value::Null
            }
            "child" => {
                let mut child = Command::new("sleep").arg(TIMEOUT.as_secs().to_string()).spawn()?;
                control.say(json!(child.id())).await?;
                let status = child.wait().await?;
                json!(status.signal())
            }
            "hold" => {
                control.hold().await.map_err(|error| JobError::permanent(error_chain(&*error)))?
            }
            "stream" => end_of(control.stream(argument).await),
            "follow" => end_of(control.follow(argument).await),
            "read-progress" => end_of(control.read_progress(argument).await),
            _ => return Err(JobError::permanent(format!("unknown step: {step}"))),
        };
        control.say(answer).await?;
    }
}

async fn directed_step(settings: &Settings, job: &Job, name: &str) -> Result<(), JobError> {
    let directed = obey(settings.clone(), job.clone(), Some(name.to_owned()));
    job.step(name, move || async move { directed.await.map(drop) }).await
}

async fn race(settings: &Settings, job: &Job) -> Result<&'static str, JobError> {
    let winner = {
        let approve = pin!(job.signal("approve"));
        let reject = pin!(job.signal("reject"));
        match select(approve, reject).await {
            Either::Left((signal, _loser)) => signal.map(|_value| "approve")?,
            Either::Right((signal, _loser)) => signal.map(|_value| "reject")?,
        }
    };

    directed_step(settings, job, &format!("on-{winner}")).await?;
    job.signal("close").await?;
    Ok(winner)
}

async fn skip(settings: &Settings, job: &Job) -> Result<&'static str, JobError> {
    tokio::select! {
        ended = directed_step(settings, job, "slow") => ended?,
        signal = job.signal("skip") => drop(signal?),
    }
    directed_step(settings, job, "next").await?;
    Ok("done")
}

async fn charge_and_ship(settings: &Settings, job: &Job) -> Result<&'static str, JobError> {
    directed_step(settings, job, "charge").await?;
    job.spawn("ship", "plain", "")?.await?;
    Ok("done")
}

async fn order(settings: &Settings, job: &Job) -> Result<&'static str, JobError> {
    let ended = charge_and_ship(settings, job).await;
    if ended.as_ref().is_err_and(JobError::is_cancelled) {
        directed_step(settings, job, "refund").await?;
    }
    ended
}

async fn upload(settings: &Settings, job: &Job) -> Result<&'static str, JobError> {
    let uploaded = directed_step(settings, job, "upload").await;
    directed_step(settings, job, "tidy").await?;
    uploaded.map(|()| "done")
}

async fn workflow(settings: Settings, job: Job) -> Result<&'static str, JobError> {
    match job.text()? {
        "race" => race(&settings, &job).await,
        "skip" => skip(&settings, &job).await,
        "order" => order(&settings, &job).await,
        "upload" => upload(&settings, &job).await,
        other => Err(JobError::permanent(format!("unknown workflow: {other}"))),
    }
}

async fn run() -> Result<(), AnyError> {
    let settings: Settings = serde_json::from_str(&env::args().nth(1).unwrap_or_default())?;
    let client = connect(&env::var("QUORATE_URL")?, Duration::from_secs(10))?;
    let mut worker = Worker::new(client)
        .name(settings.name.clone())
        .namespace(env::var("QUORATE_NAMESPACE")?)
        .concurrency(settings.concurrency)
        .swarm("all")
        .drain_timeout(Duration::from_millis(settings.drain_ms));
    for capability in ["plain", "generator"] {
        let settings = settings.clone();
        worker = worker.task(capability, move |job: Job| obey(settings.clone(), job, None));
    }
    worker = worker.task("workflow", move |job: Job| workflow(settings.clone(), job));
    Ok(worker.run().await?)
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::WARN).init();
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{}", error_chain(&*error));
            ExitCode::FAILURE
        }
    }
}
