//! Supervision of hosted agents, as Erlang/OTP's supervisors do it (Armstrong 2003, chapter 5):
//! limits of intensity, restarts of one, of all or of the rest, and escalation.
//!
//! An agent that crashes begins its next piece of work in a fresh instance, at once: that costs
//! microseconds, and one piece of work that kills whoever touches it must not take an agent from
//! all others. Only who crashes over one piece of work after the other, with none done well in
//! between, is *restarted*: its life ends in the log, its work goes to others, and it comes back
//! after a pause, and with it those of its group that the group's rule names. A group that is
//! restarted too often stays away for long. Not for ever, as with OTP: what it crashed over may
//! have been the bad input of one client, and others want its work.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{TaskId, Time, TraceId};

/// Whom the crash of one agent restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartRule {
    /// That one.
    #[default]
    One,
    /// Its whole group.
    All,
    /// It and those of its group that were started after it.
    Rest,
}

/// Agents that are looked after together, in the order in which they start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Supervisor {
    /// Its agents, by their places in `KernelConfig::agents`.
    pub agents: Vec<usize>,
    /// Whom a crash restarts.
    pub rule: RestartRule,
    /// So many crashes of an agent without work done well between them restart it; those over one
    /// task, or over the calls of one caller, are one.
    pub crashes_max: u32,
    /// Within this span.
    pub within: Duration,
}

/// Crashes that restart an agent where nothing else is said.
pub const CRASHES_MAX: u32 = 5;
/// They count together for so long.
pub const CRASHES_WITHIN: Duration = Duration::from_secs(10);

/// Restarts of a group before it stays away for long.
const RESTARTS_MAX: usize = 3;
/// They count together for so long, and for so long it stays away.
const RESTARTS_WITHIN: Duration = Duration::from_secs(600);
/// Before the first return; twice as long each time.
const PAUSE: Duration = Duration::from_secs(1);

/// Over what an agent crashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// A task, whichever attempt.
    Task(TaskId),
    /// A call of whoever makes all calls of this trace.
    Call(TraceId),
}

/// These end, and come back after a pause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Restart {
    pub(crate) agents: Vec<usize>,
    pub(crate) pause: Duration,
}

#[derive(Debug, Default)]
struct Group {
    rules: Supervisor,
    /// The last crash of each agent over each piece of work.
    crashes: BTreeMap<usize, Vec<(Time, Occasion)>>,
    restarts: Vec<Time>,
}

/// All groups.
#[derive(Debug, Default)]
pub(crate) struct Supervision {
    groups: Vec<Group>,
    /// The group of each agent.
    of: BTreeMap<usize, usize>,
}

impl Supervision {
    /// Who is in no group is looked after alone.
    pub(crate) fn new(agents: usize, supervisors: &[Supervisor]) -> Self {
        let grouped = |at: &usize| supervisors.iter().any(|one| one.agents.contains(at));
        let alone = (0..agents).filter(|at| !grouped(at)).map(|at| Supervisor {
            agents: vec![at],
            rule: RestartRule::One,
            crashes_max: CRASHES_MAX,
            within: CRASHES_WITHIN,
        });
        let all: Vec<Supervisor> = supervisors.iter().cloned().chain(alone).collect();
        let places = all.iter().enumerate();
        let of = places.flat_map(|(group, one)| one.agents.iter().map(move |at| (*at, group)));
        Self {
            of: of.collect(),
            groups: all.into_iter().map(|rules| Group { rules, ..Group::default() }).collect(),
        }
    }

    /// Who must live before this agent starts.
    pub(crate) fn elder(&self, at: usize) -> Option<usize> {
        let agents = &self.groups.get(*self.of.get(&at)?)?.rules.agents;
        let place = agents.iter().position(|other| *other == at)?;
        agents.get(place.checked_sub(1)?).copied()
    }

    /// An agent and those that are looked after with it, in the order in which they start.
    pub(crate) fn group_of(&self, at: usize) -> Vec<usize> {
        let group = self.of.get(&at).and_then(|group| self.groups.get(*group));
        group.map_or_else(|| vec![at], |group| group.rules.agents.clone())
    }

    /// An agent did its work: it is well.
    pub(crate) fn did_well(&mut self, at: usize) {
        if let Some(group) = self.of.get(&at).and_then(|group| self.groups.get_mut(*group)) {
            group.crashes.remove(&at);
        }
    }

