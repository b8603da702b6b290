//! Backing up a live cluster, and restoring from the backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::harness::{TIMEOUT, TestCluster, assert_mentions, assert_tasks_exist, start_all, until};
use quorate_client::Client;
use quorate_node::storage::inspect_backup;
use quorate_types::kv::{KvWatch, Revision, WatchTarget};
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency;
use quorate_types::{Payload, TaskId, TaskSpec, Token};
use serde_json::Value;

fn backup(env: &TestCluster, name: &str) -> PathBuf {
    let file = env.path(name);
    env.run(&format!("cluster backup {}", file.display()));
    file
}

fn spec(number: usize) -> TaskSpec {
    let capabilities = vec!["nobody".to_owned()];
    let key = Some(format!("task-{number}"));
    TaskSpec { capabilities, idempotency_key: key, ..TaskSpec::default() }
}

async fn submit(client: Client, stop: Arc<AtomicBool>) -> Vec<TaskId> {
    let mut acked = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        acked.push(client.submit(spec(acked.len())).await.expect("a reply").id);
    }
    acked
}

#[tokio::test(flavor = "multi_thread")]
async fn live_backup_is_complete_or_rejected() {
    let env = TestCluster::sharded(3, 2).await;
    let client = env.connect();
    let stored = client.put_blob(vec![5; 3_000_000].into()).await.expect("stored");
    let input = Payload::Blob { digest: stored.sha256, size: stored.size };
    client.submit(TaskSpec { input, ..spec(1_000_000) }).await.expect("a reply");
    let stop = Arc::new(AtomicBool::new(false));
    let submitting = tokio::spawn(submit(env.connect(), Arc::clone(&stop)));
    let file = backup(&env, "first");
    stop.store(true, Ordering::Relaxed);
    submitting.await.expect("the submitter finishes");

    let output = env.run(&format!("storage verify {}", file.display()));
    assert_mentions(
        &output,
        &["group g0", "group g1", "group g2", "all 3 of 2 shards", "1, each matching"],
    );
    // Only a complete backup gets its final name, and no file is overwritten.
    let names = fs::read_dir(env.dir()).expect("I/O");
    let parts = names.filter(|name| {
        let name = name.as_ref().expect("readable").file_name();
        name.to_string_lossy().ends_with(".part")
    });
    assert_eq!(parts.count(), 0, "no temporary file remains");
    let again = format!("cluster backup {}", file.display());
    env.exits(&again, 4, &["will not be overwritten", "another file"]);

    let bare = env.path("bare");
    env.run(&format!("cluster backup {} --without-blobs", bare.display()));
    let output = env.run(&format!("storage verify {}", bare.display()));
    assert!(output.contains("1 were left out"), "{output}");
    let size = |file: &Path| fs::metadata(file).expect("present").len();
    assert!(size(&bare) < 3_000_000 && size(&file) > 3_000_000);

    let whole = fs::read(&file).expect("present");
    fs::write(&file, &whole[..whole.len() / 2]).expect("I/O");
    let verify = format!("storage verify {}", file.display());
    env.exits(&verify, 7, &["is truncated", "quorate cluster backup"]);
    let mut corrupt = whole.clone();
    corrupt[whole.len() / 2] ^= 1;
    fs::write(&file, corrupt).expect("I/O");
    env.exits(&verify, 7, &["corrupt at byte"]);
    fs::write(&file, "something else").expect("I/O");
    env.exits(&verify, 2, &["not a Quorate backup"]);
    env.exits("storage verify /nowhere/at/all", 3, &[]);
}

const NAMESPACE: &str = "default";
const KEYS: [&str; 4] = ["app/one", "other/one", "third/one", "fourth/one"];

/// Writes this value to every key and takes a lock. Returns its token and the last revision.
async fn write(client: &Client, value: &str) -> (Token, Revision) {
    let link = client.connect_stream().await.expect("connected");
    let mut last = Revision::default();
    for key in KEYS {
        (last, _) = link.put(NAMESPACE, key, value.into()).await.expect("put");
    }
    let guard = link.lock(NAMESPACE, "app/lock", TIMEOUT).await.expect("free");
    let token = guard.token();
    guard.release().await.expect("released");
    (token, last)
}

