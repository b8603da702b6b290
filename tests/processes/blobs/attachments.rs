//! Attachments: blobs that only a digest inside a record's value refers to.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quorate_client::{Client, Job, JobError, Worker};
use quorate_types::{Digest, Payload, TaskId, TaskSpec, TaskState};
use tokio::task::block_in_place;

use super::compaction::archiving_cluster;
use super::{LARGE, blob_file, data_dir, reference, single_attempt};
use crate::harness::{
    TIMEOUT, TestCluster, client, finished, metric, quorate, start_all, until, until_async,
    write_file,
};

/// Each is the content of one attachment, and names the only value that mentions it.
pub(super) const PLACES: [&str; 15] = [
    "input",
    "large-input",
    "archived-input",
    "result",
    "large-result",
    "step",
    "large-step",
    "signal",
    "large-signal",
    "state",
    "large-state",
    "event",
    "schedule",
    "large-schedule",
    "large-key",
];

pub(super) fn attachment(place: &str) -> Digest {
    Digest::of(place.as_bytes())
}

/// A value that mentions the place's attachment, and a checksum.
fn value(place: &str) -> String {
    let padding = " ".repeat(if place.starts_with("large") { LARGE } else { 0 });
    format!("{padding}blobs%2F{} {}", attachment(place), Digest::of(b"no blob"))
}

/// The places whose attachments a data directory has.
fn stored(dir: &Path) -> Vec<&'static str> {
    PLACES.into_iter().filter(|place| blob_file(dir, attachment(place)).exists()).collect()
}

async fn order(job: Job) -> Result<String, JobError> {
    let size: String = job.json()?;
    let _value: String = job.step("step", || async { Ok(value(&format!("{size}step"))) }).await?;
    Ok(value(&format!("{size}result")))
}

async fn chat(job: Job, _message: String) -> Result<(), JobError> {
    job.emit(&value("event"))?;
    job.state().set("small", &value("state"))?;
    job.state().set("large", &value("large-state"))
}

pub(super) async fn submit(client: &Client, capability: &str, input: String) -> TaskId {
    let input = if input.len() < LARGE {
        Payload::Inline(input.into())
    } else {
        client.put_blob(input.clone().into()).await.expect("stored");
        reference(&input.into())
    };
    let labels = [("customer".to_owned(), "ann".to_owned())].into();
    let spec = TaskSpec { labels, ..single_attempt(capability, input) };
    client.submit(spec).await.expect("submitted").id
}

/// Uploads every attachment, and writes the values that mention them.
async fn attach_everywhere(cluster: &TestCluster) {
    for place in PLACES {
        cluster.client.put_blob(place.into()).await.expect("stored");
    }
    mention_everywhere(cluster, cluster.token()).await;
}

/// Writes the values that mention the attachments, in the default namespace.
pub(super) async fn mention_everywhere(cluster: &TestCluster, token: &str) {
    let client = &client(cluster.targets.clone(), token);
    let run = |command: &str| {
        let (exit, output) = block_in_place(|| quorate(command, &cluster.targets, token));
        assert_eq!(exit, Some(0), "{command}: {output}");
    };

    let mut served = vec![submit(client, "work", value("archived-input")).await];
    served.push(client.session("chat", "ann").send(&"hello").await.expect("accepted").id);
    for size in ["", "large-"] {
        let sized = |place: &str| value(&format!("{size}{place}"));
        served.push(submit(client, "order", format!("{size:?}")).await);

        let waiting = submit(client, "unserved", sized("input")).await;
        client.signal(waiting, "go", sized("signal").into()).await.expect("accepted");

        let file = write_file(&cluster.path(""), "input", sized("schedule").as_bytes());
        run(&format!("schedule add {size}s --cron @daily --paused -c work -f {file}"));
    }
    let of_key = client.put_blob(value("large-key").into()).await.expect("stored").sha256;
    run(&format!("kv put ann {of_key}"));

    for task in served {
        assert_eq!(finished(client, task).await.state, TaskState::Completed);
    }
}

