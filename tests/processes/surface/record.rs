//! Records: sorted text files that only grow.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// When this variable is set, `check` adds newly observed lines to the record.
const APPEND_VARIABLE: &str = "QUORATE_SURFACE_APPEND";

/// The path of a file or folder in `tests/fixtures/surface`.
pub(super) fn path(name: &str) -> PathBuf {
    let parents = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let mut candidates = parents.map(|parent| parent.join("tests/fixtures/surface"));
    candidates.find(|folder| folder.is_dir()).expect("the fixtures exist").join(name)
}

pub(super) fn lines(name: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(path(name)).expect("the record is readable");
    assert!(!text.is_empty(), "{name} is empty");
    text.lines().map(str::to_owned).collect()
}

/// Fails unless every recorded line was observed. Observing more is allowed.
pub(super) fn check(name: &str, observed: &BTreeSet<String>) {
    let recorded = lines(name);
    let missing: Vec<&str> = recorded.difference(observed).map(String::as_str).collect();
    assert!(missing.is_empty(), "recorded in {name} but not observed:\n  {}", missing.join("\n  "));
    if std::env::var_os(APPEND_VARIABLE).is_some() {
        let all: Vec<&str> = recorded.union(observed).map(String::as_str).collect();
        fs::write(path(name), all.join("\n") + "\n").expect("the record is writable");
    }
}
