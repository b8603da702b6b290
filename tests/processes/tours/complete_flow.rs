//! Runs the manual's complete flow, and checks that its page shows the same commands.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::QUORATE;
use crate::mounts::has_programs;

fn manual(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/start").join(file)
}

#[test]
#[ignore = "soak suite: processes"]
fn complete_flow_runs_from_start_to_healing() {
    if !has_programs(&["curl", "pgrep"]) {
        return;
    }

    let home = tempfile::tempdir().expect("a temporary directory");
    let binaries = Path::new(QUORATE).parent().expect("a directory");
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").expect("a PATH"));
    let mut shell = Command::new("sh");
    shell.arg(manual("complete-flow.sh")).env_clear().env("PATH", path);
    shell.envs([("HOME", home.path()), ("TMPDIR", home.path())]);
    let output = shell.output().expect("sh starts");
    let transcript = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{transcript}\n{}", String::from_utf8_lossy(&output.stderr));

    for (step, expected) in [
        ("Start a cluster", &["n4"][..]),
        ("Find them by capability", &["reviewer-1", "reviewer-2"]),
        ("Assign a task", &["leased", "the policy picked a"]),
        ("Detect the failure", &["was fenced", "load-aware", "no sign of life", "approved"]),
        ("Elect a leader", &["dev-echo-3 (", "hello, leader", "3 of 3", "replied: hello, all"]),
        ("Take a Byzantine decision", &["approved"]),
        ("Gossip a status", &["idle"]),
        ("Partition the cluster", &["partition-detected", "leads echoes"]),
        ("Heal the partition", &["partition-healed", "written-by-the-majority", "busy", "3 of 3"]),
    ] {
        let printed = transcript.split("\n== ").find(|printed| printed.starts_with(step));
        let is_shown = |text: &&str| printed.is_some_and(|printed| printed.contains(text));
        assert!(expected.iter().all(is_shown), "{step} should show {expected:?}:\n{transcript}");
    }
}

#[test]
fn page_shows_every_step_of_the_script() {
    let read = |file| std::fs::read_to_string(manual(file)).expect("a text file");
    let (script, page) = (read("complete-flow.sh"), read("complete-flow.md"));
    // The page describes the start in words, and the last step has no commands.
    let steps: Vec<_> = script.split("\nstep '").skip(2).collect();
    assert!(steps.len() > 10);
    for (title, commands) in steps.iter().filter_map(|step| step.split_once("'\n")) {
        let is_shown = commands.is_empty() || page.contains(&format!("```sh\n{commands}```"));
        assert!(is_shown, "the page differs in: {title}");
    }
}
