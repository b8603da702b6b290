//! Tests of the merge, of one node, and of clusters on a simulated network.

mod cluster;
mod compat;
mod limits;
mod merge;
mod mesh;
mod restricted;

use quorate_types::gossip::{Clock, GossipWrite};

use self::mesh::{Mesh, NAMESPACE};
use crate::{Gossip, GossipConfig};

const SECOND: std::time::Duration = std::time::Duration::from_secs(1);

fn put(key: &str, value: &str) -> GossipWrite {
    GossipWrite::put(key, value.to_owned())
}

/// A put by a writer that has read none of the key's values.
fn sibling(key: &str, value: &str) -> GossipWrite {
    put(key, value).replacing(Clock::default())
}

impl Mesh {
    fn of(nodes: usize) -> Self {
        Self::new(nodes, GossipConfig::default(), 1)
    }

    fn set(&mut self, node: usize, write: GossipWrite) {
        self.write(node, write).expect("accepted");
    }

    /// A key's values at one node, sorted.
    fn values(&self, node: usize, key: &str) -> Vec<String> {
        let entry = self.nodes[node].get(self.now, NAMESPACE, key).expect("a valid key");
        let values = entry.into_iter().flat_map(|entry| entry.values);
        let mut values: Vec<_> = values.map(|it| String::from_utf8_lossy(&it.0).into()).collect();
        values.sort();
        values
    }

    fn clock(&self, node: usize, key: &str) -> Clock {
        self.nodes[node].get(self.now, NAMESPACE, key).expect("valid").expect("a value").clock
    }

    #[track_caller]
    fn assert_everywhere(&self, key: &str, expected: &[&str]) {
        for node in 0..self.nodes.len() {
            assert_eq!(self.values(node, key), expected, "{key} at node {node}");
        }
    }
}
