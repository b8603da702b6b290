//! A simulated operator that adds, promotes, demotes, removes and replaces nodes during a run.
//!
//! The operator uses the client API and makes one change at a time, in all groups. Even seeds with
//! fixed membership replace nodes that lost their data, because their ids cannot be reused. In seeds
//! with worker nodes, the operator also admits, removes and replaces those.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::access::{AccessChange, Joiner, NewInvitation};
use quorate_types::member::{MemberRequest, NewMember, NewVoters, NodeRequest, NodeRole};
use quorate_types::rng::Rng;
use quorate_types::{Digest, GroupId, NodeId, Reply, Request, RequestError};

use crate::cluster::Cluster;
use crate::cluster::node::{ClusterEnv, SimHandle, SimNode, address_of, peer_of};
use crate::config::Knobs;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed};
use crate::workload::Api;

/// A voter change waits for the new voters to catch up, and then for two commits.
const TIMEOUT_MS: u64 = 12_000;
const TRIES: usize = 5;
/// A requested voter set may still take effect for this long, while the leader waits for new voters
/// to catch up and for two quorums.
const PENDING: Duration = Duration::from_secs(45);
/// A smaller cluster tolerates no failure.
const VOTERS_MIN: usize = 3;
/// A new cluster usually has a leader after this time.
const FIRST_ELECTION: Duration = Duration::from_secs(1);

pub(crate) struct Operator {
    api: Api,
    env: ClusterEnv,
    cluster: Cluster,
    rng: Rng,
    /// The next node id. Ids are never reused.
    next: u64,
    requested: Vec<(Duration, BTreeSet<NodeId>)>,
}

/// Whether the operator may be in the middle of a change.
pub(crate) fn may_change(knobs: &Knobs, cluster: &Cluster) -> bool {
    let came_or_lost = cluster.ids_where(|node| node.is_unrecoverable() || node.id.0 > knobs.nodes);
    knobs.voters_max > 0 || knobs.workers > 0 || !came_or_lost.is_empty()
}

/// Creates an invitation for one node, and redeems it repeatedly on random nodes with the key of
/// `expected`. Returns the id that the node was given.
pub(crate) async fn invite(api: &Api, rng: &mut Rng, expected: NodeId) -> Option<NodeId> {
    let hash = Digest::of(&expected.0.to_be_bytes());
    let invitation = NewInvitation { hash, uses: 1, ttl_ms: 3_600_000 };
    let join = |id: NodeId| {
        let joiner =
            Joiner { name: id.to_string(), peer: peer_of(id), address: address_of(id).to_string() };
        Request::Join(Some(hash), joiner)
    };
    let mut given = BTreeSet::new();
    for _ in 0..3 {
        for request in [Request::ChangeAccess(AccessChange::Invite(invitation)), join(expected)] {
            if let Some(Ok(Reply::Joined(id))) = api.request_any(rng, "join", request).await {
                given.insert(id);
            }
        }
    }
    let first = *given.first()?;
    if let Some(Ok(Reply::Joined(id))) =
        api.request_any(rng, "join", join(NodeId(expected.0 + 1_000))).await
    {
        given.insert(id);
    }
    if given.len() > 1 {
        api.world()
            .report(Invariant::Join, format!("an invitation for one node admitted {given:?}"));
    }
    Some(first)
}

/// The membership as the leaders see it.
struct Membership {
    /// The servers.
    members: BTreeSet<NodeId>,
    workers: BTreeSet<NodeId>,
    next_id: u64,
    voters: BTreeSet<NodeId>,
}

impl Operator {
    pub(crate) fn new(api: Api, env: ClusterEnv, cluster: Cluster, rng: Rng) -> Self {
        Self { api, env, cluster, rng, next: 0, requested: Vec::new() }
    }

    /// Makes one change after another until the workload ends.
    pub(crate) async fn run(mut self) {
        if self.env.knobs.workers > 0 {
            SimRuntime::sleep(FIRST_ELECTION).await;
            self.add_workers().await;
        }
        loop {
            SimRuntime::sleep(Duration::from_millis(1_000 + self.rng.below(7_000))).await;
            if self.api.is_over() {
                return;
            }
            self.protect_voters();
            if self.env.knobs.workers > 0 {
                self.change_workers().await;
            }
            if self.only_replaces() && self.cluster.ids_where(SimNode::is_unrecoverable).is_empty()
            {
                continue;
            }
            self.change_once().await;
        }
    }

