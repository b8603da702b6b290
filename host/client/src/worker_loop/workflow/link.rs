//! The journal requests of a worker, and what its attempts remember between them.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::problem::ProblemKind;
use quorate_types::query::Consistency;
use quorate_types::text::error_chain;
use quorate_types::view::LeaseView;
use quorate_types::workflow::{JournalEntry, JournalWritten, note};
use quorate_types::{ErrorCode, Payload, TaskId};
use serde_json::Value;
use tokio::time::Instant;

use super::cache::{Cache, Cached};
use super::cancel_watch::CancelWatch;
use super::journal::Entries;
use crate::client::Client;
use crate::error::ClientError;
use crate::worker_loop::drain::Drain;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::grant::Leased;
use crate::worker_loop::live_reports::LiveReports;
use crate::worker_loop::persist::{OnOutage, lacks_space, load, persist, persist_while_space};
use crate::worker_loop::reports::Reports;

/// The time for which no notes are sent to a cluster that has refused them.
const WITHOUT_NOTES: Duration = Duration::from_secs(60);
/// The time for which a write waits for space in its slot.
const BUSY_MAX: Duration = Duration::from_secs(1);
/// For this long after such a wait was in vain, no write waits. Otherwise the tasks that take turns
/// at waiting would keep the slots from the tasks that make space.
const WITHOUT_WAITING: Duration = Duration::from_secs(10);

pub(in crate::worker_loop) struct Link {
    pub(super) client: Client,
    pub(in crate::worker_loop) reports: Reports,
    pub(in crate::worker_loop) live: LiveReports,
    pub(in crate::worker_loop) drain: Arc<Drain>,
    pub(super) cancel_watch: CancelWatch,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    cache: Cache,
    notes_refused_at: Option<Instant>,
    no_space_at: Option<Instant>,
}

impl Link {
    pub(in crate::worker_loop) fn new(client: Client) -> Self {
        Self {
            reports: Reports::new(client.clone()),
            live: LiveReports::new(client.clone()),
            client,
            drain: Arc::default(),
            cancel_watch: CancelWatch::default(),
            memory: Mutex::default(),
        }
    }

    /// Tells the runs with interruptible steps of their cancels.
    pub(in crate::worker_loop) async fn watch_cancels(self: Arc<Self>) -> Infallible {
        self.cancel_watch.poll(&self.client).await
    }

    /// Keeps the journal of a task that has suspended.
    pub(super) fn remember(&self, task: TaskId, entries: Entries) {
        self.memory().cache.put(task, entries);
    }

    /// Reads a whole journal, or only the changes since this worker last had the task. A journal
    /// that came with the lease needs no read.
    pub(super) async fn load(
        &self,
        task: TaskId,
        leased: Option<Vec<JournalEntry>>,
    ) -> Result<Vec<JournalEntry>, JobError> {
        let cached = self.memory().cache.take(task);
        if let Some(entries) = leased {
            return Ok(entries);
        }
        let Some(Cached { mut entries, anchor, .. }) = cached else {
            return self.changes(task, 0).await;
        };

        let mut changed = self.changes(task, anchor.seq.saturating_sub(1)).await?;
        let is_rewound = changed.iter().any(|entry| entry.name == note::REWOUND);
        // A restored backup may have an earlier journal, or another task with this id.
        if is_rewound || changed.first() != Some(&anchor) {
            return self.changes(task, 0).await;
        }

        // A retry removes a child that failed meanwhile and cannot be retried, and leaves no trace.
        changed.iter().for_each(|entry| _ = entries.remove(&entry.name));
        let pending = entries.values().filter(|it| it.task.is_some() && it.settled.is_none());
        let start = pending.map(|child| child.seq).fold(anchor.seq, u64::min);
        if start < anchor.seq {
            changed = self.changes(task, start.saturating_sub(1)).await?;
        }
        Ok(entries.into_values().filter(|entry| entry.seq < start).chain(changed).collect())
    }

    /// Fetches the events of aborted steps, which an interruption needs at hand.
    pub(super) async fn fetch_aborted(&self, entries: &mut [JournalEntry]) -> Result<(), JobError> {
        let notes = entries.iter_mut().filter(|entry| entry.name.starts_with(note::ABORTED));
        for value in notes.filter_map(|entry| entry.value.as_mut()) {
            *value = Payload::Inline(load(&self.client, value.clone(), OnOutage::Defer).await?);
        }
        Ok(())
    }

