//! Keeps a task's idempotency key unique across shards.
//!
//! A fairness key or a session chooses its task's shard, so a reused idempotency key can reach a
//! shard that does not know it. Each key therefore has an *arbiter*: the leader of the shard that
//! the key alone would choose. Before a leader proposes a task, it reserves the key there. The
//! arbiter refuses a key that another shard has stored or reserved, and keeps each reservation until
//! its own replica shows the outcome. For a plain task, the proposer is the arbiter.
//!
//! Reservations are not replicated, which would double the commits of a submission. If the arbiter
//! changes or does not answer, only the replicas are checked, so no shard fails with another.

mod reservations;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::feature_level::FEATURE_LEVEL_KEY_RESERVATIONS;
use quorate_types::queue::ScopedName;
use quorate_types::{GroupId, Index, NodeId, RequestError, ShardLayout, Submission};

use self::reservations::{Holder, Reservations};
use super::Requests;
use super::pending::Origin;
use crate::context::Ctx;
use crate::frame::{OpResult, Operation, Response};
use crate::io::{LogFailure, ProposalResult, Ticket};
use crate::message::{PendingId, Target};

/// A submission waits for an arbiter for half of its time, and for at most this long.
const ARBITER_TIMEOUT: Duration = Duration::from_secs(2);

/// The refused tasks of a submission, by their position.
type Refusals = BTreeMap<usize, RequestError>;

/// The reservations of one submission that this node executes as a leader.
#[derive(Debug, Default)]
struct Claim {
    remote_arbiters: Vec<NodeId>,
    unanswered: usize,
    refused: Refusals,
    is_proposed: bool,
}

#[derive(Debug, Default)]
pub(super) struct TaskKeys {
    reservations: Reservations,
    /// The pending requests and the proposals in flight bound this table.
    claims: BTreeMap<PendingId, Claim>,
    /// They go on in the order of their arrival, which is that of an ordered key or a session.
    waiting: BTreeSet<PendingId>,
}

impl TaskKeys {
    /// Reserves keys for another leader, and returns the refusals.
    pub(super) fn reserve_for(
        &mut self,
        cx: &Ctx<'_>,
        holder: Holder,
        shard: GroupId,
        keys: Vec<(usize, ScopedName)>,
    ) -> Vec<(usize, RequestError)> {
        self.reservations.remove_ended(cx);

        let mut refused = Vec::new();
        for (position, ScopedName { namespace, name }) in keys {
            let reserved = check_replicas(cx, shard, &namespace, &name).and_then(|()| {
                self.reservations.reserve(cx.now.mono, holder, shard, &namespace, &name)
            });
            if let Err(error) = reserved {
                refused.push((position, error));
            }
        }
        refused
    }

    pub(super) fn release_for(&mut self, holder: Holder, index: Index) {
        self.reservations.release(holder, index);
    }

    pub(super) fn on_answer(&mut self, id: PendingId, result: OpResult) {
        let Some(claim) = self.claims.get_mut(&id) else { return };
        claim.unanswered -= 1;
        if let Ok(Response::ReserveKeys(refused)) = result {
            claim.refused.extend(refused);
        }
    }

    pub(super) fn on_proposing(&mut self, id: PendingId) {
        if let Some(claim) = self.claims.get_mut(&id) {
            claim.is_proposed = true;
        }
    }

    /// Takes the oldest waiting submission, if all of its arbiters have answered.
    pub(super) fn next_reserved(&mut self) -> Option<PendingId> {
        if self.claims[self.waiting.first()?].unanswered > 0 {
            return None;
        }
        self.waiting.pop_first()
    }

