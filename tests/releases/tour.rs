//! A program that uses the latest release's client against today's server.
//!
//! `steps.py` builds this file as an example in the release's own tree. That client rejects unknown
//! fields in several types, so each part reads a response that has one of them.

use std::error::Error;
use std::fmt::Debug;
use std::time::Duration;
use std::{env, fs};

use bytes::Bytes;
use quorate_client::{
    CallRequest, Client, ClientError, ClientOptions, Job, JobError, OutputEvent, Worker,
};
use quorate_types::http::{Exchange, Registration, TaskReport};
use quorate_types::problem::ProblemKind;
use quorate_types::query::{Consistency, TaskFilter};
use quorate_types::queue::{Listing, ScopedName, TaskQuery};
use quorate_types::quota::Quota;
use quorate_types::schedule::{Overlap, ScheduleSpec};
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

const NAMESPACE: &str = "default";
const KEY: &str = "tenant/acme";
const LATEST: Consistency = Consistency::Linearizable;
/// A stalled machine may take this long for one request.
const TIMEOUT: Duration = Duration::from_secs(120);

fn connect(token: String) -> Outcome<Client> {
    let urls = env::var("QUORATE_URL")?;
    let mut options = ClientOptions::new(urls.split(',').map(str::to_owned), Some(token));
    options.timeout = TIMEOUT;

    let ca = fs::read(env::var("QUORATE_CA_CERT")?)?;
    Ok(Client::with_ca(options, &ca)?)
}

fn inline(text: &'static str) -> Payload {
    Payload::Inline(Bytes::from_static(text.as_bytes()))
}

/// A task with a fairness key, in the queue that has its capability's name.
fn spec(capability: &str) -> TaskSpec {
    let spec = TaskSpec {
        queue: capability.to_owned(),
        capabilities: vec![capability.to_owned()],
        input: inline("hello"),
        ..TaskSpec::default()
    };
    spec.with_fairness_key(KEY)
}

fn in_queue(queue: &str, state: Option<TaskState>) -> TaskFilter {
    TaskFilter {
        namespace: NAMESPACE.to_owned(),
        state,
        queue: Some(queue.to_owned()),
        cursor: None,
        limit: 100,
    }
}

fn kind_of<T: Debug>(refused: Result<T, ClientError>) -> Option<ProblemKind> {
    refused.expect_err("the request is refused").kind()
}

async fn echo(job: Job) -> Result<Bytes, JobError> {
    Ok(job.data.clone())
}

async fn approval(job: Job) -> Result<Bytes, JobError> {
    let child = job.spawn("child", "echo", Bytes::from_static(b"child"))?;
    job.all(&[child]).await?;
    Ok(job.signal("approve").await?.data.clone())
}

async fn tasks(client: &Client) -> Outcome {
    let id = client.submit(spec("echo")).await?.id;
    let mut states = client.watch(id).await?;
    let mut last = None;
    while let Some(task) = states.next().await {
        let task = task?;
        assert_eq!(task.spec.fairness_key(), Some(KEY));
        last = task.result;
    }
    assert_eq!(last, Some(inline("hello")));

    assert_eq!(client.task(id, LATEST).await?.task.spec.fairness_key(), Some(KEY));
    let page = client.tasks(&in_queue("echo", None), LATEST).await?;
    let listed: Vec<_> = page.tasks.iter().map(|it| (it.id, it.spec.fairness_key())).collect();
    assert_eq!(listed, [(id, Some(KEY))]);
    client.explain(id, LATEST).await?;

    let mut output = client.follow(id).await?;
    let mut ended = None;
    while let Some(event) = output.next().await {
        if let OutputEvent::End(task) = event? {
            ended = Some(task.state);
        }
    }
    assert_eq!(ended, Some(TaskState::Completed));
    Ok(())
}

