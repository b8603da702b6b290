//! `quorate sim policy`: comparing a plugin with the built-in policies, and the errors.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// Returns the exit code, standard output and standard error.
fn quorate(folder: &Path, arguments: &str) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(arguments.split(' ')).env_clear().current_dir(folder);
    let output = command.output().expect("spawned");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code().expect("no signal"), text(output.stdout), text(output.stderr))
}

#[test]
fn plugin_matches_its_native_reference() {
    let folder = tempfile::tempdir().expect("a folder");
    let (twin, bytes) = quorate_node::builtin_balancers().last().expect("some are built in");
    std::fs::write(folder.path().join("mine.wasm"), bytes).expect("written");
    let tried = "sim policy mine.wasm --scenario failing-node --endpoints 10 --load 0.5 --seeds 1 \
                 --chart mine.svg -o json";
    let (code, out, err) = quorate(folder.path(), tried);
    assert_eq!((code, err.as_str()), (0, ""));
    let compared: Value = serde_json::from_str(&out).expect("one JSON document");
    assert_eq!((&compared["endpoints"], &compared["load_ppm"]), (&10.into(), &500_000.into()));
    let policies = compared["policies"].as_array().expect("a list");
    assert_eq!(policies.len(), quorate_node::builtin_balancers().count() + 1);
    let metrics = |name: &str| {
        let found = policies.iter().find(|status| status["policy"] == name);
        let mut status =
            found.expect("the policy is listed").as_object().expect("an object").clone();
        let candidate = status.remove("candidate");
        status.remove("policy");
        (candidate, status)
    };
    let ((mine, ours), (built_in, theirs)) = (metrics("mine.wasm"), metrics(twin));
    assert_eq!((mine, built_in), (Some(true.into()), Some(false.into())));
    assert_eq!(ours, theirs, "the component and the native answer choose alike");
    assert!(ours["p99_us"]["median"].as_u64().is_some_and(|us| us > 20_000), "{ours:?}");
    let chart =
        std::fs::read_to_string(folder.path().join("mine.svg")).expect("the chart was written");
    assert!(chart.starts_with("<svg") && chart.contains(">mine.wasm</text>"), "{chart}");
}

#[test]
fn invalid_input_is_rejected_with_next_step() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("text.wasm"), "no component").expect("written");
    for (arguments, code, fragments) in [
        (
            "--scenario slow",
            2,
            ["unknown scenario `slow`", "slow-node, failing-node", "--scenario all"],
        ),
        ("none.wasm", 3, ["cannot read none.wasm", "os error 2", "next: quorate plugin build"]),
        ("text.wasm", 1, ["text.wasm is not a valid balancing policy", ": ", "docs/plugins.md"]),
        ("--load 70%", 2, ["70%", "0.01 to 2", "--help"]),
        ("--seeds 1 --endpoints 10 --chart no/x.svg", 1, ["no/x.svg", "cannot write", "next:"]),
    ] {
        let (ended, _out, err) = quorate(folder.path(), &format!("sim policy {arguments}"));
        assert_eq!(ended, code, "{arguments}: {err}");
        for fragment in fragments {
            assert!(err.contains(fragment), "no `{fragment}` for {arguments} in {err}");
        }
    }
}
