//! `quorate node start` on loopback: creating, joining and restarting servers and workers, and bad
//! join tokens.

mod autoscaling;
mod copies;
mod restricted;
mod rotation;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use quorate_node::NodeDirectory;
use quorate_node::toml_file::Override;
use quorate_types::join::JoinToken;
use serde_json::{Value, json};

use crate::harness::{Program, QUORATE, SHARED_CACHE, TIMEOUT, https, until};

/// One machine with one home directory, on which all nodes and commands run.
struct Machine(tempfile::TempDir);

/// The flags of one node, which stay the same at every start.
struct Flags {
    name: &'static str,
    listen: String,
    api: String,
}

impl Flags {
    fn new(name: &'static str) -> Self {
        let free = || quorate_cli::ports::free().expect("a port").to_string();
        Self { name, listen: free(), api: free() }
    }
}

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a folder"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name).trim().to_owned()
    }

    fn spawn(&self, node: &Flags, more: &[&str], variables: &[(&str, &str)]) -> Program {
        let (dir, home) = (self.path(node.name), self.0.path().to_str().expect("UTF-8"));
        let mut arguments =
            vec!["node", "start", "-o", "json", "--dir", dir.to_str().expect("UTF-8")];
        arguments.extend([
            "--name",
            node.name,
            "--listen",
            &node.listen,
            "--api-listen",
            &node.api,
        ]);
        arguments.extend(more);
        let variables =
            [variables, &[("XDG_STATE_HOME", home), ("QUORATE_CONTEXT", ""), SHARED_CACHE]]
                .concat();
        Program::start(&arguments, self.path(&format!("{}.log", node.name)), &variables)
    }

    /// Starts a node, and checks that it serves under this id.
    fn start(&self, node: &Flags, more: &[&str], id: u64) -> Program {
        let mut program = self.spawn(node, more, &[]);
        let serving = program.first_json();
        assert_eq!(serving["node"], id);
        assert_eq!(serving["api"], format!("https://{}", node.api));
        program
    }

    /// Checks that a start fails with this exit code and cause.
    #[track_caller]
    fn refused(&self, node: &Flags, more: &[&str], code: i32, cause: &str) {
        let mut program = self.spawn(node, more, &[]);
        let (status, log) = (program.end(), fs::read_to_string(&program.log).expect("a log"));
        let error = log.rsplit("error: ").next().unwrap_or_default();
        assert_eq!(status.code(), Some(code), "{log}");
        assert!(error.contains(cause), "no `{cause}` in: {error}");
    }

    fn output(&self, line: &str) -> std::process::Output {
        self.output_with(line, &[])
    }

    fn output_with(&self, line: &str, variables: &[(&str, &str)]) -> std::process::Output {
        let mut command = Command::new(QUORATE);
        command.env_clear().env("XDG_STATE_HOME", self.0.path()).args(line.split(' '));
        command
            .args(["-o", "json", "--timeout", "60"])
            .envs(variables.iter().copied())
            .output()
            .expect("spawned")
    }

    /// Runs a command with the saved context, and returns its JSON if it succeeds.
    fn try_run(&self, line: &str) -> Result<Value, String> {
        let output = self.output(line);
        if output.status.success() {
            return Ok(serde_json::from_slice(&output.stdout).unwrap_or_default());
        }
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    fn run(&self, line: &str) -> Value {
        self.try_run(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn invite(&self, flags: &str) -> (String, String) {
        let invitation = self.run(format!("cluster invite {flags}").trim());
        let text = |key: &str| invitation[key].as_str().expect("text").to_owned();
        (text("token"), text("id"))
    }

    fn wait_for_voters(&self, count: usize) {
        until("the nodes become voters", || {
            let status = self.try_run("cluster status").ok()?;
            let nodes = status["nodes"].as_array()?;
            let voters = |node: &Value| node["groups"][0]["voters"].as_array().map(Vec::len);
            nodes.iter().all(|node| voters(node) == Some(count)).then_some(())
        });
    }

    /// Leaves a node's directory as a kill would: admitted by the cluster, but without a config.
    fn interrupt_join(&self, node: &Flags, token: &str) {
        let listen = Override {
            source: String::new(),
            table: "node",
            key: "listen",
            value: node.listen.clone(),
        };
        let dir = NodeDirectory::new(self.path(node.name), vec![listen]);
        let draft =
            dir.draft(Some(node.name), |_ip| unreachable!("the port is given")).expect("valid");
        let joined = dir.join(&draft, token.parse().ok(), TIMEOUT);
        tokio::runtime::Runtime::new().expect("a runtime").block_on(joined).expect("admitted");
        let file = |name| self.path(node.name).join(name);
        fs::remove_file(file("secret")).expect("written");
        fs::rename(file("node.toml"), file("node.toml.new")).expect("written");
        fs::write(file("joining"), "").expect("writable");
    }
}

#[test]
fn peer_port_of_0_becomes_one_that_no_connection_can_take() {
    const EPHEMERAL_PORT_MIN: u16 = 32_768;
    let machine = Machine::new();
    let node = Flags { listen: "127.0.0.1:0".to_owned(), ..Flags::new("a") };
    let _node = machine.start(&node, &[], 1);

    let config = NodeDirectory::new(machine.path("a"), Vec::new()).config().expect("valid");
    let port = config.expect("a member").node.listen.port();
    assert!((1..EPHEMERAL_PORT_MIN).contains(&port), "{port}");
}

#[test]
fn invited_nodes_form_a_cluster_and_bad_tokens_change_nothing() {
    let machine = Machine::new();
    let [a, b, c, late] = ["a", "b", "c", "late"].map(Flags::new);
    let first = machine.start(&a, &[], 1);
    let (expired, _id) = machine.invite("--ttl 1ms");
    let (revoked, id) = machine.invite("");
    machine.run(&format!("cluster invite revoke {id}"));
    let (token, _id) = machine.invite("--uses 2");

    machine.refused(&late, &["--join", &token[..token.len() - 3]], 2, "truncated");
    assert!(!machine.path("late").exists());
    machine.refused(&late, &["--join", &revoked], 5, "revoked");
    machine.refused(&late, &["--join", &expired], 5, "expired");
    let mut foreign: JoinToken = token.parse().expect("a join token");
    foreign.cluster = "other".to_owned();
    foreign.secret.0[0] ^= 1;
    machine.refused(&late, &["--join", &foreign.encode()], 5, "cannot join");

    machine.interrupt_join(&b, &token);
    machine.refused(&b, &[], 1, "unfinished");
    let mut third = machine.spawn(&c, &[], &[("QUORATE_JOIN", &token)]);
    fs::write(machine.path("token"), format!("\u{feff}{token}\r\n")).expect("writable");
    let file = machine.path("token").display().to_string();
    let _second = machine.start(&b, &["--join-file", &file], 2);
    // A node that has only just joined already knows the feature level.
    machine.run(&format!("token create early --role viewer --url https://{}", b.api));
    assert_eq!(third.first_json()["node"], 3);
    machine.refused(&late, &["--join", &token], 5, "used");
    assert_eq!(fs::read_dir(machine.path("late")).expect("exists").count(), 0);
    machine.wait_for_voters(3);
    assert_eq!(machine.read("b/ca.pem"), machine.read("a/ca.pem"));
    assert!(!machine.path("b/admin-token").exists());

    drop(first);
    machine.run("kv put app/key after-the-first-node");
    let _first = machine.start(&a, &[], 1);
    drop(third);
    machine.refused(&c, &["--join", &foreign.encode()], 4, "is for cluster `other`");
    fs::rename(machine.path("c/data"), machine.path("c/moved")).expect("movable");
    machine.refused(&c, &[], 1, "is missing");
    fs::rename(machine.path("c/moved"), machine.path("c/data")).expect("movable");
    let _third = machine.start(&c, &["--join", &token], 3);
    machine.run("kv put app/key after-the-restarts");

    let secrets = ["a/secret", "a/admin-token", "a/key"].map(|name| machine.read(name));
    for name in ["a.log", "b.log", "c.log", "late.log", "a/node.toml", "b/node.toml"] {
        let text = machine.read(name);
        let mut secrets = secrets.iter().chain([&token, &revoked, &expired]);
        assert!(!secrets.any(|secret| text.contains(&secret[..40])), "a secret is in {name}");
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn worker_joins_without_the_secret_and_returns_after_its_removal() {
    let machine = Machine::new();
    let [a, w] = ["a", "w"].map(Flags::new);
    let server = machine.start(&a, &[], 1);
    let (token, _id) = machine.invite("--role worker --unrestricted --uses 2");
    assert_eq!(machine.run("cluster invite ls")["invitations"][0]["role"], "worker");
    machine.refused(&w, &["--join", &token, "--label", "gpu"], 1, "write KEY=VALUE");
    let flags = ["--join", &token, "--label", "gpu=a100", "--label", "zone=b"];
    let worker = machine.start(&w, &flags, 2);

    let admin = machine.read("a/admin-token");
    let at_worker = |line: &str, token: &str| {
        let ca = machine.path("a/ca.pem");
        let (url, ca) = (&w.api, ca.display());
        machine.try_run(&format!("{line} --url https://{url} --ca-cert {ca} --token {token}"))
    };
    let await_worker = |id: u64, labels: Value| {
        until("the worker and its labels", || {
            let listed = machine.run("member ls")["members"][1].take();
            let is_listed = listed["node"] == id && listed["role"] == "worker";
            (is_listed && listed["labels"] == labels).then_some(())
        });
        at_worker("kv put app/key value", &admin).expect("the admin token works over TLS");
    };
    await_worker(2, json!({ "gpu": "a100", "zone": "b" }));
    let refusal = at_worker("member ls", &"0".repeat(64)).expect_err("not the admin token");
    assert!(refusal.contains("invalid bearer token"), "{refusal}");
    assert_eq!(machine.read("w/ca.pem"), machine.read("a/ca.pem"));
    for entry in fs::read_dir(machine.path("w")).expect("exists") {
        let file = entry.expect("readable").path();
        let text = fs::read_to_string(&file).unwrap_or_default();
        let has_secret = text.contains(&admin) || text.contains(&machine.read("a/secret"));
        assert!(!has_secret, "a secret is in {}", file.display());
    }
    assert_eq!(
        machine.run(&format!("node check --dir {}", machine.path("w").display()))["node"],
        2
    );

    // A restart changes the labels, and replaces credentials and data that were lost.
    drop(worker);
    fs::remove_file(machine.path("w/credentials")).expect("written");
    fs::remove_dir_all(machine.path("w/data")).expect("written");
    let worker = machine.start(&w, &["--label", "zone=c"], 2);
    await_worker(2, json!({ "zone": "c" }));

    // Without a server, the worker serves its stored certificate.
    drop((worker, server));
    let mut worker = machine.spawn(&w, &[], &[]);
    let probe = https(Some(machine.read("a/ca.pem").as_bytes()));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let url = format!("https://{}/healthz", w.api);
    until("the worker answers", || runtime.block_on(async { probe.get(&url).send().await }).ok());
    let server = machine.start(&a, &[], 1);
    assert_eq!(worker.first_json()["node"], 2);
    await_worker(2, json!({ "gpu": "a100", "zone": "b" }));

    machine.run("member remove 2");
    assert_eq!(worker.end().code(), Some(5), "a worker that is removed stops");
    machine.refused(&w, &[], 5, "it was removed");
    let worker = machine.start(&w, &["--join", &token], 3);
    await_worker(3, json!({ "gpu": "a100", "zone": "b" }));

    drop((worker, server));
    let _server = machine.start(&a, &["--remove-worker-after", "1s"], 1);
    until("the down worker is removed", || {
        (machine.run("member ls")["members"].as_array()?.len() == 1).then_some(())
    });
    machine.refused(&w, &["--join", &token], 5, "used");
}

#[test]
fn join_that_is_killed_after_each_file_uses_one_invitation() {
    let machine = Machine::new();
    let [a, b] = ["a", "b"].map(Flags::new);
    let _first = machine.start(&a, &[], 1);
    let (token, _id) = machine.invite("--uses 1");
    for file in ["joining", "key", "secret", "node.toml", "data", "data/identity", "started"] {
        let killed = machine.spawn(&b, &["--join", &token], &[]);
        let (path, start) = (machine.path("b").join(file), Instant::now());
        // The usual polling is too slow to stop a node between two files.
        while !path.exists() && !machine.path("b/started").exists() {
            assert!(start.elapsed() < TIMEOUT, "no {file}: {}", machine.read("b.log"));
            std::thread::yield_now();
        }
        drop(killed);
    }
    let _second = machine.start(&b, &["--join", &token], 2);
    assert_eq!(machine.run("cluster member ls")["members"].as_array().map(Vec::len), Some(2));
    machine.run("kv put app/key joined");
}

#[test]
fn first_start_keeps_a_secret_that_is_already_in_the_directory() {
    let machine = Machine::new();
    let (secret, file) = (quorate_node::new_key(), machine.path("a/secret"));
    fs::create_dir(machine.path("a")).expect("writable");
    fs::write(&file, &secret).expect("writable");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("ours");
    let _first = machine.start(&Flags::new("a"), &[], 1);
    assert_eq!(machine.read("a/secret"), secret);
}

#[test]
fn nodes_with_a_shared_secret_form_one_cluster() {
    let machine = Machine::new();
    let secret = |name: &str| {
        fs::write(machine.path(name), quorate_node::new_key()).expect("writable");
        fs::set_permissions(machine.path(name), fs::Permissions::from_mode(0o440)).expect("ours");
        machine.path(name).display().to_string()
    };
    let (right, wrong) = (secret("right"), secret("wrong"));
    let nodes = ["a", "b", "c"].map(Flags::new);
    let seeds = nodes.each_ref().map(|node| node.listen.as_str()).join(",");
    let flags = ["--secret-file", &right, "--seed", &seeds, "--first", "a"];
    let mut programs = nodes.each_ref().map(|node| machine.spawn(node, &flags, &[]));
    let mut ids = programs.each_mut().map(|program| program.first_json()["node"].as_u64());
    ids[1..].sort_unstable();
    assert_eq!(ids, [1, 2, 3].map(Some));
    machine.wait_for_voters(3);
    assert_eq!(machine.read("c/admin-token"), machine.read("a/admin-token"));
    let flags = ["--secret-file", &wrong, "--seed", &seeds, "--first", "stranger"];
    machine.refused(&Flags::new("stranger"), &flags, 5, "secret");
}

#[test]
fn emptied_data_directory_does_not_start_a_new_cluster() {
    let machine = Machine::new();
    let node = Flags::new("a");
    drop(machine.start(&node, &[], 1));

    // A mount point is still there when its content is lost.
    fs::remove_dir_all(machine.path("a/data")).expect("written");
    fs::create_dir(machine.path("a/data")).expect("writable");
    machine.refused(&node, &[], 1, "is missing or empty");
}

#[test]
fn first_node_creates_no_cluster_while_an_initial_node_is_unaccounted_for() {
    let machine = Machine::new();
    let secret = machine.path("shared");
    fs::write(&secret, quorate_node::new_key()).expect("writable");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o440)).expect("ours");
    let nodes = ["a", "b", "d"].map(Flags::new);
    let seeds = nodes.each_ref().map(|node| node.listen.as_str()).join(",");
    let shared = ["--secret-file", secret.to_str().expect("UTF-8"), "--seed", &seeds];
    machine.refused(&nodes[0], &[&shared[..], &["--initial-nodes=a"]].concat(), 2, "needs --first");

    // Three new nodes answer, but `c` may hold a cluster and has no address, like an evicted pod.
    let flags = [&shared[..], &["--first", "a", "--initial-nodes", "a, b,c"]].concat();
    let _waiting = nodes.each_ref().map(|node| machine.spawn(node, &flags, &[]));
    until("the first node waits", || {
        assert!(!machine.path("a/node.toml").exists(), "it has created a cluster");
        machine.read("a.log").contains("no seed leads to the initial node `c`").then_some(())
    });
}

#[test]
#[ignore = "soak suite: processes"]
fn first_node_with_an_empty_disk_waits_for_the_cluster_that_is_down() {
    let machine = Machine::new();
    let secret = machine.path("shared");
    fs::write(&secret, quorate_node::new_key()).expect("writable");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o440)).expect("ours");
    let secret = secret.to_str().expect("UTF-8");
    let [a, b] = ["a", "b"].map(Flags::new);
    drop(machine.start(&b, &["--secret-file", secret], 1));

    let both = format!("{},{}", a.listen, b.listen);
    let start = |seeds: &str, reason: &str| {
        let flags = ["--secret-file", secret, "--seed", seeds, "--first", "a"];
        let first = machine.spawn(&a, &flags, &[]);
        until("the first node waits", || {
            assert!(!machine.path("a/node.toml").exists(), "it has created a second cluster");
            let reason = format!("cannot create a cluster either: {reason}");
            machine.read("a.log").contains(&reason).then_some(())
        });
        first
    };
    drop(start(&a.listen, "the seeds do not show whether other nodes have one"));
    let mut first = start(&both, &b.listen);

    let _member = machine.start(&b, &[], 1);
    assert_eq!(first.first_json()["node"], 2);
}
