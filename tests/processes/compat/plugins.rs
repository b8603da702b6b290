//! One compiled, signed plugin of each world.

use serde_json::json;

use super::fixture::{PLUGINS, assert_contains, path, run_json};

/// `plugin check` instantiates the component and runs the conformance checks of its world.
fn assert_runs(version: &str, (name, world): (&str, &str)) {
    let file = path(&format!("{version}/plugins/{world}.wasm"));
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
