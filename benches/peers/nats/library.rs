//! Single tasks from producers that share one Rust client, which merges their submissions.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_cli::load::{Outcome, Plan, Report, Run, Sender, Worker};
use quorate_client::Client;
use quorate_types::{Payload, TaskId, TaskSpec};

use crate::quorate::{CAPABILITY, NODES, Quorate, TaskWorker};

const SLOTS: usize = 64;

struct Producer(Client, Arc<Mutex<Vec<TaskId>>>);

impl Sender for Producer {
    async fn send(&mut self, body: &str, _count: usize) -> anyhow::Result<Outcome> {
        let (capabilities, input) = (vec![CAPABILITY.to_owned()], body.to_owned().into());
        let spec = TaskSpec { capabilities, input: Payload::Inline(input), ..TaskSpec::default() };
        let submitted = self.0.submit(spec).await?;
        self.1.lock().push(submitted.id);
        Ok(Outcome::all(1))
    }
}

/// Takes and reports as many tasks as are ready, as the libraries' workers do.
struct Merging(TaskWorker);

impl Worker for Merging {
    async fn take(&mut self, _max: usize) -> anyhow::Result<Vec<Instant>> {
        self.0.take(SLOTS).await
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        self.0.complete().await
    }
}

pub(crate) async fn run(quorate: &Quorate, clients: usize, plan: Plan) -> anyhow::Result<Report> {
    let (client, ids) = (quorate.cluster.client(quorate.cluster.local.urls()), Arc::default());
    let producers =
        (0..clients).map(|_number| Producer(client.clone(), Arc::clone(&ids))).collect();
    let load = async move |workers: Vec<TaskWorker>| {
        // As many tasks are unfinished as with one worker per producer.
        let run = Run::start(plan).with_wider_window(clients.saturating_sub(NODES));
        run.tasks(producers, workers.into_iter().map(Merging).collect()).await
    };
    let report = quorate.with_workers(NODES, SLOTS, load).await;
    quorate.note_submitted(&ids.lock());
    report
}
