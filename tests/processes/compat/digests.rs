//! The current ledger computes the state digests that a released binary computed for each archive.
//!
//! A digest covers every record of a group and the index of its last entry. So an equal digest shows
//! that a snapshot is read whole, and that the log after it is applied as the release applied it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use quorate_node::storage::{Check, inspect_backup, verify};

use super::fixture::{path, untar};

/// A line of `digests.txt`.
struct Recorded<'a> {
    /// A data directory or a backup in the archive.
    stored: &'a str,
    group: &'a str,
    digest: &'a str,
}

fn by_archive(record: &str) -> BTreeMap<&str, Vec<Recorded<'_>>> {
    let mut archives = BTreeMap::<_, Vec<_>>::new();
    for line in record.lines() {
        let [archive, stored, group, digest] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("digests.txt has an invalid line: {line}");
        };
        archives.entry(archive).or_default().push(Recorded { stored, group, digest });
    }
    archives
}

fn all_archives() -> BTreeSet<String> {
    let mut archives = BTreeSet::new();
    for folder in fs::read_dir(path("")).expect("the fixtures").flatten() {
        for file in fs::read_dir(folder.path()).into_iter().flatten().flatten() {
            let name = format!("{}/{}", folder.file_name().display(), file.file_name().display());
            if name.starts_with('v') && name.ends_with(".tar.gz") {
                archives.insert(name);
            }
        }
    }
    archives
}

async fn checks_of(stored: &Path) -> Vec<Check> {
    if stored.is_dir() {
        verify(stored).await.expect("a data directory").checks
    } else {
        inspect_backup(stored).expect("a backup").checks
    }
}

#[tokio::test]
async fn every_archive_has_the_digests_that_a_release_computed() {
    let record = fs::read_to_string(path("digests.txt")).expect("the record");
    let archives = by_archive(&record);
    let listed: BTreeSet<String> = archives.keys().map(ToString::to_string).collect();
    assert_eq!(listed, all_archives(), "run tests/fixtures/record_digests.py");

    for (archive, lines) in archives {
        let dir = tempfile::tempdir().expect("a directory");
        untar(archive, dir.path());

        for lines in lines.chunk_by(|one, next| one.stored == next.stored) {
            let checks = checks_of(&dir.path().join(lines[0].stored)).await;
            assert!(checks.iter().all(|check| check.valid), "{archive}: {checks:#?}");

            for Recorded { stored, group, digest } in lines {
                assert!(
                    checks.iter().any(|check| check.found.contains(digest)),
                    "{archive}: {group} of {stored} had the digest {digest}: {checks:#?}"
                );
            }
        }
    }
}
