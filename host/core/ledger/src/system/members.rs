//! The member list, which decides the peers that the transport admits and that groups can use.
//!
//! The first leader seeds the list from its config file, and after that the log is authoritative.
//! Node ids only increase, so an id is never reused after its node is removed. This matters because
//! a Raft vote is permanently bound to the id.
//!
//! Voters change in each group's own log, but members change in the system group's. A *reservation*
//! orders the two. A group's leader reserves the old and new voters before a change, and the new
//! ones afterwards. A reserved node cannot be removed and a removed node cannot be reserved, so
//! whichever is logged second is rejected.
//!
//! A worker is a member that is in no group. A member's role never changes, and a restricted worker
//! never gains a namespace: other nodes rely on that when they decide what to send it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::member::{Labels, NodeRole, check_labels, key_of_peer};
use quorate_types::restriction::{Restriction, Restrictions};
use quorate_types::{Digest, GroupId, NodeId, RequestError, cbor};

use crate::command::{ClusterMember, Reservation};
use crate::limits::check_name;
use crate::outcome::{Outcome, StepResult};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

/// A leader sends every entry to every other server.
const SERVERS_MAX: usize = 64;
/// Servers and workers together. Every member holds a connection to every other.
const MEMBERS_MAX: usize = 256;

static NO_LABELS: Labels = Labels::new();

/// The cluster's members and voter reservations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberList {
    members: BTreeMap<NodeId, ClusterMember>,
    /// The highest id ever used, or 0 before the list is seeded.
    last_id: NodeId,
    /// The current and future voters of each group whose voters have ever changed. Never written at
    /// feature level 1, because older binaries reject the field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    reserved: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// The members that are workers. Empty below feature level 13, like the labels.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    workers: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<NodeId, Labels>,
    /// Empty below feature level 23.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    restrictions: Restrictions,
}

canonical!(ClusterMember { id, name, peer, address });

/// Excludes the reservations and the restrictions, which are hashed separately.
impl Canonical for MemberList {
    fn write(&self, out: &mut HashWriter) {
        let Self { members, last_id, reserved: _, workers, labels, restrictions: _ } = self;
        members.write(out);
        last_id.write(out);
        // Empty sets add nothing, so the digest matches that of older feature levels.
        if !(workers.is_empty() && labels.is_empty()) {
            workers.write(out);
            labels.write(out);
        }
    }
}

impl MemberList {
    /// Creates a list in which ids up to `max_node_id` count as used.
    pub(super) fn of(members: Vec<ClusterMember>, max_node_id: NodeId) -> Self {
        let members: BTreeMap<_, _> =
            members.into_iter().map(|member| (member.id, member)).collect();
        let last_id = members.keys().copied().fold(max_node_id, NodeId::max);
        Self { members, last_id, ..Self::default() }
    }

    /// Returns whether the list is seeded. Until then, the members in the config file apply.
    pub const fn is_seeded(&self) -> bool {
        self.last_id.0 > 0
    }

    /// Looks up a member.
    pub fn get(&self, id: NodeId) -> Option<&ClusterMember> {
        self.members.get(&id)
    }

    /// Returns whether the id is unusable: not a member's, and not above the highest id ever used.
    pub fn is_former(&self, id: NodeId) -> bool {
        id <= self.last_id && !self.members.contains_key(&id)
    }

    /// All members, ordered by id.
    pub fn members(&self) -> impl Iterator<Item = &ClusterMember> {
        self.members.values()
    }

    /// The members that replicate the groups, ordered by id.
    pub fn servers(&self) -> impl Iterator<Item = &ClusterMember> {
        self.members().filter(|member| !self.is_worker(member.id))
    }

    /// The key with which a server signs.
    pub fn server_key(&self, server: NodeId) -> Option<Digest> {
        key_of_peer(&self.servers().find(|member| member.id == server)?.peer).ok()
    }

    /// The members that are in no group.
    pub const fn workers(&self) -> &BTreeSet<NodeId> {
        &self.workers
    }

