//! Supervision of hosted agents, modelled on Erlang/OTP (Armstrong 2003, chapter 5): intensity
//! limits, restart strategies and escalation.
//!
//! After one crash, an agent simply runs its next work in a fresh instance. That costs microseconds,
//! and a poison task must not take the agent away from everyone else. Only consecutive crashes on
//! different work *restart* the agent: it is retired in the log, its tasks are reassigned, and it
//! registers again after a pause, along with the group members that the rule selects. Unlike in
//! OTP, the supervisor never gives up, and the pause stays short. An uncaught exception or a
//! panic is no crash, because its cause is most often the work or an outage of some other service.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{TaskId, Time, TraceId};

use crate::io::{CRASH_WINDOW, CRASHES_MAX, RestartRule, Supervisor};

/// The earlier restarts within `RESTART_WINDOW` that lengthen the pause.
const DOUBLINGS_MAX: usize = 2;
const RESTART_WINDOW: Duration = Duration::from_secs(600);
/// The pause of the first restart, which doubles with each further one.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrashCause {
    /// Any attempt of this task.
    Task(TaskId),
    /// Any call in this trace, which stands for one caller.
    Call(TraceId),
}

/// Agents to retire now, and to register again after a pause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Restart {
    pub(super) agents: Vec<usize>,
    pub(super) pause: Duration,
}

#[derive(Debug, Default)]
struct Group {
    rules: Supervisor,
    /// Each agent's last crash for each cause.
    crashes: BTreeMap<usize, Vec<(Time, CrashCause)>>,
    restarts: Vec<Time>,
}

#[derive(Debug, Default)]
pub(super) struct Supervision {
    /// By the index of their first agent.
    groups: BTreeMap<usize, Group>,
    group_index: BTreeMap<usize, usize>,
}

impl Supervision {
    /// Creates the configured groups, and a group of one for every other agent.
    pub(super) fn new(agents: usize, supervisors: &[Supervisor]) -> Self {
        let mut all = Self::default();
        supervisors.iter().for_each(|rules| all.add_group(rules.clone()));
        (0..agents).for_each(|index| all.add(index));
        all
    }

    /// Supervises an agent alone, unless it is in a group.
    pub(super) fn add(&mut self, index: usize) {
        if !self.group_index.contains_key(&index) {
            let (crashes_max, window) = (CRASHES_MAX, CRASH_WINDOW);
            let (agents, rule) = (vec![index], RestartRule::One);
            self.add_group(Supervisor { agents, rule, crashes_max, window });
        }
    }

    /// Forgets an agent that is supervised alone.
    pub(super) fn remove(&mut self, index: usize) {
        self.group_index.remove(&index);
        self.groups.remove(&index);
    }

    fn add_group(&mut self, rules: Supervisor) {
        let Some(&first) = rules.agents.first() else { return };
        self.group_index.extend(rules.agents.iter().map(|index| (*index, first)));
        self.groups.insert(first, Group { rules, ..Group::default() });
    }

    /// The agent that must be registered before this one starts.
    pub(super) fn predecessor(&self, index: usize) -> Option<usize> {
        let agents = &self.groups.get(self.group_index.get(&index)?)?.rules.agents;
        let position = agents.iter().position(|other| *other == index)?;
        agents.get(position.checked_sub(1)?).copied()
    }

    /// The members of an agent's group, in start order.
    pub(super) fn group_of(&self, index: usize) -> Vec<usize> {
        let group = self.group_index.get(&index).and_then(|group| self.groups.get(group));
        group.map_or_else(|| vec![index], |group| group.rules.agents.clone())
    }

    pub(super) fn on_success(&mut self, index: usize) {
        if let Some(group) =
            self.group_index.get(&index).and_then(|group| self.groups.get_mut(group))
        {
            group.crashes.remove(&index);
        }
    }

