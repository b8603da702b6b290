//! The steps of `run_code`, with a layer that breaks the rules and a runner that is down.

use std::time::Duration;

use serde_json::{Value, json};

use super::layer::{Layer, types};
use super::{quiet, signal, step, succeed, wait};

/// Begins code whose only tool is `refund`, and returns the news.
fn begin(layer: &mut Layer, approve: &[&str]) -> Vec<Value> {
    let code = json!({
        "language": "python", "source": "", "tools": ["refund"], "approve": approve, "once": [],
    });
    layer.data = code.to_string().into_bytes();

    let entry = json!({ "code": { "input": [0, layer.data.len()] } });
    layer.send(&[ask("plan", &entry), wait(1, &[0]), quiet()])
}

/// Returns the verdict's only call.
fn call_refund(layer: &mut Layer, approve: &[&str]) -> Value {
    let call = json!({ "call": 0, "tool": "refund", "arguments": [7] });
    layer.runner_replies.push_back(json!({ "runner": "r1", "calls": [call] }));
    assert_eq!(types(&begin(layer, approve)), ["outcomes"], "the core runs the step itself");

    let verdict: Value = serde_json::from_slice(&layer.news_data).expect("a verdict");
    verdict["calls"][0].clone()
}

/// Returns the name of the signal that the code's only call needs.
fn begin_refund(layer: &mut Layer) -> String {
    call_refund(layer, &["refund"])["signal"].as_str().expect("a signal").to_owned()
}

fn ask(name: &str, entry: &Value) -> Value {
    json!({ "ask": { "name": name, "entry": entry } })
}

#[test]
fn replay_gets_the_recorded_verdict_without_a_runner() {
    let mut layer = Layer::new();
    let name = begin_refund(&mut layer);
    layer.send(&[signal(&name), wait(2, &[1]), quiet()]);
    layer.send(&[json!("end")]);
    assert_eq!(layer.endings, ["suspended"]);

    layer.start_attempt();

    assert_eq!(begin_refund(&mut layer), name);
    assert_eq!(layer.runner_replies.len(), 1);
}

#[test]
fn layer_can_skip_neither_an_approval_nor_a_call() {
    for (command, defect) in [
        (step("plan/0/refund"), "is not approved"),
        (ask("plan/round/1", &json!("next_round")), "follows no finished round"),
    ] {
        let mut layer = Layer::new();
        begin_refund(&mut layer);

        assert_eq!(types(&layer.send(&[command, wait(2, &[1]), quiet()])), ["stop"]);
        assert!(layer.endings[0].starts_with("paused: ") && layer.endings[0].contains(defect));
    }
}

#[test]
fn added_approval_holds_up_a_recorded_call_unless_it_has_run() {
    for has_run in [false, true] {
        let mut layer = Layer::new();
        call_refund(&mut layer, &[]);
        if has_run {
            layer.send(&[step("plan/0/refund"), wait(2, &[1]), quiet()]);
            layer.data = b"12".to_vec();
            layer.send(&[succeed(1)]);
        }
        let failure = json!({ "kind": "retryable", "summary": "down" });
        layer.send(&[json!({ "return": { "failure": failure } }), json!("end")]);

        layer.start_attempt();
        call_refund(&mut layer, &["refund"]);
        let news = layer.send(&[step("plan/0/refund"), wait(2, &[1]), quiet()]);

        assert_eq!(types(&news), [if has_run { "outcomes" } else { "stop" }]);
        let is_paused =
            |ending: &String| ending.starts_with("paused: ") && ending.contains("--from plan");
        assert_eq!(layer.endings.iter().any(is_paused), !has_run);
    }
}

#[test]
fn each_attempt_has_all_retries_of_an_unavailable_runner() {
    let mut layer = Layer::new();
    layer.skips_sleeps = true;

    for attempt in 1..=2 {
        begin(&mut layer, &[]);
        for _pause in 0..10 {
            layer.pass(Duration::from_secs(1));
        }
        assert_eq!((layer.endings.len(), layer.runner_calls), (attempt, 7 * attempt));

        layer.send(&[json!("end")]);
        layer.start_attempt();
    }
}
