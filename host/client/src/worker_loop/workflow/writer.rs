//! Sends the requests of one attempt's journal, one at a time, and suspends its task.

mod encoding;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_types::Payload;
use quorate_types::view::LeaseView;
use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_INTERRUPTED, EntryKind, JournalEntry, JournalWritten, WRITE_ENTRIES_MAX,
    note,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::events::Batch;
use super::journal::{Addition, Content};
use super::link::name_of;
use super::run::{Run, State};
use super::scheduler::Mode;
use super::suspension::Blocked;
use super::turn_state::StatePart;
use super::waits::WaitId;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::feed::Feed;
use crate::worker_loop::grant::Leased;
use crate::worker_loop::persist::{OnOutage, load};

/// With one more entry, a request stays below the 1 MiB to which proxies commonly limit a body.
const WRITE_BYTES: usize = 768 << 10;
/// The time between reads of the journal while a step keeps a waiting task from suspending.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same, once a timer is due.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The time after which a function that stays in one poll has its waits woken.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The blobs that one join fetches at a time.
const FETCHES_MAX: usize = 8;
/// The pause before a step's result is sent again, if the cluster has no space for it.
const NO_SPACE_PAUSE: Duration = Duration::from_millis(500);
/// The entries that a write leaves to the notes about its events, which is more than `WRITE_BYTES` needs.
const EVENT_NOTES_MAX: usize = 32;
/// The time for which the notes about failing steps may delay the report of the failure.
const FAILURE_NOTES_TIMEOUT: Duration = Duration::from_secs(2);

/// The parts of a real attempt, which a checked replay lacks.
#[derive(Clone, Copy)]
pub(in crate::worker_loop) struct Live<'a> {
    pub(in crate::worker_loop) leased: &'a Leased,
    pub(in crate::worker_loop) feed: &'a Feed,
}

enum Next {
    Load,
    Read,
    Write,
    Fetch(WaitId, Vec<Payload>),
    FetchState(BTreeSet<StatePart>),
    End(Result<(), JobError>),
    /// Nothing until the function acts, or until this time.
    Rest(Option<Instant>),
}

/// The facts of the past on which the next request depends.
struct Pace {
    /// The time of the last answer.
    answered: Instant,
    /// The function's latest poll, and the time at which it was noticed or last probed.
    poll: (u64, Instant),
}

/// Whether a function that is blocked gives up its slot.
enum Leave {
    Now,
    /// The journal is read again after this pause.
    NotYet(Duration),
}

impl Run {
    /// Serves the function's workflow methods until the task has suspended, or a checked replay has
    /// passed. An error ends the attempt, because later entries may depend on those that were refused.
    pub(in crate::worker_loop) async fn write_until_suspended(
        &self,
        live: Option<Live<'_>>,
    ) -> Result<(), JobError> {
        let mut pace = Pace { answered: Instant::now(), poll: (0, Instant::now()) };
        loop {
            match self.next_request(&mut pace) {
                Next::Load => {
                    // Any write would have loaded the journal, so the lease's copy lacks none.
                    let leased = live.and_then(|live| live.leased.journal.clone());
                    let reader = live.filter(|_live| leased.is_none());
                    let mut entries = self.link.load(self.task, leased).await?;
                    self.link.fetch_aborted(&mut entries).await?;
                    self.merge(self.under_lease(reader, entries).await?, None);
                }
                Next::Read => {
                    let seq = self.state().scheduler.journal.seq();
                    let changed = self.link.changes(self.task, seq).await?;
                    self.merge(self.under_lease(live, changed).await?, None);
                }
                Next::Write => {
                    if self.write(live).await? {
                        let entries = self.state().scheduler.journal.take_entries();
                        self.link.remember(self.task, entries);
                        return Ok(());
                    }
                }
                Next::Fetch(wait, payloads) => self.fetch(wait, payloads).await,
                Next::FetchState(parts) => self.fetch_state(parts).await,
                Next::End(ending) => return ending,
                Next::Rest(Some(until)) => {
                    timeout_at(until, self.has_work.notified()).await.ok();
                    continue;
                }
                Next::Rest(None) => {
                    self.has_work.notified().await;
                    continue;
                }
            }
            pace.answered = Instant::now();
        }
    }

