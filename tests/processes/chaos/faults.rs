//! Fault injection. Each fault returns its start time, or the reason it could not be injected.
//! Afterwards every node is running, though perhaps not yet ready.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_types::history::{Completion, Invocation};
use quorate_types::rng::Rng;
use tokio::time::sleep;

use crate::cluster::ChaosCluster;
use crate::harness::{TIMEOUT, log_lines_with};
use crate::history::caller::Caller;
use crate::mounts::signal;
use crate::plan::{Kind, below, shuffle};
use crate::switch::LinkState;
use crate::workload::Workers;

/// The delay on half of the links.
const LATE_MS: u16 = 500;
/// Frames lost per thousand.
const LOST: u16 = 100;
/// The write size for filling a disk; a smaller remainder is useless to a node.
const FILL_BYTES: usize = 1 << 20;
/// A value that uses up a segment in a few hundred puts, below `KV_VALUE_BYTES_MAX`.
const LARGE_BYTES: usize = 60 << 10;
/// The time limit for those puts together. A node with a recycled spare segment takes up to 40 MiB
/// before it allocates, and seven nodes on two slow cores replicate less than 1 MiB per second.
const USE_UP_MAX: Duration = Duration::from_secs(90);
/// The time limit for one of them, which may wait at the full node.
const LARGE_PUT_MAX: Duration = Duration::from_secs(5);
/// The log messages for a full disk: one for the Raft log, one for snapshots.
const FULL: [&str; 2] = [
    "the disk is full: work is refused until there is space again",
    "the disk is full; retrying the snapshot",
];
/// Concurrent writers of the large value.
const FILLERS: usize = 8;

/// A connection is dropped after two unanswered two-second pings, one second apart. A lease expires
/// after ten seconds.
const LONG_MIN: Duration = Duration::from_secs(6);
const LONG_MORE_MS: u64 = 6_000;

type Injected = Result<Instant, String>;

/// Injects a fault for a random duration, then heals it.
pub(crate) async fn inject_fault(
    chaos: &mut ChaosCluster,
    workers: &mut Workers,
    kind: Kind,
    rng: &mut Rng,
) -> Injected {
    let hold = if matches!(kind, Kind::LeaderPausedLong | Kind::IsolatedLong) {
        LONG_MIN + Duration::from_millis(rng.below(LONG_MORE_MS))
    } else {
        Duration::from_millis(500 + rng.below(1_000))
    };
    match kind {
        Kind::FollowerKilled => {
            let victim = follower(chaos, rng).await?;
            kill(chaos, &[victim], hold).await
        }
        Kind::LeaderKilled => {
            let victim = leader(chaos).await?;
            kill(chaos, &[victim], hold).await
        }
        Kind::LeadersInCascade => cascade(chaos, hold).await,
        Kind::LeaderPaused | Kind::LeaderPausedLong => {
            let pid = chaos.pid(leader(chaos).await?);
            let at = Instant::now();
            signal(pid, "STOP");
            sleep(hold).await;
            signal(pid, "CONT");
            Ok(at)
        }
        Kind::OneWay => {
            let (leader, other) = (leader(chaos).await?, follower(chaos, rng).await?);
            let link = if rng.below(2) == 0 { (leader, other) } else { (other, leader) };
            degrade_links(chaos, &[link], LinkState::Cut, hold).await
        }
        Kind::Isolated | Kind::IsolatedLong => {
            let victim = below(rng, chaos.nodes);
            let mut links = chaos.network.links();
            links.retain(|(from, to)| *from == victim || *to == victim);
            degrade_links(chaos, &links, LinkState::Cut, hold).await
        }
        Kind::HalfLate => {
            let mut links = chaos.network.links();
            shuffle(&mut links, rng);
            links.truncate(links.len() / 2);
            degrade_links(chaos, &links, LinkState::Late(LATE_MS), hold).await
        }
        Kind::Lossy => {
            let links = chaos.network.links();
            degrade_links(chaos, &links, LinkState::Lossy(LOST), hold).await
        }
        Kind::AgentsKilled => {
            let at = Instant::now();
            workers.kill_some(rng);
            sleep(hold).await;
            workers.fill();
            Ok(at)
        }
        Kind::SyncFails => sync_fails(chaos, rng).await,
        Kind::DiskFull => disk_full(chaos, hold).await,
        Kind::PowerCut => {
            let at = Instant::now();
            cut_power(chaos).map(|()| at)
        }
        Kind::SyncLies => sync_lies(chaos, hold).await,
        Kind::LeaderMoved => {
            let to = chaos.id(follower(chaos, rng).await?).0;
            let at = Instant::now();
            let (code, output) = chaos.quorate(format!("cluster leader transfer --to {to}")).await;
            if code == Some(0) {
                Ok(at)
            } else {
                Err(format!("the transfer was rejected: {output}"))
            }
        }
        Kind::Restarted => {
            let victim = below(rng, chaos.nodes);
            let at = Instant::now();
            signal(chaos.pid(victim), "TERM");
            let status = ended(chaos, victim).await?;
            assert!(status.success(), "node {} exited with {status} on SIGTERM", victim + 1);
            start(chaos, victim);
            Ok(at)
        }
    }
}

