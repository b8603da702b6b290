//! The liveness of external workers.
//!
//! A worker may talk to any node, so each node tells the servers which workers it has heard from.
//! An open poll counts as continuous contact. Every server asks the failure policy about the silent
//! workers and reports them as suspect. Only the system group's leader marks a worker as down or
//! revives it, through the log. A worker that holds a lease is never marked down.
//!
//! When a worker's node restarts or goes down, the worker is detached. The leader moves it to the
//! node that last heard from it. A detached worker that is silent has probably died with its node,
//! so suspicion is enough to mark it down. A worker also moves off a node that is drained or stopping,
//! once another node hears from it.
//!
//! A worker node hears of and assesses only the workers whose calls wait there, so that it can
//! move those calls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::{Agent, AgentMove, SystemCommand, Tag};
use quorate_policy::failure::guard::Verdict;
use quorate_policy::failure::{HeartbeatStats, Peer};
use quorate_types::agent::{AgentDetail, AgentStatus, LivenessChange};
use quorate_types::{AgentId, GroupId, Incarnation, NodeId, Request, Time};

use super::pauses::Pauses;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::frame::{ControlFrame, Sighting};
use crate::message::Poll;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A contact is reported at every check for this long, so that lost frames do not matter. After
/// this much silence a worker is down under every policy.
const REPORT_PERIOD: Duration = Duration::from_secs(30);
/// The bounds of the expected interval between contacts. A worker is never down before two such
/// intervals, so the lower bound leaves time for reports to arrive.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_millis(7_500);
/// Sightings per frame. At under 100 B each, a frame stays below 512 KiB. Changes per entry, too.
const BATCH: usize = 4096;

#[derive(Debug)]
struct Contact {
    incarnation: Incarnation,
    /// The worker had been silent for `age` at the monotonic time `noted_at`.
    noted_at: Time,
    age: Duration,
    /// The wall clock at the contact, or `None` if this node has only seen the worker's record.
    at: Option<Time>,
    /// The node that had the contact, and must report it.
    node: Option<NodeId>,
    /// Moving averages of the interval between contacts, and of its deviation.
    mean: Duration,
    deviation: Duration,
    is_suspect: bool,
}

impl Contact {
    const fn unheard(incarnation: Incarnation, now: Time) -> Self {
        Self {
            incarnation,
            noted_at: now,
            age: Duration::ZERO,
            at: None,
            node: None,
            mean: INTERVAL_MIN,
            deviation: Duration::ZERO,
            is_suspect: false,
        }
    }

    fn silence(&self, now: Time) -> Duration {
        now.since(self.noted_at).saturating_add(self.age)
    }

    fn stats(&self, now: Time) -> HeartbeatStats {
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        HeartbeatStats {
            peer: Peer::Agent,
            silent_ms: millis(self.silence(now)),
            mean_ms: millis(self.mean),
            deviation_ms: millis(self.deviation),
        }
    }
}

/// One contact per external worker in the ledger. Each check drops all other entries.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    contacts: BTreeMap<AgentId, Contact>,
    pauses: Pauses,
    /// The workers of drained nodes that were seen elsewhere since the last check. Their latest
    /// contact does not show that, because the replies to their running calls reach the old node.
    leaving: BTreeMap<AgentId, AgentMove>,
    check_at: Time,
    /// The time from which this node has led the system group without a pause.
    leading_since: Option<Time>,
}

