//! `quorate task cancel`: cancels tasks, waits briefly for their compensations, and says what remains.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use quorate_client::ClientError;
use quorate_types::queue::{TaskQuery, TaskSearch};
use quorate_types::run::CancelOutcome;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::workflow::WorkflowSummary;
use quorate_types::{TaskId, TaskState};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::change::Refusals;
use super::duration_text;
use super::failures::TREE_MAX;
use super::run::Failure;
use crate::args::task::TaskSelection;
use crate::commands::{Session, prior_state};
use crate::deadline;
use crate::output::{notice, warn};

/// Enough for a compensation of a few requests. A longer one goes on without the command.
const WAIT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The cancel of a running task may take seconds, so several are sent at once.
const REQUESTS_MAX: usize = 32;
/// The remaining tasks that the command describes. It only counts the others.
const DESCRIBED_MAX: usize = 10;
/// The remaining tasks of a filter that the command counts.
const SEARCHED_MAX: u32 = 1000;

impl Session<'_> {
    /// Without `grace`, compensations have no time limit.
    pub(super) async fn cancel(
        &self,
        selection: &TaskSelection,
        grace: Option<Duration>,
    ) -> anyhow::Result<()> {
        if selection.ids.is_empty() {
            self.cancel_matching(&self.query_of(selection), grace).await
        } else {
            self.cancel_each(&selection.ids, grace).await
        }
    }

    async fn cancel_each(&self, ids: &[TaskId], grace: Option<Duration>) -> anyhow::Result<()> {
        let mut refused = Refusals::of(ids);
        let mut accepted = Vec::new();
        let requests = stream::iter(ids).map(|id| self.send_cancel(*id, grace));
        let mut answers = requests.buffered(REQUESTS_MAX);
        while let Some(answer) = answers.next().await {
            accepted.extend(refused.tolerate(answer)?);
        }

        let until = Instant::now() + WAIT;
        let mut remaining = Vec::new();
        for id in accepted {
            remaining.extend(await_end(until, async || self.remaining_of(id).await).await);
            self.print_outcome(id).await?;
        }

        // A task may be named together with its parent.
        remaining.sort_unstable();
        remaining.dedup();
        self.describe_remaining(&remaining, grace).await;
        refused.check("cancelled", &self.namespace_flag())
    }

    async fn send_cancel(&self, id: TaskId, grace: Option<Duration>) -> anyhow::Result<TaskId> {
        self.check_task_namespace(id, false).await?;
        let before = prior_state(self.client.task(id, Linearizable).await)?;

        match grace {
            Some(grace) => self.client.cancel_within(id, grace).await?,
            None => self.client.cancel(id).await?,
        }

        if before.is_ok_and(|before| before.task.state == TaskState::Cancelled) {
            warn(format!("{id} was already cancelled"));
        }
        Ok(id)
    }

    async fn print_outcome(&self, id: TaskId) -> anyhow::Result<()> {
        // A task without retention is gone as soon as it has ended.
        let found = prior_state(self.client.task_with_workflow(id, Linearizable).await)?.ok();
        let state = found.as_ref().map_or(TaskState::Cancelled, |found| found.task.task.state);
        let outcome = found.and_then(|found| found.run?.cancel?.outcome);

        let text = match state {
            TaskState::Cancelled => "cancelled",
            TaskState::Completed => "completed, because its handler went on to return a result",
            TaskState::DeadLetter => "ended as a dead letter",
            TaskState::Queued | TaskState::Leased | TaskState::Retrying => "is being cancelled",
        };
        let is_cancelled = state == TaskState::Cancelled || !state.is_final();
        let printed = json!({ "id": id, "cancelled": is_cancelled, "state": state });
        self.output.emit(&printed, |_| format!("{id} {text}"))?;

        if matches!(outcome, Some(CancelOutcome::Failed | CancelOutcome::OutOfTime)) {
            warn(format!("{id} has not finished its compensation; see `quorate task why {id}`"));
        }
        Ok(())
    }

    /// The task and its descendants, as far as they are still being cancelled.
    async fn remaining_of(&self, id: TaskId) -> Result<Vec<TaskId>, ClientError> {
        let tree = self.client.tree(id, TREE_MAX, Linearizable).await?;
        let remaining = tree.tasks.iter().filter(|it| remains(it.state, it.workflow.as_ref()));
        Ok(remaining.map(|task| task.id).collect())
    }

    async fn cancel_matching(
        &self,
        query: &TaskQuery,
        grace: Option<Duration>,
    ) -> anyhow::Result<()> {
        let counts = match grace {
            Some(grace) => self.client.cancel_matching(query, grace).await?,
            None => self.client.cancel_all(query).await?,
        };

        let mut remaining = Vec::new();
        if counts.count > 0 && grace != Some(Duration::ZERO) {
            let until = Instant::now() + WAIT;
            remaining = await_end(until, async || self.remaining_among(query).await).await;
        }

        let tasks = if counts.count == 1 { "task" } else { "tasks" };
        self.output.emit(&counts, |counts| format!("{} {tasks} cancelled", counts.count))?;
        self.describe_remaining(&remaining, grace).await;
        Ok(())
    }

    /// The matching tasks that are still being cancelled, in any state, because a cancel wakes them.
    async fn remaining_among(&self, query: &TaskQuery) -> Result<Vec<TaskId>, ClientError> {
        let mut search = TaskSearch::from(query.clone());
        search.query.filter.state = None;
        search.query.filter.limit = SEARCHED_MAX;
        search.cancelling = Some(true);

        let page = self.client.search_tasks(&search, Linearizable).await?;
        Ok(page.tasks.iter().map(|found| found.task.id).collect())
    }

    async fn describe_remaining(&self, remaining: &[TaskId], grace: Option<Duration>) {
        if remaining.is_empty() {
            return;
        }

        let (described, others) = remaining.split_at(remaining.len().min(DESCRIBED_MAX));
        let limit = grace.map_or(String::new(), |it| format!(" within {}", duration_text(it)));
        for &id in described {
            let reason = self.wait_reason(id).await.map_or(String::new(), |it| format!(": {it}"));
            notice(&format!("note: {id} has yet to compensate{limit}{reason}"));
        }
        if !others.is_empty() {
            notice(&format!("note: so have {} more tasks", others.len()));
        }

        let ids: Vec<_> = described.iter().map(TaskId::to_string).collect();
        notice(&format!("next: to follow it: quorate task watch {}", ids[0]));
        notice(&format!(
            "next: to end at once, without the rest of the compensation: quorate task cancel {} \
             --grace 0",
            ids.join(" ")
        ));
    }

    /// The reason is optional, so errors are ignored.
    async fn wait_reason(&self, id: TaskId) -> Option<String> {
        let found = self.client.task_with_workflow(id, Linearizable).await.ok()?;
        if let Some(failure) = Failure::of(&found.task.task, found.run.as_ref()) {
            return Some(failure.summary);
        }
        self.client.why(id, Linearizable).await.ok()?.why.waits
    }
}

fn remains(state: TaskState, workflow: Option<&WorkflowSummary>) -> bool {
    !state.is_final() && workflow.is_some_and(|workflow| workflow.cancelling)
}

/// Returns the tasks that `find` still returns at `until`, or at the command's own time limit.
async fn await_end(
    until: Instant,
    find: impl AsyncFn() -> Result<Vec<TaskId>, ClientError>,
) -> Vec<TaskId> {
    let mut remaining = Vec::new();
    // The cancel is committed, whether or not its progress can be read.
    while let Ok(found) = find().await {
        remaining = found;
        if remaining.is_empty() || until <= Instant::now() || deadline::has_passed() {
            break;
        }
        sleep(CHECK_INTERVAL).await;
    }
    remaining
}
