//! Finds damaged decisions in the archive, and replaces them with verified copies from members.
//!
//! The archive records every height that fails a read, so the scrub only has to read them all. A
//! request is the status that a member lagging at that height would send, which every release
//! answers with the decision. A peer keeps no record of a status that could mislead it later.
//!
//! A damaged epoch file is copied from the archive's entry of the same decision.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender as _};
use quorate_bft::{Decision, Members, Message, Status};
use quorate_runtime::queue::Queue;
use quorate_signing::council::VoteKey;
use quorate_types::Disk;
use quorate_types::council::{CouncilReply, CouncilRequest, CouncilStatus};

use crate::archiver::Job;
use crate::epochs::Epochs;
use crate::inbox::Input;
use crate::service::{CouncilHandle, read};

/// Delay before the first scrub, in which the decisions replayed from the log reach the archive.
const SCRUB_DELAY: Duration = Duration::from_secs(5);
/// Pause between two scrubs.
const SCRUB_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// Pause after each entry, and for each of its KiB: at most 200 entries or 4 MiB per second.
const ENTRY_PAUSE: Duration = Duration::from_millis(5);
const KIB_PAUSE: Duration = Duration::from_micros(250);
/// Interval at which the repairer looks for recorded damage.
const POLL: Duration = Duration::from_secs(1);
/// Pause after an attempt that left damage behind.
const RETRY: Duration = Duration::from_secs(5);
/// Heights per request. Full decisions then take about a quarter of the peer's inbox quota.
const BATCH: usize = 4;
/// Pause between requests, which keeps them below a peer's rate limit for statuses.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
/// Time before the next member is asked: a batch of full decisions at about 10 Mbit/s.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The event loop's record of the requests that members have not answered.
pub(crate) struct Requests {
    /// The heights of the last request to each current member.
    open: BTreeMap<VoteKey, Vec<u64>>,
    /// Bounded at the source: each requested height admits one answer from the member asked.
    answers: Queue<(VoteKey, Decision)>,
}

impl Requests {
    /// Records a request to the member `from`, and returns the messages to send to it.
    pub(crate) fn ask(
        &mut self,
        members: &Members,
        from: VoteKey,
        heights: Vec<u64>,
    ) -> Vec<Message> {
        let status = |height: &u64| Status { height: *height, received: Vec::new(), accused: 0 };
        let messages = heights.iter().map(status).map(Message::Status).collect();

        self.open.retain(|key, _heights| members.index_of(*key).is_some());
        self.open.insert(from, heights);
        messages
    }

    /// Passes a requested decision to the repairer, unverified. Returns any other decision.
    pub(crate) fn answer(&mut self, from: VoteKey, decision: Decision) -> Option<Decision> {
        let height = decision.certificate.height;
        match self.open.get_mut(&from) {
            Some(heights) if heights.contains(&height) => {
                heights.retain(|other| *other != height);
                self.answers.push_always((from, decision));
                None
            }
            Some(_) | None => Some(decision),
        }
    }
}

/// The task that scrubs and repairs the archive. The archiver does its writes.
pub(crate) struct Repairer<RT: AsyncRuntime, D: Disk> {
    council: CouncilHandle<RT, D>,
    genesis: Members,
    jobs: Queue<Job>,
    answers: Queue<(VoteKey, Decision)>,
}

impl<RT: AsyncRuntime, D: Disk> Repairer<RT, D> {
    pub(crate) fn new(
        council: CouncilHandle<RT, D>,
        genesis: Members,
        jobs: Queue<Job>,
    ) -> (Self, Requests) {
        let answers = Queue::new(usize::MAX);
        let requests = Requests { open: BTreeMap::new(), answers: answers.clone() };
        (Self { council, genesis, jobs, answers }, requests)
    }

    /// Runs until the replica stops. `decided` is the replica's last height when it started.
    pub(crate) async fn run(self, decided: u64) {
        RT::select2(self.keep_scrubbing(decided), self.keep_repairing()).await;
    }

    async fn keep_scrubbing(&self, decided: u64) {
        let archive = &self.council.archive;
        RT::sleep(SCRUB_DELAY).await;
        archive.expect_upto(decided);

        loop {
            if let Err(error) = self.load_epochs(&mut Epochs::new(self.genesis.clone())).await {
                self.log_failure(&error);
            }

            // A node that restarts often would otherwise never reach the end of a large archive.
            let last = archive.last();
            let skipped = u64::from(crc32fast::hash(&last.to_le_bytes())) % last.max(1);
            for height in (skipped + 1..=last).chain(1..=skipped) {
                let content = archive.get(height).await.ok().flatten().unwrap_or_default();
                let kib = u32::try_from(content.len() >> 10).unwrap_or(u32::MAX);
                RT::sleep(ENTRY_PAUSE + KIB_PAUSE * kib).await;
            }
            RT::sleep(SCRUB_PAUSE).await;
        }
    }

