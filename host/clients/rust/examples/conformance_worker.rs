//! The Rust worker of the conformance suite. Its functions obey the steps that
//! `host/clients/conformance/trial.py` describes.

#[path = "conformance/workflows.rs"]
mod workflows;

use std::error::Error;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fmt, hint, io, panic, thread};

use bytes::Bytes;
use futures::FutureExt as _;
use quorate_client::{
    CallRequest, Client, ClientOptions, Job, JobError, LeaseOptions, LockGuard, OnFailure,
    OutputEvent, Worker,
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
use workflows::{RELEASE, Workflows};

const TIMEOUT: Duration = Duration::from_secs(300);
/// Short enough for keepalives to be sent during a case.
const LOCK_TTL: Duration = Duration::from_secs(30);

type AnyError = Box<dyn Error + Send + Sync>;

#[derive(Clone, Deserialize)]
struct Settings {
    name: String,
    control: u16,
    concurrency: u32,
    drain_ms: Option<u64>,
    change: Option<String>,
    option: Option<String>,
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

    async fn follow(&mut self, argument: Value, handles_restarts: bool) -> Result<(), AnyError> {
        let (urls, task): (String, TaskId) = from_value(argument)?;
        let mut output = connect(&urls, TIMEOUT)?.follow(task).await?;
        if handles_restarts {
            output = output.with_restarts();
        }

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

    async fn hold_briefly(&mut self, argument: Value) -> Result<Value, JobError> {
        let ttl = Duration::from_secs_f64(from_value(argument)?);
        let lock = lock_account(ttl).await?;
        self.say(Value::Null).await?;

        self.next().await?;
        lock.release().await?;
        Ok(Value::Null)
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

async fn lock_account(ttl: Duration) -> Result<LockGuard, JobError> {
    let client = connect(&env::var("QUORATE_URL")?, TIMEOUT)
        .map_err(|error| JobError::permanent(error_chain(&*error)))?;
    let session = client.connect_stream().await?;
    Ok(session.lock(&env::var("QUORATE_NAMESPACE")?, "account", ttl).await?)
}

async fn wait(argument: Value) -> Result<(), AnyError> {
    let (urls, task): (String, TaskId) = from_value(argument)?;
    connect(&urls, TIMEOUT)?.wait(task).await?;
    Ok(())
}

async fn cancel(argument: Value) -> Result<(), AnyError> {
    let (urls, task, grace): (String, TaskId, Option<u64>) = from_value(argument)?;
    let client = connect(&urls, TIMEOUT)?;
    match grace {
        Some(seconds) => client.cancel_within(task, Duration::from_secs(seconds)).await?,
        None => client.cancel(task).await?,
    }
    Ok(())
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
        "release": hint::black_box(RELEASE),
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
            "lock" => control.hold_briefly(argument).await?,
            "wait" => end_of(wait(argument).await),
            "cancel" => end_of(cancel(argument).await),
            "stream" => end_of(control.stream(argument).await),
            "follow" => end_of(control.follow(argument, false).await),
            "follow-restarts" => end_of(control.follow(argument, true).await),
            "read-progress" => end_of(control.read_progress(argument).await),
            _ => return Err(JobError::permanent(format!("unknown step: {step}"))),
        };
        control.say(answer).await?;
    }
}

async fn run() -> Result<(), AnyError> {
    let settings: Settings = serde_json::from_str(&env::args().nth(1).unwrap_or_default())?;
    let client = connect(&env::var("QUORATE_URL")?, Duration::from_secs(10))?;
    let mut worker = Worker::new(client)
        .name(settings.name.clone())
        .namespace(env::var("QUORATE_NAMESPACE")?)
        .concurrency(settings.concurrency)
        .swarm("all");
    if let Some(drain_ms) = settings.drain_ms {
        worker = worker.drain_timeout(Duration::from_millis(drain_ms));
    }
    if settings.option.as_deref() == Some("fail") {
        worker = worker.on_failure(OnFailure::Fail);
    }
    Ok(with_handlers(worker, &settings).run().await?)
}

fn with_handlers(worker: Worker, settings: &Settings) -> Worker {
    let plain = {
        let settings = settings.clone();
        move |job: Job| obey(settings.clone(), job, None)
    };
    let worker = worker.task("plain", plain.clone());
    if settings.option.as_deref() == Some("one-handler") {
        return worker;
    }

    let workflow = {
        let settings = settings.clone();
        move |job: Job| {
            let name = String::from_utf8_lossy(&job.data).into_owned();
            Workflows { settings: settings.clone(), job }.run(name)
        }
    };
    let turn = {
        let settings = settings.clone();
        move |job: Job, message: String| {
            let workflows = Workflows { settings: settings.clone(), job };
            async move {
                workflows.job.emit(&message)?;
                workflows.run(message).await
            }
        }
    };

    let worker = worker.task("generator", plain).session("turn", turn);
    if settings.option.as_deref() == Some("lenient") {
        worker.lenient_task("workflow", workflow)
    } else {
        worker.task("workflow", workflow)
    }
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
