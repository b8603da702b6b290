//! Numbers an attempt's events, and keeps each until a write takes it or its step fails.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_types::RequestError;
use quorate_types::error::check_size;
use quorate_types::http::{EventInput, PublishEvents};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::task_event::{
    EVENT_BATCH_BYTES_MAX, EVENT_OVERHEAD_BYTES, EVENT_SEQ_MAX, EventDrop,
};

use super::recorded::{Claim, Fingerprint, Recorded};
use crate::run::journal::Entries;

/// The weight from which the events outside steps get a write of their own, and at which a
/// publication ends.
pub(in crate::run) const BATCH_WEIGHT: usize = 256 << 10;
/// The weight of the unstored events outside steps, beyond which `emit` fails. That is several times
/// what a stream keeps.
const BACKLOG_WEIGHT_MAX: usize = 128 << 20;
const EVENT_JSON_BYTES: usize = 52;
/// The bytes that an event from outside a step adds to a note.
const FINGERPRINT_JSON_BYTES: usize = 40;
const RANGE_JSON_BYTES: usize = 16;

/// The number of one try of a step, within its attempt.
pub type TryId = u64;

/// An upper bound of an event's bytes in a request. Escaping JSON at most doubles it.
const fn weight(data: &Bytes) -> usize {
    EVENT_JSON_BYTES + 2 * data.len()
}

/// The events of one write.
#[derive(Default)]
pub(in crate::run) struct Batch {
    pub(in crate::run) events: Vec<EventInput>,
    pub(in crate::run) weight: usize,
    /// Those of the events from outside steps, if the write is to note them.
    pub(super) fingerprints: Vec<Fingerprint>,
}

enum Item {
    Data { data: Bytes, in_step: bool },
    Drop(Vec<[u32; 2]>),
}

#[derive(Default)]
struct Try {
    seqs: Vec<u32>,
    /// The events, including any that have no number yet.
    data: Vec<Bytes>,
    /// The size that counts against a step's limit.
    bytes: usize,
    weight: usize,
    has_returned: bool,
}

/// An event that has no number yet.
struct Emitted {
    step: Option<TryId>,
    /// The function's place at the time.
    place: u64,
    data: Bytes,
}

pub(in crate::run) struct Buffer {
    pub(in crate::run) recorded: Recorded,
    /// The events that wait until it is known which ones to leave out, in the order of emission.
    held: Vec<Emitted>,
    /// The events from one place outside steps, each of which is new or a changed form of a stored one.
    /// That depends on the place's further events.
    undecided: Vec<Emitted>,
    last_seq: u32,
    /// The drops, and the events that no write has taken.
    items: BTreeMap<u32, Item>,
    /// Those of the events that are from outside a step, with their places.
    outside: VecDeque<(u32, u64)>,
    /// Their weight, with that of the held and the undecided ones.
    outside_weight: usize,
    tries: BTreeMap<TryId, Try>,
    last_try: TryId,
    /// The number of events outside steps since that try began.
    trailing: usize,
}

impl Buffer {
    pub(super) const fn new(recorded: Recorded) -> Self {
        Self {
            recorded,
            held: Vec::new(),
            undecided: Vec::new(),
            last_seq: 0,
            items: BTreeMap::new(),
            outside: VecDeque::new(),
            outside_weight: 0,
            tries: BTreeMap::new(),
            last_try: 0,
            trailing: 0,
        }
    }

    pub(super) fn emit(
        &mut self,
        step: Option<TryId>,
        place: u64,
        data: Bytes,
    ) -> Result<(), RequestError> {
        check_size("an event", data.len(), INLINE_BYTES_MAX)?;
        // Each try may need a number for its drop.
        let unnumbered = self.held.len() + self.undecided.len() + self.tries.len();
        if self.last_seq as usize + unnumbered >= EVENT_SEQ_MAX as usize {
            let reason = format!("an attempt can emit at most {EVENT_SEQ_MAX} events");
            return Err(RequestError::Invalid(reason));
        }

        if let Some(id) = step {
            let Some(open) = self.tries.get_mut(&id).filter(|it| !it.has_returned) else {
                return Ok(());
            };
            let bytes = open.bytes + EVENT_OVERHEAD_BYTES + data.len();
            check_size("the list of a step's events", bytes, EVENT_BATCH_BYTES_MAX)?;
            open.bytes = bytes;
            open.weight += weight(&data);
            open.data.push(data.clone());
        } else {
            let backlog = self.outside_weight + weight(&data);
            check_size("the encoded backlog of events", backlog, BACKLOG_WEIGHT_MAX)?;
            self.outside_weight = backlog;
            self.trailing += 1;
        }

        let event = Emitted { step, place, data };
        if self.has_held() || (step.is_none() && !self.recorded.is_known()) {
            self.held.push(event);
        } else {
            self.admit(event);
        }
        Ok(())
    }

    /// Numbers an event, unless an earlier attempt has stored it or may have.
    fn admit(&mut self, event: Emitted) {
        let place = event.place;
        if event.step.is_some() || self.undecided.first().is_some_and(|it| it.place != place) {
            self.decide();
        }
        if event.step.is_some() {
            return self.number(event);
        }

        match self.recorded.claim(place, &event.data) {
            Claim::NoMatch => self.undecided.push(event),
            Claim::Stored => self.outside_weight -= weight(&event.data),
            Claim::Displaces(data) => {
                self.outside_weight -= weight(&event.data);
                self.outside_weight += weight(&data);
                self.undecided.insert(0, Emitted { data, ..event });
            }
        }
        if !self.recorded.has_unclaimed(place) {
            self.decide();
        }
    }

