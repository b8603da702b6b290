//! Queries on tokens, invitations, and nodes that join or are drained.

use quorate_types::access::{AccessList, AuditRecord, Joiner, TokenInfo};
use quorate_types::{Digest, GroupId, NodeId, RequestError, Time};

use crate::command::ClusterCommand;
use crate::ledger::Ledger;
use crate::system::Agent;

impl Ledger {
    /// Looks up a token by the hash of its secret. The token may have expired.
    pub fn token(&self, hash: &Digest) -> Option<TokenInfo> {
        self.system.token(hash).cloned()
    }

    /// All tokens and invitations.
    pub fn access_list(&self) -> AccessList {
        self.system.access_list()
    }

    /// Returns the latest audit entries with their actors, newest first.
    pub fn audit_records(&self, most: usize) -> Vec<AuditRecord> {
        self.audit(most).into_iter().map(|entry| self.system.with_actor(entry)).collect()
    }

    /// Returns the command that admits a node. A leader checks this first, so that a peer without a
    /// valid invitation cannot make it write to the log.
    ///
    /// # Errors
    /// `Denied` if the invitation is not valid at `now`, or the error of admitting the member.
    pub fn join(
        &self,
        now: Time,
        invitation: Option<Digest>,
        joiner: Joiner,
    ) -> Result<ClusterCommand, RequestError> {
        let (member, _list) = self.system.plan_join(now, invitation, joiner)?;
        Ok(ClusterCommand::Join(invitation, member))
    }

    /// Returns whether the node is marked as drained.
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.system.is_drained(node)
    }

    /// The nodes that are marked as drained.
    pub fn drained(&self) -> impl Iterator<Item = NodeId> {
        self.system.tables.drained.keys().copied()
    }

    /// Returns whether a hosted agent gets no new work because its node is drained.
    pub fn is_draining(&self, agent: &Agent) -> bool {
        self.system.is_draining(agent)
    }

    /// Returns whether a member may become a voter of the group without an operator.
    pub fn may_promote(&self, group: GroupId, node: NodeId) -> bool {
        self.system.may_promote(group, node)
    }
}
