//! The records of streams, and their digests.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::service::StreamId;
use quorate_types::session::EVENTS_MS_DEFAULT;
use quorate_types::task_event::TaskEvent;
use quorate_types::{TaskId, TaskState, Time};

use crate::set_hash::{Canonical, HashWriter, RecordHash, canonical};
use crate::shard::cold::PackRef;

/// The offsets of one attempt. An event's offset is the start of the block plus its `seq`.
pub(crate) const BLOCK: u64 = 1_000_000;
/// The place in a block of the drop of all that the attempt did not store.
pub(crate) const DROP_SEQ: u64 = BLOCK - 2;
/// The place of a task's end, in the block of its last attempt.
pub(crate) const END_SEQ: u64 = BLOCK - 1;

pub(crate) const fn block_at(offset: u64) -> u64 {
    offset - offset % BLOCK
}

/// The memory of a run and its index key. It decides eviction, so it changes only with a level.
const RUN_OVERHEAD_BYTES: usize = 200;
/// The same for a stub, which decides admission.
const STUB_BYTES: u64 = 300;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stream {
    pub(crate) id: StreamId,
    pub(super) retention: Retention,
    /// The offset from which the current task counts its blocks. Earlier turns have ended.
    pub(crate) base: u64,
    /// The events up to this offset are gone.
    pub(crate) expired: u64,
    /// In the block of `expired`, every event up to this offset had been stored.
    pub(crate) intact: u64,
    /// The size of the runs.
    pub(super) bytes: u64,
    /// The task that stored events last, and how many it has stored from outside its steps.
    pub(super) outside_steps: (TaskId, u64),
    /// The offset of the latest of those events.
    pub(super) last_outside: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) enum Retention {
    /// The events of ended turns are kept for this many milliseconds, except for [`Self::UNSET`].
    Session(u64),
    /// The events go with their task. Only an archived task has a time, because nothing purges it.
    Task { namespace: Arc<str>, until: Option<Time> },
    /// Like `Session`, for a time that was set since the shard keeps events.
    Chosen(u64),
}

impl Retention {
    /// The default below feature level 28. Once the shard keeps events, it means no retention.
    pub(super) const UNSET: Self = Self::Session(EVENTS_MS_DEFAULT);
}

impl Stream {
    pub(super) const fn new(id: StreamId, retention: Retention, base: u64) -> Self {
        Self {
            id,
            retention,
            base,
            expired: base,
            intact: base,
            bytes: 0,
            outside_steps: (TaskId(0), 0),
            last_outside: 0,
        }
    }

    pub(super) fn namespace(&self) -> &str {
        match (&self.id, &self.retention) {
            (StreamId::Session(session), _) => session.namespace(),
            (StreamId::Task(_), Retention::Task { namespace, .. }) => namespace,
            (StreamId::Task(task), Retention::Session(_) | Retention::Chosen(_)) => {
                unreachable!("{task} is no session")
            }
        }
    }

    pub(crate) fn stored_outside_steps(&self, task: TaskId) -> u64 {
        let (writer, count) = self.outside_steps;
        if writer == task { count } else { 0 }
    }
}

/// Events with consecutive offsets that one command has stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Run {
    pub(crate) stream: StreamId,
    pub(crate) first: u64,
    pub(crate) task: TaskId,
    pub(crate) at: Time,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) enum Content {
    Data(Box<Packed>),
    End {
        state: TaskState,
        error: Option<String>,
    },
    /// Runs that are on disk. `task` and `at` are those of the last.
    Cold(Box<ColdRuns>),
}

/// The stub of a part of a session's stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ColdRuns {
    pub(crate) place: PackRef,
    pub(super) last: u64,
    /// The size of the runs, which the limits still count.
    pub(super) bytes: u64,
    /// The lowest and the highest id among the turns.
    pub(crate) tasks: [TaskId; 2],
    /// Present if the part is from within one long turn. Every other part ends with a turn's end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) outline: Option<Box<Outline>>,
}

/// The facts about a part from within a turn that commands and the readers of later events need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Outline {
    /// See [`Run::ranges`].
    ranges: Vec<(u64, u64)>,
    /// See [`Run::marks`].
    marks: Vec<(u64, u64)>,
}

impl Outline {
    pub(super) fn of(runs: &[Arc<Run>]) -> Self {
        let stretches = runs.chunk_by(|run, next| run.last() + 1 == next.first);
        let ranges = stretches.map(|runs| (runs[0].first, runs[runs.len() - 1].last())).collect();

        // A rewind seeks the lowest count from a `seq` on, so each count needs only its last `seq`.
        let mut last_seqs = BTreeMap::<u64, u64>::new();
        for (journal_seq, count) in runs.iter().flat_map(|run| run.marks()) {
            let last_seq = last_seqs.entry(count).or_default();
            *last_seq = journal_seq.max(*last_seq);
        }
        let marks = last_seqs.into_iter().map(|(count, journal_seq)| (journal_seq, count));
        Self { ranges, marks: marks.collect() }
    }

    fn memory(&self) -> u64 {
        (size_of_val(self.ranges.as_slice()) + size_of_val(self.marks.as_slice())) as u64
    }
}

/// The data of a run. A model's tokens have a few bytes each, so they share one buffer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Packed {
    pub(super) data: Bytes,
    /// The end of each event in `data`.
    pub(super) ends: Vec<u32>,
    /// The journal's `seq` and the count of events outside steps before the command, for a rewind.
    pub(super) journal_seq: u64,
    pub(super) outside_steps: u64,
}

impl Run {
    pub(crate) fn last(&self) -> u64 {
        match &self.content {
            Content::Data(packed) => self.first + packed.ends.len() as u64 - 1,
            Content::End { .. } => self.first,
            Content::Cold(stub) => stub.last,
        }
    }

