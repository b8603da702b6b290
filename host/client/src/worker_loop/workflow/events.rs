//! An attempt's events, on their way to readers and to storage. The contract is
//! `docs/reference/session-protocol.md`.

mod buffer;
mod recorded;

use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{EventInput, PublishEvents};
use quorate_types::task_event::EventsPublished;
use quorate_types::{TaskId, Token};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::buffer::{BATCH_WEIGHT, Batch};
use self::buffer::{Buffer, TryId};
pub(super) use self::recorded::Recorded;
use super::journal::{Addition, Entries};
use super::link::failure;
use crate::error::ClientError;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::live_reports::{LiveReports, Ticks};
use crate::worker_loop::persist::persist_upload;

/// An event that a write takes within this time is never published.
const PUBLISH_DELAY: Duration = Duration::from_millis(5);
/// The longest time between publications, whose answers reveal a new leader.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which the leader may lack an event before it is sent again. A write may have it.
const REPEAT_AFTER: Duration = Duration::from_millis(500);

pub(in crate::worker_loop) struct Events {
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    buffer: Buffer,
    /// Whether a write that is not committed has events.
    is_writing: bool,
    has_ended: bool,
    /// The reason why nothing more is published.
    refusal: Option<JobError>,
}

/// The place from which an event is emitted: one try of a step, or outside any step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin(Option<TryId>);

impl Origin {
    pub(super) const OUTSIDE: Self = Self(None);
}

/// The events of one try of a step. Dropping this withdraws them, unless a write has them.
pub(super) struct TryEvents {
    events: Arc<Events>,
    id: TryId,
    /// The weight of the events, once the try has returned.
    pub(super) weight: usize,
    /// Whether a write has taken all earlier events from outside steps.
    pub(super) is_next: bool,
}

impl TryEvents {
    pub(super) const fn origin(&self) -> Origin {
        Origin(Some(self.id))
    }

    pub(super) fn close(&mut self) {
        self.weight = self.events.state().buffer.close_try(self.id);
    }

    /// Closes a try that has not returned, and returns its events as a JSON array.
    pub(super) fn abort(&mut self) -> Bytes {
        self.close();
        let events = self.events.state().buffer.data_of_try(self.id).join(&b","[..]);
        [&b"["[..], &events, &b"]"[..]].concat().into()
    }

    pub(super) fn add_to(self, batch: &mut Batch) {
        self.events.state().buffer.take_try(self.id, batch);
    }
}

impl Drop for TryEvents {
    fn drop(&mut self) {
        if self.events.state().buffer.drop_try(self.id) {
            self.events.changed.notify_waiters();
        }
    }
}

impl Events {
    pub(super) fn new(recorded: Recorded) -> Self {
        let buffer = Buffer::new(recorded);
        let state = State { buffer, is_writing: false, has_ended: false, refusal: None };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.changed.notify_waiters();
        result
    }

