//! A token that was revoked while a node was away, or while a worker polled with it.

use quorate_client::CallRequest;
use quorate_types::access::Role;
use quorate_types::http::{CallReport, Exchange, Registration};
use reqwest::{Method, StatusCode};

use crate::harness::{TIMEOUT, TestCluster, http, send_signal, until_async};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn returning_node_commits_no_write_of_a_revoked_token() {
    let mut cluster = TestCluster::of(3).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn call_that_reaches_the_poll_of_a_revoked_token_is_handed_out_again() {
    let cluster = TestCluster::of(1).await;
    let client = &cluster.client;
    let registration = Registration { calls: true, ..Registration::new("echo", ["echo"], 4) };
    let worker = client.register_worker(&registration).await.expect("registered");
    let poll = Exchange::new(worker.incarnation, 1, 60_000);

    let call = |input: &'static str| {
        let client = client.clone();
        let request = CallRequest { deadline: TIMEOUT, ..CallRequest::new("echo", input) };
        tokio::spawn(async move { client.call(&request).await.expect("a reply").body })
    };
    let take_call = async || {
        let mut work = client.exchange(worker.id, &poll).await.expect("an answer");
        work.calls.pop().expect("a call")
    };

    let token = client.create_token("polled", Role::Worker, &[], None).await.expect("issued").token;
    let url = format!("{}/v1/agents/{}/exchange", cluster.urls()[0], worker.id.0);

    // The first call shows that the node has accepted the token.
    let first = call("first");
    let taken = take_call().await;
    let mut exchange = poll.clone();
    exchange.replies.push(CallReport::new(taken.id, Ok(taken.input)));
    let sent = http().post(url).bearer_auth(token).json(&exchange).send();
    let open_poll = tokio::spawn(async { sent.await?.text().await });
    first.await.expect("no panic");

    client.revoke_token("polled").await.expect("revoked");
    let second = call("confidential");
    let answer = open_poll.await.expect("no panic").expect("a body");
    assert!(!answer.contains("confidential"), "{answer}");
    assert!(answer.contains("was revoked"), "{answer}");

    let taken = take_call().await;
    client.reply(taken.id, Ok(taken.input)).await.expect("accepted");
    assert_eq!(second.await.expect("no panic"), "confidential");
}
