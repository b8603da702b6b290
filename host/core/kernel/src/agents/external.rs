//! External workers that long-poll this node for tasks.
//!
//! An open poll offers the worker's free slots to the shard leaders. A lease committed for the
//! worker answers the poll, and the task then counts as started.
//!
//! If that response is lost, the worker's heartbeats renew a lease that it does not know about. So
//! a poll may list the leases that the worker holds, and any that stay missing are redelivered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::{AgentId, Incarnation, Reply, RequestError, Time, Token};

use super::running_tasks::LeaseKey;
use super::{Agents, send_to_shard_leaders};
use crate::context::{Ctx, registration_ended};
use crate::frame::ControlFrame;
use crate::message::{PendingId, Poll};

/// Offers are repeated at this interval. The leader drops one after three intervals.
const OFFER_INTERVAL: Duration = Duration::from_millis(500);
const POLL_WAIT_MAX: Duration = Duration::from_secs(60);
/// The wait before a missing lease is redelivered. By then this node has applied a completion that
/// went through another node, and a response that crossed the poll has arrived.
const REDELIVERY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Worker {
    incarnation: Incarnation,
    polls: VecDeque<Poll>,
    undelivered: BTreeSet<LeaseKey>,
    delivered: BTreeSet<LeaseKey>,
    /// Delivered leases that the last poll did not list, and when to redeliver each.
    missing: BTreeMap<LeaseKey, Time>,
}

impl Worker {
    fn is_idle(&self) -> bool {
        self.polls.is_empty() && self.undelivered.is_empty() && self.delivered.is_empty()
    }

    fn find_missing(&mut self, now: Time, holding: &[Token]) {
        let holds = |lease: &LeaseKey| holding.contains(&lease.1);
        self.missing.retain(|lease, _at| !holds(lease));
        for lease in self.delivered.iter().filter(|lease| !holds(lease)) {
            self.missing.entry(*lease).or_insert(now + REDELIVERY_DELAY);
        }
    }

    fn requeue_missing(&mut self, now: Time) {
        for (lease, _at) in self.missing.extract_if(.., |_lease, at| *at <= now) {
            self.delivered.remove(&lease);
            self.undelivered.insert(lease);
        }
    }
}

/// The workers that poll or hold leases here. A step visits only those that changed.
#[derive(Debug, Default)]
pub(super) struct Workers {
    table: BTreeMap<AgentId, Worker>,
    polls: BTreeMap<PendingId, AgentId>,
    poll_deadlines: Deadlines<PendingId>,
    /// Workers whose offer differs from the one last sent.
    changed: BTreeSet<AgentId>,
    repeat_offers_at: Time,
}

impl Workers {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        Some(self.repeat_offers_at.min(self.poll_deadlines.earliest()?))
    }

    pub(super) fn resend_offers(&mut self) {
        self.repeat_offers_at = Time::ZERO;
    }

    pub(super) fn delivered(&self) -> impl Iterator<Item = LeaseKey> {
        self.table.values().flat_map(|worker| &worker.delivered).copied()
    }

    pub(super) fn close_poll(&mut self, id: PendingId) {
        let Some(agent) = self.polls.remove(&id) else { return };
        self.poll_deadlines.cancel(id);
        self.changed.insert(agent);
        if let Some(worker) = self.table.get_mut(&agent) {
            worker.polls.retain(|poll| poll.id != id);
        }
    }

    pub(super) fn expire_polls(&mut self, cx: &mut Ctx<'_>) {
        while let Some(id) = self.poll_deadlines.pop_expired(cx.now.mono) {
            self.close_poll(id);
            cx.reply(id, Reply::Leases(Vec::new()));
        }
    }

    /// Queues a lease for delivery. Returns false if the worker is not here or already has it.
    pub(super) fn on_lease_granted(
        &mut self,
        agent: AgentId,
        incarnation: Incarnation,
        lease: LeaseKey,
    ) -> bool {
        self.table.get_mut(&agent).is_some_and(|worker| {
            worker.incarnation == incarnation
                && !worker.delivered.contains(&lease)
                && worker.undelivered.insert(lease)
        })
    }

    pub(super) fn on_lease_ended(&mut self, agent: AgentId, lease: LeaseKey) {
        let Some(worker) = self.table.get_mut(&agent) else { return };
        worker.undelivered.remove(&lease);
        worker.delivered.remove(&lease);
        worker.missing.remove(&lease);
        if !worker.polls.is_empty() {
            // The freed slot joins the worker's offer.
            self.changed.insert(agent);
        }
        if worker.is_idle() && !self.changed.contains(&agent) {
            self.table.remove(&agent);
        }
    }

    /// Closes a worker's oldest poll and returns leases for it, if there are any.
    fn take_delivery(&mut self, agent: AgentId) -> Option<(PendingId, Vec<LeaseKey>)> {
        let worker = self.table.get_mut(&agent).filter(|worker| !worker.undelivered.is_empty())?;
        let Poll { id, max, .. } = worker.polls.pop_front()?;
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        let leases: Vec<_> =
            std::iter::from_fn(|| worker.undelivered.pop_first()).take(max).collect();
        worker.delivered.extend(&leases);
        self.close_poll(id);
        Some((id, leases))
    }
}

