//! Requests that are open while a node is drained or stopped, or a token is revoked.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use quorate_types::NodeId;
use reqwest::{Method, Response};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::lifecycle::open_stream;
use super::mock::{Mock, Received};
use super::{agents_of, entry_url, exit_code, proxy_with, request, served, times_logged};
use crate::harness::{
    TIMEOUT, TestCluster, http, log_lines_with, send_signal, until_async, write_file,
};

async fn home_of_proxy(cluster: &TestCluster) -> NodeId {
    agents_of(cluster, "model").await[0].detail.agent.spec.node
}

fn index_of(node: NodeId) -> usize {
    usize::try_from(node.0).expect("a small id") - 1
}

/// Sends SIGTERM, and waits until load balancers would leave the node out.
async fn begin_stop(cluster: &TestCluster, node: usize) {
    send_signal(cluster.pid(node).expect("a running node"), "TERM");

    let url = format!("{}/readyz", cluster.urls()[node]);
    until_async("the node is not ready", async || {
        let is_ready = http().get(&url).send().await.is_ok_and(|it| it.status().is_success());
        (!is_ready).then_some(())
    })
    .await;
}

async fn await_exit(cluster: &mut TestCluster, node: usize) {
    let status = until_async("the node exits", async || cluster.exit_status(node)).await;
    assert!(status.success(), "{status}");
}

