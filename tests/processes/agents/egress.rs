//! Outbound HTTP of hosted agents, to a server that the test runs.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_client::CallRequest;
use tokio::io::AsyncWriteExt as _;

use super::mock::Mock;
use super::programs::offline;
use crate::guests;
use crate::guests::wasi::Probe;
use crate::harness::{TIMEOUT, TestCluster, assert_mentions, create_cluster, write_file};

/// An agent that posts `ping` to the URL in its input, and returns the host's fault as its own.
fn poster() -> Vec<u8> {
    let method = u32::from_le_bytes(*b"POST");
    let body = u32::from_le_bytes(*b"ping");
    // The results of `send` and of `handle` keep a fault at the same offset.
    let handle = format!(
        "(i32.store (i32.const 408) (i32.const {method}))
        (i32.store (i32.const 412) (i32.const {body}))
        (call $send (i32.const 408) (i32.const 4) (local.get 9) (local.get 10) (i32.const 0)
          (i32.const 0) (i32.const 412) (i32.const 4) (i32.const 60000) (i32.const 512))
        (i32.const 512)"
    );
    guests::agent(&["send"], &handle)
}

/// Starts a server that reads each request and hangs up. It answers a repeated request, so that
/// an agent that repeats one does not go on until its deadline.
fn hang_up_on_requests() -> (String, Arc<AtomicUsize>) {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let host = server.local_addr().expect("bound").to_string();
    let requests = Arc::new(AtomicUsize::new(0));

    let counted = Arc::clone(&requests);
    std::thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            let mut request = Vec::new();
            let mut byte = [0];
            while !request.ends_with(b"ping") && stream.read_exact(&mut byte).is_ok() {
                request.extend(byte);
            }
            if counted.fetch_add(1, Ordering::SeqCst) > 0 {
                stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").ok();
            }
        }
    });
    (host, requests)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn post_to_a_server_that_hangs_up_is_sent_once() {
    let (host, requests) = hang_up_on_requests();
    let env = TestCluster::launch(|dir| {
        let cluster = create_cluster(dir, 1, Vec::new());
        cluster.allow_http(std::slice::from_ref(&host)).expect("allowed");
        cluster
    })
    .await;

    for (name, component, input) in [
        ("native", poster(), format!("http://{host}/")),
        ("wasi", Probe::Handler.bytes(), format!("post {host}")),
    ] {
        let file = write_file(env.dir(), &format!("{name}.wasm"), &component);
        let deploy = format!("agent deploy {file} --name {name} -c {name} --http {host}");
        env.exits(&deploy, 0, &["1 of 1"]);

        let mut call = CallRequest::new(name, input);
        call.deadline = TIMEOUT / 2;
        let outcome = env.client.call(&call).await;

        assert_eq!(requests.swap(0, Ordering::SeqCst), 1, "{name}");
        let error = outcome.expect_err("no response").to_string();
        assert_mentions(&error, &[&host, "may have run"]);
        for wrong in ["navailable", "safe to try again", "quorum"] {
            assert!(!error.contains(wrong), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_responses_keep_their_headers_and_name_their_faults() {
    // Posts nothing to the URL in its input, and returns the value of the response's first header.
    let method = u32::from_le_bytes(*b"POST");
    let handle = format!(
        "(i32.store (i32.const 408) (i32.const {method}))
        (call $send (i32.const 408) (i32.const 4) (local.get 9) (local.get 10) (i32.const 0)
          (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 60000) (i32.const 512))
        (if (i32.load8_u (i32.const 512)) (then (return (i32.const 512))))
        (local.set $spare (i32.load (i32.const 524)))
        (call $inline (i32.load offset=8 (local.get $spare)) (i32.load offset=12 (local.get $spare)))"
    );
    let dir = tempfile::tempdir().expect("a folder");
    let file = write_file(dir.path(), "header.wasm", &guests::agent(&["send"], &handle));
    let run = |scheme: &str, host: String| {
        let file = file.clone();
        let url = format!("{scheme}://{host}/");
        tokio::task::spawn_blocking(move || {
            offline(&["plugin", "run", &file, "-i", &url, "--http", &host])
        })
    };

    let mut mock = Mock::start();
    for (value, text) in [("caf\u{e9}".as_bytes(), "caf\u{e9}"), (b"caf\xe9", "caf\u{fffd}")] {
        let ran = run("http", mock.host());
        let mut received = mock.next().await;
        assert_eq!(received.header("content-length"), Some("0"));
        let response = [b"HTTP/1.1 204 No Content\r\nx-name: ", value, b"\r\n\r\n"].concat();
        received.socket.write_all(&response).await.expect("sent");
        assert_eq!(ran.await.expect("no panic").1, text);
    }

    let ran = run("http", mock.host());
    mock.next().await.answer(200, &"x".repeat((8 << 20) + 1)).await;
    assert_mentions(&ran.await.expect("no panic").2, &["limit of 8388608 bytes"]);

    let plain = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let ran = run("https", plain.local_addr().expect("bound").to_string());
    let (mut socket, _peer) = plain.accept().await.expect("a client");
    socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.expect("sent");
    let error = ran.await.expect("no panic").2;
    assert!(error.contains("corrupt message") && !error.contains("try again"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn configured_proxy_carries_only_allowed_requests() {
    let [mut proxy, mut allowed, other] = [(); 3].map(|()| Mock::start());
    let env = TestCluster::launch(|dir| {
        let cluster = create_cluster(dir, 1, Vec::new());
        cluster.allow_http(&[allowed.host()]).expect("allowed");
        let config = cluster.log_file(0).with_file_name("node.toml");
        let text = std::fs::read_to_string(&config).expect("a config");
        let table = format!("[plugins]\nhttp_proxy = '{}'", proxy.url());
        std::fs::write(config, text.replace("[plugins]", &table)).expect("writable");
        cluster
    })
    .await;
    let file = Probe::Command.path().display().to_string();
    env.run(&format!("agent deploy {file} --name fetch --http {}", allowed.host()));
    let post = |mock: &Mock| CallRequest::new("fetch", format!("post {}", mock.host()));

    let denied = env.client.call(&post(&other)).await.expect_err("denied");
    assert_mentions(&denied.to_string(), &["is not allowed"]);

    let request = post(&allowed);
    let (reply, ()) = tokio::join!(env.client.call(&request), async {
        let mut received = proxy.next().await;
        assert_eq!(received.line(), format!("POST {}/path", allowed.url()));
        received.answer(200, "proxied").await;
    });
    assert_eq!(reply.expect("a reply").body, "proxied");
    allowed.assert_no_request();
}
