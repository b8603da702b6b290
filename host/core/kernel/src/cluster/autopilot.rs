//! Membership changes that need no operator: a leader adds voters to its group, and a node corrects
//! its own address.
//!
//! Voters are added in pairs, so that their number stays odd, and are never removed. Raft declines
//! a learner that has not caught up. A member that an operator passed over stays a learner.

use std::time::Duration;

use quorate_ledger::FEATURE_LEVEL_ACCESS;
use quorate_types::member::NewVoters;
use quorate_types::quorum::VOTERS_MAX;
use quorate_types::{GroupId, NodeId, Reply, Request, RequestError, Time};

use super::Cluster;
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{OpResult, OperationError};
use crate::message::{PendingId, Purpose, Target};
use crate::request::Requests;

/// The pause after a round of requests. Each failed attempt to add voters costs a log entry.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Attempts {
    in_flight: usize,
    paused_until: Option<Time>,
}

impl Attempts {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.paused_until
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
        let is_waiting = self.autopilot.in_flight > 0 || self.autopilot.paused_until.is_some();
        if is_waiting || !cx.supports(FEATURE_LEVEL_ACCESS) {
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
        self.autopilot.in_flight = requests.len();
        for (target, request) in requests {
            cx.request(Purpose::Autopilot, target, request, INTERNAL_TIMEOUT);
        }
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
        let missing = most.checked_sub(voters.len()).filter(|missing| *missing >= 2)?;
        let mut added: Vec<_> =
            self.members.learners(group).into_iter().filter(is_candidate).take(missing).collect();
        added.truncate(added.len() / 2 * 2);
        let may_grow = voters.len() % 2 == 1 && !added.is_empty();
        may_grow.then(|| NewVoters { group, voters: voters.into_iter().chain(added).collect() })
    }
}
