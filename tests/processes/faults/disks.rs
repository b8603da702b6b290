//! Disk faults under real nodes: power loss, failed or lying syncs, full disks, bit rot and
//! restored old directories. Acknowledged data survives, or the node reports the specific fault.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::council::decisions::{decided, motion};
use crate::harness::{
    self, QUORATE, TIMEOUT, TestCluster, agent, cluster_spec, create_cluster, create_cluster_of,
    create_sharded_cluster, log_lines, metric, scale, start_all, until, until_async,
};
use crate::mounts::{FaultyBinary, Mount, need, signal};
use quorate_cli::local::LocalCluster;
use quorate_client::{Client, StreamSession};
use quorate_types::council::Proposal;
use quorate_types::kv::Value;
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency;
use quorate_types::view::NodeView;
use quorate_types::{Payload, TaskId, TaskSpec};
use tokio::task::JoinSet;

/// Concurrent writers during a power cut, each with its own keys.
const WRITERS: usize = 8;

fn cluster(dir: &Path, nodes: u8, program: &Path) -> LocalCluster {
    create_cluster_of(program, &cluster_spec(dir, nodes))
}

fn client(cluster: &LocalCluster) -> Client {
    harness::client(cluster.urls(), cluster.token())
}

/// A client for requests that the node is expected to refuse until they time out.
fn short_timeout_client(urls: Vec<String>, token: &str) -> Client {
    harness::client_with_timeout(urls, token, Duration::from_secs(3))
}

fn spec(bytes: usize) -> TaskSpec {
    let input = Payload::Inline(vec![b'x'; bytes].into());
    TaskSpec { capabilities: vec!["nobody".to_owned()], input, ..TaskSpec::default() }
}

/// Batches of 16 tasks in one phase of a test.
const BATCHES: usize = 8;

/// Submits this many batches, one after another, and records the acknowledged tasks.
async fn submit(client: &Client, batches: usize, acked: &mut Vec<TaskId>) {
    for _batch in 0..batches {
        let answers = client.submit_many((0..16).map(|_| spec(200)).collect()).await;
        for answer in answers.expect("the cluster serves") {
            acked.push(answer.expect("the task is valid").id);
        }
    }
}

/// Waits until all three nodes have applied the same entries.
async fn replicated(client: &Client) {
    let applied = |view: &NodeView| -> Vec<_> {
        view.groups.iter().map(|group| group.applied_index).collect()
    };
    let equal = async || {
        let views = client.cluster().await.ok()?;
        let equal = views.iter().all(|view| applied(view) == applied(&views[0]));
        (views.len() == 3 && equal).then_some(())
    };
    until_async("replication to every node", equal).await;
}

/// The newest version of each key that was acknowledged, with its value.
type Puts = Arc<Mutex<BTreeMap<String, (u64, String)>>>;

/// Writes this writer's keys repeatedly until the task is aborted.
async fn put(link: StreamSession, writer: usize, boot: u64, puts: Puts) {
    for nth in 0.. {
        let (key, value) = (format!("power/{writer}.{}", nth % 16), format!("{boot}.{nth}"));
        // A failed put may have been applied, but was not acknowledged.
        if let Ok((_revision, version)) = link.put("default", &key, value.as_str().into()).await {
            puts.lock().insert(key, (version, value));
        }
    }
}

/// The number of keys last written during this boot.
fn put_in(boot: u64, puts: &Puts) -> usize {
    let (puts, begins) = (puts.lock(), format!("{boot}."));
    puts.values().filter(|(_version, value)| value.starts_with(&begins)).count()
}

/// Asserts that every key has its acknowledged version or a newer one.
async fn assert_keys_survived(client: &Client, puts: &Puts) {
    let link = client.connect_stream().await.expect("a reply");
    let puts = puts.lock().clone();
    for (key, (version, value)) in puts {
        let (record, _as_of) =
            link.get("default", &key, Consistency::Linearizable).await.expect("a reply");
        let record = record.unwrap_or_else(|| panic!("{key} was acknowledged and is gone"));
        assert!(record.version >= version, "{key}: {version} was acknowledged, got {record:?}");
        if record.version == version {
            assert_eq!(record.value, Value::from(value.as_str()), "{key} at {version}");
        }
    }
}

