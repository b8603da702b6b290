//! Checks of the leaders, the members, the links between them, and the feature level.

use std::collections::BTreeSet;

use quorate_types::NodeId;
use quorate_types::doctor::Finding;
use quorate_types::health::GroupFault;
use quorate_types::member::MemberDetail;
use quorate_types::view::{GroupView, NodeView};

use super::{Facts, list};

pub(super) fn groups(facts: &Facts) -> Option<Finding> {
    let fault = GroupFault::find(&facts.views)?;
    let (check, cause) = match fault {
        GroupFault::Diverged { .. } => {
            ("state-divergence", "faulty hardware or a bug has changed one replica's state")
        }
        GroupFault::NoServer | GroupFault::NoQuorum(_) => {
            ("no-leader", "a majority of the voters is stopped or cut off from this node")
        }
        GroupFault::NoLeader(_) => {
            ("no-leader", "a majority answers, but no election has succeeded")
        }
    };
    Some(Finding::new(check, fault.to_string(), cause, fault.repair()))
}

pub(super) fn members(facts: &Facts) -> impl Iterator<Item = Finding> {
    facts.members.iter().filter_map(|MemberDetail { member, role, .. }| {
        let (node, id) = (member.node, member.node.0);
        let finding = if !facts.is_alive(node) {
            Finding::new(
                "member-down",
                format!("{role} {node} ({}) is {}", member.name, member.status),
                format!(
                    "{} does not answer: the node is stopped, frozen or cut off",
                    member.address
                ),
                format!(
                    "start the node with `quorate node start --dir DIR` or `quorate node run -f \
                     FILE`; if it is lost for good, run `quorate cluster member remove {id}`"
                ),
            )
        } else if member.status == "drained" {
            let summary = format!("{node} is drained, so its hosted agents get no work");
            let repair = format!("after the maintenance, run `quorate node drain {id} --undo`");
            Finding::new("member-drained", summary, "an operator drained it", repair)
                .notice_if(true)
        } else {
            return None;
        };
        Some(finding.at(node))
    })
}

/// The pairs of live members in which at least one has no working link to the other.
fn cut_pairs(facts: &Facts) -> BTreeSet<(NodeId, NodeId)> {
    let pairs = facts.nodes().flat_map(|from| {
        let alive = from.unreachable.iter().filter(|to| facts.is_alive(**to));
        alive.map(|to| (from.node.min(*to), from.node.max(*to)))
    });
    pairs.collect()
}

pub(super) fn links(facts: &Facts) -> impl Iterator<Item = Finding> {
    let address = |node: NodeId| {
        let member = facts.members.iter().find(|it| it.member.node == node);
        member.map_or_else(|| node.to_string(), |it| it.member.address.clone())
    };
    cut_pairs(facts).into_iter().map(move |(one, other)| {
        Finding::new(
            "link-cut",
            format!("the link between {one} and {other} is cut"),
            "both nodes run, but a firewall or a route drops the packets between them",
            format!(
                "allow TCP in both directions between {} and {}; `quorate cluster events` shows \
                 when the link heals",
                address(one),
                address(other)
            ),
        )
    })
}

pub(super) fn lag(facts: &Facts) -> impl Iterator<Item = Finding> {
    facts.views.iter().filter_map(|NodeView { node, groups, .. }| {
        let missing = |replica: &GroupView| {
            let expected = facts.expected.get(&replica.group).map_or(0, |index| index.0);
            expected.saturating_sub(replica.applied_index.0)
        };
        let replica = groups.iter().max_by_key(|it| missing(it)).filter(|it| missing(it) > 0)?;
        let (group, node) = (replica.group, *node);
        let leader = facts.latest().get(&group)?.leader?;
        let is_cut = cut_pairs(facts).contains(&(node.min(leader), node.max(leader)));
        let (cause, repair) = match facts.node(node) {
            Some(own) if own.disk_full => ("its disk is full", "free space on its disk"),
            Some(own) if own.disk_slow => ("its disk is slow", "give it a faster disk"),
            Some(_) | None if is_cut => ("its link to the leader is cut", "repair that link"),
            Some(_) | None => (
                "it is catching up after a restart, or its machine is overloaded",
                "if it does not advance, read its log and restart it",
            ),
        };
        let summary = format!("{node} lags in {group}; entries not applied: {}", missing(replica));
        let repair = format!("{repair}; `quorate cluster status` shows its progress");
        Some(Finding::new("member-lagging", summary, cause, repair).at(node))
    })
}

