//! Coordinates a compaction, which erases deleted data from every node.
//!
//! 1. `packs` rewrites the packs that have lost records, which releases the old files and their blobs.
//! 2. Every node selects its unreferenced blobs, and then waits for the work that may rely on them.
//! 3. Log entries erase the watch history and the data in recorded responses.
//! 4. Every node deletes its selection, replaces its snapshots and erases its log.
//!
//! `participant` takes a node's steps. No step depends on a later one and none is recorded, so a
//! compaction can stop anywhere, and several can run at once.

mod packs;
mod participant;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft_rt::{AsyncRuntime, Instant as _};
use quorate_ledger::{AttachmentIndex, Views};
use quorate_raft::run_blocking;
use quorate_types::compaction::{Compaction, NodeCompaction};
use quorate_types::service::Erasure;
use quorate_types::{Disk, GroupId, Network, NodeId, NodeService as _, Request, RequestError};

use self::packs::PackRewriter;
pub(crate) use self::participant::serve;
use super::Handle;
use super::submitter::stopping;
use crate::blobs::{Step, StepStatus};

/// The deadline of a barrier or an entry, which is long enough to replace a lost leader.
pub(super) const REQUEST_MS: u64 = 20_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node that misses this many polls in a row, a second apart, is left out.
const MISSED_MAX: u32 = 4;
const MISSED_PAUSE: Duration = Duration::from_secs(1);
/// A node is also left out if a step takes this long, as behind a stalled backup or a hung disk.
const STEP_TIME_MAX: Duration = Duration::from_secs(3600);
/// The least time in which a retry still gets a response that is to be erased.
const RETRY_TIME: Duration = Duration::from_secs(10);

/// Returns a state that has every write which was acknowledged before this call.
pub(super) async fn current_state<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: &Handle<RT, D, W>,
) -> Result<Views, RequestError> {
    handle.request(Request::ReadBarrier(handle.layout().groups().collect()), REQUEST_MS).await?;
    Ok(handle.views())
}

/// Returns the references that this node must respect when it deletes blobs.
pub(crate) async fn current_references<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: &Handle<RT, D, W>,
) -> Result<Arc<AttachmentIndex>, RequestError> {
    // A worker node's blobs are only copies, so its state need not be current or complete.
    if handle.groups().is_worker() {
        let views = handle.views();
        let mut index = AttachmentIndex::new(views.layout());
        index.follow(&views);
        return Ok(Arc::new(index));
    }

    let barrier = async { current_state(handle).await.map(drop) };
    handle.blobs().complete_attachments(barrier).await
}

fn members(views: &Views) -> BTreeSet<NodeId> {
    let list = views.member_list();
    list.servers().map(|server| server.id).chain(list.workers().iter().copied()).collect()
}

pub(super) async fn coordinate<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: Handle<RT, D, W>,
) -> Result<Compaction, RequestError> {
    let start = current_state(&handle).await?;
    if start.system().needs_initial_raise() {
        return Err(quorate_kernel::not_raised());
    }

    let nodes = members(&start).into_iter().map(|node| (node, NodeCompaction::new(node))).collect();
    let has_session_packs = start.shards().any(|shard| shard.sessions_use_disk());
    let erasures = run_blocking::<RT, Vec<_>>(move || {
        let of_group = |group, erasures: Vec<_>| erasures.into_iter().map(move |it| (group, it));
        start.ledgers().flat_map(|ledger| of_group(ledger.group(), ledger.erasures())).collect()
    });
    let erasures = erasures.await.map_err(|_stopped| stopping())?;

    let mut coordinator = Coordinator { handle: &handle, nodes };
    if has_session_packs {
        coordinator.await_packs().await;
    }
    let mut packs = PackRewriter::default();
    packs.rewrite_unchecked(&handle).await?;
    coordinator.compact_nodes(erasures).await?;

    // A pack that was being written at the start can have tasks that were removed by then.
    if packs.rewrite_unchecked(&handle).await? {
        coordinator.compact_nodes(Vec::new()).await?;
    }

    let mut nodes = coordinator.nodes;
    for node in members(&handle.views()) {
        nodes.entry(node).or_insert_with(|| {
            let mut result = NodeCompaction::new(node);
            result.error = Some("it joined during the compaction".to_owned());
            result
        });
    }

    let mut compaction = Compaction::default();
    compaction.complete = packs.unreadable == 0 && nodes.values().all(|it| it.error.is_none());
    compaction.nodes = nodes.into_values().collect();
    compaction.packs_rewritten = packs.rewritten;
    compaction.packs_unreadable = packs.unreadable;
    Ok(compaction)
}

