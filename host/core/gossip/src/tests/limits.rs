//! Bad input from clients and peers, and the reading of one node's keys.

use proptest::prelude::*;
use quorate_types::gossip::{
    BATCH_MAX, CLOCK_LEAD_MAX, Clock, Dot, GossipWrite, SIBLINGS_MAX, TTL_MS_MAX, VALUE_BYTES_MAX,
};
use quorate_types::idempotency::Idempotency;
use quorate_types::{Digest, RequestError};

use super::mesh::id;
use super::{GossipConfig, Mesh, NAMESPACE, SECOND, put, sibling};
use crate::Lagged;
use crate::store::RECEIPT_BYTES_MAX;

const MIB: usize = 1 << 20;

fn large(key: &str, fill: u8) -> GossipWrite {
    GossipWrite::put(key, vec![fill; VALUE_BYTES_MAX])
}

#[track_caller]
fn assert_full<T: std::fmt::Debug>(result: Result<T, RequestError>, advice: &str) {
    let is_full = matches!(&result, Err(RequestError::Full { next, .. }) if next.contains(advice));
    assert!(is_full, "{result:?}");
}

#[test]
fn invalid_writes_get_typed_errors_and_change_nothing() {
    let mut mesh = Mesh::of(2);
    mesh.set(0, put("k", "v"));
    mesh.run(SECOND);
    let (dot, usage) = (mesh.clock(0, "k").dots()[0], mesh.nodes[0].usage());
    let ahead = |by| put("k", "x").replacing(Clock::from(vec![Dot { counter: 1 + by, ..dot }]));
    let oversized = GossipWrite::put("k", vec![0; VALUE_BYTES_MAX + 1]);
    for write in [oversized, put(&"k".repeat(1025), "v")] {
        assert!(matches!(mesh.write(0, write), Err(RequestError::TooLarge { .. })));
    }
    for (node, write) in [
        (0, put("a//b", "v")),
        (0, put("k", "x").ttl_ms(0)),
        (0, put("k", "x").ttl_ms(TTL_MS_MAX + 1)),
        (0, GossipWrite::delete("k").ttl_ms(1)),
        (0, ahead(1)),
        (1, ahead(CLOCK_LEAD_MAX + 1)),
        (1, ahead(u64::MAX - 1)),
        (1, put("k", "x").replacing("n9.ffffffffffffffff:5".parse().unwrap())),
    ] {
        assert!(
            matches!(mesh.write(node, write.clone()), Err(RequestError::Invalid(_))),
            "{write:?}"
        );
    }
    for (namespace, count) in [("", 1), (NAMESPACE, 0), (NAMESPACE, BATCH_MAX + 1)] {
        let writes = vec![put("k", "x"); count];
        let results = mesh.nodes[0].write((mesh.now, mesh.now), namespace, &writes, None);
        assert!(matches!(results, Err(RequestError::Invalid(_))));
    }
    mesh.run(SECOND);
    mesh.assert_everywhere("k", &["v"]);
    assert_eq!(mesh.nodes[0].usage(), usage);

    // A clock that is only slightly ahead cannot be told from a valid one, and hides no later write.
    mesh.set(1, ahead(1000));
    mesh.run(SECOND);
    mesh.set(0, sibling("k", "later"));
    mesh.run(SECOND);
    mesh.assert_everywhere("k", &["later", "x"]);
}

#[test]
fn sibling_limits_bind_clients_but_lose_no_concurrent_write() {
    let mut mesh = Mesh::of(2);
    mesh.partition(&[0, 1]);
    for node in [0, 1] {
        (0..SIBLINGS_MAX)
            .for_each(|number| mesh.set(node, sibling("k", &format!("{node}.{number}"))));
        assert_full(mesh.write(node, sibling("k", "more")), "pass its clock");
    }
    (0..4).for_each(|fill| mesh.set(0, large("large", fill).replacing(Clock::default())));
    assert_full(mesh.write(0, sibling("large", "more")), "256 KiB");
    mesh.heal();
    mesh.run(SECOND);
    assert_eq!(mesh.values(1, "k").len(), 2 * SIBLINGS_MAX);
    mesh.set(1, put("k", "one").replacing(mesh.clock(1, "k")));
    mesh.run(SECOND);
    mesh.assert_everywhere("k", &["one"]);
}

#[test]
fn full_store_rejects_growth_and_accepts_deletes() {
    let config = GossipConfig { keys_max: 20, bytes_max: MIB, ..GossipConfig::default() };
    let mut mesh = Mesh::new(1, config, 1);
    (0..20).for_each(|number| mesh.set(0, put(&number.to_string(), "v")));
    assert_full(mesh.write(0, put("more", "v")), "gossip.max_keys");
    (0..15).for_each(|number| mesh.set(0, large(&number.to_string(), 0).last_writer_wins()));
    assert_full(mesh.write(0, large("15", 0)), "gossip.memory_mib");
    mesh.set(0, large("0", 1).last_writer_wins());
    // Tombstones make way long before their time is up.
    for number in 0..10_000 {
        let previous = if number == 0 { "0".to_owned() } else { format!("new{}", number - 1) };
        mesh.set(0, GossipWrite::delete(previous));
        mesh.set(0, put(&format!("new{number}"), "v"));
        assert!(mesh.nodes[0].usage().bytes <= MIB);
    }
}

