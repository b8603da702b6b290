//! Orders the changes that span members, nodes and their agents.

use std::sync::Arc;

use quorate_types::member::NodeRole;
use quorate_types::{NodeId, RequestError};

use super::System;
use super::context::Ctx;
use super::joining::Join;
use super::nodes::Start;
use super::tables::Tables;
use crate::command::{ClusterCommand, NodeDown, NodeUp};
use crate::limits::clip;
use crate::outcome::{Outcome, StepResult};

/// From this level, the records of removed nodes do not accumulate.
const FEATURE_LEVEL_FORMER_NODES: u32 = 17;

impl System {
    pub(super) fn node_up(&mut self, cx: &mut Ctx<'_>, up: NodeUp) -> StepResult {
        let id = up.node;
        self.membership.list().check_member(id)?;

        match self.nodes.start(up)? {
            Start::Known(incarnation) => Ok(Outcome::NodeUp(incarnation)),
            Start::New(incarnation) => {
                self.agents.retire_with_node(cx, id, "its node started again");
                self.set_stopping(id, false);
                Ok(Outcome::NodeUp(incarnation))
            }
        }
    }

    pub(super) fn node_down(&mut self, cx: &mut Ctx<'_>, down: NodeDown) -> StepResult {
        let NodeDown { node: id, incarnation, reason } = down;
        self.nodes.find(id, incarnation)?;

        let reason = clip(reason);
        if self.nodes.mark_down(id, &reason) {
            self.agents.retire_with_node(cx, id, &format!("its node is down: {reason}"));
            self.set_stopping(id, false);
        }
        Ok(Outcome::Done)
    }

    /// Removes a member and retires its agents. Removing it again has no effect.
    pub(super) fn remove_member(&mut self, cx: &mut Ctx<'_>, id: NodeId) -> StepResult {
        if !self.membership.remove(id)? {
            return Ok(Outcome::Done);
        }

        if cx.level >= FEATURE_LEVEL_FORMER_NODES {
            self.nodes.drop_former(self.membership.list(), id);
        }
        self.set_drained(id, false);
        self.set_stopping(id, false);
        if self.nodes.mark_down(id, "it was removed from the cluster") {
            self.agents.retire_with_node(cx, id, "its node was removed from the cluster");
        }
        Ok(Outcome::Done)
    }

    pub(super) fn change_cluster(
        &mut self,
        cx: &mut Ctx<'_>,
        command: ClusterCommand,
    ) -> StepResult {
        let now = cx.at.civil;
        let membership = &mut self.membership;
        let Tables { access, backups, voters, .. } = Arc::make_mut(&mut self.tables);

        match command {
            ClusterCommand::ChangeAccess(change) => access.change(cx, change),
            ClusterCommand::RecordBackup(taken) => {
                backups.record(now, taken);
                Ok(Outcome::Done)
            }
            ClusterCommand::Join(invitation, member) => {
                Join { now, invitation, role: None }.apply(member, membership, access)
            }
            ClusterCommand::JoinWorker(member) => {
                let join = Join { now, invitation: None, role: Some(NodeRole::Worker) };
                join.apply(member, membership, access)
            }
            ClusterCommand::AdmitWorker(member) => membership.admit_as(member, NodeRole::Worker),
            ClusterCommand::AdmitRestricted(member) => membership.admit_restricted(member),
            ClusterCommand::SetLabels(node, labels) => membership.set_labels(node, labels),
            ClusterCommand::SetAddress(node, address) => membership.set_address(node, address),
            ClusterCommand::Restrict(node, restriction) => {
                membership.restrict(node, restriction)?;
                self.agents.retire_disallowed(cx, node, membership.list());
                Ok(Outcome::Done)
            }
            ClusterCommand::Drain(node, _) if membership.list().get(node).is_none() => {
                Err(RequestError::NotFound(format!("node {node}")))
            }
            ClusterCommand::Drain(node, drained) => {
                self.set_drained(node, drained);
                Ok(Outcome::Done)
            }
            ClusterCommand::Stopping(node, incarnation) => {
                let is_up = self.nodes.find(node, incarnation)?.down.is_none();
                self.set_stopping(node, is_up);
                Ok(Outcome::Done)
            }
            ClusterCommand::ReserveChosen(reservation) => {
                let group = reservation.group;
                membership.reserve_voters(reservation)?;
                voters.choose(group, membership.list().next_id());
                Ok(Outcome::Done)
            }
        }
    }

    pub(super) fn set_drained(&mut self, node: NodeId, drained: bool) {
        if self.tables_mut().drains.set(node, drained) {
            // A drain and its end change which agents are usable, without changing their records.
            self.agents.recheck_roles();
        }
    }

    pub(super) fn set_stopping(&mut self, node: NodeId, stopping: bool) {
        if !stopping && self.agents.faults().injected().stopping_mark_kept {
            return;
        }
        if self.tables_mut().drains.set_stopping(node, stopping) {
            self.agents.recheck_roles();
        }
    }
}
