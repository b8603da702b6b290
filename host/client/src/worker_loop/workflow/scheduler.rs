//! Gives a function its results one at a time, in an order that every replay can repeat.
//!
//! Whenever the function is quiet, the scheduler does the first of these that applies:
//!
//! 1. It delivers the outcome with the lowest position among those that the function awaits.
//! 2. It interrupts the function, if a graceful cancel is pending.
//! 3. It begins the entries that the journal lacks, unless the function has diverged.
//!
//! A first run follows the same rules, so a replay is a run that happens to find more in its journal.

mod asking;
mod backpressure;
mod divergence;
mod ending;
mod handover;
mod interruption;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_types::workflow::{EntryKind, JournalEntry, note};
use quorate_types::{Payload, TaskId};
use tokio::time::Instant;

pub(super) use self::asking::{Delivery, Turn};
use self::backpressure::Refused;
use self::steps::Running;
use super::cancellation::Cancellation;
use super::history::History;
use super::journal::{Addition, Journal};
use super::operation::{Operation, OperationId, Outcome, Phase};
use super::run::Attempt;
use super::saves::Saves;
use super::suspension::Blocked;
use super::timers::NativeEvents;
use super::turn_state::StatePart;
use super::waits::{Offer, WaitId, Waits};
use crate::worker_loop::drain::Drain;
use crate::worker_loop::failure::JobError;

/// The time for which a failure waits for the running steps. `try_join!` drops them when it gets
/// the failure, and the next attempt would then repeat their side effects.
const FAILURE_DELAY_MAX: Duration = Duration::from_secs(10);

/// The response to a replay that leaves the journal's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker_loop) enum Mode {
    Lenient,
    Strict,
    /// The attempt ends where it would write or wait.
    Check,
}

pub(super) struct Scheduler {
    task: TaskId,
    pub(super) mode: Mode,
    /// Whether the function pauses on failure.
    pauses: bool,
    /// Whether the cluster takes the notes of feature level 27.
    pub(super) has_run_features: bool,
    pub(super) journal: Journal,
    pub(super) waits: Waits,
    pub(super) cancellation: Cancellation,
    history: History,
    native: NativeEvents,
    saves: Saves,

    operations: Vec<Operation>,
    /// The steps, children, signals and sleeps.
    by_name: BTreeMap<String, OperationId>,
    /// The number of operations that have been compared with the journal.
    resolved: usize,
    /// The waits that have yet to be compared with their operations.
    arrived: Vec<WaitId>,
    /// The operations that may have to begin.
    new: BTreeSet<OperationId>,
    /// The recorded steps that wait for the native timer which abandoned them the first time.
    withheld: Vec<OperationId>,
    running: BTreeMap<OperationId, Running>,
    /// The failures that the function has got, and may yet return.
    raised: Vec<OperationId>,
    failure_count: u64,
    /// The highest `seq` among the outcomes that the function has got. It orders saves and events.
    pub(super) place: u64,
    /// Whether the function has got an outcome that no earlier attempt can have got.
    has_fresh_outcome: bool,

    /// Whether an earlier attempt may have written to the journal.
    is_replay: bool,
    /// Whether the function has asked for something that the journal may have.
    pub(super) needs_journal: bool,
    /// Whether a method was polled outside the function's own future. No order holds then.
    pub(super) has_threads: bool,
    is_checked: bool,
    /// The time at which a branch last went on or began to wait.
    pub(super) active_at: Instant,
    /// The time at which the scheduler has to go on, even if nothing happens.
    pub(super) alarm: Option<Instant>,
    /// The wait whose values have to be fetched before anything else is delivered.
    pub(super) fetch: Option<(WaitId, Vec<Payload>)>,
    /// The parts of the session's state that have to be fetched before anything is delivered.
    pub(super) unread: BTreeSet<StatePart>,
    failure_deadline: Option<Instant>,
    /// Whether a write that may suspend the task is in flight.
    pub(super) is_suspending: bool,
    /// The end of the attempt, whatever the function does, and the time by which it has to come.
    ending: Option<(Result<(), JobError>, Instant)>,

