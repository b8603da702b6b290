//! Bad input produces an error with the cause and a next step, and costs no node or task.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::guests::corpus::LOOP;
use crate::guests::{self, PolicyGuest};
use crate::harness::{
    self, QUORATE, TIMEOUT, TestCluster, agent, assert_mentions, create_cluster, finished, metric,
    write_file,
};
use quorate_client::{CallRequest, ClientError, PolicyOptions, PolicySource};
use quorate_types::limits::{BLOB_BYTES_MAX, CALL_BYTES_MAX, INLINE_BYTES_MAX};
use quorate_types::rollout::Plan;
use quorate_types::service::Consistency;
use quorate_types::view::TaskView;
use quorate_types::{Payload, Retry, TaskSpec, TaskState, Timeouts};

/// An agent that returns its name.
const ANSWERS: &str = "(call $inline (i32.const 64) (i32.const 6))";
const TRAPS: &str = "(unreachable)";
/// Returns the digest of a blob that does not exist.
const PROMISES: &str = "(memory.fill (i32.const 4096) (i32.const 97) (i32.const 64))
    (i32.store8 (i32.const 256) (i32.const 0)) (i32.store8 (i32.const 264) (i32.const 1))
    (i32.store (i32.const 272) (i32.const 4096)) (i32.store (i32.const 276) (i32.const 64))
    (i64.store (i32.const 280) (i64.const 9)) (i32.const 256)";
/// Grows its memory to the limit, then accesses memory beyond it.
const GROWS: &str = "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))
    (unreachable)";

/// Runs a command that must fail, and returns its error output.
#[track_caller]
fn refused(args: &[&str], code: i32) -> String {
    let output = Command::new(QUORATE).args(args).output().expect("spawned");
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{printed}");
    printed
}

fn config_file(dir: &Path) -> PathBuf {
    dir.join("node-1/node.toml")
}

#[track_caller]
fn node_run(dir: &Path) -> String {
    refused(&["node", "run", "-f", config_file(dir).to_str().expect("UTF-8")], 1)
}

fn edit(dir: &Path, from: &str, to: &str) {
    let text = std::fs::read_to_string(config_file(dir)).expect("a config");
    assert!(text.contains(from), "{text}");
    std::fs::write(config_file(dir), text.replace(from, to)).expect("writable");
}

/// The listen address in this section of the config file.
fn listen(dir: &Path, section: &str) -> String {
    let text = std::fs::read_to_string(config_file(dir)).expect("a config");
    let table: toml::Table = text.parse().expect("TOML");
    table[section]["listen"].as_str().expect("an address").to_owned()
}

#[test]
fn unknown_config_key_suggests_nearest() {
    let dir = tempfile::tempdir().expect("a folder");
    create_cluster(dir.path(), 1, Vec::new());
    edit(dir.path(), "data_dir", "data_dri");
    assert_mentions(&node_run(dir.path()), &["node.data_dri", "node.data_dir`?"]);
}

#[test]
fn bootstrap_rejects_invalid_voter_count() {
    for (nodes, fragments) in [("4", "odd number"), ("9", "at most 7"), ("0", "at least one")] {
        assert_mentions(&refused(&["demo", "--nodes", nodes], 2), &[fragments]);
    }
    assert_mentions(&refused(&["demo", "--nodes", "1"], 2), &["use 3, 5 or 7"]);
    let dir = tempfile::tempdir().expect("a folder");
    create_cluster(dir.path(), 1, Vec::new());
    let second =
        "[[member]]\nid = 2\nname = \"two\"\npeer = \"q\"\naddress = \"127.0.0.1:3\"\n\n[[member]]";
    edit(dir.path(), "[[member]]", second);
    assert_mentions(
        &node_run(dir.path()),
        &["[[member]] entries", "odd number", "quorate cluster member add"],
    );
    // A node with existing data may list members that are not voters.
    let data = dir.path().join("node-1/data");
    std::fs::create_dir_all(&data).expect("I/O");
    std::fs::write(data.join("identity"), "of another format").expect("I/O");
    assert_mentions(&node_run(dir.path()), &["cannot use the data directory"]);
}

