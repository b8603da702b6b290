//! The rights to blobs that the records of namespaces do not imply (feature level 28).
//!
//! An upload has no reference yet, so its *owner* is recorded. A mention gives its namespace access
//! to a blob, so a namespace whose own callers mention a blob that they cannot read is *barred*.
//! A blob's record is in the shard that its digest selects, and does not keep the blob.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::service::BlobRightsChange;
use quorate_types::{Digest, RequestError, Time};

use crate::outcome::{Outcome, StepResult};
use crate::set_hash::{RecordHash, SetHash, canonical};
use crate::stores::{Store, Usage};

/// Records in a shard, at about 350 bytes each. The oldest without a bar then gives way. By that
/// time its upload has a reference, which gives access by itself.
const RECORDS_MAX: usize = 1 << 17;
/// A record precedes its upload, so it stays this long even if there is no blob.
const AGE_MIN: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RightsRecord {
    blob: Digest,
    updated: Time,
    /// The namespaces of each uploader.
    owners: Vec<Vec<String>>,
    barred: Vec<String>,
}

canonical!(RightsRecord { blob, updated, owners, barred });

impl RightsRecord {
    fn hash(&self) -> RecordHash {
        RecordHash::of("blob-rights", self)
    }

    fn is_old(&self, now: Time) -> bool {
        self.updated + AGE_MIN <= now
    }

    fn add_owner(&mut self, owner: Vec<String>) {
        // A caller with several namespaces does not say for which of them it uploads.
        if let [only] = owner.as_slice() {
            self.barred.retain(|namespace| namespace != only);
        }
        if !self.owners.contains(&owner) {
            self.owners.push(owner);
        }
    }

