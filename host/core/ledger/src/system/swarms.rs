//! Swarm membership and leadership. Nothing here is written below feature level 14.
//!
//! An agent's record lists its swarms: those that its registration declared, and those that it
//! joined by command. The latter are also stored apart, so that they outlive a registration.
//!
//! A swarm's election follows the rules of all elections: one holder, whose fencing token is
//! greater than every earlier one. The holder's lease is its incarnation, so the entry that ends or
//! silences a leader also elects the next, and worker nodes know the leader without holding keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use quorate_types::agent::AgentOptions;
use quorate_types::recovery::Loss;
use quorate_types::swarm::{
    SWARM_CHANGE_AGENTS_MAX, SWARM_MEMBERS_MAX, SWARMS_MAX, SwarmChange, SwarmLeader,
    check_swarm_name, check_swarms, swarm_not_found,
};
use quorate_types::text::clipped;
use quorate_types::{AgentId, AgentSpec, RequestError, Token};

use super::{Agent, System};
use crate::clock::ApplyAt;
use crate::command::SystemCommand;
use crate::ledger::Ledger;
use crate::outcome::{Outcome, StepResult};

/// The reason with which an agent that leaves the cluster for good is retired.
const DEREGISTERED: &str = "deregistered";
/// The part of an unknown agent's name that an error repeats, bytes.
const QUOTED_BYTES_MAX: usize = 256;

/// A namespace and the name of a swarm in it.
type SwarmKey = (String, String);

fn key_of(namespace: &str, swarm: &str) -> SwarmKey {
    (namespace.to_owned(), swarm.to_owned())
}

/// The swarms that count the agent as a member. An agent that was lost with its node stays one,
/// because it returns with the node, unless a deployment replaces it.
fn swarms_of(agent: &Agent) -> impl Iterator<Item = SwarmKey> {
    let will_return = agent.ended == Some(Loss::Node) && agent.options.deployment.is_none();
    let is_member = agent.retired.is_none() || will_return;
    let names = agent.options.swarms.iter().filter(move |_name| is_member);
    names.map(|name| key_of(&agent.spec.namespace, name))
}

/// Derived: the members of each swarm. No swarm is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SwarmIndex(OrdMap<SwarmKey, OrdSet<AgentId>>);

impl SwarmIndex {
    pub(crate) fn names<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a str> {
        let later = self.0.range(key_of(namespace, "")..).map(|(key, _members)| key);
        later.take_while(move |key| key.0 == namespace).map(|key| key.1.as_str())
    }

    pub(super) fn insert(&mut self, agent: &Agent) {
        for key in swarms_of(agent) {
            self.0.entry(key).or_default().insert(agent.id);
        }
    }

    pub(super) fn remove(&mut self, agent: &Agent) {
        for key in swarms_of(agent) {
            if let Some(members) = self.0.get_mut(&key) {
                members.remove(&agent.id);
                if members.is_empty() {
                    self.0.remove(&key);
                }
            }
        }
    }

    /// Checks that a swarm can take `joining` more members, after `founded` new swarms before it.
    fn check_limits(
        &self,
        key: &SwarmKey,
        joining: usize,
        founded: &mut usize,
    ) -> Result<(), RequestError> {
        let members = self.0.get(key).map_or(0, OrdSet::len);
        *founded += usize::from(members == 0);
        let (what, next) = if self.0.len() + *founded > SWARMS_MAX {
            let what = format!("the cluster's list of swarms ({SWARMS_MAX} at most)");
            (what, "remove all members of a swarm that is no longer used")
        } else if members + joining > SWARM_MEMBERS_MAX {
            let what = format!("swarm `{}` ({SWARM_MEMBERS_MAX} members at most)", key.1);
            (what, "split it into several swarms")
        } else {
            return Ok(());
        };
        Err(RequestError::Full { what, next: next.to_owned() })
    }
}

/// The state before a command, from which the swarms that the command affected are found.
pub(crate) struct SwarmReview {
    agents: OrdMap<AgentId, Arc<Agent>>,
    /// Whether the command may drain a node, which changes no agent's record.
    may_drain: bool,
}