    /// Shows which steps have failed the attempt, in `task why`. An error here changes nothing.
    pub(in crate::worker_loop) async fn note_failing_steps(&self, lease: &LeaseView) {
        let notes = self.state().scheduler.take_failure_notes();
        let mut entries = Vec::new();
        for note in notes.into_iter().take(WRITE_ENTRIES_MAX) {
            entries.extend(self.encode(note).await.ok());
        }
        if entries.is_empty() {
            return;
        }

        let after = self.state().scheduler.journal.seq();
        let body = json!({ "token": self.token, "after": after, "entries": entries });
        let write = self.link.reports.write(lease, &body, Duration::ZERO);
        if let Ok(Err(error)) = timeout(FAILURE_NOTES_TIMEOUT, write).await {
            tracing::debug!(task = %self.task, %error, "cannot note the failing steps");
        }
    }

    /// Passes on what was read if the lease still holds. The next attempt may order later entries
    /// differently, and may have its own result for a step that has run here.
    async fn under_lease(
        &self,
        live: Option<Live<'_>>,
        read: Vec<JournalEntry>,
    ) -> Result<Vec<JournalEntry>, JobError> {
        if let Some(live) = live
            && !read.is_empty()
        {
            self.link.confirm(&live.leased.grant.lease).await?;
        }
        Ok(read)
    }

    fn next_request(&self, pace: &mut Pace) -> Next {
        let state = &mut *self.state();
        if state.scheduler.needs_journal && !state.scheduler.journal.is_loaded() {
            return Next::Load;
        }
        if std::mem::take(&mut state.needs_read) {
            return Next::Read;
        }
        let has_work = self.advance(state);
        let notice = state.scheduler.note_running_steps();
        let scheduler = &state.scheduler;

        // While the function runs on, its additions collect into one write.
        let ending = scheduler.ending();
        let is_awaited = scheduler.journal.committed() < state.needs_committed;
        let is_due = is_awaited || has_work.is_some() || ending.is_some();
        if is_due && scheduler.journal.has_buffered() && scheduler.mode != Mode::Check {
            return Next::Write;
        }
        if let Some((ending, deadline)) = ending {
            return deadline.map_or(Next::End(ending), |deadline| Next::Rest(Some(deadline)));
        }
        if self.events.needs_write() {
            return Next::Write;
        }
        if !scheduler.unread.is_empty() {
            return Next::FetchState(scheduler.unread.clone());
        }
        if let Some((wait, payloads)) = scheduler.fetch.clone() {
            return Next::Fetch(wait, payloads);
        }

        let read_pause = match self.leave(state, has_work) {
            Some(Leave::Now) => return Next::Write,
            Some(Leave::NotYet(pause)) => Some(pause),
            None => poll_pause(&state.scheduler.blocked(), pace.answered),
        };
        let read = read_pause.map(|pause| pace.answered + pause);
        if read.is_some_and(|read| read <= Instant::now()) {
            return Next::Read;
        }

        let alarm = has_work.and(state.scheduler.alarm);
        let probe = has_work.is_none().then(|| self.probe(state, pace)).flatten();
        Next::Rest([read, notice, alarm, probe].into_iter().flatten().min())
    }

    /// Returns `None` unless every branch waits for the journal to change.
    fn leave(&self, state: &State, has_work: Option<bool>) -> Option<Leave> {
        let scheduler = &state.scheduler;
        let blocked = scheduler.blocked();
        if has_work != Some(false) || !self.activity.is_idle() || !blocked.awaits_entries() {
            return None;
        }

        let entries = scheduler.journal.entries().len();
        let pause = blocked.stay(entries, scheduler.active_at, self.stay_deadline);
        Some(pause.map_or(Leave::Now, Leave::NotYet))
    }

    /// Wakes the waits of a function that stays in one poll, in case it is blocked on one of them.
    /// Returns the time of the next probe.
    fn probe(&self, state: &mut State, pace: &mut Pace) -> Option<Instant> {
        if state.scheduler.waits.is_empty() {
            return None;
        }

        let (poll, since) = pace.poll;
        if poll != self.activity.polls() {
            pace.poll = (self.activity.polls(), Instant::now());
        } else if since.elapsed() >= PROBE_INTERVAL {
            pace.poll = (poll, Instant::now());
            state.probes += 1;
            state.scheduler.waits.wake_all();
        }
        Some(pace.poll.1 + PROBE_INTERVAL)
    }

    /// If a blob is unavailable, the attempt ends, so that the function cannot take the outage for
    /// a failure.
    async fn fetch(&self, wait: WaitId, payloads: Vec<Payload>) {
        let load = |payload| load(&self.link.client, payload, OnOutage::Defer);
        let loads: Vec<_> = payloads.into_iter().map(load).collect();
        let fetched = stream::iter(loads).buffered(FETCHES_MAX).try_collect().await;

        let scheduler = &mut self.state().scheduler;
        scheduler.fetch = None;
        match (fetched, scheduler.waits.get_mut(wait)) {
            (Ok(values), Some(wait)) => wait.values = Some(values),
            (Err(error), Some(_wait)) => scheduler.stop(Err(error)),
            (_fetched, None) => {}
        }
    }