    /// Makes one change, unless a group has no leader or is in the middle of one.
    pub(crate) async fn change_once(&mut self) {
        if let Some(current) = self.membership() {
            self.clean_up(&current).await;
            self.change(current).await;
        }
    }

    /// The voters, unless a group has no leader or is in joint consensus.
    pub(crate) fn voters(&self) -> Option<BTreeSet<NodeId>> {
        Some(self.membership()?.voters)
    }

    fn only_replaces(&self) -> bool {
        self.env.knobs.voters_max == 0
    }

    /// Tells the cluster which voter sets must keep a majority with intact data.
    fn protect_voters(&mut self) {
        let now = elapsed();
        self.requested.retain(|(at, _)| *at + PENDING > now);
        let mut sets = self.api.world().voters();
        sets.extend(self.requested.iter().map(|(_, set)| set.clone()));
        self.cluster.set_voters(sets);
    }

    /// Returns `None` while a group is leaderless or in joint consensus. If the groups disagree, as
    /// after an abandoned change, the voters are the union of their sets.
    fn membership(&self) -> Option<Membership> {
        let mut voters = BTreeSet::new();
        for group in self.env.knobs.layout.groups() {
            let status = self.leader_of(group)?.groups().get(group)?.status();
            if status.joint {
                return None;
            }
            voters.extend(status.voters);
        }
        let views = self.leader_of(GroupId::SYSTEM)?.views();
        let list = views.member_list();
        list.is_seeded().then(|| Membership {
            members: list
                .members()
                .map(|member| member.id)
                .filter(|id| !list.is_worker(*id))
                .collect(),
            workers: list.workers().clone(),
            next_id: list.next_id().0,
            voters,
        })
    }

    fn leader_of(&self, group: GroupId) -> Option<SimHandle> {
        let leader = self.cluster.ids_where(|node| node.leads(group)).first().copied()?;
        self.cluster.on(leader, |node| node.handle()).flatten()
    }

    /// Cleans up after abandoned changes: removes non-voters that never started or lost their data.
    async fn clean_up(&mut self, current: &Membership) {
        for voter in &current.voters {
            self.cluster.on(*voter, SimNode::undrain);
        }
        let here: BTreeSet<NodeId> = self.cluster.ids().into_iter().collect();
        let stray = current.members.iter().find(|id| !here.contains(id)).copied();
        if let Some(stray) = stray.filter(|stray| !current.voters.contains(stray)) {
            self.remove(stray).await;
        }
        let is_lost = |id: &NodeId| current.members.contains(id) && !current.voters.contains(id);
        let lost = self.cluster.ids_where(SimNode::is_unrecoverable).into_iter().find(is_lost);
        if let Some(lost) = lost {
            self.remove(lost).await;
        }
    }

    async fn change(&mut self, current: Membership) {
        let unrecoverable = self.cluster.ids_where(SimNode::is_unrecoverable);
        if let Some(lost) = current.voters.intersection(&unrecoverable).next().copied() {
            return self.replace(&current, lost).await;
        }
        if self.only_replaces() {
            return;
        }
        let most = usize::try_from(self.env.knobs.voters_max).unwrap_or(VOTERS_MIN);
        let healthy = self.cluster.ids_where(|node| !node.has_lost_data());
        let is_learner = |id: &&NodeId| healthy.contains(id) && !current.voters.contains(id);
        let learners: Vec<NodeId> = current.members.iter().filter(is_learner).copied().collect();
        match self.rng.below(10) {
            0..4 if current.voters.len() + 2 <= most => self.grow(&current, learners).await,
            0..6 if current.voters.len() >= VOTERS_MIN + 2 => self.shrink(&current).await,
            6..7 if !learners.is_empty() => self.remove(learners[0]).await,
            7..8 if learners.is_empty() => {
                self.join(&current).await;
            }
            _swap => {
                if let Some(old) = self.pick(&current.voters) {
                    self.replace(&current, old).await;
                }
            }
        }
    }

    fn pick(&mut self, of: &BTreeSet<NodeId>) -> Option<NodeId> {
        let drawn = self.rng.below(u64::try_from(of.len()).unwrap_or(0).max(1));
        of.iter().nth(usize::try_from(drawn).unwrap_or(0)).copied()
    }

    /// Adds two voters, preferring existing learners to new nodes.
    async fn grow(&mut self, current: &Membership, learners: Vec<NodeId>) {
        let mut voters = current.voters.clone();
        voters.extend(learners.into_iter().take(2));
        while voters.len() < current.voters.len() + 2 {
            let Some(new) = self.join(current).await else { return };
            voters.insert(new);
        }
        self.set_voters(voters).await;
    }

