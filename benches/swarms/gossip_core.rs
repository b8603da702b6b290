//! Gossip keys without sockets: spreading on a simulated LAN, and the speed of merging.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_gossip::{Gossip, GossipConfig};
use quorate_types::gossip::GossipWrite;
use quorate_types::rng::Rng;
use quorate_types::{Faults, Time};

use crate::Results;
use crate::mesh::{Mesh, NAMESPACE, id};

/// The pause between two timed updates, in every measurement of spreading.
pub(crate) const UPDATE_PAUSE: Duration = Duration::from_millis(100);

const KEYS: u64 = 100_000;
const BATCH: u64 = 1_000;

/// A status of one of 100,000 agents.
pub(crate) fn status(rng: &mut Rng) -> GossipWrite {
    let value = format!("load={:011}", rng.below(1 << 32));
    GossipWrite::put(format!("status/agent-{}", rng.below(KEYS)), value).last_writer_wins()
}

/// The number of nodes that make 99 %.
pub(crate) fn most_of(nodes: usize) -> usize {
    (nodes * 99).div_ceil(100)
}

pub(crate) fn spreading(nodes: usize, updates: u64, results: &Results) {
    let default = GossipConfig::default();
    let with = |fanout, ttl| GossipConfig { fanout, ttl, ..default };
    let every = |ms| GossipConfig { interval: Duration::from_millis(ms), ..default };
    for (config, loss_ppm) in [
        (default, 0),
        (with(3, 5), 0),
        (with(16, 2), 0),
        (with(255, 1), 0),
        (with(1, 1), 0),
        (default, 10_000),
        (every(50), 10_000),
        (every(1_000), 10_000),
    ] {
        let mut mesh = Mesh::new(nodes, config, 1);
        mesh.loss_ppm = loss_ppm;
        let (start, sent) = (mesh.now, mesh.sent.1);
        let times: Vec<_> = (0..updates).filter_map(|update| spread(&mut mesh, update)).collect();
        let rate = (mesh.sent.1 - sent) as f64 / nodes as f64 / mesh.now.since(start).as_secs_f64();
        let GossipConfig { fanout, ttl, interval, .. } = config;
        let name =
            format!("fanout {fanout}, ttl {ttl}, {interval:?}, {} % loss", loss_ppm / 10_000);
        assert_eq!(times.len() as u64, updates, "{name}: an update did not reach every node");
        results.latencies(&format!("simulated, {name}: to 99 % of {nodes}"), times);
        results.figure(&format!("simulated, {name}: KB/s a node"), updates, rate / 1e3);
    }
}

/// Writes one key, and returns the time to 99 % of the nodes if the key reaches them all.
fn spread(mesh: &mut Mesh, update: u64) -> Option<Duration> {
    let (nodes, key, start) = (mesh.nodes.len(), format!("update/{update}"), mesh.now);
    let writer = usize::try_from(update).unwrap() % nodes;
    mesh.write(writer, GossipWrite::put(&key, "load=00000000042")).unwrap();
    let (mut reached, mut time) = (BTreeSet::from([writer]), Duration::ZERO);
    while reached.len() < nodes {
        let node = mesh.step(start + Duration::from_secs(60))?;
        let holds = mesh.nodes[node].get(mesh.now, NAMESPACE, &key).unwrap().is_some();
        if holds && reached.insert(node) && reached.len() == most_of(nodes) {
            time = mesh.now.since(start);
        }
    }
    mesh.run((start + UPDATE_PAUSE).since(mesh.now));
    Some(time)
}

/// Times one node's handling of another's frames: decoding, merging and the change log.
pub(crate) fn merging(batches: u64, results: &Results) {
    let node = |at| Gossip::new(GossipConfig::default(), id(at), Time(1 << 50), 1, &Faults::none());
    let (mut writer, mut receiver, mut rng) = (node(0), node(1), Rng::new(1));
    writer.set_peer(id(1), true);
    let mut elapsed = Duration::ZERO;
    for _ in 0..batches {
        let writes: Vec<_> = (0..BATCH).map(|_| status(&mut rng)).collect();
        writer.write((Time::ZERO, Time(1 << 50)), NAMESPACE, &writes, None).unwrap();
        let started = Instant::now();
        while let Some((_to, frame)) = writer.poll_send() {
            receiver.receive(Time::ZERO, id(0), &frame);
        }
        elapsed += started.elapsed();
    }
    let merged = receiver.counts().merged;
    assert_eq!((merged, receiver.usage()), (batches * BATCH, writer.usage()));
    let rate = merged as f64 / elapsed.as_secs_f64();
    results.figure("updates merged/s on one core, 100,000 keys", merged, rate);
}
