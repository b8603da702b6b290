//! A cache of the latest member list. The file `members` is a CRC-32, then the opaque list.
//!
//! The log also has the list. But a starting node knows its log only up to its last saved commit
//! mark, which may be old, and must reach the current members to learn more. No guarantee depends
//! on the cache, so a missing or corrupt file is ignored.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_types::{Disk, DiskFile};

use crate::atomic_file::{open_if_exists, write_atomic};
use crate::disk_error::{DiskError, failed};

const FILE: &str = "members";
const TEMPORARY: &str = "members.tmp";
/// Far more than 64 members of 300 bytes need.
const FILE_BYTES_MAX: usize = 256 << 10;

/// Replaces the cached list.
pub async fn save_members<D: Disk>(disk: &D, list: Bytes) -> Result<(), DiskError> {
    let mut sum = BytesMut::new();
    sum.put_u32_le(crc32fast::hash(&list));
    write_atomic(disk, TEMPORARY, ("", FILE), [sum.freeze(), list]).await
}

/// Reads the cached list. Returns `None` if it is missing or corrupt.
pub async fn load_members<D: Disk>(disk: &D) -> Result<Option<Bytes>, DiskError> {
    let Some(file) = open_if_exists(disk, FILE).await? else { return Ok(None) };
    let mut bytes = file.read_at(0, FILE_BYTES_MAX).await.map_err(failed("read", FILE))?;
    if bytes.len() < 4 {
        return Ok(None);
    }
    let sum = bytes.split_to(4);
    let valid = crc32fast::hash(&bytes).to_le_bytes() == sum[..];
    if !valid {
        tracing::warn!("`members` is corrupt; dialling the members in the config file instead");
    }
    Ok(valid.then_some(bytes))
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::MemoryDisk;

    #[test]
    fn member_list_round_trips_and_corrupt_file_is_ignored() {
        SimRuntime::with_seed(1).block_on(async {
            let mut disk = MemoryDisk::new();
            assert_eq!(load_members(&disk).await.expect("valid"), None);
            for list in ["one", "", "another"] {
                save_members(&disk, Bytes::from(list)).await.expect("stored");
                disk = disk.crash();
                let kept = load_members(&disk).await.expect("valid");
                assert_eq!(kept, Some(Bytes::from(list)));
            }
            disk.tamper(FILE, |bytes| bytes[5] ^= 1);
            assert_eq!(load_members(&disk).await.expect("readable"), None);
        });
    }
}
