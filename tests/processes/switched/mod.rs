//! A local cluster whose nodes are joined by the chaos test's switch, so that a test can drop the
//! packets between any two of them. Every node's API stays reachable at its loopback URL.

#![allow(dead_code, reason = "each test uses its own part")]

#[path = "../chaos/netns.rs"]
mod netns;
#[path = "../chaos/proxy.rs"]
mod proxy;
#[path = "../chaos/switch.rs"]
mod switch;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_cli::Launch;
use quorate_cli::local::{LocalCluster, LocalClusterSpec, LocalWorker};

use self::netns::Netns;
use self::proxy::Proxies;
use self::switch::{LinkState, Network, assign_addresses};
use crate::harness::{QUORATE, cluster_spec, start_all};
use crate::mounts::need;

/// Nodes are named by their zero-based index: the servers, and then the workers.
pub(crate) struct SwitchedCluster {
    pub(crate) cluster: LocalCluster,
    _proxies: Proxies,
    network: Network,
}

impl SwitchedCluster {
    /// Starts a cluster of three servers without agents, and waits until every node is ready.
    /// Returns `None` to skip the test on a machine that cannot create namespaces.
    pub(crate) async fn start(dir: &Path, shards: u16, workers: &[LocalWorker]) -> Option<Self> {
        Self::start_with(&LocalClusterSpec { shards, ..cluster_spec(dir, 3) }, workers).await
    }

    /// Like `start`, with any servers. `spec.dir` must be set.
    pub(crate) async fn start_with(
        spec: &LocalClusterSpec,
        workers: &[LocalWorker],
    ) -> Option<Self> {
        static NETWORKS: AtomicU32 = AtomicU32::new(0);
        let label = format!("switch{}-", NETWORKS.fetch_add(1, Ordering::Relaxed));
        let nodes = usize::from(spec.nodes) + workers.len();
        let network = need("network namespaces and TAP", Network::labelled(&label, nodes, 0))?;
        let dir = spec.dir.as_deref().expect("a directory");
        let launch = Launch::with_binary(write_launcher(dir, &label));
        let create = || {
            let mut cluster = LocalCluster::create(spec, launch.clone()).expect("a config");
            cluster.add_workers(workers).expect("the workers' configs");
            cluster
        };
        // The first cluster only writes the files, and the second reads the new addresses.
        drop(create());
        let files: Vec<_> =
            (1..=nodes).map(|id| dir.join(format!("node-{id}/node.toml"))).collect();
        let served = assign_addresses(&files);
        let proxies = Proxies::open(network.namespaces(), &served).expect("the ports are free");
        let mut switched = Self { cluster: create(), _proxies: proxies, network };
        start_all(&mut switched.cluster).await;
        Some(switched)
    }

    /// Drops the packets between two nodes, in both directions.
    pub(crate) fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    pub(crate) fn cut_one_way(&self, from: usize, to: usize) {
        self.network.set(from, to, LinkState::Cut);
    }

    pub(crate) fn heal(&self) {
        self.network.clear();
    }
}

/// Writes a script that runs `quorate` in the namespace of the node whose config it is given.
fn write_launcher(dir: &Path, label: &str) -> PathBuf {
    let (program, prefix) = (dir.join("quorate-inside"), Netns::prefix());
    let script = format!(
        "#!/bin/sh\nnode=\"${{*##*/node-}}\"\n\
         exec nsenter --net=\"/run/netns/{prefix}{label}${{node%%/*}}\" '{QUORATE}' \"$@\"\n"
    );
    fs::write(&program, script).expect("writable");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).expect("an own file");
    program
}
