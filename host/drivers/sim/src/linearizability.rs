//! A linearizability checker. A history is linearizable if a sequential order explains its results,
//! each operation taking effect between its start and end (Herlihy and Wing, TOPLAS 1990).
//!
//! The search is Wing and Gong's with Lowe's cache (Concurrency 2017): pick any operation that no
//! other must precede, and backtrack when none fits. Events are in a linked list, so both steps
//! take constant time. The cache identifies a set of picked operations by a 128-bit incremental
//! hash. A collision (probability 2^-64 for the largest cache that fits in memory) could reject a
//! valid history, but could never accept an invalid one.
//!
//! An unanswered operation may take effect at any time after its start, or never.

use std::collections::HashSet;
use std::hash::Hash;

use quorate_types::rng::Rng;

/// The sequential specification of an object.
pub trait Model {
    /// The object's state.
    type State: Clone + Eq + Hash;
    /// An operation together with its result, if known.
    type Op;

    /// Returns the initial state.
    fn initial() -> Self::State;

    /// Returns the state after `op`, or `None` if `state` cannot produce its result.
    fn step(state: &Self::State, op: &Self::Op) -> Option<Self::State>;
}

/// One operation in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation<A> {
    /// The invocation time, on a clock that all callers share.
    pub start: u64,
    /// The response time, or `None` if the outcome is unknown.
    pub end: Option<u64>,
    /// The operation and its result.
    pub op: A,
}

/// The start or end of an operation.
struct Event {
    operation: usize,
    /// For a start event, the index of its end event.
    end: Option<usize>,
}

/// A doubly linked list of the remaining events, in time order. Index 0 is the head.
struct Events {
    all: Vec<Event>,
    next: Vec<usize>,
    previous: Vec<usize>,
}

const HEAD: usize = 0;

impl Events {
    fn new<A>(operations: &[Operation<A>]) -> Self {
        // At equal times starts sort first, so the operations overlap, which is more permissive.
        let mut times: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * operations.len());
        for (number, operation) in operations.iter().enumerate() {
            times.push((operation.start, false, number));
            times.push((operation.end.unwrap_or(u64::MAX), true, number));
        }
        times.sort_unstable();
        let mut ends = vec![HEAD; operations.len()];
        for (at, (_, is_end, number)) in (1..).zip(&times) {
            if *is_end {
                ends[*number] = at;
            }
        }
        let mut all = vec![Event { operation: 0, end: None }];
        all.extend(times.iter().map(|(_, is_end, number)| Event {
            operation: *number,
            end: (!is_end).then(|| ends[*number]),
        }));
        let count = all.len();
        let next = (1..=count).map(|at| at % count).collect();
        let previous = (0..count).map(|at| (at + count - 1) % count).collect();
        Self { all, next, previous }
    }

    fn take(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        (self.next[before], self.previous[after]) = (after, before);
    }

    fn restore(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        (self.next[before], self.previous[after]) = (at, at);
    }
}

/// The longest linearizable prefix found in a history that is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The indexes of the prefix's operations, in linearization order.
    pub order: Vec<usize>,
    /// The index of the operation whose result fits nowhere.
    pub rejected: usize,
}

/// Checks that a history is linearizable.
///
/// # Errors
/// Returns the longest linearizable prefix found if the history is not linearizable.
pub fn check<M: Model>(operations: &[Operation<M::Op>]) -> Result<(), Counterexample> {
    check_bounded::<M>(operations, u64::MAX).unwrap_or(Ok(()))
}

/// Like [`check`], but returns `None` after `steps_max` steps. Unanswered operations make invalid
/// histories expensive, because every subset of them must be tried.
pub fn check_bounded<M: Model>(
    operations: &[Operation<M::Op>],
    steps_max: u64,
) -> Option<Result<(), Counterexample>> {
    let mut rng = Rng::new(0x11ea);
    let hash = |_| (u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64());
    let hashes: Vec<u128> = operations.iter().map(hash).collect();
    let mut open = operations.iter().filter(|operation| operation.end.is_some()).count();
    let mut events = Events::new(operations);
    let mut state = M::initial();
    let mut taken = 0_u128;
    let mut seen: HashSet<(u128, M::State)> = HashSet::new();
    let mut path: Vec<(usize, M::State)> = Vec::new();
    let mut best = Counterexample { order: Vec::new(), rejected: 0 };
    let mut at = events.next[HEAD];
    let mut steps = 0;
    while open > 0 {
        steps += 1;
        if steps > steps_max {
            return None;
        }
        let Event { operation, end } = events.all[at];
        if let Some(end) = end {
            let is_answered = operations[operation].end.is_some();
            let after = M::step(&state, &operations[operation].op)
                // An unanswered operation that changes nothing here would only double the search.
                .filter(|after| is_answered || *after != state)
                .filter(|after| seen.insert((taken ^ hashes[operation], after.clone())));
            let Some(after) = after else {
                at = events.next[at];
                continue;
            };
            events.take(at);
            events.take(end);
            taken ^= hashes[operation];
            open -= usize::from(is_answered);
            path.push((at, std::mem::replace(&mut state, after)));
            at = events.next[HEAD];
            continue;
        }
        // At an end event every candidate has been tried, so an earlier choice was wrong.
        if best.order.len() <= path.len() {
            let order = path.iter().map(|(at, _)| events.all[*at].operation).collect();
            best = Counterexample { order, rejected: operation };
        }
        let Some((start, before)) = path.pop() else { return Some(Err(best)) };
        let Event { operation, end } = events.all[start];
        events.restore(end.unwrap_or(HEAD));
        events.restore(start);
        taken ^= hashes[operation];
        open += usize::from(operations[operation].end.is_some());
        state = before;
        at = events.next[start];
    }
    Some(Ok(()))
}

#[cfg(test)]
mod tests;
