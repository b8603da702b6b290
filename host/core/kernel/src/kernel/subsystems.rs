//! The subsystems, and the questions about the node that several of them answer together.

use quorate_types::doctor::DrainProgress;

use crate::agents::Agents;
use crate::cluster::Cluster;
use crate::context::{Ctx, NodeState};
use crate::leader::Leader;
use crate::plugins::Plugins;
use crate::request::Requests;
use crate::routing::Routing;
use crate::streams::Streams;
use crate::swarms::Swarms;

pub(super) struct Subsystems {
    pub(super) requests: Requests,
    pub(super) agents: Agents,
    pub(super) leader: Leader,
    pub(super) cluster: Cluster,
    pub(super) plugins: Plugins,
    pub(super) routing: Routing,
    pub(super) streams: Streams,
    pub(super) swarms: Swarms,
}

impl Subsystems {
    pub(super) fn ready(&self, state: &NodeState) -> Result<(), String> {
        Err(if state.is_removed() {
            "this node was removed from the cluster".to_owned()
        } else if state.is_stopping {
            "this node is stopping".to_owned()
        } else if state.disk.full && !self.cluster.is_last_reader(state) {
            "this node's disk is full; free some space for its data directory".to_owned()
        } else if state.disk.hung {
            "this node's disk does not complete its writes; check the device".to_owned()
        } else if let Err(reason) = self.cluster.check_leaders() {
            reason
        } else if state.view.system().needs_initial_raise() {
            self.cluster.initial_raise_status(state.view.system().feature_level())
        } else if self.agents.node_incarnation().is_none() {
            "this node's registration is not committed yet".to_owned()
        } else if !self.plugins.is_caught_up() {
            "this node is catching up: it has not loaded the active policy yet".to_owned()
        } else if !state.view.member_list().is_seeded() {
            "the new cluster's member list is not committed yet".to_owned()
        } else if self.cluster.awaits_clock_repair() {
            "the cluster's time is ahead of the clocks, and is being corrected".to_owned()
        } else {
            return Ok(());
        })
    }

    /// The work that is left, if this node is drained or stopping.
    pub(super) fn drain_progress(&self, cx: &Ctx<'_>) -> Option<DrainProgress> {
        // A drained node still takes calls, so waiting for the later ones might never end.
        let until =
            if cx.state.is_stopping { cx.now.mono } else { self.cluster.drained_since()? };
        let entered = self.routing.started_by(cx, until);
        Some(self.agents.drain_progress(cx, entered, self.cluster.has_quorum(cx)))
    }
}
