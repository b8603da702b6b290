//! The long polls of external workers for tasks.
//!
//! An open poll offers the worker's free slots to the shard leaders. A lease committed for the
//! worker answers the poll, and the task then counts as started.
//!
//! If that response is lost, the worker's heartbeats renew a lease that it does not know about. So
//! a poll may list the leases that the worker holds, and any that stay missing are redelivered.
//! Only a lease that this node has delivered, or has seen listed, can be missing. Any other answers
//! the next poll, at whichever node.
//!
//! An exchange polls while its results are on their way, and offers their slots. The results reach
//! the leader first, so they and the next leases can share an entry.
//!
//! The API serves a worker's credits with a series of standing polls. Their offer stays in place from one to the
//! next, so the leader hears only of a change in the number of free slots.
//!
//! Shards commit their assignments separately. So a poll that could take more is not answered
//! while a task that ranks ahead of its leases is still being assigned.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_ledger::ReadyTask;
use quorate_types::view::{LeaseGrant, LeaseView, TaskView};
use quorate_types::worker::Work;
use quorate_types::{AgentId, Incarnation, Reply, ShardLayout, Time, Token};

use super::ExternalWorkers;
use crate::agents::{LeaseKey, Starts, send_to_shard_leaders};
use crate::context::{Ctx, registration_ended};
use crate::frame::ControlFrame;
use crate::message::{CatchUp, PendingId, Poll, ToRequests};

/// Offers are repeated at this interval. The leader drops one after three intervals.
const OFFER_INTERVAL: Duration = Duration::from_millis(500);
const POLL_WAIT_MAX: Duration = Duration::from_secs(60);
/// The wait before a missing lease is redelivered. By then this node has applied a completion that
/// went through another node, and a response that crossed the poll has arrived.
const REDELIVERY_DELAY: Duration = Duration::from_secs(1);
/// A poll whose wait is over checks this often whether a task is still on its way to the worker.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Leases wait at most this long for a task of another shard that ranks ahead of them.
const LINGER_MAX: Duration = Duration::from_millis(250);
/// The next standing poll comes from this process, and is this late only if the credits have ended.
const STANDING_MAX: Duration = Duration::from_millis(50);

impl Poll {
    fn due(&self) -> Time {
        if let CatchUp::At(at) = self.catch_up { at.min(self.until) } else { self.until }
    }

    /// Whether a task is ready for the worker, or a result that would free a slot is on its way.
    fn expects_lease(&self, cx: &Ctx<'_>) -> bool {
        let is_held = |(task, token): &LeaseKey| {
            cx.view.lease(*task).is_some_and(|lease| lease.token == *token)
        };
        self.max_leases > 0
            && (next_tasks(cx, self.agent).next().is_some() || self.reported.iter().any(is_held))
    }
}

#[derive(Debug, Default)]
pub(super) struct Worker {
    incarnation: Incarnation,
    polls: VecDeque<Poll>,
    undelivered: BTreeSet<LeaseKey>,
    delivered: BTreeSet<LeaseKey>,
    /// Delivered leases that the last poll did not list, and when to redeliver each.
    missing: BTreeMap<LeaseKey, Time>,
    /// Leases that went missing. The worker may have run them, and recorded steps that this node lacks.
    repeated: BTreeSet<LeaseKey>,
    /// The leases that a standing poll wanted, from its answer until the next poll.
    standing: Option<u32>,
    /// The last offer less the leases granted since, as the leaders count it too.
    offered: u32,
}

impl Worker {
    fn is_idle(&self) -> bool {
        self.polls.is_empty()
            && self.standing.is_none()
            && self.undelivered.is_empty()
            && self.delivered.is_empty()
    }

    fn has_standing_offer(&self) -> bool {
        self.standing.is_some() || self.polls.iter().any(|poll| poll.is_standing)
    }

    fn find_missing(&mut self, now: Time, holding: &[Token]) {
        let holds = |lease: &LeaseKey| holding.contains(&lease.1);
        self.missing.retain(|lease, _at| !holds(lease));
        // Another node has delivered these.
        self.delivered.extend(self.undelivered.extract_if(.., holds));
        for lease in self.delivered.iter().filter(|lease| !holds(lease)) {
            self.missing.entry(*lease).or_insert(now + REDELIVERY_DELAY);
        }
    }

