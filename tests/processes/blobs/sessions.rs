//! Sessions that have moved to disk, and the old versions of their state.

use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use quorate_client::{Client, Job, JobError, Worker};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::task_event::TaskEventKind;
use quorate_types::{Digest, Payload, TaskSpec, TaskState};

use super::{blob_file, data_dir, stored_blobs};
use crate::harness::{
    TIMEOUT, TestCluster, create_cluster, create_sharded_cluster, finished, http, leader_index,
    metric, start_all, until, until_async, worker,
};
use crate::mounts::{Mount, need};

const CHATS: usize = 12;

/// A cluster whose shards keep hardly any session in memory.
pub(super) async fn cluster(servers: u8, shards: u16, workers: usize) -> TestCluster {
    TestCluster::launch(|dir| {
        let mut cluster = create_sharded_cluster(dir, servers, shards, Vec::new());
        cluster.add_workers(&vec![worker(&[], Vec::new()); workers]).expect("configs");
        move_sessions_at_once(dir, servers);
        cluster
    })
    .await
}

pub(super) fn move_sessions_at_once(dir: &Path, servers: u8) {
    for node in 1..=servers {
        let file = dir.join(format!("node-{node}/node.toml"));
        let text = fs::read_to_string(&file).expect("a config");
        let text = text.replace("[cluster]\n", "[cluster]\nsessions_mib = '1KiB'\n");
        fs::write(file, text).expect("writable");
    }
}

/// Keeps its history as the guide shows, and emits each message.
async fn chat(job: Job, message: String) -> Result<usize, JobError> {
    let mut history: Vec<String> = job.state().get("history").await?.unwrap_or_default();
    job.emit(&message)?;
    history.push(message);
    job.state().set("history", &history)?;
    Ok(history.len())
}

fn serve(client: Client) -> tokio::task::JoinHandle<impl Send> {
    tokio::spawn(Worker::new(client).session("chat", chat).run_until(pending()))
}

/// Text that does not compress, so that a search of the files finds it.
fn message(chat: usize, turn: usize) -> String {
    let word = |nth| Digest::of(format!("{chat} {turn} {nth}").as_bytes()).short().to_string();
    Vec::from_iter((0..150).map(word)).join(" ")
}

async fn send(client: &Client, chat: usize, message: &str) {
    let turn = client.session("chat", &chat.to_string()).send(message).await.expect("accepted").id;
    assert_eq!(finished(client, turn).await.state, TaskState::Completed);
}

/// Gives each chat a turn, and waits until they have moved to disk.
async fn take_turn(client: &Client, turn: usize) {
    let turns =
        stream::iter(0..CHATS).map(async |chat| send(client, chat, &message(chat, turn)).await);
    turns.buffer_unordered(CHATS).collect::<()>().await;

    let memory = async || metric(client, "quorate_session_memory_bytes").await;
    until_async("cold sessions", async || memory().await.filter(|bytes| *bytes <= 2048)).await;
}

async fn assert_whole(client: &Client, chats: impl Iterator<Item = usize>, turns: usize) {
    for chat in chats {
        let session = client.session("chat", &chat.to_string());
        let expected = Vec::from_iter((0..turns).map(|turn| message(chat, turn)));
        assert_eq!(session.state("history").await.expect("readable"), Some(expected.clone()));
        assert_eq!(session.info(Linearizable).await.expect("a session").turns.len(), turns);

        let mut events = session.events(0, false).await.expect("a stream");
        let mut emitted: Vec<String> = Vec::new();
        while let Some(event) = events.next().await.transpose().expect("readable") {
            if event.kind != TaskEventKind::End {
                emitted.push(serde_json::from_slice(event.bytes()).expect("JSON"));
            }
        }
        assert_eq!(emitted, expected);
    }
}

pub(super) fn packs(dir: &Path) -> Vec<PathBuf> {
    let files = stored_blobs(dir).into_iter().map(|blob| blob_file(dir, blob));
    files.filter(|file| fs::read(file).is_ok_and(|it| it.starts_with(b"QSES"))).collect()
}