    refused: Option<Refused>,
    drain: Arc<Drain>,
    /// The ledger refuses to defer a task whose results are compared among nodes.
    pub(super) can_defer: bool,
    /// Whether the worker is draining, and another agent could take the task.
    pub(super) has_successor: bool,
}

impl Scheduler {
    pub(super) fn new(attempt: &Attempt<'_>, drain: Arc<Drain>) -> Self {
        let Attempt { task, spec, mode, is_replay, pauses, has_run_features, .. } = *attempt;
        Self {
            task,
            mode,
            pauses,
            has_run_features,
            journal: Journal::default(),
            waits: Waits::default(),
            cancellation: Cancellation::new(),
            history: History::default(),
            native: NativeEvents::new(),
            saves: Saves::default(),
            operations: Vec::new(),
            by_name: BTreeMap::new(),
            resolved: 0,
            arrived: Vec::new(),
            new: BTreeSet::new(),
            withheld: Vec::new(),
            running: BTreeMap::new(),
            raised: Vec::new(),
            failure_count: 0,
            place: 0,
            has_fresh_outcome: false,
            is_replay,
            needs_journal: false,
            has_threads: false,
            is_checked: false,
            active_at: Instant::now(),
            alarm: None,
            fetch: None,
            unread: BTreeSet::new(),
            failure_deadline: None,
            is_suspending: false,
            ending: None,
            refused: None,
            drain,
            can_defer: spec.liars_max == 0,
            has_successor: false,
        }
    }

