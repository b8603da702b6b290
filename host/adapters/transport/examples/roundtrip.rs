//! Measures two transports on loopback: round trips a second at 1 and 64 in flight,
//! bulk, votes beside bulk, and the time from a peer's SIGKILL to `PeerDown(Refused)`.
//!
//! `cargo run --release -p quorate-transport --example roundtrip`

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout, reason = "a measurement")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_transport::{PeerAddress, Transport, TransportOptions, peer_id_of};
use quorate_types::DisconnectReason::{Closed, Refused, Timeout};
use quorate_types::{Inbox, Lane, Network, NetworkEvent, NodeId};

const LOCAL: NodeId = NodeId(1);
const REMOTE: NodeId = NodeId(2);
const FRAME_BYTES: usize = 256;
const DURATION: Duration = Duration::from_secs(3);
const KILLS: usize = 30;

fn options(node: NodeId) -> TransportOptions {
    let listed = |node: u8| {
        let address = SocketAddr::from(([127, 0, 77, node], 7400));
        (
            NodeId(u64::from(node)),
            PeerAddress { peer_id: peer_id_of(&[node; 32]), address: address.into() },
        )
    };
    let peers = BTreeMap::from([listed(1), listed(2)]);
    let key = [u8::try_from(node.0).unwrap(); 32];
    TransportOptions::new(key, node, peers[&node].address.socket_addr().unwrap(), peers)
}

/// Echoes `Call` and `Vote` frames on their lane and discards bulk frames.
#[derive(Clone, Default)]
struct Echo(Arc<OnceLock<Transport>>);

impl Inbox for Echo {
    async fn deliver(&self, event: NetworkEvent) {
        match event {
            NetworkEvent::Frame { from, lane: lane @ (Lane::Call | Lane::Vote), frame } => {
                self.0.wait().send(from, lane, frame).expect("the queue has capacity");
            }
            NetworkEvent::Frame { .. } | NetworkEvent::PeerUp(_) | NetworkEvent::PeerDown(..) => {}
        }
    }
}

struct ChannelInbox(mpsc::Sender<(Instant, NetworkEvent)>);

impl Inbox for ChannelInbox {
    async fn deliver(&self, event: NetworkEvent) {
        self.0.send((Instant::now(), event)).ok();
    }
}

struct LocalNode {
    transport: Transport,
    events: mpsc::Receiver<(Instant, NetworkEvent)>,
}

impl LocalNode {
    fn start() -> Self {
        let (events, on_events) = mpsc::channel();
        let transport = Transport::start(options(LOCAL), ChannelInbox(events)).unwrap();
        Self { transport, events: on_events }
    }

    fn next(&self) -> (Instant, NetworkEvent) {
        self.events.recv_timeout(Duration::from_secs(30)).expect("the peer answers")
    }

    fn until_up(&self) {
        while !matches!(self.next().1, NetworkEvent::PeerUp(_)) {}
    }

    fn send(&self, lane: Lane, sent: Instant, start: Instant) {
        let mut frame = vec![7; FRAME_BYTES];
        let nanos = u64::try_from((sent - start).as_nanos()).unwrap();
        frame[..8].copy_from_slice(&nanos.to_le_bytes());
        self.transport.send(REMOTE, lane, Bytes::from(frame)).expect("the queue has capacity");
    }

    /// Keeps `window` frames of `lane` in flight for a while, and calls `on_reply` at each reply.
    fn round_trips(&self, name: &str, lane: Lane, window: usize, mut on_reply: impl FnMut()) {
        let start = Instant::now();
        for _ in 0..window {
            self.send(lane, Instant::now(), start);
        }
        let mut times = Vec::new();
        let mut in_flight = window;
        while in_flight > 0 {
            let (now, event) = self.next();
            let NetworkEvent::Frame { frame, .. } = event else { panic!("{event:?}") };
            let sent =
                start + Duration::from_nanos(u64::from_le_bytes(frame[..8].try_into().unwrap()));
            times.push(now - sent);
            in_flight -= 1;
            on_reply();
            if start.elapsed() < DURATION {
                self.send(lane, Instant::now(), start);
                in_flight += 1;
            }
        }
        let elapsed = start.elapsed();
        let rate = times.len() as f64 / elapsed.as_secs_f64();
        times.sort_unstable();
        let at = |percent: usize| times[(times.len() - 1) * percent / 100];
        println!("{name}: {rate:.0} round trips/s, p50 {:?}, p99 {:?}", at(50), at(99));
    }

    fn bulk(&self) {
        let frame = Bytes::from(vec![1; 64 << 10]);
        let before = self.transport.counts().lane(Lane::Blob).bytes_sent;
        let start = Instant::now();
        while start.elapsed() < DURATION {
            if self.transport.send(REMOTE, Lane::Blob, frame.clone()).is_err() {
                std::thread::yield_now();
            }
        }
        let bytes = self.transport.counts().lane(Lane::Blob).bytes_sent - before;
        println!("bulk of 64 KiB frames: {:.0} MB/s", bytes as f64 / 1e6 / DURATION.as_secs_f64());
    }
}

fn spawn_remote() -> Child {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .arg("there")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    child
}

fn run_remote() {
    let echo = Echo::default();
    let transport = Transport::start(options(REMOTE), echo.clone()).unwrap();
    assert!(echo.0.set(transport).is_ok());
    println!("ready");
    // Until killed, or until the parent is gone.
    std::io::stdin().read_to_end(&mut Vec::new()).ok();
}

fn kills(local: &LocalNode) {
    let (mut refused, mut reconnected) = (Vec::new(), Vec::new());
    let mut others = 0;
    for _ in 0..KILLS {
        let started = Instant::now();
        let mut remote = spawn_remote();
        local.until_up();
        reconnected.push(started.elapsed());
        let killed = Instant::now();
        remote.kill().unwrap();
        loop {
            match local.next() {
                (at, NetworkEvent::PeerDown(_, Refused)) => {
                    refused.push(at - killed);
                    break;
                }
                (_, NetworkEvent::PeerDown(_, Closed | Timeout)) => others += 1,
                (_, event @ (NetworkEvent::Frame { .. } | NetworkEvent::PeerUp(_))) => {
                    panic!("{event:?}")
                }
            }
        }
        remote.wait().unwrap();
    }
    for (name, times) in
        [("SIGKILL to PeerGone(Refused)", refused), ("start to PeerUp", reconnected)]
    {
        let mut times = times;
        times.sort_unstable();
        let (min, median, max) = (times[0], times[KILLS / 2], times[KILLS - 1]);
        println!("{name}: min {min:?}, median {median:?}, max {max:?} of {KILLS}");
    }
    println!("kills first reported as another cause: {others}");
}

fn main() {
    if std::env::args().nth(1).as_deref() == Some("there") {
        return run_remote();
    }
    let local = LocalNode::start();
    let mut remote = spawn_remote();
    local.until_up();
    local.round_trips("1 in flight", Lane::Call, 1, || {});
    local.round_trips("64 in flight", Lane::Call, 64, || {});
    local.round_trips("512 in flight", Lane::Call, 512, || {});
    local.bulk();
    let chunk = Bytes::from(vec![1; 64 << 10]);
    local.round_trips("1 vote in flight beside bulk", Lane::Vote, 1, || {
        // Fill the bulk lane until a send fails.
        while local.transport.send(REMOTE, Lane::Blob, chunk.clone()).is_ok() {}
    });
    remote.kill().unwrap();
    remote.wait().unwrap();
    while !matches!(local.next().1, NetworkEvent::PeerDown(_, Refused)) {}
    kills(&local);
}
