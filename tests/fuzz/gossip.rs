//! Fuzzes both protocols of the gossip lane, membership and gossip keys, with a sequence of frames
//! from one peer. Whatever a node sends afterwards, a third node must be able to decode.

#![no_main]

mod corpus;

use std::time::Duration;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate_gossip::{Gossip, GossipConfig};
use quorate_membership::{Config, Effect, GOSSIP_FRAME_BYTES_MAX, Membership, Status};
use quorate_types::gossip::GossipWrite;
use quorate_types::{AgentId, Faults, Incarnation, LoadSample, NodeId, Time};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const WALL: Time = Time(1_700_000_000_000_000);
const STEP: Duration = Duration::from_millis(400);

struct Node {
    id: NodeId,
    now: Time,
    keys: Gossip,
    members: Membership,
}

impl Node {
    fn new(id: NodeId) -> Self {
        let keys = Gossip::new(GossipConfig::default(), id, WALL, id.0, &Faults::none());
        let members = Membership::new(Config::new(id, NODES.into(), Incarnation(5)), id.0);
        let mut node = Self { id, now: Time::ZERO, keys, members };
        // No peer gets a push of these writes, so they need a repair.
        node.write();
        for peer in NODES.into_iter().filter(|peer| *peer != id) {
            node.keys.set_peer(peer, true);
            node.members.peer_up(node.now, peer);
        }
        node.members.publish_reading(AgentId(id.0), LoadSample::default());
        node.members.publish_weight(AgentId(id.0), 7);
        node.members.publish_ejection(AgentId(9), true);
        node
    }

    fn write(&mut self) {
        let writes = [
            GossipWrite::put("shared", "value"),
            GossipWrite::put(format!("own/{}", self.id), "value").last_writer_wins().ttl_ms(900),
            GossipWrite::put("gone", "value"),
            GossipWrite::delete("gone"),
        ];
        // A peer can exhaust the clock of a key, which fails only the writes of that key.
        self.keys.write((self.now, WALL), "default", &writes, None).expect("a valid batch");
    }

    fn receive(&mut self, from: NodeId, frame: &[u8]) {
        if quorate_gossip::is_frame(frame) {
            self.keys.receive(self.now, from, frame);
        } else {
            drop(self.members.handle_frame(self.now, from, frame));
        }
    }

    /// Lets time pass, and returns the frames to send.
    fn step(&mut self) -> Vec<(NodeId, Bytes)> {
        self.now += STEP;
        self.keys.tick(self.now);
        self.members.tick(self.now);
        let mut frames: Vec<_> = std::iter::from_fn(|| self.keys.poll_send()).collect();
        while let Some(effect) = self.members.poll_effect() {
            if let Effect::Send { to, frame } = effect {
                assert!(frame.len() <= GOSSIP_FRAME_BYTES_MAX);
                frames.push((to, frame));
            }
        }
        frames
    }
}

/// Records what the second node sends to the first while the third is silent.
fn seed() {
    let [first, second, _silent] = NODES;
    let (mut nodes, mut sent) = ([first, second].map(Node::new), Vec::new());
    for round in 0..40 {
        let [from, to] = if round % 2 == 0 { [1, 0] } else { [0, 1] };
        if round % 8 == 0 {
            nodes[from].write();
        }
        for (peer, frame) in nodes[from].step() {
            if peer == nodes[to].id {
                nodes[to].receive(NODES[from], &frame);
            }
            if peer == first {
                corpus::seed(&frame);
                sent.push(frame);
            }
        }
    }
    corpus::seed(&corpus::join(&sent[..8]));
    corpus::seed(&corpus::join(&sent));
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    let [own, peer, third] = NODES;
    let (mut node, mut other) = (Node::new(own), Node::new(third));
    let mut exchange = |node: &mut Node| {
        let frames = node.step().into_iter().filter(|(to, _frame)| *to == third);
        frames.for_each(|(_to, frame)| other.receive(own, &frame));
        let frames = other.step().into_iter().filter(|(to, _frame)| *to == own);
        frames.for_each(|(_to, frame)| node.receive(third, &frame));
        assert_eq!(other.keys.counts().malformed, 0, "a node sent a malformed frame");
    };
    for frame in corpus::split(bytes).take(64) {
        node.receive(peer, frame);
        exchange(&mut node);
    }
    node.write();
    (0..3).for_each(|_round| exchange(&mut node));
    node.keys.list(node.now, ("default", ""), None, 100).expect("a valid listing");
    assert_eq!(node.members.status(own), Some(Status::Alive));
});
