//! Tests of workflows, and their fixture.

mod archive;
mod blob_cap;
mod cold;
mod cold_journals;
mod compensation;
mod control;
mod dead_letters;
mod defaults;
mod erasure;
mod events;
mod graphs;
mod journal;
mod key_parts;
mod lists;
mod notes;
mod once;
mod pauses;
mod removal;
mod rewind;
mod saves;
pub(in crate::tests) mod sessions;
mod stops;
mod transcripts;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use quorate_types::recovery::{Loss, TaskSelector};
use quorate_types::workflow::{
    EntryContent, JournalEntry, JournalWrite, JournalWritten, NewEntry, Signal, Wait,
};
use quorate_types::{AgentId, Incarnation, Submission, TaskId, TaskSpec, Token};

use crate::tests::fixture::{World, complete, fail, lost_attempt, task, text};
use crate::{Outcome, ShardCommand};

/// A world with one agent.
pub(in crate::tests) struct Run {
    world: World,
    worker: (AgentId, Incarnation),
}

impl Deref for Run {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for Run {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

pub(in crate::tests) type Lease = (TaskId, Token);

impl Run {
    pub(in crate::tests) fn new() -> Self {
        let mut world = World::with_node();
        Self { worker: world.with_agent(&["work"]), world }
    }

    pub(in crate::tests) fn lease(&mut self, id: TaskId) -> Lease {
        (id, self.world.assign(id, self.worker))
    }

    /// Submits a task and leases it.
    pub(in crate::tests) fn begin(&mut self) -> Lease {
        let id = self.submit(task(&["work"]));
        self.lease(id)
    }

    pub(in crate::tests) fn write(&mut self, write: JournalWrite) -> JournalWritten {
        let outcome = self.outcome(ShardCommand::WriteJournal(write));
        let Outcome::JournalWritten(written) = outcome else { panic!("{outcome:?}") };
        self.restart();
        written
    }

    fn refused(&mut self, write: JournalWrite) -> String {
        self.refusal(ShardCommand::WriteJournal(write)).to_string()
    }

    pub(in crate::tests) fn entry(&self, id: TaskId, name: &str) -> JournalEntry {
        self.ledger.shard.journals().entry(id, name).expect("an entry").content.clone()
    }

    pub(in crate::tests) fn child(&self, id: TaskId, name: &str) -> TaskId {
        self.entry(id, name).task.expect("a task")
    }

    fn is_suspended(&self, id: TaskId) -> bool {
        self.ledger.workflow_fields(id).expect("a task").waiting.is_some()
    }

    /// Runs an attempt that completes with a result, or fails for good.
    fn finish(&mut self, id: TaskId, result: Option<&str>) {
        let (id, token) = self.lease(id);
        self.apply(result.map_or(fail(id, token, false), |result| complete(id, token, result)));
        self.restart();
    }

    /// Ends an attempt as if its node had gone down.
    fn lose(&mut self, (id, token): Lease) {
        self.apply(ShardCommand::Lose(vec![lost_attempt(id, token, Loss::Node)]));
    }

    fn retry(&mut self, id: TaskId) {
        let outcome = self.outcome(ShardCommand::RetryTasks(TaskSelector::Id(id)));
        assert!(matches!(outcome, Outcome::TasksChanged(_)), "{outcome:?}");
        self.restart();
    }

    fn sweep_after(&mut self, ms: u64) {
        self.wait(Duration::from_millis(ms)).apply(ShardCommand::Sweep);
        self.restart();
    }
}

pub(in crate::tests) fn adds(
    (task, token): Lease,
    entries: impl IntoIterator<Item = NewEntry>,
) -> JournalWrite {
    let entries = entries.into_iter().collect();
    JournalWrite {
        task,
        token,
        after: 0,
        entries,
        handled: Vec::new(),
        events: Vec::new(),
        suspend: None,
    }
}

/// Adds the entries, and waits for all of them.
pub(in crate::tests) fn awaits(
    lease: Lease,
    entries: impl IntoIterator<Item = NewEntry>,
) -> JournalWrite {
    let write = adds(lease, entries);
    let on = write.entries.iter().map(|entry| entry.name.clone()).collect();
    JournalWrite { suspend: Some(Wait { on, need: None }), ..write }
}

pub(in crate::tests) fn step(name: &str, value: &str) -> NewEntry {
    NewEntry::new(name.into(), EntryContent::Step { result: Ok(text(value)), took_ms: 0 })
}

pub(in crate::tests) fn spawn(name: &str, spec: TaskSpec, detached: bool) -> NewEntry {
    let submission = Box::new(Submission::new(spec, (0, 0, 0)));
    NewEntry::new(name.into(), EntryContent::Child { submission, detached })
}

pub(in crate::tests) fn child(name: &str) -> NewEntry {
    spawn(name, task(&["work"]), false)
}

pub(in crate::tests) fn expect(name: &str, timeout_ms: Option<u64>) -> NewEntry {
    NewEntry::new(name.into(), EntryContent::Signal { timeout_ms })
}

pub(in crate::tests) fn sleep(name: &str, sleep_ms: u64) -> NewEntry {
    NewEntry::new(name.into(), EntryContent::Sleep { sleep_ms })
}

pub(in crate::tests) fn signal(task: TaskId, name: &str, value: &str) -> ShardCommand {
    ShardCommand::Signal(Signal { task, name: name.into(), value: text(value) })
}
