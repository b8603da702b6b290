//! Puts to three etcd processes on loopback, with the same load as `benches/kv`: 256 B values,
//! closed-loop clients, and every write fsynced.
//!
//! With `--certificates DIR`, members and clients use TLS. The directory holds `ca.pem`,
//! `member.pem` and `member.key`, which `./run` creates.

#[path = "../../args.rs"]
#[allow(dead_code)]
mod args;
#[path = "../../percentile.rs"]
#[allow(dead_code)]
mod percentile;
#[path = "../../table.rs"]
#[allow(dead_code)]
mod table;

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Certificate, Client, ConnectOptions, TlsOptions, Txn, TxnOp};
use percentile::percentile;
use table::Table;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

/// The allocator that Quorate's clients use.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const VALUE_BYTES: usize = 256;
const KEYS: u64 = 10_000;
/// Clients that share one connection, as those of `benches/kv` do.
const CLIENTS_PER_CONNECTION: usize = 64;
/// The client port and peer port of each member.
const PORTS: [(u16, u16); 3] = [(23790, 23800), (23791, 23801), (23792, 23802)];

/// Three etcd members and the options for connecting to them.
struct Cluster {
    members: Vec<Child>,
    endpoints: Vec<String>,
    options: Option<ConnectOptions>,
}

impl Cluster {
    fn start(folder: &str, certificates: Option<&Path>) -> Self {
        let scheme = if certificates.is_some() { "https" } else { "http" };
        let url = |port: u16| format!("{scheme}://127.0.0.1:{port}");
        let peers: Vec<String> =
            (0..).zip(PORTS).map(|(at, (_client, peer))| format!("n{at}={}", url(peer))).collect();
        let one = |(at, (client, peer)): (usize, (u16, u16))| {
            let (client, peer) = (url(client), url(peer));
            let mut command = Command::new("etcd");
            command
                .args(["--name", &format!("n{at}"), "--data-dir", &format!("{folder}/n{at}")])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .args(["--initial-cluster", &peers.join(","), "--initial-cluster-state", "new"]);
            if let Some(dir) = certificates {
                let (ca, pem, key) =
                    (dir.join("ca.pem"), dir.join("member.pem"), dir.join("member.key"));
                // Members authenticate each other with certificates. Clients present none, because
                // Quorate's clients authenticate with tokens.
                command.arg("--peer-client-cert-auth").arg("--peer-trusted-ca-file").arg(&ca);
                command.arg("--peer-cert-file").arg(&pem).arg("--peer-key-file").arg(&key);
                command.arg("--cert-file").arg(&pem).arg("--key-file").arg(&key);
            }
            let log = format!("{folder}/n{at}.log");
            let log = std::fs::File::create(log).expect("the folder is writable");
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).kill_on_drop(true);
            command.spawn().expect("etcd is installed")
        };
        let options = certificates.map(|dir| {
            let ca = std::fs::read(dir.join("ca.pem")).expect("a certificate");
            let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(ca));
            ConnectOptions::new().with_tls(tls.domain_name("localhost"))
        });
        let endpoints = PORTS.iter().map(|(client, _peer)| url(*client)).collect();
        let members = PORTS.into_iter().enumerate().map(one).collect();
        Self { members, endpoints, options }
    }

    async fn connect(&self, endpoint: &str) -> Result<Client, etcd_client::Error> {
        Client::connect([endpoint], self.options.clone()).await
    }

    async fn ready(&mut self) {
        for endpoint in &self.endpoints {
            loop {
                for member in &mut self.members {
                    let ended = member.try_wait().expect("a child");
                    assert!(ended.is_none(), "an etcd member exited; its log is in --folder");
                }
                if let Ok(mut client) = self.connect(endpoint).await
                    && client.get("ready", None).await.is_ok()
                {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }

    /// Kills the members and waits until their ports are free.
    async fn stop(mut self) {
        for member in &mut self.members {
            member.kill().await.expect("a child");
        }
    }

    /// The leader's endpoint.
    async fn leader(&self) -> String {
        for endpoint in &self.endpoints {
            let mut client = self.connect(endpoint).await.expect("connected");
            let status = client.status().await.expect("a status response");
            if status.leader() == status.header().expect("a header").member_id() {
                return endpoint.clone();
            }
        }
        self.endpoints[0].clone()
    }

    async fn measure(
        &self,
        endpoint: &str,
        clients: usize,
        batch: usize,
        duration: Duration,
    ) -> Vec<Duration> {
        let next = Arc::new(AtomicU64::new(0));
        let mut connections = Vec::new();
        for _connection in 0..clients.div_ceil(CLIENTS_PER_CONNECTION) {
            connections.push(self.connect(endpoint).await.expect("connected"));
        }
        let until = Instant::now() + duration;
        let mut running = JoinSet::new();
        for nth in 0..clients {
            let client = connections[nth % connections.len()].clone();
            running.spawn(one_client(client, Arc::clone(&next), batch, until));
        }
        let mut latencies = running.join_all().await.concat();
        latencies.sort_unstable();
        latencies
    }
}

async fn one_client(
    mut client: Client,
    next: Arc<AtomicU64>,
    batch: usize,
    until: Instant,
) -> Vec<Duration> {
    let value = vec![b'v'; VALUE_BYTES];
    let key = || format!("bench/{:08}", next.fetch_add(1, Ordering::Relaxed) % KEYS);
    let mut latencies = Vec::new();
    while Instant::now() < until {
        let started = Instant::now();
        if batch == 1 {
            client.put(key(), value.clone(), None).await.expect("put");
        } else {
            let ops: Vec<_> = (0..batch).map(|_| TxnOp::put(key(), value.clone(), None)).collect();
            client.txn(Txn::new().and_then(ops)).await.expect("put");
        }
        latencies.push(started.elapsed());
    }
    latencies
}

#[tokio::main]
async fn main() {
    let duration = Duration::from_secs(args::number("--seconds", 5));
    let clients = args::list("--clients").unwrap_or_else(|| vec![1, 16, 64, 256, 1024]);
    let folder = args::value("--folder").expect("--folder DIR, on the disk to measure");
    let certificates = args::value("--certificates");
    let name = if certificates.is_some() { "etcd-tls" } else { "etcd" };
    let mut cluster = Cluster::start(&folder, certificates.as_deref().map(Path::new));
    cluster.ready().await;
    let endpoint = cluster.leader().await;
    let headers = ["way", "clients", "puts", "puts/s", "p50 ms", "p99 ms"];
    let table = Table::start("etcd", &headers);
    for (mode, batch) in [(name.to_owned(), 1), (format!("{name}-txn64"), 64)] {
        for clients in &clients {
            let started = Instant::now();
            let latencies = cluster.measure(&endpoint, *clients, batch, duration).await;
            let (puts, elapsed) = (latencies.len() * batch, started.elapsed());
            let ms = |percent| {
                percentile(&latencies, percent).expect("at least one put").as_secs_f64() * 1e3
            };
            table.row([
                mode.as_str().into(),
                (*clients).into(),
                puts.into(),
                (puts as f64 / elapsed.as_secs_f64()).into(),
                ms(50).into(),
                ms(99).into(),
            ]);
        }
    }
    cluster.stop().await;
}
