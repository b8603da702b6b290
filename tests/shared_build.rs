//! `cargo test --workspace` must reuse the build of `cargo run`.
//!
//! Cargo unifies features among the targets that it builds. If only a test enables a feature of a
//! dependency, cargo compiles that dependency a second time, and every crate above it.

#![expect(clippy::expect_used, reason = "a test that cannot look has failed")]

use std::collections::BTreeSet;
use std::process::Command;

/// The packages of a build, each with its features. Build scripts and proc-macros have their own
/// copies of a package, so it can be listed twice.
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--color=never", "--prefix=none", "--format={p} [{f}]"])
        .args(selection)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).expect("UTF-8");
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_enable_no_feature_that_the_binary_lacks() {
    // The second pass keeps a proc-macro's copy of a package from standing in for the binary's.
    for edges in ["--edges=normal,build", "--edges=normal,no-proc-macro"] {
        let binary = packages(&[edges]);
        let tests = packages(&["--workspace", &format!("{edges},dev")]);
        assert!(binary.iter().any(|package| package.starts_with("quorate-node ")), "{binary:#?}");

        // The CLI's own feature keeps `quorate-faulty` out of `cargo install`.
        let rebuilt: Vec<_> =
            binary.difference(&tests).filter(|it| !it.starts_with("quorate-cli ")).collect();
        assert!(
            rebuilt.is_empty(),
            "the tests enable more features of these packages; find them with `cargo tree \
             --workspace -e features -i NAME`, and add them to host/cli/Cargo.toml: {rebuilt:#?}"
        );
    }
}
