//! `quorate task`: submits, lists, inspects, watches and cancels tasks.

use anyhow::Context as _;
use bytes::Bytes;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::task::Payload;
use quorate_types::view::{Decision, RoutingHistory, Submitted, TaskView};
use quorate_types::{TaskId, TaskSpec, TaskState};
use serde::Serialize;

use super::wait_hint::with_hint;
use super::{Session, consistency, content, or_dash, read};
use crate::args::{SubmitArgs, TaskCommand, TaskLsArgs};
use crate::exit::{Exit, fatal};
use crate::output::{Table, notice};

#[derive(Serialize)]
struct Cancelled {
    id: TaskId,
    cancelled: bool,
}

impl Session<'_> {
    pub(super) async fn task(&self, cmd: &TaskCommand) -> anyhow::Result<()> {
        match cmd {
            TaskCommand::Submit(args) => self.submit(args).await,
            TaskCommand::Ls(args) => self.list(args).await,
            TaskCommand::Get { id, stale } => {
                let response = self.client.task(*id, consistency(*stale)).await?;
                if response.stale {
                    notice("note: stale read; the leader may have newer state");
                }
                self.output.item(&response, |response| fields(&response.task))
            }
            TaskCommand::Why { id, stale } => {
                let response = self.client.why(*id, consistency(*stale)).await?;
                self.output.item(&response, |response| decisions(&response.why))
            }
            TaskCommand::Progress { id } => {
                // A task that is not leased has no progress, so its state is shown instead.
                let task = self.client.task(*id, Consistency::Stale).await?.task;
                let progress = self.client.progress(*id).await?;
                self.output.emit(&progress, |progress| match progress {
                    Some(Progress { done_ppm, note }) => format!("{} % {note}", done_ppm / 10_000),
                    None if task.state == TaskState::Leased => "no progress reported".to_owned(),
                    None => format!("{:?}", task.state).to_lowercase(),
                })
            }
            TaskCommand::Watch { id } => self.watch(*id).await,
            TaskCommand::Cancel { id } => {
                self.client.cancel(*id).await?;
                let cancelled = Cancelled { id: *id, cancelled: true };
                self.output.emit(&cancelled, |_| format!("{id} cancelled"))
            }
        }
    }

    async fn submit(&self, args: &SubmitArgs) -> anyhow::Result<()> {
        let spec = match &args.spec {
            Some(path) => serde_json::from_slice(&read(path)?).map_err(|error| {
                let message = format!("{} is not a valid task spec: {error}", path.display());
                fatal(Exit::Usage, message, "quorate task submit --help")
            })?,
            None => self.spec_from_flags(args).await?,
        };
        let submitted: Submitted = self.client.submit(spec).await?;
        if !args.wait {
            return self.output.emit(&submitted, |submitted| submitted.id.to_string());
        }
        notice(&format!("{} submitted", submitted.id));
        self.watch(submitted.id).await
    }

    async fn spec_from_flags(&self, args: &SubmitArgs) -> anyhow::Result<TaskSpec> {
        let input = content(args.input.as_deref(), args.file.as_deref())?;
        Ok(TaskSpec {
            namespace: self.global.namespace.clone(),
            queue: args.queue.clone(),
            capabilities: args.capabilities.clone(),
            content_type: args.content_type.clone(),
            input: self.payload(input).await?,
            priority: args.priority,
            idempotency_key: args.key.clone(),
            labels: args.labels.iter().cloned().collect(),
            deterministic: args.deterministic,
            liars_max: args.byzantine,
            ..TaskSpec::default()
        })
    }

    /// Inlines small content. Larger content is stored as a blob before the task refers to it.
    async fn payload(&self, content: Bytes) -> anyhow::Result<Payload> {
        if content.len() <= INLINE_BYTES_MAX {
            return Ok(Payload::Inline(content));
        }
        let stored = self.client.put_blob(content).await.context("cannot store the input")?;
        Ok(Payload::Blob { digest: stored.sha256, size: stored.size })
    }

    async fn list(&self, args: &TaskLsArgs) -> anyhow::Result<()> {
        let filter = TaskFilter {
            namespace: self.global.namespace.clone(),
            state: args.state.map(TaskState::from),
            queue: args.queue.clone(),
            cursor: args.cursor.clone(),
            limit: args.limit,
        };
        let page = self.client.tasks(&filter, consistency(args.stale)).await?;
        self.output.list(&page, &page.tasks, rows)?;
        if !self.output.is_json() {
            let counts = page.counts.iter().map(|(state, count)| format!("{count} {state}"));
            notice(&format!("in this namespace: {}", counts.collect::<Vec<_>>().join(", ")));
        }
        if let Some(cursor) = page.cursor.filter(|_| !self.output.is_json()) {
            notice(&format!("more: --cursor {cursor}"));
        }
        Ok(())
    }

    /// Prints each state change, and fails unless the task completes.
    async fn watch(&self, id: TaskId) -> anyhow::Result<()> {
        let mut states = self.client.watch(id).await?;
        let mut last: Option<TaskView> = None;
        while let Some(task) = with_hint(states.next(), self.hint_queued(last.as_ref())).await {
            let task = task?;
            self.output.emit(&task, line)?;
            last = Some(task);
        }
        let Some(task) = last else { anyhow::bail!("the watch of {id} ended without a state") };
        if task.state == TaskState::Completed {
            return Ok(());
        }
        let reason = task.error.map_or(String::new(), |error| format!(": {error}"));
        let message = format!("{id} ended as {}{reason}", task.state);
        Err(fatal(Exit::Failed, message, format!("quorate task why {id}")))
    }
}

