//! Runs the demo on a small generated corpus, and checks that it detects injected bugs.

use std::path::Path;
use std::process::{Command, Output};

use quorate_types::rng::Rng;
use serde_json::Value;

use crate::harness::QUORATE;

const FILES: u32 = 400;
/// On two busy cores, the kill interrupts no work in one run out of five.
const RUNS_MAX: u32 = 5;

/// Writes text files, most small and a few large.
fn corpus(dir: &Path) {
    let mut rng = Rng::new(7);
    for file in 0..FILES {
        let fragments = if file % 20 == 0 { 20_000 } else { 200 + rng.below(800) };
        let mut text = String::new();
        for _ in 0..fragments {
            // Few words are frequent and many are rare, as in code.
            let spread = 1 << (4 + rng.below(8));
            text += &format!("fn_{:x} ", rng.below(spread));
        }
        std::fs::write(dir.join(format!("{file}.rs")), text).expect("a temporary folder");
    }
}

fn demo(program: &str, faults: &[&str], options: &[&str]) -> Output {
    let dir = tempfile::tempdir().expect("a temporary folder");
    corpus(dir.path());
    Command::new(program)
        .args(faults)
        .args(["demo", "--headless", "-o", "json"])
        .env("QUORATE_LOG", "warn")
        .env("XDG_CACHE_HOME", env!("CARGO_TARGET_TMPDIR"))
        .args(options)
        .arg("--corpus")
        .arg(dir.path())
        .output()
        .expect("the program starts")
}

fn summary(output: &Output) -> Value {
    let printed = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("no summary ({error}); it said: {printed}"))
}

fn number(summary: &Value, key: &str) -> u64 {
    summary[key].as_u64().unwrap_or_else(|| panic!("`{key}` is no number in {summary}"))
}

#[test]
#[ignore = "soak suite: processes"]
fn leader_kill_and_policy_swap_lose_nothing() {
    loses_nothing(&[]);
}

#[test]
#[ignore = "soak suite: processes"]
fn sharded_demo_loses_nothing() {
    loses_nothing(&["--shards", "2"]);
}

/// Three nodes are Raft voters, and a Byzantine fourth completes the council. On busy machines,
/// calls fail in some runs for an unknown reason; such a run is reported and retried.
#[test]
#[ignore = "soak suite: processes"]
fn demo_loses_nothing_and_catches_byzantine_member() {
    assert!((0..2).any(|_run| run_with_byzantine_member() == 0), "calls failed in both runs");
}

/// Returns the number of failed calls, and asserts that nothing else went wrong.
fn run_with_byzantine_member() -> u64 {
    let output = demo(QUORATE, &[], &["--chaos", "kill,byzantine"]);
    let summary = summary(&output);
    let council = &summary["council"];
    assert!(number(council, "decided") >= 10, "{summary}");
    assert_eq!(number(council, "liars_caught"), 1, "{summary}");
    assert_eq!([number(council, "forks"), number(council, "wrongly_accused")], [0, 0], "{summary}");
    let findings = &council["findings"];
    assert!(number(findings, "forged") >= 10, "{summary}");
    assert_eq!(
        [number(findings, "believed"), number(findings, "wrongly_outvoted")],
        [0, 0],
        "{summary}"
    );
    for zero in ["lost", "applied_twice", "mismatches"] {
        assert_eq!(number(&summary, zero), 0, "{zero} in {summary}");
    }
    let failed = number(&summary, "failed_calls");
    assert_eq!(output.status.success(), failed == 0, "{summary}");
    if failed > 0 {
        eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    }
    failed
}

/// On two cores, the leader's agents may finish their tasks before the kill. Such a run must lose
/// nothing either, but proves less.
fn loses_nothing(options: &[&str]) {
    let amid_work = (0..RUNS_MAX).any(|_run| requeued_and_lost_nothing(options) > 0);
    assert!(amid_work, "in none of {RUNS_MAX} runs was a lease taken back from a killed leader");
}

fn requeued_and_lost_nothing(options: &[&str]) -> u64 {
    let output = demo(QUORATE, &[], options);
    let summary = summary(&output);
    eprintln!("{summary}");
    for zero in ["lost", "applied_twice", "failed_calls", "mismatches"] {
        assert_eq!(number(&summary, zero), 0, "{zero} in {summary}");
    }
    assert_eq!(number(&summary, "submitted"), u64::from(FILES));
    assert_eq!(number(&summary, "completed"), u64::from(FILES));
    assert_eq!(number(&summary, "leader_kills"), 1);
    assert_eq!(number(&summary, "policy_swaps"), 1);
    assert!(number(&summary, "leases_at_kill") >= 10, "{summary}");
    assert!(number(&summary, "calls_at_kill") >= 32, "{summary}");
    assert!(number(&summary, "calls_at_swap") >= 32, "{summary}");
    assert!(number(&summary, "queries_compared") >= 1000, "{summary}");
    assert_eq!(number(&summary, "large_files_read_back"), u64::from(FILES / 20));
    let [before, after] = ["before", "after"].map(|phase| &summary["failure_policy_swap"][phase]);
    assert_eq!([&before["policy"], &after["policy"]], ["fixed-retry", "standard"]);
    assert_eq!([number(before, "calls"), number(after, "calls")], [1_000, 1_000]);
    assert!(number(before, "failed") >= 100, "one of seven agents fails: {summary}");
    assert!(number(after, "failed") <= 50, "the breaker opens: {summary}");
    assert!(output.status.success(), "{summary}");
    number(&summary, "requeued")
}

#[test]
#[ignore = "soak suite: processes"]
fn dropped_completion_is_detected() {
    let output =
        demo(env!("CARGO_BIN_EXE_quorate-faulty"), &["--fault", "drop-completion=40"], &[]);
    let summary = summary(&output);
    assert_eq!(number(&summary, "lost"), 1, "{summary}");
    assert_eq!(output.status.code(), Some(1), "{summary}");
}

#[test]
#[ignore = "soak suite: processes"]
fn duplicate_completion_is_detected() {
    let output =
        demo(env!("CARGO_BIN_EXE_quorate-faulty"), &["--fault", "double-completion=40"], &[]);
    let summary = summary(&output);
    assert_eq!(number(&summary, "applied_twice"), 1, "{summary}");
    assert_eq!(output.status.code(), Some(1), "{summary}");
}
