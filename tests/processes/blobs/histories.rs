//! The cost of turns on long histories, in bytes, and reads of a history that grows.

use std::fs;
use std::future::pending;

use futures::future::join_all;
use quorate_client::{Client, Job, JobError, Worker};
use quorate_types::session::StatePage;
use quorate_types::{Digest, Payload, TaskState};

use super::sessions::cluster;
use super::{blob_file, data_dir, stored_blobs};
use crate::harness::{TestCluster, create_cluster, finished, http, metric, until_async};

/// An item that follows from its position, and does not compress.
fn item(nth: usize, bytes: usize) -> String {
    let word = |part| Digest::of(format!("{nth} {part}").as_bytes()).to_string();
    let mut text: String = (0..bytes.div_ceil(64)).map(word).collect();
    text.truncate(bytes);
    text
}

/// The first position, the number and the size of a turn's items, and whether it saves after each.
type Message = (usize, usize, usize, bool);

/// Returns the number of items that it has read from the end of the history.
async fn chat(job: Job, (start, count, bytes, saves): Message) -> Result<usize, JobError> {
    let last: Vec<String> = job.state().get_last("history", 1).await?;
    let is_expected = |text: &&String| **text == item(start - 1, text.len());
    let read = last.iter().filter(is_expected).count();

    for nth in start..start + count {
        job.state().append("history", &item(nth, bytes))?;
        if saves {
            job.state().save().await?;
        }
    }
    Ok(read)
}

fn serve(cluster: &TestCluster) -> tokio::task::JoinHandle<impl Send + use<>> {
    tokio::spawn(Worker::new(cluster.connect()).session("chat", chat).run_until(pending()))
}

async fn take_turn(client: &Client, chat: usize, message: Message) {
    let turn = client.session("chat", &chat.to_string()).send(&message).await.expect("accepted").id;
    let task = finished(client, turn).await;

    let read = Payload::Inline(message.0.min(1).to_string().into());
    assert_eq!((task.state, task.result), (TaskState::Completed, Some(read)));
}

async fn history(client: &Client, chat: usize) -> Vec<String> {
    let session = client.session("chat", &chat.to_string());
    session.state("history").await.expect("readable").expect("a history")
}

/// The bytes that the only server has written to its log and its blobs.
async fn written(cluster: &TestCluster) -> u64 {
    let dir = data_dir(cluster, 0);
    let size = |blob| fs::metadata(blob_file(&dir, blob)).map_or(0, |file| file.len());
    let log = metric(&cluster.client, "quorate_log_written_bytes_total").await.expect("a counter");
    log + stored_blobs(&dir).into_iter().map(size).sum::<u64>()
}

async fn until_on_disk(client: &Client) {
    let memory = async || metric(client, "quorate_session_memory_bytes").await;
    until_async("cold sessions", async || memory().await.filter(|bytes| *bytes <= 2048)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn turn_that_appends_200_bytes_to_1_mb_on_disk_writes_under_20_kb() {
    const CHATS: usize = 3;
    const LARGE_ITEMS: usize = 17;
    const ROUNDS: usize = 15;
    let cluster = cluster(1, 1, 0).await;
    let client = &cluster.client;
    let _worker = serve(&cluster);
    let round = async |nth, bytes| {
        join_all((0..CHATS).map(|chat| take_turn(client, chat, (nth, 1, bytes, false)))).await;
    };

    for nth in 0..LARGE_ITEMS {
        round(nth, 60_000).await;
    }
    until_on_disk(client).await;

    let before = written(&cluster).await;
    for nth in LARGE_ITEMS..LARGE_ITEMS + ROUNDS {
        round(nth, 200).await;
        until_on_disk(client).await;
    }
    let each = written(&cluster).await.saturating_sub(before) / (CHATS * ROUNDS) as u64;
    println!("{each} bytes per turn");
    assert!(each < 20_000, "{each} bytes per turn");

    let size = |nth| if nth < LARGE_ITEMS { 60_000 } else { 200 };
    let expected = Vec::from_iter((0..LARGE_ITEMS + ROUNDS).map(|nth| item(nth, size(nth))));
    for chat in 0..CHATS {
        assert!(history(client, chat).await == expected, "chat {chat}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn saving_after_each_of_100_items_of_8_kb_writes_about_1_mb() {
    let cluster = TestCluster::launch(|dir| create_cluster(dir, 1, Vec::new())).await;
    let _worker = serve(&cluster);

    let before = written(&cluster).await;
    take_turn(&cluster.client, 0, (0, 100, 8_000, true)).await;
    let bytes = written(&cluster).await - before;
    println!("{bytes} bytes");
    assert!((800_000..1_300_000).contains(&bytes), "{bytes} bytes");

    let expected = Vec::from_iter((0..100).map(|nth| item(nth, 8_000)));
    assert!(history(&cluster.client, 0).await == expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn list_of_20_mb_reads_as_a_prefix_while_its_session_appends() {
    let cluster = TestCluster::launch(|dir| create_cluster(dir, 1, Vec::new())).await;
    let _worker = serve(&cluster);

    // The inline items take several pages, and the others are blobs.
    let sizes = [[60_000; 20], [940_000; 20]].concat();
    let size = |nth| sizes.get(nth).copied().unwrap_or(200);
    for (nth, bytes) in sizes.iter().enumerate() {
        take_turn(&cluster.client, 0, (nth, 1, *bytes, false)).await;
    }

    let appends = async {
        for nth in sizes.len().. {
            take_turn(&cluster.client, 0, (nth, 1, size(nth), false)).await;
        }
    };
    let reads = async {
        let mut bodies = Vec::new();
        // A client would retry a 503.
        for query in ["?key=history", ""] {
            let url = format!("{}/v1/sessions/chat/0/state{query}", cluster.urls()[0]);
            let request = http().get(url).header("quorate-deadline-ms", "60000");
            let response = request.bearer_auth(cluster.token()).send().await.expect("an answer");
            assert_eq!(response.status(), 200, "{query}");
            bodies.push(response.bytes().await.expect("a body"));
        }
        bodies
    };
    let bodies = tokio::select! {
        () = appends => unreachable!("the appends do not end"),
        bodies = reads => bodies,
    };

    for body in bodies {
        let page: StatePage = serde_json::from_slice(&body).expect("a page");
        let Payload::Inline(list) = &page.values["history"] else { panic!("a list is inline") };
        let items: Vec<String> = serde_json::from_slice(list).expect("a list");
        assert!(items.len() >= sizes.len() && page.version.is_none());
        assert!(items.iter().enumerate().all(|(nth, text)| *text == item(nth, size(nth))));
    }
}