    async fn until(&self, is_ready: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_ready(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn begin_try(self: &Arc<Self>) -> TryEvents {
        TryEvents {
            events: Arc::clone(self),
            id: self.change(|state| state.buffer.begin_try()),
            weight: 0,
            is_next: false,
        }
    }

    pub(super) fn emit(
        &self,
        Origin(step): Origin,
        place: u64,
        data: Bytes,
    ) -> Result<(), JobError> {
        self.change(|state| match state.has_ended {
            true => Err(JobError::attempt_ended()),
            false => state.buffer.emit(step, place, data).map_err(JobError::invalid),
        })
    }

    /// Whether events outside steps wait for the journal's notes about the stored ones.
    pub(super) fn needs_notes(&self) -> bool {
        self.state().buffer.recorded.needs_notes()
    }

    pub(super) fn on_journal_loaded(&self, entries: &Entries) {
        self.change(|state| state.buffer.on_journal_loaded(entries));
    }

    /// The notes that describe a write's events from outside steps.
    pub(super) fn notes_for(&self, batch: &Batch) -> Vec<Addition> {
        self.state().buffer.recorded.on_storing(&batch.fingerprints)
    }

    pub(super) fn mismatch(&self, stored: u64, latest: Option<&str>) -> Option<String> {
        self.state().buffer.recorded.mismatch(stored, latest)
    }

    /// The last events before a failure may report it. If a last write stored them, the next attempt
    /// would leave out as many of its own.
    pub(super) fn on_failed(&self) {
        self.change(|state| state.buffer.discard_trailing());
    }

    /// Refuses further events.
    pub(super) fn end(&self) {
        self.state().has_ended = true;
    }

    /// Whether the events outside steps are too many to wait for the next write.
    pub(super) fn needs_write(&self) -> bool {
        self.state().buffer.needs_write()
    }

    /// Waits until every event so far has its number, or is known to be stored already.
    pub(super) async fn numbered(&self) -> Result<(), JobError> {
        self.until(|state| !state.buffer.has_held() || state.refusal.is_some()).await;
        let state = self.state();
        state.refusal.clone().filter(|_refusal| state.buffer.has_held()).map_or(Ok(()), Err)
    }

    /// Takes events from outside steps until the batch has this weight. Returns whether none is left.
    pub(super) fn take_outside(&self, batch: &mut Batch, weight_max: usize) -> bool {
        let mut state = self.state();
        let is_all = state.buffer.take_outside(batch, weight_max);
        state.is_writing = !batch.events.is_empty();
        is_all
    }

    pub(super) fn on_written(&self) {
        self.change(|state| state.is_writing = false);
    }

    /// Returns the events for the completion, once the writer has stored all earlier ones.
    pub(in crate::worker_loop) async fn finish(&self) -> Result<Vec<EventInput>, JobError> {
        self.end();
        self.numbered().await?;
        self.until(|state| !state.is_writing && !state.buffer.needs_write()).await;

        let mut batch = Batch::default();
        self.take_outside(&mut batch, usize::MAX);
        Ok(batch.events)
    }

    /// Publishes events and drops, one request at a time. A refusal does not end the attempt, whose
    /// task may just have suspended. If the cluster takes no events, it refuses their write too.
    pub(in crate::worker_loop) async fn publish(
        &self,
        live: &LiveReports,
        task: TaskId,
        token: Token,
    ) -> Infallible {
        let Err(error) = self.publish_until_refused(live, task, token).await;
        tracing::debug!(%task, %error, "readers get further events once they are stored");
        self.change(|state| state.refusal = Some(failure("cannot publish events", &error)));
        pending().await
    }

    async fn publish_until_refused(
        &self,
        live: &LiveReports,
        task: TaskId,
        token: Token,
    ) -> Result<Infallible, ClientError> {
        let mut cursor = 1;
        let mut gap_since: Option<Instant> = None;
        let mut streamed_at = None;
        loop {
            let pause = if gap_since.is_some() { REPEAT_AFTER } else { PROBE_INTERVAL };
            self.until_due(cursor, pause, live.ticks, streamed_at).await;

            let mut body = PublishEvents { token, events: Vec::new(), drops: Vec::new() };
            let is_all = self.state().buffer.fill(&mut body, &mut cursor);
            if !body.events.is_empty() {
                // The rest of a large backlog does not wait for a tick.
                streamed_at = is_all.then(Instant::now);
            }

            let EventsPublished { next, stored_outside_steps } =
                persist_upload("publish events", || live.publish(task, &body)).await?;
            self.change(|state| state.buffer.on_stored_outside_steps(stored_outside_steps));

            // Until all is sent, the drop that closes a gap may still lie ahead.
            if next >= cursor {
                gap_since = None;
            } else if is_all && gap_since.get_or_insert_with(Instant::now).elapsed() >= REPEAT_AFTER
            {
                gap_since = None;
                cursor = next;
            }
        }
    }

    /// Waits for an item from `cursor` on, or for `pause` while earlier ones are not stored.
    async fn until_due(
        &self,
        cursor: u32,
        pause: Duration,
        ticks: Ticks,
        streamed_at: Option<Instant>,
    ) {
        let has_work_from = |seq| {
            move |state: &State| state.buffer.needs_count() || state.buffer.has_items_from(seq)
        };
        loop {
            self.until(has_work_from(1)).await;
            timeout(pause, self.until(has_work_from(cursor))).await.ok();
            let needs_count = self.state().buffer.needs_count();
            if !needs_count && !ticks.pace(streamed_at).await {
                sleep(PUBLISH_DELAY).await;
            }
            if has_work_from(1)(&self.state()) {
                return;
            }
        }
    }
}
