//! The feature level: the set of features that every member is known to support.
//!
//! The level is raised once all members report support, either on request or by the first leader of
//! a new cluster, which has no older binary to roll back to. It is never lowered. A binary below
//! the level halts at the entry or snapshot that raises it, so an outdated member or a silent server
//! blocks the raise and is named in the error.

use std::time::Duration;

use quorate_ledger::SystemCommand;
use quorate_types::member::{MemberRequest, NewLevel};
use quorate_types::view::NodeView;
use quorate_types::{GroupId, NodeId, Reply, Request, RequestError, Time};

use super::Cluster;
use crate::context::{Ctx, NodeState};
use crate::frame::{OpResult, OperationError};
use crate::message::{Message, PendingId, Purpose, Target};
use crate::request::Requests;

/// The pause between initial raises, since a new cluster's members may start one by one.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// For this long after its start, a node is not ready until the initial raise is done. Earlier
/// requests would be served at the lowest level.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The time for all members to report and for the raise to commit.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum InitialRaise {
    /// This node did not seed the cluster, or has finished.
    #[default]
    Idle,
    DueAt(Time),
    InFlight,
}

#[derive(Debug, Default)]
pub(super) struct Bootstrap {
    raise: InitialRaise,
    in_grace_period: bool,
}

impl Bootstrap {
    pub(super) fn on_seeded(&mut self) {
        self.raise = InitialRaise::DueAt(Time::ZERO);
    }

    pub(super) fn on_raised(&mut self, cx: &Ctx<'_>, result: OpResult) {
        if self.raise != InitialRaise::InFlight {
            return;
        }
        self.raise = match result {
            Err(OperationError::Refused(
                RequestError::Timeout(_) | RequestError::Unavailable(_),
            ))
            | Err(OperationError::NotLeader(_)) => InitialRaise::DueAt(cx.now.mono + RETRY_DELAY),
            Err(OperationError::Refused(error)) => {
                tracing::warn!(%error, "cannot raise the new cluster's feature level");
                InitialRaise::Idle
            }
            Ok(_) => InitialRaise::Idle,
        };
    }
}

/// Starts a raise by asking every member which level it supports.
pub(super) fn raise(cx: &mut Ctx<'_>, id: PendingId, to: Option<u32>) {
    let current = cx.view.system().feature_level();
    match to {
        Some(level) if level < current => {
            let reason = format!("the feature level is {current} and is never lowered");
            cx.reject(id, RequestError::Conflict(reason));
        }
        Some(level) if level == current => cx.reply(id, Reply::Done),
        Some(_) | None => cx.post(Message::ClusterStatus(id)),
    }
}

impl Cluster {
    pub(super) fn finish_raise(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        to: Option<u32>,
        nodes: &[NodeView],
    ) {
        // A worker that is away has no log to halt, and checks the level when it returns.
        let members = cx.view.member_list().servers().map(|member| member.id);
        let silent = members.filter(|id| nodes.iter().all(|view| view.node != *id)).collect();
        let current = cx.view.system().feature_level();
        match choose_level(nodes, silent, current, to) {
            Ok(level) if level == current => cx.reply(id, Reply::Done),
            Ok(level) => {
                tracing::info!(from = current, to = level, "raising the feature level");
                cx.propose_for(id, SystemCommand::RaiseFeatureLevel(level));
            }
            Err(Blocker { reason, is_transient }) => {
                if is_transient && requests.has_purpose(id, Purpose::RaiseInitialLevel) {
                    self.bootstrap.raise = InitialRaise::DueAt(cx.now.mono + RETRY_DELAY);
                }
                cx.reject(id, RequestError::Conflict(reason));
            }
        }
    }

    pub(crate) fn is_bootstrapping(&self, state: &NodeState) -> bool {
        // Only the first leader raises the level, so every other node must see it in the log.
        let system = state.view.system();
        let is_raised = system.feature_level() > 1 || system.supported_level() == 1;
        let is_done = system.member_list().is_seeded()
            && is_raised
            && self.bootstrap.raise == InitialRaise::Idle;
        state.config.raise_level_on_bootstrap && self.bootstrap.in_grace_period && !is_done
    }

