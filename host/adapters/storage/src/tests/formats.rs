//! Tests of the formats and limits of snapshots, blobs and the small state files.

use bytes::Bytes;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Digest, Disk, DiskFile, Generation, GroupId, Index, NodeId, OpenMode, Term};

use super::sim;
use crate::{
    BlobError, Blobs, ClaimVerdict, DataDir, DataDirError, DirectoryId, Identity, MemoryDisk,
    SnapshotError, SnapshotMeta, Snapshots, VoterClaim, VoterDirectories, load_members,
};

/// The format is published, so later releases must read these bytes.
#[test]
fn snapshot_file_matches_specification() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        let membership = Bytes::from_static(b"voters at 7");
        let meta = SnapshotMeta { index: Index(7), term: Term(4), membership };
        let body: Bytes = (0..10).collect();
        snapshots.write(GroupId(2), meta, body).await.expect("written");
        let [path] = disk.paths().try_into().expect("one file");
        assert_eq!(path, "snapshots/g2-00000000000000000007-00000000000000000004.snap");
        let content = disk.bytes(&path).expect("exists");
        // The expected values come from an independent implementation.
        assert_eq!((content.len(), crc32fast::hash(&content)), (81, 0xd9ac_a1f1));

        let renamed = path.replace("07-", "08-");
        disk.rename(&path, &renamed).await.expect("renamed");
        let rejected = snapshots.latest(GroupId(2)).await;
        assert!(matches!(rejected, Err(SnapshotError::Corrupt { offset: 0, .. })), "{rejected:?}");
    });
}

#[test]
fn blob_size_limit_is_exact() {
    sim(async {
        let blobs = Blobs::open(MemoryDisk::new()).await.expect("opens");
        let limit = usize::try_from(BLOB_BYTES_MAX).expect("64 MiB");
        let larger = Bytes::from(vec![0; limit + 1]);
        let largest = larger.slice(1..);
        let digest = Digest::of(&largest);
        blobs.put(digest, largest.clone()).await.expect("stored");
        assert_eq!(blobs.get(digest).await.expect("valid"), Some(largest));
        let rejected = blobs.put(Digest::of(&larger), larger).await.expect_err("rejected");
        assert!(
            matches!(rejected, BlobError::TooLarge { .. }) && !rejected.is_full(),
            "{rejected}"
        );
    });
}

#[test]
fn disk_error_is_not_reported_as_absence() {
    sim(async {
        let disk = MemoryDisk::new();
        let blobs = Blobs::open(disk.clone()).await.expect("opens");
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        let digest = Digest::of(b"x");
        assert!(
            !blobs.has(digest).await.expect("readable")
                && !blobs.remove(digest).await.expect("readable")
        );
        // The crash invalidates all existing handles.
        drop(disk.crash());
        assert!(matches!(blobs.has(digest).await, Err(BlobError::Disk(_))));
        assert!(matches!(blobs.get(digest).await, Err(BlobError::Disk(_))));
        assert!(matches!(blobs.remove(digest).await, Err(BlobError::Disk(_))));
        assert!(matches!(snapshots.latest(GroupId(0)).await, Err(SnapshotError::Disk(_))));
        assert!(load_members(&disk).await.is_err());
        assert!(matches!(DataDir::read(&disk).await, Err(DataDirError::Disk(_))));
    });
}

#[test]
fn directory_id_needs_32_hex_digits() {
    sim(async {
        let disk = MemoryDisk::new();
        let identity = Identity {
            cluster: "harbour".to_owned(),
            node: NodeId(3),
            peer: "12D3KooWabc".to_owned(),
            directory: DirectoryId([0xab; 16]),
            generation: Some(Generation::FIRST),
        };
        DataDir::open_or_create(&disk, identity.clone()).await.expect("an empty directory");
        let text = String::from_utf8(disk.bytes("identity").expect("exists")).expect("text");
        let (lines, _sum) = text.split_once("checksum").expect("checksum line");
        let whole = "ab".repeat(16);
        for other in [&whole[1..], &*format!("{whole}a"), &*format!("+{}", &whole[1..]), ""] {
            let lines = lines.replace(&whole, other);
            let sum = crc32fast::hash(lines.as_bytes());
            let file = disk.open("identity", OpenMode::Existing).await.expect("exists");
            file.set_len(0).await.expect("emptied");
            let text = format!("{lines}checksum {sum:08x}\n");
            file.write_at(0, text.into()).await.expect("written");
            let rejected = DataDir::read(&disk).await;
            assert!(matches!(rejected, Err(DataDirError::Corrupt { .. })), "{other}: {rejected:?}");
        }
    });
}

#[test]
fn unchanged_claim_needs_no_sync() {
    sim(async {
        let disk = MemoryDisk::new();
        let mut directories = VoterDirectories::open(disk.clone()).await.expect("opens");
        let claim = VoterClaim {
            directory: DirectoryId([1; 16]),
            boot_count: 3,
            boot_id: 7,
            position: 100,
        };
        directories.check_and_record(NodeId(2), claim).await.expect("written");
        let syncs = disk.syncs();
        assert_eq!(
            directories.check_and_record(NodeId(2), claim).await.expect("known"),
            ClaimVerdict::Valid
        );
        directories.flush().await.expect("no change");
        assert_eq!(disk.syncs(), syncs);
    });
}
