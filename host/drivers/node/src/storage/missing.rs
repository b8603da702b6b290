//! The blobs that records refer to, and that a data directory or a backup lacks.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::Ledger;
use quorate_types::Digest;
use serde::Serialize;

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

/// Lists the references to blobs that are not `present`, the certain ones first.
pub(crate) fn missing_blobs(
    ledgers: impl IntoIterator<Item = impl Borrow<Ledger>>,
    present: &BTreeSet<Digest>,
) -> Vec<MissingBlob> {
    let mut missing: BTreeMap<Digest, MissingBlob> = BTreeMap::new();
    for ledger in ledgers {
        let ledger: &Ledger = ledger.borrow();
        let references = ledger.blobs().chain(ledger.kv_blob_refs());
        let absent: BTreeSet<_> = references.filter(|digest| !present.contains(digest)).collect();

        let mut referrers = ledger.blob_referrers(&absent);
        for digest in absent {
            if missing.get(&digest).is_none_or(|known| !known.certain) {
                let referrer = referrers.remove(&digest).unwrap_or_else(|| "a record".to_owned());
                let certain = ledger.needs_blob(&digest);
                missing.insert(digest, MissingBlob { digest, referrer, certain });
            }
        }
    }

    let mut missing: Vec<_> = missing.into_values().collect();
    missing.sort_by_key(|blob| !blob.certain);
    missing
}
