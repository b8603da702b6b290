//! Repair tests, using in-memory logs and an in-memory network.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as Table};

use openraft_rt_sim::SimRuntime;
use quorate_storage::{DirectoryId, Log, MemoryDisk, Record, SnapshotMeta};
use quorate_types::{Faults, SendError};

use super::*;

type SimLog = Log<SimRuntime, MemoryDisk>;
type Ends = Arc<Table<BTreeMap<NodeId, Queue<(NodeId, Bytes)>>>>;

/// Limit on frames in flight; each voter has one request and one response.
const UNDER_WAY_MAX: usize = 100;

const GROUP: GroupId = GroupId(0);
const ME: NodeId = NodeId(1);

#[derive(Clone)]
struct Net {
    me: NodeId,
    ends: Ends,
}

impl Wire for Net {
    fn send(&self, to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let ends = self.ends.lock().expect("no test panics with it");
        let end = ends.get(&to).ok_or(SendError::Unconnected)?;
        end.push((self.me, frame)).map_err(|_full| SendError::Full)
    }
}

/// Groups with these voters that never take snapshots.
struct Voters(&'static [u64]);

impl Replicas for Voters {
    fn voters(&self, _group: GroupId) -> Vec<NodeId> {
        self.0.iter().copied().map(NodeId).collect()
    }

    fn snapshot_upto(&self, _group: GroupId, _index: Index) {}
}

struct Nobody;

impl Inbox for Nobody {
    async fn deliver(&self, _event: WireEvent) {}
}

/// Attaches an inbox to the network.
fn attach(ends: &Ends, me: NodeId, inbox: impl Inbox) {
    let arrives = Queue::new(UNDER_WAY_MAX);
    ends.lock().expect("no test panics with it").insert(me, arrives.clone());
    drop(SimRuntime::spawn(async move {
        while let Some((from, frame)) = arrives.pop().await {
            inbox.deliver(WireEvent::Frame { from, lane: Lane::Blob, frame }).await;
        }
    }));
}

fn options(node: NodeId) -> LogOptions {
    let directory = DirectoryId([u8::try_from(node.0).expect("small"); 16]);
    LogOptions { segment_bytes: 4096, ..LogOptions::new(directory) }
}

fn record(index: u64, term: u64) -> Record {
    let payload = Bytes::from(vec![u8::try_from(index % 251).expect("small"); 200]);
    Record { index: Index(index), term: Term(term), payload }
}

async fn open(node: NodeId, disk: &MemoryDisk) -> Result<SimLog, OpenError> {
    Ok(Log::open(disk.clone(), options(node), &Faults::none()).await?.0)
}

async fn append(log: &SimLog, records: Vec<Record>) {
    let durable = Queue::new(1);
    let told = durable.clone();
    let done = move |result: Result<(), _>| told.push_always(result.is_ok());
    log.append(GROUP, records, done).expect("taken");
    assert_eq!(durable.pop().await, Some(true));
}

fn side(era: Era) -> Side {
    Side { cluster: "harbour".to_owned(), era: Some(era) }
}

/// Starts a voter in `term` that serves the given `(index, term)` entries.
async fn voter(ends: &Ends, node: u64, term: u64, entries: &[(u64, u64)]) -> (MemoryDisk, SimLog) {
    voter_of((side(Era::FIRST), &[1, 2, 3]), ends, node, term, entries).await
}

/// Like `voter`, with the given cluster and set of known voters.
async fn voter_of(
    place: (Side, &'static [u64]),
    ends: &Ends,
    node: u64,
    term: u64,
    entries: &[(u64, u64)],
) -> (MemoryDisk, SimLog) {
    let (node, disk) = (NodeId(node), MemoryDisk::new());
    let log = open(node, &disk).await.expect("new");
    append(&log, entries.iter().map(|(index, term)| record(*index, *term)).collect()).await;
    log.save_vote(GROUP, vote_for_itself(Term(term), node), drop).expect("taken");
    attach(ends, node, counter(place, ends, node, (&disk, &log)).await);
    (disk, log)
}

async fn counter(
    (Side { cluster, era }, voters): (Side, &'static [u64]),
    ends: &Ends,
    node: NodeId,
    (disk, log): (&MemoryDisk, &SimLog),
) -> Counter<Nobody, SimRuntime, MemoryDisk, Net> {
    let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
    let pharmacy = Pharmacy::new((cluster, era.into()), log.clone(), snapshots);
    pharmacy.open(Net { me: node, ends: Arc::clone(ends) }, Voters(voters));
    Counter { pharmacy, inside: Nobody }
}

/// Returns a disk with a flipped bit in the middle of its log, and the salvage of that log.
async fn damaged() -> (MemoryDisk, Salvage) {
    let disk = MemoryDisk::new();
    let log = open(ME, &disk).await.expect("new");
    for index in 1..=60 {
        append(&log, vec![record(index, 1)]).await;
    }
    log.save_vote(GROUP, vote_for_itself(Term(4), ME), drop).expect("taken");
    log.close().await.expect("closed");
    let disk = disk.crash();
    let path = disk.paths().into_iter().find(|path| path.ends_with("02.wal")).expect("several");
    disk.tamper(&path, |bytes| bytes[500] ^= 1);
    let damage = open(ME, &disk).await.expect_err("refused");
    let salvage = Salvage::of(&disk, &options(ME), damage).await.expect("readable");
    (disk, salvage.expect("others can help"))
}

async fn patient(ends: &Ends, disk: &MemoryDisk) -> Patient<SimRuntime, MemoryDisk, Net> {
    let ear = Ear::default();
    attach(ends, ME, ear.clone());
    let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
    let wire = Net { me: ME, ends: Arc::clone(ends) };
    Patient::new((ME, side(Era::FIRST)), (disk.clone(), options(ME), snapshots), (wire, ear))
}

fn listed() -> BTreeSet<NodeId> {
    [ME, NodeId(2)].into()
}

#[test]
fn the_furthest_log_is_copied_and_the_highest_term_is_kept() {
    SimRuntime::with_seed(3).block_on(async {
        let ends = Ends::default();
        // The longer log has an older term, so its entries after 70 were never committed.
        let longer: Vec<_> = (1..=200).map(|index| (index, 1)).collect();
        let newer: Vec<_> = (1..=70).map(|index| (index, 1)).chain([(71, 3), (72, 3)]).collect();
        let _two = voter(&ends, 2, 9, &longer).await;
        let _three = voter(&ends, 3, 3, &newer).await;
        let (disk, salvage) = damaged().await;
        patient(&ends, &disk).await.repair(salvage, listed).await.expect("repaired");
        let log = open(ME, &disk.crash()).await.expect("sound");
        let found: Vec<_> = log.read(GROUP, Index(0)..Index(u64::MAX));
        let expected: Vec<_> = newer.iter().map(|(index, term)| record(*index, *term)).collect();
        assert_eq!(found, expected);
        assert_eq!(log.vote(GROUP), Some(vote_for_itself(Term(9), ME)), "the highest term");
    });
}

#[test]
fn every_other_voter_must_answer_also_one_that_only_they_know() {
    SimRuntime::with_seed(3).block_on(async {
        let ends = Ends::default();
        let _two = voter(&ends, 2, 1, &[(1, 1)]).await;
        let (disk, salvage) = damaged().await;
        let before = disk.bytes("log/00000000000000000002.wal");
        let asking = patient(&ends, &disk).await;
        let mut waits = Box::pin(asking.repair(salvage, listed));
        assert!(SimRuntime::timeout(Duration::from_secs(60), &mut waits).await.is_err());
        assert_eq!(
            disk.bytes("log/00000000000000000002.wal"),
            before,
            "the log is unchanged while waiting"
        );
        let _three = voter(&ends, 3, 1, &[(1, 1), (2, 1)]).await;
        waits.await.expect("repaired");
        let log = open(ME, &disk).await.expect("sound");
        assert_eq!(log.last(GROUP), Some((Index(2), Term(1))));
        assert_eq!(
            log.vote(GROUP),
            Some(vote_for_itself(Term(4), ME)),
            "the node's own vote is readable"
        );
    });
}

#[test]
fn a_voter_that_went_on_in_another_era_is_no_source_and_is_not_left_out() {
    SimRuntime::with_seed(3).block_on(async {
        let lagoon = Side { cluster: "lagoon".to_owned(), era: Some(Era::FIRST) };
        for (elsewhere, told) in [
            (side(Era::FIRST.next(7)), "node n2 now belongs to generation 1:"),
            (lagoon, "cluster `lagoon`"),
        ] {
            let ends = Ends::default();
            let _two = voter_of((elsewhere, &[2]), &ends, 2, 1 << 36, &[(1 << 36, 1 << 36)]).await;
            let _three = voter(&ends, 3, 1, &[(1, 1)]).await;
            let (disk, salvage) = damaged().await;
            let before = disk.bytes("log/00000000000000000002.wal");
            let refused = patient(&ends, &disk).await.repair(salvage, listed).await;
            let said = refused.expect_err("a voter is foreign").to_string();
            for words in [told, "belongs to generation 0 of cluster `harbour`", "member replace"] {
                assert!(said.contains(words), "no `{words}` in: {said}");
            }
            assert_eq!(disk.bytes("log/00000000000000000002.wal"), before, "nothing is changed");
        }
    });
}

#[test]
fn who_is_no_member_any_more_is_not_waited_for() {
    SimRuntime::with_seed(3).block_on(async {
        let ends = Ends::default();
        let _three = voter_of((side(Era::FIRST), &[1, 3]), &ends, 3, 1, &[(1, 1), (2, 1)]).await;
        let (disk, salvage) = damaged().await;
        // The node starts with an outdated list and learns the newer one during the repair.
        let looks = Cell::new(0);
        let listed = || {
            looks.set(looks.get() + 1);
            [ME, NodeId(if looks.get() < 10 { 2 } else { 3 })].into()
        };
        patient(&ends, &disk).await.repair(salvage, listed).await.expect("repaired");
        let log = open(ME, &disk).await.expect("sound");
        assert_eq!(log.last(GROUP), Some((Index(2), Term(1))));
    });
}

#[test]
fn who_learns_that_it_is_alone_keeps_its_damaged_log() {
    SimRuntime::with_seed(3).block_on(async {
        let (disk, salvage) = damaged().await;
        let list = Cell::new(listed());
        let shrinking = || list.replace([ME].into());
        let patient = patient(&Ends::default(), &disk).await;
        patient.repair(salvage, shrinking).await.expect_err("nobody to ask");
        open(ME, &disk).await.expect_err("the corrupt log is still in place");
    });
}

#[test]
fn a_voter_that_spoke_of_one_long_gone_is_asked_until_it_knows_better() {
    SimRuntime::with_seed(3).block_on(async {
        let ends = Ends::default();
        let _behind = voter(&ends, 2, 1, &[(1, 1)]).await;
        let (disk, salvage) = damaged().await;
        let patient = patient(&ends, &disk).await;
        let (mut waits, long) = (Box::pin(patient.repair(salvage, listed)), Duration::from_secs(5));
        SimRuntime::timeout(long, &mut waits).await.expect_err("node 3 is silent");
        let _caught_up = voter_of((side(Era::FIRST), &[1, 2]), &ends, 2, 1, &[(1, 1)]).await;
        SimRuntime::timeout(long, waits).await.expect("nobody is missing").expect("repaired");
    });
}

#[test]
fn a_snapshot_is_read_once_however_often_its_first_piece_is_asked_for() {
    SimRuntime::with_seed(3).block_on(async {
        let ends = Ends::default();
        let (disk, _log) = voter(&ends, 2, 1, &[(1, 1)]).await;
        let theirs = Snapshots::open(disk.clone()).await.expect("opens");
        let patient = patient(&ends, &MemoryDisk::new()).await;
        let first_piece = async || {
            patient.say(NodeId(2), &Word::WantSnapshot { group: GROUP, offset: 0 });
            let Some((_, Word::Snapshot { found, .. })) = patient.ear.0.pop().await else {
                return None;
            };
            found.map(|piece| piece.index)
        };
        for index in [1, 2].map(Index) {
            let meta = SnapshotMeta { index, term: Term(1), membership: Bytes::new() };
            theirs.write(GROUP, meta, vec![5; PIECE_BYTES + 1].into()).await.expect("written");
            assert_eq!(first_piece().await, Some(index));
            disk.tamper(&theirs.list().await.expect("listed")[0].file, Vec::clear);
            assert_eq!(first_piece().await, Some(index), "the snapshot is cached");
        }
    });
}

#[test]
fn a_log_that_was_cut_comes_with_its_snapshot() {
    SimRuntime::with_seed(3).block_on(async {
        let ends = Ends::default();
        let entries: Vec<_> = (1..=50).map(|index| (index, 1)).collect();
        let (disk_two, two) = voter(&ends, 2, 1, &entries).await;
        let _three = voter(&ends, 3, 1, &[(1, 1)]).await;
        let body = Bytes::from(vec![5; 3 * PIECE_BYTES + 17]);
        let membership = Bytes::from_static(b"voters");
        let meta = SnapshotMeta { index: Index(45), term: Term(1), membership };
        let theirs = Snapshots::open(disk_two).await.expect("opens");
        theirs.write(GROUP, meta.clone(), body.clone()).await.expect("written");
        two.purge_upto(GROUP, Index(40), Term(1), drop).expect("taken");

        let (disk, salvage) = damaged().await;
        let own = Snapshots::open(disk.clone()).await.expect("opens");
        let rotten = SnapshotMeta { index: Index(44), ..meta.clone() };
        own.write(GROUP, rotten, Bytes::from_static(b"rotten")).await.expect("written");
        let path = disk.paths().into_iter().find(|path| path.ends_with(".snap")).expect("one");
        disk.tamper(&path, |bytes| bytes[60] ^= 1);
        patient(&ends, &disk).await.repair(salvage, listed).await.expect("repaired");
        let disk = disk.crash();
        let own = Snapshots::open(disk.clone()).await.expect("opens");
        assert_eq!(own.latest(GROUP).await.expect("sound"), Some((meta, body)));
        let log = open(ME, &disk).await.expect("sound");
        assert_eq!(log.purged(GROUP), Some((Index(40), Term(1))));
        let found: Vec<_> = log.read(GROUP, Index(0)..Index(u64::MAX));
        assert_eq!(found, (41..=50).map(|index| record(index, 1)).collect::<Vec<_>>());
    });
}

/// Calls a hook before each frame that a voter receives, with the frame's number from 1.
struct Meddler<F>(F, Counter<Nobody, SimRuntime, MemoryDisk, Net>, AtomicU64);

impl<F: Fn(u64) + Send + Sync + 'static> Inbox for Meddler<F> {
    async fn deliver(&self, event: WireEvent) {
        SimRuntime::sleep(Duration::from_millis(1)).await;
        (self.0)(self.2.fetch_add(1, Ordering::Relaxed));
        self.1.deliver(event).await;
    }
}

/// Repairs from node 2 (three entries) and node 3 (two entries), and returns the last entry.
async fn repaired_while(meddle: fn(&SimLog, u64)) -> Option<(Index, Term)> {
    let ends = Ends::default();
    let (disk, log) = voter(&ends, 2, 1, &[(1, 1), (2, 1), (3, 1)]).await;
    let _three = voter(&ends, 3, 1, &[(1, 1), (2, 1)]).await;
    let counter = counter((side(Era::FIRST), &[1, 2, 3]), &ends, NodeId(2), (&disk, &log)).await;
    attach(&ends, NodeId(2), Meddler(move |nth| meddle(&log, nth), counter, AtomicU64::new(1)));
    let (disk, salvage) = damaged().await;
    let patient = patient(&ends, &disk).await;
    let repaired = SimRuntime::timeout(Duration::from_secs(5), patient.repair(salvage, listed));
    repaired.await.expect("in time").expect("repaired");
    open(ME, &disk).await.expect("sound").last(GROUP)
}

#[test]
fn a_log_that_is_written_to_all_the_while_is_copied() {
    let write =
        |log: &SimLog, nth| log.append(GROUP, vec![record(3 + nth, 1)], drop).expect("taken");
    assert!(SimRuntime::with_seed(3).block_on(repaired_while(write)) >= Some((Index(4), Term(1))));
}

#[test]
fn a_log_that_is_the_furthest_no_more_is_not_copied() {
    let overrule = |log: &SimLog, nth| {
        if nth == 2 {
            log.truncate_after(GROUP, Index(1), drop).expect("taken");
        }
    };
    assert_eq!(
        SimRuntime::with_seed(3).block_on(repaired_while(overrule)),
        Some((Index(2), Term(1)))
    );
}

#[test]
fn a_damaged_snapshot_is_replaced_by_one_of_this_era_that_reaches_as_far() {
    SimRuntime::with_seed(3).block_on(async {
        let take = async |disk: &MemoryDisk, index, body: &'static str| {
            let meta =
                SnapshotMeta { index: Index(index), term: Term(1), membership: Bytes::new() };
            let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
            snapshots.write(GROUP, meta, body.into()).await.expect("written");
            snapshots
        };
        let (ends, disk) = (Ends::default(), MemoryDisk::new());
        let (two, _log) = voter(&ends, 2, 1, &[(1, 1)]).await;
        let (three, _log) =
            voter_of((side(Era::FIRST.next(7)), &[3]), &ends, 3, 1, &[(1, 1)]).await;
        take(&two, 4, "too old").await;
        take(&three, 9, "foreign").await;
        let own = take(&disk, 5, "rotten").await;
        disk.tamper(&own.list().await.expect("listed")[0].file, |bytes| bytes[54] ^= 1);
        let lost = async || own.damaged().await.expect("read").pop().expect("it is damaged");
        let (log, patient) = (open(ME, &disk).await.expect("new"), patient(&ends, &disk).await);
        let alone = patient.replace(lost().await, &log, || [ME].into()).await;
        assert!(alone.expect_err("nobody to ask").to_string().contains("is damaged at byte 52"));
        let lists = Table::new(vec![[ME].into(), [ME, NodeId(2)].into()]);
        let next = || lists.lock().expect("sound").pop().expect("it ends at the second list");
        let shrinking = patient.replace(lost().await, &log, next);
        let alone = SimRuntime::timeout(Duration::from_secs(60), shrinking).await.expect("it ends");
        assert!(alone.expect_err("nobody to ask").to_string().contains("is damaged at byte 52"));
        let left = patient.replace(lost().await, &log, || [ME, NodeId(3)].into()).await;
        assert!(matches!(left, Err(RepairError::Elsewhere { .. })), "{left:?}");

        let all = || [1, 2, 3].map(NodeId).into();
        let waits = patient.replace(lost().await, &log, all);
        SimRuntime::timeout(Duration::from_secs(60), waits)
            .await
            .expect_err("no snapshot is usable");
        take(&two, 5, "sound").await;
        patient.replace(lost().await, &log, all).await.expect("replaced");
        let (_meta, body) = own.latest(GROUP).await.expect("sound").expect("there");
        assert_eq!(body, "sound");
    });
}

#[test]
fn entries_are_not_kept_beside_a_snapshot_that_has_overruled_them() {
    SimRuntime::with_seed(3).block_on(async {
        let ends = Ends::default();
        let (theirs, two) = voter(&ends, 2, 1, &[(1, 1), (2, 1), (3, 1), (4, 1)]).await;
        let _three = voter(&ends, 3, 1, &[(1, 1)]).await;
        let meta = SnapshotMeta { index: Index(3), term: Term(2), membership: Bytes::new() };
        let theirs = Snapshots::open(theirs).await.expect("opens");
        theirs.write(GROUP, meta, Bytes::new()).await.expect("written");
        two.purge_upto(GROUP, Index(1), Term(1), drop).expect("taken");
        let (disk, salvage) = damaged().await;
        let patient = patient(&ends, &disk).await;
        let mut waits = Box::pin(patient.repair(salvage, listed));
        SimRuntime::timeout(Duration::from_secs(5), &mut waits)
            .await
            .expect_err("the entries conflict");
        two.truncate_after(GROUP, Index(2), drop).expect("taken");
        append(&two, vec![record(3, 2)]).await;
        waits.await.expect("repaired");
        assert_eq!(open(ME, &disk).await.expect("sound").last(GROUP), Some((Index(3), Term(2))));
    });
}

#[test]
fn frames_of_this_room_are_no_frames_of_the_blob_exchange() {
    let frame = Word::Ask.write();
    assert!(Word::read(&frame).is_some() && Word::read(&frame[1..]).is_none());
    assert!(cbor::decode::<(u16, u8)>(&frame, FRAME_BYTES_MAX).is_err(), "blob frames are arrays");
}
