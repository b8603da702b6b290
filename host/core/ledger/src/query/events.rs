//! Reads of streams, which merge the stored events with the live ones.
//!
//! A reader's whole position is one offset, because it gets the running attempt's events without a
//! gap. Once that attempt has ended, the offsets that it did not store are those to drop.

use std::sync::Arc;

use quorate_types::service::{EventQuery, StreamId};
use quorate_types::task_event::TaskEvent;
use quorate_types::{RequestError, TaskId};

use super::live_events::{Live, LiveEvents};
use super::loaded_events::{EventPart, LoadedEvents};
use crate::ledger::Ledger;
use crate::shard::cold::PackRef;
use crate::shard::streams::{
    BLOCK, ColdRuns, DROP_SEQ, END_SEQ, Run, block_at, end_error, stream_of,
};
use crate::shard::task::Task;

/// The result of a read of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventPage {
    /// The next events, if there are any.
    Ready(Vec<TaskEvent>),
    /// The read must be repeated with this part too: see [`crate::SessionRead::Events`].
    OnDisk(EventPart),
}

struct Page {
    events: Vec<TaskEvent>,
    bytes_left: usize,
}

impl Page {
    /// Adds an event. Returns `None` once the page is full.
    fn push(&mut self, event: TaskEvent) -> Option<()> {
        self.bytes_left = self.bytes_left.saturating_sub(event.size());
        self.events.push(event);
        (self.bytes_left > 0).then_some(())
    }

    /// Adds the events of a run that have an offset of at least `from`.
    fn push_run(&mut self, run: &Run, from: u64) -> Option<()> {
        (run.first.max(from)..=run.last()).try_for_each(|offset| self.push(run.event(offset)))
    }
}

/// One read. Its steps return `None` once the page is full, or the next event is on disk.
struct Read<'a> {
    ledger: &'a Ledger,
    query: &'a EventQuery,
    loaded: &'a [Arc<LoadedEvents>],
    /// The highest offset that the read has passed.
    position: u64,
    page: Page,
    /// The part on disk at which the read has stopped.
    wanted: Option<PackRef>,
}

impl Ledger {
    /// The stream to which a task in memory writes.
    pub fn stream_of(&self, task: TaskId) -> Option<StreamId> {
        self.shard.task(task).map(|task| stream_of(task))
    }

    /// The streams whose stored events differ from those of an earlier state of this group.
    pub fn streams_changed_since(&self, earlier: &Self) -> Vec<StreamId> {
        self.shard.streams().changed_since(earlier.shard.streams())
    }

    /// The next page of a stream, which ends with the event that reaches `bytes_max`, or before the
    /// first that is on disk and not in `loaded`. A session that does not exist yet has an empty one.
    ///
    /// # Errors
    /// `NotFound` for an unknown task, and `Compacted` for an offset that is not in the stream.
    pub fn event_page<'a>(
        &self,
        query: &EventQuery,
        bytes_max: usize,
        live: impl FnOnce(TaskId) -> Option<&'a LiveEvents>,
        loaded: &[Arc<LoadedEvents>],
    ) -> Result<EventPage, RequestError> {
        let streams = self.shard.streams();
        let (writer, followed) = match &query.stream {
            StreamId::Task(task) => (Some(*task), Some(*task)),
            StreamId::Session(id) => {
                (self.shard.sessions().get(id).and_then(|it| it.current), query.turn)
            }
        };
        if let Some(task) = followed.filter(|task| !self.shard.listing().is_stored(*task)) {
            return Err(RequestError::NotFound(format!("task {task}")));
        }

        let stream = streams.get(&query.stream);
        let floor =
            if matches!(query.stream, StreamId::Task(_)) { streams.task_floor() } else { 0 };
        let expired = stream.map_or(floor, |stream| stream.expired);
        let highest = match writer.map(|writer| self.shard.task(writer)) {
            Some(Some(writer)) => streams.block_of(writer) + END_SEQ,
            // The events of an archived task may have expired together with their stream.
            Some(None) if stream.is_none() && query.after % BLOCK < DROP_SEQ => 0,
            // Only the pack of an archived task has the number of its attempts.
            Some(None) => u64::from(u32::MAX) * BLOCK,
            None => stream.map_or(0, |stream| stream.base),
        };
        let find = |place| loaded_part(loaded, place);
        let is_lost = match stream.map(|stream| streams.is_lost(stream, query.after, find)) {
            Some(Err(place)) => return Ok(on_disk(query, place)),
            Some(Ok(is_lost)) => is_lost,
            None => false,
        };
        if query.after != 0 && (is_lost || !(expired..=highest).contains(&query.after)) {
            return Err(RequestError::Compacted(format!("offset {}", query.after)));
        }

        let running = writer.and_then(|it| self.shard.task(it)).filter(|it| it.lease().is_some());
        let position = query.after.max(expired);
        let page = Page { events: Vec::new(), bytes_left: bytes_max };
        let mut read = Read { ledger: self, query, loaded, position, page, wanted: None };
        let open_block = streams.open_block(running);
        if read.ended_attempts(open_block).is_some() {
            match (running, followed) {
                (Some(task), _) if followed.is_none_or(|followed| followed == task.id) => {
                    let token = task.lease().map(|lease| lease.token);
                    read.running_attempt(
                        task,
                        live(task.id).filter(|it| Some(it.token()) == token),
                    );
                }
                (_, Some(task)) => read.end_of(task),
                (_, None) => {}
            }
        }
        Ok(read.finish())
    }
}

