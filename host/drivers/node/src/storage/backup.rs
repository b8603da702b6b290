//! Inspects and verifies a backup file.
//!
//! The checks cover every frame, the digest of the whole file, each group's stated and recomputed
//! state digest, each blob's digest, and the presence of every blob that a record refers to.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use quorate_ledger::Ledger;
use quorate_storage::{BackupError, BackupGroup, BackupHeader, BackupItem, BackupReader};
use quorate_types::{Digest, Faults, ShardLayout};
use serde::Serialize;

use super::missing::missing_blobs;
use super::{Check, MissingBlob};

const BLOBS: &str = "blobs";
const DECISIONS: &str = "decisions";
const NO_COPY: &str = "no reachable server had a valid copy";

/// The content of a backup and the results of its checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BackupReport {
    /// The backup's header.
    #[serde(flatten)]
    pub head: BackupHeader,
    /// The groups.
    pub groups: Vec<BackupGroup>,
    /// The number of blobs.
    pub blobs: u64,
    /// Referenced blobs that the backup lacks.
    pub missing: Vec<Digest>,
    /// The same with their referrers, and the digests in keys that match no blob of the backup.
    pub missing_blobs: Vec<MissingBlob>,
    /// The SHA-256 of all frames but the last, which identifies the backup.
    pub digest: Digest,
    /// The results of the checks.
    pub checks: Vec<Check>,
}

impl BackupReport {
    /// Returns the first failed check that prevents a restore. Missing blobs or decisions do not:
    /// the rest is worth having, and they can be added later.
    pub fn fatal_check(&self) -> Option<&Check> {
        self.checks.iter().find(|check| !check.valid && ![BLOBS, DECISIONS].contains(&&*check.what))
    }
}

/// Reads and verifies a whole backup.
pub fn inspect_backup(file: &Path) -> Result<BackupReport, BackupError> {
    inspect(&mut File::open(file)?, Some(file))
}

/// Like [`inspect_backup`], for a backup that can be read only once. The report has `missing`, but
/// no `missing_blobs`.
pub fn inspect_backup_stream(source: &mut dyn Read) -> Result<BackupReport, BackupError> {
    inspect(source, None)
}

fn inspect(source: &mut dyn Read, file: Option<&Path>) -> Result<BackupReport, BackupError> {
    let (mut reader, head) = BackupReader::open(BufReader::new(source))?;
    let layout = ShardLayout::new(head.shards).unwrap_or(ShardLayout::ONE);
    let mut groups = Vec::new();
    let mut checks = Vec::new();
    let mut wanted = BTreeSet::new();
    let mut named = BTreeSet::new();
    let mut packs = BTreeSet::new();
    let mut present = BTreeSet::new();
    let mut decisions = 0;
    let mut digest = Digest::default();
    while let Some(item) = reader.next_item()? {
        match item {
            BackupItem::Group(group, body) => {
                let read = read_group(layout, &group, &body);
                if let Ok(ledger) = &read {
                    wanted.extend(ledger.blobs());
                    packs.extend(ledger.packs());
                    named.extend(ledger.kv_blob_refs());
                    // Otherwise the node has written each attachment that is mentioned, or its absence.
                    if !head.blobs {
                        wanted.extend(ledger.attachments());
                    }
                }
                let found = read.map(|_ledger| {
                    format!(
                        "at {} of term {}, state digest {}",
                        group.index, group.term, group.digest
                    )
                });
                checks.push(Check::of(format!("group {}", group.group), found));
                groups.push(group);
            }
            BackupItem::Blob(blob, _content) => {
                present.insert(blob);
                wanted.remove(&blob);
                named.remove(&blob);
            }
            // The state alone does not show that an attachment, or every digest in a key, is needed.
            BackupItem::Absent(blob) => _ = wanted.insert(blob),
            BackupItem::Decision(_content) => decisions += 1,
            BackupItem::End(totals) => digest = totals.digest,
        }
    }

    checks.push(Check::of("groups", complete(layout, &groups)));
    let count = u64::try_from(present.len()).unwrap_or(u64::MAX);
    let found = match packs.intersection(&wanted).count() {
        0 => blobs(&head, count, &wanted, named.len()),
        lost => Err(format!("{lost} packs of completed tasks or sessions are missing: {NO_COPY}")),
    };
    checks.push(Check::of(BLOBS, found));
    checks.extend(head.council_height.map(|last| check_decisions(last, decisions)));

    let is_whole = wanted.is_empty() && named.is_empty();
    let missing_blobs = match file {
        Some(file) if !is_whole => find_referrers(file, layout, &present, &wanted)?,
        Some(_) | None => Vec::new(),
    };
    let missing = wanted.into_iter().collect();
    Ok(BackupReport { head, groups, blobs: count, missing, missing_blobs, digest, checks })
}

