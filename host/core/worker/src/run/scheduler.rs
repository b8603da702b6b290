//! Gives a function its results one at a time, in an order that every replay can repeat.
//!
//! Whenever the function is quiet, the scheduler does the first of these that applies:
//!
//! 1. It delivers the outcome with the lowest position among those that the function awaits.
//! 2. It interrupts the function, if a graceful cancel is pending and the function has not diverged.
//! 3. It begins the entries that the journal lacks, unless the function has diverged.
//!
//! A first run follows the same rules, so a replay is a run that happens to find more in its journal.

mod asking;
mod backpressure;
mod divergence;
mod ending;
mod failures;
mod handover;
mod interruption;
mod once;
mod refusals;
mod retries;
mod sequence;
mod shared_steps;
mod steps;
mod unseen;

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::session::SessionId;
use quorate_types::workflow::{EntryKind, JournalEntry, note};
use quorate_types::{Payload, TaskId, Time, Token};

pub use self::asking::{Delivered, Delivery, Turn};
use self::backpressure::Refused;
use self::failures::Failures;
use self::handover::Handover;
use self::refusals::Refusals;
use self::sequence::Sequence;
pub use self::shared_steps::Order;
use self::shared_steps::SharedSteps;
use self::steps::Running;
use super::Attempt;
use super::cancellation::Cancellation;
use super::events::Events;
use super::footprint::{self, ITEM_BYTES};
use super::history::History;
use super::journal::{Addition, Journal};
use super::operation::{Operation, OperationId, Outcome, Phase};
use super::results::Budget;
use super::saves::Saves;
use super::suspension::Blocked;
use super::timers::NativeEvents;
use super::turn_state::StatePart;
use super::waits::{Offer, WaitId, Waits};
use crate::failure::Failure;
use crate::functions::{Mode, OnFailure};

pub(super) struct Scheduler {
    /// The time of the input that is being handled.
    pub(super) now: Time,
    task: TaskId,
    token: Token,
    /// The start of the attempt.
    began: Time,
    pub(super) mode: Mode,
    on_failure: OnFailure,
    raises_failures: bool,
    is_turn: bool,
    pub(super) journal: Journal,
    pub(super) events: Events,
    pub(super) waits: Waits,
    pub(super) cancellation: Cancellation,
    results: Budget,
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
    pub(super) shared: SharedSteps,
    /// Present if the function is sequential.
    sequence: Option<Sequence>,
    /// The function's latest poll that dropped a running step, and the end of those steps' time.
    drop_deadline: Option<(u64, Time)>,
    failures: Failures,
    refusals: Refusals,
    /// The errors that the function has got, and the waits that it has abandoned. Each may make it
    /// drop steps that it had meant to await.
    pub(super) detours: u64,
    /// The highest `seq` among the outcomes that the function has got. It orders saves and events.
    pub(super) place: u64,
    /// Whether the function has got an outcome that no earlier attempt can have got.
    has_fresh_outcome: bool,
    /// The operations of the latest `Turn::End`.
    pub(super) last_met: Vec<OperationId>,
    /// The latest outcome, if that was a signal or a sleep, and the number of operations by then.
    last_wait: Option<(OperationId, usize)>,

    /// Whether an earlier attempt may have written to the journal.
    is_replay: bool,
    /// Whether the function has asked for something that the journal may have.
    pub(super) needs_journal: bool,
    /// Whether a method was polled outside the function's own future. No order holds then.
    pub(super) has_threads: bool,
    is_checked: bool,
    has_diverged: bool,
    /// The time at which a branch last went on or began to wait.
    pub(super) active_at: Time,
    /// The time at which the scheduler has to go on, even if nothing happens.
    pub(super) alarm: Option<Time>,
    /// The wait whose values have to be fetched before anything else is delivered. Each value comes
    /// with the `seq` of its entry.
    pub(super) fetch: Option<(WaitId, Vec<(u64, Payload)>)>,
    /// The parts of the session's state that have to be fetched before anything is delivered.
    pub(super) unread: BTreeSet<StatePart>,
    /// Whether a write that may suspend the task is in flight.
    pub(super) is_suspending: bool,
    /// The end of the attempt, whatever the function does, and the time by which it has to come.
    ending: Option<(Result<(), Failure>, Time)>,

