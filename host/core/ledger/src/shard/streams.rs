//! The stored events of tasks and sessions.
//!
//! Events are never refused for lack of space, because they are written with a step's result, and
//! refusing that would repeat the step. The oldest events of tasks give way instead. Those of
//! sessions move to disk, and their limits refuse new messages.

mod cold;
mod records;
mod restores;
mod retention;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use quorate_types::service::StreamId;
use quorate_types::session::SessionId;
use quorate_types::task_event::NewEvent;
use quorate_types::text::clipped;
use quorate_types::{Digest, Faults, TaskId, TaskState, Time};

pub(crate) use self::cold::Runs;
pub(super) use self::cold::runs_checksum;
pub(crate) use self::records::{
    BLOCK, ColdRuns, Content, DROP_SEQ, END_SEQ, Run, Stream, StreamRecord, block_at,
};
use self::records::{Packed, Retention};
use self::usage::long_key;
use super::cold::ColdPacks;
use super::shares::Shares;
use super::task::Task;
use crate::mentions::Mentions;
use crate::set_hash::SetHash;
use crate::snapshot_parts::PartsBuilder;

/// The part of an error that the end of a task shows.
const END_ERROR_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Streams {
    streams: OrdMap<StreamId, Arc<Stream>>,
    /// By their last offset.
    runs: OrdMap<(StreamId, u64), Arc<Run>>,
    floor: u64,
    /// The offset at which streams continued after each restore, in order.
    boundaries: Vec<u64>,
    /// See `retention`.
    keeps_events: bool,
    // The remaining fields are derived.
    sum: SetHash,
    /// The streams that have events, by the time of their first, and weighed by their size.
    oldest: Shares<StreamId>,
    /// The same for only the streams of tasks.
    oldest_of_tasks: Shares<StreamId>,
    /// The times at which a first run, or the whole stream of an archived task, expires.
    timers: OrdSet<(Time, StreamId)>,
    /// The sessions that have a long stream, by its size.
    long: OrdSet<(u64, SessionId)>,
    /// The digests in the events.
    mentions: Mentions<StreamId>,
    packs: ColdPacks,
    /// The memory of each namespace's runs and stubs of sessions.
    session_memory: Shares<StreamId>,
    /// The memory of each session's runs that are not stubs, and its sum.
    warm: OrdMap<SessionId, u64>,
    warm_memory: u64,
}

/// The keys of one stream in the indexes.
#[derive(Default)]
struct IndexKeys {
    first_at: Option<Time>,
    due: Option<Time>,
}

pub(crate) fn stream_of(task: &Task) -> StreamId {
    task.spec.session().cloned().map_or(StreamId::Task(task.id), StreamId::Session)
}

pub(crate) fn end_error(task: &Task) -> Option<String> {
    let error = task.progress().error.clone().filter(|_| task.state() == TaskState::DeadLetter);
    error.map(|error| clipped(error, END_ERROR_BYTES_MAX))
}

/// Reads.
impl Streams {
    pub(crate) fn get(&self, id: &StreamId) -> Option<&Stream> {
        self.streams.get(id).map(Arc::as_ref)
    }

    /// The start of the block of the latest attempt of a stream's current task.
    pub(crate) fn block_of(&self, task: &Task) -> u64 {
        let base = self.get(&stream_of(task)).map_or(self.task_floor(), |stream| stream.base);
        base + u64::from(task.progress().attempts) * BLOCK
    }

    /// The offset from which a task may still store events, also between those that it has stored.
    pub(crate) fn open_block(&self, task: Option<&Arc<Task>>) -> u64 {
        task.filter(|task| task.lease().is_some()).map_or(u64::MAX, |task| self.block_of(task))
    }

