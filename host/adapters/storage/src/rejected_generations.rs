//! Later cluster generations that this node rejected, because its own generation still had a quorum
//! when they met. The file `disowned` has one generation per line, then the checksum of those
//! lines. Without it, a restarted node could not distinguish a rejected generation from one that
//! has superseded its own.

use std::collections::BTreeSet;

use quorate_types::{Disk, DiskFile, Generation};

use crate::atomic_file::{open_if_exists, verify_checksum, with_checksum, write_atomic};
use crate::disk_error::{DiskError, failed};

const FILE: &str = "disowned";
const TEMPORARY: &str = "disowned.tmp";
/// A line has at most 45 bytes, so this holds over a thousand mistaken recoveries.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Durably records a rejected generation.
pub async fn reject_generation<D: Disk>(disk: &D, generation: Generation) -> Result<(), DiskError> {
    let mut generations = rejected_generations(disk).await?;
    generations.insert(generation);
    let lines: String = generations.iter().map(|generation| format!("{generation}\n")).collect();
    write_atomic(disk, TEMPORARY, ("", FILE), [with_checksum(lines).into()]).await
}

/// Reads the rejected generations. A corrupt file counts as empty.
pub async fn rejected_generations<D: Disk>(disk: &D) -> Result<BTreeSet<Generation>, DiskError> {
    let Some(file) = open_if_exists(disk, FILE).await? else { return Ok(BTreeSet::new()) };
    let bytes = file.read_at(0, FILE_BYTES_MAX).await.map_err(failed("read", FILE))?;
    let lines = verify_checksum(&bytes);
    match lines.map(|lines| lines.lines().map(str::parse::<Generation>).collect::<Result<_, _>>()) {
        Ok(Ok(generations)) => Ok(generations),
        Ok(Err(_)) | Err(_) => {
            tracing::warn!("ignoring the corrupt file `disowned`");
            Ok(BTreeSet::new())
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::MemoryDisk;

    #[test]
    fn rejected_generations_persist_and_corrupt_file_is_ignored() {
        SimRuntime::with_seed(1).block_on(async {
            let mut disk = MemoryDisk::new();
            assert_eq!(rejected_generations(&disk).await.expect("readable"), BTreeSet::new());
            let generations = [
                Generation::FIRST.next(5),
                Generation::FIRST.next(3),
                Generation::FIRST.next(5).next(u128::MAX),
            ];
            for generation in generations {
                reject_generation(&disk, generation).await.expect("stored");
                disk = disk.crash();
            }
            assert_eq!(rejected_generations(&disk).await.expect("readable"), generations.into());
            disk.tamper(FILE, |bytes| bytes[2] ^= 1);
            assert_eq!(rejected_generations(&disk).await.expect("readable"), BTreeSet::new());
        });
    }
}
