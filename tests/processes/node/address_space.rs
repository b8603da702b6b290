//! A node reserves address space in proportion to its config, and runs under low memory limits.

use std::fs;

use quorate_client::{CallRequest, PolicySource};
use quorate_types::rollout::Plan;

use crate::harness::{Program, QUORATE, TIMEOUT, agent, client, create_cluster, until_async};

/// Starts a node after the shell command `setup`, and has it compile and run an agent and a policy.
/// Returns the description of its memory mappings.
async fn serves_under(setup: &str, slots: u32) -> String {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 1, vec![vec![agent("echo", "dev-echo", slots)]]);
    let file = cluster.dir().join("node-1/node.toml").display().to_string();
    let script = format!("{setup} && exec \"$0\" node run -f \"$1\" -o json");
    let log = cluster.dir().join("log.jsonl");
    let mut node = Program::start_program("sh", &["-c", &script, QUORATE, &file], log, &[]);
    let url = node.first_json()["api"].as_str().expect("an address").to_owned();
    let client = client([url], cluster.token());
    until_async("the node is ready and runs a new balancer", async || {
        let source = PolicySource::Builtin("round-robin".to_owned());
        client.apply_policy("balancer", source, Plan::default()).await.ok()
    })
    .await;
    // The input is large enough to make the agent's memory grow.
    let mut call = CallRequest::new("echo", vec![7; 512 << 10]);
    call.deadline = TIMEOUT;
    for reply in futures::future::join_all((0..8).map(|_nth| client.call(&call))).await {
        assert!(reply.expect("a reply").body == vec![7; 512 << 10], "{setup}");
    }
    let metrics = client.metrics().await.expect("a page");
    let mut fallbacks = metrics.lines().filter(|line| line.starts_with("quorate_policy_fallbacks"));
    assert!(fallbacks.all(|line| line.ends_with(" 0")), "{setup}: {metrics}");
    fs::read_to_string(format!("/proc/{}/smaps", node.pid())).expect("on Linux")
}

#[tokio::test]
async fn reservation_follows_the_configured_slots_and_asks_for_no_huge_pages() {
    let mappings = serves_under("unset MIMALLOC_ALLOW_THP", 4).await;
    let field =
        |name: &'static str| mappings.lines().filter_map(move |line| line.strip_prefix(name));

    let kib = |size: &str| size.trim_end_matches("kB").trim().parse::<u64>().expect("KiB");
    let gib = field("Size:").map(kib).sum::<u64>() >> 20;
    assert!((1..512).contains(&gib), "a node with four slots reserves {gib} GiB");
    assert_eq!(field("VmFlags:").filter(|flags| flags.contains(" hg")).count(), 0);
}

#[tokio::test]
async fn node_runs_in_an_address_space_of_512_gib() {
    serves_under("ulimit -v 536870912", 1_000).await;
}

#[tokio::test]
async fn node_runs_with_a_data_limit_of_3_gib() {
    serves_under("ulimit -d 3145728", 1_000).await;
}
