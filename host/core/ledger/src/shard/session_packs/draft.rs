//! Chooses the parts of sessions that move to disk, and writes their packs. This is the leader's
//! policy, and not a replicated rule. It visits all data in memory, so it runs off the event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use quorate_types::service::{SessionPack, SessionPart, Span, StreamId};
use quorate_types::{Digest, TaskId, Time};

use super::event_parts::event_parts;
use super::file::{self, PartContent};
use super::may_freeze_state;
use super::state_parts::{self, MergedPack, MergedParts, StatePart};
use crate::shard::cold::PackRef;
use crate::shard::journals::{Entry, Journals};
use crate::shard::packs::{PackError, length};
use crate::shard::sessions::{KeyStub, Session, Sessions};
use crate::shard::streams::Streams;
use crate::shard::task::{Phase, Task};
use crate::shard::tasks::Tasks;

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
    /// Present if the span is of a session's state.
    state: Option<StatePart<'a>>,
}

impl<'a> Candidate<'a> {
    fn of_session(session: &'a Session, span: Span, memory: u64) -> Self {
        let namespace = session.id.namespace();
        Self { namespace, active: session.active, span, memory, state: None }
    }

    fn merged(&self) -> impl Iterator<Item = &'a KeyStub> {
        self.state.iter().flat_map(|part| &part.merged).copied()
    }

    /// The size in a pack, before compression.
    fn bytes(&self) -> u64 {
        self.memory + self.merged().map(|stub| stub.bytes).sum::<u64>()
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
            Span::Key(span) => self.sessions.any_key_stub(&span.session, &span.first())?.place,
            Span::Events(id, _first, last) => {
                self.streams.stub(&StreamId::Session(id.clone()), *last)?.place
            }
            Span::Value(task, name) => self.journals.place_of(*task, name)?,
        };
        (place.checksum == part.checksum).then_some(place)
    }

    /// Writes packs of the sessions that have been idle for longest, so that three quarters of
    /// `memory_max` remain.
    pub(crate) fn draft(&self, memory_max: u64, merged: Option<&MergedParts>) -> SessionDrafts {
        let (packs, remainder) = self.choose(memory_max, merged.is_some());
        let packs = packs.into_iter().map(|parts| self.write(parts, merged)).collect();
        SessionDrafts { packs, remainder }
    }

    /// The packs with parts that [`Self::draft`] would take in.
    pub(crate) fn merged_packs(&self, memory_max: u64) -> Vec<MergedPack> {
        let (packs, _remainder) = self.choose(memory_max, true);
        MergedPack::of_stubs(packs.iter().flatten().flat_map(Candidate::merged))
    }

    /// Returns the parts of each pack, and the memory that cannot move.
    fn choose(&self, memory_max: u64, has_key_parts: bool) -> (Vec<Vec<Candidate<'a>>>, u64) {
        let mut candidates = self.candidates(memory_max, has_key_parts);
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
                Span::State(..) | Span::Key(_) => 0,
                Span::Events(..) => 1,
                Span::Value(..) => 2,
            };
            let class = (candidate.namespace, kind);
            let has_space = |(nth, bytes): &(usize, u64)| {
                *bytes + candidate.bytes() <= PACK_BYTES && packs[*nth].len() < PACK_PARTS_MAX
            };

            let (nth, bytes) =
                open.get(&class).copied().filter(has_space).unwrap_or((packs.len(), 0));
            if nth == PACKS_MAX {
                break;
            } else if nth == packs.len() {
                packs.push(Vec::new());
            }
            open.insert(class, (nth, bytes + candidate.bytes()));
            excess = excess.saturating_sub(candidate.memory);
            packs[nth].push(candidate);
        }

        (packs, self.memory() - movable)
    }

    fn candidates(&self, memory_max: u64, has_key_parts: bool) -> Vec<Candidate<'a>> {
        let ids: BTreeSet<_> =
            self.sessions.with_values().chain(self.streams.warm_sessions()).collect();

        let mut candidates = Vec::new();
        for session in ids.into_iter().filter_map(|id| self.sessions.get(id)) {
            if may_freeze_state(session, self.tasks) {
                self.add_state(session, has_key_parts, &mut candidates);
            }
            self.add_events(session, memory_max, &mut candidates);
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
                let memory = value.len() as u64;
                candidates.push(Candidate { namespace, active, span, memory, state: None });
            }
        }
    }

    fn add_state(
        &self,
        session: &'a Session,
        has_key_parts: bool,
        candidates: &mut Vec<Candidate<'a>>,
    ) {
        for part in state_parts::divide(self.sessions, session, has_key_parts) {
            let candidate = Candidate::of_session(session, part.span(), part.memory());
            candidates.push(Candidate { state: Some(part), ..candidate });
        }
    }

    fn add_events(&self, session: &'a Session, memory_max: u64, all: &mut Vec<Candidate<'a>>) {
        for runs in event_parts(self.streams, self.tasks, session, memory_max) {
            let span = Span::Events(session.id.clone(), runs[0].first, runs[runs.len() - 1].last());
            let memory = runs.iter().map(|run| run.memory()).sum();
            all.push(Candidate::of_session(session, span, memory));
        }
    }

    /// The content of a span of events or of a journal.
    fn content(&self, span: &Span) -> PartContent {
        match span {
            Span::State(..) | Span::Key(_) => unreachable!("a part of the state has its values"),
            Span::Events(id, first, last) => {
                let stream = StreamId::Session(id.clone());
                let runs = self.streams.part_between(&stream, *first, *last);
                PartContent::Events(runs.unwrap_or_else(|| unreachable!("a part was chosen")))
            }
            Span::Value(task, name) => {
                let value = self.journals.entry(*task, name).and_then(Entry::movable_value);
                PartContent::Value(value.unwrap_or_else(|| unreachable!("it was chosen")).clone())
            }
        }
    }

    fn write(&self, candidates: Vec<Candidate<'_>>, merged: Option<&MergedParts>) -> SessionDraft {
        let mut file = file::new_file();
        let mut parts = Vec::new();
        for Candidate { span, state, .. } in candidates {
            let (span, content) =
                state.map_or_else(|| (span.clone(), self.content(&span)), |it| it.content(merged));

            let part = SessionPart { span, checksum: content.checksum() };
            let bytes = file::append(&mut file, &part, &content);
            parts.push((part, bytes));
        }
        SessionDraft::new(file.freeze(), parts)
    }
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
