//! Tests of misdirected and lost writes, and of swapped, overwritten or deleted files. Recovery
//! must either fail or return a state that once existed. If the last write is untouched, that state
//! must include everything that was acknowledged.

use proptest::prelude::*;

use super::segments::{number_of, path_of};
use super::*;

const SEGMENT_BYTES: u32 = 16 << 10;
const WRITES: u64 = 260;

/// A log's history: copies of its disk, and the readers' view after each write.
struct History {
    disks: Vec<MemoryDisk>,
    states: Vec<(Seen, Seen)>,
    /// The newest segment and the offset of the last write in it.
    last: (String, usize),
}

fn state(log: &SimLog) -> (Seen, Seen) {
    (seen(log, A), seen(log, B))
}

async fn reopen(disk: &MemoryDisk) -> Result<SimLog, OpenError> {
    Ok(open_with(disk, SEGMENT_BYTES, &Faults::none()).await?.0)
}

fn end_of(disk: &MemoryDisk, path: &str) -> usize {
    let number = number_of(path.strip_prefix("log/").unwrap_or(path)).expect("a segment");
    let framing = super::frame::Framing::new(DirectoryId([0x1d; 16]), number);
    let bytes = disk.bytes(path).expect("exists");
    let mut end = 0;
    while let Ok(frame) = framing.read(&bytes, end) {
        end = frame.end;
    }
    end
}

/// Writes a history with one busy and one idle group, recycling segments several times.
async fn history() -> History {
    let disk = MemoryDisk::new();
    let log = reopen(&disk).await.expect("opens");
    for index in 1..=3 {
        append(&log, B, record(index, 1, "idle")).await;
    }
    vote(&log, B, "idle").await;
    let mut history =
        History { disks: Vec::new(), states: vec![state(&log)], last: (String::new(), 0) };
    for index in 1..=WRITES {
        if index == WRITES {
            let path = disk.paths().pop().expect("segments");
            history.last = (path.clone(), end_of(&disk, &path));
        }
        let text =
            format!("entry {index} {}", "x".repeat(usize::try_from(index * 37 % 700).unwrap_or(0)));
        append(&log, A, record(index, 1 + index / 50, &text)).await;
        history.states.push(state(&log));
        if index % 40 == 0 {
            let mark = Index(index - 15);
            let purge = complete::<SimRuntime>(|done| log.purge_upto(A, mark, Term(1), done));
            purge.await.expect("durable");
            history.states.push(state(&log));
        }
        if index % 10 == 0 {
            history.disks.push(disk.fork());
        }
    }
    history.disks.push(disk.fork());
    let newest = history.disks.last().expect("forked").paths().pop().expect("segments");
    assert_eq!(newest, history.last.0, "the last write did not roll");
    history
}

thread_local! {
    static HISTORY: History = sim(history());
}

#[derive(Clone, Debug)]
enum DiskFault {
    Copy { from: (usize, usize), to: (usize, usize) },
    Swap { one: (usize, usize), other: (usize, usize) },
    Revert { block: (usize, usize), age: usize },
}

fn fault() -> impl Strategy<Value = DiskFault> {
    let block = || {
        (any::<prop::sample::Index>(), any::<prop::sample::Index>())
            .prop_map(|(file, block)| (file.index(1 << 20), block.index(1 << 20)))
    };
    prop_oneof![
        (block(), block()).prop_map(|(from, to)| DiskFault::Copy { from, to }),
        (block(), block()).prop_map(|(one, other)| DiskFault::Swap { one, other }),
        (block(), any::<prop::sample::Index>())
            .prop_map(|(block, age)| DiskFault::Revert { block, age: age.index(1 << 20) }),
    ]
}

fn locate(disk: &MemoryDisk, (file, block): (usize, usize), size: usize) -> (String, usize) {
    let paths = disk.paths();
    let path = paths[file % paths.len()].clone();
    let blocks = disk.bytes(&path).expect("exists").len() / size;
    (path, block % blocks * size)
}

fn block(disk: &MemoryDisk, (path, at): &(String, usize), size: usize) -> Option<Vec<u8>> {
    Some(disk.bytes(path)?[*at..at + size].to_vec())
}

fn put_block(disk: &MemoryDisk, (path, at): &(String, usize), block: &[u8]) {
    assert!(disk.tamper(path, |bytes| bytes[*at..at + block.len()].copy_from_slice(block)));
}

