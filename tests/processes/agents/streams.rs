//! Streams from a server, through a hosted program, to a caller at another node.

use quorate_types::http_egress::EGRESS_BYTES_MAX;
use reqwest::Response;
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinHandle;

use super::mock::{Mock, Received, assert_back_pressure};
use crate::guests::wasi::Probe;
use crate::harness::{TestCluster, create_cluster, create_cluster_with_workers, http, worker};

const CHUNKED: &str = "transfer-encoding: chunked\r\n\r\n1\r\n#\r\n";

fn send(env: &TestCluster, path: &str, input: String) -> JoinHandle<Response> {
    let request = http().post(format!("{}{path}", env.urls()[0])).bearer_auth(env.token());
    let request = request.header("te", "trailers").body(input);
    tokio::spawn(async move { request.send().await.expect("the head of a response") })
}

/// Starts a relayed stream, and reads its first byte.
async fn begin(
    env: &TestCluster,
    mock: &mut Mock,
    path: &str,
    framing: &str,
) -> (Received, Response) {
    let sent = send(env, path, format!("relay {}", mock.host()));
    let mut received = mock.next().await;
    received.write(&format!("HTTP/1.1 200 OK\r\n{framing}")).await;

    let mut response = sent.await.expect("no panic");
    assert_eq!(response.chunk().await.expect("no cut").expect("a chunk"), "#");
    (received, response)
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_stream_in_both_directions() {
    let mut mock = Mock::start();
    let env = TestCluster::launch(|dir| {
        let cluster = create_cluster_with_workers(dir, 1, &[worker(&[], Vec::new())]);
        cluster.allow_http(&[mock.host()]).expect("allowed");
        cluster
    })
    .await;

    let options = "stream=true&idempotent=true&deadline_ms=60000";
    for (probe, flags, path) in [
        (Probe::Handler, "--name site --passthrough", "/v1/http/site".to_owned()),
        (Probe::Handler, "--name web --stream-output", format!("/v1/call/web?{options}")),
        (Probe::Command, "--name tool --stream-output", format!("/v1/call/tool?{options}")),
    ] {
        let file = probe.path().display().to_string();
        let deploy = format!("agent deploy {file} {flags} --on role=worker --http {}", mock.host());
        env.run(&deploy);

        // Each token arrives before the next is sent, and new settings leave the stream alone.
        let (mut received, mut response) = begin(&env, &mut mock, &path, CHUNKED).await;
        for token in ["a", "b"] {
            env.run(&format!("{deploy} --arg {token}"));
            received.chunk(token).await;
            assert_eq!(response.chunk().await.expect("no cut").expect("a chunk"), token);
        }
        drop(received);
        response.chunk().await.expect_err("a cut never looks complete");
        mock.assert_no_request();

        let (mut received, response) = begin(&env, &mut mock, &path, CHUNKED).await;
        drop(response);
        received.closed().await;

        let (received, response) =
            begin(&env, &mut mock, &path, "connection: close\r\n\r\n#").await;
        assert_back_pressure(received, response).await;
    }

    // An upload flows before its end, and a trap does not complete it.
    let sent = send(&env, "/v1/http/site", format!("upload {}", mock.host()));
    let mut received = mock.next().await;
    assert_eq!(received.header("transfer-encoding"), Some("chunked"));
    let mut first = [0; 10];
    received.socket.read_exact(&mut first).await.expect("a chunk");
    assert_eq!(&first, b"5\r\nfirst\r\n");
    received.answer(200, "").await;
    received.closed().await;
    assert_eq!(sent.await.expect("no panic").status(), 502);

    // Work behind a response runs, and holds neither the response nor the only slot.
    for _request in 0..2 {
        let response = send(&env, "/v1/http/site", format!("then post {}", mock.host())).await;
        assert_eq!(response.expect("no panic").text().await.expect("a body"), "early");
    }
    for _request in 0..2 {
        assert_eq!(mock.next().await.body, b"ping");
    }
}

/// Returns a slow upload, and the request whose response becomes the rest of its body.
async fn slow_upload(mock: &mut Mock) -> [Received; 2] {
    let mut requests = [mock.next().await, mock.next().await];
    requests.sort_by_key(|request| request.header("content-length").is_some());

    let mut first = [0; 10];
    requests[0].socket.read_exact(&mut first).await.expect("a chunk");
    assert_eq!(&first, b"5\r\nfirst\r\n");
    requests
}

/// Answers so that the node does not reuse the connection.
async fn answer_last(request: &mut Received, status: u16, body: &str) {
    let headers = format!("connection: close\r\ncontent-length: {}", body.len());
    request.write(&format!("HTTP/1.1 {status} Status\r\n{headers}\r\n\r\n{body}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_upload_is_repeated_for_a_server_that_requires_its_length() {
    let mut mock = Mock::start();
    let env = TestCluster::launch(|dir| {
        let cluster = create_cluster(dir, 1, Vec::new());
        cluster.allow_http(&[mock.host()]).expect("allowed");
        cluster
    })
    .await;
    let file = Probe::Command.path().display().to_string();
    env.run(&format!("agent deploy {file} --name tool --http {}", mock.host()));
    let input = format!("upload-slowly {}", mock.host());
    let call = || send(&env, "/v1/call/tool?deadline_ms=60000", input.clone());

    for refuses_early in [true, false] {
        let sent = call();
        let [mut upload, mut rest] = slow_upload(&mut mock).await;
        if refuses_early {
            upload.answer(411, "").await;
            upload.closed().await;
            answer_last(&mut rest, 200, "-last").await;
        } else {
            answer_last(&mut rest, 200, "-last").await;
            let mut end = [0; 15];
            upload.socket.read_exact(&mut end).await.expect("the end");
            assert_eq!(&end, b"5\r\n-last\r\n0\r\n\r\n");
            answer_last(&mut upload, 411, "").await;
        }

        let mut repeat = mock.next().await;
        assert_eq!(repeat.body, b"first-last");
        assert_eq!(repeat.header("x-probe"), Some("slow"));
        answer_last(&mut repeat, 201, "").await;
        assert_eq!(sent.await.expect("no panic").text().await.expect("a body"), "201");
    }

    // The agent gets the refusal of a body that is too large to keep.
    let sent = call();
    let [mut upload, mut rest] = slow_upload(&mut mock).await;
    upload.answer(411, "").await;
    answer_last(&mut rest, 200, &"x".repeat(EGRESS_BYTES_MAX)).await;
    assert_eq!(sent.await.expect("no panic").text().await.expect("a body"), "411");
    mock.assert_no_request();
}
