//! Servers are added, replaced and lost, and no blob goes with them.

use std::fs;
use std::future::pending;
use std::path::Path;

use quorate_client::{Job, Worker};
use quorate_types::Digest;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::data::{Data, count_unreadable, result_of};
use super::servers::Servers;
use super::{LARGE, blob_file, content, data_dir, reference, single_attempt, stored_blobs};
use crate::harness::{TIMEOUT, TestCluster};

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_grew_from_one_server_survives_its_loss() {
    let mut servers = Servers::create();
    let data = Data::store(&servers, 20, 12).await;
    let early = content("early", LARGE);
    servers.client().put_blob(early.clone()).await.expect("stored");

    servers.join();
    servers.join();
    servers.await_voters().await;
    servers.destroy(1);

    // Nothing referred to this upload while the voters changed.
    let client = servers.client();
    let late_reference = client.submit(single_attempt("unserved", reference(&early))).await;
    let mut losses = data.losses(&client).await;
    if late_reference.is_err() || count_unreadable(&client, &[Digest::of(&early)]).await > 0 {
        losses.push("the upload from before the change of voters".to_owned());
    }
    assert!(losses.is_empty(), "lost: {losses:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn replacing_every_server_loses_nothing() {
    replace_every_server(300, 6).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn replacing_every_server_loses_none_of_ten_thousand_blobs() {
    replace_every_server(10_000, 48).await;
}

/// Replaces three servers as `docs/operate/members.md` says, and then destroys a new one. Each step
/// waits only for what the next command needs, and never for `doctor`.
async fn replace_every_server(blobs: usize, workflows: usize) {
    let mut servers = Servers::create();
    servers.join();
    servers.join();
    servers.await_voters().await;
    let data = Data::store(&servers, blobs, workflows).await;

    for old in 1..=3 {
        let new = servers.join();
        servers.destroy(old);
        servers.await_down(old).await;
        servers.run(&format!("cluster member remove {old}"));
        // Two voters could not lose another.
        servers.await_voters().await;
        print_copy_rate(new, &servers.path(&format!("{new}/data")));
    }
    servers.destroy(4);

    let losses = data.losses(&servers.client()).await;
    assert!(losses.is_empty(), "lost: {losses:?}");
}

/// Prints how fast a server has copied its blobs, from the times of its first and last file.
fn print_copy_rate(id: u64, data_dir: &Path) {
    let written = |digest| fs::metadata(blob_file(data_dir, digest)).ok()?.modified().ok();
    let mut times: Vec<_> = stored_blobs(data_dir).into_iter().filter_map(written).collect();
    times.sort_unstable();

    let [first, .., last] = times[..] else { return };
    let seconds = last.duration_since(first).unwrap_or_default().as_secs_f64();
    let rate = times.len() as f64 / seconds;
    eprintln!("n{id} copied {} blobs in {seconds:.2} s, {rate:.0} a second", times.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn five_servers_survive_the_loss_of_two() {
    let mut cluster = TestCluster::of(5).await;
    let entry = cluster.at(0);
    let mut tasks = Vec::new();
    let mut digests = Vec::new();
    for number in 0..40 {
        let input = content(&format!("input-{number}"), LARGE);
        digests.push(entry.put_blob(input.clone()).await.expect("stored").sha256);
        let spec = single_attempt("digest", reference(&input));
        tasks.push(entry.submit(spec).await.expect("submitted").id);
    }

    // One of the two is the node that took every upload.
    for node in [0, 1] {
        cluster.kill_node(node).expect("a live node");
        fs::remove_dir_all(data_dir(&cluster, node)).expect("I/O");
    }
    cluster.targets.drain(..2);
    let client = cluster.connect();
    assert_eq!(count_unreadable(&client, &digests).await, 0, "inputs were lost");

    let worker = Worker::new(client.clone())
        .task("digest", |job: Job| async move { Ok(Digest::of(&job.data).to_string()) });
    let mut running = JoinSet::new();
    running.spawn(worker.run_until(pending()));
    for (task, digest) in tasks.into_iter().zip(digests) {
        let result = timeout(TIMEOUT, result_of(&client, task)).await.expect("the task ends");
        assert_eq!(result, Some(digest.to_string().into()), "{task}");
    }
}
