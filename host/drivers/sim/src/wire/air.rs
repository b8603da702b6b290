//! What is between the nodes: who is there, who is connected, what is cut.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::rng::Rng;
use quorate_types::{Gone, Lane, NodeId, SendError, WireEvent};

use super::{SimPost, WIRE_US_MIN};
use crate::knobs::Knobs;
use crate::runtime::{self, MpscSender};

/// From whom to whom.
pub(super) type Way = (NodeId, NodeId);
/// A way's lane.
pub(super) type Track = (NodeId, NodeId, Lane);

/// A frame under way.
pub(super) struct Letter {
    pub(super) at: Duration,
    /// The connection that it was sent over; it is lost with it.
    pub(super) over: u64,
    pub(super) frame: Bytes,
}

/// An end of a connection.
pub(super) struct End {
    /// Who has it, and whom it leads to.
    pub(super) way: Way,
    /// The connection.
    pub(super) over: u64,
    /// How much longer than others the way takes.
    pub(super) late: Duration,
}

#[derive(Default)]
pub(super) struct Port {
    pub(super) life: u64,
    pub(super) post: Option<SimPost>,
    /// What its connections have done and it has not been told, in order.
    pub(super) news: VecDeque<WireEvent>,
}

pub(super) struct Air {
    pub(super) rng: Rng,
    pub(super) loss_ppm: u32,
    pub(super) repeat_ppm: u32,
    pub(super) wire_us_max: u64,
    pub(super) ports: BTreeMap<NodeId, Port>,
    pub(super) cuts: BTreeSet<Way>,
    /// Ways whose ends speak different versions of the wire format.
    pub(super) foreign: BTreeSet<Way>,
    /// Ways that take so many microseconds more.
    pub(super) slow: BTreeMap<Way, u64>,
    /// Nodes that are held: they answer no ping.
    pub(super) held: BTreeSet<NodeId>,
    /// Whom each node lets connect; anybody where there is no list.
    pub(super) lists: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// Counts cuts and heals, so that a late notice knows that it is stale.
    pub(super) weather: u64,
    /// Connections by their number, as each end believes in them: of who has it, to whom.
    up: BTreeMap<Way, u64>,
    connections: u64,
    pub(super) links: BTreeMap<Track, MpscSender<Letter>>,
}

impl Air {
    pub(super) fn new(seed: u64, knobs: &Knobs) -> Self {
        Self {
            rng: Rng::new(seed),
            loss_ppm: knobs.loss_ppm,
            repeat_ppm: knobs.repeat_ppm,
            wire_us_max: knobs.wire_us_max.max(WIRE_US_MIN + 1),
            ports: BTreeMap::new(),
            cuts: BTreeSet::new(),
            foreign: BTreeSet::new(),
            slow: BTreeMap::new(),
            held: BTreeSet::new(),
            lists: BTreeMap::new(),
            weather: 0,
            up: BTreeMap::new(),
            connections: 0,
            links: BTreeMap::new(),
        }
    }

    fn is_open(&self, way: Way) -> bool {
        !self.cuts.contains(&way) && !self.held.contains(&way.0) && !self.held.contains(&way.1)
    }

    /// Whether both ways are open, and neither is slow or foreign.
    pub(super) fn is_whole(&self, (one, other): Way) -> bool {
        let both = [(one, other), (other, one)];
        let is_whole = |way: &Way| {
            self.is_open(*way) && !self.slow.contains_key(way) && !self.foreign.contains(way)
        };
        both.iter().all(is_whole) && self.is_admitted((one, other))
    }

    /// Whether each of these is on the other's list.
    fn is_admitted(&self, (one, other): Way) -> bool {
        let admits = |node, peer| self.lists.get(node).is_none_or(|list| list.contains(peer));
        admits(&one, &other) && admits(&other, &one)
    }

    /// From now on `node` lets these connect and no others; who has news.
    pub(super) fn set_peers(&mut self, node: NodeId, peers: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        self.lists.insert(node, peers);
        let others: Vec<NodeId> = self.ports.keys().copied().collect();
        let strange = others.into_iter().filter(|other| !self.is_admitted((node, *other)));
        let strange: Vec<NodeId> = strange.collect();
        let mut told: BTreeSet<NodeId> =
            strange.into_iter().flat_map(|other| self.part((node, other), Gone::Closed)).collect();
        told.append(&mut self.connect());
        told
    }

    /// Connects every pair that can be and is not; who has news.
    pub(super) fn connect(&mut self) -> BTreeSet<NodeId> {
        let live = self.ports.iter().filter(|(_, port)| port.post.is_some());
        let live: Vec<NodeId> = live.map(|(node, _)| *node).collect();
        let mut told = BTreeSet::new();
        for (one, other) in live.iter().flat_map(|one| live.iter().map(|other| (*one, *other))) {
            let ways = [(one, other), (other, one)];
            let is_free = |way: &Way| self.is_open(*way) && !self.up.contains_key(way);
            if one < other && ways.iter().all(is_free) && self.is_admitted((one, other)) {
                self.connections += 1;
                for (node, peer) in ways {
                    self.up.insert((node, peer), self.connections);
                    self.tell(node, WireEvent::PeerUp(peer));
                    told.insert(node);
                }
            }
        }
        told
    }

