//! Finds the namespaces whose sessions keep many events.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_types::doctor::KeptTranscripts;

use super::Views;

/// Less than this is not worth an operator's attention.
const REPORTED_BYTES_MIN: u64 = 16 << 20;
const REPORTED_MAX: usize = 10;
/// The namespaces and the long sessions that are examined in each shard, on the event loop.
const SCANNED_MAX: usize = 1024;

impl Views {
    pub(super) fn kept_transcripts(&self) -> Vec<KeptTranscripts> {
        let shards = || self.shards().map(|ledger| ledger.shard.streams());
        let mut sizes = BTreeMap::<&str, u64>::new();
        for (namespace, bytes) in shards().flat_map(|it| it.transcripts().take(SCANNED_MAX)) {
            *sizes.entry(namespace).or_default() += bytes;
        }

        let mut sizes = Vec::from_iter(sizes);
        sizes.retain(|(_namespace, bytes)| *bytes >= REPORTED_BYTES_MIN);
        sizes.sort_by_key(|(_namespace, bytes)| Reverse(*bytes));

        let describe = |(namespace, bytes): (&str, u64)| {
            let long = shards().flat_map(|it| it.longest().take(SCANNED_MAX));
            let own = long.filter(|(session, _bytes)| session.namespace() == namespace);
            let largest = own.max_by_key(|(_session, bytes)| *bytes);
            let largest = largest.map(|(session, bytes)| (session.clone(), bytes));
            KeptTranscripts { namespace: namespace.to_owned(), bytes, largest }
        };
        sizes.into_iter().take(REPORTED_MAX).map(describe).collect()
    }
}