    /// The number of leases that take a slot: all but those whose results are on their way.
    fn slots_taken(&self, cx: &Ctx<'_>, agent: AgentId) -> usize {
        let reported: BTreeSet<_> = self.polls.iter().flat_map(|poll| &poll.reported).collect();
        if reported.is_empty() {
            return cx.view.leases_count(agent);
        }
        cx.view.leases_of(agent).filter(|one| !reported.contains(&(one.task, one.token))).count()
    }

    fn requeue_missing(&mut self, now: Time) {
        for (lease, _at) in self.missing.extract_if(.., |_lease, at| *at <= now) {
            self.delivered.remove(&lease);
            self.undelivered.insert(lease);
            self.repeated.insert(lease);
        }
    }
}

impl ExternalWorkers {
    pub(super) fn next_poll_timer(&self) -> Option<Time> {
        // A call can answer a poll after the offers of its step were sent.
        if !self.changed.is_empty() {
            return Some(Time::ZERO);
        }
        let due =
            self.poll_deadlines.earliest().into_iter().chain(self.standing.earliest()).min()?;
        let next = self.repeat_offers_at.min(due);
        let others = self.lingering.values().copied().chain(self.call_polls.poll_timeout());
        Some(others.fold(next, Time::min))
    }

    pub(super) fn tick_liveness(&mut self, cx: &mut Ctx<'_>) {
        self.liveness.tick(cx, self.table.values().filter_map(|worker| worker.polls.back()));
    }

    pub(in crate::agents) fn resend_offers(&mut self) {
        self.repeat_offers_at = Time::ZERO;
    }

    pub(in crate::agents) fn delivered(&self) -> impl Iterator<Item = LeaseKey> {
        self.table.values().flat_map(|worker| &worker.delivered).copied()
    }

    /// Returns the poll's worker, if the poll was open.
    pub(super) fn close_poll(&mut self, id: PendingId) -> Option<(AgentId, Incarnation)> {
        let agent = self.polls.remove(&id)?;
        self.poll_deadlines.cancel(id);
        self.call_polls.close(id);
        self.changed.insert(agent);
        self.lingering.remove(&agent);
        let worker = self.table.get_mut(&agent)?;
        worker.polls.retain(|poll| poll.id != id);
        Some((agent, worker.incarnation))
    }

    /// Leaves the offer of a standing poll in place. The caller then answers that poll with work.
    pub(super) fn keep_offer(&mut self, now: Time, id: PendingId) {
        let Some(&mut Poll { agent, max_leases, is_standing: true, .. }) = self.poll_mut(id) else {
            return;
        };
        if let Some(worker) = self.table.get_mut(&agent) {
            worker.standing = Some(max_leases);
            self.standing.set(agent, now + STANDING_MAX);
        }
    }

    fn poll_mut(&mut self, id: PendingId) -> Option<&mut Poll> {
        let worker = self.table.get_mut(self.polls.get(&id)?)?;
        worker.polls.iter_mut().find(|poll| poll.id == id)
    }

    /// The time at which to look at an unanswered poll again, or `None` if it ends now.
    fn next_check(&mut self, cx: &mut Ctx<'_>, id: PendingId) -> Option<Time> {
        let (now, is_unconfirmed) = (cx.now.mono, self.call_polls.is_unconfirmed(id));
        let poll = self.poll_mut(id)?;
        if matches!(poll.catch_up, CatchUp::At(_)) && poll.due() <= now {
            poll.catch_up = CatchUp::Running;
            cx.post(ToRequests::CatchUpPoll(id));
        }
        if now < poll.due() {
            return Some(poll.due());
        }
        let is_unsure = is_unconfirmed || poll.catch_up == CatchUp::Running;
        let stays = now < poll.extended_until && (is_unsure || poll.expects_lease(cx));
        stays.then(|| now + RECHECK_INTERVAL)
    }

    pub(in crate::agents) fn on_caught_up(&mut self, id: PendingId) {
        let Some(poll) = self.poll_mut(id) else { return };
        poll.catch_up = CatchUp::Done;
        let agent = poll.agent;
        self.granted.insert(agent);
        self.poll_deadlines.set(id, Time::ZERO);
    }

    /// Makes a poll one that does not wait, and withdraws the slots of its reported leases.
    pub(in crate::agents) fn end_wait(&mut self, now: Time, id: PendingId) {
        let Some(poll) = self.poll_mut(id) else { return };
        (poll.until, poll.reported) = (now, Vec::new());
        let agent = poll.agent;
        self.changed.insert(agent);
        self.poll_deadlines.set(id, now);
    }

