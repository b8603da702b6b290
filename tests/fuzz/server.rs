//! The API of the in-memory test node, behind a loopback connection.

#[allow(dead_code, reason = "the API's tests use the rest")]
#[path = "../../host/api/tests/scenarios/toy/mod.rs"]
mod toy;

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_api::{ApiOptions, serve};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use self::toy::{FakeNode, FakeState};

const TOKEN: &str = "fuzzed";
/// Some requests wait for a task or an agent. The targets hang up on those.
pub const WAIT_MAX: Duration = Duration::from_millis(20);

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_all().build().expect("a runtime"));
pub static SERVER: LazyLock<Mutex<Server>> = LazyLock::new(|| Mutex::new(Server::start()));

pub struct Server {
    node: FakeNode,
    address: SocketAddr,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Server {
    fn start() -> Self {
        let listener = RUNTIME.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let (node, address) = (FakeNode::default(), listener.local_addr().expect("bound"));
        let (service, never) = (Arc::new(node.clone()), Box::pin(std::future::pending()));
        RUNTIME.spawn(serve(listener, service, ApiOptions::new(TOKEN), never));
        Self { node, address, connection: None }
    }

    async fn connect(&self) -> SendRequest<Full<Bytes>> {
        let stream = TcpStream::connect(self.address).await.expect("the server listens");
        stream.set_nodelay(true).expect("a TCP socket");
        let (sender, connection) = handshake(TokioIo::new(stream)).await.expect("a connection");
        tokio::spawn(connection);
        sender
    }

    pub fn post(&mut self, path: &str, body: &[u8], wait: Duration) -> Option<(StatusCode, Bytes)> {
        self.send(Request::post(path), body, wait)
    }

    /// Returns `None` if the request waits.
    pub fn send(
        &mut self,
        head: request::Builder,
        body: &[u8],
        wait: Duration,
    ) -> Option<(StatusCode, Bytes)> {
        let request = head
            .header("host", self.address.to_string())
            .header("authorization", format!("Bearer {TOKEN}"))
            .header("content-type", "application/json")
            .body(Full::new(Bytes::copy_from_slice(body)));
        let exchange = async {
            let mut sender = match self.connection.take().filter(|it| !it.is_closed()) {
                Some(sender) => sender,
                None => self.connect().await,
            };
            sender.ready().await.expect("the connection is open");
            let response = sender.send_request(request.expect("a request")).await;
            let (head, body) = response.expect("a response").into_parts();
            let body = body.collect().await.expect("a whole body").to_bytes();
            self.connection = Some(sender);
            (head.status, body)
        };
        RUNTIME.block_on(async { tokio::time::timeout(wait, exchange).await.ok() })
    }

    /// Starts from one worker and one task.
    pub fn reset(&mut self) {
        *self.node.inside() = FakeState::default();
        self.node.inside().backup_fails = false;
        for (path, body) in [
            ("/v1/agents", r#"{"name": "w", "capabilities": ["echo"], "slots": 1}"#),
            ("/v1/tasks", r#"{"capabilities": ["echo"], "input": {"text": "x"}}"#),
        ] {
            let (status, answer) =
                self.post(path, body.as_bytes(), Duration::MAX).expect("no wait");
            assert!(status.is_success(), "{path}: {answer:?}");
        }
    }
}