async fn leader(chaos: &ChaosCluster) -> Result<usize, String> {
    let until = Instant::now() + Duration::from_secs(5);
    loop {
        match chaos.leader().await {
            Some(leader) => return Ok(leader),
            None if Instant::now() >= until => return Err("no leader was agreed on".to_owned()),
            None => sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn follower(chaos: &ChaosCluster, rng: &mut Rng) -> Result<usize, String> {
    let leader = leader(chaos).await?;
    Ok((leader + 1 + below(rng, chaos.nodes - 1)) % chaos.nodes)
}

fn start(chaos: &mut ChaosCluster, at: usize) {
    chaos.cluster.start_node(at).expect("spawned");
}

async fn kill(chaos: &mut ChaosCluster, victims: &[usize], hold: Duration) -> Injected {
    let mut at = None;
    for victim in victims {
        let killed = chaos.cluster.kill_node(*victim).expect("a live node");
        at.get_or_insert(killed);
    }
    sleep(hold).await;
    victims.iter().for_each(|victim| start(chaos, *victim));
    at.ok_or_else(|| "no node to kill".to_owned())
}

/// Kills successive leaders, down to the smallest quorum.
async fn cascade(chaos: &mut ChaosCluster, hold: Duration) -> Injected {
    let most = (chaos.nodes - 1) / 2;
    if most < 2 {
        return Err(format!("{} nodes tolerate only {most} failures", chaos.nodes));
    }
    let mut dead = Vec::new();
    let mut at = None;
    let mut reason = None;
    while dead.len() < most {
        match leader(chaos).await {
            Ok(leader) if dead.contains(&leader) => sleep(Duration::from_millis(10)).await,
            Ok(leader) => {
                let killed = chaos.cluster.kill_node(leader).expect("a live node");
                at.get_or_insert(killed);
                dead.push(leader);
            }
            Err(error) => {
                reason = Some(error);
                break;
            }
        }
    }
    sleep(hold).await;
    dead.iter().for_each(|victim| start(chaos, *victim));
    match reason {
        Some(reason) => Err(format!("after {} of {most}: {reason}", dead.len())),
        None => at.ok_or_else(|| "no node to kill".to_owned()),
    }
}

async fn degrade_links(
    chaos: &ChaosCluster,
    links: &[(usize, usize)],
    link_state: LinkState,
    hold: Duration,
) -> Injected {
    let at = Instant::now();
    links.iter().for_each(|(from, to)| chaos.network.set(*from, *to, link_state));
    sleep(hold).await;
    chaos.network.clear();
    Ok(at)
}

async fn ended(chaos: &mut ChaosCluster, at: usize) -> Result<std::process::ExitStatus, String> {
    let until = Instant::now() + TIMEOUT;
    loop {
        if let Some(status) = chaos.ended(at) {
            return Ok(status);
        }
        if Instant::now() >= until {
            return Err(format!("node {} did not end", at + 1));
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// An `strace` process that injects results into a running process's system calls.
struct Tracer(Child);

impl Tracer {
    fn on(pid: u32, inject: &str) -> Self {
        let pid = pid.to_string();
        let inject = format!("inject={inject}");
        let child = Command::new("strace")
            .args(["-qq", "-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", &inject])
            .args(["-p", &pid])
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        Self(child.expect("strace is installed"))
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // On SIGTERM, strace detaches.
        signal(self.0.id(), "TERM");
        self.0.wait().ok();
    }
}

/// Waits a few seconds for a tracer to attach to this process.
async fn is_traced(pid: u32) -> bool {
    let until = Instant::now() + Duration::from_secs(5);
    loop {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
        // A process that exited was traced, because nothing else ends it.
        if tracer.is_none_or(|tracer| tracer.trim() != "0") {
            return true;
        }
        if Instant::now() >= until {
            return false;
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Makes a node's syncs fail. The node must exit with an error and recover on restart.
async fn sync_fails(chaos: &mut ChaosCluster, rng: &mut Rng) -> Injected {
    let victim = below(rng, chaos.nodes);
    let at = Instant::now();
    let pid = chaos.pid(victim);
    let tracer = Tracer::on(pid, "fsync,fdatasync:error=EIO");
    let traced = is_traced(pid).await;
    let status = ended(chaos, victim).await;
    drop(tracer);
    if !traced {
        if status.is_ok() {
            start(chaos, victim);
        }
        return Err("strace could not attach".to_owned());
    }
    // The load causes a thousand syncs per second, and all have failed.
    let status = status.unwrap_or_else(|reason| panic!("while no sync worked, {reason}"));
    assert!(!status.success(), "node {} exited with 0 after a failed sync", victim + 1);
    start(chaos, victim);
    Ok(at)
}

/// Fills a node's disk until the node notices. Repeated puts of a large value use up its
/// preallocated space.
async fn disk_full(chaos: &mut ChaosCluster, hold: Duration) -> Injected {
    let last = chaos.nodes - 1;
    let log = chaos.cluster.log_file(last).to_owned();
    let noticed = || FULL.map(|notice| log_lines_with(&log, notice).len()).iter().sum::<usize>();
    let before = noticed();
    let ballast = chaos.small.point.join("ballast");
    let at = Instant::now();
    let file = std::fs::File::create(&ballast).map_err(|error| error.to_string())?;
    // Refill repeatedly, because the node frees old log segments.
    let fill_up = || {
        let full = loop {
            if let Err(error) = std::io::Write::write_all(&mut &file, &[7; FILL_BYTES]) {
                break error;
            }
        };
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    };
    let (urls, token) = (chaos.cluster.urls(), chaos.cluster.token());
    let large = Invocation::Put("x".repeat(LARGE_BYTES));
    let fill = async |number| {
        let mut caller = Caller::new(&urls, token, number, LARGE_PUT_MAX);
        while noticed() == before && at.elapsed() < USE_UP_MAX {
            fill_up();
            for _put in 0..8 {
                // The result is irrelevant: the node's log shows when the disk is full.
                let _end: Completion = caller.send("filler/large", &large).await;
            }
        }
    };
    futures::future::join_all((0..FILLERS).map(fill)).await;
    sleep(hold).await;
    drop(file);
    std::fs::remove_file(&ballast).expect("I/O");
    if let Some(status) = chaos.ended(last) {
        return Err(format!("on a full disk the node exited with {status}: {}", log.display()));
    }
    if noticed() == before { Err("the node did not notice".to_owned()) } else { Ok(at) }
}

/// Discards the unsynced writes of the node on the disk image, and restarts it.
fn cut_power(chaos: &mut ChaosCluster) -> Result<(), String> {
    let victim = chaos.nodes - 2;
    std::fs::write(chaos.image.point.join("witness"), unique_marker()).expect("writable");
    signal(chaos.pid(victim), "STOP");
    let copy = chaos.image.copy_image();
    chaos.cluster.kill_node(victim).expect("a live node");
    let before = std::fs::read(chaos.image.point.join("witness")).expect("written");
    chaos.image.remount_from(copy);
    let after = std::fs::read(chaos.image.point.join("witness")).unwrap_or_default();
    assert_ne!(before, after, "unsynced data must be lost");
    start(chaos, victim);
    Ok(())
}

/// Cuts the power after syncs that falsely reported success. Peers must detect the node's lost
/// entries and reject it, and a new node replaces it.
async fn sync_lies(chaos: &mut ChaosCluster, hold: Duration) -> Injected {
    let victim = chaos.nodes - 2;
    let log = chaos.cluster.log_file(victim).to_owned();
    let at = Instant::now();
    let tracer = Tracer::on(chaos.pid(victim), "fsync,fdatasync:retval=0");
    sleep(hold).await;
    let cut = cut_power(chaos);
    drop(tracer);
    cut?;
    let until = Instant::now() + TIMEOUT;
    while Instant::now() < until {
        if chaos.ended(victim).is_some() {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let reported = text
                .lines()
                .rev()
                .take(20)
                .any(|line| line.contains("is stale: it has boot count"));
            assert!(reported, "the node must report its stale data: {}", log.display());
            return chaos.replace(victim).await.map(|()| at);
        }
        if chaos.cluster.wait_ready(victim, Duration::from_millis(100)).await.is_ok() {
            return Err("the power cut lost no data".to_owned());
        }
    }
    Err("the node neither served nor ended".to_owned())
}

/// Unique content for the marker file.
fn unique_marker() -> String {
    format!("{:?}", std::time::SystemTime::now())
}
