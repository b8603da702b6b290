//! Builds and runs the hosted agents that the manual prints in full.

use std::fs;

use super::{can_build, copy, done, guest, run_slow, succeeds, tool};
use crate::guests::wasi::pin_dependencies;
use crate::harness::{TestCluster, http};
use crate::manual::code_block;

const HOSTED_SESSIONS: &str = include_str!("../../../../docs/guides/hosted-workflows.md");
const PROGRAMS: &str = include_str!("../../../../docs/guides/programs.md");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn rust_counter_counts_the_turns_of_each_session() {
    if !can_build("rust") {
        return;
    }
    let cluster = TestCluster::of(1).await;
    done(cluster.dir(), &["plugin", "new", "counter", "--lang", "rust", "--world", "agent"]);
    let dir = cluster.path("counter");
    pin_dependencies(&dir);

    let file = dir.join("wit/workflow.wit");
    let world = fs::read_to_string(&file).expect("a world");
    let import = code_block(HOSTED_SESSIONS, "wit", "import");
    fs::write(file, world.replacen("  import ", &format!("{import}  import "), 1))
        .expect("written");
    let source = code_block(HOSTED_SESSIONS, "rust", "impl Guest");
    fs::write(dir.join("src/lib.rs"), source).expect("written");

    done(&dir, &["plugin", "build"]);
    done(&dir, &["plugin", "run", "counter.wasm", "--session", "ann", "--input", "hi"]);
    run_slow(&cluster, &dir, "agent deploy counter.wasm");

    for (session, expected) in [("ann", 1), ("ann", 2), ("bob", 1)] {
        cluster.run(&format!("session send count {session} --input hi --wait"));
        let count = cluster.client.session("count", session).state::<u64>("count").await;
        assert_eq!(count.expect("the state"), Some(expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn hono_application_answers() {
    if !can_build("js") {
        return;
    }
    let cluster = TestCluster::of(1).await;
    let dir = cluster.path("site");
    fs::create_dir(&dir).expect("created");
    copy(&guest("hono"), &dir);
    fs::write(dir.join("app.js"), code_block(PROGRAMS, "js", "new Hono")).expect("written");

    succeeds(&mut tool("npm", &dir, &["install", "--no-fund", "--no-audit"]));
    succeeds(&mut tool("npm", &dir, &["run", "build"]));
    run_slow(&cluster, &dir, "agent deploy site.wasm --passthrough");

    let url = format!("{}/v1/http/site/owls/barn", cluster.urls()[0]);
    let response = http().get(url).bearer_auth(cluster.token()).send().await.expect("a response");
    assert_eq!(response.text().await.expect("a body"), r#"{"name":"barn"}"#);
}
