//! Tests of whole groups in one process, on tokio and on the simulated runtime.

mod checker;
mod cluster;
mod compat;
mod full_disk;
mod injected_bugs;
mod inspect;
mod leader_transfer;
mod load;
mod members;
mod mesh;
mod notices;
mod scenarios;
mod seeds;
mod slow_disk;
mod snapshots;
mod suite;
mod window;

use std::sync::Arc;

use quorate_ledger::Ledger;
use quorate_types::{EventKind, GroupId, Index, NodeId, Term};

use crate::observer::Observer;

pub(crate) struct NoopObserver;

impl Observer for NoopObserver {
    fn applied(&self, _: GroupId, _: Index, _: &Arc<[EventKind]>, _: &Arc<Ledger>) {}
    fn leadership(&self, _: GroupId, _: Option<NodeId>, _: Term) {}
    fn failed(&self, _: GroupId, _: String) {}
}
