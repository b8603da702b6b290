//! Calls to the external workers that registered at this node.
//!
//! Routers send an attempt here as they do for a hosted agent, and get the same answers. It waits
//! in the worker's queue until a poll at any node pulls it, and then until the reply arrives.
//!
//! A call that no poll has taken has not run. So if the worker pauses or stops polling, the call is
//! refused as busy, and its router picks another agent. A call that was taken may have run: it fails
//! when the worker's registration ends, or when the worker falls silent and a repetition is harmless.
//! If the worker only moves to another node, its running calls stay here until they finish.

mod one_way;
mod output;
mod pulls;
mod reports;
mod timeouts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_ledger::Agent;
use quorate_types::deadlines::Deadlines;
use quorate_types::rng::Rng;
use quorate_types::time::micros;
use quorate_types::view::CallSpec;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;
use quorate_types::{AgentId, Incarnation, LoadSample, NodeId, Time};

pub(crate) use self::one_way::{Backlog, OneWay};
use self::output::ResponseFlow;
use self::timeouts::has_other_agents;
use super::liveness::Liveness;
use crate::agents::calls::{
    Budget, CallAttempt, CallKey, QUEUED_PER_SLOT, RunTime, Source, StatusClass,
};
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::frame::{CallUpdate, Pull};
use crate::message::{Message, ToCluster};

/// A worker that has neither polled nor replied for this long is passed over, if another agent fits.
const PICKUP_MAX: Duration = Duration::from_secs(1);
/// The inputs that this node holds for all workers. Further calls are refused as busy.
const HELD_BYTES_MAX: usize = 256 << 20;
/// The size that a call counts with besides its input, which also bounds the number of calls.
const CALL_OVERHEAD_BYTES: usize = 1 << 10;
/// A load sample that the worker sent itself takes precedence for this long.
const OWN_SAMPLE_TTL: Duration = Duration::from_secs(30);

type Worker = (AgentId, Incarnation);

#[derive(Debug)]
struct Call {
    key: CallKey,
    worker: Worker,
    spec: CallSpec,
    received_at: Time,
    deadline: Time,
    budget: Option<Budget>,
    /// Whether the call found all of the worker's slots in use.
    had_to_wait: bool,
    taken_at: Time,
    /// The node whose poll took the call, or `None` while the call is queued.
    taken_by: Option<NodeId>,
    /// How often the worker has handed the call back.
    deferrals: u32,
    flow: ResponseFlow,
}

fn wants_reply(spec: &CallSpec) -> bool {
    spec.broadcast.as_ref().is_none_or(|broadcast| broadcast.wants_reply)
}

/// The lowest bit of a nonce marks a call that needs no reply, even after the call has ended.
const fn is_one_way(nonce: u64) -> bool {
    nonce & 1 == 1
}

fn held_size(spec: &CallSpec) -> usize {
    let names: usize = spec.capabilities.iter().map(String::len).sum();
    let head = spec.http.as_ref().map_or(0, |http| http.head.size());
    spec.body.len() + spec.content_type.len() + names + head + CALL_OVERHEAD_BYTES
}

#[derive(Debug, Default)]
struct Inbox {
    queued: VecDeque<u64>,
    one_way: one_way::Queue,
    /// The taken calls that await a reply. Each uses a slot.
    running: BTreeSet<u64>,
    /// The calls that the worker has ended itself since its last poll, or that this poll lists.
    replied: BTreeSet<u64>,
    /// The open polls, oldest first, each with its node and the time at which it expires.
    pulls: VecDeque<(NodeId, Pull, Time)>,
    /// The time of the latest pull or reply.
    active_at: Time,
    /// Moving averages, in which a new sample weighs 1/8.
    latency_us: u64,
    failure_ppm: u32,
    call_time: RunTime,
    published: Option<LoadSample>,
}

impl Inbox {
    fn held(&self) -> usize {
        self.queued.len() + self.running.len()
    }

