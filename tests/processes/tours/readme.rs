//! Runs the README's tour exactly as it is written.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{Program, QUORATE};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the lines of the shell blocks under the tour's heading.
fn tour(readme: &str) -> Vec<&str> {
    let section = readme.split("\n## ").find(|section| section.starts_with("Five-minute tour"));
    let blocks = section.expect("the README has a tour").split("```sh\n").skip(1);
    let blocks = blocks.filter_map(|rest| rest.split("```").next());
    // The Python worker needs a package registry, so the Python client's tests run its blocks.
    blocks.filter(|block| !block.contains("worker.py")).flat_map(str::lines).collect()
}

#[test]
fn first_commands_run_the_demo_the_tests_and_the_tour_from_one_build() {
    let readme = std::fs::read_to_string(repository().join("README.md")).expect("a README");
    let blocks = readme.split("```sh\n").skip(1).filter_map(|rest| rest.split("\n```").next());

    let expected =
        ["cargo run -- demo", "cargo test --workspace", r#"export PATH="$PWD/target/debug:$PATH""#];
    assert_eq!(Vec::from_iter(blocks.take(3)), expected);
}

#[test]
fn tour_swaps_a_policy_and_rolls_it_back() {
    let readme = std::fs::read_to_string(repository().join("README.md")).expect("a README");
    let tour = tour(&readme);
    assert_eq!(tour[0], "quorate dev");

    let home = tempfile::tempdir().expect("a temporary directory");
    let home_path = home.path().to_str().expect("a UTF-8 path");
    let binaries = Path::new(QUORATE).parent().expect("a directory");
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").expect("a PATH"));
    let environment = [
        ("HOME", home_path),
        ("XDG_STATE_HOME", home_path),
        ("QUORATE_CONTEXT", ""),
        ("TMPDIR", home_path),
        ("PATH", &path),
    ];
    // The first line of output appears once the cluster is ready and its context is saved.
    let mut dev = Program::start(&["dev", "-o", "json"], home.path().join("dev.log"), &environment);
    dev.first_json();

    let run = |line: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", line]).current_dir(home.path()).env_clear().envs(environment);
        let output = shell.output().expect("sh starts");
        assert!(output.status.success(), "`{line}`: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("UTF-8 output")
    };
    let transcript: Vec<_> = tour[1..].iter().map(|line| (*line, run(line))).collect();
    for (command, expected) in [
        ("policy apply", "round-robin"),
        ("call echo", "call 3"),
        ("kv get", "hello"),
        ("quorate lock", "I hold the lock"),
    ] {
        let step = transcript.iter().find(|(line, _)| line.contains(command));
        assert!(step.is_some_and(|(_, output)| output.contains(expected)), "{command}: {step:?}");
    }
    assert!(run("quorate policy ls").contains("default"), "the rollback restores the default");
    dev.signal("INT");
    assert!(dev.end().success());
}
