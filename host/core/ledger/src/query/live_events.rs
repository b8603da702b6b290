//! The events of a running attempt that are published but not stored. Only the leader has them, and
//! a new leader gets them from the worker again.

use std::collections::BTreeMap;

use bytes::Bytes;

use quorate_types::Token;
use quorate_types::service::Publication;
use quorate_types::task_event::{EventDrop, EventsPublished};

use crate::ledger::Ledger;
use crate::shard::streams::stream_of;

/// The memory of an event or of a dropped range, apart from its data.
const ITEM_BYTES: usize = 64;

#[derive(Debug)]
pub(super) enum Live {
    Data(Bytes),
    Drop(Vec<[u32; 2]>),
}

impl Live {
    const fn bytes(&self) -> usize {
        match self {
            Self::Data(data) => ITEM_BYTES + data.len(),
            Self::Drop(ranges) => ITEM_BYTES * (1 + ranges.len()),
        }
    }
}

/// The live events of one attempt.
#[derive(Debug)]
pub struct LiveEvents {
    token: Token,
    events: BTreeMap<u32, Live>,
    /// The first and the last `seq` of each range that a drop has withdrawn.
    dropped: BTreeMap<u32, u32>,
    /// Every earlier `seq` is live, dropped or stored.
    next: u32,
    bytes: usize,
    /// The size after the last removal of stored events.
    pruned_bytes: usize,
}

impl LiveEvents {
    /// Creates the empty list of the attempt with this token.
    pub const fn new(token: Token) -> Self {
        let events = BTreeMap::new();
        Self { token, events, dropped: BTreeMap::new(), next: 1, bytes: 0, pruned_bytes: 0 }
    }

    /// The attempt's token.
    pub const fn token(&self) -> Token {
        self.token
    }

    /// An estimate of the memory.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, seq: u32) -> Option<&Live> {
        self.events.get(&seq)
    }

    /// The end of the dropped range that has `seq`, if one does.
    pub(super) fn dropped_through(&self, seq: u32) -> Option<u32> {
        let (_first, last) = self.dropped.range(..=seq).next_back()?;
        (*last >= seq).then_some(*last)
    }

    /// Adds a checked publication of this attempt, up to a total of about `bytes_max`. Readers get
    /// what does not fit once it is stored.
    pub fn publish(
        &mut self,
        ledger: &Ledger,
        publication: Publication,
        bytes_max: usize,
    ) -> Option<EventsPublished> {
        let task = ledger.shard.task(publication.task)?;
        let streams = ledger.shard.streams();
        let id = stream_of(task);
        let block = streams.block_of(task);
        let is_stored = |seq: u32| streams.covers(&id, block + u64::from(seq));

        // Pruning at each doubling costs a constant time per event.
        if self.bytes >= bytes_max.min(2 * self.pruned_bytes) {
            self.events.retain(|seq, event| matches!(event, Live::Drop(_)) || !is_stored(*seq));
            self.bytes = self.events.values().map(Live::bytes).sum();
            self.pruned_bytes = self.bytes;
        }

        for drop in publication.drops {
            self.withdraw(drop, bytes_max);
        }
        for event in publication.events {
            if self.bytes < bytes_max && self.dropped_through(event.seq).is_none() {
                self.insert(event.seq, Live::Data(event.data));
            }
        }

        loop {
            let is_known = self.events.contains_key(&self.next) || is_stored(self.next);
            let Some(last) = is_known.then_some(self.next).or(self.dropped_through(self.next))
            else {
                break;
            };
            self.next = last + 1;
        }
        let stored_outside_steps =
            streams.get(&id).map_or(0, |it| it.stored_outside_steps(task.id));
        Some(EventsPublished { next: self.next, stored_outside_steps })
    }

    fn withdraw(&mut self, EventDrop { seq, ranges }: EventDrop, bytes_max: usize) {
        // Readers stop at a missing drop until the attempt ends, so drops get twice the space.
        let fits = self.bytes + ITEM_BYTES * ranges.len() < 2 * bytes_max;
        if !fits || self.events.contains_key(&seq) {
            return;
        }

        for &[first, last] in &ranges {
            let is_data = |_seq: &u32, event: &mut Live| matches!(event, Live::Data(_));
            let removed = self.events.extract_if(first..=last, is_data);
            self.bytes -= removed.map(|(_seq, event)| event.bytes()).sum::<usize>();
            self.dropped.insert(first, last);
        }
        self.insert(seq, Live::Drop(ranges));
    }

    fn insert(&mut self, seq: u32, event: Live) {
        self.events.entry(seq).or_insert_with(|| {
            self.bytes += event.bytes();
            event
        });
    }
}
