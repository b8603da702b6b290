//! Replays the cluster's waiting runs against a worker's functions, without any step or write.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_types::problem::ProblemKind;
use quorate_types::query::{Consistency, TaskFilter};
use quorate_types::queue::TaskQuery;
use quorate_types::view::TaskView;
use quorate_types::{TaskId, TaskState, Token};
use tokio::time::timeout;

use super::Functions;
use super::failure::JobError;
use super::job::Job;
use super::persist::{OnOutage, load};
use super::slots::Slots;
use super::workflow::{Attempt, Link, Mode, OpenRun, Run, TurnState};
use crate::client::Client;
use crate::error::ClientError;
use crate::tasks::sessions::labelled_session;
use crate::tasks::workflows::WithWorkflow;

/// The runs that are replayed at a time.
const RUNS_MAX: usize = 16;
const PAGE_TASKS: u32 = 1000;
/// The time in which a replay has to reach the end of its journal.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(60);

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
    let link = Arc::new(Link::new(client.clone()));
    let runs = waiting_runs(client, namespace, functions).await?;
    let check_one = |task| check_one(client, &link, functions, task);

    let checks: Vec<_> = runs.into_values().map(check_one).collect();
    let found: Vec<_> = stream::iter(checks).buffered(RUNS_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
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

async fn check_one(
    client: &Client,
    link: &Arc<Link>,
    functions: &Functions,
    listed: WithWorkflow<TaskView>,
) -> Result<Option<ReplayProblem>, ClientError> {
    let task = &listed.task;
    let Ok((capability, _served)) = functions.find(&task.spec.capabilities) else {
        return Ok(None);
    };

    let replayed = timeout(REPLAY_TIMEOUT, replay(client, link, functions, task)).await;
    let (reason, is_about_events) = match replayed {
        Ok(Ok(run)) => match event_mismatch(&run, &listed) {
            Some(mismatch) => (mismatch, true),
            None => return Ok(None),
        },
        Ok(Err(error)) => (error.to_string(), false),
        Err(_elapsed) => {
            let limit = REPLAY_TIMEOUT;
            (format!("the replay did not reach the end of the journal within {limit:?}"), false)
        }
    };

    // The task may have been removed during its replay, or have woken up and emitted more.
    let now = match client.task_with_workflow(task.id, Consistency::Linearizable).await {
        Err(error) if error.kind() == Some(ProblemKind::NotFound) => return Ok(None),
        read => read?,
    };
    let has_woken = now.waiting.is_none() || now.task.task.attempts != task.attempts;
    if is_about_events && has_woken {
        return Ok(None);
    }
    Ok(Some(ReplayProblem { id: task.id, capability: capability.clone(), reason }))
}

/// Only a suspended run has stored every event that its replay should emit.
fn event_mismatch(replayed: &Run, listed: &WithWorkflow<TaskView>) -> Option<String> {
    listed.waiting.as_ref()?;
    let run = listed.run.as_ref()?;
    replayed.event_mismatch(run.stored_outside_steps?, run.version.as_deref())
}

async fn replay(
    client: &Client,
    link: &Arc<Link>,
    functions: &Functions,
    task: &TaskView,
) -> Result<Arc<Run>, JobError> {
    let spec = &task.spec;
    let (capability, served) = functions.find(&spec.capabilities)?;
    // No lease has the token 0, so the cluster would refuse any write.
    let token = Token(0);
    let number = task.attempts.saturating_add(1);
    let turn = labelled_session(spec).and_then(TurnState::without_lease);
    let attempt = Attempt {
        task: task.id,
        spec,
        token,
        is_replay: number > 1,
        mode: Mode::Check,
        pauses: functions.pauses(capability),
        has_run_features: true,
        version: functions.version.as_deref(),
        turn,
    };
    let open = Run::open(link, attempt);
    let OpenRun(run) = &open;

    let job = Job {
        data: load(client, spec.input.clone(), OnOutage::Defer).await?,
        id: task.id.to_string(),
        capability: capability.clone(),
        content_type: spec.content_type.clone(),
        attempt: number,
        token: Some(token),
        labels: spec.labels.clone(),
        run: Some(Arc::clone(run)),
        ..Job::default()
    };
    let slot = Slots::new(1).take().await;
    let function = async {
        let outcome = slot.run(Arc::clone(&served.function), job).await;
        run.finish(outcome).await.map(drop)
    };

    tokio::select! {
        biased;
        ended = function => ended?,
        verdict = run.write_until_suspended(None) => verdict?,
    }
    Ok(open.end())
}
