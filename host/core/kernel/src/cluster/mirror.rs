//! A worker's copy of the state, and its choice of a server. [`super::workers`] describes the
//! protocol.
//!
//! Each update becomes the inputs that Raft would give a server, so the other subsystems run
//! unchanged. The copy never goes back in time, because a server that is behind it stays silent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{Ledger, TaskRecord};
use quorate_membership::Status;
use quorate_types::{AgentId, EventKind, GroupId, Index, NodeId, TaskId, Time, cbor};

use super::lease_clock::LeaseClock;
use super::workers::{GroupLeader, HEARTBEAT, Update, Upstream, send, slot};
use crate::context::Ctx;
use crate::frame::Response;
use crate::frame::{Fetch, MirrorFrame};
use crate::io::{Effect, Input, KernelConfig};
use crate::message::{PendingId, ToRequests};

/// A server that has sent nothing for this long has missed two heartbeats, and is replaced.
const SILENCE_MAX: Duration = Duration::from_millis(2_500);
/// A session's first request is repeated, because a server ignores it until it has applied this
/// worker's admission.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A starting worker waits this long for all of its servers, or every worker would follow the one
/// that connects first.
const GATHER_MAX: Duration = Duration::from_millis(100);
/// A server that knows no leader of some group for this long may be the one that is cut off.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);
/// Each change of server doubles the waits above, up to this factor, until a server knows every
/// leader. New sessions would only add to the load of servers that are all slow or leaderless.
const BACKOFF_MAX: u32 = 8;
/// A worker without any update for this long is not ready.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// Barriers that wait for a server. Beyond this, the oldest are left to their deadlines.
const BARRIERS_MAX: usize = 1024;
/// Agents of other nodes whose leases this worker asks for. A request then stays below 256 KiB.
const GUESTS_MAX: usize = 16_384;

#[derive(Debug)]
struct Session {
    server: NodeId,
    id: u64,
    sequence: u64,
    /// The parts of the update in transfer.
    received: Vec<u8>,
    has_updated: bool,
    expires_at: Time,
    /// Set until the first part arrives.
    retry_at: Option<Time>,
    /// Set while the server knows no leader of some group.
    leave_at: Option<Time>,
}

#[derive(Debug)]
pub(super) struct Mirror {
    /// One for each group.
    ledgers: Vec<Ledger>,
    applied: Vec<Index>,
    has_system: bool,
    session: Option<Session>,
    last_session: u64,
    /// The position among the servers of the next one to follow. Workers start at different ones.
    turn: usize,
    backoff: u32,
    /// The end of the wait for the other servers, once the first has connected.
    gather_until: Option<Time>,
    must_fetch: bool,
    upstream: Upstream,
    /// The time from which the copy is stale, until it is.
    fresh_until: Option<Time>,
    /// The time of the last part of an update.
    heard_at: Time,
    inputs: VecDeque<Input>,
    barriers: VecDeque<(u64, PendingId)>,
    last_barrier: u64,
    passed_barrier: u64,
    polling: BTreeSet<AgentId>,
    guests: BTreeSet<AgentId>,
    clock: LeaseClock,
}

impl Mirror {
    pub(super) fn new(config: &KernelConfig) -> Self {
        let empty = |group| Ledger::for_group(config.layout, group, &config.faults);
        Self {
            ledgers: config.layout.groups().map(empty).collect(),
            applied: config.layout.groups().map(|_group| Index(0)).collect(),
            has_system: false,
            session: None,
            last_session: config.boot,
            turn: usize::try_from(config.node.0).unwrap_or(0),
            backoff: 1,
            gather_until: None,
            must_fetch: false,
            upstream: Upstream::default(),
            fresh_until: None,
            heard_at: Time::ZERO,
            inputs: VecDeque::new(),
            barriers: VecDeque::new(),
            last_barrier: 0,
            passed_barrier: 0,
            polling: BTreeSet::new(),
            guests: BTreeSet::new(),
            clock: LeaseClock::default(),
        }
    }

