//! Fixtures for the log's tests: an in-memory disk and, by default, the deterministic runtime.

mod erase;
mod faults;
mod full;
mod inspect;
mod misplaced;
mod model;
mod recovery;
mod recycling;
mod repair;
mod serving;

use openraft_rt::Oneshot;
use quorate_sim_runtime::SimRuntime;

use super::*;
use crate::MemoryDisk;

type SimLog = Log<SimRuntime, MemoryDisk>;

const A: GroupId = GroupId(0);
const B: GroupId = GroupId(1);
const EVERYTHING: Range<Index> = Index(0)..Index(u64::MAX);

fn sim<T>(scenario: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(11).block_on(scenario)
}

fn options(segment_bytes: u32) -> LogOptions {
    LogOptions { segment_bytes, ..LogOptions::new(DirectoryId([0x1d; 16])) }
}

async fn open_with<RT: AsyncRuntime>(
    disk: &MemoryDisk,
    segment_bytes: u32,
    faults: &Faults,
) -> Result<(Log<RT, MemoryDisk>, Recovered), OpenError> {
    Log::open(disk.clone(), options(segment_bytes), faults).await
}

/// Opens a log with 4 KiB segments and no injected bugs.
async fn open(disk: &MemoryDisk) -> SimLog {
    open_sized(disk, 4096).await
}

async fn open_sized(disk: &MemoryDisk, segment_bytes: u32) -> SimLog {
    open_with(disk, segment_bytes, &Faults::none()).await.expect("opens").0
}

async fn open_error(disk: &MemoryDisk) -> OpenError {
    open_with::<SimRuntime>(disk, 4096, &Faults::none()).await.expect_err("rejected")
}

fn record(index: u64, term: u64, text: &str) -> Record {
    let payload = Bytes::from(text.to_owned());
    Record { index: Index(index), term: Term(term), payload }
}

async fn complete<RT: AsyncRuntime>(
    submit: impl FnOnce(Done) -> Result<(), SubmitError>,
) -> Result<(), Arc<LogError>> {
    let (sender, receiver) = <RT::Oneshot as Oneshot>::channel();
    let done = move |result| drop(openraft_rt::OneshotSender::send(sender, result));
    submit(Box::new(done)).expect("accepted");
    receiver.await.expect("completed")
}

async fn append(log: &SimLog, group: GroupId, record: Record) {
    complete::<SimRuntime>(|done| log.append(group, vec![record], done)).await.expect("durable");
}

/// Returns a disk after `count` separate writes of `body` and a power loss.
async fn written(count: u64, body: &str) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let log = open(&disk).await;
    for index in 1..=count {
        append(&log, A, record(index, 1, body)).await;
    }
    disk.crash()
}

async fn vote(log: &SimLog, group: GroupId, text: &'static str) {
    let vote = Bytes::from_static(text.as_bytes());
    complete::<SimRuntime>(|done| log.save_vote(group, vote, done)).await.expect("durable");
}

/// A group's state as readers see it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seen {
    entries: Vec<Record>,
    purged: Option<(Index, Term)>,
    vote: Option<Bytes>,
}

fn seen<RT: AsyncRuntime>(log: &Log<RT, MemoryDisk>, group: GroupId) -> Seen {
    Seen { entries: log.read(group, EVERYTHING), purged: log.purged(group), vote: log.vote(group) }
}

fn indices(log: &SimLog, group: GroupId) -> Vec<u64> {
    log.read(group, EVERYTHING).iter().map(|record| record.index.0).collect()
}

fn dump(disk: &MemoryDisk) -> Vec<(String, Vec<u8>)> {
    let content = |path: String| (path.clone(), disk.bytes(&path).unwrap_or_default());
    disk.paths().into_iter().map(content).collect()
}