fn loaded_part(loaded: &[Arc<LoadedEvents>], place: PackRef) -> Option<&[Arc<Run>]> {
    loaded.iter().find_map(|events| events.part(place))
}

fn on_disk(query: &EventQuery, place: PackRef) -> EventPage {
    let StreamId::Session(session) = &query.stream else {
        unreachable!("only the events of sessions move to disk")
    };
    EventPage::OnDisk(EventPart::new(session.clone(), place))
}

impl<'a> Read<'a> {
    fn finish(self) -> EventPage {
        match self.wanted {
            Some(place) if self.page.events.is_empty() => on_disk(self.query, place),
            Some(_) | None => EventPage::Ready(self.page.events),
        }
    }

    /// The runs of `stub`'s part, or without a stub, `run` itself.
    fn resolve(
        &mut self,
        run: &'a Run,
        stub: Option<&ColdRuns>,
    ) -> Option<impl Iterator<Item = &'a Run> + use<'a>> {
        let mut part: &'a [Arc<Run>] = &[];
        if let Some(ColdRuns { place, .. }) = stub {
            let Some(runs) = loaded_part(self.loaded, *place) else {
                self.wanted = Some(*place);
                return None;
            };
            part = runs;
        }
        Some(stub.is_none().then_some(run).into_iter().chain(part.iter().map(Arc::as_ref)))
    }

    /// Adds the stored events before `open_block`, and the drop for the block that the reader is in.
    fn ended_attempts(&mut self, open_block: u64) -> Option<()> {
        let EventQuery { stream, turn, after, .. } = self.query;
        let mut drop = (*after < open_block).then(|| self.unstored()).flatten();
        if self.wanted.is_some() {
            return None;
        }

        let from = self.first_wanted();
        let records = self.ledger.shard.streams().runs(stream, from);
        for record in records.take_while(|record| record.first < open_block) {
            if turn.is_some_and(|turn| !self.may_hold(record, turn)) {
                continue;
            }

            for run in self.resolve(record, record.stub())?.filter(|run| run.last() >= from) {
                if let Some(drop) = drop.take_if(|drop| drop.offset < run.first) {
                    self.page.push(drop)?;
                }
                if turn.is_some_and(|turn| turn != run.task) {
                    continue;
                }

                // A retried turn has several ends, and its own reader must stop only at the last.
                if turn.is_none() || !run.ends_turn() {
                    self.page.push_run(run, self.position + 1)?;
                }
                self.position = run.last();
            }
        }
        drop.map_or(Some(()), |drop| self.page.push(drop))
    }

