//! Tests that snapshots survive crashes, replace older ones and are rejected when corrupt.

use openraft_rt::AsyncRuntime;
use quorate_sim_runtime::SimRuntime;

use super::*;
use crate::MemoryDisk;

const GROUP: GroupId = GroupId(2);

fn sim<T>(scenario: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(3).block_on(scenario)
}

fn meta(index: u64) -> SnapshotMeta {
    let membership = Bytes::from(format!("voters at {index}"));
    SnapshotMeta { index: Index(index), term: Term(4), membership }
}

fn body(bytes: usize) -> Bytes {
    (0..bytes).map(|at| u8::try_from(at * 7 % 251).unwrap_or(0)).collect()
}

async fn latest(disk: &MemoryDisk) -> Option<(SnapshotMeta, Bytes)> {
    let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
    snapshots.latest(GROUP).await.expect("valid")
}

#[test]
fn snapshot_survives_crash_at_block_boundaries() {
    sim(async {
        for bytes in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 20 * BLOCK_BYTES + 5] {
            let disk = MemoryDisk::new();
            let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
            snapshots.write(GROUP, meta(9), body(bytes)).await.expect("written");
            assert_eq!(latest(&disk.crash()).await, Some((meta(9), body(bytes))), "{bytes}");
        }
    });
}

#[test]
fn parts_of_any_size_make_one_snapshot_only_when_finished() {
    sim(async {
        let whole = body(20 * BLOCK_BYTES + 5);
        for part_bytes in [1_000, BLOCK_BYTES, 3 * BLOCK_BYTES + 1] {
            let disk = MemoryDisk::new();
            let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
            let writer = snapshots.start_write(GROUP, &meta(9), whole.len()).await;
            let mut writer = writer.expect("started").expect("no later snapshot");
            for part in whole.chunks(part_bytes) {
                writer.append(part).await.expect("written");
            }
            assert_eq!(snapshots.latest(GROUP).await.expect("readable"), None);
            writer.finish().await.expect("finished");
            assert_eq!(latest(&disk.crash()).await, Some((meta(9), whole.clone())));
        }
    });
}

#[test]
fn newest_snapshot_replaces_older_ones() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        for index in [5, 90, 10] {
            snapshots.write(GROUP, meta(index), body(100)).await.expect("written");
        }
        snapshots.write(GroupId(3), meta(200), body(1)).await.expect("written");
        assert_eq!(snapshots.latest(GROUP).await.expect("valid"), Some((meta(90), body(100))));
        assert_eq!(disk.paths().len(), 2, "one per group: {:?}", disk.paths());
    });
}

#[test]
fn unfinished_write_leaves_no_trace() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        snapshots.write(GROUP, meta(1), body(10)).await.expect("written");
        disk.fail_syncs_after(0);
        let failed = snapshots.write(GROUP, meta(2), body(300)).await;
        assert!(matches!(failed, Err(SnapshotError::Disk(DiskError { operation: "sync", .. }))));
        let disk = disk.kill();
        assert_eq!(latest(&disk).await, Some((meta(1), body(10))));
        assert_eq!(disk.paths().len(), 1, "{:?}", disk.paths());
    });
}

#[test]
fn bit_flip_is_rejected_without_fallback() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        snapshots.write(GROUP, meta(7), body(300)).await.expect("written");
        let path = disk.paths().pop().expect("non-empty");
        let bytes = disk.bytes(&path).expect("exists").len();
        for at in 0..bytes {
            disk.tamper(&path, |bytes| bytes[at] ^= 0x10);
            let rejected = snapshots.latest(GROUP).await;
            assert!(matches!(rejected, Err(SnapshotError::Corrupt { .. })), "byte {at}");
            disk.tamper(&path, |bytes| bytes[at] ^= 0x10);
        }
        disk.tamper(&path, |content| content.truncate(bytes - 1));
        assert!(snapshots.latest(GROUP).await.is_err(), "cut");
    });
}

#[test]
fn block_from_other_snapshot_or_offset_is_rejected() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        snapshots.write(GROUP, meta(70), body(4 * BLOCK_BYTES)).await.expect("written");
        let path = disk.paths().pop().expect("non-empty");
        let older = disk.bytes(&path).expect("exists");
        let text = body(4 * BLOCK_BYTES + 1).slice(1..);
        snapshots.write(GROUP, meta(80), text.clone()).await.expect("written");
        let path = disk.paths().pop().expect("non-empty");
        let newer = disk.bytes(&path).expect("exists");
        let first = HEADER_BYTES + meta(80).membership.len() + CHECKSUM_BYTES;
        let block = |number: usize| {
            let at = first + number * (BLOCK_BYTES + CHECKSUM_BYTES);
            at..at + BLOCK_BYTES + CHECKSUM_BYTES
        };
        for (from, source, to) in [(1, &older, 1), (1, &newer, 2), (3, &newer, 0)] {
            let part = source[block(from)].to_vec();
            disk.tamper(&path, |bytes| bytes[block(to)].copy_from_slice(&part));
            let rejected = snapshots.latest(GROUP).await;
            assert!(
                matches!(&rejected, Err(SnapshotError::Corrupt { offset, .. }) if *offset == block(to).start),
                "{rejected:?}"
            );
            disk.tamper(&path, |bytes| bytes.copy_from_slice(&newer));
        }
        assert_eq!(snapshots.latest(GROUP).await.expect("valid"), Some((meta(80), text)));
    });
}

