//! Membership requests, and reconciliation of the Raft groups with the member list in the log.
//!
//! If the log has no list, the system group's leader seeds it from its own configuration. Every
//! node adopts the list once applied. Each group's leader adds missing servers as learners and
//! removes learners that are no longer members, so a leader that fails halfway through an admission
//! leaves nothing undone. Voters change only on request, which [`super::autopilot`] may send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{ClusterMember, MemberList, Outcome, Reservation, SystemCommand};
use quorate_types::member::{MemberRequest, NewLeader, NewMember, NewVoters};
use quorate_types::quorum::check_voter_change;
use quorate_types::{GroupId, NodeId, Reply, RequestError, Time};

use super::Cluster;
use crate::context::Ctx;
use crate::io::{ChangeResult, GroupChange, GroupChangeError, MemberInfo, ProposalResult, Ticket};
use crate::message::{Message, PendingId, ToRequests};
use crate::request::Requests;

/// The pause after a reconciliation step, unless Raft reports the group's new members first.
const STEP_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Seed,
    /// Add or remove one learner of this group.
    Learners(GroupId),
}

#[derive(Debug, Default)]
pub(super) struct Members {
    adopted: Arc<MemberList>,
    /// The servers in that list.
    servers: Vec<NodeId>,
    /// The voters and learners of each group, according to this node's Raft log.
    groups: BTreeMap<GroupId, (Vec<NodeId>, Vec<NodeId>)>,
    in_flight: BTreeMap<Ticket, Step>,
    paused: BTreeMap<Step, Time>,
}

impl Members {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.paused.values().min().copied()
    }

    pub(super) fn servers(&self) -> &[NodeId] {
        &self.servers
    }

    pub(super) fn voters(&self, group: GroupId) -> Vec<NodeId> {
        self.groups.get(&group).map(|(voters, _learners)| voters.clone()).unwrap_or_default()
    }

    pub(super) fn learners(&self, group: GroupId) -> Vec<NodeId> {
        self.groups.get(&group).map(|(_voters, learners)| learners.clone()).unwrap_or_default()
    }

    pub(super) fn set_group(&mut self, group: GroupId, voters: Vec<NodeId>, learners: Vec<NodeId>) {
        self.paused.remove(&Step::Learners(group));
        self.groups.insert(group, (voters, learners));
    }

    fn may_start(&self, step: Step) -> bool {
        !self.paused.contains_key(&step) && self.in_flight.values().all(|other| *other != step)
    }

    /// The next change that brings a group closer to the member list.
    fn next_change(&self, list: &MemberList, group: GroupId) -> Option<GroupChange> {
        let (voters, learners) = self.groups.get(&group)?;
        let mut listed = self.servers.iter().copied();
        let missing = listed.find(|id| !voters.contains(id) && !learners.contains(id));
        let removed = || learners.iter().find(|id| list.get(**id).is_none()).copied();
        missing.map(GroupChange::AddLearner).or_else(|| removed().map(GroupChange::RemoveLearner))
    }
}

impl Cluster {
    /// Executes a membership request as the leader of `led`.
    pub(super) fn execute(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        led: GroupId,
        request: MemberRequest,
    ) {
        if !cx.view.member_list().is_seeded() && !matches!(request, MemberRequest::Level(_)) {
            // A new leader seeds the list first. The request waits as if there were no leader.
            return cx.post(ToRequests::NotLeader(id));
        }
        let change = match request {
            MemberRequest::Add(NewMember { id: node, name, peer, address }) => {
                let member = ClusterMember { id: node, name, peer, address: address.to_string() };
                return cx.propose_for(id, SystemCommand::AdmitMember(member));
            }
            MemberRequest::Remove(node) | MemberRequest::ForceRemove(node) => {
                if let Some(group) = self.voter_in(cx, node) {
                    let reason = format!(
                        "node {node} votes in group {group}, or is about to; first set the voters \
                         without it: `quorate cluster voters set A,B,C`. Or stop it: `quorate \
                         cluster member remove` takes away the vote of a node that is down"
                    );
                    return cx.reject(id, RequestError::Conflict(reason));
                }

                // A worker's blobs are mere copies.
                let is_forced = matches!(request, MemberRequest::ForceRemove(_));
                if is_forced || !self.members.servers.contains(&node) {
                    return cx.propose_for(id, SystemCommand::RemoveMember(node));
                }
                GroupChange::Leave(node)
            }
            MemberRequest::Reserve(NewVoters { group, voters }) => {
                return cx
                    .propose_for(id, SystemCommand::ReserveVoters(Reservation { group, voters }));
            }
            MemberRequest::Lead(NewLeader { to: Some(to), .. })
                if cx.view.system().is_drained(to) =>
            {
                let reason = format!(
                    "node {to} is drained; undo that first: `quorate node drain {} --undo`",
                    to.0
                );
                return cx.reject(id, RequestError::Conflict(reason));
            }
            MemberRequest::Lead(NewLeader { to, .. }) => GroupChange::TransferLeadership(to),
            MemberRequest::Voters(change) => return self.set_voters(cx, requests, id, change),
            // The level is chosen once the members have reported what they support.
            MemberRequest::Level(_) => return cx.post(Message::ClusterStatus(id)),
        };
        let ticket = cx.change_group(led, change);
        cx.post(ToRequests::Bind(ticket, id));
    }

