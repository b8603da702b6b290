//! Admission of worker nodes, which have no votes to forget.
//!
//! A worker's directory is only a cache, so nobody records it. Servers check its generation, and
//! stop the newer of two processes with one key. A worker checks no directory, so its acceptance
//! never counts towards an admission. Once accepted, claims between a worker and a server are rare,
//! and those between workers stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_storage::{ClaimVerdict, VoterClaim};
use quorate_types::member::NodeRole;
use quorate_types::{Disk, Network, NodeId};

use super::{Admission, AdmissionError, AdmissionState};
use crate::discovery::Listing;

/// Heartbeat intervals between two claims of a worker and a server: four seconds.
const WORKER_ROUNDS: u64 = 20;

pub(super) type Boots = BTreeMap<NodeId, Processes>;

/// The processes that have claimed to be one worker.
pub(super) struct Processes {
    latest: VoterClaim,
    /// The boot id of the process before `latest`, which has presumably ended.
    replaced: Option<u64>,
    /// The boot id of a process that runs from a copy.
    copy: Option<u64>,
}

impl Processes {
    /// A new process is a restart, until the one that it replaced turns out to be running.
    fn check(&mut self, claim: &VoterClaim) -> ClaimVerdict {
        let latest = self.latest;
        if self.replaced.take_if(|boot| *boot == claim.boot_id).is_some() {
            // Boot counts give the same answer on a server that has met the copy first.
            let is_copy =
                claim.directory == latest.directory && claim.boot_count > latest.boot_count;
            let (original, copy) = if is_copy { (latest, *claim) } else { (*claim, latest) };
            (self.latest, self.copy) = (original, Some(copy.boot_id));
        }
        if self.copy == Some(claim.boot_id) {
            return ClaimVerdict::Duplicate;
        }
        if self.latest.boot_id != claim.boot_id {
            self.replaced = Some(std::mem::replace(&mut self.latest, *claim).boot_id);
        }
        ClaimVerdict::Valid
    }
}

/// Returns the workers in the newest known member list.
pub(super) type Workers = Box<dyn Fn() -> Arc<BTreeSet<NodeId>> + Send + Sync>;

impl<RT: AsyncRuntime, D: Disk, W: Network> Admission<RT, D, W> {
    /// Sets this node's role, and the source of its peers' roles. Without this, all are servers.
    pub(crate) fn set_roles(&self, own: NodeRole, workers: Workers) {
        assert!(self.0.roles.set((own, workers)).is_ok(), "the roles are set only once");
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> AdmissionState<RT, D, W> {
    pub(super) fn is_worker(&self) -> bool {
        self.roles.get().is_some_and(|(own, _workers)| own.is_worker())
    }

    pub(super) fn workers(&self) -> Arc<BTreeSet<NodeId>> {
        self.roles.get().map(|(_own, workers)| workers()).unwrap_or_default()
    }

    /// The verdict on a claim, if its sender or this node is a worker.
    pub(super) fn worker_verdict(&self, from: NodeId, claim: &VoterClaim) -> Option<ClaimVerdict> {
        let workers = self.workers();
        if self.is_worker() || !workers.contains(&from) {
            return self.is_worker().then_some(ClaimVerdict::Valid);
        }
        let mut boots = self.worker_boots.lock();
        if !boots.contains_key(&from) {
            boots.retain(|node, _boots| workers.contains(node));
        }
        let first = Processes { latest: *claim, replaced: None, copy: None };
        Some(boots.entry(from).or_insert(first).check(claim))
    }

    /// Rejects a config file whose role is not the one in the member list.
    pub(super) fn check_role(&self, listing: &Listing) -> Result<(), AdmissionError> {
        let node = self.own.node;
        match listing {
            Listing::Among(servers) if servers.contains(&node) == self.is_worker() => {
                let listed = if self.is_worker() { NodeRole::Server } else { NodeRole::Worker };
                Err(AdmissionError::OtherRole { node, listed })
            }
            Listing::Among(_) | Listing::As(_) | Listing::Unknown => Ok(()),
        }
    }

    /// The connected peers that get a claim in this round of heartbeats.
    pub(super) fn heartbeat_peers(&self, round: u64) -> Vec<NodeId> {
        let (workers, up) = (self.workers(), self.up.lock().clone());
        let accepted = self.accepted.lock();
        let is_due = |peer: &NodeId| match (self.is_worker(), workers.contains(peer)) {
            (false, false) => true,
            (true, true) => !accepted.contains(peer),
            (true, false) | (false, true) => {
                !accepted.contains(peer) || round.is_multiple_of(WORKER_ROUNDS)
            }
        };
        up.into_iter().filter(is_due).collect()
    }
}
