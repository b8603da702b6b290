//! Restore and recovery in a data directory that is a mount point, or that holds some.

use std::fs;
use std::process::Command;

use quorate_types::{Payload, TaskSpec};

use crate::harness::{QUORATE, TIMEOUT, TestCluster, assert_mentions, create_cluster};
use crate::mounts::{Mount, need, run, text};

/// Runs a command, and kills it before its fourth rename, which is one of those that move the
/// node's files. Only the main thread is traced, so the renames of the disk threads do not count.
fn kill_while_moving(command: &str) {
    let mut strace = Command::new("strace");
    strace.args(["-qq", "-o", "/dev/null", "-e", "inject=/^rename:signal=KILL:when=4"]);
    let output = strace.arg(QUORATE).args(command.split(' ')).output().expect("spawned");
    assert_eq!(output.status.code(), None, "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_and_recovery_work_in_a_mount_point_and_survive_a_kill() {
    let Some(()) = need("strace", run("strace", &["-qq", "-o", "/dev/null", "true"])) else {
        return;
    };
    let Some(mount) = need("a small file system", Mount::tmpfs(512)) else { return };
    let data = &mount.point;
    fs::create_dir(data.join("lost+found")).expect("writable");
    let mut env = TestCluster::launch(|dir| {
        let cluster = create_cluster(dir, 3, Vec::new());
        // The volume is a container's only lasting place, so it holds the node's key too.
        fs::copy(dir.join("node-1/key"), data.join("key")).expect("writable");
        let file = dir.join("node-1/node.toml");
        let config = fs::read_to_string(&file).expect("a config");
        let config = config.replace("= \"data\"", &format!("= {data:?}"));
        let config = config.replace("= \"key\"", &format!("= {:?}", data.join("key")));
        fs::write(file, config).expect("writable");
        cluster
    })
    .await;
    let stored = env.client.put_blob(vec![5; 100_000].into()).await.expect("stored");
    let input = Payload::Blob { digest: stored.sha256, size: stored.size };
    env.client.submit(TaskSpec { input, ..TaskSpec::default() }).await.expect("a reply");
    env.run("kv put app/key kept");
    let backup = data.join("backup");
    env.run(&format!("cluster backup {}", text(&backup)));
    env.stop(TIMEOUT);

    let file = env.path("node-1/node.toml");
    let start = format!("node run -f {}", text(&file));
    let restore = format!("cluster restore {} -f {}", text(&backup), text(&file));
    let recover = format!("cluster recover -f {} --accept-loss", text(&file));

    let refusal = env.exits(&restore, 4, &["is not empty"]);
    let (_cause, advice) = refusal.rsplit_once("then: ").expect("a command");
    run("sh", &["-c", advice]).expect("the advice works");
    // A new file of a generation must be added to those that restore and recovery move.
    let is_kept = |name: &str| {
        let kept = ["lost+found", "key", "backup", "lock", "compiled", "shipped", "before."];
        kept.iter().any(|start| name.starts_with(start))
    };
    for entry in fs::read_dir(data).expect("readable").flatten() {
        assert!(is_kept(&entry.file_name().to_string_lossy()), "{entry:?}");
    }

    kill_while_moving(&restore);
    env.exits(&start, 1, &["an interrupted `quorate cluster restore` has left"]);
    env.exits(&recover, 4, &["an interrupted `quorate cluster restore` has left"]);
    env.run(&restore);

    // The restored node is one of three voters, and the other two never return.
    kill_while_moving(&recover);
    env.exits(&start, 1, &["an interrupted `quorate cluster recover` has left"]);
    env.exits(&restore, 4, &["an interrupted `quorate cluster recover` has left"]);
    let old = data.join("era-1");
    assert_mentions(&env.run(&recover), &["generation 2:", text(&old)]);
    env.run(&format!("storage verify {}", text(&old)));

    env.targets.truncate(1);
    env.start_node(0).expect("spawned");
    env.wait_ready(0, TIMEOUT).await.expect("the survivor responds");
    assert_mentions(&env.run("kv get app/key"), &["kept"]);
    assert_eq!(env.connect().get_blob(stored.sha256).await.expect("restored").len(), 100_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_the_log_and_the_blobs_on_their_own_mounts() {
    let mut env = TestCluster::launch(|dir| create_cluster(dir, 3, Vec::new())).await;
    let stored = env.client.put_blob(vec![5; 100_000].into()).await.expect("stored");
    env.run(&format!("kv put app/key {}", stored.sha256));
    // The first server answers only when it has the write and the blob.
    env.targets.truncate(1);
    env.run("kv get app/key");
    env.connect().get_blob(stored.sha256).await.expect("stored");
    env.stop(TIMEOUT);

    let data = env.path("node-1/data");
    let mounted = |name| need("a small file system", Mount::tmpfs_over(&data.join(name), 512));
    let Some(log) = mounted("log") else { return };
    let Some(blobs) = mounted("blobs") else { return };
    fs::create_dir(data.join("log/extra")).expect("writable");
    let Some(nested) = mounted("log/extra") else { return };

    let file = env.path("node-1/node.toml");
    env.run(&format!("cluster recover -f {} --accept-loss", text(&file)));
    let old_log = fs::read_dir(env.path("node-1/data.era-0/log")).expect("the old log is kept");
    assert_ne!(old_log.count(), 0);
    for mount in [&log, &blobs, &nested] {
        run("mountpoint", &["-q", text(&mount.point)]).expect("still mounted");
    }

    env.start_node(0).expect("spawned");
    env.wait_ready(0, TIMEOUT).await.expect("the survivor responds");
    assert_mentions(&env.run("kv get app/key"), &[&stored.sha256.to_string()]);
    assert_eq!(env.connect().get_blob(stored.sha256).await.expect("kept").len(), 100_000);
    env.stop(TIMEOUT);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_changes_nothing_if_a_mounted_log_does_not_fit() {
    let mut env = TestCluster::launch(|dir| create_cluster(dir, 3, Vec::new())).await;
    env.stop(TIMEOUT);

    let data = env.path("node-1/data");
    let mounted = |path| need("a small file system", Mount::tmpfs_over(path, 512));
    let log = data.join("log");
    let Some(_data) = mounted(&data) else { return };
    let Some(_log) = mounted(&log) else { return };
    fs::create_dir(log.join("extra")).expect("writable");
    let large = fs::File::create(log.join("extra/large")).expect("writable");
    large.set_len(1 << 30).expect("a sparse file");

    let recover =
        format!("cluster recover -f {} --accept-loss", text(&env.path("node-1/node.toml")));
    env.exits(&recover, 1, &["nothing has changed, so free space"]);
    assert!(data.join("identity").exists() && !data.join("recover.tmp").exists());

    large.set_len(0).expect("truncated");
    drop(large);
    env.run(&recover);
}
