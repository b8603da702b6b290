//! Replays the cluster's waiting runs against a worker's functions, without any step or write.

use std::collections::BTreeMap;
use std::fmt;

use quorate_types::problem::ProblemKind;
use quorate_types::query::{Consistency, TaskFilter};
use quorate_types::queue::TaskQuery;
use quorate_types::view::{LeaseGrant, LeaseView, TaskView};
use quorate_types::{AgentId, Incarnation, PolicyEpoch, TaskId, TaskState, Token};
use quorate_worker::{Mismatch, StoredEvents};

use super::driver::{Running, exited};
use super::functions::Functions;
use crate::client::Client;
use crate::error::ClientError;
use crate::tasks::workflows::WithWorkflow;

/// The runs that are replayed at a time.
const RUNS_MAX: usize = 16;
const PAGE_TASKS: u32 = 1000;

/// A waiting run that would not continue faithfully. See
/// [`Worker::check_replay`](crate::Worker::check_replay).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplayProblem {
    /// The task.
    pub id: TaskId,
    /// The capability whose function was replayed.
    pub capability: String,
    /// The way in which the replay differs, with the names of the entries.
    pub reason: String,
}

impl fmt::Display for ReplayProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "task {} ({}): {}", self.id, self.capability, self.reason)
    }
}

pub(super) async fn check(
    client: &Client,
    namespace: &str,
    functions: &Functions,
) -> Result<Vec<ReplayProblem>, ClientError> {
    let mut runs = waiting_runs(client, namespace, functions).await?.into_values();
    let mut running =
        Running::start(client.clone(), functions.settings(), None, functions.starter()?);
    let mut replaying = BTreeMap::new();
    let mut problems = Vec::new();

    loop {
        for listed in runs.by_ref().take(RUNS_MAX - replaying.len()) {
            let job = running.core.with(|worker, now| {
                worker.check(now, grant_of(&listed.task), stored_events(&listed))
            });
            replaying.insert(job, listed.task);
        }
        if replaying.is_empty() {
            problems.sort_by_key(|problem: &ReplayProblem| problem.id);
            return Ok(problems);
        }

        let (job, verdict) = tokio::select! {
            Some(verdict) = running.verdicts.recv() => verdict,
            outcome = exited(&mut running.driver) => return outcome.map(|()| problems),
        };
        if let (Some(task), Err(mismatch)) = (replaying.remove(&job), verdict) {
            problems.extend(confirmed(client, functions, &task, mismatch).await?);
        }
    }
}

async fn waiting_runs(
    client: &Client,
    namespace: &str,
    functions: &Functions,
) -> Result<BTreeMap<TaskId, WithWorkflow<TaskView>>, ClientError> {
    let mut runs = BTreeMap::new();
    for state in [TaskState::Queued, TaskState::Retrying] {
        for capability in functions.capabilities() {
            let namespace = namespace.to_owned();
            let filter = TaskFilter {
                namespace,
                state: Some(state),
                limit: PAGE_TASKS,
                ..Default::default()
            };
            let mut query = TaskQuery { capabilities: vec![capability], ..filter.into() };
            loop {
                let page = client.find_with_workflows(&query, Consistency::Linearizable).await?;
                for found in page.tasks {
                    let has_entries =
                        found.workflow.as_ref().is_some_and(|summary| summary.entries > 0);
                    if has_entries && found.task.attempts > 0 {
                        runs.insert(found.task.id, found);
                    }
                }
                query.filter.cursor = page.cursor;
                if query.filter.cursor.is_none() {
                    break;
                }
            }
        }
    }
    Ok(runs)
}

/// The lease of the task's next attempt. None has the token 0, so the cluster would refuse any write.
fn grant_of(task: &TaskView) -> LeaseGrant {
    let lease = LeaseView {
        task: task.id,
        agent: AgentId::default(),
        incarnation: Incarnation::default(),
        token: Token(0),
        policy_epoch: PolicyEpoch::default(),
        term_ms: 0,
        attempt: task.attempts.saturating_add(1),
    };
    LeaseGrant { lease, spec: task.spec.clone(), state: None, journal: None }
}

fn stored_events(listed: &WithWorkflow<TaskView>) -> Option<StoredEvents> {
    listed.waiting.as_ref()?;
    let run = listed.run.as_ref()?;
    Some(StoredEvents { count: run.stored_outside_steps?, version: run.version.clone() })
}

/// The task may have been removed during its replay, or have woken up and emitted more.
async fn confirmed(
    client: &Client,
    functions: &Functions,
    task: &TaskView,
    mismatch: Mismatch,
) -> Result<Option<ReplayProblem>, ClientError> {
    let now = match client.task_with_workflow(task.id, Consistency::Linearizable).await {
        Err(error) if error.kind() == Some(ProblemKind::NotFound) => return Ok(None),
        read => read?,
    };
    let has_woken = now.waiting.is_none() || now.task.task.attempts != task.attempts;

    let reason = match mismatch {
        Mismatch::Events(_) if has_woken => return Ok(None),
        Mismatch::Events(reason) | Mismatch::Path(reason) => reason,
    };
    let served = functions.capabilities();
    let capability = task.spec.capabilities.iter().find(|name| served.contains(name));
    Ok(Some(ReplayProblem {
        id: task.id,
        capability: capability.cloned().unwrap_or_default(),
        reason,
    }))
}