pub(super) fn serve(client: Client) -> tokio::task::AbortHandle {
    let handlers = Worker::new(client).task("order", order).session("chat", chat);
    let handlers = handlers.task("work", |_job: Job| async { Ok("done".to_owned()) });
    tokio::spawn(handlers.run_until(std::future::pending())).abort_handle()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn attachments_are_kept_repaired_and_backed_up() {
    let mut cluster = archiving_cluster().await;
    let handlers = serve(cluster.connect());
    attach_everywhere(&cluster).await;

    // These push the earlier tasks of both shards into packs.
    for _task in 0..16 {
        let task = submit(&cluster.client, "work", ".".repeat(8_000)).await;
        finished(&cluster.client, task).await;
    }
    let archived =
        async || metric(&cluster.client, "quorate_tasks_archived").await.filter(|it| *it >= 19);
    until_async("archived tasks", archived).await;
    handlers.abort();

    // After this reference, no attachment can survive merely as a pending upload.
    let all = PLACES.map(|place| attachment(place).to_string()).join(",");
    cluster.run(&format!("kv put all {all}"));
    cluster.run("kv del all");
    cluster.run("cluster compact");
    for node in 0..3 {
        assert_eq!(stored(&data_dir(&cluster, node)), PLACES);
    }

    // The server restarts from a snapshot, and must fetch the containers before it can read them.
    let dir = data_dir(&cluster, 0);
    let backup = cluster.path("backup");
    cluster.run(&format!("cluster backup {}", backup.display()));
    cluster.kill_node(0).expect("killed");
    fs::remove_dir_all(dir.join("blobs")).expect("removed");
    cluster.start_node(0).expect("started");
    until("the repair", || (stored(&dir) == PLACES).then_some(()));

    cluster.stop(TIMEOUT);
    fs::remove_dir_all(&dir).expect("removed");
    let config = cluster.path("node-1/node.toml");
    cluster.run(&format!("cluster restore {} -f {}", backup.display(), config.display()));
    assert_eq!(stored(&dir), PLACES);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn attachments_are_erased_with_their_records() {
    let cluster = TestCluster::of(1).await;
    let handlers = serve(cluster.connect());
    attach_everywhere(&cluster).await;
    handlers.abort();

    cluster.run("task cancel --label customer=ann --grace 0");
    cluster.run("task rm --label customer=ann");
    cluster.run("session rm chat ann");
    cluster.run("schedule rm s");
    cluster.run("schedule rm large-s");
    cluster.run("kv del ann");
    cluster.run("cluster compact");
    assert_eq!(stored(&data_dir(&cluster, 0)), [""; 0]);
}

/// One content for each folder of the store, because the collector begins at any of them.
fn in_each_folder(name: &str) -> Vec<String> {
    let contents = (0..4_000).map(|number| format!("{name}-{number}"));
    let by_folder: BTreeMap<_, _> = contents.map(|it| (attachment(&it).0[0], it)).collect();
    assert_eq!(by_folder.len(), 256);
    by_folder.into_values().collect()
}

fn crc32(text: &str) -> u32 {
    let shift = |sum: u32, _bit| (sum >> 1) ^ ((sum & 1) * 0xedb8_8320);
    !text.bytes().fold(u32::MAX, |sum, byte| (0..8).fold(sum ^ u32::from(byte), shift))
}

/// Writes blobs of one folder, and the record that they have been unreferenced for an hour.
fn store_expired(dir: &Path, folder: usize, contents: [&String; 3]) {
    fs::create_dir_all(dir.join(format!("blobs/{folder:02x}"))).expect("a folder");
    let mut ages = String::new();
    for content in contents {
        fs::write(blob_file(dir, attachment(content)), content).expect("writable");
        ages += &format!("{} 3600\n", attachment(content));
    }

    let text = format!("{ages}checksum {:08x}\n", crc32(&ages));
    fs::write(dir.join(format!("uploads/unused-{folder:02x}")), text).expect("writable");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn collector_keeps_attachments_that_an_earlier_release_found_unreferenced() {
    let mut cluster = TestCluster::of(1).await;
    let [inline, large, garbage] = ["inline", "large", "garbage"].map(in_each_folder);
    for (contents, padding) in [(&inline, 0), (&large, LARGE)] {
        let digests: Vec<_> = contents.iter().map(|it| attachment(it).to_string()).collect();
        submit(&cluster.client, "unserved", digests.join(",") + &" ".repeat(padding)).await;
    }

    cluster.stop(TIMEOUT);
    let dir = data_dir(&cluster, 0);
    for folder in 0..256 {
        store_expired(&dir, folder, [&inline[folder], &large[folder], &garbage[folder]]);
    }
    start_all(&mut cluster).await;

    let deleted = |contents: &[String]| {
        contents.iter().filter(|it| !blob_file(&dir, attachment(it)).exists()).count()
    };
    until("two folders are collected", || (deleted(&garbage) >= 2).then_some(()));
    assert_eq!((deleted(&inline), deleted(&large)), (0, 0));
}
