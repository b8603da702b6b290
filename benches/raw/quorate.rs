//! Minimal clients of Quorate's HTTP API and native stream. They cost as little as the minimal NATS
//! client does, which matters because the load shares its cores with the servers.

#![allow(dead_code, reason = "each benchmark uses a different part")]

#[path = "stream_worker.rs"]
mod stream_worker;
#[path = "task_worker.rs"]
mod task_worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use parking_lot::Mutex;
use quorate_cli::load::{Outcome, POLL_WAIT, Plan, Report, Run, Sender};
use quorate_cli::local::LocalAgent;
use quorate_client::Client;
use quorate_types::http::{CallReport, Registration};
use quorate_types::service::Consistency;
use quorate_types::stream_protocol::{
    ClientFrame, PATH, PROTOCOL, ServerFrame, put_frame, read_frame, take_frame,
};
use quorate_types::view::{CallSpec, Submitted};
use quorate_types::worker_stream::WorkRequest;
use quorate_types::{TaskId, TraceId};
use serde::Deserialize;
use tokio::task::JoinSet;

pub(crate) use self::stream_worker::StreamWorker;
use self::task_worker::Exchanging;
pub(crate) use self::task_worker::TaskWorker;
use crate::cluster::{BenchCluster, TIMEOUT};
use crate::socket::{Socket, decimal, first_line};

pub(crate) const NODES: usize = 3;
pub(crate) const BODY_BYTES: usize = 256;
/// The concurrency of a hosted echo agent.
pub(crate) const ECHO_SLOTS: u32 = 64;
pub(crate) const CAPABILITY: &str = "bench";

/// A cluster with the default settings, and the tasks that it has acknowledged.
pub(crate) struct Quorate {
    pub(crate) cluster: BenchCluster,
    /// Whether tasks carry idempotency keys, as they do when a client library submits them.
    pub(crate) has_keys: bool,
    /// The number of fairness keys that submitted tasks take in turn, or 0 for none.
    pub(crate) fairness_keys: u64,
    tasks: Arc<Mutex<Acknowledged>>,
}

#[derive(Default)]
struct Acknowledged {
    submitted: Vec<TaskId>,
    completed: Vec<TaskId>,
}

impl Quorate {
    /// Starts the nodes, each with an agent of every plugin, and waits for the agents.
    pub(crate) async fn start(program: &str, plugins: &[&str], slots: u32) -> Self {
        let agent = |plugin: &str, node| LocalAgent {
            name: format!("{plugin}-{node}"),
            plugin: plugin.to_owned(),
            slots,
            http: Vec::new(),
            tcp: Vec::new(),
            swarms: Vec::new(),
        };
        let agents = (0..NODES).map(|node| plugins.iter().map(|one| agent(one, node)).collect());
        let nodes = NODES.try_into().unwrap();
        let cluster =
            BenchCluster::start_with(program, nodes, 1, "default", agents.collect()).await;
        let (client, started) = (cluster.client(cluster.local.urls()), Instant::now());
        let agents = async || client.agents(&[], Consistency::Linearizable).await.unwrap().len();
        while agents().await < NODES * plugins.len() {
            assert!(started.elapsed() < TIMEOUT, "the agents did not register");
            tokio::time::sleep(POLL_WAIT).await;
        }
        let has_keys = crate::cluster::args::has("--keys");
        Self { cluster, has_keys, fairness_keys: 0, tasks: Arc::default() }
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        (0..NODES).map(|node| self.cluster.local.pid(node).unwrap()).collect()
    }

    /// The client of one node. Numbers wrap around.
    pub(crate) fn client(&self, number: usize) -> Client {
        self.cluster.client([self.cluster.local.urls().swap_remove(number % NODES)])
    }

    pub(crate) fn note_submitted(&self, tasks: &[TaskId]) {
        self.tasks.lock().submitted.extend(tasks);
    }

    pub(crate) fn note_completed(&self, tasks: &[TaskId]) {
        self.tasks.lock().completed.extend(tasks);
    }

    /// The number of acknowledged tasks that have no acknowledged completion.
    pub(crate) fn unfinished(&self) -> usize {
        let Acknowledged { submitted, completed } = &mut *self.tasks.lock();
        completed.sort_unstable();
        submitted.retain(|task| completed.binary_search(task).is_err());
        completed.clear();
        submitted.len()
    }

