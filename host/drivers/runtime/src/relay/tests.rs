//! Relay tests on an in-memory network of the servers 1 to 4 and the worker 5.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use quorate_sim_runtime::SimRuntime;

use super::routes::SILENT_ROUNDS_MAX;
use super::*;
use crate::queue::Queue;

const WORKER: u64 = 5;

#[derive(Default)]
struct Wires {
    ports: BTreeMap<u64, Queue<NetworkEvent>>,
    cuts: BTreeSet<(u64, u64)>,
}

#[derive(Clone)]
struct Wire(u64, Arc<Mutex<Wires>>);

impl Network for Wire {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let wires = self.1.lock();
        if !wires.cuts.contains(&(self.0, to.0)) {
            wires.ports[&to.0].push_always(NetworkEvent::Frame {
                from: NodeId(self.0),
                lane,
                frame,
            });
        }
        Ok(())
    }
}

struct Collector(Queue<String>);

impl Inbox for Collector {
    async fn deliver(&self, event: NetworkEvent) {
        self.0.push_always(match event {
            NetworkEvent::Frame { from, frame, .. } => format!("{from}: {}", frame.escape_ascii()),
            NetworkEvent::PeerUp(peer) => format!("{peer} up"),
            NetworkEvent::PeerDown(peer, _how) => format!("{peer} down"),
        });
    }
}

struct Node {
    relay: Relay<Wire>,
    seen: Queue<String>,
}

impl Node {
    /// Starts a process that is connected to every node whose link is not cut.
    async fn start(wires: &Arc<Mutex<Wires>>, id: u64, boot: u64) -> Self {
        let role = |node: NodeId| match node.0 {
            ..WORKER => Some(NodeRole::Server),
            WORKER => Some(NodeRole::Worker),
            _stranger => None,
        };
        let (port, seen) = (Queue::new(1), Queue::new(1));
        let (mailbox, inner) = (Mailbox::default(), Collector(seen.clone()));
        let filter =
            RelayFilter::<SimRuntime, _, _>::new(NodeId(id), boot, Box::new(role), mailbox, inner);
        let relay = filter.clone().open(Wire(id, Arc::clone(wires)));
        let former = wires.lock().ports.insert(id, port.clone());
        former.iter().for_each(Queue::close);
        for peer in (1..=WORKER).filter(|peer| !wires.lock().cuts.contains(&(id, *peer))) {
            port.push_always(NetworkEvent::PeerUp(NodeId(peer)));
        }
        drop(SimRuntime::spawn(async move {
            while let Some(event) = port.pop().await {
                filter.deliver(event).await;
            }
        }));
        let node = Self { relay, seen };
        node.events().await;
        node
    }

    fn send(&self, to: u64, lane: Lane, text: &'static str) {
        self.relay.send(NodeId(to), lane, text.into()).expect("queued");
    }

    fn choose(&self, peer: u64, via: Option<u64>) {
        self.relay.routes.set_relay(NodeId(peer), via.map(NodeId));
    }

    /// The events since the last call, once the frames in flight have arrived.
    async fn events(&self) -> Vec<String> {
        SimRuntime::sleep(Duration::from_millis(1)).await;
        std::iter::from_fn(|| self.seen.try_pop()).collect()
    }
}

/// Runs a scenario on nodes that are indexed from 0, with the link between n1 and n2 cut.
fn run(scenario: impl AsyncFnOnce(Arc<Mutex<Wires>>, Vec<Node>)) {
    SimRuntime::with_seed(1).block_on(async {
        let (wires, mut nodes) = (Arc::default(), Vec::new());
        for id in 1..=WORKER {
            nodes.push(Node::start(&wires, id, id).await);
        }
        wires.lock().cuts.extend([(1, 2), (2, 1)]);
        scenario(wires, nodes).await;
    });
}

#[test]
fn choice_of_one_end_moves_both_and_leaves_out_probes_and_stale_frames() {
    run(async |wires, nodes| {
        nodes[1].choose(1, Some(3));
        assert_eq!(nodes[0].events().await, ["n2 down", "n2 up"]);
        nodes[0].send(2, Lane::Append, "entry");
        nodes[0].send(2, Lane::Gossip, "lost probe");
        assert_eq!(nodes[1].events().await, ["n1 down", "n1 up", "n1: entry"]);

        wires.lock().cuts.clear();
        nodes[0].relay.direct().send(NodeId(2), Lane::Call, "stale".into()).expect("queued");
        nodes[0].send(2, Lane::Gossip, "probe");
        assert_eq!(nodes[1].events().await, ["n1: probe"]);
        nodes[1].choose(1, None);
        assert_eq!(nodes[0].events().await, ["n2 down", "n2 up"]);
        assert!(nodes.iter().all(|node| node.relay.routes.is_idle()));
        assert_eq!(nodes[2].events().await, [""; 0], "the server only passes frames on");
    });
}

#[test]
fn ends_that_choose_different_servers_settle_on_that_of_the_lower_id() {
    run(async |_wires, nodes| {
        nodes[0].choose(2, Some(4));
        nodes[1].choose(1, Some(3));
        SimRuntime::sleep(4 * GREETING_INTERVAL).await;
        let paths = [(0, 2), (1, 1)].map(|(at, peer)| nodes[at].relay.routes.via(NodeId(peer)));
        assert_eq!(paths, [Some(NodeId(4)); 2]);
    });
}

#[test]
fn restart_behind_a_relay_is_a_new_connection_and_silence_ends_the_path() {
    run(async |wires, nodes| {
        nodes[0].choose(2, Some(3));
        nodes[1].events().await;
        nodes[0].events().await;
        let restarted = Node::start(&wires, 2, 99).await;
        SimRuntime::sleep(GREETING_INTERVAL).await;
        assert_eq!(nodes[0].events().await, ["n2 down", "n2 up"]);
        restarted.events().await;

        wires.lock().cuts.insert((1, 3));
        SimRuntime::sleep((SILENT_ROUNDS_MAX + 2) * GREETING_INTERVAL).await;
        assert_eq!(restarted.events().await, ["n1 down"]);
    });
}

#[test]
fn worker_neither_relays_nor_speaks_for_another_node() {
    run(async |_wires, nodes| {
        nodes[0].choose(2, Some(WORKER));
        assert_eq!(nodes[1].events().await, [""; 0]);
        let greeting = Frame::Greeting { boot: 1, is_needed: true }.encode();
        for (at, sender) in [(4, 1), (2, 9)] {
            let frame = Frame::From(NodeId(sender), greeting.clone()).encode();
            nodes[at].relay.direct().send(NodeId(2), Lane::Control, frame).expect("queued");
        }
        assert_eq!(nodes[1].events().await, [""; 0]);
    });
}