    refused: Option<Refused>,
    pub(super) handover: Handover,
    /// The ledger refuses to defer a task whose results are compared among nodes.
    pub(super) can_defer: bool,
    /// The warning of a lenient replay that has diverged, until it is logged.
    pub(super) warning: Option<String>,
}

impl Scheduler {
    pub(super) fn new(now: Time, attempt: &Attempt<'_>) -> Self {
        let Attempt { grant, mode, is_replay, on_failure, raises_failures, .. } = *attempt;
        Self {
            now,
            task: grant.lease.task,
            token: grant.lease.token,
            began: now,
            mode,
            on_failure,
            raises_failures,
            is_turn: SessionId::of(&grant.spec).is_some(),
            journal: Journal::default(),
            events: Events::new(attempt),
            waits: Waits::default(),
            cancellation: Cancellation::new(now),
            results: Budget::default(),
            history: History::default(),
            native: NativeEvents::new(now),
            saves: Saves::default(),
            operations: Vec::new(),
            by_name: BTreeMap::new(),
            resolved: 0,
            arrived: Vec::new(),
            new: BTreeSet::new(),
            withheld: Vec::new(),
            running: BTreeMap::new(),
            shared: SharedSteps::default(),
            sequence: None,
            drop_deadline: None,
            failures: Failures::default(),
            refusals: Refusals::default(),
            detours: 0,
            place: 0,
            has_fresh_outcome: false,
            last_met: Vec::new(),
            last_wait: None,
            is_replay,
            needs_journal: false,
            has_threads: false,
            is_checked: false,
            has_diverged: false,
            active_at: now,
            alarm: None,
            fetch: None,
            unread: BTreeSet::new(),
            is_suspending: false,
            ending: None,
            refused: None,
            handover: Handover::default(),
            can_defer: grant.spec.liars_max == 0,
            warning: None,
        }
    }

    pub(super) fn name_of(&self, id: OperationId) -> &str {
        &self.operations[id].name
    }

    pub(super) fn kind_of(&self, id: OperationId) -> Option<EntryKind> {
        self.operations[id].kind
    }

    /// Makes a step's delivery have its result, even if the step runs in this attempt.
    pub(super) fn deliver_from_journal(&mut self, id: OperationId) {
        self.operations[id].is_read_by_core = true;
    }

    /// The error with which an operation has settled.
    pub(super) fn failure_of(&self, id: OperationId) -> Option<&Failure> {
        self.operations.get(id)?.outcome.error.as_ref()
    }

    pub(super) fn held_bytes(&self) -> usize {
        let of_operation = |operation: &Operation| {
            let content = operation.content.as_ref().map_or(0, footprint::of_content);
            let error = operation.outcome.error.as_ref().map_or(0, Failure::held_bytes);
            2 * ITEM_BYTES + operation.name.len() + content + error
        };
        // A wait has each of its operations in a list and in two sets.
        let waits = self.waits.iter().map(|(_id, wait)| ITEM_BYTES + 64 * wait.operations.len());

        self.operations.iter().map(of_operation).chain(waits).sum::<usize>()
            + self.journal.held_bytes()
            + ITEM_BYTES * (self.arrived.len() + self.refusals.len())
            + self.saves.held_bytes()
            + self.events.buffer.held_bytes()
    }

