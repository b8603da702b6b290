//! Chooses the parts of sessions that move to disk, and writes their packs. This is the leader's
//! policy, and not a replicated rule. It visits all data in memory, so it runs off the event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};

use quorate_types::service::{SessionPack, SessionPart, Span, StreamId};
use quorate_types::{Digest, TaskId, Time};

use super::file::{self, PartContent};
use super::{may_freeze_state, may_run};
use crate::shard::cold::PackRef;
use crate::shard::journals::{Entry, Journals};
use crate::shard::packs::{PackError, length};
use crate::shard::sessions::{Session, Sessions, value_memory};
use crate::shard::streams::{Content, Run, Stream, Streams};
use crate::shard::task::{Phase, Task};
use crate::shard::tasks::Tasks;

/// A part of the state ends at this size, so that the command which brings it back fits the log.
const STATE_PART_BYTES: u64 = 1 << 20;
/// A part of a stream ends with the turn that reaches this size. A reader that has fallen behind
/// loads its part again for every window, so parts are small.
const EVENTS_PART_BYTES: u64 = 256 << 10;
/// A pack ends at this size, because reading one part reads the whole file.
const PACK_BYTES: u64 = 1 << 20;
/// Bounds the size of a command, and the time that it takes to apply.
const PACK_PARTS_MAX: usize = 500;
/// The packs that one scan writes.
const PACKS_MAX: usize = 64;

/// A pack that is not stored yet.
#[derive(Clone, Debug)]
pub struct SessionDraft {
    /// The blob to store.
    pub content: Bytes,
    /// The change to propose once the blob is durable.
    pub pack: SessionPack,
}

impl SessionDraft {
    fn new(content: Bytes, parts: Vec<(SessionPart, u32)>) -> Self {
        Self { pack: SessionPack { digest: Digest::of(&content), parts }, content }
    }
}

/// The result of one scan.
#[derive(Clone, Debug, Default)]
pub struct SessionDrafts {
    /// The packs to store.
    pub packs: Vec<SessionDraft>,
    /// The part of [`crate::Ledger::session_memory`] that another scan would leave too.
    pub remainder: u64,
}

/// A part that may move.
struct Candidate<'a> {
    namespace: &'a str,
    /// The time at which the session or the task was last in use.
    active: Time,
    span: Span,
    memory: u64,
}

impl<'a> Candidate<'a> {
    fn of_session(session: &'a Session, span: Span, memory: u64) -> Self {
        Self { namespace: session.id.namespace(), active: session.active, span, memory }
    }
}

/// The parts of a shard that packs are written from.
pub(crate) struct Source<'a> {
    pub(crate) sessions: &'a Sessions,
    pub(crate) streams: &'a Streams,
    pub(crate) journals: &'a Journals,
    pub(crate) tasks: &'a Tasks,
}

impl<'a> Source<'a> {
    pub(crate) const fn memory(&self) -> u64 {
        self.sessions.inline_memory()
            + self.streams.warm_memory()
            + self.journals.cold_index().movable_bytes()
    }

    /// The place of a part, if it is on disk.
    pub(super) fn place_of(&self, part: &SessionPart) -> Option<PackRef> {
        let place = match &part.span {
            Span::State(id, ..) => self.sessions.stub(id, part.checksum)?.place,
            Span::Events(id, _first, last) => {
                self.streams.stub(&StreamId::Session(id.clone()), *last)?.place
            }
            Span::Value(task, name) => self.journals.place_of(*task, name)?,
        };
        (place.checksum == part.checksum).then_some(place)
    }

    /// Writes packs of the sessions that have been idle for longest, so that three quarters of
    /// `memory_max` remain.
    pub(crate) fn draft(&self, memory_max: u64) -> SessionDrafts {
        let mut candidates = self.candidates();
        let movable: u64 = candidates.iter().map(|it| it.memory).sum();
        candidates.sort_by_key(|it| it.active);

        // Each kind of data dies at its own time, so they do not share a pack.
        let mut open = BTreeMap::<(&str, u8), (usize, u64)>::new();
        let mut packs = Vec::<Vec<Candidate<'_>>>::new();
        let mut excess = self.memory().saturating_sub(memory_max / 4 * 3);
        for candidate in candidates {
            if excess == 0 {
                break;
            }
            let kind = match candidate.span {
                Span::State(..) => 0,
                Span::Events(..) => 1,
                Span::Value(..) => 2,
            };
            let class = (candidate.namespace, kind);
            let has_space = |(nth, bytes): &(usize, u64)| {
                *bytes + candidate.memory <= PACK_BYTES && packs[*nth].len() < PACK_PARTS_MAX
            };

            let (nth, bytes) =
                open.get(&class).copied().filter(has_space).unwrap_or((packs.len(), 0));
            if nth == PACKS_MAX {
                break;
            } else if nth == packs.len() {
                packs.push(Vec::new());
            }
            open.insert(class, (nth, bytes + candidate.memory));
            excess = excess.saturating_sub(candidate.memory);
            packs[nth].push(candidate);
        }

        SessionDrafts {
            packs: packs.into_iter().map(|parts| self.write(parts)).collect(),
            remainder: self.memory() - movable,
        }
    }

    fn candidates(&self) -> Vec<Candidate<'a>> {
        let ids: BTreeSet<_> =
            self.sessions.with_values().chain(self.streams.warm_sessions()).collect();

