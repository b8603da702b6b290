//! The blobs that records refer to, and that a data directory or a backup lacks.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::{Ledger, mentions, pack_mentions};
use quorate_storage::Blobs;
use quorate_types::Digest;
use serde::Serialize;

use crate::disk::FileDisk;

/// A referenced blob without a valid copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MissingBlob {
    /// The blob.
    pub digest: Digest,
    /// One of the records that refer to it.
    pub referrer: String,
    /// False for a digest in a key's value that may be only a checksum.
    pub certain: bool,
}

/// Lists the references to blobs that are not `present` in a data directory, the certain ones first.
pub(crate) async fn missing_from_dir(
    disk: &FileDisk,
    ledgers: &[&Ledger],
    present: &BTreeSet<Digest>,
) -> Vec<MissingBlob> {
    let recorded = ledgers.iter().flat_map(|ledger| ledger.attachments());
    let absent = recorded.filter(|blob| !present.contains(blob)).collect();
    let attachments = mentioned(disk, ledgers, absent).await;
    missing_blobs(ledgers.iter().copied(), present, &attachments)
}

/// Those of the attachments that a value still mentions. A record outlasts its last mention.
async fn mentioned(
    disk: &FileDisk,
    ledgers: &[&Ledger],
    attachments: BTreeSet<Digest>,
) -> BTreeSet<Digest> {
    let is_inline = |blob: &Digest| ledgers.iter().any(|ledger| ledger.has_inline_mention(blob));
    let mut found: BTreeSet<Digest> = attachments.iter().copied().filter(is_inline).collect();

    let store = Blobs::open_read_only(disk.clone());
    let packs: BTreeSet<Digest> = ledgers.iter().flat_map(|ledger| ledger.packs()).collect();
    let containers: BTreeSet<Digest> = ledgers.iter().flat_map(|it| it.containers()).collect();
    for container in containers {
        if found.len() == attachments.len() {
            break;
        }

        // A container that cannot be read is reported itself.
        let Ok(Some(content)) = store.get(container).await else { continue };
        let inside = if packs.contains(&container) {
            pack_mentions(&content).unwrap_or_default()
        } else {
            mentions(&content).collect()
        };
        found.extend(inside.intersection(&attachments));
    }
    found
}

/// Lists the references to blobs that are not `present`, the certain ones first. `known` are blobs
/// that are certainly missing, and must include the attachments.
pub(super) fn missing_blobs(
    ledgers: impl IntoIterator<Item = impl Borrow<Ledger>>,
    present: &BTreeSet<Digest>,
    known: &BTreeSet<Digest>,
) -> Vec<MissingBlob> {
    let mut missing: BTreeMap<Digest, MissingBlob> = BTreeMap::new();
    for ledger in ledgers {
        let ledger: &Ledger = ledger.borrow();
        let attachments = known.iter().copied().filter(|blob| ledger.has_inline_mention(blob));
        let references = ledger.blobs().chain(ledger.kv_blob_refs()).chain(attachments);
        let absent: BTreeSet<_> = references.filter(|digest| !present.contains(digest)).collect();

        let mut referrers = ledger.blob_referrers(&absent);
        for digest in absent {
            if missing.get(&digest).is_none_or(|earlier| !earlier.certain) {
                let referrer = referrers.remove(&digest).unwrap_or_else(|| "a record".to_owned());
                let certain = ledger.needs_blob(&digest) || known.contains(&digest);
                missing.insert(digest, MissingBlob { digest, referrer, certain });
            }
        }
    }

    for &digest in known {
        let referrer = "an attachment in a large value, or in a task or session on disk".to_owned();
        missing.entry(digest).or_insert(MissingBlob { digest, referrer, certain: true });
    }

    let mut missing: Vec<_> = missing.into_values().collect();
    missing.sort_by_key(|blob| !blob.certain);
    missing
}