/// Applies the fault and returns the changed blocks.
fn inject(
    history: &History,
    disk: &MemoryDisk,
    fault: &DiskFault,
    size: usize,
) -> Vec<(String, usize)> {
    match *fault {
        DiskFault::Copy { from, to } => {
            let (from, to) = (locate(disk, from, size), locate(disk, to, size));
            put_block(disk, &to, &block(disk, &from, size).expect("exists"));
            vec![to]
        }
        DiskFault::Swap { one, other } => {
            let (one, other) = (locate(disk, one, size), locate(disk, other, size));
            let (first, second) = (block(disk, &one, size), block(disk, &other, size));
            put_block(disk, &one, &second.expect("exists"));
            put_block(disk, &other, &first.expect("exists"));
            vec![one, other]
        }
        DiskFault::Revert { block: which, age } => {
            let which = locate(disk, which, size);
            // The file may have been renamed since. A lost write leaves its earlier content.
            let older = &history.disks[age % history.disks.len()];
            let paths = older.paths();
            let path = if older.bytes(&which.0).is_some() {
                which.0.clone()
            } else {
                paths[age % paths.len()].clone()
            };
            let old = block(older, &(path, which.1), size).expect("exists");
            put_block(disk, &which, &old);
            vec![which]
        }
    }
}

async fn check_recovery(
    history: &History,
    disk: &MemoryDisk,
    changed: &[(String, usize)],
    size: usize,
) -> Result<bool, TestCaseError> {
    let now = history.states.last().expect("non-empty");
    let Ok(log) = reopen(&disk.crash()).await else { return Ok(false) };
    let found = state(&log);
    let end_touched =
        changed.iter().any(|(path, at)| *path == history.last.0 && at + size > history.last.1);
    prop_assert!(
        history.states.contains(&found),
        "recovered a state that never existed: {found:?}"
    );
    prop_assert!(end_touched || found == *now, "acknowledged writes are gone: {found:?}");
    Ok(true)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn misdirected_or_stale_blocks_never_yield_invalid_state(
        fault in fault(),
        size in prop_oneof![Just(512_usize), Just(4096)],
    ) {
        HISTORY.with(|history| {
            let disk = history.disks.last().expect("forked").fork();
            let changed = inject(history, &disk, &fault, size);
            sim(check_recovery(history, &disk, &changed, size)).map(drop)
        })?;
    }
}

#[test]
fn overwritten_live_blocks_are_detected() {
    HISTORY.with(|history| {
        let now = history.disks.last().expect("forked");
        let (mut rejected, mut kept) = (0, 0);
        for path in now.paths() {
            for at in (0..end_of(now, &path)).step_by(512).filter(|at| at + 512 <= history.last.1) {
                let disk = now.fork();
                let source = (path.clone(), (at + 1024) % 8192);
                put_block(&disk, &(path.clone(), at), &block(now, &source, 512).expect("exists"));
                let changed = [(path.clone(), at)];
                let opened =
                    sim(check_recovery(history, &disk, &changed, 512)).expect("no invalid state");
                if opened { kept += 1 } else { rejected += 1 }
            }
        }
        assert!(rejected > 40, "only {rejected} refused: the scenario has no live blocks");
        assert!(kept < rejected, "{kept} of dead segments, {rejected} of live ones");
    });
}

#[test]
fn swapped_copied_or_lost_files_are_rejected_or_harmless() {
    HISTORY.with(|history| {
        let now = history.disks.last().expect("forked");
        let paths = now.paths();
        let newest = paths.last().expect("segments").clone();
        let mut rejected = 0;
        for one in &paths {
            for other in paths.iter().filter(|other| *other != one) {
                for swap in [false, true] {
                    let disk = now.fork();
                    let (mine, theirs) =
                        (now.bytes(one).expect("exists"), now.bytes(other).expect("exists"));
                    disk.tamper(one, |bytes| *bytes = theirs);
                    if swap {
                        disk.tamper(other, |bytes| *bytes = mine);
                    }
                    // No write is torn here, so even a loss at the end of the log is a failure.
                    let opened =
                        sim(check_recovery(history, &disk, &[], 512)).expect("no invalid state");
                    rejected += usize::from(!opened);
                    assert!(
                        !(opened && (*one == newest || (swap && *other == newest))),
                        "{one} {other}"
                    );
                }
            }
            let disk = now.fork();
            sim(disk.remove(one)).expect("removed");
            if *one != newest {
                sim(check_recovery(history, &disk, &[], 512)).expect("no invalid state");
            }
        }
        assert!(rejected > paths.len(), "{rejected}");
        assert!(
            paths
                .iter()
                .all(|path| number_of(path.strip_prefix("log/").expect("a segment")).is_some())
        );
        assert_ne!(newest, path_of(1), "segments were recycled");
    });
}