    pub(super) const fn upstream(&self) -> &Upstream {
        &self.upstream
    }

    pub(super) fn check_fresh(&self) -> Result<(), String> {
        let stale =
            || "this worker is waiting for a server to send it the cluster's state".to_owned();
        self.fresh_until.map(drop).ok_or_else(stale)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let session = self
            .session
            .iter()
            .flat_map(|one| [one.leave_at, one.retry_at, Some(one.expires_at)])
            .flatten();
        let now = (!self.inputs.is_empty()).then_some(Time::ZERO);
        session
            .chain(now)
            .chain(self.gather_until)
            .chain(self.fresh_until)
            .chain(self.clock.poll_timeout())
            .min()
    }

    pub(super) fn poll_input(&mut self, cx: &mut Ctx<'_>) -> Option<Input> {
        let input = self.inputs.pop_front();
        while input.is_none()
            && let Some(&(number, id)) = self.barriers.front()
            && number <= self.passed_barrier
        {
            self.barriers.pop_front();
            cx.finish(id, Ok(Response::Barrier(Index(0))));
        }
        input
    }

    pub(super) fn catch_up(&mut self, id: PendingId) {
        if self.barriers.len() >= BARRIERS_MAX {
            self.barriers.pop_front();
        }
        self.last_barrier += 1;
        self.barriers.push_back((self.last_barrier, id));
        self.must_fetch = true;
    }

    pub(super) fn on_polling(&mut self, agent: AgentId) {
        if self.guests.len() < GUESTS_MAX && self.polling.len() < GUESTS_MAX {
            self.guests.insert(agent);
            self.polling.insert(agent);
        }
    }

    pub(super) fn on_pong(&mut self, cx: &Ctx<'_>, sent_at: Time, groups: &[GroupId]) {
        let now = cx.now.mono;

        // The leader answers, so a server whose heartbeat is overdue is not worth waiting for.
        let is_overdue = now > self.heard_at + (HEARTBEAT + RETRY_INTERVAL) * self.backoff;
        if is_overdue && let Some(session) = self.session.as_mut().filter(|one| one.has_updated) {
            session.expires_at = now;
        }

        // The leases that this worker gave up may still be valid, and a new session lists them.
        if self.clock.confirm(sent_at.min(now), self.heard_at + HEARTBEAT, groups) {
            self.session = None;
        }
    }

    pub(super) fn on_peer_gone(&mut self, peer: NodeId) {
        self.session.take_if(|session| session.server == peer);
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>, status: impl Fn(NodeId) -> Option<Status>) {
        let now = cx.now.mono;
        self.fresh_until.take_if(|until| *until <= now);
        let expired = self.clock.tick(cx);
        self.store_tasks(cx, expired.into_iter().map(|task| (task, None)).collect());
        if let Some(session) = &mut self.session
            && session.leave_at.take_if(|at| *at <= now).is_some()
        {
            if cx.servers().nth(1).is_some() {
                session.expires_at = now;
            } else {
                session.leave_at = Some(now + LEADERLESS_MAX * self.backoff);
            }
        }
        if self.session.take_if(|session| session.expires_at <= now).is_some() {
            self.turn = self.turn.wrapping_add(1);
            self.backoff = BACKOFF_MAX.min(2 * self.backoff);
        }
        // However long the backoff, a server that is down is left for one that answers.
        let is_down = |session: &mut Session| status(session.server) == Some(Status::Down);
        if self.backoff > 1 && cx.servers().any(|server| status(server) == Some(Status::Alive)) {
            self.session.take_if(is_down);
        }
        if self.session.is_none() {
            self.start_session(cx, status);
        }
        let server = self.session.as_ref().filter(|one| one.has_updated).map(|one| one.server);
        if std::mem::replace(&mut self.upstream.server, server) != server {
            cx.post(ToRequests::Upstream(server));
        }
        if let Some(at) =
            self.session.as_mut().and_then(|one| one.retry_at.as_mut()).filter(|at| **at <= now)
        {
            (*at, self.must_fetch) = (now + RETRY_INTERVAL * self.backoff, true);
        }
        if std::mem::take(&mut self.must_fetch) {
            self.fetch(cx);
        }
    }