    pub(super) fn blocked(&self) -> Blocked<'_> {
        Blocked {
            waits: &self.waits,
            operations: &self.operations,
            backed_off: &self.shared.backed_off,
        }
    }

    /// Applies entries that have changed.
    pub(super) fn merge(&mut self, mut changed: Vec<JournalEntry>) {
        self.results.apply(&mut changed);
        let is_first = !self.journal.is_loaded();
        self.journal.merge(&changed);
        self.cancellation.refresh(self.now, &self.journal);
        // A sequential function is interrupted at its first request that the cancel holds up.
        self.cancellation.is_single &= !self.is_sequential();
        if is_first && self.is_replay {
            self.history = History::new(self.journal.entries(), self.mode != Mode::Lenient);
            if self.is_before_raise() {
                self.history.excuse_all(self.journal.entries());
            }
            self.cancellation.on_loaded(&self.journal);
            self.saves.on_loaded(&self.journal);
            if self.mode != Mode::Check {
                self.stop_at_earlier_doubt();
            }
        }
        if is_first {
            self.events.buffer.on_journal_loaded(self.journal.entries());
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

    /// Makes one move for a quiet function. Returns whether the scheduler has something left to do
    /// that no change of the journal would show, so that the task must not suspend.
    pub(super) fn advance(&mut self) -> bool {
        if !self.has_threads {
            self.waits.withdraw_offers();
        }
        self.alarm = None;
        self.release_abandoned_steps(self.shared.follows_failure);

        let is_fetching = self.fetch.is_some() || !self.unread.is_empty();
        let is_waiting =
            is_fetching || self.is_noting_start() || self.is_suspending || self.ending.is_some();
        if is_waiting || (self.needs_journal && !self.journal.is_loaded()) {
            return true;
        }

        self.resolve();
        self.check_sequence();
        // Nothing overtakes a save, so the order is the same in a replay that skips it.
        if self.ending.is_some() || !self.saves.are_committed(&self.journal) {
            return true;
        }
        self.release_overdue_failures();
        if self.retry_ignored_failure() || self.deliver() {
            return true;
        }

        self.native.on_quiet();
        self.shared.follows_failure = false;
        if self.cancellation.is_pending() {
            self.interrupt();
            return true;
        }
        if !self.refuse_wait_in_step() && self.may_begin() {
            self.begin();
        }
        self.wait_for_space();
        if self.release_failures_if_idle() && self.deliver() {
            return true;
        }

        let has_work = !self.new.is_empty() || self.has_running_steps() || self.waits.has_offers();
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
                let payloads: Vec<_> =
                    met().map(|it| (it.outcome.position.seq, it.payload())).collect();
                let inline = |(_seq, payload): &(u64, Payload)| match payload {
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

            if self.waits_for_steps(is_failure) {
                return true;
            }
            self.waits.offer(id, Offer::Outcome);
            return true;
        }
        false
    }

    /// Returns whether the deadline lies ahead. If so, the scheduler goes on then.
    fn holds_until(&mut self, deadline: Time) -> bool {
        let is_ahead = deadline > self.now;
        if is_ahead {
            self.alarm = Some(self.alarm.map_or(deadline, |alarm| alarm.min(deadline)));
        }
        is_ahead
    }

    /// The first operation that has to begin. A child does so even if no branch waits for it.
    fn first_new(&mut self) -> Option<String> {
        self.new.retain(|id| {
            let operation = &self.operations[*id];
            let mut waits = operation.waits.iter().filter_map(|wait| self.waits.get(*wait));
            let is_awaited = waits.any(|wait| !wait.is_dormant && wait.offer.is_none());
            let is_eager = operation.is_eager && !(operation.is_shared && self.shared.has_returned);
            operation.phase == Phase::New && (is_awaited || is_eager || operation.is_child())
        });
        self.new.first().map(|id| self.operations[*id].name.clone())
    }

    fn begin(&mut self) {
        if let Some(refusal) = self.refusal_of(&self.new) {
            return self.stop(Err(refusal));
        }
        if self.refuse_second_start() {
            return;
        }

        self.keep_failures();
        self.note_unseen_failures();
        if self.is_handover_due() {
            return self.hand_over();
        }

        let (steps, entries): (BTreeSet<_>, BTreeSet<_>) =
            self.new.iter().partition(|id| self.operations[**id].is_step());
        entries.into_iter().for_each(|id| self.stage(id));
        self.new = steps;

        // A step's side effect may depend on the children and decisions before it.
        let has_events = self.poll_events_before_steps();
        let is_held = self.refused.is_some() || self.handover.is_undecided;
        if has_events && !self.journal.holds_up_steps() && !is_held {
            for id in std::mem::take(&mut self.new) {
                if self.operations[id].is_shared {
                    self.start_step(id);
                    self.order_try(id);
                    continue;
                }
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
        operation.start_timer(self.now, content.timer());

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
            self.remove_running(id);
            self.waits.settle(id, &self.operations);
        }
    }

    fn renew(&mut self, id: OperationId) {
        self.operations[id].phase = Phase::New;
        self.new.insert(id);
    }
}
