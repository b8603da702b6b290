//! openraft's conformance suite on our log and state machine.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft_rt::AsyncRuntime;
use openraft_rt_tokio::TokioRuntime;
use quorate_ledger::Ledger;
use quorate_sim_runtime::SimRuntime;
use quorate_storage::{DirectoryId, Log, LogOptions, MemoryDisk, Snapshots};
use quorate_types::Faults;

use super::NoopObserver;
use super::cluster::GROUP;
use crate::allow_list::AllowList;
use crate::apply::Applier;
use crate::log::LogStore;
use crate::state_machine::{SnapshotStore, StateMachine};
use crate::types::Tc;

struct EmptyStores;

impl<RT: AsyncRuntime> StoreBuilder<Tc<RT>, LogStore<RT, MemoryDisk>, StateMachine<RT, MemoryDisk>>
    for EmptyStores
{
    async fn build(
        &self,
    ) -> Result<((), LogStore<RT, MemoryDisk>, StateMachine<RT, MemoryDisk>), StorageError<Tc<RT>>>
    {
        let (disk, faults) = (MemoryDisk::new(), Faults::none());
        let options = LogOptions::new(DirectoryId([1; 16]));
        let (log, _recovered) = Log::open(disk.clone(), options, &faults).await.unwrap();
        let snapshots = Snapshots::open(disk).await.unwrap();
        let (observer, admits) = (Arc::new(NoopObserver), AllowList::default());
        let applier = Arc::new(Applier::new(Ledger::new(&faults), faults, observer, admits, None));
        let store = Arc::new(SnapshotStore::new(GROUP, snapshots));
        Ok(((), LogStore::new(log, GROUP), StateMachine::new(applier, store)))
    }
}

async fn conforms<RT: AsyncRuntime>() {
    Suite::<Tc<RT>, _, _, _, _>::test_all(EmptyStores).await.unwrap();
}

#[test]
fn log_and_state_machine_conform_on_tokio() {
    TokioRuntime::new(2).block_on(conforms::<TokioRuntime>());
}

#[test]
fn log_and_state_machine_conform_in_simulation() {
    SimRuntime::with_seed(1).block_on(conforms::<SimRuntime>());
}