    fn bar(&mut self, namespaces: &BTreeSet<String>) {
        self.barred.retain(|namespace| !namespaces.contains(namespace));
        self.barred.extend(namespaces.iter().cloned());
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobRights {
    records: OrdMap<Digest, Arc<RightsRecord>>,
    // The remaining fields are derived.
    /// The records without a bar, oldest first.
    evictable: OrdSet<(Time, Digest)>,
    sum: SetHash,
}

/// Reads.
impl BlobRights {
    pub(crate) const fn records(&self) -> &OrdMap<Digest, Arc<RightsRecord>> {
        &self.records
    }

    /// Only the records with a bar can fill the table.
    pub(crate) fn usage(&self) -> Usage {
        Store::BarredBlobs.usage(self.records.len() - self.evictable.len(), RECORDS_MAX)
    }

    pub(crate) fn owners(&self, blob: Digest) -> &[Vec<String>] {
        self.records.get(&blob).map_or(&[][..], |record| record.owners.as_slice())
    }

    pub(crate) fn is_barred(&self, blob: Digest, namespace: &str) -> bool {
        self.records.get(&blob).is_some_and(|record| record.barred.iter().any(|it| it == namespace))
    }

    /// The blobs in a range whose records can be forgotten.
    pub(crate) fn old(&self, now: Time, range: RangeInclusive<Digest>) -> BTreeSet<Digest> {
        let old = self.records.range(range).filter(|(_blob, record)| record.is_old(now));
        old.map(|(blob, _record)| *blob).collect()
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records.values().map(|record| record.hash()).collect()
    }
}

/// Changes.
impl BlobRights {
    pub(super) fn change(&mut self, now: Time, change: BlobRightsChange) -> StepResult {
        match change {
            BlobRightsChange::Own(blob, owner) => {
                self.update(now, blob, |record| record.add_owner(owner.into_iter().collect()))?;
            }
            BlobRightsChange::Bar(blobs, namespaces) => {
                for blob in blobs {
                    self.update(now, blob, |record| record.bar(&namespaces))?;
                }
            }
            BlobRightsChange::Forget(blobs) => {
                for blob in blobs {
                    if self.records.get(&blob).is_some_and(|record| record.is_old(now)) {
                        self.remove(blob);
                    }
                }
            }
        }
        Ok(Outcome::Done)
    }

    fn update(
        &mut self,
        now: Time,
        blob: Digest,
        change: impl FnOnce(&mut RightsRecord),
    ) -> Result<(), RequestError> {
        let mut record = match self.remove(blob) {
            Some(record) => Arc::unwrap_or_clone(record),
            None => {
                self.evict_if_full()?;
                RightsRecord { blob, updated: now, owners: Vec::new(), barred: Vec::new() }
            }
        };

        record.updated = now;
        change(&mut record);
        self.insert(Arc::new(record));
        Ok(())
    }

    fn evict_if_full(&mut self) -> Result<(), RequestError> {
        if self.records.len() < RECORDS_MAX {
            return Ok(());
        }

        let Some((_updated, oldest)) = self.evictable.get_min().copied() else {
            let what = "the table of rights to blobs".to_owned();
            let next = "remove the values that mention blobs of other namespaces".to_owned();
            return Err(RequestError::Full { what, next });
        };
        self.remove(oldest);
        Ok(())
    }

    pub(super) fn insert(&mut self, record: Arc<RightsRecord>) {
        self.sum.add(record.hash());
        if record.barred.is_empty() {
            self.evictable.insert((record.updated, record.blob));
        }
        self.records.insert(record.blob, record);
    }

    fn remove(&mut self, blob: Digest) -> Option<Arc<RightsRecord>> {
        let record = self.records.remove(&blob)?;
        self.sum.remove(record.hash());
        self.evictable.remove(&(record.updated, blob));
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob(number: usize) -> Digest {
        Digest::of(&number.to_be_bytes())
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().copied().map(str::to_owned).collect()
    }

    fn apply(rights: &mut BlobRights, now: Time, change: BlobRightsChange) {
        assert_eq!(rights.change(now, change), Ok(Outcome::Done));
    }

    #[test]
    fn only_an_upload_for_one_namespace_lifts_its_bar() {
        let mut rights = BlobRights::default();
        apply(&mut rights, Time(1), BlobRightsChange::Bar(vec![blob(0)], names(&["a", "b"])));
        apply(&mut rights, Time(2), BlobRightsChange::Own(blob(0), names(&["a", "b"])));
        apply(&mut rights, Time(3), BlobRightsChange::Own(blob(0), names(&["a"])));

        assert_eq!(["a", "b"].map(|name| rights.is_barred(blob(0), name)), [false, true]);
        assert_eq!(rights.owners(blob(0)), [vec!["a", "b"], vec!["a"]]);
        assert_eq!(rights.sum().digest(), rights.recompute_sum().digest());
    }

    #[test]
    fn record_of_a_repeated_upload_is_not_forgotten() {
        let (mut rights, later) = (BlobRights::default(), Time(1) + AGE_MIN);
        for number in [0, 1] {
            apply(&mut rights, Time(1), BlobRightsChange::Own(blob(number), names(&["a"])));
        }
        let old = rights.old(later, Digest([0; 32])..=Digest([0xff; 32]));
        assert_eq!(old, [blob(0), blob(1)].into());

        apply(&mut rights, later, BlobRightsChange::Own(blob(1), names(&["a"])));
        apply(&mut rights, later, BlobRightsChange::Forget(old.into_iter().collect()));
        assert_eq!(Vec::from_iter(rights.records().keys().copied()), [blob(1)]);
    }

    #[test]
    fn full_table_drops_its_oldest_owner_and_never_a_bar() {
        let mut rights = BlobRights::default();
        let barred = (2..RECORDS_MAX).map(blob).collect();
        apply(&mut rights, Time(1), BlobRightsChange::Bar(barred, names(&["b"])));
        for (now, number) in [(2, 0), (3, 1), (4, RECORDS_MAX)] {
            apply(&mut rights, Time(now), BlobRightsChange::Own(blob(number), names(&["a"])));
        }

        assert_eq!(rights.records().len(), RECORDS_MAX);
        assert_eq!([0, 1, RECORDS_MAX].map(|it| rights.owners(blob(it)).len()), [0, 1, 1]);
    }
}