    pub(super) fn blocked(&self) -> Blocked<'_> {
        Blocked { waits: &self.waits, operations: &self.operations }
    }

    /// Applies entries that have changed.
    pub(super) fn merge(&mut self, changed: Vec<JournalEntry>) {
        let is_first = !self.journal.is_loaded();
        self.journal.merge(&changed);
        self.cancellation.refresh(&self.journal);
        if is_first && self.is_replay {
            self.history = History::new(self.journal.entries(), self.guarded_waits());
            self.cancellation.on_loaded(&self.journal);
            self.saves.on_loaded(&self.journal);
        }
        self.abort_steps();

        for entry in changed.into_iter().filter(|entry| entry.settled.is_some()) {
            let name = note::retried_step(&entry.name).unwrap_or(&entry.name);
            let id = self.by_name.get(name).copied().filter(|id| *id < self.resolved);
            let Some(id) = id else { continue };
            let operation = &self.operations[id];
            if matches!(&operation.phase, Phase::BackingOff(timer) if *timer == entry.name) {
                self.renew(id);
            } else if operation.name == entry.name && operation.kind == Some(entry.kind) {
                self.settle(id, Outcome::of_entry(entry));
            }
        }
    }

    /// The kinds of waits whose skipping is a divergence.
    const fn guarded_waits(&self) -> &'static [EntryKind] {
        match self.mode {
            Mode::Strict if self.pauses => &[EntryKind::Signal, EntryKind::Sleep],
            Mode::Strict => &[EntryKind::Signal],
            // A checked replay reports every entry that it has not reached.
            Mode::Lenient | Mode::Check => &[],
        }
    }

    /// Makes one move for a quiet function. Returns whether the scheduler has something left to do
    /// that no change of the journal would show, so that the task must not suspend.
    pub(super) fn advance(&mut self) -> bool {
        if !self.has_threads {
            self.waits.withdraw_offers();
        }
        self.alarm = None;
        let is_fetching = self.fetch.is_some() || !self.unread.is_empty();
        let is_waiting = is_fetching || self.is_suspending || self.ending.is_some();
        if is_waiting || (self.needs_journal && !self.journal.is_loaded()) {
            return true;
        }

        self.resolve();
        // Nothing overtakes a save, so the order is the same in a replay that skips it.
        if self.ending.is_some() || !self.saves.are_committed(&self.journal) || self.deliver() {
            return true;
        }

        self.native.on_quiet();
        if self.cancellation.is_pending() {
            self.interrupt();
            return true;
        }
        if self.may_begin() {
            self.begin();
        }
        self.wait_for_space();

        let has_work = !self.new.is_empty() || !self.running.is_empty() || self.waits.has_offers();
        has_work || self.alarm.is_some() || self.ending.is_some()
    }

    /// Returns whether there is an outcome to deliver.
    fn deliver(&mut self) -> bool {
        while let Some((id, wait)) = self.waits.first_ready() {
            let met = || wait.met.iter().flatten().map(|one| &self.operations[*one]);
            if met().any(|operation| self.cancellation.is_late(operation)) {
                self.waits.skip_first_ready();
                continue;
            }
            let is_failure = met().any(|operation| operation.outcome.error.is_some());

            if wait.values.is_none() {
                let payloads: Vec<_> = met().map(Operation::payload).collect();
                let inline = |payload: &Payload| match payload {
                    Payload::Inline(data) => Some(data.clone()),
                    Payload::Blob { .. } => None,
                };
                let Some(values) = payloads.iter().map(inline).collect() else {
                    self.fetch = Some((id, payloads));
                    return true;
                };
                if let Some(wait) = self.waits.get_mut(id) {
                    wait.values = Some(values);
                }
            }

            if is_failure && !self.running.is_empty() && !self.has_threads {
                let deadline = Instant::now() + FAILURE_DELAY_MAX;
                let deadline = *self.failure_deadline.get_or_insert(deadline);
                if self.holds_until(deadline) {
                    return true;
                }
            } else if self.running.is_empty() {
                self.failure_deadline = None;
            }
            self.waits.offer(id, Offer::Outcome);
            return true;
        }
        false
    }

    /// Returns whether the deadline lies ahead. If so, the scheduler goes on then.
    fn holds_until(&mut self, deadline: Instant) -> bool {
        let is_ahead = deadline > Instant::now();
        if is_ahead {
            self.alarm = Some(deadline);
        }
        is_ahead
    }

    /// The first operation that has to begin. A child does so even if no branch waits for it.
    fn first_new(&mut self) -> Option<String> {
        self.new.retain(|id| {
            let operation = &self.operations[*id];
            let mut waits = operation.waits.iter().filter_map(|wait| self.waits.get(*wait));
            let is_awaited = waits.any(|wait| !wait.is_dormant && wait.offer.is_none());
            operation.phase == Phase::New && (is_awaited || operation.is_child())
        });
        self.new.first().map(|id| self.operations[*id].name.clone())
    }

    fn begin(&mut self) {
        self.keep_failures();
        if self.is_handover_due() {
            return self.hand_over();
        }

        let (steps, entries): (BTreeSet<_>, BTreeSet<_>) =
            self.new.iter().partition(|id| self.operations[**id].is_step());
        entries.into_iter().for_each(|id| self.stage(id));
        self.new = steps;

        // A step's side effect may depend on the children and decisions before it.
        if !self.journal.holds_up_steps() && self.refused.is_none() {
            for id in std::mem::take(&mut self.new) {
                for wait in &self.operations[id].waits {
                    self.waits.offer(*wait, Offer::Start);
                }
            }
        }
    }

    /// Adds the entry of a child, send, signal or sleep to the next write.
    fn stage(&mut self, id: OperationId) {
        let operation = &mut self.operations[id];
        let Some(content) = operation.content.take() else { return };
        operation.phase = Phase::Pending;
        operation.start_timer(content.timer());

        if let Some(mark) = operation.mark.take() {
            self.journal.add(mark);
        }
        let began_after = operation.is_child().then(|| self.journal.seq());
        self.journal.add(Addition { began_after, ..Addition::new(&operation.name, content) });
    }

    fn settle(&mut self, id: OperationId, outcome: Outcome) {
        let operation = &mut self.operations[id];
        if operation.phase != Phase::Settled {
            operation.phase = Phase::Settled;
            operation.outcome = outcome;
            self.running.remove(&id);
            self.waits.settle(id, &self.operations);
        }
    }

    fn renew(&mut self, id: OperationId) {
        self.operations[id].phase = Phase::New;
        self.new.insert(id);
    }

    /// Records the failures that the function has got, because it has gone on after them.
    pub(super) fn keep_failures(&mut self) {
        for id in std::mem::take(&mut self.raised) {
            let operation = &mut self.operations[id];
            let Some(record) = operation.outcome.record.take() else { continue };
            if let Some(mark) = operation.mark.take() {
                self.journal.add(mark);
            }
            self.journal.add(record);
        }
    }
}
