//! The audit trail of a node that is killed.

use reqwest::Method;

use crate::harness::{TestCluster, assert_mentions, http, log_lines_with, until_async};

#[tokio::test(flavor = "multi_thread")]
async fn request_is_logged_although_its_node_is_killed_before_it_ends() {
    let mut cluster = TestCluster::of(3).await;
    // Without a quorum, no request ends.
    for node in [1, 2] {
        cluster.kill_node(node).expect("a live node");
    }

    let requests = [
        (Method::POST, "tasks:remove?label=customer=42", "label=customer=42"),
        (Method::DELETE, "kv/app/a", "key=app/a"),
    ];
    for (earlier, (method, path, detail)) in requests.into_iter().enumerate() {
        let request = http().request(method, format!("{}/v1/{path}", cluster.targets[0]));
        let request = request.bearer_auth(cluster.token()).header("quorate-deadline-ms", "60000");
        tokio::spawn(request.send());

        let line = until_async("the intent line", async || {
            log_lines_with(cluster.log_file(0), "audit intent").into_iter().nth(earlier)
        })
        .await;
        assert_mentions(&line.to_string(), &["quorate_intent", r#""actor":"admin""#, detail]);
    }

    cluster.kill_node(0).expect("a live node");
    assert_eq!(log_lines_with(cluster.log_file(0), "audit intent").len(), 2);
    assert_eq!(log_lines_with(cluster.log_file(0), "audit").len(), 0);
}
