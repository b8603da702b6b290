//! The pauses between the tries of a step.

use std::time::Duration;

use quorate_types::Time;

use super::Scheduler;
use crate::failure::Failure;
use crate::run::history::retry_timer;
use crate::run::journal::{Addition, Content};
use crate::run::operation::{OperationId, Phase};
use crate::run::waits::Notice;

/// A longer pause is a sleep in the journal, so that it holds no slot.
const IN_SLOT_MAX: Duration = Duration::from_secs(1);

pub(super) enum Pause {
    /// The step keeps running, and is tried again at this time.
    InSlot(Time),
    /// The sleep `timer` is the last of this many additions, which have yet to be committed.
    Recording { timer: String, additions: usize, length: Duration },
}

impl Scheduler {
    /// Counts a failed try. Returns whether another follows.
    pub(super) fn pause_before_retry(&mut self, id: OperationId, error: &Failure) -> bool {
        let operation = &mut self.operations[id];
        let length = operation.options.pause(operation.tries);
        operation.tries = operation.tries.saturating_add(1);
        let is_over = self.ending.is_some() || (operation.is_shared && self.shared.has_returned);
        let Some(length) = length.filter(|_length| error.retry && !is_over) else { return false };

        if length > IN_SLOT_MAX || self.must_leave_slot() {
            self.pause_in_journal(id, length);
        } else {
            let pause = Pause::InSlot(self.now + length);
            self.running.entry(id).and_modify(|step| step.pause = Some(pause));
        }
        true
    }

    /// A step that backs off is interrupted by a graceful cancel, and gets no further try.
    pub(super) fn must_leave_slot(&self) -> bool {
        self.cancellation.is_pending() || self.wants_handover()
    }

    pub(super) fn pause_in_journal(&mut self, id: OperationId, length: Duration) {
        let timer = self.add_retry_timer(id, length);
        let pause = Pause::Recording { timer, additions: self.journal.added(), length };
        self.running.entry(id).and_modify(|step| step.pause = Some(pause));
    }

    /// Ends the pauses that are over. Returns the time at which the next one is.
    pub(in crate::run) fn resume_steps(&mut self) -> Option<Time> {
        let mut next: Option<Time> = None;
        let mut recorded = Vec::new();
        let mut resumed = Vec::new();
        let is_over = self.ending.is_some() || self.shared.has_returned;

        for (id, step) in &mut self.running {
            let is_shared = self.operations[*id].is_shared;
            let resume_at = match step.pause.take() {
                None => continue,
                Some(Pause::InSlot(at)) => at,
                Some(Pause::Recording { timer, additions, length }) => {
                    if self.journal.committed() < additions {
                        step.pause = Some(Pause::Recording { timer, additions, length });
                        continue;
                    }
                    if self.journal.entries().contains_key(&timer) {
                        recorded.push((*id, timer));
                        continue;
                    }
                    // The cluster drops a note for which the journal has no space.
                    step.is_pause_refused = true;
                    self.now + length
                }
            };

            if is_shared && !is_over && self.handover.is_undecided {
                // A draining worker polls its runs often enough.
                step.pause = Some(Pause::InSlot(resume_at));
            } else if resume_at > self.now && !(is_shared && is_over) {
                step.pause = Some(Pause::InSlot(resume_at));
                next = Some(next.map_or(resume_at, |next| next.min(resume_at)));
            } else if is_shared {
                resumed.push(*id);
            } else {
                for wait in &self.operations[*id].waits {
                    self.waits.notify(*wait, Notice::Retry);
                }
            }
        }

        for (id, timer) in recorded {
            self.back_off(id, timer);
        }
        for id in resumed {
            self.resume_shared(id);
        }
        next
    }

    /// Buffers the sleep before a step's next try, and returns its name.
    pub(super) fn add_retry_timer(&mut self, id: OperationId, pause: Duration) -> String {
        let timer = retry_timer(&self.operations[id].name, self.operations[id].tries);
        self.journal.add_beside_steps(Addition::new(&timer, Content::Sleep(pause)));
        self.note_try(id);
        timer
    }

    /// Makes a step wait for a sleep that is in the journal.
    pub(super) fn back_off(&mut self, id: OperationId, timer: String) {
        self.remove_running(id);
        self.operations[id].has_backed_off = true;
        if self.journal.entries().get(&timer).is_some_and(|entry| entry.settled.is_none()) {
            self.operations[id].phase = Phase::BackingOff(timer);
            if self.operations[id].is_eager {
                self.shared.backed_off.insert(id);
            }
        } else {
            self.renew(id);
        }
    }
}
