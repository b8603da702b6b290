//! The spreading of one key through chitchat nodes in one process, over UDP on loopback, with the
//! same writes as the part `processes` of `benches/swarms`.
//!
//! Options: `--nodes 60`, `--updates 200`.

#[path = "../../args.rs"]
#[allow(dead_code)]
mod args;
#[path = "../../percentile.rs"]
#[allow(dead_code)]
mod percentile;
#[path = "../../table.rs"]
#[allow(dead_code)]
mod table;

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use async_trait::async_trait;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpTransport};
use chitchat::{ChitchatConfig, ChitchatEnvelope, ChitchatId, ProtocolVersion, spawn_chitchat};
use percentile::percentile;
use table::Table;
use tokio::time::{sleep, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_millis(20);
const UPDATE_PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);

static BYTES_SENT: AtomicUsize = AtomicUsize::new(0);

/// A transport or socket that counts the bytes that it sends.
struct Counted<T>(T);

#[async_trait]
impl Transport for Counted<UdpTransport> {
    async fn open(&self, address: SocketAddr) -> Result<Box<dyn Socket>> {
        Ok(Box::new(Counted(self.0.open(address).await?)))
    }
}

#[async_trait]
impl Socket for Counted<Box<dyn Socket>> {
    fn local_addr(&self) -> Result<SocketAddr> {
        self.0.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> Result<SendOutcome> {
        let outcome = self.0.send(to, envelope).await?;
        BYTES_SENT.fetch_add(outcome.num_bytes_sent, Ordering::Relaxed);
        Ok(outcome)
    }

    async fn recv(&mut self) -> Result<RecvOutcome> {
        self.0.recv().await
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let (nodes, updates) =
        (args::number("--nodes", 60).try_into()?, args::number("--updates", 200));
    let table = Table::start("chitchat", &["chitchat 0.13", "p50 ms", "p99 ms", "KB/s a node"]);
    for version in [ProtocolVersion::V0, ProtocolVersion::V1] {
        let (times, rate) = measure(nodes, updates, version).await?;
        let ms = |percent| percentile(&times, percent).map(|time| time.as_secs_f64() * 1e3).into();
        let name = format!("{version:?} digests every {INTERVAL:?}: to 99 % of {nodes}");
        table.row([name.into(), ms(50), ms(99), (rate / 1e3).into()]);
    }
    Ok(())
}

/// Returns the sorted times to 99 % of the nodes, and the bytes that a node sends in a second.
async fn measure(
    nodes: usize,
    updates: u64,
    version: ProtocolVersion,
) -> Result<(Vec<Duration>, f64)> {
    let (sender, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
    let (mut handles, mut seed_nodes) = (Vec::new(), Vec::new());
    for node in 0..nodes {
        let address = UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(format!("n{node}"), 1, address),
            cluster_id: "bench".to_owned(),
            gossip_interval: INTERVAL,
            listen_addr: address,
            seed_nodes: seed_nodes.clone(),
            failure_detector_config: Default::default(),
            marked_for_deletion_grace_period: TIMEOUT,
            catchup_callback: None,
            extra_liveness_predicate: None,
            protocol_version: version,
        };
        seed_nodes.extend((node == 0).then(|| address.to_string()));
        let handle = spawn_chitchat(config, Vec::new(), &Counted(UdpTransport)).await?;
        let sender = sender.clone();
        let arrived = move |_event: chitchat::KeyChangeEvent| {
            sender.send(Instant::now()).ok();
        };
        handle.chitchat().lock().await.subscribe_event("update/", arrived).forever();
        handles.push(handle);
    }
    for handle in &handles {
        while handle.chitchat().lock().await.node_states().len() < nodes {
            sleep(INTERVAL).await;
        }
    }
    sleep(Duration::from_secs(2)).await;
    let (before, began, mut times) =
        (BYTES_SENT.load(Ordering::Relaxed), Instant::now(), Vec::new());
    for (update, handle) in (0..updates).zip(handles.iter().cycle()) {
        let (started, key) = (Instant::now(), format!("update/{update}"));
        handle.chitchat().lock().await.self_node_state().set(key, "load=00000000042");
        let mut arrived = Vec::new();
        while arrived.len() < nodes {
            arrived.extend(timeout(TIMEOUT, arrivals.recv()).await?);
        }
        arrived.sort_unstable();
        times.push(arrived[(nodes * 99).div_ceil(100) - 1] - started);
        sleep_until((started + UPDATE_PAUSE).into()).await;
    }
    let bytes = BYTES_SENT.load(Ordering::Relaxed) - before;
    let rate = bytes as f64 / nodes as f64 / began.elapsed().as_secs_f64();
    for handle in handles {
        handle.shutdown().await?;
    }
    times.sort_unstable();
    Ok((times, rate))
}