#[test]
fn flooding_peer_fills_bounded_memory_and_the_cluster_recovers() {
    let mut mesh = Mesh::new(2, GossipConfig { bytes_max: MIB, ..GossipConfig::default() }, 1);
    mesh.nodes[0] = Mesh::of(2).nodes.remove(0);
    (0..100).for_each(|number| mesh.set(0, large(&number.to_string(), 0)));
    mesh.run(10 * SECOND);
    assert!((2 * MIB..=3 * MIB).contains(&mesh.nodes[1].usage().bytes));
    assert!(mesh.nodes[1].counts().refused > 0);
    assert_eq!(mesh.nodes[0].usage().keys, 100, "a refused key is not taken for a deleted one");
    (0..90).for_each(|number| mesh.set(0, GossipWrite::delete(number.to_string())));
    mesh.run(10 * SECOND);
    assert!(mesh.nodes.iter().all(|node| node.usage().keys == 10));
}

#[test]
fn receipts_are_bounded_and_displace_no_key() {
    let mut mesh = Mesh::new(1, GossipConfig { bytes_max: MIB, ..GossipConfig::default() }, 1);
    for number in 0..50_000 {
        let identity = Some(Idempotency::new(NAMESPACE, &number.to_string(), Digest::default()));
        let results =
            mesh.nodes[0].write((mesh.now, mesh.now), NAMESPACE, &[put("k", "v")], identity);
        assert!(results.unwrap()[0].is_ok());
    }
    let usage = mesh.nodes[0].usage();
    assert!(
        usage.receipt_bytes.abs_diff(RECEIPT_BYTES_MAX) < 2_000 && usage.keys == 1,
        "{usage:?}"
    );
}

#[test]
fn listing_and_changes_stay_within_namespace_and_prefix() {
    let mut mesh = Mesh::of(1);
    let (now, node) = (mesh.now, &mut mesh.nodes[0]);
    let mut position = node.position();
    for (namespace, key) in
        [("a", "bc/1"), ("ab", "c/1"), ("ab", "c/2"), ("ab", "c/3"), ("ab", "d")]
    {
        node.write((now, now), namespace, &[put(key, namespace)], None).unwrap();
    }
    node.write((now, now), "ab", &[GossipWrite::delete("c/2")], None).unwrap();
    let first = node.list(now, ("ab", "c/"), None, 1).unwrap();
    let second = node.list(now, ("ab", "c/"), first.cursor.as_deref(), 1).unwrap();
    assert_eq!([&first, &second].map(|page| page.entries[0].key.as_str()), ["c/1", "c/3"]);
    assert_eq!(second.cursor, None);
    assert_eq!(node.list(now, ("a", ""), None, 9).unwrap().entries.len(), 1);

    let changes = node.changes(now, ("ab", "c/"), &mut position).unwrap();
    let changes: Vec<_> = changes.iter().map(|it| (it.key.as_str(), it.values.len())).collect();
    assert_eq!(changes, [("c/1", 1), ("c/3", 1), ("c/2", 0)]);
    let long = vec![put(&"k".repeat(1000), "v"); BATCH_MAX];
    (0..20).for_each(|_| drop(node.write((now, now), "ab", &long, None)));
    assert_eq!(node.changes(now, ("ab", "c/"), &mut position), Err(Lagged));
}

#[test]
fn truncated_push_is_dropped_whole() {
    let mut mesh = Mesh::of(2);
    let writes = [put("k", "value").last_writer_wins().ttl_ms(5)];
    mesh.nodes[0].write((mesh.now, mesh.now), NAMESPACE, &writes, None).unwrap();
    let (_to, frame) = mesh.nodes[0].poll_send().unwrap();
    for length in frame.len() - 30..frame.len() {
        mesh.nodes[1].receive(mesh.now, id(0), &frame[..length]);
    }
    assert_eq!((mesh.nodes[1].counts().malformed, mesh.nodes[1].usage().keys), (30, 0));
}

proptest! {
    #[test]
    fn corrupt_frames_cause_no_panic(edits: Vec<(prop::sample::Index, prop::sample::Index, u8)>) {
        let mut mesh = Mesh::of(2);
        let frames = super::compat::frames();
        for (frame, at, byte) in edits {
            let mut frame = frame.get(&frames).1.encode().to_vec();
            *at.get_mut(&mut frame) = byte;
            mesh.nodes[0].receive(mesh.now, id(1), &frame);
        }
        mesh.nodes[0].tick(mesh.now + 1000 * SECOND);
        prop_assert!(mesh.nodes[0].list(mesh.now, (NAMESPACE, ""), None, 9).is_ok());
    }
}
