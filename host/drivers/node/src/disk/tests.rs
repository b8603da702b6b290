//! Tests that `FileDisk` follows the `Disk` contract and can hold the log, snapshots and blobs.

use openraft_rt_tokio::TokioRuntime;
use quorate_storage::{Blobs, DirectoryId, Log, LogOptions, Record, Snapshots};
use quorate_types::{Digest, Faults, GroupId, Index, Term};
use tempfile::TempDir;

use super::*;

fn fresh() -> (TempDir, FileDisk) {
    let dir = TempDir::new().expect("a temporary directory");
    let disk = FileDisk::open(&dir.path().join("data")).expect("opens");
    (dir, disk)
}

#[tokio::test]
async fn reads_return_written_bytes_and_stop_at_end() {
    let (_dir, disk) = fresh();
    let file = disk.open("a.bin", OpenMode::New).await.expect("new");
    file.write_at(3, Bytes::from_static(b"abc")).await.expect("written");
    file.write_and_sync(6, Bytes::from_static(b"def")).await.expect("written");
    assert_eq!(file.read_at(0, 100).await.expect("read")[..], b"\0\0\0abcdef"[..]);
    assert_eq!(file.read_at(8, 1).await.expect("read")[..], b"f"[..]);
    assert!(file.read_at(9, 10).await.expect("read").is_empty());
    assert!(file.read_at(u64::MAX, 10).await.expect("read").is_empty());
    assert_eq!(file.len().await.expect("length"), 9);
}

#[tokio::test]
async fn set_len_zero_fills_and_truncates() {
    let (_dir, disk) = fresh();
    let file = disk.open("a.bin", OpenMode::Any).await.expect("any");
    let size = 2 * u64::try_from(ZEROES_BYTES).expect("fits") + 5;
    file.set_len(size).await.expect("grown");
    file.sync().await.expect("synced");
    let bytes = file.read_at(0, usize::MAX).await.expect("read");
    assert!(bytes.len() == 2 * ZEROES_BYTES + 5 && bytes.iter().all(|byte| *byte == 0));
    file.set_len(4).await.expect("cut");
    assert_eq!(file.len().await.expect("length"), 4);
}

#[tokio::test]
async fn open_modes_and_directory_operations() {
    let (_dir, disk) = fresh();
    let absent = disk.open("x", OpenMode::Existing).await.expect_err("absent");
    assert_eq!(absent.kind(), io::ErrorKind::NotFound);
    drop(disk.open("x", OpenMode::New).await.expect("new"));
    let present = disk.open("x", OpenMode::New).await.expect_err("present");
    assert_eq!(present.kind(), io::ErrorKind::AlreadyExists);
    disk.create_dir("deep/er").await.expect("made");
    assert!(disk.list("deep").await.expect("listed").is_empty(), "folders are not files");
    assert!(disk.list("nowhere").await.expect("listed").is_empty());
    disk.rename("x", "deep/y").await.expect("renamed");
    drop(disk.open("deep/a", OpenMode::New).await.expect("new"));
    for dir in ["deep", ""] {
        disk.sync_dir(dir).await.expect("synced");
    }
    assert_eq!(disk.list("deep").await.expect("listed"), ["a", "y"]);
    disk.remove("deep/y").await.expect("removed");
    let gone = disk.remove("deep/y").await.expect_err("gone");
    assert_eq!(gone.kind(), io::ErrorKind::NotFound);
}

#[tokio::test]
async fn paths_cannot_escape_root() {
    let (dir, disk) = fresh();
    std::fs::write(dir.path().join("secret"), "x").expect("written");
    for path in ["../secret", "/etc/passwd", "a/../../secret", "a//b", "./a", "a\\b", "a\0", "a/"] {
        let refused = disk.open(path, OpenMode::Any).await.expect_err(path);
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput, "{path}");
        let refused = disk.remove(path).await.expect_err(path);
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput, "{path}");
        let refused = disk.rename("a", path).await.expect_err(path);
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput, "{path}");
    }
    assert!(dir.path().join("secret").exists());
}

