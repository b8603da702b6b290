//! `quorate task watch` and `quorate task output`: follow a task until it ends.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use quorate_client::OutputEvent;
use quorate_types::http::OutputChunk;
use quorate_types::progress::Progress;
use quorate_types::view::TaskView;
use quorate_types::{Payload, TaskId, TaskState};

use super::{first_line, payload_text, progress_text};
use crate::commands::Session;
use crate::commands::call::EXIT_CLOSED_PIPE;
use crate::commands::wait_hint::with_hint;
use crate::exit::{Exit, fatal};
use crate::output::{self, notice, raw};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A text result is printed if it fills at most about two screens.
const RESULT_BYTES_MAX: usize = 8 << 10;

impl Session<'_> {
    /// Prints each state change, and fails unless the task completes.
    pub(super) async fn watch(&self, id: TaskId) -> anyhow::Result<()> {
        self.showing_failures(id, self.print_states(id)).await
    }

    async fn print_states(&self, id: TaskId) -> anyhow::Result<()> {
        let mut states = self.client.watch(id).await?;
        let mut last: Option<TaskView> = None;
        let mut shown: Option<Progress> = None;
        loop {
            let next = tokio::select! {
                next = with_hint(states.next(), self.hint_queued(last.as_ref())) => next,
                never = self.show_progress(last.as_ref(), &mut shown) => match never {},
            };
            let Some(task) = next.transpose()? else { break };
            self.output.emit_lines(&task, lines)?;
            last = Some(task);
        }
        let Some(task) = last else { anyhow::bail!("the watch of {id} ended without a state") };
        check_completed(&task)
    }

    /// Prints each new report on standard error, because standard output has only states.
    async fn show_progress(
        &self,
        task: Option<&TaskView>,
        shown: &mut Option<Progress>,
    ) -> Infallible {
        let Some(&TaskView { id, state, attempts: 1.., .. }) = task else { return pending().await };
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            // Progress is advisory, and the watch reports a cluster that is unavailable.
            let Ok(progress) = self.client.progress(id).await else { continue };
            if let Some(progress) = progress
                && shown.as_ref() != Some(&progress)
            {
                notice(format!("{id} {}", progress_text(&progress)).trim_end());
                *shown = Some(progress);
            }

            // A task that waits between its steps keeps its last report, and makes no new one.
            if state != TaskState::Leased {
                return pending().await;
            }
        }
    }

    /// Prints the output, and fails unless the task completes. Only with `restarts` does it go on
    /// when another attempt starts the output over.
    pub(super) async fn follow_output(&self, id: TaskId, restarts: bool) -> anyhow::Result<()> {
        let mut events = self.client.follow(id).await?.with_restarts();
        let (mut has_output, mut is_line_open) = (false, false);
        while let Some(event) = events.next().await.transpose()? {
            let starts_over = has_output && matches!(event, OutputEvent::Chunk { offset: 0, .. });
            let is_break = starts_over || matches!(event, OutputEvent::End(_));
            if is_break && is_line_open && output::is_terminal() {
                raw(b"\n")?;
            }
            if let OutputEvent::Chunk { attempt, offset, data } = event {
                if starts_over && !restarts {
                    return Err(restart_error(id, attempt));
                }
                if starts_over {
                    notice(&format!("note: the output starts over in attempt {attempt}"));
                }
                has_output = true;
                if self.output.is_json() {
                    let chunk = OutputChunk { attempt, offset, chunk: Payload::Inline(data) };
                    self.output.emit(&chunk, |_chunk| String::new())?;
                } else {
                    is_line_open = !data.ends_with(b"\n");
                    raw(&data)?;
                }
            } else if let OutputEvent::End(task) = event {
                return check_completed(&task);
            }
            if output::is_closed() {
                std::process::exit(EXIT_CLOSED_PIPE);
            }
        }
        anyhow::bail!("the output of {id} ended without a state")
    }
}

fn restart_error(id: TaskId, attempt: u32) -> anyhow::Error {
    let message =
        format!("the output of {id} starts over in attempt {attempt}; discard what was printed");
    let next = format!(
        "read it again with `quorate task output {id}`; with --restarts, it prints every attempt"
    );
    fatal(Exit::Conflict, message, next)
}

fn check_completed(task: &TaskView) -> anyhow::Result<()> {
    let TaskView { id, state, error, .. } = task;
    if *state == TaskState::Completed {
        return Ok(());
    }
    let reason = error.as_ref().map_or(String::new(), |error| format!(": {}", first_line(error)));
    let message = format!("{id} ended as {state}{reason}");
    Err(fatal(Exit::Failed, message, format!("quorate task why {id}")))
}

/// The task's state, followed by its result. A text of several lines starts on a line of its own.
fn lines(task: &TaskView) -> Vec<String> {
    let mut parts = vec![task.id.to_string(), task.state.to_string()];
    if let Some(lease) = &task.lease {
        parts.push(format!("by agent {} in attempt {}", lease.agent, lease.attempt));
    }
    // The error stays in the record while later attempts run and succeed.
    let is_superseded = matches!(task.state, TaskState::Leased | TaskState::Completed);
    if let Some(error) = task.error.as_ref().filter(|_error| !is_superseded) {
        parts.push(format!("({})", first_line(error)));
    }

    let result = task.result.as_ref().map(result_lines).unwrap_or_default();
    if let [line] = &result[..] {
        parts.push(line.clone());
        return vec![parts.join(" ")];
    }
    [parts.join(" ")].into_iter().chain(result).collect()
}

fn result_lines(result: &Payload) -> Vec<String> {
    let Payload::Inline(bytes) = result else { return vec![payload_text(result)] };
    match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= RESULT_BYTES_MAX => text.lines().map(str::to_owned).collect(),
        Ok(_) | Err(_) => vec![payload_text(result)],
    }
}
