//! Checks that a swarm's fencing tokens identify its leaders and only increase, and that a member
//! gets each broadcast at most once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_ledger::Ledger;
use quorate_types::{AgentId, NodeId, Token};

use crate::invariant::{Invariant, Verdict};

/// The body prefix of a broadcast.
pub(crate) const BROADCAST: &str = "all-";

/// The workload has one swarm.
#[derive(Default)]
pub(crate) struct Swarms {
    leaders: BTreeMap<Token, AgentId>,
    received: BTreeSet<(Bytes, NodeId, usize)>,
}

impl Swarms {
    /// The greatest token that a client has seen.
    pub(crate) fn newest(&self) -> Token {
        self.leaders.keys().next_back().copied().unwrap_or_default()
    }

    /// Checks the leader that a request found. `newest` was known before the request started.
    pub(crate) fn led_by(&mut self, newest: Token, agent: AgentId, token: Token) -> Verdict {
        let known = *self.leaders.entry(token).or_insert(agent);
        if known != agent {
            return Invariant::Swarm.violated(format!("{known} and {agent} both lead as {token}"));
        }
        if token < newest {
            return Invariant::Swarm.violated(format!("{agent} leads as {token} after {newest}"));
        }
        Ok(())
    }

    pub(crate) fn received(&mut self, body: &Bytes, node: NodeId, agent: usize) -> Verdict {
        if self.received.insert((body.clone(), node, agent)) {
            return Ok(());
        }
        Invariant::Swarm.violated(format!("agent {agent} of {node} got {body:?} twice"))
    }

    /// Checks that each swarm with an active member is led by one.
    pub(crate) fn check_final(system: &Ledger) -> Verdict {
        for (namespace, swarm, _members) in system.swarms() {
            let members = system.swarm_members(namespace, swarm).into_iter().flatten();
            let active = members.filter(|agent| agent.is_active());
            let active: Vec<_> = active.map(|agent| (agent.id, agent.incarnation)).collect();
            let leader = system.swarm_leader(namespace, swarm).map(|it| (it.agent, it.incarnation));
            if leader.map_or(!active.is_empty(), |leader| !active.contains(&leader)) {
                let message = format!("{swarm} is led by {leader:?}, but {active:?} are active");
                return Invariant::Swarm.violated(message);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_shared_or_falling_tokens_and_repeated_broadcasts() {
        let mut checker = Swarms::default();
        assert_eq!(checker.led_by(Token(0), AgentId(1), Token(5)), Ok(()));
        assert_violates(checker.led_by(Token(0), AgentId(2), Token(5)), Invariant::Swarm);
        assert_eq!(checker.led_by(Token(0), AgentId(2), Token(4)), Ok(()), "a concurrent read");
        assert_violates(checker.led_by(checker.newest(), AgentId(2), Token(4)), Invariant::Swarm);
        let body = Bytes::from_static(b"all-1");
        assert_eq!(checker.received(&body, NodeId(1), 1), Ok(()));
        assert_eq!(checker.received(&body, NodeId(1), 2), Ok(()));
        assert_violates(checker.received(&body, NodeId(1), 1), Invariant::Swarm);
    }
}