    /// Queues a lease for delivery at the end of the step, unless the worker is not here or has it.
    pub(in crate::agents) fn on_lease_granted(&mut self, agent: AgentId, lease: &LeaseView) {
        let key = (lease.task, lease.token);
        if let Some(worker) = self.table.get_mut(&agent)
            && worker.incarnation == lease.incarnation
            && !worker.delivered.contains(&key)
        {
            worker.undelivered.insert(key);
            worker.offered = worker.offered.saturating_sub(1);
            self.granted.insert(agent);
        }
    }

    pub(in crate::agents) fn on_lease_ended(&mut self, agent: AgentId, lease: LeaseKey) {
        let Some(worker) = self.table.get_mut(&agent) else { return };
        worker.undelivered.remove(&lease);
        worker.delivered.remove(&lease);
        worker.missing.remove(&lease);
        worker.repeated.remove(&lease);
        if !worker.polls.is_empty() {
            // The freed slot joins the worker's offer.
            self.changed.insert(agent);
        }
        // A poll may have stayed open only for this result.
        for poll in worker.polls.iter().filter(|poll| !poll.reported.is_empty()) {
            self.poll_deadlines.set(poll.id, Time::ZERO);
        }
        if worker.is_idle() && !self.changed.contains(&agent) && !self.call_polls.was_served(agent)
        {
            self.table.remove(&agent);
        }
    }

    /// Returns a worker's oldest poll with its leases, most urgent first, if it can be answered.
    fn take_delivery(
        &mut self,
        cx: &Ctx<'_>,
        agent: AgentId,
    ) -> Option<(PendingId, Vec<LeaseGrant>)> {
        let lingering_until = self.lingering.remove(&agent);
        let worker = self.table.get_mut(&agent).filter(|worker| !worker.undelivered.is_empty())?;
        let poll = worker.polls.front().filter(|poll| poll.catch_up != CatchUp::Running)?;
        let now = cx.now.mono;
        let mut leases = Vec::new();
        // The view may be ahead of the event that ends a lease.
        worker.undelivered.retain(|&(task, token)| {
            let Some(TaskView { lease: Some(lease), spec, created, .. }) = cx.view.task(task)
            else {
                return false;
            };
            let is_current = lease.token == token;
            let order = (Reverse(spec.priority), created, task);
            let state =
                spec.session.as_ref().and_then(|_| cx.view.shard_of(task)?.small_state(task));
            let grant = LeaseGrant { lease, spec, state, journal: None };
            leases.extend(is_current.then_some((order, grant)));
            is_current
        });
        leases.sort_unstable_by_key(|(order, _grant)| *order);
        // A lease from an earlier offer is delivered even if none is wanted, to be handed back.
        let max = usize::try_from(poll.max_leases.max(1)).unwrap_or(usize::MAX);
        let last = leases.last()?.0;
        let until =
            lingering_until.unwrap_or(now + LINGER_MAX).min(poll.until.max(poll.extended_until));
        if cx.config.layout != ShardLayout::ONE
            && leases.len() < max
            && now < until
            && next_tasks(cx, agent).any(|task| !task.alone && task.arrival_order() < last)
        {
            self.lingering.insert(agent, until);
            return None;
        }

        let mut grants: Vec<_> =
            leases.into_iter().take(max).map(|(_order, grant)| grant).collect();
        for grant in &mut grants {
            let lease @ (task, _token) = key_of(grant);
            worker.undelivered.remove(&lease);
            worker.delivered.insert(lease);
            if !cx.is_worker() && !worker.repeated.contains(&lease) {
                grant.journal = cx.view.shard_of(task).and_then(|shard| shard.short_journal(task));
            }
        }
        Some((poll.id, grants))
    }

