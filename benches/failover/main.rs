//! How long a cluster of three node processes acknowledges nothing when its leader is
//! killed, falls silent, is told to stop, or hands over by command; every write fsynced.
//!
//! `cargo bench -p quorate-cli --bench failover`; with `-- --rounds 20 --profile lan
//! --act killed,silent` only a part. A put is sent every two milliseconds through a node
//! that lives on, whatever became of those before, so that nothing is missed while an
//! answer is awaited. Where the leader is gone the span runs to the first
//! acknowledgement of a put that was sent after that; else it is the longest between
//! two acknowledgements.
//!
//! Silence stands for the loss of power and for a partition: the leader's process is
//! stopped (SIGSTOP), so that it says nothing more while no connection breaks. What the
//! others see differs only in who acknowledges their TCP segments, which they look at
//! after seconds; by then they have elected.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step is a failed bench")]

#[path = "../stage/mod.rs"]
mod stage;

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_client::Link;
use quorate_types::GroupId;
use stage::percentile::percentile;
use stage::table::Table;
use stage::words::{list, number, runs_once, value};
use stage::{Stage, WITHIN};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

const NODES: u8 = 3;
const PACE: Duration = Duration::from_millis(2);
/// What is looked at around an act after which nothing is awaited.
const BEFORE: Duration = Duration::from_millis(200);
const AFTER: Duration = Duration::from_millis(500);

/// What is done to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    Kill,
    Silence,
    Stop,
    Transfer,
}

impl Act {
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
        let found = Self::ALL.into_iter().find(|act| act.name() == name);
        found.unwrap_or_else(|| panic!("--act {name}: one of {:?}", Self::ALL.map(Self::name)))
    }

    /// What was promised: (per cent, milliseconds). Silence is found out by timers: twice the
    /// longest election timeout of the profile, and 100 ms.
    fn promised(self, profile: &str) -> Vec<(usize, u64)> {
        match (self, profile) {
            (Self::Kill, _) => vec![(50, 20), (99, 100)],
            (Self::Silence, "lan") => vec![(99, 2 * 120 + 100)],
            (Self::Silence, "wan") => vec![(99, 2 * 2_000 + 100)],
            (Self::Silence, _default) => vec![(99, 2 * 300 + 100)],
            (Self::Stop | Self::Transfer, _) => vec![(100, 20)],
        }
    }
}

fn main() {
    let once = runs_once();
    let rounds = number("--rounds", if once { 1 } else { 100 });
    let profiles: &[&str] = if once { &["default"] } else { &["default", "lan"] };
    let profiles =
        list("--profile").unwrap_or_else(|| profiles.iter().map(|one| (*one).to_owned()).collect());
    let acts =
        value("--act").map_or(Act::ALL.to_vec(), |text| text.split(',').map(Act::named).collect());
    let heads =
        ["profile", "leader", "rounds", "put ms", "p50 ms", "p99 ms", "max ms", "promised", "is"];
    let table = Table::begin("failover", &heads);
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    for profile in profiles {
        runtime.block_on(measure(&profile, &acts, rounds, &table));
    }
}

async fn measure(profile: &str, acts: &[Act], rounds: u64, table: &Table) {
    let mut stage = Stage::open(NODES, 1, profile).await;
    for act in acts {
        let (mut gaps, mut usual) = (Vec::new(), Vec::new());
        for _round in 0..rounds {
            let (gap, latency) = round(&mut stage, *act).await;
            gaps.push(gap);
            usual.push(latency);
        }
        gaps.sort_unstable();
        usual.sort_unstable();
        let ms = |spans: &[Duration], per_cent| {
            percentile(spans, per_cent).expect("a round").as_secs_f64() * 1e3
        };
        let promised = act.promised(profile);
        let kept = promised.iter().all(|(per_cent, limit)| ms(&gaps, *per_cent) <= *limit as f64);
        let words = promised.iter().map(|(per_cent, limit)| match per_cent {
            100 => format!("max ≤ {limit}"),
            _less => format!("p{per_cent} ≤ {limit}"),
        });
        table.row([
            profile.into(),
            act.name().into(),
            rounds.into(),
            ms(&usual, 50).into(),
            ms(&gaps, 50).into(),
            ms(&gaps, 99).into(),
            ms(&gaps, 100).into(),
            words.collect::<Vec<_>>().join(", ").into(),
            if kept { "kept" } else { "MISSED" }.into(),
        ]);
    }
    stage.close();
}