    /// Validates a voter change before it reserves anything, since that would outlast a rejection.
    fn set_voters(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        change: NewVoters,
    ) {
        let NewVoters { group, voters } = &change;
        let old: BTreeSet<NodeId> = self.members.voters(*group).into_iter().collect();
        let is_lost = |node| !self.is_reachable(cx, node);
        if let Err(error) = check_voter_change(&old, voters, is_lost) {
            return cx.reject(id, RequestError::Invalid(error.to_string()));
        }
        if let Some(unknown) =
            voters.iter().find(|voter| cx.view.member_list().get(**voter).is_none())
        {
            let reason = format!("{unknown} is not a member of the cluster; add it first");
            return cx.reject(id, RequestError::Conflict(reason));
        }
        if let Some(worker) = voters.iter().find(|voter| cx.view.member_list().is_worker(**voter)) {
            let reason = format!("{worker} is a worker, and never votes; choose among the servers");
            return cx.reject(id, RequestError::Conflict(reason));
        }
        let is_up = |node: &NodeId| *node == cx.config.node || cx.state.connected.contains(node);
        let reason = if let Some(absent) = voters.iter().find(|id| !old.contains(id) && !is_up(id))
        {
            format!("{absent} is not connected; start it, then set the voters again")
        } else if self.voter_changes.values().any(|other| other.group == *group) {
            // This change's reservation would replace the other's.
            format!(
                "the voters of group {group} are being changed; check the result with \
                 `quorate cluster member ls`, then set them again"
            )
        } else {
            return self.reserve_and_change(cx, requests, id, change);
        };
        cx.post(ToRequests::RetryOrReject(id, RequestError::Conflict(reason)));
    }

    /// A group in which `node` votes, or will once a change in flight completes.
    fn voter_in(&self, cx: &Ctx<'_>, node: NodeId) -> Option<GroupId> {
        // A reservation takes precedence, because this node's log of the group may be behind.
        let votes = |group: GroupId, voters: &[NodeId]| match cx.view.member_list().reserved(group)
        {
            Some(reserved) => reserved.contains(&node),
            None => voters.contains(&node),
        };
        let current =
            self.members.groups.iter().find(|(group, (voters, _))| votes(**group, voters));
        let planned = self.voter_changes.values().find(|change| change.voters.contains(&node));
        current.map(|(group, _)| *group).or(planned.map(|change| change.group))
    }

    pub(crate) fn on_requested_change(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        result: ChangeResult,
    ) {
        let voters = self.voter_changes.remove(&id);
        match result {
            Ok(()) => match voters {
                Some(voters) => self.trim_reservation(cx, requests, id, voters),
                None => self.finish_change(cx, requests, id),
            },
            Err(GroupChangeError::NotLeader) => cx.post(ToRequests::NotLeader(id)),
            Err(GroupChangeError::Refused(error)) => cx.reject(id, error),
            // The autopilot pauses before its next attempt, because each one logs a reservation.
            Err(GroupChangeError::NotYet(error)) if requests.member_request(id).is_none() => {
                cx.reject(id, error)
            }
            // For example, a new member becomes a learner only at the next reconciliation.
            Err(GroupChangeError::NotYet(error)) => {
                cx.post(ToRequests::RejectAtDeadline(id, error.clone()));
                cx.post(ToRequests::RetryOrReject(id, error));
            }
        }
    }

