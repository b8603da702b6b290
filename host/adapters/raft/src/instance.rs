//! Creates openraft instances, holds the current one and reads its state.
//!
//! The watchdog may replace an instance with a new one over the same log and applied state, so
//! other code fetches the current instance from the slot for each operation.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use openraft::{Config, ServerState};
use openraft_rt::{AsyncRuntime, WatchReceiver};
use quorate_types::{Disk, NodeId};

use crate::apply::Applier;
use crate::log::LogStore;
use crate::rpc::client::ClientFactory;
use crate::rpc::outbox::Outbox;
use crate::settings::{Compaction, LogSize, Timing};
use crate::state_machine::{SnapshotStore, StateMachine};
use crate::types::Tc;

pub(crate) type Instance<RT, D> = openraft::Raft<Tc<RT>, StateMachine<RT, D>>;

/// Whether this node leads the group, according to the instance's latest metrics.
pub(crate) fn leads<RT: AsyncRuntime, D: Disk>(instance: &Instance<RT, D>) -> bool {
    instance.metrics().borrow_watched().state == ServerState::Leader
}

enum SlotState<RT: AsyncRuntime, D: Disk> {
    Running(Instance<RT, D>),
    Restarting,
    Ended,
}

pub(crate) struct InstanceSlot<RT: AsyncRuntime, D: Disk>(ArcSwap<SlotState<RT, D>>);

impl<RT: AsyncRuntime, D: Disk> InstanceSlot<RT, D> {
    pub(crate) fn new(instance: Instance<RT, D>) -> Self {
        Self(ArcSwap::from_pointee(SlotState::Running(instance)))
    }

    pub(crate) fn current(&self) -> Option<Instance<RT, D>> {
        match &**self.0.load() {
            SlotState::Running(instance) => Some(instance.clone()),
            SlotState::Restarting | SlotState::Ended => None,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(**self.0.load(), SlotState::Ended)
    }

    pub(crate) fn run(&self, instance: Instance<RT, D>) {
        self.0.store(Arc::new(SlotState::Running(instance)));
    }

    pub(crate) fn pause(&self) {
        self.0.store(Arc::new(SlotState::Restarting));
    }

    pub(crate) fn end(&self) {
        self.0.store(Arc::new(SlotState::Ended));
    }
}

/// An error starting an openraft instance.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log could not be made durable or read.
    #[error("the log cannot be used: {0}")]
    Log(io::Error),
    /// The newest snapshot on disk cannot be read.
    #[error("the newest snapshot cannot be used: {0}")]
    Snapshot(io::Error),
    /// The log and the snapshot are inconsistent, or an entry cannot be applied.
    #[error("raft did not start: {0}")]
    Raft(String),
}

/// The parts shared by every openraft instance of one group on this node.
pub(crate) struct InstanceFactory<RT: AsyncRuntime, D: Disk> {
    pub(crate) node: NodeId,
    pub(crate) config: Arc<Config>,
    pub(crate) compaction: Compaction,
    pub(crate) log_size: LogSize,
    pub(crate) snapshot_bytes_per_s: u64,
    pub(crate) timing: Timing,
    pub(crate) outbox: Arc<Outbox<RT>>,
    pub(crate) log: LogStore<RT, D>,
    pub(crate) applier: Arc<Applier>,
    pub(crate) store: Arc<SnapshotStore<RT, D>>,
}

impl<RT: AsyncRuntime, D: Disk> InstanceFactory<RT, D> {
    /// Starts the first instance: restores the latest snapshot, then replays the log.
    pub(crate) async fn open(&self) -> Result<Instance<RT, D>, OpenError> {
        let state_machine = self.state_machine();
        state_machine.restore().await.map_err(OpenError::Snapshot)?;
        self.start(state_machine).await
    }

    /// Starts a later instance over the applied state, after flushing the log. The previous
    /// instance must have stopped.
    pub(crate) async fn reopen(&self) -> Result<Instance<RT, D>, OpenError> {
        let state_machine = self.state_machine();
        self.log.clone().flush().await.map_err(OpenError::Log)?;
        self.start(state_machine).await
    }

    fn state_machine(&self) -> StateMachine<RT, D> {
        StateMachine::new(Arc::clone(&self.applier), Arc::clone(&self.store))
    }

    async fn start(
        &self,
        state_machine: StateMachine<RT, D>,
    ) -> Result<Instance<RT, D>, OpenError> {
        let Self { timing, snapshot_bytes_per_s, .. } = *self;
        let network =
            ClientFactory { outbox: Arc::clone(&self.outbox), timing, snapshot_bytes_per_s };
        let (config, log) = (Arc::clone(&self.config), self.log.clone());
        let started = Instance::new(self.node.0, config, network, log, state_machine).await;
        started.map_err(|error| {
            OpenError::Raft(self.applier.failure().unwrap_or_else(|| error.to_string()))
        })
    }
}

/// Exclusive claim on a busy flag, released on drop.
pub(crate) struct BusyGuard(Arc<AtomicBool>);

impl BusyGuard {
    pub(crate) fn take(busy: &Arc<AtomicBool>) -> Option<Self> {
        let taken = busy.swap(true, Ordering::AcqRel);
        (!taken).then(|| Self(Arc::clone(busy)))
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A group's voters and learners, from the last membership entry in the local log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberConfig {
    /// One voter set, or two during joint consensus.
    pub(crate) sets: Vec<BTreeSet<NodeId>>,
    pub(crate) learners: BTreeSet<NodeId>,
}

impl MemberConfig {
    pub(crate) fn of<RT: AsyncRuntime, D: Disk>(instance: &Instance<RT, D>) -> Self {
        let metrics = instance.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let sets = membership.get_joint_config().iter();
        Self {
            sets: sets.map(|set| set.iter().copied().map(NodeId).collect()).collect(),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
        }
    }

    pub(crate) fn is_joint(&self) -> bool {
        self.sets.len() > 1
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.sets.iter().flatten().copied().collect()
    }
}
