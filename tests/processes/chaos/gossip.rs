//! Both sides of a partition write one gossip key, and afterwards every node shows both siblings.

use std::collections::BTreeSet;

use quorate_client::Client;
use quorate_types::gossip::{Clock, GossipWrite};

use crate::cluster::ChaosCluster;
use crate::harness::{self, until_async};

const NAMESPACE: &str = "partitions";
const KEY: &str = "status";

fn client(chaos: &ChaosCluster, at: usize) -> Client {
    harness::client([chaos.cluster.urls()[at].clone()], chaos.cluster.token())
}

/// Waits until these nodes hold exactly these values, and returns the key's clock.
pub(crate) async fn expect(chaos: &ChaosCluster, nodes: &[usize], values: &[&str]) -> Clock {
    let expected: BTreeSet<&[u8]> = values.iter().map(|value| value.as_bytes()).collect();
    let mut clock = Clock::default();
    for at in nodes {
        let client = client(chaos, *at);
        clock = until_async(&format!("node {at} holds {values:?}"), async || {
            let entry = client.gossip_get(NAMESPACE, KEY).await.expect("the node responds")?;
            let held: BTreeSet<&[u8]> = entry.values.iter().map(|value| &value.0[..]).collect();
            (held == expected).then(|| entry.clock.clone())
        })
        .await;
    }
    clock
}

/// Replaces the values of `read` at the first node, and waits until all `nodes` hold only `value`.
pub(crate) async fn write(
    chaos: &ChaosCluster,
    nodes: &[usize],
    read: &Clock,
    value: &str,
) -> Clock {
    let write = GossipWrite::put(KEY, value.to_owned()).replacing(read.clone());
    client(chaos, nodes[0]).gossip_write(NAMESPACE, &write).await.expect("no quorum is needed");
    expect(chaos, nodes, &[value]).await
}
