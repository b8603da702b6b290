//! Checks sessions and events: the order of turns, the state, the sends, and the readers' transcripts.
//!
//! The model is built from task events and journals, which any client can read. It never consults
//! the ledger's own lines, streams or outboxes.

mod ending;
mod history;
mod line;
pub(crate) mod script;
mod transcript;

use std::collections::BTreeMap;

use quorate_ledger::{ClockOffset, Ledger};
use quorate_types::session::SessionId;
use quorate_types::task_event::TaskEvent;
use quorate_types::{EventKind, GroupId, TaskId, TaskState, Time};

use self::ending::Ending;
use self::history::History;
use self::line::Line;
use self::script::Script;
pub(crate) use self::transcript::Transcript;
use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

#[derive(Default)]
struct Record {
    is_open: bool,
    endings: Vec<Ending>,
    /// The offsets of the stored events, as the first reader to get them had them.
    offsets: Vec<u64>,
}

#[derive(Default)]
pub(crate) struct Sessions {
    records: BTreeMap<TaskId, Record>,
    tasks: BTreeMap<Script, TaskId>,
    lines: BTreeMap<SessionId, Line>,
    histories: BTreeMap<SessionId, History>,
    /// Each group's ledger time and clock offset after its previous batch.
    clocks: BTreeMap<GroupId, (Time, ClockOffset)>,
}

/// The log's side.
impl Sessions {
    /// Checks one event. Called once per event, in log order. `view` may be ahead of the event.
    pub(crate) fn observe(
        &mut self,
        event: &EventKind,
        view: &Ledger,
        stats: &mut Stats,
    ) -> Verdict {
        let EventKind::Task { task, state, token, ref labels, .. } = *event else { return Ok(()) };
        let Some(script) = Script::of(labels) else { return Ok(()) };
        let Some(record) = self.records.get_mut(&task) else {
            let is_cold = view.waking_sessions().any(|it| Some(it) == script.session().as_ref());
            stats.cold_turns += u64::from(is_cold);
            return self.add(task, script, view);
        };

        let is_retry = !record.is_open;
        record.is_open = !state.is_final();
        if state.is_final() {
            let journal = view.journal(task, 0).unwrap_or_default();
            record.endings.push(Ending::new(script.ops(), state, &journal.entries));
        }

        let Some(session) = script.session() else { return Ok(()) };
        let token = token.unwrap_or_default();
        stats.turns_retried += u64::from(is_retry);
        self.line(&session).set_open(task, !state.is_final());
        if state == TaskState::Completed {
            stats.turns += 1;
            self.history(&session).complete(task, script, token);
        } else if state == TaskState::Leased {
            self.notice_clock_step(view);
            self.history(&session).lease(token);
            self.line(&session).lease(task, view.time())?;
        }
        Ok(())
    }

    fn add(&mut self, task: TaskId, script: Script, view: &Ledger) -> Verdict {
        self.records.insert(task, Record { is_open: true, ..Record::default() });
        if let Some(session) = script.session() {
            let earliest = self.clocks.get(&view.group()).map_or(Time::ZERO, |(time, _)| *time);
            self.line(&session).add(task, earliest..=view.time(), script.delay_ms());
        }

        self.tasks.insert(script, task).map_or(Ok(()), |first| {
            Invariant::Delivery.violated(format!("{first} and {task} are both {script:?}"))
        })
    }

    /// Notes a group's clock after a batch of log entries, whose events have all been observed.
    pub(crate) fn follow(&mut self, view: &Ledger) {
        self.notice_clock_step(view);
        self.clocks.insert(view.group(), (view.time(), view.clock_offset()));
    }

    fn notice_clock_step(&mut self, view: &Ledger) {
        if self.clocks.get(&view.group()).is_some_and(|(_, offset)| *offset != view.clock_offset())
        {
            self.lines.values_mut().for_each(Line::forget_delays);
        }
    }

    fn line(&mut self, session: &SessionId) -> &mut Line {
        self.lines.entry(session.clone()).or_default()
    }