    /// Follows the next of the connected servers, preferring those that answer probes.
    fn start_session(&mut self, cx: &Ctx<'_>, status: impl Fn(NodeId) -> Option<Status>) {
        let mut servers: Vec<NodeId> =
            cx.servers().filter(|node| status(*node).is_some()).collect();
        if servers.is_empty() {
            // The configured servers may all be gone, and discovery may have found others.
            servers.extend(cx.servers());
        }
        let is_alive = |server: &NodeId| status(*server) == Some(Status::Alive);
        if self.last_session == cx.config.boot {
            let until = self.gather_until.take().unwrap_or(cx.now.mono + GATHER_MAX);
            if !servers.is_empty()
                && servers.len() + 1 < cx.config.members.len()
                && cx.now.mono < until
            {
                self.gather_until = Some(until);
                return;
            }
        } else if servers.iter().any(is_alive) {
            servers.retain(is_alive);
        }
        let Some(&server) = servers.get(self.turn % servers.len().max(1)) else { return };
        self.last_session = self.last_session.wrapping_add(1);
        self.must_fetch = true;
        self.session = Some(Session {
            server,
            id: self.last_session,
            sequence: 0,
            received: Vec::new(),
            has_updated: false,
            expires_at: cx.now.mono + SILENCE_MAX * self.backoff,
            retry_at: Some(cx.now.mono + RETRY_INTERVAL * self.backoff),
            leave_at: None,
        });
    }

    fn fetch(&mut self, cx: &mut Ctx<'_>) {
        let Some(session) = &self.session else { return };
        let (view, own, is_settled) = (cx.view, cx.config.node, self.barriers.is_empty());
        // An unknown agent may have registered a moment ago, which the barrier will show.
        self.guests.retain(|guest| match view.agent(*guest) {
            Some(agent) => {
                !agent.spec.hosted
                    && agent.spec.node != own
                    && (agent.retired.is_none() || !is_settled)
            }
            None => !is_settled,
        });
        let fetch = Fetch {
            session: session.id,
            sequence: session.sequence,
            indexes: self.ledgers.iter().map(Ledger::index).collect(),
            has_system: self.has_system,
            barrier: self.barriers.back().map_or(0, |(number, _id)| *number),
            polling: std::mem::take(&mut self.polling).into_iter().collect(),
            guests: self.guests.iter().copied().collect(),
        };
        send(cx, session.server, MirrorFrame::Fetch(fetch));
    }

    pub(super) fn on_part(
        &mut self,
        cx: &mut Ctx<'_>,
        part: (NodeId, u64, u64),
        bytes: &[u8],
        is_last: bool,
    ) {
        let Some(session) =
            self.session.as_mut().filter(|one| (one.server, one.id, one.sequence) == part)
        else {
            return;
        };
        self.heard_at = cx.now.mono;
        session.sequence += 1;
        (session.expires_at, session.retry_at) = (cx.now.mono + SILENCE_MAX * self.backoff, None);
        session.received.extend_from_slice(bytes);
        self.must_fetch = true;
        if !is_last {
            return;
        }
        let (bytes, server) = (std::mem::take(&mut session.received), session.server);
        let is_first = !std::mem::replace(&mut session.has_updated, true);
        let update = match cbor::decode::<Update>(&bytes, bytes.len()) {
            Ok(update) => update,
            Err(error) => {
                tracing::warn!(%server, %error, "cannot decode a server's update");
                session.expires_at = cx.now.mono;
                return;
            }
        };
        if !update.leaders.is_empty() {
            let is_led = update.leaders.iter().all(|group| group.leader.is_some());
            self.backoff = if is_led { 1 } else { self.backoff };
            session.leave_at = (!is_led)
                .then(|| session.leave_at.unwrap_or(cx.now.mono + LEADERLESS_MAX * self.backoff));
        }
        if is_first {
            tracing::info!(node = %cx.config.node, %server, "following a server");
        }
        match self.apply(cx, update, is_first) {
            Ok(()) => self.fresh_until = Some(cx.now.mono + STALE_AFTER),
            Err(reason) => {
                cx.emit(Effect::Stop(format!("cannot copy the state of {server}: {reason}")))
            }
        }
    }