async fn suspended_workflow(client: &Client) -> Outcome {
    let id = client.submit(spec("approval")).await?.id;
    let suspended = loop {
        let read = client.task_with_workflow(id, LATEST).await?;
        let names = read.waiting.as_ref().map(|waiting| waiting.on.as_slice()).unwrap_or_default();
        if names.iter().any(|name| name == "approve") {
            break read.task.task;
        }
        assert!(!read.task.task.state.is_final(), "the workflow has ended: {read:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(suspended.state, TaskState::Queued);

    let query = TaskQuery::from(in_queue("approval", Some(TaskState::Queued)));
    let page = client.find_with_workflows(&query, LATEST).await?;
    let listed: Vec<_> = page.tasks.iter().map(|it| (it.task.id, it.waiting.is_some())).collect();
    assert_eq!(listed, [(id, true)]);
    assert_eq!(client.tree(id, 10, LATEST).await?.tasks.len(), 2);

    let mut states = client.watch(id).await?;
    let first = states.next().await.ok_or("the watch has ended")??;
    assert_eq!(first.state, TaskState::Queued);

    client.signal(id, "approve", Bytes::from_static(b"yes")).await?;
    assert_eq!(client.wait(id).await?.result, Some(inline("yes")));
    let journal = client.journal(id, LATEST).await?;
    let names: Vec<&str> = journal.iter().map(|entry| entry.name.as_str()).collect();
    assert_eq!(names, ["child", "approve"]);
    Ok(())
}

async fn schedules(client: &Client) -> Outcome {
    let nightly = ScheduleSpec::new("nightly", "@daily", spec("idle")).with_overlap(Overlap::Skip);
    let added = client.add_schedule(&nightly).await?;
    assert_eq!(added.overlap(), Overlap::Skip);
    assert_eq!(added.task.fairness_key(), Some(KEY));

    assert_eq!(client.schedule(&nightly.id(), LATEST).await?.overlap(), Overlap::Skip);
    let listing = Listing { namespace: NAMESPACE.to_owned(), cursor: None, limit: 100 };
    let page = client.schedules(&listing, LATEST).await?;
    let rules: Vec<Overlap> = page.schedules.iter().map(|it| it.overlap()).collect();
    assert_eq!(rules, [Overlap::Skip]);

    // A definition that was read is the same definition.
    client.add_schedule(&ScheduleSpec::new("nightly", "@daily", added.task)).await?;
    let other = nightly.clone().with_overlap(Overlap::Cancel);
    assert_eq!(kind_of(client.add_schedule(&other).await), Some(ProblemKind::Conflict));
    client.remove_schedule(&nightly.id()).await?;
    Ok(())
}

async fn quotas(client: &Client) -> Outcome {
    let name = ScopedName::new(NAMESPACE, "tenants");
    let mut quota = Quota::default();
    quota.key = Some("tenant/*".to_owned());
    quota.running = Some(4);
    quota.weight = Some(3);
    client.set_quota(&name, &quota).await?;

    assert_eq!(client.quota(&name, LATEST).await?.quota, quota);
    let listed = client.quotas(NAMESPACE, LATEST).await?.quotas;
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].quota, quota);

    client.remove_quota(&name).await?;
    assert_eq!(kind_of(client.quota(&name, LATEST).await), Some(ProblemKind::NotFound));
    Ok(())
}

/// The stream's frames carry tasks, leases and problems in CBOR, and pass no HTTP layer.
async fn native_stream(client: &Client) -> Outcome {
    let session = client.connect_stream().await?;
    session.put(NAMESPACE, "app/colour", "blue".into()).await?;
    let (record, _revision) = session.get(NAMESPACE, "app/colour", LATEST).await?;
    assert_eq!(record.map(|record| record.value.0), Some(Bytes::from_static(b"blue")));
    session.lock(NAMESPACE, "app/lock", TIMEOUT).await?.release().await?;

    let mut call = CallRequest::new("echo", "again");
    call.deadline = TIMEOUT;
    assert_eq!(session.call(&call).await?.body, Bytes::from_static(b"again"));

    let first = TaskSpec { idempotency_key: Some("once".to_owned()), ..spec("streamed") };
    let second = TaskSpec { input: inline("other"), ..first.clone() };
    let outcome = session.submit(vec![first]).await?.remove(0);
    let id = outcome.map_err(ClientError::Refused)?.id;
    let refused = session.submit(vec![second]).await?.remove(0);
    assert_eq!(kind_of(refused.map_err(ClientError::Refused)), Some(ProblemKind::Conflict));

    let agent = client.register_worker(&Registration::new("streamer", ["streamed"], 1)).await?;
    let poll = Exchange::new(agent.incarnation, 1, 5_000);
    let grant = loop {
        if let Some(grant) = session.exchange(agent.id, &poll).await?.leases.pop() {
            break grant;
        }
    };
    assert_eq!(grant.spec.fairness_key(), Some(KEY));

    let mut report = Exchange::new(agent.incarnation, 0, 0);
    report.holding = None;
    report.results.push(TaskReport::new(&grant.lease, Ok(inline("done"))));
    assert!(session.exchange(agent.id, &report).await?.results[0].accepted);
    assert_eq!(client.wait(id).await?.result, Some(inline("done")));
    Ok(())
}

async fn errors(client: &Client) -> Outcome {
    let missing = TaskId(0xffff_ffff);
    assert_eq!(kind_of(client.task(missing, LATEST).await), Some(ProblemKind::NotFound));
    assert_eq!(kind_of(client.wait(missing).await), Some(ProblemKind::NotFound));

    let too_urgent = TaskSpec { priority: 200, ..spec("idle") };
    assert_eq!(kind_of(client.submit(too_urgent).await), Some(ProblemKind::Invalid));

    let first = TaskSpec { idempotency_key: Some("batch".to_owned()), ..spec("idle") };
    let second = TaskSpec { input: inline("other"), ..first.clone() };
    client.submit(first.clone()).await?;
    let outcomes = client.submit_many(vec![first, second]).await?;
    let kinds: Vec<_> = outcomes.into_iter().map(|it| it.err().map(|it| it.kind)).collect();
    assert_eq!(kinds, [None, Some(ProblemKind::Conflict)]);

    let stranger = connect("wrong".to_owned())?;
    assert_eq!(kind_of(stranger.task(missing, LATEST).await), Some(ProblemKind::Unauthorized));
    Ok(())
}

async fn tour(client: &Client) -> Outcome {
    tasks(client).await?;
    suspended_workflow(client).await?;
    schedules(client).await?;
    quotas(client).await?;
    native_stream(client).await?;
    errors(client).await
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Outcome {
    let client = connect(env::var("QUORATE_TOKEN")?)?;
    let worker =
        Worker::new(client.clone()).concurrency(4).task("echo", echo).task("approval", approval);

    tokio::select! {
        ended = worker.run() => Err(format!("the worker has stopped: {ended:?}").into()),
        toured = tokio::time::timeout(3 * TIMEOUT, tour(&client)) => toured?,
    }
}