    /// Completes a request whose group change has succeeded, and left no reservation to trim.
    fn finish_change(&mut self, cx: &mut Ctx<'_>, requests: &Requests, id: PendingId) {
        let request = requests.member_request(id);
        if let Some(MemberRequest::Remove(node)) = request {
            return cx.propose_for(id, SystemCommand::RemoveMember(*node));
        }
        if let Some(MemberRequest::Lead(transfer)) = request {
            self.on_manual_transfer(cx, transfer);
        }
        cx.reply(id, Reply::Done);
    }

    /// Adopts a changed member list from the ledger, and returns it for the node's configuration.
    pub(crate) fn sync_members(
        &mut self,
        cx: &mut Ctx<'_>,
    ) -> Option<BTreeMap<NodeId, MemberInfo>> {
        let (list, own, known) = (cx.view.member_list(), cx.config.node, &cx.config.members);
        if !list.is_seeded() || Arc::ptr_eq(list, &self.members.adopted) {
            return None;
        }
        let entry =
            |ClusterMember { id, name, peer, address }| (id, MemberInfo { name, peer, address });
        let mut members: BTreeMap<_, _> = list.members().cloned().map(entry).collect();
        if !members.contains_key(&own) {
            if self.members.adopted.get(own).is_some() {
                tracing::warn!(node = %own, "this node was removed from the cluster");
            }
            members.extend(known.get(&own).map(|info| (own, info.clone())));
        }
        self.members.adopted = Arc::clone(list);
        self.members.servers = list.servers().map(|server| server.id).collect();
        let workers = list.workers().iter().copied().chain(cx.is_worker().then_some(own));
        self.gossip.set_workers(workers.collect());
        self.down.retain(|node| members.contains_key(node));
        self.gossip.set_members(cx.now.mono, members.keys().copied().collect());
        self.reported_failed.retain(|node| members.contains_key(node));
        self.health.invalidate(cx.now.mono);
        let added = members.keys().filter(|node| !known.contains_key(node));
        for node in added.filter(|node| cx.state.connected.contains(node)) {
            self.gossip.peer_up(cx.now.mono, *node);
        }
        cx.post(Message::ReachabilityChanged);
        Some(members)
    }

    /// Seeds the member list, or makes at most one learner change in each group that it leads.
    pub(crate) fn reconcile(&mut self, cx: &mut Ctx<'_>) {
        let (members, list) = (&mut self.members, cx.view.member_list());
        members.paused.retain(|_step, until| *until > cx.now.mono);
        members.in_flight.retain(|_ticket, step| match step {
            Step::Seed => cx.state.leads(GroupId::SYSTEM),
            Step::Learners(group) => cx.state.leads(*group),
        });
        if list.is_seeded() {
            for group in cx.config.layout.groups() {
                if cx.state.leads(group)
                    && members.may_start(Step::Learners(group))
                    && let Some(change) = members.next_change(list, group)
                {
                    members.in_flight.insert(cx.change_group(group, change), Step::Learners(group));
                }
            }
        } else if cx.state.leads(GroupId::SYSTEM) && members.may_start(Step::Seed) {
            let member = |(id, MemberInfo { name, peer, address })| ClusterMember {
                id,
                name,
                peer,
                address,
            };
            let seed = cx.config.members.clone().into_iter().map(member).collect();
            let ticket = cx.propose(GroupId::SYSTEM, SystemCommand::SeedMembers(seed));
            members.in_flight.insert(ticket, Step::Seed);
        }
    }

    /// Handles the result of a proposal, and returns whether it was this subsystem's.
    pub(crate) fn on_proposed(
        &mut self,
        cx: &Ctx<'_>,
        ticket: Ticket,
        result: &ProposalResult,
    ) -> bool {
        let is_ours = self.members.in_flight.contains_key(&ticket);
        if is_ours {
            let failed = !matches!(result, Ok((_, Outcome::Done)));
            self.finish_step(cx, ticket, failed.then(|| format!("{result:?}")));
        }
        is_ours
    }

    pub(super) fn finish_step(&mut self, cx: &Ctx<'_>, ticket: Ticket, error: Option<String>) {
        let Some(step) = self.members.in_flight.remove(&ticket) else { return };
        match error {
            None if step == Step::Seed => return,
            // Pause after a success too, because Raft reports the new members a moment later.
            None => {}
            Some(error) => tracing::debug!(?step, error, "membership reconciliation failed"),
        }
        self.members.paused.insert(step, cx.now.mono + STEP_PAUSE);
    }
}
