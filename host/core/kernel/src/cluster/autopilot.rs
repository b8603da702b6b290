//! Membership changes that need no operator: a leader adds voters to its group and removes workers
//! that stay down, and a node corrects its own address and labels.
//!
//! Voters are added so that their number is odd afterwards, and are never removed. Raft declines a
//! learner that has not caught up. A member that an operator passed over stays a learner.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::member::{MemberRequest, NewVoters, NodeRequest};
use quorate_types::quorum::VOTERS_MAX;
use quorate_types::{GroupId, NodeId, Reply, Request, RequestError, Time};

use super::Cluster;
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{OpResult, OperationError};
use crate::message::{PendingId, Purpose, Target};
use crate::request::Requests;

/// The pause after a round of requests. Each failed attempt to add voters costs a log entry.
const PAUSE: Duration = Duration::from_millis(250);
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Attempts {
    in_flight: usize,
    paused_until: Option<Time>,
    has_unlisted_labels: bool,
    has_ignored_labels: bool,
    /// The time from which each worker has been down, as far as this node could tell.
    down_since: BTreeMap<NodeId, Time>,
    sweep_at: Time,
}

impl Attempts {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let sweep_at = (!self.down_since.is_empty()).then_some(self.sweep_at);
        self.paused_until.into_iter().chain(sweep_at).min()
    }

    pub(super) fn check_labels(&self) -> Result<(), String> {
        if self.has_unlisted_labels {
            Err("this node's labels are not committed yet".to_owned())
        } else {
            Ok(())
        }
    }

    pub(super) fn on_finished(&mut self, cx: &Ctx<'_>, result: &OpResult) {
        self.in_flight -= 1;
        let is_final = matches!(
            result,
            Err(OperationError::Refused(
                RequestError::Invalid(_)
                    | RequestError::TooLarge { .. }
                    | RequestError::NotFound(_)
            ))
        );
        self.paused_until = Some(cx.now.mono + if is_final { INTERNAL_TIMEOUT } else { PAUSE });
        if let Err(error) = result {
            tracing::debug!(?error, "an automatic membership change failed");
        }
    }
}

impl Cluster {
    pub(crate) fn tick_autopilot(&mut self, cx: &mut Ctx<'_>) {
        self.autopilot.paused_until.take_if(|until| *until <= cx.now.mono);
        let (list, labels) = (cx.view.member_list(), &cx.config.member.labels);
        let differ = list.labels(cx.config.node) != labels;
        let are_fixed = list.restrictions().contains_key(&cx.config.node);
        let are_ignored = differ && are_fixed && !labels.is_empty();
        if !std::mem::replace(&mut self.autopilot.has_ignored_labels, are_ignored) && are_ignored {
            tracing::warn!(
                "ignoring this node's own labels, because it is restricted; set them with `quorate \
                 member restrict`"
            );
        }
        self.autopilot.has_unlisted_labels =
            differ && !are_fixed && list.get(cx.config.node).is_some();
        let overdue = self.overdue_workers(cx);
        let is_waiting = self.autopilot.in_flight > 0 || self.autopilot.paused_until.is_some();
        if is_waiting {
            return;
        }
        let groups = cx.config.layout.groups().filter(|group| self.grown(cx, *group).is_some());
        let mut requests: Vec<_> =
            groups.map(|group| (Target::Leader(group), Request::GrowVoters(group))).collect();
        let own = cx.view.member_list().get(cx.config.node);
        if let (Some(own), Some(address)) = (own, &cx.config.autopilot.advertise)
            && own.address != *address
        {
            requests.push((Target::SYSTEM, Request::SetAddress(own.id, address.clone())));
        }
        if self.autopilot.has_unlisted_labels {
            let request = NodeRequest::SetLabels(cx.config.node, labels.clone());
            requests.push((Target::SYSTEM, Request::Nodes(request)));
        }
        for worker in overdue {
            tracing::warn!(%worker, "removing a worker that has been down for too long");
            requests.push((Target::SYSTEM, Request::Membership(MemberRequest::Remove(worker))));
        }
        self.autopilot.in_flight = requests.len();
        for (target, request) in requests {
            cx.request(Purpose::Autopilot, target, request, INTERNAL_TIMEOUT);
        }
    }

    /// The workers that this node, as the system group's leader, should remove now.
    ///
    /// Every server keeps the times, so that a change of leader does not restart them. A server
    /// without a quorum forgets them, because workers cannot register then.
    fn overdue_workers(&mut self, cx: &Ctx<'_>) -> Vec<NodeId> {
        let now = cx.now.mono;
        let limit = cx.config.member.remove_workers_after.filter(|_limit| !cx.is_worker());
        let Some(limit) = limit.filter(|_limit| self.autopilot.sweep_at <= now) else {
            return Vec::new();
        };
        self.autopilot.sweep_at = now + SWEEP_INTERVAL;
        let is_down = |worker: &NodeId| {
            !self.is_reachable(cx, *worker)
                && cx.view.node(*worker).is_none_or(|record| record.down.is_some())
        };
        let workers = cx.view.member_list().workers().iter().copied();
        let down =
            workers.filter(|_worker| self.health.is_serving(GroupId::SYSTEM)).filter(is_down);
        let since =
            |worker| (worker, self.autopilot.down_since.get(&worker).copied().unwrap_or(now));
        self.autopilot.down_since = down.map(since).collect();
        let overdue =
            self.autopilot.down_since.iter().filter(|(_worker, since)| now.since(**since) >= limit);
        overdue
            .map(|(worker, _since)| *worker)
            .filter(|_worker| cx.state.leads(GroupId::SYSTEM))
            .collect()
    }

    /// Chooses the voters when the request executes, since it may have moved to another leader.
    pub(super) fn grow_voters(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        group: GroupId,
    ) {
        let Some(change) = self.grown(cx, group) else { return cx.reply(id, Reply::Done) };
        tracing::info!(%group, voters = ?change.voters, "adding voters");
        self.reserve_and_change(cx, requests, id, change);
    }

    /// The larger set of voters that a group which this node leads could have now.
    fn grown(&self, cx: &Ctx<'_>, group: GroupId) -> Option<NewVoters> {
        let most = usize::from(cx.config.autopilot.voters?).min(VOTERS_MAX);
        if !cx.state.leads(group) || self.voter_changes.values().any(|other| other.group == group) {
            return None;
        }
        let (voters, system) = (self.members.voters(group), cx.view.system());
        let is_candidate = |node: &NodeId| {
            system.member_list().get(*node).is_some()
                && system.node(*node).is_some_and(|record| record.down.is_none())
                && system.may_promote(group, *node)
                && !system.is_drained(*node)
                && self.is_reachable(cx, *node)
        };
        let missing = most.checked_sub(voters.len()).filter(|missing| *missing > 0)?;
        let mut added: Vec<_> =
            self.members.learners(group).into_iter().filter(is_candidate).take(missing).collect();
        if (voters.len() + added.len()).is_multiple_of(2) {
            added.pop();
        }
        let may_grow = !voters.is_empty() && !added.is_empty();
        may_grow.then(|| NewVoters { group, voters: voters.into_iter().chain(added).collect() })
    }
}
