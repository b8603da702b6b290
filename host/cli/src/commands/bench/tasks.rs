//! `quorate bench tasks`: submitters and workers on a queue and a capability of their own.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use quorate_client::{Client, ClientError};
use quorate_types::http::{Exchange, Registered, Registration, TaskReport};
use quorate_types::problem::ProblemKind;
use quorate_types::queue::TaskQuery;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::view::LeaseView;
use quorate_types::{Payload, TaskSpec, TaskState};

use super::Bench;
use crate::load::{Outcome, POLL_WAIT, Sender, Worker, sent_at};
use crate::output::warn;

/// A short retention bounds the records of a long run, and removes those of a killed one. This
/// is the shortest with which they move to disk, so that they never fill the shard's memory.
const RETENTION_MS: u64 = 60_000;

struct Submitter {
    client: Client,
    spec: TaskSpec,
}

impl Sender for Submitter {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        let input = Payload::Inline(Bytes::copy_from_slice(body.as_bytes()));
        let spec = TaskSpec { input, ..self.spec.clone() };
        if count == 1 {
            self.client.submit(spec).await?;
            return Ok(Outcome::all(1));
        }
        let results = self.client.submit_many(vec![spec; count]).await?;
        Ok(results.into_iter().map(|result| result.map_err(ClientError::Refused)).collect())
    }
}

#[derive(Clone)]
struct TaskWorker {
    client: Client,
    agent: Registered,
    leases: Vec<LeaseView>,
}

impl Worker for TaskWorker {
    async fn take(&mut self, max: usize) -> anyhow::Result<Vec<Instant>> {
        let Registered { id, incarnation } = self.agent;
        let grants = self.client.take(id, incarnation, &[], max.try_into()?, POLL_WAIT).await?;
        self.leases.clear();
        let mut submitted = Vec::new();
        for grant in grants {
            let Payload::Inline(input) = &grant.spec.input else { bail!("the input is a blob") };
            submitted.push(sent_at(input)?);
            self.leases.push(grant.lease);
        }
        Ok(submitted)
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        if let [lease] = self.leases.as_slice() {
            self.client.complete(lease.task, lease.token, Payload::default()).await?;
            return Ok(Outcome::all(1));
        }
        let mut exchange = Exchange::new(self.agent.incarnation, 0, 0);
        exchange.results =
            self.leases.iter().map(|one| TaskReport::new(one, Ok(Payload::default()))).collect();
        let receipts = self.client.exchange(self.agent.id, &exchange).await?.results;
        let problems = receipts.into_iter().map(|one| one.problem.map(ClientError::Refused));
        Ok(problems.map(|problem| problem.map_or(Ok(()), Err)).collect())
    }
}

pub(super) async fn run(bench: &mut Bench, workers: usize) -> anyhow::Result<()> {
    let registered = join_all((0..workers).map(|number| register(bench, number))).await;
    let workers: Vec<_> = registered.iter().flatten().cloned().collect();
    if let Some(error) = registered.into_iter().find_map(Result::err) {
        // The first error is the one to report.
        deregister(&workers).await.ok();
        return Err(error);
    }
    let spec = TaskSpec {
        namespace: bench.namespace.clone(),
        queue: bench.name.clone(),
        capabilities: vec![bench.name.clone()],
        retention_ms: RETENTION_MS,
        ..TaskSpec::default()
    };
    let submitter = |number| Submitter { client: bench.node(number).clone(), spec: spec.clone() };
    let (submitters, polling): (Vec<_>, _) =
        ((0..bench.clients).map(submitter).collect(), workers.clone());
    let target = format!("{} workers on the queue `{}`", workers.len(), bench.name);
    let result =
        bench.measure("tasks", target, async move |run| run.tasks(submitters, polling).await).await;

    let is_drained = bench.summary.as_ref().is_some_and(|summary| summary.failed == 0);
    let cleaned = clean_up(bench, &workers, is_drained).await;
    cleaned.with_context(|| format!("cannot remove the workers and tasks of `{}`", bench.name))?;
    result
}

async fn register(bench: &Bench, number: usize) -> anyhow::Result<TaskWorker> {
    let (name, slots) = (format!("{}-{number}", bench.name), bench.plan.batch.try_into()?);
    let mut worker = Registration::new(name, [&bench.name], slots);
    worker.namespace = Some(bench.namespace.clone());
    let client = bench.node(number).clone();
    let agent = client.register_worker(&worker).await?;
    Ok(TaskWorker { client, agent, leases: Vec::new() })
}

async fn deregister(workers: &[TaskWorker]) -> anyhow::Result<()> {
    let requests =
        workers.iter().map(|one| one.client.deregister(one.agent.id, one.agent.incarnation));
    // A registration has already ended if its node failed.
    let has_ended = |error: &ClientError| {
        matches!(error.kind(), Some(ProblemKind::NotFound | ProblemKind::Conflict))
    };
    let mut errors = join_all(requests).await.into_iter().filter_map(Result::err);
    errors.find(|error| !has_ended(error)).map_or(Ok(()), |error| Err(error.into()))
}

async fn clean_up(bench: &Bench, workers: &[TaskWorker], is_drained: bool) -> anyhow::Result<()> {
    deregister(workers).await?;
    if !is_drained {
        cancel_waiting(bench).await?;
    }
    match bench.node(0).remove_tasks(&bench.namespace, None, Some(&bench.name)).await {
        Ok(_counts) => {}
        Err(error) if error.kind() == Some(ProblemKind::Forbidden) => {
            warn("this token may not remove tasks; the finished ones expire in a minute");
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

async fn cancel_waiting(bench: &Bench) -> anyhow::Result<()> {
    let client = bench.node(0);
    for state in [TaskState::Leased, TaskState::Retrying, TaskState::Queued] {
        let (namespace, queue) = (bench.namespace.clone(), Some(bench.name.clone()));
        let filter = TaskFilter { namespace, state: Some(state), queue, cursor: None, limit: 100 };
        let query = TaskQuery::from(filter);
        loop {
            let tasks = client.find_tasks(&query, Consistency::Linearizable).await?.tasks;
            if tasks.is_empty() {
                break;
            }
            let cancels = tasks.iter().map(|task| client.cancel_within(task.id, Duration::ZERO));
            try_join_all(cancels).await?;
        }
    }
    Ok(())
}