    pub(crate) fn open_tasks(&self) -> impl Iterator<Item = TaskId> {
        self.records.iter().filter(|(_task, record)| record.is_open).map(|(task, _record)| *task)
    }

    /// The recorded sends of ended tasks, each with its sender.
    fn sends(&self) -> impl Iterator<Item = (TaskId, Script)> {
        let ended = self.records.iter().filter_map(|(task, it)| Some((*task, it.endings.last()?)));
        ended.flat_map(|(task, ending)| ending.sent.iter().map(move |script| (task, *script)))
    }

    pub(crate) fn has_arrived(&self, script: Script) -> bool {
        self.tasks.contains_key(&script)
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.open_tasks().next().is_none()
            && self.sends().all(|(_sender, script)| self.has_arrived(script))
    }

    /// The final check that the lines have drained, and that sends and turns correspond.
    pub(crate) fn end(&self) -> Verdict {
        if let Some(task) = self.open_tasks().next() {
            return Invariant::Liveness
                .violated(format!("the turn or sender {task} has not ended"));
        }

        let mut unclaimed = self.tasks.clone();
        let mut latest = BTreeMap::new();
        for (sender, script) in self.sends() {
            let Some(turn) = unclaimed.remove(&script) else {
                return Invariant::Delivery.violated(format!("{script:?} of {sender} is lost"));
            };
            if latest.insert((sender, script.session()), turn) > Some(turn) {
                return Invariant::Delivery
                    .violated(format!("{turn} overtook an earlier message of {sender}"));
            }
        }

        unclaimed.iter().find(|(script, _turn)| script.depth > 0).map_or(Ok(()), |(_, turn)| {
            Invariant::Delivery.violated(format!("no journal has the send of {turn}"))
        })
    }

    pub(crate) fn count(&self, stats: &mut Stats) {
        for (sender, script) in self.sends() {
            let Some(turn) = self.tasks.get(&script) else { continue };
            stats.sends += 1;
            stats.sends_across += u64::from(turn.shard() != sender.shard());
        }
    }
}

/// The clients' side.
impl Sessions {
    pub(crate) fn history(&mut self, session: &SessionId) -> &mut History {
        self.histories.entry(session.clone()).or_default()
    }

    /// Adds an event to a transcript. At a task's end, the reader must have just its stored events.
    pub(crate) fn read(&mut self, transcript: &mut Transcript, event: &TaskEvent) -> Verdict {
        transcript.push(event)?;
        let Some((task, state)) = event.task.zip(event.state) else { return Ok(()) };

        let Record { endings, offsets, .. } = self.records.entry(task).or_default();
        let (read_at, read) = transcript.events_of(task);
        if !endings.iter().any(|ending| ending.state == state && ending.matches(&read)) {
            return Invariant::Events.violated(format!(
                "a reader saw {task} end as {state} with {read:?}, but expected {endings:?}"
            ));
        }

        // A retry adds to the events of the earlier ends.
        if read_at.starts_with(offsets) {
            *offsets = read_at;
        } else if !offsets.starts_with(&read_at) {
            return Invariant::Events.violated(format!(
                "readers have the events of {task} at {offsets:?} and {read_at:?}"
            ));
        }
        Ok(())
    }

    /// Checks a reader that has reached the head of a drained session's stream.
    pub(crate) fn check_transcript(&self, session: &SessionId, transcript: &Transcript) -> Verdict {
        let mut emitters = Vec::new();
        for &turn in self.lines.get(session).into_iter().flat_map(Line::started) {
            let ending = self.records[&turn].endings.last();
            let (_offsets, read) = transcript.events_of(turn);
            let end = transcript.end_of(turn);
            if !ending.is_some_and(|it| end == Some(it.state) && it.matches(&read)) {
                return Invariant::Events.violated(format!(
                    "a reader is left with {read:?} and {end:?} of {turn}, but expected {ending:?}"
                ));
            }
            emitters.extend((!read.is_empty()).then_some(turn));
        }

        let read = transcript.tasks();
        if read == emitters {
            return Ok(());
        }
        Invariant::Events.violated(format!("{session} has events of {read:?}, not of {emitters:?}"))
    }
}

#[cfg(test)]
mod tests;