    async fn fetch_state(&self, parts: BTreeSet<StatePart>) {
        let Some(turn) = &self.turn else { unreachable!("only a turn reads state") };
        let fetch = |part| turn.fetch(&self.link.client, part);
        let fetches: Vec<_> = parts.iter().cloned().map(fetch).collect();
        let fetched = stream::iter(fetches).buffered(FETCHES_MAX).try_collect::<()>().await;

        let scheduler = &mut self.state().scheduler;
        scheduler.unread.retain(|part| !parts.contains(part));
        if let Err(error) = fetched {
            scheduler.stop(Err(error));
        }
    }

    /// Sends the buffered additions that fit into one write. Returns whether the task has suspended.
    async fn write(&self, live: Option<Live<'_>>) -> Result<bool, JobError> {
        self.events.numbered().await?;

        let seq = self.state().scheduler.journal.seq();
        let knows_cancel = self.state().scheduler.journal.entries().contains_key(ENTRY_CANCEL);
        let mut entries = Vec::new();
        let mut new_work = Vec::new();
        let mut handled = Vec::new();
        let mut after = seq;
        let mut size = 0;
        let mut batch = Batch::default();

        while entries.len() < WRITE_ENTRIES_MAX - EVENT_NOTES_MAX
            && size + batch.weight < WRITE_BYTES
        {
            // The cluster would cancel the compensation's children along with the earlier ones.
            let end = (after < seq).then_some(ENTRY_INTERRUPTED);
            let next = self.state().scheduler.next_addition(end)?;
            let Some(mut addition) = next else { break };
            if !self.take_events(&mut addition, &mut batch, size) {
                self.state().scheduler.journal.put_back(addition);
                break;
            }

            let kind = addition.content.kind();
            let began_after = addition.began_after.unwrap_or(u64::MAX);
            let is_late = addition.began_after.is_some() && (began_after < seq || size > 0);

            if addition.begins_work() {
                new_work.push(addition.without_events());
            }
            let is_save = matches!(addition.content, Content::Save(_));
            let mut encoded = match self.encode(addition).await {
                Err(error) if is_save => {
                    self.state().scheduler.stop(Err(error));
                    continue;
                }
                Err(error) if error.needs_space => {
                    self.hold_back(std::mem::take(&mut new_work), &mut entries, error);
                    continue;
                }
                encoded => encoded?,
            };
            if kind == EntryKind::Step && is_late {
                encoded["began_after"] = json!(began_after);
            } else if kind == EntryKind::Child && knows_cancel {
                // The cluster cancels a child whose writer did not know of a graceful cancel.
                after = after.min(began_after);
            }
            size += encoded.to_string().len();
            if encoded.is_string() { &mut handled } else { &mut entries }.push(encoded);
        }

        let (taken, suspend) = self.close_write(size, &mut batch);
        for note in self.events.notes_for(&batch) {
            entries.push(self.encode(note).await?);
        }

        let mut body =
            json!({ "token": self.token, "after": after, "entries": entries, "handled": handled });
        if !batch.events.is_empty() {
            batch.events.sort_unstable_by_key(|event| event.seq);
            body["events"] = json!(batch.events);
        }
        if let Some(wait) = suspend {
            body["suspend"] = wait;
            if let Some(live) = live {
                live.feed.flush_for_suspension().await;
            }
        } else if size + batch.weight == 0 {
            self.state().scheduler.journal.commit(taken);
            self.answered.notify_waiters();
            return Ok(false);
        }

        let live = live.ok_or_else(|| JobError::needs_repair("a checked replay cannot write"))?;
        let mut written = self.send(live.leased, body, new_work).await?;
        if written.suspended {
            return Ok(true);
        }
        self.events.on_written();
        if written.more {
            let after = written.entries.last().map_or(seq, |last| last.seq);
            let rest = self.link.changes(self.task, after).await?;
            written.entries.extend(self.under_lease(Some(live), rest).await?);
        }
        self.merge(written.entries, Some(taken));
        Ok(false)
    }

