//! Growing, shrinking and repairing a cluster of real processes under load, and rejected changes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::harness::{
    self, Program, QUORATE, TIMEOUT, TestCluster, advances, assert_mentions, assert_tasks_exist,
    until,
};
use quorate_cli::ports;
use quorate_client::Client;
use quorate_node::NodeConfig;
use quorate_types::{NodeId, TaskId, TaskSpec};
use serde_json::Value;

/// A joining node's config and CLI arguments.
struct JoiningNode {
    file: PathBuf,
    addr: String,
    peer: String,
    url: String,
}

/// Starts three servers, whose commands print JSON.
async fn start(shards: u16) -> TestCluster {
    let mut env = TestCluster::sharded(3, shards).await;
    env.flags = "-o json";
    env
}

/// The entry for `member` in the config file of `node`.
fn entry(env: &TestCluster, node: u64, member: u64) -> String {
    let file = env.dir().join(format!("node-{node}/node.toml"));
    let text = std::fs::read_to_string(file).expect("a config");
    let mut members = text.split("[[member]]").skip(1);
    let entry = members.find(|entry| entry.contains(&format!("id = {member}\n")));
    format!("[[member]]{}\n", entry.expect("a member").trim_end())
}

/// Writes the config of a node that knows one other member.
fn newcomer(env: &TestCluster, id: u64, knows: u64) -> JoiningNode {
    let folder = env.dir().join(format!("node-{id}"));
    std::fs::create_dir_all(&folder).expect("a folder");
    let output = env.run(&format!("node key {}", folder.join("key").display()));
    let key: Value = serde_json::from_str(&output).expect("JSON");
    let peer = key["peer"].as_str().expect("a peer id").to_owned();
    let [listen, api] = [(); 2].map(|()| ports::free().expect("a port"));
    let shards = NodeConfig::read(&env.path("node-1/node.toml")).expect("a config").cluster.shards;
    let seed = entry(env, knows, knows);
    let text = format!(
        "[cluster]\nid = \"local\"\nshards = {shards}\n[node]\nid = {id}\njoin = true\ndata_dir = \"data\"\n\
         key_file = \"key\"\nlisten = \"{listen}\"\n[api]\nlisten = \"{api}\"\n\
         token_file = \"../token\"\n[[member]]\nid = {id}\nname = \"node-{id}\"\n\
         peer = \"{peer}\"\naddress = \"{listen}\"\n{seed}"
    );
    let file = folder.join("node.toml");
    std::fs::write(&file, text).expect("writable");
    JoiningNode { file, addr: format!("{id}@{listen}"), peer, url: format!("http://{api}") }
}

fn start_newcomer(env: &mut TestCluster, new: &JoiningNode) {
    let file = new.file.display().to_string();
    let arguments = ["node", "run", "-f", &file, "-o", "json"];
    let log = new.file.with_file_name("log.jsonl");
    env.joined.push(Program::start(&arguments, log, &[]));
    env.targets.push(new.url.clone());
}

/// Adds a node to the cluster and starts it.
fn join(env: &mut TestCluster, id: u64) {
    let new = newcomer(env, id, 1);
    env.run(&format!("cluster member add {} --peer {}", new.addr, new.peer));
    start_newcomer(env, &new);
}

/// Adds these nodes as additional voters.
async fn grow(env: &mut TestCluster, new: &[u64]) {
    new.iter().for_each(|id| join(env, *id));
    let all: Vec<u64> = (1..=*new.last().expect("some")).collect();
    let named = all.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    env.run(&format!("cluster voters set {named}"));
    until_voters(env, &all, &all).await;
}

