//! The examples in languages that have no template, each built with the commands in the manual.

use std::fs;
use std::path::Path;

use quorate_policy::{Balancer as _, Feature, Slot, Work};
use quorate_types::routing::WorkInputs;
use quorate_wasm::{ComponentBalancer, PolicyHost, PolicyLimits};
use tempfile::TempDir;

use super::balancers::fill;
use super::{can_build, copy, done, has, quorate, run_slow, succeeds, tool};
use crate::harness::{QUORATE, TestCluster, write_file};
use crate::manual::code_block;

const PROGRAM: &str = "word-count.wasm";
const POLICY: &str = "sticky.wasm";

/// Copies a folder of `plugins/examples`, and runs the manual's commands that name its `source`.
fn build(example: &str, source: &str) -> TempDir {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let guide = fs::read_to_string(root.join("docs/guides/languages.md")).expect("the guide");

    let folder = tempfile::tempdir().expect("a folder");
    copy(&root.join("plugins/examples").join(example), folder.path());

    let binaries = Path::new(QUORATE).parent().expect("a folder").display();
    let path = format!("{binaries}:{}", std::env::var("PATH").expect("a search path"));
    let commands = code_block(&guide, "sh", source);
    succeeds(tool("sh", folder.path(), &["-ec", commands]).env("PATH", path));
    folder
}

fn counts(words: usize, distinct: usize) -> String {
    format!(r#"{{"words":{words},"distinct":{distinct}}}"#) + "\n"
}

/// Leaves a long text in `long.txt`.
async fn assert_counts_words(dir: &Path) {
    done(dir, &["plugin", "check", PROGRAM]);

    // Far more than one read of standard input returns, on one line and without a line ending.
    let long: Vec<String> = (0..15_000).map(|number| format!("é{}", number % 10_000)).collect();
    for (file, text, expected) in [
        ("empty.txt", "", counts(0, 0)),
        ("short.txt", " the owl\tand  the\r\nlark\n\n", counts(5, 4)),
        ("long.txt", &long.join(" "), counts(15_000, 10_000)),
    ] {
        write_file(dir, file, text.as_bytes());
        let output = quorate(dir, &["plugin", "run", PROGRAM, "--file", file]);
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }

    let cluster = TestCluster::of(1).await;
    run_slow(&cluster, dir, &format!("agent deploy {PROGRAM}"));
    cluster.exits("call word-count --input hello", 0, &[&counts(1, 1)]);
    cluster.exits("task submit --capability word-count --input hello --wait", 0, &["completed"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn kotlin_counts_words_within_its_memory_limit() {
    if !(can_build("js") && has(&[&["java", "-version"]])) {
        return;
    }
    let folder = build("word-count/kotlin", "main.kt");
    assert_counts_words(folder.path()).await;

    let arguments = ["plugin", "run", PROGRAM, "--file", "long.txt", "--memory", "1MiB"];
    let output = quorate(folder.path(), &arguments);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("memory limit of 1 MiB (see `--memory`)"), "{errors}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn zig_counts_words() {
    if can_build("python") {
        assert_counts_words(build("word-count/zig", "main.zig").path()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn assemblyscript_counts_words() {
    if can_build("js") {
        assert_counts_words(build("word-count/assemblyscript", "main.ts").path()).await;
    }
}

/// Returns the endpoint of each of 200 keys.
fn homes(policy: &mut ComponentBalancer, skip: &[Slot]) -> Vec<Slot> {
    let home = |key| {
        let inputs = WorkInputs { key: Some(key), ..WorkInputs::default() };
        let work = Work { inputs, skip, ..Work::default() };
        policy.choose(key, &work).expect("an answer").expect("an endpoint")
    };
    (0..200).map(home).collect()
}

fn assert_is_sticky(policy: &mut ComponentBalancer) {
    fill(policy, &[2, 5, 7]);
    let among_three = homes(policy, &[]);
    assert!([2, 5, 7].iter().all(|slot| among_three.contains(slot)), "{among_three:?}");

    let with_5_skipped = homes(policy, &[5]);
    fill(policy, &[2, 7]);
    let without_5 = homes(policy, &[]);
    assert_eq!(without_5, with_5_skipped);
    for (before, after) in among_three.iter().zip(&without_5) {
        assert_eq!(before == after, *before != 5, "only the keys of the lost endpoint move");
    }

    fill(policy, &[2, 5, 7]);
    assert_eq!(homes(policy, &[]), among_three);

    let mut pick_without_key =
        |skip| policy.choose(0, &Work { skip, ..Work::default() }).expect("an answer");
    assert_eq!(pick_without_key(&[2, 7]), Some(5));
    assert_eq!(pick_without_key(&[2, 5, 7]), None);

    for idle in [7, 2] {
        let loads = [2, 5, 7].map(|slot| i64::from(slot != idle));
        policy.patch(Feature::InFlight, &[2, 5, 7], &loads).expect("patched");
        policy.patch(Feature::TotalInFlight, &[2, 5, 7], &loads).expect("patched");
        assert_eq!(policy.choose(0, &Work::default()).expect("an answer"), Some(idle));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn zig_policy_keeps_keys_in_place_while_endpoints_change() {
    if !(can_build("python") && can_build("js")) {
        return;
    }
    let folder = build("sticky/zig", "policy.zig");
    let dir = folder.path();
    done(dir, &["plugin", "check", POLICY]);

    let host = PolicyHost::new(PolicyLimits::simulated(), None).expect("a host");
    let policy = host.admit(&fs::read(dir.join(POLICY)).expect("a component")).expect("admitted");
    assert_is_sticky(&mut policy.open(b"", 1).expect("opened"));

    // With `reject`, no native policy can answer in its place.
    let cluster = TestCluster::of(1).await;
    run_slow(&cluster, dir, "agent deploy dev-echo --replicas 3");
    run_slow(&cluster, dir, &format!("policy apply {POLICY} --soak 0s --on-error reject"));
    cluster.exits("call echo --key ann --input hello", 0, &["hello"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn wasi_0_3_is_refused_by_check_and_deploy() {
    let command = |version: &str, definitions: &str| {
        let text = format!(
            r#"(component {definitions}
                (instance $cli) (export "wasi:cli/run@{version}" (instance $cli)))"#
        );
        wat::parse_str(text).expect("a component")
    };

    let cluster = TestCluster::of(1).await;
    for component in [command("0.3.0", ""), command("0.2.0", "(type (stream u8))")] {
        let file = write_file(cluster.dir(), "next.wasm", &component);

        for line in [format!("plugin check {file}"), format!("agent deploy {file}")] {
            let (code, output) = cluster.try_run(&line);
            assert_ne!(code, Some(0), "{line}: {output}");
            assert!(output.contains("build it for WASI 0.2"), "{line}: {output}");
        }
    }
}
