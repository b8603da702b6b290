//! The context that journals, attempts and schedules borrow while a command is applied, with the
//! steps that they share: creating a task, ending its lease, and ending it.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::run::CancelOutcome;
use quorate_types::session::{SessionId, SessionSettings, TURNS_MAX};
use quorate_types::task_event::NewEvent;
use quorate_types::{
    Faults, Payload, RequestError, Submission, TaskId, TaskSpec, TaskState, Token,
};

use super::archive::Archive;
use super::listing::Listing;
use super::outbox::Outbox;
use super::sessions::Session;
use super::spec::{SpecCache, body_digest};
use super::store::TaskStore;
use super::streams::Streams;
use super::task::{Phase, Task, TaskLease};
use super::tasks::Tasks;
use crate::blob_uses::UseKind;
use crate::clock::{ApplyAt, CivilClock};
use crate::command::SubmitNonce;
use crate::kv::Kv;
use crate::outcome::Events;

pub(super) struct Ctx<'a> {
    pub(super) at: ApplyAt,
    pub(super) events: &'a mut Events,
    pub(super) store: TaskStore<'a>,
    pub(super) specs: &'a mut SpecCache,
    pub(super) streams: &'a mut Streams,
    pub(super) outbox: &'a mut Outbox,
    /// Only for the caps, which sessions share with keys.
    pub(super) kv: &'a mut Kv,
    pub(super) archive: &'a Archive,
    pub(super) clock: &'a CivilClock,
    pub(super) faults: &'a Faults,
}

/// Reads.
impl Ctx<'_> {
    pub(super) const fn tasks(&self) -> &Tasks {
        self.store.tasks()
    }

    pub(super) fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks().get(id)
    }

    pub(super) const fn listing(&self) -> Listing<'_> {
        Listing { tasks: self.tasks(), archive: self.archive }
    }

    pub(super) fn find(&self, id: TaskId) -> Result<Arc<Task>, RequestError> {
        self.listing().find(id)
    }

    pub(super) fn check_token<'t>(
        &self,
        task: &'t Task,
        token: Token,
    ) -> Result<&'t TaskLease, RequestError> {
        self.store.leases().check_token(task, token, self.faults)
    }

    /// Checks that the deadline has not passed and that the quotas and the queue have capacity.
    pub(super) fn admit(&self, spec: &TaskSpec, journal_bytes: u64) -> Result<(), RequestError> {
        let now = self.at.civil;
        if spec.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(RequestError::Invalid(format!(
                "the deadline has passed; the time is now {now}"
            )));
        }

        if let Some(id) = SessionId::of(spec) {
            self.store.sessions().check_turn(&id, TURNS_MAX, self.kv)?;
            self.streams.check_message(id.namespace(), self.kv)?;
            self.store.sessions().check_message(self.streams.session_memory())?;
        }
        self.store.limiter().check_waiting(spec)?;
        self.check_blob_cap(&spec.namespace, [&spec.input], [])?;
        self.tasks().check_submission(&spec.namespace, journal_bytes)
    }

    /// Checks that a namespace may store these payloads in place of others.
    pub(super) fn check_blob_cap<'a>(
        &self,
        namespace: &str,
        added: impl IntoIterator<Item = &'a Payload>,
        removed: impl IntoIterator<Item = &'a Payload>,
    ) -> Result<(), RequestError> {
        let blobs = self.store.blobs();
        self.kv
            .check_blob_cap(namespace, blobs.bytes(), 0, || blobs.growth(namespace, added, removed))
    }
}

