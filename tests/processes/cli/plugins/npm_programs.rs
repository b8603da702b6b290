//! Programs from npm run unchanged on three nodes: esbuild as a command, and Hono as a handler.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use quorate_client::CallRequest;
use reqwest::Method;

use super::upstream::Upstream;
use super::{TIMEOUT, can_build, copy, guest, quorate, run_slow, succeeds, tool};
use crate::harness::{TestCluster, http};

const ESBUILD: &str = "node_modules/@esbuild/wasi-preview1/esbuild.wasm";

fn npm(dir: &Path, arguments: &[&str]) {
    succeeds(tool("npm", dir, arguments).args(["--no-fund", "--no-audit"]));
}

/// Checks the first call of each of three replicas.
async fn assert_first_calls(cluster: &TestCluster, capability: &str, input: &str, expected: &str) {
    let client = cluster.at(0);
    let mut agents = BTreeSet::new();
    for _replica in 0..3 {
        let mut call = CallRequest::new(capability, input.to_owned());
        call.deadline = TIMEOUT;
        let reply = client.call(&call).await.expect("an answer");
        assert_eq!(reply.body, expected);
        agents.insert(reply.agent);
    }
    assert_eq!(agents.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn esbuild_transforms_and_bundles_from_its_first_call() {
    if !can_build("js") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path();
    // npm otherwise refuses a package for another platform.
    npm(dir, &["install", "--force", "--prefix", ".", "@esbuild/wasi-preview1@0.27.2"]);
    fs::create_dir_all(dir.join("src/lib")).expect("created");
    fs::write(dir.join("src/main.js"), "import './lib/owl'; console.log(2)").expect("written");
    fs::write(dir.join("src/lib/owl.ts"), "console.log(1 as number)").expect("written");

    let output = quorate(dir, &["plugin", "run", ESBUILD, "--input", "let x = 1+2"]);
    assert_eq!(output.stdout.trim_ascii(), b"let x = 1 + 2;", "{output:?}");

    let cluster = TestCluster::of(3).await;
    cluster.run("policy apply round-robin --soak 0s");
    let deploy = format!("agent deploy {ESBUILD} --replicas 3");
    let bundle = "--mount src:/src --arg /src/main.js --arg --bundle --arg --minify";
    run_slow(&cluster, dir, &format!("{deploy} --name bundle {bundle}"));
    assert_first_calls(&cluster, "bundle", "", "(()=>{console.log(1);console.log(2);})();\n").await;

    run_slow(&cluster, dir, &format!("{deploy} --name transform"));
    assert_first_calls(&cluster, "transform", "let x = 1+2", "let x = 1 + 2;\n").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn hono_serves_routes_streams_and_background_work() {
    if !can_build("js") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path();
    copy(&guest("hono"), dir);
    npm(dir, &["install"]);
    npm(dir, &["run", "build"]);

    let upstream = Upstream::start();
    let cluster = upstream.cluster(3).await;
    let host = &upstream.host;
    let flags = format!("--name site --passthrough --replicas 3 --concurrency 4 --http {host}");
    run_slow(&cluster, dir, &format!("agent deploy site.wasm {flags}"));

    let send = async |node: usize, method: Method, path: &str, body: &'static str| {
        let url = format!("{}/v1/http/site{path}", cluster.urls()[node]);
        let request = http().request(method, url).bearer_auth(cluster.token()).body(body);
        request.send().await.expect("a response")
    };
    for node in 0..3 {
        for (method, path, body, status, expected) in [
            (Method::GET, "/", "", 200, "Hello"),
            (Method::GET, "/owls/barn?page=2", "", 200, r#"{"name":"barn","page":"2"}"#),
            (Method::POST, "/owls", r#"{"name":"snowy"}"#, 201, r#"{"created":"snowy"}"#),
            (Method::GET, "/larks", "", 404, "404 Not Found"),
        ] {
            let response = send(node, method, path, body).await;
            let found = (response.status().as_u16(), response.text().await.expect("a body"));
            assert_eq!(found, (status, expected.to_owned()), "{path}");
        }
    }

    // Both routes wait at the mock's gate, which opens only after these bytes have arrived.
    let mut streamed = send(0, Method::GET, &format!("/stream?upstream={host}"), "").await;
    assert_eq!(streamed.chunk().await.expect("no error").expect("a chunk"), "first");
    let finished = send(1, Method::GET, &format!("/later?upstream={host}"), "").await;
    assert_eq!(finished.status(), 202);
    assert_eq!(finished.text().await.expect("a body"), "accepted");

    upstream.post("/open-gate", "opened").await;
    assert_eq!(streamed.text().await.expect("the rest"), "opened");
    assert_eq!(upstream.post("/await-report", "").await, "opened");
}