async fn until_cluster(env: &TestCluster, what: &str, mut poll: impl AsyncFnMut(&Client) -> bool) {
    let client = env.connect();
    // Each leader move needs ten quiet seconds, which are rare on a busy machine.
    let deadline = Instant::now() + 3 * TIMEOUT;
    while !poll(&client).await {
        assert!(Instant::now() < deadline, "{what}: {}", env.try_run("cluster status").1);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until these nodes report these voters and have the leader's state.
async fn until_voters(env: &TestCluster, nodes: &[u64], voters: &[u64]) {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let (nodes, voters) = (ids(nodes), ids(voters));
    until_cluster(env, "the voters", async |client| {
        let Ok(views) = client.cluster().await else { return false };
        nodes.iter().all(|node| {
            let view = views.iter().find(|view| view.node == *node);
            view.is_some_and(|view| view.groups.iter().all(|group| group.voters == voters))
        })
    })
    .await;
}

/// State shared with the submitter.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    acked: AtomicU64,
}

/// Submits until stopped. Returns the acknowledged tasks and the longest latency.
async fn submit(client: Client, load: Arc<Load>) -> (Vec<TaskId>, Duration) {
    let (mut acked, mut longest) = (Vec::new(), Duration::ZERO);
    while !load.stop.load(Ordering::Relaxed) {
        let number = acked.len();
        let key = Some(format!("task-{number}"));
        let spec = TaskSpec { idempotency_key: key, ..TaskSpec::default() };
        let since = Instant::now();
        acked.push(client.submit(spec).await.expect("some node serves").id);
        load.acked.fetch_add(1, Ordering::Relaxed);
        longest = longest.max(since.elapsed());
    }
    (acked, longest)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn cluster_grows_to_seven_and_shrinks_to_three_under_load() {
    let mut env = start(1).await;
    let load = Arc::new(Load::default());
    let submitting = tokio::spawn(submit(env.connect(), Arc::clone(&load)));
    grow(&mut env, &[4, 5]).await;
    grow(&mut env, &[6, 7]).await;
    env.run("cluster leader transfer --to 7");
    env.run("cluster leader transfer --to 2");
    // The leader is among the removed voters, so it transfers leadership.
    env.run("cluster voters set 1,3,5");
    until_voters(&env, &[1, 2, 3, 4, 5, 6, 7], &[1, 3, 5]).await;
    for node in [2, 4, 6, 7] {
        env.run(&format!("cluster member remove {node}"));
    }
    until_voters(&env, &[1, 3, 5], &[1, 3, 5]).await;
    advances("tasks on the remaining voters", &load.acked, 101).await;
    load.stop.store(true, Ordering::Relaxed);
    let (acked, longest) = submitting.await.expect("the submitter finishes");
    println!("{} tasks acknowledged, the longest wait {longest:?}", acked.len());
    assert!(acked.len() > 100, "{} tasks", acked.len());
    let client = env.at(0);
    assert_tasks_exist(&client, &acked).await;
    let members = client.members().await.expect("a reply");
    assert_eq!(members.iter().map(|member| member.node.0).collect::<Vec<_>>(), [1, 3, 5]);
    assert_eq!(until("a removed server exits", || env.exit_status(1)).code(), Some(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_member_votes_and_survives_restart() {
    let mut env = start(1).await;
    let load = Arc::new(Load::default());
    let submitting = tokio::spawn(submit(env.connect(), Arc::clone(&load)));
    env.kill_node(1).expect("a live node");
    let new = newcomer(&env, 4, 3);
    start_newcomer(&mut env, &new);
    env.run(&format!("cluster member replace 2 {} --peer {}", new.addr, new.peer));
    until_voters(&env, &[1, 3, 4], &[1, 3, 4]).await;
    // The new node votes: with another voter down, every commit needs it.
    env.kill_node(0).expect("a live node");
    let before = load.acked.load(Ordering::Relaxed);
    // The submission in flight may have been committed before the kill.
    let more = async |_: &Client| load.acked.load(Ordering::Relaxed) > before + 1;
    until_cluster(&env, "an acknowledgement of the two that are left", more).await;
    load.stop.store(true, Ordering::Relaxed);
    let (acked, longest) = submitting.await.expect("the submitter finishes");
    println!("{} tasks acknowledged, the longest wait {longest:?}", acked.len());
    // Every node restarts with its original config file.
    env.joined.clear();
    env.kill_node(2).expect("a live node");
    env.targets.truncate(3);
    start_newcomer(&mut env, &new);
    env.start_node(2).expect("spawned");
    until_cluster(&env, "a leader", async |client| client.ready().await.is_ok()).await;
    assert_tasks_exist(&env.connect(), &acked).await;
    env.exits(&format!("cluster member add {} --peer {}", "2@127.0.0.1:1", new.peer), 4, &[]);
}

/// Writes a wrapper around `quorate` that needs over six seconds to list all blob folders in turn.
#[cfg(target_os = "linux")]
fn with_slow_listings(dir: &Path) -> PathBuf {
    use std::os::unix::fs::PermissionsExt as _;

    let source = harness::write_file(dir, "slow.c", include_bytes!("slow_listings.c"));
    let library = format!("{source}.so");
    let built = Command::new("cc").args(["-shared", "-fPIC", &source, "-o", &library]).status();
    assert!(built.expect("a C compiler").success());

    let script = format!("#!/bin/sh\nLD_PRELOAD='{library}' exec '{}' \"$@\"\n", QUORATE.as_str());
    let program = harness::write_file(dir, "quorate-slow", script.as_bytes());
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).expect("a file");
    program.into()
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn member_is_replaced_beside_compactions_on_slow_disks() {
    let tools = tempfile::tempdir().expect("a folder");
    let program = with_slow_listings(tools.path());
    let create = |dir: &Path| harness::create_cluster_of(&program, &harness::cluster_spec(dir, 3));
    let mut env = TestCluster::launch(create).await;
    env.flags = "-o json";
    let blob = env.client.put_blob("pending".into()).await.expect("stored").sha256;

    let client = env.at(0);
    let compactions = tokio::spawn(async move { while client.compact().await.is_ok() {} });
    let new = newcomer(&env, 4, 3);
    start_newcomer(&mut env, &new);
    // The command has no time limit of its own, and each handover takes half a minute on these disks.
    env.run(&format!("cluster member replace 2 {} --peer {} --timeout 4m", new.addr, new.peer));
    compactions.abort();

    until_voters(&env, &[1, 3, 4], &[1, 3, 4]).await;
    assert_eq!(env.at(0).get_blob(blob).await.expect("kept"), "pending");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn node_rejoins_by_config_after_all_peers_were_replaced() {
    let mut env = start(1).await;
    env.kill_node(0).expect("a live node");
    for (old, id, knows) in [(2, 4, 3), (3, 5, 4)] {
        let new = newcomer(&env, id, knows);
        start_newcomer(&mut env, &new);
        env.run(&format!("cluster member replace {old} {} --peer {}", new.addr, new.peer));
    }
    env.targets.drain(..3);
    until_voters(&env, &[4, 5], &[1, 4, 5]).await;
    env.kill_node(1).expect("a live node");
    env.kill_node(2).expect("a live node");
    // The operator of node 1 adds a member to its config file.
    let file = env.dir().join("node-1/node.toml");
    let known = std::fs::read_to_string(&file).expect("a config");
    std::fs::write(&file, known + "\n" + &entry(&env, 5, 5)).expect("writable");
    env.start_node(0).expect("spawned");
    env.wait_ready(0, TIMEOUT).await.expect("the node has rejoined");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn cluster_recovers_from_one_survivor() {
    let mut env = start(2).await;
    let file = env.dir().join("node-1/node.toml").display().to_string();
    let recover = format!("cluster recover -f {file}");
    env.exits(&recover, 4, &["in use by another process"]);
    let client = env.connect();
    client.put_blob(vec![3; 100_000].into()).await.expect("stored");
    let mut acked = Vec::new();
    for number in 0..200 {
        let key = Some(format!("task-{number}"));
        let spec = TaskSpec { idempotency_key: key, ..TaskSpec::default() };
        acked.push(client.submit(spec).await.expect("a reply").id);
    }
    // The survivor holds every acknowledged task.
    until_cluster(&env, "one state", async |client| {
        let Ok(views) = client.cluster().await else { return false };
        let states = |view: &quorate_types::view::NodeView| {
            view.groups.iter().map(|group| group.applied_index).collect::<Vec<_>>()
        };
        views.len() == 3 && views.iter().all(|view| states(view) == states(&views[0]))
    })
    .await;
    for at in 0..3 {
        env.kill_node(at).expect("a live node");
    }
    let data = |node: u64| env.dir().join(format!("node-{node}/data"));
    std::fs::remove_dir_all(data(2)).expect("I/O");
    // The third node should have been destroyed, but returns later.
    let stands = ["g0", "g1", "g2", "n1,n2,n3", "nothing was changed", "--accept-loss"];
    let (code, output) = harness::quorate(&recover, &[], "");
    assert_eq!(code, Some(4), "{output}");
    assert_mentions(&output, &stands);
    let started = env.run(&format!("{recover} --accept-loss"));
    assert!(
        started.contains("No other node of the previous generation may vote again"),
        "{started}"
    );
    assert!(data(1).with_extension("era-0").join("identity").exists(), "the old directory is kept");
    // Simulate a recovery interrupted between the two renames.
    std::fs::rename(data(1), data(1).with_extension("recovered")).expect("I/O");
    let interrupted = "an interrupted `quorate cluster recover` has left";
    env.exits(&format!("node run -f {file}"), 1, &[interrupted]);
    env.run(&format!("{recover} --accept-loss"));
    env.exits(&format!("{recover} --accept-loss"), 4, &["only voter", "quorate node run"]);

    env.targets.truncate(1);
    env.start_node(0).expect("spawned");
    env.wait_ready(0, TIMEOUT).await.expect("the survivor responds");
    assert_tasks_exist(&env.connect(), &acked).await;
    let more = env.connect().submit(TaskSpec::default()).await.expect("a reply").id;
    assert!(acked.iter().all(|task| *task != more), "IDs are not reused");
    acked.push(more);
    env.exits("cluster member add 3@127.0.0.1:1 --peer x", 2, &[]);
    let known = newcomer(&env, 3, 1);
    env.exits(
        &format!("cluster member add {} --peer {}", known.addr, known.peer),
        4,
        &["already used", "n4"],
    );
    join(&mut env, 4);
    join(&mut env, 5);
    env.run("cluster voters set 1,4,5");
    until_voters(&env, &[1, 4, 5], &[1, 4, 5]).await;

    // A node of the previous generation returns and is rejected.
    env.start_node(2).expect("spawned");
    let log = env.log_file(2).to_owned();
    until("it ends", || env.exit_status(2));
    let output = std::fs::read_to_string(&log).expect("a log");
    let reported =
        ["error: ", "belongs to generation 0", "recovered as generation 1:", "cluster member add"];
    assert_mentions(&output, &reported);
    // The new voters serve all the data without the survivor.
    env.kill_node(0).expect("a live node");
    assert_tasks_exist(&env.connect(), &acked).await;
    env.connect().submit(TaskSpec::default()).await.expect("replies");
}

/// The number of groups that each of the first three nodes reports leading.
async fn led(client: &Client) -> Vec<usize> {
    let views = client.cluster().await.unwrap_or_default();
    let count = |view: &quorate_types::view::NodeView| {
        view.groups.iter().filter(|group| group.leader == Some(view.node)).count()
    };
    views.iter().map(count).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn group_leaders_rebalance_automatically() {
    let mut env = start(2).await;
    let load = Arc::new(Load::default());
    let submitting = tokio::spawn(submit(env.connect(), Arc::clone(&load)));
    let even = async |client: &Client| led(client).await == [1, 1, 1];
    until_cluster(&env, "one each", even).await;
    // A killed node's group moves to another node, and it leads one again after its restart.
    env.kill_node(1).expect("a live node");
    let taken = async |client: &Client| led(client).await.iter().sum::<usize>() == 3;
    until_cluster(&env, "three led by two", taken).await;
    env.start_node(1).expect("spawned");
    until_cluster(&env, "one each", even).await;
    load.stop.store(true, Ordering::Relaxed);
    let (acked, longest) = submitting.await.expect("the submitter finishes");
    println!("{} tasks acknowledged, the longest wait {longest:?}", acked.len());
    assert_tasks_exist(&env.connect(), &acked).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn membership_changes_with_per_shard_leaders() {
    let mut env = start(2).await;
    // Each group is led by another node.
    for (group, leader) in [(0, 1), (1, 2), (2, 3)] {
        env.run(&format!("cluster leader transfer --group {group} --to {leader}"));
    }
    let load = Arc::new(Load::default());
    let submitting = tokio::spawn(submit(env.connect(), Arc::clone(&load)));
    grow(&mut env, &[4, 5]).await;
    env.exits("cluster member remove 2", 4, &["votes in group", "set the voters without it"]);
    // The node is still a voter of one shard.
    env.run("cluster voters set 1,3,4 --group 0");
    env.run("cluster voters set 1,3,4 --group 1");
    env.exits("cluster member remove 2", 4, &["votes in group g2"]);
    env.run("cluster voters set 1,3,4 --group 2");
    env.run("cluster member remove 2");
    env.kill_node(1).expect("a live node");
    // Replace a dead node in every group.
    env.kill_node(2).expect("a live node");
    let new = newcomer(&env, 6, 1);
    start_newcomer(&mut env, &new);
    env.run(&format!("cluster member replace 3 {} --peer {}", new.addr, new.peer));
    until_voters(&env, &[1, 4, 6], &[1, 4, 6]).await;
    advances("tasks on the new voters", &load.acked, 51).await;
    load.stop.store(true, Ordering::Relaxed);
    let (acked, longest) = submitting.await.expect("the submitter finishes");
    println!("{} tasks acknowledged, the longest wait {longest:?}", acked.len());
    assert!(acked.len() > 50, "{} tasks", acked.len());
    // The new voters form a quorum with all the data in every group.
    env.kill_node(0).expect("a live node");
    assert_tasks_exist(&env.connect(), &acked).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_membership_changes_are_rejected_with_next_step() {
    let mut env = start(1).await;
    env.exits("cluster voters set 1,2", 2, &["odd number"]);
    env.exits("cluster voters set 1,2,9", 4, &["n9 is not a member"]);
    env.exits("cluster member remove 3", 4, &["votes in group", "set the voters without it"]);
    env.exits("cluster member remove 9", 3, &["n9"]);
    env.exits("cluster member add 4@nowhere --peer x", 2, &["HOST:PORT"]);
    env.exits("cluster member add 4@127.0.0.1:9 --peer 12D3KooW", 2, &["quorate node key"]);
    let new = newcomer(&env, 4, 1);
    env.exits(
        &format!("cluster member add 3@127.0.0.1:9 --peer {}", new.peer),
        4,
        &["a different key needs a new node id", "n4"],
    );
    env.run(&format!("cluster member add {} --peer {}", new.addr, new.peer));
    env.run(&format!("cluster member add {} --peer {}", new.addr, new.peer));
    env.exits("cluster voters set 1,2,3,4", 2, &["odd number"]);
    env.exits("cluster leader transfer --to 4", 4, &["not a voter"]);
    // No command can remove the last voter.
    env.run("cluster voters set 1");
    env.exits("cluster member remove 1", 4, &["votes in group"]);
    env.run("cluster voters set 1,2,3");
    // IDs are never reused.
    env.run("cluster member remove 4");
    env.exits(
        &format!("cluster member add {} --peer {}", new.addr, new.peer),
        4,
        &["already used", "n5"],
    );
    // The member list shows an unresponsive member.
    env.kill_node(2).expect("a live node");
    until_cluster(&env, "the unresponsive member is shown", async |_| shows_unresponsive(&env))
        .await;
    for node in ["node-1", "node-2"] {
        let log = env.dir().join(node).join("log.jsonl");
        let log = std::fs::read_to_string(log).expect("a log");
        assert!(!log.contains("HeartbeatWorker"), "logged once, not per heartbeat: {log}");
    }
    env.run("cluster status");
    env.exits("cluster leader transfer --to 3", 4, &["n3 is not connected", "name a voter"]);
}

fn shows_unresponsive(env: &TestCluster) -> bool {
    let output = Command::new(QUORATE)
        .args(["cluster", "status", "-o", "table"])
        .env("QUORATE_URL", env.targets[0].clone())
        .env("QUORATE_TOKEN", env.token())
        .output()
        .expect("spawned");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    printed.lines().any(|line| line.starts_with("n3") && line.contains("no answer"))
}

#[test]
fn key_file_is_never_overwritten() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("key");
    let print = |file: &Path| {
        let output = Command::new(QUORATE).args(["node", "key"]).arg(file).output();
        String::from_utf8(output.expect("spawned").stdout).expect("text")
    };
    let first = print(&file);
    assert!(first.starts_with("12D3KooW"), "{first}");
    assert_eq!(print(&file), first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_admitted_under_wrong_id_is_rejected() {
    let mut env = start(1).await;
    let new = newcomer(&env, 5, 1);
    let mistyped = new.addr.replace("5@", "4@");
    env.run(&format!("cluster member add {mistyped} --peer {}", new.peer));
    start_newcomer(&mut env, &new);
    assert!(!env.joined[0].end().success());
    let output = std::fs::read_to_string(new.file.with_file_name("log.jsonl")).expect("a log");
    assert!(
        output.contains("admitted as node n4") && output.contains("member remove 4"),
        "{output}"
    );
    // The suggested command works.
    env.targets.pop();
    env.run("cluster member remove 4");
    env.run(&format!("cluster member add {} --peer {}", new.addr, new.peer));
    std::fs::remove_dir_all(new.file.with_file_name("data")).expect("I/O");
    start_newcomer(&mut env, &new);
    until_voters(&env, &[1, 2, 3, 5], &[1, 2, 3]).await;
}