    fn apply(&mut self, cx: &Ctx<'_>, mut update: Update, is_first: bool) -> Result<(), String> {
        if update.positions.len() != self.ledgers.len() {
            let shards = update.positions.len().saturating_sub(1).max(1);
            return Err(format!(
                "the cluster has {shards} shards; set `shards = {shards}` under [cluster]"
            ));
        }
        for (applied, (.., reported)) in self.applied.iter_mut().zip(&update.positions) {
            *applied = (*applied).max(*reported);
        }
        if let Some(snapshot) = &update.snapshot {
            let empty = Ledger::for_group(cx.config.layout, GroupId::SYSTEM, &cx.config.faults);
            self.ledgers[0].mirror_snapshot(empty, snapshot).map_err(|error| error.to_string())?;
            self.has_system = true;
            self.publish(GroupId::SYSTEM, Vec::new());
        }
        for (index, entry) in &update.entries {
            let events =
                self.ledgers[0].mirror_entry(*index, entry).map_err(|error| error.to_string())?;
            self.publish(GroupId::SYSTEM, events);
        }
        for (ledger, (index, time, _applied)) in self.ledgers.iter_mut().zip(&update.positions) {
            ledger.mirror_position(*index, *time);
        }
        if is_first {
            let listed: BTreeSet<TaskId> =
                update.tasks.iter().map(|(task, _record)| *task).collect();
            let held = self.ledgers.iter().flat_map(Ledger::task_ids);
            update
                .tasks
                .extend(held.filter(|task| !listed.contains(task)).map(|task| (task, None)));
        }
        self.store_tasks(cx, update.tasks);
        for (group, GroupLeader { leader, term, voters }) in
            cx.config.layout.groups().zip(update.leaders)
        {
            if group == GroupId::SYSTEM {
                self.upstream.voters.clone_from(&voters);
            }
            self.inputs.push_back(Input::GroupMembers { group, voters, learners: Vec::new() });
            self.inputs.push_back(Input::Leadership { group, leader, term });
        }
        if update.digest.is_some_and(|digest| digest != self.ledgers[0].system_digest()) {
            tracing::error!(
                "this worker's copy differs from the server's state; fetching a snapshot"
            );
            (self.has_system, self.session) = (false, None);
        } else {
            self.passed_barrier = self.passed_barrier.max(update.barrier);
        }
        Ok(())
    }

    fn store_tasks(&mut self, cx: &Ctx<'_>, tasks: Vec<(TaskId, Option<TaskRecord>)>) {
        let mut changed: BTreeMap<GroupId, Vec<EventKind>> = BTreeMap::new();
        for (task, record) in tasks {
            let Some(group) = cx.config.layout.group_of_task(task) else { continue };
            let ledger = &mut self.ledgers[slot(group)];
            // No work starts while the shard's leader is out of reach.
            if self.clock.has_lapsed(group) && ledger.lease(task).is_none() && record.is_some() {
                continue;
            }
            ledger.mirror_task(task, record, changed.entry(group).or_default());
            self.clock.track(cx.now.mono, group, task, ledger.lease(task));
        }
        changed.into_iter().for_each(|(group, events)| self.publish(group, events));
    }

    fn publish(&mut self, group: GroupId, events: Vec<EventKind>) {
        let (index, view) =
            (self.applied[slot(group)], Arc::new(self.ledgers[slot(group)].clone()));
        self.inputs.push_back(Input::Applied { group, index, events: events.into(), view });
    }
}