    /// The runs that have an offset of at least `from`, in order.
    pub(crate) fn runs(
        &self,
        id: &StreamId,
        from: u64,
    ) -> impl DoubleEndedIterator<Item = &Run> + use<'_> {
        self.runs.range((id.clone(), from)..=(id.clone(), u64::MAX)).map(|(_key, run)| &**run)
    }

    fn next_run(&self, id: &StreamId, from: u64) -> Option<&Run> {
        let (_key, run) = self.runs.get_next(&(id.clone(), from))?;
        (run.stream == *id).then_some(run)
    }

    pub(crate) fn run_at(&self, id: &StreamId, offset: u64) -> Option<&Run> {
        self.next_run(id, offset).filter(|run| run.first <= offset)
    }

    /// Whether the event at this offset is stored, or would have expired.
    pub(crate) fn covers(&self, id: &StreamId, offset: u64) -> bool {
        self.get(id).is_some_and(|it| offset <= it.expired) || self.run_at(id, offset).is_some()
    }

    pub(crate) const fn mentions(&self) -> &OrdMap<Digest, u64> {
        self.mentions.counts()
    }

    /// The namespaces whose events mention the digest.
    pub(crate) fn mentioners(&self, digest: Digest) -> impl Iterator<Item = &str> {
        self.mentions.sources(digest).filter_map(|id| self.get(id)).map(Stream::namespace)
    }

    pub(crate) fn bytes_in(&self, namespace: &str) -> u64 {
        self.oldest.of(namespace).map_or(0, |share| share.weight)
    }

    /// The streams that differ from an earlier state. The cost depends only on the changes.
    pub(crate) fn changed_since(&self, earlier: &Self) -> Vec<StreamId> {
        let changes = earlier.streams.diff(&self.streams).map(|item| match item {
            DiffItem::Add(id, _)
            | DiffItem::Update { new: (id, _), .. }
            | DiffItem::Remove(id, _) => id,
        });
        changes.cloned().collect()
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.timers.get_min().map(|(due, _id)| *due)
    }

    fn floor_record(&self) -> Option<StreamRecord> {
        (self.floor > 0).then_some(StreamRecord::Floor(self.floor))
    }

    /// The records that precede the streams.
    fn first_records(&self) -> impl Iterator<Item = StreamRecord> + use<> {
        let keeps_events = self.keeps_events.then_some(StreamRecord::KeepsEvents);
        [self.floor_record(), self.boundaries_record(), keeps_events].into_iter().flatten()
    }

    pub(crate) fn record_count(&self) -> usize {
        self.first_records().count() + self.streams.len() + self.runs.len()
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = StreamRecord> {
        let streams = self.streams.values().cloned().map(StreamRecord::Stream);
        let runs = self.runs.values().cloned().map(StreamRecord::Run);
        self.first_records().chain(streams).chain(runs)
    }

    /// Like [`Self::records`], for a snapshot.
    pub(crate) fn write_records(&self, out: &mut PartsBuilder) {
        out.push_all(self.first_records());
        out.push_table(&self.streams, |_id, stream| StreamRecord::Stream(Arc::clone(stream)));
        out.push_table(&self.runs, |_key, run| StreamRecord::Run(Arc::clone(run)));
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records().map(|record| record.hash()).collect()
    }
}

