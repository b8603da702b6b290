//! An attempt's events, on their way to readers and to storage. The contract is
//! `docs/reference/session-protocol.md`.

mod buffer;
mod publisher;
mod recorded;

use bytes::Bytes;
use quorate_types::http::EventInput;

use self::buffer::Buffer;
pub use self::buffer::TryId;
pub(super) use self::buffer::{BATCH_WEIGHT, Batch};
pub(super) use self::publisher::Publisher;
use self::recorded::Recorded;
use super::Attempt;
use super::journal::Addition;
use crate::failure::Failure;

pub(super) struct Events {
    pub(super) buffer: Buffer,
    /// Whether a write that is not committed has events.
    is_writing: bool,
    /// Whether the events outside steps may no longer wait for the write of an entry.
    is_flushing: bool,
    has_ended: bool,
    /// The reason why nothing more is published.
    refusal: Option<Failure>,
}

/// The events of one try of a step, which must end in a write or be withdrawn.
pub(super) struct TryEvents {
    pub(super) id: TryId,
    /// The weight of the events, once the try has returned.
    pub(super) weight: usize,
    /// Whether a write has taken all earlier events from outside steps.
    pub(super) is_next: bool,
}

impl Events {
    pub(super) fn new(attempt: &Attempt<'_>) -> Self {
        Self {
            buffer: Buffer::new(Recorded::new(attempt)),
            is_writing: false,
            is_flushing: false,
            has_ended: false,
            refusal: None,
        }
    }

    pub(super) fn emit(
        &mut self,
        step: Option<TryId>,
        place: u64,
        data: Bytes,
    ) -> Result<(), Failure> {
        if self.has_ended {
            return Err(Failure::attempt_ended());
        }
        self.buffer.emit(step, place, data).map_err(Failure::invalid)
    }

    pub(super) fn begin_try(&mut self) -> TryEvents {
        TryEvents { id: self.buffer.begin_try(), weight: 0, is_next: false }
    }

    /// Ignores the try's later events.
    pub(super) fn close(&mut self, of_try: &mut TryEvents) {
        of_try.weight = self.buffer.close_try(of_try.id);
    }

    /// Closes a try that has not returned, and returns its events as a JSON array.
    pub(super) fn abort(&mut self, of_try: Option<&mut TryEvents>) -> Bytes {
        let Some(of_try) = of_try else { return Bytes::from_static(b"[]") };
        self.close(of_try);

        let events = self.buffer.data_of_try(of_try.id).join(&b","[..]);
        [&b"["[..], &events, &b"]"[..]].concat().into()
    }

    /// Tells readers to discard the events of a try.
    pub(super) fn withdraw(&mut self, of_try: Option<TryEvents>) {
        if let Some(of_try) = of_try {
            self.buffer.drop_try(of_try.id);
        }
    }

    pub(super) fn take_try(&mut self, of_try: &TryEvents, batch: &mut Batch) {
        self.buffer.take_try(of_try.id, batch);
    }

    /// Takes events from outside steps until the batch has this weight. Returns whether none is left.
    pub(super) fn take_outside(&mut self, batch: &mut Batch, weight_max: usize) -> bool {
        let is_all = self.buffer.take_outside(batch, weight_max);
        self.is_writing = !batch.events.is_empty();
        is_all
    }

    /// The notes that describe a write's events from outside steps.
    pub(super) fn notes_for(&mut self, batch: &Batch) -> Vec<Addition> {
        self.buffer.recorded.on_storing(&batch.fingerprints, self.is_flushing)
    }

    pub(super) const fn on_written(&mut self) {
        self.is_writing = false;
    }

    /// The last events before a retryable failure may report it. If a last write stored them, the next
    /// attempt would leave out as many of its own.
    pub(super) fn on_failed(&mut self) {
        self.buffer.discard_trailing();
    }

    /// Refuses further events.
    pub(super) const fn end(&mut self) {
        self.has_ended = true;
    }

    /// Has the events outside steps stored now, because no further attempt may come to emit them.
    pub(super) const fn flush(&mut self) {
        self.is_flushing = true;
    }

    /// Has the events outside steps so far stored now. Returns whether they are.
    pub(super) const fn poll_flush(&mut self) -> bool {
        self.is_flushing = self.buffer.has_outside();
        !self.is_flushing && !self.is_writing
    }

    /// Whether the events outside steps need a write of their own.
    pub(super) const fn needs_write(&self) -> bool {
        self.buffer.needs_write() || (self.is_flushing && self.buffer.has_outside())
    }

    /// Whether no write has events, or is needed for them.
    pub(super) const fn are_written(&self) -> bool {
        !self.is_writing && !self.needs_write()
    }

    /// Whether every event so far has its number, or is known to be stored already. Fails if that
    /// will never be known.
    pub(super) fn are_numbered(&self) -> Result<bool, Failure> {
        match &self.refusal {
            Some(refusal) if self.buffer.has_held() => Err(refusal.clone()),
            Some(_) | None => Ok(!self.buffer.has_held()),
        }
    }

    /// Takes the events for the completion.
    pub(super) fn take_last(&mut self) -> Vec<EventInput> {
        let mut batch = Batch::default();
        self.take_outside(&mut batch, usize::MAX);
        batch.events
    }
}
