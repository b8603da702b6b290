//! `quorate task signal`, `task tree` and `task journal`, and the workflow fields of `task get`.

use std::path::Path;

use quorate_types::http::signal_warning;
use quorate_types::service::Consistency;
use quorate_types::workflow::{JournalEntry, JournalPage, TreeTask, Waiting, WorkflowSummary};
use quorate_types::{TaskId, TaskState};
use serde_json::json;

use super::{duration_text, first_line, payload_text};
use crate::commands::{Session, consistency, content, now, or_dash, prior_state, time_text};
use crate::output::{Table, notice, warn};

impl Session<'_> {
    pub(super) async fn signal(
        &self,
        id: TaskId,
        name: &str,
        text: Option<&str>,
        file: Option<&Path>,
    ) -> anyhow::Result<()> {
        let value = content(text, file)?;
        self.check_task_namespace(id, false).await?;
        let mismatch = self.signal_mismatch(id, name).await?;

        // The node's warning would repeat `mismatch`.
        self.client.signal_with_warnings(id, name, value).await?;

        mismatch.into_iter().for_each(warn);
        let sent = json!({ "id": id, "signal": name });
        self.output.emit(&sent, |_| format!("signal `{name}` sent to {id}"))
    }

    /// Makes the API's check of a signal's name, which a node skips if its state is behind or it is busy.
    async fn signal_mismatch(&self, id: TaskId, name: &str) -> anyhow::Result<Option<String>> {
        let task =
            prior_state(self.client.task_with_workflow(id, Consistency::Linearizable).await)?;
        let waiting = task.ok().and_then(|task| task.waiting);
        let Some(waiting) = waiting.filter(|it| it.on.iter().all(|awaited| awaited != name)) else {
            return Ok(None);
        };

        let page = self.client.journal_page(id, 0, Consistency::Linearizable).await.ok();
        Ok(signal_warning(name, &waiting, page.as_ref()))
    }

    pub(super) async fn tree(&self, id: TaskId, limit: u32, stale: bool) -> anyhow::Result<()> {
        self.check_task_namespace(id, stale).await?;
        let found = self.client.tree_with_skipped(id, limit, consistency(stale)).await?;

        self.output.list(&found, &found.tree.tasks, tree_rows)?;
        found.skipped.warning().into_iter().for_each(warn);
        if found.tree.truncated {
            notice(&format!(
                "note: only the first {limit} tasks are shown; `quorate task journal {id}` lists \
                 every child"
            ));
        }
        Ok(())
    }

    pub(super) async fn journal(&self, id: TaskId, stale: bool) -> anyhow::Result<()> {
        self.check_task_namespace(id, stale).await?;
        let entries = self.client.journal(id, consistency(stale)).await?;
        let journal = JournalPage { entries, more: false };
        self.output.list(&journal, &journal.entries, journal_rows)
    }
}

pub(super) fn add_fields(
    table: &mut Table,
    workflow: Option<&WorkflowSummary>,
    waiting: Option<&Waiting>,
) {
    if let Some(waiting) = waiting {
        table.field("waiting for", waiting_text(waiting));
    }
    let Some(WorkflowSummary { parent, name, entries, settled, cancelling }) = workflow else {
        return;
    };
    if let (Some(parent), Some(name)) = (parent, name) {
        table.field("parent", format!("{parent}, as `{name}`"));
    }
    if *entries > 0 {
        table.field("journal", format!("{settled} of {entries} entries settled"));
    }
    if *cancelling {
        table.field("cancelling", "yes; its handler may compensate");
    }
}

/// The node names only the first few entries of a wait.
fn waiting_text(Waiting { need, on }: &Waiting) -> String {
    match on.as_slice() {
        [] => "its failed children to be queued again".to_owned(),
        [only] if *need == 1 => only.clone(),
        names => format!("{need} more, such as {}", names.join(", ")),
    }
}

fn tree_rows(tasks: &[TreeTask]) -> Table {
    let mut table =
        Table::new(&["ID", "NAME", "STATE", "CAPABILITIES", "SETTLED", "ELAPSED", "DETAIL"]);
    for task in tasks {
        let workflow = task.workflow.as_ref();
        let journal = workflow.filter(|workflow| workflow.entries > 0);
        let error = task.error.as_deref().filter(|_error| task.state != TaskState::Completed);
        let detail = match &task.waiting {
            Some(waiting) => format!("waiting for {}", waiting_text(waiting)),
            None => or_dash(error.map(first_line)),
        };
        table.row([
            format!("{}{}", "  ".repeat(task.depth as usize), task.id),
            or_dash(workflow.and_then(|workflow| workflow.name.as_ref())),
            task.state.to_string(),
            task.capabilities.join(","),
            or_dash(journal.map(|journal| format!("{}/{}", journal.settled, journal.entries))),
            duration_text(task.finished.unwrap_or_else(now).since(task.created)),
            detail,
        ]);
    }
    table
}

fn journal_rows(entries: &[JournalEntry]) -> Table {
    let mut table =
        Table::new(&["SEQ", "NAME", "KIND", "STATE", "TASK", "CREATED", "ELAPSED", "DETAIL"]);
    for entry in entries {
        let (state, detail) = match (entry.settled, &entry.error) {
            (None, _) => ("pending", entry.due.map(|due| format!("until {}", time_text(due)))),
            (Some(_), Some(error)) => ("failed", Some(first_line(error).to_owned())),
            (Some(_), None) if entry.timed_out => ("timed-out", None),
            (Some(_), None) => ("completed", entry.value.as_ref().map(payload_text)),
        };
        table.row([
            entry.seq.to_string(),
            entry.name.clone(),
            entry.kind.to_string(),
            state.to_owned(),
            or_dash(entry.task),
            time_text(entry.created),
            or_dash(entry.settled.map(|settled| duration_text(settled.since(entry.created)))),
            or_dash(detail),
        ]);
    }
    table
}
