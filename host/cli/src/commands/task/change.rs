//! `quorate task retry` and `task rm`, by id or by filter.

use quorate_types::queue::TaskQuery;
use quorate_types::service::TaskFilter;
use quorate_types::{TaskId, TaskState};
use serde_json::json;

use crate::args::strings::to_strings;
use crate::args::task::TaskSelection;
use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::notice;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change<'a> {
    Retry { from: Option<&'a str>, paused: bool },
    SupplyResult { step: &'a str, result: &'a str },
    Remove { reports_unfinished: bool, keeps_children: bool },
}

impl Change<'_> {
    const fn done(self) -> &'static str {
        match self {
            Self::Retry { .. } | Self::SupplyResult { .. } => "retried",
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
            return self.change_matching(change, selection).await;
        }

        let mut refused = Refusals::of(&selection.ids);
        for &id in &selection.ids {
            refused.tolerate(self.change_one(change, id).await)?;
        }
        refused.check(change.done(), &self.namespace_flag())
    }

    pub(super) fn query_of(&self, selection: &TaskSelection) -> TaskQuery {
        let filter = TaskFilter {
            namespace: self.global.namespace().to_owned(),
            state: selection.state.map(TaskState::from),
            queue: selection.queue.as_deref().map(str::to_owned),
            ..TaskFilter::default()
        };
        let labels = selection.labels.clone();
        let capabilities = to_strings(&selection.capabilities);
        TaskQuery { labels, capabilities, ..filter.into() }
    }

    async fn change_matching(
        &self,
        change: Change<'_>,
        selection: &TaskSelection,
    ) -> anyhow::Result<()> {
        let query = self.query_of(selection);
        let counts = match change {
            Change::Retry { paused: true, .. } => self.client.retry_paused(&query).await?,
            Change::Retry { .. } => self.client.retry_matching(&query).await?,
            Change::SupplyResult { .. } => unreachable!("--result conflicts with every filter"),
            Change::Remove { reports_unfinished, .. } => {
                return self.remove_matching_tasks(&query, reports_unfinished).await;
            }
        };
        let tasks = if counts.count == 1 { "task" } else { "tasks" };
        self.output
            .emit(&counts, |counts| format!("{} {tasks} {}", counts.count, change.done()))?;
        if counts.skipped > 0 {
            let reason = if matches!(change, Change::Retry { paused: true, .. }) {
                "are past their deadline, have paused after a step's effect, or have a step in doubt; \
                 `quorate task why ID` tells which, and how to go on"
            } else {
                "cannot be retried after their deadline, after a later turn of their session, or with \
                 a step in doubt; `quorate task retry ID` tells which"
            };
            notice(&format!("note: {} more {reason}", counts.skipped));
        }
        Ok(())
    }

    async fn change_one(&self, change: Change<'_>, id: TaskId) -> anyhow::Result<()> {
        self.check_task_namespace(id, false).await?;
        match change {
            Change::Retry { from: None, .. } => self.client.retry_task(id).await?,
            Change::Retry { from: Some(step), .. } => self.client.retry_task_from(id, step).await?,
            Change::SupplyResult { step, result } => {
                self.client.supply_result(id, step, result.to_owned().into()).await?;
            }
            Change::Remove { keeps_children: true, .. } => self.client.remove_task_only(id).await?,
            Change::Remove { .. } => return self.remove_task_tree(id).await,
        }
        let done = change.done();
        self.output.emit(&json!({ "id": id, done: true }), |_| format!("{id} {done}"))
    }
}

/// The errors of a command on several ids. A task that is missing or in the wrong state does not
/// stop the others, and the first such error sets the exit code.
pub(super) struct Refusals {
    tasks: usize,
    exits: Vec<Exit>,
}

impl Refusals {
    pub(super) const fn of(ids: &[TaskId]) -> Self {
        Self { tasks: ids.len(), exits: Vec::new() }
    }

    /// Prints an error that concerns only its own task, and returns any other.
    pub(super) fn tolerate<T>(&mut self, result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };

        let (exit, _next) = crate::exit::classify(&error);
        if self.tasks == 1 || !matches!(exit, Exit::NotFound | Exit::Conflict) {
            return Err(error);
        }
        notice(&format!("error: {error:#}"));
        self.exits.push(exit);
        Ok(None)
    }

    pub(super) fn check(&self, done: &str, namespace_flag: &str) -> anyhow::Result<()> {
        let Some(exit) = self.exits.first() else { return Ok(()) };
        let message = format!("{} of {} tasks were not {done}", self.exits.len(), self.tasks);
        Err(fatal(*exit, message, format!("quorate task ls{namespace_flag}")))
    }
}