    /// Reserves the keys that this node arbitrates, and returns the others by their arbiter.
    fn claim<'a>(
        &mut self,
        cx: &Ctx<'_>,
        id: PendingId,
        shard: GroupId,
        batch: impl IntoIterator<Item = &'a Submission>,
    ) -> BTreeMap<NodeId, Vec<(usize, ScopedName)>> {
        self.reservations.remove_ended(cx);

        let own = cx.config.node;
        let mut claim = Claim::default();
        let mut remote = BTreeMap::<NodeId, Vec<_>>::new();
        let mut is_ordered = false;
        for (position, Submission { spec, .. }) in batch.into_iter().enumerate() {
            is_ordered |= spec.fairness_key.is_some() || spec.session.is_some();
            let Some(key) = &spec.idempotency_key else { continue };
            let namespace = &spec.namespace;

            let reserved = check_replicas(cx, shard, namespace, key).and_then(|()| {
                let arbiter = arbiter_of(cx, namespace, key);
                if arbiter == own {
                    return self.reservations.reserve(
                        cx.now.mono,
                        (own, id),
                        shard,
                        namespace,
                        key,
                    );
                }
                remote
                    .entry(arbiter)
                    .or_default()
                    .push((position, ScopedName::new(namespace, key)));
                Ok(())
            });
            if let Err(error) = reserved {
                claim.refused.insert(position, error);
            }
        }

        claim.remote_arbiters = remote.keys().copied().collect();
        claim.unanswered = remote.len();
        self.claims.insert(id, claim);
        if !remote.is_empty() || is_ordered && !self.waiting.is_empty() {
            self.waiting.insert(id);
        }
        remote
    }
}

impl Requests {
    /// Returns the tasks whose keys belong to another shard. `None` means that the request waits
    /// for arbiters, and is then dispatched again.
    pub(super) fn reserve_keys<'a>(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        shard: GroupId,
        batch: impl IntoIterator<Item = &'a Submission>,
    ) -> Option<Refusals> {
        if cx.config.layout == ShardLayout::ONE {
            return Some(Refusals::new());
        }

        if !self.task_keys.claims.contains_key(&id) {
            let timeout = ARBITER_TIMEOUT.min(self.time_left(cx, id)? / 2);
            for (arbiter, keys) in self.task_keys.claim(cx, id, shard, batch) {
                let operation = Operation::ReserveKeys { request: id, shard, keys };
                self.start(cx, Origin::ReserveKeys(id), Target::Node(arbiter), operation, timeout);
            }
        }

        if self.task_keys.waiting.contains(&id) {
            return None;
        }
        Some(self.task_keys.claims[&id].refused.clone())
    }

    /// Releases the keys of a request that has ended, unless its proposal is still in flight.
    pub(super) fn release_unproposed_keys(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        if self.task_keys.claims.get(&id).is_some_and(|claim| !claim.is_proposed) {
            self.release_keys(cx, id, Index(0));
        }
    }

    pub(super) fn release_proposed_keys(
        &mut self,
        cx: &mut Ctx<'_>,
        ticket: Ticket,
        result: &ProposalResult,
    ) {
        let Some(&id) = self.tickets.get(&ticket) else { return };
        match result {
            Ok((index, _outcome)) => self.release_keys(cx, id, *index),
            // The next leader may commit the entry, so the reservations stay until they expire.
            Err(LogFailure::Unknown) => _ = self.task_keys.claims.remove(&id),
            Err(_not_appended) => self.release_keys(cx, id, Index(0)),
        }
    }

    fn release_keys(&mut self, cx: &mut Ctx<'_>, id: PendingId, index: Index) {
        let Some(claim) = self.task_keys.claims.remove(&id) else { return };
        self.task_keys.waiting.remove(&id);

        self.task_keys.release_for((cx.config.node, id), index);
        for arbiter in claim.remote_arbiters {
            let operation = Operation::ReleaseKeys { request: id, index };
            self.start(cx, Origin::ReleaseKeys, Target::Node(arbiter), operation, ARBITER_TIMEOUT);
        }
    }
}

/// This node stands in for an arbiter that it cannot ask.
fn arbiter_of(cx: &Ctx<'_>, namespace: &str, key: &str) -> NodeId {
    let home = cx.config.layout.group_of_key(&[namespace.as_bytes(), key.as_bytes()]);
    match cx.state.leader(home) {
        Some(leader)
            if cx.state.connected.contains(&leader)
                && cx.supports(FEATURE_LEVEL_KEY_RESERVATIONS) =>
        {
            leader
        }
        Some(_) | None => cx.config.node,
    }
}

/// Looks for the key in this node's replicas of the other shards.
fn check_replicas(
    cx: &Ctx<'_>,
    shard: GroupId,
    namespace: &str,
    key: &str,
) -> Result<(), RequestError> {
    let Some(task) = cx.view.key_outside(shard, namespace, key) else { return Ok(()) };
    Err(RequestError::Conflict(format!(
        "idempotency key `{key}` already belongs to task {task} with another fairness key or \
         session; use another key, or resend the original request"
    )))
}