/// When each put was sent, and when acknowledged.
type Acks = Arc<Mutex<Vec<(Instant, Instant)>>>;

/// Sends puts for as long as it is let.
async fn put(link: Link, acks: Acks) {
    let mut pace = interval(PACE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running = JoinSet::new();
    loop {
        pace.tick().await;
        while running.try_join_next().is_some() {}
        let (link, acks) = (link.clone(), Arc::clone(&acks));
        running.spawn(async move {
            let sent = Instant::now();
            // One that fails is one that is not acknowledged.
            if link.put("default", "bench/failover", "x".into()).await.is_ok() {
                acks.lock().unwrap().push((sent, Instant::now()));
            }
        });
    }
}

/// One act; how long nothing was acknowledged, and the median latency before it.
async fn round(stage: &mut Stage, act: Act) -> (Duration, Duration) {
    let leader = stage.leader().await;
    let survivor = stage.cluster.urls()[(leader + 1) % stage.nodes].clone();
    let client = stage.client([survivor]);
    let (link, acks) = (client.connect_stream().await.unwrap(), Acks::default());
    let load = tokio::spawn(put(link, Arc::clone(&acks)));
    // A disk may stand still for longer than is looked at.
    first_after(&acks, Instant::now()).await;
    sleep(BEFORE).await;
    let pid = stage.cluster.pid(leader).unwrap();
    let acted = match act {
        Act::Kill => stage.cluster.kill_node(leader).unwrap(),
        Act::Silence => signal(pid, "STOP"),
        Act::Stop => signal(pid, "TERM"),
        Act::Transfer => {
            let acted = Instant::now();
            client.move_leader(GroupId::SYSTEM, None).await.unwrap();
            acted
        }
    };
    let gap = match act {
        Act::Kill | Act::Silence => first_after(&acks, acted).await,
        Act::Stop | Act::Transfer => {
            sleep(AFTER).await;
            longest_since(&acks, acted - BEFORE / 2)
        }
    };
    load.abort();
    match act {
        Act::Silence => {
            signal(pid, "CONT");
        }
        Act::Kill => stage.cluster.start_node(leader).unwrap(),
        Act::Stop => {
            while stage.cluster.ended(leader).is_none() {
                sleep(PACE).await;
            }
            stage.cluster.start_node(leader).unwrap();
        }
        Act::Transfer => {}
    }
    stage.cluster.wait_all_ready(WITHIN).await.unwrap();
    let acks = acks.lock().unwrap();
    let before = acks.iter().filter(|(_sent, acked)| *acked < acted);
    let mut before: Vec<Duration> = before.map(|(sent, acked)| *acked - *sent).collect();
    before.sort_unstable();
    (gap, percentile(&before, 50).expect("it served before"))
}

/// Sends a signal; the moment before.
fn signal(pid: u32, name: &str) -> Instant {
    let now = Instant::now();
    assert!(Command::new("kill").args(["-s", name, &pid.to_string()]).status().unwrap().success());
    now
}

/// Waits for the first acknowledgement of a put that was sent later.
async fn first_after(acks: &Acks, acted: Instant) -> Duration {
    let until = acted + WITHIN;
    loop {
        let first = acks.lock().unwrap().iter().find(|(sent, _acked)| *sent > acted).copied();
        match first {
            Some((_sent, acked)) => return acked - acted,
            None if Instant::now() > until => panic!("it does not go on"),
            None => sleep(PACE).await,
        }
    }
}

/// The longest time between two acknowledgements.
fn longest_since(acks: &Acks, since: Instant) -> Duration {
    let acks = acks.lock().unwrap();
    let acked: Vec<Instant> =
        acks.iter().map(|(_sent, acked)| *acked).filter(|at| *at > since).collect();
    acked
        .windows(2)
        .map(|pair| pair[1].saturating_duration_since(pair[0]))
        .max()
        .expect("it goes on")
}