    /// Opens connections to the nodes in turn.
    pub(crate) async fn connect(&self, count: usize) -> anyhow::Result<Vec<Http>> {
        let (token, mut connections) = (self.cluster.local.token(), Vec::new());
        for url in self.cluster.local.urls().iter().cycle().take(count) {
            let address = url.trim_start_matches("http://");
            let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}\r\n");
            connections.push(Http { socket: Socket::connect(address).await?, headers });
        }
        Ok(connections)
    }

    pub(crate) async fn callers(&self, count: usize) -> anyhow::Result<Vec<Caller>> {
        Ok(self.connect(count).await?.into_iter().map(Caller).collect())
    }

    pub(crate) async fn pipelines(&self, count: usize) -> anyhow::Result<Vec<Pipeline>> {
        try_join_all(self.connect(count).await?.into_iter().map(Pipeline::open)).await
    }

    pub(crate) async fn submitters(&self, count: usize) -> anyhow::Result<Vec<Submitter>> {
        self.submitters_of(CAPABILITY, count).await
    }

    pub(crate) async fn submitters_of(
        &self,
        capability: &'static str,
        count: usize,
    ) -> anyhow::Result<Vec<Submitter>> {
        let Self { has_keys, fairness_keys, .. } = *self;
        let tasks = || Arc::clone(&self.tasks);
        let submitter =
            |http| Submitter { http, capability, has_keys, fairness_keys, tasks: tasks() };
        Ok(self.connect(count).await?.into_iter().map(submitter).collect())
    }

    /// Registers workers for the duration of `load`.
    pub(crate) async fn with_workers<T>(
        &self,
        count: usize,
        slots: usize,
        load: impl AsyncFnOnce(Vec<TaskWorker>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let clients: Vec<_> = (0..NODES).map(|node| self.client(node)).collect();
        let (mut agents, mut workers) = (Vec::new(), Vec::new());
        for (number, http) in self.connect(count).await?.into_iter().enumerate() {
            let name = format!("worker-{number}");
            let registration = Registration::new(name, [CAPABILITY], slots.try_into()?);
            let agent = clients[number % NODES].register_worker(&registration).await?;
            let tasks = Arc::clone(&self.tasks);
            workers.push(TaskWorker { http, agent, leases: Vec::new(), tasks });
            agents.push(agent);
        }
        let result = load(workers).await?;
        try_join_all(agents.iter().map(|one| clients[0].deregister(one.id, one.incarnation)))
            .await?;
        Ok(result)
    }

    /// Measures tasks with as many workers as submitters.
    pub(crate) async fn run_tasks(&self, clients: usize, plan: Plan) -> anyhow::Result<Report> {
        let submitters = self.submitters(clients).await?;
        let load =
            async move |workers: Vec<TaskWorker>| Run::start(plan).tasks(submitters, workers).await;
        self.with_workers(clients, plan.batch, load).await
    }

    /// The same, with workers that report and poll in one request.
    pub(crate) async fn run_exchanges(&self, clients: usize, plan: Plan) -> anyhow::Result<Report> {
        let submitters = self.submitters(clients).await?;
        let load = async move |workers: Vec<TaskWorker>| {
            let workers = workers.into_iter().map(Exchanging::new).collect();
            Run::start(plan).tasks(submitters, workers).await
        };
        self.with_workers(clients, plan.batch, load).await
    }

    /// Runs an external echo worker at each node, until the result is dropped.
    pub(crate) async fn responders(&self, slots: u32) -> anyhow::Result<JoinSet<()>> {
        let mut responders = JoinSet::new();

        for (node, url) in self.cluster.local.urls().iter().enumerate() {
            let mut registration = Registration::new(format!("responder-{node}"), ["echo"], slots);
            registration.calls = true;
            let agent = self.client(node).register_worker(&registration).await?;

            let worker = StreamWorker::open(url, self.cluster.local.token(), agent, slots).await?;
            responders.spawn(async { echo(worker).await.expect("the responder keeps running") });
        }
        Ok(responders)
    }
}

async fn echo(mut worker: StreamWorker) -> anyhow::Result<()> {
    loop {
        for call in worker.next_work().await?.calls {
            worker.send(WorkRequest::Reply(Box::new(CallReport::new(call.id, Ok(call.input)))))?;
        }
    }
}

