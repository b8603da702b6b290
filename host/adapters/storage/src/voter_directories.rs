//! This node's record of each voter's data directory, boot count and log position. A voter that
//! lost its directory, or restarted from an old copy, has forgotten its votes and acknowledgements.
//! It cannot detect that itself, but the peers that saw its earlier claims can.
//!
//! The file `directories` is text: one `NODE DIRECTORY BOOT_COUNT BOOT_ID POSITION` per line,
//! sorted by node, then the checksum of those lines. A node's directory never changes, because node
//! IDs are not reused; boot count and position only grow. A new directory or boot is durable before
//! it is accepted. A new position stays in memory until the next such write or
//! [`flush`](VoterDirectories::flush), because an outdated position never rejects a valid node.

use std::collections::BTreeMap;

use quorate_types::{Disk, DiskFile, Faults, NodeId};

use crate::atomic_file::{open_if_exists, verify_checksum, with_checksum, write_atomic};
use crate::data_dir::{DirectoryId, directory_id};
use crate::disk_error::{DiskError, failed};

const FILE: &str = "directories";
const TEMPORARY: &str = "directories.tmp";

/// An error from loading the `directories` file.
#[derive(Debug, thiserror::Error)]
pub enum VoterDirectoriesError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file is corrupt.
    #[error(
        "`directories` is corrupt: {reason}. Restore it from a copy; without it, this node cannot \
         detect a voter that lost its data directory"
    )]
    Corrupt {
        /// The check that failed.
        reason: &'static str,
    },
}

/// A voter's claim about its data directory in one boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterClaim {
    /// The directory's ID.
    pub directory: DirectoryId,
    /// The directory's boot count, from 1.
    pub boot_count: u64,
    /// Random per boot. Distinguishes two processes that run on copies of one directory.
    pub boot_id: u64,
    /// The end of the durable log, as reported by [`LogCounts::position`](crate::LogCounts).
    pub position: u64,
}

/// The result of checking a voter's claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimVerdict {
    /// The claim is consistent with the voter's earlier claims.
    Valid,
    /// The voter used another directory before.
    OtherDirectory,
    /// The boot count or log position went back: an old copy, or a disk that lost synced writes.
    Stale,
    /// Another process has the same directory and boot count, so one of them runs on a copy.
    Duplicate,
    /// The voter belongs to an earlier cluster generation, whose votes and data no longer count.
    OtherGeneration,
}

/// The latest accepted claim of each voter.
#[derive(Debug)]
pub struct VoterDirectories<D> {
    disk: D,
    known: BTreeMap<NodeId, VoterClaim>,
    /// Whether a position has changed since the last write.
    dirty: bool,
    /// Injected bug: accept any directory in place of the known one.
    accept_any_directory: bool,
}

impl<D: Disk> VoterDirectories<D> {
    /// The disk that holds the file.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Loads the claims. A new data directory has none.
    pub async fn open(disk: D) -> Result<Self, VoterDirectoriesError> {
        let known = match open_if_exists(&disk, FILE).await? {
            None => BTreeMap::new(),
            Some(file) => {
                // The file has no size limit: it grows by one line for each node ID ever used.
                let len = file.len().await.map_err(failed("read", FILE))?;
                let len = usize::try_from(len).unwrap_or(usize::MAX);
                let bytes = file.read_at(0, len).await.map_err(failed("read", FILE))?;
                parse(&bytes).map_err(|reason| VoterDirectoriesError::Corrupt { reason })?
            }
        };
        Ok(Self { disk, known, dirty: false, accept_any_directory: false })
    }

    /// Enables the injected bugs that apply here.
    pub fn with_faults(self, faults: &Faults) -> Self {
        Self { accept_any_directory: faults.injected().wiped_returns, ..self }
    }

    /// The latest accepted claim of `node`.
    pub fn get(&self, node: NodeId) -> Option<VoterClaim> {
        self.known.get(&node).copied()
    }

