//! The public surface of the Rust client. See `tests/fixtures/surface/README.md`.
//!
//! The modules must keep compiling. The tests cover the problem codes, and the JSON that a
//! healthy cluster does not produce on demand.

#[macro_use]
#[path = "../../../../../tests/fixtures/surface/macros.rs"]
mod macros;

mod attempts;
mod client;
mod error_codes;
mod maintenance;
mod methods;
mod operators;
mod policy_rules;
mod quotas;
mod routing;
mod runs;
mod sessions;
mod shapes;
mod tasks;
mod types;
mod workflows;

use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::{council, kv, plugin, progress, replay, rollout};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

trait Serde: Serialize + DeserializeOwned {}
impl<T: Serialize + DeserializeOwned> Serde for T {}

/// Whether `actual` has every field of `expected` with the same value. Extra fields are allowed.
fn includes(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(name, field)| includes(&actual[name], field))
        }
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(actual, expected)| includes(actual, expected))
        }
        _ => actual == expected,
    }
}

#[track_caller]
fn assert_round_trip<T: Serde>(sample: &Value) {
    let written = T::deserialize(sample).and_then(serde_json::to_value);
    assert!(
        written.as_ref().is_ok_and(|written| includes(written, sample)),
        "{sample} became {written:?}"
    );
}

#[test]
fn problem_codes_keep_their_names_and_statuses() {
    for line in include_str!("../../../../../tests/fixtures/surface/problems.txt").lines() {
        let (code, status) = line.split_once(' ').expect("a code and a status");
        assert_round_trip::<ProblemKind>(&json!(code));
        let kind: ProblemKind = serde_json::from_value(json!(code)).expect("a known code");
        assert_eq!(Problem::new(kind, "", "").status.to_string(), status, "{code}");
    }
}

#[test]
fn rarely_produced_json_keeps_its_names() {
    let key = "ab".repeat(32);
    assert_round_trip::<council::CouncilStatus>(&json!({
        "council": key, "epoch": 1, "height": 2, "members": [], "barred": "reason",
        "liars": [{"key": key, "node": 4, "height": 2, "evidence": {"base64": "/w=="}}],
    }));
    assert_round_trip::<council::ReconfigureRequest>(&json!({"amendment": {"text": "a"}}));
    let heed = json!({"heed": {"genesis": {"text": "a"}, "decision": {"text": "b"}}});
    assert_round_trip::<plugin::RegistryChange>(&heed);
    assert_round_trip::<Problem>(&json!({
        "type": "urn:quorate:problem:busy", "title": "t", "status": 429, "detail": "d",
        "retry_after_ms": 1000,
    }));
    assert_round_trip::<progress::Progress>(&json!({"done_ppm": 500_000, "note": "half"}));
    assert_round_trip::<Vec<kv::LockStatus>>(&json!([{"waits": {"before": 1}}, "gone"]));
    assert_round_trip::<Vec<replay::AttemptOutcome>>(&json!([
        "ok", "error", "timeout", "refused", "unused"
    ]));
    assert_round_trip::<Vec<replay::WorkKind>>(&json!(["call", "task"]));
    let turns = json!(["on-trial", "activated", "kept", "rolled-back", "withdrawn"]);
    assert_round_trip::<Vec<rollout::RolloutEvent>>(&turns);
}