    /// Whether a run or a stub can have events of a turn.
    fn may_hold(&self, run: &Run, turn: TaskId) -> bool {
        let Some(stub) = run.stub().filter(|_stub| run.ends_turn()) else {
            return run.task == turn;
        };

        // A part with the end of a turn has only turns that will not run again.
        let [lowest, highest] = stub.tasks;
        (lowest..=highest).contains(&turn) && self.ledger.shard.tasks().unfinished(turn).is_none()
    }

    /// The first offset to look at. A turn's new reader skips the session's earlier history.
    fn first_wanted(&self) -> u64 {
        let EventQuery { stream, turn, after, .. } = self.query;
        let turn = turn.filter(|_turn| *after == 0).and_then(|turn| self.ledger.shard.task(turn));
        match turn {
            None => self.position + 1,
            Some(turn) if turn.progress().attempts == 0 => u64::MAX,
            Some(turn) => {
                let mut runs = self.ledger.shard.streams().runs(stream, 0);
                runs.rfind(|run| run.at < turn.created).map_or(0, |run| run.last() + 1)
            }
        }
    }

    /// The drop of the events that the reader may have got live, and that were never stored.
    fn unstored(&mut self) -> Option<TaskEvent> {
        let after = self.query.after;
        let block = block_at(after);
        if after >= block + DROP_SEQ || self.ledger.shard.faults().injected().drop_omitted {
            return None;
        }

        // Among expired events, all from the first gap on are dropped, as new readers lack them too.
        let stream = self.ledger.shard.streams().get(&self.query.stream);
        let mut next = block.max(stream.map_or(0, |stream| stream.intact)) + 1;
        let mut gaps = Vec::new();
        let records = self.ledger.shard.streams().runs(&self.query.stream, next);
        for record in records.take_while(|record| record.first <= after) {
            // The stub of a part from within a turn knows its own gaps.
            let runs = self.resolve(record, record.stub().filter(|_stub| record.ends_turn()))?;
            for (first, last) in runs.flat_map(Run::ranges).filter(|(first, _)| *first <= after) {
                gaps.extend((next < first).then(|| [next, first - 1]));
                next = next.max(last + 1);
            }
        }
        gaps.extend((next <= after).then_some([next, after]));
        (!gaps.is_empty()).then(|| TaskEvent::dropping(block + DROP_SEQ, gaps))
    }

    /// Adds the events of the running attempt, up to the first that the leader lacks.
    fn running_attempt(&mut self, task: &Task, live: Option<&LiveEvents>) -> Option<()> {
        let streams = self.ledger.shard.streams();
        let block = streams.block_of(task);
        let offset = |seq: u32| block + u64::from(seq);

        let mut seq = u32::try_from(self.position.saturating_sub(block)).ok()?;
        loop {
            seq += 1;
            if let Some(record) = streams.run_at(&self.query.stream, offset(seq)) {
                // A part of a running attempt has no gap.
                for run in self.resolve(record, record.stub())? {
                    self.page.push_run(run, offset(seq))?;
                }
                seq = u32::try_from(record.last() - block).ok()?;
                continue;
            }
            match live?.get(seq) {
                Some(Live::Data(data)) => {
                    self.page.push(TaskEvent::emitted(offset(seq), task.id, data.clone()))?;
                }
                Some(Live::Drop(ranges)) => {
                    let dropped = ranges.iter().map(|range| range.map(offset)).collect();
                    self.page.push(TaskEvent::dropping(offset(seq), dropped))?;
                }
                None => seq = live?.dropped_through(seq)?,
            }
        }
    }

    /// Adds the end of the one task that the reader follows, if it has finished.
    fn end_of(&mut self, id: TaskId) {
        let task = self.ledger.shard.task(id);
        if let Ok(state) = self.ledger.shard.listing().state_of(id)
            && state.is_final()
        {
            // The position has passed a turn's stored end. Other tasks have none.
            let plain = task.filter(|task| task.spec.session().is_none());
            let block = plain.map_or(0, |task| self.ledger.shard.streams().block_of(task));
            let offset = block.max(block_at(self.position)) + END_SEQ;
            self.page.push(TaskEvent::ended(offset, id, state, task.and_then(|it| end_error(it))));
        }
    }
}
