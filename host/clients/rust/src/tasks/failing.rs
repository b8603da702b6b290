//! Tells a caller who waits for a task that a failure is holding it up.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use quorate_types::query::Consistency::Stale;
use quorate_types::session::SessionId;
use quorate_types::view::TaskView;
use quorate_types::{TaskId, TaskState};
use quorate_worker::{Level, Log};
use tokio::time::sleep;

use super::workflows::WithWorkflow;
use crate::client::Client;
use crate::log;

/// The time between two looks at one task.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// The least time between two looks of one client, however many tasks it waits for.
const LOOK_SPACING: Duration = Duration::from_millis(200);
/// The descendants among which a look searches.
const TREE_TASKS_MAX: u32 = 100;

/// A task's failure or pause.
struct Failure {
    what: String,
    reason: String,
}

impl Client {
    /// Reports the first failure that holds the task up. A watch would not show that of another task.
    pub(super) async fn report_failure(&self, id: TaskId) -> Infallible {
        let Failure { what, reason } = loop {
            sleep(LOOK_INTERVAL).await;
            let _looking = self.0.waits.looking.lock().await;

            // Most waits end before their first look, and should not pay for its size.
            if let Some(failure) = Box::pin(self.find_failure(id)).await {
                break failure;
            }
            sleep(LOOK_SPACING).await;
        };

        let message = format!("still waiting, but {what}");
        log::write(Log { level: Level::Report, subject: id.to_string(), message, reason });
        pending().await
    }

    /// Looks at the task, or at the turn ahead of it, and then at its descendants.
    async fn find_failure(&self, id: TaskId) -> Option<Failure> {
        let mut read = self.look_at(id).await?;
        if let Some(session) = SessionId::of(&read.task.spec).filter(|_id| read.task.attempts == 0)
        {
            let handle = self.session(session.capability(), session.name());
            let info = handle.in_namespace(session.namespace()).info(Stale).await.ok()?;
            read = self.look_at(info.current?).await?;
        }

        let own = failure_of(&read);
        if own.is_some() || read.waiting.is_none() {
            return own;
        }

        let tree = self.tree_with_skipped(read.task.id, TREE_TASKS_MAX, Stale).await.ok()?.tree;
        let failing = tree.tasks.iter().find(|task| task.state == TaskState::Retrying)?;
        failure_of(&self.look_at(failing.id).await?)
    }

    /// The wait itself reports a cluster that is unavailable.
    async fn look_at(&self, id: TaskId) -> Option<WithWorkflow<TaskView>> {
        let WithWorkflow { task, workflow, waiting, run } =
            self.task_with_workflow(id, Stale).await.ok()?;
        Some(WithWorkflow { task: task.task, workflow, waiting, run })
    }
}

fn failure_of(read: &WithWorkflow<TaskView>) -> Option<Failure> {
    let TaskView { id, state, failures, error, .. } = &read.task;
    let run = read.run.as_ref();

    let (what, reason) = if run.is_some_and(|run| run.paused.is_some()) {
        (format!("task {id} is paused"), error.as_ref()?)
    } else if let Some(failing) = run.and_then(|run| run.failing.as_ref()) {
        (format!("in task {id}, the step `{}` has failed", failing.step), &failing.error)
    } else if *failures > 0 && !state.is_final() {
        (format!("an attempt of task {id} has failed"), error.as_ref()?)
    } else {
        return None;
    };
    Some(Failure { what, reason: reason.clone() })
}
