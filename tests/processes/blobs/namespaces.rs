//! A blob is readable only in the namespaces that have uploaded it or were given it.

use std::fs;

use bytes::Bytes;
use quorate_client::Message;
use quorate_node::builtin::testing::ACTIONS_PROBE;
use quorate_types::kv::Value as KeyValue;
use quorate_types::{Digest, Payload, TaskSpec, TaskState};
use reqwest::Method;
use serde_json::{Value, json};

use super::attachments::{PLACES, attachment, mention_everywhere, serve, submit};
use super::{LARGE, content, reference, single_attempt};
use crate::harness::{
    TIMEOUT, TestCluster, client, create_sharded_cluster, finished, http, metric, start_all,
    until_async, worker, write_file,
};

/// The holder of a token, at one node.
#[derive(Clone)]
struct Caller {
    url: String,
    token: String,
}

impl Caller {
    fn admin(cluster: &TestCluster) -> Self {
        Self { url: cluster.urls().remove(0), token: cluster.token().to_owned() }
    }

    /// An operator of these namespaces.
    async fn of(cluster: &TestCluster, namespaces: &[&str]) -> Self {
        let admin = Self::admin(cluster);
        let name = namespaces.join("-");
        let body = json!({ "name": name, "role": "operator", "namespaces": namespaces });
        let (_status, created) = admin.json(Method::POST, "/v1/tokens", &body).await;
        Self { token: created["token"].as_str().expect("a token").to_owned(), ..admin }
    }

    fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        http().request(method, format!("{}{path}", self.url)).bearer_auth(&self.token)
    }

    async fn json(&self, method: Method, path: &str, body: &Value) -> (u16, Value) {
        let response = self.request(method, path).json(body).send().await.expect("a response");
        (response.status().as_u16(), response.json().await.unwrap_or_default())
    }

    async fn upload(&self, query: &str, content: impl Into<Bytes>) -> Digest {
        let content = content.into();
        let request = self.request(Method::PUT, &format!("/v1/blobs{query}"));
        assert_eq!(status(request.body(content.clone())).await, 201);
        Digest::of(&content)
    }

    async fn read(&self, blob: Digest) -> u16 {
        status(self.request(Method::GET, &format!("/v1/blobs/{blob}"))).await
    }

    /// The places whose attachments the caller reads.
    async fn readable(&self) -> Vec<&'static str> {
        let mut readable = Vec::new();
        for place in PLACES {
            match self.read(attachment(place)).await {
                200 => readable.push(place),
                other => assert_eq!(other, 404, "{place} at {}", self.url),
            }
        }
        readable
    }

    fn at(&self, url: String) -> Self {
        Self { url, ..self.clone() }
    }
}

async fn status(request: reqwest::RequestBuilder) -> u16 {
    request.send().await.expect("a response").status().as_u16()
}

