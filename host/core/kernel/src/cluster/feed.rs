//! A server's updates to the workers that follow it. [`super::workers`] describes the protocol.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_ledger::{Agent, Tag};
use quorate_types::{AgentId, EventKind, GroupId, Index, NodeId, Request, TaskId, Time, cbor};

use super::workers::{GroupLeader, HEARTBEAT, Update, send, slot};
use crate::context::Ctx;
use crate::frame::{Fetch, MirrorFrame};
use crate::message::{Purpose, Target};

/// The size of a part. One part per worker is in flight, so it never fills the lane.
const PART_BYTES: usize = 512 << 10;
/// Snapshots in transfer at once. Each is encoded within a step, and held until it has arrived.
const SNAPSHOTS_MAX: usize = 4;
/// A worker that has not asked for this long follows another server.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which a poll may wait for the assignment of a ready task.
const POLL_WINDOW: Duration = Duration::from_secs(2);
/// Ready tasks that are shown to one polling agent. Any one of them keeps its poll open.
const HEADS_MAX: usize = 64;

/// One worker's session.
#[derive(Debug, Default)]
struct Follower {
    session: u64,
    /// The number of the next part, and whether the worker has asked for it.
    sequence: u64,
    is_waiting: bool,
    parts: VecDeque<Bytes>,
    is_sending_snapshot: bool,
    heard_at: Time,
    heartbeat_at: Time,
    /// The worker's index of each group.
    indexes: Vec<Index>,
    has_system: bool,
    has_leaders: bool,
    /// Whether `changed` is complete, because the events since the last scan were all seen.
    has_tasks: bool,
    held: BTreeSet<TaskId>,
    changed: BTreeSet<TaskId>,
    guests: BTreeSet<AgentId>,
    /// Agents with a new poll, and the end of its wait for an assignment.
    polling: BTreeMap<AgentId, Time>,
    barrier: Barrier,
}

/// The numbers of a worker's read barriers, at each stage.
#[derive(Debug, Default)]
struct Barrier {
    wanted: u64,
    in_flight: Option<u64>,
    passed: u64,
    reported: u64,
}

impl Follower {
    fn hosts(&self, node: NodeId, agent: &Agent) -> bool {
        agent.spec.node == node || self.guests.contains(&agent.id)
    }

    fn mark_leases(&mut self, cx: &Ctx<'_>, agent: AgentId) {
        let leased = cx.view.leases_of(agent).map(|lease| lease.task);
        self.changed.extend(leased.filter(|task| !self.held.contains(task)));
    }

    fn start_barrier(&mut self, cx: &mut Ctx<'_>, node: NodeId) {
        if self.barrier.in_flight.is_none() && self.barrier.wanted > self.barrier.passed {
            self.barrier.in_flight = Some(self.barrier.wanted);
            let request = Request::ReadBarrier(cx.config.layout.groups().collect());
            let purpose = Purpose::WorkerBarrier(node, self.session);
            cx.request(purpose, Target::Node(cx.config.node), request, BARRIER_TIMEOUT);
        }
    }

    fn has_news(&self, system_changed_at: Index) -> bool {
        !(self.has_system && self.has_leaders && self.has_tasks && self.changed.is_empty())
            || self.barrier.passed > self.barrier.reported
            || self.indexes.first().is_none_or(|index| *index < system_changed_at)
    }

    /// The next update, or `None` if this server cannot send one yet.
    fn update(
        &mut self,
        cx: &Ctx<'_>,
        node: NodeId,
        leaders: &[GroupLeader],
        may_snapshot: bool,
    ) -> Option<Update> {
        let mut update = Update::default();
        for group in cx.config.layout.groups() {
            let ledger = cx.view.group(group)?;
            if self.indexes.get(slot(group)).is_some_and(|index| *index > ledger.index()) {
                return None;
            }
            let applied = cx.state.applied.get(&group).copied().unwrap_or_default();
            update.positions.push((ledger.index(), ledger.time(), applied));
        }
        let system = cx.view.system();
        let from = self.indexes.first().filter(|_index| self.has_system);
        let limit = cx.restriction(node).filter(|restriction| restriction.is_limited());
        let entries = from.and_then(|index| match limit {
            Some(restriction) => system.restricted_entries_after(*index, restriction),
            None => system.system_entries_after(*index),
        });
        match (entries, limit) {
            (Some(entries), _) => update.entries = entries,
            (None, _) if !may_snapshot => return None,
            (None, Some(it)) => update.snapshot = Some(system.restricted_snapshot(it)),
            (None, None) => update.snapshot = Some(system.system_snapshot()),
        }
        // A copy without the variables of other namespaces has another digest.
        let is_comparable = !update.entries.is_empty() && limit.is_none();
        update.digest = is_comparable.then(|| system.system_digest());
        if !std::mem::replace(&mut self.has_leaders, true) {
            update.leaders = leaders.to_vec();
        }
        self.add_tasks(cx, node, &mut update);
        (update.barrier, self.barrier.reported) = (self.barrier.passed, self.barrier.passed);
        self.indexes = update.positions.iter().map(|(index, ..)| *index).collect();
        (self.has_system, self.is_sending_snapshot) = (true, update.snapshot.is_some());
        Some(update)
    }

