//! Keeps a task's idempotency key unique across shards.
//!
//! A fairness key or a session chooses its task's shard, so a reused idempotency key can reach a
//! shard that does not know it. Each key therefore has an *arbiter*: the leader of the shard that
//! the key alone would choose. Before a leader proposes a task, it reserves the key there. The
//! arbiter refuses a key that another shard has stored or reserved, and keeps each reservation until
//! its own replica shows the outcome. For a plain task, the proposer is the arbiter.
//!
//! Reservations are not replicated, which would double the commits of a submission. A new arbiter
//! makes up for that with a [`takeover`].

mod reservations;
mod takeover;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::ShardCommand;
use quorate_types::queue::ScopedName;
use quorate_types::{GroupId, Index, Reply, RequestError, ShardLayout, Submission, Term};

use self::reservations::{Holder, Reservations};
use self::takeover::Takeovers;
use self::waiting::{Waiting, order_keys};
use super::pending::Origin;
use super::plan::Action;
use super::{Requests, into_reply};
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{OpResult, Operation, Response, reject, reply};
use crate::io::{LogFailure, ProposalResult, Ticket};
use crate::message::{PendingId, Target};

/// The refused tasks of a submission, by their position.
type Refusals = BTreeMap<usize, RequestError>;
/// Idempotency keys, each with its task's position in a submission.
type Keys = Vec<(usize, ScopedName)>;

/// The reservations of one submission that this node executes as a leader.
#[derive(Debug, Default)]
struct Claim {
    /// Tells this claim from an earlier one of the same submission.
    number: u64,
    /// The shard's term and this node's flushes at the start. A change of either voids the claim.
    term: Term,
    flushes: u64,
    /// The shards whose leaders were asked.
    asked: Vec<GroupId>,
    refused: Refusals,
    /// The reason why an arbiter gave no answer.
    failure: Option<RequestError>,
    is_proposed: bool,
}

#[derive(Debug, Default)]
pub(super) struct TaskKeys {
    reservations: Reservations,
    takeovers: Takeovers,
    /// The pending requests and the proposals in flight bound this table.
    claims: BTreeMap<PendingId, Claim>,
    waiting: Waiting,
    flushes: u64,
}

impl TaskKeys {
    pub(super) fn on_answer(&mut self, id: PendingId, result: OpResult) {
        let Some(claim) = self.claims.get_mut(&id) else { return };
        self.waiting.on_answer(id);
        if let Ok(Response::ReserveKeys(refused)) = result {
            claim.refused.extend(refused);
        } else if let Err(error) = into_reply(result) {
            claim.failure = Some(error);
        }
    }

    pub(super) fn on_proposing(&mut self, id: PendingId) {
        if let Some(claim) = self.claims.get_mut(&id) {
            claim.is_proposed = true;
        }
    }

    /// Takes a submission that need not wait any longer.
    pub(super) fn next_reserved(&mut self) -> Option<PendingId> {
        self.waiting.pop_ready()
    }

    fn remove_ended(&mut self, cx: &Ctx<'_>) {
        self.reservations.remove_applied(cx);
        // The submission behind an expired reservation may still commit.
        if self.reservations.remove_expired(cx.now.mono) {
            self.takeovers.void_all();
        }
    }

    fn reserve(
        &mut self,
        cx: &Ctx<'_>,
        holder: Holder,
        shard: GroupId,
        namespace: &str,
        key: &str,
    ) -> Result<(), RequestError> {
        check_replicas(cx, shard, namespace, key)?;
        if cx.config.faults.injected().key_not_reserved {
            return Ok(());
        }
        self.reservations.reserve(cx.now.mono, holder, shard, namespace, key)
    }