    /// Checks `claim` without recording it.
    pub fn check(&self, node: NodeId, claim: &VoterClaim) -> ClaimVerdict {
        let Some(known) = self.get(node) else { return ClaimVerdict::Valid };
        if claim.directory != known.directory {
            if self.accept_any_directory {
                ClaimVerdict::Valid
            } else {
                ClaimVerdict::OtherDirectory
            }
        } else if claim.boot_id == known.boot_id && claim.boot_count == known.boot_count {
            ClaimVerdict::Valid
        } else if claim.boot_count < known.boot_count || claim.position < known.position {
            ClaimVerdict::Stale
        } else if claim.boot_count == known.boot_count {
            ClaimVerdict::Duplicate
        } else {
            ClaimVerdict::Valid
        }
    }

    /// Checks `claim` and records it if valid. A new directory or boot is recorded durably.
    pub async fn check_and_record(
        &mut self,
        node: NodeId,
        claim: VoterClaim,
    ) -> Result<ClaimVerdict, DiskError> {
        let verdict = self.check(node, &claim);
        if verdict != ClaimVerdict::Valid {
            return Ok(verdict);
        }
        match self.get(node).filter(|known| known.boot_id == claim.boot_id) {
            Some(known) => {
                let position = known.position.max(claim.position);
                self.dirty |= position > known.position;
                self.known.insert(node, VoterClaim { position, ..known });
            }
            None => {
                let mut known = self.known.clone();
                known.insert(node, claim);
                self.write(known).await?;
            }
        }
        Ok(verdict)
    }

    /// Writes the file if any position has changed since the last write.
    pub async fn flush(&mut self) -> Result<(), DiskError> {
        if self.dirty { self.write(self.known.clone()).await } else { Ok(()) }
    }

    async fn write(&mut self, known: BTreeMap<NodeId, VoterClaim>) -> Result<(), DiskError> {
        let text = with_checksum(write(&known));
        write_atomic(&self.disk, TEMPORARY, ("", FILE), [text.into()]).await?;
        self.known = known;
        self.dirty = false;
        Ok(())
    }
}

fn write(known: &BTreeMap<NodeId, VoterClaim>) -> String {
    let line = |(node, claim): (&NodeId, &VoterClaim)| {
        let VoterClaim { directory, boot_count, boot_id, position } = claim;
        format!("{node} {directory} {boot_count} {boot_id:016x} {position}\n")
    };
    known.iter().map(line).collect()
}

