//! Throughput and latency of a BFT council of real nodes over libp2p. Each node persists its vote
//! log and its last-signed state before it sends a vote. Values of 256 bytes are decided in batches
//! of 256, one at a time, and while the proposer is paused or dead.
//!
//! `cargo bench -p quorate-cli --bench decisions`
//!
//! Options: `--members 4,10`, `--seconds 10`.
//!
//! One node runs in this process, so requests reach it directly and HTTP is not measured. All nodes
//! share the machine's cores and disk, whose limits are printed below the table.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;
mod council_cluster;

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster::args::{list, number, runs_once};
use cluster::percentile::percentile;
use cluster::table::{Table, digits, note};
use council_cluster::CouncilCluster;
use quorate_signing::council::{Council, Signer, Statement, Step, ValidatorIndex};
use quorate_types::Digest;
use tokio::runtime::Builder;

fn main() {
    let once = runs_once();
    let seconds = Duration::from_secs(number("--seconds", if once { 1 } else { 10 }));
    let sizes = list("--members").unwrap_or_else(|| if once { vec![4] } else { vec![4, 10] });
    let headers = ["members", "load", "rounds/s", "decisions/s", "p50 ms", "p99 ms"];
    let table = Table::start("decisions", &headers);
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    for members in sizes {
        runtime.block_on(measure(members, seconds, once, &table));
    }
    note(&format!(
        "\nLimits of this machine: {} sequential fsyncs/s, and {} signature verifications/s per core.",
        digits(fsyncs_per_second(Path::new(env!("CARGO_TARGET_TMPDIR")))),
        digits(verifications_per_second())
    ));
}

/// The result of one load pattern.
struct Measurements {
    /// Rounds and values per second, for the loads that saturate the council.
    rates: Option<(f64, f64)>,
    latencies: Vec<Duration>,
}

impl Measurements {
    fn ms(&self, percent: usize) -> f64 {
        percentile(&self.latencies, percent).expect("a sample").as_secs_f64() * 1e3
    }

    fn print(mut self, members: u8, load: &str, table: &Table) {
        self.latencies.sort_unstable();
        let (rounds, values) = self.rates.unzip();
        let (p50, p99) = (self.ms(50), self.ms(99));
        table.row([
            members.into(),
            load.into(),
            rounds.into(),
            values.into(),
            p50.into(),
            p99.into(),
        ]);
    }
}

async fn measure(members: u8, duration: Duration, once: bool, table: &Table) {
    let mut council = CouncilCluster::start(members).await;
    // Warm up, so that start-up work is not measured.
    council.saturate(2, duration / 5).await;
    // With two clients, one batch is decided while the next waits.
    council.saturate(2, duration).await.print(members, "2 × 256", table);
    council.saturate(16, duration).await.print(members, "16 × 256", table);
    let times = if once { 8 } else { 400 };
    council.one_by_one(times, None).await.print(members, "single", table);
    for (load, signal) in [("single, proposer paused", "STOP"), ("single, proposer killed", "KILL")]
    {
        council.signal_last(signal);
        council.one_by_one(times / 4, Some(members - 1)).await.print(members, load, table);
        council.signal_last("CONT");
    }
    council.stop().await;
}

/// Rate of sequential one-page writes, each followed by `fdatasync`.
fn fsyncs_per_second(dir: &Path) -> f64 {
    const WRITES: u32 = 500;
    let file = tempfile::tempfile_in(dir).unwrap();
    let page = [7; 4096];
    let write = |file: &File| {
        file.write_all_at(&page, 0).unwrap();
        file.sync_data().unwrap();
    };
    write(&file);
    let started = Instant::now();
    (0..WRITES).for_each(|_write| write(&file));
    f64::from(WRITES) / started.elapsed().as_secs_f64()
}

/// Rate of signature verification, batched as a member batches a ten-member council's quorum.
fn verifications_per_second() -> f64 {
    const TIMES: u32 = 500;
    let signers: Vec<Signer> = (1..=10).map(|seed| Signer::from_seed([seed; 32])).collect();
    let members = signers.iter().map(Signer::key).collect();
    let council = Council { id: Digest::of(b"bench"), epoch: 0, members };
    let quorum = council.quorum();
    let sign = |(validator, signer): (u8, &Signer)| {
        let (validator, step, value) = (ValidatorIndex(validator), Step::Prevote, Some(council.id));
        let statement = Statement { validator, height: 1, round: 0, step, value, lock: None };
        council.sign(signer, statement)
    };
    let votes: Vec<_> = (0..).zip(&signers).take(quorum).map(sign).collect();
    let started = Instant::now();
    for _time in 0..TIMES {
        assert!(council.verify_batch(&votes));
    }
    f64::from(TIMES) * votes.len() as f64 / started.elapsed().as_secs_f64()
}