async fn assert_all_there(client: &Client, acked: &[TaskId]) {
    for task in acked {
        let read = client.task(*task, Consistency::Linearizable).await;
        assert!(read.is_ok(), "{task} was acknowledged: {:?}", read.err());
    }
}

async fn ready(cluster: &mut LocalCluster) {
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
}

/// Runs `quorate storage …`, and returns its exit code and output.
fn storage(command: &str, dir: &Path) -> (Option<i32>, String) {
    let dir = dir.to_str().expect("UTF-8");
    let output = Command::new(QUORATE).args(["storage", command, dir]).output().expect("spawned");
    let fragments = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&fragments).into_owned())
}

/// Whether a node's log has an error line with all these words.
fn logged_error(log: &Path, fragments: &[&str]) -> bool {
    let lines = fs::read_to_string(log).unwrap_or_default();
    lines.lines().any(|line| fragments.iter().all(|fragment| line.contains(fragment)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_power_cuts_of_all_nodes() {
    let cuts = scale("QUORATE_POWER_CUTS", 2);
    let Some(mut mount) = need("a loop mount", Mount::ext4(600)) else { return };
    let (mut acked, puts) = (Vec::new(), Puts::default());
    for cut in 1..=cuts {
        let mut cluster = cluster(&mount.point, 3, Path::new(QUORATE));
        // Keys and config files are not under test.
        mount.sync();
        start_all(&mut cluster).await;
        let client = client(&cluster);
        assert_all_there(&client, &acked).await;
        assert_keys_survived(&client, &puts).await;
        // The puts continue through the power cut.
        let link = client.connect_stream().await.expect("a reply");
        let mut writing: JoinSet<()> =
            (0..WRITERS).map(|writer| put(link.clone(), writer, cut, Arc::clone(&puts))).collect();
        submit(&client, 2 * BATCHES, &mut acked).await;
        until("keys are written", || (put_in(cut, &puts) > WRITERS).then_some(()));
        // An unsynced marker file proves that the power cut loses data.
        fs::write(mount.point.join("witness"), format!("{cut}")).expect("writable");
        for at in 0..3 {
            signal(cluster.pid(at).expect("a live node"), "STOP");
        }
        let copy = mount.copy_image();
        writing.shutdown().await;
        assert!(put_in(cut, &puts) > WRITERS, "cut {cut}: too few keys were put");
        drop(cluster);
        mount.remount_from(copy);
        let marker = fs::read_to_string(mount.point.join("witness")).unwrap_or_default();
        assert_ne!(marker, cut.to_string(), "unsynced data must be lost");
    }
    let mut cluster = cluster(&mount.point, 3, Path::new(QUORATE));
    start_all(&mut cluster).await;
    assert_all_there(&client(&cluster), &acked).await;
    assert_keys_survived(&client(&cluster), &puts).await;
    cluster.stop(TIMEOUT);
    for node in 1..=3 {
        let (code, output) = storage("verify", &mount.point.join(format!("node-{node}/data")));
        assert_eq!(code, Some(0), "{output}");
    }
    let keys = puts.lock();
    let versions: u64 = keys.values().map(|(version, _)| version).sum();
    println!(
        "{} tasks and {versions} puts acknowledged, {cuts} power cuts, none lost",
        acked.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_sync_stops_node_without_data_loss() {
    let dir = tempfile::tempdir().expect("a folder");
    let Some(tampered) = need("strace", FaultyBinary::new(dir.path(), QUORATE)) else { return };
    let mut cluster = cluster(dir.path(), 1, &tampered.program);
    // Late enough for the node to be serving.
    tampered.inject(1, "fsync,fdatasync:error=EIO:when=60+");
    start_all(&mut cluster).await;
    let client = short_timeout_client(cluster.urls(), cluster.token());
    let mut acked = Vec::new();
    until_async("the node's exit", async || {
        acked.extend(client.submit(spec(100)).await.map(|submitted| submitted.id));
        cluster.all_exited().then_some(())
    })
    .await;
    assert!(!acked.is_empty(), "the node served before the sync failed");
    let output = fs::read_to_string(cluster.log_file(0)).expect("a log");
    assert!(output.contains("error: node failed: a sync in"), "{output}");
    tampered.clear(1);
    drop(cluster);
    let mut cluster = self::cluster(dir.path(), 1, Path::new(QUORATE));
    start_all(&mut cluster).await;
    assert_all_there(&self::client(&cluster), &acked).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn peers_detect_node_whose_disk_faked_syncs() {
    let Some(mut mount) = need("a loop mount", Mount::ext4(300)) else { return };
    let dir = tempfile::tempdir().expect("a folder");
    let Some(tampered) = need("strace", FaultyBinary::new(dir.path(), QUORATE)) else { return };
    let mut cluster = cluster(dir.path(), 3, &tampered.program);
    let file = dir.path().join("node-3/node.toml");
    let text = fs::read_to_string(&file).expect("a config");
    let data = format!("data_dir = \"{}\"", mount.point.join("data").display());
    fs::write(&file, text.replace("data_dir = \"data\"", &data)).expect("writable");
    start_all(&mut cluster).await;
    let client = client(&cluster);
    let mut acked = Vec::new();
    submit(&client, BATCHES, &mut acked).await;
    // After the restart, the first syncs are real and all later ones are faked.
    cluster.kill_node(2).expect("a live node");
    tampered.inject(3, "fsync,fdatasync:retval=0:when=40+");
    cluster.start_node(2).expect("started");
    ready(&mut cluster).await;
    // Each batch needs a sync, so most of these are never made durable.
    submit(&client, 300, &mut acked).await;
    signal(cluster.pid(2).expect("a live node"), "STOP");
    let copy = mount.copy_image();
    signal(cluster.pid(2).expect("a live node"), "KILL");
    cluster.kill_node(2).ok();
    mount.remount_from(copy);
    tampered.clear(3);
    cluster.start_node(2).expect("started");
    let log = cluster.log_file(2).to_owned();
    until("peers reject the node", || {
        logged_error(&log, &["error: ", "is stale: it has boot count", "cluster member replace 3"])
            .then_some(())
    });
    assert_all_there(&client, &acked).await;
}

/// Fills the file system, and returns the filler file.
fn fill(mount: &Mount) -> PathBuf {
    let ballast = mount.point.join("ballast");
    let file = fs::File::create(&ballast).expect("writable");
    let full = std::io::copy(&mut std::io::repeat(7), &mut &file).expect_err("a full disk");
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    ballast
}

/// Uses up the space that a node's log had allocated before its disk filled. It writes a key, because
/// new tasks are refused earlier.
pub(crate) async fn fill_log(url: &str, token: &str) {
    let http = harness::http();
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let put = http.put(format!("{url}/v1/kv/filler")).bearer_auth(token);
        let response = put.body("x".repeat(60_000)).send().await.expect("a response");
        let status = response.status();
        if response.text().await.expect("a body").contains("disk is full") {
            return assert_eq!(status, 429);
        }
        assert!(Instant::now() < deadline, "the log does not fill up: {status}");
    }
}

/// Decisions move from the log to an archive, which needs its own space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn council_resumes_when_full_disks_are_freed() {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(400)) else { return };
    let mut cluster = cluster(&mount.point, 4, Path::new(QUORATE));
    start_all(&mut cluster).await;
    let large =
        |number| Proposal { value: "x".repeat(50_000).as_str().into(), ..motion(1, number) };
    let members: Vec<Client> =
        cluster.urls().into_iter().map(|url| harness::client([url], cluster.token())).collect();
    let before = members[0].decide(&large(0)).await.expect("the disk has space").height;
    let ballast = fill(&mount);
    // The logs still have preallocated space, so the proposal is decided.
    members[0].decide(&large(1)).await.expect("a quorum is up");
    members[0].decide(&large(2)).await.expect("a quorum is up");
    let shown = members[0].council_decisions(before, None, 1, 0).await.expect("a reply");
    assert_eq!(shown.decisions, [], "the disk is full");
    fs::remove_file(&ballast).expect("I/O");
    for (number, member) in (3..).zip(&members) {
        let height = member.decide(&large(number)).await.expect("the disk has space again").height;
        let all = decided(member, height).await;
        assert!((0..=number).all(|one| all.iter().any(|shown| shown.motion == large(one))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn full_disk_rejects_writes_until_freed() {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(100)) else { return };
    let mut cluster = cluster(&mount.point, 1, Path::new(QUORATE));
    start_all(&mut cluster).await;
    let client = client(&cluster);
    let mut acked = vec![client.submit(spec(10)).await.expect("a reply").id];
    let ballast = fill(&mount);
    let is_noticed =
        async || metric(&client, "quorate_disk_free_bytes").await.filter(|it| *it == 0);
    until_async("a full disk", is_noticed).await;
    let refused = client.submit(spec(10)).await.expect_err("no space for new tasks");
    assert_eq!(refused.kind(), Some(ProblemKind::Full), "{refused}");

    // Other writes go on until the log's allocated space is used up.
    fill_log(&cluster.urls()[0], cluster.token()).await;

    // The last node that the client tries is down and gives no reason.
    let of_two = short_timeout_client(
        [cluster.urls(), vec!["http://127.0.0.1:1".to_owned()]].concat(),
        cluster.token(),
    );
    let blob = tokio::time::timeout(TIMEOUT / 2, of_two.put_blob(vec![1; 1 << 20].into())).await;
    let blob = blob.expect("the minute is for a transfer").expect_err("the disk is full");
    assert_eq!(blob.kind(), Some(ProblemKind::Busy), "{blob}");
    assert!(blob.to_string().contains("the disk of n1 is full"), "{blob}");
    assert_all_there(&client, &acked).await;
    fs::remove_file(&ballast).expect("I/O");
    let deadline = Instant::now() + TIMEOUT;
    let submitted = loop {
        match client.submit(spec(60_000)).await {
            Ok(submitted) => break submitted,
            Err(error) => assert!(Instant::now() < deadline, "it was freed: {error}"),
        }
    };
    acked.push(submitted.id);
    client.put_blob(vec![1; 1 << 20].into()).await.expect("the disk has space");
    cluster.kill_node(0).expect("the node kept running");
    cluster.start_node(0).expect("started");
    ready(&mut cluster).await;
    assert_all_there(&client, &acked).await;
}

/// Mounts a small file system for the data directory of each of three nodes, and starts them with
/// one agent each.
async fn cluster_on_own_disks(dir: &Path) -> Option<(Vec<Mount>, LocalCluster)> {
    let agents = (1..=3).map(|node| vec![agent(&format!("echo-{node}"), "dev-echo", 4)]);
    let (mut cluster, mut mounts) = (create_cluster(dir, 3, agents.collect()), Vec::new());
    for node in 1..=3 {
        let mount = need("a tmpfs", Mount::tmpfs(100))?;
        let data = mount.point.join("data");
        fs::create_dir(&data).expect("writable");
        std::os::unix::fs::symlink(data, dir.join(format!("node-{node}/data"))).expect("a link");
        mounts.push(mount);
    }
    start_all(&mut cluster).await;
    Some((mounts, cluster))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn leader_with_full_disk_hands_over_and_says_so() {
    let dir = tempfile::tempdir().expect("a folder");
    let Some((mounts, mut cluster)) = cluster_on_own_disks(dir.path()).await else { return };
    let client = client(&cluster);
    let leader = async || client.cluster().await.ok()?.first()?.groups.first()?.leader;
    let full = until_async("a leader", leader).await;
    let index = usize::try_from(full.0 - 1).expect("an index");
    let at_full = harness::client([cluster.urls().remove(index)], cluster.token());
    let ballast = fill(&mounts[index]);

    // More than a log segment, so the writes go on after the leader has run out of space.
    let (mut acked, mut longest) = (Vec::new(), Duration::ZERO);
    for _batch in 0..40 {
        let started = Instant::now();
        let answers = client.submit_many((0..8).map(|_| spec(60_000)).collect()).await;
        acked.extend(
            answers.expect("two nodes have space").into_iter().map(|it| it.expect("ok").id),
        );
        longest = longest.max(started.elapsed());
    }
    eprintln!("the longest write took {longest:?}");
    assert!(!harness::checks_timing() || longest < Duration::from_secs(2), "{longest:?}");
    let url = format!("{}/readyz", cluster.urls()[index]);
    let health = harness::http().get(url).bearer_auth(cluster.token()).send().await;
    let health = health.expect("the node runs");
    assert_eq!(health.status(), 503);
    assert!(health.text().await.expect("a body").contains("disk is full"));
    assert!(at_full.metrics().await.expect("metrics").contains("\nquorate_disk_full 1\n"));

    // No task waits for the full node's agent, and a client that starts at that node reads on.
    let mut urls = cluster.urls();
    urls.swap(0, index);
    let client = harness::client(urls, cluster.token());
    let echo = TaskSpec { capabilities: vec!["echo".to_owned()], ..TaskSpec::default() };
    for answer in client.submit_many(vec![echo; 24]).await.expect("accepted") {
        let id = answer.expect("valid").id;
        let result = async || client.task(id, Consistency::Linearizable).await.ok()?.task.result;
        until_async("the task completes", result).await;
        let task = client.task(id, Consistency::Linearizable).await.expect("the task").task;
        assert_eq!(task.attempts, 1, "{id}");
    }
    client.put_blob(vec![1; 1 << 20].into()).await.expect("two nodes have space");

    fs::remove_file(&ballast).expect("I/O");
    ready(&mut cluster).await;
    replicated(&client).await;
    assert_all_there(&at_full, &acked).await;
}

fn copy_tree(from: &Path, to: &Path) {
    let copied =
        Command::new("cp").arg("-a").arg(from).arg(to).status().expect("`cp` is installed");
    assert!(copied.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_directory_copy_is_rejected() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = cluster(dir.path(), 3, Path::new(QUORATE));
    start_all(&mut cluster).await;
    let client = client(&cluster);
    let mut acked = Vec::new();
    submit(&client, BATCHES, &mut acked).await;
    // Copy the directory while it is in use, like a machine snapshot.
    let (data, copy) = (dir.path().join("node-2/data"), dir.path().join("copy"));
    signal(cluster.pid(1).expect("a live node"), "STOP");
    copy_tree(&data, &copy);
    signal(cluster.pid(1).expect("a live node"), "CONT");
    submit(&client, BATCHES, &mut acked).await;
    replicated(&client).await;
    // Peers record the end of a node's log before they accept its restart.
    cluster.kill_node(1).expect("the node runs");
    cluster.start_node(1).expect("the node restarts");
    ready(&mut cluster).await;
    cluster.kill_node(1).expect("a live node");
    let newest = dir.path().join("newest");
    fs::rename(&data, &newest).expect("I/O");
    fs::rename(&copy, &data).expect("I/O");
    cluster.start_node(1).expect("started");
    let log = cluster.log_file(1).to_owned();
    until("peers reject the node", || {
        logged_error(&log, &["error: ", "is stale: it has boot count", "cluster member replace 2"])
            .then_some(())
    });
    cluster.kill_node(1).ok();
    fs::remove_dir_all(&data).expect("I/O");
    fs::rename(&newest, &data).expect("I/O");
    cluster.start_node(1).expect("started");
    ready(&mut cluster).await;
    assert_all_there(&client, &acked).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corruption_is_detected_at_startup_and_by_verify() {
    let mut cluster = TestCluster::of(1).await;
    let data = cluster.dir().join("node-1/data");
    let (code, output) = storage("verify", &data);
    assert_eq!(code, Some(4), "a node has it open: {output}");
    assert!(output.contains("in use by another process"), "{output}");
    let mut acked = Vec::new();
    submit(&client(&cluster), BATCHES, &mut acked).await;
    client(&cluster).put_blob(vec![1; 100_000].into()).await.expect("stored");
    cluster.stop(TIMEOUT);
    let (code, output) = storage("verify", &data);
    assert_eq!(code, Some(0), "{output}");
    for fragment in ["log", "group g0", "state digest", "blobs", "1 with 100000 bytes"] {
        assert!(output.contains(fragment), "no `{fragment}` in {output}");
    }
    let (code, output) = storage("inspect", &data);
    assert_eq!(code, Some(0), "{output}");
    for fragment in ["clean", "n1 in term", "segment 1", "live", "boot count"] {
        assert!(output.contains(fragment), "no `{fragment}` in {output}");
    }
    let segment = data.join("log/00000000000000000001.wal");
    let mut bytes = fs::read(&segment).expect("present");
    bytes[4_000] ^= 0x20;
    fs::write(&segment, &bytes).expect("writable");
    let (code, output) = storage("verify", &data);
    assert_eq!(code, Some(7), "{output}");
    assert!(output.contains("log/00000000000000000001.wal` is corrupt at byte"), "{output}");
    let before = fs::read(&segment).expect("present");
    cluster.start().expect("started");
    until("it refuses", || cluster.all_exited().then_some(()));
    let log = cluster.log_file(0).to_owned();
    assert!(logged_error(&log, &["is corrupt at byte", "quorate cluster member replace"]));
    assert_eq!(fs::read(&segment).expect("present"), before, "the file is unchanged");
    assert_eq!(storage("verify", &cluster.dir().join("nowhere")).0, Some(3));
    assert!(!log_lines(&log).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_log_is_repaired_from_peers() {
    rot_is_repaired(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn corrupt_multi_group_log_is_repaired_from_peers() {
    rot_is_repaired(2).await;
}

async fn rot_is_repaired(shards: u16) {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_sharded_cluster(dir.path(), 3, shards, Vec::new());
    start_all(&mut cluster).await;
    let client = client(&cluster);
    let mut acked = Vec::new();
    submit(&client, BATCHES, &mut acked).await;
    replicated(&client).await;
    cluster.kill_node(1).expect("a live node");
    let data = dir.path().join("node-2/data");
    let segment = data.join("log/00000000000000000001.wal");
    let mut bytes = fs::read(&segment).expect("present");
    bytes[5_000..5_600].iter_mut().for_each(|byte| *byte = !*byte);
    fs::write(&segment, &bytes).expect("writable");
    assert_eq!(storage("verify", &data).0, Some(7), "it is damaged");
    // Repair needs every other voter, so the node waits and changes nothing.
    cluster.kill_node(2).expect("a live node");
    cluster.start_node(1).expect("started");
    let log = cluster.log_file(1).to_owned();
    until("the repair waits for a voter", || {
        logged_error(&log, &["waiting for every other voter"]).then_some(())
    });
    assert_eq!(fs::read(&segment).expect("present"), bytes, "nothing is changed until then");
    cluster.start_node(2).expect("started");
    // The remaining node had no quorum; now the repair restores it.
    ready(&mut cluster).await;
    submit(&client, BATCHES, &mut acked).await;
    assert_all_there(&client, &acked).await;
    // The repaired node and one other form a quorum with all the data.
    cluster.kill_node(0).expect("a live node");
    assert_all_there(&client, &acked).await;
    cluster.stop(TIMEOUT);
    let (code, output) = storage("verify", &data);
    assert_eq!(code, Some(0), "{output}");
    // With shards, the system group holds no tasks but must still be listed.
    let groups = output.lines().filter(|line| line.starts_with("group g")).count();
    assert_eq!(groups, if shards == 1 { 1 } else { usize::from(shards) + 1 }, "{output}");
    assert!(logged_error(&log, &["rebuilt the log from the other voters"]), "the repair is logged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn corrupt_snapshot_is_replaced_from_one_peer() {
    let mut cluster = TestCluster::of(3).await;
    let client = client(&cluster);
    let mut acked = Vec::new();
    submit(&client, BATCHES, &mut acked).await;
    // Exceed the 64 MiB of entries that trigger a snapshot.
    let link =
        harness::client(cluster.urls(), cluster.token()).connect_stream().await.expect("connected");
    let value = Value::from("x".repeat(64_000).as_str());
    for _ in 0..1_100 {
        link.put("default", "bulk/key", value.clone()).await.expect("acknowledged");
    }
    let data = cluster.dir().join("node-2/data");
    let snapshot = until("a snapshot", || {
        let mut files =
            fs::read_dir(data.join("snapshots")).ok()?.flatten().map(|file| file.path());
        files.find(|file| file.extension().is_some_and(|ending| ending == "snap"))
    });
    cluster.kill_node(1).expect("a live node");
    let mut bytes = fs::read(&snapshot).expect("present");
    bytes[5_000] ^= 1;
    fs::write(&snapshot, bytes).expect("writable");
    assert_eq!(storage("verify", &data).0, Some(7), "it is damaged");
    cluster.kill_node(2).expect("a live node");
    cluster.start_node(1).expect("started");
    let log = cluster.log_file(1).to_owned();
    until("the repair", || logged_error(&log, &["the snapshot was replaced"]).then_some(()));
    cluster.start_node(2).expect("started");
    ready(&mut cluster).await;
    // The repaired node and one other form a quorum with all the data.
    cluster.kill_node(0).expect("a live node");
    assert_all_there(&client, &acked).await;
    cluster.stop(TIMEOUT);
    let (code, output) = storage("verify", &data);
    assert_eq!(code, Some(0), "{output}");
}
