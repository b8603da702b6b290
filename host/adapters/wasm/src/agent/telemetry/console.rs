//! All text that an instance writes: log lines, standard output and standard error. The console
//! hides secrets, applies the log's limits, and keeps an excerpt that explains a failure.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::limits::{INLINE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::{TaskId, TraceId};
use tracing::Span;

use super::rate::RateLimiter;
use super::redact::Redactor;
use crate::agent::node::env::{AgentEnv, Level};
use crate::agent::node::work::Work;
use crate::excerpt::Excerpt;
use crate::limits::AgentLimits;

/// A log rate limit shared by all instances of one agent, across restarts. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LogLimit(Arc<Mutex<RateLimiter>>);

/// The work that an instance runs, as log lines name it. Creating a span formats its fields, which
/// takes longer than a short call, so the span exists only while a line is written.
#[derive(Default)]
pub(in crate::agent) struct WorkLabel {
    agent: String,
    id: String,
    task: Option<TaskId>,
    trace: TraceId,
    /// `None` before the instance's first work item.
    attempt: Option<u32>,
}

impl WorkLabel {
    pub(in crate::agent) fn set(&mut self, agent: &str, work: &Work) {
        agent.clone_into(&mut self.agent);
        self.id.clone_from(&work.id);
        self.task = work.lease.map(|(task, _token)| task);
        (self.trace, self.attempt) = (work.trace, Some(work.attempt));
    }

    pub(in crate::agent) fn span(&self) -> Span {
        let Self { agent, id, trace, attempt: Some(attempt), .. } = self else {
            return Span::none();
        };
        tracing::info_span!("agent", name = agent, work = id, attempt, trace = %trace)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::agent) enum Stream {
    Stdout,
    Stderr,
}

/// The store shares its console with the guest's streams and outgoing requests.
pub(in crate::agent) type SharedConsole = Arc<Mutex<Console>>;

pub(in crate::agent) struct Console {
    env: Arc<dyn AgentEnv>,
    limit: LogLimit,
    lines_max: u32,
    line_bytes_max: usize,
    /// Whether the standard streams reach the log, which needs the `log` grant.
    logs_streams: bool,
    redactor: Arc<Redactor>,
    label: WorkLabel,
    /// The unfinished line of each stream. The end of an overlong line is dropped.
    partial: [Vec<u8>; 2],
    excerpt: Excerpt,
}

impl Console {
    pub(in crate::agent) fn new(
        env: Arc<dyn AgentEnv>,
        limits: &AgentLimits,
        limit: LogLimit,
        logs_streams: bool,
        redactor: Arc<Redactor>,
    ) -> SharedConsole {
        Arc::new(Mutex::new(Self {
            redactor,
            env,
            limit,
            lines_max: limits.log_lines_max,
            line_bytes_max: limits.log_line_bytes_max,
            logs_streams,
            label: WorkLabel::default(),
            partial: Default::default(),
            excerpt: Excerpt::default(),
        }))
    }

    pub(in crate::agent) fn start_work(&mut self, agent: &str, work: &Work) {
        self.start_serving();
        self.label.set(agent, work);
    }

    /// Forgets what the guest has said about earlier work.
    pub(in crate::agent) fn start_serving(&mut self) {
        self.flush();
        self.excerpt = Excerpt::default();
    }

    pub(in crate::agent) fn span(&self) -> Span {
        self.label.span()
    }

    pub(in crate::agent) fn log(&self, level: Level, text: &str) {
        self.log_for(self.label.task, level, text);
    }

    /// Takes a line of a guest that runs many attempts, and so names the task itself.
    pub(in crate::agent) fn write_line(&mut self, task: Option<TaskId>, level: Level, text: &str) {
        if matches!(level, Level::Warn | Level::Error) {
            self.remember(text);
        }
        if self.logs_streams {
            self.log_for(task, level, text);
        }
    }

    fn log_for(&self, task: Option<TaskId>, level: Level, text: &str) {
        let (may, unreported) = self.limit.0.lock().admit(self.env.now_ms(), self.lines_max);
        let _span = (may || unreported > 0).then(|| self.span().entered());
        if unreported > 0 {
            self.env
                .log(Level::Warn, &format!("{unreported} log lines dropped: rate limit exceeded"));
        }
        if !may {
            return;
        }

        let text = self.redactor.apply(text, self.line_bytes_max);
        match task {
            Some(task) => self.env.log_for_task(task, level, &text),
            None => self.env.log(level, &text),
        }
    }

    /// Adds a line to the message of this work item, in case it fails.
    pub(in crate::agent) fn remember(&mut self, text: &str) {
        self.excerpt.push(&self.redactor.apply(text, self.line_bytes_max));
    }

    /// Records why the host has refused a call, whose error code carries no text.
    pub(in crate::agent) fn report(&mut self, text: &str) {
        self.log(Level::Warn, text);
        self.remember(text);
    }

    pub(in crate::agent) fn write(&mut self, stream: Stream, bytes: &[u8]) {
        let bytes_max = self.line_bytes_max + self.redactor.lookahead();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let line = &mut self.partial[stream as usize];
            line.extend_from_slice(&part[..part.len().min(bytes_max - line.len())]);
            if part.ends_with(b"\n") {
                self.end_line(stream);
            }
        }
    }

    /// Ends the unfinished lines.
    pub(in crate::agent) fn flush(&mut self) {
        for stream in [Stream::Stdout, Stream::Stderr] {
            if !self.partial[stream as usize].is_empty() {
                self.end_line(stream);
            }
        }
    }

    fn end_line(&mut self, stream: Stream) {
        let line = std::mem::take(&mut self.partial[stream as usize]);
        let line = String::from_utf8_lossy(line.trim_ascii_end());
        if line.is_empty() {
            return;
        }
        if stream == Stream::Stderr {
            self.remember(&line);
        }
        if self.logs_streams {
            self.log(if stream == Stream::Stderr { Level::Warn } else { Level::Info }, &line);
        }
    }

    /// Makes the guest's text fit for an error message.
    pub(in crate::agent) fn redact(&self, text: &str) -> String {
        self.redactor.apply(text, REASON_BYTES_MAX)
    }

    pub(in crate::agent) fn redact_event(&self, data: Vec<u8>) -> Vec<u8> {
        self.redactor.event(&data, INLINE_BYTES_MAX).unwrap_or(data)
    }

    /// Whether the guest has written to standard error during this work item.
    pub(in crate::agent) fn has_errors(&mut self) -> bool {
        self.flush();
        !self.excerpt.is_empty()
    }

    /// Returns the message of a failure: what the guest wrote to standard error, and the `cause`.
    pub(in crate::agent) fn explain(&mut self, cause: &str) -> String {
        self.flush();
        self.excerpt.explain(&self.redact(cause))
    }
}

/// A cancelled guest's last words may show where it was stuck.
impl Drop for Console {
    fn drop(&mut self) {
        self.flush();
    }
}
