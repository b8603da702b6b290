//! Programs that know nothing of Quorate, built by their standard toolchains, serve on three nodes.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_client::CallRequest;

use super::{TIMEOUT, can_build, copy, guest, run_slow, succeeds, tool};
use crate::harness::{TestCluster, write_file};

const NO_NETWORK: &str = "Go only simulates a network";

/// Deploys three replicas, which must all answer `hello` with `expected`.
async fn assert_serves(dir: &Path, file: &str, expected: &str) {
    let cluster = TestCluster::of(3).await;
    run_slow(&cluster, dir, &format!("agent deploy {file} --capability work --replicas 3"));
    cluster.run("policy apply round-robin --soak 0s");
    let (client, mut agents) = (cluster.at(0), BTreeSet::new());
    for _call in 0..30 {
        let mut call = CallRequest::new("work", "hello");
        call.deadline = TIMEOUT;
        let reply = client.call(&call).await.expect("an answer");
        assert_eq!(reply.body, expected);
        agents.insert(reply.agent);
    }
    assert_eq!(agents.len(), 3);
    cluster.exits("task submit --capability work --input hello --wait", 0, &[expected]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn go_command_serves_calls_and_tasks() {
    if !can_build("go") {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    copy(&guest("upper"), dir.path());
    let mut go = tool("go", dir.path(), &["build", "-o", "upper.wasm", "."]);
    succeeds(go.envs([("GOOS", "wasip1"), ("GOARCH", "wasm")]));
    assert_serves(dir.path(), "upper.wasm", "HELLO").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn rust_http_handler_serves_calls_and_tasks() {
    if !can_build("rust") {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    copy(&guest("handler"), dir.path());
    succeeds(&mut tool("cargo", dir.path(), &["build", "--release", "--target", "wasm32-wasip2"]));
    assert_serves(dir.path(), "target/wasm32-wasip2/release/handler.wasm", "/work hello").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn module_with_gos_fake_network_is_accepted_with_a_warning() {
    let cluster = TestCluster::of(1).await;
    for (name, symbol, is_warned) in
        [("dials", "net.fakeConnect", true), ("parses", "net.ParseIP", false)]
    {
        let text = format!(
            r#"(module (memory (export "memory") 1) (data (i32.const 0) "{symbol}")
                (func (export "_start")))"#
        );
        let module = wat::parse_str(text).expect("a WASI command");
        let file = write_file(cluster.dir(), &format!("{name}.wasm"), &module);

        for command in [
            format!("plugin check {file}"),
            format!("plugin run {file} --input x"),
            format!("agent deploy {file} --capability work --replicas 0"),
        ] {
            let output = cluster.exits(&command, 0, &[]);
            assert_eq!(output.contains(NO_NETWORK), is_warned, "{command}: {output}");
        }
    }
}

#[test]
#[ignore = "soak suite: toolchains"]
fn go_program_is_warned_of_only_if_it_dials() {
    if !can_build("go") {
        return;
    }

    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path();
    for (call, is_warned) in [("http.Get(\"\")", true), ("http.StatusText(404)", false)] {
        let source = format!("package main\nimport \"net/http\"\nfunc main() {{ {call} }}\n");
        write_file(dir, "main.go", source.as_bytes());
        let mut go = tool("go", dir, &["build", "-ldflags=-s -w", "-o", "main.wasm", "main.go"]);
        succeeds(go.envs([("GOOS", "wasip1"), ("GOARCH", "wasm")]));

        let output = super::quorate(dir, &["plugin", "run", "main.wasm", "--input", "x"]);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(errors.contains(NO_NETWORK), is_warned, "{call}: {errors}");
    }
}