fn line(task: &TaskView) -> String {
    let mut parts = vec![task.id.to_string(), task.state.to_string()];
    if let Some(lease) = &task.lease {
        parts.push(format!("by {} in attempt {}", lease.agent, lease.attempt));
    }
    if let Some(error) = &task.error {
        parts.push(format!("({error})"));
    }
    if let Some(result) = &task.result {
        parts.push(payload_text(result));
    }
    parts.join(" ")
}

fn rows(tasks: &[TaskView]) -> Table {
    let mut table = Table::new(&["ID", "STATE", "QUEUE", "CAPABILITIES", "ATTEMPTS", "AGENT"]);
    for task in tasks {
        table.row([
            task.id.to_string(),
            task.state.to_string(),
            task.spec.queue.clone(),
            task.spec.capabilities.join(","),
            task.attempts.to_string(),
            or_dash(task.lease.as_ref().map(|lease| lease.agent)),
        ]);
    }
    table
}

fn fields(task: &TaskView) -> Table {
    let mut table = Table::fields();
    table.field("id", task.id);
    table.field("state", task.state);
    table.field("namespace", &task.spec.namespace);
    table.field("queue", &task.spec.queue);
    table.field("capabilities", task.spec.capabilities.join(", "));
    table.field("input", payload_text(&task.spec.input));
    table.field("priority", task.spec.priority);
    table.field("attempts", task.attempts);
    table.field("failures", task.failures);
    if let Some(lease) = &task.lease {
        table.field("leased to", format!("{} ({})", lease.agent, lease.incarnation));
        table.field("policy epoch", lease.policy_epoch);
    }
    for (name, value) in &task.spec.labels {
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
        table.field("error", error);
    }
    table.field("trace", task.spec.trace);
    table
}

fn payload_text(payload: &Payload) -> String {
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

fn decisions(why: &RoutingHistory) -> Table {
    let mut table = Table::new(&[
        "ATTEMPT",
        "AGENT",
        "POLICY",
        "EPOCH",
        "CANDIDATES",
        "IN FLIGHT",
        "LATENCY US",
        "SUCCESS",
        "OUTCOME",
    ]);
    for (attempt, decision) in (1_u32..).zip(&why.decisions) {
        table.row(cells(attempt, decision));
    }
    if let Some(waits) = &why.waits {
        table.note(format!("waiting: {waits}"));
    }
    table
}

fn cells(attempt: u32, decision: &Decision) -> [String; 9] {
    let by = if decision.fallback { " (fallback)" } else { "" };
    let load = &decision.reading;
    [
        attempt.to_string(),
        decision.agent.to_string(),
        format!("{}{by}", decision.policy),
        decision.policy_epoch.to_string(),
        decision.candidates.to_string(),
        load.in_flight.to_string(),
        load.latency_us.to_string(),
        format!("{} %", load.success_ppm / 10_000),
        or_dash(decision.ended.as_ref()),
    ]
}