/// An HTTP/1.1 connection.
pub(crate) struct Http {
    socket: Socket,
    headers: String,
}

#[derive(Default)]
pub(crate) struct Response {
    status: usize,
    has_retry_after: bool,
    body: BytesMut,
}

/// The answers to operations, by kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Answers {
    pub(crate) accepted: usize,
    /// 429 with a time to wait.
    pub(crate) retry_after: usize,
    /// 429 without one.
    pub(crate) bare: usize,
    pub(crate) other: usize,
    /// Lost with their connection.
    pub(crate) unanswered: usize,
}

impl Answers {
    fn count(&mut self, operations: usize, status: usize, has_retry_after: bool) {
        match status {
            200..300 => self.accepted += operations,
            429 if has_retry_after => self.retry_after += operations,
            429 => self.bare += operations,
            _other => self.other += operations,
        }
    }
}

impl Response {
    /// Removes a response from the input if it is complete.
    fn take(input: &mut BytesMut) -> Option<Self> {
        let first = first_line(input)?;
        let status = decimal(first.get(9..12)?)?;
        let (mut at, mut length, mut has_retry_after) = (first.len() + 2, 0, false);
        loop {
            let line = first_line(&input[at..])?;
            at += line.len() + 2;
            if line.is_empty() {
                break;
            }
            length = line.strip_prefix(b"content-length: ").and_then(decimal).unwrap_or(length);
            has_retry_after |= line.starts_with(b"retry-after: ");
        }
        let body =
            (input.len() >= at + length).then(|| input.split_to(at + length).split_off(at))?;
        Some(Self { status, has_retry_after, body })
    }

    pub(crate) fn error(&self) -> anyhow::Error {
        let start = &self.body[..self.body.len().min(400)];
        anyhow!("status {}: {}", self.status, String::from_utf8_lossy(start))
    }

    fn success(self) -> anyhow::Result<BytesMut> {
        if (200..300).contains(&self.status) { Ok(self.body) } else { Err(self.error()) }
    }
}

impl Http {
    /// `more_headers` are whole lines.
    async fn post(
        &mut self,
        path: &str,
        more_headers: &str,
        body: &str,
    ) -> anyhow::Result<Response> {
        let length = body.len().to_string();
        let (headers, end) = (self.headers.as_str(), "\r\n\r\n");
        let parts = [
            "POST ",
            path,
            " HTTP/1.1\r\n",
            headers,
            more_headers,
            "Content-Length: ",
            &length,
            end,
            body,
        ];
        self.socket.put(&parts.map(str::as_bytes));
        self.response().await
    }

    async fn response(&mut self) -> anyhow::Result<Response> {
        loop {
            self.socket.exchange().await?;
            if let Some(response) = Response::take(&mut self.socket.input) {
                return Ok(response);
            }
        }
    }
}

/// A client that also distinguishes the kinds of refusal.
pub(crate) trait Requester: Send + 'static {
    fn request(
        &mut self,
        body: &str,
        count: usize,
    ) -> impl Future<Output = anyhow::Result<(Answers, Response)>> + Send;
}

fn outcome(count: usize, (answers, response): (Answers, Response)) -> Outcome {
    let error = (answers.accepted < count).then(|| response.error());
    Outcome { succeeded: answers.accepted, error }
}

/// Calls the echo agents over HTTP, one call at a time.
pub(crate) struct Caller(Http);

impl Requester for Caller {
    async fn request(&mut self, body: &str, count: usize) -> anyhow::Result<(Answers, Response)> {
        assert_eq!(count, 1, "HTTP has no batches of calls");
        let (response, mut answers) =
            (self.0.post("/v1/call/echo", "", body).await?, Answers::default());
        answers.count(1, response.status, response.has_retry_after);
        assert!(answers.accepted == 0 || response.body == body.as_bytes(), "the echo differs");
        Ok((answers, response))
    }
}

impl Sender for Caller {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        Ok(outcome(count, self.request(body, count).await?))
    }
}

/// Calls the echo agents on a native stream, with a batch of calls in each write.
pub(crate) struct Pipeline {
    socket: Socket,
    /// The next call, which is reused.
    frame: ClientFrame,
}

