//! Credits of external workers, held by shard leaders. An offer counts the leases that a worker
//! accepts beyond those it knew of, so leases granted since the offer are subtracted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::Agent;
use quorate_types::deadlines::Deadlines;
use quorate_types::{AgentId, GroupId, Incarnation, Index, Time};

/// An offer expires unless it is repeated within this time.
const OFFER_TTL: Duration = Duration::from_millis(1500);
/// A new offer waits at most this long for the leader to apply what the worker's node had applied.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);
/// A worker whose poll has ended is expected to poll again within this time.
pub(super) const RETURN_MAX: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct Offer {
    incarnation: Incarnation,
    open: u32,
    /// The last time at which the worker's offer was open.
    open_at: Option<Time>,
    /// The log positions of leases committed after the offer was made.
    granted: Vec<(GroupId, Index)>,
}

#[derive(Debug, Default)]
pub(super) struct Offers {
    table: BTreeMap<AgentId, Offer>,
    expiries: Deadlines<AgentId>,
    /// New offers from nodes that have applied more than this one, and the end of their wait. Until
    /// then the leader could miss an urgent task that another shard accepted before the poll.
    ahead: BTreeMap<AgentId, (Vec<(GroupId, Index)>, Time)>,
    /// The workers that ask for no work. Every node follows them, whether or not it leads.
    paused: BTreeSet<(AgentId, Incarnation)>,
}

impl Offers {
    /// Forgets the offers, when the node no longer leads any group.
    pub(super) fn clear(&mut self) {
        *self = Self { paused: std::mem::take(&mut self.paused), ..Self::default() };
    }

    pub(super) fn set_paused(&mut self, worker: (AgentId, Incarnation), is_paused: bool) {
        if is_paused {
            self.paused.insert(worker);
        } else {
            self.paused.remove(&worker);
        }
    }

    /// Whether the agent asks for work, or will once it has a free slot.
    pub(super) fn takes_work(&self, agent: &Agent) -> bool {
        !self.paused.contains(&(agent.id, agent.incarnation))
    }

    /// Stores an offer made with knowledge of the log up to `as_of`. An offer of 0 withdraws it.
    pub(super) fn replace(
        &mut self,
        now: Time,
        agent: AgentId,
        (incarnation, open): (Incarnation, u32),
        as_of: &[(GroupId, Index)],
    ) {
        let previous = self.remove(agent);
        if open == 0 {
            // The record stays, because an assignment in flight counts against the next offer.
            self.ahead.remove(&agent);
        } else if previous.as_ref().is_none_or(|offer| offer.open == 0) {
            self.ahead.insert(agent, (as_of.to_vec(), now + CATCH_UP_MAX));
        }
        let open_at = match &previous {
            Some(offer) if open == 0 && offer.open == 0 => offer.open_at,
            Some(_) => Some(now),
            None => (open > 0).then_some(now),
        };
        let mut granted = previous.map_or_else(Vec::new, |offer| offer.granted);
        let knew = |group: GroupId, index: Index| {
            as_of.iter().any(|(known, upto)| *known == group && index <= *upto)
        };
        granted.retain(|(group, index)| !knew(*group, *index));
        self.expiries.set(agent, now + OFFER_TTL);
        self.table.insert(agent, Offer { incarnation, open, open_at, granted });
    }

    pub(super) fn on_granted(&mut self, agent: AgentId, at: (GroupId, Index)) {
        if let Some(offer) = self.table.get_mut(&agent) {
            offer.granted.push(at);
        }
    }

    /// The number of leases that this incarnation of the agent still accepts.
    pub(super) fn remaining(&self, agent: AgentId, incarnation: Incarnation) -> u32 {
        let offer = self.table.get(&agent).filter(|offer| offer.incarnation == incarnation);
        let offer = offer.filter(|_offer| !self.ahead.contains_key(&agent));
        offer.map_or(0, |offer| {
            offer.open.saturating_sub(u32::try_from(offer.granted.len()).unwrap_or(u32::MAX))
        })
    }

    /// The workers that poll now, or did so a moment ago.
    pub(super) fn polling(&self, now: Time) -> impl Iterator<Item = AgentId> {
        let is_recent = move |offer: &Offer| {
            offer.open > 0 || offer.open_at.is_some_and(|at| now < at + RETURN_MAX)
        };
        self.table
            .iter()
            .filter(move |(_agent, offer)| is_recent(offer))
            .map(|(agent, _offer)| *agent)
    }

    /// Whether the agent has an offer that opens once this node has caught up.
    pub(super) fn is_early(&self, agent: AgentId) -> bool {
        self.ahead.contains_key(&agent)
    }

    /// Drops expired offers, and opens those that this node has caught up with.
    pub(super) fn tick(&mut self, now: Time, applied: &BTreeMap<GroupId, Index>) {
        let is_ahead =
            |(group, at): &(GroupId, Index)| applied.get(group).is_none_or(|own| own < at);
        self.ahead.retain(|_agent, (as_of, until)| now < *until && as_of.iter().any(is_ahead));
        while let Some(agent) = self.expiries.pop_expired(now) {
            self.table.remove(&agent);
        }
    }

    fn remove(&mut self, agent: AgentId) -> Option<Offer> {
        self.expiries.cancel(agent);
        self.table.remove(&agent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const G0: GroupId = GroupId(0);

    #[test]
    fn leases_granted_after_an_offer_are_subtracted() {
        let mut offers = Offers::default();
        let (agent, incarnation) = (AgentId(1), Incarnation(2));
        offers.replace(Time(0), agent, (incarnation, 3), &[(G0, Index(10))]);
        let applied = |index| BTreeMap::from([(G0, Index(index))]);
        offers.tick(Time(0), &applied(9));
        assert_eq!(offers.remaining(agent, incarnation), 0, "the leader has not caught up");
        offers.tick(Time(0), &applied(10));
        offers.on_granted(agent, (G0, Index(11)));
        offers.on_granted(agent, (G0, Index(12)));
        assert_eq!(offers.remaining(agent, incarnation), 1);
        assert_eq!(offers.remaining(agent, Incarnation(1)), 0, "another incarnation has no offer");
        offers.replace(Time(5), agent, (incarnation, 2), &[(G0, Index(11))]);
        assert_eq!(offers.remaining(agent, incarnation), 1, "one is in the new offer");

        offers.tick(Time(0) + OFFER_TTL, &applied(12));
        assert_eq!(offers.remaining(agent, incarnation), 1, "the second offer outlasts the first");
        offers.tick(Time(5) + OFFER_TTL, &applied(12));
        assert_eq!(offers.remaining(agent, incarnation), 0);
        offers.replace(Time(9), agent, (incarnation, 2), &[(G0, Index(12))]);
        offers.replace(Time(9), agent, (incarnation, 0), &[(G0, Index(12))]);
        offers.on_granted(agent, (G0, Index(13)));
        assert_eq!(offers.remaining(agent, incarnation), 0);
        offers.replace(Time(9), agent, (incarnation, 2), &[(G0, Index(12))]);
        offers.tick(Time(9), &applied(13));
        assert_eq!(offers.remaining(agent, incarnation), 1, "a lease followed the withdrawal");
        offers.replace(Time(9), agent, (incarnation, 0), &[(G0, Index(13))]);
        assert_eq!(offers.remaining(agent, incarnation), 0);
    }
}