    pub(crate) fn tick_bootstrap(&mut self, cx: &mut Ctx<'_>) {
        self.bootstrap.in_grace_period = cx.now.mono < Time::ZERO + GRACE_PERIOD;
        let (InitialRaise::DueAt(at), true) =
            (self.bootstrap.raise, cx.view.member_list().is_seeded())
        else {
            return;
        };
        if !cx.config.raise_level_on_bootstrap || !cx.state.leads(GroupId::SYSTEM) {
            self.bootstrap.raise = InitialRaise::Idle;
        } else if at <= cx.now.mono {
            self.bootstrap.raise = InitialRaise::InFlight;
            let request = Request::Membership(MemberRequest::Level(NewLevel { to: None }));
            cx.request(Purpose::RaiseInitialLevel, Target::SYSTEM, request, RAISE_TIMEOUT);
        }
    }
}

#[derive(Debug)]
struct Blocker {
    reason: String,
    /// Whether the only problem is a silent member, which may still start.
    is_transient: bool,
}

fn choose_level(
    nodes: &[NodeView],
    silent: Vec<NodeId>,
    current: u32,
    to: Option<u32>,
) -> Result<u32, Blocker> {
    if !silent.is_empty() {
        let reason = format!(
            "{} did not answer, and raising the feature level requires every member; start it, or \
             remove it permanently: quorate cluster member remove",
            join(&silent)
        );
        return Err(Blocker { reason, is_transient: true });
    }
    let lowest = nodes.iter().map(|view| view.knows_level).min().unwrap_or(current);
    let highest = nodes.iter().map(|view| view.knows_level).max().unwrap_or(current);
    let wanted = to.unwrap_or(if lowest > current { lowest } else { highest });
    if wanted <= lowest {
        return Ok(wanted.max(current));
    }
    let behind = nodes.iter().filter(|view| view.knows_level < wanted);
    let behind: Vec<NodeId> = behind.map(|view| view.node).collect();
    let reason = format!(
        "the binary of {} supports feature level {lowest} at most, not {wanted}; upgrade it, \
         then run: quorate cluster feature-level raise",
        join(&behind)
    );
    Err(Blocker { reason, is_transient: false })
}

fn join(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn node(node: u64, supported: u32) -> NodeView {
        let (groups, policies) = (Vec::new(), BTreeMap::new());
        NodeView { node: NodeId(node), groups, feature_level: 1, knows_level: supported, policies }
    }

    fn blocker(nodes: &[NodeView], silent: &[u64], to: Option<u32>) -> String {
        let silent = silent.iter().copied().map(NodeId).collect();
        choose_level(nodes, silent, 1, to).expect_err("blocked").reason
    }

    #[test]
    fn level_is_raised_to_the_highest_common_level() {
        let all = [node(1, 3), node(2, 2), node(3, 3)];
        let raised =
            |nodes: &[NodeView], current, to| choose_level(nodes, Vec::new(), current, to).ok();
        assert_eq!(raised(&all, 1, None), Some(2), "the highest common level");
        assert_eq!(raised(&all, 2, Some(2)), Some(2));
        assert_eq!(raised(&[node(1, 1)], 1, None), Some(1), "nothing to raise");
    }

    #[test]
    fn outdated_and_silent_members_are_named() {
        let reason = blocker(&[node(1, 2), node(2, 1), node(3, 1)], &[], None);
        assert!(
            reason.starts_with("the binary of n2, n3") && reason.contains("level 1 at most, not 2")
        );
        let reason = blocker(&[node(1, 2)], &[], Some(4));
        assert!(reason.contains("n1") && reason.contains("not 4"), "{reason}");
        let reason = blocker(&[node(1, 2)], &[2, 3], None);
        assert!(
            reason.contains("n2, n3 did not answer") && reason.contains("member remove"),
            "{reason}"
        );
    }
}
