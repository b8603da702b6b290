//! Reports the failures that hold a task up, while a command waits for that task.
//!
//! A run that fails is retried and then pauses, so its wait would not end. The failure may also be
//! that of a child, of a dependency, or of an earlier turn of its session.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};

use quorate_client::{ClientError, WithWorkflow};
use quorate_types::http::TaskResponse;
use quorate_types::service::Consistency;
use quorate_types::workflow::{TreeTask, note};
use quorate_types::{TaskId, TaskState};

use super::run::Failure;
use crate::commands::Session;
use crate::deadline;
use crate::exit::{Exit, fatal};
use crate::output::notice;

/// The interval between searches grows with the wait, within these bounds.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(3);
/// The tasks that one search reads. The failures of further children are not reported.
const READS_MAX: usize = 16;
/// The most tasks that the API returns of one tree.
pub(super) const TREE_MAX: u32 = 1000;
/// A step whose error differs at each try is reported no more often than this.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

impl Session<'_> {
    /// Runs `wait`, and meanwhile prints the failures of the task on standard error. If the command
    /// times out during a failure, its error names that failure.
    pub(super) async fn showing_failures(
        &self,
        id: TaskId,
        wait: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let latest = RefCell::new(None);
        let timed_out = async {
            deadline::reached().await;
            let Some(Failure { task, summary, .. }) = latest.take() else { return pending().await };

            let message = format!("{}: {summary}", deadline::error());
            fatal(Exit::NoQuorum, message, format!("quorate task why {task}"))
        };

        tokio::select! {
            biased;
            result = wait => result,
            error = timed_out => Err(error),
            never = self.report_failures(id, &latest) => match never {},
        }
    }

    async fn report_failures(&self, id: TaskId, latest: &RefCell<Option<Failure>>) -> Infallible {
        let started = Instant::now();
        let mut reported: BTreeMap<TaskId, (Failure, Instant)> = BTreeMap::new();
        loop {
            tokio::time::sleep((started.elapsed() / 4).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
            // The wait itself reports a cluster that is unavailable.
            let Ok(failures) = self.find_failures(id).await else { continue };
            latest.replace(failures.first().cloned());

            for failure in failures {
                let is_known = reported.get(&failure.task).is_some_and(|(before, at)| {
                    before.place == failure.place
                        && (before.error == failure.error || at.elapsed() < REPEAT_INTERVAL)
                });
                if !is_known {
                    notice(&format!("warning: {}", failure.summary));
                    failure.next.iter().for_each(|next| notice(&format!("next: {next}")));
                    reported.insert(failure.task, (failure, Instant::now()));
                }
            }
        }
    }

    /// The failure of a task, and then those of the tasks that it waits for.
    async fn find_failures(&self, id: TaskId) -> Result<Vec<Failure>, ClientError> {
        let mut failures = Vec::new();
        // A descendant is found together with its own descendants.
        let mut unread = VecDeque::from([(id, false)]);
        for _read in 0..READS_MAX {
            let Some((id, is_descendant)) = unread.pop_front() else { break };
            let found = self.client.task_with_workflow(id, Consistency::Stale).await?;
            let task = &found.task.task;
            if task.state.is_final() {
                continue;
            }

            failures.extend(Failure::of(task, found.run.as_ref()));
            let has_pending = found.workflow.as_ref().is_some_and(|it| it.settled < it.entries);
            if task.attempts == 0 && has_pending || task.spec.session.is_some() {
                unread.extend(self.predecessors(&found).await?.into_iter().map(|it| (it, false)));
            }
            if task.attempts > 0 && has_pending && !is_descendant {
                unread.extend(self.descendants(id).await?.into_iter().map(|it| (it, true)));
            }
        }
        Ok(failures)
    }

    /// The tasks that must end before a task starts: its dependencies, or its session's current turn.
    async fn predecessors(
        &self,
        found: &WithWorkflow<TaskResponse>,
    ) -> Result<Vec<TaskId>, ClientError> {
        let task = &found.task.task;
        if task.state != TaskState::Queued {
            return Ok(Vec::new());
        }

        if let Some((capability, target)) =
            task.spec.capabilities.first().zip(task.spec.session.as_ref())
        {
            let session = self.client.session(capability, &target.name);
            let view = session.in_namespace(&task.spec.namespace).info(Consistency::Stale).await?;
            return Ok(view.current.into_iter().filter(|current| *current != task.id).collect());
        }

        let journal = self.client.journal_page(task.id, 0, Consistency::Stale).await?;
        let pending = journal.entries.iter().filter(|entry| entry.settled.is_none());
        Ok(pending.filter_map(|entry| entry.task).collect())
    }

    /// The descendants that may be failing, those that are known to be first.
    async fn descendants(&self, id: TaskId) -> Result<Vec<TaskId>, ClientError> {
        let awaits_retry = |task: &TreeTask| {
            let mut awaited = task.waiting.iter().flat_map(|waiting| &waiting.on);
            task.state == TaskState::Retrying || awaited.any(|name| name.starts_with(note::RETRY))
        };

        let mut tasks = self.client.tree(id, TREE_MAX, Consistency::Stale).await?.tasks;
        tasks.retain(|it| it.id != id && (it.state == TaskState::Leased || awaits_retry(it)));
        tasks.sort_by_key(|task| !awaits_retry(task));
        Ok(tasks.into_iter().map(|task| task.id).collect())
    }
}