/// Transitions, each with its event.
impl Ctx<'_> {
    /// Creates a task of a workflow, which the caller has validated and admitted.
    pub(super) fn create(
        &mut self,
        submission: Submission,
        nonce: Option<SubmitNonce>,
        prepare: impl FnOnce(&mut Task),
    ) -> TaskId {
        let Submission { mut spec, nonce: _, counts_lost, delay_ms } = submission;
        let now = self.at.now;
        if delay_ms > 0 {
            spec.not_before = Some(self.clock.display(now) + Duration::from_millis(delay_ms));
        }

        let body = body_digest(&spec);
        let spec = self.specs.compact(spec, nonce);
        let mut task = Task::new(self.tasks().next_id(), now, spec, body);
        prepare(&mut task);
        self.insert_new(task, counts_lost, delay_ms)
    }

    pub(super) fn insert_new(
        &mut self,
        mut task: Task,
        counts_lost: bool,
        delay_ms: u64,
    ) -> TaskId {
        let id = task.id;
        if self.at.marks_delays {
            task.mark_delay(self.clock.display(task.created), delay_ms > 0);
        }
        if counts_lost {
            task.recovery_mut().counts_lost = true;
        }
        if let Some((session, settings)) = task.spec.session_with_settings() {
            self.open_session(session, *settings);
            // An ordered key and a session could each make a turn wait for the other's head.
            if task.spec.fairness_key().is_some() {
                task.recovery_mut().inherits_key = true;
            }
        }

        self.events.push(task.event(None, None));
        self.store.put_new(task);
        id
    }

    /// Ends a lease without a result. If results are compared, updates the excluded nodes.
    pub(super) fn release(
        &mut self,
        mut task: Task,
        lease: &TaskLease,
        stage: Phase,
        reason: String,
    ) {
        // The handler must learn of a graceful cancel while its grace period lasts.
        let is_urgent = matches!(stage, Phase::Retrying { .. }) && task.has_missed_cancel();
        task.progress_mut().stage = if task.is_cancel_tentative() {
            // The attempt has shown no step, so another one would only repeat a plain task.
            task.end_cancel(CancelOutcome::Aborted);
            Phase::Cancelled { at: self.at.now }
        } else if is_urgent {
            Phase::Retrying { at: self.at.now }
        } else {
            stage
        };
        if lease.attester.is_some() {
            task.derive_wanted();
        }

        self.events.push(task.event(Some(lease), Some(reason)));
        self.store.put(task);
    }

    /// Finishes a task without its agent, ending its lease if it has one.
    pub(super) fn end(&mut self, task: &Task, stage: Phase, reason: &str) {
        assert!(task.finished().is_none(), "{} ended again at index {}", task.id, self.at.index);
        let lease = task.lease();

        let mut task = task.clone();
        task.progress_mut().stage = stage;
        if let Some(lease) = lease {
            task.attempt_ended(lease.token, format!("ended: {reason}"));
        }
        if task.state() == TaskState::DeadLetter {
            task.progress_mut().error = Some(reason.to_owned());
        }

        self.events.push(task.event(lease, Some(reason.to_owned())));
        self.store.put(task);
    }

    /// Gives a task all its attempts again. Its history stays, and so does a suspicion.
    pub(super) fn start_over(&mut self, mut task: Task, stage: Phase, reason: &str) {
        task.update_run(|run| {
            run.outage = None;
            run.is_permanent = false;
        });

        let progress = task.progress_mut();
        progress.stage = stage;
        progress.error = None;
        progress.failures = 0;
        progress.lost = 0;
        progress.attestations.clear();
        progress.blobs.clear();
        progress.node_failures.clear();

        let recovery = task.recovery_mut();
        recovery.losses = 0;
        recovery.is_kept = false;
        recovery.retried = Some(self.at.now);
        task.derive_wanted();

        self.events.push(task.event(None, Some(reason.to_owned())));
        self.store.replace(task);
    }

    /// Changes the record of a task whose state stays the same.
    pub(super) fn amend(&mut self, id: TaskId, change: impl FnOnce(&mut Task)) {
        let Some(mut task) = self.task(id).map(|task| Task::clone(task)) else { return };
        change(&mut task);
        self.store.replace(task);
    }

    pub(super) fn end_if_open(&mut self, id: TaskId, stage: Phase, reason: &str) {
        if let Some(task) = self.tasks().unfinished(id).cloned() {
            self.end(&task, stage, reason);
        }
    }
}

/// The values of accepted requests, whose references account for uploads.
impl Ctx<'_> {
    pub(super) fn note_input(&mut self, value: &Payload) {
        self.store.blobs_mut().note_use(value, UseKind::Input);
    }

    /// A client that repeats a request uploads a large value again, but not its attachments. Noting
    /// those would use up another client's pending upload.
    pub(super) fn note_repeated_input(&mut self, value: &Payload) {
        self.store.blobs_mut().note_use(value, UseKind::Opaque);
    }

    pub(super) fn note_output(&mut self, value: &Payload) {
        self.store.blobs_mut().note_use(value, UseKind::Output);
    }

    pub(super) fn note_state(&mut self, value: &Payload) {
        self.store.blobs_mut().note_use(value, UseKind::State);
    }
}

/// Sessions and streams.
impl Ctx<'_> {
    /// Creates a session if the shard lacks it, and applies the settings.
    pub(super) fn open_session(&mut self, id: &SessionId, settings: SessionSettings) {
        let sessions = self.store.sessions_mut();
        if sessions.get(id).is_none() {
            sessions.insert(Arc::new(Session::new(id.clone(), self.at.now)), self.kv);
        }
        if let Some(idle_ms) = settings.idle_ms {
            sessions.update(id, |session| session.idle_ms = idle_ms);
        }
        self.streams.configure(id, settings.events_ms);
    }

    /// Stores the checked events of a leased task, whose journal has reached `journal_seq`.
    pub(super) fn store_events(&mut self, task: &Task, events: &[NewEvent], journal_seq: u64) {
        for event in events {
            self.store.blobs_mut().note_mentions(&event.data, UseKind::Output);
        }
        if !events.is_empty() {
            self.streams.append(self.at.now, task, events, journal_seq, self.faults);
            self.evict_events(&task.spec.namespace);
        }
    }

    pub(super) fn evict_events(&mut self, namespace: &str) {
        let uses_disk = self.store.sessions().uses_disk();
        self.streams.evict(self.at.now, namespace, self.kv.spare_bytes(namespace), uses_disk);
    }
}
