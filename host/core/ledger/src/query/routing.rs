//! The records from which a node builds the inputs of its policies.

use quorate_types::deployment::DeploymentName;
use quorate_types::policy_slot::{PolicyKind, PolicyScope};
use quorate_types::routing::{AgentProfile, LABEL_COST, LABEL_ROUTING_KEY};
use quorate_types::session::SessionId;
use quorate_types::{Payload, PolicyEpoch, TaskId};

use crate::ledger::Ledger;
use crate::system::records::Agent;

/// The parts of a waiting task that a policy can read.
#[derive(Clone, Copy, Debug)]
pub struct TaskRouting<'a> {
    /// The labels without the fairness key, ordered by name.
    pub labels: &'a [(Box<str>, Box<str>)],
    /// The fairness key.
    pub fairness_key: Option<&'a str>,
    /// The name of the task's session.
    pub session: Option<&'a str>,
    /// The input.
    pub input: &'a Payload,
    /// The number of the next attempt, from 1.
    pub attempt: u32,
}

impl<'a> TaskRouting<'a> {
    fn label(&self, wanted: &str) -> Option<&'a str> {
        self.labels.iter().find(|(name, _value)| **name == *wanted).map(|(_name, value)| &**value)
    }

    /// The routing key, which for a turn is by default its session's name.
    pub fn key(&self) -> Option<&'a str> {
        self.label(LABEL_ROUTING_KEY).or(self.session)
    }

    /// The cost, if its label is a number.
    pub fn cost(&self) -> Option<u32> {
        self.label(LABEL_COST)?.parse().ok()
    }
}

impl Ledger {
    /// The routing inputs of a task that is in memory.
    pub fn task_routing(&self, id: TaskId) -> Option<TaskRouting<'_>> {
        let task = self.shard.task(id)?;
        Some(TaskRouting {
            labels: task.spec.label_list(),
            fairness_key: task.spec.fairness_key(),
            session: task.spec.session().map(SessionId::name),
            input: &task.spec.input,
            attempt: task.spent().saturating_add(1),
        })
    }

    /// An agent's profile. A replica follows its deployment, so that a change needs no restart.
    pub fn profile_of(&self, agent: &Agent) -> AgentProfile {
        let deployment =
            agent.options.deployment.as_ref().and_then(|name| {
                self.deployment(&DeploymentName::new(&agent.spec.namespace, name))
            });
        match deployment {
            Some(it) => {
                let mut profile =
                    AgentProfile::new(it.spec.labels.clone(), None, it.spec.passthrough);
                profile.version.clone_from(&agent.profile.version);
                profile
            }
            None => agent.profile.clone(),
        }
    }

    /// The names of the scoped slots of one kind.
    pub fn scoped_slots(&self, kind: PolicyKind) -> impl Iterator<Item = &str> {
        self.system.slots().scoped_histories(kind).map(|history| history.slot.as_str())
    }

    /// The scoped balancers that this shard has adopted, with their epochs, by precedence.
    pub fn adopted_scopes(&self) -> impl Iterator<Item = (&PolicyScope, PolicyEpoch)> {
        self.shard.epochs().scopes()
    }

    /// Returns true if both states share their policies and rollouts. Equal ones may give false.
    pub fn has_slots_of(&self, other: &Self) -> bool {
        let (own, other) = (self.system.slots(), other.system.slots());
        own.policies().ptr_eq(other.policies()) && own.rollouts().ptr_eq(other.rollouts())
    }
}
