//! Journal writes in the exchange, on real nodes.

use quorate_client::Client;
use quorate_types::TaskSpec;
use quorate_types::http::{Exchange, Registered, Registration};
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::LeaseView;
use serde_json::{Value, json};

use crate::harness::{TestCluster, client, http, until_async};

async fn start() -> (TestCluster, Client, Registered) {
    let cluster = TestCluster::with_workers(1, &[]).await;
    let client = client(cluster.urls(), cluster.token());
    let worker = Registration::new("w", ["flow"], 2);
    let agent = client.register_worker(&worker).await.expect("registered");
    (cluster, client, agent)
}

async fn new_lease(client: &Client, agent: Registered) -> LeaseView {
    let spec = TaskSpec { capabilities: vec!["flow".to_owned()], ..TaskSpec::default() };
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
