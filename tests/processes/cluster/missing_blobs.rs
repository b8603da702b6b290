//! Tests of backup, restore and recovery when servers lack blobs.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_client::Client;
use quorate_node::storage::inspect_backup;
use quorate_types::{Digest, Payload, TaskId, TaskSpec};

use crate::harness::{TIMEOUT, TestCluster, assert_mentions, until, until_async};

fn content(number: u8) -> Bytes {
    vec![number; 70_000].into()
}

/// Submits a task that no agent takes, with [`content`] as its input.
pub(crate) async fn submit_with_blob(client: &Client, number: u8) -> (TaskId, Digest) {
    let stored = client.put_blob(content(number)).await.expect("stored");
    let input = Payload::Blob { digest: stored.sha256, size: stored.size };
    let spec = TaskSpec { input, ..TaskSpec::default() };
    (client.submit(spec).await.expect("submitted").id, stored.sha256)
}

/// Stores a blob that only a key refers to.
async fn put_key_with_blob(env: &TestCluster, number: u8) -> Digest {
    let digest = env.client.put_blob(content(number)).await.expect("stored").sha256;
    env.run(&format!("kv put app/state {digest}"));
    digest
}

fn data(cluster: &Path, node: u64) -> PathBuf {
    cluster.join(format!("node-{node}/data"))
}

pub(crate) fn blob_file(cluster: &Path, node: u64, blob: Digest) -> PathBuf {
    data(cluster, node).join(format!("blobs/{:02x}/{blob}", blob.0[0]))
}

/// Waits until three servers have applied the same entries, and store these blobs.
pub(crate) async fn until_caught_up(client: &Client, cluster: &Path, blobs: &[Digest]) {
    until_async("one state", async || {
        let views = client.cluster().await.ok()?;
        let states = views.iter().map(|view| view.groups.iter().map(|it| it.applied_index));
        let states: Vec<Vec<_>> = states.map(Iterator::collect).collect();
        (states.len() == 3 && states.iter().all(|state| *state == states[0])).then_some(())
    })
    .await;

    let has_all = |node| blobs.iter().all(|blob| blob_file(cluster, node, *blob).exists());
    until("a copy on every server", || (1..=3).all(has_all).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn backup_with_two_of_five_servers_down_is_whole_or_says_what_it_lacks() {
    let mut env = TestCluster::of(5).await;
    // Uploads enter at a server that is going to be down.
    let doomed = env.at(4);
    let mut tasks = Vec::new();
    for number in 0..40 {
        tasks.push(submit_with_blob(&doomed, number).await);
    }
    put_key_with_blob(&env, 40).await;
    env.run(&format!("kv put app/checksum {}", Digest::of(b"never uploaded")));

    env.kill_node(3).expect("a live node");
    env.kill_node(4).expect("a live node");
    env.targets.truncate(3);
    let whole = env.path("whole.backup");
    env.run(&format!("cluster backup {}", whole.display()));
    assert_eq!(inspect_backup(&whole).expect("a backup").blobs, 41);

    // Only the servers that are down still have two of the inputs.
    let (task, blob) = tasks[0];
    env.stop(TIMEOUT);
    for node in 1..=3 {
        for (_task, blob) in &tasks[..2] {
            fs::remove_file(blob_file(env.dir(), node, *blob)).ok();
        }
    }
    (0..3).for_each(|index| env.start_node(index).expect("spawned"));
    for index in 0..3 {
        env.wait_ready(index, TIMEOUT).await.expect("ready");
    }

    let partial = env.path("partial.backup");
    let listed = format!("missing blob {blob}: the input of task {task}");
    let cause = ["2 referenced blobs are missing", "down may have them: n4,n5", &listed];
    env.exits(&format!("cluster backup {}", partial.display()), 7, &cause);
    assert_eq!(inspect_backup(&partial).expect("a backup").blobs, 39);
    env.exits(&format!("storage verify {}", partial.display()), 7, &[&listed]);

    // A restore lists them too, and an older backup supplies them.
    env.stop(TIMEOUT);
    let dir = data(env.dir(), 1).display().to_string();
    fs::remove_dir_all(&dir).expect("I/O");
    let config = env.path("node-1/node.toml");
    let restore = format!("cluster restore {} -f {}", partial.display(), config.display());
    env.exits(&restore, 0, &[&listed, "quorate storage import-blobs"]);
    env.exits(&format!("storage verify {dir}"), 0, &["2 missing", &listed]);
    env.run(&format!("storage import-blobs {dir} --from {}", whole.display()));
    env.exits(&format!("storage verify {dir}"), 0, &["none missing"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_lists_missing_blobs_before_it_says_to_delete_their_other_copies() {
    let mut env = TestCluster::of(3).await;
    let mut tasks = Vec::new();
    for number in 0..12 {
        tasks.push(submit_with_blob(&env.at(1), number).await);
    }
    let of_key = put_key_with_blob(&env, 12).await;
    let blobs: Vec<_> = tasks.iter().map(|(_task, blob)| *blob).chain([of_key]).collect();
    until_caught_up(&env.client, env.dir(), &blobs).await;

    let dir = data(env.dir(), 1).display().to_string();
    let import = format!("storage import-blobs {dir} --from {}", data(env.dir(), 2).display());
    env.exits(&import, 4, &["stop the node first"]);
    (0..3).for_each(|index| _ = env.kill_node(index).expect("a live node"));

    // An idle survivor has everything.
    let recover = format!("cluster recover -f {}", env.path("node-1/node.toml").display());
    let shown = env.exits(&recover, 4, &["nothing was changed"]);
    assert!(!shown.contains("missing blob"), "{shown}");

    fs::remove_file(blob_file(env.dir(), 1, blobs[0])).expect("I/O");
    fs::write(blob_file(env.dir(), 1, blobs[1]), "rot").expect("I/O");
    fs::remove_file(blob_file(env.dir(), 1, of_key)).expect("I/O");
    let listed = [
        &format!("missing blob {}: the input of task {}", blobs[0], tasks[0].0),
        &format!("missing blob {}: the input of task {}", blobs[1], tasks[1].0),
        &format!("missing blob {of_key}: key `app/state` in namespace `default`"),
        "quorate storage import-blobs",
    ];
    env.exits(&recover, 4, &listed);
    let recovered = env.run(&format!("{recover} --accept-loss"));
    let (before, _after) = recovered.split_once("delete their data").expect("the advice");
    assert_mentions(before, &listed);
    env.exits(&format!("storage verify {dir}"), 7, &listed);

    // A corrupt copy in one directory is passed over for the next one's.
    fs::write(blob_file(env.dir(), 2, of_key), "rot").expect("I/O");
    env.exits(&format!("{import} --from {}", data(env.dir(), 3).display()), 0, &["corrupt"]);
    env.exits(&format!("storage verify {dir}"), 0, &["none missing"]);

    let mistyped = env.path("mistyped");
    env.exits(&format!("storage import-blobs {} --from {dir}", mistyped.display()), 3, &[]);
    env.exits(&format!("storage import-blobs {dir} --from {}", mistyped.display()), 3, &[]);
    assert!(!mistyped.exists());

    env.start_node(0).expect("spawned");
    env.wait_ready(0, TIMEOUT).await.expect("the survivor responds");
    for (number, blob) in (0..).zip(blobs) {
        assert_eq!(env.at(0).get_blob(blob).await.expect("a blob"), content(number));
    }
}
