//! How long a cluster of three node processes acknowledges no writes when its leader is killed,
//! goes silent, is stopped gracefully, or transfers leadership. Every write is fsynced.
//!
//! `cargo bench -p quorate-cli --bench failover`
//!
//! Options: `--rounds 100`, `--profile default,lan`, `--act killed,silent,stopped,transferred`.
//!
//! A surviving node receives a put every two milliseconds, without waiting for earlier responses.
//! For a killed or silent leader, the gap runs from the fault to the first acknowledgement of a put
//! sent after it. Otherwise the gap is the longest interval between two acknowledgements.
//!
//! Silence models power loss and partitions: SIGSTOP pauses the leader, so it sends nothing and no
//! connection breaks. Its kernel still acknowledges TCP segments, but the followers would notice
//! that difference only after seconds, when the election is long over.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::args::{list, number, runs_once, value};
use cluster::percentile::percentile;
use cluster::table::Table;
use cluster::{BenchCluster, TIMEOUT};
use parking_lot::Mutex;
use quorate_client::StreamSession;
use quorate_types::GroupId;
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

const NODES: u8 = 3;
const PUT_INTERVAL: Duration = Duration::from_millis(2);
/// The observation window before and after a graceful stop or a transfer.
const BEFORE: Duration = Duration::from_millis(200);
const AFTER: Duration = Duration::from_millis(500);

/// The disruption applied to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disruption {
    Kill,
    Silence,
    Stop,
    Transfer,
}

impl Disruption {
    const ALL: [Self; 4] = [Self::Kill, Self::Silence, Self::Stop, Self::Transfer];

    const fn name(self) -> &'static str {
        match self {
            Self::Kill => "killed",
            Self::Silence => "silent",
            Self::Stop => "stopped",
            Self::Transfer => "transferred",
        }
    }

    fn named(name: &str) -> Self {
        let found = Self::ALL.into_iter().find(|disruption| disruption.name() == name);
        found.unwrap_or_else(|| panic!("--act {name}: one of {:?}", Self::ALL.map(Self::name)))
    }
}

fn main() {
    let once = runs_once();
    let rounds = number("--rounds", if once { 1 } else { 100 });
    let profiles: &[&str] = if once { &["default"] } else { &["default", "lan"] };
    let profiles =
        list("--profile").unwrap_or_else(|| profiles.iter().map(|one| (*one).to_owned()).collect());
    let disruptions = value("--act")
        .map_or(Disruption::ALL.to_vec(), |text| text.split(',').map(Disruption::named).collect());
    let headers = ["profile", "leader", "rounds", "put ms", "p50 ms", "p99 ms", "max ms"];
    let table = Table::start("failover", &headers);
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    for profile in profiles {
        runtime.block_on(measure(&profile, &disruptions, rounds, &table));
    }
}

async fn measure(profile: &str, disruptions: &[Disruption], rounds: u64, table: &Table) {
    let mut cluster = BenchCluster::start(NODES, 1, profile).await;
    for disruption in disruptions {
        let (mut gaps, mut put_latencies) = (Vec::new(), Vec::new());
        for _round in 0..rounds {
            let (gap, latency) = round(&mut cluster, *disruption).await;
            gaps.push(gap);
            put_latencies.push(latency);
        }
        gaps.sort_unstable();
        put_latencies.sort_unstable();
        let ms = |latencies: &[Duration], percent| {
            percentile(latencies, percent).expect("a round").as_secs_f64() * 1e3
        };
        table.row([
            profile.into(),
            disruption.name().into(),
            rounds.into(),
            ms(&put_latencies, 50).into(),
            ms(&gaps, 50).into(),
            ms(&gaps, 99).into(),
            ms(&gaps, 100).into(),
        ]);
    }
    cluster.stop();
}

/// The send time and acknowledgement time of each successful put.
type Acks = Arc<Mutex<Vec<(Instant, Instant)>>>;