/// Reads the groups a second time, so that only one is in memory at once.
fn find_referrers(
    file: &Path,
    layout: ShardLayout,
    present: &BTreeSet<Digest>,
    wanted: &BTreeSet<Digest>,
) -> Result<Vec<MissingBlob>, BackupError> {
    let (mut reader, _head) = BackupReader::open(BufReader::new(File::open(file)?))?;
    // The groups come first, and the first pass has reported any damage.
    let bodies = std::iter::from_fn(|| match reader.next_item() {
        Ok(Some(BackupItem::Group(group, body))) => Some((group.group, body)),
        Ok(_) | Err(_) => None,
    });
    let ledgers = bodies.filter_map(|(group, body)| {
        Ledger::restore(Ledger::for_group(layout, group, &Faults::none()), &body).ok()
    });
    Ok(missing_blobs(ledgers, present, wanted))
}

/// Decodes a group's snapshot, and checks it against its own digest and the backup's.
pub(crate) fn read_group(
    layout: ShardLayout,
    group: &BackupGroup,
    body: &Bytes,
) -> Result<Ledger, String> {
    let empty = Ledger::for_group(layout, group.group, &Faults::none());
    let ledger = Ledger::restore(empty, body).map_err(|error| error.to_string())?;
    let recomputed = ledger.recompute_digest();
    if recomputed != group.digest || ledger.digest() != recomputed {
        return Err(format!(
            "the stated digest is {}, but the computed digest is {recomputed}",
            group.digest
        ));
    }
    if ledger.index() > group.index {
        return Err(format!("the state is at index {}, beyond {}", ledger.index(), group.index));
    }
    Ok(ledger)
}

fn complete(layout: ShardLayout, groups: &[BackupGroup]) -> Result<String, String> {
    let found: Vec<_> = groups.iter().map(|group| group.group).collect();
    let due: Vec<_> = layout.groups().collect();
    if found == due {
        return Ok(format!("all {} of {} shards", due.len(), layout.shard_count()));
    }
    let shown: Vec<String> = found.iter().map(ToString::to_string).collect();
    Err(format!("expected {} groups, found: {}", due.len(), shown.join(", ")))
}

fn check_decisions(last: u64, count: u64) -> Check {
    let found = match last.saturating_sub(count) {
        0 => Ok(format!("all up to height {last}")),
        lost => Err(format!(
            "{lost} of the council's {last} heights are missing: the node could not read them"
        )),
    };
    Check::of(DECISIONS, found)
}

/// Checks the blobs. `named` counts digests in key values that match no blob in the backup; those
/// may not be blob references at all.
fn blobs(
    head: &BackupHeader,
    count: u64,
    missing: &BTreeSet<Digest>,
    named: usize,
) -> Result<String, String> {
    match (head.blobs, missing.first()) {
        (true, None) if named > 0 => {
            Ok(format!("{count}, each matching its digest; {named} digests in keys match no blob"))
        }
        (_, None) => Ok(format!("{count}, each matching its digest")),
        (false, Some(_)) => Ok(format!("{} were left out", missing.len())),
        (true, Some(first)) => Err(format!(
            "{} referenced blobs are missing, starting with {first}: {NO_COPY}",
            missing.len()
        )),
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{Generation, NodeId, Time};

    use super::*;

    fn found(checks: Vec<Check>) -> BackupReport {
        let head = BackupHeader {
            cluster: "harbour".to_owned(),
            generation: Generation::FIRST,
            shards: 1,
            feature_level: 28,
            node: NodeId(1),
            taken: Time(7),
            blobs: true,
            council_height: None,
        };
        BackupReport {
            head,
            groups: Vec::new(),
            blobs: 0,
            missing: vec![Digest::of(b"lost")],
            missing_blobs: Vec::new(),
            digest: Digest::default(),
            checks,
        }
    }

    #[test]
    fn corrupt_state_is_reported_despite_missing_blob() {
        let lost = || Check::of(BLOBS, Err::<String, _>("one is missing"));
        assert_eq!(found(vec![lost()]).fatal_check(), None);
        let state = || Check::of("group g0", Err::<String, _>("another digest"));
        assert_eq!(found(vec![lost(), state()]).fatal_check(), Some(&state()));
    }
}
