//! The clients that send puts, over the native stream or over HTTP.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{Connection, SendRequest, handshake};
use hyper::header::{AUTHORIZATION, HOST};
use hyper_util::rt::TokioIo;
use quorate_cli::load::{Outcome, Plan, Report, Run, Sender};
use quorate_client::{Client, ClientOptions, StreamSession};
use quorate_types::kv::{KvOperation, Op, Value};
use tokio::net::TcpStream;

const NAMESPACE: &str = "default";
const VALUE_BYTES: usize = 256;
/// Number of distinct keys, which are overwritten in turn.
const KEYS: u64 = 10_000;
/// Operations per batch.
const BATCH: usize = 64;
/// Clients that share one stream.
const CLIENTS_PER_LINK: usize = 64;

/// The protocol and batching that clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Stream,
    Http,
    Batch,
}

impl Mode {
    pub(crate) const ALL: [Self; 3] = [Self::Stream, Self::Http, Self::Batch];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::Http => "http",
            Self::Batch => "batch64",
        }
    }
}

fn next_key() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("bench/{:08}", NEXT.fetch_add(1, Ordering::Relaxed) % KEYS)
}

/// Runs the clients for `duration`.
pub(crate) async fn measure(
    urls: &[String],
    token: &str,
    mode: Mode,
    clients: u32,
    duration: Duration,
) -> anyhow::Result<Report> {
    let clients = usize::try_from(clients)?;
    let batch = if mode == Mode::Batch { BATCH } else { 1 };
    let plan = Plan { duration, operations_max: usize::MAX, batch, body_bytes: VALUE_BYTES };
    if mode == Mode::Http {
        let mut senders = Vec::new();
        for _client in 0..clients {
            senders.push(HttpClient::connect(&urls[0], token).await?);
        }
        return Run::start(plan).requests(senders).await;
    }
    let client = Client::new(ClientOptions::new(urls.to_vec(), Some(token.to_owned())))?;
    let mut links = Vec::new();
    for _link in 0..clients.div_ceil(CLIENTS_PER_LINK) {
        links.push(client.connect_stream().await?);
    }
    let senders = links.into_iter().cycle().take(clients).map(StreamClient).collect();
    Run::start(plan).requests(senders).await
}

struct StreamClient(StreamSession);

impl Sender for StreamClient {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        let value = Value::from(body);
        let put = |_| Op::Put { key: next_key(), value: value.clone(), lease: None, expect: None };
        let batch = (0..count).map(put).map(KvOperation::Op).collect();
        Ok(self.0.kv(NAMESPACE, batch).await?.into_iter().collect())
    }
}

/// Drives its own connection, with no pool or extra task: a heavier HTTP client would take CPU time
/// from the nodes on the same machine.
struct HttpClient {
    requests: SendRequest<Full<Bytes>>,
    connection: Connection<TokioIo<TcpStream>, Full<Bytes>>,
    host: String,
    bearer: String,
}

impl HttpClient {
    async fn connect(url: &str, token: &str) -> anyhow::Result<Self> {
        let host = url.trim_start_matches("http://").to_owned();
        let stream = TcpStream::connect(&host).await?;
        stream.set_nodelay(true)?;
        let (requests, connection) = handshake(TokioIo::new(stream)).await?;
        Ok(Self { requests, connection, host, bearer: format!("Bearer {token}") })
    }
}

impl Sender for HttpClient {
    async fn send(&mut self, body: &str, _count: usize) -> anyhow::Result<Outcome> {
        let put = hyper::Request::put(format!("/v1/kv/{}", next_key()));
        let put = put.header(HOST, &self.host).header(AUTHORIZATION, &self.bearer);
        let put = put.body(Full::from(body.to_owned()))?;
        let exchange = async {
            self.requests.ready().await?;
            let response = self.requests.send_request(put).await?;
            let status = response.status();
            response.into_body().collect().await?;
            anyhow::ensure!(status.is_success(), "a put failed with {status}");
            Ok(Outcome::all(1))
        };
        tokio::select! {
            outcome = exchange => outcome,
            ended = &mut self.connection => panic!("the node closed a connection: {ended:?}"),
        }
    }
}
