//! A compaction erases an upload whose reference most servers have not counted themselves.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_types::Digest;

use super::servers::Servers;
use super::{blob_file, data_dir};
use crate::harness::{TIMEOUT, TestCluster, until};

/// The files that mark the uploads of a blob.
fn marks(dir: &Path, blob: Digest) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("uploads")).expect("a folder").flatten();
    let is_mark = |path: &PathBuf| path.to_string_lossy().contains(&blob.to_string());
    files.map(|file| file.path()).filter(is_mark).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn upload_that_precedes_a_change_of_the_voters_is_erased_with_its_record() {
    let mut servers = Servers::create();
    let used = servers.client().put_blob("used".into()).await.expect("stored").sha256;
    let pending = servers.client().put_blob("pending".into()).await.expect("stored").sha256;
    servers.join();
    servers.join();
    servers.await_voters().await;

    servers.run(&format!("kv put photo {used}"));
    servers.run("kv del photo");
    servers.run("cluster compact");
    for id in 1..=3 {
        let dir = servers.path(&format!("{id}/data"));
        assert_eq!([used, pending].map(|blob| blob_file(&dir, blob).exists()), [false, true]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn upload_is_erased_although_a_majority_has_its_reference_only_in_a_snapshot() {
    let mut cluster = TestCluster::of(3).await;
    let dirs = [0, 1, 2].map(|node| data_dir(&cluster, node));
    let blob = cluster.at(0).put_blob("used".into()).await.expect("stored").sha256;
    let files = dirs.each_ref().map(|dir| until("a mark", || marks(dir, blob).pop()));
    cluster.run(&format!("kv put photo {blob}"));
    cluster.run("cluster compact");

    // Two servers have died between their snapshots and the removal of their marks.
    for node in [1, 2] {
        cluster.kill_node(node).expect("a live node");
        fs::write(&files[node], "").expect("writable");
        cluster.start_node(node).expect("spawned");
        cluster.wait_ready(node, TIMEOUT).await.expect("ready");
    }

    cluster.run("kv del photo");
    cluster.run("cluster compact");
    assert_eq!(dirs.map(|dir| blob_file(&dir, blob).exists()), [false; 3]);
}
