//! Key writes with `?sequence=` apply once, and take no idempotency keys.

use reqwest::{RequestBuilder, Response};
use serde_json::{Value, json};

use crate::harness::{TestCluster, create_sharded_cluster, http, worker};

const CLIENT: &str = "0123456789abcdef0123456789abcdef";

fn request(cluster: &TestCluster, node: usize, line: &str) -> RequestBuilder {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let url = format!("{}{path}", cluster.urls()[node]);
    http().request(method.parse().expect("a method"), url).bearer_auth(cluster.token())
}

async fn send(request: RequestBuilder, status: u16) -> Response {
    let response = request.send().await.expect("an answer");
    assert_eq!(response.status(), status, "{:?}", response.text().await);
    response
}

async fn answer(request: RequestBuilder, status: u16) -> Value {
    send(request, status).await.json().await.expect("JSON")
}

#[tokio::test(flavor = "multi_thread")]
async fn numbered_write_applies_once_at_any_node() {
    let cluster = TestCluster::launch(|dir| {
        let mut cluster = create_sharded_cluster(dir, 1, 2, Vec::new());
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("a config");
        cluster
    })
    .await;
    let numbered = |node: usize, line: &str, numbers: &str| {
        request(&cluster, node, &format!("{line}?sequence={CLIENT}.{numbers}"))
    };
    let put = |node: usize, numbers: &str| numbered(node, "PUT /v1/kv/a", numbers);

    // Writes may arrive out of order, and a repeat gets the first answer.
    let second = answer(put(0, "2.1"), 200).await;
    assert_eq!(answer(put(1, "1.1"), 200).await["put"]["version"], 2);
    assert_eq!(answer(put(1, "2.1"), 200).await, second);

    // Neither a late copy nor the abandoned write 3 runs after it was acknowledged.
    send(put(0, "4.4"), 200).await;
    send(put(1, "2.1"), 409).await;
    send(put(1, "3.3"), 409).await;
    assert_eq!(answer(put(0, "5.5"), 200).await["put"]["version"], 4);

    // The clone of a process uses the same number for another write.
    send(put(1, "5.5").body("other"), 409).await;

    // Another namespace does not see the recorded answer.
    assert_eq!(answer(put(0, "5.5&namespace=other"), 200).await["put"]["version"], 1);

    let ops = ["a", "b", "c", "d", "e"].map(|key| json!({ "put": { "key": key, "value": "v" } }));
    for (line, numbers, body) in [
        ("POST /v1/kv:batch", "6.6", json!({ "ops": ops }).to_string()),
        ("POST /v1/kv:txn", "7.7", json!({ "compare": [], "then": ops[..1] }).to_string()),
        ("DELETE /v1/kv/a", "8.8", String::new()),
    ] {
        let write = |node| numbered(node, line, numbers).body(body.clone());
        assert_eq!(answer(write(0), 200).await, answer(write(1), 200).await, "{line}");
    }

    for invalid in ["0.0", "9.0", "9.10", "4105.9", "9", "9.9.9", "x.9"] {
        send(put(0, invalid), 400).await;
    }
    send(put(0, "9.9").header("Idempotency-Key", "k"), 400).await;
    send(request(&cluster, 0, "PUT /v1/kv/a?sequence=abc.9.9"), 400).await;
    send(request(&cluster, 0, "GET /v1/kv/a"), 404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn numbered_writes_take_no_idempotency_keys() {
    let cluster = TestCluster::of(1).await;
    cluster.run("quota set caps --max-idempotency-keys 1");
    let keyed = |key: &str| request(&cluster, 0, "PUT /v1/kv/a").header("Idempotency-Key", key);
    assert_eq!(send(keyed("first"), 200).await.headers()["quorate-sequence"], "1");
    send(keyed("second"), 429).await;

    for number in 1..=20 {
        let line = format!("PUT /v1/kv/b?sequence={CLIENT}.{number}.{number}");
        assert_eq!(answer(request(&cluster, 0, &line), 200).await["put"]["version"], number);
    }
}
