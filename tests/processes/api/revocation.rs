//! A token that was revoked while a node was away.

use quorate_types::access::Role;
use reqwest::{Method, StatusCode};

use crate::harness::{TestCluster, http, send_signal, until, until_async};

#[tokio::test(flavor = "multi_thread")]
async fn returning_node_commits_no_write_of_a_revoked_token() {
    let mut cluster = TestCluster::of(3).await;
    until("the newest level", || {
        (cluster.try_run("cluster feature-level raise").0 == Some(0)).then_some(())
    });
    let url = cluster.urls()[2].clone();
    let send = |method: Method, path: &str, token: &str| {
        let request = http().request(method, format!("{url}/v1/{path}")).bearer_auth(token);
        let request = request.header("quorate-deadline-ms", "60000");
        async move { Some(request.send().await.ok()?.status()) }
    };
    let issue = async |name| {
        let issued = cluster.client.create_token(name, Role::Worker, &[], None).await;
        issued.expect("issued").token
    };
    let revoked = issue("revoked").await;
    let kept = issue("kept").await;
    assert_eq!(send(Method::GET, "whoami", &kept).await, Some(StatusCode::OK));

    // The snapshot of a compaction lets the node know both tokens as soon as it restarts.
    cluster.run("cluster compact");
    cluster.kill_node(2).expect("a live node");
    cluster.at(0).revoke_token("revoked").await.expect("revoked");
    let others = [0, 1].map(|node| cluster.pid(node).expect("a live node"));
    for pid in others {
        send_signal(pid, "STOP");
    }
    cluster.start_node(2).expect("spawned");
    until_async("the node serves without a quorum", async || {
        send(Method::GET, "whoami", &kept).await.filter(StatusCode::is_success)
    })
    .await;

    let writes = [&revoked, &kept].map(|token| tokio::spawn(send(Method::PUT, "kv/key", token)));
    assert!(send(Method::PUT, "gossip/key", &kept).await.is_some_and(|it| it.is_success()));
    for pid in others {
        send_signal(pid, "CONT");
    }

    let [refused, accepted] = writes;
    assert_eq!(refused.await.expect("no panic"), Some(StatusCode::UNAUTHORIZED));
    assert!(accepted.await.expect("no panic").is_some_and(|it| it.is_success()));
}
