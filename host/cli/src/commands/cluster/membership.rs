//! Commands that change members, voters, leadership and the feature level, and `quorate node key`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use quorate_client::ClientError;
use quorate_types::http::Cluster;
use quorate_types::member::NodeRole;
use quorate_types::problem::ProblemKind;
use quorate_types::view::NodeView;
use quorate_types::{GroupId, NodeId};
use serde::Serialize;

use crate::args::cluster::{FeatureLevelCommand, LeaderCommand, NewMemberArgs, VotersCommand};
use crate::commands::Session;
use crate::commands::wait_hint::with_hint;
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table, comma_list, notice};

/// A suspect voter is watched for five seconds before it loses its vote.
const SUSPECT_CHECKS: u32 = 20;
const SUSPECT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize)]
struct MemberChanged {
    node: NodeId,
    member: bool,
}

#[derive(Serialize)]
struct VotersChanged<'a> {
    group: GroupId,
    voters: &'a BTreeSet<NodeId>,
}

#[derive(Serialize)]
struct LeaderChanged {
    group: GroupId,
    leader: Option<NodeId>,
}

#[derive(Serialize)]
struct PeerIdReport {
    peer: String,
}

impl Session<'_> {
    async fn admit(
        &self,
        new: &NewMemberArgs,
        role: NodeRole,
        unrestricted: bool,
    ) -> anyhow::Result<NodeId> {
        let id = new.endpoint.id;
        let name = new.name.as_ref().map_or_else(|| format!("node-{}", id.0), String::from);
        let (peer, address) = (&new.peer, &new.endpoint.address);
        match role {
            NodeRole::Server => self.client.add_member_at(id, &name, peer, address).await?,
            NodeRole::Worker if unrestricted => {
                self.client.add_unrestricted_worker(id, &name, peer, address).await?;
            }
            NodeRole::Worker => self.client.add_worker(id, &name, peer, address).await?,
        }
        Ok(id)
    }

    pub(crate) async fn add_member(
        &self,
        new: &NewMemberArgs,
        role: NodeRole,
        unrestricted: bool,
    ) -> anyhow::Result<()> {
        let node = self.admit(new, role, unrestricted).await?;
        self.output.emit(&MemberChanged { node, member: true }, |_| match role {
            NodeRole::Server => {
                format!(
                    "{node} added; start it, then make it a voter: quorate cluster voters set …"
                )
            }
            NodeRole::Worker => format!("{node} added as a worker; start it"),
        })
    }

    pub(crate) async fn remove_member(
        &self,
        node: NodeId,
        accept_data_loss: bool,
    ) -> anyhow::Result<()> {
        let remove = async || {
            if accept_data_loss {
                return self.client.remove_member_accepting_data_loss(node).await;
            }
            self.wait_for_blobs(async || self.client.remove_member(node).await).await
        };

        let mut lacks_voter = false;
        match remove().await {
            Err(votes) if votes.kind() == Some(ProblemKind::Conflict) => {
                let Some(left) = self.drop_lost_voter(node).await? else {
                    return Err(votes.into());
                };
                lacks_voter = left.is_multiple_of(2);
                remove().await?;
            }
            removed => removed?,
        }

        let removed = MemberChanged { node, member: false };
        self.output.emit(&removed, |_| format!("{node} removed"))?;
        if lacks_voter {
            notice(
                "note: a spare server, or the next one that joins, takes over its vote; with \
                 hand-written config files, run `quorate cluster voters set`",
            );
        }
        Ok(())
    }

    /// Whether a member is down, or stays suspect for longer than a stall lasts.
    async fn is_lost(&self, node: NodeId) -> anyhow::Result<bool> {
        for _check in 0..SUSPECT_CHECKS {
            let members = self.client.members().await?;
            match members.iter().find(|member| member.node == node).map(|it| it.status.as_str()) {
                Some("down") => break,
                Some("suspect") => tokio::time::sleep(SUSPECT_INTERVAL).await,
                Some(_) | None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Takes away the votes of a member that is down, and returns the number of voters left. Returns
    /// `None` if the member is up or has no vote, or if the cluster refuses the remaining voters.
    async fn drop_lost_voter(&self, node: NodeId) -> anyhow::Result<Option<usize>> {
        if !self.is_lost(node).await? {
            return Ok(None);
        }
        let mut left = None;
        for (group, mut voters) in self.client.voters().await? {
            // An even number shows an earlier attempt, which may be half done.
            if voters.remove(&node) || voters.len().is_multiple_of(2) {
                left = Some(voters.len());
                match self.set_voters(group, &voters).await {
                    Err(error) if error.kind() == Some(ProblemKind::Invalid) => return Ok(None),
                    set => set?,
                }
            }
        }
        Ok(left)
    }

    pub(crate) async fn replace_member(
        &self,
        old: NodeId,
        new: &NewMemberArgs,
    ) -> anyhow::Result<()> {
        let members = self.client.member_details().await?;
        if members.iter().any(|it| it.member.node == old && it.role.is_worker()) {
            let message = format!("{old} is a worker, which has no vote to hand over");
            let next = format!("quorate cluster member remove {}", old.0);
            return Err(fatal(Exit::Conflict, message, next));
        }
        let node = self.admit(new, NodeRole::Server, false).await?;
        self.wait_for_blobs(async || self.client.hand_over(old, node).await).await?;
        let replaced = MemberChanged { node, member: true };
        self.output.emit(&replaced, |_| format!("{node} replaced {old}"))
    }

    async fn set_voters(
        &self,
        group: GroupId,
        voters: &BTreeSet<NodeId>,
    ) -> Result<(), ClientError> {
        self.wait_for_blobs(async || self.client.set_voters(group, voters.clone()).await).await
    }

    pub(crate) async fn voters(&self, cmd: &VotersCommand) -> anyhow::Result<()> {
        let VotersCommand::Set { voters, group } = cmd;
        let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
        let groups = match group {
            Some(group) => vec![*group],
            None => self.client.voters().await?.into_keys().collect(),
        };
        for group in groups {
            let hint = "note: waiting for the new voters to connect and catch up";
            with_hint(self.set_voters(group, &voters), async { notice(hint) }).await?;
            self.output.emit(&VotersChanged { group, voters: &voters }, |_| {
                format!("{group}: voters are {}", comma_list(&voters))
            })?;
        }
        Ok(())
    }

    pub(crate) async fn feature_level(&self, cmd: &FeatureLevelCommand) -> anyhow::Result<()> {
        if let FeatureLevelCommand::Raise { to } = cmd {
            self.client.raise_feature_level(*to).await?;
        }
        let response = Cluster { nodes: self.client.cluster().await? };
        self.output.list(&response, &response.nodes, levels)
    }

    pub(crate) async fn leader(&self, cmd: &LeaderCommand) -> anyhow::Result<()> {
        let LeaderCommand::Transfer { to, group } = cmd;
        self.client.move_leader(*group, *to).await?;
        let leader = match to {
            Some(to) => Some(*to),
            None => newest_leader(&self.client.cluster().await?, *group),
        };
        let moved = LeaderChanged { group: *group, leader };
        self.output.emit(&moved, |_| match leader {
            Some(leader) => format!("{leader} is the leader of {group}"),
            None => format!("leadership of {group} transferred"),
        })
    }
}

/// The leader of the highest term in which some node knows one. Right after an election, a voter
/// can be in the new term and not have heard from the winner yet.
fn newest_leader(nodes: &[NodeView], group: GroupId) -> Option<NodeId> {
    let views = nodes.iter().flat_map(|node| &node.groups).filter(|view| view.group == group);
    let (_term, leader) = views.filter_map(|view| Some((view.term, view.leader?))).max()?;
    Some(leader)
}

fn levels(nodes: &[NodeView]) -> Table {
    let mut table = Table::new(&["NODE", "ACTIVE", "SUPPORTED"]);
    for node in nodes {
        let cells = [node.node.to_string(), node.feature_level.to_string()];
        table.row(cells.into_iter().chain([node.knows_level.to_string()]));
    }
    let active = nodes.iter().map(|node| node.feature_level).max();
    let supported = nodes.iter().map(|node| node.knows_level).min();
    if active < supported {
        table.note("to raise it: quorate cluster feature-level raise".to_owned());
    }
    table
}

pub(crate) fn key(file: &Path, output: Output) -> anyhow::Result<()> {
    let key = crate::keys::read_or_create_key(file)
        .with_context(|| format!("cannot read or create the key file {}", file.display()))?;
    let peer = quorate_node::peer_id_of(&key)
        .with_context(|| format!("invalid key file {}: expected 64 hex digits", file.display()))?;
    output.emit(&PeerIdReport { peer }, |key| key.peer.clone())
}
