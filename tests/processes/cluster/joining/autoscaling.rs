//! The features for an autoscaler: the demand of a queue, and worker nodes that leave when they stop.

use serde_json::Value;

use super::{Flags, Machine};
use crate::harness::https;

const MANUAL: &str = include_str!("../../../../docs/operate/autoscaling.md");

/// The value of a key in the manual's KEDA example.
fn keda(key: &str) -> &'static str {
    MANUAL.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": ")).expect(key)
}

#[tokio::test]
async fn keda_example_reads_the_demand_without_any_worker() {
    let machine = Machine::new();
    let node = Flags::new("a");
    let _server = machine.start(&node, &[], 1);
    let token = machine.run("token create keda --role viewer")["token"].take();
    let http = https(Some(machine.read("a/ca.pem").as_bytes()));
    let (_service, path) = keda("url").split_once(":7400").expect("the API's port");
    let demand = async || {
        let request = http.get(format!("https://{}{path}", node.api));
        let response = request.bearer_auth(token.as_str().expect("a token")).send().await;
        let response = response.expect("a response");
        assert_eq!(response.status(), 200);
        response.json::<Value>().await.expect("JSON")[keda("valueLocation")].take()
    };
    assert_eq!(demand().await, 0, "no task has named the queue");

    for flags in ["", "", " --delay 24h"] {
        machine.run(&format!("task submit --capability embed --queue embed --input x{flags}"));
    }
    for _turn in 0..2 {
        machine.run("session send embed s --queue embed --input x");
    }
    assert_eq!(demand().await, 3, "a session runs one turn at a time");

    machine.run("quota set narrow --queue embed --running 2");
    assert_eq!(demand().await, 2);
    assert_eq!(machine.run("queue ls")["queues"][0]["demand"], 2);

    machine.run("queue pause embed");
    assert_eq!(demand().await, 0);
}

#[test]
fn workers_leave_on_exit_only_when_told_to_and_servers_never() {
    let machine = Machine::new();
    let mut server = machine.start(&Flags::new("a"), &["--leave-on-exit"], 1);
    let members = || machine.run("member ls")["members"].as_array().map(Vec::len);
    let node = Flags::new("w");
    let run_worker = |flags: &[&str], id| {
        let mut worker = machine.start(&node, flags, id);
        assert_eq!(members(), Some(2));
        worker.signal("TERM");
        assert_eq!(worker.end().code(), Some(0), "{}", machine.read("w.log"));
    };

    let (token, _id) = machine.invite("--role worker --unrestricted");
    run_worker(&["--join", &token], 2);
    run_worker(&["--leave-on-exit"], 2);
    assert_eq!(members(), Some(1));

    let (token, _id) = machine.invite("--role worker --restricted");
    run_worker(&["--join", &token, "--leave-on-exit"], 3);
    assert_eq!(members(), Some(1));

    server.signal("TERM");
    assert_eq!(server.end().code(), Some(0));
    assert!(machine.read("a.log").contains("--leave-on-exit has no effect"));
}