/// Sends puts until the task is aborted.
async fn put(link: StreamSession, acks: Acks) {
    let mut ticks = interval(PUT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running = JoinSet::new();
    loop {
        ticks.tick().await;
        while running.try_join_next().is_some() {}
        let (link, acks) = (link.clone(), Arc::clone(&acks));
        running.spawn(async move {
            let sent = Instant::now();
            // A failed put counts as unacknowledged.
            if link.put("default", "bench/failover", "x".into()).await.is_ok() {
                acks.lock().push((sent, Instant::now()));
            }
        });
    }
}

/// Applies one disruption. Returns the gap in acknowledgements and the median latency before it.
async fn round(cluster: &mut BenchCluster, disruption: Disruption) -> (Duration, Duration) {
    let leader = cluster.leader().await;
    let survivor = cluster.local.urls()[(leader + 1) % cluster.nodes].clone();
    let client = cluster.client([survivor]);
    let (link, acks) = (client.connect_stream().await.unwrap(), Acks::default());
    let load = tokio::spawn(put(link, Arc::clone(&acks)));
    // The disk may stall for longer than the observation window.
    first_after(&acks, Instant::now()).await;
    sleep(BEFORE).await;
    let pid = cluster.local.pid(leader).unwrap();
    let disrupted = match disruption {
        Disruption::Kill => cluster.local.kill_node(leader).unwrap(),
        Disruption::Silence => signal(pid, "STOP"),
        Disruption::Stop => signal(pid, "TERM"),
        Disruption::Transfer => {
            let disrupted = Instant::now();
            client.move_leader(GroupId::SYSTEM, None).await.unwrap();
            disrupted
        }
    };
    let gap = match disruption {
        Disruption::Kill | Disruption::Silence => first_after(&acks, disrupted).await,
        Disruption::Stop | Disruption::Transfer => {
            sleep(AFTER).await;
            longest_since(&acks, disrupted - BEFORE / 2)
        }
    };
    load.abort();
    match disruption {
        Disruption::Silence => {
            signal(pid, "CONT");
        }
        Disruption::Kill => cluster.local.start_node(leader).unwrap(),
        Disruption::Stop => {
            while cluster.local.exit_status(leader).is_none() {
                sleep(PUT_INTERVAL).await;
            }
            cluster.local.start_node(leader).unwrap();
        }
        Disruption::Transfer => {}
    }
    cluster.local.wait_all_ready(TIMEOUT).await.unwrap();
    let acks = acks.lock();
    let before = acks.iter().filter(|(_sent, acked)| *acked < disrupted);
    let mut before: Vec<Duration> = before.map(|(sent, acked)| *acked - *sent).collect();
    before.sort_unstable();
    (gap, percentile(&before, 50).expect("a put succeeded before the disruption"))
}

/// Sends a signal and returns the time just before it.
fn signal(pid: u32, name: &str) -> Instant {
    let now = Instant::now();
    assert!(Command::new("kill").args(["-s", name, &pid.to_string()]).status().unwrap().success());
    now
}

/// Returns the time from `disrupted` to the first acknowledgement of a put sent after it.
async fn first_after(acks: &Acks, disrupted: Instant) -> Duration {
    let until = disrupted + TIMEOUT;
    loop {
        let first = acks.lock().iter().find(|(sent, _acked)| *sent > disrupted).copied();
        match first {
            Some((_sent, acked)) => return acked - disrupted,
            None if Instant::now() > until => {
                panic!("the cluster did not resume acknowledging puts")
            }
            None => sleep(PUT_INTERVAL).await,
        }
    }
}

/// The longest time between two acknowledgements.
fn longest_since(acks: &Acks, since: Instant) -> Duration {
    let acks = acks.lock();
    let acked: Vec<Instant> =
        acks.iter().map(|(_sent, acked)| *acked).filter(|at| *at > since).collect();
    acked
        .windows(2)
        .map(|pair| pair[1].saturating_duration_since(pair[0]))
        .max()
        .expect("at least two acknowledgements")
}
