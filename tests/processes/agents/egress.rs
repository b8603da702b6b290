//! Outbound HTTP of hosted agents, to a server that the test runs.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_client::CallRequest;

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