    /// What this node has of its connections, to those that are there.
    pub(super) fn ends_of(&self, node: NodeId) -> Vec<End> {
        self.ends(|(of, _)| *of == node)
    }

    /// What its peers have of them.
    pub(super) fn ends_at_peers(&self, node: NodeId) -> Vec<End> {
        self.ends(|(_, to)| *to == node)
    }

    fn ends(&self, which: impl Fn(&Way) -> bool) -> Vec<End> {
        let late = |(of, to): Way| self.slow.get(&(to, of)).copied().unwrap_or(0);
        let ends = self.up.iter().filter(|(way, _)| which(way));
        let ends = ends.map(|(way, over)| (*way, *over, Duration::from_micros(late(*way))));
        ends.map(|(way, over, late)| End { way, over, late }).collect()
    }

    /// The node's life is over, and nobody is left there to be told.
    pub(super) fn drop_ends(&mut self, node: NodeId) {
        self.up.retain(|(of, _), _| *of != node);
    }

    /// One end hears that its connection is over, unless it has heard so before.
    pub(super) fn break_end(&mut self, way: Way, over: u64, how: Gone) -> BTreeSet<NodeId> {
        let (node, peer) = way;
        if self.up.get(&way) != Some(&over) {
            return BTreeSet::new();
        }
        self.up.remove(&way);
        // Whoever looks what became of it finds its next life.
        let is_back = self.ports.get(&peer).is_some_and(|port| port.post.is_some());
        let how = if how == Gone::Refused && is_back { Gone::Closed } else { how };
        self.tell(node, WireEvent::PeerGone(peer, how));
        BTreeSet::from([node])
    }

    /// The connection of these two breaks, if there is one; each end hears how.
    pub(super) fn part(&mut self, (one, other): Way, how: Gone) -> BTreeSet<NodeId> {
        let mut told = BTreeSet::new();
        for (node, peer) in [(one, other), (other, one)] {
            if self.up.remove(&(node, peer)).is_some() {
                self.tell(node, WireEvent::PeerGone(peer, how));
                told.insert(node);
            }
        }
        told
    }

    /// All its peers give `node` up, which does not know yet.
    pub(super) fn give_up(&mut self, node: NodeId, how: Gone) -> BTreeSet<NodeId> {
        let ends = self.ends_at_peers(node);
        ends.into_iter().flat_map(|end| self.break_end(end.way, end.over, how)).collect()
    }

    fn tell(&mut self, node: NodeId, event: WireEvent) {
        if let Some(port) = self.ports.get_mut(&node)
            && port.post.is_some()
        {
            port.news.push_back(event);
        }
    }

    /// When copies of a frame arrive, on which connection; none where it is lost.
    pub(super) fn send(
        &mut self,
        (from, to, lane): Track,
        life: u64,
    ) -> Result<Option<(Duration, u64, usize)>, SendError> {
        let is_of = |port: &Port| port.life == life && port.post.is_some();
        let over = self.up.get(&(from, to)).copied();
        let (Some(over), true) = (over, self.ports.get(&from).is_some_and(is_of)) else {
            return Err(SendError::Unconnected);
        };
        let is_there = self.ports.get(&to).is_some_and(|port| port.post.is_some());
        let loss_ppm = self.loss_ppm;
        if !is_there || self.cuts.contains(&(from, to)) || self.rng.chance(loss_ppm) {
            return Ok(None);
        }
        let repeat_ppm = match lane {
            Lane::Append | Lane::Vote | Lane::Snapshot => self.repeat_ppm,
            Lane::Gossip | Lane::Call | Lane::Control | Lane::Blob => 0,
        };
        let copies = 1 + usize::from(self.rng.chance(repeat_ppm));
        let more_us = self.slow.get(&(from, to)).copied().unwrap_or(0);
        let spread = self.wire_us_max - WIRE_US_MIN + more_us;
        let delay = WIRE_US_MIN + more_us + self.rng.below(spread);
        Ok(Some((runtime::elapsed() + Duration::from_micros(delay), over, copies)))
    }

    /// A frame as the end of this way sees it: over a foreign one, of a version that is not its own.
    pub(super) fn as_seen(&self, way: Way, frame: Bytes) -> Bytes {
        if !self.foreign.contains(&way) {
            return frame;
        }
        let mut bytes = frame.to_vec();
        // CBOR's heads of the log's frames, of the kernel's and those of blobs, and of gossip.
        if let [0xa5, 0, _, 1, version, ..] | [0x82, version, ..] | [0x83, _, version, ..] =
            &mut *bytes
        {
            *version += 1;
        }
        bytes.into()
    }

    /// Where a letter arrives, if its connection still stands there.
    pub(super) fn arrive(&self, (from, to, _): Track, letter: &Letter) -> Option<SimPost> {
        let open =
            !self.cuts.contains(&(from, to)) && self.up.get(&(to, from)) == Some(&letter.over);
        self.ports.get(&to).and_then(|port| port.post.clone()).filter(|_| open)
    }
}
