//! Moves the events of sessions to packs. A stub is a run like any other, which stands for the runs
//! of a part. It expires as a whole, with its last event.
//!
//! A part either ends with the end of a turn, or is from within one long turn. That turn may still
//! be running, so the stub of such a part keeps an outline.

use std::sync::Arc;

use quorate_types::service::StreamId;
use quorate_types::session::SessionId;

use super::records::Outline;
use super::{ColdRuns, Content, Run, StreamRecord, Streams};
use crate::shard::cold::{ColdPacks, PackRef, checksum};

/// The content of a part of a stream, in order.
pub(crate) type Runs = Vec<Arc<Run>>;

pub(in crate::shard) fn runs_checksum(runs: &Runs) -> u64 {
    checksum(runs.iter().map(|run| StreamRecord::Run(Arc::clone(run)).hash()))
}

/// Reads.
impl Streams {
    pub(crate) const fn packs(&self) -> &ColdPacks {
        &self.packs
    }

    /// The memory of the sessions' events, stubs included.
    pub(crate) const fn session_memory(&self) -> u64 {
        self.session_memory.weight()
    }

    /// The memory of the sessions' events, stubs excluded.
    pub(crate) const fn warm_memory(&self) -> u64 {
        self.warm_memory
    }

    /// The sessions that have events in memory.
    pub(in crate::shard) fn warm_sessions(&self) -> impl Iterator<Item = &SessionId> {
        self.warm.keys()
    }

    /// The stub that ends at an offset.
    pub(crate) fn stub(&self, id: &StreamId, last: u64) -> Option<&ColdRuns> {
        self.runs.get(&(id.clone(), last))?.stub()
    }

    /// The runs between two offsets, if they can form a part.
    pub(in crate::shard) fn part_between(
        &self,
        id: &StreamId,
        first: u64,
        last: u64,
    ) -> Option<Runs> {
        let within = self.runs.range((id.clone(), first.min(last))..=(id.clone(), last));
        let runs: Runs = within.map(|(_key, run)| Arc::clone(run)).collect();

        let is_within_turn = self.keeps_events && !runs.iter().any(|run| run.ends_turn());
        let is_part = runs.last()?.ends_turn() || is_within_turn;
        (is_part && runs.iter().all(|run| run.stub().is_none())).then_some(runs)
    }
}

/// Changes.
impl Streams {
    /// Replaces the result of [`Self::part_between`] by a stub.
    pub(in crate::shard) fn freeze(&mut self, runs: &Runs, place: PackRef) {
        let Some((first, last)) = runs.first().zip(runs.last()) else { return };
        let tasks = || runs.iter().map(|run| run.task);
        let cold = ColdRuns {
            place,
            last: last.last(),
            bytes: runs.iter().map(|run| run.bytes()).sum(),
            tasks: [tasks().fold(last.task, Ord::min), tasks().fold(last.task, Ord::max)],
            outline: (!last.ends_turn()).then(|| Box::new(Outline::of(runs))),
        };

        let content = Content::Cold(Box::new(cold));
        let stub = Run {
            stream: last.stream.clone(),
            first: first.first,
            task: last.task,
            at: last.at,
            content,
        };
        self.change(&last.stream, |streams, _stream| {
            for run in runs {
                streams.remove_run(&run.stream, run.last());
            }
            streams.insert_run(Arc::new(stub));
        });
    }

    /// Replaces a stub by the ends of its turns. Only a reader's copy of the state may do this.
    pub(in crate::shard) fn thaw(&mut self, runs: Runs) {
        let Some(last) = runs.last().cloned() else { return };
        self.change(&last.stream, |streams, _stream| {
            streams.remove_run(&last.stream, last.last());
            runs.into_iter().filter(|run| run.ends_turn()).for_each(|run| streams.insert_run(run));
        });
    }

    /// Points the stub that ends at an offset to another pack that has the same part.
    pub(in crate::shard) fn relocate(&mut self, id: &StreamId, last: u64, place: PackRef) {
        let Some(mut run) = self.remove_run(id, last) else { return };
        if let Content::Cold(stub) = &mut Arc::make_mut(&mut run).content {
            stub.place = place;
        }
        self.insert_run(run);
    }

    /// Counts a run in the memory of sessions, and a stub in its pack.
    pub(super) fn count_run(&mut self, run: &Run, present: bool) {
        let StreamId::Session(session) = &run.stream else { return };
        self.session_memory.count(session.namespace(), None, run.memory(), present);
        if let Some(stub) = run.stub() {
            return self.packs.count(stub.place, present);
        }

        let count = |sum: &mut u64| {
            *sum = if present { *sum + run.memory() } else { *sum - run.memory() };
        };
        count(&mut self.warm_memory);
        let of_session = self.warm.entry(session.clone()).or_default();
        count(of_session);
        if *of_session == 0 {
            self.warm.remove(session);
        }
    }
}
