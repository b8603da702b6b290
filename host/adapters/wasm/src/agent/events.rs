//! The events of one attempt that are not stored yet. No I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::service::Publication;
use quorate_types::task_event::{
    EVENT_BATCH_BYTES_MAX, EVENT_OVERHEAD_BYTES, EVENT_SEQ_MAX, EventDrop, EventsPublished,
    NewEvent,
};

use crate::agent::bindings::quorate::common::types::Fault;

enum Live {
    Event(NewEvent),
    Drop(EventDrop),
}

struct Step {
    name: String,
    events: Vec<NewEvent>,
}

#[derive(Default)]
pub(super) struct Events {
    last_seq: u32,
    /// The number of further events outside steps that earlier attempts have stored.
    replayed: u64,
    /// The running steps, in the order in which they began.
    running: Vec<Step>,
    running_bytes: usize,
    /// The events of the step whose value is in the next write.
    ended: Vec<NewEvent>,
    outside: Vec<NewEvent>,
    outside_bytes: usize,
    /// The drops, and the events that are in no write. A new leader needs them all again.
    live: BTreeMap<u32, Live>,
}

pub(super) fn size_of_events(events: &[NewEvent]) -> usize {
    events.iter().map(NewEvent::size).sum()
}

impl Events {
    /// Takes the leader's answer to an empty publication, before the first event.
    pub(super) const fn start(&mut self, known: EventsPublished) {
        // One attempt can be delivered twice.
        self.last_seq = known.next.saturating_sub(1);
        self.replayed = known.stored_outside_steps;
    }

    pub(super) fn emit(&mut self, data: Bytes) -> Result<(), Fault> {
        let in_step = !self.running.is_empty();
        if !in_step && self.replayed > 0 {
            self.replayed -= 1;
            return Ok(());
        }

        // Each running step may need a number for its drop.
        if self.last_seq as usize + self.running.len() >= EVENT_SEQ_MAX as usize {
            return Err(Fault::Invalid(format!("an attempt has at most {EVENT_SEQ_MAX} events")));
        }

        let event = NewEvent { seq: self.last_seq + 1, data, in_step };
        if let Some(step) = self.running.last_mut() {
            if self.running_bytes + event.size() > EVENT_BATCH_BYTES_MAX {
                return Err(Fault::Invalid(format!(
                    "the events of step `{}` exceed {EVENT_BATCH_BYTES_MAX} bytes; split the step",
                    step.name
                )));
            }
            self.running_bytes += event.size();
            step.events.push(event.clone());
        } else {
            self.outside_bytes += event.size();
            self.outside.push(event.clone());
        }

        self.last_seq = event.seq;
        self.live.insert(event.seq, Live::Event(event));
        Ok(())
    }

    pub(super) fn begin_step(&mut self, name: String) {
        self.running.push(Step { name, events: Vec::new() });
    }

    /// The step to which a new event would belong.
    pub(super) fn running_step(&self) -> Option<&str> {
        self.running.last().map(|step| step.name.as_str())
    }

    pub(super) fn running_step_with_events(&self) -> Option<&str> {
        self.running.iter().find(|step| !step.events.is_empty()).map(|step| step.name.as_str())
    }

    pub(super) fn end_step(&mut self, name: &str, has_succeeded: bool) {
        let Some(index) = self.running.iter().rposition(|step| step.name == name) else { return };
        let events = self.running.remove(index).events;
        self.running_bytes -= size_of_events(&events);

        if has_succeeded {
            self.ended.extend(events);
        } else {
            self.withdraw(&events);
        }
    }

    /// Drops the events of the running step, which goes on.
    pub(super) fn restart_step(&mut self) -> Result<(), Fault> {
        let outside = || Fault::Invalid("only a running step can drop its events".to_owned());
        let events = std::mem::take(&mut self.running.last_mut().ok_or_else(outside)?.events);

        self.running_bytes -= size_of_events(&events);
        self.withdraw(&events);
        Ok(())
    }

    fn withdraw(&mut self, events: &[NewEvent]) {
        if events.is_empty() {
            return;
        }
        self.stop_publishing(events);

        let runs = events.chunk_by(|one, next| one.seq + 1 == next.seq);
        let ranges = runs.map(|run| [run[0].seq, run[run.len() - 1].seq]).collect();
        self.last_seq += 1;
        self.live.insert(self.last_seq, Live::Drop(EventDrop { seq: self.last_seq, ranges }));
    }

    fn stop_publishing(&mut self, events: &[NewEvent]) {
        for event in events {
            self.live.remove(&event.seq);
        }
    }

    pub(super) const fn outside_bytes(&self) -> usize {
        self.outside_bytes
    }

    pub(super) fn outside(&self) -> &[NewEvent] {
        &self.outside
    }

    pub(super) fn on_outside_stored(&mut self) {
        let stored = std::mem::take(&mut self.outside);
        self.stop_publishing(&stored);
        self.outside_bytes = 0;
    }

    /// Returns the events of the next write. Publishing one now could tell a reader to send a
    /// signal before the write has recorded the wait for it.
    pub(super) fn start_write(&mut self) -> Vec<NewEvent> {
        let events = [&self.outside[..], &self.ended[..]].concat();
        self.stop_publishing(&events);
        events
    }

    pub(super) fn on_written(&mut self) {
        self.on_outside_stored();
        self.ended.clear();
    }

    /// Whether there is anything to publish from this `seq` on.
    pub(super) fn has_live_from(&self, seq: u32) -> bool {
        self.live.range(seq..).next().is_some()
    }

    /// Fills a publication from the `seq` `first` on, and returns the `seq` that follows it.
    pub(super) fn fill(&self, publication: &mut Publication, first: u32) -> u32 {
        let mut next = first;
        let mut bytes = 0;
        for (seq, live) in self.live.range(first..) {
            bytes += match live {
                Live::Event(event) => event.size(),
                Live::Drop(drop) => EVENT_OVERHEAD_BYTES * (1 + drop.ranges.len()),
            };
            if bytes > EVENT_BATCH_BYTES_MAX && next > first {
                break;
            }

            match live {
                Live::Event(event) => publication.events.push(event.clone()),
                Live::Drop(drop) => publication.drops.push(drop.clone()),
            }
            next = seq + 1;
        }
        next
    }
}