fn parse(bytes: &[u8]) -> Result<BTreeMap<NodeId, VoterClaim>, &'static str> {
    let lines = verify_checksum(bytes)?;
    let entry = |line: &str| {
        let mut fields = line.split(' ');
        let node = fields.next()?.parse().ok()?;
        let claim = VoterClaim {
            directory: directory_id(fields.next()?)?,
            boot_count: fields.next()?.parse().ok()?,
            boot_id: u64::from_str_radix(fields.next()?, 16).ok()?,
            position: fields.next()?.parse().ok()?,
        };
        fields.next().is_none().then_some((node, claim))
    };
    lines.lines().map(|line| entry(line).ok_or("malformed line")).collect()
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::MemoryDisk;

    const ONE: DirectoryId = DirectoryId([1; 16]);
    const OTHER: DirectoryId = DirectoryId([2; 16]);
    const FIRST: VoterClaim =
        VoterClaim { directory: ONE, boot_count: 3, boot_id: 7, position: 100 };

    fn settle(disk: &MemoryDisk, node: u64, claim: VoterClaim) -> ClaimVerdict {
        SimRuntime::with_seed(1).block_on(async {
            let mut directories = VoterDirectories::open(disk.clone()).await.expect("opens");
            directories.check_and_record(NodeId(node), claim).await.expect("written")
        })
    }

    #[test]
    fn claims_survive_crash() {
        let disk = MemoryDisk::new();
        assert_eq!(settle(&disk, 2, FIRST), ClaimVerdict::Valid);
        let disk = disk.crash();
        for (claim, verdict) in [
            (FIRST, ClaimVerdict::Valid),
            (VoterClaim { position: 90, ..FIRST }, ClaimVerdict::Valid),
            (VoterClaim { directory: OTHER, ..FIRST }, ClaimVerdict::OtherDirectory),
            (VoterClaim { boot_id: 8, position: 200, ..FIRST }, ClaimVerdict::Duplicate),
            (VoterClaim { boot_count: 2, boot_id: 8, position: 200, ..FIRST }, ClaimVerdict::Stale),
            (VoterClaim { boot_count: 4, boot_id: 8, position: 99, ..FIRST }, ClaimVerdict::Stale),
            (VoterClaim { boot_count: 9, boot_id: 8, position: 0, ..FIRST }, ClaimVerdict::Stale),
        ] {
            assert_eq!(settle(&disk, 2, claim), verdict, "{claim:?}");
        }
        assert_eq!(settle(&disk, 3, VoterClaim { directory: OTHER, ..FIRST }), ClaimVerdict::Valid);
        assert_eq!(
            settle(&disk, 2, VoterClaim { boot_count: 4, boot_id: 9, ..FIRST }),
            ClaimVerdict::Valid
        );
        assert_eq!(
            settle(&disk.crash(), 2, FIRST),
            ClaimVerdict::Stale,
            "superseded by a later boot"
        );
    }

    #[test]
    fn position_applies_immediately_and_is_durable_after_flush() {
        SimRuntime::with_seed(1).block_on(async {
            let disk = MemoryDisk::new();
            let mut directories = VoterDirectories::open(disk.clone()).await.expect("opens");
            let node = NodeId(2);
            directories.check_and_record(node, FIRST).await.expect("written");
            let syncs = disk.syncs();
            let advanced = VoterClaim { position: 500, ..FIRST };
            directories.check_and_record(node, advanced).await.expect("in memory");
            assert_eq!(disk.syncs(), syncs, "a position alone costs no sync");
            let next = VoterClaim { boot_count: 4, boot_id: 8, position: 400, ..FIRST };
            assert_eq!(directories.check(node, &next), ClaimVerdict::Stale);
            directories.flush().await.expect("written");
            directories.flush().await.expect("no change");
            assert_eq!(disk.syncs(), syncs + 1);
            let directories = VoterDirectories::open(disk.crash()).await.expect("valid");
            assert_eq!(directories.get(node).map(|claim| claim.position), Some(500));
        });
    }

    #[test]
    fn number_of_claims_is_unlimited() {
        SimRuntime::with_seed(1).block_on(async {
            let disk = MemoryDisk::new();
            let mut directories = VoterDirectories::open(disk.clone()).await.expect("opens");
            directories.known = (1..=5_000).map(|node| (NodeId(node), FIRST)).collect();
            directories.dirty = true;
            directories.flush().await.expect("written");
            let directories = VoterDirectories::open(disk.crash()).await.expect("valid");
            assert_eq!(
                (directories.get(NodeId(5_000)), directories.known.len()),
                (Some(FIRST), 5_000)
            );
        });
    }

    #[test]
    fn every_bit_flip_is_rejected() {
        let disk = MemoryDisk::new();
        settle(&disk, 2, FIRST);
        let bytes = disk.bytes(FILE).expect("written");
        for bit in 0..bytes.len() * 8 {
            disk.tamper(FILE, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            let opened = SimRuntime::with_seed(1).block_on(VoterDirectories::open(disk.clone()));
            assert!(matches!(opened, Err(VoterDirectoriesError::Corrupt { .. })), "bit {bit}");
            disk.tamper(FILE, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        }
        assert_eq!(settle(&disk, 2, FIRST), ClaimVerdict::Valid);
    }
}