    /// Demotes two voters, and usually removes them too.
    async fn shrink(&mut self, current: &Membership) {
        let mut voters = current.voters.clone();
        let tainted = self.cluster.ids_where(SimNode::has_lost_data);
        let mut leave: Vec<NodeId> = voters.intersection(&tainted).take(2).copied().collect();
        voters.retain(|id| !leave.contains(id));
        while leave.len() < 2 {
            let Some(id) = self.pick(&voters) else { return };
            voters.remove(&id);
            leave.push(id);
        }
        if self.set_voters(voters).await {
            for id in leave {
                if self.rng.bernoulli(700_000) {
                    self.remove(id).await;
                }
            }
        }
    }

    async fn replace(&mut self, current: &Membership, old: NodeId) {
        let Some(new) = self.join(current).await else { return };
        let mut voters = current.voters.clone();
        voters.remove(&old);
        voters.insert(new);
        if self.set_voters(voters).await {
            self.remove(old).await;
        }
    }

    /// Adds a member with a new id and starts its node, which soon catches up as a learner.
    async fn join(&mut self, current: &Membership) -> Option<NodeId> {
        if self.api.is_over() {
            return None;
        }
        self.next = self.next.max(current.next_id);
        let id = NodeId(self.next);
        self.next += 1;
        let member =
            NewMember { id, name: id.to_string(), peer: peer_of(id), address: address_of(id) };
        let invites = id.0 == current.next_id && self.rng.bernoulli(500_000);
        let is_member = if invites {
            // A node's key follows from its id here, so a member with another id is removed later.
            invite(&self.api, &mut self.rng, id).await == Some(id)
        } else {
            self.request("add a member", MemberRequest::Add(member), TRIES).await
        };
        if !is_member {
            return None;
        }
        let (env, rng) = (self.env.clone(), self.rng.fork());
        let mut node = SimNode::joining(env, id, rng, current.members.clone());
        node.boot();
        self.cluster.add(node);
        self.api.world().count(|stats| stats.joined += 1);
        Some(id)
    }

    /// Removes a worker that never started or lost its data, or sometimes a healthy one, and then
    /// fills the gaps. Sometimes asks for a worker to vote, which must be refused.
    async fn change_workers(&mut self) {
        let Some(current) = self.membership() else { return };
        let usable = self.cluster.ids_where(|node| !node.is_unrecoverable() && !node.is_drained());
        let unusable = current.workers.difference(&usable).next().copied();
        match (unusable, self.pick(&current.workers), self.rng.below(8)) {
            (Some(worker), ..) | (None, Some(worker), 0) => self.remove(worker).await,
            (None, Some(worker), 1) => {
                let voters = current.voters.iter().skip(1).copied().chain([worker]).collect();
                let request = MemberRequest::Voters(NewVoters { group: GroupId::SYSTEM, voters });
                if self.request("set voters", request, 1).await {
                    self.api.world().report(Invariant::Worker, format!("{worker} became a voter"));
                }
            }
            (None, ..) => {}
        }
        self.add_workers().await;
    }

    async fn add_workers(&mut self) {
        let present = self.cluster.ids_where(|node| node.is_worker() && !node.is_drained());
        for _missing in u64::try_from(present.len()).unwrap_or(0)..self.env.knobs.workers {
            let Some(current) = self.membership().filter(|_| !self.api.is_over()) else { return };
            self.next = self.next.max(current.next_id);
            let id = NodeId(self.next);
            self.next += 1;
            let joiner = Joiner {
                name: id.to_string(),
                peer: peer_of(id),
                address: address_of(id).to_string(),
            };
            let admit = Request::Nodes(NodeRequest::Admit(id, joiner));
            if self.api.request_any(&mut self.rng, "admit", admit).await != Some(Ok(Reply::Done)) {
                return;
            }
            self.api.world().update(|checkers| checkers.workers.joined(id));
            let node = SimNode::joining(self.env.clone(), id, self.rng.fork(), current.members);
            let mut node = node.with_role(NodeRole::Worker);
            node.boot();
            self.cluster.add(node);
            self.api.world().count(|stats| stats.workers += 1);
        }
    }

    async fn set_voters(&mut self, voters: BTreeSet<NodeId>) -> bool {
        self.requested.push((elapsed(), voters.clone()));
        self.protect_voters();
        for group in self.env.knobs.layout.groups() {
            let request = NewVoters { group, voters: voters.clone() };
            if !self.request("set voters", MemberRequest::Voters(request), TRIES).await {
                return false;
            }
            self.api.world().acknowledged(group, &voters);
        }
        self.api.world().count(|stats| stats.voter_changes += 1);
        true
    }