    pub(super) fn open_poll(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts, mut poll: Poll) {
        let Poll { agent, incarnation, .. } = poll;
        self.liveness.on_poll(cx, &poll);

        let is_new = self.table.get(&agent).is_none_or(|known| known.incarnation != incarnation);
        let worker = self.table.entry(agent).or_default();
        if is_new {
            // A lease that the worker does not list was probably granted since its last poll.
            let undelivered = leases_of(cx, agent, incarnation);
            *worker = Worker { incarnation, undelivered, ..Worker::default() };
        }
        worker.standing = None;
        self.standing.cancel(agent);

        for lease in &poll.reported {
            // Another node has delivered it.
            worker.delivered.extend(worker.undelivered.take(lease));
        }
        if let Some(holding) = &poll.holding {
            worker.find_missing(cx.now.mono, holding);
            // A worker whose polls never wait has none open when the offers are repeated.
            worker.requeue_missing(cx.now.mono);
        }

        let may_lag = match poll.catch_up {
            CatchUp::At(_) => true,
            CatchUp::Skipped => is_new,
            CatchUp::Running | CatchUp::Done => false,
        };
        if may_lag && !worker.undelivered.is_empty() {
            // Another node may have delivered these leases, and they may have ended since.
            poll.catch_up = CatchUp::Running;
            cx.post(ToRequests::CatchUpPoll(poll.id));
        }

        self.call_polls.open(cx, &poll, || poll.expects_lease(cx));
        self.polls.insert(poll.id, agent);
        let until = poll.until.min(cx.now.mono + POLL_WAIT_MAX);
        self.poll_deadlines.set(poll.id, poll.due().min(until));
        self.changed.insert(agent);
        let max_leases = poll.max_leases.min(slots_of(cx, agent));
        worker.polls.push_back(Poll { max_leases, until, ..poll });
        self.answer_polls(cx, starts, agent);
    }

    /// Answers a worker's polls for work without any.
    pub(super) fn end_polls(&mut self, cx: &mut Ctx<'_>, agent: AgentId) {
        let polls = self.table.get(&agent).into_iter().flat_map(|worker| &worker.polls);
        let ids: Vec<_> = polls.filter(|poll| !poll.is_paused()).map(|poll| poll.id).collect();
        ids.into_iter().for_each(|id| self.answer_poll(cx, id, Vec::new()));
    }

    /// Ends the polls of earlier credits that allow more than these new ones.
    pub(super) fn end_larger_credits(&mut self, cx: &mut Ctx<'_>, new: &Poll) {
        let is_larger =
            |old: &Poll| old.max_leases > new.max_leases || old.max_calls > new.max_calls;
        let polls = self.table.get(&new.agent).into_iter().flat_map(|worker| &worker.polls);

        let ended = polls.filter(|old| old.feeds_stream && is_larger(old));
        for id in ended.map(|old| old.id).collect::<Vec<_>>() {
            self.answer_poll(cx, id, Vec::new());
        }
    }

    /// Answers a worker's polls, oldest first, while it has undelivered leases.
    fn answer_polls(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts, agent: AgentId) {
        while let Some((id, grants)) = self.take_delivery(cx, agent) {
            starts.queue(cx, grants.iter().map(key_of));
            self.call_polls.on_leases_delivered(agent);
            self.keep_offer(cx.now.mono, id);
            self.answer_poll(cx, id, grants);
        }
    }

    fn answer_poll(&mut self, cx: &mut Ctx<'_>, id: PendingId, leases: Vec<LeaseGrant>) {
        let reply = if self.call_polls.contains(id) {
            Reply::Work(Work { leases, ..Work::default() })
        } else {
            Reply::Leases(leases)
        };
        self.on_request_closed(cx, id);
        cx.reply(id, reply);
    }

    /// Answers the polls that have leases, and those whose wait is over.
    pub(super) fn tick_polls(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts) {
        let now = cx.now.mono;
        let mut served = std::mem::take(&mut self.granted);
        served.extend(self.lingering.keys());
        for agent in served {
            self.answer_polls(cx, starts, agent);
        }
        while let Some(id) = self.poll_deadlines.pop_expired(now) {
            match self.next_check(cx, id) {
                Some(at) => self.poll_deadlines.set(id, at),
                None => self.answer_poll(cx, id, Vec::new()),
            }
        }
        self.call_polls.flush(cx);
        while let Some(agent) = self.standing.pop_expired(now) {
            self.table.entry(agent).and_modify(|worker| worker.standing = None);
            self.changed.insert(agent);
        }
        while let Some(agent) = self.call_polls.pop_departed(now) {
            self.changed.insert(agent);
        }
    }

    /// Fails a worker's open polls if it was fenced, so that it registers again at once.
    pub(in crate::agents) fn reject_ended_polls(&mut self, cx: &mut Ctx<'_>, agent: AgentId) {
        let polls = self.table.get(&agent).into_iter().flat_map(|worker| &worker.polls);
        let ended = polls.filter(|poll| {
            let record = cx.view.agent(poll.agent);
            record.is_none_or(|one| one.incarnation != poll.incarnation || one.retired.is_some())
        });
        let ended: Vec<_> = ended.map(|poll| (poll.id, poll.agent, poll.incarnation)).collect();
        for (id, agent, incarnation) in ended {
            self.close_poll(id);
            cx.reject(id, registration_ended(agent, incarnation));
        }
    }

