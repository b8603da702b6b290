//! JavaScript agents on both engines, with `fetch` and the real clients of two model APIs.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::CallRequest;

use super::upstream::{API_KEY, Upstream};
use super::{
    MESSAGE, TIMEOUT, can_build, done, guest, location, program, quorate, replace_sources,
    run_slow, slow_command, succeeds, tool,
};
use crate::harness::{TestCluster, assert_mentions, until};

/// The host interfaces that `guests/clients` needs. Its HTTP, timers and random numbers use WASI.
const CLIENT_IMPORTS: [&str; 4] = ["log", "blobs", "output", "journal"];

/// Builds one of the guests in a new project, whose world keeps only `imports`.
fn build(folder: &Path, name: &str, imports: &[&str]) -> PathBuf {
    done(folder, &["plugin", "new", name, "--lang", "js", "--world", "agent"]);
    let dir = folder.join(name);
    replace_sources(&guest(name), &dir);

    let file = dir.join("wit/workflow.wit");
    let world = fs::read_to_string(&file).expect("a world");
    let kept = world.split_inclusive('\n').filter(|line| {
        !line.starts_with("  import ") || imports.iter().any(|name| line.contains(name))
    });
    fs::write(file, kept.collect::<String>()).expect("written");

    done(&dir, &["plugin", "build"]);
    dir
}

/// Builds and deploys `guests/clients` on every node, and returns its project.
fn deploy_clients(cluster: &TestCluster, Upstream { host, .. }: &Upstream) -> PathBuf {
    let dir = build(cluster.dir(), "clients", &CLIENT_IMPORTS);
    cluster.run(&format!("secret set API_KEY {API_KEY}"));
    let deploy = format!(
        "agent deploy clients.wasm --name clients --every-node --http {host} \
         --env UPSTREAM=http://{host} --secret API_KEY"
    );
    run_slow(cluster, &dir, &deploy);
    dir
}

async fn call(cluster: &TestCluster, capability: &str, input: &str) -> Result<String, String> {
    let mut call = CallRequest::new(capability, input.to_owned());
    call.deadline = Duration::from_secs(60);
    let reply = cluster.client.call(&call).await.map_err(|error| error.to_string())?;
    Ok(String::from_utf8(reply.body.into()).expect("text"))
}