/// Membership.
impl System {
    /// Finds an agent of a namespace by its id or name.
    fn resolve(&self, namespace: &str, agent: &str) -> Result<&Arc<Agent>, RequestError> {
        let by_id = |text: &str| {
            let id = text.parse::<AgentId>().ok()?;
            self.agents.get(&id).filter(|found| found.spec.namespace == namespace)
        };
        let explicit = agent.strip_prefix("id:").and_then(by_id);
        let explicit = explicit.or_else(|| self.named(namespace, agent.strip_prefix("name:")?));
        match (explicit, by_id(agent), self.named(namespace, agent)) {
            (None, Some(one), Some(other)) if one.id != other.id => {
                Err(RequestError::Invalid(format!(
                    "`{agent}` is the id of agent `{}` and the name of agent {}; write `id:{agent}` \
                     or `name:{agent}`",
                    one.spec.name, other.id
                )))
            }
            (Some(found), ..) | (None, Some(found), _) | (None, None, Some(found)) => Ok(found),
            (None, None, None) => {
                let agent = clipped(agent.to_owned(), QUOTED_BYTES_MAX);
                Err(RequestError::NotFound(format!("agent `{agent}` in namespace `{namespace}`")))
            }
        }
    }

    pub(crate) fn joined(&self, agent: AgentId) -> BTreeSet<String> {
        self.tables.swarms_joined.get(&agent).map(Arc::as_ref).cloned().unwrap_or_default()
    }

    /// Adds the swarms that an agent joined by command to those that its registration declares,
    /// and checks that all of them can take it.
    pub(super) fn with_joined_swarms(
        &self,
        spec: &AgentSpec,
        mut options: AgentOptions,
    ) -> Result<AgentOptions, RequestError> {
        let id = self.named(&spec.namespace, &spec.name).map(|before| before.id);
        options.swarms.extend(id.map(|id| self.joined(id)).unwrap_or_default());
        check_swarms(&options.swarms)?;
        let mut founded = 0;
        for key in options.swarms.iter().map(|name| key_of(&spec.namespace, name)) {
            let joining = usize::from(!id.is_some_and(|id| self.is_member(&key, id)));
            self.swarms.check_limits(&key, joining, &mut founded)?;
        }
        Ok(options)
    }

    fn is_member(&self, key: &SwarmKey, agent: AgentId) -> bool {
        self.swarms.0.get(key).is_some_and(|members| members.contains(&agent))
    }

    pub(super) fn change_swarm(&mut self, at: ApplyAt, change: SwarmChange) -> StepResult {
        match change {
            SwarmChange::Join { namespace, swarm, agents } => {
                check_swarm_name(&swarm)?;
                let agents = self.resolve_all(&namespace, &agents)?;
                let key = (namespace, swarm);
                self.check_join(&key, &agents)?;
                let new = agents.iter().filter(|agent| !agent.options.swarms.contains(&key.1));
                new.for_each(|agent| self.set_member(agent, &key.1, true));
            }
            SwarmChange::Leave { namespace, swarm, agents } => {
                check_swarm_name(&swarm)?;
                let agents = self.resolve_all(&namespace, &agents)?;
                let is_listed = agents.iter().any(|agent| agent.options.swarms.contains(&swarm));
                if !is_listed && !self.swarms.0.contains_key(&key_of(&namespace, &swarm)) {
                    return Err(swarm_not_found(&namespace, &swarm));
                }
                agents.iter().for_each(|agent| self.set_member(agent, &swarm, false));
            }
            SwarmChange::StepDown(agent, token) => self.step_down(at, agent, token),
        }
        Ok(Outcome::Done)
    }