async fn assert_all_have(client: &Client, value: &str) {
    let link = client.connect_stream().await.expect("connected");
    for key in KEYS {
        let (found, _) = link.get(NAMESPACE, key, Consistency::Linearizable).await.expect("read");
        assert_eq!(found.expect("stored").value, value.into(), "{key}");
    }
}

fn config_file(env: &TestCluster, node: u64) -> String {
    env.path(&format!("node-{node}/node.toml")).display().to_string()
}

fn data(env: &TestCluster, node: u64) -> PathBuf {
    env.path(&format!("node-{node}/data"))
}

fn restore(env: &TestCluster, node: u64, file: &Path, rest: &str) -> String {
    format!("cluster restore {} -f {} {rest}", file.display(), config_file(env, node))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn restore_in_place_never_reuses_tokens_or_revisions() {
    let mut env = TestCluster::sharded(3, 2).await;
    let client = env.connect();
    let stored = client.put_blob(vec![5; 300_000].into()).await.expect("stored");
    let input = Payload::Blob { digest: stored.sha256, size: stored.size };
    let mut acked = vec![client.submit(TaskSpec { input, ..spec(0) }).await.expect("served").id];
    for number in 1..50 {
        acked.push(client.submit(spec(number)).await.expect("a reply").id);
    }
    write(&client, "then").await;
    let file = backup(&env, "then.backup");
    // A restore discards the writes after the backup.
    let later = client.submit(spec(99)).await.expect("a reply").id;
    let (fence, seen) = write(&client, "later").await;

    env.exits(&restore(&env, 1, &file, ""), 4, &["in use by another process"]);
    env.stop(TIMEOUT);
    let over = ["is not empty", "node n1 of `local`, generation 0", "mv "];
    env.exits(&restore(&env, 1, &file, ""), 4, &over);
    for node in 1..=3 {
        fs::rename(data(&env, node), data(&env, node).with_extension("before")).expect("I/O");
    }
    let other = env.path("other.toml");
    let text = fs::read_to_string(config_file(&env, 1)).expect("a config");
    fs::write(&other, text.replace("shards = 2", "shards = 3")).expect("I/O");
    let wrong = format!("cluster restore {} -f {}", file.display(), other.display());
    env.exits(&wrong, 4, &["the backup has 2 shards", "set `shards = 2`"]);
    let cut = env.path("cut");
    let whole = fs::read(&file).expect("present");
    fs::write(&cut, &whole[..whole.len() - 100]).expect("I/O");
    env.exits(&restore(&env, 1, &cut, ""), 7, &["is truncated", "quorate cluster backup"]);
    let strange = "--generation 4:000000000000000000000000000000ab";
    env.exits(&restore(&env, 1, &file, strange), 2, &["does not follow the backup's generation 0"]);
    assert!(!data(&env, 1).exists(), "a rejected restore leaves no files");

    let output = env.run(&restore(&env, 1, &file, "-o json"));
    let started: Value = serde_json::from_str(&output).expect("JSON");
    let generation = started["era"].as_str().expect("a generation").to_owned();
    // The mark identifies the backup, so another backup's generation is rejected.
    let (number, mark) = generation.split_once(':').expect("a number and a mark");
    let first = if mark.starts_with('0') { '1' } else { '0' };
    let other = format!("--generation {number}:{first}{}", &mark[1..]);
    env.exits(&restore(&env, 2, &file, &other), 4, &["restored from a different backup"]);
    for node in [2, 3] {
        let output = env.run(&restore(&env, node, &file, &format!("--generation {generation}")));
        assert!(output.contains(&generation), "{output}");
        let verify = format!("storage verify {}", data(&env, node).display());
        assert!(env.run(&verify).contains("1 with 300000 bytes"));
    }
    start_all(&mut env).await;
    let client = env.connect();
    assert_all_have(&client, "then").await;
    assert_tasks_exist(&client, &acked).await;
    let gone = client
        .task(later, Consistency::Linearizable)
        .await
        .expect_err("the task is newer than the backup");
    assert_eq!(gone.kind(), Some(ProblemKind::NotFound));
    client.get_blob(stored.sha256).await.expect("restored with its task");
    // Tokens and revisions issued after the backup are not issued again.
    let link = client.connect_stream().await.expect("connected");
    let subject = WatchTarget::Prefix("app/".to_owned());
    let watch = KvWatch { namespace: NAMESPACE.to_owned(), subject, after: Some(seen) };
    let mut changes = link.watch(watch).await.expect("a reply");
    let lost = changes.next().await.expect("a response").expect_err("the watch reports a gap");
    assert_eq!(lost.kind(), Some(ProblemKind::Compacted));
    let (now, revision) = write(&client, "now").await;
    assert!(now > fence && revision > seen);
    assert!(client.submit(spec(100)).await.expect("a reply").id.sequence() > later.sequence());
    env.run("cluster status");

    // A member returns with its old data directory.
    env.kill_node(2).expect("a live node");
    fs::rename(data(&env, 3), data(&env, 3).with_extension("now")).expect("I/O");
    fs::rename(data(&env, 3).with_extension("before"), data(&env, 3)).expect("I/O");
    env.start_node(2).expect("spawned");
    let log = env.log_file(2).to_owned();
    until("the node is rejected", || {
        let output = fs::read_to_string(&log).expect("a log");
        let reported = ["error: ", "belongs to generation 0", &generation, "cluster member add"];
        reported.iter().all(|fragments| output.contains(fragments)).then_some(())
    });
    env.kill_node(2).ok();
    fs::rename(data(&env, 3), data(&env, 3).with_extension("before")).expect("I/O");
    fs::rename(data(&env, 3).with_extension("now"), data(&env, 3)).expect("I/O");
    env.start_node(2).expect("spawned");
    env.wait_all_ready(TIMEOUT).await.expect("the node restarts from its own directory");
    assert_all_have(&client, "now").await;
    backup(&env, "now.backup");
}

#[tokio::test(flavor = "multi_thread")]
async fn running_cluster_rejects_restored_node() {
    let mut env = TestCluster::sharded(3, 1).await;
    let client = env.connect();
    client.submit(spec(1_000_000)).await.expect("a reply");
    let file = backup(&env, "older");
    let later = client.submit(spec(1_000_001)).await.expect("a reply").id;
    env.kill_node(2).expect("a live node");
    fs::rename(data(&env, 3), data(&env, 3).with_extension("lost")).expect("I/O");
    let advice =
        ["must not overwrite a live cluster", "quorate cluster member replace 3 NEW@ADDRESS"];
    env.exits(&restore(&env, 3, &file, ""), 4, &advice);
    // The restore trusts a generation that matches the backup, but the running cluster does not.
    let digest = inspect_backup(&file).expect("a backup").digest.to_string();
    let generation = format!("1:{}00000000000000ab", &digest[..16]);
    env.run(&restore(&env, 3, &file, &format!("--generation {generation}")));

    let stop = Arc::new(AtomicBool::new(false));
    let submitting = tokio::spawn(submit(env.connect(), Arc::clone(&stop)));
    env.start_node(2).expect("spawned");
    let log = env.log_file(2).to_owned();
    until("the node is rejected", || {
        let output = fs::read_to_string(&log).expect("a log");
        let reported = [
            "error: ",
            &format!("belongs to generation {generation}"),
            "node n1 in generation 0",
            advice[1],
        ];
        reported.iter().all(|fragments| output.contains(fragments)).then_some(())
    });
    env.kill_node(2).ok();
    client.submit(spec(1_000_002)).await.expect("the others serve");
    stop.store(true, Ordering::Relaxed);
    let acked = submitting.await.expect("the submitter finishes");
    assert!(!acked.is_empty());
    assert_tasks_exist(&client, &[acked, vec![later]].concat()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_does_not_reuse_node_ids() {
    let mut env = TestCluster::sharded(1, 1).await;
    let peer = quorate_types::member::peer_of_key(&quorate_types::Digest::of(b"a key"));
    let add = format!("cluster member add 2@127.0.0.1:9 --peer {peer}");
    env.run(&add);
    let file = backup(&env, "two.backup");
    env.stop(TIMEOUT);
    fs::remove_dir_all(data(&env, 1)).expect("I/O");
    env.run(&restore(&env, 1, &file, ""));
    start_all(&mut env).await;
    env.exits(&add, 4, &[]);
}