#[test]
#[ignore = "soak suite: toolchains"]
fn project_without_an_engine_keeps_numbers_and_recurses_deeply() {
    if !can_build("js") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let dir = build(folder.path(), "quickjs", &["clock"]);

    let output = quorate(&dir, &["plugin", "run", "quickjs.wasm", "--input", "4000"]);
    assert_eq!(output.stdout.trim_ascii(), b"4000 number", "{output:?}");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn closed_generator_finishes_its_cleanup_on_quickjs() {
    if !can_build("js") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let dir = build(folder.path(), "generators", &["clock"]);

    let output = quorate(&dir, &["plugin", "run", "generators.wasm", "--input", "go"]);
    assert_eq!(output.stdout.trim_ascii(), b"inner,inner,outer", "{output:?}");
}

#[test]
fn new_agent_gets_an_engine_that_its_node_can_build() {
    for (version, engine) in [("v18.19.0", "quickjs"), ("v20.0.0", "starlingmonkey")] {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path();
        // A child writes the script, because a file that this process has had open may be busy.
        let install = format!("printf '#!/bin/sh\\necho {version}' > node && chmod +x node");
        succeeds(&mut tool("sh", dir, &["-c", &install]));

        let arguments = ["plugin", "new", "chat", "--lang", "js", "--world", "agent"];
        succeeds(program(dir, &arguments).env("PATH", dir));
        let manifest = fs::read_to_string(dir.join("chat/package.json")).expect("a manifest");
        assert_mentions(&manifest, &[engine]);
    }
}

#[test]
fn unusable_engine_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    for (world, engine, reason) in [
        ("agent", "v8", "expected `quickjs` or `starlingmonkey`"),
        ("balancer", "starlingmonkey", "only an agent"),
    ] {
        done(folder.path(), &["plugin", "new", world, "--lang", "js", "--world", world]);
        let dir = folder.path().join(world);
        let manifest = serde_json::json!({ "quorate": { "engine": engine } });
        fs::write(dir.join("package.json"), manifest.to_string()).expect("written");

        let output = quorate(&dir, &["plugin", "build"]);
        assert_eq!(output.status.code(), Some(1));
        assert_mentions(&String::from_utf8_lossy(&output.stderr), &["package.json", reason]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn agent_uses_fetch_and_model_clients() {
    if !can_build("js") {
        return;
    }
    let upstream = Upstream::start();
    let cluster = upstream.cluster(1).await;
    let dir = deploy_clients(&cluster, &upstream);

    let mut mismatches = Vec::new();
    for (input, expected) in [
        ("recurse", "20000"),
        ("package", "172800000"),
        ("types", "true,bigint"),
        ("print", "printed"),
        ("stray", "set"),
        ("outlast", "awake"),
        ("concurrent", "met,met,met,met"),
        ("many", "1500"),
        ("manyUploads", "sent"),
        ("abortCloses", "closed"),
        ("throwIfAborted", "RangeError"),
        ("blobDuringRequest", "100000,AbortError"),
        ("large", "20000000"),
        ("upload", "first second"),
        ("gzip", "unpacked"),
        ("form", "test owl.txt hoot"),
        ("redirect", "true,/echo,POST 4 [hoot],13"),
        ("requestObject", "PUT 1 [a]"),
        ("emptyPost", "POST 0 []"),
        ("header", "café"),
        ("cut", "TypeError,TypeError,TypeError"),
        ("reset", "TypeError"),
        ("failedUpload", "RangeError"),
        ("timeouts", "TimeoutError,TimeoutError"),
        ("openaiStopsEarly", "Owls "),
        ("openai", "Owls hoot 🦉"),
        ("openaiFile", "test owl.txt hoot"),
        ("anthropic", "Owls hoot 🦉"),
    ] {
        let found = call(&cluster, "clients", input).await;
        if found.as_deref() != Ok(expected) {
            mismatches.push(format!("{input}: expected {expected}, found {found:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");

    until("the agent's log lines", || {
        let logs = cluster.run("agent logs clients");
        let lines = ["info: printed first { second: 2 }", "a timer of earlier work"];
        lines.iter().all(|line| logs.contains(line)).then_some(())
    });
    assert_failures_are_readable(&cluster, &dir).await;
    assert_instances_draw_their_own_numbers(&cluster, &dir).await;
    assert_runs_with_few_grants(&cluster, &dir, &upstream).await;
}

async fn assert_failures_are_readable(cluster: &TestCluster, dir: &Path) {
    for (input, fragments) in [
        ("other", ["refused its input", "unknown command"]),
        ("hostFault", ["refused its input", "a call has no journal"]),
        ("fail", [MESSAGE, &location(dir, "working.js")]),
        ("timerFails", ["Uncaught SyntaxError", "working.js:"]),
    ] {
        let error = call(cluster, "clients", input).await.expect_err(input);
        assert_mentions(&error, &fragments);
        assert!(error.matches("the agent failed").count() <= 1, "{error}");
    }
}

async fn assert_instances_draw_their_own_numbers(cluster: &TestCluster, dir: &Path) {
    run_slow(cluster, dir, "agent deploy clients.wasm --name fresh -c fresh --fresh");
    let mut seen = BTreeSet::new();
    for input in ["random", "uuid"].repeat(3) {
        seen.insert(call(cluster, "fresh", input).await.expect("an answer"));
    }
    assert_eq!(seen.len(), 6, "{seen:?}");
}

async fn assert_runs_with_few_grants(cluster: &TestCluster, dir: &Path, upstream: &Upstream) {
    let deploy = format!(
        "agent deploy clients.wasm --name confined -c confined --grant {} --env UPSTREAM=http://{}",
        CLIENT_IMPORTS.join(","),
        upstream.host
    );
    run_slow(cluster, dir, &deploy);

    call(cluster, "confined", "random").await.expect("`Math.random` needs no grant");
    let denied = call(cluster, "confined", "redirect").await.expect_err("no `http` grant");
    assert_mentions(&denied, &["TypeError: fetch failed", &upstream.host]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn agent_relays_a_90_second_stream_across_an_upgrade() {
    const TOKENS: u32 = 1_800;
    const PAUSE: Duration = Duration::from_millis(50);

    if !can_build("js") {
        return;
    }
    let upstream = Upstream::start();
    let cluster = upstream.cluster(3).await;
    let dir = deploy_clients(&cluster, &upstream);
    let source = fs::read_to_string(dir.join("working.js")).expect("a source");
    let source = source.replace("VERSION = \"first\"", "VERSION = \"second\"");
    fs::write(dir.join("working.js"), source).expect("written");
    done(&dir, &["plugin", "build"]);

    let mut request = CallRequest::new("clients", "relay");
    request.deadline = TIMEOUT;
    let mut reply = cluster.client.call_stream(&request).await.expect("a stream");
    assert_eq!(reply.next().await.expect("a token").expect("no error"), "start");

    let mut apply = slow_command(&cluster, &dir, "agent apply clients.wasm --plugin clients");
    let upgrade = tokio::task::spawn_blocking(move || succeeds(&mut apply));

    // The mock sends a token only when told to, so any buffering stops the stream for good.
    let mut relay = async |token: &str| {
        upstream.post("/token", token).await;
        reply.next().await.expect("a token").expect("no error")
    };
    let mut sent = 0;
    while sent < TOKENS || !upgrade.is_finished() {
        tokio::time::sleep(PAUSE).await;
        let token = format!("token {sent}");
        assert_eq!(relay(&token).await, token);
        sent += 1;
    }

    upgrade.await.expect("upgraded");
    assert_eq!(call(&cluster, "clients", "version").await.as_deref(), Ok("second"));
    assert_eq!(relay("last").await, "last");
    assert_eq!(relay("").await, "first", "the stream ends on the version that started it");
    assert!(reply.next().await.is_none());
}