    /// Sends a write. If the cluster has no space, the new work is held back. The rest waits in the
    /// slot, because the next attempt would repeat a step whose result is lost.
    async fn send(
        &self,
        leased: &Leased,
        mut body: Value,
        mut new_work: Vec<Addition>,
    ) -> Result<JournalWritten, JobError> {
        loop {
            let may_wait = self.state().scheduler.journal.lacks_space();
            let error = match self.link.write(leased, &mut body, may_wait).await {
                Err(error) if error.needs_space && !may_wait => {
                    self.on_refusal();
                    continue;
                }
                // The results of steps must not be lost with a save that the state has no space for.
                Err(error) if remove_saves(&mut body) => {
                    self.state().scheduler.stop(Err(error));
                    continue;
                }
                Err(error) if error.needs_space => error,
                written => return written,
            };
            if new_work.is_empty() {
                self.pause_for_space(&error).await;
                continue;
            }

            if let Some(fields) = body.as_object_mut() {
                fields.remove("suspend");
            }
            if let Some(entries) = body["entries"].as_array_mut() {
                self.hold_back(std::mem::take(&mut new_work), entries, error);
            }
        }
    }

    /// Takes the new work out of a write's entries, and returns it to the scheduler.
    fn hold_back(&self, new_work: Vec<Addition>, entries: &mut Vec<Value>, error: JobError) {
        let names: BTreeSet<&str> = new_work.iter().map(|it| it.name.as_str()).collect();
        entries.retain(|entry| !names.contains(name_of(entry)));
        self.state().scheduler.on_no_space(new_work, error);
    }

    /// Tells the drain. A first request does not wait for space, or the drain could end meanwhile.
    fn on_refusal(&self) {
        self.state().scheduler.journal.on_no_space(Arc::clone(&self.link.drain));
    }

    async fn pause_for_space(&self, error: &JobError) {
        tracing::warn!(task = %self.task, %error, "cannot record a step yet");
        self.on_refusal();
        sleep(NO_SPACE_PAUSE).await;
    }

    /// Takes the events that precede an addition, and its own, for a write whose entries have `size`
    /// bytes. Returns false if the addition has to wait for the next write.
    fn take_events(&self, addition: &mut Addition, batch: &mut Batch, size: usize) -> bool {
        // A step that was put back is not held up again by the events since then.
        let is_next = addition.events.as_ref().is_some_and(|own| own.is_next);
        if !is_next && !self.events.take_outside(batch, WRITE_BYTES.saturating_sub(size)) {
            return false;
        }
        let Some(mut own) = addition.events.take() else { return true };

        // A step's events cannot be split, but always fit into an empty write.
        let used = size + batch.weight;
        if used > 0 && used + own.weight > WRITE_BYTES {
            own.is_next = true;
            addition.events = Some(own);
            return false;
        }
        own.add_to(batch);
        true
    }

    /// Returns the number of additions up to this write, and the wait to suspend on with it, if any.
    fn close_write(&self, size: usize, batch: &mut Batch) -> (usize, Option<Value>) {
        let state = &mut *self.state();
        let taken = state.scheduler.journal.taken();
        let has_work = self.advance(state);
        let is_blocked = matches!(self.leave(state, has_work), Some(Leave::Now));
        let has_all_events = self.events.take_outside(batch, WRITE_BYTES.saturating_sub(size));
        if !is_blocked || !has_all_events {
            return (taken, None);
        }

        let scheduler = &mut state.scheduler;
        scheduler.keep_failures();
        // A wait may be as large as a write, so it does not go with a large one.
        let is_small = size + batch.weight < WRITE_BYTES / 4;
        scheduler.is_suspending = is_small && !scheduler.journal.has_buffered();
        let wait = scheduler.is_suspending.then(|| scheduler.blocked().union()).flatten();
        scheduler.is_suspending = wait.is_some();
        (taken, wait.map(|wait| json!(wait)))
    }

    /// Applies the node's answer. After a write, the first `committed` additions are committed.
    fn merge(&self, changed: Vec<JournalEntry>, committed: Option<usize>) {
        let scheduler = &mut self.state().scheduler;
        let is_first = !scheduler.journal.is_loaded();
        scheduler.merge(changed);
        if is_first {
            self.events.on_journal_loaded(scheduler.journal.entries());
        }

        scheduler.is_suspending = false;
        if let Some(count) = committed {
            scheduler.journal.commit(count);
        }
        self.answered.notify_waiters();
    }
}

/// Returns whether the write had any.
fn remove_saves(body: &mut Value) -> bool {
    let Some(entries) = body["entries"].as_array_mut() else { return false };
    let count = entries.len();
    entries.retain(|entry| !name_of(entry).starts_with(note::SAVE));
    entries.len() < count
}

/// The time from the last answer to the next read, for a task that cannot suspend.
fn poll_pause(branches: &Blocked<'_>, answered: Instant) -> Option<Duration> {
    let pause = || branches.next_due(answered).map_or(POLL_INTERVAL, |due| due - answered);
    branches.awaits_entries().then(|| pause().clamp(POLL_INTERVAL_MIN, POLL_INTERVAL))
}
