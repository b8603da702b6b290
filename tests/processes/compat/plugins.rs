//! One compiled, signed plugin of each world.

use serde_json::json;

use super::fixture::{PLUGINS, assert_contains, path, run_json};

/// `plugin check` instantiates the component and runs the conformance checks of its world.
fn assert_runs((name, world): (&str, &str)) {
    let file = path(&format!("plugins/{world}.wasm"));
    let run = |command: &str| run_json(&format!("plugin {command} {}", file.display()), &[], "");
    let manifest = json!({"name": name, "version": "1.2.3", "world": world});
    assert_contains(&run("inspect"), &json!({"manifest": manifest}), world);
    let checked = run("check");
    assert_eq!(checked["passed"], true, "{checked}");
    assert!(checked["checks"].as_array().is_some_and(|checks| checks.len() > 1), "{checked}");
}

#[test]
fn released_balancer_runs() {
    assert_runs(PLUGINS[0]);
}

#[test]
fn released_agent_runs() {
    assert_runs(PLUGINS[1]);
}

#[test]
fn released_failure_policy_runs() {
    assert_runs(PLUGINS[2]);
}