/// Writing.
impl Streams {
    /// Stores events of a leased task, except those that a repeated write has stored already.
    pub(super) fn append(
        &mut self,
        now: Time,
        task: &Task,
        events: &[NewEvent],
        journal_seq: u64,
        faults: &Faults,
    ) {
        let id = stream_of(task);
        if self.get(&id).is_none() {
            let namespace = task.spec.namespace.as_str().into();
            let retention = Retention::Task { namespace, until: None };
            self.insert_stream(Arc::new(Stream::new(id.clone(), retention, self.task_floor())));
        }

        let block = self.block_of(task);
        let placed = events.iter().map(|event| (block + u64::from(event.seq), event));
        let placed: BTreeMap<_, _> = placed.collect();

        self.change(&id, |streams, stream| {
            let outside_steps = stream.stored_outside_steps(task.id);
            stream.outside_steps = (task.id, outside_steps);
            let mut new = Vec::with_capacity(placed.len());
            for (offset, event) in placed {
                let is_new = !streams.covers(&id, offset);
                new.extend(is_new.then_some((offset, event)));
                // An event that has expired before it arrives must not be replayed either.
                let is_counted = !event.in_step && (is_new || offset > stream.last_outside);
                if is_counted && !faults.injected().events_uncounted {
                    stream.outside_steps.1 += 1;
                    stream.last_outside = stream.last_outside.max(offset);
                }
            }

            for run in new.chunk_by(|one, next| one.0 + 1 == next.0) {
                let mut data = Vec::with_capacity(run.iter().map(|(_, it)| it.data.len()).sum());
                let mut ends = Vec::with_capacity(run.len());
                for (_offset, event) in run {
                    data.extend_from_slice(&event.data);
                    ends.push(u32::try_from(data.len()).unwrap_or(u32::MAX));
                }
                let packed = Packed { data: data.into(), ends, journal_seq, outside_steps };
                streams.add_run(stream, now, task.id, run[0].0, Content::Data(Box::new(packed)));
            }
        });
    }

    /// Stores the end of a session's current turn, and gives the next turn blocks of its own.
    pub(super) fn end_turn(&mut self, now: Time, task: &Task) {
        let block = self.block_of(task);
        let end = Content::End { state: task.state(), error: end_error(task) };
        self.change(&stream_of(task), |streams, stream| {
            stream.base = block + BLOCK;
            streams.add_run(stream, now, task.id, block + END_SEQ, end);
        });
    }

    /// Lets a task emit again what it emitted outside steps once its journal had reached `seq`.
    pub(super) fn rewind(&mut self, task: &Task, seq: u64) {
        if let Some(count) = self.stored_before(task, seq) {
            let id = stream_of(task);
            self.change(&id, |_streams, stream| stream.outside_steps = (task.id, count));
        }
    }

    /// Whether the task has stored an event outside steps since its journal reached `seq`.
    pub(super) fn has_stored_since(&self, task: &Task, seq: u64) -> bool {
        let stored = self.get(&stream_of(task)).map_or(0, |it| it.stored_outside_steps(task.id));
        self.stored_before(task, seq).is_some_and(|before| before < stored)
    }

    /// The task's events outside steps before its journal reached `seq`, if it has later events.
    fn stored_before(&self, task: &Task, seq: u64) -> Option<u64> {
        let id = stream_of(task);
        let own = self.runs(&id, 0).filter(|run| run.task == task.id);
        let later = own.flat_map(Run::marks).filter(|(journal_seq, _count)| *journal_seq >= seq);
        later.map(|(_journal_seq, count)| count).min()
    }

    fn add_run(
        &mut self,
        stream: &mut Stream,
        at: Time,
        task: TaskId,
        first: u64,
        content: Content,
    ) {
        let run = Run { stream: stream.id.clone(), first, task, at, content };
        stream.bytes += run.bytes();
        self.insert_run(Arc::new(run));
        self.trim(stream);
    }
}

/// The records with their digest and indexes.
impl Streams {
    /// Restores a record. `share` returns the equal id that another record has, to save its memory.
    pub(super) fn restore(
        &mut self,
        record: StreamRecord,
        share: impl Fn(&SessionId) -> SessionId,
    ) {
        match record {
            StreamRecord::Floor(floor) => self.set_floor(floor),
            StreamRecord::Boundaries(boundaries) => self.set_boundaries(boundaries),
            StreamRecord::KeepsEvents => self.keep_events(),
            StreamRecord::Stream(mut stream) => {
                if let StreamId::Session(session) = &mut Arc::make_mut(&mut stream).id {
                    *session = share(session);
                }
                self.insert_stream(stream);
            }
            StreamRecord::Run(mut run) => {
                // A run without a stream is left out, and then the snapshot's digest differs.
                let Some(stream) = self.streams.get(&run.stream).cloned() else { return };
                Arc::make_mut(&mut run).stream = stream.id.clone();
                let before = self.index_keys(&stream);
                self.insert_run(run);
                self.reindex(&stream, before, self.index_keys(&stream));
            }
        }
    }

