//! Long transcripts, and the reads of their packs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::future::pending;
use std::io;
use std::os::unix::fs::symlink;

use futures::future::join_all;
use quorate_client::{Client, ClientError, Job, JobError, Worker};
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::task_event::TaskEventKind;
use quorate_types::{Digest, TaskSpec, TaskState};
use tokio::time::timeout;

use super::data_dir;
use super::sessions::{cluster, move_sessions_at_once, packs};
use crate::harness::{
    TIMEOUT, TestCluster, create_cluster, finished, log_lines, metric, start_all, until,
    until_async,
};
use crate::mounts::{Mount, need};

const EVENT_BYTES: usize = 60_000;
/// Together, they fill one part.
const EVENTS_PER_STEP: usize = 5;
const FREE: &str = "quorate_disk_free_bytes";
/// Under a quarter of the reserve of a disk of 100 MiB.
const LEFT_BYTES: u64 = 1 << 20;

/// Text that hardly compresses.
fn text(nth: usize) -> String {
    let word = |word| Digest::of(format!("{nth} {word}").as_bytes()).to_string();
    String::from_iter((0..EVENT_BYTES / 64).map(word))
}

/// Emits `steps` times [`EVENTS_PER_STEP`] events, and keeps a small state.
async fn talk(job: Job, steps: usize) -> Result<(), JobError> {
    job.state().set("steps", &steps)?;
    for step in 0..steps {
        let events = step * EVENTS_PER_STEP..(step + 1) * EVENTS_PER_STEP;
        let emit = || {
            let (job, mut events) = (job.clone(), events.clone());
            async move { events.try_for_each(|nth| job.emit(&text(nth))) }
        };
        job.step(format!("step {step}"), emit).await?;
    }
    Ok(())
}

/// A cluster with a chat of one turn, which is on disk.
async fn cold_chat(servers: u8, steps: usize) -> TestCluster {
    let cluster = cluster(servers, 1, 0).await;
    let client = &cluster.client;
    let worker = Worker::new(cluster.connect()).session("chat", talk).run_until(pending());
    let worker = tokio::spawn(worker);

    let turn = client.session("chat", "long").send(&steps).await.expect("accepted").id;
    assert_eq!(finished(client, turn).await.state, TaskState::Completed);
    worker.abort();

    let on_disk = async || metric(client, "quorate_session_disk_bytes").await;
    until_async("a pack", async || on_disk().await.filter(|bytes| *bytes > 0)).await;
    let memory = async || metric(client, "quorate_session_memory_bytes").await;
    until_async("a cold chat", async || memory().await.filter(|bytes| *bytes <= 2048)).await;
    cluster
}

async fn transcript(client: &Client) -> Vec<String> {
    let mut events = client.session("chat", "long").events(0, false).await.expect("a stream");
    let mut texts = Vec::new();
    while let Some(event) = events.next().await.transpose().expect("readable") {
        if event.kind != TaskEventKind::End {
            texts.push(serde_json::from_slice(event.bytes()).expect("JSON"));
        }
    }
    texts
}

/// Nearly fills the disk of the client's node, and returns the file once the node has noticed.
async fn fill(mount: &Mount, client: &Client) -> File {
    let mut ballast = File::create(mount.point.join("ballast")).expect("a file");
    io::copy(&mut io::repeat(1), &mut ballast).expect_err("the disk fills up");
    ballast.set_len(ballast.metadata().expect("a size").len() - LEFT_BYTES).expect("shortened");

    let is_full = async || metric(client, FREE).await.filter(|it| *it <= LEFT_BYTES);
    until_async("a full disk", is_full).await;
    ballast
}