impl Agents {
    pub(super) fn on_poll(&mut self, cx: &mut Ctx<'_>, poll: Poll) {
        let Poll { agent, incarnation, wait, .. } = poll;
        // The record may be missing: a worker can learn of its registration before this node does.
        if let Some(record) = cx.view.agent(agent) {
            if record.incarnation > incarnation || record.retired.is_some() {
                return cx.reject(poll.id, registration_ended(agent, incarnation));
            }
            if record.spec.hosted {
                let reason =
                    format!("agent {agent} is hosted by a node, so it cannot poll for tasks");
                return cx.reject(poll.id, RequestError::Invalid(reason));
            }
        }
        let first_seen = || {
            // A worker that does not list its leases gets all of them again.
            let (held, none) = (leases_of(cx, agent, incarnation), BTreeSet::new());
            let (undelivered, delivered) =
                if poll.holding.is_some() { (none, held) } else { (held, none) };
            Worker { incarnation, undelivered, delivered, ..Worker::default() }
        };
        let worker = self.workers.table.entry(agent).or_insert_with(first_seen);
        if worker.incarnation != incarnation {
            *worker = first_seen();
        }
        if let Some(holding) = &poll.holding {
            worker.find_missing(cx.now.mono, holding);
        }
        self.workers.polls.insert(poll.id, agent);
        self.workers.poll_deadlines.set(poll.id, cx.now.mono + wait.min(POLL_WAIT_MAX));
        self.workers.changed.insert(agent);
        worker.polls.push_back(Poll { max: poll.max.clamp(1, slots_of(cx, agent)), ..poll });
        self.answer_polls(cx, agent);
    }

    /// Answers a worker's polls, oldest first, while it has undelivered leases.
    pub(super) fn answer_polls(&mut self, cx: &mut Ctx<'_>, agent: AgentId) {
        while let Some((id, leases)) = self.workers.take_delivery(agent) {
            self.queue_starts(cx, &leases);
            let grants = leases.iter().filter_map(|(task, token)| {
                cx.view.grant(*task).filter(|grant| grant.lease.token == *token)
            });
            cx.reply(id, Reply::Leases(grants.collect()));
        }
    }

    pub(super) fn reconcile_workers(&mut self, cx: &mut Ctx<'_>) {
        for agent in self.workers.table.keys().copied().collect::<Vec<_>>() {
            if let Some(worker) = self.workers.table.get_mut(&agent) {
                let held = leases_of(cx, agent, worker.incarnation);
                worker.delivered.retain(|lease| held.contains(lease));
                worker.missing.retain(|lease, _at| held.contains(lease));
                worker.undelivered = &held - &worker.delivered;
                if worker.is_idle() {
                    self.workers.changed.insert(agent);
                }
            }
            self.answer_polls(cx, agent);
        }
    }

    /// Sends the offers that changed, and all of them once per interval. An idle worker is
    /// forgotten after its last offer, until it polls again.
    pub(super) fn send_offers(&mut self, cx: &mut Ctx<'_>) {
        if self.workers.repeat_offers_at <= cx.now.mono {
            self.workers.repeat_offers_at = cx.now.mono + OFFER_INTERVAL;
            for agent in self.workers.polls.values().copied().collect::<BTreeSet<_>>() {
                if let Some(worker) = self.workers.table.get_mut(&agent) {
                    worker.requeue_missing(cx.now.mono);
                }
                self.answer_polls(cx, agent);
            }
            self.workers.changed.extend(self.workers.polls.values());
        }
        for agent in std::mem::take(&mut self.workers.changed) {
            let Some(worker) = self.workers.table.get(&agent) else { continue };
            let wanted = worker.polls.iter().fold(0, |sum: u32, poll| sum.saturating_add(poll.max));
            // Several polls together must not exceed the worker's slots either.
            let held = u32::try_from(cx.view.leases_count(agent)).unwrap_or(u32::MAX);
            let open = wanted.min(slots_of(cx, agent).saturating_sub(held));
            let as_of = cx.state.applied.iter().map(|(group, index)| (*group, *index)).collect();
            let incarnation = worker.incarnation;
            send_to_shard_leaders(cx, &ControlFrame::Offer { agent, incarnation, open, as_of });
            if worker.is_idle() {
                self.workers.table.remove(&agent);
            }
        }
    }
}

/// An agent's slots, or the minimum of 1 until this node has applied its registration.
fn slots_of(cx: &Ctx<'_>, agent: AgentId) -> u32 {
    cx.view.agent(agent).map_or(1, |record| record.spec.slots.max(1))
}

fn leases_of(cx: &Ctx<'_>, agent: AgentId, incarnation: Incarnation) -> BTreeSet<LeaseKey> {
    let held = cx.view.leases_of(agent).filter(|lease| lease.incarnation == incarnation);
    held.map(|lease| (lease.task, lease.token)).collect()
}
