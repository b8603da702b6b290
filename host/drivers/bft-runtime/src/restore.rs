//! Brings a council back from its decisions alone, after a restore or a recovery.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use quorate_bft::{Decision, History, Members, Record};
use quorate_types::Disk;

use crate::archive::Archive;
use crate::archiver::write;
use crate::service::read;

/// Writes the archive of a new data directory.
pub struct ArchiveWriter<D: Disk>(Archive<D>);

impl<D: Disk> std::fmt::Debug for ArchiveWriter<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ArchiveWriter").field(&self.0.last()).finish()
    }
}

impl<D: Disk> ArchiveWriter<D> {
    /// Creates the archive.
    ///
    /// # Errors
    /// The disk's.
    pub async fn create(disk: D) -> io::Result<Self> {
        Archive::open(disk).await.map(Self)
    }

    /// Appends an encoded decision. The heights that it skips count as damaged.
    ///
    /// # Errors
    /// The disk's, or `content` is no decision of a later height.
    pub async fn append(&self, content: &Bytes) -> io::Result<()> {
        let decision = read(content).filter(|it| it.certificate.height > self.0.last());
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "a decision is malformed");
        let decision = decision.ok_or_else(invalid)?;

        let epoch = decision.reconfiguration().map(|_change| decision.certificate.epoch + 1);
        write(&self.0, decision.certificate.height, epoch, content).await
    }

    /// Makes the archive durable.
    ///
    /// # Errors
    /// The disk's.
    pub async fn finish(self) -> io::Result<()> {
        self.0.sync().await
    }
}

/// Whether the council with this genesis has made the encoded decision, in its first epoch.
pub fn is_first_decision_of(genesis: &Members, content: &[u8]) -> bool {
    read(content).is_some_and(|decision| genesis.after(&decision).is_ok())
}

/// Whether the archive's first decision is intact, and that of another council.
pub(crate) async fn is_foreign<D: Disk>(archive: &Archive<D>, genesis: &Members) -> bool {
    let first = archive.get(1).await.ok().flatten();
    first.is_some_and(|content| !is_first_decision_of(genesis, &content))
}

/// The record with which an empty log goes on after the archive's last decision. Returns `None` if
/// the archive is empty, or cannot prove that decision.
pub(crate) async fn checkpoint<D: Disk>(archive: &Archive<D>, genesis: &Members) -> Option<Record> {
    let last = archive.last();
    if last == 0 {
        return None;
    }

    let epochs = archive.epochs().await.unwrap_or_default();
    let epochs = epochs.iter().filter_map(|content| read(content));
    let mut epochs: BTreeMap<u64, Decision> =
        epochs.map(|it| (it.certificate.height, it)).collect();

    let first = last.saturating_sub(History::HEIGHTS) + 1;
    let earlier: Vec<u64> = epochs.range(..first).map(|(height, _decision)| *height).collect();
    let mut history = History::new(genesis.clone());
    for height in earlier.into_iter().chain(first..=last) {
        let archived = archive.get(height).await.ok().flatten();
        if let Some(decision) = archived.as_deref().and_then(read).or(epochs.remove(&height)) {
            history.push(decision);
        }
    }
    history.checkpoint_after(last)
}