    /// Returns whether the node is a member and a worker.
    pub fn is_worker(&self, id: NodeId) -> bool {
        self.workers.contains(&id)
    }

    /// A member's role.
    pub fn role(&self, id: NodeId) -> Option<NodeRole> {
        self.get(id)
            .map(|_member| if self.is_worker(id) { NodeRole::Worker } else { NodeRole::Server })
    }

    /// A node's labels.
    pub fn labels(&self, id: NodeId) -> &Labels {
        self.labels.get(&id).unwrap_or(&NO_LABELS)
    }

    /// The restricted workers.
    pub const fn restrictions(&self) -> &Restrictions {
        &self.restrictions
    }

    /// Returns false if the node is restricted to other namespaces.
    pub fn allows(&self, id: NodeId, namespace: &str) -> bool {
        self.restrictions.get(&id).is_none_or(|restriction| restriction.allows(namespace))
    }

    /// The reserved voters of a group, if its voters have ever changed.
    pub fn reserved(&self, group: GroupId) -> Option<&BTreeSet<NodeId>> {
        self.reserved.get(&group)
    }

    /// The first group in which the node is a reserved voter.
    pub fn reserved_in(&self, id: NodeId) -> Option<GroupId> {
        let mut groups = self.reserved.iter();
        groups.find(|(_group, voters)| voters.contains(&id)).map(|(group, _)| *group)
    }

    /// The lowest id that a new member can use.
    pub const fn next_id(&self) -> NodeId {
        NodeId(self.last_id.0 + 1)
    }

    /// The list's contribution to the digest, which is empty until the list is seeded.
    fn sum(&self) -> SetHash {
        let reserved = self.reserved.iter().map(|(group, voters)| {
            RecordHash::of("reserved", &(*group, voters.iter().copied().collect::<Vec<NodeId>>()))
        });
        let restricted = self.restrictions.iter();
        let restricted =
            restricted.map(|it| RecordHash::of("restricted", &Digest::of(&cbor::encode(&it))));
        let records = reserved.chain(restricted);
        let hashes = self.is_seeded().then(|| records.chain([RecordHash::of("roster", self)]));
        hashes.into_iter().flatten().collect()
    }

    fn seed(&mut self, members: Vec<ClusterMember>) -> Result<(), RequestError> {
        for member in members {
            self.last_id = self.last_id.max(member.id);
            self.check(&member)?;
            self.members.insert(member.id, member);
        }
        Ok(())
    }

    /// The list after a member has moved. Another member may still be listed at the new address,
    /// because addresses can all change at once.
    fn with_address(&self, id: NodeId, address: String) -> Result<Self, RequestError> {
        check_name("address", &address)?;
        let mut list = self.clone();
        let member = list.members.get_mut(&id);
        member.ok_or_else(|| RequestError::NotFound(format!("node {id}")))?.address = address;
        Ok(list)
    }

    fn with_labels(&self, id: NodeId, labels: Labels) -> Result<Self, RequestError> {
        check_labels(&labels).map_err(RequestError::Invalid)?;
        self.get(id).ok_or_else(|| RequestError::NotFound(format!("node {id}")))?;
        if self.restrictions.contains_key(&id) {
            return Err(RequestError::Conflict(format!("the labels of node {id} are restricted")));
        }
        let mut list = self.clone();
        list.labels.insert(id, labels);
        list.labels.retain(|_id, labels| !labels.is_empty());
        Ok(list)
    }

    pub(super) fn restrict(
        &mut self,
        id: NodeId,
        new: Arc<Restriction>,
    ) -> Result<(), RequestError> {
        new.check().map_err(RequestError::Invalid)?;
        if self.role(id).ok_or_else(|| RequestError::NotFound(format!("node {id}")))?.is_server() {
            return Err(RequestError::Conflict(format!(
                "node {id} is a server, which holds all data; only a worker node can be restricted"
            )));
        }
        if let Some(old) = self.restrictions.get(&id).filter(|old| !old.includes(&new)) {
            return Err(RequestError::Conflict(format!(
                "node {id} is restricted to {old}, and cannot gain another; name only those, or \
                 remove the member and let it join with a new invitation"
            )));
        }
        self.labels.insert(id, new.labels.clone());
        self.labels.retain(|_id, labels| !labels.is_empty());
        self.restrictions.insert(id, new);
        Ok(())
    }

