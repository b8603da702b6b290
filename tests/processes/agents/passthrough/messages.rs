//! The parts of a request and a response that pass, and those that must not.

use quorate_client::CallRequest;
use quorate_types::Digest;
use quorate_types::problem::ProblemKind;
use reqwest::Method;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::mock::Mock;
use super::{entry_url, proxy, request, send, served, status_and_text};
use crate::harness::{TestCluster, assert_mentions};

/// Sends a GET as it is written. An HTTP library would normalise the path and follow redirects.
async fn raw_get(cluster: &TestCluster, target: &str) -> TcpStream {
    let address = entry_url(cluster).replace("http://", "");
    let mut socket = TcpStream::connect(&address).await.expect("a node");
    let head = format!(
        "GET /v1/http/{target} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {}\r\n\
         connection: close\r\n\r\n",
        cluster.token()
    );
    socket.write_all(head.as_bytes()).await.expect("sent");
    socket
}

async fn raw_response(mut socket: TcpStream) -> String {
    let mut response = String::new();
    socket.read_to_string(&mut response).await.expect("a response");
    response
}

pub(super) async fn request_arrives_without_our_secrets(cluster: &TestCluster) {
    let mut mock = Mock::start();
    // The proxy must ignore a proxy variable, which here names a mock of its own.
    let mut detour = Mock::start();
    let arguments = format!("{}/base -c request -c alias", mock.url());
    let _proxy = super::proxy_with(cluster, &arguments, &[("http_proxy", &detour.url())]);

    let sent = request(cluster, Method::PATCH, "alias/a%2Fb/c?x=1&x=%20&namespace=y")
        .header("cookie", "session=1")
        .header("api-key", cluster.token())
        .header("quorate-key", "k")
        .header("connection", "x-hop")
        .header("x-hop", "1")
        .header("keep-alive", "timeout=5")
        .header("proxy-authorization", "Basic YTpi")
        .header("x-twice", "1")
        .header("x-twice", "2")
        .body(vec![0, 255, 1]);
    let sent = send(sent);

    let mut received = mock.next().await;
    assert_eq!(received.line(), "PATCH /base/a%2Fb/c?x=1&x=%20&namespace=y");
    assert_eq!(received.body, [0, 255, 1]);
    assert_eq!(received.header("host"), mock.url().strip_prefix("http://"));
    assert_mentions(&received.head, &["x-twice: 1\r\nx-twice: 2\r\n"]);
    let hidden = [cluster.token(), "authorization", "cookie", "quorate-", "x-hop", "keep-alive"];
    for text in hidden {
        assert!(!received.head.contains(text), "`{text}` in {}", received.head);
    }

    received.answer(418, "teapot").await;
    assert_eq!(status_and_text(sent).await, (418, "teapot".to_owned()));
    detour.assert_no_request();
}

pub(super) async fn response_is_sandboxed_and_otherwise_unchanged(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "response", "");

    let socket = raw_get(cluster, "response/page").await;
    let written = "HTTP/1.1 302 Found\r\nlocation: /elsewhere\r\ncontent-type: text/html\r\n\
                   content-encoding: gzip\r\ncontent-length: 8\r\nconnection: x-hop\r\n\
                   x-hop: 1\r\nkeep-alive: timeout=5\r\nset-cookie: a=b\r\n\r\n<script>";
    mock.next().await.write(written).await;

    let response = raw_response(socket).await;
    let expected = [
        "HTTP/1.1 302",
        "location: /elsewhere\r\n",
        "content-type: text/html\r\n",
        "content-encoding: gzip\r\n",
        "content-length: 8\r\n",
        "content-security-policy: sandbox\r\n",
        "x-content-type-options: nosniff\r\n",
        "\r\n\r\n<script>",
    ];
    assert_mentions(&response, &expected);
    for text in ["x-hop", "keep-alive", "set-cookie"] {
        assert!(!response.contains(text), "`{text}` in {response}");
    }
    mock.assert_no_request();
}

