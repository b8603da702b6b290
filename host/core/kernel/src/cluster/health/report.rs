//! This node's account of its own health, for `quorate doctor` and the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_membership::Link;
use quorate_types::doctor::{BlobFacts, NodeFacts, Resources};
use quorate_types::rotation::SecretReport;
use quorate_types::{Digest, GroupId, NodeId};

use crate::cluster::Cluster;
use crate::context::Ctx;

/// The fewest voters that tolerate a failure.
const VOTERS_TOLERANT: usize = 3;

/// The gauges that alerts rely on. They are rebuilt only when a link, a leader, the membership or
/// the sample of the machine changes, because the event loop publishes them in every step.
#[derive(Clone, Debug, Default)]
pub struct HealthGauges {
    /// Each group's leader, unless this node has lost that leader or the group's quorum.
    pub leaders: BTreeMap<GroupId, Option<NodeId>>,
    /// The system group's leader, if that is another node.
    pub remote_leader: Option<NodeId>,
    /// The number of each group's voters, once it is known.
    pub voters: BTreeMap<GroupId, usize>,
    /// The number of voters that each group should have.
    pub voters_wanted: usize,
    /// The number of tasks that a shard's archive may have.
    pub archived_max: u64,
    /// The number of members that answer only through other members.
    pub links_cut: usize,
    /// The members that this node has lost while no leader can record that in the log.
    pub unrecorded_down: BTreeSet<NodeId>,
    /// The latest sample of the machine.
    pub resources: Resources,
    /// The packs of which this server cannot get a valid copy.
    pub unreadable_packs: Vec<Digest>,
    /// The state of this server's copies of blobs, once it has checked them.
    pub blobs: Option<BlobFacts>,
    /// The cluster secrets that the node uses.
    pub secret: Option<SecretReport>,
}

/// Without a configured number, a cluster that has the servers to tolerate a failure should do so.
fn voters_wanted(cx: &Ctx<'_>) -> usize {
    let has_servers = cx.view.member_list().servers().count() >= VOTERS_TOLERANT;
    cx.config.autopilot.voters.map_or(if has_servers { VOTERS_TOLERANT } else { 1 }, usize::from)
}

impl Cluster {
    pub(crate) fn gauges(&self) -> Arc<HealthGauges> {
        Arc::clone(&self.health.gauges)
    }

    pub(crate) fn on_resources(&mut self, resources: Resources) {
        self.vitals.set_own_space(resources.disk);
        Arc::make_mut(&mut self.health.gauges).resources = resources;
    }

    pub(crate) fn on_secret_report(&mut self, report: SecretReport) {
        Arc::make_mut(&mut self.health.gauges).secret = Some(report);
    }

    pub(crate) fn on_unreadable_packs(&mut self, packs: Vec<Digest>) {
        Arc::make_mut(&mut self.health.gauges).unreadable_packs = packs;
    }

    pub(crate) fn on_blob_facts(&mut self, facts: BlobFacts) {
        Arc::make_mut(&mut self.health.gauges).blobs = Some(facts);
    }

    pub(super) fn update_gauges(&mut self, cx: &Ctx<'_>) {
        let groups = || cx.config.layout.groups();
        let voters = groups().map(|group| (group, self.members.voters(group).len()));
        let (relayed, mut down): (BTreeSet<_>, _) =
            self.unreachable(cx).partition(|node| self.link(cx, *node) == Link::Relayed);
        if self.live_leader(cx, GroupId::SYSTEM).is_some() {
            down.clear();
        }
        self.health.gauges = Arc::new(HealthGauges {
            secret: self.health.gauges.secret.clone(),
            leaders: groups().map(|group| (group, self.live_leader(cx, group))).collect(),
            remote_leader: self.live_leader(cx, GroupId::SYSTEM).filter(|it| *it != cx.config.node),
            voters: voters.filter(|(_group, count)| *count > 0).collect(),
            voters_wanted: voters_wanted(cx),
            archived_max: cx.config.archive.tasks_max,
            links_cut: relayed.len(),
            unrecorded_down: down,
            resources: self.health.gauges.resources.clone(),
            unreadable_packs: self.health.gauges.unreadable_packs.clone(),
            blobs: self.health.gauges.blobs.clone(),
        });
    }

    pub(crate) fn facts(&self, cx: &Ctx<'_>, ready: Result<(), String>) -> NodeFacts {
        let (node, list) = (cx.config.node, cx.view.member_list());
        NodeFacts {
            node,
            time: cx.now.wall,
            clock_skew_ms: cx.state.clock.skew_ms(),
            disk_full: cx.state.disk.full,
            disk_slow: cx.state.disk.slow,
            resources: self.health.gauges.resources.clone(),
            unreadable_packs: self.health.gauges.unreadable_packs.clone(),
            blobs: self.health.gauges.blobs.clone(),
            secret: self.health.gauges.secret.clone(),
            drain: None,
            not_ready: ready.err(),
            unreachable: self.unreachable(cx).collect(),
            voters_wanted: voters_wanted(cx),
            // Ids are never reused, and the first server has id 1 unless its config says otherwise.
            is_alone: list.next_id() <= NodeId(2),
            work: (!cx.is_worker())
                .then(|| cx.view.stuck_work(cx.cluster_time(), cx.config.archive.tasks_max)),
        }
    }

    fn unreachable(&self, cx: &Ctx<'_>) -> impl Iterator<Item = NodeId> {
        cx.config.members.keys().copied().filter(|node| self.is_lost(cx, *node))
    }
}
