//! Tests that offline inspection reports each file's contents and the result of recovery.

use super::*;

/// 72 bytes: a frame takes 112, and 36 of them fill a segment of 4 KiB to its last byte.
const BODY: &str = "an entry that leaves no byte of a segment over when thirty-six are there";

async fn inspect(disk: &MemoryDisk) -> LogReport {
    let before = dump(disk);
    let report = LogReport::inspect(disk, &options(4096)).await.expect("readable");
    assert_eq!(dump(disk), before, "inspection is read-only");
    report
}

fn entries(count: u64, first: u64, last: u64) -> BTreeMap<GroupId, (u64, Index, Index)> {
    BTreeMap::from([(A, (count, Index(first), Index(last)))])
}

#[test]
fn inspect_reports_segment_contents() {
    sim(async {
        let disk = written(100, BODY).await;
        let found = inspect(&disk).await;
        let of = |number, used, frames, entries| SegmentReport {
            file: super::segments::path_of(number),
            number,
            bytes: 4096,
            state: SegmentState::Live,
            used,
            frames,
            entries,
        };
        let expected = [
            of(1, 4096, 37, entries(36, 1, 36)),
            of(2, 4096, 37, entries(36, 37, 72)),
            of(3, 3200, 29, entries(28, 73, 100)),
        ];
        assert_eq!(found.segments, expected);
        assert_eq!(found.records(A), (1..=100).map(|at| record(at, 1, BODY)).collect::<Vec<_>>());
        assert!(found.records(B).is_empty());

        let log = open(&disk).await;
        assert_eq!(log.groups(), [A]);
        let purge = complete::<SimRuntime>(|done| log.purge_upto(A, Index(100), Term(1), done));
        purge.await.expect("done");
        let states = |found: &LogReport| -> Vec<_> {
            found.segments.iter().map(|segment| segment.state).collect()
        };
        use SegmentState::{Free, Live, Unwritten};
        assert_eq!(states(&inspect(&disk.crash()).await), [Free, Free, Live]);

        let new = MemoryDisk::new();
        drop(open(&new).await);
        assert_eq!(states(&inspect(&new).await), [Unwritten]);
    });
}

#[test]
fn inspect_predicts_recovery() {
    sim(async {
        let disk = written(100, BODY).await;
        let log = open(&disk).await;
        vote(&log, B, "for b").await;
        log.save_committed(A, Bytes::from_static(b"100")).expect("accepted");
        // Three entries in one write, of which the first did not reach the disk.
        let position = log.counts().position;
        let three = (101..=103).map(|index| record(index, 1, BODY)).collect();
        complete::<SimRuntime>(|done| log.append(A, three, done)).await.expect("durable");
        let disk = disk.crash();
        let (segment, end) = (position >> 32, usize::try_from(position & 0xffff_ffff));
        let end = end.expect("fits");
        assert!(disk.tamper(&super::segments::path_of(segment), |bytes| bytes[end] = 0));

        let predicted = inspect(&disk).await.recovered.expect("recoverable");
        let (_log, found) =
            open_with::<SimRuntime>(&disk, 4096, &Faults::none()).await.expect("opens");
        assert_eq!(predicted, found);
        assert!((3 * 112..4 * 112).contains(&found.torn_bytes), "{found:?}");
        assert_eq!(found.groups[&A].last, Some((Index(100), Term(1))));
        let (_log, again) =
            open_with::<SimRuntime>(&disk, 4096, &Faults::none()).await.expect("opens");
        assert_eq!(again.torn_bytes, 0, "the torn tail was erased");
    });
}

#[test]
fn inspect_reports_corruption_and_readable_entries() {
    sim(async {
        let disk = written(100, BODY).await;
        disk.tamper(&super::segments::path_of(2), |bytes| bytes[64 + 112 + 50] ^= 1);
        let found = inspect(&disk).await;
        assert!(matches!(found.recovered, Err(OpenError::Corrupt { .. })), "{:?}", found.recovered);
        let readable: Vec<_> =
            found.segments.iter().map(|segment| segment.entries.clone()).collect();
        assert_eq!(readable, [entries(36, 1, 36), entries(1, 37, 37), entries(28, 73, 100)]);
        assert!(found.records(A).is_empty(), "a corrupt log yields no records");
    });
}
