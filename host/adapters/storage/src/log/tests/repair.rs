//! Tests that a corrupt log is reported and then replaced atomically.

use super::salvage::{GroupContents, ReadableGroup, Salvage};
use super::segments::path_of;
use super::*;

const BODY: &str = "an entry of some length that fills segments of four kilobytes in a while";

/// Builds a log of several segments and flips a bit in the third.
async fn corrupt_log() -> (MemoryDisk, OpenError) {
    let disk = MemoryDisk::new();
    let log = open(&disk).await;
    vote(&log, B, "b's vote").await;
    for index in 1..=200 {
        append(&log, A, record(index, 1 + index / 100, BODY)).await;
    }
    vote(&log, A, "a's vote").await;
    let disk = disk.crash();
    disk.tamper(&path_of(3), |bytes| bytes[1_000] ^= 1);
    let error = open_error(&disk).await;
    assert!(matches!(error, OpenError::Corrupt { .. }), "{error}");
    (disk, error)
}

async fn salvage_of(disk: &MemoryDisk, error: OpenError) -> Salvage {
    Salvage::scan(disk, &options(4096), error).await.expect("readable").expect("repairable")
}

/// Another voter's data.
fn contents() -> BTreeMap<GroupId, GroupContents> {
    let vote = Some(Bytes::from_static(b"a higher term"));
    let a = GroupContents {
        vote: vote.clone(),
        committed: Some(Bytes::from_static(b"mark")),
        purged: Some((Index(40), Term(1))),
        records: (41..=210).map(|index| record(index, 2, BODY)).collect(),
    };
    BTreeMap::from([(A, a), (B, GroupContents { vote, ..GroupContents::default() })])
}

async fn rewrite(salvage: &Salvage, disk: &MemoryDisk) -> Result<(), super::salvage::RewriteError> {
    salvage.rewrite(PhantomData::<SimRuntime>, disk, &options(4096), contents()).await
}

fn assert_rewritten(log: &SimLog) {
    let vote = Some(Bytes::from_static(b"a higher term"));
    let purged = Some((Index(40), Term(1)));
    let entries = contents().remove(&A).expect("exists").records;
    assert_eq!(seen(log, A), Seen { entries, purged, vote: vote.clone() });
    assert_eq!(seen(log, B), Seen { entries: Vec::new(), purged: None, vote });
    assert_eq!(log.committed(A), Some(Bytes::from_static(b"mark")));
}

#[test]
fn salvage_reports_readable_frames() {
    sim(async {
        let (disk, error) = corrupt_log().await;
        let before = dump(&disk);
        let salvage = salvage_of(&disk, error).await;
        let a = ReadableGroup {
            votes: vec![Bytes::from_static(b"a's vote")],
            term: Term(3),
            entries: Some((Index(1), Index(200))),
        };
        assert_eq!(salvage.groups.get(&A), Some(&a));
        assert_eq!(salvage.groups[&B].votes, [Bytes::from_static(b"b's vote")]);
        assert!(salvage.error.to_string().contains("corrupt at byte"));
        assert_eq!(dump(&disk), before, "inspection is read-only");
    });
}

#[test]
fn rewritten_log_opens_and_frees_corrupt_segments() {
    sim(async {
        let (disk, error) = corrupt_log().await;
        let position = {
            let segment = disk.paths().len();
            u64::try_from(segment).expect("fits") << 32
        };
        rewrite(&salvage_of(&disk, error).await, &disk).await.expect("written");
        let disk = disk.crash();
        let log = open(&disk).await;
        assert_rewritten(&log);
        assert!(log.counts().position > position, "the position never decreases");
        for index in 211..=600 {
            append(&log, A, record(index, 4, BODY)).await;
        }
        let purge = complete::<SimRuntime>(|done| log.purge_upto(A, Index(590), Term(4), done));
        purge.await.expect("done");
        for _ in 0..200 {
            vote(&log, B, "segments go round over what was damaged").await;
        }
        let log = open(&disk.crash()).await;
        assert_eq!(indices(&log, A), (591..=600).collect::<Vec<_>>());
    });
}

