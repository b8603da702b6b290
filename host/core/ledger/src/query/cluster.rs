//! Queries on tokens, invitations, and nodes that join, are restricted or are drained.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_types::ErrorCode;
use quorate_types::access::{AccessList, AuditDetail, AuditRecord, Joiner, TokenInfo, ValidTokens};
use quorate_types::member::NodeRole;
use quorate_types::problem::{ASK_A_SERVER, PERMISSION_DENIED};
use quorate_types::restriction::Restriction;
use quorate_types::service::NodePhase;
use quorate_types::{Digest, GroupId, Index, NodeId, RequestError, Time};

use crate::command::{ClusterCommand, ClusterMember};
use crate::ledger::Ledger;
use crate::system::joining::Join;
use crate::system::records::Agent;

impl Ledger {
    /// Looks up a token by the hash of its secret. The token may have expired.
    pub fn token(&self, hash: &Digest) -> Option<TokenInfo> {
        self.system.tables().access.token(hash).cloned()
    }

    /// The capabilities of the token with this hash, if the token may only call.
    pub fn token_capabilities(&self, hash: &Digest) -> Option<Arc<BTreeSet<String>>> {
        self.system.tables().access.capabilities_of(hash).cloned()
    }

    /// All tokens and invitations.
    pub fn access_list(&self) -> AccessList {
        self.system.tables().access.list()
    }

    /// The time at which the last complete backup was taken, if a client has recorded one.
    pub fn last_backup(&self) -> Option<Time> {
        self.system.tables().backups.last()
    }

    /// Returns the latest audit entries with their actors, newest first.
    pub fn audit_records(&self, most: usize) -> Vec<AuditRecord> {
        self.audit(most)
            .into_iter()
            .map(|entry| self.system.tables().audit.with_actor(entry))
            .collect()
    }

    /// Like [`Self::audit_records`], with the node through which each change came.
    pub fn audit_details(&self, most: usize) -> Vec<AuditDetail> {
        self.audit_records(most)
            .into_iter()
            .map(|record| self.system.tables().audit.with_node(record))
            .collect()
    }

    /// The log index at which a token was last revoked, from feature level 23 on.
    pub fn last_revocation(&self) -> Option<Index> {
        self.system.tables().access.last_revocation()
    }

    /// The present tokens, if any token has been revoked.
    pub fn valid_tokens(&self) -> Option<ValidTokens> {
        self.system.tables().access.valid_tokens()
    }

    /// The error for a restricted node that exceeds its rights. It names a server to ask instead.
    pub fn denial(&self, node: NodeId, restriction: &Restriction, reason: &str) -> RequestError {
        let records = self.member_list().servers().filter_map(|server| self.node(server.id));
        let example = records.min_by_key(|record| record.down.is_some()).map(|record| {
            let address = record.api.as_ref().map(|url| format!(" at {url}")).unwrap_or_default();
            format!(", such as {}{address}", record.id)
        });
        RequestError::Denied(ErrorCode::AskAServer.mark(&format!(
            "{PERMISSION_DENIED}node {node} is restricted to the role worker in {restriction}, but \
             {reason}; {ASK_A_SERVER}{}",
            example.unwrap_or_default()
        )))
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
        let member = self.plan_join(Join { now, invitation, role: None }, joiner)?;
        Ok(ClusterCommand::Join(invitation, member))
    }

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
        let join = Join { now, invitation, role: Some(NodeRole::Worker) };
        let member = self.plan_join(join, joiner)?;
        Ok(match invitation {
            Some(_hash) => ClusterCommand::Join(invitation, member),
            None => ClusterCommand::JoinWorker(member),
        })
    }

    fn plan_join(&self, join: Join, joiner: Joiner) -> Result<ClusterMember, RequestError> {
        let (member, _list) =
            join.plan(joiner, self.member_list(), &self.system.tables().access)?;
        Ok(member)
    }

    /// Returns whether a node is drained, is stopping, or takes work.
    pub fn phase(&self, node: NodeId) -> NodePhase {
        self.system.tables().drains.phase(node)
    }

    /// Returns whether a move to `node` would take an external worker away from a drain.
    pub fn can_leave_for(&self, agent: &Agent, node: NodeId) -> bool {
        agent.can_leave_for(node, &self.system.tables().drains, self.feature_level())
    }

    /// Returns whether the node is drained or stopping.
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.system.tables().drains.is_drained(node)
    }

    /// The nodes that are drained or stopping.
    pub fn drained(&self) -> impl Iterator<Item = NodeId> {
        self.system.tables().drains.nodes()
    }

    /// Returns whether a hosted agent gets no new work because its node is drained.
    pub fn is_draining(&self, agent: &Agent) -> bool {
        self.system.tables().drains.is_draining(agent)
    }

    /// Returns whether a member may become a voter of the group without an operator.
    pub fn may_promote(&self, group: GroupId, node: NodeId) -> bool {
        self.system.tables().voters.may_promote(group, node)
    }
}
