//! The entries that a blocked function waits for, and the wait on which its task suspends.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::workflow::{self, WAIT_NAMES_MAX};
use serde_json::json;

use super::operation::{Operation, OperationId, Phase};
use super::waits::{Need, Wait, Waits};

/// The encoded names of a suspension, bytes. With a small write, a request stays below 1 MiB.
const NAMES_BYTES_MAX: usize = 768 << 10;

/// The time by which the cluster may fire a timer late.
const TIMER_DELAY: Duration = Duration::from_millis(250);

/// A function whose branches all wait for the journal to change.
pub(super) struct Blocked<'a> {
    pub(super) waits: &'a Waits,
    pub(super) operations: &'a [Operation],
    /// The steps that may wait for their next try without any branch.
    pub(super) backed_off: &'a BTreeSet<OperationId>,
}

impl Blocked<'_> {
    /// One wait that is met no later than any of the branches' own, as far as the limits allow.
    pub(super) fn union(&self) -> Option<workflow::Wait> {
        let mut parts: Vec<(Need, Vec<&str>)> = Vec::new();
        for (_id, wait) in self.waits.iter() {
            let names: Vec<_> = self.pending(wait).filter_map(Operation::awaited_name).collect();
            if !names.is_empty() {
                parts.push((wait.need, names));
            }

            // A step's next try cannot wait for the rest of a join.
            let backing_off =
                self.pending(wait).filter(|it| matches!(it.phase, Phase::BackingOff(_)));
            let timers = backing_off.filter_map(Operation::awaited_name);
            parts.extend(timers.map(|timer| (Need::One, vec![timer])));
        }
        parts.extend(self.retry_timers().map(|timer| (Need::One, vec![timer])));

        let missing = |(need, names): &(Need, Vec<_>)| match need {
            Need::All => names.len(),
            Need::One => 1,
        };
        let need = parts.iter().map(missing).min()?;

        // A join is not met before any `need` of its names have settled. The last ones tend to settle
        // last, which saves waking for each of the others.
        for (its_need, names) in &mut parts {
            names.reverse();
            names.truncate(if *its_need == Need::All { need } else { usize::MAX });
        }
        parts.sort_by_key(|(_need, names)| names.len());

        let mut on = BTreeSet::new();
        let mut size = 0;
        for name in parts.into_iter().flat_map(|(_need, names)| names) {
            size += json!(name).to_string().len() + 1;
            if on.len() == WAIT_NAMES_MAX || size > NAMES_BYTES_MAX {
                break;
            }
            on.insert(name.to_owned());
        }
        let need = u32::try_from(need.min(on.len())).ok();
        Some(workflow::Wait { on: on.into_iter().collect(), need })
    }

    /// Whether any branch waits for an entry, which only a read or a suspension would show.
    pub(super) fn awaits_entries(&self) -> bool {
        let mut pending = self.waits.iter().flat_map(|(_id, wait)| self.pending(wait));
        pending.any(|operation| operation.awaited_name().is_some())
    }

    /// The sleeps before the next tries of the steps that go on without a wait.
    pub(super) fn retry_timers(&self) -> impl Iterator<Item = &str> {
        let steps = self.backed_off.iter().map(|id| &self.operations[*id]);
        steps.filter(|step| step.is_eager).filter_map(Operation::awaited_name)
    }

    /// The time at which the next sleep or timeout is due, unless that is long past.
    pub(super) fn next_due(&self, now: Time) -> Option<Time> {
        let pending = self.waits.iter().flat_map(|(_id, wait)| self.pending(wait));
        pending.filter_map(|operation| operation.due).filter(|due| now < *due + TIMER_DELAY).min()
    }

    /// The operations that the wait lacks. One that is met lacks none.
    fn pending<'a>(&'a self, wait: &'a Wait) -> impl Iterator<Item = &'a Operation> {
        wait.pending.iter().filter(|_id| wait.met.is_none()).map(|id| &self.operations[*id])
    }
}

#[cfg(test)]
mod tests {
    use super::super::operation::Request;
    use super::super::step_options::StepOptions;
    use super::*;

    #[derive(Default)]
    struct Function {
        waits: Waits,
        operations: Vec<Operation>,
        backed_off: BTreeSet<OperationId>,
    }

    impl Function {
        fn park(&mut self, names: impl IntoIterator<Item = impl Into<String>>, need: Need) -> u64 {
            let first = self.operations.len();
            for name in names {
                let operation = Operation::new(name.into(), Request::Step(StepOptions::default()));
                self.operations.push(Operation { phase: Phase::Pending, ..operation });
            }
            let id = self.waits.add((first..self.operations.len()).collect(), need);
            self.waits.register(id, &self.operations);
            id
        }

        fn blocked(&self) -> Blocked<'_> {
            Blocked {
                waits: &self.waits,
                operations: &self.operations,
                backed_off: &self.backed_off,
            }
        }

        fn union(&self) -> (String, u32) {
            let workflow::Wait { on, need } = self.blocked().union().expect("a wait");
            (on.join(" "), need.expect("a number"))
        }
    }

    #[test]
    fn union_has_the_least_need_and_the_last_names_of_a_join() {
        let mut function = Function::default();
        assert_eq!(function.blocked().union(), None);
        function.park(["a", "b", "c"], Need::All);
        assert_eq!(function.union(), ("a b c".to_owned(), 3));
        let race = function.park(["x", "y"], Need::One);
        assert_eq!(function.union(), ("c x y".to_owned(), 1));
        function.waits.remove(race);
        assert_eq!(function.union().1, 3);
    }

    #[test]
    fn wide_join_waits_for_a_part() {
        for (width, count) in [(8, WAIT_NAMES_MAX), (253, NAMES_BYTES_MAX / 256)] {
            let mut function = Function::default();
            function.park((0..=WAIT_NAMES_MAX).map(|n| format!("{n:0width$}")), Need::All);
            let workflow::Wait { on, need } = function.blocked().union().expect("a wait");
            assert_eq!((on.len(), need), (count, u32::try_from(count).ok()));
        }
    }
}
