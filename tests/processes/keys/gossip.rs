//! Gossip keys on real servers and workers: the routes, the commands, and operation without a quorum.
//! `chaos/gossip.rs` has the partition.

use quorate_client::{Client, GossipStream};
use quorate_types::access::Role;
use quorate_types::gossip::{Clock, GossipEntry, GossipWrite, SIBLINGS_MAX, VALUE_BYTES_MAX};
use quorate_types::http::GossipOutcome;
use quorate_types::problem::ProblemKind;
use serde_json::{Value, json};

use crate::harness::{Program, TIMEOUT, TestCluster, client, http, quorate, until_async, worker};

const TEAM: &str = "team";
const WORKERS: [usize; 2] = [3, 4];

/// The nodes, as the holder of one token reaches them.
struct Nodes {
    urls: Vec<String>,
    token: String,
}

fn texts(entry: &GossipEntry) -> Vec<String> {
    let text = |value: &quorate_types::kv::Value| String::from_utf8_lossy(&value.0).into_owned();
    let mut texts: Vec<String> = entry.values.iter().map(text).collect();
    texts.sort();
    texts
}

async fn next(changes: &mut GossipStream) -> (String, Vec<String>) {
    let entry = tokio::time::timeout(TIMEOUT, changes.next()).await.expect("a change in time");
    let entry = entry.expect("the stream stays open").expect("a change");
    (entry.key.clone(), texts(&entry))
}

impl Nodes {
    fn client(&self, node: usize) -> Client {
        client([self.urls[node].clone()], &self.token)
    }

    /// Sends `METHOD PATH` under `/v1/gossip`, in the team's namespace.
    async fn send(&self, node: usize, line: &str, body: &str) -> (u16, Value) {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let separator = if path.contains('?') { '&' } else { '?' };
        let url = format!("{}/v1/gossip{path}{separator}namespace={TEAM}", self.urls[node]);
        let request = http().request(method.parse().expect("a method"), url);
        let request = request.bearer_auth(&self.token).body(body.to_owned());
        let response = request.send().await.expect("the node answers");
        (response.status().as_u16(), response.json().await.expect("JSON"))
    }

    async fn write(&self, node: usize, write: GossipWrite) {
        self.client(node).gossip_write(TEAM, &write).await.expect("accepted");
    }

    async fn converge(&self, nodes: impl IntoIterator<Item = usize>, key: &str, values: &[&str]) {
        for node in nodes {
            let client = self.client(node);
            until_async(&format!("{key} is {values:?} at node {node}"), async || {
                let entry = client.gossip_get(TEAM, key).await.ok()?;
                (entry.as_ref().map(texts).unwrap_or_default() == values).then_some(())
            })
            .await;
        }
    }

    fn run(&self, node: usize, command: &str) -> (Option<i32>, String) {
        let command = format!("gossip {command} --namespace {TEAM}");
        quorate(&command, &self.urls[node..=node], &self.token)
    }
}

async fn siblings_and_clocks(nodes: &Nodes) {
    let mut changes = nodes.client(4).gossip_watch(TEAM, "cart/", false).await.expect("a watch");
    let (status, written) = nodes.send(0, "PUT /cart/ada", "milk").await;
    assert_eq!((status, &written["siblings"]), (200, &json!(1)), "{written}");
    assert_eq!(next(&mut changes).await, ("cart/ada".to_owned(), vec!["milk".to_owned()]));
    let (_status, read) = nodes.send(4, "GET /cart/ada", "").await;
    assert_eq!((&read["values"], &read["clock"]), (&json!([{"text": "milk"}]), &written["clock"]));

    let replace = format!("PUT /cart/ada?clock={}", read["clock"].as_str().expect("text"));
    for (node, value) in [(1, "eggs"), (3, "flour")] {
        assert_eq!(nodes.send(node, &replace, value).await.0, 200);
    }
    nodes.converge(0..5, "cart/ada", &["eggs", "flour"]).await;
    let both = nodes.client(2).gossip_get(TEAM, "cart/ada").await.expect("read").expect("a value");
    nodes.write(2, GossipWrite::put("cart/ada", "cake").replacing(both.clock)).await;
    nodes.converge(0..5, "cart/ada", &["cake"]).await;

    assert_eq!(nodes.send(3, "DELETE /cart/ada", "").await.0, 200);
    while !next(&mut changes).await.1.is_empty() {}
    assert_eq!(nodes.send(4, "GET /cart/ada", "").await.0, 404);

    assert_eq!(nodes.send(4, "PUT /cart/brief?lww=true&ttl_ms=200ms", "x").await.0, 200);
    while next(&mut changes).await != ("cart/brief".to_owned(), Vec::new()) {}
    nodes.converge(0..5, "cart/brief", &[]).await;
}

