//! A node's part in compactions. Each runs as a task, which takes a step when its coordinator asks.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use openraft_rt::{AsyncRuntime, Instant};
use parking_lot::Mutex;
use quorate_kernel::io::Input;
use quorate_storage::{BlobError, EraseError};
use quorate_types::{Digest, Disk, Index, Network, RequestError};

use super::{Handle, POLL_INTERVAL, REQUEST_MS, current_references};
use crate::blobs::{Step, StepStatus, Sweep};
use crate::queue::Queue;

/// A compaction whose coordinator is silent for this long is dropped.
const ABANDONED_AFTER: Duration = Duration::from_secs(120);
/// Each compaction holds the digests of all unreferenced blobs. A further one replaces the one
/// whose coordinator has been silent the longest.
const RUNS_MAX: usize = 8;
/// The least time for watchers to read the history that is about to be erased.
const DRAIN_TIME_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("it cannot catch up with the leaders, or read their records: {0}")]
    Behind(#[from] RequestError),
    #[error("it cannot ask a majority of the voters for their uploads")]
    NoMajority,
    #[error(transparent)]
    Blobs(#[from] BlobError),
    #[error(transparent)]
    Log(#[from] EraseError),
}

/// The link between a compaction's task and the requests of its coordinator.
#[derive(Clone)]
struct Gate {
    status: Arc<Mutex<StepStatus>>,
    proceed: Queue<()>,
}

impl Gate {
    /// Reports the end of a step, and waits until the next one is requested.
    async fn finish(&self, status: StepStatus) {
        *self.status.lock() = status;
        self.proceed.pop().await;
    }
}

struct Run<I> {
    step: Step,
    gate: Gate,
    polled: I,
    syncs_ended: u64,
    task: AbortHandle,
}

impl<I> Drop for Run<I> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<I: Instant> Run<I> {
    fn poll(&mut self, step: Step) -> StepStatus {
        self.polled = I::now();
        if step > self.step {
            self.step = step;
            *self.gate.status.lock() = StepStatus::Running;
            self.gate.proceed.push_always(());
        }
        self.gate.status.lock().clone()
    }
}

/// Answers the coordinators' requests. It runs until it is dropped, which ends all compactions.
pub(crate) async fn serve<RT: AsyncRuntime, D: Disk, W: Network>(handle: Handle<RT, D, W>) {
    let mut runs = BTreeMap::<u64, Run<RT::Instant>>::new();
    loop {
        let request = RT::timeout(ABANDONED_AFTER / 4, handle.blobs().next_step_request()).await;
        let now = RT::Instant::now();
        runs.retain(|_id, run| now.saturating_duration_since(run.polled) < ABANDONED_AFTER);
        let Ok(Some(request)) = request else { continue };

        let status = match (runs.entry(request.run), request.step) {
            (Entry::Occupied(run), Step::End) => {
                if handle.blobs().has_synced_since(run.remove().syncs_ended) {
                    StepStatus::Failed("it copied blobs for a change of the members".to_owned())
                } else {
                    StepStatus::Done
                }
            }
            (Entry::Occupied(mut run), step) => run.get_mut().poll(step),
            (Entry::Vacant(place), Step::Select) => {
                place.insert(start(handle.clone()));
                StepStatus::Running
            }
            (Entry::Vacant(_), Step::Drain | Step::Erase | Step::End) => {
                StepStatus::Failed("it was interrupted during the compaction".to_owned())
            }
        };
        request.answer.push_always(status);

        if runs.len() > RUNS_MAX
            && let Some((&quietest, _run)) = runs.iter().min_by_key(|(_id, run)| run.polled)
        {
            runs.remove(&quietest);
        }
    }
}

fn start<RT: AsyncRuntime, D: Disk, W: Network>(handle: Handle<RT, D, W>) -> Run<RT::Instant> {
    let gate = Gate { status: Arc::new(Mutex::new(StepStatus::Running)), proceed: Queue::new(1) };
    let syncs_ended = handle.blobs().syncs_ended();
    let participant = Participant { sweep: handle.blobs().start_sweep(), handle };
    let (steps, task) = abortable(participant.take_steps(gate.clone()));
    drop(RT::spawn(steps));
    Run { step: Step::Select, gate, polled: RT::Instant::now(), syncs_ended, task }
}

/// The data that a node had when a compaction began.
struct Selection {
    blobs: Vec<Digest>,
    /// The applied index of each group. Later entries stay, so that no follower needs a snapshot.
    entries: Vec<Index>,
    /// The newest entry in the history of task events.
    events: u64,
}

struct Participant<RT: AsyncRuntime, D: Disk, W: Network> {
    handle: Handle<RT, D, W>,
    sweep: Sweep<RT, D, W>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Participant<RT, D, W> {
    async fn take_steps(self, gate: Gate) {
        // A failure is reported only later, because the others must still wait for this node's work.
        let selection = self.select().await;
        gate.finish(StepStatus::Done).await;

        futures::future::join(self.handle.blobs().await_holds(), RT::sleep(DRAIN_TIME_MIN)).await;
        // By now, every server has counted the references of the deleted records.
        self.handle.blobs().compare_marks().await;
        gate.finish(StepStatus::Done).await;

        let erased = async { self.erase(selection?).await }.await;
        // The sweep must outlast the other nodes' deletions.
        gate.finish(erased.unwrap_or_else(|error| StepStatus::Failed(error.to_string()))).await;
    }

    async fn select(&self) -> Result<Selection, StepError> {
        self.handle.blobs().resolve_doubts().await?;
        let state = current_references(&self.handle).await?;
        let entries = self.handle.groups().statuses().iter().map(|status| status.applied).collect();
        let events = self.handle.parts().mailbox.events.newest_entry();

        if !self.handle.groups().is_worker() {
            // This removes the marks of used attachments, before any node asks for them.
            self.handle.blobs().step_attachments().await?;
            self.handle.forget_attachments(&state, &(Digest([0; 32])..=Digest([u8::MAX; 32])));
        }
        Ok(Selection { blobs: self.sweep.select(&state).await?, entries, events })
    }

    /// The voters cannot be asked during an election, so this outlasts one.
    async fn spare_pending(&self) -> Result<(), StepError> {
        let deadline = RT::Instant::now() + Duration::from_millis(REQUEST_MS);
        while self.sweep.spare_pending().await.is_none() {
            if RT::Instant::now() >= deadline {
                return Err(StepError::NoMajority);
            }
            RT::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn erase(&self, selection: Selection) -> Result<StepStatus, StepError> {
        let groups = self.handle.groups();
        if !groups.is_worker() {
            self.spare_pending().await?;
        }
        let state = current_references(&self.handle).await?;
        let swept = self.sweep.delete(&selection.blobs, &state).await?;
        drop(state);

        self.handle.parts().mailbox.events.erase_upto(selection.events);
        self.handle.parts().mailbox.inputs.push_always(Input::EraseDecisions);
        for (raft, upto) in groups.iter().zip(selection.entries) {
            raft.snapshot_and_purge(upto).await?;
        }
        if let Some(raft) = groups.iter().next() {
            raft.erase_purged().await?;
        }

        tracing::info!(blobs_deleted = swept.deleted, uploads_kept = swept.kept, "compacted");
        Ok(StepStatus::Erased { blobs_deleted: swept.deleted, uploads_kept: swept.kept })
    }
}
