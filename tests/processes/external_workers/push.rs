//! Pushed work and journal writes in the exchange, on real nodes.

use std::time::Duration;

use futures::future::try_join_all;
use quorate_client::{Client, Message};
use quorate_types::http::{Exchange, PUSH_MS_MAX, Registered, Registration};
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::swarm::Gather;
use quorate_types::view::LeaseView;
use quorate_types::{Payload, TaskSpec};
use serde_json::{Value, json};

use crate::harness::{TIMEOUT, TestCluster, client, http, until_async};

const WINDOW: Duration = Duration::from_millis(PUSH_MS_MAX);

async fn start() -> (TestCluster, Client, Registered) {
    let cluster = TestCluster::with_workers(1, &[]).await;
    let client = client(cluster.urls(), cluster.token());
    let worker = Registration {
        calls: true,
        swarms: ["all".to_owned()].into(),
        ..Registration::new("w", ["pushed"], 2)
    };
    let agent = client.register_worker(&worker).await.expect("registered");
    (cluster, client, agent)
}

/// Queues messages, and returns the size of each batch in the response to one exchange.
async fn push_messages(
    client: &Client,
    agent: Registered,
    count: usize,
    body: &[u8],
    max: u32,
) -> Vec<usize> {
    let mut message = Message::new(body.to_vec());
    message.deadline = TIMEOUT;
    let sent = (0..count).map(|_| client.broadcast("all", &message, Gather::Nothing));
    try_join_all(sent).await.expect("sent");

    let poll = Exchange::new(agent.incarnation, max, 30_000);
    let mut pushed = client.exchange_pushed(agent.id, &poll, WINDOW).await.expect("work");
    let mut sizes = Vec::new();
    while let Some(work) = pushed.next().await {
        assert!(work.calls.iter().all(|call| call.input == Payload::Inline(body.to_vec().into())));
        sizes.push(work.calls.len());
    }
    sizes
}

#[tokio::test(flavor = "multi_thread")]
async fn response_carries_a_bounded_number_of_messages_and_leaves_the_rest() {
    let (_cluster, client, agent) = start().await;
    assert_eq!(push_messages(&client, agent, 260, b"line\n\nline", 128).await, [128, 128]);

    let poll = Exchange::new(agent.incarnation, 128, 30_000);
    assert_eq!(client.exchange(agent.id, &poll).await.expect("the rest").calls.len(), 4);
    let refused = client.exchange_pushed(agent.id, &poll, WINDOW * 2).await.expect_err("too long");
    assert_eq!(refused.kind(), Some(ProblemKind::Invalid));
}

/// As JSON this message has 6 MiB, more than the client accepts in any other event.
#[tokio::test(flavor = "multi_thread")]
async fn largest_message_fits_an_event() {
    let (_cluster, client, agent) = start().await;
    assert_eq!(push_messages(&client, agent, 1, &vec![1; 1 << 20], 1).await, [1]);
}

async fn new_lease(client: &Client, agent: Registered) -> LeaseView {
    let spec = TaskSpec { capabilities: vec!["pushed".to_owned()], ..TaskSpec::default() };
    client.submit(spec).await.expect("submitted");

    let mut poll = Exchange::new(agent.incarnation, 1, 1_000);
    poll.holding = None;
    let take = async || client.exchange(agent.id, &poll).await.expect("work").leases.pop();
    until_async("a lease", take).await.lease
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_share_an_exchange_with_results_and_fail_alone() {
    let (cluster, client, agent) = start().await;
    let stepping = new_lease(&client, agent).await;
    let ending = new_lease(&client, agent).await;

    let entries = json!([{ "name": "charge", "value": "receipt" }]);
    let write = json!({ "task": stepping.task, "token": stepping.token, "entries": entries });
    let mut exchange = Exchange::new(agent.incarnation, 1, 0);
    exchange.writes = vec![write.clone()];
    let polling = client.exchange(agent.id, &exchange).await.expect_err("it also polls");
    exchange.max = 0;
    let stream = client.connect_stream().await.expect("a stream");
    let native = stream.exchange(agent.id, &exchange).await.expect_err("it is not HTTP");
    assert_eq!([polling.kind(), native.kind()], [Some(ProblemKind::Invalid); 2]);
    assert_eq!(client.journal(stepping.task, Linearizable).await.expect("the journal"), []);

    let body = json!({
        "incarnation": agent.incarnation,
        "max": 0,
        "results": [{ "task": ending.task, "token": ending.token }],
        "writes": [
            { "task": stepping.task, "token": stepping.token, "entires": entries },
            { "task": stepping.task, "token": ending.token, "entries": entries },
            write,
        ],
    });
    let url = format!("{}/v1/agents/{}/exchange", cluster.urls()[0], agent.id);
    let response = http().post(url).bearer_auth(cluster.token()).json(&body).send().await;
    let answer: Value = response.expect("an answer").json().await.expect("JSON");

    assert_eq!(answer["results"], json!([{ "accepted": true }]), "{answer}");
    assert_eq!(answer["writes"][0]["problem"]["status"], 400, "{answer}");
    assert_eq!(answer["writes"][1]["problem"]["status"], 409, "{answer}");
    assert_eq!(answer["writes"][2]["written"]["entries"][0]["name"], "charge", "{answer}");
}
