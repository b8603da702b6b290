//! Runs three-node, KV-only seeds on all available cores and reports the simulation speed. The
//! `soak` script builds this example with profile-guided optimisation.

#![expect(clippy::print_stdout, reason = "the example reports on stdout")]

use std::num::NonZero;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Instant;

use quorate_sim::{Budget, PROFILES, Plan, run_batch};

/// The allocator of the `quorate` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn parse(arguments: &[String]) -> Option<(Range<u64>, Plan)> {
    let [seeds, rate, profile] = arguments else { return None };
    let (first, end) = seeds.split_once("..")?;
    let seeds = first.parse().ok()?..end.parse().ok()?;
    let (_, profile) = PROFILES.into_iter().find(|(name, _)| name == profile)?;
    let plan = Plan {
        nodes: Some(3),
        shards: Some(1),
        rate: Some(rate.parse::<NonZero<u64>>().ok()?.get()),
        profile: Some(profile),
        store_only: true,
        ..Plan::default()
    };
    (!seeds.is_empty()).then_some((seeds, plan))
}

fn main() -> ExitCode {
    let Some((seeds, plan)) = parse(&Vec::from_iter(std::env::args().skip(1))) else {
        eprintln!(
            "usage: soak FIRST..END REQUESTS_PER_SECOND default|lan|wan (example: 1..201 10 wan)"
        );
        return ExitCode::from(2);
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    let started = Instant::now();
    let summary = run_batch(seeds, &plan, Budget { wall: None, threads }, |_| false);
    let minutes = started.elapsed().as_secs_f64() / 60.0 * threads as f64;
    let hours = summary.simulated.as_secs_f64() / 3_600.0;
    summary.failed.iter().for_each(|failure| println!("{failure}"));
    println!("{summary}");
    let (speed, faults) = (hours / minutes, summary.faults as f64 / hours);
    println!("{speed:.1} cluster-hours per core-minute, at {faults:.0} faults per hour");
    if summary.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
