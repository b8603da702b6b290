//! Closed-loop clients that send puts and record their latencies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, HOST};
use hyper_util::rt::TokioIo;
use quorate_client::{Client, ClientOptions, StreamSession};
use quorate_types::kv::{KvOperation, Op, Value};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::cluster::percentile::percentile;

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

#[derive(Debug, Default)]
pub(crate) struct Measurements {
    /// Request latencies in ascending order.
    latencies: Vec<Duration>,
    pub(crate) puts: u64,
    pub(crate) failed: u64,
    pub(crate) elapsed: Duration,
}

impl Measurements {
    /// A percentile of request latency in milliseconds.
    pub(crate) fn ms(&self, percent: usize) -> f64 {
        percentile(&self.latencies, percent).unwrap_or_default().as_secs_f64() * 1e3
    }
}

struct Shared {
    value: Value,
    next: AtomicU64,
    until: Instant,
}

impl Shared {
    fn key(&self) -> String {
        format!("bench/{:08}", self.next.fetch_add(1, Ordering::Relaxed) % KEYS)
    }

    fn put(&self) -> KvOperation {
        let (key, value) = (self.key(), self.value.clone());
        KvOperation::Op(Op::Put { key, value, lease: None, expect: None })
    }
}

/// Runs the clients for `duration`.
pub(crate) async fn measure(
    urls: &[String],
    token: &str,
    mode: Mode,
    clients: u32,
    duration: Duration,
) -> Measurements {
    let clients = usize::try_from(clients).unwrap();
    let shared = Arc::new(Shared {
        value: Value(Bytes::from(vec![b'v'; VALUE_BYTES])),
        next: AtomicU64::new(0),
        until: Instant::now() + duration,
    });
    let started = Instant::now();
    let mut running = JoinSet::new();
    match mode {
        Mode::Stream | Mode::Batch => {
            let client = Client::new(ClientOptions::new(urls.to_vec(), Some(token.to_owned())));
            let client = client.unwrap();
            let mut links = Vec::new();
            for _link in 0..clients.div_ceil(CLIENTS_PER_LINK) {
                links.push(client.connect_stream().await.unwrap());
            }
            let operations = if mode == Mode::Batch { BATCH } else { 1 };
            for nth in 0..clients {
                let link = links[nth % links.len()].clone();
                running.spawn(over_stream(link, Arc::clone(&shared), operations));
            }
        }
        Mode::Http => {
            let host = urls.first().unwrap().trim_start_matches("http://").to_owned();
            for _client in 0..clients {
                running.spawn(over_http(host.clone(), token.to_owned(), Arc::clone(&shared)));
            }
        }
    }
    let mut measured = Measurements::default();
    while let Some(one) = running.join_next().await {
        let one: Measurements = one.unwrap();
        measured.latencies.extend(one.latencies);
        measured.puts += one.puts;
        measured.failed += one.failed;
    }
    measured.elapsed = started.elapsed();
    measured.latencies.sort_unstable();
    measured
}

async fn over_stream(link: StreamSession, shared: Arc<Shared>, operations: usize) -> Measurements {
    let mut measured = Measurements::default();
    while Instant::now() < shared.until {
        let batch = (0..operations).map(|_| shared.put()).collect();
        let started = Instant::now();
        match link.kv(NAMESPACE, batch).await {
            Ok(response) => {
                let done = response.iter().filter(|one| one.is_ok()).count();
                measured.puts += done as u64;
                measured.failed += (response.len() - done) as u64;
                measured.latencies.push(started.elapsed());
            }
            Err(_error) => measured.failed += operations as u64,
        }
    }
    measured
}

/// Drives one connection per client, with no pool or extra task: a heavier HTTP client would take
/// CPU time from the nodes on the same machine.
async fn over_http(host: String, token: String, shared: Arc<Shared>) -> Measurements {
    let stream = TcpStream::connect(&host).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (http, connection) = handshake(TokioIo::new(stream)).await.unwrap();
    let bearer = format!("Bearer {token}");
    tokio::select! {
        measured = put_all(http, &host, &bearer, &shared) => measured,
        ended = connection => panic!("the node closed a connection: {ended:?}"),
    }
}

async fn put_all(
    mut http: SendRequest<Full<Bytes>>,
    host: &str,
    bearer: &str,
    shared: &Shared,
) -> Measurements {
    let mut measured = Measurements::default();
    while Instant::now() < shared.until {
        let put = hyper::Request::put(format!("/v1/kv/{}", shared.key()));
        let put = put.header(HOST, host).header(AUTHORIZATION, bearer);
        let put = put.body(Full::new(shared.value.0.clone())).unwrap();
        let started = Instant::now();
        http.ready().await.unwrap();
        let response = http.send_request(put).await.unwrap();
        let succeeded = response.status().is_success();
        response.into_body().collect().await.unwrap();
        if succeeded {
            measured.puts += 1;
            measured.latencies.push(started.elapsed());
        } else {
            measured.failed += 1;
        }
    }
    measured
}
