//! The public state machine, which connects gossip and the failure detector.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_types::rng::Rng;
use quorate_types::{AgentId, DisconnectReason, Incarnation, LoadSample, NodeId, Time};

use crate::config::Config;
use crate::detector::{Action, Detector};
use crate::frame::{self, FrameError, FrameFault, Message};
use crate::gossip::{Changes, Gossip};
use crate::io::{Effect, Input, Link, Silence, Status};
use crate::load::{LoadSamples, ReadingView};
use crate::record::{self, Key, Presence, PublishError, Subject, Version};
use crate::table::{Table, owner};

/// A member as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's ID.
    pub node: NodeId,
    /// The local view of its liveness.
    pub status: Status,
    /// The member's gossip incarnation; 0 until its first record arrives.
    pub incarnation: Incarnation,
}

/// One node's membership state.
///
/// In each step, call `handle` (or the specific methods) for every pending input and any commands,
/// then `tick`, then `poll_effect` until it returns `None`, and set one timer from `poll_timeout`.
/// The next `tick` sends a command's changes; it is due at once unless a flush just happened.
#[derive(Debug)]
pub struct Membership {
    config: Config,
    /// Seeds the detector, which needs the time of the first step.
    rng: Rng,
    now: Time,
    /// Present from the first step on.
    detector: Option<Detector>,
    gossip: Gossip,
    workers: BTreeSet<NodeId>,
    restricted: BTreeSet<NodeId>,
    presences: BTreeMap<NodeId, Presence>,
    readings: LoadSamples,
    /// Emptied after each step; a step adds at most what one frame or one tick causes.
    effects: VecDeque<Effect>,
}

impl Membership {
    /// Creates the state of a starting node. All peers are suspect until they respond.
    pub fn new(config: Config, seed: u64) -> Self {
        config.check();
        let mut rng = Rng::new(seed);
        let mut membership = Self {
            gossip: Gossip::new(&config, rng.fork()),
            rng,
            now: Time::ZERO,
            detector: None,
            workers: BTreeSet::new(),
            restricted: BTreeSet::new(),
            presences: BTreeMap::new(),
            readings: LoadSamples::default(),
            effects: VecDeque::new(),
            config,
        };
        // Every incarnation starts with a presence record, which refutes accusations.
        if let Err(error) = membership.set_presence(Presence::default()) {
            unreachable!("an empty presence is within every limit: {error}");
        }
        membership
    }

    /// A member's status, or `None` for a non-member. This node is always alive.
    pub fn status(&self, node: NodeId) -> Option<Status> {
        let initial = if node == self.config.node { Status::Alive } else { Status::Suspect };
        let status = self.detector.as_ref().and_then(|detector| detector.status(node));
        self.config.members.contains(&node).then(|| status.unwrap_or(initial))
    }

    /// The path to another member, or `None` for this node and for a non-member.
    pub fn link(&self, node: NodeId) -> Option<Link> {
        // After a one-way cut, only the peer knows that this node's frames are lost.
        let is_unheard = || self.has_flag(node, Key::unheard(self.config.node));
        Some(match self.detector.as_ref()?.link(node)? {
            Link::Direct if self.is_relayed(node) => Link::Relayed,
            Link::Direct if is_unheard() => Link::Cut,
            link @ (Link::Direct | Link::Relayed | Link::Cut | Link::Absent) => link,
        })
    }

    /// Whether the connection to a member passes through a relay.
    pub fn is_relayed(&self, node: NodeId) -> bool {
        self.detector.as_ref().is_some_and(|detector| detector.is_relayed(node))
    }

    /// Whether a member that is alive has published its ejection of this agent.
    pub fn is_ejected(&self, agent: AgentId) -> bool {
        let mut ejectors =
            self.config.members.iter().filter(|node| self.has_flag(**node, Key::ejected(agent)));
        ejectors.any(|node| {
            self.status(*node) == Some(Status::Alive) && !self.restricted.contains(node)
        })
    }

