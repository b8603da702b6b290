//! The slots for one kind of job. A function keeps its slot until it stops, even if it is cancelled.

use std::collections::BTreeSet;

use crate::event::JobId;

pub(crate) struct Slots {
    count: u32,
    taken: u32,
    /// The taken slots whose functions were cancelled a while ago.
    stuck: u32,
    /// The jobs that wait for a slot. Their numbers follow their arrival.
    waiting: BTreeSet<JobId>,
}

impl Slots {
    pub(crate) const fn new(count: u32) -> Self {
        Self { count, taken: 0, stuck: 0, waiting: BTreeSet::new() }
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.taken == self.count
    }

    pub(crate) const fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Gives the job a slot, or else a place in the queue.
    pub(super) fn take(&mut self, job: JobId) -> bool {
        if self.is_full() || self.waiting.first().is_some_and(|first| *first < job) {
            self.waiting.insert(job);
            return false;
        }

        self.waiting.remove(&job);
        self.taken += 1;
        true
    }

    pub(super) fn leave(&mut self, job: JobId) {
        self.waiting.remove(&job);
    }

    pub(super) fn release(&mut self) {
        assert!(self.taken > self.stuck, "only a taken slot is released");
        self.taken -= 1;
    }

    /// The waiting job that can take a slot now.
    pub(super) fn next(&self) -> Option<JobId> {
        self.waiting.first().copied().filter(|_job| !self.is_full())
    }

    pub(super) fn on_stuck(&mut self) {
        assert!(self.stuck < self.taken, "a stuck function has a slot");
        self.stuck += 1;
    }

    pub(super) const fn on_unstuck(&mut self) {
        self.stuck -= 1;
    }

    /// The number of jobs to ask for besides the `accepted` ones, if stuck functions hold slots.
    /// Otherwise the node's own count is right.
    pub(crate) fn limit(&self, accepted: impl FnOnce() -> usize) -> Option<u32> {
        (self.stuck > 0).then(|| {
            let accepted = u32::try_from(accepted()).unwrap_or(u32::MAX);
            (self.count - self.stuck).saturating_sub(accepted)
        })
    }
}