    fn is_absent(&self, now: Time) -> bool {
        // A worker whose slots are all stuck still polls, for leases.
        let is_stuck =
            !self.pulls.is_empty() && self.pulls.iter().all(|(_, pull, _)| pull.max == 0);
        let is_silent = self.pulls.is_empty() && self.active_at + PICKUP_MAX <= now;
        self.running.is_empty() && (is_stuck || is_silent)
    }

    fn record(&mut self, took: Duration, ok: bool) {
        let (took, mean) = (micros(took), self.latency_us);
        self.latency_us = if mean == 0 { took } else { mean - mean / 8 + took / 8 };
        self.failure_ppm = self.failure_ppm * 7 / 8 + if ok { 0 } else { 125_000 };
    }
}

#[derive(Debug, Default)]
pub(super) struct WorkerCalls {
    /// The calls, by the nonce of their id.
    table: BTreeMap<u64, Call>,
    by_key: BTreeMap<CallKey, u64>,
    deadlines: Deadlines<u64>,
    /// The time at which each call that waits for a slot is refused.
    start_by: Deadlines<u64>,
    /// The time at which each deferred call is queued again.
    deferred: Deadlines<u64>,
    held_bytes: usize,
    one_way: one_way::Totals,
    /// An inbox stays until its worker's registration ends.
    inboxes: BTreeMap<Worker, Inbox>,
    /// Workers whose load may differ from the published sample.
    changed: BTreeSet<Worker>,
    check_at: Time,
}

