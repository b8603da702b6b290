//! The members of each swarm, which the agents' records list.

use imbl::{OrdMap, OrdSet};

use quorate_types::recovery::Loss;
use quorate_types::swarm::{SWARM_MEMBERS_MAX, SWARMS_MAX};
use quorate_types::{AgentId, RequestError};

use crate::stores::{Store, Usage};
use crate::system::records::Agent;

/// A namespace and the name of a swarm in it.
pub(in crate::system) type SwarmKey = (String, String);

pub(in crate::system) fn key_of(namespace: &str, swarm: &str) -> SwarmKey {
    (namespace.to_owned(), swarm.to_owned())
}

/// The swarms that count the agent as a member. An agent that was lost with its node stays one,
/// because it returns with the node, unless a deployment replaces it.
pub(in crate::system) fn swarms_of(agent: &Agent) -> impl Iterator<Item = SwarmKey> {
    let will_return = agent.ended == Some(Loss::Node) && agent.options.deployment.is_none();
    let is_member = agent.retired.is_none() || will_return;
    let names = agent.options.swarms.iter().filter(move |_name| is_member);
    names.map(|name| key_of(&agent.spec.namespace, name))
}

/// Derived: the members of each swarm. No swarm is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SwarmIndex(OrdMap<SwarmKey, OrdSet<AgentId>>);

impl SwarmIndex {
    /// Every swarm with its members, ordered by namespace and name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&SwarmKey, &OrdSet<AgentId>)> {
        self.0.iter()
    }

    pub(crate) fn members(&self, namespace: &str, swarm: &str) -> Option<&OrdSet<AgentId>> {
        self.get(&key_of(namespace, swarm))
    }

    pub(in crate::system) fn get(&self, key: &SwarmKey) -> Option<&OrdSet<AgentId>> {
        self.0.get(key)
    }

    pub(in crate::system) fn is_member(&self, key: &SwarmKey, agent: AgentId) -> bool {
        self.get(key).is_some_and(|members| members.contains(&agent))
    }

    pub(crate) fn usage(&self) -> Usage {
        Store::Swarms.usage(self.0.len(), SWARMS_MAX)
    }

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
    pub(in crate::system) fn check_limits(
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
