//! Clusters with nodes that are restricted to some namespaces.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::gossip::GossipWrite;
use quorate_types::restriction::{Restriction, Restrictions};

use super::mesh::id;
use super::{Mesh, SECOND, put};
use crate::store::TOMBSTONE_TTL;

/// Nodes 0 and 1 are trusted. Nodes 2 and 3 have the namespace `a`, and node 4 has `a` and `b`.
fn mesh() -> Mesh {
    let mut mesh = Mesh::of(5);
    let limits = [(2, &["a"][..]), (3, &["a"]), (4, &["a", "b"])];
    let limit =
        |(node, names): (usize, &[&str])| (id(node), Restriction::new(names.to_vec()).into());
    let restrictions = Arc::new(Restrictions::from(limits.map(limit)));
    mesh.nodes.iter_mut().for_each(|node| node.set_restrictions(Arc::clone(&restrictions)));
    mesh
}

fn write(mesh: &mut Mesh, node: usize, namespace: &str, write: GossipWrite) {
    let results = mesh.nodes[node].write((mesh.now, mesh.now), namespace, &[write], None);
    assert!(results.expect("a valid batch")[0].is_ok());
    mesh.flush(node);
}

fn holders(mesh: &Mesh, namespace: &str, key: &str) -> Vec<usize> {
    let has =
        |node: &usize| mesh.nodes[*node].get(mesh.now, namespace, key).expect("valid").is_some();
    (0..mesh.nodes.len()).filter(has).collect()
}

fn repairs(mesh: &Mesh) -> u64 {
    mesh.nodes.iter().map(|node| node.counts().repairs).sum()
}

#[test]
fn keys_reach_exactly_the_nodes_of_their_namespace_by_push_and_by_repair() {
    for loss_ppm in [0, 1_000_000] {
        let mut mesh = mesh();
        mesh.loss_ppm = loss_ppm;
        for (node, namespace) in [(0, "a"), (0, "b"), (0, "c"), (2, "a"), (4, "b")] {
            write(&mut mesh, node, namespace, put(&format!("from-{node}"), "v"));
        }
        mesh.loss_ppm = 0;
        mesh.run(if loss_ppm == 0 { Duration::from_millis(10) } else { 20 * SECOND });
        assert_eq!(
            [holders(&mesh, "a", "from-0"), holders(&mesh, "a", "from-2")],
            [[0, 1, 2, 3, 4]; 2]
        );
        assert_eq!([holders(&mesh, "b", "from-0"), holders(&mesh, "b", "from-4")], [[0, 1, 4]; 2]);
        assert_eq!(holders(&mesh, "c", "from-0"), [0, 1]);
        let before = repairs(&mesh);
        mesh.run(20 * SECOND);
        assert_eq!(repairs(&mesh), before, "the nodes have converged");
    }
}

#[test]
fn restricted_node_neither_writes_nor_hides_a_foreign_key() {
    let mut mesh = mesh();
    mesh.partition(&[0, 1, 0, 0, 0]);
    write(&mut mesh, 0, "c", put("kept", "v"));
    write(&mut mesh, 2, "c", put("forged", "v"));
    mesh.run(SECOND);
    // Node 1 hears of node 0's write only from nodes that have its counter and not its key.
    mesh.partition(&[0, 1, 1, 1, 1]);
    mesh.run(20 * SECOND);
    mesh.heal();
    mesh.run(20 * SECOND);
    assert_eq!((holders(&mesh, "c", "kept"), holders(&mesh, "c", "forged")), (vec![0, 1], vec![2]));
}

#[test]
fn delete_among_restricted_nodes_survives_a_long_partition() {
    let mut mesh = mesh();
    for namespace in ["a", "c"] {
        write(&mut mesh, 0, namespace, put("key", "v"));
    }
    mesh.run(SECOND);
    mesh.partition(&[0, 0, 1, 1, 1]);
    write(&mut mesh, 2, "a", GossipWrite::delete("key"));
    mesh.run(TOMBSTONE_TTL + 20 * SECOND);
    assert_eq!(holders(&mesh, "a", "key"), [0, 1]);
    mesh.heal();
    mesh.run(20 * SECOND);
    assert_eq!((holders(&mesh, "a", "key"), holders(&mesh, "c", "key")), (vec![], vec![0, 1]));
}