    /// Rejects a node that was removed or never admitted.
    pub(super) fn check_member(&self, id: NodeId) -> Result<(), RequestError> {
        if !self.is_seeded() || self.get(id).is_some() {
            return Ok(());
        }
        Err(RequestError::Conflict(format!(
            "node {id} is not a member of the cluster; add it with id {}",
            self.next_id()
        )))
    }

    pub(super) fn check_seeded(&self) -> Result<(), RequestError> {
        if self.is_seeded() {
            return Ok(());
        }
        Err(RequestError::Conflict("the member list is not committed yet; try again".to_owned()))
    }

    fn server_count(&self) -> usize {
        self.members.len() - self.workers.len()
    }

    pub(super) fn admit(
        &mut self,
        member: ClusterMember,
        role: NodeRole,
    ) -> Result<(), RequestError> {
        self.check(&member)?;
        match self.members.get(&member.id) {
            Some(known) if known.peer != member.peer => {
                return Err(RequestError::Conflict(format!(
                    "node {} is already a member with peer id {}; a different key needs a new \
                     node id, and the next free id is {}",
                    member.id,
                    known.peer,
                    self.next_id()
                )));
            }
            Some(_known) if self.is_worker(member.id) != role.is_worker() => {
                return Err(RequestError::Conflict(format!(
                    "node {} is already a member, but not as a {role}; a role never changes, so \
                     remove the member and join with an empty directory",
                    member.id
                )));
            }
            Some(_known) => {}
            None if self.is_former(member.id) => {
                return Err(RequestError::Conflict(format!(
                    "node id {} was already used or skipped, and ids are never reused; the next \
                     free id is {}",
                    member.id,
                    self.next_id()
                )));
            }
            None if self.workers.is_empty()
                && role.is_server()
                && self.members.len() >= SERVERS_MAX =>
            {
                // This text predates workers, and is stored under idempotency keys.
                return Err(RequestError::Invalid(format!(
                    "a cluster has at most {SERVERS_MAX} members; remove one first"
                )));
            }
            None if role.is_server() && self.server_count() >= SERVERS_MAX => {
                return Err(RequestError::Invalid(format!(
                    "a cluster has at most {SERVERS_MAX} servers; add this node as a worker"
                )));
            }
            None if self.members.len() >= MEMBERS_MAX => {
                return Err(RequestError::Invalid(format!(
                    "a cluster has at most {MEMBERS_MAX} members; remove one first"
                )));
            }
            None => self.last_id = member.id,
        }
        self.workers.extend(role.is_worker().then_some(member.id));
        self.members.insert(member.id, member);
        Ok(())
    }

    fn check(&self, member: &ClusterMember) -> Result<(), RequestError> {
        check_name("name", &member.name)?;
        check_name("peer", &member.peer)?;
        check_name("address", &member.address)?;
        if member.id.0 == 0 || member.id.0 == u64::MAX {
            return Err(RequestError::Invalid(format!(
                "invalid node id {}; ids start at 1",
                member.id
            )));
        }
        let others = self.members.values().filter(|other| other.id != member.id);
        let duplicates = others.filter_map(|other| {
            let what = match other {
                other if other.peer == member.peer => "peer id",
                other if other.address == member.address => "address",
                _distinct => return None,
            };
            Some((what, other.id))
        });
        match duplicates.min_by_key(|(_what, id)| *id) {
            None => Ok(()),
            Some((what, id)) => Err(RequestError::Conflict(format!(
                "node {id} already has the {what} of node {}",
                member.id
            ))),
        }
    }
}

