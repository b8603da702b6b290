//! Upstreams that fail, stall, cut their responses or are down.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use reqwest::{Method, Response, Version};
use serde_json::Value;
use tokio::task::{JoinHandle, block_in_place};

use super::mock::Mock;
use super::{
    entry_url, exit_code, logged, proxy, request, send, served, status_and_text, times_logged,
};
use crate::harness::{Program, TestCluster, assert_mentions, http, until_async};

const UNAVAILABLE: &str = "the upstream is unavailable";

/// The first such message is from the proxy's start.
async fn until_recovered(proxy: &Program) {
    let has_recovered = || times_logged(proxy, "the upstream is available") > 1;
    until_async("a recovery", async || has_recovered().then_some(())).await;
}

/// Expects our own error for a POST that may have run.
async fn assert_final_error(sent: JoinHandle<Response>, cause: &str) {
    let response = sent.await.expect("no panic");
    assert_eq!(response.status(), 502);
    assert_eq!(response.headers()["x-should-retry"], "false");
    assert_mentions(&response.text().await.expect("a problem"), &[cause]);
}

pub(super) async fn only_a_get_is_repeated_after_a_5xx(cluster: &TestCluster) {
    let (mut mock, _first) = served(cluster, "status", "");
    let _second = proxy(cluster, "status", &mock.url(), "");

    let sent = send(request(cluster, Method::GET, "status"));
    mock.next().await.answer(503, "loading").await;
    mock.next().await.answer(200, "ready").await;
    let response = sent.await.expect("no panic");
    assert_eq!(response.headers()["quorate-attempts"], "2");
    assert_eq!(response.text().await.expect("a body"), "ready");

    let sent = send(request(cluster, Method::POST, "status"));
    mock.next().await.answer(503, "loading").await;
    assert_eq!(status_and_text(sent).await, (503, "loading".to_owned()));

    let sent = send(request(cluster, Method::POST, "status"));
    mock.next().await.answer(500, "half done").await;
    assert_eq!(sent.await.expect("no panic").headers()["x-should-retry"], "false");
    mock.assert_no_request();
}

pub(super) async fn only_a_get_is_repeated_after_a_cut(cluster: &TestCluster) {
    let (mut mock, _first) = served(cluster, "cut", "");
    let _second = proxy(cluster, "cut", &mock.url(), "");

    let sent = send(request(cluster, Method::GET, "cut"));
    drop(mock.next().await);
    mock.next().await.answer(200, "whole").await;
    assert_eq!(status_and_text(sent).await, (200, "whole".to_owned()));

    let sent = send(request(cluster, Method::POST, "cut"));
    drop(mock.next().await);
    assert_final_error(sent, "the upstream did not complete its response").await;
    mock.assert_no_request();
}

pub(super) async fn cut_body_never_looks_complete(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "cut-body", "");

    for framing in
        ["content-length: 9\r\n\r\nhalf", "transfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n"]
    {
        let sent = send(request(cluster, Method::GET, "cut-body"));
        let mut received = mock.next().await;
        received.write(&format!("HTTP/1.1 200 OK\r\n{framing}")).await;
        let mut response = sent.await.expect("no panic");
        assert_eq!(response.chunk().await.expect("no cut yet").expect("a chunk"), "half");

        drop(received);
        response.chunk().await.expect_err("a cut");
        mock.assert_no_request();
    }
}

pub(super) async fn cut_resets_a_connection_without_chunks(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "old", "");

    for is_whole in [true, false] {
        let sent = send(request(cluster, Method::GET, "old").version(Version::HTTP_10));
        let mut received = mock.next().await;
        received.begin("half").await;
        let mut response = sent.await.expect("no panic");
        assert_eq!(response.version(), Version::HTTP_10);
        assert_eq!(response.chunk().await.expect("no cut yet").expect("a chunk"), "half");

        if is_whole {
            received.write("0\r\n\r\n").await;
        }
        drop(received);
        assert_eq!(response.chunk().await.is_ok(), is_whole);
    }
}

pub(super) async fn stall_is_an_error(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "stall", "--idle-timeout 2s");

    let before_head = send(request(cluster, Method::POST, "stall"));
    let mut silent = mock.next().await;
    let within_body = send(request(cluster, Method::POST, "stall"));
    let mut begun = mock.next().await;
    begun.begin("first").await;

    assert_final_error(before_head, "the upstream sent nothing for 2s").await;
    let response = within_body.await.expect("no panic");
    assert_eq!(response.status(), 200);
    response.text().await.expect_err("a cut");

    silent.closed().await;
    begun.closed().await;
}

