//! The Rust client's worker loop against a real cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    CallRequest, Client, ClientError, Job, JobError, Message, Worker, with_traceparent,
};
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::swarm::Gather;
use quorate_types::view::TaskView;
use quorate_types::{Payload, TaskId, TaskSpec, TaskState, TraceId};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, TestCluster, client};

/// A worker in this process. Its `hold` jobs run until they get a permit of `gate`.
struct Running {
    gate: Arc<Semaphore>,
    /// For each `hold` job that starts, a channel that closes when its future is dropped.
    started: mpsc::UnboundedReceiver<oneshot::Receiver<()>>,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<Result<(), ClientError>>,
}

impl Running {
    fn start(client: &Client, drain_timeout: Duration) -> Self {
        let (gate, (starts, started)) = (Arc::new(Semaphore::new(0)), mpsc::unbounded_channel());
        let (own_gate, own_client) = (Arc::clone(&gate), client.clone());
        let worker = Worker::new(client.clone())
            .concurrency(4)
            .queue("default")
            .swarm("all")
            .drain_timeout(drain_timeout)
            .task("copy", |job: Job| async move { Ok(job.data) })
            .task("fail", |job: Job| async move {
                assert!(job.data != "panic", "on purpose");
                match (job.text()?, job.attempt) {
                    ("permanent", _) => Err(JobError::permanent("bad input")),
                    (_, 1) => Err(JobError::retryable("first attempt")),
                    _ => Ok("second attempt"),
                }
            })
            .task("nest", move |_job: Job| {
                let client = own_client.clone();
                async move { Ok(client.submit(spec("nobody", "")).await?.id.to_string()) }
            })
            .task("hold", move |job: Job| {
                let (gate, (alive, dropped)) = (Arc::clone(&own_gate), oneshot::channel::<()>());
                starts.send(dropped).ok();
                async move {
                    let _alive = alive;
                    gate.acquire().await?.forget();
                    Ok(job.data)
                }
            });
        let (stop, stopped) = oneshot::channel::<()>();
        let ended = tokio::spawn(worker.run_until(async move {
            stopped.await.ok();
        }));
        Self { gate, started, stop, ended }
    }

    async fn next_hold(&mut self) -> oneshot::Receiver<()> {
        timeout(TIMEOUT, self.started.recv()).await.expect("a job starts").expect("a worker")
    }
}

fn spec(capability: &str, input: &'static str) -> TaskSpec {
    let (capabilities, input) = (vec![capability.to_owned()], Payload::Inline(input.into()));
    TaskSpec { capabilities, input, ..TaskSpec::default() }
}

async fn submit(client: &Client, spec: TaskSpec) -> TaskId {
    client.submit(spec).await.expect("submitted").id
}

async fn wait(client: &Client, id: TaskId) -> TaskView {
    timeout(TIMEOUT, client.wait(id)).await.expect("the task ends").expect("a task")
}

async fn run(client: &Client, spec: TaskSpec) -> TaskView {
    wait(client, submit(client, spec).await).await
}

fn call(capability: &str, input: &'static str) -> CallRequest {
    CallRequest { deadline: TIMEOUT, ..CallRequest::new(capability, input) }
}

async fn check_results_and_failures(client: &Client) {
    assert_eq!(run(client, spec("copy", "hi")).await.result, Some(Payload::Inline("hi".into())));
    assert_eq!(client.call(&call("copy", "hi")).await.expect("a reply").body, "hi");
    let mut message = Message::new("news");
    message.deadline = TIMEOUT;
    message.capability = Some("copy".to_owned());
    let report = client.broadcast("all", &message, Gather::All).await.expect("a report");
    let replies: Vec<_> = report.replies.into_iter().flatten().map(|reply| reply.result).collect();
    assert_eq!(replies, [Some(Payload::Inline("news".into()))]);
    let stored = client.put_blob(Bytes::from(vec![7_u8; 100_000])).await.expect("a blob");
    let blob = Payload::Blob { digest: stored.sha256, size: stored.size };
    let copied = run(client, TaskSpec { input: blob.clone(), ..spec("copy", "") }).await;
    assert_eq!(copied.result, Some(blob));

    let retried = run(client, spec("fail", "once")).await;
    assert_eq!((retried.state, retried.failures), (TaskState::Completed, 1));
    let dead = run(client, spec("fail", "permanent")).await;
    assert_eq!((dead.state, dead.failures), (TaskState::DeadLetter, 1));
    let mut panicking = spec("fail", "panic");
    panicking.retry.attempts_max = 1;
    let reason = run(client, panicking).await.error.expect("a reason");
    assert!(reason.contains("on purpose"), "{reason}");
    let error = client.call(&call("fail", "permanent")).await.expect_err("a failure");
    assert!(error.kind() == Some(ProblemKind::Agent) && error.to_string().contains("bad input"));
}

async fn check_trace(client: &Client) {
    let header = "00-0000000000000001000000000000abcd-00000000000000aa-01";
    let parent = with_traceparent(header, run(client, spec("nest", ""))).await;
    let Some(Payload::Inline(child)) = parent.result else { panic!("no inline result") };
    let child = std::str::from_utf8(&child).expect("text").parse().expect("a task id");
    let child = client.task(child, Linearizable).await.expect("the child").task;
    assert_eq!(child.spec.trace, TraceId((1 << 64) | 0xabcd));
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_serves_cancels_drains_and_survives_its_node() {
    let mut cluster = TestCluster::of(3).await;
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let connect = || client(urls.clone(), &token);
    let user = connect();

    let stranger = Worker::new(client(urls.clone(), "wrong"));
    let stranger = stranger.task("copy", |job: Job| async move { Ok(job.data) });
    let error = stranger.run_until(std::future::pending()).await.expect_err("a wrong token");
    assert_eq!(error.kind(), Some(ProblemKind::Unauthorized));

    let unserved = submit(&user, TaskSpec { queue: "other".to_owned(), ..spec("copy", "") }).await;

    // The drain timeout passes, so the worker hands its task to the next one.
    let mut worker = Running::start(&connect(), Duration::ZERO);
    let handed_over = submit(&user, spec("hold", "")).await;
    let dropped = worker.next_hold().await;
    worker.stop.send(()).expect("running");
    worker.ended.await.expect("no panic").expect("a clean exit");
    dropped.await.expect_err("the job is dropped");
    let mut worker = Running::start(&connect(), TIMEOUT);
    let dropped = worker.next_hold().await;

    user.cancel(handed_over).await.expect("cancelled");
    timeout(TIMEOUT, dropped).await.expect("a cancellation").expect_err("the job is dropped");
    check_results_and_failures(&user).await;
    check_trace(&user).await;

    // The job outlives the worker's node, and the worker drains through another.
    let survivor = submit(&user, spec("hold", "survivor")).await;
    let _running = worker.next_hold().await;
    let lease = user.task(survivor, Linearizable).await.expect("the task").task.lease;
    let agent = user.agent(lease.expect("a lease").agent, Linearizable).await.expect("the agent");
    let index = usize::try_from(agent.agent.agent.spec.node.0 - 1).expect("a small id");
    cluster.kill_node(index).expect("killed");

    worker.stop.send(()).expect("running");
    worker.gate.add_permits(1);
    worker.ended.await.expect("no panic").expect("a clean exit");
    assert_eq!(wait(&user, survivor).await.result, Some(Payload::Inline("survivor".into())));
    assert_eq!(user.task(unserved, Linearizable).await.expect("the task").task.attempts, 0);
}