#[tokio::test(flavor = "multi_thread")]
async fn chat_of_over_16_mib_is_whole_after_a_restart_and_doctor_names_it() {
    const STEPS: usize = 58;
    let mut cluster = cold_chat(1, STEPS).await;
    cluster.stop(TIMEOUT);
    start_all(&mut cluster).await;

    let expected = Vec::from_iter((0..STEPS * EVENTS_PER_STEP).map(text));
    let events = transcript(&cluster.client).await;
    assert!(events == expected, "{} of {} events", events.len(), expected.len());
    let session = cluster.client.session("chat", "long").info(Linearizable).await;
    assert_eq!(session.expect("a session").events_ms, 0);

    let kept = async || metric(&cluster.client, "quorate_session_event_bytes").await;
    assert!(kept().await > Some(16 << 20));
    let (_code, report) = cluster.try_run("doctor");
    assert!(report.contains("events-kept") && report.contains("session rm chat long"), "{report}");

    cluster.run("session set chat long --event-retention 1s");
    until_async("the expiry", async || kept().await.filter(|bytes| *bytes == 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_refuses_new_messages_and_an_accepted_turn_records_its_events() {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(100)) else { return };
    let cluster = TestCluster::launch(|_dir| create_cluster(&mount.point, 1, Vec::new())).await;
    let client = &cluster.client;
    let session = client.session("chat", "long");
    let accepted = session.send(&1).await.expect("accepted").id;

    let ballast = fill(&mount, client).await;
    let refusal = session.send(&1).await.expect_err("refused");
    assert_eq!(refusal.kind(), Some(ProblemKind::Full));
    assert!(refusal.to_string().contains("disk space for"), "{refusal}");
    let refusal = client.submit(TaskSpec::default()).await.expect_err("refused");
    assert!(refusal.to_string().contains("disk space for new tasks"), "{refusal}");

    let worker = Worker::new(cluster.connect()).session("chat", talk);
    let _worker = tokio::spawn(worker.run_until(pending()));
    assert_eq!(finished(client, accepted).await.state, TaskState::Completed);
    assert!(transcript(client).await == Vec::from_iter((0..EVENTS_PER_STEP).map(text)));

    ballast.set_len(0).expect("emptied");
    let has_space = async || metric(client, FREE).await.filter(|it| *it > 10 * LEFT_BYTES);
    until_async("free space", has_space).await;
    session.send(&1).await.expect("accepted");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_full_disk_accepts_messages_and_stores_packs_while_a_majority_has_space() {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(100)) else { return };
    let cluster = TestCluster::launch(|dir| {
        let cluster = create_cluster(dir, 3, Vec::new());
        move_sessions_at_once(dir, 3);
        fs::create_dir(mount.point.join("data")).expect("writable");
        symlink(mount.point.join("data"), dir.join("node-3/data")).expect("a link");
        cluster
    })
    .await;
    cluster.run("cluster leader transfer --to 3");
    let client = &cluster.at(2);
    let _ballast = fill(&mount, client).await;

    let worker = Worker::new(cluster.connect()).session("chat", talk);
    let _worker = tokio::spawn(worker.run_until(pending()));
    let turn = client.session("chat", "long").send(&1).await.expect("accepted").id;
    assert_eq!(finished(client, turn).await.state, TaskState::Completed);

    let memory = async || metric(client, "quorate_session_memory_bytes").await;
    until_async("a cold chat", async || memory().await.filter(|bytes| *bytes <= 2048)).await;
    assert!(transcript(client).await == Vec::from_iter((0..EVENTS_PER_STEP).map(text)));
}

#[tokio::test(flavor = "multi_thread")]
async fn pack_that_is_lost_everywhere_is_named_to_readers_and_waiters_without_a_flood_of_logs() {
    const SERVERS: u8 = 3;
    const READS: usize = 20;
    let cluster = cold_chat(SERVERS, 1).await;

    // One pack has the state, and one the events.
    let copies = |server| Some(packs(&data_dir(&cluster, server))).filter(|files| files.len() == 2);
    let files =
        until("every copy", || (0..cluster.servers()).map(copies).collect::<Option<Vec<_>>>());
    let mut saved = BTreeMap::new();
    for file in files.concat() {
        let content = fs::read(&file).expect("a pack");
        saved.insert(Digest::of(&content), content);
        fs::write(file, "rot").expect("writable");
    }

    let assert_names_pack = |error: ClientError| {
        let names = |pack: &Digest| error.to_string().contains(&format!("pack {}", pack.short()));
        assert!(error.kind() == Some(ProblemKind::Conflict) && saved.keys().any(names), "{error}");
    };
    let session = cluster.client.session("chat", "long");
    let turn = session.send(&1).await.expect("accepted").id;
    let waited = timeout(TIMEOUT, cluster.client.wait(turn)).await.expect("an answer");
    assert_names_pack(waited.expect_err("the turn cannot start"));

    let logged = || -> usize {
        (0..cluster.servers()).map(|it| log_lines(cluster.log_file(it)).len()).sum()
    };
    let lines_before = logged();
    for _read in 0..READS {
        assert_names_pack(session.state::<usize>("steps").await.expect_err("no state"));
        assert_names_pack(session.events(0, false).await.map(drop).expect_err("no events"));
    }
    let lines = logged() - lines_before;
    assert!(lines < 2 * READS, "{lines} lines were logged");

    for content in saved.into_values() {
        cluster.client.put_blob(content.into()).await.expect("stored");
    }
    let worker = Worker::new(cluster.connect()).session("chat", talk);
    let _worker = tokio::spawn(worker.run_until(pending()));
    assert_eq!(finished(&cluster.client, turn).await.state, TaskState::Completed);
    assert_eq!(transcript(&cluster.client).await.len(), 2 * EVENTS_PER_STEP);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn readers_of_a_cold_turn_share_the_reads_of_its_packs() {
    const READERS: usize = 48;
    const STEPS: usize = 2;
    let cluster = cold_chat(1, STEPS).await;
    let files = packs(&data_dir(&cluster, 0));
    let pack_bytes: u64 = files.iter().map(|it| fs::metadata(it).expect("a pack").len()).sum();

    // Sockets do not count here, because the node reads them with `recv`.
    let bytes_read = || -> u64 {
        let io = format!("/proc/{}/io", cluster.pid(0).expect("a running node"));
        let io = fs::read_to_string(io).expect("the node's counters");
        let line = io.lines().find_map(|line| line.strip_prefix("rchar: "));
        line.and_then(|count| count.parse().ok()).expect("a count")
    };
    let before = bytes_read();
    let transcripts = join_all((0..READERS).map(|_reader| transcript(&cluster.client))).await;
    let read = bytes_read() - before;

    let expected = Vec::from_iter((0..STEPS * EVENTS_PER_STEP).map(text));
    assert!(transcripts.iter().all(|events| *events == expected));
    // Besides the one read for all readers, the node may check a new pack and search it for attachments.
    assert!(read < 4 * pack_bytes, "{read} bytes were read, and the packs have {pack_bytes}");
}
