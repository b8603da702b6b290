//! The workloads on NATS: request-reply to a queue group, and a JetStream work queue.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context as _, anyhow, ensure};
use quorate_cli::load::{Outcome, POLL_WAIT, Plan, Report, Run, Sender, Worker, sent_at};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::TIMEOUT;
use crate::nats::{Connection, Message, Nats, SERVERS, Storage};

const ECHO: &str = "echo";
const TASKS: &str = "tasks";
const PULL: &[u8] = b"$JS.API.CONSUMER.MSG.NEXT.tasks.workers";
/// The subscription on which a worker gets its tasks.
const DELIVERIES: &str = "2";

/// The API subjects and bodies that create the queue. Acknowledgments in flight are not limited.
const WORK_QUEUE: [(&str, &str); 2] = [
    (
        "$JS.API.STREAM.CREATE.tasks",
        r#"{"name":"tasks","subjects":["tasks"],"retention":"workqueue","storage":"file","num_replicas":3}"#,
    ),
    (
        "$JS.API.CONSUMER.DURABLE.CREATE.tasks.workers",
        r#"{"stream_name":"tasks","config":{"durable_name":"workers","ack_policy":"explicit","max_ack_pending":-1}}"#,
    ),
];

pub(crate) struct Peer {
    pub(crate) nats: Nats,
    _responders: JoinSet<()>,
}

impl Peer {
    /// Starts the servers with a work queue, or else with one responder each.
    pub(crate) async fn start(storage: Storage) -> anyhow::Result<Self> {
        let nats = Nats::start(storage).context("install nats-server, or set NATS_SERVER")?;
        let mut responders = JoinSet::new();
        if matches!(storage, Storage::Files | Storage::SyncedFiles) {
            for (subject, body) in WORK_QUEUE {
                Requester::connect(&nats, 0, subject).await.until_answered(body).await?;
            }
        } else {
            for server in 0..SERVERS {
                responders.spawn(respond(nats.connect(server).await));
            }
            for server in 0..SERVERS {
                Requester::connect(&nats, server, ECHO).await.until_answered("ready").await?;
            }
        }
        Ok(Self { nats, _responders: responders })
    }

    pub(crate) async fn run_calls(&self, clients: usize, plan: Plan) -> anyhow::Result<Report> {
        let callers = self.requesters(clients, ECHO).await?;
        Run::start(plan).requests(callers).await
    }

    pub(crate) async fn run_tasks(&self, clients: usize, plan: Plan) -> anyhow::Result<Report> {
        let submitters = self.requesters(clients, TASKS).await?;
        let mut workers = Vec::new();
        for number in 0..clients {
            workers.push(Consumer::connect(&self.nats, number).await);
        }
        for worker in &mut workers {
            worker.acks.connection.flush().await?;
        }
        // The servers need a moment to tell each other of the subscriptions.
        sleep(POLL_WAIT).await;
        Run::start(plan).tasks(submitters, workers).await
    }

    async fn requesters(
        &self,
        count: usize,
        subject: &'static str,
    ) -> anyhow::Result<Vec<Requester>> {
        let mut requesters = Vec::new();
        for number in 0..count {
            let mut requester = Requester::connect(&self.nats, number, subject).await;
            requester.connection.flush().await?;
            requesters.push(requester);
        }
        Ok(requesters)
    }
}

/// Answers all requests that have arrived with one write.
async fn respond(mut connection: Connection) {
    connection.subscribe(&format!("{ECHO} responders 1"));
    while let Ok(request) = connection.receive().await {
        connection.publish(request.reply_to(), "", request.body(), 1);
    }
}

/// Sends requests to one subject.
struct Requester {
    connection: Connection,
    subject: &'static str,
    inbox: String,
}

impl Requester {
    async fn connect(nats: &Nats, number: usize, subject: &'static str) -> Self {
        static INBOXES: AtomicU64 = AtomicU64::new(0);
        let inbox = format!("inbox.{}", INBOXES.fetch_add(1, Ordering::Relaxed));
        let mut connection = nats.connect(number).await;
        connection.subscribe(&format!("{inbox} 1"));
        Self { connection, subject, inbox }
    }

    /// Repeats a request until the cluster has formed and answers it.
    async fn until_answered(mut self, body: &str) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            let answer = timeout(4 * POLL_WAIT, self.send(body, 1)).await;
            if matches!(answer, Ok(Ok(Outcome { succeeded: 1, .. }))) {
                return Ok(());
            }
            ensure!(started.elapsed() < TIMEOUT, "{} is not answered: {answer:?}", self.subject);
            sleep(POLL_WAIT).await;
        }
    }

    fn check(&self, request: &str, reply: &Message) -> anyhow::Result<()> {
        let body = reply.body();
        let is_success = match self.subject {
            ECHO => body == request.as_bytes(),
            TASKS => body.starts_with(br#"{"stream":"#),
            _api => String::from_utf8_lossy(body).contains(r#""created":"#),
        };
        if is_success { Ok(()) } else { Err(anyhow!("NATS: {}", String::from_utf8_lossy(body))) }
    }
}

impl Sender for Requester {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        self.connection.publish(self.subject.as_bytes(), &self.inbox, body.as_bytes(), count);
        let mut outcome = Outcome::default();
        for _request in 0..count {
            let reply = self.connection.receive().await?;
            outcome.add(self.check(body, &reply));
        }
        Ok(outcome)
    }
}

/// A pull consumer whose acknowledgments are confirmed.
struct Consumer {
    acks: Requester,
    inbox: String,
    /// Tasks that are delivered and not yet acknowledged.
    delivered: Vec<Message>,
}

impl Consumer {
    async fn connect(nats: &Nats, number: usize) -> Self {
        let mut acks = Requester::connect(nats, number, TASKS).await;
        let inbox = format!("{}.tasks", acks.inbox);
        acks.connection.subscribe(&format!("{inbox} {DELIVERIES}"));
        Self { acks, inbox, delivered: Vec::new() }
    }

    async fn receive_batch(&mut self, max: usize) -> anyhow::Result<()> {
        while self.delivered.len() < max {
            let message = self.acks.connection.receive().await?;
            // A status ends a batch that is not full.
            if message.is_status() {
                break;
            }
            self.delivered.push(message);
        }
        Ok(())
    }
}

impl Worker for Consumer {
    async fn take(&mut self, max: usize) -> anyhow::Result<Vec<Instant>> {
        if self.delivered.is_empty() {
            // With both fields, a pull waits only for its first message, as Quorate's poll does.
            let pull =
                format!(r#"{{"batch":{max},"expires":{},"no_wait":true}}"#, POLL_WAIT.as_nanos());
            self.acks.connection.publish(PULL, &self.inbox, pull.as_bytes(), 1);
            // The server does not report every expiry.
            timeout(2 * POLL_WAIT, self.receive_batch(max)).await.unwrap_or(Ok(()))?;
        }
        self.delivered.iter().map(|task| sent_at(task.body())).collect()
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        let (Requester { connection, inbox, .. }, count) = (&mut self.acks, self.delivered.len());
        for task in self.delivered.drain(..) {
            connection.publish(task.reply_to(), inbox, b"+ACK", 1);
        }
        let mut confirmed = 0;
        while confirmed < count {
            let message = connection.receive().await?;
            if message.subscription() != DELIVERIES.as_bytes() {
                ensure!(!message.is_status(), "NATS: {}", String::from_utf8_lossy(message.body()));
                confirmed += 1;
            } else if !message.is_status() {
                // This task answers a pull that timed out.
                self.delivered.push(message);
            }
        }
        Ok(Outcome::all(count))
    }
}
