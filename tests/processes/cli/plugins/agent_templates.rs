//! The agent template of every language works unchanged, also on an input that arrives as a blob.

use std::fs;

use super::{can_build, done, run_slow, slow_command};
use crate::harness::TestCluster;

async fn template_reads_a_blob_input(lang: &str) {
    let toolchain = if lang == "ts" { "js" } else { lang };
    if !can_build(toolchain) {
        return;
    }

    let cluster = TestCluster::of(1).await;
    done(cluster.dir(), &["plugin", "new", "shouter", "--lang", lang, "--world", "agent"]);
    let dir = cluster.path("shouter");
    done(&dir, &["plugin", "test"]);
    done(&dir, &["plugin", "build"]);
    run_slow(&cluster, &dir, "agent deploy shouter.wasm -c shout");

    // More than one read of the blob returns.
    fs::write(dir.join("large.txt"), "a".repeat(1_500_000)).expect("written");
    let submitted = slow_command(&cluster, &dir, "task submit -c shout --file large.txt").output();
    let task = String::from_utf8(submitted.expect("the program starts").stdout).expect("text");

    let output = slow_command(&cluster, &dir, &format!("task output {task}")).output();
    let result = String::from_utf8(output.expect("the program starts").stdout).expect("text");
    assert!(result.trim_end() == "A".repeat(1_500_000), "a result of {} bytes", result.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn rust_template_reads_a_blob_input() {
    template_reads_a_blob_input("rust").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn c_template_reads_a_blob_input() {
    template_reads_a_blob_input("c").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn go_template_reads_a_blob_input() {
    template_reads_a_blob_input("go").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn javascript_template_reads_a_blob_input() {
    template_reads_a_blob_input("js").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn typescript_template_reads_a_blob_input() {
    template_reads_a_blob_input("ts").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn python_template_reads_a_blob_input() {
    template_reads_a_blob_input("python").await;
}