pub(super) fn voters(facts: &Facts) -> Option<Finding> {
    let reference = facts.reference().unwrap_or(&facts.own);
    let wanted = reference.voters_wanted;
    let replicas = facts.latest().into_values().filter(|replica| !replica.voters.is_empty());
    let GroupView { group, voters, learners, .. } = replicas.min_by_key(|it| it.voters.len())?;
    let missing = wanted.checked_sub(voters.len()).filter(|missing| *missing > 0)?;
    let spare: Vec<_> = learners.iter().copied().filter(|node| facts.is_alive(*node)).collect();
    let (cause, repair) = if spare.len() >= missing {
        let ids: BTreeSet<_> = voters.iter().chain(&spare[..missing]).map(|node| node.0).collect();
        let ids: Vec<_> = ids.iter().map(u64::to_string).collect();
        (
            format!("servers that run but do not vote: {}", list(&spare)),
            format!("run `quorate cluster voters set {}`", ids.join(",")),
        )
    } else {
        (
            format!("the cluster needs {wanted} servers, and has {}", voters.len() + spare.len()),
            "run `quorate cluster invite`, and start each new server with `quorate node start \
             --dir DIR --join TOKEN`; or lower `cluster.voters`"
                .to_owned(),
        )
    };
    let summary = format!(
        "{group} has {} of {wanted} voters, so it tolerates fewer failures than intended",
        voters.len()
    );
    // `node start` configures three voters by default, also for a cluster that is to stay at one.
    Some(Finding::new("too-few-voters", summary, cause, repair).notice_if(reference.is_alone))
}

pub(super) fn feature_level(facts: &Facts) -> Option<Finding> {
    let (level, newest) = (facts.level(), facts.views.iter().map(|it| it.knows_level).max()?);
    let older = facts.views.iter().filter(|view| view.knows_level <= level);
    let older: Vec<_> = older.map(|view| view.node).collect();
    let mut servers = facts.members.iter().filter(|it| it.role.is_server());
    let is_raisable = older.is_empty() && servers.all(|it| facts.view(it.member.node).is_some());
    let (cause, first) = match older.as_slice() {
        [] if is_raisable => ("the level was not raised after an upgrade".to_owned(), ""),
        [] => ("a server does not answer".to_owned(), "start every server, then "),
        older => (format!("an older release runs on {}", list(older)), "finish the upgrade, then "),
    };
    let summary =
        format!("the feature level is {level}, so the features of level {newest} are off");
    let repair = format!("{first}run `quorate cluster feature-level raise`");
    (newest > level)
        .then(|| Finding::new("feature-level", summary, cause, repair).notice_if(!is_raisable))
}

/// The live members that cannot serve, unless one of `found` already explains that.
pub(super) fn readiness(facts: &Facts, found: &[Finding]) -> Vec<Finding> {
    let cut = cut_pairs(facts);
    let is_explained = |node: NodeId| {
        let explains = |it: &Finding| {
            it.node == Some(node) && matches!(&*it.check, "member-down" | "disk-full")
        };
        found.iter().any(explains) || cut.iter().any(|pair| pair.0 == node || pair.1 == node)
    };
    let members = facts.members.iter().map(|it| it.member.node);
    let findings = members.filter(|node| !is_explained(*node)).filter_map(|node| {
        let cause = match facts.view(node) {
            Some(_view) => facts.node(node)?.not_ready.clone()?,
            None => "it is alive, but did not report its status in time".to_owned(),
        };
        let repair = "read the node's log; if the cause persists, restart the node";
        Some(Finding::new("not-ready", format!("{node} is not ready"), cause, repair).at(node))
    });
    findings.collect()
}