    /// Stops routing clients to a node and removes it. Its process keeps running for a while.
    async fn remove(&mut self, id: NodeId) {
        self.cluster.on(id, |node| node.drain());
        if !self.request("remove a member", MemberRequest::Remove(id), TRIES).await {
            // The removal may still commit, so the node stays drained unless it becomes a voter.
            return;
        }
        self.api.world().count(|stats| stats.removed += 1);
        let (cluster, lingers) = (self.cluster.clone(), self.rng.below(4_000));
        drop(SimRuntime::spawn(async move {
            SimRuntime::sleep(Duration::from_millis(lingers)).await;
            cluster.remove(id);
        }));
    }

    /// Sends a request, retrying on random nodes. Returns whether it succeeded.
    async fn request(&mut self, label: &str, request: MemberRequest, tries: usize) -> bool {
        for _ in 0..tries {
            let request = Request::Membership(request.clone());
            match self.api.request_with_timeout(&mut self.rng, label, request, TIMEOUT_MS).await {
                Some(Ok(Reply::Done)) => return true,
                Some(Err(RequestError::Invalid(_) | RequestError::NotFound(_))) => return false,
                Some(Ok(_) | Err(_)) | None => {}
            }
            if self.api.is_over() {
                return false;
            }
            SimRuntime::sleep(Duration::from_millis(200 + self.rng.below(800))).await;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::Profile;

    use super::*;
    use crate::config::Plan;
    use crate::runner::{settle, simulate};
    use crate::scenarios::Fixture;
    use crate::workload::worker_nodes::stop_removed;
    use crate::world::World;

    /// Node 1 is down while both peers that it knows are replaced.
    async fn replace_all_it_knows(world: World) {
        let mut rng = Rng::new(1);
        let mut fixture =
            Fixture::start(world, &mut rng, &[None; 3], Knobs::calm(Profile::Default)).await;
        let api = fixture.api(Duration::from_secs(30));
        let (env, cluster) = (fixture.env.clone(), fixture.cluster.clone());
        cluster.on(NodeId(1), SimNode::crash);
        let mut operator = Operator::new(api.clone(), env, cluster.clone(), rng.fork());
        for old in [2, 3].map(NodeId) {
            let current = loop {
                match operator.membership() {
                    Some(current) => break current,
                    None => SimRuntime::sleep(Duration::from_millis(100)).await,
                }
            };
            operator.replace(&current, old).await;
        }
        SimRuntime::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.ids(), [1, 4, 5].map(NodeId));
        fixture.chaos.heal();
        settle(&fixture.env.world, &cluster, &api, &mut rng).await;
        fixture.end();
    }

    #[test]
    fn node_rejoins_after_all_its_peers_were_replaced() {
        let (outcome, _lines) = simulate(1, &Plan::default(), false, replace_all_it_knows);
        assert_eq!((outcome.violations, outcome.stats.joined), (Vec::new(), 2));
    }

    /// The operator does not switch node 4 off, as when the answer to its request is lost.
    async fn remove_and_leave_running(world: World) {
        let mut rng = Rng::new(1);
        let mut fixture =
            Fixture::start(world, &mut rng, &[None; 3], Knobs::calm(Profile::Default)).await;
        let api = fixture.api(Duration::from_secs(30));
        let (env, cluster) = (fixture.env.clone(), fixture.cluster.clone());
        drop(SimRuntime::spawn(stop_removed(cluster.clone())));
        let mut operator = Operator::new(api, env, cluster.clone(), rng.fork());
        let current = operator.membership().expect("the cluster has a leader");
        let id = operator.join(&current).await.expect("node 4 joins");
        SimRuntime::sleep(Duration::from_secs(6)).await;
        assert_eq!(cluster.ids(), [1, 2, 3, 4].map(NodeId));
        cluster.on(id, SimNode::drain);
        assert!(operator.request("remove a member", MemberRequest::Remove(id), TRIES).await);
        SimRuntime::sleep(Duration::from_secs(6)).await;
        assert_eq!(cluster.ids(), [1, 2, 3].map(NodeId));
        fixture.end();
    }

    #[test]
    fn removed_server_stops_without_the_operator() {
        let (outcome, _lines) = simulate(1, &Plan::default(), false, remove_and_leave_running);
        assert_eq!(outcome.violations, []);
    }
}
