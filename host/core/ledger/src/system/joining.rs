//! Nodes that join by invitation, correct their address or labels, are restricted or drained, or may
//! become voters.

use std::sync::Arc;

use quorate_types::access::{AccessChange, Joiner};
use quorate_types::member::NodeRole;
use quorate_types::recovery::Loss;
use quorate_types::restriction::Restriction;
use quorate_types::{Digest, GroupId, NodeId, RequestError, Time};

use super::agent_index::Tag;
use super::members::MemberList;
use super::{Agent, System};
use crate::clock::ApplyAt;
use crate::command::{ClusterCommand, ClusterMember};
use crate::ledger::Ledger;
use crate::limits::BUSY_RETRY_MS;
use crate::outcome::{Events, Outcome, StepResult};

impl Ledger {
    /// Like [`Ledger::join`], for a node that must become a worker.
    ///
    /// # Errors
    /// Also `Denied` if the invitation is for servers.
    pub fn join_worker(
        &self,
        now: Time,
        invitation: Option<Digest>,
        joiner: Joiner,
    ) -> Result<ClusterCommand, RequestError> {
        let (member, _list) = self.system.plan_as(now, (invitation, NodeRole::Worker), joiner)?;
        Ok(match invitation {
            Some(_hash) => ClusterCommand::Join(invitation, member),
            None => ClusterCommand::JoinWorker(member),
        })
    }
}

impl System {
    pub(super) fn change_cluster(
        &mut self,
        at: ApplyAt,
        command: ClusterCommand,
        events: &mut Events,
    ) -> StepResult {
        let now = at.civil;
        match command {
            ClusterCommand::ChangeAccess(change) => return self.change_access(at, change),
            ClusterCommand::Join(invitation, member) => {
                return self.join(now, (invitation, self.invited_role(invitation)), member);
            }
            ClusterCommand::JoinWorker(member) => {
                return self.join(now, (None, NodeRole::Worker), member);
            }
            ClusterCommand::AdmitWorker(member) => return self.admit_as(member, NodeRole::Worker),
            ClusterCommand::SetLabels(node, labels) => {
                let list = self.member_list.with_labels(node, labels)?;
                self.store_member_list(list);
            }
            ClusterCommand::Restrict(node, restriction) => {
                self.restrict(at, node, restriction, events)?
            }
            ClusterCommand::SetAddress(node, address) => {
                let list = self.member_list.with_address(node, address)?;
                self.store_member_list(list);
            }
            ClusterCommand::Drain(node, _) if self.member_list.get(node).is_none() => {
                return Err(RequestError::NotFound(format!("node {node}")));
            }
            ClusterCommand::Drain(node, drained) => self.set_drained(node, drained),
            ClusterCommand::ReserveChosen(reservation) => {
                let group = reservation.group;
                self.reserve_voters(reservation)?;
                let next = self.member_list.next_id();
                self.tables_mut().chosen.insert(group, next);
            }
        }
        Ok(Outcome::Done)
    }

    fn restrict(
        &mut self,
        at: ApplyAt,
        node: NodeId,
        restriction: Restriction,
        events: &mut Events,
    ) -> Result<(), RequestError> {
        let mut list = MemberList::clone(&self.member_list);
        list.restrict(node, Arc::new(restriction))?;
        let mut agents: Vec<_> = self.find_agents(&[Tag::Node(node)]).cloned().collect();
        agents.retain(|agent| agent.retired.is_none() && !list.allows(node, &agent.spec.namespace));
        self.store_member_list(list);
        for agent in agents {
            let reason = "its node was restricted to other namespaces".to_owned();
            self.retire(at, &agent, Loss::Released, reason, events);
        }
        Ok(())
    }

    /// Checks a join without applying it. Returns the member, which keeps its id if it already is
    /// one, and the resulting list.
    pub(crate) fn plan_join(
        &self,
        now: Time,
        invitation: Option<Digest>,
        joiner: Joiner,
    ) -> Result<(ClusterMember, MemberList), RequestError> {
        self.plan_as(now, (invitation, self.invited_role(invitation)), joiner)
    }

    fn invited_role(&self, invitation: Option<Digest>) -> NodeRole {
        invitation.and_then(|hash| self.invitation(hash)).map_or(NodeRole::Server, |one| one.role)
    }

    fn plan_as(
        &self,
        now: Time,
        (invitation, role): (Option<Digest>, NodeRole),
        Joiner { name, peer, address }: Joiner,
    ) -> Result<(ClusterMember, MemberList), RequestError> {
        let known =
            self.member_list.members().find(|member| member.peer == peer).map(|member| member.id);
        invitation.map_or(Ok(()), |hash| self.check_invitation(hash, known, now))?;
        if invitation.is_some() && self.invited_role(invitation) != role {
            return Err(RequestError::Denied(format!(
                "the invitation is not for a {role}; create one with `quorate cluster invite \
                 --role {role}`"
            )));
        }
        self.check_seeded()?;
        let is_rival = |other: &&ClusterMember| other.address == address && Some(other.id) != known;
        if let Some(ClusterMember { id, .. }) = self.member_list.members().find(is_rival) {
            return Err(RequestError::Conflict(format!(
                "node {id} already has the address {address} and another key; advertise a different \
                 address, or remove that member first: `quorate cluster member remove {}`",
                id.0
            )));
        }
        let member =
            ClusterMember { id: known.unwrap_or(self.member_list.next_id()), name, peer, address };
        let mut list = MemberList::clone(&self.member_list);
        list.admit(member.clone(), role)?;
        // A member that joins again keeps its rights, whatever its invitation.
        let hash = invitation.filter(|_hash| known.is_none());
        if let Some(restriction) = hash.and_then(|it| self.tables.restricted_invitations.get(&it)) {
            list.restrict(member.id, Arc::clone(restriction))?;
        }
        Ok((member, list))
    }

