//! Replaces the released binary with the current one, node by node.

mod host_journals;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use quorate_cli::local::{LocalCluster, LocalClusterSpec};
use quorate_client::{CallRequest, Client, ClientOptions, GraphTask};
use quorate_ledger::FEATURE_LEVEL_SUPPORTED;
use quorate_types::http::Register;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Digest, GroupId, NodeId, Payload, TaskId, TaskSpec, TaskState, Token};

use super::conversations::Conversation;
use super::fixture::{Fixture, SERVING_LEVEL, feature_levels, raise_to_newest};
use super::large_values::{Plugin, Record};
use super::released_worker::ReleasedWorker;
use crate::cluster::tls::{self, ENVOY, START, assert_p256, handshake};
use crate::harness::{
    Program, QUORATE, TIMEOUT, advances, agent, client, cluster_spec,
    create_cluster_with_own_caches, released_binary, scale, until, until_async,
};
use crate::lan::Lan;
use crate::manual::{Host, Running};

const NAMESPACE: &str = "default";
/// The pause after a failed request.
const BACKOFF: Duration = Duration::from_millis(20);
/// The pause after each record of large values, which bounds the disk space of a slow run.
const RECORD_INTERVAL: Duration = Duration::from_millis(500);

/// The load that enters at one node, so that each binary forwards requests to the other.
#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    writes: AtomicU64,
    completions: AtomicU64,
    calls: AtomicU64,
    records: AtomicU64,
    conversations: AtomicU64,
}

/// The partition key varies, so the keys fall on both shards.
fn key(node: usize, number: u64) -> String {
    format!("part-{}/{node}-{number}", number % 8)
}

/// The value of a key is its name. Returns the acknowledged keys.
async fn write_keys(client: Client, load: Arc<Load>, node: usize) -> Vec<String> {
    let (mut acknowledged, mut number) = (Vec::new(), 0);
    while !load.is_stopped.load(Relaxed) {
        let Ok(link) = client.connect_stream().await else { continue };
        while !load.is_stopped.load(Relaxed) {
            number += 1;
            let key = key(node, number);
            if link.put(NAMESPACE, &key, key.as_str().into()).await.is_err() {
                tokio::time::sleep(BACKOFF).await;
                break;
            }
            acknowledged.push(key);
            load.writes.fetch_add(1, Relaxed);
        }
    }
    acknowledged
}

/// Returns the acknowledged records.
async fn write_records(client: Client, load: Arc<Load>, node: usize) -> Vec<Record> {
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !load.is_stopped.load(Relaxed) {
        number += 1;
        if let Ok(record) = Record::write(&client, format!("{node}-{number}")).await {
            acknowledged.push(record);
            load.records.fetch_add(1, Relaxed);
        }
        tokio::time::sleep(RECORD_INTERVAL).await;
    }
    acknowledged
}

/// Returns the acknowledged conversations.
async fn begin_conversations(client: Client, load: Arc<Load>, node: usize) -> Vec<Conversation> {
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !load.is_stopped.load(Relaxed) {
        number += 1;
        if let Ok(conversation) = Conversation::begin(&client, format!("{node}-{number}")).await {
            acknowledged.push(conversation);
            load.conversations.fetch_add(1, Relaxed);
        }
        tokio::time::sleep(BACKOFF).await;
    }
    acknowledged
}

async fn make_calls(client: Client, load: Arc<Load>) {
    while !load.is_stopped.load(Relaxed) {
        let body = load.calls.load(Relaxed).to_string();
        match client.call(&CallRequest::new("echo", body.clone())).await {
            Ok(reply) => {
                assert_eq!(reply.body, body);
                load.calls.fetch_add(1, Relaxed);
            }
            Err(_unavailable) => tokio::time::sleep(BACKOFF).await,
        }
    }
}

