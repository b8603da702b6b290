//! One server's copy is corrupt, or its disk has no space for a copy.

use std::fs::{self, File};
use std::io::Write as _;

use quorate_types::Digest;

use super::{LARGE, blob_file, content, data_dir, reference, single_attempt, status_at};
use crate::harness::{TestCluster, create_cluster, until};
use crate::mounts::{Mount, need};

#[tokio::test(flavor = "multi_thread")]
async fn flipped_bit_is_repaired_without_a_read() {
    let mut cluster = TestCluster::of(3).await;
    let blob = content("flipped", LARGE);
    let digest = cluster.at(0).put_blob(blob.clone()).await.expect("stored").sha256;
    cluster.client.submit(single_attempt("unserved", reference(&blob))).await.expect("submitted");
    let file = blob_file(&data_dir(&cluster, 0), digest);
    until("the first node has a copy", || file.exists().then_some(()));

    // A pass of the verification begins soon after a start, which shortens the test.
    cluster.kill_node(0).expect("a live node");
    let mut corrupt = blob.to_vec();
    corrupt[LARGE / 2] ^= 1;
    fs::write(&file, corrupt).expect("writable");
    cluster.start_node(0).expect("spawned");

    until("the copy is repaired", || (fs::read(&file).ok()? == blob).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn server_with_a_full_store_serves_and_accepts_blobs() {
    const FULL: usize = 2;
    let Some(mount) = need("a tmpfs", Mount::tmpfs(100)) else { return };
    let cluster = TestCluster::launch(|dir| {
        let cluster = create_cluster(dir, 3, Vec::new());
        fs::create_dir(mount.point.join("data")).expect("writable");
        std::os::unix::fs::symlink(mount.point.join("data"), dir.join("node-3/data"))
            .expect("a link");
        cluster
    })
    .await;

    // Blobs leave the last 5 MiB of this disk to the log.
    let ballast = mount.point.join("ballast");
    let mut filling = File::create(&ballast).expect("writable");
    while filling.write_all(&vec![0; 1 << 20]).is_ok() {}
    let filled = filling.metadata().expect("a file").len();
    filling.set_len(filled - (2 << 20)).expect("writable");
    drop(filling);

    let elsewhere = content("elsewhere", LARGE);
    let digest = cluster.at(0).put_blob(elsewhere.clone()).await.expect("two have space").sha256;
    let spec = single_attempt("unserved", reference(&elsewhere));
    cluster.client.submit(spec).await.expect("submitted");
    assert_eq!(status_at(&cluster, FULL, digest).await, 200);
    assert_eq!(cluster.at(FULL).get_blob(digest).await.expect("a peer has it"), elsewhere);

    let here = content("here", LARGE);
    cluster.at(FULL).put_blob(here.clone()).await.expect("a majority has space");
    assert_eq!(status_at(&cluster, 0, Digest::of(&here)).await, 200);

    let copy = blob_file(&data_dir(&cluster, FULL), digest);
    assert!(!copy.exists(), "the store is not full");
    fs::remove_file(ballast).expect("I/O");
    until("the server catches up once it has space", || copy.exists().then_some(()));
}