pub(super) async fn path_cannot_leave_the_base(cluster: &TestCluster) {
    let mut mock = Mock::start();
    let _proxy = proxy(cluster, "path", &format!("{}/base/", mock.url()), "");

    for path in ["../admin", "a/%2e%2E/%2e./admin", "..%2fadmin", "..%5cadmin", "%252e%252e/admin"]
    {
        let response = raw_response(raw_get(cluster, &format!("path/{path}")).await).await;
        assert_mentions(&response, &["HTTP/1.1 400", "`..` segment"]);
    }
    mock.assert_no_request();

    let _socket = raw_get(cluster, "path//a..b").await;
    assert_eq!(mock.next().await.line(), "GET /base//a..b");
}

pub(super) async fn responses_without_a_body(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "empty", "");

    for (method, status, length) in [
        (Method::HEAD, 200, Some("1234")),
        (Method::DELETE, 204, None),
        (Method::GET, 304, None),
        (Method::POST, 201, Some("0")),
    ] {
        let sent = send(request(cluster, method.clone(), "empty"));
        let mut received = mock.next().await;
        assert_eq!(received.line(), format!("{method} /"));
        assert_eq!(received.header("content-length"), (method == Method::POST).then_some("0"));

        // The connection stays open, so only the head can tell that the response has ended.
        let header = length.map_or(String::new(), |length| format!("content-length: {length}\r\n"));
        received.write(&format!("HTTP/1.1 {status} Status\r\n{header}\r\n")).await;

        let response = sent.await.expect("no panic");
        assert_eq!(response.status(), status);
        let announced = response.headers().get("content-length");
        assert_eq!(announced.map(|value| value.to_str().expect("text")), length, "{method}");
        assert_eq!(response.text().await.expect("a whole body"), "");
    }
}

pub(super) async fn large_request_arrives_whole(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "upload", "");
    let body: Vec<u8> = (0..=250).cycle().take(3 << 19).collect();

    let sent = send(request(cluster, Method::POST, "upload").body(body.clone()));
    let mut received = mock.next().await;
    assert!(received.body == body, "{} other bytes arrived", received.body.len());
    let blob = cluster.client.get_blob(Digest::of(&body)).await;
    assert_eq!(blob.expect_err("no blob").kind(), Some(ProblemKind::NotFound));

    received.answer(200, "stored").await;
    assert_eq!(status_and_text(sent).await, (200, "stored".to_owned()));
}

pub(super) async fn slow_reader_slows_the_upstream(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "slow", "");
    let sent = send(request(cluster, Method::GET, "slow"));
    let mut received = mock.next().await;
    received.write("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n").await;
    super::mock::assert_back_pressure(received, sent.await.expect("no panic")).await;
}

pub(super) async fn disconnect_reaches_a_silent_upstream(cluster: &TestCluster) {
    let (mut mock, _proxy) = served(cluster, "disconnect", "");

    let socket = raw_get(cluster, "disconnect/before-the-head").await;
    let mut received = mock.next().await;
    drop(socket);
    received.closed().await;

    let sent = send(request(cluster, Method::POST, "disconnect/within-the-body"));
    let mut received = mock.next().await;
    received.begin("first").await;
    let mut response = sent.await.expect("no panic");
    assert_eq!(response.chunk().await.expect("no cut").expect("a chunk"), "first");
    drop(response);
    received.closed().await;
}

pub(super) async fn ordinary_call_is_a_post_to_the_base(cluster: &TestCluster) {
    let mut mock = Mock::start();
    let _proxy = proxy(cluster, "ordinary", &format!("{}/run", mock.url()), "");
    let mut call = CallRequest::new("ordinary", "ping");
    call.content_type = "text/plain".to_owned();

    let (reply, ()) = tokio::join!(cluster.client.call(&call), async {
        let mut received = mock.next().await;
        assert_eq!(received.line(), "POST /run");
        assert_eq!(received.header("content-type"), Some("text/plain"));
        assert_eq!(received.body, b"ping");
        received.begin("po").await;
        received.chunk("ng").await;
        received.chunk("").await;
    });
    assert_eq!(reply.expect("a reply").body, "pong");

    let (reply, ()) = tokio::join!(cluster.client.call(&call), async {
        mock.next().await.answer(404, "no such\nmodel").await;
    });
    let error = reply.expect_err("a 404 is no reply").to_string();
    assert_mentions(&error, &["the upstream answered 404: no such model"]);
}
