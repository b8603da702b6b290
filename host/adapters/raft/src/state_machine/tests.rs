//! Unit tests of the snapshot store.

use openraft_rt_sim::{SimInstant, SimRuntime};
use quorate_storage::MemoryDisk;
use quorate_types::Faults;

use super::*;
use crate::allow_list::AllowList;
use crate::tests::Deaf;
use crate::types::{CommittedLeaderId, LogId};

async fn shelf(disk: &MemoryDisk) -> Shelf<SimRuntime, MemoryDisk> {
    Shelf::new(GroupId(0), Snapshots::open(disk.clone()).await.expect("a fresh disk"))
}

fn upto(index: u64) -> SnapshotMeta {
    let last_log_id = Some(LogId::new(CommittedLeaderId::new(1), index));
    SnapshotMeta { last_log_id, ..SnapshotMeta::default() }
}

#[test]
fn an_older_snapshot_does_not_come_after_a_newer_one() {
    SimRuntime::with_seed(1).block_on(async {
        let shelf = shelf(&MemoryDisk::new()).await;
        for (index, body, newest) in
            [(5, "five", "five"), (4, "four", "five"), (5, "again", "again"), (6, "six", "six")]
        {
            shelf.write(&upto(index), Bytes::from(body), || true).await.expect("written");
            let latest = shelf.latest().await.expect("read").expect("there is one");
            assert_eq!(latest.snapshot, newest);
        }
    });
}

#[test]
fn a_snapshot_waits_for_room_while_it_is_wanted_and_for_nothing_else() {
    SimRuntime::with_seed(1).block_on(async {
        let (disk, body) = (MemoryDisk::new(), Bytes::from_static(b"state"));
        let shelf = shelf(&disk).await;
        disk.fill_after(0);
        shelf.write(&upto(1), body.clone(), || false).await.expect_err("no longer wanted");
        let begun = SimInstant::now();
        let free_up = async {
            SimRuntime::sleep(3 * RETRY_AFTER / 2).await;
            disk.free_up();
        };
        let first = upto(1);
        let (written, ()) = futures::join!(shelf.write(&first, body.clone(), || true), free_up);
        written.expect("space was freed");
        assert_eq!(begun.elapsed(), 2 * RETRY_AFTER);
        disk.fail_syncs_after(0);
        shelf.write(&upto(2), body, || true).await.expect_err("the disk has failed");
    });
}

#[test]
fn a_snapshot_that_has_rotted_is_taken_anew_for_whoever_needs_it() {
    SimRuntime::with_seed(1).block_on(async {
        let (disk, empty) = (MemoryDisk::new(), Ledger::new(&Faults::none()));
        let shelf = Arc::new(shelf(&disk).await);
        let (faults, allowed) = (Faults::none(), AllowList::default());
        let machine = Arc::new(Machine::new(empty, faults, Arc::new(Deaf), allowed));
        let mut state = StateMachine::new(machine, Arc::clone(&shelf));
        let mut builder = state.get_snapshot_builder().await;
        let taken = builder.build_snapshot().await.expect("the disk has space");
        let path = disk.paths().into_iter().find(|path| path.ends_with(".snap")).expect("written");
        assert!(disk.tamper(&path, |bytes| *bytes.last_mut().expect("long") ^= 1));
        shelf.latest().await.expect_err("corrupt snapshot");
        let sent = state.get_current_snapshot().await.expect("rebuilt").expect("there is one");
        assert_eq!((&sent.meta, &sent.snapshot), (&taken.meta, &taken.snapshot));
        assert!(shelf.latest().await.expect("valid").is_some(), "the snapshot is stored again");
    });
}
