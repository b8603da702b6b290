//! `quorate task`: submits, lists, inspects, watches, signals, cancels, retries and removes tasks.

mod cancel;
mod change;
mod events;
mod failures;
mod follow;
mod remove;
mod run;
mod submit;
mod why;
mod workflow;

use std::time::Duration;

use quorate_client::WithWorkflow;
use quorate_types::http::TaskResponse;
use quorate_types::progress::Progress;
use quorate_types::queue::{TaskQuery, TaskSearch};
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::session::SessionId;
use quorate_types::task::{LABEL_SESSION, Payload};
use quorate_types::view::TaskView;
use quorate_types::{TaskId, TaskState};

use self::change::Change;
use super::{Session, consistency, now, or_dash, time_text};
use crate::args::strings::to_strings;
use crate::args::task::{TaskCommand, TaskLsArgs};
use crate::output::{Table, notice, quote, warn};

impl Session<'_> {
    pub(super) async fn task(&self, cmd: &TaskCommand) -> anyhow::Result<()> {
        match cmd {
            TaskCommand::Submit(args) => self.submit(args).await,
            TaskCommand::Ls(args) => self.list(args).await,
            TaskCommand::Get { id, stale } => {
                let response = self.client.task_with_workflow(*id, consistency(*stale)).await?;
                self.check_namespace(id, &response.task.task.spec.namespace)?;
                if response.task.stale {
                    notice("note: stale read; the leader may have newer state");
                }

                let mut session = None;
                if response.task.task.spec.session.is_some() {
                    session = self.client.session_of(*id, consistency(*stale)).await?;
                }
                self.output.item(&response, |response| fields(response, session.as_ref()))
            }
            TaskCommand::Why { id, stale } => self.why(*id, consistency(*stale)).await,
            TaskCommand::Progress { id } => {
                // Only a task that runs, or waits between steps, has progress. Others show their state.
                let task = self.client.task(*id, Consistency::Stale).await?.task;
                self.check_namespace(id, &task.spec.namespace)?;
                let progress = self.client.progress(*id).await?;
                self.output.emit(&progress, |progress| match progress {
                    Some(progress) => progress_text(progress),
                    None if task.state == TaskState::Leased => "no progress reported".to_owned(),
                    None => format!("{:?}", task.state).to_lowercase(),
                })
            }
            TaskCommand::Watch { id } => {
                self.check_task_namespace(*id, false).await?;
                self.watch(*id).await
            }
            TaskCommand::Output { id, restarts } => {
                self.check_task_namespace(*id, false).await?;
                self.showing_failures(*id, self.follow_output(*id, *restarts)).await
            }
            TaskCommand::Events { id, range } => {
                self.check_task_namespace(*id, false).await?;
                let events = self.client.task_events(*id, range.after, !range.no_follow).await?;
                self.showing_failures(*id, self.print_events(events)).await
            }
            TaskCommand::Retry { selection, from, result, paused } => {
                let change = match (from.as_deref(), result.as_deref()) {
                    (Some(step), Some(result)) => Change::SupplyResult { step, result },
                    (from, _result) => Change::Retry { from, paused: *paused },
                };
                self.change_tasks(change, selection).await
            }
            TaskCommand::Rm { selection, tree, keep_children } => {
                let change =
                    Change::Remove { reports_unfinished: *tree, keeps_children: *keep_children };
                self.change_tasks(change, selection).await
            }
            TaskCommand::Cancel { selection, grace } => self.cancel(selection, *grace).await,
            TaskCommand::Signal { id, name, input, file } => {
                self.signal(*id, name, input.as_deref(), file.as_deref()).await
            }
            TaskCommand::Tree { id, limit, stale } => self.tree(*id, *limit, *stale).await,
            TaskCommand::Journal { id, stale } => self.journal(*id, *stale).await,
        }
    }

    async fn check_task_namespace(&self, id: TaskId, stale: bool) -> anyhow::Result<()> {
        if self.global.given_namespace().is_none() {
            return Ok(());
        }
        let task = self.client.task(id, consistency(stale)).await?.task;
        self.check_namespace(id, &task.spec.namespace)
    }

    async fn list(&self, args: &TaskLsArgs) -> anyhow::Result<()> {
        let filter = TaskFilter {
            namespace: self.global.namespace().to_owned(),
            state: args.state.map(TaskState::from),
            queue: args.queue.as_deref().map(str::to_owned),
            cursor: args.cursor.as_deref().map(str::to_owned),
            limit: args.limit,
        };
        let labels = args.labels.clone();
        let capabilities = to_strings(&args.capabilities);
        let query = TaskQuery { filter, labels, capabilities, newest_first: args.newest };
        let mut search = TaskSearch::from(query);
        search.only_roots = args.roots;
        search.idempotency_key = args.key.as_deref().map(str::to_owned);
        search.waiting = (args.waiting || args.not_waiting).then_some(args.waiting);
        search.paused = args.paused.then_some(true);

        let page = self.client.search_tasks(&search, consistency(args.stale)).await?;
        self.output.list(&page, &page.tasks, rows)?;
        if !self.output.is_json() && !page.counts.is_empty() {
            let counts = page.counts.iter().map(|(state, count)| format!("{count} {state}"));
            notice(&format!("in this namespace: {}", counts.collect::<Vec<_>>().join(", ")));
        }
        page.skipped.warning().into_iter().for_each(warn);
        self.output.more(page.cursor.as_deref());
        Ok(())
    }
}

