//! Checks that a schedule submits each firing once, and that a paused queue leases nothing. The
//! workload has one schedule, which fires every second into a queue of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::{ClockOffset, Command, ShardCommand};
use quorate_types::schedule::LABEL_SCHEDULED_FOR;
use quorate_types::{EventKind, GroupId, TaskState, Time, parse};

use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

const SECOND: Duration = Duration::from_secs(1);
/// A schedule may skip firings only after this delay.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Schedules {
    fired: BTreeSet<Time>,
    /// The latest firing.
    last: Option<Time>,
    /// Each group's offset of civil time, and whether it has changed since the latest firing.
    clocks: BTreeMap<GroupId, (ClockOffset, bool)>,
    /// The shards in which the schedule's queue is paused.
    paused: BTreeSet<GroupId>,
}

impl Schedules {
    /// Follows one entry. Called once per entry, in log order, before its events.
    pub(crate) fn applied(&mut self, group: GroupId, command: &Command) {
        if let Command::SetClock(_) = command {
            self.clocks.entry(group).or_default().1 = true;
        } else if let Command::Shard(ShardCommand::PauseQueue(_queue, paused)) = command.inner() {
            if *paused {
                self.paused.insert(group);
            } else {
                self.paused.remove(&group);
            }
        }
    }

    /// Follows a group's clock in a state that may be ahead of the events that are checked next.
    pub(crate) fn follow_clock(&mut self, group: GroupId, offset: ClockOffset) {
        let (known, was_set) = self.clocks.entry(group).or_default();
        *was_set |= std::mem::replace(known, offset) != offset;
    }

    /// Checks one event, which happened by civil time `now` unless the clock was set.
    pub(crate) fn observe(
        &mut self,
        (group, now): (GroupId, Time),
        event: &EventKind,
        stats: &mut Stats,
    ) -> Verdict {
        let EventKind::Task { task, state, attempt, labels, .. } = event else { return Ok(()) };
        let Some(label) = labels.get(LABEL_SCHEDULED_FOR) else { return Ok(()) };
        if *state == TaskState::Leased && self.paused.contains(&group) {
            return Invariant::Schedule.violated(format!("{task} was leased from a paused queue"));
        }
        if (*state, *attempt) != (TaskState::Queued, 0) {
            return Ok(());
        }
        stats.firings += 1;
        let time = parse::time(label).unwrap_or_default();
        let mut expected = self.last.replace(time).map_or(time, |last| last + SECOND);
        while self.fired.contains(&expected) {
            expected += SECOND;
        }
        if !self.fired.insert(time) {
            return Invariant::Schedule.violated(format!("{task} repeats the firing of {time}"));
        }
        if std::mem::take(&mut self.clocks.entry(group).or_default().1) {
            return Ok(());
        }
        if time > now || time < expected || time > expected && now.since(expected) <= CATCH_UP_MAX {
            let message =
                format!("{task} is the firing of {time} at {now}, but {expected} was due");
            return Invariant::Schedule.violated(message);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::TaskId;
    use quorate_types::queue::ScopedName;

    use super::*;
    use crate::invariant::assert_violates;

    fn observe(checker: &mut Schedules, state: TaskState, second: u64, now: u64) -> Verdict {
        let event = EventKind::Task {
            task: TaskId(second),
            namespace: "default".to_owned(),
            state,
            agent: None,
            token: None,
            attempt: 0,
            policy_epoch: None,
            reason: None,
            result: None,
            labels: [(LABEL_SCHEDULED_FOR.to_owned(), second.to_string())].into(),
        };
        let at = (GroupId::SYSTEM, Time::from_millis(now * 1_000));
        checker.observe(at, &event, &mut Stats::default())
    }

    #[test]
    fn detects_repeated_skipped_or_early_firings_and_leases_during_a_pause() {
        let (mut checker, queued) = (Schedules::default(), TaskState::Queued);
        for (second, now) in [(1, 1), (2, 50), (70, 70)] {
            assert_eq!(observe(&mut checker, queued, second, now), Ok(()));
        }
        for (second, now) in [(70, 71), (72, 72), (73, 72)] {
            assert_violates(observe(&mut checker, queued, second, now), Invariant::Schedule);
        }
        for (second, verdict) in [(69, true), (71, true), (74, true), (3, true), (2, false)] {
            if second < 70 {
                checker.applied(GroupId::SYSTEM, &Command::SetClock(Time::ZERO));
            }
            assert_eq!(observe(&mut checker, queued, second, 80).is_ok(), verdict, "{second}");
        }
        assert_eq!(observe(&mut checker, TaskState::Leased, 1, 80), Ok(()));
        let pause = ShardCommand::PauseQueue(ScopedName::new("default", "scheduled"), true);
        checker.applied(GroupId::SYSTEM, &pause.into());
        assert_violates(observe(&mut checker, TaskState::Leased, 1, 80), Invariant::Schedule);
    }
}
