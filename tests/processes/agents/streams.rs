//! Streams from a server, through a hosted program, to a caller at another node.

use quorate_types::http_egress::EGRESS_BYTES_MAX;
use reqwest::Response;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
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
#[ignore = "soak suite: processes"]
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

    // An upload flows once its guest waits for the response, and a trap does not complete it.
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

/// Answers so that the node does not reuse the connection.
async fn answer_last(request: &mut Received, status: u16, body: &str) {
    let headers = format!("connection: close\r\ncontent-length: {}", body.len());
    request.write(&format!("HTTP/1.1 {status} Status\r\n{headers}\r\n\r\n{body}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_is_sent_whole_unless_it_has_to_stream() {
    let mut mock = Mock::start();
    let env = TestCluster::launch(|dir| {
        let cluster = create_cluster(dir, 1, Vec::new());
        cluster.allow_http(&[mock.host()]).expect("allowed");
        cluster
    })
    .await;
    let file = Probe::Command.path().display().to_string();
    env.run(&format!("agent deploy {file} --name tool --http {}", mock.host()));
    let host = mock.host();
    let call = |verb: &str, header: &str| {
        let input = format!("{verb} {host} {header}").trim().to_owned();
        let sent = send(&env, "/v1/call/tool?deadline_ms=60000", input);
        async { sent.await.expect("no panic").text().await.expect("a body") }
    };

    // The mock reads a body only by its length. No status makes the node repeat a request.
    let largest = "x".repeat(EGRESS_BYTES_MAX - "first".len());
    for (header, rest, status) in
        [("", "-last", 411), ("content-length=10", "-last", 201), ("", &largest, 201)]
    {
        let reply = call("upload-slowly", header);
        let mut question = mock.next().await;
        assert_eq!(question.body, b"ping", "{}", question.head);
        answer_last(&mut question, 200, rest).await;

        let mut upload = mock.next().await;
        assert!(upload.body == format!("first{rest}").as_bytes(), "{}", upload.head);
        answer_last(&mut upload, status, "").await;
        assert_eq!(reply.await, status.to_string());
    }

    // One more byte is too much to hold.
    let reply = call("upload-slowly", "");
    answer_last(&mut mock.next().await, 200, &format!("{largest}x")).await;
    let mut upload = mock.next().await;
    assert_eq!(read_chunks(&mut upload).await.len(), EGRESS_BYTES_MAX + 1);
    answer_last(&mut upload, 201, "").await;
    assert_eq!(reply.await, "201");

    // On request, the upload starts before the guest knows its rest.
    let reply = call("upload-slowly", "quorate-upload=stream");
    let mut requests = [mock.next().await, mock.next().await];
    requests.sort_by_key(|request| request.body.len());
    let [mut upload, mut question] = requests;
    assert_eq!(upload.header("quorate-upload"), None);
    answer_last(&mut question, 200, "-last").await;
    assert_eq!(read_chunks(&mut upload).await, b"first-last");
    answer_last(&mut upload, 201, "").await;
    assert_eq!(reply.await, "201");

    // A guest that waits only for unfinished uploads releases them all.
    let reply = call("upload-twice", "");
    let mut uploads = [mock.next().await, mock.next().await];
    answer_last(&mut uploads[0], 200, "").await;
    assert_eq!(reply.await, "answered");
    mock.assert_no_request();
}

async fn read_chunks(request: &mut Received) -> Vec<u8> {
    assert_eq!(request.header("transfer-encoding"), Some("chunked"));
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        request.socket.read_line(&mut line).await.expect("a line");
        let size = usize::from_str_radix(line.trim(), 16).expect("a size");

        let mut chunk = vec![0; size + "\r\n".len()];
        request.socket.read_exact(&mut chunk).await.expect("a chunk");
        if size == 0 {
            return body;
        }
        body.extend_from_slice(&chunk[..size]);
    }
}
