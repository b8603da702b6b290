//! Single tasks from producers that share one Rust client, which merges their submissions.

use std::sync::Arc;
use std::time::Instant;

use anyhow::bail;
use futures::FutureExt as _;
use parking_lot::Mutex;
use quorate_cli::load::{Outcome, POLL_WAIT, Plan, Report, Run, Sender, Worker, sent_at};
use quorate_client::Client;
use quorate_types::http::{Registration, TaskReport};
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::{Payload, TaskId, TaskSpec};
use tokio::time::timeout;

use crate::quorate::{CAPABILITY, NODES, Quorate, StreamWorker};

const SLOTS: u32 = 64;

type Ids = Arc<Mutex<Vec<TaskId>>>;

struct Producer(Client, Ids);

impl Sender for Producer {
    async fn send(&mut self, body: &str, _count: usize) -> anyhow::Result<Outcome> {
        let (capabilities, input) = (vec![CAPABILITY.to_owned()], body.to_owned().into());
        let spec = TaskSpec { capabilities, input: Payload::Inline(input), ..TaskSpec::default() };
        let submitted = self.0.submit(spec).await?;
        self.1.lock().push(submitted.id);
        Ok(Outcome::all(1))
    }
}

/// Takes and reports as many tasks as are ready, as the Rust worker does.
struct Streaming {
    stream: StreamWorker,
    leases: Vec<LeaseView>,
    completed: Ids,
}

impl Worker for Streaming {
    async fn take(&mut self, _max: usize) -> anyhow::Result<Vec<Instant>> {
        let mut work = timeout(POLL_WAIT, self.stream.next_work()).await.ok();
        let mut submitted = Vec::new();

        while let Some(delivery) = work {
            for LeaseGrant { lease, spec, .. } in delivery?.leases {
                let Payload::Inline(input) = spec.input else { bail!("the input is a blob") };
                submitted.push(sent_at(&input)?);
                self.leases.push(lease);
            }
            work = self.stream.next_work().now_or_never();
        }
        Ok(submitted)
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        let leases = std::mem::take(&mut self.leases);
        let report = |lease| TaskReport::new(lease, Ok(Payload::default()));
        self.stream.finish(leases.iter().map(report).collect()).await?;

        self.completed.lock().extend(leases.iter().map(|lease| lease.task));
        Ok(Outcome::all(leases.len()))
    }
}

pub(crate) async fn run(quorate: &Quorate, clients: usize, plan: Plan) -> anyhow::Result<Report> {
    let local = &quorate.cluster.local;
    let client = quorate.cluster.client(local.urls());
    let submitted = Ids::default();
    let completed = Ids::default();

    let mut agents = Vec::new();
    let mut workers = Vec::new();
    for (node, url) in local.urls().iter().enumerate() {
        let registration = Registration::new(format!("worker-{node}"), [CAPABILITY], SLOTS);
        let agent = quorate.client(node).register_worker(&registration).await?;
        let stream = StreamWorker::open(url, local.token(), agent, SLOTS).await?;
        agents.push(agent);
        workers.push(Streaming { stream, leases: Vec::new(), completed: Arc::clone(&completed) });
    }

    // As many tasks are unfinished as with one worker per producer.
    let run = Run::start(plan).with_wider_window(clients.saturating_sub(NODES));
    let producer = |_number| Producer(client.clone(), Arc::clone(&submitted));
    let report = run.tasks((0..clients).map(producer).collect(), workers).await?;

    for agent in agents {
        client.deregister(agent.id, agent.incarnation).await?;
    }
    quorate.note_submitted(&submitted.lock());
    quorate.note_completed(&completed.lock());
    Ok(report)
}
