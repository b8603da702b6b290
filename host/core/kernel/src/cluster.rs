//! Cluster management: liveness, health, membership, automatic voters, draining, the feature level,
//! status, leader balancing, worker nodes and revocations.

mod autopilot;
mod clock_repair;
mod drain;
mod feature_level;
mod feed;
mod health;
mod initial_raise;
mod leader_balance;
mod lease_clock;
mod liveness;
mod membership;
mod metric_shares;
mod mirror;
mod revocations;
mod status;
mod vitals;
mod voter_reservation;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use quorate_membership::Membership;
use quorate_types::member::NewVoters;
use quorate_types::{AgentId, GroupId, NodeId, Reply, Time};

use self::autopilot::Attempts;
use self::drain::Drains;
use self::feed::Feed;
use self::health::Health;
pub use self::health::HealthGauges;
use self::initial_raise::InitialRaise;
use self::leader_balance::LeaderBalance;
use self::liveness::Sweep;
use self::membership::Members;
use self::metric_shares::MetricShares;
use self::mirror::Mirror;
use self::revocations::Revocations;
use self::status::StatusQuery;
use self::vitals::Vitals;
pub use self::workers::Upstream;
use crate::context::Ctx;
use crate::io::{ChangeResult, KernelConfig, Now, Ticket};
use crate::message::{PendingId, ToCluster};
use crate::request::Requests;

pub(crate) struct Cluster {
    gossip: Membership,
    /// The members that were reported suspect or down, and not up since.
    reported_failed: BTreeSet<NodeId>,
    /// The ejections that this node has published.
    ejected: BTreeSet<AgentId>,
    sweep: Sweep,
    metric_shares: MetricShares,
    health: Health,
    members: Members,
    /// Voter changes in flight at this leader, by request.
    voter_changes: BTreeMap<PendingId, NewVoters>,
    autopilot: Attempts,
    drains: Drains,
    initial_raise: InitialRaise,
    vitals: Vitals,
    awaits_clock_repair: bool,
    balance: LeaderBalance,
    status_queries: BTreeMap<PendingId, StatusQuery>,
    /// The members whose status is down, which a leader asks about in every step.
    down: BTreeSet<NodeId>,
    feed: Feed,
    pub(crate) revocations: Revocations,
    /// Present on a worker node.
    mirror: Option<Mirror>,
}

impl Cluster {
    pub(crate) fn new(config: &KernelConfig, now: Now, seed: u64) -> Self {
        Self {
            gossip: liveness::new_gossip(config, now, seed),
            reported_failed: BTreeSet::new(),
            ejected: BTreeSet::new(),
            sweep: Sweep::default(),
            metric_shares: MetricShares::default(),
            health: Health::new(now.mono),
            members: Members::default(),
            voter_changes: BTreeMap::new(),
            autopilot: Attempts::default(),
            drains: Drains::default(),
            initial_raise: InitialRaise::default(),
            vitals: Vitals::default(),
            awaits_clock_repair: false,
            balance: LeaderBalance::default(),
            status_queries: BTreeMap::new(),
            down: BTreeSet::new(),
            feed: Feed::default(),
            revocations: Revocations::default(),
            mirror: config.member.role.is_worker().then(|| Mirror::new(config)),
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let (gossip, members) = (self.gossip.poll_timeout(), self.members.poll_timeout());
        let (health, balance) = (self.health.poll_timeout(), self.balance.poll_timeout());
        [
            gossip,
            members,
            health,
            balance,
            self.autopilot.poll_timeout(),
            self.drains.poll_timeout(),
            self.initial_raise.poll_timeout(),
            self.vitals.poll_timeout(),
            self.feed.poll_timeout(),
            self.revocations.poll_timeout(),
            self.mirror.as_ref().and_then(Mirror::poll_timeout),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub(crate) fn receive(&mut self, cx: &mut Ctx<'_>, requests: &Requests, message: ToCluster) {
        match message {
            ToCluster::Change(id, group, request) => self.execute(cx, requests, id, group, request),
            ToCluster::ListMembers(id) => cx.reply(id, Reply::Members(self.member_views(cx))),
            ToCluster::Workers(message) => self.on_worker_message(cx, message),
            ToCluster::PublishLoad(agent, load) => self.gossip.publish_reading(agent, load),
            ToCluster::Retract(agent) => self.retract(agent),
            ToCluster::PublishWeight(agent, weight) => self.publish_weight(cx, agent, weight),
            ToCluster::StatusReceived(id, result) => self.on_status(cx, requests, id, result),
            ToCluster::VotersReserved(id, result) => self.on_reserved(cx, requests, id, result),
            ToCluster::ReservationTrimmed(id, result) => self.on_trimmed(cx, id, result),
            ToCluster::GrowVoters(id, group) => self.grow_voters(cx, requests, id, group),
            ToCluster::AutopilotFinished(result) => self.autopilot.on_finished(cx, &result),
            ToCluster::Drain(id, node, drain) => self.drain(cx, id, node, drain),
            ToCluster::AwaitDrain(id, node) => self.drains.wait(cx, id, node),
            ToCluster::InitialRaiseFinished(result) => self.initial_raise.on_result(cx, result),
        }
    }

    pub(crate) fn on_group_members(
        &mut self,
        now: Now,
        group: GroupId,
        voters: Vec<NodeId>,
        learners: Vec<NodeId>,
    ) {
        self.balance.on_change(now.mono);
        self.health.invalidate(now.mono);
        self.vitals.invalidate(now.mono);
        self.members.set_group(group, voters, learners);
    }

    /// Handles the result of a group change that this node started without a request.
    pub(crate) fn on_own_change(&mut self, cx: &Ctx<'_>, ticket: Ticket, result: ChangeResult) {
        if !self.balance.on_result(cx, ticket, &result) {
            self.finish_step(cx, ticket, result.err().map(|error| format!("{error:?}")));
        }
    }
}
