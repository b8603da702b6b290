//! Nodes that join the cluster, with an invitation or with the cluster's secret.

use std::sync::Arc;

use quorate_types::access::Joiner;
use quorate_types::member::NodeRole;
use quorate_types::{Digest, RequestError, Time};

use super::access::Access;
use super::members::{MemberList, Membership};
use crate::command::ClusterMember;
use crate::limits::BUSY_RETRY_MS;
use crate::outcome::{Outcome, StepResult};

/// The terms on which a node asks to join.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Join {
    /// The civil time.
    pub(crate) now: Time,
    pub(crate) invitation: Option<Digest>,
    /// The role that the node must get. Without one, the invitation decides.
    pub(crate) role: Option<NodeRole>,
}

impl Join {
    /// Checks the join without applying it. Returns the member, which keeps its id if it already is
    /// one, and the resulting list.
    pub(crate) fn plan(
        self,
        Joiner { name, peer, address }: Joiner,
        members: &MemberList,
        access: &Access,
    ) -> Result<(ClusterMember, MemberList), RequestError> {
        let Self { now, invitation, role } = self;
        let invited = access.invited_role(invitation);
        let role = role.unwrap_or(invited);
        let known = members.members().find(|member| member.peer == peer).map(|member| member.id);
        invitation.map_or(Ok(()), |hash| access.check_invitation(hash, known, now))?;
        if invitation.is_some() && invited != role {
            return Err(RequestError::Denied(format!(
                "the invitation is not for a {role}; create one with `quorate cluster invite \
                 --role {role}`"
            )));
        }

        members.check_seeded()?;
        let is_rival = |other: &&ClusterMember| other.address == address && Some(other.id) != known;
        if let Some(ClusterMember { id, .. }) = members.members().find(is_rival) {
            return Err(RequestError::Conflict(format!(
                "node {id} already has the address {address} and another key; advertise a different \
                 address, or remove that member first: `quorate cluster member remove {}`",
                id.0
            )));
        }

        let member = ClusterMember { id: known.unwrap_or(members.next_id()), name, peer, address };
        let mut list = members.clone();
        list.admit(member.clone(), role)?;
        // A member that joins again keeps its rights, whatever its invitation.
        let hash = invitation.filter(|_hash| known.is_none());
        if let Some(restriction) = hash.and_then(|it| access.restriction_of(it)) {
            list.restrict(member.id, Arc::clone(restriction))?;
        }
        Ok((member, list))
    }

    pub(super) fn apply(
        self,
        member: ClusterMember,
        membership: &mut Membership,
        access: &mut Access,
    ) -> StepResult {
        let ClusterMember { id: proposed, name, peer, address } = member;
        let (ClusterMember { id, .. }, list) =
            self.plan(Joiner { name, peer, address }, membership.list(), access)?;

        if membership.list().get(id).is_none() {
            // Raft learns of a new member from the entry, before it is applied, so the id must match.
            if id != proposed {
                let what = "the queue of joining nodes".to_owned();
                return Err(RequestError::Busy { what, retry_after_ms: BUSY_RETRY_MS });
            }
            self.invitation.into_iter().for_each(|hash| access.use_invitation(hash, id));
        }
        membership.store(list);
        Ok(Outcome::Joined(id))
    }
}
