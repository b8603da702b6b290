//! Repair tests, using in-memory logs and an in-memory network.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex as BlockingMutex;
use quorate_sim_runtime::SimRuntime;
use quorate_storage::{DirectoryId, Log, MemoryDisk, Record, SnapshotMeta};
use quorate_types::{Faults, SendError};

use super::*;

type SimLog = Log<SimRuntime, MemoryDisk>;
type Inboxes = Arc<BlockingMutex<BTreeMap<NodeId, Queue<(NodeId, Bytes)>>>>;

/// Limit on frames in flight; each voter has one request and one response.
const IN_FLIGHT_MAX: usize = 100;

const GROUP: GroupId = GroupId(0);
const ME: NodeId = NodeId(1);

#[derive(Clone)]
struct RepairNet {
    me: NodeId,
    mesh: Inboxes,
}

impl Network for RepairNet {
    fn send(&self, to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let mesh = self.mesh.lock();
        let end = mesh.get(&to).ok_or(SendError::Unconnected)?;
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

struct NullInbox;

impl Inbox for NullInbox {
    async fn deliver(&self, _event: NetworkEvent) {}
}

fn attach(mesh: &Inboxes, me: NodeId, inbox: impl Inbox) {
    let arrives = Queue::new(IN_FLIGHT_MAX);
    mesh.lock().insert(me, arrives.clone());
    drop(SimRuntime::spawn(async move {
        while let Some((from, frame)) = arrives.pop().await {
            inbox.deliver(NetworkEvent::Frame { from, lane: Lane::Blob, frame }).await;
        }
    }));
}

fn options(node: NodeId) -> LogOptions {
    let directory = DirectoryId([u8::try_from(node.0).expect("fits"); 16]);
    LogOptions { segment_bytes: 4096, ..LogOptions::new(directory) }
}

fn record(index: u64, term: u64) -> Record {
    let payload = Bytes::from(vec![u8::try_from(index % 251).expect("fits"); 200]);
    Record { index: Index(index), term: Term(term), payload }
}

async fn open(node: NodeId, disk: &MemoryDisk) -> Result<SimLog, OpenError> {
    Ok(Log::open(disk.clone(), options(node), &Faults::none()).await?.0)
}

async fn append(log: &SimLog, records: Vec<Record>) {
    let durable = Queue::new(1);
    let expected = durable.clone();
    let done = move |result: Result<(), _>| expected.push_always(result.is_ok());
    log.append(GROUP, records, done).expect("accepted");
    assert_eq!(durable.pop().await, Some(true));
}

fn identity(generation: Generation) -> ClusterIdentity {
    ClusterIdentity { cluster: "harbour".to_owned(), generation: Some(generation) }
}

/// Starts a voter in `term` that serves the given `(index, term)` entries.
async fn voter(
    mesh: &Inboxes,
    node: u64,
    term: u64,
    entries: &[(u64, u64)],
) -> (MemoryDisk, SimLog) {
    voter_of((identity(Generation::FIRST), &[1, 2, 3]), mesh, node, term, entries).await
}

async fn voter_of(
    cluster: (ClusterIdentity, &'static [u64]),
    mesh: &Inboxes,
    node: u64,
    term: u64,
    entries: &[(u64, u64)],
) -> (MemoryDisk, SimLog) {
    let (node, disk) = (NodeId(node), MemoryDisk::new());
    let log = open(node, &disk).await.expect("new");
    append(&log, entries.iter().map(|(index, term)| record(*index, *term)).collect()).await;
    log.save_vote(GROUP, self_vote(Term(term), node), drop).expect("accepted");
    attach(mesh, node, filter(cluster, mesh, node, (&disk, &log)).await);
    (disk, log)
}

async fn filter(
    (ClusterIdentity { cluster, generation }, voters): (ClusterIdentity, &'static [u64]),
    mesh: &Inboxes,
    node: NodeId,
    (disk, log): (&MemoryDisk, &SimLog),
) -> RepairFilter<NullInbox, SimRuntime, MemoryDisk, RepairNet> {
    let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
    let server = RepairServer::new((cluster, generation.into()), log.clone(), snapshots);
    server.open(RepairNet { me: node, mesh: Arc::clone(mesh) }, Voters(voters));
    RepairFilter { server, inner: NullInbox }
}

/// Returns a disk with a flipped bit in the middle of its log, and the salvage of that log.
async fn corrupt_log() -> (MemoryDisk, Salvage) {
    let disk = MemoryDisk::new();
    let log = open(ME, &disk).await.expect("new");
    for index in 1..=60 {
        append(&log, vec![record(index, 1)]).await;
    }
    log.save_vote(GROUP, self_vote(Term(4), ME), drop).expect("accepted");
    log.close().await.expect("closed");
    let disk = disk.crash();
    let path =
        disk.paths().into_iter().find(|path| path.ends_with("02.wal")).expect("a second segment");
    disk.tamper(&path, |bytes| bytes[500] ^= 1);
    let corruption = open(ME, &disk).await.expect_err("refused");
    let salvage = Salvage::scan(&disk, &options(ME), corruption).await.expect("readable");
    (disk, salvage.expect("repairable"))
}

async fn client(
    mesh: &Inboxes,
    disk: &MemoryDisk,
) -> RepairClient<SimRuntime, MemoryDisk, RepairNet> {
    let inbox = RepairInbox::default();
    attach(mesh, ME, inbox.clone());
    let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
    let network = RepairNet { me: ME, mesh: Arc::clone(mesh) };
    RepairClient::new(
        (ME, identity(Generation::FIRST)),
        (disk.clone(), options(ME), snapshots),
        (network, inbox),
    )
}

fn listed() -> BTreeSet<NodeId> {
    [ME, NodeId(2)].into()
}

#[test]
fn repair_copies_newest_log_and_highest_term() {
    SimRuntime::with_seed(3).block_on(async {
        let mesh = Inboxes::default();
        // The longer log has an older term, so its entries after 70 were never committed.
        let longer: Vec<_> = (1..=200).map(|index| (index, 1)).collect();
        let newer: Vec<_> = (1..=70).map(|index| (index, 1)).chain([(71, 3), (72, 3)]).collect();
        let _two = voter(&mesh, 2, 9, &longer).await;
        let _three = voter(&mesh, 3, 3, &newer).await;
        let (disk, salvage) = corrupt_log().await;
        client(&mesh, &disk).await.repair(salvage, listed).await.expect("repaired");
        let log = open(ME, &disk.crash()).await.expect("valid");
        let found: Vec<_> = log.read(GROUP, Index(0)..Index(u64::MAX));
        let expected: Vec<_> = newer.iter().map(|(index, term)| record(*index, *term)).collect();
        assert_eq!(found, expected);
        assert_eq!(log.vote(GROUP), Some(self_vote(Term(9), ME)), "the highest term");
    });
}

#[test]
fn repair_waits_for_every_voter() {
    SimRuntime::with_seed(3).block_on(async {
        let mesh = Inboxes::default();
        let _two = voter(&mesh, 2, 1, &[(1, 1)]).await;
        let (disk, salvage) = corrupt_log().await;
        let before = disk.bytes("log/00000000000000000002.wal");
        let client = client(&mesh, &disk).await;
        let mut waits = Box::pin(client.repair(salvage, listed));
        assert!(SimRuntime::timeout(Duration::from_secs(60), &mut waits).await.is_err());
        assert_eq!(
            disk.bytes("log/00000000000000000002.wal"),
            before,
            "the log is unchanged while waiting"
        );
        let _three = voter(&mesh, 3, 1, &[(1, 1), (2, 1)]).await;
        waits.await.expect("repaired");
        let log = open(ME, &disk).await.expect("valid");
        assert_eq!(log.last(GROUP), Some((Index(2), Term(1))));
        assert_eq!(
            log.vote(GROUP),
            Some(self_vote(Term(4), ME)),
            "the node's own vote is readable"
        );
    });
}

#[test]
fn foreign_voter_fails_repair() {
    SimRuntime::with_seed(3).block_on(async {
        let lagoon =
            ClusterIdentity { cluster: "lagoon".to_owned(), generation: Some(Generation::FIRST) };
        for (foreign, expected) in [
            (identity(Generation::FIRST.next(7)), "node n2 now belongs to generation 1:"),
            (lagoon, "cluster `lagoon`"),
        ] {
            let mesh = Inboxes::default();
            let _two = voter_of((foreign, &[2]), &mesh, 2, 1 << 36, &[(1 << 36, 1 << 36)]).await;
            let _three = voter(&mesh, 3, 1, &[(1, 1)]).await;
            let (disk, salvage) = corrupt_log().await;
            let before = disk.bytes("log/00000000000000000002.wal");
            let refused = client(&mesh, &disk).await.repair(salvage, listed).await;
            let text = refused.expect_err("a voter is foreign").to_string();
            for fragment in
                [expected, "belongs to generation 0 of cluster `harbour`", "member replace"]
            {
                assert!(text.contains(fragment), "no `{fragment}` in: {text}");
            }
            assert_eq!(disk.bytes("log/00000000000000000002.wal"), before, "nothing is changed");
        }
    });
}

#[test]
fn removed_member_is_not_awaited() {
    SimRuntime::with_seed(3).block_on(async {
        let mesh = Inboxes::default();
        let _three =
            voter_of((identity(Generation::FIRST), &[1, 3]), &mesh, 3, 1, &[(1, 1), (2, 1)]).await;
        let (disk, salvage) = corrupt_log().await;
        // The node starts with an outdated list and learns the newer one during the repair.
        let looks = Cell::new(0);
        let listed = || {
            looks.set(looks.get() + 1);
            [ME, NodeId(if looks.get() < 10 { 2 } else { 3 })].into()
        };
        client(&mesh, &disk).await.repair(salvage, listed).await.expect("repaired");
        let log = open(ME, &disk).await.expect("valid");
        assert_eq!(log.last(GROUP), Some((Index(2), Term(1))));
    });
}

#[test]
fn sole_member_keeps_corrupt_log() {
    SimRuntime::with_seed(3).block_on(async {
        let (disk, salvage) = corrupt_log().await;
        let list = Cell::new(listed());
        let shrinking = || list.replace([ME].into());
        let client = client(&Inboxes::default(), &disk).await;
        client.repair(salvage, shrinking).await.expect_err("no peers");
        open(ME, &disk).await.expect_err("the corrupt log is still in place");
    });
}

#[test]
fn lagging_voter_is_polled_again() {
    SimRuntime::with_seed(3).block_on(async {
        let mesh = Inboxes::default();
        let _behind = voter(&mesh, 2, 1, &[(1, 1)]).await;
        let (disk, salvage) = corrupt_log().await;
        let client = client(&mesh, &disk).await;
        let (mut waits, long) = (Box::pin(client.repair(salvage, listed)), Duration::from_secs(5));
        SimRuntime::timeout(long, &mut waits).await.expect_err("node 3 is silent");
        let _caught_up =
            voter_of((identity(Generation::FIRST), &[1, 2]), &mesh, 2, 1, &[(1, 1)]).await;
        SimRuntime::timeout(long, waits).await.expect("all voters respond").expect("repaired");
    });
}

#[test]
fn snapshot_is_read_once_for_repeated_requests() {
    SimRuntime::with_seed(3).block_on(async {
        let mesh = Inboxes::default();
        let (disk, _log) = voter(&mesh, 2, 1, &[(1, 1)]).await;
        let theirs = Snapshots::open(disk.clone()).await.expect("opens");
        let client = client(&mesh, &MemoryDisk::new()).await;
        let first_chunk = async || {
            client.send(NodeId(2), &RepairMessage::SnapshotRequest { group: GROUP, offset: 0 });
            let Some((_, RepairMessage::Snapshot { found, .. })) = client.inbox.0.pop().await
            else {
                return None;
            };
            found.map(|chunk| chunk.index)
        };
        for index in [1, 2].map(Index) {
            let meta = SnapshotMeta { index, term: Term(1), membership: Bytes::new() };
            theirs.write(GROUP, meta, vec![5; CHUNK_BYTES + 1].into()).await.expect("written");
            assert_eq!(first_chunk().await, Some(index));
            disk.tamper(&theirs.list().await.expect("listed")[0].file, Vec::clear);
            assert_eq!(first_chunk().await, Some(index), "the snapshot is cached");
        }
    });
}

#[test]
fn purged_log_is_copied_with_snapshot() {
    SimRuntime::with_seed(3).block_on(async {
        let mesh = Inboxes::default();
        let entries: Vec<_> = (1..=50).map(|index| (index, 1)).collect();
        let (disk_two, two) = voter(&mesh, 2, 1, &entries).await;
        let _three = voter(&mesh, 3, 1, &[(1, 1)]).await;
        let body = Bytes::from(vec![5; 3 * CHUNK_BYTES + 17]);
        let membership = Bytes::from_static(b"voters");
        let meta = SnapshotMeta { index: Index(45), term: Term(1), membership };
        let theirs = Snapshots::open(disk_two).await.expect("opens");
        theirs.write(GROUP, meta.clone(), body.clone()).await.expect("written");
        two.purge_upto(GROUP, Index(40), Term(1), drop).expect("accepted");

        let (disk, salvage) = corrupt_log().await;
        let own = Snapshots::open(disk.clone()).await.expect("opens");
        let corrupt = SnapshotMeta { index: Index(44), ..meta.clone() };
        own.write(GROUP, corrupt, Bytes::from_static(b"rotten")).await.expect("written");
        let path =
            disk.paths().into_iter().find(|path| path.ends_with(".snap")).expect("a snapshot");
        disk.tamper(&path, |bytes| bytes[60] ^= 1);
        client(&mesh, &disk).await.repair(salvage, listed).await.expect("repaired");
        let disk = disk.crash();
        let own = Snapshots::open(disk.clone()).await.expect("opens");
        assert_eq!(own.latest(GROUP).await.expect("valid"), Some((meta, body)));
        let log = open(ME, &disk).await.expect("valid");
        assert_eq!(log.purged(GROUP), Some((Index(40), Term(1))));
        let found: Vec<_> = log.read(GROUP, Index(0)..Index(u64::MAX));
        assert_eq!(found, (41..=50).map(|index| record(index, 1)).collect::<Vec<_>>());
    });
}

/// Calls a hook before each frame that a voter receives, with the frame's number from 1.
struct Interceptor<F>(F, RepairFilter<NullInbox, SimRuntime, MemoryDisk, RepairNet>, AtomicU64);

impl<F: Fn(u64) + Send + Sync + 'static> Inbox for Interceptor<F> {
    async fn deliver(&self, event: NetworkEvent) {
        SimRuntime::sleep(Duration::from_millis(1)).await;
        (self.0)(self.2.fetch_add(1, Ordering::Relaxed));
        self.1.deliver(event).await;
    }
}

/// Repairs from node 2 (three entries) and node 3 (two entries), and returns the last entry.
async fn repaired_while(hook: fn(&SimLog, u64)) -> Option<(Index, Term)> {
    let mesh = Inboxes::default();
    let (disk, log) = voter(&mesh, 2, 1, &[(1, 1), (2, 1), (3, 1)]).await;
    let _three = voter(&mesh, 3, 1, &[(1, 1), (2, 1)]).await;
    let filter =
        filter((identity(Generation::FIRST), &[1, 2, 3]), &mesh, NodeId(2), (&disk, &log)).await;
    attach(&mesh, NodeId(2), Interceptor(move |nth| hook(&log, nth), filter, AtomicU64::new(1)));
    let (disk, salvage) = corrupt_log().await;
    let client = client(&mesh, &disk).await;
    let repaired = SimRuntime::timeout(Duration::from_secs(5), client.repair(salvage, listed));
    repaired.await.expect("in time").expect("repaired");
    open(ME, &disk).await.expect("valid").last(GROUP)
}

#[test]
fn growing_log_is_copied() {
    let write =
        |log: &SimLog, nth| log.append(GROUP, vec![record(3 + nth, 1)], drop).expect("accepted");
    assert!(SimRuntime::with_seed(3).block_on(repaired_while(write)) >= Some((Index(4), Term(1))));
}

#[test]
fn truncated_source_is_not_copied() {
    let overrule = |log: &SimLog, nth| {
        if nth == 2 {
            log.truncate_after(GROUP, Index(1), drop).expect("accepted");
        }
    };
    assert_eq!(
        SimRuntime::with_seed(3).block_on(repaired_while(overrule)),
        Some((Index(2), Term(1)))
    );
}

#[test]
fn corrupt_snapshot_is_replaced_from_same_generation() {
    SimRuntime::with_seed(3).block_on(async {
        let take = async |disk: &MemoryDisk, index, body: &'static str| {
            let meta =
                SnapshotMeta { index: Index(index), term: Term(1), membership: Bytes::new() };
            let snapshots = Snapshots::open(disk.clone()).await.expect("opens");
            snapshots.write(GROUP, meta, body.into()).await.expect("written");
            snapshots
        };
        let (mesh, disk) = (Inboxes::default(), MemoryDisk::new());
        let (two, _log) = voter(&mesh, 2, 1, &[(1, 1)]).await;
        let (three, _log) =
            voter_of((identity(Generation::FIRST.next(7)), &[3]), &mesh, 3, 1, &[(1, 1)]).await;
        take(&two, 4, "too old").await;
        take(&three, 9, "foreign").await;
        let own = take(&disk, 5, "rotten").await;
        disk.tamper(&own.list().await.expect("listed")[0].file, |bytes| bytes[54] ^= 1);
        let lost = async || own.find_corrupt().await.expect("read").pop().expect("corrupt");
        let (log, client) = (open(ME, &disk).await.expect("new"), client(&mesh, &disk).await);
        let alone = client.replace(lost().await, &log, || [ME].into()).await;
        assert!(alone.expect_err("no peers").to_string().contains("is corrupt at byte 52"));
        let lists = BlockingMutex::new(vec![[ME].into(), [ME, NodeId(2)].into()]);
        let next = || lists.lock().pop().expect("it ends at the second list");
        let shrinking = client.replace(lost().await, &log, next);
        let alone =
            SimRuntime::timeout(Duration::from_secs(60), shrinking).await.expect("finishes");
        assert!(alone.expect_err("no peers").to_string().contains("is corrupt at byte 52"));
        let left = client.replace(lost().await, &log, || [ME, NodeId(3)].into()).await;
        assert!(matches!(left, Err(RepairError::Foreign { .. })), "{left:?}");

        let all = || [1, 2, 3].map(NodeId).into();
        let waits = client.replace(lost().await, &log, all);
        SimRuntime::timeout(Duration::from_secs(60), waits)
            .await
            .expect_err("no snapshot is usable");
        take(&two, 5, "sound").await;
        client.replace(lost().await, &log, all).await.expect("replaced");
        let (_meta, body) = own.latest(GROUP).await.expect("valid").expect("exists");
        assert_eq!(body, "sound");
    });
}

#[test]
fn entries_conflicting_with_snapshot_are_refetched() {
    SimRuntime::with_seed(3).block_on(async {
        let mesh = Inboxes::default();
        let (theirs, two) = voter(&mesh, 2, 1, &[(1, 1), (2, 1), (3, 1), (4, 1)]).await;
        let _three = voter(&mesh, 3, 1, &[(1, 1)]).await;
        let meta = SnapshotMeta { index: Index(3), term: Term(2), membership: Bytes::new() };
        let theirs = Snapshots::open(theirs).await.expect("opens");
        theirs.write(GROUP, meta, Bytes::new()).await.expect("written");
        two.purge_upto(GROUP, Index(1), Term(1), drop).expect("accepted");
        let (disk, salvage) = corrupt_log().await;
        let client = client(&mesh, &disk).await;
        let mut waits = Box::pin(client.repair(salvage, listed));
        SimRuntime::timeout(Duration::from_secs(5), &mut waits)
            .await
            .expect_err("the entries conflict");
        two.truncate_after(GROUP, Index(2), drop).expect("accepted");
        append(&two, vec![record(3, 2)]).await;
        waits.await.expect("repaired");
        assert_eq!(open(ME, &disk).await.expect("valid").last(GROUP), Some((Index(3), Term(2))));
    });
}

#[test]
fn repair_frames_differ_from_blob_frames() {
    let frame = RepairMessage::StatusRequest.write();
    assert!(RepairMessage::read(&frame).is_some() && RepairMessage::read(&frame[1..]).is_none());
    assert!(cbor::decode::<(u16, u8)>(&frame, FRAME_BYTES_MAX).is_err(), "blob frames are arrays");
}
