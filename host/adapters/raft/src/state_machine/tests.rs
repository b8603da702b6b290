//! Unit tests of the snapshot store.

use quorate_sim_runtime::{SimInstant, SimRuntime};
use quorate_storage::MemoryDisk;
use quorate_types::Faults;

use super::*;
use crate::allow_list::AllowList;
use crate::tests::NoopObserver;
use crate::types::{CommittedLeaderId, LogId};

async fn store(disk: &MemoryDisk) -> SnapshotStore<SimRuntime, MemoryDisk> {
    SnapshotStore::new(GroupId(0), Snapshots::open(disk.clone()).await.expect("a fresh disk"))
}

fn upto(index: u64) -> SnapshotMeta {
    let last_log_id = Some(LogId::new(CommittedLeaderId::new(1), index));
    SnapshotMeta { last_log_id, ..SnapshotMeta::default() }
}

async fn write(
    store: &SnapshotStore<SimRuntime, MemoryDisk>,
    meta: &SnapshotMeta,
    body: Bytes,
    wanted: impl Fn() -> bool + Send,
) -> io::Result<()> {
    store.write_parts(meta, (body.len(), std::iter::once(body)), wanted).await
}

async fn chunk_at(snapshot: &mut Snapshot, offset: usize) -> Bytes {
    let SnapshotBody::Outgoing(body) = &mut snapshot.snapshot else { panic!("not for sending") };
    body.chunk_at(offset as u64, 100_000).await.expect("readable")
}

#[test]
fn outgoing_snapshot_is_read_from_any_offset() {
    SimRuntime::with_seed(1).block_on(async {
        let store = store(&MemoryDisk::new()).await;
        let body = Bytes::from_iter((0..600_000_u32).flat_map(u32::to_le_bytes));
        write(&store, &upto(1), body.clone(), || true).await.expect("written");

        let mut sent = store.open_latest().await.expect("read").expect("there is one");
        for offset in [2_399_999, 0, 65_535, 65_536, 1 << 20, 1_234_567, 2_400_000] {
            let end = body.len().min(offset + 100_000);
            assert_eq!(chunk_at(&mut sent, offset).await, body[offset..end], "at {offset}");
        }
        assert!(store.sends.blocks_new_snapshots());
    });
}

#[test]
fn older_snapshot_never_overwrites_newer() {
    SimRuntime::with_seed(1).block_on(async {
        let store = store(&MemoryDisk::new()).await;
        for (index, body, newest) in
            [(5, "five", "five"), (4, "four", "five"), (5, "again", "again"), (6, "six", "six")]
        {
            write(&store, &upto(index), Bytes::from(body), || true).await.expect("written");
            let mut latest = store.open_latest().await.expect("read").expect("there is one");
            assert_eq!(chunk_at(&mut latest, 0).await, newest);
        }
    });
}

#[test]
fn snapshot_write_retries_only_on_full_disk_while_wanted() {
    SimRuntime::with_seed(1).block_on(async {
        let (disk, body) = (MemoryDisk::new(), Bytes::from_static(b"state"));
        let store = store(&disk).await;
        disk.fill_after(0);
        write(&store, &upto(1), body.clone(), || false).await.expect_err("no longer wanted");
        let started = SimInstant::now();
        let free_up = async {
            SimRuntime::sleep(3 * RETRY_AFTER / 2).await;
            disk.free_up();
        };
        let first = upto(1);
        let (written, ()) = futures::join!(write(&store, &first, body.clone(), || true), free_up);
        written.expect("space was freed");
        assert_eq!(started.elapsed(), 2 * RETRY_AFTER);
        disk.fail_syncs_after(0);
        write(&store, &upto(2), body, || true).await.expect_err("the disk has failed");
    });
}

#[test]
fn corrupt_snapshot_is_rebuilt_for_sending() {
    SimRuntime::with_seed(1).block_on(async {
        let (disk, empty) = (MemoryDisk::new(), Ledger::new(&Faults::none()));
        let store = Arc::new(store(&disk).await);
        let (faults, allowed) = (Faults::none(), AllowList::default());
        let applier = Arc::new(Applier::new(empty, faults, Arc::new(NoopObserver), allowed, None));
        let mut state = StateMachine::new(applier, Arc::clone(&store));
        let mut builder = state.get_snapshot_builder().await;
        let mut taken = builder.build_snapshot().await.expect("the disk has space");
        let body = chunk_at(&mut taken, 0).await;
        let path = disk.paths().into_iter().find(|path| path.ends_with(".snap")).expect("written");
        assert!(disk.tamper(&path, |bytes| *bytes.last_mut().expect("long") ^= 1));
        assert!(store.open_latest().await.is_err(), "the snapshot is corrupt");
        let mut sent = state.get_current_snapshot().await.expect("rebuilt").expect("there is one");
        assert_eq!(sent.meta, taken.meta);
        assert_eq!(chunk_at(&mut sent, 0).await, body);
        assert!(
            store.open_latest().await.expect("valid").is_some(),
            "the snapshot is stored again"
        );
    });
}