    /// Returns the agents without duplicates.
    fn resolve_all(
        &self,
        namespace: &str,
        agents: &[String],
    ) -> Result<Vec<Arc<Agent>>, RequestError> {
        if !(1..=SWARM_CHANGE_AGENTS_MAX).contains(&agents.len()) {
            return Err(RequestError::Invalid(format!(
                "a request names 1 to {SWARM_CHANGE_AGENTS_MAX} agents, not {}",
                agents.len()
            )));
        }
        let found = agents.iter().map(|agent| self.resolve(namespace, agent).cloned());
        let mut found = found.collect::<Result<Vec<_>, _>>()?;
        found.sort_by_key(|agent| agent.id);
        found.dedup_by_key(|agent| agent.id);
        Ok(found)
    }

    fn check_join(&self, key: &SwarmKey, agents: &[Arc<Agent>]) -> Result<(), RequestError> {
        for agent in agents {
            if let Some(retired) = &agent.retired {
                return Err(RequestError::Conflict(format!(
                    "agent `{}` ({}) has ended ({}); start it before it joins a swarm",
                    agent.spec.name, agent.id, retired.reason
                )));
            }
            let mut names = agent.options.swarms.clone();
            names.insert(key.1.clone());
            check_swarms(&names)?;
        }
        let joining = agents.iter().filter(|agent| !self.is_member(key, agent.id)).count();
        self.swarms.check_limits(key, joining, &mut 0)
    }

    fn set_member(&mut self, agent: &Agent, swarm: &str, is_member: bool) {
        let (mut agent, mut joined) = (agent.clone(), self.joined(agent.id));
        for names in [&mut agent.options.swarms, &mut joined] {
            if is_member {
                names.insert(swarm.to_owned());
            } else {
                names.remove(swarm);
            }
        }
        if joined.is_empty() {
            self.tables_mut().swarms_joined.remove(&agent.id);
        } else {
            self.tables_mut().swarms_joined.insert(agent.id, joined);
        }
        self.store_agent(agent);
    }
}

/// Leadership.
impl System {
    fn leader_of(&self, key: &SwarmKey) -> Option<&SwarmLeader> {
        self.tables.swarm_leaders.get(key).map(Arc::as_ref)
    }

    /// Notes the state before a command, or before a generation reset if there is none.
    pub(crate) fn review_swarms(&self, command: Option<&SystemCommand>) -> SwarmReview {
        let may_drain = matches!(command, Some(SystemCommand::Cluster(_)));
        SwarmReview { agents: self.agents.clone(), may_drain }
    }

    /// Gives each swarm that has changed since the review a leader that is up, if it has a member
    /// that is, and forgets the swarms that departed agents had joined.
    pub(crate) fn settle_swarms(&mut self, at: ApplyAt, review: &SwarmReview) {
        let (mut changed, mut departed) = (BTreeSet::new(), Vec::new());
        if review.may_drain {
            changed.extend(self.swarms.0.keys().cloned());
        }
        for difference in review.agents.diff(&self.agents) {
            let (before, after) = match difference {
                DiffItem::Add(_id, after) => (None, Some(after)),
                DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
                DiffItem::Remove(_id, before) => (Some(before), None),
            };
            changed.extend(before.into_iter().chain(after).flat_map(|agent| swarms_of(agent)));
            let retired = after.map(|agent| agent.retired.as_ref());
            if retired.is_none_or(|retired| retired.is_some_and(|end| end.reason == DEREGISTERED)) {
                departed.extend(before.map(|agent| agent.id));
            }
        }
        for agent in departed {
            self.tables_mut().swarms_joined.remove(&agent);
        }
        for key in changed {
            self.settle(at, key);
        }
    }

    fn settle(&mut self, at: ApplyAt, key: SwarmKey) {
        let leader = self.leader_of(&key);
        let current = leader.and_then(|leader| {
            self.agents.get(&leader.agent).filter(|agent| {
                agent.incarnation == leader.incarnation
                    && agent.is_active()
                    && self.is_member(&key, agent.id)
            })
        });
        if current.is_some_and(|agent| !self.is_draining(agent)) {
            return;
        }
        let after = leader.map(|leader| leader.agent).unwrap_or_default();
        let undrained = self.candidates(&key, after).find(|agent| !self.is_draining(agent));
        // An agent on a drained node leads only if no other can.
        let next = match (undrained, current) {
            (None, Some(_stays)) => return,
            (None, None) => self.candidates(&key, after).next(),
            (Some(next), _) => Some(next),
        };
        match next.cloned() {
            Some(next) => self.elect(at, key, &next),
            None => _ = self.tables_mut().swarm_leaders.remove(&key),
        }
    }

