//! A worker's side of the event protocol: numbers one attempt's events, and keeps the unstored ones.

use quorate_types::service::Publication;
use quorate_types::task_event::{EventDrop, NewEvent};
use quorate_types::{TaskId, Token};

#[derive(Default)]
pub(super) struct Emitter {
    seq: u32,
    /// The first `seq` that the leader lacked at its last answer.
    next: u32,
    /// The number of events outside steps that the replay has yet to leave out.
    replayed: u64,
    unstored: Vec<NewEvent>,
    drops: Vec<EventDrop>,
}

impl Emitter {
    pub(super) const fn leave_out(&mut self, stored_outside_steps: u64) {
        self.replayed = stored_outside_steps;
    }

    pub(super) fn emit_outside_step(&mut self, text: String) {
        if self.replayed > 0 {
            self.replayed -= 1;
        } else {
            self.seq += 1;
            self.unstored.push(NewEvent { seq: self.seq, data: text.into(), in_step: false });
        }
    }

    pub(super) fn emit_in_step(&mut self, text: String) -> u32 {
        self.seq += 1;
        self.unstored.push(NewEvent { seq: self.seq, data: text.into(), in_step: true });
        self.seq
    }

    /// Drops the events of a failed step.
    pub(super) fn withdraw(&mut self, of_step: &[u32]) {
        self.unstored.retain(|event| !of_step.contains(&event.seq));

        let runs = of_step.chunk_by(|one, next| one + 1 == *next);
        let ranges = runs.map(|run| [run[0], run[run.len() - 1]]).collect();
        self.seq += 1;
        self.drops.push(EventDrop { seq: self.seq, ranges });
    }

    /// Takes the events that a write stores: those of its step, and all from outside steps.
    pub(super) fn take(&mut self, of_step: &[u32]) -> Vec<NewEvent> {
        self.unstored.extract_if(.., |it| !it.in_step || of_step.contains(&it.seq)).collect()
    }

    pub(super) fn publication(&self, task: TaskId, token: Token) -> Publication {
        let events = self.unstored.iter().filter(|it| it.seq >= self.next).cloned().collect();
        let drops = self.drops.iter().filter(|it| it.seq >= self.next).cloned().collect();
        Publication { task, token, events, drops }
    }

    /// Notes the leader's answer. A new leader lowers `next`, and so gets the events again.
    pub(super) const fn published(&mut self, next: u32) {
        self.next = next;
    }
}
