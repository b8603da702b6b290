//! `quorate sim policy`: comparing a plugin with the built-in policies, and the errors.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::harness::QUORATE;

/// Returns the exit code, standard output and standard error.
fn quorate(folder: &Path, arguments: &str) -> (i32, String, String) {
    let mut command = Command::new(QUORATE);
    command.args(arguments.split(' ')).env_clear().current_dir(folder);
    let output = command.output().expect("spawned");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code().expect("no signal"), text(output.stdout), text(output.stderr))
}

#[test]
#[ignore = "soak suite: processes"]
fn component_is_ranked_among_the_built_in_balancers() {
    let folder = tempfile::tempdir().expect("a folder");
    let twin = "bounded-hash";
    let bytes = quorate_node::builtin::find(twin).expect("built in").bytes;
    std::fs::write(folder.path().join("mine.wasm"), bytes).expect("written");
    let tried = "sim policy mine.wasm --scenario failing-node --endpoints 10 --load 0.5 --seeds 1 \
                 --chart mine.svg -o json";
    let (code, out, err) = quorate(folder.path(), tried);
    assert_eq!((code, err.as_str()), (0, ""));
    let compared: Value = serde_json::from_str(&out).expect("one JSON document");
    assert_eq!((&compared["endpoints"], &compared["load_ppm"]), (&10.into(), &500_000.into()));
    let policies = compared["policies"].as_array().expect("a list");
    let built_in = quorate_node::builtin_balancers().count() - ["prefix-cache", "zone"].len();
    assert_eq!(policies.len(), built_in + 1);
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
    assert_eq!(ours, theirs, "the same component chooses alike");
    assert!(ours["p99_us"]["median"].as_u64().is_some_and(|us| us > 20_000), "{ours:?}");
    let chart =
        std::fs::read_to_string(folder.path().join("mine.svg")).expect("the chart was written");
    assert!(chart.starts_with("<svg") && chart.contains(">mine.wasm</text>"), "{chart}");
}

#[test]
fn failure_policies_are_compared_in_every_scenario() {
    let folder = tempfile::tempdir().expect("a folder");
    let standard = quorate_node::builtin::find("standard").expect("built in");
    std::fs::write(folder.path().join("mine.wasm"), standard.bytes).expect("written");
    let size = "--endpoints 10 --load 0.5 --seeds 1";
    let (code, out, err) = quorate(folder.path(), &format!("sim policy mine.wasm {size} -o json"));
    assert_eq!((code, err.as_str()), (0, ""));
    let documents = serde_json::Deserializer::from_str(&out).into_iter::<Value>();
    let documents: Vec<Value> = documents.map(|document| document.expect("JSON")).collect();
    let scenarios: Vec<&Value> = documents.iter().map(|compared| &compared["scenario"]).collect();
    assert_eq!(scenarios, ["fail-fast", "hang", "flap", "overload"]);
    for compared in &documents {
        let policies = compared["policies"].as_array().expect("a list");
        assert_eq!(policies.len(), 4);
        let figures = |name: &str| {
            let found = policies.iter().find(|result| result["policy"] == name).expect("listed");
            ["success_ppm", "p99_us", "retry_amplification_ppm"]
                .map(|figure| found[figure]["median"].as_u64().expect("a number"))
        };
        assert_eq!(figures("mine.wasm"), figures("standard"), "{compared}");
        assert_ne!(figures("mine.wasm"), figures("fixed-retry"), "{compared}");
    }
    let (code, out, err) = quorate(folder.path(), &format!("sim policy --scenario HANG {size}"));
    assert_eq!(code, 0, "{err}");
    for fragment in ["SUCCESS", "P99", "RETRY AMPLIFICATION", "adaptive-retry"] {
        assert!(out.contains(fragment), "{out}");
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn invalid_input_is_rejected_with_next_step() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("text.wasm"), "no component").expect("written");
    std::fs::create_dir(folder.path().join("broken")).expect("created");
    let manifest = "name = \"broken\"\nworld = 7\nlang = \"c\"\n";
    std::fs::write(folder.path().join("broken/plugin.toml"), manifest).expect("written");
    for (arguments, code, fragments) in [
        (
            "--scenario slow",
            2,
            ["unknown scenario `slow`", "slow-node, failing-node", "--scenario all"],
        ),
        ("none.wasm", 3, ["cannot read none.wasm", "os error 2", "next: quorate plugin build"]),
        (
            "text.wasm",
            1,
            ["text.wasm is not a valid balancing policy", ": ", "docs/guides/plugins.md"],
        ),
        ("standard -s bursty", 2, ["for the failure slot", "fail-fast, hang", "--slot failure"]),
        ("--slot failure --chart x.svg", 2, ["--chart", "only balancers", "next:"]),
        ("round-robin --slot failure", 1, ["not a valid failure policy", "handling", "next:"]),
        (r#"standard --config {"window":0}"#, 7, ["standard (yours)", "out of range", "window"]),
        ("broken", 1, ["plugin.toml:2", "world", "next:"]),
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
