//! Checks workflows: their journals, waits, children and results.
//!
//! Journal entries have no events. So the checker follows the task events of a batch of log entries,
//! and then reads what the batch changed in the journals. Waits and timers are taken from the
//! workers' requests, and not from the ledger's record of them.

mod interpreter;
mod journal;
pub(crate) mod program;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};

use quorate_ledger::{Ledger, Views};
use quorate_types::workflow::{
    ENTRY_CANCEL, EntryContent, EntryKind, JournalEntry, JournalWrite, NewEntry, Wait,
};
use quorate_types::{EventKind, GroupId, TaskId, TaskState, Time, Token};

use self::interpreter::interpret;
use self::journal::Journal;
use self::program::{Program, number_of};
use super::tasks::ENDS_OF_DELAY;
use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

/// The reason of the event with which a task suspends.
pub(super) const SUSPENDED: &str = "suspended";
/// The start of the reason of an event that a parent caused.
const BY_PARENT: &str = "its parent";

#[derive(Clone, Copy)]
struct End {
    /// The number of workflow tasks that ended earlier.
    order: u64,
    is_completed: bool,
}

struct Record {
    program: Program,
    journal: Journal,
    /// The parent, unless the task is detached.
    attached_to: Option<TaskId>,
    /// The names of the detached children.
    detached: BTreeSet<String>,
    /// The latest wait that each attempt asked for.
    requested: BTreeMap<Token, Wait>,
    /// Present while the task is suspended.
    wait: Option<Wait>,
    is_retrying: bool,
    end: Option<End>,
}

impl Record {
    fn new(task: TaskId, program: Program) -> Self {
        Self {
            program,
            journal: Journal::new(task),
            attached_to: None,
            detached: BTreeSet::new(),
            requested: BTreeMap::new(),
            wait: None,
            is_retrying: false,
            end: None,
        }
    }
}

#[derive(Default)]
pub(crate) struct Workflows {
    records: BTreeMap<TaskId, Record>,
    children: BTreeMap<(TaskId, String), TaskId>,
    /// The tasks that are unfinished or have pending entries.
    changing: BTreeSet<TaskId>,
    ends: u64,
    /// Each group's ledger time after its previous batch.
    times: BTreeMap<GroupId, Time>,
    /// The tasks that the current batch woke, with their waits.
    woken: Vec<(TaskId, Wait)>,
    /// The tasks that the current batch completed, with their results.
    completed: Vec<(TaskId, Option<u64>)>,
}

/// The clients' side.
impl Workflows {
    /// Notes a write that a worker is about to send.
    pub(crate) fn writing(&mut self, write: &JournalWrite) {
        let Some(record) = self.records.get_mut(&write.task) else { return };
        record.requested.extend(write.suspend.clone().map(|wait| (write.token, wait)));
        for NewEntry { name, content, .. } in &write.entries {
            match content {
                EntryContent::Sleep { sleep_ms: ms }
                | EntryContent::Signal { timeout_ms: Some(ms) } => {
                    record.journal.expect_timer(name, *ms);
                }
                EntryContent::Child { detached: true, .. } => {
                    record.detached.insert(name.clone());
                }
                EntryContent::Step { .. }
                | EntryContent::Child { .. }
                | EntryContent::Send(_)
                | EntryContent::Save(..)
                | EntryContent::Signal { .. } => {}
            }
        }
    }

    /// Checks a page that a node returned for a task's entries after `after`.
    pub(crate) fn read(&self, task: TaskId, after: u64, page: &[JournalEntry]) -> Verdict {
        self.records.get(&task).map_or(Ok(()), |record| record.journal.read(after, page))
    }

    /// Checks a node's reply that it accepted a signal.
    pub(crate) fn signalled(&self, task: TaskId, name: &str) -> Verdict {
        let entry = self.records.get(&task).and_then(|record| record.journal.get(name));
        if entry.is_some_and(|entry| entry.value.is_some()) {
            return Ok(());
        }
        Invariant::Journal
            .violated(format!("the signal `{name}` of {task} was accepted, but is {entry:?}"))
    }
}

/// The log's side.
impl Workflows {
    /// Checks one event. Called once per event, in log order. `view` may be ahead of the event.
    pub(crate) fn observe(
        &mut self,
        event: &EventKind,
        view: &Ledger,
        stats: &mut Stats,
    ) -> Verdict {
        let EventKind::Task { task, state, token, reason, result, labels, .. } = event else {
            return Ok(());
        };
        let Some(program) = Program::of(labels) else { return Ok(()) };
        let (task, state, reason) = (*task, *state, reason.as_deref().unwrap_or_default());
        let Some(record) = self.records.get_mut(&task) else {
            return self.add(task, program, view);
        };
        record.journal.set_lease(token.filter(|_token| state == TaskState::Leased));
        let wait = record.wait.take();
        let was_retrying = replace(&mut record.is_retrying, state == TaskState::Retrying);
        if state.is_final() {
            let is_completed = state == TaskState::Completed;
            record.end = Some(End { order: self.ends, is_completed });
            self.ends += 1;
            if is_completed {
                self.completed.push((task, result.as_ref().and_then(number_of)));
            } else if reason.starts_with(BY_PARENT) {
                stats.children_cancelled += 1;
                if record.attached_to.is_none() {
                    return Invariant::Child
                        .violated(format!("{task} is detached, but ended because {reason}"));
                }
            }
            return Ok(());
        }
        match (*token, wait) {
            (None, Some(wait)) => self.woken.push((task, wait)),
            (None, None) if was_retrying && ENDS_OF_DELAY.contains(&reason) => {}
            (None, None) => {
                return Invariant::Wakeup.violated(format!("{task} woke, but was not suspended"));
            }
            (Some(_), Some(_)) => {
                return Invariant::Wakeup.violated(format!("{task} is {state} while suspended"));
            }
            (Some(token), None) if reason == SUSPENDED => {
                stats.suspensions += 1;
                record.wait = record.requested.remove(&token);
            }
            (Some(_), None) => {}
        }
        Ok(())
    }