/// Submits two tasks at a time, one for a hosted agent and one for an external worker, and waits
/// for both, which bounds the backlog. Returns the acknowledged tasks.
async fn submit_tasks(client: Client, load: Arc<Load>) -> Vec<TaskId> {
    let mut acknowledged = Vec::new();
    while !load.is_stopped.load(Relaxed) {
        let first = acknowledged.len();
        for capability in ["echo", "work"] {
            let (capabilities, input) = (vec![capability.into()], Payload::Inline("input".into()));
            match client.submit(TaskSpec { capabilities, input, ..TaskSpec::default() }).await {
                Ok(submitted) => acknowledged.push(submitted.id),
                Err(_unavailable) => tokio::time::sleep(BACKOFF).await,
            }
        }
        for task in &acknowledged[first..] {
            wait_completed(&client, *task).await;
            load.completions.fetch_add(1, Relaxed);
        }
    }
    acknowledged
}

async fn wait_completed(client: &Client, id: TaskId) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let state = client.task(id, Linearizable).await.map(|found| found.task.state);
        if matches!(state, Ok(TaskState::Completed)) {
            return;
        }
        assert!(Instant::now() < deadline, "task {id} does not complete: {state:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// The result names the lease, so the stored result shows which completion was applied.
fn result_of(token: Token) -> Payload {
    Payload::Inline(token.to_string().into())
}

/// An external worker, which registers again after an error. Returns its acknowledged completions.
async fn work(client: Client, is_stopped: Arc<AtomicBool>, node: usize) -> Vec<(TaskId, Token)> {
    let (name, capabilities) = (format!("worker-{node}"), vec!["work".to_owned()]);
    let registration = Register { namespace: NAMESPACE.into(), name, capabilities, slots: 2 };
    let (mut acknowledged, wait) = (Vec::new(), Duration::from_millis(200));
    while !is_stopped.load(Relaxed) {
        let Ok(worker) = client.register(&registration).await else { continue };
        while !is_stopped.load(Relaxed)
            && let Ok(grants) = client.take(worker.id, worker.incarnation, &[], 2, wait).await
        {
            for lease in grants.into_iter().map(|grant| grant.lease) {
                if client.complete(lease.task, lease.token, result_of(lease.token)).await.is_ok() {
                    acknowledged.push((lease.task, lease.token));
                }
            }
        }
    }
    acknowledged
}

/// Waits for more acknowledged operations of each kind through each node.
async fn assert_progress(state: &str, loads: &[Arc<Load>]) {
    let operations = scale("QUORATE_UPGRADE_OPERATIONS", 50);
    let mut waits = Vec::new();
    for (node, load) in (1..).zip(loads) {
        for (kind, counter, more) in [
            ("writes", &load.writes, operations),
            ("tasks", &load.completions, operations),
            ("calls", &load.calls, operations),
            // The first record may have begun before this state.
            ("large values", &load.records, 2),
            ("sessions", &load.conversations, 2),
        ] {
            let what = format!("{state}: {kind} at node {node}");
            waits.push(async move { advances(&what, counter, more).await });
        }
    }
    let started = Instant::now();
    futures::future::join_all(waits).await;
    eprintln!("{state}: every load advanced in {:.1?}", started.elapsed());
}

/// Raises the level of three upgraded nodes.
async fn raise_level(client: &Client) {
    let levels = feature_levels(client, 3).await;
    assert_eq!(levels, [SERVING_LEVEL; 3], "an upgrade alone must not raise the level");
    raise_to_newest(client, 3).await;
}

/// Starts a node of the cluster in `dir`, by its index.
fn start(binary: &str, dir: &Path, node: usize) -> Program {
    let folder = dir.join(format!("node-{}", node + 1));
    let config = folder.join("node.toml").display().to_string();
    Program::start_program(binary, &["node", "run", "-f", &config], folder.join("log.jsonl"), &[])
}

/// Stops a released node, and starts the current binary on its data.
async fn upgrade_node(cluster: &mut LocalCluster, node: usize, process: &mut Program) {
    process.signal("TERM");
    assert!(process.end().success(), "node {} shuts down cleanly", node + 1);

    *process = start(QUORATE, cluster.dir(), node);
    cluster.wait_ready(node, TIMEOUT).await.expect("the upgraded node is ready");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: upgrade"]
async fn rolling_upgrade_from_released_binary_loses_nothing() {
    let released = released_binary();
    let dir = tempfile::tempdir().expect("a directory");
    let agents = (1..=3).map(|node| vec![agent(&format!("echo-{node}"), "dev-echo", 4)]).collect();
    let spec = LocalClusterSpec { shards: 2, agents, ..cluster_spec(dir.path(), 3) };
    let mut cluster = create_cluster_with_own_caches(QUORATE.as_ref(), &spec);
    let mut nodes: Vec<Program> = (0..3).map(|node| start(&released, dir.path(), node)).collect();
    cluster.wait_all_ready(TIMEOUT).await.expect("the released nodes are ready");
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let run = |binary: &str, command: &str| {
        let output = Command::new(binary)
            .args(command.split_whitespace())
            .args(["--timeout", "60", "--url", &urls.join(","), "--token", &token])
            .output()
            .expect("the binary starts");
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    run(&released, "policy apply load-aware --soak 0");
    let at_any_node = client(urls.clone(), &token);
    // A new cluster of the release stays at its first level if it loses its first leader.
    until_async("the released nodes are at their highest level", async || {
        at_any_node.raise_feature_level(None).await.ok()?;
        (feature_levels(&at_any_node, 3).await == [SERVING_LEVEL; 3]).then_some(())
    })
    .await;
    let plugin = Plugin::deploy(&at_any_node).await;
    let released_worker = ReleasedWorker::start(&released, &urls, None, &token);

    let loads: Vec<Arc<Load>> = (0..3).map(|_node| Arc::default()).collect();
    let stop_workers = Arc::new(AtomicBool::new(false));
    let (mut clients, mut workers) = (Vec::new(), Vec::new());
    for (node, load) in loads.iter().enumerate() {
        let client = client([urls[node].clone()], &token);
        clients.push((
            tokio::spawn(write_keys(client.clone(), Arc::clone(load), node)),
            tokio::spawn(submit_tasks(client.clone(), Arc::clone(load))),
            tokio::spawn(make_calls(client.clone(), Arc::clone(load))),
            tokio::spawn(write_records(client.clone(), Arc::clone(load), node)),
            tokio::spawn(begin_conversations(client.clone(), Arc::clone(load), node)),
        ));
        workers.push(tokio::spawn(work(client, Arc::clone(&stop_workers), node)));
    }
    assert_progress("all nodes released", &loads).await;

    let client = at_any_node;
    for (node, process) in nodes.iter_mut().enumerate() {
        upgrade_node(&mut cluster, node, process).await;
        // In a mixed cluster, each binary leads every group once. Node 3 is upgraded last.
        for leader in [1, 3] {
            for group in 0..3 {
                let (group, to) = (GroupId(group), NodeId(leader));
                let transfer = async || client.move_leader(group, Some(to)).await.ok();
                until_async("the leader moves", transfer).await;
            }
            assert_progress(&format!("{} upgraded, node {leader} leads", node + 1), &loads).await;
        }
    }
    raise_level(&client).await;
    assert_progress("feature level raised", &loads).await;

    loads.iter().for_each(|load| load.is_stopped.store(true, Relaxed));
    let (mut keys, mut tasks) = (Vec::new(), Vec::new());
    let mut records = Vec::new();
    let mut conversations = Vec::new();
    for (writer, submitter, caller, recorder, chatter) in clients {
        conversations.extend(chatter.await.expect("every turn runs"));
        keys.extend(writer.await.expect("the writer ends"));
        tasks.extend(submitter.await.expect("every acknowledged task completes"));
        caller.await.expect("every reply is correct");
        records.extend(recorder.await.expect("every task with large values runs"));
    }
    stop_workers.store(true, Relaxed);
    let mut completions = BTreeMap::new();
    for worker in workers {
        for (task, token) in worker.await.expect("the worker ends") {
            let first = *completions.entry(task).or_insert(token);
            assert_eq!(first, token, "task {task} was completed under two leases");
        }
    }

    let link = client.connect_stream().await.expect("a stream");
    for key in &keys {
        let (record, _as_of) = link.get(NAMESPACE, key, Linearizable).await.expect("a read");
        let record = record.unwrap_or_else(|| panic!("the acknowledged key {key} is lost"));
        assert_eq!((record.value, record.version), (key.as_str().into(), 1));
    }
    for id in &tasks {
        let task = client.task(*id, Linearizable).await.expect("an acknowledged task").task;
        assert_eq!(task.state, TaskState::Completed, "task {id}");
        if task.spec.capabilities == ["echo"] {
            assert_eq!(task.result, Some(task.spec.input), "task {id}");
        } else if let Some(token) = completions.get(id) {
            assert_eq!(task.result, Some(result_of(*token)), "task {id}");
        }
    }
    for record in &records {
        record.verify(&client).await;
    }
    for conversation in &conversations {
        conversation.verify(&client).await;
    }
    released_worker.stop().await;
    plugin.verify(&client).await;

    let converged = async || {
        let nodes = client.cluster().await.ok().filter(|nodes| nodes.len() == 3)?;
        let digests = |node: usize| nodes[node].groups.iter().map(|group| group.state_digest);
        let is_raised = nodes.iter().all(|node| node.feature_level == FEATURE_LEVEL_SUPPORTED);
        (is_raised && digests(0).eq(digests(1)) && digests(0).eq(digests(2))).then_some(())
    };
    until_async("all replicas are equal and at the newest feature level", converged).await;

    assert_eq!(run(&released, &format!("kv get {}", keys[0])).trim(), keys[0]);
    let unserved = || TaskSpec { capabilities: vec!["nobody".into()], ..TaskSpec::default() };
    let graph = vec![GraphTask::new("a", unserved()), GraphTask::new("b", unserved()).after("a")];
    let suspended = client.submit_graph(graph).await.expect("a graph").tasks["b"].to_string();
    for (command, expected) in [
        (format!("task get {}", tasks[0]).as_str(), "completed"),
        (&format!("task get {suspended}"), "queued"),
        (&format!("task why {suspended}"), "dependency `a`"),
        ("task ls --state queued", &suspended),
        ("call echo --input hello", "hello"),
        ("policy ls", "load-aware"),
        ("agent ls", "echo-3"),
        ("member ls", "node-3"),
        ("cluster status", "n3"),
    ] {
        let output = run(&released, command);
        assert!(output.contains(expected), "{command}: {output}");
    }
    let calls: u64 = loads.iter().map(|load| load.calls.load(Relaxed)).sum();
    eprintln!(
        "level {SERVING_LEVEL} to {FEATURE_LEVEL_SUPPORTED}: verified {} writes, {} tasks, \
         {calls} calls, {} records of large values and {} sessions",
        keys.len(),
        tasks.len(),
        records.len(),
        conversations.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: upgrade"]
async fn first_upgraded_node_raises_a_cluster_that_the_release_left_unraised() {
    let released = released_binary();
    let mut fixture = Fixture::unpack("v16/unraised26.tar.gz", 3);
    let cluster = &mut fixture.cluster;
    let mut nodes: Vec<Program> =
        (0..3).map(|node| start(&released, cluster.dir(), node)).collect();
    cluster.wait_all_ready(TIMEOUT).await.expect("the released nodes are ready");

    let client = client(cluster.urls(), cluster.token());
    assert_eq!(feature_levels(&client, 3).await, [26; 3]);

    // Each upgraded node becomes ready while the later ones still run the release.
    for (node, process) in nodes.iter_mut().enumerate() {
        upgrade_node(cluster, node, process).await;
    }
    raise_level(&client).await;
    fixture.assert_routes(&["/v1/kv?prefix=app/log/plain"]).await;
}

/// A server on loopback that `quorate node start` runs, with the same flags at every start.
struct Server {
    dir: PathBuf,
    listen: String,
    api: String,
}

impl Server {
    fn new(dir: PathBuf) -> Self {
        let free = || quorate_cli::ports::free().expect("a port").to_string();
        Self { dir, listen: free(), api: free() }
    }

    /// Starts the server, and waits until it is ready.
    async fn start(&self, binary: &str, more: &[&str]) -> Program {
        let dir = self.dir.to_str().expect("UTF-8");
        let mut arguments = vec!["node", "start", "-o", "json", "--dir", dir];
        arguments.extend(["--listen", &self.listen, "--api-listen", &self.api]);
        arguments.extend(more);
        // The node saves a CLI context, which must not replace the developer's.
        let state = format!("{dir}.state");
        let variables = [
            ("XDG_STATE_HOME", state.as_str()),
            ("QUORATE_CONTEXT", ""),
            ("QUORATE_PLUGINS_UNSIGNED", "true"),
        ];
        let log = self.dir.with_extension("log");
        let mut program = Program::start_program(binary, &arguments, log, &variables);

        // The node has written `ca.pem` when it prints its address.
        tokio::task::block_in_place(|| program.first_json());
        let client = self.client(&[self], "unused");
        until_async("the server is ready", async || client.ready().await.ok()).await;
        program
    }

    fn url(&self) -> String {
        format!("https://{}", self.api)
    }

    /// A client of these servers, which trusts this server's root certificate.
    fn client(&self, servers: &[&Self], token: &str) -> Client {
        let urls = servers.iter().map(|server| server.url());
        let options = ClientOptions::new(urls, Some(token.to_owned()));
        let options = ClientOptions { timeout: TIMEOUT / 2, ..options };
        let root = fs::read(self.dir.join("ca.pem")).expect("a root certificate");
        Client::with_ca(options, &root).expect("a client")
    }

    /// Runs `quorate doctor` at this server. Returns its output if it finds a problem.
    fn doctor(&self, token: &str) -> Result<(), String> {
        let mut command = Command::new(QUORATE);
        command.args(["doctor", "--timeout", "60", "--url", &self.url(), "--token", token]);
        let output = command.arg("--ca-cert").arg(self.dir.join("ca.pem")).output();
        let output = output.expect("the binary starts");
        if output.status.success() {
            return Ok(());
        }
        Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// The number of these blobs that the data directory lacks.
    fn missing(&self, digests: &BTreeSet<Digest>) -> usize {
        let store = self.dir.join("data/blobs");
        digests.iter().filter(|digest| !blob_file(&store, digest).exists()).count()
    }

    fn remove_blobs(&self, digests: &BTreeSet<Digest>) {
        let store = self.dir.join("data/blobs");
        for digest in digests {
            fs::remove_file(blob_file(&store, digest)).expect("the server has a copy");
        }
    }
}

fn blob_file(store: &Path, digest: &Digest) -> PathBuf {
    let name = digest.to_string();
    store.join(&name[..2]).join(&name)
}

/// Waits until `doctor` finds no problem and every server has every blob.
fn wait_until_healed(servers: &[Server], digests: &BTreeSet<Digest>, token: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let diagnosis = servers.iter().try_for_each(|server| server.doctor(token));
        let missing: Vec<usize> = servers.iter().map(|server| server.missing(digests)).collect();
        if diagnosis.is_ok() && missing.iter().all(|count| *count == 0) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "of {} blobs, the servers lack {missing:?}; doctor: {diagnosis:?}",
            digests.len()
        );
        std::thread::sleep(BACKOFF);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: upgrade"]
async fn rolling_upgrade_copies_the_blobs_that_a_server_lacks() {
    let released = released_binary();
    let dir = tempfile::tempdir().expect("a directory");
    let servers = ["first", "second", "third"].map(|name| Server::new(dir.path().join(name)));
    let [first, second, third] = &servers;
    let mut nodes = vec![first.start(&released, &[]).await];
    let token = fs::read_to_string(first.dir.join("admin-token")).expect("an admin token");
    let token = token.trim();

    // The first server is alone, so it has the only copy of each value.
    let client = first.client(&[first], token);
    // Deployments and workflows are refused until the new cluster has raised its level.
    until_async("the feature level is raised", async || {
        client.raise_feature_level(None).await.ok()
    })
    .await;
    let plugin = Plugin::deploy(&client).await;
    let worker =
        ReleasedWorker::start(&released, &[first.url()], Some(&first.dir.join("ca.pem")), token);
    let mut records = Vec::new();
    let mut digests = BTreeSet::from([plugin.digest]);
    for number in 0..20 {
        let record = Record::write(&client, number.to_string()).await.expect("acknowledged");
        digests.extend(record.digests(&client).await);
        records.push(record);
    }
    worker.stop().await;
    assert_eq!(first.missing(&digests), 0, "the test must look where the blobs are");

    let invitation = client.invite(2, TIMEOUT * 10).await.expect("an invitation").token;
    for server in [second, third] {
        nodes.push(server.start(&released, &["--join", &invitation]).await);
    }
    let have_joined = async || {
        let groups = client.voters().await.ok()?;
        groups.values().all(|voters| voters.len() == 3).then_some(())
    };
    until_async("all three servers vote", have_joined).await;
    tokio::task::block_in_place(|| {
        let have_copied = || servers.iter().all(|server| server.missing(&digests) == 0);
        until("the new voters have every blob", || have_copied().then_some(()));
    });

    for (server, node) in servers.iter().zip(&mut nodes) {
        node.signal("TERM");
        assert!(node.end().success(), "{} shuts down cleanly", server.dir.display());

        // The data of earlier releases has each blob on only two servers, so a server must fetch
        // the blobs that it lacks.
        if server.dir != first.dir {
            server.remove_blobs(&digests);
        }
        *node = server.start(QUORATE, &[]).await;
    }
    raise_level(&first.client(&[first, second, third], token)).await;
    tokio::task::block_in_place(|| wait_until_healed(&servers, &digests, token));

    // Dropping the process kills it.
    drop(nodes.remove(0));
    fs::remove_dir_all(&first.dir).expect("the first server's disk is lost");

    let client = second.client(&[second, third], token);
    let urls = [second.url(), third.url()];
    let worker = ReleasedWorker::start(&released, &urls, Some(&second.dir.join("ca.pem")), token);
    for record in &records {
        record.verify(&client).await;
    }
    worker.stop().await;
    plugin.verify(&client).await;
}

fn upgrade(host: &Host<'_>, node: &mut Running) {
    node.stop();
    *node = host.serve(START);
    // A worker node that no server answered at its start asks again in the background.
    until("the certificate is renewed", || handshake(host, ENVOY).ok());
}

#[test]
#[ignore = "soak suite: upgrade"]
fn mixed_cluster_issues_p256_certificates_under_the_same_ca() {
    let released = released_binary();
    // Host 0 is the server, and host 1 the worker node.
    for order in [[0, 1], [1, 0]] {
        let Some(lan) = Lan::new(2) else { return };
        let hosts = [0, 1].map(|index| Host::new(&lan, index));
        let mut nodes = tls::start(&released, "--role worker", &hosts[0], &hosts[1]);
        let [first, second] = order;
        upgrade(&hosts[first], &mut nodes[first]);

        // The released node restarts in the mixed cluster. As a worker, it needs a new certificate.
        nodes[second].stop();
        hosts[second].run("rm -f /srv/quorate/credentials");
        nodes[second] = hosts[second].serve(&START.replacen("quorate", &released, 1));
        assert_p256(&hosts[second]);

        upgrade(&hosts[second], &mut nodes[second]);
        for host in &hosts {
            assert_p256(host);
            host.run("cmp saved.pem /srv/quorate/ca.pem");
        }
    }
}
