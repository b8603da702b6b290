//! One compiled, signed plugin of each world.

use serde_json::json;

use super::fixture::{PLUGINS, assert_contains, path, run_json};

fn assert_runs(version: &str, (name, world): (&str, &str)) {
    assert_file_runs(&format!("{version}/plugins/{world}.wasm"), name, world);
}

/// `plugin check` instantiates the component and runs the conformance checks of its world.
fn assert_file_runs(file: &str, name: &str, world: &str) {
    let file = path(file);
    let run = |command: &str| run_json(&format!("plugin {command} {}", file.display()), &[], "");
    let manifest = json!({"name": name, "version": "1.2.3", "world": world});
    assert_contains(&run("inspect"), &json!({"manifest": manifest}), world);
    let checked = run("check");
    assert_eq!(checked["passed"], true, "{checked}");
    assert!(checked["checks"].as_array().is_some_and(|checks| checks.len() > 1), "{checked}");
}

#[test]
fn released_balancer_runs() {
    assert_runs("v1", PLUGINS[0]);
}

#[test]
fn released_agent_runs() {
    assert_runs("v1", PLUGINS[1]);
}

#[test]
fn released_failure_policy_runs() {
    assert_runs("v1", PLUGINS[2]);
}

#[test]
fn failure_policy_of_the_frozen_interface_runs() {
    assert_runs("v2", PLUGINS[2]);
}

#[test]
fn balancer_of_the_second_interface_runs() {
    assert_file_runs("v14/plugins/balancer-0.2.0.wasm", "zone", "balancer");
}

#[test]
fn balancer_of_the_third_interface_runs() {
    assert_file_runs("v15/plugins/balancer-0.3.0.wasm", "zone", "balancer");
}

#[test]
fn balancer_that_picks_in_batches_runs() {
    assert_file_runs("v17/plugins/batching.wasm", "round-robin", "balancer");
}

/// A worker runs only in a cluster. The fixture of level 28 has a deployment with this interpreter.
#[test]
fn signed_bundle_of_a_worker_is_admitted() {
    assert_file_runs("v17/plugins/worker.wasm", "app", "agent");
}

#[test]
fn agent_that_imports_replay_runs() {
    assert_file_runs("v14/plugins/replay.wasm", "workflow-probe", "agent");
}

#[test]
fn released_agent_reads_its_session() {
    let file = path("v14/plugins/session.wasm");
    let command = format!("plugin run {} --session customer --input name", file.display());
    assert_eq!(run_json(&command, &[], "")["reply"]["text"], "customer");
}