pub(super) async fn refused_post_moves_to_another_agent(cluster: &TestCluster) {
    let (mut dead, dead_proxy) = served(cluster, "refused", "");
    let (mut alive, _alive_proxy) = served(cluster, "refused", "");
    dead.stop().await;

    // The requests stay open, so that the balancer soon prefers the other agent.
    let mut open = Vec::new();
    while times_logged(&dead_proxy, UNAVAILABLE) == 0 {
        assert!(open.len() < 60, "the dead upstream was never tried");
        let sent = send(request(cluster, Method::POST, "refused"));
        open.push((sent, alive.next().await));
    }
    for (sent, mut received) in open {
        received.answer(200, "moved").await;
        assert_eq!(status_and_text(sent).await, (200, "moved".to_owned()));
    }

    // With no upstream left, the caller learns that its request has not run.
    alive.stop().await;
    for (deadline_ms, status) in [(600_000, 503), (100, 504)] {
        let post = request(cluster, Method::POST, "refused");
        let response =
            post.header("quorate-deadline-ms", deadline_ms).send().await.expect("a head");
        assert_eq!(response.status(), status);
        assert_eq!(response.headers().get("x-should-retry"), None);
    }

    dead.listen();
    until_recovered(&dead_proxy).await;
    let sent = send(request(cluster, Method::POST, "refused"));
    dead.next().await.answer(200, "back").await;
    assert_eq!(status_and_text(sent).await, (200, "back".to_owned()));
}

pub(super) async fn post_never_meets_a_stale_connection(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "fresh", "");

    // The mock reads one request per connection. It leaves each open, as if it had not yet closed it.
    let mut connections = Vec::new();
    for _round in 0..3 {
        let sent = send(request(cluster, Method::POST, "fresh"));
        let mut received = mock.next().await;
        received.answer(200, "ok").await;
        assert_eq!(status_and_text(sent).await, (200, "ok".to_owned()));
        connections.push(received);
    }
}

/// Waits until `agent ls` shows an agent with this capability and this status.
async fn until_listed(cluster: &TestCluster, capability: &str, status: &str) {
    let is_match = |row: &str| {
        let cells: Vec<_> = row.split_whitespace().collect();
        cells.contains(&capability) && cells.contains(&status)
    };
    until_async(status, async || {
        let table = block_in_place(|| cluster.run("agent ls"));
        table.lines().any(is_match).then_some(())
    })
    .await;
}

pub(super) async fn unhealthy_upstream_gets_no_work(cluster: &TestCluster) {
    let mut sick = Mock::start();
    sick.set_page("/health", 200, "");
    let url = format!("{}/v1", sick.url());
    let sick_proxy = proxy(cluster, "health", &url, "--health-path /health");
    let (mut well, mut well_proxy) = served(cluster, "health", "");

    sick.set_page("/health", 503, "loading");
    logged(&sick_proxy, UNAVAILABLE).await;
    until_listed(cluster, "health", "paused").await;
    let sent: Vec<_> = (0..8).map(|_| send(request(cluster, Method::POST, "health"))).collect();
    for _request in &sent {
        well.next().await.answer(200, "well").await;
    }
    for sent in sent {
        assert_eq!(status_and_text(sent).await, (200, "well".to_owned()));
    }
    sick.assert_no_request();

    well_proxy.signal("TERM");
    assert_eq!(exit_code(&mut well_proxy).await, Some(0));
    sick.set_page("/health", 200, "");
    until_recovered(&sick_proxy).await;
    until_listed(cluster, "health", "up").await;
    let sent = send(request(cluster, Method::POST, "health"));
    sick.next().await.answer(200, "recovered").await;
    assert_eq!(status_and_text(sent).await, (200, "recovered".to_owned()));
}

