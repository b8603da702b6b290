//! A council cluster whose first node runs in this process.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_api::{ApiOptions, ServeError, serve};
use quorate_cli::Launch;
use quorate_cli::local::{LocalCluster, LocalClusterSpec};
use quorate_node::{Node, NodeConfig};
use quorate_types::council::{CouncilReply, CouncilRequest, CouncilStatus, Decided, Proposal};
use quorate_types::kv::Value;
use quorate_types::{Faults, NodeService};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::Measurements;
use super::cluster::TIMEOUT;

/// Values submitted together.
const BATCH: u64 = 256;
const VALUE_BYTES: usize = 256;

pub(crate) struct CouncilCluster {
    local: LocalCluster,
    node: Node,
    service: Arc<dyn NodeService>,
    server: JoinHandle<Result<(), ServeError>>,
    _closing: oneshot::Sender<()>,
    next_batch: u64,
    last: usize,
    _folder: TempDir,
}

async fn send(service: &Arc<dyn NodeService>, request: CouncilRequest) -> CouncilReply {
    let timeout_ms = u64::try_from(TIMEOUT.as_millis()).unwrap();
    service.council(request, timeout_ms).await.expect("a quorum is available")
}

async fn decide(service: &Arc<dyn NodeService>, number: u64) -> Decided {
    let mut value = vec![7; VALUE_BYTES];
    value[..8].copy_from_slice(&number.to_be_bytes());
    let motion =
        Proposal { topic: "bench".to_owned(), value: Value(value.into()), key: number.to_string() };
    let CouncilReply::Decided(decided) = send(service, CouncilRequest::Decide(motion)).await else {
        panic!("unexpected reply")
    };
    *decided
}

impl CouncilCluster {
    pub(crate) async fn start(members: u8) -> Self {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let layout = LocalClusterSpec {
            nodes: members,
            shards: 1,
            dir: Some(folder.path().to_owned()),
            first_api_port: None,
            agents: Vec::new(),
            signed: false,
        };
        let launch = Launch::with_binary(env!("CARGO_BIN_EXE_quorate"));
        let mut local = LocalCluster::create(&layout, launch).unwrap();
        for at in 1..usize::from(members) {
            local.start_node(at).unwrap();
        }
        let config = NodeConfig::read(&folder.path().join("node-1/node.toml")).unwrap();
        let listener = TcpListener::bind(config.api.listen).await.unwrap();
        let node = Node::start(&config, &Faults::none(), None).await.unwrap();
        let (closing, closed) = oneshot::channel::<()>();
        let shutdown = Box::pin(async {
            closed.await.ok();
        });
        let options = ApiOptions::new(local.token());
        let server = tokio::spawn(serve(listener, node.service(), options, shutdown));
        local.wait_all_ready(TIMEOUT).await.unwrap();
        let (service, last) = (node.service(), usize::from(members) - 1);
        Self {
            local,
            node,
            service,
            server,
            _closing: closing,
            next_batch: 0,
            last,
            _folder: folder,
        }
    }

    async fn status(&self) -> CouncilStatus {
        let CouncilReply::Status(status) = send(&self.service, CouncilRequest::Status).await else {
            panic!("unexpected reply")
        };
        *status
    }

    /// Measures throughput: `depth` concurrent clients each submit one batch after another.
    pub(crate) async fn saturate(&mut self, depth: u64, duration: Duration) -> Measurements {
        let started = Instant::now();
        let before = self.status().await.height;
        let clients = (0..depth).map(|client| {
            let (service, first) = (Arc::clone(&self.service), self.next_batch + client);
            tokio::spawn(async move {
                let (mut latencies, mut batch) = (Vec::new(), first);
                while started.elapsed() < duration {
                    let submitted = Instant::now();
                    let numbers = batch * BATCH..(batch + 1) * BATCH;
                    join_all(numbers.map(|number| decide(&service, number))).await;
                    latencies.push(submitted.elapsed());
                    batch += depth;
                }
                (latencies, batch)
            })
        });
        let mut all = Vec::new();
        for client in clients.collect::<Vec<_>>() {
            let (latencies, next) = client.await.unwrap();
            all.extend(latencies);
            self.next_batch = self.next_batch.max(next);
        }
        let rounds = self.status().await.height - before;
        let values = all.len() as u64 * BATCH;
        let per_second = |count: u64| count as f64 / started.elapsed().as_secs_f64();
        Measurements { rates: Some((per_second(rounds), per_second(values))), latencies: all }
    }

    /// Decides values one at a time and records `times` latencies. With `proposer`, records only
    /// the heights at which that member was due to propose.
    pub(crate) async fn one_by_one(&mut self, times: u64, proposer: Option<u8>) -> Measurements {
        let mut latencies = Vec::new();
        let members = u64::try_from(self.last).unwrap() + 1;
        while (latencies.len() as u64) < times {
            self.next_batch += 1;
            let submitted = Instant::now();
            let decided = decide(&self.service, self.next_batch * BATCH).await;
            if proposer.is_none_or(|proposer| decided.height % members == u64::from(proposer)) {
                latencies.push(submitted.elapsed());
            }
        }
        Measurements { rates: None, latencies }
    }

    /// Sends a signal to the last node.
    pub(crate) fn signal_last(&self, name: &str) {
        let pid = self.local.pid(self.last).unwrap().to_string();
        // `kill` fails if the node is already dead, which is harmless.
        Command::new("kill").args(["-s", name, &pid]).status().unwrap();
    }

    pub(crate) async fn stop(self) {
        let Self { mut local, node, service, server, _closing, _folder, .. } = self;
        drop((service, _closing));
        server.await.unwrap().unwrap();
        node.stop().await;
        local.stop(Duration::from_secs(10));
    }
}