    /// An agent crashed; whom that restarts.
    pub(crate) fn crashed(&mut self, now: Time, at: usize, over: Occasion) -> Option<Restart> {
        let group = self.of.get(&at).and_then(|group| self.groups.get_mut(*group))?;
        let Group { rules, crashes, restarts } = group;
        let own = crashes.entry(at).or_default();
        own.retain(|(when, of)| *of != over && now.since(*when) <= rules.within);
        own.push((now, over));
        if own.len() < usize::try_from(rules.crashes_max).unwrap_or(usize::MAX) {
            return None;
        }
        own.clear();
        restarts.retain(|when| now.since(*when) <= RESTARTS_WITHIN);
        if restarts.len() >= RESTARTS_MAX {
            restarts.clear();
            return Some(Restart { agents: rules.agents.clone(), pause: RESTARTS_WITHIN });
        }
        let doublings = u32::try_from(restarts.len()).unwrap_or(u32::MAX);
        restarts.push(now);
        let place = rules.agents.iter().position(|other| *other == at).unwrap_or_default();
        let agents = match rules.rule {
            RestartRule::One => vec![at],
            RestartRule::All => rules.agents.clone(),
            RestartRule::Rest => rules.agents[place..].to_vec(),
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

    fn task(number: u64) -> Occasion {
        Occasion::Task(TaskId(number))
    }

    fn restart(agents: &[usize], seconds: u64) -> Option<Restart> {
        Some(Restart { agents: agents.to_vec(), pause: Duration::from_secs(seconds) })
    }

    fn group(rule: RestartRule) -> Supervision {
        let agents = vec![1, 0, 3];
        let within = Duration::from_secs(10);
        Supervision::new(4, &[Supervisor { agents, rule, crashes_max: 2, within }])
    }

    #[test]
    fn a_rule_names_who_is_restarted_with_the_one_that_crashed() {
        for (rule, ended) in [
            (RestartRule::One, &[0][..]),
            (RestartRule::All, &[1, 0, 3]),
            (RestartRule::Rest, &[0, 3]),
        ] {
            let mut all = group(rule);
            assert_eq!(all.crashed(at(1), 0, task(1)), None);
            assert_eq!(all.crashed(at(2), 0, task(2)), restart(ended, 1), "{rule:?}");
        }
    }

    #[test]
    fn crashes_far_apart_or_with_good_work_between_restart_nobody() {
        let mut all = group(RestartRule::One);
        for second in [1, 20, 40] {
            assert_eq!(all.crashed(at(second), 0, task(second)), None);
        }
        all.did_well(0);
        assert_eq!(all.crashed(at(41), 0, task(41)), None);
        assert_eq!(all.crashed(at(41), 1, task(42)), None, "another's are its own");
    }

    #[test]
    fn whatever_one_task_or_one_caller_brings_about_counts_once() {
        let mut all = group(RestartRule::One);
        for second in 0..100 {
            assert_eq!(all.crashed(at(second), 0, task(1)), None, "its attempts are one task");
        }
        let [one, other] = [1, 2].map(|trace| Occasion::Call(TraceId(trace)));
        all.did_well(0);
        assert_eq!([one, one, one].map(|of| all.crashed(at(100), 0, of)), [None, None, None]);
        assert_eq!(all.crashed(at(100), 0, other), restart(&[0], 1), "two are not to blame");
    }

    #[test]
    fn pauses_double_and_a_group_that_always_fails_stays_away_for_long() {
        let mut all = group(RestartRule::One);
        let crashes = (0..8).filter_map(|second| all.crashed(at(second), 3, task(second)));
        let told: Vec<_> = crashes.map(Some).collect();
        let long = restart(&[1, 0, 3], 600);
        assert_eq!(told, [restart(&[3], 1), restart(&[3], 2), restart(&[3], 4), long]);
        assert_eq!(all.crashed(at(700), 3, task(8)), None, "who returns begins anew");
        assert_eq!(all.crashed(at(701), 3, task(9)), restart(&[3], 1));
    }

    #[test]
    fn they_start_in_order_and_who_is_in_no_group_waits_for_nobody() {
        let all = group(RestartRule::One);
        assert_eq!([0, 1, 2, 3].map(|at| all.elder(at)), [Some(1), None, None, Some(0)]);
    }
}
