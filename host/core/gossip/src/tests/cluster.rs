//! Clusters under partitions, loss and restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use quorate_types::gossip::GossipWrite;
use quorate_types::idempotency::Idempotency;
use quorate_types::rng::Rng;
use quorate_types::{Digest, RequestError};

use super::{GossipConfig, Mesh, NAMESPACE, SECOND, put, sibling};
use crate::store::{STEP_KEYS, TOMBSTONE_TTL};

const MOMENT: Duration = Duration::from_millis(10);

fn holders(mesh: &Mesh, key: &str) -> usize {
    (0..mesh.nodes.len()).filter(|node| !mesh.values(*node, key).is_empty()).count()
}

#[test]
fn push_reaches_each_node_once_within_fanout_and_ttl() {
    for (fanout, ttl, reached) in [(8, 3, 60), (3, 5, 60), (59, 1, 60), (3, 2, 13), (1, 1, 2)] {
        let mut mesh = Mesh::new(60, GossipConfig { fanout, ttl, ..GossipConfig::default() }, 1);
        mesh.set(17, put("k", "v"));
        mesh.run(MOMENT);
        assert_eq!(holders(&mesh, "k"), reached, "fanout {fanout}, ttl {ttl}");
        let merged: u64 = mesh.nodes.iter().map(|node| node.counts().merged).sum();
        assert_eq!(merged + 1, reached as u64);
        mesh.run(5 * SECOND);
        mesh.assert_everywhere("k", &["v"]);
    }
}

#[test]
fn anti_entropy_repairs_only_what_pushes_missed() {
    let mut mesh = Mesh::of(20);
    let write_all = |mesh: &mut Mesh, round: &str| {
        for number in 0..500 {
            mesh.set(number % 19, put(&format!("{round}/{number}"), "v"));
            mesh.run(MOMENT);
        }
        mesh.run(10 * SECOND);
        mesh.nodes.iter().map(|node| node.counts().repairs).sum::<u64>()
    };
    assert_eq!(write_all(&mut mesh, "calm"), 0);
    (mesh.loss_ppm, mesh.frozen) = (50_000, [19].into());
    assert!(write_all(&mut mesh, "lossy") > 0);
    mesh.frozen.clear();
    mesh.run(10 * SECOND);
    assert!(mesh.nodes.iter().all(|node| node.usage().keys == 1000));
}

#[test]
fn put_replaces_what_its_node_has_seen_and_no_concurrent_write() {
    let mut mesh = Mesh::of(3);
    mesh.set(0, put("k", "first"));
    mesh.set(0, put("k", "second"));
    mesh.run(MOMENT);
    mesh.assert_everywhere("k", &["second"]);

    mesh.partition(&[0, 0, 1]);
    mesh.set(1, put("k", "left"));
    mesh.set(2, put("k", "right"));
    mesh.heal();
    mesh.run(SECOND);
    mesh.assert_everywhere("k", &["left", "right"]);

    mesh.set(0, put("k", "last"));
    mesh.run(MOMENT);
    mesh.assert_everywhere("k", &["last"]);
}

#[test]
fn concurrent_writes_are_siblings_until_a_write_has_read_them() {
    let mut mesh = Mesh::of(3);
    mesh.set(0, put("k", "first"));
    mesh.run(MOMENT);
    let read = mesh.clock(1, "k");
    mesh.partition(&[0, 0, 1]);
    mesh.set(0, put("k", "left").replacing(read.clone()));
    mesh.set(2, put("k", "right").replacing(read));
    // The clock of a write that the other side has not seen is accepted there too.
    mesh.set(0, put("other", "old"));
    mesh.set(2, put("other", "new").replacing(mesh.clock(0, "other")));
    mesh.heal();
    mesh.run(SECOND);
    mesh.assert_everywhere("k", &["left", "right"]);
    mesh.assert_everywhere("other", &["new"]);

    let both = mesh.clock(2, "k");
    let blind = mesh.write(1, sibling("k", "blind")).unwrap();
    assert_eq!((blind.siblings, blind.clock), (3, None), "no clock for values that were not read");
    mesh.set(1, put("k", "merged").replacing(both));
    mesh.set(1, sibling("k", "blind"));
    mesh.run(MOMENT);
    mesh.assert_everywhere("k", &["blind", "merged"]);
}

#[test]
fn last_writer_wins_and_a_write_survives_a_concurrent_delete() {
    let mut mesh = Mesh::of(3);
    mesh.set(0, put("kept", "old"));
    mesh.run(MOMENT);
    mesh.partition(&[0, 1, 2]);
    for (node, value) in [(1, "early"), (2, "middle"), (0, "late")] {
        mesh.set(node, put("k", value).last_writer_wins());
        mesh.run(MOMENT);
    }
    mesh.set(1, put("kept", "new"));
    mesh.set(2, GossipWrite::delete("kept"));
    mesh.heal();
    mesh.run(SECOND);
    mesh.assert_everywhere("k", &["late"]);
    mesh.assert_everywhere("kept", &["new"]);

    // A wall clock in the far future does not outrank the writes that follow its own.
    let skewed = (mesh.now, quorate_types::Time(u64::MAX));
    mesh.nodes[1].write(skewed, NAMESPACE, &[put("k", "future").last_writer_wins()], None).unwrap();
    mesh.flush(1);
    mesh.run(MOMENT);
    mesh.assert_everywhere("k", &["future"]);
    mesh.set(2, put("k", "present").last_writer_wins());
    mesh.run(MOMENT);
    mesh.assert_everywhere("k", &["present"]);
}