#[test]
fn full_disk_keeps_previous_snapshot_and_frees_space() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        snapshots.write(GROUP, meta(1), body(10)).await.expect("written");
        disk.fill_after(BLOCK_BYTES + 100);
        let rejected = snapshots.write(GROUP, meta(2), body(3 * BLOCK_BYTES)).await;
        assert!(rejected.is_err_and(|error| error.is_full()));
        assert_eq!(disk.paths().len(), 1, "{:?}", disk.paths());
        assert_eq!(latest(&disk.kill()).await, Some((meta(1), body(10))));
        disk.free_up();
        let snapshots = Snapshots::open(disk.kill()).await.expect("opens");
        snapshots.write(GROUP, meta(2), body(3 * BLOCK_BYTES)).await.expect("space was freed");
    });
}

async fn put(disk: &MemoryDisk, path: &str, content: &[u8]) {
    let file = disk.open(path, quorate_types::OpenMode::Any).await.expect("opens");
    file.write_and_sync(0, Bytes::copy_from_slice(content)).await.expect("durable");
    disk.sync_dir(DIR).await.expect("durable");
}

#[test]
fn read_only_store_lists_snapshots_without_changes() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        snapshots.write(GROUP, meta(7), body(300)).await.expect("written");
        snapshots.write(GroupId(3), meta(70), body(BLOCK_BYTES)).await.expect("written");
        for invalid_name in
            ["g2-8.snap", "g2-8-x.snap", "g2-8-4-1.snap", "x-8-4.snap", "9.tmp", "g2"]
        {
            put(&disk, &format!("{DIR}/{invalid_name}"), b"").await;
        }
        let before = disk.paths();
        let read_only = Snapshots::open_read_only(disk.clone());
        let files = read_only.list().await.expect("listed");
        let names: Vec<_> = files.iter().map(|file| (file.group, file.index, file.term)).collect();
        assert_eq!(names, [(GROUP, Index(7), Term(4)), (GroupId(3), Index(70), Term(4))]);
        for (file, (meta, body)) in
            files.iter().zip([(meta(7), body(300)), (meta(70), body(BLOCK_BYTES))])
        {
            let bytes = disk.bytes(&file.file).expect("exists").len();
            assert_eq!(usize::try_from(file.bytes), Ok(bytes));
            assert_eq!(read_only.read_file(file).await.expect("valid"), Some((meta, body)));
        }
        assert_eq!(disk.paths(), before);
        disk.remove(&files[0].file).await.expect("removed");
        assert_eq!(
            read_only.read_file(&files[0]).await.expect("readable"),
            None,
            "removed since the listing"
        );
    });
}

#[test]
fn remove_corrupt_keeps_valid_and_newer_formats() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        snapshots.write(GROUP, meta(7), body(300)).await.expect("written");
        let [valid] = disk.paths().try_into().expect("non-empty");
        let content = disk.bytes(&valid).expect("exists");
        let damaged = format!("{DIR}/{}", name_of(GROUP, Index(8), Term(4)));
        put(&disk, &damaged, &content[1..]).await;
        assert!(snapshots.latest(GROUP).await.is_err());
        snapshots.remove_corrupt(GROUP).await.expect("discarded");
        let disk = disk.crash();
        assert_eq!(disk.paths(), [valid]);
        assert_eq!(latest(&disk).await, Some((meta(7), body(300))));

        // A snapshot from a newer release is not corrupt.
        let mut newer = encode_header(GROUP, &meta(9), 0).to_vec();
        newer[8] = 3;
        let sum = crc32fast::hash(&newer[..HEADER_BYTES - CHECKSUM_BYTES]).to_le_bytes();
        newer[HEADER_BYTES - CHECKSUM_BYTES..].copy_from_slice(&sum);
        put(&disk, &format!("{DIR}/{}", name_of(GROUP, Index(9), Term(4))), &newer).await;
        let snapshots = Snapshots::open_read_only(disk.clone());
        for rejected in [
            snapshots.remove_corrupt(GROUP).await.expect_err("rejected"),
            snapshots.latest(GROUP).await.expect_err("rejected"),
        ] {
            assert!(
                matches!(rejected, SnapshotError::Format { found: 3, known: 2, .. }),
                "{rejected}"
            );
            assert!(!rejected.is_full());
        }
        assert_eq!(disk.paths().len(), 2);
    });
}

#[test]
fn find_corrupt_reports_latest_snapshot_per_group() {
    sim(async {
        let disk = MemoryDisk::new();
        let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
        for (group, index) in [(GroupId(1), 5), (GROUP, 9)] {
            snapshots.write(group, meta(index), body(100)).await.expect("written");
        }
        disk.tamper(&snapshots.list().await.expect("listed")[1].file, |bytes| bytes[90] ^= 1);
        let damaged = snapshots.find_corrupt().await.expect("read");
        let named: Vec<_> = damaged.iter().map(|lost| (lost.group, lost.index)).collect();
        assert_eq!(named, [(GROUP, Index(9))]);
    });
}

#[test]
fn snapshot_contradicts_entries_with_conflicting_terms() {
    let entry = |index, term| Record { index: Index(index), term: Term(term), payload: body(0) };
    let by_term = |index| [3, 4, 5].map(|term| meta(9).contradicts(&entry(index, term)));
    assert_eq!([8, 9, 10].map(by_term), [[false, false, true], [true, false, true], [false; 3]]);
}
