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

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use quorate_types::agent::AgentOptions;
use quorate_types::swarm::{
    SWARM_CHANGE_AGENTS_MAX, SwarmChange, SwarmLeader, check_swarm_name, check_swarms,
    swarm_not_found,
};
use quorate_types::text::clipped;
use quorate_types::{AgentId, AgentSpec, RequestError, Token};

use super::agents::{Agents, SwarmKey, key_of, swarms_of};
use super::drains::Drains;
use super::records::Agent;
use super::table::{Item, Stored, Table};
use crate::clock::ApplyAt;
use crate::outcome::{Outcome, StepResult};

/// The reason with which an agent that leaves the cluster for good is retired.
const DEREGISTERED: &str = "deregistered";
/// The part of an unknown agent's name that an error repeats, bytes.
const QUOTED_BYTES_MAX: usize = 256;

#[derive(Clone, Debug)]
pub(crate) struct Swarms {
    leaders: Table<SwarmKey, Arc<SwarmLeader>>,
    /// The swarms that an agent has joined by command.
    joined: Table<AgentId, Arc<BTreeSet<String>>>,
}

/// The state before a command, from which the swarms that the command affected are found.
pub(super) struct SwarmReview {
    agents: OrdMap<AgentId, Arc<Agent>>,
    /// Whether the command may drain a node, which changes no agent's record.
    may_drain: bool,
}

impl SwarmReview {
    pub(super) fn new(agents: &Agents, may_drain: bool) -> Self {
        Self { agents: agents.records().clone(), may_drain }
    }
}