#[test]
fn value_expires_everywhere_and_a_late_copy_gets_only_the_remaining_time() {
    let mut mesh = Mesh::of(3);
    mesh.partition(&[0, 0, 1]);
    mesh.set(0, put("k", "brief").ttl_ms(3_000));
    mesh.set(0, sibling("k", "lasting").ttl_ms(9_000));
    mesh.run(2 * SECOND);
    mesh.heal();
    mesh.run(SECOND / 2);
    mesh.assert_everywhere("k", &["brief", "lasting"]);
    mesh.run(SECOND / 2 + MOMENT);
    mesh.assert_everywhere("k", &["lasting"]);
    mesh.run(7 * SECOND + TOMBSTONE_TTL);
    assert!(mesh.nodes.iter().all(|node| node.usage() == crate::Usage::default()));
}

#[test]
fn node_that_outlasts_the_tombstones_resurrects_nothing_and_loses_nothing() {
    let mut mesh = Mesh::of(3);
    let count = 3 * STEP_KEYS;
    (0..count).for_each(|number| mesh.set(0, put(&format!("old/{number}"), "v")));
    mesh.set(0, put("reused", "old"));
    mesh.set(0, put("untouched", "v"));
    mesh.run(2 * SECOND);
    mesh.partition(&[0, 0, 1]);
    (0..count).for_each(|number| mesh.set(1, GossipWrite::delete(format!("old/{number}"))));
    mesh.set(1, GossipWrite::delete("reused"));
    mesh.set(2, put("away", "v"));
    mesh.run(2 * TOMBSTONE_TTL);
    assert_eq!([0, 1].map(|node| mesh.nodes[node].usage().tombstones), [0, 0]);
    mesh.set(1, put("reused", "new"));
    // The nodes that saw the deletes are replaced, one at a time, by nodes that never did.
    for node in [0, 1] {
        mesh.run(SECOND);
        mesh.restart(node);
    }
    mesh.run(SECOND);
    let position = mesh.nodes[0].position();
    mesh.heal();
    mesh.run(5 * SECOND);
    assert!(mesh.nodes.iter().all(|node| node.usage().keys == 3));
    assert_eq!(mesh.nodes[0].position(), position + 1, "no deleted key came back for a moment");
    mesh.assert_everywhere("reused", &["new"]);
    mesh.assert_everywhere("untouched", &["v"]);
    mesh.assert_everywhere("away", &["v"]);
}

/// The exception in `docs/guides/gossip.md`: a delete exists only in memory, like any write.
#[test]
fn deleted_value_returns_only_if_all_nodes_that_saw_the_delete_restart_together() {
    for (pause, expected) in [(Duration::ZERO, vec!["old"]), (SECOND, Vec::new())] {
        let mut mesh = Mesh::of(3);
        for key in ["deleted", "replaced"] {
            mesh.set(0, put(key, "old"));
        }
        mesh.set(0, put("expiring", "old").ttl_ms(5_000));
        mesh.run(MOMENT);
        mesh.partition(&[0, 0, 1]);
        mesh.set(0, GossipWrite::delete("deleted"));
        mesh.set(0, GossipWrite::delete("expiring"));
        mesh.set(0, put("replaced", "new").last_writer_wins());
        mesh.run(SECOND);
        assert_eq!((holders(&mesh, "deleted"), holders(&mesh, "expiring")), (1, 1));

        mesh.restart(0);
        mesh.run(pause);
        mesh.restart(1);
        mesh.run(pause);
        mesh.heal();
        mesh.run(2 * SECOND);
        mesh.assert_everywhere("deleted", &expected);
        mesh.assert_everywhere("replaced", if pause.is_zero() { &["old"] } else { &["new"] });
        mesh.run(3 * SECOND);
        mesh.assert_everywhere("expiring", &[]);
    }
}

#[test]
fn restarted_node_reuses_no_counter() {
    let mut mesh = Mesh::of(2);
    mesh.set(0, put("k", "before"));
    mesh.run(MOMENT);
    let before = mesh.clock(0, "k");
    mesh.partition(&[0, 1]);
    mesh.restart(0);
    mesh.set(0, put("k", "after"));
    assert!(!before.dominates(&mesh.clock(0, "k")) && !mesh.clock(0, "k").dominates(&before));
    mesh.heal();
    mesh.run(SECOND);
    mesh.assert_everywhere("k", &["after", "before"]);
}

