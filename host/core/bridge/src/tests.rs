//! Plays a layer by hand, with the orders of messages that real ones reach only by chance.

mod code;
mod layer;

use std::time::Duration;

use quorate_types::Time;
use serde_json::{Value, json};

use self::layer::{Layer, types};
use crate::watchdog::{Alarm, Watchdog};

const NONE: [&str; 0] = [];

fn step(name: &str) -> Value {
    json!({ "ask": { "name": name, "entry": { "step": {} } } })
}

fn signal(name: &str) -> Value {
    json!({ "ask": { "name": name, "entry": { "signal": {} } } })
}

fn wait(request: u64, operations: &[usize]) -> Value {
    json!({ "wait": { "request": request, "operations": operations } })
}

fn quiet() -> Value {
    json!("quiet")
}

fn succeed(step: usize) -> Value {
    json!({ "end_try": { "step": step, "outcome": { "result": { "data": [0, 2] } } } })
}

fn fail(step: usize) -> Value {
    let failure = json!({ "kind": "retryable", "summary": "down", "cause": { "type": "Outage" } });
    json!({ "end_try": { "step": step, "outcome": { "failure": failure } } })
}

fn result() -> Value {
    json!({ "return": { "result": [0, 0] } })
}

#[test]
fn step_runs_once_and_a_replay_gets_its_result() {
    let mut layer = Layer::new();
    assert_eq!(types(&layer.send(&[step("pay"), wait(1, &[0]), quiet()])), ["try"]);
    assert_eq!(layer.send(&[succeed(0)])[0]["outcomes"], json!([{ "operation": 0 }]));
    assert_eq!(types(&layer.send(&[signal("ok"), wait(2, &[1]), quiet()])), ["stop"]);
    layer.send(&[json!("end")]);

    layer.start_attempt();
    let news = layer.send(&[step("pay"), wait(1, &[0, 0]), quiet()]);

    let recorded = json!({ "operation": 0, "data": [0, 2] });
    assert_eq!(news[0]["outcomes"], json!([recorded, recorded]));
    assert_eq!(layer.endings, ["suspended"]);
}

#[test]
fn quiet_from_before_an_outcome_releases_no_other() {
    let mut layer = Layer::new();
    layer.send(&[step("a"), wait(1, &[0]), step("b"), wait(2, &[1]), quiet()]);

    layer.post(&[succeed(0), succeed(1)]);
    layer.post(&[quiet()]);

    assert_eq!(types(&layer.news()), ["outcomes"]);
    assert_eq!(layer.send(&[quiet()])[0]["request"], 2);
}

#[test]
fn timer_that_overtakes_an_outcome_leaves_a_mark() {
    let mut layer = Layer::new();
    layer.send(&[step("slow"), wait(1, &[0]), quiet()]);

    layer.post(&[succeed(0)]);
    layer.post(&[json!({ "abandon": 1 }), step("instead"), wait(2, &[1])]);
    layer.news();
    layer.send(&[quiet()]);
    layer.send(&[succeed(1)]);

    assert_eq!(layer.names(), ["slow", "$timer/instead", "instead"]);
}

#[test]
fn failure_is_recorded_only_once_the_handler_has_seen_it_and_goes_on() {
    let mut layer = Layer::new();
    layer.send(&[step("quote"), wait(1, &[0]), quiet()]);
    assert_eq!(layer.send(&[fail(0)])[0]["outcomes"][0]["failure"], "step");

    layer.send(&[json!({ "set_aside": 0 }), step("pay"), wait(2, &[1]), quiet()]);
    layer.send(&[succeed(1)]);
    assert_eq!(layer.names(), ["$failed/1/quote", "pay"]);

    layer.send(&[json!({ "observe": 0 }), step("mail"), wait(3, &[2]), quiet()]);
    assert_eq!(layer.names(), ["$failed/1/quote", "pay", "quote"]);
}

