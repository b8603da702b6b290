//! `cluster compact`: deleted data leaves every file, and all other data and uploads stay.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::{CallRequest, Client, Job, JobError, Worker};
use quorate_types::view::TaskView;
use quorate_types::{Digest, Payload, TaskSpec, TaskState};
use serde_json::json;

use super::data::count_unreadable;
use super::{LARGE, blob_file, content, data_dir, reference, single_attempt};
use crate::agents::programs::probe;
use crate::harness::{
    TIMEOUT, TestCluster, create_sharded_cluster, finished, metric, read_task, start_all, until,
    until_async, worker, write_file,
};

const ERASED: &str = "marker-of-ann";
const KEPT: &str = "marker-of-bob";
/// The places that get a customer's marker, as `PLACE:MARKER`.
const PLACES: [&str; 8] =
    ["key", "key-blob", "input", "step", "child", "archived", "state", "event"];

/// The files under a path that have the text, as they are or in a pack's decompressed records.
fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| files_with(&entry.path(), text)).collect();
    }

    let mut bytes = fs::read(path).unwrap_or_default();
    if bytes.starts_with(b"QPAK") {
        let length = u32::from_be_bytes(bytes[6..10].try_into().expect("a header"));
        bytes = lz4_flex::block::decompress(&bytes[10..], length as usize).expect("a pack");
    }
    let has_text = memchr::memmem::find(&bytes, text.as_bytes()).is_some();
    Vec::from_iter(has_text.then(|| path.to_owned()))
}

#[track_caller]
fn assert_erased(path: &Path) {
    assert_eq!(files_with(path, ERASED), Vec::<PathBuf>::new());
}

#[track_caller]
fn assert_everywhere(dir: &Path, marker: &str) {
    for place in PLACES {
        let text = format!("{place}:{marker}");
        until(&text, || files_with(dir, &text).pop());
    }
}

fn large(place: &str, marker: &str) -> String {
    String::from_utf8(content(&format!("{place}:{marker}"), LARGE).into()).expect("text")
}

async fn order(job: Job) -> Result<String, JobError> {
    let marker: String = job.json()?;
    let _value: String = job.step("step", || async { Ok(large("step", &marker)) }).await?;
    let child = job.spawn("child", "work", format!("child:{marker}"))?;
    job.all(&[child]).await?;
    Ok(marker)
}

async fn chat(job: Job, marker: String) -> Result<(), JobError> {
    job.emit(&format!("event:{marker}"))?;
    job.state().set("small", &marker)?;
    job.state().set("large", &large("state", &marker))
}

async fn complete(client: &Client, marker: &str, capability: &str, input: Payload) -> TaskView {
    let labels = [("customer".to_owned(), marker.to_owned())].into();
    let spec = TaskSpec { labels, ..single_attempt(capability, input) };
    let task = finished(client, client.submit(spec).await.expect("submitted").id).await;
    assert_eq!(task.state, TaskState::Completed, "{task:?}");
    task
}

/// Writes a marker to every place but `archived`.
async fn store_customer(cluster: &TestCluster, marker: &str) {
    let client = &cluster.client;
    let blob = client.put_blob(large("key-blob", marker).into()).await.expect("stored").sha256;
    cluster.run(&format!("kv put {marker}/name key:{marker}"));
    cluster.run(&format!("kv put {marker}/photo {blob}"));
    cluster.at(3).get_blob(blob).await.expect("the worker node keeps a copy");

    // The response to this write is recorded, with the value that it reads.
    let read = json!({"get": {"key": format!("{marker}/name")}});
    let write = json!({"put": {"key": format!("{marker}/seen"), "value": {"text": "yes"}}});
    let txn = json!({"compare": [], "then": [read, write]}).to_string();
    cluster.run(&format!("kv txn {}", write_file(&cluster.path(""), "txn", txn.as_bytes())));

    let input = content(&format!("input:{marker}"), LARGE);
    cluster.at(1).put_blob(input.clone()).await.expect("stored");
    complete(&cluster.at(2), marker, "work", reference(&input)).await;
    complete(client, marker, "order", Payload::Inline(format!("{marker:?}").into())).await;
    let turn = client.session("chat", marker).send(&marker).await.expect("accepted").id;
    assert_eq!(finished(client, turn).await.state, TaskState::Completed);
}

/// Uploads blobs until `stop`, and refers to every other one.
async fn keep_uploading(client: Client, stop: Arc<AtomicBool>) -> Vec<Digest> {
    let mut uploaded = Vec::new();
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(50));
    while !stop.load(Ordering::Relaxed) {
        pace.tick().await;
        let blob = content(&format!("upload-{}", uploaded.len()), 2_000);
        uploaded.push(client.put_blob(blob.clone()).await.expect("stored").sha256);
        if uploaded.len().is_multiple_of(2) {
            client.submit(single_attempt("unserved", reference(&blob))).await.expect("accepted");
        }
    }
    uploaded
}