    /// Reads all pages, so that the function never sees a part of the changes.
    pub(super) async fn changes(
        &self,
        task: TaskId,
        after: u64,
    ) -> Result<Vec<JournalEntry>, JobError> {
        let mut changed: Vec<JournalEntry> = Vec::new();
        loop {
            let after = changed.last().map_or(after, |last| last.seq);
            let read = || self.client.journal_page(task, after, Consistency::Linearizable);
            let page = persist("read a journal", read).await.map_err(refused)?;
            changed.extend(page.entries);
            if !page.more {
                return Ok(changed);
            }
        }
    }

    /// Fails if the lease has ended.
    pub(super) async fn confirm(&self, lease: &LeaseView) -> Result<(), JobError> {
        let renew = || self.client.renew(lease.task, lease.token);
        persist("renew a lease", renew).await.map(drop).map_err(refused)
    }

    /// A cluster below feature level 26 refuses notes, so it gets the write without them. With
    /// `may_wait`, a busy cluster gets a moment to make space.
    pub(super) async fn write(
        &self,
        leased: &Leased,
        body: &mut Value,
        may_wait: bool,
    ) -> Result<JournalWritten, JobError> {
        let lease = &leased.grant.lease;
        if leased.has_run_features {
            return self.send(lease, body, may_wait).await.map_err(refused);
        }

        let mut entries = body["entries"].as_array().into_iter().flatten();
        let has_patch = entries.any(|entry| name_of(entry).starts_with(note::PATCH));
        let refused_at = self.memory().notes_refused_at;
        let takes_notes = refused_at.is_none_or(|at| at.elapsed() >= WITHOUT_NOTES);

        if takes_notes || has_patch {
            let error = match self.send(lease, body, may_wait).await {
                Ok(written) => return Ok(written),
                Err(error) => error,
            };
            let is_unknown = error.kind() == Some(ProblemKind::Invalid)
                || error.code() == Some(ErrorCode::NeedsUpgrade);
            if !(is_unknown && remove_notes(body)) {
                return Err(refused(error));
            }
            if has_patch {
                let cause = error_chain(&error);
                let reason = format!("`job.patched` needs feature level 26: {cause}");
                return Err(JobError::retryable(reason));
            }
        } else {
            remove_notes(body);
        }

        let written = self.send(lease, body, may_wait).await.map_err(refused)?;
        if takes_notes {
            self.memory().notes_refused_at = Some(Instant::now());
        }
        Ok(written)
    }

    async fn send(
        &self,
        lease: &LeaseView,
        body: &Value,
        may_wait: bool,
    ) -> Result<JournalWritten, ClientError> {
        let was_full = self.memory().no_space_at.is_some_and(|at| at.elapsed() < WITHOUT_WAITING);
        let busy_max = if may_wait && !was_full { BUSY_MAX } else { Duration::ZERO };

        let write = || self.reports.write(lease, body, busy_max);
        let written = persist_while_space("write to a journal", write).await;
        if may_wait && written.as_ref().is_err_and(lacks_space) {
            self.memory().no_space_at = Some(Instant::now());
        }
        written
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn name_of(entry: &Value) -> &str {
    entry["name"].as_str().unwrap_or_default()
}

/// Takes from a write what needs feature level 26. Returns whether it had any of that.
fn remove_notes(body: &mut Value) -> bool {
    let Some(entries) = body["entries"].as_array_mut() else { return false };
    let count = entries.len();
    entries.retain(|entry| !note::is_note(name_of(entry)));

    let mut has_changed = entries.len() < count;
    for fields in entries.iter_mut().filter_map(Value::as_object_mut) {
        has_changed |= fields.remove("began_after").is_some() | fields.remove("cause").is_some();
    }
    has_changed
}

/// A stale token needs no case of its own: the node refuses the report of this failure too.
fn refused(error: ClientError) -> JobError {
    failure("cannot use the journal", &error)
}

pub(in crate::worker_loop) fn failure(what: &str, error: &ClientError) -> JobError {
    let reason = format!("{what}: {}", error_chain(error));
    if lacks_space(error) {
        return JobError::no_space(reason);
    }

    let may_pass = matches!(error, ClientError::Refused(problem) if problem.status >= 500);
    if may_pass { JobError::retryable(reason) } else { JobError::needs_repair(reason) }
}