#[tokio::test]
async fn directory_lock_is_exclusive() {
    let (dir, disk) = fresh();
    let root = dir.path().join("data");
    let refused = FileDisk::open(&root).expect_err("in use");
    assert!(matches!(&refused, FileDiskError::InUse { root: named } if *named == root));
    let file = disk.open("a", OpenMode::New).await.expect("new");
    drop(disk);
    assert!(FileDisk::open(&root).is_err(), "an open file keeps the directory");
    drop(file);
    // The threads release the lock asynchronously, so poll for it.
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while let Err(error) = FileDisk::open(&root) {
        assert!(std::time::Instant::now() < deadline, "still locked: {error}");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn failed_sync_blocks_all_writes() {
    let (_dir, disk) = fresh();
    let file = disk.open("a", OpenMode::New).await.expect("new");
    file.write_and_sync(0, Bytes::from_static(b"kept")).await.expect("durable");
    let unopened = disk.sync_dir("nowhere").await.expect_err("no such folder");
    assert_eq!((unopened.kind(), disk.failure()), (io::ErrorKind::NotFound, None));
    let failed = disk.0.guard.sync(|| Err(Errno::NOSPC.into())).expect_err("a failed sync");
    assert_eq!(failed.kind(), io::ErrorKind::Other, "a failed sync is never a full disk");
    for refused in [
        file.write_at(0, Bytes::from_static(b"lost")).await,
        file.sync().await,
        file.write_and_sync(4, Bytes::from_static(b"lost")).await,
        file.set_len(1).await,
        disk.rename("a", "b").await,
        disk.remove("a").await,
        disk.sync_dir("").await,
    ] {
        let message = refused.expect_err("writes are blocked").to_string();
        assert!(message.contains("sync failed"), "{message}");
    }
    assert_eq!(file.read_at(0, 10).await.expect("read")[..], b"kept"[..]);
    assert!(disk.failure().is_some_and(|reason| reason.contains("data")), "{:?}", disk.failure());
}

#[tokio::test]
async fn files_are_owner_only() {
    use std::os::unix::fs::PermissionsExt as _;
    let (dir, disk) = fresh();
    drop(disk.open("a", OpenMode::New).await.expect("new"));
    let mode = |path: &Path| std::fs::metadata(path).expect("exists").permissions().mode() & 0o777;
    let root = dir.path().join("data");
    assert_eq!((mode(&root), mode(&root.join("a"))), (0o700, 0o600));
}

#[tokio::test]
async fn read_only_disk_rejects_writes() {
    let (dir, disk) = fresh();
    let root = dir.path().join("data");
    let file = disk.open("a", OpenMode::New).await.expect("new");
    file.write_and_sync(0, Bytes::from_static(b"kept")).await.expect("durable");
    assert!(matches!(FileDisk::open_to_read(&root), Err(FileDiskError::InUse { .. })));
    drop((file, disk));
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    let disk = loop {
        match FileDisk::open_to_read(&root) {
            Ok(disk) => break disk,
            Err(error) => assert!(std::time::Instant::now() < deadline, "still locked: {error}"),
        }
        tokio::task::yield_now().await;
    };
    let file = disk.open("a", OpenMode::Any).await.expect("exists");
    assert_eq!(file.read_at(0, 10).await.expect("read")[..], b"kept"[..]);
    for refused in [
        file.write_at(0, Bytes::from_static(b"x")).await,
        file.set_len(0).await,
        file.sync().await,
        disk.create_dir("new").await,
        disk.remove("a").await,
        disk.sync_dir("").await,
    ] {
        let kind = refused.expect_err("read-only").kind();
        assert_eq!(kind, io::ErrorKind::ReadOnlyFilesystem);
    }
    assert!(disk.open("b", OpenMode::New).await.is_err());
    assert!(FileDisk::open_to_read(&dir.path().join("nowhere")).is_err());
    assert!(!dir.path().join("nowhere").exists());
}

type FileLog = Log<TokioRuntime, FileDisk>;

fn options() -> LogOptions {
    LogOptions { segment_bytes: 64 << 10, ..LogOptions::new(DirectoryId([5; 16])) }
}

async fn open_log(disk: &FileDisk) -> FileLog {
    Log::open(disk.clone(), options(), &Faults::none()).await.expect("opens").0
}

#[tokio::test]
async fn log_rolls_recycles_and_reopens() {
    const GROUP: GroupId = GroupId(0);
    let (_dir, disk) = fresh();
    let log = open_log(&disk).await;
    for index in 1..=2_000_u64 {
        let payload = Bytes::from(vec![u8::try_from(index % 251).expect("fits"); 300]);
        let record = Record { index: Index(index), term: Term(1), payload };
        let (durable, waits) = tokio::sync::oneshot::channel();
        let done = move |result| drop(durable.send(result));
        log.append(GROUP, vec![record], done).expect("accepted");
        if index % 100 == 0 {
            log.purge_upto(GROUP, Index(index - 50), Term(1), drop).expect("accepted");
        }
        waits.await.expect("notified").expect("durable");
    }
    log.close().await.expect("closed");
    let files = disk.list("log").await.expect("listed");
    assert!(files.len() <= 8, "680 KiB went through segments of 64 KiB: {files:?}");
    drop(log);
    let log = open_log(&disk).await;
    assert_eq!(log.last(GROUP), Some((Index(2_000), Term(1))));
    let live = log.read(GROUP, Index(0)..Index(u64::MAX));
    assert_eq!(live.first().map(|record| record.index), Some(Index(1_951)));
    assert!(live.iter().all(|record| u64::from(record.payload[0]) == record.index.0 % 251));
}

#[tokio::test]
async fn blobs_and_snapshots_survive_reopen() {
    let (_dir, disk) = fresh();
    let content = Bytes::from(vec![3; 3 << 20]);
    let digest = Digest::of(&content);
    let blobs = Blobs::open(disk.clone()).await.expect("opens");
    blobs.put(digest, content.clone()).await.expect("stored");
    let blobs = Blobs::open(disk.clone()).await.expect("opens");
    assert_eq!(blobs.get(digest).await.expect("valid"), Some(content.clone()));
    assert_eq!(blobs.list().await.expect("listed"), [digest]);
    let membership = Bytes::from_static(b"voters");
    let meta = quorate_storage::SnapshotMeta { index: Index(4), term: Term(2), membership };
    let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
    snapshots.write(GroupId(1), meta.clone(), content.clone()).await.expect("written");
    let snapshots = Snapshots::open(disk).await.expect("opens");
    assert_eq!(snapshots.latest(GroupId(1)).await.expect("valid"), Some((meta, content)));
}

#[tokio::test]
async fn open_waits_for_a_descriptor() {
    let (_dir, disk) = fresh();
    let errors = Arc::new(parking_lot::Mutex::new(vec![Errno::MFILE, Errno::NFILE]));
    let left = Arc::clone(&errors);
    let open = move || left.lock().pop().map_or(Ok(()), |errno| Err(errno.into()));
    disk.run_with_descriptor(open).await.expect("the third attempt succeeds");
    assert!(errors.lock().is_empty() && disk.failure().is_none());
}

#[tokio::test]
async fn open_blob_files_are_bounded_and_leave_the_log_alone() {
    let (_dir, disk) = fresh();
    disk.create_dir("blobs").await.expect("made");
    let mut files = Vec::new();
    for _ in 0..BLOB_FILES_MAX {
        files.push(disk.open("blobs/a", OpenMode::Any).await.expect("within the limit"));
    }
    let mut surplus = std::pin::pin!(disk.open("blobs/a", OpenMode::Any));
    let early = tokio::time::timeout(DESCRIPTOR_RETRY, &mut surplus).await;
    assert!(early.is_err(), "the surplus file waits");
    disk.open("log", OpenMode::Any).await.expect("other files do not wait");
    files.pop();
    surplus.await.expect("a file was closed");
}
