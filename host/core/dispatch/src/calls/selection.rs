//! Asks a pool's balancer for the agent of a call's next attempt, and tells it which agents to skip.

use std::collections::BTreeSet;

use quorate_policy::{Outcome, Slot};
use quorate_types::{AgentId, Time};

use super::Call;
use super::routing::{PICKS_LEASED, REFUSALS_MAX};
use crate::endpoints::Candidate;
use crate::failure::FailureControl;
use crate::pool::{Choice, Pool};
use crate::router::{NoPick, NoPickReason};

type Agents = BTreeSet<AgentId>;

/// The result of asking a pool for an agent.
pub(super) enum Selection {
    Chosen(Choice),
    /// The host's choice, because the balancer insists on agents that have failed or refused.
    Overruled(Candidate),
    /// An agent whose breaker is half-open.
    Probe(Candidate),
    /// Every agent that the policy would choose has refused the call.
    AllRefused,
    None(NoPick),
}

impl Selection {
    const fn is_declined(&self) -> bool {
        matches!(self, Self::None(NoPick { reason: NoPickReason::Declined, .. }))
    }
}

impl From<Result<Choice, NoPick>> for Selection {
    fn from(answer: Result<Choice, NoPick>) -> Self {
        answer.map_or_else(Self::None, Self::Chosen)
    }
}

pub(super) struct Selector<'a> {
    pub(super) call: &'a Call,
    pub(super) pool: &'a mut Pool,
    pub(super) failures: &'a FailureControl,
    pub(super) now: Time,
}

impl Selector<'_> {
    /// Selects an agent that is not `busy`. One that is `resting` is the last resort.
    pub(super) fn select(mut self, busy: &Agents, resting: &[AgentId]) -> Selection {
        self.pool.pace(PICKS_LEASED);
        let too_late = &self.call.too_late_for;
        let refused = &self.call.refusals.agents;
        let full = busy | too_late;
        if refused.is_empty() && resting.is_empty() {
            return self.select_except(&full, &Agents::new());
        }
        if refused.len() >= REFUSALS_MAX {
            return Selection::AllRefused;
        }

        let mut unwilling = refused | &Agents::from_iter(resting.iter().copied());
        let first = self.select_except(&full, &unwilling);
        // An agent that only lacks a slot is worth waiting for.
        if !first.is_declined() || !busy.is_empty() && self.has_choice(&(&unwilling | too_late)) {
            return first;
        }
        if self.call.refusals.has_response() {
            return Selection::AllRefused;
        }

        // A server may have recovered early, and otherwise the caller gets its own answer. A refusal
        // moves it to the end of the list, so each gets its turn.
        let mut last = first;
        for agent in resting.iter().filter(|agent| !refused.contains(agent)) {
            unwilling.remove(agent);
            last = self.select_except(&full, &unwilling);
            if !last.is_declined() {
                break;
            }
        }
        let is_hopeless = last.is_declined() && !refused.is_empty() && busy.is_empty();
        if is_hopeless { Selection::AllRefused } else { last }
    }

    /// A policy that can decline may have reasons, such as a zone, so the host never overrules it.
    fn may_decline(&self) -> bool {
        self.pool.inputs_for(&self.call.work(self.now, &[])).is_some()
    }

    /// Whether an agent that is not `excluded` could get the call.
    fn has_choice(&mut self, excluded: &Agents) -> bool {
        if !self.may_decline() {
            return self.others(excluded).next().is_some();
        }
        let choice = self.ask(excluded);
        choice.map(|choice| self.pool.close(choice.decided, 0, Outcome::Unused)).is_ok()
    }

    fn others(&self, excluded: &Agents) -> impl Iterator<Item = (&Candidate, i64)> {
        self.pool.table().rows().filter(|(one, _open)| !excluded.contains(&one.agent))
    }

    /// Avoids all agents on which the call has failed, or else the latest of them, or else none.
    fn select_except(&mut self, full: &Agents, unwilling: &Agents) -> Selection {
        let excluded = full | unwilling;
        let failed: &[AgentId] = if self.call.goes_elsewhere { &self.call.failed_on } else { &[] };
        let latest = if failed.len() > 1 { &failed[failed.len() - 1..] } else { &[] };
        let tiers = [failed, latest].into_iter().filter(|avoided| !avoided.is_empty());
        let mut tiers = tiers.map(|avoided| Agents::from_iter(avoided.iter().copied()));

        if self.may_decline() {
            for avoided in tiers {
                let selection = Selection::from(self.ask(&(&excluded | &avoided)));
                if !selection.is_declined() {
                    return selection;
                }
            }
            return self.ask(&excluded).into();
        }

        let leaves_an_agent =
            |avoided: &Agents| self.others(&(avoided | unwilling)).next().is_some();
        let avoided = tiers.find(leaves_an_agent).unwrap_or_default();
        let excluded = &excluded | &avoided;
        if let Some(probed) = self.probe(&excluded) {
            return Selection::Probe(probed);
        }

        let selection = Selection::from(self.ask(&excluded));
        if !selection.is_declined() || avoided.is_empty() && unwilling.is_empty() {
            return selection;
        }
        let least_used = self.others(&excluded).min_by_key(|(_one, open)| *open);
        least_used.map_or(selection, |(one, _open)| Selection::Overruled(one.clone()))
    }

    /// A balancer may shun a half-open agent for its past errors, so the host sends the probes.
    fn probe(&self, excluded: &Agents) -> Option<Candidate> {
        if !self.failures.restricts() || self.call.failures > 0 || self.call.inputs.key.is_some() {
            return None;
        }
        let is_due = |agent: &AgentId| {
            !excluded.contains(agent) && self.failures.is_probing(self.now, *agent)
        };
        self.failures
            .ejected()
            .filter(is_due)
            .find_map(|it| self.pool.table().candidate(it).cloned())
    }

    /// Asks the balancer until it names an agent that is not `excluded`. One that reads no details
    /// cannot be told which slots to skip, and its other choices are closed as unused.
    fn ask(&mut self, excluded: &Agents) -> Result<Choice, NoPick> {
        let table = self.pool.table();
        let slots = excluded.iter().filter_map(|agent| table.slot_of(*agent));
        let skip: Vec<Slot> = slots.filter(|slot| table.at(*slot).is_some()).collect();
        let work = self.call.work(self.now, &skip);

        let mut unused = Vec::new();
        let answer = loop {
            match self.pool.decide(&work, u64::try_from(unused.len()).unwrap_or(u64::MAX)) {
                Ok(choice) if excluded.contains(&choice.candidate.agent) => {
                    let is_enough =
                        unused.len() >= 4 * REFUSALS_MAX.min(choice.candidates as usize);
                    unused.push(choice.decided);
                    if is_enough {
                        break Err(NoPick::default());
                    }
                }
                answer => break answer,
            }
        };
        for decided in unused {
            self.pool.close(decided, 0, Outcome::Unused);
        }
        answer
    }
}