#[test]
fn suspension_records_a_failure_only_for_a_wait_that_keeps_it() {
    for (keeps_failures, entry) in [(true, "quote"), (false, "$failed/1/quote")] {
        let mut layer = Layer::new();
        let both = json!({ "request": 1, "operations": [0, 1], "keeps_failures": keeps_failures });

        layer.send(&[step("quote"), signal("ok"), json!({ "wait": both }), quiet()]);
        layer.send(&[fail(0)]);

        assert_eq!(layer.names(), ["ok", entry]);
        assert_eq!(layer.endings, ["suspended"]);
    }
}

#[test]
fn failed_attempt_records_its_running_step_first() {
    let mut layer = Layer::new();
    layer.send(&[step("quote"), wait(1, &[0]), step("pay"), wait(2, &[1]), quiet()]);
    layer.send(&[fail(0)]);

    let raised = json!({ "kind": { "operation": 0 }, "summary": "no quote" });
    layer.send(&[json!({ "abandon": 2 }), json!({ "return": { "failure": raised } })]);
    assert_eq!(types(&layer.pass(Duration::from_secs(599))), NONE);

    // The step is on a thread, which cannot be cancelled.
    assert_eq!(types(&layer.pass(Duration::from_secs(1))), ["cancel_try"]);
    layer.pass(Duration::from_secs(3600));
    assert_eq!(layer.endings, NONE);

    layer.send(&[succeed(1), json!("end")]);
    assert!(layer.names().contains(&"pay"));
    assert_eq!(layer.endings, ["failed: no quote"]);
}

#[test]
fn result_does_not_wait_for_the_loser_of_a_race() {
    let mut layer = Layer::new();
    let race = json!({ "wait": { "request": 1, "operations": [0, 1], "is_race": true } });
    layer.send(&[step("slow"), step("fast"), race, quiet()]);
    assert_eq!(layer.send(&[succeed(1)])[0]["outcomes"], json!([{ "operation": 1 }]));

    assert_eq!(types(&layer.send(&[result()])), ["stop"]);
    assert_eq!(layer.endings, ["completed"]);
}

#[test]
fn end_that_crosses_with_a_try_ends_the_attempt() {
    let mut layer = Layer::new();
    layer.post(&[step("pay"), wait(1, &[0]), quiet()]);

    let raised = json!({ "kind": "retryable", "summary": "no such file" });
    layer.post(&[json!({ "return": { "failure": raised } }), json!("end")]);

    assert_eq!(layer.endings, ["failed: no such file"]);
}

#[test]
fn no_try_begins_after_the_return() {
    let mut layer = Layer::new();
    let retried = json!({ "ask": { "name": "quote", "entry": { "step": { "retries": 1 } } } });
    layer.send(&[json!("threads"), retried, wait(1, &[0]), step("pay"), wait(2, &[1])]);
    layer.send(&[fail(0)]);

    let raised = json!({ "kind": "retryable", "summary": "gave up" });
    assert_eq!(types(&layer.send(&[json!({ "return": { "failure": raised } })])), NONE);
    assert_eq!(types(&layer.pass(Duration::from_secs(2))), NONE);

    layer.send(&[succeed(1), json!("end")]);
    assert_eq!(layer.endings, ["failed: gave up"]);
}

#[test]
fn unreadable_end_of_a_try_pauses_the_run_at_once() {
    let mut layer = Layer::new();
    layer.send(&[step("pay"), wait(1, &[0]), quiet()]);

    layer.send(&[json!({ "end_try": { "step": 0, "outcome": { "failure": { "kind": 7 } } } })]);

    assert!(layer.endings[0].starts_with("paused: the step `pay` failed"), "{:?}", layer.endings);
}

#[test]
fn small_batch_cannot_be_multiplied() {
    let copies = wait(2, &[0; 50_000]);
    let child = |name| json!({ "ask": { "name": name, "entry": { "child": { "task": {}, "input": [0, 8] } } } });

    for commands in [vec![copies, quiet()], vec![child("a"), child("b")]] {
        let mut layer = Layer::new();
        layer.bridge.limit_memory(1 << 20);
        layer.send(&[step("pay"), wait(1, &[0]), quiet()]);
        layer.send(&[succeed(0)]);

        assert_eq!(types(&layer.send(&commands)), ["stop"]);
    }
}