    fn set_floor(&mut self, floor: u64) {
        self.floor_record().iter().for_each(|record| self.sum.remove(record.hash()));
        self.floor = floor;
        self.floor_record().iter().for_each(|record| self.sum.add(record.hash()));
    }

    fn insert_stream(&mut self, stream: Arc<Stream>) {
        self.reindex(&stream, IndexKeys::default(), self.index_keys(&stream));
        self.count_share(&stream, None, stream.bytes, true);
        self.long.extend(long_key(&stream));
        self.streams.insert(stream.id.clone(), Arc::clone(&stream));
        self.sum.add(StreamRecord::Stream(stream).hash());
    }

    fn insert_run(&mut self, run: Arc<Run>) {
        self.runs.insert((run.stream.clone(), run.last()), Arc::clone(&run));
        run.data().for_each(|data| self.mentions.count(data, true, || run.stream.clone()));
        self.count_run(&run, true);
        self.sum.add(StreamRecord::Run(run).hash());
    }

    fn remove_run(&mut self, id: &StreamId, last: u64) -> Option<Arc<Run>> {
        let run = self.runs.remove(&(id.clone(), last))?;
        run.data().for_each(|data| self.mentions.count(data, false, || id.clone()));
        self.count_run(&run, false);
        self.sum.remove(StreamRecord::Run(Arc::clone(&run)).hash());
        Some(run)
    }

    fn count_share(&mut self, stream: &Stream, first_at: Option<Time>, bytes: u64, present: bool) {
        let record = first_at.map(|at| (at, stream.id.clone()));
        if matches!(stream.id, StreamId::Task(_)) {
            self.oldest_of_tasks.count(stream.namespace(), record.clone(), bytes, present);
        }
        self.oldest.count(stream.namespace(), record, bytes, present);
    }

    /// Changes a stream and its runs, if it exists.
    fn change(&mut self, id: &StreamId, change: impl FnOnce(&mut Self, &mut Stream)) {
        let Some(before) = self.streams.get(id).cloned() else { return };
        let keys = self.index_keys(&before);

        let mut after = Stream::clone(&before);
        change(self, &mut after);

        self.reindex(&after, keys, self.index_keys(&after));
        let growth = after.bytes.abs_diff(before.bytes);
        self.count_share(&after, None, growth, after.bytes > before.bytes);
        if let Some(key) = long_key(&before) {
            self.long.remove(&key);
        }
        self.long.extend(long_key(&after));

        let after = Arc::new(after);
        self.streams.insert(after.id.clone(), Arc::clone(&after));
        self.sum.remove(StreamRecord::Stream(before).hash());
        self.sum.add(StreamRecord::Stream(after).hash());
    }

    fn index_keys(&self, stream: &Stream) -> IndexKeys {
        let first = self.next_run(&stream.id, 0);
        let due = match stream.retention {
            // The current turn keeps its events however long it waits.
            Retention::Session(_) | Retention::Chosen(_) => {
                self.retention_ms(stream).and_then(|ms| {
                    let ended = first.filter(|run| run.first < self.open_from(stream))?;
                    Some(ended.at + Duration::from_millis(ms))
                })
            }
            // No limit covers an empty stream once its task has left memory.
            Retention::Task { until: Some(_), .. } if first.is_none() => Some(Time::ZERO),
            Retention::Task { until, .. } => until,
        };
        IndexKeys { first_at: first.map(|run| run.at), due }
    }

    fn reindex(&mut self, stream: &Stream, before: IndexKeys, after: IndexKeys) {
        let key = |time: Option<Time>| time.map(|time| (time, stream.id.clone()));
        if before.first_at != after.first_at {
            self.count_share(stream, before.first_at, 0, false);
            self.count_share(stream, after.first_at, 0, true);
        }
        if before.due != after.due {
            key(before.due).iter().for_each(|key| _ = self.timers.remove(key));
            self.timers.extend(key(after.due));
        }
    }
}