    fn add(&mut self, task: TaskId, program: Program, view: &Ledger) -> Verdict {
        let mut record = Record::new(task, program);
        let entries = view.journal(task, 0).unwrap_or_default().entries.into_iter();
        let dependencies = entries.filter(|entry| entry.kind == EntryKind::Dependency);
        let on: Vec<_> = dependencies.map(|entry| entry.name).collect();
        record.wait = (!on.is_empty()).then_some(Wait { on, need: None });
        let summary = view.workflow_fields(task).and_then(|fields| fields.workflow);
        let place = summary.and_then(|summary| summary.parent.zip(summary.name));
        if let Some((parent, name)) = &place {
            let is_detached = self.records.get(parent).is_some_and(|it| it.detached.contains(name));
            record.attached_to = (!is_detached).then_some(*parent);
        }
        self.records.insert(task, record);
        self.changing.insert(task);
        let Some((parent, name)) = place else { return Ok(()) };
        let first = *self.children.entry((parent, name.clone())).or_insert(task);
        if first == task {
            return Ok(());
        }
        Invariant::Child.violated(format!("{first} and {task} are both `{name}` of {parent}"))
    }

    /// Checks a group's state after a batch of log entries, whose events have all been observed.
    pub(crate) fn follow(&mut self, view: &Ledger, stats: &mut Stats) -> Verdict {
        let span = self.times.insert(view.group(), view.time()).unwrap_or_default()..=view.time();
        let mut verdict = Ok(());
        for task in self.changing.clone() {
            let Some(Record { journal, end, .. }) = self.records.get_mut(&task) else { continue };
            // The task may be in another shard.
            let Some(page) = view.journal(task, journal.seq()) else { continue };
            verdict = verdict.and(journal.follow(page.entries, &span, stats));
            if end.is_some() && journal.entries().all(|entry| entry.settled.is_some()) {
                self.changing.remove(&task);
            }
            verdict = verdict.and(self.check_wait(task)).and(self.check_parent(task, view));
        }
        for (task, wait) in take(&mut self.woken) {
            verdict = verdict.and(self.check_woken(task, &wait));
        }
        for (task, result) in take(&mut self.completed) {
            stats.workflow_results += 1;
            verdict = verdict.and(self.check_result(task, result));
        }
        verdict
    }

    fn has_ended(&self, task: TaskId) -> bool {
        self.records.get(&task).is_some_and(|record| record.end.is_some())
    }

    fn check_wait(&self, task: TaskId) -> Verdict {
        let Some(Record { journal, wait, .. }) = self.records.get(&task) else { return Ok(()) };
        let mut pending = journal.entries().filter(|entry| entry.settled.is_none());
        if let Some(entry) = pending.find(|entry| entry.task.is_some_and(|id| self.has_ended(id))) {
            return Invariant::Wakeup
                .violated(format!("`{}` of {task} is pending, but its task ended", entry.name));
        }
        wait.as_ref().filter(|wait| journal.meets(wait)).map_or(Ok(()), |wait| {
            Invariant::Wakeup.violated(format!("{task} is suspended, but {wait:?} is met"))
        })
    }

    fn check_woken(&self, task: TaskId, wait: &Wait) -> Verdict {
        let Some(Record { journal, .. }) = self.records.get(&task) else { return Ok(()) };
        if journal.meets(wait) || journal.get(ENTRY_CANCEL).is_some() {
            return Ok(());
        }
        Invariant::Wakeup.violated(format!("{task} woke before {wait:?} was met"))
    }

    fn check_parent(&self, task: TaskId, view: &Ledger) -> Verdict {
        let Some(Record { journal, attached_to: Some(parent), end: None, .. }) =
            self.records.get(&task)
        else {
            return Ok(());
        };
        // A child may use its grace period, and a long cascade continues in the next sweep.
        if !self.has_ended(*parent)
            || journal.get(ENTRY_CANCEL).is_some()
            || view.next_due().is_some_and(|due| due <= view.time())
        {
            return Ok(());
        }
        Invariant::Child.violated(format!("{task} outlives its parent {parent}"))
    }

    fn check_result(&self, task: TaskId, result: Option<u64>) -> Verdict {
        let expected = self.records.get(&task).and_then(|it| interpret(self, task, it.program));
        if expected.is_some() && result == expected {
            return Ok(());
        }
        Invariant::WorkflowResult.violated(format!(
            "{task} completed with {result:?}, but the interpreter gives {expected:?}"
        ))
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.changing.iter().all(|task| self.has_ended(*task))
    }

    /// The final check of a node's state, which may have been restored from a snapshot.
    pub(crate) fn end(&self, views: &Views) -> Verdict {
        for (task, record) in &self.records {
            if record.end.is_none() {
                let wait = &record.wait;
                return Invariant::Liveness
                    .violated(format!("workflow {task} has not ended; its wait is {wait:?}"));
            }
            let page = views.shard_of(*task).and_then(|shard| shard.journal(*task, 0));
            let Some(page) = page else {
                return Invariant::Conservation.violated(format!("workflow {task} is lost"));
            };
            record.journal.read(0, &page.entries)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
