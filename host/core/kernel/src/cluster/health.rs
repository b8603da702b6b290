//! Partition detection, and whether each group has a leader that this node can use.
//!
//! Raft remembers a leader until it hears of another, and a minority never does. Health is
//! therefore derived from the links that the failure detector probes, which depend on no policy.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_membership::Link;
use quorate_types::health::{ClusterEventKind, QuorumLoss};
use quorate_types::{GroupId, NodeId, Time};

pub use self::report::HealthGauges;
use super::Cluster;
use crate::context::Ctx;
use crate::io::Effect;

/// The time for which links must differ from the last report before the next one. Links fail and
/// recover one by one, and a busy peer can miss a round of probes.
const SETTLE: Duration = Duration::from_millis(600);
/// A node stays ready for this long without a leader, if a quorum is there to elect one. That is
/// ten election timeouts.
const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// Both times are this much longer if the cluster spans sites.
const ACROSS_SITES: u32 = 3;
/// A starting node waits this long for a quorum before it reports a partition.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
struct Partition {
    unreachable: BTreeSet<NodeId>,
    quorum: bool,
}

#[derive(Debug)]
pub(super) struct Health {
    reported: Option<Partition>,
    /// Set while the links differ from `reported`.
    report_at: Option<Time>,
    /// The end of the startup grace, until this node has seen a quorum.
    quiet_until: Option<Time>,
    /// The groups that can serve, each with the end of its grace if it is electing a leader.
    serving: BTreeMap<GroupId, Option<Time>>,
    readiness: Result<(), String>,
    check_at: Option<Time>,
    gauges: Arc<HealthGauges>,
}

impl Health {
    pub(super) fn new(now: Time) -> Self {
        Self {
            reported: None,
            report_at: None,
            quiet_until: Some(now + STARTUP_GRACE),
            serving: BTreeMap::new(),
            readiness: Err("the node is starting".to_owned()),
            check_at: Some(now),
            gauges: Arc::default(),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.check_at
    }

    pub(super) fn is_serving(&self, group: GroupId) -> bool {
        self.serving.contains_key(&group)
    }

    /// Makes the next tick check again, after a link, a leader or the membership changed.
    pub(super) fn invalidate(&mut self, now: Time) {
        self.check_at = Some(now);
    }
}

impl Cluster {
    /// Checks that every group has a leader or is about to elect one, that a worker's copy of the
    /// state is current, and that the labels are committed. The error gives the reason.
    pub(crate) fn check_leaders(&self) -> Result<(), String> {
        self.mirror.iter().try_for_each(super::mirror::Mirror::check_fresh)?;
        self.health.readiness.clone()?;
        self.autopilot.check_labels()
    }

    /// A group's leader, unless this node has lost that leader or the group's quorum.
    pub(super) fn live_leader(&self, cx: &Ctx<'_>, group: GroupId) -> Option<NodeId> {
        let leader = cx.state.leader(group)?;
        let is_relayed = self.gossip.is_relayed(leader) && self.link(cx, leader) == Link::Relayed;
        let is_usable = is_relayed || !self.is_lost(cx, leader);
        (is_usable && self.quorum_loss(cx, group).is_none()).then_some(leader)
    }

    /// Whether this node can reach a leader of the system group that has its quorum.
    pub(crate) fn has_quorum(&self, cx: &Ctx<'_>) -> bool {
        self.live_leader(cx, GroupId::SYSTEM).is_some()
    }

    pub(super) fn tick_health(&mut self, cx: &mut Ctx<'_>) {
        let now = cx.now.mono;
        if self.health.check_at.is_none_or(|at| at > now) {
            return;
        }
        let scale = if cx.config.spans_sites { ACROSS_SITES } else { 1 };
        self.report_partition(cx, SETTLE * scale);
        self.health.readiness = Ok(());
        for group in cx.config.layout.groups() {
            if let Err(reason) = self.check_group(cx, group, ELECTION_GRACE * scale)
                && self.health.readiness.is_ok()
            {
                self.health.readiness = Err(reason);
            }
        }
        self.publish_leaders(cx);
        self.update_gauges(cx);
        let Health { report_at, quiet_until, serving, .. } = &self.health;
        let timers = serving.values().chain([report_at, quiet_until]);
        self.health.check_at = timers.flatten().min().copied();
    }