    fn add_tasks(&mut self, cx: &Ctx<'_>, node: NodeId, update: &mut Update) {
        if !std::mem::replace(&mut self.has_tasks, true) {
            self.changed.extend(&self.held);
            let own = cx.view.find_agents(&[Tag::Node(node)]).map(|agent| agent.id);
            for agent in own.chain(self.guests.clone()).collect::<Vec<_>>() {
                self.mark_leases(cx, agent);
            }
        }
        self.polling.retain(|_agent, until| *until > cx.now.mono);
        let polling = self.polling.keys().filter_map(|agent| cx.view.agent(*agent));
        let heads: BTreeSet<TaskId> = polling.flat_map(|agent| first_ready(cx, agent)).collect();
        self.changed.extend(heads.difference(&self.held));
        for task in std::mem::take(&mut self.changed) {
            let holder = cx.view.lease(task).and_then(|lease| cx.view.agent(lease.agent));
            let is_allowed = cx.restriction(node).is_none_or(|restriction| {
                cx.view.namespace_of(task).is_some_and(|namespace| restriction.allows(namespace))
            });
            let is_wanted = is_allowed
                && (heads.contains(&task) || holder.is_some_and(|agent| self.hosts(node, agent)));
            let shard = cx.config.layout.group_of_task(task).and_then(|group| cx.view.group(group));
            let record = shard.filter(|_shard| is_wanted).and_then(|shard| shard.task_record(task));
            if record.is_some() {
                self.held.insert(task);
            } else {
                self.held.remove(&task);
            }
            update.tasks.push((task, record));
        }
    }
}

/// The first ready task of each queue that an agent serves.
fn first_ready(cx: &Ctx<'_>, agent: &Agent) -> Vec<TaskId> {
    let named = agent.options.queues.iter().map(|name| Some(name.as_str()));
    let queues: Vec<_> = named.chain(agent.options.queues.is_empty().then_some(None)).collect();
    let mut heads = Vec::new();
    for shard in cx.view.shards() {
        let now = cx.ledger_time(shard.group());
        for wanted in shard.ready_queues(now).filter(|wanted| agent.spec.satisfies(wanted)) {
            heads.extend(
                queues.iter().filter_map(|queue| shard.ready_in(wanted, *queue, now).next()),
            );
        }
    }
    heads.sort_unstable_by_key(|task| task.order());
    heads.into_iter().take(HEADS_MAX).map(|task| task.id).collect()
}

/// At most one session for each worker in the member list.
#[derive(Debug, Default)]
pub(super) struct Feed {
    followers: BTreeMap<NodeId, Follower>,
    leaders: Vec<GroupLeader>,
}

