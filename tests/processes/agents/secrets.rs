//! Settings and secrets on real nodes: what an agent reads, and what reaches a disk.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_client::{CallRequest, Client};
use quorate_types::deployment::{DeploymentName, DeploymentState};
use quorate_types::queue::ScopedName;
use quorate_types::service::Consistency;

use super::programs::probe;
use crate::harness::{
    QUORATE, TIMEOUT, TestCluster, assert_mentions, create_cluster, start_all, until_async, worker,
    write_file,
};

/// A part of every secret value that must not be found.
const MARKER: &str = "correct-horse";

/// Reads a variable in the agent that serves `capability`.
pub(crate) async fn variable(client: &Client, capability: &str, name: &str) -> String {
    let mut call = CallRequest::new(capability, format!("env {name}"));
    (call.deadline, call.idempotent) = (TIMEOUT / 2, true);
    String::from_utf8_lossy(&client.call(&call).await.expect("a reply").body).into_owned()
}

/// The command that deploys the probe, with its name as its capability.
pub(crate) fn deploy(name: &str, flags: &str) -> String {
    format!("agent deploy {} --name {name} --capability {name} {flags}", probe().display())
}

fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|it| files_with(&it.expect("an entry").path(), text)).collect();
    }
    let has_text = String::from_utf8_lossy(&fs::read(path).expect("readable")).contains(text);
    has_text.then(|| path.to_owned()).into_iter().collect()
}