#[test]
fn write_after_a_gap_spreads_although_its_writer_is_gone() {
    let mut mesh = Mesh::of(3);
    mesh.partition(&[0, 1, 2]);
    mesh.set(0, put("lost", "v"));
    mesh.loss_ppm = 1_000_000;
    mesh.partition(&[0, 0, 2]);
    mesh.loss_ppm = 0;
    mesh.set(0, put("orphan", "v"));
    mesh.run(MOMENT);
    mesh.restart(0);
    mesh.heal();
    mesh.run(5 * SECOND);
    mesh.assert_everywhere("orphan", &["v"]);
    mesh.assert_everywhere("lost", &[]);
    mesh.run(30 * SECOND);
    let repairs = |mesh: &Mesh| mesh.nodes.iter().map(|node| node.counts().repairs).sum::<u64>();
    let settled = repairs(&mesh);
    mesh.run(30 * SECOND);
    assert_eq!(repairs(&mesh), settled, "the gap causes no further repairs");
}

#[test]
fn clock_of_a_key_stays_short_across_restarts() {
    let mut mesh = Mesh::of(2);
    for boot in 0..200 {
        mesh.restart(boot % 2);
        mesh.run(MOMENT);
        mesh.set(boot % 2, put("k", &boot.to_string()).last_writer_wins());
        mesh.run(MOMENT);
        assert!(mesh.clock(0, "k").dots().len() <= 65);
    }
    mesh.assert_everywhere("k", &["199"]);
}

#[test]
fn repeated_request_gets_its_first_results_at_any_node() {
    let mut mesh = Mesh::of(2);
    let send = |mesh: &mut Mesh, node: usize, request: &[u8]| {
        let identity = Some(Idempotency::new(NAMESPACE, "key", Digest::of(request)));
        let writes = [put("k", "v"), put("", "v")];
        let results = mesh.nodes[node].write((mesh.now, mesh.now), NAMESPACE, &writes, identity);
        mesh.flush(node);
        mesh.run(MOMENT);
        results
    };
    let first = send(&mut mesh, 0, b"request").unwrap();
    assert!(matches!(first[..], [Ok(_), Err(RequestError::Invalid(_))]));
    mesh.set(0, GossipWrite::delete("k"));
    for node in [0, 1] {
        assert_eq!(send(&mut mesh, node, b"request").as_ref(), Ok(&first));
        assert!(matches!(send(&mut mesh, node, b"other"), Err(RequestError::Conflict(_))));
    }
    mesh.assert_everywhere("k", &[]);
    mesh.run(601 * SECOND);
    assert_eq!(mesh.nodes[1].usage(), crate::Usage::default());
}

/// Runs random writes and faults, heals, and checks the outcome against what the clients saw.
fn random_history(seed: u64) {
    const NODES: usize = 5;
    let mut rng = Rng::new(seed);
    let mut below = |bound: usize| usize::try_from(rng.below(bound as u64)).unwrap();
    let (fanout, ttl) = (1 + below(3), [1, 3][below(2)]);
    let mut mesh = Mesh::new(NODES, GossipConfig { fanout, ttl, ..GossipConfig::default() }, seed);
    // For each node, the values that it has put and replaced since its last start.
    let mut since_start = vec![(BTreeSet::new(), BTreeSet::new()); NODES];
    let mut ever_read = BTreeSet::new();
    for step in 0..150 {
        let (node, key, value) = (below(NODES), format!("k{}", below(6)), step.to_string());
        let reader = below(NODES);
        let (write, read) = match below(20) {
            0..2 => (sibling(&key, &value), Vec::new()),
            2..5 => (put(&key, &value), mesh.values(node, &key)),
            5..9 if !mesh.values(reader, &key).is_empty() => {
                (put(&key, &value).replacing(mesh.clock(reader, &key)), mesh.values(reader, &key))
            }
            9..13 => (GossipWrite::delete(&key), mesh.values(node, &key)),
            fault => {
                match fault {
                    13 | 14 => mesh.partition(&[(); NODES].map(|()| [0, 0, 1, 2][below(4)])),
                    15 => mesh.loss_ppm = [0, 300_000][below(2)],
                    16 => {
                        mesh.restart(node);
                        since_start[node] = Default::default();
                    }
                    17 => mesh.run(TOMBSTONE_TTL + SECOND),
                    _pause => mesh.run(SECOND / 2),
                }
                continue;
            }
        };
        since_start[node].0.extend((!write.delete).then_some(value));
        since_start[node].1.extend(read.clone());
        ever_read.extend(read);
        mesh.set(node, write);
        mesh.run(Duration::from_micros(below(1_500) as u64));
    }
    mesh.loss_ppm = 0;
    mesh.heal();
    mesh.run(30 * SECOND);
    let held = |node| -> BTreeSet<String> {
        (0..6).flat_map(|key| mesh.values(node, &format!("k{key}"))).collect()
    };
    for (node, (written, replaced)) in since_start.iter().enumerate() {
        assert_eq!(held(node), held(0), "seed {seed}: node {node} differs");
        assert!(held(0).is_disjoint(replaced), "seed {seed}: a replaced value is back");
        assert!(held(0).is_superset(&(written - &ever_read)), "seed {seed}: a write is lost");
    }
}

proptest! {
    #[test]
    fn faults_lose_no_concurrent_write_and_resurrect_no_value(seed: u64) {
        random_history(seed);
    }
}