/// Three servers with two shards that archive early, and a worker node.
pub(super) async fn archiving_cluster() -> TestCluster {
    TestCluster::launch(|dir| {
        let mut cluster = create_sharded_cluster(dir, 3, 2, Vec::new());
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("a config");
        for node in 1..=3 {
            let file = dir.join(format!("node-{node}/node.toml"));
            let text = fs::read_to_string(&file).expect("a config");
            let text = text.replace("[cluster]\n", "[cluster]\ncompleted_tasks_mib = '8KiB'\n");
            fs::write(file, text).expect("writable");
        }
        cluster
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn removed_customer_is_in_no_file_and_no_new_backup() {
    let mut cluster = archiving_cluster().await;
    let handlers = Worker::new(cluster.at(0)).task("order", order).session("chat", chat);
    let handlers = handlers.task("work", |_job: Job| async { Ok("done".to_owned()) });
    let handlers = tokio::spawn(handlers.run_until(std::future::pending()));
    store_customer(&cluster, ERASED).await;
    store_customer(&cluster, KEPT).await;

    // The two customers' tasks share packs.
    let mut tasks = Vec::new();
    for marker in [ERASED, KEPT].repeat(24) {
        let input = Payload::Inline(format!("archived:{marker}").into());
        tasks.push(complete(&cluster.client, marker, "work", input).await);
    }
    let archived =
        async || metric(&cluster.client, "quorate_tasks_archived").await.filter(|it| *it >= 24);
    until_async("archived tasks", archived).await;
    handlers.abort();

    cluster.run(&format!("kv del {ERASED}/ --prefix"));
    cluster.run(&format!("session rm chat {ERASED}"));
    cluster.run(&format!("task rm --label customer={ERASED}"));
    assert_everywhere(&data_dir(&cluster, 0), ERASED);
    assert!(!files_with(&data_dir(&cluster, 3), ERASED).is_empty());

    let stop = Arc::new(AtomicBool::new(false));
    let waiting = cluster.client.put_blob("not referenced yet".into()).await.expect("stored");
    let uploads = tokio::spawn(keep_uploading(cluster.connect(), Arc::clone(&stop)));
    cluster.exits("cluster compact", 0, &["packs rewritten", "uploads that nothing refers to"]);
    stop.store(true, Ordering::Relaxed);
    let mut uploads = uploads.await.expect("every upload succeeds");
    uploads.push(waiting.sha256);

    for node in 1..=4 {
        assert_erased(&cluster.path(&format!("node-{node}/data")));
    }
    assert_eq!(count_unreadable(&cluster.client, &uploads).await, 0);
    for task in tasks.iter().skip(1).step_by(2) {
        assert_eq!(read_task(&cluster.client, task.id).await, *task);
    }
    let state = cluster.client.session("chat", KEPT).state::<String>("large").await;
    assert_eq!(state.expect("readable"), Some(large("state", KEPT)));

    // A restore unpacks the backup, which fails if it lacks a referenced blob.
    let backup = cluster.path("backup");
    let config = cluster.path("node-1/node.toml");
    cluster.run(&format!("cluster backup {}", backup.display()));
    cluster.stop(TIMEOUT);
    fs::remove_dir_all(data_dir(&cluster, 0)).expect("removed");
    cluster.run(&format!("cluster restore {} -f {}", backup.display(), config.display()));
    assert_erased(&backup);
    assert_erased(&data_dir(&cluster, 0));
    assert_everywhere(&data_dir(&cluster, 0), KEPT);
    cluster.run(&format!("storage verify {}", data_dir(&cluster, 1).display()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn killed_compaction_loses_nothing_and_a_missed_node_is_named() {
    let mut cluster = TestCluster::of(3).await;
    let mut blobs = Vec::new();
    for name in [ERASED, KEPT, "again"] {
        let blob = cluster.client.put_blob(content(name, LARGE)).await.expect("stored").sha256;
        cluster.run(&format!("kv put {name} {blob}"));
        blobs.push(blob);
    }
    cluster.run(&format!("kv del {ERASED}"));
    cluster.run("kv del again");
    // This content was deleted too, but its second upload awaits a reference.
    cluster.client.put_blob(content("again", LARGE)).await.expect("stored");

    // Two clients upload the same content. Both refer to the first blob, but only one to the second.
    for (name, references) in [(ERASED, 2), ("shared", 1)] {
        let blob = content(name, 1_000);
        for node in 0..2 {
            cluster.at(node).put_blob(blob.clone()).await.expect("stored");
        }
        for _reference in 0..references {
            cluster.run(&format!("kv put twice {}", Digest::of(&blob)));
            cluster.run("kv del twice");
        }
    }
    blobs.push(Digest::of(&content("shared", 1_000)));

    let coordinator = cluster.at(0);
    let compaction = tokio::spawn(async move { coordinator.compact().await });
    let copy = blob_file(&data_dir(&cluster, 0), blobs[0]);
    until_async("the deletion of a blob", async || (!copy.exists()).then_some(())).await;
    (0..3).for_each(|node| _ = cluster.kill_node(node).expect("killed"));
    compaction.abort();

    start_all(&mut cluster).await;
    cluster.kill_node(2).expect("killed");
    cluster.exits("cluster compact", 7, &["n3 (it could not be reached)"]);
    (0..2).for_each(|node| assert_erased(&data_dir(&cluster, node)));

    cluster.start_node(2).expect("started");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    cluster.run("cluster compact");
    assert_erased(&data_dir(&cluster, 2));
    assert_eq!(count_unreadable(&cluster.client, &blobs[1..]).await, 0);
    cluster.exits(&format!("kv get {KEPT}"), 0, &[&blobs[1].to_string()]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn removed_turn_accounts_for_only_one_of_two_uploads() {
    let cluster = TestCluster::of(1).await;
    let client = &cluster.client;
    let handlers = Worker::new(cluster.connect()).session("chat", chat);
    let handlers = tokio::spawn(handlers.run_until(std::future::pending()));

    // This turn repeats its attachment's digest in an event and in the state.
    let attachment = client.put_blob("attached".into()).await.expect("stored").sha256;
    client.put_blob("attached".into()).await.expect("stored");
    let turn = client.session("chat", "ann").send(&attachment).await.expect("accepted").id;
    assert_eq!(finished(client, turn).await.state, TaskState::Completed);
    handlers.abort();

    // This turn's record is stored again, because it waits behind another.
    let input = content("input", LARGE);
    let pending = client.put_blob(input.clone()).await.expect("stored").sha256;
    let file = write_file(&cluster.path(""), "input", &input);
    cluster.run("session send unserved ann --input first");
    cluster.run(&format!("session send unserved ann --file {file}"));

    cluster.run("session rm chat ann");
    cluster.run("session rm unserved ann --force");
    cluster.run("cluster compact");
    assert_eq!(count_unreadable(client, &[pending, attachment]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn mounts_repeated_inputs_and_decisions_are_erased() {
    let cluster = TestCluster::of(1).await;
    let client = &cluster.client;
    let decisions =
        async || format!("{:?}", client.detailed_decisions("balancer", 100).await.expect("listed"));

    let folder = cluster.path("assets");
    fs::create_dir(&folder).expect("a folder");
    write_file(&folder, "a", format!("mount:{ERASED}").as_bytes());
    let mount = format!("--mount {}:/data", folder.display());
    cluster.run(&format!("agent deploy {} --name tool {mount}", probe().display()));

    let key = Some(ERASED.to_owned());
    let call = CallRequest { key, deadline: TIMEOUT, ..CallRequest::new("tool", "args") };
    client.call(&call).await.expect("a reply");
    complete(client, ERASED, "tool", Payload::Inline("args".into())).await;
    assert!(decisions().await.contains(ERASED));
    cluster.run("agent undeploy tool");

    let file = |place| write_file(&cluster.path(""), place, large(place, ERASED).as_bytes());
    let label = format!("--label customer={ERASED}");
    for _repetition in 0..2 {
        cluster.run(&format!("task submit -c unserved {label} --key once -f {}", file("keyed")));
        cluster.run(&format!("task submit -c unserved {label} -f {}", file("unkeyed")));
        cluster.run(&format!("session send unserved ann {label} --key turn -f {}", file("turn")));
        cluster.run(&format!(
            "schedule add s --cron @daily --paused -c unserved -f {}",
            file("schedule")
        ));
    }
    cluster.run("schedule rm s");
    cluster.run(&format!("task cancel {label}"));
    cluster.run(&format!("task rm {label}"));

    cluster.run("cluster compact");
    let dir = data_dir(&cluster, 0);
    let mut remaining = vec!["mount", "keyed", "unkeyed", "turn", "schedule"];
    remaining.retain(|place| !files_with(&dir, &format!("{place}:{ERASED}")).is_empty());
    if decisions().await.contains(ERASED) {
        remaining.push("decisions");
    }
    assert_eq!(remaining, [""; 0]);
    assert_erased(&dir);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn repeated_submission_leaves_another_clients_upload_pending() {
    let cluster = TestCluster::of(1).await;
    let client = &cluster.client;
    let attachment = client.put_blob("attached".into()).await.expect("stored").sha256;
    client.put_blob("attached".into()).await.expect("stored");

    for _repetition in 0..2 {
        cluster.run(&format!(
            "task submit -c unserved --label by=ann --key once --input {attachment}"
        ));
    }
    cluster.run("task cancel --label by=ann");
    cluster.run("task rm --label by=ann");
    cluster.run("cluster compact");
    assert_eq!(count_unreadable(client, &[attachment]).await, 0);
}
