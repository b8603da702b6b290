//! Sends the requests of one attempt's journal, one at a time, and suspends its task.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::Payload;
use quorate_types::query::Consistency;
use quorate_types::text::error_chain;
use quorate_types::workflow::{JournalEntry, JournalWritten, WRITE_ENTRIES_MAX};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::journal::{Addition, Content};
use super::run::{Run, State};
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::{millis, task_body};
use crate::worker_loop::failure::JobError;
use crate::worker_loop::persist::{persist, persist_upload};

/// With one more entry, a request stays below the 1 MiB to which proxies commonly limit a body.
const WRITE_BYTES: usize = 768 << 10;
/// The time between reads of the journal while a step keeps a waiting task from suspending.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

enum Next {
    Read,
    Write,
    /// End the attempt, because a branch lacks a blob and no other can go on.
    Defer(JobError),
    /// Nothing, but a branch waits for entries that only a read would show.
    Poll,
    Nothing,
}

impl Run {
    /// Serves the function's workflow methods until the task has suspended. An error ends the attempt,
    /// because later entries may depend on those that were refused.
    pub(in crate::worker_loop) async fn write_until_suspended(&self) -> Result<(), JobError> {
        let mut last = Instant::now();
        loop {
            match self.next_request() {
                Next::Write => {
                    if self.write().await? {
                        return Ok(());
                    }
                }
                Next::Defer(deferral) => return Err(deferral),
                Next::Read => self.merge(Vec::new(), true).await?,
                Next::Poll if last.elapsed() >= POLL_INTERVAL => {
                    self.merge(Vec::new(), true).await?;
                }
                Next::Poll => {
                    timeout_at(last + POLL_INTERVAL, self.has_work.notified()).await.ok();
                    continue;
                }
                Next::Nothing => {
                    self.has_work.notified().await;
                    continue;
                }
            }
            last = Instant::now();
        }
    }

    fn next_request(&self) -> Next {
        let state = self.state();
        let is_awaited = state.journal.committed() < state.needs_committed;
        // While the function runs on, its additions collect into one write.
        let is_due = state.journal.has_buffered() && (is_awaited || self.activity.is_idle());
        if state.needs_load && !state.is_loaded {
            Next::Read
        } else if is_due || self.may_suspend(&state) {
            Next::Write
        } else if let Some(deferral) = state.deferrals.first().filter(|_| self.is_blocked(&state)) {
            Next::Defer(deferral.clone())
        } else if state.waits.count() > 0 {
            Next::Poll
        } else {
            Next::Nothing
        }
    }

    fn may_suspend(&self, state: &State) -> bool {
        state.deferrals.is_empty() && self.is_blocked(state)
    }

    /// Whether every branch waits, and all that the function has done is recorded.
    fn is_blocked(&self, state: &State) -> bool {
        state.operations > 0
            && state.operations == state.waits.count() + state.deferrals.len()
            && !state.journal.has_buffered()
            && self.activity.is_idle()
    }

    /// Sends the buffered additions that fit into one write. Returns whether the task has suspended.
    async fn write(&self) -> Result<bool, JobError> {
        let (mut entries, mut handled, mut size) = (Vec::new(), Vec::new(), 0);
        while entries.len() < WRITE_ENTRIES_MAX && size < WRITE_BYTES {
            let next = self.state().journal.take()?;
            let Some(addition) = next else { break };
            let encoded = self.encode(addition).await?;
            size += encoded.to_string().len();
            if encoded.is_string() {
                handled.push(encoded);
            } else {
                entries.push(encoded);
            }
        }
        let (after, suspend) = {
            let mut state = self.state();
            // A wait may be as large as a write, so it does not go with a large one.
            state.is_suspending = size < WRITE_BYTES / 4 && self.may_suspend(&state);
            if size == 0 && !state.is_suspending {
                state.journal.merge(Vec::new());
                self.answered.notify_waiters();
                return Ok(false);
            }
            (state.journal.seq(), state.is_suspending.then(|| state.waits.union()).flatten())
        };
        let mut body =
            json!({ "token": self.token, "after": after, "entries": entries, "handled": handled });
        if let Some(wait) = suspend {
            body["suspend"] = json!(wait);
        }
        let request = HttpRequest::post(&["v1", "tasks", &self.task.to_string(), "journal"]);
        let request = request.json(&body).map_err(refused)?;
        let send = || self.client.send::<JournalWritten>(request.clone());
        let written = persist_upload("write to a journal", send).await.map_err(refused)?;
        if !written.suspended {
            self.merge(written.entries, written.more).await?;
        }
        Ok(written.suspended)
    }

    /// An entry as JSON, or the name of a handled failure.
    async fn encode(&self, Addition { name, content }: Addition) -> Result<Value, JobError> {
        Ok(match content {
            Content::Step { result: Ok(data), took } => {
                let value = self.store(&name, data).await?;
                json!({ "name": name, "value": value, "took_ms": millis(took) })
            }
            Content::Step { result: Err(error), took } => {
                json!({ "name": name, "error": error, "took_ms": millis(took) })
            }
            Content::Child { mut spec, detached } => {
                if let Payload::Inline(data) = spec.input.clone() {
                    spec.input = self.store(&name, data).await?;
                }
                json!({ "name": name, "child": task_body(&spec, false), "detached": detached })
            }
            Content::Signal { timeout: Some(timeout) } => {
                json!({ "name": name, "signal": true, "timeout_ms": millis(timeout) })
            }
            Content::Signal { timeout: None } => json!({ "name": name, "signal": true }),
            Content::Sleep(duration) => json!({ "name": name, "sleep_ms": millis(duration) }),
            Content::Handled => Value::String(name),
        })
    }

    async fn store(&self, name: &str, data: Bytes) -> Result<Payload, JobError> {
        let stored = persist_upload("store a value", || self.client.payload(data.clone())).await;
        stored.map_err(|error| failure(&format!("cannot store the value of `{name}`"), &error))
    }

    /// Reads the remaining pages first, so that the function never sees a part of the changes.
    async fn merge(&self, mut changed: Vec<JournalEntry>, mut more: bool) -> Result<(), JobError> {
        let seq = self.state().journal.seq();
        while more {
            let after = changed.last().map_or(seq, |last| last.seq);
            let read = || self.client.journal_page(self.task, after, Consistency::Linearizable);
            let page = persist("read a journal", read).await.map_err(refused)?;
            changed.extend(page.entries);
            more = page.more;
        }
        let mut state = self.state();
        state.waits.settle(&changed);
        state.journal.merge(changed);
        (state.is_loaded, state.is_suspending) = (true, false);
        self.answered.notify_waiters();
        Ok(())
    }
}

/// A stale token needs no case of its own: the node refuses the report of this failure too.
fn refused(error: ClientError) -> JobError {
    failure("cannot use the journal", &error)
}

fn failure(what: &str, error: &ClientError) -> JobError {
    let reason = format!("{what}: {}", error_chain(error));
    let may_pass = matches!(error, ClientError::Refused(problem) if problem.status >= 500);
    if may_pass { JobError::retryable(reason) } else { JobError::permanent(reason) }
}