async fn finish((mut received, response): (Received, Response)) {
    received.chunk("last").await;
    received.chunk("").await;
    assert_eq!(response.text().await.expect("a whole body"), "last");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn stream_outlives_the_restart_of_its_proxys_node() {
    let mut cluster = TestCluster::of(3).await;
    let mut mock = Mock::start();
    // Callers enter at the third node.
    let urls = cluster.urls()[..2].join(",");
    let _proxy =
        proxy_with(&cluster, &format!("{} -c model", mock.url()), &[("QUORATE_URL", &urls)]);

    for _restart in 0..2 {
        let home = home_of_proxy(&cluster).await;
        let earlier = open_stream(&cluster, &mut mock, "model").await;

        begin_stop(&cluster, index_of(home)).await;
        let has_moved = async || (home_of_proxy(&cluster).await != home).then_some(());
        until_async("the proxy moves", has_moved).await;
        let later = open_stream(&cluster, &mut mock, "model").await;

        finish(earlier).await;
        await_exit(&mut cluster, index_of(home)).await;
        cluster.start_node(index_of(home)).expect("the node starts");
        cluster.wait_all_ready(TIMEOUT).await.expect("ready nodes");
        finish(later).await;
    }
    mock.assert_no_request();

    // Both kinds of drain wait for a stream that has only entered at the node.
    let stream = open_stream(&cluster, &mut mock, "model").await;
    until_async("only the stream is left", async || {
        let (code, output) = cluster.try_run("node drain 3 --timeout 2s");
        assert_ne!(code, Some(0), "{output}");
        output.contains("running calls: 1").then_some(())
    })
    .await;
    begin_stop(&cluster, 2).await;
    finish(stream).await;
    await_exit(&mut cluster, 2).await;

    // A proxy that has no other node is still served, and does not hold the drain up.
    cluster.start_node(2).expect("the node starts");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready nodes");
    let url = cluster.urls().remove(2);
    let _tied = proxy_with(&cluster, &format!("{} -c tied", mock.url()), &[("QUORATE_URL", &url)]);
    let stream = open_stream(&cluster, &mut mock, "tied").await;
    assert_eq!(stream.1.headers()["quorate-draining"], "1");
    cluster.run("node drain 3");
    finish(stream).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_node_finishes_a_stream_before_it_stops() {
    let mut cluster = TestCluster::of(1).await;
    let (mut mock, _proxy) = served(&cluster, "model", "");
    let stream = open_stream(&cluster, &mut mock, "model").await;

    begin_stop(&cluster, 0).await;
    finish(stream).await;
    await_exit(&mut cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn long_reply_outlasts_the_stop_of_its_proxy_and_of_its_node() {
    let (mut stopping, staying) = tokio::join!(TestCluster::of(1), TestCluster::of(1));
    let (mut first, _first_proxy) = served(&stopping, "model", "");
    let (mut second, mut proxy) = served(&staying, "model", "");
    let through_node = open_stream(&stopping, &mut first, "model").await;
    let through_proxy = open_stream(&staying, &mut second, "model").await;

    begin_stop(&stopping, 0).await;
    proxy.signal("TERM");
    // The node logs its progress every five seconds, and the proxy at once and then every ten.
    until_async("both have waited for half a minute", async || {
        let of_node = log_lines_with(stopping.log_file(0), "waiting for running work").len();
        let of_proxy = times_logged(&proxy, "draining; another signal stops at once");
        (of_node >= 6 && of_proxy >= 4).then_some(())
    })
    .await;

    finish(through_node).await;
    finish(through_proxy).await;
    await_exit(&mut stopping, 0).await;
    assert_eq!(exit_code(&mut proxy).await, Some(0));
}

/// Sends a request on a connection that stays open, and returns the head of the response.
async fn exchange(
    cluster: &TestCluster,
    socket: &mut BufReader<TcpStream>,
    mock: &mut Mock,
) -> String {
    let request = format!(
        "GET /v1/http/model HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\r\n",
        cluster.token()
    );
    socket.write_all(request.as_bytes()).await.expect("sent");
    let mut received = mock.next().await;
    received.write("HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await;

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(socket.read_line(&mut head).await.expect("a response"), 0, "{head}");
    }
    assert!(head.starts_with("HTTP/1.1 204"), "{head}");
    head
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn stopping_node_answers_a_late_request_on_an_idle_connection() {
    let mut cluster = TestCluster::of(3).await;
    let (mut mock, _proxy) = served(&cluster, "model", "");
    let address = entry_url(&cluster).replace("http://", "");
    let mut socket = BufReader::new(TcpStream::connect(address).await.expect("a node"));
    exchange(&cluster, &mut socket, &mut mock).await;

    begin_stop(&cluster, 2).await;
    let is_open = tokio::time::timeout(Duration::from_secs(8), socket.fill_buf()).await.is_err();
    assert!(is_open, "the node has closed the connection before its idle timeout");

    let head = exchange(&cluster, &mut socket, &mut mock).await;
    assert!(head.contains("connection: close"), "{head}");
    await_exit(&mut cluster, 2).await;
}

/// Replaces the token in the file `token` with a new one.
fn issue_token(cluster: &TestCluster, name: &str) {
    let created = cluster.run(&format!("token create {name} --role worker -o json"));
    // A note on standard error follows the document.
    let created: Value =
        serde_json::from_str(created.lines().next().expect("a line")).expect("JSON");

    let token = created["token"].as_str().expect("a secret");
    let written = write_file(cluster.dir(), "token.new", token.as_bytes());
    std::fs::rename(written, cluster.path("token")).expect("a writable folder");
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_of_the_proxies_token_fails_no_request() {
    const PROXIES: usize = 8;
    const CALLERS: usize = 32;
    const REQUESTS_PER_PHASE: usize = 300;

    let cluster = TestCluster::of(1).await;
    let mut mock = Mock::start();
    issue_token(&cluster, "old");
    let file = cluster.path("token").display().to_string();
    let variables = [("QUORATE_TOKEN", ""), ("QUORATE_TOKEN_FILE", file.as_str())];
    let start = |nth| {
        proxy_with(&cluster, &format!("{} -c model --name proxy-{nth}", mock.url()), &variables)
    };
    let _proxies: Vec<_> = (0..PROXIES).map(start).collect();
    issue_token(&cluster, "new");

    let answered = Cell::new(0);
    let is_over = Cell::new(false);
    let upstream = async {
        loop {
            mock.next().await.answer(200, "served").await;
        }
    };
    let caller = async || {
        while !is_over.get() {
            // The node does not repeat a POST that may have run.
            let response = request(&cluster, Method::POST, "model").send().await;
            assert_eq!(response.expect("a response").text().await.expect("a body"), "served");
            answered.set(answered.get() + 1);
        }
    };
    let more_answers = async || {
        let wanted = answered.get() + REQUESTS_PER_PHASE;
        until_async("more answers", async || (answered.get() >= wanted).then_some(())).await;
    };
    let operator = async {
        more_answers().await;
        cluster.client.revoke_token("old").await.expect("a revocation");
        more_answers().await;
        is_over.set(true);
    };

    let callers = join_all((0..CALLERS).map(|_nth| caller()));
    tokio::select! {
        () = upstream => {}
        _finished = async { tokio::join!(callers, operator) } => {}
    }
}
