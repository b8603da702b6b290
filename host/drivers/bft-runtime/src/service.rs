//! Serves client requests to the council, and tracks the clients that wait for a decision.

use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use foldhash::fast::RandomState;
use openraft_rt::{AsyncRuntime, Oneshot, OneshotSender, Watch, WatchReceiver};
use quorate_bft::{Decision, SubmitError};
use quorate_runtime::queue::Queue;
use quorate_types::council::{
    CouncilReply, CouncilRequest, DECISIONS_MAX, Decided, Decisions, Proposal, ReconfigureRequest,
};
use quorate_types::doctor::DAMAGED_RANGES_MAX;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, Disk, RequestError, cbor};

use crate::archive::Archive;
use crate::inbox::{CouncilResult, Input, Responder};
use crate::metrics::{CouncilMetrics, SharedMetrics};

/// Heights scanned per page, since the decisions of one topic may be far apart.
const HEIGHTS_MAX: u64 = 256;
/// Heights for which decided commands are remembered. Under load this reaches further back than the
/// replica's own window, so that a late retry is still decided once.
const KNOWN_HEIGHTS: usize = 1024;
/// Waiters per undecided proposal. One more evicts the oldest.
const WAITERS_MAX: usize = 16;

/// A shared handle to this node's council replica.
pub struct CouncilHandle<RT: AsyncRuntime, D: Disk> {
    pub(crate) inputs: Queue<Input>,
    pub(crate) archive: Archive<D>,
    /// The last height in the archive.
    pub(crate) newest: <RT::Watch as Watch>::Receiver<u64>,
    pub(crate) metrics: SharedMetrics,
}

impl<RT: AsyncRuntime, D: Disk> Clone for CouncilHandle<RT, D> {
    fn clone(&self) -> Self {
        let (inputs, archive) = (self.inputs.clone(), self.archive.clone());
        Self { inputs, archive, newest: self.newest.clone(), metrics: self.metrics.clone() }
    }
}

impl<RT: AsyncRuntime, D: Disk> std::fmt::Debug for CouncilHandle<RT, D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CouncilHandle").field("last", &self.archive.last()).finish_non_exhaustive()
    }
}

fn unreadable(error: &std::io::Error) -> RequestError {
    RequestError::Unavailable(format!("cannot read the decision archive on this node: {error}"))
}

/// The client's error for a submission that the replica did not accept.
pub(crate) fn rejection(error: SubmitError) -> RequestError {
    match error {
        SubmitError::TooLarge { got, limit } => {
            let [got, limit] = [got, limit].map(|bytes| u64::try_from(bytes).unwrap_or(u64::MAX));
            RequestError::TooLarge { what: "the encoded proposal".to_owned(), got, limit }
        }
        SubmitError::Busy => {
            let what = "the council's queue of undecided proposals".to_owned();
            RequestError::Busy { what, retry_after_ms: 50 }
        }
    }
}

impl<RT: AsyncRuntime, D: Disk> CouncilHandle<RT, D> {
    /// Sends a request and waits up to `deadline_ms` for the reply.
    pub fn request(
        &self,
        mut request: CouncilRequest,
        deadline_ms: u64,
    ) -> ReplyFuture<CouncilResult> {
        if let CouncilRequest::Decisions { wait_ms, .. } = &mut request {
            // End the long poll early enough to return an empty page before the deadline.
            *wait_ms = (*wait_ms).min(deadline_ms - deadline_ms / 8);
        }
        let this = self.clone();
        let timeout = Duration::from_millis(deadline_ms);
        Box::pin(async move {
            let result = RT::timeout(timeout, this.answer(request)).await;
            result.unwrap_or_else(|_elapsed| {
                let reason =
                    "the council did not decide in time; fewer than a quorum of its members may be up";
                Err(RequestError::Timeout(reason.to_owned()))
            })
        })
    }

    /// The replica's current metrics.
    pub fn counts(&self) -> CouncilMetrics {
        self.metrics.get()
    }

