//! Policies that read a request's body and its caller, and servers that refuse requests.

use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use quorate_types::Digest;
use quorate_wasm::builtin::testing::{BY_MODEL, FRAGILE, OWN_FIRST, RESERVED};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tokio::task::{JoinSet, block_in_place};

use super::mock::Mock;
use super::{entry_url, exit_code, proxy, request, send, served, status_and_text};
use crate::harness::{
    Program, TestCluster, assert_mentions, http, metric, until_async, write_file,
};

const LLAMA: &str = "meta-llama/Llama-3.1-8B";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn policies_see_requests_and_responses() {
    let cluster = TestCluster::of(1).await;
    for (capability, component, flags) in [
        ("models", BY_MODEL, ""),
        ("restart", BY_MODEL, ""),
        ("backup", OWN_FIRST, ""),
        ("reserved", RESERVED, ""),
        ("fragile", FRAGILE, "--soak 10m"),
    ] {
        let file = write_file(&cluster.path(""), &format!("{capability}.wasm"), component);
        cluster.run(&format!("policy apply {file} --capability {capability} {flags}"));
    }

    tokio::join!(
        request_reaches_its_model_or_is_rejected(&cluster),
        request_waits_a_while_for_its_only_server(&cluster),
        backup_gets_what_the_primaries_refuse(&cluster),
        other_callers_get_429_under_load(&cluster),
        trap_fails_only_its_own_request(&cluster),
        retry_after_may_be_a_date_and_the_body_may_stall(&cluster),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_that_rejects_too_much_is_rolled_back() {
    let cluster = TestCluster::of(1).await;
    let _server = Server::start(&cluster, "llm", "gpu", "--label model=a", 200);
    let file = write_file(&cluster.path(""), "by-model.wasm", BY_MODEL);
    let first = write_file(&cluster.path(""), "first.wasm", RESERVED);
    cluster.run(&format!("policy apply {first}"));
    cluster.run(&format!("policy apply {file} --soak 10m --rollback-if refused>5%"));

    let is_rolled_back = async || {
        for _request in 0..20 {
            ask(post(&cluster, "llm").json(&json!({"model": "b"}))).await;
        }
        block_in_place(|| cluster.run("policy history").contains("rolled")).then_some(())
    };
    until_async("a rollback", is_rolled_back).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encoded_request_reaches_its_model_unchanged_or_gets_a_clear_error() {
    let cluster = TestCluster::of(1).await;
    let file = write_file(&cluster.path(""), "by-model.wasm", BY_MODEL);
    cluster.run(&format!("policy apply {file} --capability llm"));
    let servers = ["a", "b"]
        .map(|name| (name, Server::start(&cluster, "llm", name, &format!("-l model={name}"), 200)));
    let encoded = |capability, encoding: &str, body: &[u8]| {
        post(&cluster, capability).header("content-encoding", encoding).body(body.to_vec())
    };

    // The second body is sent in a frame but exceeds one once decoded, and the third is streamed.
    let mut noise = String::new();
    while noise.len() < 3 << 20 {
        noise += &Digest::of(&noise.len().to_be_bytes()).to_string();
    }
    for prompt in ["hello", &" ".repeat(2 << 20), &noise] {
        for (name, server) in &servers {
            let body = gzip(format!(r#"{{"prompt": "{prompt}", "model": "{name}"}}"#).as_bytes());
            assert_eq!(ask(encoded("llm", "gzip", &body)).await, (200, (*name).to_owned()));
            assert!(server.bodies.lock().last() == Some(&body), "it is unchanged");
        }
    }

    // More requests than a node decodes at once.
    let small = gzip(br#"{"model": "a"}"#);
    for sent in Vec::from_iter((0..20).map(|_request| send(encoded("llm", "gzip", &small)))) {
        assert_eq!(status_and_text(sent).await, (200, "a".to_owned()));
    }

    let padded = [small.clone(), gzip(&vec![b' '; 1 << 20]).repeat(32)].concat();
    let _other = Server::start(&cluster, "plain", "other", "", 200);
    for (encoding, body, status, cause) in [
        ("br", &small[..], 415, "cannot decode the Content-Encoding `br`"),
        ("gzip", &small[..small.len() - 1], 400, "does not match its Content-Encoding"),
        ("gzip", &padded, 413, "exceeds 32 MiB once decoded"),
    ] {
        let (answered, problem) = ask(encoded("llm", encoding, body)).await;
        assert!(answered == status && problem.contains(cause), "{answered}: {problem}");
        // A policy that reads no values leaves the body to the server.
        assert_eq!(ask(encoded("plain", encoding, body)).await, (200, "other".to_owned()));
    }
    assert_eq!(servers.map(|(_name, server)| server.requests()), [23, 3]);
}

fn gzip(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).expect("memory");
    encoder.finish().expect("memory")
}

/// A server that answers every request with one status and its own name.
pub(super) struct Server {
    bodies: Arc<Mutex<Vec<Vec<u8>>>>,
    _task: JoinSet<()>,
    proxy: Program,
}

impl Server {
    pub(super) fn start(
        cluster: &TestCluster,
        capability: &str,
        name: &str,
        flags: &str,
        status: u16,
    ) -> Self {
        let (mut mock, program) = served(cluster, capability, &format!("--name {name} {flags}"));
        let bodies: Arc<Mutex<Vec<_>>> = Arc::default();

        let seen = Arc::clone(&bodies);
        let name = name.to_owned();
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let mut received = mock.next().await;
                seen.lock().push(std::mem::take(&mut received.body));
                received.answer(status, &name).await;
            }
        });
        Self { bodies, _task: task, proxy: program }
    }

    fn requests(&self) -> usize {
        self.bodies.lock().len()
    }
}

pub(super) fn post(cluster: &TestCluster, capability: &str) -> RequestBuilder {
    request(cluster, Method::POST, capability)
}

pub(super) async fn ask(request: RequestBuilder) -> (u16, String) {
    status_and_text(send(request)).await
}

async fn request_reaches_its_model_or_is_rejected(cluster: &TestCluster) {
    const PROMPT: &str = "a private question ";
    let llama = Server::start(cluster, "models", "llama", &format!("-l model={LLAMA},sql"), 200);
    let qwen = Server::start(cluster, "models", "qwen", "-l model=qwen3:8b", 200);

    // The bodies are parsed on the event loop, on another thread, and from the streaming buffer.
    for repeats in [1, 5_000, 150_000] {
        for (model, server) in [(LLAMA, "llama"), ("sql", "llama"), ("qwen3:8b", "qwen")] {
            let body = format!(r#"{{"prompt": "{}", "model": "{model}"}}"#, PROMPT.repeat(repeats));
            assert_eq!(ask(post(cluster, "models").body(body.clone())).await, (200, server.into()));
            let reached = if server == "llama" { &llama } else { &qwen };
            assert!(reached.bodies.lock().last() == Some(&body.into_bytes()), "it is unchanged");
        }
    }

    let hostile = json!({"model": "<script>\r\nset-cookie: a"});
    let response = post(cluster, "models").json(&hostile).send().await.expect("a response");
    assert_eq!(response.status(), 404);
    assert_eq!(response.headers()["content-type"], "application/problem+json");
    let problem: Value = response.json().await.expect("JSON");
    assert_eq!(problem["detail"], "unknown model `<script>\u{fffd}\u{fffd}set-cookie: a`");

    let deep = format!(r#"{{"model": "sql", "x": {}{}}}"#, "[".repeat(9_000), "]".repeat(9_000));
    for request in [
        post(cluster, "models").body("not JSON"),
        post(cluster, "models").body(r#"{"model": "sql", "model": "qwen3:8b"}"#),
        post(cluster, "models").body(gzip(b"not JSON")).header("content-encoding", "gzip"),
        post(cluster, "models").body(deep),
    ] {
        assert_eq!(ask(request).await.0, 400);
    }
    assert_eq!([llama.requests(), qwen.requests()], [6, 3]);

    let labels = r#"namespace="default",capability="models""#;
    for (sample, count) in [
        (format!(r#"responses_total{{{labels},server="llama",status="2xx"}}"#), 6),
        (format!(r#"first_byte_seconds_count{{{labels},server="qwen"}}"#), 3),
        (format!(r#"rejections_total{{{labels},status="400"}}"#), 4),
    ] {
        let sample = format!("quorate_routed_{sample}");
        let counted =
            async || (metric(&cluster.client, &sample).await == Some(count)).then_some(());
        until_async(&sample, counted).await;
    }

    let explained = block_in_place(|| cluster.run("policy explain --capability models -o json"));
    assert_mentions(&explained, &["body:/model", LLAMA]);
    let log = std::fs::read_to_string(cluster.log_file(0)).expect("a log");
    assert!(!explained.contains(PROMPT) && !log.contains(PROMPT) && !log.contains("<script>"));
}

async fn backup_gets_what_the_primaries_refuse(cluster: &TestCluster) {
    let flags = "-l model=a,b --retry-on 429,503";
    let primaries =
        ["p1", "p2", "p3"].map(|name| Server::start(cluster, "backup", name, flags, 503));
    let backup = Server::start(cluster, "backup", "paid", "-l model=a -l tier=paid", 200);

    let of_model = |model| post(cluster, "backup").json(&json!({"model": model}));
    for sent in Vec::from_iter((0..30).map(|_request| send(of_model("a")))) {
        assert_eq!(status_and_text(sent).await, (200, "paid".to_owned()));
    }
    assert_eq!((primaries.each_ref().map(Server::requests), backup.requests()), ([30; 3], 30));

    let (status, body) = ask(of_model("b")).await;
    assert!(status == 503 && ["p1", "p2", "p3"].contains(&body.as_str()), "{status}: {body}");
    assert_eq!(primaries.each_ref().map(Server::requests), [31; 3]);
}

async fn other_callers_get_429_under_load(cluster: &TestCluster) {
    let (mut shared, _proxy) = served(cluster, "reserved", "--slots 1");
    let _kept = Server::start(cluster, "reserved", "kept", "-l reserved-for=checkout", 200);
    let created =
        block_in_place(|| cluster.run("token create checkout --call-only reserved -o jsonl"));
    // A notice on standard error follows.
    let created: Value =
        serde_json::from_str(created.lines().next().expect("a line")).expect("JSON");

    let running = send(post(cluster, "reserved"));
    let mut received = shared.next().await;
    let response = post(cluster, "reserved").send().await.expect("a response");
    assert_eq!(response.status(), 429);
    assert_eq!(response.headers()["retry-after"], "1");

    let url = format!("{}/v1/http/reserved", entry_url(cluster));
    let preferred =
        http().post(url).header("x-api-key", created["token"].as_str().expect("a token"));
    assert_eq!(ask(preferred).await, (200, "kept".to_owned()));
    received.answer(200, "").await;
    assert_eq!(status_and_text(running).await.0, 200);
}

async fn trap_fails_only_its_own_request(cluster: &TestCluster) {
    let start = |name| Server::start(cluster, "fragile", name, &format!("-l model={name}"), 200);
    let _servers = ["one", "two"].map(start);

    let requests = (0..200).map(|nth| (["one", "two"][nth % 2], nth % 25 == 7));
    let sent = requests.map(|(model, traps)| {
        let body = json!({"model": model, "trap": traps});
        (model, traps, send(post(cluster, "fragile").json(&body)))
    });
    for (model, traps, sent) in Vec::from_iter(sent) {
        let (status, body) = status_and_text(sent).await;
        if traps {
            assert_eq!(status, 500, "{body}");
        } else {
            assert_eq!((status, body.as_str()), (200, model));
        }
    }

    let history = block_in_place(|| cluster.run("policy history --capability fragile"));
    assert!(!history.contains("rolled"), "{history}");
    let plain =
        block_in_place(|| cluster.run("policy apply weighted --capability fragile --force"));
    assert_mentions(&plain, &["this one falls back"]);
}

async fn retry_after_may_be_a_date_and_the_body_may_stall(cluster: &TestCluster) {
    let mut limited = Mock::start();
    let _proxy = proxy(cluster, "limited", &limited.url(), "--retry-on 429");
    let sent = send(post(cluster, "limited"));
    let mut received = limited.next().await;
    let _other = Server::start(cluster, "limited", "other", "", 200);

    let head = "HTTP/1.1 429 Slow Down\r\nretry-after: Fri, 01 Jan 2100 00:00:00 GMT\r\n";
    received.write(&format!("{head}content-length: 100\r\n\r\nslow")).await;
    assert_eq!(status_and_text(sent).await, (200, "other".to_owned()));

    // The pause lasts a minute.
    for sent in Vec::from_iter((0..10).map(|_request| send(post(cluster, "limited")))) {
        assert_eq!(status_and_text(sent).await, (200, "other".to_owned()));
    }
    limited.assert_no_request();
}

async fn request_waits_a_while_for_its_only_server(cluster: &TestCluster) {
    let _other = Server::start(cluster, "restart", "neighbour", "-l model=a", 200);
    let mut only = Server::start(cluster, "restart", "only", "-l model=b", 200);
    let of_model = |model| post(cluster, "restart").json(&json!({"model": model}));
    assert_eq!(ask(of_model("b")).await.0, 200);

    only.proxy.signal("TERM");
    assert_eq!(exit_code(&mut only.proxy).await, Some(0));
    // The request is rejected only once the server has been missed for three seconds.
    let began = Instant::now();
    assert_eq!(ask(of_model("b")).await.0, 404);
    assert!(began.elapsed() >= Duration::from_secs(3));
}