    /// Takes the first undecided events for the stored ones that are left, since an event may hold
    /// the time. The rest are new.
    fn decide(&mut self) {
        for event in std::mem::take(&mut self.undecided) {
            if self.recorded.claim_any(event.place, &event.data) {
                self.outside_weight -= weight(&event.data);
            } else {
                self.number(event);
            }
        }
    }

    fn number(&mut self, Emitted { step, place, data }: Emitted) {
        let seq = self.last_seq + 1;
        if let Some(id) = step {
            let Some(open) = self.tries.get_mut(&id) else { return };
            open.seqs.push(seq);
        } else {
            self.outside.push_back((seq, place));
        }

        self.last_seq = seq;
        self.items.insert(seq, Item::Data { data, in_step: step.is_some() });
    }

    /// Forgets the events outside steps that follow the start of the last try, unless a write has them.
    pub(super) fn discard_trailing(&mut self) {
        for _event in 0..std::mem::take(&mut self.trailing) {
            if let Some(at) = self.held.iter().rposition(|event| event.step.is_none()) {
                self.outside_weight -= weight(&self.held.remove(at).data);
            } else if let Some(event) = self.undecided.pop() {
                self.outside_weight -= weight(&event.data);
            } else if let Some((seq, _place)) = self.outside.pop_back()
                && let Some(Item::Data { data, .. }) = self.items.remove(&seq)
            {
                self.outside_weight -= weight(&data);
            }
        }
    }

    pub(super) fn on_stored_outside_steps(&mut self, count: u64) {
        self.recorded.on_count(count);
        self.admit_held();
    }

    pub(in crate::run) fn on_journal_loaded(&mut self, entries: &Entries) {
        self.recorded.on_journal_loaded(entries);
        self.admit_held();
    }

    fn admit_held(&mut self) {
        if self.recorded.is_known() {
            std::mem::take(&mut self.held).into_iter().for_each(|event| self.admit(event));
        }
    }

    /// Whether events wait for the number of the stored ones, which only a publication returns.
    pub(super) const fn needs_count(&self) -> bool {
        self.has_held() && self.recorded.needs_count()
    }

    pub(super) const fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub(in crate::run) const fn needs_write(&self) -> bool {
        self.outside_weight >= BATCH_WEIGHT
    }

    /// Whether an event outside steps has yet to be written, or to be found among the stored ones.
    pub(super) const fn has_outside(&self) -> bool {
        self.outside_weight > 0
    }

    pub(in crate::run) fn held_bytes(&self) -> usize {
        self.outside_weight + self.tries.values().map(|open| open.weight).sum::<usize>()
    }

    pub(super) fn has_items_from(&self, seq: u32) -> bool {
        self.items.range(seq..).next().is_some()
    }

    pub(super) fn begin_try(&mut self) -> TryId {
        self.decide();
        self.trailing = 0;
        self.last_try += 1;
        self.tries.insert(self.last_try, Try::default());
        self.last_try
    }

    /// Ignores the try's later events, and returns the weight of those so far.
    pub(super) fn close_try(&mut self, id: TryId) -> usize {
        let Some(open) = self.tries.get_mut(&id) else { return 0 };
        open.has_returned = true;
        open.weight
    }

    pub(super) fn data_of_try(&self, id: TryId) -> &[Bytes] {
        self.tries.get(&id).map_or(&[], |open| &open.data)
    }

    /// Withdraws the events of a try, unless a write has them.
    pub(super) fn drop_try(&mut self, id: TryId) {
        let seqs = self.tries.remove(&id).unwrap_or_default().seqs;
        if seqs.is_empty() {
            return;
        }

        seqs.iter().for_each(|seq| _ = self.items.remove(seq));
        let runs = seqs.chunk_by(|seq, next| seq + 1 == *next);
        let ranges = runs.map(|run| [run[0], run[run.len() - 1]]).collect();
        self.last_seq += 1;
        self.items.insert(self.last_seq, Item::Drop(ranges));
    }

    pub(super) fn take_try(&mut self, id: TryId, batch: &mut Batch) {
        for seq in self.tries.remove(&id).unwrap_or_default().seqs {
            self.take(seq, batch);
        }
    }

    /// Takes events from outside steps until the batch has this weight. Returns whether none is left.
    pub(super) fn take_outside(&mut self, batch: &mut Batch, weight_max: usize) -> bool {
        self.decide();

        while let Some((seq, place)) = self.outside.pop_front_if(|_it| batch.weight < weight_max) {
            let Some(data) = self.take(seq, batch) else { continue };
            self.outside_weight -= weight(&data);
            if self.recorded.writes_notes() {
                batch.weight += FINGERPRINT_JSON_BYTES;
                batch.fingerprints.push(Fingerprint::new(place, &data));
            }
        }
        self.outside_weight == 0
    }

    fn take(&mut self, seq: u32, batch: &mut Batch) -> Option<Bytes> {
        let Some(Item::Data { data, in_step }) = self.items.remove(&seq) else { return None };
        batch.weight += weight(&data);
        batch.events.push(EventInput::new(seq, data.clone(), in_step));
        Some(data)
    }

    /// Copies the items from `cursor` on, and advances it. Returns whether all of them fit.
    pub(super) fn fill(&self, publication: &mut PublishEvents, cursor: &mut u32) -> bool {
        let mut size = 0;
        for (&seq, item) in self.items.range(*cursor..) {
            if size >= BATCH_WEIGHT {
                return false;
            }
            match item {
                Item::Data { data, in_step } => {
                    size += weight(data);
                    publication.events.push(EventInput::new(seq, data.clone(), *in_step));
                }
                Item::Drop(ranges) => {
                    size += EVENT_JSON_BYTES + RANGE_JSON_BYTES * ranges.len();
                    publication.drops.push(EventDrop { seq, ranges: ranges.clone() });
                }
            }
            *cursor = seq + 1;
        }
        true
    }
}