/// Finds an agent of a namespace by its id or name.
pub(crate) fn resolve<'a>(
    agents: &'a Agents,
    namespace: &str,
    agent: &str,
) -> Result<&'a Arc<Agent>, RequestError> {
    let by_id = |text: &str| {
        let id = text.parse::<AgentId>().ok()?;
        agents.get(id).filter(|found| found.spec.namespace == namespace)
    };
    let explicit = agent.strip_prefix("id:").and_then(by_id);
    let explicit = explicit.or_else(|| agents.named(namespace, agent.strip_prefix("name:")?));
    match (explicit, by_id(agent), agents.named(namespace, agent)) {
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

/// Returns the agents without duplicates.
fn resolve_all(
    agents: &Agents,
    namespace: &str,
    names: &[String],
) -> Result<Vec<Arc<Agent>>, RequestError> {
    if !(1..=SWARM_CHANGE_AGENTS_MAX).contains(&names.len()) {
        return Err(RequestError::Invalid(format!(
            "a request names 1 to {SWARM_CHANGE_AGENTS_MAX} agents, not {}",
            names.len()
        )));
    }

    let found = names.iter().map(|name| resolve(agents, namespace, name).cloned());
    let mut found = found.collect::<Result<Vec<_>, _>>()?;
    found.sort_by_key(|agent| agent.id);
    found.dedup_by_key(|agent| agent.id);
    Ok(found)
}

fn check_join(agents: &Agents, key: &SwarmKey, named: &[Arc<Agent>]) -> Result<(), RequestError> {
    for agent in named {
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

    let joining = named.iter().filter(|agent| !agents.swarms().is_member(key, agent.id)).count();
    agents.swarms().check_limits(key, joining, &mut 0)
}

/// The members that are up, in the order of their ids, starting after `after` and wrapping
/// around. So leadership does not return at once to a worker whose death is not recorded yet.
fn candidates<'a>(
    agents: &'a Agents,
    key: &SwarmKey,
    after: AgentId,
) -> impl Iterator<Item = &'a Arc<Agent>> + use<'a> {
    let next = AgentId(after.0.saturating_add(1));
    let members = agents.swarms().get(key).into_iter();
    let ids = members.flat_map(move |ids| ids.range(next..).chain(ids.range(..next)));
    ids.filter_map(|id| agents.get(*id)).filter(|agent| agent.is_active())
}

/// Membership.
impl Swarms {
    pub(super) fn new() -> Self {
        let leader = |(namespace, swarm), leader| Item::SwarmLeader(namespace, swarm, leader);
        Self { leaders: Table::new(leader), joined: Table::new(Item::SwarmsJoined) }
    }

    pub(super) fn tables(&self) -> [&dyn Stored; 2] {
        [&self.leaders, &self.joined]
    }

    pub(crate) fn joined(&self, agent: AgentId) -> BTreeSet<String> {
        self.joined.get(&agent).map(Arc::as_ref).cloned().unwrap_or_default()
    }

    /// Adds the swarms that an agent joined by command to those that its registration declares,
    /// and checks that all of them can take it.
    pub(super) fn with_joined(
        &self,
        agents: &Agents,
        spec: &AgentSpec,
        mut options: AgentOptions,
    ) -> Result<AgentOptions, RequestError> {
        let id = agents.named(&spec.namespace, &spec.name).map(|before| before.id);
        options.swarms.extend(id.map(|id| self.joined(id)).unwrap_or_default());
        check_swarms(&options.swarms)?;
        let mut founded = 0;
        for key in options.swarms.iter().map(|name| key_of(&spec.namespace, name)) {
            let joining = usize::from(!id.is_some_and(|id| agents.swarms().is_member(&key, id)));
            agents.swarms().check_limits(&key, joining, &mut founded)?;
        }
        Ok(options)
    }

    pub(super) fn change(
        &mut self,
        at: ApplyAt,
        change: SwarmChange,
        agents: &mut Agents,
        drains: &Drains,
    ) -> StepResult {
        match change {
            SwarmChange::Join { namespace, swarm, agents: names } => {
                check_swarm_name(&swarm)?;
                let named = resolve_all(agents, &namespace, &names)?;
                let key = (namespace, swarm);
                check_join(agents, &key, &named)?;

                let new = named.iter().filter(|agent| !agent.options.swarms.contains(&key.1));
                new.for_each(|agent| self.set_member(agents, agent, &key.1, true));
            }
            SwarmChange::Leave { namespace, swarm, agents: names } => {
                check_swarm_name(&swarm)?;
                let named = resolve_all(agents, &namespace, &names)?;
                let is_listed = named.iter().any(|agent| agent.options.swarms.contains(&swarm));
                if !is_listed && agents.swarms().members(&namespace, &swarm).is_none() {
                    return Err(swarm_not_found(&namespace, &swarm));
                }

                named.iter().for_each(|agent| self.set_member(agents, agent, &swarm, false));
            }
            SwarmChange::StepDown(agent, token) => self.step_down(at, agent, token, agents, drains),
        }
        Ok(Outcome::Done)
    }

    fn set_member(&mut self, agents: &mut Agents, agent: &Agent, swarm: &str, is_member: bool) {
        let mut all = agent.options.swarms.clone();
        let mut joined = self.joined(agent.id);
        for names in [&mut all, &mut joined] {
            if is_member {
                names.insert(swarm.to_owned());
            } else {
                names.remove(swarm);
            }
        }

        if joined.is_empty() {
            self.joined.remove(&agent.id);
        } else {
            self.joined.insert(agent.id, joined);
        }
        agents.set_swarms(agent, all);
    }

    pub(super) fn restore_joined(&mut self, agent: AgentId, swarms: Arc<BTreeSet<String>>) {
        self.joined.insert(agent, swarms);
    }
}

/// Leadership.
impl Swarms {
    pub(crate) fn leader(&self, namespace: &str, swarm: &str) -> Option<&SwarmLeader> {
        self.leader_of(&key_of(namespace, swarm))
    }

    fn leader_of(&self, key: &SwarmKey) -> Option<&SwarmLeader> {
        self.leaders.get(key).map(Arc::as_ref)
    }

    /// Gives each swarm that has changed since the review a leader that is up, if it has a member
    /// that is, and forgets the swarms that departed agents had joined.
    pub(super) fn settle(
        &mut self,
        at: ApplyAt,
        review: &SwarmReview,
        agents: &Agents,
        drains: &Drains,
    ) {
        let mut changed = BTreeSet::new();
        let mut departed = Vec::new();
        if review.may_drain {
            changed.extend(agents.swarms().iter().map(|(key, _members)| key.clone()));
        }
        for difference in review.agents.diff(agents.records()) {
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
            self.joined.remove(&agent);
        }
        for key in changed {
            self.settle_leader(at, key, agents, drains);
        }
    }

    fn settle_leader(&mut self, at: ApplyAt, key: SwarmKey, agents: &Agents, drains: &Drains) {
        let leader = self.leader_of(&key);
        let current = leader.and_then(|leader| {
            agents.get(leader.agent).filter(|agent| {
                agent.incarnation == leader.incarnation
                    && agent.is_active()
                    && agents.swarms().is_member(&key, agent.id)
            })
        });
        if current.is_some_and(|agent| !drains.is_draining(agent)) {
            return;
        }
        let after = leader.map(|leader| leader.agent).unwrap_or_default();
        let undrained = candidates(agents, &key, after).find(|agent| !drains.is_draining(agent));
        // An agent on a drained node leads only if no other can.
        let next = match (undrained, current) {
            (None, Some(_stays)) => return,
            (None, None) => candidates(agents, &key, after).next(),
            (Some(next), _) => Some(next),
        };
        match next.cloned() {
            Some(next) => self.elect(at, key, &next),
            None => _ = self.leaders.remove(&key),
        }
    }

    fn step_down(
        &mut self,
        at: ApplyAt,
        id: AgentId,
        token: Token,
        agents: &Agents,
        drains: &Drains,
    ) {
        let Some(agent) = agents.get(id).cloned() else { return };
        for key in swarms_of(&agent) {
            let leader = self.leader_of(&key);
            let leads = leader.is_some_and(|leader| leader.agent == id && leader.token <= token);
            let next = candidates(agents, &key, id).find(|next| !drains.is_draining(next)).cloned();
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
        self.leaders.insert(key, leader);
    }

    pub(super) fn restore_leader(
        &mut self,
        namespace: String,
        swarm: String,
        leader: Arc<SwarmLeader>,
    ) {
        self.leaders.insert((namespace, swarm), leader);
    }
}
