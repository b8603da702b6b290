//! The timer heap. Cancelling removes the waker but leaves the heap entry, which is cheap: most
//! timers are cancelled, and few entries are examined twice.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::task::Waker;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TimerId {
    number: u64,
    slot: usize,
}

/// Timers ordered by deadline, then by creation.
#[derive(Debug, Default)]
pub(super) struct Timers {
    heap: BinaryHeap<Reverse<(u64, TimerId)>>,
    slots: Vec<Option<(u64, Waker)>>,
    free: Vec<usize>,
    last: u64,
}

impl Timers {
    pub(super) fn set(&mut self, at: u64, waker: Waker) -> TimerId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.last += 1;
        let id = TimerId { number: self.last, slot };
        if let Some(entry) = self.slots.get_mut(slot) {
            *entry = Some((id.number, waker));
        }
        self.heap.push(Reverse((at, id)));
        id
    }

    pub(super) fn change(&mut self, id: TimerId, waker: &Waker) {
        if let Some(Some((number, stored))) = self.slots.get_mut(id.slot)
            && *number == id.number
            && !stored.will_wake(waker)
        {
            *stored = waker.clone();
        }
    }

    pub(super) fn cancel(&mut self, id: TimerId) -> Option<Waker> {
        let slot = self.slots.get_mut(id.slot)?;
        let (_, waker) = slot.take_if(|(number, _)| *number == id.number)?;
        self.free.push(id.slot);
        Some(waker)
    }

    fn is_set(&self, id: TimerId) -> bool {
        matches!(self.slots.get(id.slot), Some(Some((number, _))) if *number == id.number)
    }

    pub(super) fn next(&mut self) -> Option<u64> {
        while let Some(Reverse((at, id))) = self.heap.peek() {
            if self.is_set(*id) {
                return Some(*at);
            }
            self.heap.pop();
        }
        None
    }

    /// Removes the earliest timer if it has expired by `now`.
    pub(super) fn due(&mut self, now: u64) -> Option<Waker> {
        self.next().filter(|at| *at <= now)?;
        let Reverse((_, id)) = self.heap.pop()?;
        self.cancel(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelled_timer_does_not_affect_others() {
        let mut timers = Timers::default();
        let waker = || Waker::noop().clone();
        let first = timers.set(5, waker());
        let second = timers.set(9, waker());
        timers.set(9, waker());
        assert_eq!(timers.next(), Some(5));
        assert!(timers.cancel(first).is_some());
        assert!(timers.cancel(first).is_none(), "already cancelled");
        assert_eq!(timers.next(), Some(9));
        assert!(timers.due(8).is_none());
        let third = timers.set(7, waker());
        assert!(timers.cancel(first).is_none(), "the slot was reused");
        assert_eq!(timers.next(), Some(7));
        assert!(timers.cancel(third).is_some());
        assert!(timers.due(9).is_some());
        assert!(timers.due(9).is_some(), "both timers have the same deadline");
        assert!(timers.due(9).is_none());
        assert!(timers.cancel(second).is_none(), "already fired");
        assert_eq!(timers.next(), None);
    }
}
