//! The migration that brings a cluster to [`FEATURE_LEVEL_MIN`] before it serves.
//!
//! Every log starts at the first level, and the data of an earlier release can be at any. The ledger
//! replays all of them, but the kernel has one behaviour. So until a node has applied this raise, it
//! is not ready, its requests wait, and it has none of a leader's duties. It proposes only the starts
//! of nodes and the raise itself.
//!
//! Every server asks the leader for the raise, so it depends on no single node, and works under a
//! leader of release 0.1.0 too. A new cluster is one without a member list, which is seeded only
//! after the raise. It has no binary to roll back to, and goes to the highest level that it can.

use std::time::Duration;

use quorate_ledger::FEATURE_LEVEL_MIN;
use quorate_types::member::{MemberRequest, NewLevel};
use quorate_types::view::NodeView;
use quorate_types::{GroupId, NodeId, Request, RequestError, Time};

use super::Cluster;
use crate::context::Ctx;
use crate::frame::{OpResult, OperationError};
use crate::message::{Purpose, Target};

/// The leader waits this long for servers that are not connected, since one of them may be outdated.
const SILENT_SERVER_WAIT: Duration = Duration::from_secs(3);
/// A follower asks later than the leader, so that the audit log usually has one raise.
const FOLLOWER_WAIT: Duration = Duration::from_secs(4);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time for all members to report, and for the raise to commit.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
/// The raise lets the cluster's time go back to the clocks. With a larger difference, the clocks are
/// as likely to be wrong as the log, as with a dead clock battery, so an operator has to decide.
const CORRECTION_MAX: Duration = Duration::from_secs(365 * 86_400);

#[derive(Debug, Default)]
pub(super) struct InitialRaise {
    /// The time at which this node had caught up, and found the level too low.
    needed_since: Option<Time>,
    retry_at: Time,
    wake_at: Option<Time>,
    is_in_flight: bool,
    /// The reason why the last attempt was refused.
    obstacle: Option<String>,
}

impl InitialRaise {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.wake_at
    }

    pub(super) fn on_result(&mut self, cx: &Ctx<'_>, result: OpResult) {
        self.is_in_flight = false;
        self.retry_at = cx.now.mono + RETRY_DELAY;

        if let Err(OperationError::Refused(RequestError::Conflict(reason))) = result
            && cx.view.system().needs_initial_raise()
        {
            self.set_obstacle(reason);
        } else {
            self.obstacle = None;
        }
    }

    fn set_obstacle(&mut self, reason: String) {
        if self.obstacle.as_ref() != Some(&reason) {
            tracing::warn!(reason, "cannot raise the feature level, so this node does not serve");
            self.obstacle = Some(reason);
        }
    }
}

impl Cluster {
    /// Asks for the raise when it is due. Until this node `has_caught_up`, its level may only be
    /// that of a log that it is still replaying.
    pub(crate) fn tick_initial_raise(&mut self, cx: &mut Ctx<'_>, has_caught_up: bool) {
        let raise = &mut self.initial_raise;
        raise.wake_at = None;
        if !cx.view.system().needs_initial_raise() || !has_caught_up || cx.is_worker() {
            return;
        }
        if raise.is_in_flight {
            return;
        }

        let needed_since = *raise.needed_since.get_or_insert(cx.now.mono);
        let due = raise.retry_at.max(needed_since + wait_before_asking(cx));
        if cx.now.mono < due {
            raise.wake_at = Some(due);
            return;
        }
        if let Err(reason) = check_clocks(cx) {
            raise.wake_at = Some(cx.now.mono + RETRY_DELAY);
            return raise.set_obstacle(reason);
        }

        raise.is_in_flight = true;
        let level = MemberRequest::Level(NewLevel { to: Some(FEATURE_LEVEL_MIN) });
        let request = Request::Membership(level);
        cx.request(Purpose::InitialRaise, Target::SYSTEM, request, RAISE_TIMEOUT);
    }

    /// The reason why a node that has not applied the raise is not ready.
    pub(crate) fn initial_raise_status(&self, level: u32) -> String {
        let status = format!(
            "the cluster's feature level is {level}, and nodes serve from level {FEATURE_LEVEL_MIN}"
        );
        match &self.initial_raise.obstacle {
            Some(obstacle) => format!("{status}: {obstacle}"),
            None => format!("{status}: waiting for the leader to raise it"),
        }
    }
}

fn wait_before_asking(cx: &Ctx<'_>) -> Duration {
    if !cx.state.is_elected(GroupId::SYSTEM) {
        return FOLLOWER_WAIT;
    }

    let mut servers = cx.config.members.keys().filter(|node| !cx.is_worker_node(**node));
    let is_connected = |node: &NodeId| *node == cx.config.node || cx.state.connected.contains(node);
    if servers.all(is_connected) { Duration::ZERO } else { SILENT_SERVER_WAIT }
}

fn check_clocks(cx: &Ctx<'_>) -> Result<(), String> {
    let system = cx.view.system();
    let would_set_time_back = system.member_list().is_seeded() && !system.can_set_time_back();
    if !would_set_time_back || super::clock_repair::time_ahead(cx) < CORRECTION_MAX {
        return Ok(());
    }

    let reason = "the cluster's time is over a year ahead of the clocks, and the raise would set it \
                  back; check the machines' clocks, then run: quorate cluster feature-level raise";
    Err(reason.to_owned())
}

/// Chooses the level of the initial raise from the reports of the nodes that have answered.
pub(super) fn choose_level(
    cx: &Ctx<'_>,
    cluster: &Cluster,
    nodes: &[NodeView],
    to: Option<u32>,
) -> Result<u32, String> {
    // An outdated worker node only stops, and can be replaced at any time.
    let servers: Vec<_> = nodes.iter().filter(|view| !cx.is_worker_node(view.node)).collect();
    let outdated = servers.iter().filter(|view| view.knows_level < FEATURE_LEVEL_MIN);
    let outdated: Vec<NodeId> = outdated.map(|view| view.node).collect();
    if !outdated.is_empty() {
        return Err(format!(
            "the binary of {} does not support feature level {FEATURE_LEVEL_MIN}; upgrade it, or \
             stop it",
            list(&outdated)
        ));
    }

    // A server that is alive, but has missed the deadline of its report, may be outdated too.
    let has_reported = |node| servers.iter().any(|view| view.node == node);
    let slow = cx.servers().filter(|node| cluster.is_reachable(cx, *node) && !has_reported(*node));
    let slow: Vec<NodeId> = slow.collect();
    if !slow.is_empty() {
        return Err(format!("{} did not report its supported level in time", list(&slow)));
    }

    let members = cx.view.member_list();
    if !members.is_seeded() {
        return Ok(servers.iter().map(|view| view.knows_level).min().unwrap_or(FEATURE_LEVEL_MIN));
    }
    if cx.config.faults.injected().raise_needs_every_server
        && servers.len() < members.servers().count()
    {
        return Err("a server did not answer".to_owned());
    }
    match to {
        None | Some(FEATURE_LEVEL_MIN) => Ok(FEATURE_LEVEL_MIN),
        Some(_other) => Err(format!(
            "the cluster must go to feature level {FEATURE_LEVEL_MIN} first; run the command \
             without `--to`"
        )),
    }
}

pub(super) fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