struct Coordinator<'a, RT: AsyncRuntime, D: Disk, W: Network> {
    handle: &'a Handle<RT, D, W>,
    nodes: BTreeMap<NodeId, NodeCompaction>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Coordinator<'_, RT, D, W> {
    /// Waits for the packs that are being written. One of sessions can have data that was removed,
    /// and be unused again before any later listing.
    async fn await_packs(&mut self) {
        let run = self.handle.blobs().new_run_id((self.handle.parts().wall)());
        for step in [Step::Select, Step::Drain, Step::End] {
            self.take_step(run, step).await;
        }
    }

    async fn compact_nodes(
        &mut self,
        erasures: Vec<(GroupId, Erasure)>,
    ) -> Result<(), RequestError> {
        let run = self.handle.blobs().new_run_id((self.handle.parts().wall)());
        let started = RT::Instant::now();
        self.take_step(run, Step::Select).await;
        self.take_step(run, Step::Drain).await;
        if erasures.iter().any(|(_group, erasure)| matches!(erasure, Erasure::Responses(_))) {
            RT::sleep_until(started + RETRY_TIME).await;
        }

        // By now, the watchers and the retries that were in flight at the start have been served.
        for (group, erasure) in erasures {
            self.handle.request(Request::Erase(group, erasure), REQUEST_MS).await?;
        }
        self.take_step(run, Step::Erase).await;
        self.take_step(run, Step::End).await;
        Ok(())
    }

    /// Returns once each node has taken the step or has failed.
    async fn take_step(&mut self, run: u64, step: Step) {
        let deadline = RT::Instant::now() + STEP_TIME_MAX;
        let mut finished = BTreeSet::new();
        loop {
            // The nodes that have finished are polled too, or they would forget the compaction.
            let active = self.nodes.values().filter(|it| it.error.is_none());
            let polls: Vec<_> = active.map(|it| self.poll(it.node, run, step)).collect();
            let statuses = join_all(polls).await;

            for (node, mut status) in statuses {
                if status == StepStatus::Running && RT::Instant::now() >= deadline {
                    let reason = "it took over an hour; look for a stalled backup or disk";
                    status = StepStatus::Failed(reason.to_owned());
                }
                if status != StepStatus::Running && finished.insert(node) {
                    self.record(node, status);
                }
            }
            if self.nodes.values().all(|it| it.error.is_some() || finished.contains(&it.node)) {
                return;
            }
            RT::sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll(&self, node: NodeId, run: u64, step: Step) -> (NodeId, StepStatus) {
        for _missed in 0..MISSED_MAX {
            match self.handle.blobs().request_step(node, run, step).await {
                Some(status) => return (node, status),
                None => RT::sleep(MISSED_PAUSE).await,
            }
        }
        (node, StepStatus::Failed("it could not be reached".to_owned()))
    }

    fn record(&mut self, node: NodeId, status: StepStatus) {
        let result = self.nodes.entry(node).or_insert_with(|| NodeCompaction::new(node));
        match status {
            StepStatus::Running | StepStatus::Done => {}
            StepStatus::Erased { blobs_deleted, uploads_kept } => {
                result.blobs_deleted = result.blobs_deleted.saturating_add(blobs_deleted);
                result.uploads_kept = uploads_kept;
            }
            StepStatus::Failed(reason) => result.error = Some(reason),
        }
    }
}
