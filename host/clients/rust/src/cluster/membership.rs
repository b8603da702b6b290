//! Client methods that change the cluster's members, voters, leaders and feature level.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorate_types::address::Address;
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::member::{
    MemberDetail, MemberDetails, NewLeader, NewLevel, NewMember, NewVoters,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::restriction::{Restriction, WithRestriction};
use quorate_types::view::{GroupView, NodeView};
use quorate_types::{GroupId, NodeId, RequestError};
use reqwest::Method;
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

/// Minimum timeout of a voter change, in which new voters must first catch up.
const VOTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(40);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
    /// Like [`Self::members`], with each member's role and labels.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let members = client.member_details().await?;
    /// let workers = members.iter().filter(|member| member.role.is_worker()).count();
    /// # Ok(()) }
    /// ```
    pub async fn member_details(&self) -> Result<Vec<MemberDetail>, ClientError> {
        Ok(self.members_with_restrictions().await?.into_iter().map(|it| it.record).collect())
    }

    /// Like [`Self::member_details`], with each member's restriction.
    pub async fn members_with_restrictions(
        &self,
    ) -> Result<Vec<WithRestriction<MemberDetail>>, ClientError> {
        Ok(self.send::<MemberDetails>(HttpRequest::get(&["v1", "members"])).await?.members)
    }

    /// Restricts a worker node, or replaces its restriction by one with no further namespace.
    pub async fn restrict_member(
        &self,
        node: NodeId,
        restriction: &Restriction,
    ) -> Result<(), ClientError> {
        let path = ["v1", "cluster", "members", &node.0.to_string(), "restriction"];
        self.send_discarding(self.once(HttpRequest::new(Method::PUT, &path).json(restriction)?))
            .await
    }

    /// Admits a worker node that has a hand-written config file, or updates its address. From
    /// feature level 28, a new node is restricted. An existing member keeps its rights.
    pub async fn add_worker(
        &self,
        id: NodeId,
        name: &str,
        peer: &str,
        address: &Address,
    ) -> Result<(), ClientError> {
        let body =
            json!({ "id": id, "name": name, "peer": peer, "address": address, "role": "worker" });
        self.send_discarding(HttpRequest::post(&["v1", "cluster", "members"]).json(&body)?).await
    }

    /// Like [`Self::add_worker`], but a new node has an administrator's rights.
    pub async fn add_unrestricted_worker(
        &self,
        id: NodeId,
        name: &str,
        peer: &str,
        address: &Address,
    ) -> Result<(), ClientError> {
        let body = json!({
            "id": id,
            "name": name,
            "peer": peer,
            "address": address,
            "role": "worker",
            "unrestricted": true,
        });
        self.send_discarding(HttpRequest::post(&["v1", "cluster", "members"]).json(&body)?).await
    }

    /// Admits a node, which may then connect as a learner, or updates a member's address.
    pub async fn add_member(&self, member: &NewMember) -> Result<(), ClientError> {
        self.send_discarding(HttpRequest::post(&["v1", "cluster", "members"]).json(member)?).await
    }

    /// Like [`Self::add_member`], for an address that may be a host name.
    pub async fn add_member_at(
        &self,
        id: NodeId,
        name: &str,
        peer: &str,
        address: &Address,
    ) -> Result<(), ClientError> {
        let body = json!({ "id": id, "name": name, "peer": peer, "address": address });
        self.send_discarding(HttpRequest::post(&["v1", "cluster", "members"]).json(&body)?).await
    }

    /// Moves leadership and work away from a node, and waits up to `timeout` until they have moved.
    /// The node stays drained until [`Self::undrain`], also after a timeout.
    pub async fn drain(&self, node: NodeId, timeout: Duration) -> Result<(), ClientError> {
        let path = ["v1", "cluster", "members", &node.0.to_string(), "drain"];
        let started = Instant::now();
        loop {
            // A node waits for at most its longest deadline.
            let left = timeout.saturating_sub(started.elapsed());
            let wait = left.min(Duration::from_millis(DEADLINE_MS_MAX));
            match self.send_discarding(HttpRequest::post(&path).timeout(wait)).await {
                Err(error) if wait < left && error.kind() == Some(ProblemKind::Timeout) => {}
                result => return result,
            }
        }
    }

    /// Lets a drained node lead and take work again.
    pub async fn undrain(&self, node: NodeId) -> Result<(), ClientError> {
        let path = ["v1", "cluster", "members", &node.0.to_string(), "drain"];
        self.send_discarding(HttpRequest::new(Method::DELETE, &path)).await
    }

    /// Removes a node that votes in no group. Its id is never reused.
    ///
    /// The removal of a server waits for blobs as [`Self::set_voters`] does. It fails with a
    /// `Conflict` problem if the server is unreachable and may have the only copy of a blob.
    pub async fn remove_member(&self, node: NodeId) -> Result<(), ClientError> {
        let id = node.0.to_string();
        self.send_discarding(HttpRequest::new(Method::DELETE, &["v1", "cluster", "members", &id]))
            .await
    }

    /// Like [`Self::remove_member`], even if the node may have the only copy of a blob.
    pub async fn remove_member_accepting_data_loss(&self, node: NodeId) -> Result<(), ClientError> {
        let id = node.0.to_string();
        let request = HttpRequest::new(Method::DELETE, &["v1", "cluster", "members", &id]);
        self.send_discarding(request.query("accept_data_loss", true)).await
    }

    /// Changes a group's voters by joint consensus, and returns when only the new set is in effect.
    ///
    /// The new voters first copy the blobs that they lack. After a `Timeout` problem the copy goes
    /// on: follow it with [`Self::blob_status`], and repeat the call.
    pub async fn set_voters(
        &self,
        group: GroupId,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), ClientError> {
        let request = HttpRequest::new(Method::PUT, &["v1", "cluster", "voters"]);
        let request = request
            .timeout(self.0.timeout.max(VOTER_CHANGE_TIMEOUT))
            .attempt_timeout_min(VOTER_CHANGE_TIMEOUT / 4);
        self.send_discarding(request.json(&NewVoters { group, voters })?).await
    }

    /// Transfers a group's leadership to this voter, or to the most up-to-date one.
    pub async fn move_leader(&self, group: GroupId, to: Option<NodeId>) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "cluster", "leader"]);
        // Without a target, a repeated request would move the leadership again.
        let request = if to.is_none() { self.once(request) } else { request };
        self.send_discarding(request.json(&NewLeader { group, to })?).await
    }

    /// Raises the feature level to `to`, or to the highest level that every member supports.
    pub async fn raise_feature_level(&self, to: Option<u32>) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "cluster", "feature-level"]);
        self.send_discarding(request.json(&NewLevel { to })?).await
    }

    /// Returns every group's voters as its leader reports them. Waits for leaderless groups, so
    /// that a caller that changes all groups cannot skip one.
    pub async fn voters(&self) -> Result<BTreeMap<GroupId, BTreeSet<NodeId>>, ClientError> {
        let deadline = Instant::now() + self.0.timeout;
        loop {
            let nodes = self.cluster().await?;
            let groups: BTreeSet<GroupId> =
                nodes.iter().flat_map(|node| &node.groups).map(|group| group.group).collect();
            let led = groups.iter().filter_map(|group| {
                let leader = leader_of(&nodes, *group)?;
                Some((*group, leader.voters.iter().copied().collect()))
            });
            let led: BTreeMap<_, _> = led.collect();
            match groups.into_iter().find(|group| !led.contains_key(group)) {
                None => return Ok(led),
                Some(group) if Instant::now() > deadline => {
                    let message = format!("the leader of group {group} did not respond");
                    return Err(Problem::from(RequestError::Unavailable(message)).into());
                }
                Some(_waits) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Replaces a member: admits the new node, waits until it replicates, gives it the old node's
    /// votes, and removes the old node. A repeated call skips the steps that are already done.
    pub async fn replace_member(&self, old: NodeId, new: &NewMember) -> Result<(), ClientError> {
        self.add_member(new).await?;
        self.hand_over(old, new.id).await
    }

    /// The steps of [`Self::replace_member`] that follow the admission of the new node.
    pub async fn hand_over(&self, old: NodeId, new: NodeId) -> Result<(), ClientError> {
        self.follows(new).await?;
        for (group, mut voters) in self.voters().await? {
            // Repeat the change if the new node already votes: an earlier attempt may be half done.
            if voters.remove(&old) || voters.contains(&new) {
                voters.insert(new);
                self.set_voters(group, voters).await?;
            }
        }
        self.remove_member(old).await
    }

    /// Waits until a member reports that it replicates every group. Fails with a `Timeout`
    /// problem after 40 s, or after the client's timeout if that is longer.
    pub async fn follows(&self, node: NodeId) -> Result<(), ClientError> {
        self.follows_within(node, self.0.timeout.max(VOTER_CHANGE_TIMEOUT)).await
    }

    /// Like [`Self::follows`], with this timeout.
    pub async fn follows_within(&self, node: NodeId, timeout: Duration) -> Result<(), ClientError> {
        let started = Instant::now();
        loop {
            // A short timeout still allows one answer.
            let left = timeout.saturating_sub(started.elapsed()).max(Duration::from_secs(2));
            let answer = tokio::time::timeout(left, self.cluster()).await;
            let nodes = answer.unwrap_or_else(|_elapsed| Ok(Vec::new()))?;

            let status = nodes.iter().find(|view| view.node == node);
            let follows = status.is_some_and(|view| {
                view.groups
                    .iter()
                    .all(|group| group.learners.contains(&node) || group.voters.contains(&node))
            });
            if follows {
                return Ok(());
            }
            if started.elapsed() > timeout {
                let detail = format!(
                    "{node} does not replicate every group after {timeout:?}; start it, check its \
                     address and peer id with `quorate member ls`, and retry"
                );
                return Err(Problem::new(ProblemKind::Timeout, detail, "GET /v1/members").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// A group as seen by the leader with the highest term among these nodes.
fn leader_of(nodes: &[NodeView], group: GroupId) -> Option<&GroupView> {
    let leads =
        |node: &NodeView, view: &&GroupView| view.group == group && view.leader == Some(node.node);
    let leaders = nodes.iter().filter_map(|node| node.groups.iter().find(|view| leads(node, view)));
    leaders.max_by_key(|view| view.term)
}