    pub(in crate::agents) fn reconcile_leases(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts) {
        for agent in self.table.keys().copied().collect::<Vec<_>>() {
            if let Some(worker) = self.table.get_mut(&agent) {
                let held = leases_of(cx, agent, worker.incarnation);
                worker.delivered.retain(|lease| held.contains(lease));
                worker.missing.retain(|lease, _at| held.contains(lease));
                worker.repeated.retain(|lease| held.contains(lease));
                worker.undelivered = &held - &worker.delivered;
                if worker.is_idle() {
                    self.changed.insert(agent);
                }
            }
            self.answer_polls(cx, starts, agent);
        }
    }

    /// Sends the offers that changed, and all of them once per interval. An idle worker is
    /// forgotten after its last offer, until it polls again.
    pub(in crate::agents) fn send_offers(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts) {
        let repeats = self.repeat_offers_at <= cx.now.mono;
        if repeats {
            self.repeat_offers_at = cx.now.mono + OFFER_INTERVAL;
            for agent in self.polls.values().copied().collect::<BTreeSet<_>>() {
                if let Some(worker) = self.table.get_mut(&agent) {
                    worker.requeue_missing(cx.now.mono);
                    // The worker may have joined its first swarm since a poll opened.
                    for poll in &worker.polls {
                        if !self.call_polls.contains(poll.id) {
                            self.call_polls.open(cx, poll, || false);
                        }
                    }
                }
                self.answer_polls(cx, starts, agent);
            }
            self.changed.extend(self.polls.values());
            let standing = self.table.iter().filter(|(_agent, worker)| worker.standing.is_some());
            self.changed.extend(standing.map(|(agent, _worker)| *agent));
        }
        for agent in std::mem::take(&mut self.changed) {
            let Some(worker) = self.table.get_mut(&agent) else { continue };
            let limits = worker.polls.iter().map(|poll| poll.max_leases).chain(worker.standing);
            let wanted = limits.fold(0, u32::saturating_add);
            // Several polls together must not exceed the worker's slots either.
            let held = u32::try_from(worker.slots_taken(cx, agent)).unwrap_or(u32::MAX);
            let waiting = u32::try_from(worker.undelivered.len()).unwrap_or(u32::MAX);
            let open = wanted.saturating_sub(waiting).min(slots_of(cx, agent).saturating_sub(held));
            // An offer that is used up needs no withdrawal, except that the leaders of several
            // shards catch up only before an offer that replaces none.
            let left = std::mem::replace(&mut worker.offered, open);
            let stands = open == left && !repeats && worker.has_standing_offer();
            if !stands && (open > 0 || left > 0 || cx.config.layout != ShardLayout::ONE) {
                let as_of = cx.state.applied.iter().map(|(group, at)| (*group, *at)).collect();
                let incarnation = worker.incarnation;
                send_to_shard_leaders(cx, &ControlFrame::Offer { agent, incarnation, open, as_of });
            }
            if worker.is_idle() && !self.call_polls.was_served(agent) {
                self.table.remove(&agent);
            }
        }
    }
}

const fn key_of(grant: &LeaseGrant) -> LeaseKey {
    (grant.lease.task, grant.lease.token)
}

/// The first ready task of each queue, if the worker has a free slot for it.
fn next_tasks<'a>(cx: &Ctx<'a>, agent: AgentId) -> impl Iterator<Item = ReadyTask> + use<'a> {
    let (view, held) = (cx.view, cx.view.leases_count(agent));
    let record = view.agent(agent).filter(|record| {
        let has_slot = u32::try_from(held).is_ok_and(|held| held < record.spec.slots);
        let now = |shard: &quorate_ledger::Ledger| cx.ledger_time(shard.group());
        has_slot && !record.is_standby() && view.isolated_on(agent, now).is_none()
    });
    let times: Vec<_> = view.shards().map(|shard| (shard, cx.ledger_time(shard.group()))).collect();
    times.into_iter().flat_map(move |(shard, now)| {
        record.into_iter().flat_map(move |record| shard.first_ready_for(record, now))
    })
}

fn slots_of(cx: &Ctx<'_>, agent: AgentId) -> u32 {
    cx.view.agent(agent).map_or(1, |record| record.spec.slots.max(1))
}

fn leases_of(cx: &Ctx<'_>, agent: AgentId, incarnation: Incarnation) -> BTreeSet<LeaseKey> {
    let held = cx.view.leases_of(agent).filter(|lease| lease.incarnation == incarnation);
    held.map(|lease| (lease.task, lease.token)).collect()
}