    pub(crate) fn stub(&self) -> Option<&ColdRuns> {
        if let Content::Cold(stub) = &self.content { Some(stub) } else { None }
    }

    fn outline(&self) -> Option<&Outline> {
        self.stub()?.outline.as_deref()
    }

    /// Whether the last event is the end of a turn.
    pub(crate) fn ends_turn(&self) -> bool {
        match &self.content {
            Content::Data(_) => false,
            Content::End { .. } => true,
            Content::Cold(stub) => stub.outline.is_none(),
        }
    }

    /// Whether no event can be stored between this run and the next. See [`super::Streams::open_block`].
    pub(in crate::shard) fn is_sealed_to(&self, next: &Self, open_block: u64) -> bool {
        next.first < open_block || self.last() + 1 == next.first
    }

    /// The first and last offset of each stretch of events. A stub that ends a turn hides its gaps.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        let listed = self.outline().map_or(&[][..], |outline| &outline.ranges);
        let whole = listed.is_empty().then(|| (self.first, self.last()));
        whole.into_iter().chain(listed.iter().copied())
    }

    /// Pairs of the journal's `seq` and the count of events outside steps, to which a rewind can return.
    pub(super) fn marks(&self) -> impl Iterator<Item = (u64, u64)> {
        let listed = self.outline().map_or(&[][..], |outline| &outline.marks);
        let own = match &self.content {
            Content::Data(packed) => Some((packed.journal_seq, packed.outside_steps)),
            Content::End { .. } | Content::Cold(_) => None,
        };
        own.into_iter().chain(listed.iter().copied())
    }

    pub(crate) fn memory(&self) -> u64 {
        if self.stub().is_none() {
            return self.bytes();
        }
        STUB_BYTES + self.outline().map_or(0, Outline::memory)
    }

    pub(super) fn bytes(&self) -> u64 {
        let content = match &self.content {
            Content::Data(packed) => packed.data.len() + size_of_val(packed.ends.as_slice()),
            Content::End { error, .. } => error.as_ref().map_or(0, String::len),
            Content::Cold(stub) => return stub.bytes,
        };
        (RUN_OVERHEAD_BYTES + content) as u64
    }

    /// The data of each event that is in memory.
    pub(in crate::shard) fn data(&self) -> impl Iterator<Item = &[u8]> {
        let (data, ends): (&[u8], &[u32]) = match &self.content {
            Content::Data(packed) => (&packed.data, &packed.ends),
            Content::End { .. } | Content::Cold(_) => (&[], &[]),
        };
        let starts = std::iter::once(&0).chain(ends);
        starts.zip(ends).filter_map(move |(start, end)| data.get(*start as usize..*end as usize))
    }

    /// The event at one of the offsets of a run that is no stub.
    pub(crate) fn event(&self, offset: u64) -> TaskEvent {
        match &self.content {
            Content::Data(packed) => {
                let nth = usize::try_from(offset - self.first).unwrap_or(usize::MAX);
                let start = nth.checked_sub(1).map_or(0, |before| packed.ends[before]);
                let data = packed.data.slice(start as usize..packed.ends[nth] as usize);
                TaskEvent::emitted(offset, self.task, data)
            }
            Content::End { state, error } => {
                TaskEvent::ended(offset, self.task, *state, error.clone())
            }
            Content::Cold(_) => unreachable!("event {offset} of {:?} is on disk", self.stream),
        }
    }
}

/// A record in a snapshot. Streams precede runs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StreamRecord {
    /// The `base` of the next new session, which is above every offset of a deleted one.
    Floor(u64),
    /// See `restores`. Absent below feature level 27.
    Boundaries(Vec<u64>),
    /// See `retention`. Absent below feature level 28.
    KeepsEvents,
    Stream(Arc<Stream>),
    Run(Arc<Run>),
}

impl StreamRecord {
    pub(super) fn hash(&self) -> RecordHash {
        match self {
            Self::Floor(floor) => RecordHash::of("stream-floor", floor),
            Self::Boundaries(boundaries) => RecordHash::of("stream-boundaries", boundaries),
            Self::KeepsEvents => RecordHash::of("streams-keep-events", &true),
            Self::Stream(stream) => RecordHash::of("stream", stream),
            Self::Run(run) => RecordHash::of("events", run),
        }
    }
}

canonical!(Stream { id, retention, base, expired, intact, bytes, outside_steps, last_outside });
canonical!(Run { stream, first, task, at, content });
canonical!(Outline { ranges, marks });
canonical!(Packed { data, ends, journal_seq, outside_steps });

impl Canonical for ColdRuns {
    fn write(&self, out: &mut HashWriter) {
        let Self { place, last, bytes, tasks, outline } = self;
        place.write(out);
        last.write(out);
        bytes.write(out);
        tasks.write(out);
        // Without an outline, the digest matches that of older feature levels.
        if let Some(outline) = outline {
            outline.write(out);
        }
    }
}

impl Canonical for StreamId {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Session(session) => {
                0_u8.write(out);
                session.write(out);
            }
            Self::Task(task) => (1_u8, *task).write(out),
        }
    }
}

impl Canonical for Retention {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Session(ms) => (0_u8, *ms).write(out),
            Self::Chosen(ms) => (2_u8, *ms).write(out),
            Self::Task { namespace, until } => {
                (1_u8, *until).write(out);
                namespace.write(out);
            }
        }
    }
}

impl Canonical for Content {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Data(packed) => {
                0_u8.write(out);
                packed.write(out);
            }
            Self::End { state, error } => {
                (1_u8, state.to_string()).write(out);
                error.write(out);
            }
            Self::Cold(stub) => {
                2_u8.write(out);
                stub.write(out);
            }
        }
    }
}
