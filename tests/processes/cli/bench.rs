//! `quorate bench`: its reports, its errors, and the state that it leaves behind.

use serde_json::json;

use super::shared::Shell;
use crate::harness::until;

/// Asserts that the shell's namespace has no agent, task or key.
#[track_caller]
fn assert_clean(shell: &Shell) {
    let listed = shell.run("for kind in agent task kv; do quorate $kind ls -o jsonl || exit; done");
    assert_eq!(listed.is(0).out, "");
}

#[test]
fn workloads_report_and_remove_only_their_own_state() {
    let shell = Shell::open("bench");
    shell.run("quorate kv put bench-mine/key value").is(0);
    let task = shell.run("quorate task submit -c nobody").is(0).word();
    shell.run(&format!("quorate task cancel {task}")).is(0);
    for flags in ["calls", "calls --stream", "tasks", "tasks --batch 8 --workers 2", "kv --batch 8"]
    {
        let command = format!("quorate bench {flags} --clients 3 --count 21 --size 64 -o json");
        let report = shell.run(&command).is(0).json();
        assert_eq!([&report["succeeded"], &report["failed"]], [&json!(21), &json!(0)], "{report}");
        let [rate, seconds, p50, p99] = ["per_second", "seconds", "p50_ms", "p99_ms"]
            .map(|field| report[field].as_f64().expect("a number"));
        assert!((rate * seconds - 21.0).abs() < 0.01, "{report}");
        assert!(0.0 < p50 && p50 <= p99 && p99 <= seconds * 1e3, "{report}");
    }
    shell.run("quorate bench kv --duration 100ms --clients 1").is(0).prints("p99");
    shell.run(&format!("quorate task rm {task} && quorate kv get bench-mine/key")).is(0);
    shell.run("quorate kv del bench-mine/key").is(0);
    assert_clean(&shell);
}

#[test]
fn interrupted_run_reports_and_cleans_up() {
    let shell = Shell::open("bench-interrupted");
    let job = shell.start("exec quorate bench tasks --clients 2 --duration 1h -o json");
    until("a task completes", || {
        let listed = shell.run("quorate task ls --state completed --limit 1 -o jsonl").is(0);
        (!listed.out.is_empty()).then_some(())
    });
    shell.run(&format!("kill -TERM {}", job.pid())).is(0);
    let report = job.end().is(1).says("terminated").json();
    assert!(report["succeeded"].as_u64() > Some(0), "{report}");
    assert_clean(&shell);
}

#[test]
fn unusable_settings_fail_before_any_load() {
    let shell = Shell::open("bench-errors");
    for flags in ["calls --clients 0", "calls --size 15", "kv --batch 129", "tasks --count 0"] {
        shell.run(&format!("quorate bench {flags}")).is(2);
    }
    shell.run("quorate bench tasks --batch 128 --size 65536").is(2).says("smaller --batch");
    shell.run("quorate bench calls --capability nobody").is(3).says("no agent can serve");
    for workload in ["calls", "tasks", "kv"] {
        let denied = shell.run(&format!("quorate bench {workload} --token a-token-that-is-wrong"));
        assert_eq!(denied.is(5).out, "");
    }
    assert_clean(&shell);
}
