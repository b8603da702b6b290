//! Broadcasts to 60 members and to 4 on three nodes, beside a NATS subject with as many subscribers
//! on three servers.
//!
//! One sender keeps a window of messages that not every member has got yet: one message for
//! latency, and many for throughput. A delivery counts when a subscriber or an external member has
//! read the message, or a hosted member has run it and replied.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_cli::local::LocalAgent;
use quorate_client::{Message, StreamSession};
use quorate_types::http::Registration;
use quorate_types::service::Consistency;
use quorate_types::swarm::Gather;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::Results;
use crate::cluster::table::note;
use crate::cluster::{BenchCluster, TIMEOUT, program};
use crate::harness::{agent, until_async};
use crate::nats::{Nats, Storage};
use crate::stream_worker::StreamWorker;

const SUBJECT: &str = "swarm";
/// The sizes of the swarms, each with the end of its rows' names.
const SIZES: [(u64, &str); 2] = [(60, ""), (4, ", 4 members")];
const BODY: [u8; 64] = [b'x'; 64];
const WINDOWS: [u64; 2] = [1, 128];
const SLOTS: u32 = 1024;

/// Counts deliveries, and wakes the sender whenever a further message's worth has arrived.
struct Deliveries {
    members: u64,
    count: AtomicU64,
    advanced: Notify,
}

impl Deliveries {
    fn to(members: u64) -> Arc<Self> {
        Arc::new(Self { members, count: AtomicU64::new(0), advanced: Notify::new() })
    }

    fn add(&self, more: u64) {
        let before = self.count.fetch_add(more, Ordering::Relaxed);
        if (before + more) / self.members > before / self.members {
            self.advanced.notify_one();
        }
    }

    /// Sends for `time`, waits for every delivery, and returns the deliveries per second.
    async fn rate(&self, window: u64, time: Duration, mut send: impl AsyncFnMut(u64)) -> f64 {
        self.count.store(0, Ordering::Relaxed);
        let (started, mut sent) = (Instant::now(), 0);
        loop {
            let open = sent - self.count.load(Ordering::Relaxed) / self.members;
            if started.elapsed() < time && open < window {
                send(window - open).await;
                sent += window - open;
            } else if open == 0 {
                return (sent * self.members) as f64 / started.elapsed().as_secs_f64();
            } else {
                let advanced = tokio::time::timeout(TIMEOUT, self.advanced.notified()).await;
                advanced.expect("no message is lost");
            }
        }
    }
}

async fn nats_rates(members: u64, time: Duration) -> Option<Vec<f64>> {
    let nats = Nats::start(Storage::None)?;
    let deliveries = Deliveries::to(members);
    let mut subscribers = JoinSet::new();
    for number in 0..members {
        let mut connection = nats.connect(usize::try_from(number).unwrap()).await;
        connection.subscribe(&format!("{SUBJECT} 1"));
        let deliveries = Arc::clone(&deliveries);
        subscribers.spawn(async move {
            loop {
                connection.receive().await.unwrap();
                let more = std::iter::from_fn(|| connection.buffered()).count();
                deliveries.add(1 + more as u64);
            }
        });
    }
    let mut publisher = nats.connect(0).await;
    let mut publish = async |count: u64| {
        publisher.publish(SUBJECT.as_bytes(), "", &BODY, count.try_into().unwrap());
        publisher.flush().await.unwrap();
    };
    until_async("the subscriptions reach every server", async || {
        publish(1).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        (deliveries.count.swap(0, Ordering::Relaxed) == members).then_some(())
    })
    .await;
    let mut rates = Vec::new();
    for window in WINDOWS {
        rates.push(deliveries.rate(window, time, &mut publish).await);
    }
    subscribers.shutdown().await;
    Some(rates)
}