        let mut candidates = Vec::new();
        for session in ids.into_iter().filter_map(|id| self.sessions.get(id)) {
            if may_freeze_state(session, self.tasks) {
                self.add_state(session, &mut candidates);
            }
            self.add_events(session, &mut candidates);
        }
        for task in self.journals.cold_index().movable().keys() {
            self.add_values(*task, &mut candidates);
        }
        candidates
    }

    fn add_values(&self, id: TaskId, candidates: &mut Vec<Candidate<'a>>) {
        // A task that runs, or is about to, reads its journal.
        let waits =
            |task: &&Arc<Task>| task.lease().is_none() && task.progress().stage != Phase::Queued;
        let Some(task) = self.tasks.get(id).filter(waits) else { return };
        let namespace = task.spec.namespace.as_str();
        let times =
            self.journals.entries(id, 0).map(|it| it.content.settled.unwrap_or(it.content.created));
        let active = times.max().unwrap_or(task.created);

        for entry in self.journals.entries(id, 0) {
            if let Some(value) = entry.movable_value() {
                let span = Span::Value(id, entry.content.name.clone());
                candidates.push(Candidate { namespace, active, span, memory: value.len() as u64 });
            }
        }
    }

    fn add_state(&self, session: &'a Session, candidates: &mut Vec<Candidate<'a>>) {
        let mut values = self.sessions.inline_values(&session.id);
        while let Some((first, value)) = values.next() {
            let mut last = first;
            let mut memory = value_memory(first, value);
            while memory < STATE_PART_BYTES
                && let Some((key, value)) = values.next()
            {
                last = key;
                memory += value_memory(key, value);
            }

            let span = Span::State(session.id.clone(), first.to_owned(), last.to_owned());
            candidates.push(Candidate::of_session(session, span, memory));
        }
    }

    fn add_events(&self, session: &'a Session, candidates: &mut Vec<Candidate<'a>>) {
        let id = StreamId::Session(session.id.clone());
        let retention_ms = self.streams.get(&id).and_then(Stream::retention_ms).unwrap_or(0);
        // A part expires with its last event, so its first outlives the retention by this much.
        let span_max = Duration::from_millis(retention_ms / 8);

        let runs = self.streams.runs(&id, 0);
        let runs: Vec<&Run> =
            runs.take_while(|run| !may_run(session, self.tasks, run.task)).collect();
        for warm in runs.split(|run| run.stub().is_some()) {
            let is_end = |run: &&Run| matches!(run.content, Content::End { .. });
            let turns = warm.split_inclusive(is_end).filter(|turn| turn.last().is_some_and(is_end));

            let mut part = Vec::new();
            let mut memory = 0;
            let mut until = Time::ZERO;
            for turn in turns {
                if memory >= EVENTS_PART_BYTES || turn.iter().any(|run| run.at > until) {
                    candidates.extend(events_candidate(session, &part, memory));
                    part.clear();
                    memory = 0;
                    until = turn[0].at + span_max;
                }
                part.extend(turn);
                memory += turn.iter().map(|run| run.memory()).sum::<u64>();
            }
            candidates.extend(events_candidate(session, &part, memory));
        }
    }

    fn write(&self, candidates: Vec<Candidate<'_>>) -> SessionDraft {
        let mut file = file::new_file();
        let mut parts = Vec::new();
        for Candidate { span, .. } in candidates {
            let content = match &span {
                Span::State(id, first, last) => {
                    PartContent::State(id.clone(), self.sessions.values_between(id, first, last))
                }
                Span::Events(id, first, last) => {
                    let stream = StreamId::Session(id.clone());
                    let runs = self.streams.turns_between(&stream, *first, *last);
                    PartContent::Events(runs.unwrap_or_else(|| unreachable!("turns were chosen")))
                }
                Span::Value(task, name) => {
                    let value = self.journals.entry(*task, name).and_then(Entry::movable_value);
                    PartContent::Value(
                        value.unwrap_or_else(|| unreachable!("it was chosen")).clone(),
                    )
                }
            };

            let part = SessionPart { span, checksum: content.checksum() };
            let bytes = file::append(&mut file, &part, &content);
            parts.push((part, bytes));
        }
        SessionDraft::new(file.freeze(), parts)
    }
}

/// A single run is the end of a turn without events, which is smaller than its stub would be.
fn events_candidate<'a>(session: &'a Session, runs: &[&Run], memory: u64) -> Option<Candidate<'a>> {
    let [first, .., last] = runs else { return None };
    let span = Span::Events(session.id.clone(), first.first, last.last());
    Some(Candidate::of_session(session, span, memory))
}

/// Writes a pack again with only the parts that are in use. Returns `None` if that is all of them,
/// or none.
pub(crate) fn rewrite(
    source: &Source<'_>,
    pack: Digest,
    content: &[u8],
) -> Result<Option<SessionDraft>, PackError> {
    let mut records = file::records(content)?;
    let written = records.len();
    records.retain(|record| source.place_of(&record.part).is_some_and(|it| it.pack == pack));
    if records.is_empty() || records.len() == written {
        return Ok(None);
    }

    let mut file = file::new_file();
    let mut parts = Vec::new();
    for record in records {
        file.put_slice(record.encoded);
        parts.push((record.part, length(record.encoded.len())));
    }
    Ok(Some(SessionDraft::new(file.freeze(), parts)))
}