    fn join(
        &mut self,
        now: Time,
        (invitation, role): (Option<Digest>, NodeRole),
        member: ClusterMember,
    ) -> StepResult {
        let ClusterMember { id: proposed, name, peer, address } = member;
        let (ClusterMember { id, .. }, list) =
            self.plan_as(now, (invitation, role), Joiner { name, peer, address })?;
        if self.member_list.get(id).is_none() {
            // Raft learns of a new member from the entry, before it is applied, so the id must match.
            if id != proposed {
                let what = "the queue of joining nodes".to_owned();
                return Err(RequestError::Busy { what, retry_after_ms: BUSY_RETRY_MS });
            }
            invitation.into_iter().for_each(|hash| self.use_invitation(hash, id));
        }
        self.store_member_list(list);
        Ok(Outcome::Joined(id))
    }

    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.tables.drained.contains_key(&node)
    }

    pub(super) fn set_drained(&mut self, node: NodeId, drained: bool) {
        if drained {
            self.tables_mut().drained.insert(node, ());
        } else if !self.tables_mut().drained.remove(&node) {
            return;
        }
        // A drain and its end change which agents are usable, without changing their records.
        self.unchecked_roles.extend(self.roles.keys().cloned());
    }

    /// Whether the agent runs on a drained node. An external worker only connects to its node.
    pub(crate) fn is_draining(&self, agent: &Agent) -> bool {
        agent.spec.hosted && self.is_drained(agent.spec.node)
    }

    /// Whether a member may become a voter by itself: no operator has passed it over.
    pub(crate) fn may_promote(&self, group: GroupId, node: NodeId) -> bool {
        self.tables.chosen.get(&group).is_none_or(|next| node >= *next)
    }

    /// Drops what refers to the members of an earlier generation. Tokens stay.
    pub(crate) fn forget_membership(&mut self) {
        self.tables_mut().invitations.clear();
        self.tables_mut().restricted_invitations.clear();
        self.tables_mut().chosen.clear();
        self.tables.drained.clone().keys().for_each(|node| self.set_drained(*node, false));
    }

    /// The operation and the subject of a command's audit entry. A repetition has none.
    pub(super) fn describe(&self, command: &ClusterCommand) -> Option<(&'static str, String)> {
        Some(match command {
            ClusterCommand::ChangeAccess(AccessChange::CreateToken(token)) => {
                let scope: String =
                    token.namespaces.iter().map(|name| format!(", namespace {name}")).collect();
                ("create token", format!("{} ({}{scope})", token.name, token.role))
            }
            ClusterCommand::ChangeAccess(AccessChange::RevokeToken(name)) => {
                ("revoke token", name.clone())
            }
            ClusterCommand::ChangeAccess(AccessChange::Invite(new)) => {
                ("create invitation", format!("{} (uses: {})", new.hash.short(), new.uses))
            }
            ClusterCommand::ChangeAccess(AccessChange::InviteWorkers(new)) => {
                ("create invitation", format!("{} (workers, uses: {})", new.hash.short(), new.uses))
            }
            ClusterCommand::ChangeAccess(AccessChange::InviteRestricted(new, restriction)) => {
                let (id, uses) = (new.hash.short(), new.uses);
                (
                    "create invitation",
                    format!("{id} (workers restricted to {restriction}, uses: {uses})"),
                )
            }
            ClusterCommand::Restrict(node, restriction) => {
                ("restrict member", format!("{node} to {restriction}"))
            }
            ClusterCommand::JoinWorker(ClusterMember { id, name, peer, address })
            | ClusterCommand::AdmitWorker(ClusterMember { id, name, peer, address })
                if self.member_list.members().all(|member| member.peer != *peer) =>
            {
                ("admit member", format!("{id} ({name}) at {address}, as a worker"))
            }
            ClusterCommand::ChangeAccess(AccessChange::RevokeInvitation(id)) => {
                ("revoke invitation", id.clone())
            }
            ClusterCommand::Join(invitation, ClusterMember { id, name, peer, address })
                if self.member_list.members().all(|member| member.peer != *peer) =>
            {
                let by = invitation.map_or("the cluster's secret".to_owned(), |hash| {
                    format!("invitation {}", hash.short())
                });
                ("admit member", format!("{id} ({name}) at {address}, by {by}"))
            }
            ClusterCommand::SetAddress(node, address) => {
                ("change address", format!("{node} to {address}"))
            }
            ClusterCommand::Drain(node, drain) if self.is_drained(*node) != *drain => {
                (if *drain { "drain node" } else { "undo drain" }, node.to_string())
            }
            ClusterCommand::Join(..)
            | ClusterCommand::JoinWorker(_)
            | ClusterCommand::AdmitWorker(_)
            | ClusterCommand::SetLabels(..)
            | ClusterCommand::Drain(..)
            | ClusterCommand::ReserveChosen(_) => return None,
        })
    }
}
