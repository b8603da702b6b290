//! The one way in which a task's record changes. Each change is a [`Transition`], and this file
//! orders the parts that are told of it.

use quorate_types::service::KeySpan;
use quorate_types::session::{SessionId, StateChanges};
use quorate_types::{Faults, TaskId, Time, Token};

use super::blobs::{Blobs, JournalBlobs};
use super::cold::PackRef;
use super::fairness::{Fairness, Limiter};
use super::leases::Leases;
use super::queues::Queues;
use super::sessions::{KeyStub, Replaced, Sessions, Values};
use super::task::Task;
use super::tasks::Tasks;
use super::transition::Transition;
use crate::clock::ClockOffset;
use crate::kv::Kv;

/// Borrows the parts that index tasks, and keeps them consistent with the records.
pub(super) struct TaskStore<'a> {
    tasks: &'a mut Tasks,
    queues: &'a mut Queues,
    leases: &'a mut Leases,
    blobs: &'a mut Blobs,
    fairness: &'a mut Fairness,
    sessions: &'a mut Sessions,
    offset: ClockOffset,
    faults: &'a Faults,
}

impl<'a> TaskStore<'a> {
    #[expect(clippy::too_many_arguments, reason = "one for each part")]
    pub(super) const fn new(
        tasks: &'a mut Tasks,
        queues: &'a mut Queues,
        leases: &'a mut Leases,
        blobs: &'a mut Blobs,
        fairness: &'a mut Fairness,
        sessions: &'a mut Sessions,
        offset: ClockOffset,
        faults: &'a Faults,
    ) -> Self {
        Self { tasks, queues, leases, blobs, fairness, sessions, offset, faults }
    }

    pub(super) const fn tasks(&self) -> &Tasks {
        self.tasks
    }

    pub(super) const fn queues(&self) -> &Queues {
        self.queues
    }

    pub(super) const fn leases(&self) -> &Leases {
        self.leases
    }

    pub(super) const fn limiter(&self) -> Limiter<'_> {
        Limiter::new(self.fairness, self.tasks, self.queues, self.faults)
    }

    pub(super) const fn blobs(&self) -> &Blobs {
        self.blobs
    }

    pub(super) const fn journal_blobs(&mut self) -> JournalBlobs<'_> {
        JournalBlobs { blobs: self.blobs, tasks: self.tasks }
    }

    /// The reference counts, for the other records that refer to blobs.
    pub(super) const fn blobs_mut(&mut self) -> &mut Blobs {
        self.blobs
    }

    pub(super) const fn sessions(&self) -> &Sessions {
        self.sessions
    }

    pub(super) const fn sessions_mut(&mut self) -> &mut Sessions {
        self.sessions
    }

    pub(super) fn change_state(
        &mut self,
        id: &SessionId,
        changes: StateChanges,
        replaced: Replaced,
        kv: &mut Kv,
    ) {
        self.sessions.change_state(id, changes, replaced, self.blobs, kv);
    }

    pub(super) fn freeze_key(
        &mut self,
        span: KeySpan,
        within: (Values, Vec<KeyStub>),
        at: PackRef,
        kv: &mut Kv,
    ) {
        self.sessions.freeze_key(span, within, at, self.blobs, kv);
    }

    pub(super) fn freeze_state(
        &mut self,
        id: &SessionId,
        values: Values,
        at: PackRef,
        kv: &mut Kv,
    ) {
        self.sessions.freeze(id, values, at, self.blobs, kv);
    }

    pub(super) fn thaw_state(&mut self, id: &SessionId, values: Values, kv: &mut Kv) -> bool {
        self.sessions.thaw(id, values, self.blobs, kv)
    }

    pub(super) fn remove_session(&mut self, id: &SessionId, kv: &mut Kv) -> usize {
        self.sessions.remove(id, self.blobs, kv)
    }

    /// Stores a task that has the shard's next id.
    pub(super) fn put_new(&mut self, task: Task) {
        self.tasks.count_submission();
        self.put(task);
    }

    /// Stores a task that the shard lacks, or whose state has changed.
    pub(super) fn put(&mut self, task: Task) {
        let (before, after) = self.tasks.insert(task, self.faults);
        self.announce(before.as_deref(), Some(&after));
    }

    /// Stores a task after any other change, and indexes it from scratch.
    pub(super) fn replace(&mut self, task: Task) {
        self.purge(task.id);
        self.put(task);
    }

    pub(super) fn purge(&mut self, id: TaskId) {
        if let Some(task) = self.tasks.remove(id) {
            self.announce(Some(&task), None);
        }
    }

    fn announce(&mut self, before: Option<&Task>, after: Option<&Task>) {
        let now = self.queues.now();
        let transition = Transition { before, after, now, offset: self.offset };

        self.tasks.on_transition(&transition);
        self.queues.on_transition(&transition);
        self.leases.on_transition(&transition);
        self.blobs.on_transition(&transition);
        self.fairness.on_transition(&transition);
        self.sessions.on_transition(&transition);

        // Tasks without a key take their turn among the keys, so they use the same clock.
        if let Some(task) = transition.served_without_key() {
            self.tasks.note_unkeyed_served(&task.spec.namespace, || self.fairness.tick(now));
        }
    }

    /// Counts a task's start against its rates, and returns the token of its lease.
    pub(super) fn grant(&mut self, task: &Task, now: Time) -> Token {
        self.fairness.charge_rates(task, now, self.faults);
        self.leases.issue_token(self.faults)
    }

    /// Returns the number of completions so far, including this one.
    pub(super) const fn count_completion(&mut self) -> u64 {
        self.tasks.count_completion()
    }
}