impl Pipeline {
    async fn open(mut http: Http) -> anyhow::Result<Self> {
        let upgrade = format!("Connection: upgrade\r\nUpgrade: {PROTOCOL}\r\n\r\n");
        let request = format!("GET {PATH} HTTP/1.1\r\n{}{upgrade}", http.headers);
        http.socket.put(&[request.as_bytes()]);
        let response = http.response().await?;
        ensure!(response.status == 101, response.error());
        let spec = CallSpec {
            namespace: "default".to_owned(),
            capabilities: vec!["echo".to_owned()],
            content_type: "application/octet-stream".to_owned(),
            body: Bytes::new(),
            deadline_ms: 10_000,
            idempotent: false,
            trace: TraceId(1),
            parent: None,
            key: None,
            broadcast: None,
            hints: None,
            http: None,
        };
        let frame = ClientFrame::Call { id: 0, spec: Box::new(spec), key: None };
        Ok(Self { socket: http.socket, frame })
    }
}

impl Sender for Pipeline {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        let body = Bytes::copy_from_slice(body.as_bytes());
        for _call in 0..count {
            if let ClientFrame::Call { id, spec, .. } = &mut self.frame {
                (*id, spec.trace, spec.body) = (*id + 1, TraceId(spec.trace.0 + 1), body.clone());
            }
            put_frame(&mut self.socket.output, &self.frame)?;
        }
        let (mut outcome, mut pending) = (Outcome::default(), count);
        while pending > 0 {
            match take_frame(&mut self.socket.input)? {
                None => self.socket.exchange().await?,
                Some(heartbeat) if heartbeat.is_empty() => {}
                Some(frame) => {
                    let ServerFrame::Called(_id, result) = read_frame(&frame)? else {
                        bail!("the response is not a call's")
                    };
                    outcome.add(result.inspect(|reply| assert_eq!(reply.body, body)));
                    pending -= 1;
                }
            }
        }
        Ok(outcome)
    }
}

/// Submits tasks over HTTP.
pub(crate) struct Submitter {
    http: Http,
    capability: &'static str,
    has_keys: bool,
    fairness_keys: u64,
    tasks: Arc<Mutex<Acknowledged>>,
}

#[derive(Deserialize)]
struct BatchAnswer {
    tasks: Vec<TaskAnswer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum TaskAnswer {
    Submitted(Submitted),
    Problem { status: usize, retry_after_ms: Option<u64> },
}

impl Requester for Submitter {
    async fn request(&mut self, body: &str, count: usize) -> anyhow::Result<(Answers, Response)> {
        static KEYS: AtomicU64 = AtomicU64::new(0);
        static TASKS: AtomicU64 = AtomicU64::new(0);
        let capability = self.capability;
        let task = || {
            let turn = TASKS.fetch_add(1, Ordering::Relaxed).checked_rem(self.fairness_keys);
            let key = turn.map(|key| format!(r#""fairness_key":"k{key}","#)).unwrap_or_default();
            format!(r#"{{{key}"capabilities":["{capability}"],"input":{{"text":"{body}"}}}}"#)
        };
        let json = match count {
            1 => task(),
            _ => {
                format!(r#"{{"tasks":[{}]}}"#, Vec::from_iter((0..count).map(|_| task())).join(","))
            }
        };
        let key = || format!("Idempotency-Key: {:032x}\r\n", KEYS.fetch_add(1, Ordering::Relaxed));
        let key = if self.has_keys { key() } else { String::new() };
        let response = self.http.post("/v1/tasks", &key, &json).await?;
        let mut answers = Answers::default();
        let tasks = if response.status >= 300 {
            answers.count(count, response.status, response.has_retry_after);
            Vec::new()
        } else if count > 1 {
            serde_json::from_slice::<BatchAnswer>(&response.body)?.tasks
        } else {
            vec![TaskAnswer::Submitted(serde_json::from_slice(&response.body)?)]
        };
        let mut acknowledged = self.tasks.lock();
        for task in tasks {
            match task {
                TaskAnswer::Submitted(task) => {
                    answers.accepted += 1;
                    acknowledged.submitted.push(task.id);
                }
                TaskAnswer::Problem { status, retry_after_ms } => {
                    answers.count(1, status, retry_after_ms.is_some());
                }
            }
        }
        Ok((answers, response))
    }
}

impl Sender for Submitter {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        Ok(outcome(count, self.request(body, count).await?))
    }
}