async fn batches_and_limits(nodes: &Nodes) {
    let client = nodes.client(3);
    let writes = (0..=SIBLINGS_MAX)
        .map(|number| GossipWrite::put("crowded", number.to_string()).replacing(Clock::default()));
    let results = client.gossip_batch(TEAM, writes.collect()).await.expect("a batch");
    let (last, accepted) = results.split_last().expect("results");
    assert!(accepted.iter().all(|result| matches!(result, GossipOutcome::Done(_))));
    assert!(matches!(last, GossipOutcome::Problem(problem) if problem.kind == ProblemKind::Full));

    let writes = (0..1000).map(|number| GossipWrite::put(format!("many/{number:03}"), "v"));
    client.gossip_batch(TEAM, writes.collect()).await.expect("a batch");
    let first = client.gossip_list(TEAM, "many/", None, 600).await.expect("a page");
    let rest =
        client.gossip_list(TEAM, "many/", first.cursor.as_deref(), 600).await.expect("a page");
    assert_eq!((first.entries.len(), rest.entries.len(), rest.cursor), (600, 400, None));
    let mut existing = client.gossip_watch(TEAM, "many/", true).await.expect("a watch");
    for number in 0..1000 {
        assert_eq!(next(&mut existing).await.0, format!("many/{number:03}"));
    }

    let oversized = "x".repeat(VALUE_BYTES_MAX + 1);
    for (line, body, status) in [
        ("PUT /crowded?clock=", "more", 507),
        ("PUT /k", oversized.as_str(), 413),
        ("PUT /k?clock=yesterday", "v", 400),
        ("PUT /k?clock=n1.1:18446744073709551615", "v", 400),
        ("PUT /k?ttl_ms=0", "v", 400),
        ("PUT /a//b", "v", 400),
        ("POST :batch", r#"{"writes": []}"#, 400),
        ("GET /k", "", 404),
    ] {
        let (got, problem) = nodes.send(3, line, body).await;
        assert_eq!(got, status, "{line}: {problem}");
    }
    let outside = client.gossip_get("default", "crowded").await.expect_err("another namespace");
    assert_eq!(outside.kind(), Some(ProblemKind::Forbidden));
}

fn commands(nodes: &Nodes, log: std::path::PathBuf) {
    let succeeds = |command: &str, expected: &str| {
        let (code, output) = nodes.run(0, command);
        assert!(code == Some(0) && output.contains(expected), "{command}: {output}");
        output
    };
    let old: Value = serde_json::from_str(&succeeds("put status/a new -o json", "")).expect("JSON");
    succeeds("put status/a idle", "clock");
    let outdated = format!("put status/a busy --clock {}", old["clock"].as_str().expect("text"));
    succeeds(&outdated, "quorate gossip get status/a");
    succeeds("get status/a", "idle\nbusy\n");
    succeeds("ls status/", "idle | busy");
    let read: Value = serde_json::from_str(&succeeds("get status/a -o json", "")).expect("JSON");
    succeeds(&format!("put status/a done --clock {}", read["clock"].as_str().expect("text")), "");

    let watch = ["gossip", "watch", "status/", "--initial", "--namespace", TEAM, "-o", "jsonl"];
    let variables = [("QUORATE_URL", &*nodes.urls[0]), ("QUORATE_TOKEN", &*nodes.token)];
    let mut watch = Program::start(&watch, log, &variables);
    let mut line = watch.json_lines();
    assert_eq!(line()["values"], json!([{"text": "done"}]));
    succeeds("put status/a last --lww --ttl 1h", "");
    assert_eq!(line()["values"], json!([{"text": "last"}]));
    succeeds("del status/a", "");
    assert_eq!(line()["values"], json!([]));
    let (code, output) = nodes.run(0, "get status/a");
    assert!(code != Some(0) && output.contains("does not exist"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn second_put_at_a_node_replaces_the_first() {
    let cluster = TestCluster::of(1).await;
    let nodes = Nodes { urls: cluster.urls(), token: cluster.token().to_owned() };
    let values = async || nodes.send(0, "GET /k", "").await.1["values"].take();
    nodes.write(0, GossipWrite::put("k", "first")).await;

    assert_eq!(nodes.run(0, "put k command").0, Some(0));
    assert_eq!(values().await, json!([{"text": "command"}]));
    nodes.send(0, "PUT /k", "route").await;
    assert_eq!(values().await, json!([{"text": "route"}]));
    nodes.send(0, "POST :batch", r#"{"writes": [{"key": "k", "value": "batch"}]}"#).await;
    assert_eq!(values().await, json!([{"text": "batch"}]));
    nodes.write(0, GossipWrite::put("k", "client")).await;
    assert_eq!(values().await, json!([{"text": "client"}]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn gossip_keys_work_on_every_node_with_and_without_a_quorum() {
    let mut cluster = TestCluster::with_workers(3, &vec![worker(&[], Vec::new()); 2]).await;
    let admin = cluster.connect();
    let issued = admin.create_token("app", Role::Worker, &[TEAM.to_owned()], None).await;
    let nodes = Nodes { urls: cluster.urls(), token: issued.expect("a token").token };
    nodes.converge(0..5, "cart/ada", &[]).await;

    siblings_and_clocks(&nodes).await;
    batches_and_limits(&nodes).await;
    commands(&nodes, cluster.dir().join("watch.log"));
    assert_eq!(admin.gossip_get("default", "crowded").await.expect("an answer"), None);

    nodes.write(0, GossipWrite::put("k", "before")).await;
    nodes.converge(0..5, "k", &["before"]).await;
    nodes.converge(WORKERS, "many/999", &["v"]).await;
    for server in 0..3 {
        cluster.kill_node(server).expect("killed");
    }
    nodes.write(3, GossipWrite::put("k", "no servers")).await;
    nodes.converge(WORKERS, "k", &["no servers"]).await;

    // One server returns with empty memory and no quorum. Its first write is not taken for its old one.
    cluster.start_node(0).expect("restarted");
    nodes.write(0, GossipWrite::put("k", "restarted").replacing(Clock::default())).await;
    nodes.converge([0, 3, 4], "k", &["no servers", "restarted"]).await;
    nodes.converge([0], "many/999", &["v"]).await;

    // A worker returns, and learns the token from that server.
    cluster.kill_node(4).expect("killed");
    cluster.start_node(4).expect("restarted");
    nodes.converge([4], "k", &["no servers", "restarted"]).await;
    nodes.write(4, GossipWrite::delete("k")).await;
    nodes.converge([0, 3, 4], "k", &[]).await;
}
