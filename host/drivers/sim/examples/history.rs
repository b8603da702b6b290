//! Runs five-voter seeds until one violates a log invariant, and prints the violation. `1802/run`
//! builds this example with openraft's issue 1802 restored; without that bug it finds nothing.

#![expect(clippy::print_stdout, reason = "the example reports on stdout")]

use std::process::ExitCode;

use quorate_sim::{Budget, Invariant, Plan, run_batch};

/// The invariants that a commit without a quorum can violate.
const INVARIANTS: [Invariant; 5] = [
    Invariant::Durability,
    Invariant::LeaderCompleteness,
    Invariant::StateMachineSafety,
    Invariant::StateDigest,
    Invariant::LogMatching,
];

fn main() -> ExitCode {
    let seeds = std::env::args().nth(1).and_then(|seeds| seeds.parse().ok()).unwrap_or(1_000);
    let plan = Plan { nodes: Some(5), rate: Some(40), seconds: 30, ..Plan::default() };
    let budget = Budget { wall: None, threads: 2 };
    let summary = run_batch(1..seeds + 1, &plan, budget, |summary| {
        summary.failed.iter().any(|failure| failure.violates(&INVARIANTS))
    });
    println!("{summary}");
    match summary.failed.iter().find(|failure| failure.violates(&INVARIANTS)) {
        Some(failure) => {
            println!("found in seed {}:\n{failure}", failure.seed);
            ExitCode::SUCCESS
        }
        None => {
            println!("not found in {seeds} seeds");
            ExitCode::FAILURE
        }
    }
}