    /// Reserves the keys that need no request, and returns the others by the shard of their arbiter.
    fn claim<'a>(
        &mut self,
        cx: &Ctx<'_>,
        id: PendingId,
        number: u64,
        shard: GroupId,
        batch: impl IntoIterator<Item = &'a Submission>,
    ) -> BTreeMap<GroupId, Keys> {
        self.remove_ended(cx);
        let is_arbiter = self.takeovers.is_complete(cx, shard);

        let mut claim =
            Claim { number, term: term_of(cx, shard), flushes: self.flushes, ..Claim::default() };
        let mut to_ask = BTreeMap::<GroupId, Keys>::new();
        let mut ordered_by = BTreeSet::new();
        for (position, Submission { spec, .. }) in batch.into_iter().enumerate() {
            ordered_by.extend(order_keys(spec));
            let Some(key) = &spec.idempotency_key else { continue };
            let namespace = &spec.namespace;

            let home = cx.config.layout.group_of_key(&[namespace.as_bytes(), key.as_bytes()]);
            if home != shard || !is_arbiter {
                to_ask.entry(home).or_default().push((position, ScopedName::new(namespace, key)));
            } else if let Err(error) =
                self.reserve(cx, (cx.config.node, number), shard, namespace, key)
            {
                claim.refused.insert(position, error);
            }
        }

        claim.asked = to_ask.keys().copied().collect();
        self.claims.insert(id, claim);
        self.waiting.enter(id, ordered_by, to_ask.len());
        to_ask
    }
}

impl Requests {
    /// Returns the tasks whose keys belong to another shard. `None` means that the request has
    /// failed, or that it waits for arbiters and is then dispatched again.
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
        if self.task_keys.waiting.contains(id) {
            return None;
        }

        if let Some(claim) = self.task_keys.claims.get_mut(&id) {
            if let Some(error) = claim.failure.take() {
                self.release_keys(cx, id, Index(0));
                self.finish(cx, id, reject(error));
                return None;
            }
            if claim.term == term_of(cx, shard) && claim.flushes == self.task_keys.flushes {
                return Some(claim.refused.clone());
            }
            self.release_keys(cx, id, Index(0));
        }

        let timeout = self.time_left(cx, id)?;
        let number = self.pending.unique_id();
        for (home, keys) in self.task_keys.claim(cx, id, number, shard, batch) {
            let operation = Operation::ReserveKeys { request: number, shard, keys };
            self.start(cx, Origin::ReserveKeys(id), Target::Leader(home), operation, timeout);
        }

        if self.task_keys.waiting.contains(id) {
            return None;
        }
        Some(self.task_keys.claims[&id].refused.clone())
    }

    /// Answers a request to reserve keys of `home` for tasks of `shard`.
    pub(super) fn arbitrate(
        &mut self,
        id: PendingId,
        home: GroupId,
        holder: Holder,
        shard: GroupId,
        keys: Keys,
    ) {
        let answer = Action::Run(Box::new(move |requests, cx, id| {
            if !cx.state.leads(home) {
                return requests.dispatch(cx, id);
            }
            requests.task_keys.remove_ended(cx);
            if !requests.task_keys.takeovers.is_complete(cx, home) {
                return requests.await_takeover(cx, id, home);
            }

            let mut refused = Vec::new();
            for (position, ScopedName { namespace, name }) in keys {
                if let Err(error) = requests.task_keys.reserve(cx, holder, shard, &namespace, &name)
                {
                    refused.push((position, error));
                }
            }
            requests.finish(cx, id, Ok(Response::ReserveKeys(refused)));
        }));

        // A leader that has been replaced must not answer beside its successor.
        self.reads.enqueue(id, [home], answer);
    }

    /// Answers a request to end a reservation.
    pub(super) fn end_reservation(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        home: GroupId,
        holder: Holder,
        index: Index,
    ) {
        let release = Action::Run(Box::new(move |requests, cx, id| {
            requests.task_keys.reservations.release(holder, index);
            requests.finish(cx, id, reply(Reply::Done));
        }));

        // The reservation of a cancelled submission may still wait for its barrier.
        if index == Index(0) {
            self.reads.enqueue(id, [home], release);
        } else {
            self.act(cx, id, release, false);
        }
    }

    /// Voids the claims that are not proposed yet, and answers once the proposed ones are decided.
    pub(super) fn flush_submissions(&mut self, cx: &mut Ctx<'_>, id: PendingId, shard: GroupId) {
        self.task_keys.flushes += 1;
        self.propose(cx, id, shard, ShardCommand::submit(Vec::new()));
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
        self.task_keys.waiting.remove(id);

        self.task_keys.reservations.release((cx.config.node, claim.number), index);
        for home in claim.asked {
            let operation = Operation::ReleaseKeys { request: claim.number, index };
            self.start(cx, Origin::ReleaseKeys, Target::Leader(home), operation, INTERNAL_TIMEOUT);
        }
    }
}

fn term_of(cx: &Ctx<'_>, group: GroupId) -> Term {
    cx.state.leadership.get(&group).map(|leadership| leadership.term).unwrap_or_default()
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