fn has_text(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| has_text(&entry.path(), text));
    }
    memchr::memmem::find(&fs::read(path).unwrap_or_default(), text.as_bytes()).is_some()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn cold_chats_go_on_after_a_killed_leader() {
    let mut cluster = cluster(3, 2, 1).await;
    let _worker = serve(cluster.connect());
    for turn in 0..2 {
        take_turn(&cluster.at(0), turn).await;
    }
    assert_whole(&cluster.at(3), 0..CHATS, 2).await;

    let leader = leader_index(&cluster.client).await;
    cluster.kill_node(leader).expect("killed");
    take_turn(&cluster.at((leader + 1) % 3), 2).await;
    assert_whole(&cluster.at((leader + 2) % 3), 0..CHATS, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn removed_cold_chat_is_in_no_file_and_a_backup_restores_the_others() {
    let mut cluster = cluster(1, 1, 0).await;
    let worker = serve(cluster.connect());
    take_turn(&cluster.client, 0).await;
    worker.abort();

    let dir = data_dir(&cluster, 0);
    let marker = &message(0, 0)[..20];
    assert!(packs(&dir).iter().any(|pack| has_text(pack, marker)));
    cluster.run("session rm chat 0");
    cluster.run("cluster compact");
    assert!(!has_text(&dir, marker));

    let (file, config) = (cluster.path("backup"), cluster.path("node-1/node.toml"));
    cluster.run(&format!("cluster backup {} --without-blobs", file.display()));
    cluster.stop(TIMEOUT);
    fs::remove_dir_all(&dir).expect("removed");
    cluster.run(&format!("cluster restore {} -f {}", file.display(), config.display()));
    start_all(&mut cluster).await;

    let _worker = serve(cluster.connect());
    assert_whole(&cluster.client, 1..CHATS, 1).await;
    send(&cluster.client, 1, &message(1, 1)).await;
    assert_whole(&cluster.client, 1..2, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chat_with_a_lost_pack_pauses_and_never_reads_as_empty() {
    let cluster = cluster(1, 1, 0).await;
    let _worker = serve(cluster.connect());
    take_turn(&cluster.client, 0).await;

    let files = packs(&data_dir(&cluster, 0));
    let saved = Vec::from_iter(files.iter().map(|file| fs::read(file).expect("a pack")));
    for (nth, file) in files.iter().enumerate() {
        if nth % 2 == 0 { fs::remove_file(file) } else { fs::write(file, "rot") }.expect("I/O");
    }

    for part in ["", "/state", "/events"] {
        let url = format!("{}/v1/sessions/chat/0{part}", cluster.urls()[0]);
        let response =
            http().get(url).bearer_auth(cluster.token()).send().await.expect("an answer");
        let (status, text) = (response.status(), response.text().await.expect("a body"));
        let names = |pack: &Vec<u8>| text.contains(&format!("pack {}", Digest::of(pack).short()));
        assert!(status == 409 && saved.iter().any(names), "{part}: {status} {text}");
    }
    let session = cluster.client.session("chat", "0");
    let waiting = session.send(&message(0, 1)).await.expect("accepted").id;
    let error = until_async("a pause", async || {
        let read = cluster.client.task_with_workflow(waiting, Linearizable).await.expect("a turn");
        read.run.and_then(|run| run.paused).and(read.task.task.error)
    })
    .await;
    assert!(error.contains("cannot be read from pack"), "{error}");
    send(&cluster.client, CHATS, "another chat goes on").await;
    let unreadable = async || metric(&cluster.client, "quorate_archive_packs_unreadable").await;
    until_async("a report", async || unreadable().await.filter(|it| *it > 0)).await;
    cluster.exits("doctor", 7, &["archive-unreadable", "quorate blob put"]);

    for content in saved {
        cluster.client.put_blob(content.into()).await.expect("stored");
    }
    cluster.run(&format!("task retry {waiting}"));
    assert_eq!(finished(&cluster.client, waiting).await.state, TaskState::Completed);
    assert_whole(&cluster.client, 0..1, 2).await;
}

/// Waits for a signal between two sets of large steps, and returns whether each replayed its value.
async fn report(job: Job) -> Result<String, JobError> {
    let mut is_whole = true;
    for nth in 0..6 {
        if nth == 3 {
            job.signal("go").await?;
        }
        let attempt = job.attempt;
        let step =
            job.step(format!("step {nth}"), || async move { Ok((attempt, message(nth, 0))) });
        let (ran_in, value): (u32, String) = step.await?;
        is_whole &= value == message(nth, 0) && (nth >= 3 || ran_in == 1);
    }
    Ok(is_whole.to_string())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn waiting_workflow_replays_from_disk_after_a_killed_leader() {
    let mut cluster = cluster(3, 1, 1).await;
    let serve =
        |client| tokio::spawn(Worker::new(client).task("report", report).run_until(pending()));
    let first = serve(cluster.connect());
    let spec = TaskSpec { capabilities: vec!["report".to_owned()], ..TaskSpec::default() };
    let id = cluster.client.submit(spec).await.expect("accepted").id;

    let on_disk = async |client: &Client| metric(client, "quorate_session_disk_bytes").await;
    until_async("cold values", async || on_disk(&cluster.at(0)).await.filter(|it| *it > 0)).await;
    first.abort();
    let leader = leader_index(&cluster.client).await;
    cluster.kill_node(leader).expect("killed");

    let _second = serve(cluster.at(3));
    let client = cluster.at((leader + 1) % 3);
    client.signal(id, "go", Bytes::new()).await.expect("sent");
    assert_eq!(finished(&client, id).await.result, Some(Payload::Inline("true".into())));
    until_async("a thaw", async || on_disk(&client).await.filter(|it| *it == 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn old_versions_of_a_history_do_not_fill_the_disk() {
    const TURNS: usize = 60;
    let Some(mount) = need("a tmpfs", Mount::tmpfs(100)) else { return };
    let cluster = TestCluster::launch(|_dir| create_cluster(&mount.point, 1, Vec::new())).await;
    let _worker = serve(cluster.connect());
    let upload = cluster.client.put_blob("not referenced yet".into()).await.expect("stored");

    // The versions add up to 110 MB.
    let message = "word ".repeat(12_000);
    for _turn in 0..TURNS {
        send(&cluster.client, 0, &message).await;
    }
    let dir = mount.point.join("node-1/data");
    until("few old versions", || (stored_blobs(&dir).len() < TURNS / 3).then_some(()));

    let history = cluster.client.session("chat", "0").state("history").await.expect("readable");
    assert!(history == Some(vec![message; TURNS]));
    cluster.client.get_blob(upload.sha256).await.expect("an upload keeps its hour");
}