/// The current member list, with its digest. A change replaces the list as a whole.
#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    list: Arc<MemberList>,
    sum: SetHash,
}

impl Membership {
    pub(super) const fn list(&self) -> &Arc<MemberList> {
        &self.list
    }

    pub(super) fn seed(&mut self, members: Vec<ClusterMember>) -> StepResult {
        if self.list.is_seeded() {
            return Ok(Outcome::Done);
        }

        let mut list = MemberList::default();
        list.seed(members)?;
        self.store(list);
        Ok(Outcome::Done)
    }

    /// Adds a server, or changes the name or address of a member of either role.
    pub(super) fn admit(&mut self, member: ClusterMember) -> StepResult {
        let role = self.list.role(member.id).unwrap_or_default();
        self.admit_as(member, role)
    }

    pub(super) fn admit_as(&mut self, member: ClusterMember, role: NodeRole) -> StepResult {
        self.list.check_seeded()?;

        let mut list = MemberList::clone(&self.list);
        list.admit(member, role)?;
        if list != *self.list {
            self.store(list);
        }
        Ok(Outcome::Done)
    }

    /// Adds a worker with the default restriction, or changes the name or address of a worker.
    pub(super) fn admit_restricted(&mut self, member: ClusterMember) -> StepResult {
        let id = member.id;
        let is_new = self.list.get(id).is_none();

        self.admit_as(member, NodeRole::Worker)?;
        if is_new {
            // This cannot fail: the member is a worker, and has no restriction yet.
            self.restrict(id, Restriction::default())?;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn set_address(&mut self, id: NodeId, address: String) -> StepResult {
        self.store(self.list.with_address(id, address)?);
        Ok(Outcome::Done)
    }

    pub(super) fn set_labels(&mut self, id: NodeId, labels: Labels) -> StepResult {
        self.store(self.list.with_labels(id, labels)?);
        Ok(Outcome::Done)
    }

    pub(super) fn restrict(&mut self, id: NodeId, new: Restriction) -> Result<(), RequestError> {
        let mut list = MemberList::clone(&self.list);
        list.restrict(id, Arc::new(new))?;
        self.store(list);
        Ok(())
    }

    /// Removes a member. Returns false if it was removed earlier.
    pub(super) fn remove(&mut self, id: NodeId) -> Result<bool, RequestError> {
        self.list.check_seeded()?;
        if id > self.list.last_id || id.0 == 0 {
            return Err(RequestError::NotFound(format!("node {id}")));
        }
        if self.list.get(id).is_none() {
            return Ok(false);
        }
        if self.list.server_count() == 1 && !self.list.is_worker(id) {
            return Err(RequestError::Conflict(format!(
                "node {id} is the last member and cannot be removed"
            )));
        }
        if let Some(group) = self.list.reserved_in(id) {
            return Err(RequestError::Conflict(format!(
                "node {id} votes in group {group}, or is about to; set the voters without it \
                 first"
            )));
        }

        let mut list = MemberList::clone(&self.list);
        list.members.remove(&id);
        list.workers.remove(&id);
        list.labels.remove(&id);
        list.restrictions.remove(&id);
        self.store(list);
        Ok(true)
    }

    pub(super) fn reserve_voters(&mut self, reservation: Reservation) -> StepResult {
        self.list.check_seeded()?;
        let Reservation { group, voters } = reservation;
        if let Some(unknown) = voters.iter().find(|voter| self.list.get(**voter).is_none()) {
            return Err(RequestError::Conflict(format!(
                "{unknown} is not a member of the cluster; add it first"
            )));
        }
        if let Some(worker) = voters.intersection(&self.list.workers).next() {
            return Err(RequestError::Conflict(format!("{worker} is a worker, and never votes")));
        }

        if self.list.reserved(group) != Some(&voters) {
            let mut list = MemberList::clone(&self.list);
            list.reserved.insert(group, voters);
            self.store(list);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn store(&mut self, list: MemberList) {
        self.sum = list.sum();
        self.list = Arc::new(list);
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.list.sum()
    }
}