fn task_in(namespace: &str, capability: &str, input: Payload) -> TaskSpec {
    TaskSpec { namespace: namespace.to_owned(), ..single_attempt(capability, input) }
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_of_another_namespace_is_not_found() {
    let cluster = TestCluster::of(1).await;
    let admin = Caller::admin(&cluster);
    let a = Caller::of(&cluster, &["a"]).await;
    let b = Caller::of(&cluster, &["b"]).await;
    let both = Caller::of(&cluster, &["a", "b"]).await;
    let default = Caller::of(&cluster, &["default"]).await;

    let input = content("input", LARGE);
    let of_task = admin.upload("", input.clone()).await;
    cluster.client.submit(task_in("a", "idle", reference(&input))).await.expect("submitted");
    let file = write_file(cluster.dir(), "named", b"named");
    cluster.run(&format!("blob put {file} -n a"));
    let own = a.upload("", "own").await;

    for (blob, expected) in [
        (own, [200, 404, 200, 404]),
        (of_task, [200, 404, 200, 404]),
        (Digest::of(b"named"), [200, 404, 200, 404]),
        (both.upload("?namespace=a", "for a").await, [200, 404, 200, 404]),
        (both.upload("", "for either").await, [404, 404, 200, 404]),
        (admin.upload("", "unnamed").await, [404, 404, 404, 200]),
    ] {
        assert_eq!(admin.read(blob).await, 200);
        for (caller, expected) in [&a, &b, &both, &default].into_iter().zip(expected) {
            assert_eq!(caller.read(blob).await, expected, "{blob}");
        }
    }

    let path = format!("/v1/blobs/{own}");
    assert_eq!(status(b.request(Method::HEAD, &path)).await, 404);
    assert_eq!(status(b.request(Method::GET, &path).header("If-None-Match", "*")).await, 404);
    let put = || b.request(Method::PUT, "/v1/blobs").body("own");
    assert_eq!(status(put().header("If-Match", "*")).await, 412);
    assert_eq!(status(b.request(Method::PUT, "/v1/blobs?namespace=a").body("x")).await, 403);

    // A caller that has the content loses nothing by another's earlier upload.
    assert_eq!(status(put().header("If-None-Match", "*")).await, 201);
    assert_eq!([a.read(own).await, b.read(own).await], [200, 200]);
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_of_another_namespace_is_no_value_component_or_mount() {
    let cluster = TestCluster::of(1).await;
    let b = Caller::of(&cluster, &["b"]).await;
    let foreign = Caller::of(&cluster, &["a"]).await.upload("", "secret").await;
    let own = b.upload("", ACTIONS_PROBE).await;

    let value = json!({ "blob": foreign, "size": 6 });
    let task = json!({ "capabilities": ["idle"], "input": value });
    let schedule = json!({ "name": "s", "cron": "@daily", "task": task });
    let mounted = json!({ "digest": own, "mounts": { "/data": { "digest": foreign } } });
    let policy = json!({ "digest": foreign, "name": "p" });
    for (method, path, body) in [
        (Method::POST, "/v1/tasks?namespace=b", task),
        (Method::POST, "/v1/schedules?namespace=b", schedule),
        (Method::POST, "/v1/sessions/idle/s/turns?namespace=b", json!({ "input": value })),
        (Method::PUT, "/v1/deployments/d?namespace=b", json!({ "digest": foreign })),
        (Method::PUT, "/v1/deployments/d?namespace=b", mounted),
        (Method::POST, "/v1/policies/balancer%2Fnamespace=b", policy),
    ] {
        let (status, problem) = b.json(method, path, &body).await;
        assert_eq!(status, 404, "{path}: {problem}");
        assert!(problem["detail"].to_string().contains(&foreign.to_string()), "{problem}");
    }

    let stream = client([b.url.clone()], &b.token).connect_stream().await.expect("a stream");
    let spec = task_in("b", "idle", reference(&"secret".into()));
    let refusal = stream.submit(vec![spec]).await.expect("a reply").remove(0).expect_err("refused");
    assert_eq!(refusal.status, 404);
    assert_eq!(b.read(foreign).await, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn mentioning_a_digest_gains_no_blob() {
    let mut cluster = TestCluster::of(1).await;
    let shop = Caller::of(&cluster, &["shop"]).await;
    let other = Caller::of(&cluster, &["default"]).await;
    for place in PLACES.into_iter().chain(["stream key", "stream task"]) {
        shop.upload("", place).await;
    }

    let as_other = client([other.url.clone()], &other.token);
    let handlers = serve(as_other.clone());
    mention_everywhere(&cluster, &other.token).await;
    handlers.abort();

    let [of_key, of_task, early] = ["stream key", "stream task", "early"].map(attachment);
    let stream = as_other.connect_stream().await.expect("a stream");
    let value = KeyValue(format!("{of_key} {early}").into());
    stream.put("default", "app/key", value).await.expect("written");
    let spec = single_attempt("idle", Payload::Inline(of_task.to_string().into()));
    stream.submit(vec![spec]).await.expect("a reply").remove(0).expect("submitted");
    shop.upload("", "early").await;
    stream.close().await;

    for is_restarted in [false, true] {
        if is_restarted {
            cluster.run("cluster compact");
            cluster.stop(TIMEOUT);
            start_all(&mut cluster).await;
        }
        assert_eq!(other.readable().await, [""; 0]);
        assert_eq!(shop.readable().await, PLACES);
        for blob in [of_key, of_task, early] {
            assert_eq!([other.read(blob).await, shop.read(blob).await], [404, 200]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn namespace_reads_its_attachments_at_every_node_and_after_a_restart() {
    let mut cluster = TestCluster::launch(|dir| {
        let mut cluster = create_sharded_cluster(dir, 3, 2, Vec::new());
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("a config");
        for node in 1..=3 {
            let file = dir.join(format!("node-{node}/node.toml"));
            let limits = "[cluster]\ncompleted_tasks_mib = '8KiB'\nsessions_mib = '1KiB'\n";
            let text = fs::read_to_string(&file).expect("a config").replace("[cluster]\n", limits);
            fs::write(file, text).expect("writable");
        }
        cluster
    })
    .await;
    let own = Caller::of(&cluster, &["default"]).await;
    let other = Caller::of(&cluster, &["other"]).await;
    for place in PLACES {
        Caller::admin(&cluster).upload("", place).await;
    }
    let handlers = serve(cluster.connect());
    mention_everywhere(&cluster, cluster.token()).await;

    // These push the earlier tasks and the session into packs.
    let input = content("archived", LARGE);
    let archived = submit(&cluster.client, "work", String::from_utf8_lossy(&input).into()).await;
    finished(&cluster.client, archived).await;
    for number in 0..16 {
        let task = submit(&cluster.client, "work", ".".repeat(8_000)).await;
        finished(&cluster.client, task).await;
        let chat = cluster.client.session("chat", "ann");
        let turn = if number < 8 { chat } else { cluster.client.session("chat", "bob") };
        finished(&cluster.client, turn.send(&"hello").await.expect("accepted").id).await;
    }
    for (name, least) in [("quorate_tasks_archived", 20), ("quorate_session_disk_bytes", 1)] {
        until_async(name, async || metric(&cluster.client, name).await.filter(|it| *it >= least))
            .await;
    }
    handlers.abort();

    let at_worker = other.at(cluster.urls().remove(3));
    let all = PLACES.map(|place| attachment(place).to_string()).join(",");
    let put = at_worker.request(Method::PUT, "/v1/kv/all?namespace=other").body(all);
    assert_eq!(status(put).await, 200);
    let uploaded = at_worker.upload("", "unreferenced").await;

    for is_restarted in [false, true] {
        if is_restarted {
            cluster.stop(TIMEOUT);
            start_all(&mut cluster).await;
        }
        for url in cluster.urls() {
            let (own, other) = (own.at(url.clone()), other.at(url));
            assert_eq!(own.readable().await, PLACES);
            assert_eq!(other.readable().await, [""; 0]);
            for (blob, expected) in [(Digest::of(&input), [200, 404]), (uploaded, [404, 200])] {
                assert_eq!([own.read(blob).await, other.read(blob).await], expected);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plugin_keeps_to_the_blobs_of_its_namespace() {
    let cluster = TestCluster::of(1).await;
    let a = Caller::of(&cluster, &["a"]).await;
    let b = Caller::of(&cluster, &["b"]).await;
    let file = write_file(cluster.dir(), "probe.wasm", ACTIONS_PROBE);
    cluster.run(&format!("agent deploy {file} --name probe -n b --replicas 1"));
    for namespace in ["a", "b"] {
        cluster.run(&format!("agent deploy code-indexer -n {namespace}"));
    }

    // The indexer reads the blobs whose digests its input has in binary.
    let source = a.upload("", "fn main() {}").await;
    let input =
        code_index_format::encode_task(&[code_index_format::Input { id: 0, digest: source.0 }]);
    for (namespace, expected) in [("a", TaskState::Completed), ("b", TaskState::DeadLetter)] {
        let spec = task_in(namespace, "code-index", Payload::Inline(input.clone().into()));
        let task = cluster.client.submit(spec).await.expect("submitted").id;
        assert_eq!(finished(&cluster.client, task).await.state, expected, "{namespace}");
    }

    let ask = async |line: String| {
        let mut message = Message::new(line);
        message.namespace = "b".to_owned();
        cluster.client.call_agent("probe.1", &message).await.map_err(|error| error.to_string())
    };
    let refusal = ask(format!("submit idle x blob={source}=12")).await.expect_err("refused");
    assert!(refusal.contains(&format!("blob {source}")), "{refusal}");
    ask(format!("submit idle {source}")).await.expect("a mention is accepted");
    assert_eq!(b.read(source).await, 404);
}
