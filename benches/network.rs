//! The cost of real-network features on loopback: the time to join a cluster, and the throughput
//! with TLS and a role's token, compared with plain HTTP and the admin token.
//!
//! `cargo bench -p quorate-cli --bench network`
//!
//! Options: `--clusters 5`, each of which two nodes join, and `--seconds 5` of each workload.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "cluster/mod.rs"]
mod cluster;
#[path = "../tests/processes/harness/mod.rs"]
mod harness;

use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

use cluster::args::{number, runs_once};
use cluster::percentile::percentile;
use cluster::table::Table;
use cluster::{BenchCluster, program};
use harness::{Program, until_async};
use quorate_client::{Client, ClientOptions, tls_config};
use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::JoinSet;

const CLIENTS: usize = 48;
/// The two clusters take turns, so that a change in the machine's speed affects both.
const TURN: Duration = Duration::from_secs(1);
const WORKLOADS: [(&str, Method, &str); 3] = [
    ("puts", Method::PUT, ""),
    ("linearizable gets", Method::GET, ""),
    ("stale gets", Method::GET, "?consistency=stale"),
];

/// A cluster made with `node start`.
struct Started {
    nodes: Vec<Program>,
    urls: Vec<String>,
    folder: TempDir,
}

impl Started {
    /// Starts three nodes. Adds to `joins` the time from each join's start until its first write.
    async fn new(joins: &mut Vec<Duration>) -> Self {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut cluster = Self { nodes: Vec::new(), urls: Vec::new(), folder };
        cluster.start_node(&[]);
        let admin = cluster.read("admin-token");
        cluster.wait_for_write(&admin).await;
        let invitation = cluster.issue("cluster invite --uses 2");
        for _joiner in 0..2 {
            let started = Instant::now();
            cluster.start_node(&[("QUORATE_JOIN", &invitation)]);
            cluster.wait_for_write(&admin).await;
            joins.push(started.elapsed());
        }
        cluster
    }

    fn start_node(&mut self, variables: &[(&str, &str)]) {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [peers, api] = listeners.map(|listener| listener.local_addr().unwrap().to_string());
        let name = format!("node-{}", self.nodes.len() + 1);
        let home = self.folder.path().to_str().unwrap();
        let dir = format!("{home}/{name}");
        let arguments = [
            ["node", "start"],
            ["--dir", &dir],
            ["--name", &name],
            ["--listen", &peers],
            ["--advertise", &peers],
            ["--api-listen", &api],
            ["-o", "json"],
        ];
        let homes = ["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"].map(|name| (name, home));
        let (variables, log) = ([&homes, variables].concat(), format!("{dir}.log").into());
        let mut node =
            Program::start_program(&program(), arguments.as_flattened(), log, &variables);
        self.urls.push(node.first_json()["api"].as_str().unwrap().to_owned());
        self.nodes.push(node);
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.path().join("node-1").join(file)).unwrap()
    }

    /// Runs a command as the administrator, and returns the token that it prints.
    fn issue(&self, command: &str) -> String {
        let output = Command::new(program())
            .args(command.split(' ').chain(["-o", "json"]))
            .env("QUORATE_URL", &self.urls[0])
            .env("QUORATE_TOKEN", self.read("admin-token").trim())
            .env("QUORATE_CA_CERT", self.folder.path().join("node-1/ca.pem"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
        printed["token"].as_str().unwrap().to_owned()
    }

    fn target(&self, token: &str) -> Target {
        Target::new(self.urls.clone(), token, Some(self.read("ca.pem").as_bytes()))
    }

    async fn wait_for_write(&self, token: &str) {
        let (target, url) = (self.target(token), self.urls.last().unwrap());
        let write = async || {
            tokio::time::sleep(Duration::from_millis(5)).await;
            target.request(Method::PUT, format!("{url}/v1/kv/joined")).await.ok()
        };
        until_async("the new node accepts a write", write).await;
    }

    async fn wait_for_voters(&self) {
        let token = Some(self.read("admin-token").trim().to_owned());
        let options = ClientOptions::new(self.urls.clone(), token);
        let client = Client::with_ca(options, self.read("ca.pem").as_bytes()).unwrap();
        let all_vote = async || {
            let nodes = client.cluster().await.ok()?;
            (nodes.first()?.groups.first()?.voters.len() == 3).then_some(())
        };
        until_async("all three nodes vote", all_vote).await;
    }
}

/// A cluster's nodes, and kept-alive connections to them.
#[derive(Clone)]
struct Target {
    http: reqwest::Client,
    urls: Vec<String>,
    token: String,
}

impl Target {
    fn new(urls: Vec<String>, token: &str, ca_pem: Option<&[u8]>) -> Self {
        let http = reqwest::Client::builder().no_proxy();
        let http = http.tls_backend_preconfigured(tls_config(ca_pem).unwrap()).build().unwrap();
        Self { http, urls, token: token.trim().to_owned() }
    }

    async fn request(&self, method: Method, url: String) -> reqwest::Result<()> {
        let body = if method == Method::PUT { vec![7_u8; 256] } else { Vec::new() };
        let request = self.http.request(method, url).bearer_auth(&self.token).body(body);
        request.send().await?.error_for_status()?.bytes().await.map(drop)
    }

    /// Runs closed-loop clients, each with its own key, for one turn. Returns requests per second.
    async fn turn(&self, method: &Method, query: &str) -> f64 {
        let (started, mut clients) = (Instant::now(), JoinSet::new());
        for (number, url) in self.urls.iter().cycle().take(CLIENTS).enumerate() {
            let (target, method) = (self.clone(), method.clone());
            let url = format!("{url}/v1/kv/bench/{number}{query}");
            clients.spawn(async move {
                let mut requests = 0_u32;
                while requests == 0 || started.elapsed() < TURN {
                    target.request(method.clone(), url.clone()).await.unwrap();
                    requests += 1;
                }
                requests
            });
        }
        f64::from(clients.join_all().await.into_iter().sum::<u32>())
            / started.elapsed().as_secs_f64()
    }
}

#[tokio::main]
async fn main() {
    let size = |flag, full| number(flag, if runs_once() { 1 } else { full });
    let table = Table::start("network", &["measurement", "value", "plain", "× plain"]);
    let mut joins = Vec::new();
    for _cluster in 1..size("--clusters", 5) {
        drop(Started::new(&mut joins).await);
    }
    let secure = Started::new(&mut joins).await;
    joins.sort_unstable();
    for (name, percent) in [("median", 50), ("slowest", 100)] {
        let ms = percentile(&joins, percent).unwrap().as_secs_f64() * 1e3;
        let name = format!("join until first write, {name} of {}, ms", joins.len());
        table.row([name.into(), ms.into(), Value::Null, Value::Null]);
    }

    secure.wait_for_voters().await;
    let plain = BenchCluster::start(3, 1, "default").await;
    let targets = [
        secure.target(&secure.issue("token create bench --role worker")),
        Target::new(plain.local.urls(), plain.local.token(), None),
    ];
    for target in &targets {
        // Opens the connections and creates the keys.
        target.turn(&Method::PUT, "").await;
    }
    let turns = size("--seconds", 5);
    for (name, method, query) in WORKLOADS {
        let mut rates = [0.0; 2];
        for _turn in 0..turns {
            for (rate, target) in rates.iter_mut().zip(&targets) {
                *rate += target.turn(&method, query).await / turns as f64;
            }
        }
        let ([tls, plain], name) = (rates, format!("{name}/s with TLS and roles"));
        table.row([name.into(), tls.into(), plain.into(), (tls / plain).into()]);
    }
    plain.stop();
}
