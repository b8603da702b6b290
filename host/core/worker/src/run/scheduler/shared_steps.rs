//! The steps that belong to their run, instead of to one branch.
//!
//! In Rust, a step's function is part of the future that awaits it. In Python and TypeScript it is a
//! task of its own: any number of waits may name it, and it outlasts them. The layer starts and stops
//! such a function at an [`Order`].

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::workflow::note;

use super::{Scheduler, once};
use crate::failure::Failure;
use crate::run::events::TryId;
use crate::run::operation::{OperationId, Phase};

/// The time for which a step that no branch waits for any more may still hold up the attempt.
const ABANDONED_MAX: Duration = Duration::from_secs(10);
/// After a failure, the next attempt would repeat the step, so it is cancelled only after this long.
/// That needs a limit, because the step may wait for the branch that has failed.
const AFTER_FAILURE_MAX: Duration = Duration::from_secs(600);

/// An instruction for the function of a shared step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Call it, and report the outcome to `Run::end_try`.
    Try(OperationId, TryId),
    /// A graceful cancel has ended the step, whose outcome no longer counts.
    Abort(OperationId),
    /// Cancel it if that is possible, and report that to `Run::on_try_cancelled`.
    Cancel(OperationId),
}

#[derive(Default)]
pub(in crate::run) struct SharedSteps {
    /// The orders that the layer has yet to take.
    pub(in crate::run) orders: Vec<Order>,
    /// Whether the layer has yet to be told of them.
    pub(in crate::run) has_news: bool,
    /// The steps whose function is a part of the core, and the orders for those.
    pub(in crate::run) own: BTreeSet<OperationId>,
    pub(in crate::run) own_orders: Vec<Order>,
    /// The running steps whose waits were abandoned since the function was last quiet.
    abandoned: Vec<OperationId>,
    /// Whether the function is reacting to a failure or to its interruption.
    pub(super) follows_failure: bool,
    pub(super) has_returned: bool,
    /// The steps that have backed off while they went on without a wait.
    pub(in crate::run) backed_off: BTreeSet<OperationId>,
    /// Whether a thread may be repeating a failed step, after which its pool went on to later items.
    pub(super) may_threads_lag: bool,
}

impl SharedSteps {
    pub(super) fn order(&mut self, order: Order) {
        let (Order::Try(step, _) | Order::Abort(step) | Order::Cancel(step)) = order;
        if self.own.contains(&step) {
            return self.own_orders.push(order);
        }

        self.orders.push(order);
        self.has_news = true;
    }
}

impl Scheduler {
    /// Whether a step is running that the attempt has not given up on.
    pub(in crate::run) fn has_running_steps(&self) -> bool {
        self.running.values().any(|step| !step.is_given_up)
    }

    /// Whether a function that has returned has to wait for a step.
    pub(in crate::run) fn has_lasting_steps(&self) -> bool {
        self.running.iter().any(|(id, step)| {
            let operation = &self.operations[*id];
            (operation.is_shared || operation.options.is_once) && !step.is_given_up
        })
    }

    /// The function has asked for an entry that the journal lacks.
    pub(super) fn on_missing(&mut self, id: OperationId) {
        let operation = &self.operations[id];
        if self.has_threads && operation.is_shared {
            // Release 0.1.0 left no note of a failed step.
            let is_upgraded = self.journal.entries().contains_key(note::UPGRADED);
            self.shared.may_threads_lag |= is_upgraded || self.history.was_tried(&operation.name);
        }
    }

    pub(super) fn order_try(&mut self, id: OperationId) {
        if let Some(try_id) = self.begin_try(id) {
            self.shared.order(Order::Try(id, try_id));
        }
    }

    /// Whether a shared step may get a further try in this attempt.
    fn may_retry_shared(&self, id: OperationId) -> bool {
        self.operations[id].is_wanted() && self.ending.is_none() && !self.shared.has_returned
    }

    /// Ends the pause before a further try.
    pub(super) fn resume_shared(&mut self, id: OperationId) {
        if self.may_retry_shared(id) {
            // A cancel or a drain may have become known during the pause.
            let can_leave = self.running.get(&id).is_some_and(|step| !step.is_pause_refused);
            if can_leave && self.must_leave_slot() {
                return self.pause_in_journal(id, Duration::ZERO);
            }
            return self.order_try(id);
        }

        self.remove_running(id);
        self.renew(id);
        if self.operations[id].is_wanted() {
            self.note_try(id);
        }
    }

