//! Attachments that a server lacks, or that every server has lost.

use std::fs;

use quorate_client::Client;
use quorate_node::storage::inspect_backup;
use quorate_types::{Digest, TaskId};
use tokio::task::block_in_place;

use super::attachments::submit;
use super::{LARGE, blob_file, data_dir};
use crate::harness::{TIMEOUT, TestCluster, metric, start_all, until, until_async};

/// Submits a task whose input mentions a new attachment and 200 checksums.
async fn attach(client: &Client, name: &str, padding: usize) -> (TaskId, Digest) {
    let blob = client.put_blob(name.to_owned().into()).await.expect("stored").sha256;
    let checksums = (0..200).map(|number| Digest::of(format!("{name}/{number}").as_bytes()));
    let digests: Vec<String> = checksums.chain([blob]).map(|it| it.to_string()).collect();

    let input = digests.join(",") + &" ".repeat(padding);
    (submit(client, "unserved", input).await, blob)
}

/// Waits until the state needs this many blobs, which a backup without blobs lists as left out.
fn await_needed(cluster: &TestCluster, count: usize) {
    let file = cluster.path("bare.backup");
    let is_reached = || {
        cluster.run(&format!("cluster backup {} --without-blobs", file.display()));
        let needed = inspect_backup(&file).expect("a backup").missing.len();
        fs::remove_file(&file).expect("removed");
        (needed == count).then_some(())
    };
    block_in_place(|| until("the records of the attachments", is_reached));
}

async fn await_gauge(client: &Client, name: &str, value: u64) {
    until_async(name, async || metric(client, name).await.filter(|it| *it == value)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_that_was_down_reports_its_missing_attachments_until_it_has_copied_them() {
    let mut cluster = TestCluster::of(3).await;
    let (present, returning) = (cluster.at(0), cluster.at(2));
    cluster.kill_node(2).expect("a live node");
    cluster.targets.truncate(2);

    let mut blobs = Vec::new();
    for number in 0..20 {
        blobs.push(attach(&present, &format!("file-{number}"), 0).await.1);
    }
    await_needed(&cluster, 20);

    // The copy cannot end while the peers' files have other names.
    let dirs = [0, 1, 2].map(|node| data_dir(&cluster, node));
    let files = || dirs[..2].iter().flat_map(|dir| blobs.iter().map(|it| blob_file(dir, *it)));
    files().for_each(|file| fs::rename(&file, file.with_extension("away")).expect("a copy"));
    cluster.start_node(2).expect("spawned");
    await_gauge(&returning, "quorate_blobs_missing", 20).await;

    files().for_each(|file| fs::rename(file.with_extension("away"), &file).expect("renamed"));
    await_gauge(&returning, "quorate_blobs_missing", 0).await;
    assert_eq!(blobs.iter().filter(|blob| blob_file(&dirs[2], **blob).exists()).count(), 20);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn lost_attachments_are_reported_for_as_long_as_a_value_mentions_them() {
    let mut cluster = TestCluster::of(1).await;
    let (task, inline) = attach(&cluster.client, "inline", 0).await;
    let (_task, contained) = attach(&cluster.client, "contained", LARGE).await;
    // The large input is the third blob.
    await_needed(&cluster, 3);

    cluster.stop(TIMEOUT);
    let dir = data_dir(&cluster, 0);
    for blob in [inline, contained] {
        fs::remove_file(blob_file(&dir, blob)).expect("a copy");
    }
    let of_inline = format!("missing blob {inline}: an attachment in the input of task {task}");
    let of_contained = format!("missing blob {contained}: an attachment in a large value");
    let assert_listed = |cluster: &TestCluster, command: String, code| {
        let output = cluster.exits(&command, code, &[&of_inline, &of_contained]);
        assert_eq!(output.matches("missing blob ").count(), 2, "{output}");
    };
    let config = cluster.path("node-1/node.toml");
    assert_listed(&cluster, format!("cluster recover -f {}", config.display()), 4);
    assert_listed(&cluster, format!("storage verify {}", dir.display()), 7);

    start_all(&mut cluster).await;
    assert_listed(&cluster, format!("cluster backup {}", cluster.path("backup").display()), 7);
    await_gauge(&cluster.client, "quorate_blobs_lost", 2).await;
    let findings = cluster.client.quick_diagnosis().await.expect("a diagnosis").findings;
    let lost = findings.iter().find(|it| it.check == "blobs-lost").expect("a finding");
    assert!(lost.cause.contains(&inline.short()), "{lost:?}");

    cluster.run("task cancel --label customer=ann --grace 0");
    cluster.run("task rm --label customer=ann");
    await_gauge(&cluster.client, "quorate_blobs_missing", 0).await;
    cluster.run("cluster compact");
    await_needed(&cluster, 0);
}