    fn check_group(&mut self, cx: &Ctx<'_>, group: GroupId, grace: Duration) -> Result<(), String> {
        let before = self.health.serving.remove(&group);
        if let Some(loss) = self.quorum_loss(cx, group) {
            return Err(format!("{loss}; {}", loss.repair()));
        }
        let until = match (self.live_leader(cx, group), before) {
            (Some(_leader), _) => None,
            (None, Some(None)) => Some(cx.now.mono + grace),
            (None, Some(Some(until))) if cx.now.mono < until => Some(until),
            (None, Some(Some(_)) | None) => {
                return Err(match cx.state.leader(group) {
                    Some(leader) => {
                        format!("{leader}, the leader of group {group}, is unreachable")
                    }
                    None => format!("no leader of group {group} is known"),
                });
            }
        };
        self.health.serving.insert(group, until);
        Ok(())
    }

    fn report_partition(&mut self, cx: &mut Ctx<'_>, settle: Duration) {
        let (now, current) = (cx.now.mono, self.partition(cx));
        let has_quorum = current.as_ref().is_none_or(|partition| partition.quorum)
            && !self.members.voters(GroupId::SYSTEM).is_empty();
        let health = &mut self.health;
        health.quiet_until.take_if(|until| has_quorum || *until <= now);
        if current == health.reported || health.quiet_until.is_some() {
            health.report_at = None;
            return;
        }
        if now < *health.report_at.get_or_insert(now + settle) {
            return;
        }
        let members = cx.config.members.keys().copied();
        let reachable = members.filter(|node| self.link(cx, *node) == Link::Direct).collect();
        let event = match &current {
            Some(Partition { unreachable, quorum }) => {
                let unreachable = unreachable.iter().copied().collect();
                ClusterEventKind::PartitionDetected { reachable, unreachable, quorum: *quorum }
            }
            None => ClusterEventKind::PartitionHealed { reachable },
        };
        if current.is_some() {
            tracing::warn!(at = %cx.config.node, detail = %event, "{}", event.name());
        } else {
            tracing::info!(at = %cx.config.node, detail = %event, "{}", event.name());
        }
        cx.emit(Effect::ClusterEvent(event));
        (self.health.reported, self.health.report_at) = (current, None);
    }

    /// The partition that the links show now. Stopped members alone are none while a quorum remains.
    fn partition(&self, cx: &Ctx<'_>) -> Option<Partition> {
        let members = cx.config.members.keys().copied();
        let unreachable: BTreeSet<NodeId> =
            members.filter(|node| self.link(cx, *node) != Link::Direct).collect();
        let can_vote = |node| matches!(self.link(cx, node), Link::Direct | Link::Relayed);
        let has_quorum =
            |group| QuorumLoss::of(group, &self.members.voters(group), can_vote).is_none();
        let quorum = cx.config.layout.groups().all(has_quorum);
        let is_cut = unreachable.iter().any(|node| self.link(cx, *node) != Link::Absent);
        (is_cut || !quorum).then_some(Partition { unreachable, quorum })
    }

    /// A voter that answers through a relay can still vote for that relay.
    fn quorum_loss(&self, cx: &Ctx<'_>, group: GroupId) -> Option<QuorumLoss> {
        let can_vote = |node| !self.is_lost(cx, node) || self.link(cx, node) == Link::Relayed;
        QuorumLoss::of(group, &self.members.voters(group), can_vote)
    }

    /// Whether a node is stopped, or has been unreachable for long enough to be reported.
    fn is_lost(&self, cx: &Ctx<'_>, node: NodeId) -> bool {
        match self.link(cx, node) {
            Link::Direct => false,
            Link::Absent => true,
            Link::Relayed | Link::Cut => {
                self.health.reported.as_ref().is_some_and(|cut| cut.unreachable.contains(&node))
            }
        }
    }

    /// A joining node can be connected to a leader that its member list does not have yet.
    fn link(&self, cx: &Ctx<'_>, node: NodeId) -> Link {
        let is_connected = node == cx.config.node || cx.state.connected.contains(&node);
        self.gossip.link(node).unwrap_or(if is_connected { Link::Direct } else { Link::Absent })
    }
}
