//! Local clusters: their files, and a running cluster with a client and the CLI.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

use quorate_cli::Launch;
use quorate_cli::local::{LocalAgent, LocalCluster, LocalClusterSpec, LocalWorker};
use quorate_client::Client;
use tempfile::TempDir;

use super::{Program, QUORATE, TIMEOUT, assert_mentions, client, quorate};

/// Servers with one shard and no agents, which accept unsigned plugins.
pub(crate) fn cluster_spec(dir: &Path, nodes: u8) -> LocalClusterSpec {
    let (dir, agents) = (Some(dir.to_owned()), Vec::new());
    LocalClusterSpec { nodes, shards: 1, dir, first_api_port: None, agents, signed: false }
}

/// Writes keys, tokens and config files for a cluster that runs `program`, without starting it.
pub(crate) fn create_cluster_of(
    program: impl AsRef<Path>,
    spec: &LocalClusterSpec,
) -> LocalCluster {
    let cluster = create_cluster_with_own_caches(program.as_ref(), spec);
    if program.as_ref() == Path::new(QUORATE) {
        share_compile_cache(cluster.dir());
    }
    cluster
}

/// Like `create_cluster_of`, with a compile cache in each data directory, as is the default.
pub(crate) fn create_cluster_with_own_caches(
    program: &Path,
    spec: &LocalClusterSpec,
) -> LocalCluster {
    LocalCluster::create(spec, Launch::with_binary(program)).expect("a config")
}

/// Gives the nodes of all tests one compile cache. Compiling the same built-in plugins on every
/// node would take a quarter of the tests' CPU time.
pub(crate) fn share_compile_cache(dir: &Path) {
    let key = concat!("\ncache_dir = '", env!("CARGO_TARGET_TMPDIR"), "/compiled'");
    for folder in fs::read_dir(dir).expect("the cluster's directory").flatten() {
        let file = folder.path().join("node.toml");
        if let Some(text) = fs::read_to_string(&file).ok().filter(|it| !it.contains("cache_dir")) {
            // `LocalCluster` edits only a table that starts as it was generated.
            let signed = "\nunsigned = false";
            let line = if text.contains(signed) { signed } else { "\nunsigned = true" };
            let shared = if text.contains("\n[plugins]") {
                text.replacen(line, &[line, key].concat(), 1)
            } else {
                // The config file of a fixture.
                text.replacen("\n[[member]]", &format!("\n[plugins]{key}\n\n[[member]]"), 1)
            };
            fs::write(&file, shared).expect("writable");
        }
    }
}

/// Like `create_cluster_of`, for the binary under test.
pub(crate) fn create_cluster(dir: &Path, nodes: u8, agents: Vec<Vec<LocalAgent>>) -> LocalCluster {
    create_sharded_cluster(dir, nodes, 1, agents)
}

/// Like `create_cluster`, with worker nodes, which `wait_all_ready` admits and starts.
pub(crate) fn create_cluster_with_workers(
    dir: &Path,
    servers: u8,
    workers: &[LocalWorker],
) -> LocalCluster {
    let mut cluster = create_cluster(dir, servers, Vec::new());
    cluster.add_workers(workers).expect("the workers' configs");
    cluster
}

/// Like `create_cluster`, with several shards.
pub(crate) fn create_sharded_cluster(
    dir: &Path,
    nodes: u8,
    shards: u16,
    agents: Vec<Vec<LocalAgent>>,
) -> LocalCluster {
    create_cluster_of(QUORATE, &LocalClusterSpec { shards, agents, ..cluster_spec(dir, nodes) })
}

/// Starts every node, and waits until all are ready.
pub(crate) async fn start_all(cluster: &mut LocalCluster) {
    cluster.start().expect("the nodes start");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready nodes");
}

/// A running cluster in a temporary directory. It needs a multi-threaded runtime.
pub(crate) struct TestCluster {
    /// A client of all the original nodes.
    pub(crate) client: Client,
    /// The URLs for commands and for [`Self::connect`]: at first, those of all nodes.
    pub(crate) targets: Vec<String>,
    /// Flags that are added to every command.
    pub(crate) flags: &'static str,
    /// Further nodes that the test has started.
    pub(crate) joined: Vec<Program>,
    local: LocalCluster,
    /// Last, so that the nodes stop before their files are removed.
    _dir: TempDir,
}

impl TestCluster {
    /// Starts servers with one shard and no agents.
    pub(crate) async fn of(nodes: u8) -> Self {
        Self::sharded(nodes, 1).await
    }

    pub(crate) async fn sharded(nodes: u8, shards: u16) -> Self {
        Self::launch(|dir| create_sharded_cluster(dir, nodes, shards, Vec::new())).await
    }

    pub(crate) async fn with_workers(servers: u8, workers: &[LocalWorker]) -> Self {
        Self::launch(|dir| create_cluster_with_workers(dir, servers, workers)).await
    }

    /// Starts the cluster that `create` writes into a new directory.
    pub(crate) async fn launch(create: impl FnOnce(&Path) -> LocalCluster) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let mut local = create(dir.path());
        start_all(&mut local).await;
        let (client, targets) = (client(local.urls(), local.token()), local.urls());
        Self { client, targets, flags: "", joined: Vec::new(), local, _dir: dir }
    }

    /// A new client of the targets.
    pub(crate) fn connect(&self) -> Client {
        client(self.targets.clone(), self.token())
    }

    /// A new client of the node with this index.
    pub(crate) fn at(&self, node: usize) -> Client {
        client([self.urls().remove(node)], self.token())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// Runs a CLI command. Returns its exit code and combined output.
    pub(crate) fn try_run(&self, command: &str) -> (Option<i32>, String) {
        let command = format!("{command} {}", self.flags);
        tokio::task::block_in_place(|| quorate(&command, &self.targets, self.token()))
    }

    /// Runs a CLI command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, command: &str) -> String {
        self.exits(command, 0, &[])
    }

    /// Runs a CLI command that must exit with `code` and print every fragment.
    #[track_caller]
    pub(crate) fn exits(&self, command: &str, code: i32, fragments: &[&str]) -> String {
        let (exit, output) = self.try_run(command);
        assert_eq!(exit, Some(code), "{command}: {output}");
        assert_mentions(&output, fragments);
        output
    }
}

impl Deref for TestCluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.local
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.local
    }
}
