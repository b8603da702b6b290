//! Mounts and temporary files on real nodes.

use std::fs::{self, File};
use std::path::Path;

use quorate_client::CallRequest;
use quorate_types::Digest;
use quorate_types::deployment::{DeploymentName, DeploymentSpec, Mount};
use quorate_types::service::Consistency;

use super::programs::{offline, probe};
use crate::harness::{TIMEOUT, TestCluster, assert_mentions, start_all, until, worker, write_file};

/// Creates a folder with the file `a`, and returns the command that deploys it.
fn deploy_command(env: &TestCluster, content: &str) -> String {
    let folder = env.path("assets");
    fs::create_dir_all(&folder).expect("a folder");
    write_file(&folder, "a", content.as_bytes());
    format!("agent deploy {} --name tool --mount {}:/data", probe().display(), folder.display())
}

fn call(input: &'static str) -> CallRequest {
    CallRequest { deadline: TIMEOUT, ..CallRequest::new("tool", input) }
}

fn has_file(dir: &Path, name: &str) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name() == name || has_file(&entry.path(), name))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn mounts_reach_a_worker_node_and_bad_ones_change_nothing() {
    let env = TestCluster::with_workers(1, &[worker(&[], Vec::new())]).await;
    for content in ["one", "two"] {
        let deploy = deploy_command(&env, content);
        env.run(&format!("{deploy} --on role=worker --arg --format=json --memory 256MiB"));
        assert_eq!(env.client.call(&call("open /data/a")).await.expect("a reply").body, content);
    }
    env.exits("call tool --input args", 0, &["tool|--format=json"]);
    env.exits("agent deployments tool", 0, &[":/data", "--format=json", "256"]);

    let deploy = deploy_command(&env, "three");
    env.exits(&format!("{deploy}:rw --grant log"), 2, &["need the grant `files`"]);
    env.exits(&format!("{deploy} --memory 5GiB"), 2, &["from 1 MiB to 4 GiB"]);

    let id = DeploymentName::new("default", "tool");
    let code = env.client.deployment(&id, Consistency::Linearizable).await.expect("a view").digest;
    for (digest, reason) in [(code, "tar archive"), (Digest::of(b"absent"), "the mount at /data")] {
        let mut spec = DeploymentSpec::default();
        spec.mounts.insert("/data".to_owned(), Mount::new(digest, false));
        let error = env.client.deploy(&id, code, &spec).await.expect_err("refused");
        assert_mentions(&error.to_string(), &[reason]);
    }
    assert_eq!(env.client.call(&call("open /data/a")).await.expect("a reply").body, "two");
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_removes_scratch_files_and_a_backup_keeps_mounts() {
    let mut env = TestCluster::of(1).await;
    env.run(&deploy_command(&env, "one"));
    let data = env.path("node-1/data");
    let client = env.connect();
    let running = tokio::spawn(async move { client.call(&call("file keep /tmp/marker")).await });
    until("the file is written", || has_file(&data, "marker").then_some(()));

    env.kill_node(0).expect("killed");
    running.abort();
    assert!(has_file(&data, "marker"));
    env.start_node(0).expect("started");
    env.wait_ready(0, TIMEOUT).await.expect("ready");
    assert!(!has_file(&data, "marker"));

    let dir = env.dir().display().to_string();
    env.run(&format!("cluster backup {dir}/backup"));
    env.stop(TIMEOUT);
    fs::remove_dir_all(&data).expect("removed");
    env.run(&format!("cluster restore {dir}/backup -f {dir}/node-1/node.toml"));
    start_all(&mut env).await;
    assert_eq!(env.connect().call(&call("open /data/a")).await.expect("a reply").body, "one");
}

#[test]
#[ignore = "soak suite: processes"]
fn bad_mounts_are_refused_before_any_upload() {
    let dir = tempfile::tempdir().expect("a folder");
    for name in ["large", "linked", "good"] {
        fs::create_dir(dir.path().join(name)).expect("a folder");
    }
    File::create(dir.path().join("large/a")).and_then(|it| it.set_len(5 << 30)).expect("a hole");
    std::os::unix::fs::symlink("../large", dir.path().join("linked/up")).expect("a link");
    write_file(dir.path(), "good/a", b"one");

    // This server never answers, so a command that tried to upload would fail in another way.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", silent.local_addr().expect("bound"));
    let file = probe().display().to_string();
    let mount = |text: &str| format!("--mount={}/{text}", dir.path().display());
    for (text, reason) in [
        ("large:/data", "limit of 64 MiB"),
        ("linked:/data", "up` is a link"),
        ("absent:/data", "No such file"),
        ("good/a:/data", "mount its folder"),
        ("good:/data/../up", "without `.` or `..`"),
        ("good:data", "an absolute path"),
        ("good:/data:wr", "an absolute path"),
    ] {
        let (code, _out, err) = offline(&["agent", "deploy", &file, &mount(text), "--url", &url]);
        assert!(code == Some(2) && err.contains(reason), "{text}: {code:?} {err}");
    }

    let run = ["plugin", "run", &file, &mount("good/:/data/:RW"), "-i", "file append /data/a"];
    assert_eq!(offline(&run).1, "one+");
    assert_eq!(fs::read(dir.path().join("good/a")).expect("readable"), b"one");
}