    fn has_flag(&self, owner: NodeId, key: Key) -> bool {
        self.gossip.table(owner).is_some_and(|table| table.value(key).is_some())
    }

    /// Every member, this node included, by id.
    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.config.members.iter().filter_map(|node| {
            let incarnation = self.gossip.table(*node)?.incarnation();
            Some(Member { node: *node, status: self.status(*node)?, incarnation })
        })
    }

    /// A member's latest presence record.
    pub fn presence(&self, node: NodeId) -> Option<&Presence> {
        self.presences.get(&node)
    }

    /// An agent's latest load sample and its arrival time, preferring nodes that are not down.
    pub fn reading(&self, agent: AgentId) -> Option<(LoadSample, Time)> {
        let up = |node| self.status(node).is_some_and(|status| status != Status::Down);
        let newest = self.readings.of(agent).max_by_key(|view| (up(view.node), view.received));
        newest.map(|view| (view.reading, view.received))
    }

    /// Every load sample, ordered by agent and then node.
    pub fn readings(&self) -> impl Iterator<Item = ReadingView> + '_ {
        self.readings.iter()
    }

    /// An agent's weight, if its node has published one.
    pub fn weight(&self, node: NodeId, agent: AgentId) -> Option<u32> {
        self.gossip.table(node)?.value(Key::weight(agent)).and_then(record::decode_weight)
    }

    /// The metrics of an agent that a node has published.
    pub fn metrics(&self, node: NodeId, agent: AgentId) -> Option<&[u8]> {
        self.gossip.table(node)?.value(Key::metrics(agent))
    }

    /// An extension record of a node.
    pub fn extension(&self, node: NodeId, id: u64) -> Option<&[u8]> {
        self.gossip.table(node)?.value(Key::extension(id))
    }

    /// The local health score: 0 is healthy, and 8 makes timeouts nine times as long.
    pub fn health(&self) -> u32 {
        self.detector.as_ref().map_or(0, Detector::health)
    }

    /// Handles one input.
    pub fn handle(&mut self, now: Time, input: Input<'_>) -> Result<(), FrameError> {
        match input {
            Input::Frame(from, bytes) => return self.handle_frame(now, from, bytes),
            Input::PeerUp(node) => self.peer_up(now, node),
            Input::PeerGone(node, gone) => self.peer_gone(now, node, gone),
            Input::Tick => self.tick(now),
        }
        Ok(())
    }

    /// Handles a frame from the gossip lane.
    pub fn handle_frame(
        &mut self,
        now: Time,
        from: NodeId,
        bytes: &[u8],
    ) -> Result<(), FrameError> {
        let reject = |fault| FrameError { from, fault };
        if from == self.config.node || !self.config.members.contains(&from) {
            return Err(reject(FrameFault::UnknownSender));
        }
        self.now = now;
        let result = match frame::decode(bytes) {
            Ok(message) => self.message(now, from, message),
            // A frame from a newer binary still proves that the peer is alive.
            Err(fault @ FrameFault::Unknown { .. }) => Err(fault),
            Err(fault) => return Err(reject(fault)),
        };
        let result = result.map_err(reject);
        self.detector(now).on_frame(now, from);
        self.drain();
        result
    }

    /// Replaces the member set, which always includes this node. New members are suspect until they
    /// respond, and removed ones are forgotten. Call `peer_up` again for a new member that is
    /// already connected.
    pub fn set_members(&mut self, now: Time, members: BTreeSet<NodeId>) {
        let mut config = self.config.clone();
        config.members = members;
        config.members.insert(config.node);
        if config.members == self.config.members {
            return;
        }
        config.check();
        self.now = now;
        self.config = config;
        let members = &self.config.members;
        self.gossip.set_members(members);
        self.presences.retain(|node, _presence| members.contains(node));
        self.readings.retain(|node| members.contains(&node));
        if let Some(detector) = &mut self.detector {
            detector.set_members(members, now);
        }
        self.drain();
    }

    /// Names the members that are workers, which may include this node. Call it before
    /// `set_members` adds them. Servers probe workers and send to them less often than to each
    /// other, and a worker probes the other workers in turn.
    pub fn set_workers(&mut self, workers: BTreeSet<NodeId>) {
        self.gossip.set_workers(workers.clone());
        if let Some(detector) = &mut self.detector {
            detector.set_workers(workers.clone());
        }
        self.workers = workers;
    }

    /// Names the members that are believed only about themselves. Their accusations, ejections,
    /// indirect probes and copies of other members' records are ignored.
    pub fn set_restricted(&mut self, restricted: BTreeSet<NodeId>) {
        self.restricted = restricted;
    }

    /// Discards a member's latest load sample of an agent.
    pub fn discard_reading(&mut self, agent: AgentId, node: NodeId) {
        self.readings.set(self.now, agent, node, None);
    }

    /// Counts a message of another protocol as a sign that its sender is alive.
    pub fn heard_from(&mut self, now: Time, node: NodeId) {
        self.now = now;
        // A relayed message says nothing about the link.
        if !self.is_relayed(node) {
            self.detector(now).on_frame(now, node);
            self.drain();
        }
    }

    /// Notes that another protocol waits for a peer, which must then be probed if it is silent.
    pub fn expect_frame(&mut self, node: NodeId) {
        if let Some(detector) = &mut self.detector {
            detector.expect_frame(self.now, node);
        }
    }

    /// Records whether a peer's next connection passes through a relay. Call it before `peer_up`.
    pub fn set_relayed(&mut self, now: Time, node: NodeId, is_relayed: bool) {
        self.now = now;
        self.detector(now).set_relayed(node, is_relayed);
    }

    /// Handles a peer's connection.
    pub fn peer_up(&mut self, now: Time, node: NodeId) {
        if node == self.config.node || !self.config.members.contains(&node) {
            return;
        }
        self.now = now;
        self.gossip.link_up(node);
        self.detector(now).peer_up(now, node);
        self.drain();
    }

    /// Handles a peer's disconnection. A refused connection marks the peer down at once.
    pub fn peer_gone(&mut self, now: Time, node: NodeId, gone: DisconnectReason) {
        self.now = now;
        self.gossip.link_down(node);
        self.detector(now).peer_gone(now, node, gone);
        self.drain();
    }

    /// Like `tick_with`, without a failure policy: SWIM's timeouts alone decide.
    pub fn tick(&mut self, now: Time) {
        self.tick_with(now, |_silent| Vec::new());
    }

    /// Fires expired timers. Call after all pending inputs. If peers are silent, `policy` returns
    /// the worst status that each may get. A missing answer sets no limit.
    pub fn tick_with(&mut self, now: Time, policy: impl FnOnce(&[Silence]) -> Vec<Status>) {
        self.now = now;
        self.detector(now).tick(now, policy);
        self.drain();
        self.gossip.tick(now);
        self.drain();
    }

    /// Publishes this node's presence record.
    pub fn set_presence(&mut self, presence: Presence) -> Result<(), PublishError> {
        self.gossip.write(Key::PRESENCE, Some(&record::encode_presence(&presence)))?;
        self.presences.insert(self.config.node, presence);
        Ok(())
    }

    /// Publishes a local agent's load sample. Beyond `KEYS_MAX` records, the sample stays local and
    /// a warning is logged.
    pub fn publish_reading(&mut self, agent: AgentId, reading: LoadSample) {
        self.write(Key::reading(agent), Some(&record::encode_reading(reading)));
        self.record_sample(agent, self.config.node, Some(reading));
    }

    /// Publishes a local agent's weight.
    pub fn publish_weight(&mut self, agent: AgentId, weight: u32) {
        self.write(Key::weight(agent), Some(&record::encode_weight(weight)));
    }

    /// Publishes an agent's encoded metrics, or deletes them if `body` is `None`.
    pub fn set_metrics(&mut self, agent: AgentId, body: Option<&[u8]>) -> Result<(), PublishError> {
        self.gossip.write(Key::metrics(agent), body)
    }

    /// Publishes whether this node's circuit breaker keeps work from an agent of any node.
    pub fn publish_ejection(&mut self, agent: AgentId, is_ejected: bool) {
        self.write(Key::ejected(agent), is_ejected.then_some(record::FLAG));
    }

    /// The agents whose load sample, weight or metrics this node publishes. An agent may repeat.
    pub fn published_agents(&self) -> impl Iterator<Item = AgentId> + '_ {
        let keys = self.gossip.table(self.config.node).into_iter().flat_map(Table::keys);
        keys.filter_map(|key| match key.subject() {
            Subject::Reading(agent) | Subject::Weight(agent) | Subject::Metrics(agent) => {
                Some(agent)
            }
            Subject::Presence | Subject::Verdict(_) | Subject::Unheard(_) | Subject::Opaque => None,
        })
    }

    /// Deletes a local agent's load sample, weight and metrics.
    pub fn retract(&mut self, agent: AgentId) {
        self.write(Key::reading(agent), None);
        self.write(Key::weight(agent), None);
        self.write(Key::metrics(agent), None);
        self.record_sample(agent, self.config.node, None);
    }

    /// Publishes an opaque record, or deletes it if `body` is `None`.
    pub fn publish_extension(&mut self, id: u64, body: Option<&[u8]>) -> Result<(), PublishError> {
        self.gossip.write(Key::extension(id), body)
    }

    /// Returns the next effect.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When `tick` is due even if nothing arrives.
    pub fn poll_timeout(&self) -> Option<Time> {
        let Some(detector) = &self.detector else { return Some(Time::ZERO) };
        [detector.deadline(), self.gossip.deadline()].into_iter().flatten().min()
    }

    fn message(&mut self, now: Time, from: NodeId, message: Message<'_>) -> Result<(), FrameFault> {
        match message {
            Message::Ping(ping) => self.detector(now).ping(from, ping.nonce),
            Message::Ack(ack) => self.detector(now).ack(now, from, ack.nonce),
            Message::PingReq(request) => self.detector(now).on_ping_req(now, from, request),
            Message::PingReqReply(_) if self.restricted.contains(&from) => {}
            Message::PingReqReply(reply) => self.detector(now).on_ping_req_reply(now, from, reply),
            Message::Digest(digest) => self.gossip.digest(now, from, &digest),
            Message::Push(deltas) => {
                let (changes, result) = self.gossip.deltas(now, from, &deltas, true);
                self.apply_changes(now, changes);
                return result;
            }
            Message::Relay(mut deltas) => {
                if self.restricted.contains(&from) {
                    deltas.deltas.retain(|delta| owner(delta) == from);
                }
                let (changes, result) = self.gossip.deltas(now, from, &deltas, false);
                self.apply_changes(now, changes);
                return result;
            }
        }
        Ok(())
    }

    fn apply_changes(&mut self, now: Time, changes: Changes) {
        for (owner, keys) in changes {
            for key in keys {
                self.apply_change(now, owner, key);
            }
        }
    }

    fn apply_change(&mut self, now: Time, owner: NodeId, key: Key) {
        let Some(table) = self.gossip.table(owner) else { return };
        let value = table.value(key);
        match key.subject() {
            Subject::Presence => {
                match value.and_then(record::decode_presence) {
                    Some(presence) => self.presences.insert(owner, presence),
                    None => self.presences.remove(&owner),
                };
                if let Some(version) = table.version(key) {
                    self.detector(now).on_presence(now, owner, version);
                }
            }
            Subject::Reading(agent) => {
                let reading = value.and_then(record::decode_reading);
                self.record_sample(agent, owner, reading);
            }
            Subject::Verdict(_) if self.restricted.contains(&owner) => {}
            Subject::Verdict(accused) => {
                let at = value.and_then(record::decode_verdict);
                if accused == self.config.node {
                    self.refute(now, at);
                } else {
                    self.detector(now).accused(now, owner, accused, at);
                }
            }
            Subject::Weight(agent) => self.effects.push_back(Effect::WeightChanged(agent)),
            Subject::Metrics(agent) => {
                self.effects.push_back(Effect::MetricsChanged { agent, node: owner })
            }
            Subject::Unheard(node) if node == self.config.node => {
                self.effects.push_back(Effect::LinkChanged(owner));
            }
            Subject::Unheard(_) | Subject::Opaque => {}
        }
    }

    /// Refutes an accusation of this node at version `accused` by publishing a newer one.
    fn refute(&mut self, now: Time, accused: Option<Version>) {
        let me = self.config.node;
        let own = self.gossip.table(me).and_then(|table| table.version(Key::PRESENCE));
        let (Some(accused), Some(own)) = (accused, own) else { return };
        if accused < own {
            return;
        }
        self.detector(now).on_self_accused(now);
        if accused.incarnation > own.incarnation || accused > own {
            self.gossip.raise_incarnation(now, accused.incarnation);
        } else if let Some(presence) = self.presences.get(&me) {
            let body = record::encode_presence(presence);
            self.write(Key::PRESENCE, Some(&body));
        }
    }

    fn record_sample(&mut self, agent: AgentId, node: NodeId, reading: Option<LoadSample>) {
        if self.readings.set(self.now, agent, node, reading) {
            self.effects.push_back(Effect::ReadingChanged { agent, node });
        }
    }

    fn write(&mut self, key: Key, value: Option<&[u8]>) {
        if let Err(error) = self.gossip.write(key, value) {
            tracing::warn!(?key, %error, "cannot publish a gossip record");
        }
    }

    fn detector(&mut self, now: Time) -> &mut Detector {
        let (config, workers, rng) = (&self.config, &self.workers, &mut self.rng);
        self.detector.get_or_insert_with(|| Detector::new(config, workers.clone(), now, rng.fork()))
    }

    /// Whether this node publishes its suspicions of a peer. Those between workers stay local: each
    /// would make every member probe, just when the machines are overloaded.
    fn reports_on(&self, node: NodeId) -> bool {
        !(self.workers.contains(&self.config.node) && self.workers.contains(&node))
    }

    /// Converts the outputs of the detector and of gossip into effects and records.
    fn drain(&mut self) {
        while let Some(action) = self.detector.as_mut().and_then(Detector::poll_action) {
            match action {
                Action::Send(to, message) => {
                    self.effects.push_back(Effect::Send { to, frame: message.encode() });
                }
                Action::LinkChanged(node, link) => {
                    let is_unheard = matches!(link, Link::Relayed | Link::Cut);
                    let is_shared = is_unheard && self.reports_on(node);
                    self.write(Key::unheard(node), is_shared.then_some(record::FLAG));
                    self.effects.push_back(Effect::LinkChanged(node));
                }
                Action::Relay(node, via) => self.effects.push_back(Effect::Relay { node, via }),
                Action::StatusChanged { node, from, to, at, reason } => {
                    let verdict = match to {
                        Status::Alive => None,
                        Status::Suspect => Some(record::encode_verdict(at, false)),
                        Status::Down => Some(record::encode_verdict(at, true)),
                    };
                    let verdict = verdict.filter(|_verdict| self.reports_on(node));
                    self.write(Key::verdict(node), verdict.as_deref());
                    let incarnation =
                        self.gossip.table(node).map_or(at.incarnation, |table| table.incarnation());
                    let change = Effect::StatusChanged { node, from, to, incarnation, reason };
                    self.effects.push_back(change);
                }
            }
        }
        while let Some((to, frame)) = self.gossip.poll_send() {
            self.effects.push_back(Effect::Send { to, frame });
        }
    }
}