    /// The lowest ranges of heights that are missing or corrupt on this node and await repair.
    pub fn damaged_decisions(&self) -> Vec<RangeInclusive<u64>> {
        self.archive.damaged(DAMAGED_RANGES_MAX)
    }

    /// Stops the replica.
    pub fn close(&self) {
        self.inputs.close();
    }

    pub(crate) async fn answer(&self, request: CouncilRequest) -> CouncilResult {
        match request {
            CouncilRequest::Decide(motion) => {
                motion.check()?;
                self.enqueue(|reply_to| Input::Decide(motion, reply_to)).await
            }
            CouncilRequest::Status => self.enqueue(Input::Status).await,
            CouncilRequest::Reconfigure(ReconfigureRequest { amendment }) => {
                let amendment = cbor::decode(&amendment.0, FRAME_BYTES_MAX).map_err(|error| {
                    RequestError::Invalid(format!("invalid council reconfiguration: {error}"))
                })?;
                self.enqueue(|reply_to| Input::Reconfigure(amendment, reply_to)).await
            }
            CouncilRequest::Proof(height) => {
                let found = self.archive.get(height).await.map_err(|error| unreadable(&error))?;
                let none = || RequestError::NotFound(format!("a decision at height {height}"));
                found.map(CouncilReply::Proof).ok_or_else(none)
            }
            CouncilRequest::Chain => {
                let chain = self.archive.epochs().await.map_err(|error| unreadable(&error))?;
                Ok(CouncilReply::Chain(chain))
            }
            CouncilRequest::Decisions { after, topic, limit, wait_ms } => {
                self.decisions(after, topic.as_deref(), limit, wait_ms).await
            }
        }
    }

    async fn enqueue(&self, input: impl FnOnce(Responder) -> Input) -> CouncilResult {
        let (sender, receiver) = <RT::Oneshot as Oneshot>::channel();
        let reply_to: Responder = Box::new(move |answer| drop(sender.send(answer)));
        let stopped =
            || RequestError::Unavailable("the council replica on this node has stopped".to_owned());
        if self.inputs.push(input(reply_to)).is_err() {
            let what = "the council's input queue".to_owned();
            let busy = RequestError::Busy { what, retry_after_ms: 50 };
            return Err(if self.inputs.is_closed() { stopped() } else { busy });
        }
        receiver.await.unwrap_or_else(|_ended| Err(stopped()))
    }

    async fn decisions(
        &self,
        after: u64,
        topic: Option<&str>,
        limit: u32,
        wait_ms: u64,
    ) -> CouncilResult {
        let mut newest = self.newest.clone();
        let start = <RT::Instant as openraft_rt::Instant>::now();
        let mut page = Decisions { decisions: Vec::new(), after };
        loop {
            // Mark the height as seen before scanning, so that no decision is missed.
            let last = *newest.borrow_and_update();
            self.scan(&mut page, topic, limit).await?;
            let waited = <RT::Instant as openraft_rt::Instant>::now() - start;
            let left = Duration::from_millis(wait_ms).saturating_sub(waited);
            if !page.decisions.is_empty() || left.is_zero() {
                return Ok(CouncilReply::Decisions(page));
            }
            if page.after >= last
                && !matches!(RT::timeout(left, newest.changed()).await, Ok(Ok(())))
            {
                return Ok(CouncilReply::Decisions(page));
            }
        }
    }

    /// Scans the archive after `page.after` and appends matching decisions to the page.
    async fn scan(
        &self,
        page: &mut Decisions,
        topic: Option<&str>,
        limit: u32,
    ) -> Result<(), RequestError> {
        let limit = usize::try_from(limit.clamp(1, DECISIONS_MAX)).unwrap_or(1);
        let last = self.archive.last().min(page.after.saturating_add(HEIGHTS_MAX));
        while page.after < last && page.decisions.len() < limit {
            let height = page.after + 1;
            let content = self.archive.get(height).await.map_err(|error| unreadable(&error))?;
            let decision = content.as_deref().and_then(read);
            let all = decision.map(|decision| Decided::all(height, &decision.commands()));
            let wanted =
                |decided: &Decided| topic.is_none_or(|topic| decided.motion.topic == topic);
            page.decisions.extend(all.into_iter().flatten().filter(wanted));
            page.after = height;
        }
        Ok(())
    }
}