#[test]
fn rewrite_is_atomic_under_crash_at_any_sync() {
    sim(async {
        let (mut rejected, mut opened) = (0, 0);
        for syncs in 0..40 {
            for kept in [0, 500_000, 1_000_000] {
                let (disk, error) = corrupt_log().await;
                let salvage = salvage_of(&disk, error).await;
                disk.fail_syncs_after(syncs);
                let rewritten = rewrite(&salvage, &disk).await;
                let mut rng = quorate_types::rng::Rng::new(syncs);
                let disk = disk.crash_keeping(|| rng.bernoulli(kept));
                match open_with::<SimRuntime>(&disk, 4096, &Faults::none()).await {
                    Ok((log, _)) => {
                        assert_rewritten(&log);
                        opened += 1;
                    }
                    Err(error) => {
                        assert!(rewritten.is_err(), "{error}");
                        let again = salvage_of(&disk, error).await;
                        rewrite(&again, &disk).await.expect("the retry succeeds");
                        assert_rewritten(&open(&disk.crash()).await);
                        rejected += 1;
                    }
                }
            }
        }
        assert!(rejected > 10 && opened > 10, "{rejected} refused, {opened} opened");
    });
}

/// The disk cannot fail a directory sync, so this test fakes a crash between two renames.
#[test]
fn partly_moved_rewrite_does_not_open() {
    sim(async {
        let (disk, error) = corrupt_log().await;
        let newest =
            disk.paths().into_iter().rfind(|path| path.ends_with(".wal")).expect("several");
        let done = disk.fork();
        rewrite(&salvage_of(&done, error).await, &done).await.expect("written");
        let is_added = |path: &String| path.starts_with("log/") && disk.bytes(path).is_none();
        let added: Vec<String> = done.paths().into_iter().filter(is_added).collect();
        assert!(added.len() > 2, "{added:?}");
        for missing in 1..added.len() {
            let half = done.fork();
            for path in &added[..missing] {
                half.remove(path).await.expect("exists");
            }
            let error = open_error(&half).await;
            assert!(
                matches!(&error, OpenError::Missing { file } if added[..missing].contains(file)),
                "{error}"
            );
            rewrite(&salvage_of(&half, error).await, &half).await.expect("the retry succeeds");
            assert_rewritten(&open(&half.crash()).await);
        }
        assert!(added[0] > newest, "new segments have higher numbers");
    });
}

#[test]
fn salvage_rejects_invalid_contents_and_other_errors() {
    sim(async {
        let (disk, error) = corrupt_log().await;
        let salvage = salvage_of(&disk, error).await;
        let records = vec![record(5, 1, "x"), record(7, 1, "y")];
        let gap = GroupContents { records, ..GroupContents::default() };
        let overlapping = GroupContents {
            purged: Some((Index(9), Term(1))),
            records: vec![record(9, 1, "x")],
            ..GroupContents::default()
        };
        let zeroth = GroupContents { records: vec![record(0, 1, "x")], ..GroupContents::default() };
        let records = vec![record(1, 1, &"x".repeat(5_000))];
        let large = GroupContents { records, ..GroupContents::default() };
        // A log without a purge mark may start at any positive index.
        let wrong = [
            (gap, "entry 7"),
            (overlapping, "entry 9"),
            (zeroth, "entry 0"),
            (large, "holds at most"),
        ];
        for (wrong, why) in wrong {
            let groups = BTreeMap::from([(A, wrong)]);
            let runtime = PhantomData::<SimRuntime>;
            let rejected = salvage.rewrite(runtime, &disk, &options(4096), groups).await;
            let Err(super::salvage::RewriteError::Refused { group: A, source }) = rejected else {
                panic!("{why}: {rejected:?}")
            };
            assert!(source.to_string().contains(why), "{source}");
        }
        let newer = OpenError::Format { file: "f".to_owned(), found: 9, known: 2 };
        let result = Salvage::scan(&disk, &options(4096), newer).await.expect("readable");
        assert!(matches!(result, Err(OpenError::Format { .. })));
    });
}
