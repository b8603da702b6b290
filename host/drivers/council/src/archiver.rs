//! The archiver task: writes decisions to the archive and reads them for lagging peers, in order.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Select2, Watch, WatchSender as _};
use quorate_bft::Decision;
use quorate_crank::queue::Queue;
use quorate_proof::council::VoteKey;
use quorate_storage::{Log, is_full};
use quorate_types::{Disk, GroupId, Index, Term, cbor};

use crate::archive::Archive;
use crate::chamber::{Fall, Input};
use crate::door::{Answer, Told, read};

/// Bytes written between syncs. Larger syncs would delay the members' votes.
const SYNCED_BYTES: usize = 1 << 20;
/// Retry interval while the disk is full.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// A job for the archiver.
pub(crate) enum Errand {
    Keep { decision: Decision, epoch: Option<u64>, told: Vec<(Told, Answer)> },
    Recall(VoteKey, u64),
    Forget(u64),
}

/// Runs the archiver until its queue closes.
pub(crate) async fn keep<RT: AsyncRuntime, D: Disk>(
    log: Log<RT, D>,
    archive: Archive<D>,
    errands: Queue<Errand>,
    inputs: Queue<Input>,
    newest: <RT::Watch as Watch>::Sender<u64>,
) {
    let fall = Fall(inputs.clone());
    let (late, again) = (VecDeque::new(), None);
    let mut keeper = Keeper::<RT, D> { log, archive, newest, inputs, late, again, unsynced: 0 };
    while let Some(errand) = keeper.next(&errands).await {
        if let Err(error) = keeper.run(errand).await {
            return fall.because("archive a decision", &error);
        }
    }
}

/// A decision that is not yet written.
struct Late {
    height: u64,
    epoch: Option<u64>,
    content: Bytes,
}

struct Keeper<RT: AsyncRuntime, D: Disk> {
    log: Log<RT, D>,
    archive: Archive<D>,
    newest: <RT::Watch as Watch>::Sender<u64>,
    inputs: Queue<Input>,
    /// In height order. Longer than one only while the disk is full; the logs hold these too.
    late: VecDeque<Late>,
    /// The time to retry after a full disk.
    again: Option<RT::Instant>,
    unsynced: usize,
}

impl<RT: AsyncRuntime, D: Disk> Keeper<RT, D> {
    /// Returns the next job, `Some(None)` when a retry is due, or `None` at shutdown.
    async fn next(&mut self, errands: &Queue<Errand>) -> Option<Option<Errand>> {
        let Some(again) = self.again else { return errands.pop().await.map(Some) };
        match RT::select2(errands.pop(), RT::sleep_until(again)).await {
            Select2::First(errand) => errand.map(Some),
            Select2::Second(()) => Some(None),
        }
    }

    async fn run(&mut self, errand: Option<Errand>) -> io::Result<()> {
        match errand {
            Some(Errand::Keep { decision, epoch, told }) => {
                let height = decision.certificate.height;
                let content = Bytes::from(cbor::encode(&decision));
                self.archive.hold(height, content.clone());
                self.late.push_back(Late { height, epoch, content });
                self.write_down().await?;
                told.into_iter().for_each(|(told, answer)| told(answer));
            }
            Some(Errand::Recall(to, height)) => {
                let found = self.archive.get(height).await;
                if let Ok(Some(decision)) = found.map(|found| found.as_deref().and_then(read)) {
                    self.inputs.push_always(Input::Recalled(to, decision));
                }
            }
            // Purge the log only when all is archived. Otherwise the next checkpoint purges more.
            Some(Errand::Forget(before)) if self.late.is_empty() => {
                self.archive.sync().await?;
                let upto = Index(before.saturating_sub(1));
                // The next checkpoint retries a failed purge.
                self.log.purge_upto(GroupId::COUNCIL, upto, Term(0), drop).ok();
            }
            Some(Errand::Forget(_)) => {}
            None => self.write_down().await?,
        }
        Ok(())
    }

    /// Writes pending decisions until the disk is full.
    async fn write_down(&mut self) -> io::Result<()> {
        let now = <RT::Instant as Instant>::now();
        if self.again.is_some_and(|again| now < again) {
            return Ok(());
        }
        self.again = None;
        while let Some(Late { height, epoch, content }) = self.late.front() {
            match write(&self.archive, *height, *epoch, content).await {
                Err(error) if is_full(&error) => {
                    tracing::warn!(height, "disk full: cannot archive a decision; will retry");
                    self.again = Some(now + FULL_RETRY);
                    return Ok(());
                }
                done => done?,
            }
            self.unsynced += content.len();
            self.late.pop_front();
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

async fn write<D: Disk>(
    archive: &Archive<D>,
    height: u64,
    epoch: Option<u64>,
    content: &Bytes,
) -> io::Result<()> {
    if let Some(epoch) = epoch {
        archive.keep_epoch(epoch, content.clone()).await?;
    }
    archive.append(height, content.clone()).await
}