pub(crate) fn read(content: &[u8]) -> Option<Decision> {
    cbor::decode(content, FRAME_BYTES_MAX).ok()
}

/// Clients that wait for a proposal, and recently decided proposals.
#[derive(Default)]
pub(crate) struct Waiters {
    waiting: HashMap<Digest, Waiting>,
    /// The height and index of each recently decided command.
    known: HashMap<Digest, (u64, u32), RandomState>,
    /// The newest height in `by_height`.
    last: u64,
    by_height: VecDeque<Vec<Digest>>,
}

struct Waiting {
    motion: Proposal,
    reply_to: VecDeque<Responder>,
}

fn answer(motion: Proposal, (height, index): (u64, u32)) -> CouncilResult {
    Ok(CouncilReply::Decided(Box::new(Decided { height, place: index, motion })))
}

impl Waiters {
    /// Registers a waiter. Returns false, after replying, if the proposal is already decided.
    pub(crate) fn wait(&mut self, digest: Digest, motion: Proposal, reply_to: Responder) -> bool {
        if let Some(index) = self.known.get(&digest) {
            reply_to(answer(motion, *index));
            return false;
        }
        let entry = self.waiting.entry(digest);
        let all = &mut entry.or_insert(Waiting { motion, reply_to: VecDeque::new() }).reply_to;
        all.push_back(reply_to);
        if all.len() > WAITERS_MAX
            && let Some(first) = all.pop_front()
        {
            let reason = "superseded by newer retries of this proposal".to_owned();
            first(Err(RequestError::Timeout(reason)));
        }
        // A retry is submitted again, because the first broadcast may have been lost.
        true
    }

    pub(crate) fn reject(&mut self, digest: &Digest, error: &RequestError) {
        for reply_to in self.waiting.remove(digest).into_iter().flat_map(|entry| entry.reply_to) {
            reply_to(Err(error.clone()));
        }
    }

    /// Rejects the waiters of a proposal whose key belongs to another decision.
    pub(crate) fn conflict(&mut self, digest: &Digest) {
        let Some(Waiting { motion, .. }) = self.waiting.get(digest) else { return };
        let error = RequestError::Conflict(format!(
            "idempotency key `{}` already belongs to a decision of this topic with another value; use \
             another key, or resend the original request",
            motion.key
        ));
        self.reject(digest, &error);
    }

    pub(crate) fn decided(
        &mut self,
        height: u64,
        digests: Vec<Digest>,
    ) -> Vec<(Responder, CouncilResult)> {
        let mut replies = Vec::new();
        for (index, digest) in (0..).zip(&digests) {
            if let Some(Waiting { motion, reply_to }) = self.waiting.remove(digest) {
                let reply = |one| (one, answer(motion.clone(), (height, index)));
                replies.extend(reply_to.into_iter().map(reply));
            }
        }
        // The replica reports recent heights again after a restart.
        if height <= self.last {
            return replies;
        }
        self.last = height;
        self.known.extend(digests.iter().copied().zip((0..).map(|index| (height, index))));
        self.by_height.push_back(digests);
        while self.by_height.len() > KNOWN_HEIGHTS {
            for old in self.by_height.pop_front().unwrap_or_default() {
                self.known.remove(&old);
            }
        }
        replies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_submission_keeps_its_cause() {
        let large = rejection(SubmitError::TooLarge { got: 9, limit: 8 });
        assert!(matches!(large, RequestError::TooLarge { got: 9, limit: 8, .. }), "{large}");
        let busy = rejection(SubmitError::Busy).to_string();
        assert_eq!(busy, "the council's queue of undecided proposals is full; try again in 50 ms");
    }
}
