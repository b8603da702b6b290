//! Raises the feature level: the version of the replicated rules that the cluster has agreed on.
//!
//! The level is never lowered. A binary below the level halts at the entry or snapshot that raises
//! it, so an outdated member blocks the raise and is named in the error. A silent server may be
//! outdated too. It blocks every raise except the [initial one](super::initial_raise), without
//! which the cluster could not even remove that server.

use quorate_ledger::SystemCommand;
use quorate_types::view::NodeView;
use quorate_types::{NodeId, Reply, RequestError};

use super::Cluster;
use super::initial_raise::{self, list};
use crate::context::Ctx;
use crate::message::PendingId;

/// Proposes the raise, or refuses it, after the connected nodes have reported their status.
pub(super) fn decide(
    cx: &mut Ctx<'_>,
    cluster: &Cluster,
    id: PendingId,
    to: Option<u32>,
    nodes: &[NodeView],
) {
    let current = cx.view.system().feature_level();
    let chosen = if cx.view.system().needs_initial_raise() {
        initial_raise::choose_level(cx, cluster, nodes, to)
    } else {
        choose_level(nodes, &silent_servers(cx, nodes), current, to)
    };

    match chosen {
        Ok(level) if level == current => cx.reply(id, Reply::Done),
        Ok(level) => {
            tracing::info!(from = current, to = level, "raising the feature level");
            cx.propose_for(id, SystemCommand::RaiseFeatureLevel(level));
        }
        Err(reason) => cx.reject(id, RequestError::Conflict(reason)),
    }
}

/// A worker node that is away has no log to halt, and checks the level when it returns.
fn silent_servers(cx: &Ctx<'_>, nodes: &[NodeView]) -> Vec<NodeId> {
    let servers = cx.view.member_list().servers().map(|server| server.id);
    servers.filter(|id| nodes.iter().all(|view| view.node != *id)).collect()
}

fn choose_level(
    nodes: &[NodeView],
    silent: &[NodeId],
    current: u32,
    to: Option<u32>,
) -> Result<u32, String> {
    match to {
        Some(level) if level == current => return Ok(current),
        Some(level) if level < current => {
            return Err(format!("the feature level is {current} and is never lowered"));
        }
        Some(_) | None => {}
    }
    if !silent.is_empty() {
        return Err(format!(
            "{} did not answer, and raising the feature level requires every member; start it, or \
             remove it permanently: quorate cluster member remove",
            list(silent)
        ));
    }

    let lowest = nodes.iter().map(|view| view.knows_level).min().unwrap_or(current);
    let highest = nodes.iter().map(|view| view.knows_level).max().unwrap_or(current);
    let wanted = to.unwrap_or(if lowest > current { lowest } else { highest });
    if wanted <= lowest {
        return Ok(wanted.max(current));
    }

    let behind = nodes.iter().filter(|view| view.knows_level < wanted);
    let behind: Vec<NodeId> = behind.map(|view| view.node).collect();
    Err(format!(
        "the binary of {} supports feature level {lowest} at most, not {wanted}; upgrade it, \
         then run: quorate cluster feature-level raise",
        list(&behind)
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn node(node: u64, supported: u32) -> NodeView {
        let (groups, policies) = (Vec::new(), BTreeMap::new());
        NodeView { node: NodeId(node), groups, feature_level: 30, knows_level: supported, policies }
    }

    fn refusal(nodes: &[NodeView], silent: &[NodeId], to: Option<u32>) -> String {
        choose_level(nodes, silent, 30, to).expect_err("refused")
    }

    #[test]
    fn level_is_raised_to_the_highest_common_level() {
        let all = [node(1, 33), node(2, 32), node(3, 33)];
        assert_eq!(choose_level(&all, &[], 30, None), Ok(32));
        assert_eq!(choose_level(&all, &[], 30, Some(31)), Ok(31));
        assert_eq!(choose_level(&[node(1, 30)], &[], 30, None), Ok(30), "nothing to raise");
    }

    #[test]
    fn level_is_never_lowered() {
        assert!(refusal(&[node(1, 31)], &[], Some(29)).contains("never lowered"));
        assert_eq!(choose_level(&[node(1, 31)], &[NodeId(2)], 30, Some(30)), Ok(30));
    }

    #[test]
    fn outdated_and_silent_members_are_named() {
        let reason = refusal(&[node(1, 31), node(2, 30), node(3, 30)], &[], None);
        assert!(reason.starts_with("the binary of n2, n3"), "{reason}");
        assert!(reason.contains("level 30 at most, not 31"), "{reason}");

        let reason = refusal(&[node(1, 31)], &[], Some(34));
        assert!(reason.contains("n1") && reason.contains("not 34"), "{reason}");

        let reason = refusal(&[node(1, 31)], &[NodeId(2), NodeId(3)], None);
        assert!(reason.contains("n2, n3 did not answer"), "{reason}");
        assert!(reason.contains("member remove"), "{reason}");
    }
}