/// Registers the swarm `external`, whose members each have a stream.
async fn external_members(cluster: &BenchCluster, deliveries: &Arc<Deliveries>) -> JoinSet<()> {
    let mut members = JoinSet::new();
    for (number, url) in (0..deliveries.members).zip(cluster.local.urls().into_iter().cycle()) {
        let mut member = Registration::new(format!("external-{number}"), ["listen"], SLOTS);
        member.calls = true;
        member.swarms = ["external".to_owned()].into();
        let agent = cluster.client([url.clone()]).register_worker(&member).await.unwrap();

        let token = cluster.local.token();
        let mut worker = StreamWorker::open(&url, token, agent, SLOTS).await.unwrap();
        let deliveries = Arc::clone(deliveries);
        members.spawn(async move {
            loop {
                let mut work = worker.next_work().await.unwrap();
                work.decode_broadcasts().unwrap();
                deliveries.add(work.calls.len().try_into().unwrap());
            }
        });
    }
    members
}

async fn swarm_rate(
    (client, deliveries): (&StreamSession, &Arc<Deliveries>),
    (swarm, gather): (&'static str, Gather),
    window: u64,
    time: Duration,
) -> f64 {
    let mut requests = JoinSet::new();
    let send = async |count: u64| {
        while let Some(finished) = requests.try_join_next() {
            finished.unwrap();
        }
        for _message in 0..count {
            let (client, deliveries) = (client.clone(), Arc::clone(deliveries));
            requests.spawn(async move {
                // NATS does not check its subscriptions with a quorum either.
                let mut message = Message::new(&BODY[..]);
                message.consistency = Consistency::Stale;
                let report = client.broadcast(swarm, &message, gather).await.unwrap();
                assert_eq!(report.delivered, deliveries.members, "{report:?}");
                deliveries.add(report.replies.map_or(0, |all| all.len().try_into().unwrap()));
            });
        }
    };
    let rate = deliveries.rate(window, time, send).await;
    requests.join_all().await;
    rate
}

pub(crate) async fn run(time: Duration, results: &Results) {
    for (size, suffix) in SIZES {
        compare(size, suffix, time, results).await;
    }
}

async fn compare(size: u64, suffix: &str, time: Duration, results: &Results) {
    let nats = nats_rates(size, time).await;
    if nats.is_none() {
        note("\nInstall nats-server, or set NATS_SERVER, to compare broadcasts with NATS.\n");
    }
    let mut agents = vec![Vec::new(); 3];
    for (number, node) in (0..size).zip((0..3).cycle()) {
        let hosted = agent(&format!("hosted-{number}"), "dev-echo", 4);
        agents[node].push(LocalAgent { swarms: vec!["hosted".to_owned()], ..hosted });
    }
    let cluster = BenchCluster::start_with(&program(), 3, 1, "default", agents).await;
    let client = cluster.client(cluster.local.urls());
    let deliveries = Deliveries::to(size);
    let mut members = external_members(&cluster, &deliveries).await;
    for swarm in ["external", "hosted"] {
        until_async("every member joins", async || {
            let found = client.swarm("default", swarm, Consistency::Linearizable).await.ok()?;
            (u64::try_from(found.members.len()) == Ok(size)).then_some(())
        })
        .await;
    }

    let client = client.connect_stream().await.unwrap();
    for (at, window) in WINDOWS.into_iter().enumerate() {
        let nats = nats.as_ref().map(|rates| rates[at]);
        let figure = |what: String, value: f64| {
            results.figure(&format!("{what}, window {window}{suffix}"), size, value);
        };
        nats.into_iter().for_each(|rate| figure("NATS deliveries/s".to_owned(), rate));
        for to @ (swarm, _gather) in [("external", Gather::Nothing), ("hosted", Gather::All)] {
            swarm_rate((&client, &deliveries), to, window, time / 10).await;
            let rate = swarm_rate((&client, &deliveries), to, window, time).await;
            figure(format!("{swarm} members: broadcasts/s"), rate / size as f64);
            figure(format!("{swarm} members: deliveries/s"), rate);
            if let Some(nats) = nats {
                figure(format!("{swarm} members: × NATS"), rate / nats);
            }
        }
    }
    members.shutdown().await;
    cluster.stop();
}