#[test]
fn port_in_use_is_reported() {
    for section in ["api", "node"] {
        let dir = tempfile::tempdir().expect("a folder");
        create_cluster(dir.path(), 1, Vec::new());
        let address = listen(dir.path(), section);
        let _taken = TcpListener::bind(&address).expect("free until now");
        assert_mentions(&node_run(dir.path()), &[&address, "choose another"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_or_foreign_data_directory_is_rejected() {
    let mut cluster = TestCluster::of(1).await;
    let (api, peers) = (listen(cluster.dir(), "api"), listen(cluster.dir(), "node"));
    edit(cluster.dir(), &api, "127.0.0.1:0");
    edit(cluster.dir(), &peers, "127.0.0.1:0");
    assert_mentions(&node_run(cluster.dir()), &["in use by another process", "data_dir"]);
    cluster.stop(TIMEOUT);

    edit(cluster.dir(), "id = 1\n", "id = 2\n");
    assert_mentions(&node_run(cluster.dir()), &["belongs to node `n1`", "node `n2`", "data_dir"]);
    edit(cluster.dir(), "id = 2\n", "id = 1\n");
    edit(cluster.dir(), "id = \"local\"", "id = \"elsewhere\"");
    assert_mentions(&node_run(cluster.dir()), &["cluster `local`", "cluster `elsewhere`"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_cluster_id_is_rejected_until_corrected() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());
    let folder = dir.path().join("node-3");
    let right = std::fs::read_to_string(folder.join("node.toml")).expect("a config");
    let wrong = right.replace("id = \"local\"", "id = \"elsewhere\"");
    std::fs::write(folder.join("node.toml"), wrong).expect("I/O");
    cluster.start().expect("the nodes start");
    let log = cluster.log_file(2).to_owned();
    harness::until("the node is rejected", || {
        let output = std::fs::read_to_string(&log).expect("a log");
        let reported =
            ["error: ", "configured for cluster `elsewhere`", "belong to `local`", "[cluster]"];
        reported.iter().all(|fragments| output.contains(fragments)).then_some(())
    });
    cluster.kill_node(2).ok();
    std::fs::write(folder.join("node.toml"), right).expect("I/O");
    std::fs::remove_dir_all(folder.join("data")).expect("the other cluster is created");
    cluster.start_node(2).expect("spawned");
    cluster.wait_all_ready(TIMEOUT).await.expect("the nodes bootstrap");
}

#[test]
fn unloadable_agent_is_reported_with_reason() {
    let imports = guests::text(r#"(component (import "wasi:messaging/types@0.2.0" (instance)))"#);
    for (component, fragments) in [
        (b"not a component".to_vec(), ["not a valid WebAssembly component", "build it again"]),
        (guests::text("(module)"), ["core WebAssembly module", "wasm-tools component new"]),
        (guests::text("(component)"), ["does not export `quorate:agent/working@", "build it"]),
        (imports, ["wasi:messaging/types@0.2.0", "quorate:host"]),
    ] {
        let dir = tempfile::tempdir().expect("a folder");
        let plugin = write_file(dir.path(), "bad.wasm", &component);
        create_cluster(dir.path(), 1, vec![vec![agent("bad", &plugin, 1)]]);
        let output = node_run(dir.path());
        assert_mentions(&output, &["agent `bad` cannot be hosted"]);
        assert_mentions(&output, &fragments);
    }
    let dir = tempfile::tempdir().expect("a folder");
    create_cluster(dir.path(), 1, vec![vec![agent("lost", "no-such-plugin", 1)]]);
    assert_mentions(&node_run(dir.path()), &["`no-such-plugin` is neither a built-in plugin"]);
}

#[test]
fn demo_reports_missing_corpus() {
    let dir = tempfile::tempdir().expect("a folder");
    let empty = dir.path().to_str().expect("UTF-8");
    let output = refused(&["demo", "--headless", "--corpus", empty], 1);
    assert_mentions(&output, &["has no files"]);
    let missing = format!("{empty}/missing");
    let output = refused(&["demo", "--headless", "--corpus", &missing], 1);
    assert_mentions(&output, &["is not a directory"]);
}

/// Starts a node with a good agent for `dig`, and the given bad agents.
async fn start(bad: &[(&str, &str)]) -> TestCluster {
    TestCluster::launch(|dir| {
        let agents = [("dig", ANSWERS)].iter().chain(bad).map(|(name, handle)| {
            agent(name, &write_file(dir, &format!("{name}.wasm"), &guests::agent(&[], handle)), 2)
        });
        let cluster = create_cluster(dir, 1, vec![agents.collect()]);
        for (name, _handle) in bad {
            // Every agent advertises `dig`, so use its name as its capability.
            let to = format!("[[agent]]\nname = \"{name}\"\ncapabilities = [\"{name}\"]");
            edit(dir, &format!("[[agent]]\nname = \"{name}\""), &to);
        }
        cluster
    })
    .await
}

/// Runs one attempt of a task. Only the looping agent gets a short run timeout.
async fn run_task(env: &TestCluster, capability: &str) -> TaskView {
    let run_ms = if capability == "loop" { 500 } else { 30_000 };
    let spec = TaskSpec {
        capabilities: vec![capability.to_owned()],
        timeouts: Timeouts { run_ms: Some(run_ms), ..Timeouts::default() },
        retry: Retry { attempts_max: 1, ..Retry::default() },
        ..TaskSpec::default()
    };
    let submitted = env.client.submit(spec).await.expect("a live node");
    finished(&env.client, submitted.id).await
}

async fn assert_works(env: &TestCluster) {
    let ended = run_task(env, "dig").await;
    assert_eq!(ended.state, TaskState::Completed, "{ended:?}");
    let pid = env.pid(0).expect("a live node");
    assert!(Path::new(&format!("/proc/{pid}")).exists(), "the node did not restart");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_agent_fails_only_its_own_task() {
    let attacks = [("loop", LOOP), ("grow", GROWS), ("trap", TRAPS), ("promise", PROMISES)];
    let env = start(&attacks).await;
    for (attack, fragments) in [
        ("loop", "run timeout"),
        ("grow", "the agent trapped"),
        ("trap", "unreachable"),
        ("promise", "its output could not be kept"),
    ] {
        let (ended, ()) = tokio::join!(run_task(&env, attack), assert_works(&env));
        assert_eq!(ended.state, TaskState::DeadLetter, "{attack}");
        assert_mentions(ended.error.as_deref().unwrap_or_default(), &[fragments]);
        let mut call = CallRequest::new(attack, "x");
        call.deadline = std::time::Duration::from_secs(1);
        let refused = env.client.call(&call).await.expect_err("a terminal state");
        let typed = matches!(&refused, ClientError::Refused(_) | ClientError::Timeout { .. });
        assert!(typed, "{attack}: {refused}");
        assert_works(&env).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_policy_changes_nothing() {
    let env = start(&[]).await;
    let url = &env.urls()[0];
    let imports = guests::text(r#"(component (import "quorate:host/clock@0.1.0" (instance)))"#);
    let at_first = PolicyGuest::named("round-robin").body("describe", TRAPS).component();
    let for_ever = PolicyGuest::named("round-robin").body("describe", LOOP).component();
    for (name, component, fragments) in [
        ("none", b"not a component".to_vec(), "not a valid WebAssembly component"),
        ("core", guests::text("(module)"), "core WebAssembly module"),
        ("world", guests::text("(component)"), "does not export `quorate:balancer/balancing@"),
        ("imports", imports, "quorate:host/clock@0.1.0"),
        ("traps", at_first, "describe"),
        ("loops", for_ever, "describe"),
    ] {
        let file = write_file(env.dir(), &format!("{name}.wasm"), &component);
        let output = refused(&["policy", "apply", &file, "--url", url, "--token", env.token()], 4);
        assert_mentions(&output, &["is not ready for the component", fragments]);
        let listed = env.client.policies(Consistency::Linearizable).await;
        assert_eq!(listed.expect("a live node").policies, []);
        assert_works(&env).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_policy_uses_native_fallback() {
    let env = start(&[]).await;
    for (attack, body, kind) in
        [("traps", TRAPS, "trap"), ("loops", LOOP, "deadline"), ("grows", GROWS, "trap")]
    {
        let guest = PolicyGuest::named("round-robin").body("pick", body).body("pick-batch", body);
        let source = PolicySource::Component(guest.component().into(), attack.to_owned());
        // No soak period, or the policy would be rolled back before the metrics are read.
        let plan = Plan { soak_ms: 0, ..Plan::default() };
        let refused = env.client.apply_policy("balancer", source.clone(), plan.clone()).await;
        let refused = refused.expect_err("the policy fails admission").to_string();
        assert!(refused.contains("--force"), "{refused}");
        let terms = PolicyOptions { force: true, plan, ..PolicyOptions::default() };
        env.client
            .apply_policy("balancer", source, terms)
            .await
            .expect("the forced apply succeeds");
        for _ in 0..3 {
            assert_works(&env).await;
        }
        let labels = format!("policy=\"{attack}\",kind=\"{kind}\"");
        let failures = format!("quorate_policy_failures_total{{{labels}}}");
        assert!(metric(&env.client, &failures).await >= Some(1), "{failures}");
        let fallbacks = format!("quorate_policy_fallbacks_total{{policy=\"{attack}\"}}");
        assert!(metric(&env.client, &fallbacks).await >= Some(3), "{fallbacks}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_input_is_rejected_with_limit() {
    let env = start(&[]).await;
    let url = env.urls()[0].clone();
    let http = harness::http();
    let inline = serde_json::json!({
        "capabilities": ["dig"], "input": { "text": "x".repeat(INLINE_BYTES_MAX + 1) },
    });
    let component: u64 = 32 << 20;
    let json: u64 = 4 << 20;
    let zeroes = |bytes: u64| vec![b' '; usize::try_from(bytes + 1).expect("a usize")];
    let call = u64::try_from(CALL_BYTES_MAX).expect("64 bits");
    for (method, path, kind, body, limit) in [
        ("PUT", "/v1/blobs", "application/octet-stream", zeroes(BLOB_BYTES_MAX), BLOB_BYTES_MAX),
        ("POST", "/v1/tasks", "application/json", zeroes(json), json),
        (
            "POST",
            "/v1/tasks",
            "application/json",
            inline.to_string().into_bytes(),
            u64::try_from(INLINE_BYTES_MAX).expect("64 bits"),
        ),
        ("POST", "/v1/call/dig", "text/plain", zeroes(call), call),
        (
            "POST",
            "/v1/policies/balancer?name=big",
            "application/wasm",
            zeroes(component),
            component,
        ),
    ] {
        let request = http
            .request(method.parse().expect("a method"), format!("{url}{path}"))
            .bearer_auth(env.token())
            .header(reqwest::header::CONTENT_TYPE, kind)
            .body(body);
        let answer = request.send().await.expect("an answer, not a broken connection");
        assert_eq!(answer.status(), 413, "{path}");
        let problem: serde_json::Value = answer.json().await.expect("a problem");
        let detail = problem["detail"].as_str().expect("text");
        assert!(detail.contains(&format!("the limit is {limit}")), "{path}: {detail}");
    }
    let payload = Payload::Inline(vec![b'x'; INLINE_BYTES_MAX].into());
    let spec =
        TaskSpec { capabilities: vec!["dig".to_owned()], input: payload, ..TaskSpec::default() };
    let largest = env.client.submit(spec).await.expect("the limit itself is allowed");
    let ended = env.client.wait(largest.id).await.expect("a live node");
    assert_eq!(ended.state, TaskState::Completed);
}
