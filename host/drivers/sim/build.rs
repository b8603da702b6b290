//! Embeds the commit hash, so that the report of a failing seed names the code that failed.
//!
//! Rerunning this script rebuilds the crate and its dependents, so a new commit alone does not
//! trigger it. It reruns when the source of a simulated node changes, which rebuilds the crate
//! anyway, or when `QUORATE_BUILD_ID` changes. `.ci/package` sets that variable, so that a package
//! always names its own commit. A build of uncommitted changes gets the suffix `-dirty`.

use std::fs;
use std::path::Path;
use std::process::Command;

/// The paths that a run depends on, relative to this crate.
const PARTS: [&str; 7] = [
    ".",
    "../runtime",
    "../../core",
    "../../adapters/raft",
    "../../adapters/sim-runtime",
    "../../adapters/storage",
    "../../../Cargo.lock",
];

fn main() {
    for part in PARTS {
        watch(Path::new(part));
    }
    println!("cargo::rerun-if-env-changed=QUORATE_BUILD_ID");
    let commit = git(&["describe", "--always", "--dirty", "--exclude=*"]);
    println!("cargo::rustc-env=QUORATE_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

/// Watches sources and manifests. Skips tests, which must not cause a rebuild of the product.
fn watch(path: &Path) {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if name == "tests" || name == "tests.rs" {
        return;
    }
    if let Ok(inside) = fs::read_dir(path) {
        inside.flatten().for_each(|entry| watch(&entry.path()));
    } else if [".rs", ".toml", ".lock"].iter().any(|ending| name.ends_with(ending)) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

/// The output of a git command, or `None` without git or a repository.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}