fn edit_config(dir: &Path, edit: impl FnOnce(String) -> String) {
    let file = dir.join("node-1/node.toml");
    fs::write(&file, edit(fs::read_to_string(&file).expect("readable"))).expect("writable");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn secret_reaches_its_agents_and_no_file() {
    let mut env = TestCluster::with_workers(3, &[worker(&[], Vec::new())]).await;
    let [first, second] = ["first", "second"].map(|version| format!("{version}-{MARKER}"));
    let far = deploy("far", "--on role=worker --secret API_KEY --env MODEL=small=visible");
    env.run(&format!("secret set API_KEY other-{MARKER} -n other"));
    env.exits(&far, 2, &["does not exist in namespace `default`", "quorate secret set API_KEY"]);
    let id = ScopedName::new("default", "API_KEY");
    env.at(3).set_secret(&id, &first).await.expect("the worker node forwards it");
    env.run(&format!("secret set UNUSED unused-{MARKER}"));
    env.run(&far);
    env.run(&deploy("near", "--on role=server --secret API_KEY"));
    assert_eq!(variable(&env.client, "far", "MODEL").await, "small=visible");
    for agent in ["far", "near"] {
        assert_eq!(variable(&env.client, agent, "API_KEY").await, first);
        assert_eq!(variable(&env.client, agent, "UNUSED").await, "unset");
    }

    env.exits(&format!("secret set API_KEY {second}"), 0, &["used by far"]);
    for agent in ["far", "near"] {
        assert_eq!(variable(&env.client, agent, "API_KEY").await, second);
    }
    env.stop(TIMEOUT);
    start_all(&mut env).await;
    for agent in ["far", "near"] {
        assert_eq!(variable(&env.client, agent, "API_KEY").await, second);
    }

    let leak = env.client.call(&CallRequest::new("far", "leak API_KEY")).await;
    let leak = format!("{:?}", leak.expect_err("the agent panics"));
    assert_mentions(&leak, &["panicked"]);
    for output in [
        leak,
        env.exits("agent logs far", 0, &["panicked"]),
        env.exits("secret rm API_KEY", 4, &["used by deployment `far`"]),
        env.exits("secret ls -o json", 0, &["UNUSED", "near"]),
        env.exits("agent deployments far", 0, &["MODEL=small", "API_KEY"]),
        env.exits("audit ls", 0, &["set secret", "other/API_KEY"]),
    ] {
        assert!(!output.contains(MARKER), "{output}");
    }
    let backup = env.path("backup");
    env.run(&format!("cluster backup {}", backup.display()));

    env.run(&deploy("far", "--on role=worker --env MODEL=large --unset secret"));
    assert_eq!(variable(&env.client, "far", "MODEL").await, "large");
    assert_eq!(variable(&env.client, "far", "API_KEY").await, "unset");
    env.run("agent undeploy near");
    env.run("secret rm API_KEY");
    env.exits("secret rm API_KEY", 3, &["does not exist"]);

    env.stop(TIMEOUT);
    assert_eq!(files_with(env.dir(), MARKER), Vec::<PathBuf>::new());
    for stored in [backup, env.path("node-1/data")] {
        assert!(!files_with(&stored, "small=visible").is_empty(), "the search finds a setting");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_secret_needs_its_cluster_secret_or_a_new_value() {
    let mut env = TestCluster::of(1).await;
    env.run("secret set API_KEY first");
    env.run(&deploy("probe", "--secret API_KEY"));
    let dir = env.dir().to_owned();
    env.run(&format!("cluster backup {}/backup", dir.display()));
    let restore = async |env: &mut TestCluster| {
        env.stop(TIMEOUT);
        fs::remove_dir_all(dir.join("node-1/data")).expect("removable");
        env.run(&format!("cluster restore {0}/backup -f {0}/node-1/node.toml", dir.display()));
        start_all(env).await;
    };
    restore(&mut env).await;
    assert_eq!(variable(&env.client, "probe", "API_KEY").await, "first");

    let file = write_file(&dir, "secret", &[b'7'; 32]);
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).expect("our file");
    edit_config(&dir, |text| text.replace("[cluster]", "[cluster]\nsecret_file = '../secret'"));
    restore(&mut env).await;
    let id = DeploymentName::new("default", "probe");
    let view = until_async("the reason", async || {
        let view = env.client.deployment(&id, Consistency::Linearizable).await.ok()?;
        view.reason.as_ref()?.contains("another cluster secret").then_some(view)
    });
    assert_eq!(view.await.state, DeploymentState::Waiting);
    env.exits("secret ls", 0, &["`API_KEY` was set under another cluster secret"]);
    env.run("secret set API_KEY second");
    assert_eq!(variable(&env.client, "probe", "API_KEY").await, "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn values_come_from_standard_input_files_and_the_config() {
    let env = TestCluster::launch(|dir| {
        let (cluster, plugin) = (create_cluster(dir, 1, Vec::new()), probe());
        let agent = format!("[[agent]]\nname = 'own'\nplugin = {plugin:?}\ncapabilities = ['own']");
        edit_config(dir, |text| format!("{text}\n{agent}\nenv = {{ Model = 'small' }}\n"));
        cluster
    })
    .await;
    assert_eq!(variable(&env.client, "own", "Model").await, "small");

    let mut piped = Command::new(QUORATE)
        .args(["secret", "set", "PIPED", "--url", &env.targets[0], "--token", env.token()])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("spawned");
    piped.stdin.take().expect("piped").write_all(b" one line\r\n").expect("written");
    assert!(piped.wait().expect("a child").success());
    env.run(&format!("secret set PEM --file {}", write_file(env.dir(), "pem", b"two\nlines\n")));
    for (command, cause) in [
        ("secret set PIPED".to_owned(), "is empty"),
        (format!("secret set PIPED={MARKER}"), "the name of"),
        (format!("secret set PIPED -f {}", write_file(env.dir(), "der", b"\x30\x82")), "UTF-8"),
        (format!("secret set PIPED {}", MARKER.repeat(2000)), "the limit is 16384"),
        (deploy("probe", &format!("--secret PIPED={MARKER}")), "the name of"),
        (deploy("probe", "--env MODEL"), "NAME=VALUE"),
        (deploy("probe", "--env A=1 --env A=2"), "two values"),
        (deploy("probe", "--env PEM=1 --secret PEM"), "both a setting and a secret"),
    ] {
        assert!(!env.exits(&command, 2, &[cause]).contains(MARKER), "{cause}");
    }
    env.run(&deploy("probe", "--secret PIPED --secret PEM"));
    assert_eq!(variable(&env.client, "probe", "PIPED").await, " one line");
    assert_eq!(variable(&env.client, "probe", "PEM").await, "two\nlines\n");
}