    /// The members that are up, in the order of their ids, starting after `after` and wrapping
    /// around. So leadership does not return at once to a worker whose death is not recorded yet.
    fn candidates<'a>(
        &'a self,
        key: &SwarmKey,
        after: AgentId,
    ) -> impl Iterator<Item = &'a Arc<Agent>> + use<'a> {
        let next = AgentId(after.0.saturating_add(1));
        let members = self.swarms.0.get(key).into_iter();
        let ids = members.flat_map(move |ids| ids.range(next..).chain(ids.range(..next)));
        ids.filter_map(|id| self.agents.get(id)).filter(|agent| agent.is_active())
    }

    fn step_down(&mut self, at: ApplyAt, id: AgentId, token: Token) {
        let Some(agent) = self.agents.get(&id).cloned() else { return };
        for key in swarms_of(&agent) {
            let leader = self.leader_of(&key);
            let leads = leader.is_some_and(|leader| leader.agent == id && leader.token <= token);
            let next = self.candidates(&key, id).find(|next| !self.is_draining(next)).cloned();
            if let Some(next) = next.filter(|next| leads && next.id != id) {
                self.elect(at, key, &next);
            }
        }
    }

    /// The token is the entry's index, which keeps growing when a swarm is emptied and refilled, and
    /// across a restore.
    fn elect(&mut self, at: ApplyAt, key: SwarmKey, agent: &Agent) {
        let leader = SwarmLeader {
            agent: agent.id,
            name: agent.spec.name.clone(),
            incarnation: agent.incarnation,
            token: Token(at.index.0),
            since: at.civil,
        };
        self.tables_mut().swarm_leaders.insert(key, leader);
    }
}

/// Swarms.
impl Ledger {
    /// The namespace, name and number of members of every swarm, ordered by namespace and name.
    pub fn swarms(&self) -> impl Iterator<Item = (&str, &str, usize)> {
        let all = self.system.swarms.0.iter();
        all.map(|((namespace, name), members)| (namespace.as_str(), name.as_str(), members.len()))
    }

    /// A swarm's members, ordered by id. Some may be down, lost with their node, or standbys.
    ///
    /// # Errors
    /// `NotFound` if the swarm has no members.
    pub fn swarm_members<'a>(
        &'a self,
        namespace: &str,
        swarm: &str,
    ) -> Result<impl Iterator<Item = &'a Agent> + use<'a>, RequestError> {
        let members = self.system.swarms.0.get(&key_of(namespace, swarm));
        let members = members.ok_or_else(|| swarm_not_found(namespace, swarm))?;
        Ok(members.iter().filter_map(|id| self.agent(*id)))
    }

    /// A swarm's leader. `None` if no member is up, or the swarm does not exist.
    pub fn swarm_leader(&self, namespace: &str, swarm: &str) -> Option<&SwarmLeader> {
        self.system.leader_of(&key_of(namespace, swarm))
    }

    /// Whether an agent expects broadcasts and direct calls: it takes calls, or is in a swarm.
    pub fn takes_messages(&self, agent: &Agent) -> bool {
        agent.takes_calls() || !agent.options.swarms.is_empty()
    }

    /// Finds an agent of a namespace by its id or name, or by `id:ID` or `name:NAME`.
    ///
    /// # Errors
    /// `NotFound`, or `Invalid` if the text is one agent's id and another's name.
    pub fn resolve_agent(&self, namespace: &str, agent: &str) -> Result<&Agent, RequestError> {
        self.system.resolve(namespace, agent).map(Arc::as_ref)
    }
}