    /// The step runs again if a branch waits for it again.
    pub(in crate::run) fn on_try_cancelled(&mut self, id: OperationId) {
        if self.running.get(&id).is_some_and(|step| step.is_in_try() || step.starts_after.is_some())
        {
            self.remove_running(id);
            self.renew(id);
        }
    }

    /// The layer will report the end of no try, including one whose order it has not got.
    pub(in crate::run) fn cancel_tries(&mut self) {
        self.shared.orders.clear();
        self.shared.own_orders.clear();

        let running: Vec<_> = self.running.keys().copied().collect();
        for id in running {
            self.on_try_cancelled(id);
        }
    }

    /// A branch waits for these operations, so the attempt no longer gives up on them.
    pub(super) fn on_wanted(&mut self, operations: &[OperationId]) {
        for id in operations {
            if let Some(step) = self.running.get_mut(id) {
                step.give_up_at = None;
                step.is_given_up = false;
            }
        }
    }

    pub(super) fn on_unwanted(&mut self, operations: &[OperationId]) {
        let running = operations.iter().filter(|id| self.running.contains_key(id));
        self.shared.abandoned.extend(running);
    }

    /// Limits the time of the steps that have lost their last wait. After a failure, the next attempt
    /// would repeat such a step, so it may finish. A timer or a race means to be rid of it.
    pub(super) fn release_abandoned_steps(&mut self, follows_failure: bool) {
        let will_repeat = follows_failure && !self.cancellation.has_interrupted;
        let deadline = self.now + if will_repeat { AFTER_FAILURE_MAX } else { ABANDONED_MAX };

        for id in std::mem::take(&mut self.shared.abandoned) {
            let Some(step) = self.running.get_mut(&id) else { continue };
            if self.operations[id].is_wanted() || step.is_recording {
                continue;
            }

            step.give_up_at.get_or_insert(deadline);
            step.would_repeat = will_repeat;
            // Cancelling a step that may run only once would leave it in doubt.
            if !follows_failure && step.is_in_try() && !self.operations[id].options.is_once {
                self.shared.order(Order::Cancel(id));
            }
        }
    }

    pub(in crate::run) fn next_give_up(&self) -> Option<Time> {
        self.running.values().filter_map(|step| step.give_up_at).min()
    }

    pub(in crate::run) fn give_up_overdue_steps(&mut self) {
        let mut in_doubt = Vec::new();
        for (id, step) in &mut self.running {
            if step.give_up_at.take_if(|at| *at <= self.now).is_some() {
                // A function that cannot be cancelled must not run beside its own repetition.
                step.is_given_up = !step.would_repeat;
                self.shared.order(Order::Cancel(*id));
                in_doubt.extend(self.operations[*id].options.is_once.then_some(*id));
            }
        }

        for id in in_doubt {
            self.stop_in_doubt(id, Failure::needs_repair(once::STOPPED));
        }
    }

    /// Removes the waits of a function that is about to return. Their running steps stay wanted.
    pub(in crate::run) fn leave_waits(&mut self) {
        for operation in &mut self.operations {
            let is_left_behind = operation.phase == Phase::Running && operation.is_wanted();
            operation.is_eager = is_left_behind || (operation.is_send && operation.is_eager);
        }

        let waits: Vec<_> = self.waits.iter().map(|(id, _wait)| id).collect();
        for id in waits {
            self.remove_wait(id);
        }
    }

    /// No attempt follows a success, so none needs the result of a step that has lost a race.
    pub(in crate::run) fn wind_down_shared_steps(&mut self, has_failed: bool) {
        self.shared.has_returned = true;
        self.release_abandoned_steps(has_failed);

        for (id, step) in &mut self.running {
            let operation = &self.operations[*id];
            let is_needed = has_failed || operation.is_wanted() || operation.options.is_once;
            if operation.is_shared && !is_needed && !step.is_recording {
                step.is_given_up = true;
            }
        }
    }
}
