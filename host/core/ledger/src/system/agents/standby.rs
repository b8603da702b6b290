//! Standbys and their promotion.
//!
//! A primary and its standbys share a *role*, which has the name of its first primary. At most one
//! agent of a role is the primary, and only that agent gets work and writes the role's keys.
//!
//! A promotion ends the primary's incarnation in the entry that promotes the standby, and a shard
//! adopts both changes together. The entry that leaves a role without a live primary also promotes
//! a standby, so a failover takes no further commit.

use std::sync::Arc;

use quorate_types::agent::{Promote, Promoted};
use quorate_types::error::stored::FENCED;
use quorate_types::recovery::Loss;
use quorate_types::{AgentSpec, CapabilitySet, EventKind, RequestError};

use super::Agents;
use crate::limits::{ROLE_AGENTS_MAX, check_name, clip};
use crate::outcome::{Outcome, StepResult};
use crate::system::context::Ctx;
use crate::system::drains::Drains;
use crate::system::records::{Agent, Role};

/// Registration.
impl Agents {
    fn role_members(
        &self,
        namespace: &str,
        role: &str,
    ) -> impl Iterator<Item = &Arc<Agent>> + use<'_> {
        let ids = self.roles.get(&(namespace.to_owned(), role.to_owned()));
        ids.into_iter().flatten().filter_map(|id| self.records.get(id))
    }

    /// The other agents of an agent's role.
    pub(crate) fn peers(&self, agent: &Agent) -> impl Iterator<Item = &Arc<Agent>> + use<'_> {
        let members =
            agent.role.as_ref().map(|role| self.role_members(&agent.spec.namespace, &role.name));
        let id = agent.id;
        members.into_iter().flatten().filter(move |peer| peer.id != id)
    }

    /// Decides the role of an agent that registers. A restart never changes which agent is the
    /// primary, whatever the agent declares.
    pub(super) fn role_for(
        &self,
        spec: &AgentSpec,
        before: Option<&Agent>,
        standby_for: Option<String>,
    ) -> Result<Option<Role>, RequestError> {
        let AgentSpec { namespace, name, .. } = spec;
        let standby_of = |member: &Agent, declared| Role {
            name: member.role.as_ref().map_or(&member.spec.name, |role| &role.name).clone(),
            standby: true,
            declared,
            keys: member.key_owner().to_owned(),
            ..Role::default()
        };
        // A first primary whose record was removed still finds its role.
        let founded =
            || self.role_members(namespace, name).next().map(|member| standby_of(member, None));
        let current = before.and_then(|agent| agent.role.clone()).or_else(founded);
        let Some(named) = standby_for else {
            return Ok(current.filter(|role| role.name == *name || role.promoted.is_some()));
        };
        check_name("standby_for", &named)?;
        let is_unchanged =
            |role: &Role| role.name == named || role.declared.as_ref() == Some(&named);
        if named != *name && current.as_ref().is_some_and(is_unchanged) {
            return Ok(current.map(|role| Role { declared: Some(named), ..role }));
        }
        let primary = self.named(namespace, &named).filter(|_agent| named != *name);
        let role = primary.map(|primary| standby_of(primary, Some(named.clone())));
        let is_own = role.as_ref().is_some_and(|role| role.name == *name);
        if is_own && current.as_ref().is_some_and(|role| role.standby) {
            // The first primary returns, and names its successor.
            return Ok(current);
        }
        self.check_cycle(spec, &named, is_own)?;
        let role = role.ok_or_else(|| {
            RequestError::NotFound(format!(
                "primary `{named}` of standby `{name}` in namespace `{namespace}`"
            ))
        })?;
        if let Some(current) = current.filter(|current| current.name == role.name) {
            return Ok(Some(Role { declared: role.declared, ..current }));
        }
        self.check_joinable(spec, before, &role)?;
        Ok(Some(role))
    }

    /// Fails if the declarations lead from `named` back to the agent that registers. `is_own` says
    /// that they are known to, although a record on the way may have been removed.
    fn check_cycle(&self, spec: &AgentSpec, named: &str, is_own: bool) -> Result<(), RequestError> {
        let declared =
            |name: &&str| self.named(&spec.namespace, name)?.role.as_ref()?.declared.as_deref();
        let chain: Vec<_> =
            std::iter::successors(Some(named), declared).take(ROLE_AGENTS_MAX).collect();
        let end = chain.iter().position(|name| *name == spec.name);
        if end.is_none() && !is_own {
            return Ok(());
        }
        let between = chain.iter().take(end.unwrap_or(chain.len()));
        let between: String = between.map(|name| format!("`{name}` -> ")).collect();
        let name = &spec.name;
        Err(RequestError::Invalid(format!(
            "standby cycle: `{name}` -> {between}`{name}`; register one of these agents without `standby_for`"
        )))
    }

    fn check_joinable(
        &self,
        spec: &AgentSpec,
        before: Option<&Agent>,
        role: &Role,
    ) -> Result<(), RequestError> {
        let AgentSpec { namespace, name, .. } = spec;
        let led = before
            .filter(|agent| !agent.is_standby())
            .into_iter()
            .flat_map(|agent| self.peers(agent));
        let mut dependents = led.chain(self.role_members(namespace, name));
        if let Some(other) =
            dependents.find(|other| other.retired.is_none() && other.spec.name != *name)
        {
            return Err(RequestError::Conflict(format!(
                "agent `{name}` cannot become a standby for `{}` while it shares a role with `{}`; \
                 deregister that agent first",
                role.name, other.spec.name
            )));
        }
        if self.role_members(namespace, &role.name).count() >= ROLE_AGENTS_MAX {
            return Err(RequestError::Full {
                what: format!("the role of `{}` ({ROLE_AGENTS_MAX} agents at most)", role.name),
                next: "register under the name of a standby that is no longer used".to_owned(),
            });
        }
        Ok(())
    }

    /// Stores an agent that has registered, and updates the other agents of its role.
    pub(super) fn store_registered(&mut self, mut agent: Agent) {
        let (namespace, name) = (agent.spec.namespace.clone(), agent.spec.name.clone());
        let own: Vec<_> = self
            .role_members(&namespace, &name)
            .filter(|peer| peer.id != agent.id)
            .cloned()
            .collect();
        let keys = agent.own_keys().to_owned();
        match &mut agent.role {
            // The role's keys are those of its first primary, until a standby takes them over.
            Some(role) if role.name == name && !role.standby && role.promoted.is_none() => {
                for peer in own {
                    let role = peer.role.clone().map(|role| Role { keys: keys.clone(), ..role });
                    self.store(Agent { role, ..Agent::clone(&peer) });
                }
                role.keys = keys;
            }
            Some(role) if role.name != name => {
                own.iter()
                    .for_each(|retired| self.store(Agent { role: None, ..Agent::clone(retired) }));
                let first = self.named(&namespace, &role.name).filter(|first| first.role.is_none());
                if let Some(first) = first.map(|first| Agent::clone(first)) {
                    let role = Role {
                        name: role.name.clone(),
                        keys: role.keys.clone(),
                        ..Role::default()
                    };
                    self.store(Agent { role: Some(role), ..first });
                }
            }
            Some(_) | None => {}
        }
        self.store(agent.with_inherited());
    }
}

