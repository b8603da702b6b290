//! Caps on a namespace's records, on real nodes whose system group is not a shard.

use quorate_types::http::Registration;
use quorate_types::problem::ProblemKind;
use quorate_types::{Payload, TaskSpec};
use serde_json::{Value, json};

use crate::harness::{TestCluster, http, until_async, worker};

#[tokio::test(flavor = "multi_thread")]
async fn capped_namespace_is_refused_and_others_are_not() {
    let cluster = TestCluster::launch(|dir| {
        let mut cluster = crate::harness::create_sharded_cluster(dir, 1, 2, Vec::new());
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("a config");
        cluster
    })
    .await;
    let set = "quota set caps -n team --max-keys 2 --max-key-bytes 1KiB --max-swarms 1";
    cluster.exits(set, 0, &["0 of 2 keys", "0 of 1024 key bytes", "0 of 1 swarms"]);
    cluster.run("kv put app/a 1 -n team");
    let (code, output) = cluster.try_run("kv put app/b 1 -n team");
    assert!(code != Some(0) && output.contains("namespace `team` on keys"), "{output}");
    cluster.run("kv put app/b 1 -n other");

    let client = cluster.at(1);
    let join = async |namespace: &str, swarm: &str| {
        let mut agent = Registration::new(swarm, ["work"], 1);
        (agent.namespace, agent.swarms) = (Some(namespace.into()), [swarm.to_owned()].into());
        agent.calls = true;
        client.register_worker(&agent).await.err().map(|error| error.kind())
    };
    let refusals = [join("team", "x").await, join("team", "y").await, join("other", "y").await];
    assert_eq!(refusals, [None, Some(Some(ProblemKind::Full)), None]);
    cluster.exits("quota ls -n team", 0, &["1 of 2 keys", "6 of 1024 key bytes", "1 of 1 swarms"]);

    cluster.run("quota rm caps -n team");
    cluster.run("kv put app/b 1 -n team");
    assert_eq!(join("team", "y").await, None);
    cluster.exits("quota set bad --queue q --max-keys 1", 2, &["--queue"]);
    cluster.exits("quota set bad --max-key-bytes 0", 2, &["at least 1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn flood_of_idempotency_keys_stops_at_its_cap() {
    let cluster = TestCluster::of(1).await;
    cluster.run("quota set caps -n team --max-idempotency-keys 3");
    let put = async |namespace: &str, key: u32| {
        let url = format!("{}/v1/kv/k?namespace={namespace}", cluster.urls()[0]);
        let request = http().put(url).bearer_auth(cluster.token());
        let request = request.header("Idempotency-Key", format!("key-{key}"));
        request.body("v").send().await.expect("an answer").status().as_u16() / 100
    };
    let mut classes = Vec::new();
    for (namespace, key) in
        [("team", 1), ("team", 2), ("team", 3), ("team", 4), ("team", 1), ("other", 4)]
    {
        classes.push(put(namespace, key).await);
    }
    assert_eq!(classes, [2, 2, 2, 4, 2, 2]);
    cluster.run("quota set caps -n team --max-idempotency-keys 4");
    assert_eq!(put("team", 4).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_tasks_share_the_cap_on_blobs() {
    let cluster = TestCluster::of(1).await;
    let set = "quota set caps --max-keys 9 --max-deployments 2 --max-blob-bytes 1000";
    cluster.exits(set, 0, &["0 of 2 deployments", "0 of 1000 blob bytes"]);
    let upload = async |size| cluster.client.put_blob(vec![7; size].into()).await.expect("stored");
    let submit = async |size| {
        let blob = upload(size).await;
        let input = Payload::Blob { digest: blob.sha256, size: blob.size };
        let spec = TaskSpec { capabilities: vec!["work".into()], input, ..TaskSpec::default() };
        cluster.client.submit(spec).await.err().map(|error| error.kind())
    };

    let in_key = upload(600).await.sha256;
    cluster.run(&format!("kv put a {in_key}"));
    let counted = async || cluster.run("quota ls").contains("600 of 1000").then_some(());
    until_async("the size of the key's blob", counted).await;
    assert_eq!([submit(401).await, submit(400).await], [Some(Some(ProblemKind::Full)), None]);

    let put_another = format!("kv put c {}", upload(5).await.sha256);
    let (code, output) = cluster.try_run(&put_another);
    assert!(code != Some(0) && output.contains("the bytes of blobs"), "{output}");
    cluster.run(&format!("kv put b {in_key}"));
    cluster.run("kv del a");
    cluster.exits("quota ls", 0, &["1000 of 1000"]);
    cluster.run("kv del b");
    cluster.exits("quota ls", 0, &["400 of 1000"]);

    // A request needs no header to get all caps.
    let request = http().get(format!("{}/v1/quotas/caps", cluster.urls()[0]));
    let response = request.bearer_auth(cluster.token()).send().await.expect("an answer");
    let view: Value = response.json().await.expect("JSON");
    assert_eq!(view["quota"]["stored"], json!({ "keys": 9, "deployments": 2, "blob_bytes": 1000 }));
    assert_eq!(view["usage"]["stored"]["blob_bytes"], 400);

    cluster.run(&put_another);
}