#[test]
fn abandoned_step_is_cancelled_and_runs_again_for_another_wait() {
    let mut layer = Layer::new();
    layer.send(&[step("slow"), wait(1, &[0]), quiet()]);

    assert_eq!(types(&layer.send(&[json!({ "abandon": 1 }), quiet()])), ["cancel_try"]);
    layer.send(&[json!({ "end_try": { "step": 0, "outcome": "cancelled" } })]);

    assert_eq!(types(&layer.send(&[wait(2, &[0]), quiet()])), ["try"]);
}

#[test]
fn misuse_ends_only_its_attempt_and_writes_nothing() {
    let misuses = [
        wait(1, &[7]),
        succeed(3),
        json!({ "set_aside": 0 }),
        json!({ "output": [1, 99] }),
        json!({ "output": [2, 1] }),
        json!({ "wait": { "request": 1, "operations": [], "is_race": true } }),
        json!({ "save": 1 }),
        json!({ "ask": { "name": "$cancel", "entry": { "step": {} } } }),
        json!({ "ask": { "name": "nap", "entry": { "sleep": -1 } } }),
        json!("drain"),
        json!("unknown"),
    ];

    for misuse in misuses {
        let mut layer = Layer::new();
        let news = layer.send(&[misuse.clone(), step("pay"), wait(9, &[0]), quiet()]);

        assert_eq!(types(&news), ["stop"], "{misuse}");
        assert!(layer.endings[0].starts_with("paused: "), "{misuse}");
        assert_eq!(layer.names(), NONE, "{misuse}");

        layer.send(&[json!("end")]);
        layer.start_attempt();
        layer.send(&[result(), json!("end")]);
        assert_eq!(layer.endings[1], "completed", "{misuse}");
    }
}

#[test]
fn extreme_durations_cause_no_panic() {
    let mut layer = Layer::new();
    let options = json!({ "retries": u32::MAX, "backoff_ms": u64::MAX });
    layer.send(&[
        json!({ "ask": { "name": "pay", "entry": { "step": options } } }),
        json!({ "ask": { "name": "nap", "entry": { "sleep": u64::MAX } } }),
        wait(1, &[0, 1]),
        quiet(),
    ]);

    layer.send(&[fail(0)]);

    assert_eq!(layer.endings, ["suspended"]);
}

#[test]
fn hosted_layer_cannot_steer_its_worker() {
    let mut layer = Layer::new();
    for batch in [r#"[[0, "drain"]]"#, r#"[[0, "seen"]]"#, r#"[[0, "quiet"]]"#, "[1]", "{"] {
        assert!(layer.bridge.on_batch(layer.now, batch.as_bytes(), b"").is_err(), "{batch}");
    }
}

#[test]
fn job_that_holds_too_much_fails() {
    let floods: [fn(u64) -> Value; 2] =
        [|number| step(&number.to_string()), |number| wait(number, &[])];

    for flood in floods {
        let mut layer = Layer::new();
        layer.bridge.limit_memory(1 << 20);

        layer.send(&Vec::from_iter((0..500).map(flood)));
        assert_eq!(layer.endings, NONE);

        layer.send(&Vec::from_iter((500..3000).map(flood)));
        assert!(layer.endings[0].contains("more than 1 MiB"), "{:?}", layer.endings);
    }
}

#[test]
fn layer_that_misses_its_ping_is_stuck_until_it_sees_it() {
    let at = Time::from_millis;
    let mut watchdog = Watchdog::default();
    watchdog.on_job(at(0));

    assert!(matches!(watchdog.on_timeout(at(250), true, 7), Some(Alarm::Ping)));
    assert!(watchdog.on_timeout(at(1249), true, 8).is_none());
    assert!(matches!(watchdog.on_timeout(at(1250), true, 8), Some(Alarm::Stuck)));

    assert!(!watchdog.on_seen(at(2000), 6));
    assert!(watchdog.on_seen(at(3000), 7));

    assert!(watchdog.on_timeout(at(3250), false, 9).is_none());
    assert_eq!(watchdog.poll_timeout(), None);
}