impl WorkerCalls {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let timers = [&self.deadlines, &self.start_by, &self.deferred];
        let due = timers.into_iter().filter_map(Deadlines::earliest).min();
        due.map(|due| due.min(self.check_at)).or((self.one_way.bytes > 0).then_some(self.check_at))
    }

    fn inbox(&mut self, now: Time, worker: Worker) -> &mut Inbox {
        self.inboxes.entry(worker).or_insert_with(|| Inbox { active_at: now, ..Inbox::default() })
    }

    /// Adds a call under a new nonce. The caller queues it.
    fn insert(&mut self, rng: &mut Rng, call: Call) -> u64 {
        let nonce = loop {
            let nonce = (rng.next_u64() & !1) | u64::from(!wants_reply(&call.spec));
            if !self.table.contains_key(&nonce) {
                break nonce;
            }
        };
        self.held_bytes += held_size(&call.spec);
        self.by_key.insert(call.key, nonce);
        self.deadlines.set(nonce, call.deadline);
        self.changed.insert(call.worker);
        self.table.insert(nonce, call);
        nonce
    }

    fn remove(&mut self, nonce: u64) -> Option<Call> {
        let call = self.table.remove(&nonce)?;
        self.by_key.remove(&call.key);
        self.deadlines.cancel(nonce);
        self.start_by.cancel(nonce);
        self.deferred.cancel(nonce);
        self.held_bytes -= held_size(&call.spec);
        self.changed.insert(call.worker);
        if let Some(inbox) = self.inboxes.get_mut(&call.worker) {
            if call.taken_by.is_some() {
                inbox.running.remove(&nonce);
            } else {
                inbox.queued.retain(|queued| *queued != nonce);
            }
        }
        Some(call)
    }

    /// Ends a call without its worker's reply, and tells a poll that lists it as running.
    pub(super) fn end(&mut self, cx: &mut Ctx<'_>, nonce: u64, update: Option<CallUpdate>) {
        let Some(Call { key, worker, taken_at, taken_by, mut flow, .. }) = self.remove(nonce)
        else {
            return;
        };
        flow.end(cx);
        if update.is_none() && taken_by.is_some() && flow.status != StatusClass::ClientError {
            let now = cx.now.mono;
            self.inbox(now, worker).call_time.record_unfinished(now.since(taken_at));
        }
        if let Some(update) = update {
            key.send(cx, update);
        }
        let pulls = self.inboxes.get(&worker).into_iter().flat_map(|inbox| &inbox.pulls);
        let mut lists = pulls.map(|(_, pull, _)| pull.running.iter().any(|id| id.nonce == nonce));
        if let Some(at) = lists.position(|lists| lists) {
            self.answer_pull(cx, worker, at);
        }
        self.hand_out(cx, worker);
    }

    pub(super) fn cancel(&mut self, cx: &mut Ctx<'_>, key: CallKey) {
        if let Some(nonce) = self.by_key.get(&key).copied() {
            self.end(cx, nonce, None);
        }
    }

    /// Cancels a peer's calls and pulls. Calls that its polls took stay, because their workers can
    /// reply through another node.
    pub(super) fn on_peer_gone(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        for inbox in self.inboxes.values_mut() {
            inbox.pulls.retain(|(node, ..)| *node != peer);
        }
        let orphaned = self.by_key.iter().filter(|(key, _nonce)| key.from == peer);
        for nonce in orphaned.map(|(_key, nonce)| *nonce).collect::<Vec<_>>() {
            self.end(cx, nonce, None);
        }
    }

    /// Publishes each changed load, as for a hosted agent, unless the worker reports its own.
    pub(super) fn publish_loads(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster) {
        for worker in std::mem::take(&mut self.changed) {
            // The agent's id may already belong to a newer registration.
            if has_ended(cx, worker) {
                continue;
            }
            let Some(inbox) = self.inboxes.get_mut(&worker) else { continue };
            let in_flight = inbox.held() + cx.view.leases_count(worker.0);
            let narrow = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
            let load = LoadSample {
                in_flight: narrow(in_flight),
                load: narrow(10 * in_flight / slots_of(cx, worker)),
                latency_us: inbox.latency_us,
                success_ppm: 1_000_000 - inbox.failure_ppm,
            };
            let is_own = cluster.load_with_time(worker.0).is_some_and(|(known, at)| {
                Some(known) != inbox.published && cx.now.mono < at + OWN_SAMPLE_TTL
            });
            if !is_own && inbox.published.replace(load) != Some(load) {
                cx.post(ToCluster::PublishLoad(worker.0, load));
                cx.post(Message::LoadChanged(worker.0));
            }
        }
    }

    /// Discards the load of a worker's previous registration, which had the same id.
    pub(super) fn on_replaced(&mut self, cx: &mut Ctx<'_>, record: &Agent) {
        cx.post(ToCluster::Retract(record.id));
        self.take_over_load(cx, record);
    }

    /// Publishes a first sample at a worker's new home. The previous home may be down, and its last
    /// sample would pass for the worker's own.
    pub(super) fn take_over_load(&mut self, cx: &mut Ctx<'_>, record: &Agent) {
        if record.spec.node == cx.config.node && record.takes_calls() {
            let idle = LoadSample { success_ppm: 1_000_000, ..LoadSample::default() };
            self.inbox(cx.now.mono, (record.id, record.incarnation)).published = Some(idle);
            cx.post(ToCluster::PublishLoad(record.id, idle));
        }
        cx.post(Message::LoadChanged(record.id));
    }

    /// Queues an attempt for an external worker, or refuses it.
    pub(super) fn start(
        &mut self,
        cx: &mut Ctx<'_>,
        liveness: &Liveness,
        rng: &mut Rng,
        attempt: CallAttempt,
    ) {
        let CallAttempt { key, agent: worker, timeout, ref spec } = attempt;
        let is_here = cx.view.agent(worker.0).is_some_and(|record| {
            (record.incarnation, record.spec.node) == (worker.1, cx.config.node)
                && !record.spec.hosted
                && record.retired.is_none()
                && !record.is_standby()
                && (spec.http.is_none() || record.profile.passthrough)
                && (!spec.has_streamed_body() || record.profile.streamed_bodies)
        });
        if !is_here {
            return key.send(cx, CallUpdate::Unknown);
        }
        if self.by_key.contains_key(&key) {
            return;
        }
        if key.is_routed() && liveness.is_paused(worker) {
            // The router has not heard of the pause yet, or is a worker node, which hears of none.
            return key.send(cx, CallUpdate::Busy);
        }
        let (now, one_way) = (cx.now.mono, !wants_reply(spec));
        let per_slot = 1 + usize::try_from(QUEUED_PER_SLOT).unwrap_or_default();
        let limit = if one_way { EXCHANGE_ITEMS_MAX } else { slots_of(cx, worker) * per_slot };
        let is_absent = self.inbox(now, worker).is_absent(now);
        // A call that has had as many attempts as there are other agents waits for a while.
        // Otherwise, workers that poll rarely would pass it around and never see it.
        if self.held_bytes + self.one_way.bytes + held_size(spec) > HELD_BYTES_MAX
            || is_absent && has_other_agents(cx, liveness, key, worker, spec, key.attempt)
        {
            return key.send(cx, CallUpdate::Busy);
        }
        let budget = Budget::of(key, spec, now, timeout);
        if budget.is_some_and(|budget| !self.make_time(cx, worker, budget, now + timeout)) {
            return key.refuse_as_late(cx);
        }
        let inbox = self.inbox(now, worker);
        let (held, call_time) = (inbox.held(), inbox.call_time);
        if held >= limit && !attempt.is_owed_a_slot(limit, self.sources_of(worker)) {
            return key.send(cx, CallUpdate::Busy);
        }
        let had_to_wait = held + cx.view.leases_count(worker.0) >= slots_of(cx, worker);
        let deadline = now + timeout;
        let (received_at, taken_at, taken_by) = (now, now, None);
        let call = Call {
            key,
            worker,
            spec: attempt.spec,
            received_at,
            deadline,
            budget,
            had_to_wait,
            taken_at,
            taken_by,
            deferrals: 0,
            flow: ResponseFlow::default(),
        };
        let nonce = self.insert(rng, call);
        if let Some(budget) = budget.filter(|_budget| had_to_wait) {
            self.start_by.set(nonce, now + call_time.wait_max(now, budget));
        }
        self.inbox(now, worker).queued.push_back(nonce);
        self.hand_out(cx, worker);
    }

    /// The source of each call that a worker has.
    fn sources_of(&self, worker: Worker) -> impl Iterator<Item = Source<'_>> {
        let inbox = self.inboxes.get(&worker).into_iter();
        let nonces = inbox.flat_map(|inbox| inbox.queued.iter().chain(&inbox.running));
        let calls = nonces.filter_map(|nonce| self.table.get(nonce));
        calls.map(|call| Source::of(call.key, &call.spec))
    }

    pub(super) fn running(&self, cx: &Ctx<'_>) -> Vec<(CallKey, bool)> {
        let taken = self.table.values().filter(|call| call.taken_by.is_some());
        taken.map(|call| (call.key, has_left(cx, call.worker))).collect()
    }

    pub(super) fn withdraw(&mut self, key: CallKey) -> bool {
        let is_queued = |nonce: &u64| self.table.get(nonce).is_some_and(|it| it.taken_by.is_none());
        let queued = self.by_key.get(&key).copied().filter(is_queued);
        queued.and_then(|nonce| self.remove(nonce)).is_some()
    }
}

/// Whether the worker's registration has ended.
fn has_ended(cx: &Ctx<'_>, (agent, incarnation): Worker) -> bool {
    cx.view.agent(agent).is_none_or(|one| one.incarnation != incarnation || one.retired.is_some())
}

/// Whether the worker's registration has ended, or has moved to another node.
fn has_left(cx: &Ctx<'_>, worker: Worker) -> bool {
    has_ended(cx, worker)
        || cx.view.agent(worker.0).is_some_and(|it| it.spec.node != cx.config.node)
}

fn slots_of(cx: &Ctx<'_>, (agent, _incarnation): Worker) -> usize {
    let slots = cx.view.agent(agent).map_or(1, |record| record.spec.slots.max(1));
    usize::try_from(slots).unwrap_or(1)
}
