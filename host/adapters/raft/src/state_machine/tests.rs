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

#[test]
fn older_snapshot_never_overwrites_newer() {
    SimRuntime::with_seed(1).block_on(async {
        let store = store(&MemoryDisk::new()).await;
        for (index, body, newest) in
            [(5, "five", "five"), (4, "four", "five"), (5, "again", "again"), (6, "six", "six")]
        {
            store.write(&upto(index), Bytes::from(body), || true).await.expect("written");
            let latest = store.latest().await.expect("read").expect("there is one");
            assert_eq!(latest.snapshot, newest);
        }
    });
}

#[test]
fn snapshot_write_retries_only_on_full_disk_while_wanted() {
    SimRuntime::with_seed(1).block_on(async {
        let (disk, body) = (MemoryDisk::new(), Bytes::from_static(b"state"));
        let store = store(&disk).await;
        disk.fill_after(0);
        store.write(&upto(1), body.clone(), || false).await.expect_err("no longer wanted");
        let started = SimInstant::now();
        let free_up = async {
            SimRuntime::sleep(3 * RETRY_AFTER / 2).await;
            disk.free_up();
        };
        let first = upto(1);
        let (written, ()) = futures::join!(store.write(&first, body.clone(), || true), free_up);
        written.expect("space was freed");
        assert_eq!(started.elapsed(), 2 * RETRY_AFTER);
        disk.fail_syncs_after(0);
        store.write(&upto(2), body, || true).await.expect_err("the disk has failed");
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
        let taken = builder.build_snapshot().await.expect("the disk has space");
        let path = disk.paths().into_iter().find(|path| path.ends_with(".snap")).expect("written");
        assert!(disk.tamper(&path, |bytes| *bytes.last_mut().expect("long") ^= 1));
        store.latest().await.expect_err("corrupt snapshot");
        let sent = state.get_current_snapshot().await.expect("rebuilt").expect("there is one");
        assert_eq!((&sent.meta, &sent.snapshot), (&taken.meta, &taken.snapshot));
        assert!(store.latest().await.expect("valid").is_some(), "the snapshot is stored again");
    });
}