    /// Counts a crash, and returns the restart that it triggers, if any.
    pub(super) fn on_crash(
        &mut self,
        now: Time,
        index: usize,
        cause: CrashCause,
    ) -> Option<Restart> {
        let group = self.group_index.get(&index).and_then(|group| self.groups.get_mut(group))?;
        let Group { rules, crashes, restarts } = group;
        let own = crashes.entry(index).or_default();
        own.retain(|(when, of)| *of != cause && now.since(*when) <= rules.window);
        own.push((now, cause));
        if own.len() < usize::try_from(rules.crashes_max).unwrap_or(usize::MAX) {
            return None;
        }
        own.clear();
        restarts.retain(|when| now.since(*when) <= RESTART_WINDOW);
        restarts.drain(..restarts.len().saturating_sub(DOUBLINGS_MAX));
        let doublings = u32::try_from(restarts.len()).unwrap_or(u32::MAX);
        restarts.push(now);
        let position = rules.agents.iter().position(|other| *other == index).unwrap_or_default();
        let agents = match rules.rule {
            RestartRule::One => vec![index],
            RestartRule::All => rules.agents.clone(),
            RestartRule::Rest => rules.agents[position..].to_vec(),
        };
        Some(Restart { agents, pause: PAUSE * 2_u32.saturating_pow(doublings) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(1_000 * seconds)
    }

    fn task(number: u64) -> CrashCause {
        CrashCause::Task(TaskId(number))
    }

    fn restart(agents: &[usize], seconds: u64) -> Option<Restart> {
        Some(Restart { agents: agents.to_vec(), pause: Duration::from_secs(seconds) })
    }

    fn group(rule: RestartRule) -> Supervision {
        let agents = vec![1, 0, 3];
        let window = Duration::from_secs(10);
        Supervision::new(4, &[Supervisor { agents, rule, crashes_max: 2, window }])
    }

    #[test]
    fn restart_rule_selects_agents() {
        for (rule, ended) in [
            (RestartRule::One, &[0][..]),
            (RestartRule::All, &[1, 0, 3]),
            (RestartRule::Rest, &[0, 3]),
        ] {
            let mut all = group(rule);
            assert_eq!(all.on_crash(at(1), 0, task(1)), None);
            assert_eq!(all.on_crash(at(2), 0, task(2)), restart(ended, 1), "{rule:?}");
        }
    }

    #[test]
    fn spaced_or_interrupted_crashes_do_not_restart() {
        let mut all = group(RestartRule::One);
        for second in [1, 20, 40] {
            assert_eq!(all.on_crash(at(second), 0, task(second)), None);
        }
        all.on_success(0);
        assert_eq!(all.on_crash(at(41), 0, task(41)), None);
        assert_eq!(all.on_crash(at(41), 1, task(42)), None, "crashes are counted per agent");
    }

    #[test]
    fn crashes_from_one_task_or_caller_count_once() {
        let mut all = group(RestartRule::One);
        for second in 0..100 {
            assert_eq!(all.on_crash(at(second), 0, task(1)), None, "attempts of a task count once");
        }
        let [one, other] = [1, 2].map(|trace| CrashCause::Call(TraceId(trace)));
        all.on_success(0);
        assert_eq!([one, one, one].map(|of| all.on_crash(at(100), 0, of)), [None, None, None]);
        assert_eq!(all.on_crash(at(100), 0, other), restart(&[0], 1), "two callers count twice");
    }

    #[test]
    fn pause_doubles_but_stays_short() {
        let mut all = group(RestartRule::One);
        let crashes = (0..10).filter_map(|second| all.on_crash(at(second), 3, task(second)));
        let restarts: Vec<_> = crashes.map(Some).collect();
        assert_eq!(restarts, [1, 2, 4, 4, 4].map(|seconds| restart(&[3], seconds)));

        assert_eq!(all.on_crash(at(700), 3, task(10)), None);
        assert_eq!(all.on_crash(at(701), 3, task(11)), restart(&[3], 1), "the count was reset");
    }

    #[test]
    fn grouped_agents_start_in_order() {
        let all = group(RestartRule::One);
        assert_eq!([0, 1, 2, 3].map(|at| all.predecessor(at)), [Some(1), None, None, Some(0)]);
    }
}
