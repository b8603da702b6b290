//! Nodes on a simulated LAN, for the tests and the benchmark.

#![allow(dead_code, reason = "the tests and the benchmark use different parts")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::gossip::{GossipWrite, GossipWritten};
use quorate_types::rng::Rng;
use quorate_types::{Faults, NodeId, RequestError, Time};

use super::{Gossip, GossipConfig};

pub(crate) const NAMESPACE: &str = "default";

/// The time that a node takes to send one frame, during which it sends no other.
const SEND_TIME: Duration = Duration::from_micros(30);
/// The median of the one-way delay, which is log-normal with σ = 0.5.
const DELAY_SECONDS: f64 = 250e-6;

pub(crate) struct Mesh {
    pub(crate) nodes: Vec<Gossip>,
    pub(crate) now: Time,
    pub(crate) loss_ppm: u32,
    /// Nodes that stay connected but neither receive nor run.
    pub(crate) frozen: BTreeSet<usize>,
    /// The frames and bytes that all nodes have sent.
    pub(crate) sent: (u64, u64),
    config: GossipConfig,
    /// The side of the partition that each node is on.
    sides: Vec<u8>,
    /// Frames by arrival time and number.
    in_flight: BTreeMap<(Time, u64), (usize, usize, Bytes)>,
    /// The latest arrival on each link, which delivers in order.
    arrivals: BTreeMap<(usize, usize), Time>,
    busy_until: Vec<Time>,
    due: Vec<Time>,
    rng: Rng,
}

pub(crate) fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

impl Mesh {
    pub(crate) fn new(count: usize, config: GossipConfig, seed: u64) -> Self {
        let mut mesh = Self {
            nodes: Vec::new(),
            now: Time::ZERO,
            loss_ppm: 0,
            frozen: BTreeSet::new(),
            sent: (0, 0),
            config,
            sides: vec![0; count],
            in_flight: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            busy_until: vec![Time::ZERO; count],
            due: Vec::new(),
            rng: Rng::new(seed),
        };
        for node in 0..count {
            let gossip = mesh.fresh(node);
            mesh.nodes.push(gossip);
            // The nodes' rounds are not in step.
            mesh.due.push(Time(mesh.rng.below(200_000)));
        }
        for node in 0..count {
            (0..node).for_each(|peer| mesh.link(node, peer, true));
        }
        mesh.run(Duration::from_millis(200));
        mesh
    }

    /// The wall clock is the same at every start, which is the worst case for reusing a writer.
    fn fresh(&mut self, node: usize) -> Gossip {
        Gossip::new(self.config, id(node), Time(1 << 50), self.rng.next_u64(), &Faults::none())
    }

    fn link(&mut self, one: usize, other: usize, is_up: bool) {
        for (node, peer) in [(one, other), (other, one)] {
            self.nodes[node].set_peer(id(peer), is_up);
            self.flush(node);
        }
    }

    /// Puts each node on a side. Only nodes on the same side are connected.
    pub(crate) fn partition(&mut self, sides: &[u8]) {
        let before = std::mem::replace(&mut self.sides, sides.to_vec());
        self.in_flight.retain(|_at, (from, to, _frame)| sides[*from] == sides[*to]);
        for node in 0..sides.len() {
            for peer in 0..node {
                let is_up = sides[node] == sides[peer];
                if is_up != (before[node] == before[peer]) {
                    self.link(node, peer, is_up);
                }
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        self.partition(&vec![0; self.nodes.len()]);
    }

    /// Replaces a node by one with empty memory.
    pub(crate) fn restart(&mut self, node: usize) {
        self.in_flight.retain(|_at, (from, to, _frame)| *from != node && *to != node);
        self.nodes[node] = self.fresh(node);
        for peer in 0..self.nodes.len() {
            if peer != node && self.sides[peer] == self.sides[node] {
                self.link(node, peer, true);
            }
        }
    }

    pub(crate) fn write(
        &mut self,
        node: usize,
        write: GossipWrite,
    ) -> Result<GossipWritten, RequestError> {
        let results = self.nodes[node].write((self.now, self.now), NAMESPACE, &[write], None);
        self.flush(node);
        results?.remove(0)
    }

    pub(crate) fn flush(&mut self, from: usize) {
        while let Some((to, frame)) = self.nodes[from].poll_send() {
            let to = usize::try_from(to.0 - 1).unwrap_or(usize::MAX);
            self.sent = (self.sent.0 + 1, self.sent.1 + frame.len() as u64);
            self.busy_until[from] = self.busy_until[from].max(self.now) + SEND_TIME;
            let arrival = self.busy_until[from] + self.delay();
            if self.sides[from] == self.sides[to] && !self.rng.bernoulli(self.loss_ppm) {
                let latest = self.arrivals.entry((from, to)).or_default();
                *latest = arrival.max(*latest);
                self.in_flight.insert((*latest, self.sent.0), (from, to, frame));
            }
        }
    }

    fn delay(&mut self) -> Duration {
        // The sum of twelve uniform numbers is close to normal.
        let sum: u64 = (0..12).map(|_| self.rng.below(1000)).sum();
        Duration::from_secs_f64(DELAY_SECONDS * (0.5 * (sum as f64 / 1000.0 - 6.0)).exp())
    }

    /// Runs the next event up to `end`, and returns the node at which it happened.
    pub(crate) fn step(&mut self, end: Time) -> Option<usize> {
        let running = self.due.iter().enumerate().filter(|(node, _)| !self.frozen.contains(node));
        let (mut node, mut at) = running.map(|(node, at)| (node, *at)).min_by_key(|it| it.1)?;
        let mut frame = None;
        if let Some(next) = self.in_flight.first_entry().filter(|it| it.key().0 <= at.min(end)) {
            at = next.key().0;
            let (from, to, content) = next.remove();
            (node, frame) = (to, Some((from, content)));
        }
        self.now = self.now.max(at.min(end));
        if at > end {
            return None;
        }
        if !self.frozen.contains(&node) {
            match frame {
                Some((from, content)) => self.nodes[node].receive(self.now, id(from), &content),
                None => {
                    self.nodes[node].tick(self.now);
                    self.due[node] = self.nodes[node].poll_timeout();
                }
            }
            self.flush(node);
        }
        Some(node)
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.step(end).is_some() {}
    }
}
