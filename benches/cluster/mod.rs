//! A local cluster of node processes, shared by the end-to-end benchmarks.

#![allow(dead_code, unreachable_pub, reason = "each benchmark uses a different part")]
#![allow(unused_imports, reason = "the tests in these files run in the library target")]

#[path = "../args.rs"]
pub mod args;
#[path = "../etcd_comparison.rs"]
pub mod etcd_comparison;
#[path = "../percentile.rs"]
pub mod percentile;
#[path = "../table.rs"]
pub mod table;
#[path = "../usage.rs"]
pub mod usage;

use std::time::Duration;

use quorate_cli::Launch;
use quorate_cli::local::{LocalAgent, LocalCluster, LocalClusterSpec};
use quorate_client::{Client, ClientOptions};
use tempfile::TempDir;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The binary in `QUORATE_PROGRAM` if that is set, and otherwise the one that cargo built.
pub(crate) fn program() -> String {
    std::env::var("QUORATE_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_quorate").to_owned())
}

/// Running node processes, which end when this value is dropped.
pub(crate) struct BenchCluster {
    pub(crate) local: LocalCluster,
    pub(crate) nodes: usize,
    _folder: TempDir,
}

impl BenchCluster {
    /// Starts a cluster of [`program`] with the given Raft timing profile.
    pub(crate) async fn start(nodes: u8, shards: u16, profile: &str) -> Self {
        Self::start_with(&program(), nodes, shards, profile, Vec::new()).await
    }

    /// Like `start`, with this binary and these agents for each node.
    pub(crate) async fn start_with(
        program: &str,
        nodes: u8,
        shards: u16,
        profile: &str,
        agents: Vec<Vec<LocalAgent>>,
    ) -> Self {
        // The system's temporary directory may be in memory.
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let dir = folder.path().to_owned();
        let layout = LocalClusterSpec {
            nodes,
            shards,
            dir: Some(dir.clone()),
            first_api_port: None,
            agents,
            signed: false,
        };
        let mut local = LocalCluster::create(&layout, Launch::with_binary(program)).unwrap();
        for node in 1..=nodes {
            let file = dir.join(format!("node-{node}/node.toml"));
            let text = std::fs::read_to_string(&file).unwrap();
            std::fs::write(&file, format!("{text}[raft]\nprofile = \"{profile}\"\n")).unwrap();
        }
        local.start().unwrap();
        local.wait_all_ready(TIMEOUT).await.unwrap();
        Self { local, nodes: usize::from(nodes), _folder: folder }
    }

    /// A client that tries these nodes in order.
    pub(crate) fn client(&self, urls: impl IntoIterator<Item = String>) -> Client {
        let token = Some(self.local.token().to_owned());
        Client::new(ClientOptions::new(urls, token)).unwrap()
    }

    /// Waits until all nodes agree on the first group's leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        let client = self.client(self.local.urls());
        loop {
            let views = client.cluster().await.unwrap_or_default();
            let leaders: Vec<_> = views.iter().map(|view| view.groups[0].leader).collect();
            if let Some(Some(first)) = leaders.first()
                && leaders.len() == self.nodes
                && leaders.iter().all(|leader| *leader == Some(*first))
            {
                // Node IDs start at 1 and follow the order of the indexes.
                return usize::try_from(first.0).unwrap() - 1;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The nodes' URLs, the leader's first.
    pub(crate) async fn leader_first(&self) -> Vec<String> {
        let mut urls = self.local.urls();
        urls.rotate_left(self.leader().await);
        urls
    }

    /// Stops the nodes gracefully.
    pub(crate) fn stop(mut self) {
        self.local.stop(Duration::from_secs(10));
    }
}