fn rows(tasks: &[WithWorkflow<TaskView>]) -> Table {
    let mut table = Table::new(&[
        "ID",
        "STATE",
        "QUEUE",
        "CAPABILITIES",
        "ATTEMPTS",
        "AGENT",
        "CREATED",
        "ELAPSED",
    ]);
    for WithWorkflow { task, waiting, run, .. } in tasks {
        let suffix = if waiting.is_some() {
            " (waiting)"
        } else if run.as_ref().is_some_and(|run| run.paused.is_some()) {
            " (paused)"
        } else {
            ""
        };
        table.row([
            task.id.to_string(),
            format!("{}{suffix}", task.state),
            task.spec.queue.clone(),
            task.spec.capabilities.join(","),
            task.attempts.to_string(),
            or_dash(task.lease.as_ref().map(|lease| lease.agent)),
            time_text(task.created),
            duration_text(task.finished.unwrap_or_else(now).since(task.created)),
        ]);
    }
    table
}

fn fields(response: &WithWorkflow<TaskResponse>, session: Option<&SessionId>) -> Table {
    let task = &response.task.task;
    let mut table = Table::fields();
    table.field("id", task.id);
    table.field("state", task.state);
    workflow::add_fields(&mut table, response.workflow.as_ref(), response.waiting.as_ref());
    for (name, text) in response.run.iter().flat_map(run::describe) {
        table.field(name, text);
    }
    table.field("namespace", &task.spec.namespace);
    if let Some(session) = session {
        table
            .field("session", format!("{} {}", quote(session.capability()), quote(session.name())));
    }
    table.field("queue", &task.spec.queue);
    table.field("capabilities", task.spec.capabilities.join(", "));
    table.field("input", payload_text(&task.spec.input));
    table.field("priority", task.spec.priority);
    let times = [
        ("created", Some(task.created)),
        ("not before", task.spec.not_before),
        ("deadline", task.spec.deadline),
        ("finished", task.finished),
    ];
    for (name, time) in times {
        if let Some(time) = time {
            table.field(name, time_text(time));
        }
    }
    table.field("attempts", task.attempts);
    table.field("failures", task.failures);
    if let Some(lease) = &task.lease {
        table.field("leased to", format!("{} ({})", lease.agent, lease.incarnation));
        table.field("policy epoch", lease.policy_epoch);
    }
    let is_own = |name: &str| session.is_none() || name != LABEL_SESSION;
    for (name, value) in task.spec.visible_labels().iter().filter(|(name, _value)| is_own(name)) {
        table.field(&format!("label {name}"), value);
    }
    if let Some(result) = &task.result {
        table.field("result", payload_text(result));
    }
    for attested in &task.found {
        let suffix = if task.is_outvoted(attested) { " (outvoted)" } else { "" };
        let text = format!("{}{suffix}", attested.result.short());
        table.field(&format!("result from {}", attested.witness.node), text);
    }
    if let Some(error) = &task.error {
        table.field("error", first_line(error));
    }
    table.field("trace", task.spec.trace);
    if let Some(error) = task.error.as_ref().filter(|_error| task.result.is_none()) {
        add_stack_trace(&mut table, "the error in full:", error);
    }
    table
}

fn progress_text(progress: &Progress) -> String {
    format!("{} % {}", progress.done_ppm / 10_000, progress.note)
}

/// The summary of a failure. A worker's stack trace follows on further lines.
pub(super) fn first_line(reason: &str) -> &str {
    reason.lines().next().unwrap_or_default()
}

/// Adds a failure below a table, if it has more than its first line. The margin keeps a line from
/// passing for a row.
fn add_stack_trace(table: &mut Table, title: &str, reason: &str) {
    if reason.lines().nth(1).is_some() {
        table.note(title.to_owned());
        reason.lines().for_each(|line| table.note(format!("  | {line}")));
    }
}

/// A duration as one word, in its two largest units.
pub(super) fn duration_text(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{}ms", duration.as_millis()),
        seconds @ 1..60 => format!("{seconds}.{}s", duration.subsec_millis() / 100),
        seconds @ 60..3_600 => format!("{}m{}s", seconds / 60, seconds % 60),
        seconds @ 3_600..86_400 => format!("{}h{}m", seconds / 3_600, seconds / 60 % 60),
        seconds => format!("{}d{}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

pub(super) fn payload_text(payload: &Payload) -> String {
    const LINE_MAX: usize = 120;
    match payload {
        Payload::Blob { digest, size } => format!("blob {digest} of {size} B"),
        Payload::Inline(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) if text.len() <= LINE_MAX && !text.contains(char::is_control) => {
                text.to_owned()
            }
            Ok(_) | Err(_) => format!("{} B (use -o json to see the content)", bytes.len()),
        },
    }
}