impl Feed {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let due = |one: &Follower| {
            if one.is_waiting { one.heartbeat_at } else { one.heard_at + SESSION_TIMEOUT }
        };
        self.followers.values().map(due).min()
    }

    pub(super) fn set_leaders(&mut self, leaders: Vec<GroupLeader>) {
        if leaders != self.leaders {
            self.leaders = leaders;
            self.followers.values_mut().for_each(|follower| follower.has_leaders = false);
        }
    }

    /// The groups that this node leads with a quorum.
    pub(super) fn groups_led(&self, cx: &Ctx<'_>) -> Vec<GroupId> {
        let groups = cx.config.layout.groups().zip(&self.leaders);
        let led = groups.filter(|(_group, known)| known.leader == Some(cx.config.node));
        led.map(|(group, _known)| group).collect()
    }

    pub(super) fn on_peer_gone(&mut self, peer: NodeId) {
        self.followers.remove(&peer);
    }

    /// Notes that a snapshot has replaced a group's state, without events.
    pub(super) fn on_restored(&mut self) {
        self.followers.values_mut().for_each(|follower| follower.has_tasks = false);
    }

    pub(super) fn on_events(&mut self, cx: &Ctx<'_>, events: &[EventKind]) {
        if self.followers.is_empty() {
            return;
        }
        for event in events {
            if let EventKind::Task { task, agent, .. } = event {
                let agent = agent.and_then(|agent| cx.view.agent(agent));
                for (node, follower) in &mut self.followers {
                    if follower.held.contains(task)
                        || agent.is_some_and(|one| follower.hosts(*node, one))
                    {
                        follower.changed.insert(*task);
                    }
                }
            } else if let EventKind::AgentUp { agent, node, .. } = event
                && let Some(follower) = self.followers.get_mut(node)
            {
                // This server may have applied a shard's lease before the agent's registration.
                follower.mark_leases(cx, *agent);
            }
        }
    }

    pub(super) fn on_fetch(&mut self, cx: &mut Ctx<'_>, node: NodeId, fetch: Fetch) {
        let Fetch { session, sequence, indexes, has_system, barrier, polling, guests } = fetch;
        let is_known = self.followers.get(&node).is_some_and(|one| one.session == session);
        if !is_known && sequence == 0 && cx.view.member_list().is_worker(node) {
            self.followers
                .insert(node, Follower { session, indexes, has_system, ..Follower::default() });
        }
        let Some(follower) = self.followers.get_mut(&node).filter(|one| one.session == session)
        else {
            return;
        };
        follower.heard_at = cx.now.mono;
        // A request with an earlier number crossed its answer.
        follower.is_waiting |= sequence == follower.sequence;
        follower.is_sending_snapshot &= !(follower.is_waiting && follower.parts.is_empty());
        let known = std::mem::replace(&mut follower.guests, guests.iter().copied().collect());
        for guest in guests.into_iter().filter(|guest| !known.contains(guest)) {
            follower.mark_leases(cx, guest);
        }
        follower
            .polling
            .extend(polling.into_iter().map(|agent| (agent, cx.now.mono + POLL_WINDOW)));
        follower.barrier.wanted = follower.barrier.wanted.max(barrier);
        follower.start_barrier(cx, node);
    }

    /// The worker's next request starts the next barrier, or repeats one that failed.
    pub(super) fn on_barrier(&mut self, node: NodeId, session: u64, is_ok: bool) {
        if let Some(follower) = self.followers.get_mut(&node).filter(|one| one.session == session)
            && let Some(number) = follower.barrier.in_flight.take().filter(|_number| is_ok)
        {
            follower.barrier.passed = number;
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        if self.followers.is_empty() {
            return;
        }
        let (now, changed_at) = (cx.now.mono, cx.view.system().system_changed_at());
        self.followers.retain(|_node, follower| now < follower.heard_at + SESSION_TIMEOUT);
        let mut snapshots = self.followers.values().filter(|one| one.is_sending_snapshot).count();
        for (&node, follower) in self.followers.iter_mut().filter(|(_node, one)| one.is_waiting) {
            if follower.parts.is_empty()
                && (follower.heartbeat_at <= now || follower.has_news(changed_at))
            {
                follower.heartbeat_at = now + HEARTBEAT;
                let update = follower.update(cx, node, &self.leaders, snapshots < SNAPSHOTS_MAX);
                let mut bytes =
                    update.map(|update| Bytes::from(cbor::encode(&update))).unwrap_or_default();
                snapshots += usize::from(follower.is_sending_snapshot);
                while !bytes.is_empty() {
                    follower.parts.push_back(bytes.split_to(bytes.len().min(PART_BYTES)));
                }
            }
            if let Some(bytes) = follower.parts.pop_front() {
                let (session, sequence, is_last) =
                    (follower.session, follower.sequence, follower.parts.is_empty());
                send(cx, node, MirrorFrame::Part { session, sequence, bytes, is_last });
                (follower.sequence, follower.is_waiting) = (sequence + 1, false);
            }
        }
    }
}