pub(super) async fn upstream_that_answers_requests_outlasts_a_silent_health_page(
    cluster: &TestCluster,
) {
    let mut mock = Mock::start();
    let proxy = proxy(cluster, "busy", &mock.url(), "--health-path /health");
    // The proxy has registered, so it has waited for this first check in vain.
    let mut first_check = mock.next().await;
    assert_eq!(times_logged(&proxy, UNAVAILABLE), 1);
    first_check.answer(200, "").await;

    let mut second_check = mock.next().await;
    assert_eq!(second_check.line(), "GET /health");
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(12) {
        let sent = send(request(cluster, Method::POST, "busy"));
        mock.next().await.answer(200, "served").await;
        assert_eq!(status_and_text(sent).await, (200, "served".to_owned()));
        // This only limits the load.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    second_check.answer(200, "").await;
    assert_eq!(times_logged(&proxy, UNAVAILABLE), 1);
}

pub(super) async fn call_token_gets_no_cause_of_a_failure(cluster: &TestCluster) {
    const CAUSE: &str = "password=hunter2";

    let (mut mock, _proxy) = served(cluster, "private", "");
    let capabilities = ["private".to_owned()];
    let issued = cluster.client.create_call_token("private", &capabilities, &[], None).await;
    let token = issued.expect("a token").token;
    let post = |path: &str, token: &str| {
        http().post(format!("{}/v1/{path}", entry_url(cluster))).bearer_auth(token)
    };
    let assert_hidden = |text: &str| {
        let problem: Value = serde_json::from_str(text).expect("a problem");
        assert_eq!(problem["code"], "agent", "{text}");
        assert!(problem["trace"].is_string(), "{text}");
        assert!(!text.contains(CAUSE) && !text.contains("upstream"), "{text}");
    };

    let sent = send(post("call/private", cluster.token()));
    mock.next().await.answer(400, CAUSE).await;
    assert_mentions(&status_and_text(sent).await.1, &[CAUSE]);

    for path in ["call/private", "call/private?stream=true"] {
        let sent = send(post(path, &token));
        mock.next().await.answer(400, CAUSE).await;
        assert_hidden(&status_and_text(sent).await.1);
    }
    assert_mentions(&std::fs::read_to_string(cluster.log_file(0)).expect("a log"), &[CAUSE]);

    // A failure after the first chunk is an event of the reply.
    let sent = send(post("call/private", &token).header("quorate-reply", "events"));
    let mut received = mock.next().await;
    received.begin("first").await;
    let response = sent.await.expect("no panic");
    drop(received);
    let events = response.text().await.expect("a body");
    let (_chunks, problem) = events.split_once("event: problem\ndata: ").expect("a problem");
    assert_hidden(problem);

    let sent = send(post("http/private", &token));
    drop(mock.next().await);
    assert_hidden(&status_and_text(sent).await.1);

    let sent = send(post("http/private", &token));
    mock.next().await.answer(400, CAUSE).await;
    assert_eq!(status_and_text(sent).await, (400, CAUSE.to_owned()));
}

pub(super) async fn last_refusal_may_be_repeated(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "overloaded", "--retry-on 529");

    for (status, advice) in [(529, None), (500, Some("false"))] {
        let sent = send(request(cluster, Method::POST, "overloaded"));
        mock.next().await.answer(status, "not now").await;

        let response = sent.await.expect("no panic");
        let header = response.headers().get("x-should-retry");
        assert_eq!(response.status(), status);
        assert_eq!(header.map(|value| value.to_str().expect("text")), advice);
    }
}

/// More than the socket buffers hold.
const LARGE_BYTES: usize = 6 << 20;

/// Starts a server that sends `response` and closes, while the proxy is still writing the body.
/// Returns its URL and the count of its requests.
fn impatient_server(response: &'static str) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let requests = Arc::new(AtomicUsize::new(0));

    let count = Arc::clone(&requests);
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map_while(Result::ok) {
            let mut reader = BufReader::new(&socket);
            // The proxy's check for a listener sends no request.
            if !reader.by_ref().lines().map_while(Result::ok).any(|line| line.is_empty()) {
                continue;
            }

            // The point at which the server stops reading varies.
            let mut start = vec![0; (count.fetch_add(1, Ordering::Relaxed) % 4) << 18];
            reader.read_exact(&mut start).expect("the start of the body");
            socket.write_all(response.as_bytes()).expect("an open connection");
        }
    });
    (url, requests)
}

pub(super) async fn early_refusal_moves_a_large_post_on(cluster: &TestCluster) {
    const REFUSAL: &str = "HTTP/1.1 429 Too Many Requests\r\ncontent-length: 4\r\n\r\nfull";
    let (url, refusals) = impatient_server(REFUSAL);
    let _first = proxy(cluster, "early", &url, "--name full --retry-on 429");
    let post = || send(request(cluster, Method::POST, "early").body(vec![b'x'; LARGE_BYTES]));

    // The response and the failed write race, so one request proves little.
    for _request in 0..12 {
        assert_eq!(status_and_text(post()).await, (429, "full".to_owned()));
    }

    block_in_place(|| cluster.run("policy apply round-robin --capability early"));
    let (mut mock, _second) = served(cluster, "early", "--name free");
    for _request in 0..12 {
        let sent = post();
        let mut received = mock.next().await;
        assert_eq!(received.body.len(), LARGE_BYTES);
        received.answer(200, "taken").await;
        assert_eq!(status_and_text(sent).await, (200, "taken".to_owned()));
    }
    assert!(refusals.load(Ordering::Relaxed) > 12, "no request met the full server first");
}

pub(super) async fn early_close_without_a_response_is_final(cluster: &TestCluster) {
    let (url, requests) = impatient_server("");
    let _proxies = ["--name one", "--name two"]
        .map(|name| proxy(cluster, "silent", &url, &format!("{name} --retry-on 429")));

    let sent = send(request(cluster, Method::POST, "silent").body(vec![b'x'; LARGE_BYTES]));
    assert_final_error(sent, "the upstream did not complete its response").await;
    assert_eq!(requests.load(Ordering::Relaxed), 1);
}