impl Liveness {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        (!self.contacts.is_empty() || !self.pauses.is_empty()).then_some(self.check_at)
    }

    pub(super) fn is_suspect(&self, agent: AgentId) -> bool {
        self.contacts.get(&agent).is_some_and(|contact| contact.is_suspect)
    }

    pub(super) fn is_paused(&self, worker: (AgentId, Incarnation)) -> bool {
        self.pauses.contains(worker)
    }

    /// Notes that a worker has just contacted this node.
    pub(super) fn on_contact(&mut self, cx: &Ctx<'_>, agent: AgentId, incarnation: Incarnation) {
        self.note(cx, sighting_now(cx, agent, incarnation), cx.config.node);
    }

    /// Notes a worker's newest poll at this node.
    pub(super) fn on_poll(&mut self, cx: &mut Ctx<'_>, poll: &Poll) {
        self.on_contact(cx, poll.agent, poll.incarnation);

        let worker = (poll.agent, poll.incarnation);
        let is_paused = poll.is_paused();
        if is_paused && !self.pauses.contains(worker) {
            self.report_soon(cx.now.mono);
        }
        self.pauses.on_poll(cx, worker, is_paused);
    }

    /// Notes a peer's report.
    pub(super) fn on_seen(&mut self, cx: &mut Ctx<'_>, from: NodeId, sighting: Sighting) {
        self.note(cx, sighting, from);
        if sighting.is_paused {
            self.pauses.extend(cx, (sighting.agent, sighting.incarnation));
        }
    }

    /// Reports soon, but not once per request of a thousand returning workers.
    fn report_soon(&mut self, now: Time) {
        self.check_at = self.check_at.min(now + CHECK_INTERVAL / 25);
    }

    /// Counts a registration as a worker's first contact. Every node sees it in the log.
    pub(super) fn on_registered(&mut self, cx: &Ctx<'_>, agent: AgentId, incarnation: Incarnation) {
        let known = self.contacts.get(&agent).filter(|one| one.incarnation == incarnation);
        if known.is_none_or(|contact| contact.at.is_none())
            && let Some(node) = cx.view.agent(agent).map(|one| one.spec.node)
        {
            self.note(cx, sighting_now(cx, agent, incarnation), node);
        }
    }

    /// Notes that `node` has heard from a worker.
    fn note(&mut self, cx: &Ctx<'_>, sighting: Sighting, node: NodeId) {
        let Sighting { agent, incarnation, ago_ms, at, .. } = sighting;
        let is_current = |one: &&Agent| is_worker(one) && one.incarnation == incarnation;
        let Some(worker) = cx.view.agent(agent).filter(is_current) else { return };
        let (now, age) = (cx.now.mono, Duration::from_millis(ago_ms));

        let can_leave = age < INTERVAL_MIN && cx.view.system().can_leave_for(worker, node);
        if can_leave {
            self.leaving.insert(agent, AgentMove { agent, incarnation, node });
        }

        let contact = self.contact(now, agent, incarnation);
        if let Some(known) = contact.at {
            let gap = contact.silence(now).checked_sub(age);
            let Some(gap) = gap.filter(|_gap| known != at) else { return };
            // Contacts in quick succession say nothing about the pauses that are normal.
            if gap >= CHECK_INTERVAL {
                let gap = gap.clamp(INTERVAL_MIN, INTERVAL_MAX);
                contact.deviation = (contact.deviation * 3 + contact.mean.abs_diff(gap)) / 4;
                contact.mean = (contact.mean * 3 + gap) / 4;
            }
        }
        let is_news = contact.at.is_none() || contact.silence(now) >= INTERVAL_MIN;
        let may_move =
            contact.node != Some(node) && (can_leave || cx.view.system().is_detached(worker));
        (contact.noted_at, contact.age, contact.at) = (now, age, Some(at));
        (contact.node, contact.is_suspect) = (Some(node), false);
        if may_move || is_news && node == cx.config.node {
            self.report_soon(now);
        }
    }

    fn contact(&mut self, now: Time, agent: AgentId, incarnation: Incarnation) -> &mut Contact {
        let contact = self.contacts.entry(agent).or_insert(Contact::unheard(incarnation, now));
        if contact.incarnation != incarnation {
            *contact = Contact::unheard(incarnation, now);
        }
        contact
    }

    /// Reports contacts and assesses silences. `polls` yields each worker's newest open poll.
    pub(super) fn tick<'a>(&mut self, cx: &mut Ctx<'_>, polls: impl Iterator<Item = &'a Poll>) {
        let now = cx.now.mono;
        if now < self.check_at {
            return;
        }
        // A new leader, or one that was paused, first lets the reports of its peers arrive.
        let is_on_time = now.since(self.check_at) < INTERVAL_MIN;
        let leads = cx.state.leads(GroupId::SYSTEM);
        self.leading_since =
            leads.then(|| self.leading_since.filter(|_| is_on_time).unwrap_or(now));

        polls.for_each(|poll| self.on_poll(cx, poll));
        self.pauses.expire(cx);
        let paused = self.pauses.take_unreported();

        self.check_at = now + CHECK_INTERVAL;
        self.contacts.retain(|agent, _contact| cx.view.agent(*agent).is_some_and(is_worker));
        self.report(cx, &paused);

        let changes = self.assess(cx);
        if leads {
            if !changes.is_empty() {
                cx.report(Request::SetLiveness(changes));
            }
            self.move_workers(cx);
        }
        self.leaving.clear();
    }

    /// Proposes to move each detached or leaving worker to the node that has just heard from it. If
    /// the proposal fails, the next check repeats it.
    fn move_workers(&self, cx: &mut Ctx<'_>) {
        let moves = self.contacts.iter().filter_map(|(&agent, contact)| {
            let node = contact.node.filter(|_node| contact.silence(cx.now.mono) < INTERVAL_MIN)?;
            let may_move = cx.view.system().is_detached(cx.view.agent(agent)?)
                && cx.view.node(node)?.down.is_none();
            may_move.then_some(AgentMove { agent, incarnation: contact.incarnation, node })
        });
        let moves: Vec<_> = moves.chain(self.leaving.values().copied()).take(BATCH).collect();
        if !moves.is_empty() {
            cx.propose(GroupId::SYSTEM, SystemCommand::MoveAgents(moves));
        }
    }

    fn report(&self, cx: &mut Ctx<'_>, paused: &BTreeSet<(AgentId, Incarnation)>) {
        let recent = self.contacts.iter().filter_map(|(&agent, contact)| {
            let silence = contact.silence(cx.now.mono);
            let is_local = contact.node == Some(cx.config.node);
            let at = contact.at.filter(|_at| is_local && silence < REPORT_PERIOD)?;
            let ago_ms = u64::try_from(silence.as_millis()).ok()?;
            let is_paused = paused.contains(&(agent, contact.incarnation));
            Some(Sighting { agent, incarnation: contact.incarnation, ago_ms, at, is_paused })
        });
        let recent: Vec<_> = recent.collect();
        for batch in recent.chunks(BATCH) {
            let frame = ControlFrame::Seen(batch.to_vec());
            cx.servers().for_each(|peer| cx.send_control(peer, &frame));
        }
        let mut by_home: BTreeMap<NodeId, Vec<Sighting>> = BTreeMap::new();
        for sighting in recent {
            if let Some(worker) = cx.view.agent(sighting.agent).filter(|one| one.takes_calls())
                && cx.view.member_list().is_worker(worker.spec.node)
                && cx.state.connected.contains(&worker.spec.node)
            {
                by_home.entry(worker.spec.node).or_default().push(sighting);
            }
        }
        for (home, sightings) in by_home {
            for batch in sightings.chunks(BATCH) {
                cx.send_control(home, &ControlFrame::Seen(batch.to_vec()));
            }
        }
    }

    /// Marks silent workers as suspect, and returns the changes that the log should record.
    fn assess(&mut self, cx: &mut Ctx<'_>) -> Vec<LivenessChange> {
        let (now, view) = (cx.now.mono, cx.view);
        let (mut changes, mut silent, mut stats) = (Vec::new(), Vec::new(), Vec::new());
        let own = [Tag::External, Tag::Callable, Tag::Node(cx.config.node)];
        let tags: &[Tag<'_>] = if cx.is_worker() { &own } else { &[Tag::External] };
        for worker in view.find_agents(tags) {
            let (agent, incarnation) = (worker.id, worker.incarnation);
            let contact = self.contact(now, agent, incarnation);
            let is_recent = contact.silence(now) < INTERVAL_MIN;
            if worker.down.is_none() && !is_recent {
                silent.push((agent, incarnation));
                stats.push(contact.stats(now));
            } else if worker.down.is_some() && is_recent && contact.at.is_some() {
                changes.push(LivenessChange { agent, incarnation, silent_ms: None });
            }
        }
        let verdicts = if stats.is_empty() {
            Vec::new()
        } else {
            cx.failures.cluster_mut().assess(now, &stats)
        };
        let is_informed = self.leading_since.is_some_and(|since| since + INTERVAL_MIN <= now);
        for (((agent, incarnation), stats), verdict) in silent.into_iter().zip(stats).zip(verdicts)
        {
            self.contact(now, agent, incarnation).is_suspect = verdict != Verdict::Up;
            let is_detached = view.agent(agent).is_some_and(|one| view.system().is_detached(one));
            let is_down = verdict == Verdict::Down || verdict == Verdict::Suspect && is_detached;
            if is_down && is_informed && view.leases_count(agent) == 0 {
                let silent_ms = Some(stats.silent_ms.into());
                changes.push(LivenessChange { agent, incarnation, silent_ms });
            }
        }
        changes.truncate(BATCH);
        changes
    }

    /// Adds what the log does not record: suspicion, ejection, the latest contact and the load.
    pub(super) fn describe(&self, cx: &Ctx<'_>, cluster: &Cluster, detail: &mut AgentDetail) {
        let (id, node) = (detail.agent.id, detail.agent.spec.node);
        if detail.status == AgentStatus::Down {
            return;
        }
        detail.agent.reading = cluster.load(id);
        let is_suspect = if detail.agent.spec.hosted {
            let is_reachable = cluster.is_reachable(cx, node);
            detail.last_seen = is_reachable.then_some(cx.cluster_time());
            !is_reachable
        } else {
            let contact = self.contacts.get(&id);
            let contact = contact.filter(|one| one.incarnation == detail.agent.incarnation);
            detail.last_seen = contact.and_then(|contact| contact.at);
            contact.is_some_and(|contact| contact.is_suspect)
        };
        if detail.status == AgentStatus::Up && is_suspect {
            detail.status = AgentStatus::Suspect;
        } else if detail.status == AgentStatus::Up && cluster.is_ejected(cx, id, &detail.agent.spec)
        {
            detail.status = AgentStatus::Ejected;
        }
    }
}

fn sighting_now(cx: &Ctx<'_>, agent: AgentId, incarnation: Incarnation) -> Sighting {
    Sighting { agent, incarnation, ago_ms: 0, at: cx.cluster_time(), is_paused: false }
}

const fn is_worker(agent: &Agent) -> bool {
    !agent.spec.hosted && agent.retired.is_none()
}
