//! Embeds the commit hash, so that the report of a failing seed names the code that failed.
//!
//! Rerunning this script rebuilds the crate and its dependents, so a new commit alone triggers it
//! only in release builds. Otherwise it reruns when the source of a simulated node changes, which
//! rebuilds the crate anyway. A build of uncommitted changes gets the suffix `-dirty`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The paths that a run depends on, relative to this crate.
const PARTS: [&str; 6] = [
    ".",
    "../runtime",
    "../../core",
    "../../adapters/raft",
    "../../adapters/storage",
    "../../../Cargo.lock",
];

fn main() {
    for part in PARTS {
        watch(Path::new(part));
    }
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    // The reflog grows with every commit. Git prints its path relative to this crate.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]).map(PathBuf::from);
    if let Some(log) = log.filter(|log| is_release && log.exists()) {
        println!("cargo::rerun-if-changed={}", log.display());
    }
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
