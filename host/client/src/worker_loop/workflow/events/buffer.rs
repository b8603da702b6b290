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

/// The weight from which the events outside steps get a write of their own, and at which a
/// publication ends.
pub(in crate::worker_loop::workflow) const BATCH_WEIGHT: usize = 256 << 10;
/// The weight of the unstored events outside steps, beyond which `emit` fails. That is several times
/// what a stream keeps.
const BACKLOG_WEIGHT_MAX: usize = 128 << 20;
const EVENT_JSON_BYTES: usize = 52;
const RANGE_JSON_BYTES: usize = 16;

/// The number of one try of a step, within its attempt.
pub(super) type TryId = u64;

/// An upper bound of an event's bytes in a request. Escaping JSON at most doubles it.
const fn weight(data: &Bytes) -> usize {
    EVENT_JSON_BYTES + 2 * data.len()
}

/// The events of one write.
#[derive(Default)]
pub(in crate::worker_loop::workflow) struct Batch {
    pub(in crate::worker_loop::workflow) events: Vec<EventInput>,
    pub(in crate::worker_loop::workflow) weight: usize,
}

enum Item {
    Data { data: Bytes, in_step: bool },
    Drop(Vec<[u32; 2]>),
}

#[derive(Default)]
struct Try {
    seqs: Vec<u32>,
    /// The size that counts against a step's limit.
    bytes: usize,
    weight: usize,
    has_returned: bool,
}

#[derive(Default)]
pub(super) struct Buffer {
    /// The events outside steps that a replay has yet to leave out, once that number is known.
    skip: Option<u64>,
    /// The events that wait for `skip` before they get a number, in the order of emission.
    held: Vec<(Option<TryId>, Bytes)>,
    last_seq: u32,
    /// The drops, and the events that no write has taken.
    items: BTreeMap<u32, Item>,
    /// Those of the events that are from outside a step.
    outside: VecDeque<u32>,
    /// Their weight, with that of the held ones.
    outside_weight: usize,
    tries: BTreeMap<TryId, Try>,
    last_try: TryId,
    /// The number of events outside steps since that try began.
    trailing: usize,
}

impl Buffer {
    pub(super) fn emit(&mut self, step: Option<TryId>, data: Bytes) -> Result<(), RequestError> {
        check_size("an event", data.len(), INLINE_BYTES_MAX)?;
        // Each try may need a number for its drop.
        if self.last_seq as usize + self.held.len() + self.tries.len() >= EVENT_SEQ_MAX as usize {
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
        } else {
            let backlog = self.outside_weight + weight(&data);
            check_size("the encoded backlog of events", backlog, BACKLOG_WEIGHT_MAX)?;
            self.outside_weight = backlog;
            self.trailing += 1;
        }

        if self.has_held() || (step.is_none() && self.skip.is_none()) {
            self.held.push((step, data));
        } else {
            self.number(step, data);
        }
        Ok(())
    }

    fn number(&mut self, step: Option<TryId>, data: Bytes) {
        let seq = self.last_seq + 1;
        if let Some(id) = step {
            let Some(open) = self.tries.get_mut(&id) else { return };
            open.seqs.push(seq);
        } else if let Some(skip @ 1..) = &mut self.skip {
            *skip -= 1;
            self.outside_weight -= weight(&data);
            return;
        } else {
            self.outside.push_back(seq);
        }

        self.last_seq = seq;
        self.items.insert(seq, Item::Data { data, in_step: step.is_some() });
    }

    /// Forgets the events outside steps that follow the start of the last try, unless a write has them.
    pub(super) fn discard_trailing(&mut self) {
        for _event in 0..std::mem::take(&mut self.trailing) {
            if let Some(at) = self.held.iter().rposition(|(step, _data)| step.is_none()) {
                self.outside_weight -= weight(&self.held.remove(at).1);
            } else if let Some(seq) = self.outside.pop_back()
                && let Some(Item::Data { data, .. }) = self.items.remove(&seq)
            {
                self.outside_weight -= weight(&data);
            }
        }
    }

    /// Only the first number counts, because later ones include this attempt's own events.
    pub(super) fn on_stored_outside_steps(&mut self, count: u64) {
        self.skip.get_or_insert(count);
        for (step, data) in std::mem::take(&mut self.held) {
            self.number(step, data);
        }
    }

    pub(super) const fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) const fn needs_write(&self) -> bool {
        self.outside_weight >= BATCH_WEIGHT
    }

    pub(super) fn has_items_from(&self, seq: u32) -> bool {
        self.items.range(seq..).next().is_some()
    }

    pub(super) fn begin_try(&mut self) -> TryId {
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

    /// Withdraws the events of a try, unless a write has them. Returns whether there were any.
    pub(super) fn drop_try(&mut self, id: TryId) -> bool {
        let seqs = self.tries.remove(&id).unwrap_or_default().seqs;
        if seqs.is_empty() {
            return false;
        }

        seqs.iter().for_each(|seq| _ = self.items.remove(seq));
        let runs = seqs.chunk_by(|seq, next| seq + 1 == *next);
        let ranges = runs.map(|run| [run[0], run[run.len() - 1]]).collect();
        self.last_seq += 1;
        self.items.insert(self.last_seq, Item::Drop(ranges));
        true
    }

    pub(super) fn take_try(&mut self, id: TryId, batch: &mut Batch) {
        for seq in self.tries.remove(&id).unwrap_or_default().seqs {
            self.take(seq, batch);
        }
    }

    /// Takes events from outside steps until the batch has this weight. Returns whether none is left.
    pub(super) fn take_outside(&mut self, batch: &mut Batch, weight_max: usize) -> bool {
        let before = batch.weight;
        while let Some(seq) = self.outside.pop_front_if(|_seq| batch.weight < weight_max) {
            self.take(seq, batch);
        }
        self.outside_weight -= batch.weight - before;
        self.outside_weight == 0
    }

    fn take(&mut self, seq: u32, batch: &mut Batch) {
        if let Some(Item::Data { data, in_step }) = self.items.remove(&seq) {
            batch.weight += weight(&data);
            batch.events.push(EventInput::new(seq, data, in_step));
        }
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
