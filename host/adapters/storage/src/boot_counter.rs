//! The boot counter of a data directory. The file `life` is text: `life N`, then the checksum of
//! that line. A node increments the counter durably before it contacts any peer, and peers remember
//! the highest count that they have seen ([`VoterDirectories`](crate::VoterDirectories)). So two
//! copies of a directory cannot diverge unnoticed.

use quorate_types::{Disk, DiskFile};

use crate::atomic_file::{open_if_exists, verify_checksum, with_checksum, write_atomic};
use crate::data_dir::REJOIN_HINT;
use crate::disk_error::{DiskError, failed};

const FILE: &str = "life";
const TEMPORARY: &str = "life.tmp";
const FILE_BYTES_MAX: usize = 256;

/// An error from reading or incrementing the boot counter.
#[derive(Debug, thiserror::Error)]
pub enum BootCounterError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file is corrupt.
    #[error("`life` is corrupt: {reason}. Restore it from a copy. Otherwise, {REJOIN_HINT}")]
    Corrupt {
        /// The check that failed.
        reason: &'static str,
    },
}

/// Durably increments the boot count and returns it. The first boot is 1.
pub async fn increment_boot_count<D: Disk>(disk: &D) -> Result<u64, BootCounterError> {
    let boot_count = read_boot_count(disk).await? + 1;
    let text = with_checksum(format!("life {boot_count}\n"));
    write_atomic(disk, TEMPORARY, ("", FILE), [text.into()]).await?;
    Ok(boot_count)
}

/// Reads the boot count, which is 0 for a new directory.
pub async fn read_boot_count<D: Disk>(disk: &D) -> Result<u64, BootCounterError> {
    let Some(file) = open_if_exists(disk, FILE).await? else { return Ok(0) };
    let bytes = file.read_at(0, FILE_BYTES_MAX).await.map_err(failed("read", FILE))?;
    let bad = |reason| BootCounterError::Corrupt { reason };
    let line = verify_checksum(&bytes).map_err(bad)?;
    let number = line.strip_prefix("life ").and_then(|rest| rest.trim_end().parse().ok());
    number.ok_or_else(|| bad("no boot count"))
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::MemoryDisk;

    #[test]
    fn boot_count_increments_across_crashes_and_kills() {
        SimRuntime::with_seed(1).block_on(async {
            let mut disk = MemoryDisk::new();
            for boot_count in 1..=6 {
                assert_eq!(increment_boot_count(&disk).await.expect("incremented"), boot_count);
                disk = if boot_count % 2 == 0 { disk.crash() } else { disk.kill() };
            }
            disk.fail_syncs_after(0);
            assert!(increment_boot_count(&disk).await.is_err());
            let disk = disk.crash();
            assert_eq!(read_boot_count(&disk).await.expect("valid"), 6);
            let length = disk.bytes(FILE).expect("exists").len();
            for bit in 0..length * 8 {
                disk.tamper(FILE, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
                assert!(
                    matches!(read_boot_count(&disk).await, Err(BootCounterError::Corrupt { .. })),
                    "{bit}"
                );
                disk.tamper(FILE, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            }
        });
    }
}