/// Promotion.
impl Agents {
    /// The standby that would replace a primary: the one that registered first.
    pub(crate) fn successor(&self, primary: &Agent, drains: &Drains) -> Option<&Arc<Agent>> {
        self.peers(primary)
            .find(|peer| peer.is_standby() && peer.is_present() && !drains.is_draining(peer))
    }

    pub(in crate::system) fn promote(
        &mut self,
        cx: &mut Ctx<'_>,
        promote: Promote,
        reason: String,
        drains: &Drains,
    ) -> StepResult {
        let (Promote::Standby(id) | Promote::Replace(id, _)) = promote;
        let agent = self.find(id)?;
        let conflict = |why: &str| {
            Err(RequestError::Conflict(format!("agent `{}` ({id}) {why}", agent.spec.name)))
        };
        let promoted = agent.role.as_ref().and_then(|role| role.promoted.as_ref());
        let standby = match (promote, self.successor(agent, drains)) {
            (Promote::Standby(_), _) if agent.is_standby() && drains.is_draining(agent) => {
                return conflict(
                    "is on a drained node, so it cannot be promoted; undo the drain first",
                );
            }
            (Promote::Standby(_), _) if agent.is_standby() && agent.is_present() => agent,
            (Promote::Standby(_), _) if agent.is_standby() => {
                return conflict("is down, so it cannot be promoted; start it first");
            }
            (Promote::Standby(_), successor) => {
                return match (promoted, successor) {
                    (Some(promoted), _) => Ok(Outcome::Promoted(promoted.clone())),
                    (None, Some(standby)) => conflict(&format!(
                        "is the primary; promote its standby `{}` ({})",
                        standby.spec.name, standby.id
                    )),
                    (None, None) => conflict("is not a standby; register it with `standby_for`"),
                };
            }
            (Promote::Replace(_, incarnation), _)
                if agent.incarnation != incarnation || agent.is_standby() =>
            {
                return conflict(&format!("is not the primary in incarnation {incarnation}"));
            }
            (Promote::Replace(..), Some(standby)) => standby,
            (Promote::Replace(..), None) => return conflict("has no standby that is up"),
        };

        let standby = Agent::clone(standby);
        Ok(Outcome::Promoted(self.take_over(cx, standby, clip(reason))))
    }

