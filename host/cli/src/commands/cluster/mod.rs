//! `quorate cluster` and `quorate member`: subcommand dispatch, and the status listing.

mod backup;
mod blob_wait;
mod compact;
mod drain;
mod invite;
mod member_list;
pub(crate) mod membership;
pub(crate) mod restore;
mod restrict;
mod rotate;

use std::collections::BTreeMap;

use quorate_types::NodeId;
use quorate_types::health::{ClusterEvent, GroupFault};
use quorate_types::http::Cluster;
use quorate_types::member::MemberDetail;
use quorate_types::view::NodeView;

use super::{Session, or_dash, time_text};
use crate::args::cluster::{ClusterCommand, MemberCommand};
use crate::exit::{Exit, fatal};
use crate::output::{Table, comma_list, warn};

impl Session<'_> {
    pub(super) async fn cluster(&self, cmd: &ClusterCommand) -> anyhow::Result<()> {
        match cmd {
            ClusterCommand::Status => {
                let (nodes, warnings) = tokio::join!(self.client.cluster(), self.warnings());
                let response = Cluster { nodes: nodes? };
                let members = self.client.member_details().await?;
                self.output.list(&response, &response.nodes, |nodes| groups(nodes, &members))?;
                warnings.iter().for_each(warn);
                check_health(&response.nodes)
            }
            ClusterCommand::Events { after } => {
                let mut events = self.client.cluster_events(*after).await?;
                while let Some(event) = events.next().await {
                    self.output.follow(&event?, event_line)?;
                }
                Ok(())
            }
            ClusterCommand::Restore(_) | ClusterCommand::Recover(_) => {
                unreachable!("restore and recover run offline")
            }
            ClusterCommand::Invite(args) => self.invite(args).await,
            ClusterCommand::Secret(cmd) => self.cluster_secret(cmd).await,
            ClusterCommand::Backup(args) => self.backup(args).await,
            ClusterCommand::Compact => self.compact().await,
            ClusterCommand::Member(cmd) => self.member(cmd).await,
            ClusterCommand::Voters(cmd) => self.voters(cmd).await,
            ClusterCommand::Leader(cmd) => self.leader(cmd).await,
            ClusterCommand::FeatureLevel(cmd) => self.feature_level(cmd).await,
        }
    }

    pub(super) async fn member(&self, cmd: &MemberCommand) -> anyhow::Result<()> {
        match cmd {
            MemberCommand::Ls => self.list_members().await,
            MemberCommand::Add { new, role, unrestricted } => {
                self.add_member(new, *role, *unrestricted).await
            }
            MemberCommand::Restrict { node, restriction } => {
                self.restrict_member(*node, restriction.restriction()).await
            }
            MemberCommand::Remove { node, accept_data_loss } => {
                self.remove_member(*node, *accept_data_loss).await
            }
            MemberCommand::Replace { old, new } => self.replace_member(*old, new).await,
        }
    }
}

fn event_line(ClusterEvent { at, observer, kind, .. }: &ClusterEvent) -> String {
    format!("{} {observer} {} {kind}", time_text(*at), kind.name())
}

/// Checks that replicas at the same index have the same state, and that every group has a leader.
fn check_health(nodes: &[NodeView]) -> anyhow::Result<()> {
    let Some(fault) = GroupFault::find(nodes) else { return Ok(()) };
    let is_diverged = matches!(fault, GroupFault::Diverged { .. });
    let exit = if is_diverged { Exit::CheckFailed } else { Exit::NoQuorum };
    Err(fatal(exit, fault.to_string(), fault.repair()))
}

/// Counts the workers by status, or returns `None` if there are none.
fn workers_line(members: &[MemberDetail]) -> Option<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for worker in members.iter().filter(|member| member.role.is_worker()) {
        *counts.entry(&worker.member.status).or_default() += 1;
    }
    let counts: Vec<_> = counts.iter().map(|(status, count)| format!("{count} {status}")).collect();
    (!counts.is_empty()).then(|| format!("workers: {}; see `quorate member ls`", counts.join(", ")))
}

fn groups(nodes: &[NodeView], members: &[MemberDetail]) -> Table {
    let headers =
        ["NODE", "GROUP", "LEADER", "TERM", "VOTERS", "LEARNERS", "APPLIED", "STATE DIGEST"];
    let mut table = Table::new(&headers);
    for node in nodes {
        for group in &node.groups {
            let or_none = |nodes: &[NodeId]| match nodes {
                [] => "-".to_owned(),
                nodes => comma_list(nodes),
            };
            table.row([
                node.node.to_string(),
                group.group.to_string(),
                or_dash(group.leader),
                group.term.to_string(),
                or_none(&group.voters),
                or_none(&group.learners),
                group.applied_index.to_string(),
                group.state_digest.short(),
            ]);
        }
    }
    let servers = members.iter().filter(|it| it.role.is_server()).map(|it| &it.member);
    for silent in servers.filter(|server| nodes.iter().all(|node| node.node != server.node)) {
        let dashes = ["-"; 6].map(str::to_owned);
        let row = [silent.node.to_string()].into_iter().chain(dashes);
        table.row(row.chain([format!("no answer: {}", silent.status)]));
    }
    if let Some(line) = workers_line(members) {
        table.note(line);
    }
    table
}

#[cfg(test)]
mod tests {
    use quorate_types::view::GroupView;
    use quorate_types::{Digest, GroupId, Index, Term};

    use super::*;
    use crate::exit::classify;

    fn node(node: u64, leader: Option<u64>, index: u64, state: &[u8]) -> NodeView {
        let group = GroupView {
            group: GroupId::SYSTEM,
            leader: leader.map(NodeId),
            term: Term(1),
            voters: vec![NodeId(1), NodeId(2)],
            learners: Vec::new(),
            applied_index: Index(index),
            state_digest: Digest::of(state),
        };
        NodeView {
            node: NodeId(node),
            groups: vec![group],
            feature_level: 28,
            knows_level: 28,
            policies: BTreeMap::new(),
        }
    }

    #[test]
    fn divergent_replicas_fail_the_check() {
        let differing = [node(1, Some(1), 7, b"a"), node(2, Some(1), 7, b"b")];
        let error = check_health(&differing).expect_err("replicas differ");
        assert_eq!(classify(&error).0, Exit::CheckFailed);
        assert_eq!(error.to_string(), "state divergence: n1 and n2 differ in g0 at index 7");
        let behind = [node(1, Some(1), 8, b"a"), node(2, Some(1), 7, b"b")];
        assert!(check_health(&behind).is_ok(), "a lagging replica is not divergent");
    }

    #[test]
    fn workers_alone_are_not_a_healthy_cluster() {
        let worker = || NodeView { groups: Vec::new(), ..node(3, None, 0, b"") };
        assert!(check_health(&[node(1, Some(1), 7, b"a"), worker()]).is_ok());
        let error = check_health(&[worker()]).expect_err("no server");
        assert_eq!(classify(&error).0, Exit::NoQuorum);
    }

    #[test]
    fn leaderless_group_exits_with_no_quorum() {
        let error = check_health(&[node(1, None, 7, b"a")]).expect_err("no leader");
        assert_eq!(classify(&error).0, Exit::NoQuorum);
    }

    #[test]
    fn silent_leader_without_a_quorum_is_diagnosed() {
        let error = check_health(&[node(1, Some(2), 7, b"a")]).expect_err("one of two voters");
        let (exit, next) = classify(&error);
        assert!(exit == Exit::NoQuorum && next.contains("quorate cluster recover"), "{next}");
        assert!(error.to_string().contains("unreachable: n2"), "{error}");
    }
}