    async fn keep_repairing(&self) {
        let archive = &self.council.archive;
        let mut reported = false;

        while !self.council.inputs.is_closed() {
            let Some(first) = archive.damaged_after(0) else {
                if std::mem::take(&mut reported) {
                    tracing::info!("the damaged council decisions are repaired");
                }
                RT::sleep(POLL).await;
                continue;
            };
            if !std::mem::replace(&mut reported, true) {
                tracing::warn!(
                    first,
                    "archived council decisions are missing or corrupt; fetching them from other members"
                );
            }

            if let Err(error) = self.repair_all().await {
                self.log_failure(&error);
            }
            if archive.damaged_after(0).is_some() {
                RT::sleep(RETRY).await;
            }
        }
    }

    /// Tries every damaged height once, in order, so that an epoch's start is repaired before the
    /// decisions that are verified with it.
    async fn repair_all(&self) -> io::Result<()> {
        let mut epochs = Epochs::new(self.genesis.clone());
        let mut after = 0;
        // Advances only when a member fails, so that a silent member does not delay every batch.
        let mut turn = 0;

        loop {
            let status = self.load_epochs(&mut epochs).await?;
            let mut batch = self.next_batch(after, epochs.known_upto().min(status.height)).await;
            let Some(last) = batch.last() else { return Ok(()) };
            after = *last;

            let peers = connected_peers(&status);
            if peers.is_empty() {
                return Ok(());
            }
            for _attempt in 0..peers.len() {
                self.fetch(peers[turn % peers.len()], &mut batch, &epochs).await?;
                if batch.is_empty() {
                    break;
                }
                turn += 1;
            }
            RT::sleep(BATCH_PAUSE).await;
        }
    }

    /// The next damaged heights above `after`, up to `last`.
    async fn next_batch(&self, mut after: u64, last: u64) -> Vec<u64> {
        let archive = &self.council.archive;
        let mut batch = Vec::new();

        while batch.len() < BATCH
            && let Some(height) = archive.damaged_after(after)
            && height <= last
        {
            // The read that failed may have met a transient error.
            if archive.get(height).await.is_err() {
                batch.push(height);
            }
            after = height;
        }
        batch
    }

    /// Asks one member for the heights in `batch`, and removes those that get repaired.
    async fn fetch(&self, peer: VoteKey, batch: &mut Vec<u64>, epochs: &Epochs) -> io::Result<()> {
        let archive = &self.council.archive;
        let deadline = <RT::Instant as Instant>::now() + ANSWER_TIMEOUT;
        self.council.inputs.push_always(Input::Fetch(peer, batch.clone()));

        // A late answer to an earlier request is as good as any other.
        while !batch.is_empty()
            && let Ok(Some((from, decision))) = RT::timeout_at(deadline, self.answers.pop()).await
        {
            let height = decision.certificate.height;
            if !epochs.verify(&decision) {
                tracing::warn!(%from, height, "a council member sent a decision that does not verify; dropped");
            } else if archive.is_damaged(height) {
                self.write(decision, None).await?;
            }
            batch.retain(|height| archive.is_damaged(*height));
        }
        Ok(())
    }

    /// Extends `epochs` to the replica's epoch, or to the first damaged entry that hides the start
    /// of an epoch. Rewrites damaged epoch files on the way, and returns the replica's status.
    async fn load_epochs(&self, epochs: &mut Epochs) -> io::Result<CouncilStatus> {
        let archive = &self.council.archive;
        let status = self.status().await?;

        while epochs.newest() < status.epoch {
            let next = epochs.newest() + 1;
            let file = archive.epoch(next).await.ok().flatten();
            if file.as_deref().and_then(read).is_some_and(|start| epochs.advance(&start)) {
                continue;
            }

            // Without the file, search the entries for the decision, one height at a time.
            let height = epochs.known_upto();
            let entry = archive.get(height).await.ok().flatten();
            let Some(decision) = entry.as_deref().and_then(read) else { return Ok(status) };
            if epochs.advance(&decision) {
                self.write(decision, Some(next)).await?;
            } else {
                epochs.extend_to(height + 1);
            }
        }

        epochs.extend_to(status.height);
        Ok(status)
    }

    async fn status(&self) -> io::Result<CouncilStatus> {
        let reply = self.council.answer(CouncilRequest::Status).await.map_err(io::Error::other)?;
        let CouncilReply::Status(status) = reply else { unreachable!("the reply is a status") };
        Ok(*status)
    }

    async fn write(&self, decision: Decision, epoch: Option<u64>) -> io::Result<()> {
        let (sender, written) = <RT::Oneshot as Oneshot>::channel();
        let done = Box::new(move |result: io::Result<()>| drop(sender.send(result)));
        self.jobs.push_always(Job::Repair { decision, epoch, done });

        written.await.unwrap_or_else(|_ended| Err(io::Error::other("the archiver has stopped")))
    }

    fn log_failure(&self, error: &io::Error) {
        if !self.council.inputs.is_closed() {
            tracing::warn!(%error, "cannot repair the decision archive; will retry");
        }
    }
}

/// The keys of the other members that are connected.
fn connected_peers(status: &CouncilStatus) -> Vec<VoteKey> {
    (0..)
        .zip(&status.members)
        .filter(|(index, member)| Some(*index) != status.seat && member.node.is_some())
        .map(|(_index, member)| member.key.into())
        .collect()
}