    /// Has every role checked again, after a change to which agents are usable.
    pub(in crate::system) fn recheck_roles(&mut self) {
        self.unchecked_roles.extend(self.roles.keys().cloned());
    }

    /// Promotes a standby in every role whose primary is down, retired, removed or drained.
    pub(in crate::system) fn replace_absent_primaries(
        &mut self,
        cx: &mut Ctx<'_>,
        drains: &Drains,
    ) {
        for role in std::mem::take(&mut self.unchecked_roles) {
            let Some(ids) = self.roles.get(&role).cloned() else { continue };
            let members = || ids.iter().filter_map(|id| self.records.get(id));
            let primary = members().find(|member| !member.is_standby());
            let is_usable =
                |member: &&Arc<Agent>| member.is_present() && !drains.is_draining(member);
            if members().filter(|member| !member.is_standby()).any(|primary| is_usable(&primary)) {
                continue;
            }
            let Some(standby) = members().find(is_usable) else { continue };
            let reason = match primary.map(|primary| (&primary.retired, primary.down)) {
                Some((Some(retired), _)) => clip(format!("the primary ended: {}", retired.reason)),
                Some((None, Some(_seen))) => "the primary is down".to_owned(),
                Some((None, None)) => "the primary's node is drained".to_owned(),
                None => "the role has no primary".to_owned(),
            };
            self.take_over(cx, Agent::clone(standby), reason);
        }
    }

    fn take_over(&mut self, cx: &mut Ctx<'_>, standby: Agent, reason: String) -> Promoted {
        let Some(role) = standby.role.clone() else { unreachable!("{} has no role", standby.id) };
        let previous = self.peers(&standby).find(|peer| !peer.is_standby()).cloned();
        let promoted = Promoted {
            namespace: standby.spec.namespace.clone(),
            role: role.name.clone(),
            agent: standby.id,
            name: standby.spec.name.clone(),
            incarnation: standby.incarnation,
            previous: previous.as_ref().map(|previous| previous.id),
            previous_name: previous.as_ref().map(|previous| previous.spec.name.clone()),
            reason,
            at: cx.at.civil,
            index: cx.at.index,
        };
        let inherited = previous.as_ref().map(|previous| previous.spec.capabilities.clone());

        if let Some(previous) = previous.filter(|_agent| !self.faults.injected().primary_unfenced) {
            self.demote(cx, &previous, &standby.spec.name);
        }

        cx.events.push(EventKind::AgentUp {
            agent: standby.id,
            incarnation: standby.incarnation,
            node: standby.spec.node,
            name: promoted.name.clone(),
        });
        let inherited = inherited.unwrap_or_default();
        let role = Role { standby: false, inherited, promoted: Some(promoted.clone()), ..role };
        self.store(Agent { role: Some(role), ..standby }.with_inherited());
        promoted
    }

    fn demote(&mut self, cx: &mut Ctx<'_>, primary: &Agent, successor: &str) {
        let demoted = |role| Role { standby: true, inherited: CapabilitySet::default(), ..role };
        let agent = Agent { role: primary.role.clone().map(demoted), ..primary.clone() };
        if agent.retired.is_some() {
            return self.store(agent);
        }
        let reason = format!("{FENCED}{successor}` was promoted");
        self.end_incarnation(cx, &agent, Loss::Released, reason);
    }
}
