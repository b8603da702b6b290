//! `quorate task cancel`, `task retry` and `task rm`, by id or by filter.

use std::time::Duration;

use quorate_types::queue::TaskQuery;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::{TaskId, TaskState};
use serde_json::json;

use super::duration_text;
use crate::args::strings::to_strings;
use crate::args::task::TaskSelection;
use crate::commands::{Session, prior_state};
use crate::exit::{Exit, fatal};
use crate::output::{notice, warn};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change<'a> {
    Cancel { grace: Duration },
    Retry { from: Option<&'a str>, paused: bool },
    Remove { tree: bool },
}

impl Change<'_> {
    const fn done(self) -> &'static str {
        match self {
            Self::Cancel { .. } => "cancelled",
            Self::Retry { .. } => "retried",
            Self::Remove { .. } => "removed",
        }
    }
}

impl Session<'_> {
    pub(super) async fn change_tasks(
        &self,
        change: Change<'_>,
        selection: &TaskSelection,
    ) -> anyhow::Result<()> {
        if selection.ids.is_empty() {
            self.change_matching(change, selection).await?;
        } else {
            self.change_each(change, &selection.ids).await?;
        }
        if let Change::Cancel { grace } = change
            && !grace.is_zero()
        {
            let grace = duration_text(grace);
            notice(&format!("note: a handler that has started has {grace} to compensate"));
        }
        Ok(())
    }

    async fn change_matching(
        &self,
        change: Change<'_>,
        selection: &TaskSelection,
    ) -> anyhow::Result<()> {
        let filter = TaskFilter {
            namespace: self.global.namespace().to_owned(),
            state: selection.state.map(TaskState::from),
            queue: selection.queue.as_deref().map(str::to_owned),
            ..TaskFilter::default()
        };
        let labels = selection.labels.clone();
        let capabilities = to_strings(&selection.capabilities);
        let query = TaskQuery { labels, capabilities, ..filter.into() };
        let counts = match change {
            Change::Cancel { grace } => self.client.cancel_matching(&query, grace).await?,
            Change::Retry { paused: true, .. } => self.client.retry_paused(&query).await?,
            Change::Retry { .. } => self.client.retry_matching(&query).await?,
            Change::Remove { tree } => return self.remove_matching_tasks(&query, tree).await,
        };
        let tasks = if counts.count == 1 { "task" } else { "tasks" };
        self.output
            .emit(&counts, |counts| format!("{} {tasks} {}", counts.count, change.done()))?;
        if counts.skipped > 0 {
            let message = format!("{} more cannot be retried after their deadline", counts.skipped);
            notice(&format!("note: {message}; submit them again"));
        }
        Ok(())
    }

    /// Changes the tasks in order. A task that is missing or in the wrong state does not stop the
    /// others, and the first such error sets the exit code.
    async fn change_each(&self, change: Change<'_>, ids: &[TaskId]) -> anyhow::Result<()> {
        let mut exits = Vec::new();
        for &id in ids {
            let Err(error) = self.change_one(change, id).await else { continue };
            let (exit, _next) = crate::exit::classify(&error);
            if ids.len() == 1 || !matches!(exit, Exit::NotFound | Exit::Conflict) {
                return Err(error);
            }
            notice(&format!("error: {error:#}"));
            exits.push(exit);
        }
        let Some(exit) = exits.first() else { return Ok(()) };
        let message = format!("{} of {} tasks were not {}", exits.len(), ids.len(), change.done());
        Err(fatal(*exit, message, format!("quorate task ls{}", self.namespace_flag())))
    }

    async fn change_one(&self, change: Change<'_>, id: TaskId) -> anyhow::Result<()> {
        self.check_task_namespace(id, false).await?;
        match change {
            Change::Cancel { grace } => self.cancel(id, grace).await?,
            Change::Retry { from: None, .. } => self.client.retry_task(id).await?,
            Change::Retry { from: Some(step), .. } => self.client.retry_task_from(id, step).await?,
            Change::Remove { tree: false } => self.remove_single_task(id).await?,
            Change::Remove { tree: true } => return self.remove_task_tree(id).await,
        }
        let done = change.done();
        self.output.emit(&json!({ "id": id, done: true }), |_| format!("{id} {done}"))
    }

    async fn cancel(&self, id: TaskId, grace: Duration) -> anyhow::Result<()> {
        let before = prior_state(self.client.task(id, Consistency::Linearizable).await)?;
        self.client.cancel_within(id, grace).await?;
        if before.is_ok_and(|before| before.task.state == TaskState::Cancelled) {
            warn(format!("{id} was already cancelled"));
        }
        Ok(())
    }
}
