//! The proposals that a leader makes on its own at each tick, and their results.
//!
//! The reasons in these commands are replicated state, so their wording must not change.

use std::time::Duration;

use quorate_ledger::{Command, Ledger, NodeDown, Outcome, ShardCommand, SystemCommand};
use quorate_types::kv::LeaseId;
use quorate_types::{GroupId, GroupRole, NodeId};

use super::placement::AssignBatch;
use super::{Leader, LedGroup, REPROPOSE_DELAY};
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::io::{ProposalResult, Ticket};
use crate::routing::Routing;

/// The pause after a failed proposal. Without it, retries would spin while a log is reopening.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);
/// Task leases expired by one entry, which keeps it far below `COMMAND_BYTES_MAX`.
const EXPIRE_BATCH: usize = 1024;

#[derive(Debug)]
pub(super) enum Proposal {
    Assign(AssignBatch),
    Adopt,
    NodeDown(NodeId),
    Expire,
    Sweep,
    KvExpire(Vec<LeaseId>),
}

impl Leader {
    pub(crate) fn tick(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, routing: &mut Routing) {
        self.offers.expire(cx.now.mono);
        for group in cx.config.layout.groups() {
            let Some(led) = self.groups.get_mut(&group) else { continue };
            led.paused_until.take_if(|until| *until <= cx.now.mono);
            if led.paused_until.is_some() {
                continue;
            }
            let role = cx.config.layout.role(group);
            if role != GroupRole::Shard {
                led.declare_down(cx, group, cluster);
            }
            if role == GroupRole::System {
                continue;
            }
            led.adopt(cx, group);
            led.expire(cx, group);
            led.sweep(cx, group);
            for batch in self.place_ready(cx, cluster, routing, group) {
                let command = ShardCommand::Assign(batch.assignments.clone());
                if let Some(led) = self.groups.get_mut(&group) {
                    led.propose(cx, group, command, Proposal::Assign(batch));
                }
            }
        }
    }

    pub(crate) fn on_proposed(&mut self, cx: &Ctx<'_>, ticket: Ticket, result: ProposalResult) {
        let found =
            self.groups.values_mut().find_map(|led| Some((led.proposals.remove(&ticket)?, led)));
        let Some((proposal, led)) = found else { return };
        if let Err(error) = &result {
            tracing::debug!(?proposal, ?error, "a leader's proposal failed");
            led.paused_until = Some(cx.now.mono + FAILURE_PAUSE);
        }
        match proposal {
            Proposal::Adopt => led.adopting = false,
            Proposal::Sweep => led.sweeping = false,
            Proposal::NodeDown(node) => {
                _ = led.declaring_down.insert(node, cx.now.mono + REPROPOSE_DELAY)
            }
            Proposal::KvExpire(leases) if result.is_ok() => led.kv_leases.on_expired(&leases),
            // A failed KV expiry, or an earlier one, may still commit. So the leases stay closed to
            // keepalives, and the expiry is proposed until it is applied.
            Proposal::KvExpire(_) | Proposal::Expire => {}
            Proposal::Assign(batch) => {
                let tokens = match result {
                    Ok((_index, Outcome::Assigned(tokens))) => tokens,
                    Ok(_) | Err(_) => Vec::new(),
                };
                led.placement.on_assigned(&mut self.balancer, cx.now.mono, batch, &tokens);
            }
        }
    }
}

impl LedGroup {
    fn propose(
        &mut self,
        cx: &mut Ctx<'_>,
        group: GroupId,
        command: impl Into<Command>,
        proposal: Proposal,
    ) {
        self.proposals.insert(cx.propose(group, command), proposal);
    }

    /// Proposes the failure of nodes that gossip reports down and the ledger does not.
    fn declare_down(&mut self, cx: &mut Ctx<'_>, group: GroupId, cluster: &Cluster) {
        let up = cx.view.nodes().filter(|node| node.down.is_none() && node.id != cx.config.node);
        let down = up.filter(|node| cluster.is_down(node.id));
        let down: Vec<_> = down.map(|node| (node.id, node.incarnation)).collect();
        self.declaring_down.retain(|node, _at| down.iter().any(|(id, _)| id == node));
        for (node, incarnation) in down {
            if self.declaring_down.get(&node).is_none_or(|at| *at <= cx.now.mono) {
                self.declaring_down.insert(node, cx.now.mono + REPROPOSE_DELAY);
                let reason = format!("node {node} is down");
                let command = SystemCommand::NodeDown(NodeDown { node, incarnation, reason });
                self.propose(cx, group, command, Proposal::NodeDown(node));
            }
        }
    }

    /// Proposes one adoption at a time. The next tick after its result finds the remaining ones.
    fn adopt(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        if self.adopting || !self.adoption_stale {
            return;
        }
        let Some(shard) = cx.view.group(group) else { return };
        if let Some(command) = Ledger::adoptions(cx.view.system(), shard).into_iter().next() {
            self.adopting = true;
            self.propose(cx, group, command, Proposal::Adopt);
        } else {
            self.adoption_stale = false;
        }
    }

    fn expire(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        let now = cx.now.mono;
        let expired = [
            (&mut self.lease_timers, "no sign of life from its agent for the lease's term"),
            (&mut self.start_timers, "its agent did not start it within its start timeout"),
            (&mut self.run_timers, "the attempt ran longer than its run timeout"),
        ];
        for (timers, reason) in expired {
            let leases = timers.rearm_expired(now, now + REPROPOSE_DELAY, EXPIRE_BATCH);
            if !leases.is_empty() {
                let command = ShardCommand::Expire { leases, reason: reason.to_owned() };
                self.proposals.insert(cx.propose(group, command), Proposal::Expire);
            }
        }
        let Some(ledger) = cx.view.group(group) else { return };
        let leases = self.kv_leases.take_expired(now, ledger);
        if !leases.is_empty() {
            let command = ShardCommand::KvExpire(leases.clone());
            self.propose(cx, group, command, Proposal::KvExpire(leases));
        }
    }

    /// Proposes an entry that only advances ledger time, when a ledger deadline has passed.
    fn sweep(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        let due = cx.view.group(group).and_then(|ledger| ledger.next_due());
        if !self.sweeping && due.is_some_and(|time| time <= cx.ledger_time(group)) {
            self.sweeping = true;
            self.propose(cx, group, ShardCommand::Sweep, Proposal::Sweep);
        }
    }
}
