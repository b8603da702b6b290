//! The archiver task: writes decisions to the archive and reads them for lagging peers, in order.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Select2, Watch, WatchSender as _};
use quorate_bft::Decision;
use quorate_runtime::queue::Queue;
use quorate_signing::council::VoteKey;
use quorate_storage::{Log, is_full};
use quorate_types::{Disk, GroupId, Index, Term, cbor};

use crate::archive::Archive;
use crate::inbox::{CouncilResult, Input, Responder, StopGuard};
use crate::service::read;

/// Bytes written between syncs. Larger syncs would delay the members' votes.
const SYNCED_BYTES: usize = 1 << 20;
const FULL_RETRY: Duration = Duration::from_secs(1);

pub(crate) enum Job {
    Store {
        decision: Decision,
        epoch: Option<u64>,
        replies: Vec<(Responder, CouncilResult)>,
    },
    /// Writes a verified decision again, and the file of the epoch that it starts, if one is given.
    Repair {
        decision: Decision,
        epoch: Option<u64>,
        done: Box<dyn FnOnce(io::Result<()>) + Send>,
    },
    Recall(VoteKey, u64),
    Forget(u64),
}

pub(crate) async fn run_archiver<RT: AsyncRuntime, D: Disk>(
    log: Log<RT, D>,
    archive: Archive<D>,
    jobs: Queue<Job>,
    inputs: Queue<Input>,
    newest: <RT::Watch as Watch>::Sender<u64>,
) {
    let stop = StopGuard(inputs.clone());
    let (unwritten, retry_at) = (VecDeque::new(), None);
    let mut archiver =
        Archiver::<RT, D> { log, archive, newest, inputs, unwritten, retry_at, unsynced: 0 };
    while let Some(job) = archiver.next(&jobs).await {
        if let Err(error) = archiver.run(job).await {
            return stop.log_failure("archive a decision", &error);
        }
    }
}

struct Unwritten {
    height: u64,
    epoch: Option<u64>,
    content: Bytes,
}

struct Archiver<RT: AsyncRuntime, D: Disk> {
    log: Log<RT, D>,
    archive: Archive<D>,
    newest: <RT::Watch as Watch>::Sender<u64>,
    inputs: Queue<Input>,
    /// In height order. Longer than one only while the disk is full; the logs hold these too.
    unwritten: VecDeque<Unwritten>,
    retry_at: Option<RT::Instant>,
    unsynced: usize,
}

impl<RT: AsyncRuntime, D: Disk> Archiver<RT, D> {
    /// Returns the next job, `Some(None)` when a retry is due, or `None` at shutdown.
    async fn next(&mut self, jobs: &Queue<Job>) -> Option<Option<Job>> {
        let Some(retry_at) = self.retry_at else { return jobs.pop().await.map(Some) };
        match RT::select2(jobs.pop(), RT::sleep_until(retry_at)).await {
            Select2::First(job) => job.map(Some),
            Select2::Second(()) => Some(None),
        }
    }

    async fn run(&mut self, job: Option<Job>) -> io::Result<()> {
        match job {
            Some(Job::Store { decision, epoch, replies }) => {
                let height = decision.certificate.height;
                let content = Bytes::from(cbor::encode(&decision));
                self.archive.hold(height, content.clone());
                self.unwritten.push_back(Unwritten { height, epoch, content });
                self.flush().await?;
                replies.into_iter().for_each(|(reply_to, answer)| reply_to(answer));
            }
            // A failed repair is retried. It must not stop the member from voting.
            Some(Job::Repair { decision, epoch, done }) => {
                done(self.repair(&decision, epoch).await)
            }
            Some(Job::Recall(to, height)) => {
                let found = self.archive.get(height).await;
                if let Ok(Some(decision)) = found.map(|found| found.as_deref().and_then(read)) {
                    self.inputs.push_always(Input::Recalled(to, decision));
                }
            }
            // Purge the log only when all is archived. Otherwise the next checkpoint purges more.
            Some(Job::Forget(before)) if self.unwritten.is_empty() => {
                self.archive.sync().await?;
                let upto = Index(before.saturating_sub(1));
                // The next checkpoint retries a failed purge.
                self.log.purge_upto(GroupId::COUNCIL, upto, Term(0), drop).ok();
            }
            Some(Job::Forget(_)) => {}
            None => self.flush().await?,
        }
        Ok(())
    }

    async fn repair(&mut self, decision: &Decision, epoch: Option<u64>) -> io::Result<()> {
        let content = Bytes::from(cbor::encode(decision));
        write(&self.archive, decision.certificate.height, epoch, &content).await?;
        self.archive.sync().await?;

        self.newest.send_if_greater(self.archive.last());
        Ok(())
    }

    /// Writes pending decisions until the disk is full.
    async fn flush(&mut self) -> io::Result<()> {
        let now = <RT::Instant as Instant>::now();
        if self.retry_at.is_some_and(|retry_at| now < retry_at) {
            return Ok(());
        }
        self.retry_at = None;
        while let Some(Unwritten { height, epoch, content }) = self.unwritten.front() {
            match write(&self.archive, *height, *epoch, content).await {
                Err(error) if is_full(&error) => {
                    tracing::warn!(height, "disk full: cannot archive a decision; will retry");
                    self.retry_at = Some(now + FULL_RETRY);
                    return Ok(());
                }
                done => done?,
            }
            self.unsynced += content.len();
            self.unwritten.pop_front();
            if self.unsynced > SYNCED_BYTES {
                self.unsynced = 0;
                let archive = self.archive.clone();
                // The result can be ignored: a disk that fails a sync rejects all later writes.
                drop(RT::spawn(async move { archive.sync().await }));
            }
            self.newest.send_if_greater(self.archive.last());
        }
        Ok(())
    }
}

pub(crate) async fn write<D: Disk>(
    archive: &Archive<D>,
    height: u64,
    epoch: Option<u64>,
    content: &Bytes,
) -> io::Result<()> {
    if let Some(epoch) = epoch {
        archive.write_epoch(epoch, content.clone()).await?;
    }
    archive.append(height, content.clone()).await
}
