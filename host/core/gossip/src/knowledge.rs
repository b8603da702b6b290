//! The summary of all writes that a node has seen, to any key.
//!
//! Two invariants make anti-entropy and tombstone collection correct:
//!
//! 1. The store reflects every write that `seen` covers: it holds the value unless the value was
//!    replaced or has expired, and it holds nothing that the write replaced.
//! 2. The dot of each such write is covered by the clock of its key, or by `collected`.
//!
//! So a peer that has seen all of `collected` needs only the keys whose clocks it does not cover.
//! Any other peer must also compare its keys with this node's, to learn which ones were deleted.

use std::collections::BTreeMap;

use quorate_types::gossip::{Clock, Dot, Writer};

/// Writers remembered. Each start of a node that then writes adds one, and the oldest is forgotten.
/// The values of a forgotten writer remain, but a stale copy of one is no longer recognised.
pub(crate) const WRITERS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Knowledge {
    /// For each writer, the counter up to which no write is missing.
    seen: Clock,
    /// For each writer, the latest run of counters that arrived after a gap, as `(after, upto)`.
    ahead: BTreeMap<Writer, (u64, u64)>,
    /// The dots that were dropped from the store with tombstones and from long clocks.
    collected: Clock,
    /// The dots that the store reflects although `seen` does not cover them.
    unsettled: Clock,
    /// Changes whenever the store changes by such a dot.
    unsettled_version: u64,
    /// The oldest writer that is remembered, once any has been forgotten.
    horizon: Option<Writer>,
}

impl Knowledge {
    pub(crate) const fn seen(&self) -> &Clock {
        &self.seen
    }

    pub(crate) const fn collected(&self) -> &Clock {
        &self.collected
    }

    pub(crate) fn is_forgotten(&self, writer: Writer) -> bool {
        self.horizon.is_some_and(|horizon| writer < horizon)
    }

    /// Whether no repair can teach this node more about the write.
    pub(crate) fn is_settled(&self, dot: Dot) -> bool {
        self.seen.covers(dot) || self.is_forgotten(dot.writer)
    }

    pub(crate) fn has_settled(&self, clock: &Clock) -> bool {
        clock.dots().iter().all(|dot| self.is_settled(*dot))
    }

    /// Records that the store reflects a writer's counters in `(after, upto]`.
    pub(crate) fn advance(&mut self, writer: Writer, after: u64, upto: u64) {
        if self.seen.get(writer) >= after {
            self.seen.observe(Dot { writer, counter: upto });
            return self.normalise();
        }
        let run = self.ahead.entry(writer).or_insert((after, upto));
        if run.1 < after {
            run.0 = after;
        }
        run.1 = run.1.max(upto);
        if self.ahead.len() > WRITERS_MAX {
            self.ahead.pop_first();
        }
    }

    /// Records that the store reflects every write that `clock` covers.
    pub(crate) fn advance_to(&mut self, clock: &Clock) {
        self.seen.join(clock);
        self.normalise();
    }

    fn normalise(&mut self) {
        let seen = &mut self.seen;
        self.ahead.retain(|writer, (after, upto)| {
            let is_reached = seen.get(*writer) >= *after;
            if is_reached {
                seen.observe(Dot { writer: *writer, counter: *upto });
            }
            !is_reached
        });
        let excess = self.seen.dots().len().saturating_sub(WRITERS_MAX);
        if excess > 0 {
            let horizon = self.seen.dots()[excess].writer;
            self.horizon = Some(horizon);
            self.seen.retain(|dot| dot.writer >= horizon);
            self.collected.retain(|dot| dot.writer >= horizon);
        }
    }

    /// Records that the store no longer lists the dots of `clock`.
    pub(crate) fn collect(&mut self, clock: &Clock) {
        for dot in clock.dots() {
            // A client's clock can name writers that never existed, which must not displace others.
            let has_space = self.collected.dots().len() < WRITERS_MAX;
            if self.seen.get(dot.writer) > 0 || has_space && !self.is_forgotten(dot.writer) {
                self.collected.observe(*dot);
            }
        }
    }

    /// Records that the store reflects deletes which a peer no longer lists.
    pub(crate) fn adopt_collected(&mut self, clock: &Clock) {
        if !self.collected.dominates(clock) {
            self.collect(clock);
            self.note_change(clock);
        }
    }

    /// Records that the store has changed by the writes of `clock`. If their writer died after a
    /// gap, no node's `seen` will ever cover them, so peers must be told of them separately.
    pub(crate) fn note_change(&mut self, clock: &Clock) {
        for dot in clock.dots() {
            if !self.is_settled(*dot) {
                self.unsettled_version += 1;
                if self.unsettled.dots().len() < WRITERS_MAX {
                    self.unsettled.observe(*dot);
                }
            }
        }
    }

    /// Returns a number that changes with the unsettled part of the store, or 0 if there is none.
    pub(crate) fn unsettled_version(&mut self) -> u64 {
        let mut unsettled = std::mem::take(&mut self.unsettled);
        unsettled.retain(|dot| !self.is_settled(*dot));
        self.unsettled = unsettled;
        if self.unsettled.dots().is_empty() { 0 } else { self.unsettled_version }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeId;

    use super::*;

    fn writer(boot: usize) -> Writer {
        Writer { boot: boot as u64, node: NodeId(1) }
    }

    #[test]
    fn run_after_a_gap_counts_once_the_gap_is_repaired() {
        let (mut knowledge, writer) = (Knowledge::default(), writer(1));
        for (after, upto) in [(0, 2), (3, 4), (5, 7), (7, 9)] {
            knowledge.advance(writer, after, upto);
        }
        assert_eq!(knowledge.seen().get(writer), 2);
        knowledge.advance_to(&[Dot { writer, counter: 4 }].into_iter().collect());
        assert_eq!(knowledge.seen().get(writer), 4, "write 5 is still missing");
        knowledge.advance(writer, 4, 5);
        assert_eq!(knowledge.seen().get(writer), 9);
    }

    #[test]
    fn oldest_writers_are_forgotten() {
        let mut knowledge = Knowledge::default();
        (0..WRITERS_MAX + 2).for_each(|boot| knowledge.advance(writer(boot), 0, 1));
        assert_eq!(knowledge.seen().dots().len(), WRITERS_MAX);
        assert_eq!([1, 2].map(|boot| knowledge.is_forgotten(writer(boot))), [true, false]);
    }
}
