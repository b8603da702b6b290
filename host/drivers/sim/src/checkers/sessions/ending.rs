//! Derives the events and messages of an ended task from its script and its journal.

use quorate_types::workflow::JournalEntry;
use quorate_types::{Payload, TaskState};

use super::script::{EVENTS_PER_STEP, Op, Script, step_event};

/// One end of a task. A task that an operator retries has several.
#[derive(Debug)]
pub(super) struct Ending {
    pub(super) state: TaskState,
    /// The events that must be stored, with concurrent steps one after another.
    pub(super) events: Vec<String>,
    /// The recorded sends, in order.
    pub(super) sent: Vec<Script>,
}

impl Ending {
    pub(super) fn new(ops: Vec<Op>, state: TaskState, journal: &[JournalEntry]) -> Self {
        let entry = |name: &String| journal.iter().find(|entry| entry.name == *name);
        let mut events = Vec::new();
        let mut sent = Vec::new();
        // An event outside a step is stored only by a later write, or by the completion.
        let mut unstored = Vec::new();

        for op in ops {
            match op {
                Op::Emit(name) => unstored.push(name),
                Op::Steps(names) => {
                    for step in names.iter().filter_map(entry) {
                        let Some(Payload::Inline(value)) = &step.value else { continue };
                        let value = String::from_utf8_lossy(value);
                        events.append(&mut unstored);
                        events.extend((0..EVENTS_PER_STEP).map(|nth| step_event(&value, nth)));
                    }
                }
                Op::Sleep(name, _ms) if entry(&name).is_some() => events.append(&mut unstored),
                Op::Sleep(..) => {}
                Op::Send(messages) => {
                    for (_name, script) in messages.iter().filter(|it| entry(&it.0).is_some()) {
                        events.append(&mut unstored);
                        sent.push(*script);
                    }
                }
            }
        }

        if state == TaskState::Completed {
            events.append(&mut unstored);
        }
        Self { state, events, sent }
    }

    /// Whether a reader has exactly the stored events. Only concurrent steps may interleave.
    pub(super) fn matches(&self, read: &[&str]) -> bool {
        let mut by_name = read.to_vec();
        by_name.sort_by_key(|event| event.split(' ').next());
        by_name == self.events && read.is_sorted_by_key(|event| event.chars().next())
    }
}
