//! Serves client requests to the council, and tracks the clients that wait for a decision.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use foldhash::fast::RandomState;
use openraft_rt::{AsyncRuntime, Oneshot, OneshotSender, Watch, WatchReceiver};
use quorate_bft::Decision;
use quorate_crank::queue::Queue;
use quorate_types::council::{
    Amend, CouncilReply, CouncilRequest, DECISIONS_MAX, Decided, Decisions, Motion,
};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::service::Pending;
use quorate_types::{Digest, Disk, Refusal, cbor};

use crate::archive::Archive;
use crate::chamber::Input;
use crate::counts::{Counts, Tally};

/// Heights scanned per page, since the decisions of one topic may be far apart.
const HEIGHTS_MAX: u64 = 256;
/// Heights for which decided commands are remembered. Under load this reaches further back than the
/// replica's own window, so that a late retry is still decided once.
const KNOWN_HEIGHTS: usize = 1024;
/// Waiters per undecided proposal. One more evicts the oldest.
const ASKERS_MAX: usize = 16;

pub(crate) type Answer = Result<CouncilReply, Refusal>;
/// A callback that delivers the reply to a client.
pub(crate) type Told = Box<dyn FnOnce(Answer) + Send>;

/// A shared handle to this node's council replica.
pub struct Chamber<RT: AsyncRuntime, D: Disk> {
    pub(crate) inputs: Queue<Input>,
    pub(crate) archive: Archive<D>,
    /// The last height in the archive.
    pub(crate) newest: <RT::Watch as Watch>::Receiver<u64>,
    pub(crate) tally: Tally,
}

impl<RT: AsyncRuntime, D: Disk> Clone for Chamber<RT, D> {
    fn clone(&self) -> Self {
        let (inputs, archive) = (self.inputs.clone(), self.archive.clone());
        Self { inputs, archive, newest: self.newest.clone(), tally: self.tally.clone() }
    }
}

impl<RT: AsyncRuntime, D: Disk> std::fmt::Debug for Chamber<RT, D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chamber").field("last", &self.archive.last()).finish_non_exhaustive()
    }
}

fn unreadable(error: &std::io::Error) -> Refusal {
    Refusal::Unavailable(format!("cannot read the decision archive on this node: {error}"))
}

impl<RT: AsyncRuntime, D: Disk> Chamber<RT, D> {
    /// Sends a request and waits up to `deadline_ms` for the reply.
    pub fn ask(&self, mut request: CouncilRequest, deadline_ms: u64) -> Pending<Answer> {
        if let CouncilRequest::Decisions { wait_ms, .. } = &mut request {
            // End the long poll early enough to return an empty page before the deadline.
            *wait_ms = (*wait_ms).min(deadline_ms - deadline_ms / 8);
        }
        let this = self.clone();
        let within = Duration::from_millis(deadline_ms);
        Box::pin(async move {
            let answered = RT::timeout(within, this.answer(request)).await;
            answered.unwrap_or_else(|_late| {
                let why =
                    "the council has not decided; fewer than a quorum of its members may be up";
                Err(Refusal::Timeout(why.to_owned()))
            })
        })
    }

    /// The replica's current metrics.
    pub fn counts(&self) -> Counts {
        self.tally.get()
    }

    /// Stops the replica.
    pub fn close(&self) {
        self.inputs.close();
    }

    async fn answer(&self, request: CouncilRequest) -> Answer {
        match request {
            CouncilRequest::Decide(motion) => {
                motion.check()?;
                self.hear(|told| Input::Decide(motion, told)).await
            }
            CouncilRequest::Standing => self.hear(Input::Standing).await,
            CouncilRequest::Amend(Amend { amendment }) => {
                let amendment = cbor::decode(&amendment.0, FRAME_BYTES_MAX).map_err(|error| {
                    Refusal::Invalid(format!("invalid council reconfiguration: {error}"))
                })?;
                self.hear(|told| Input::Amend(amendment, told)).await
            }
            CouncilRequest::Proof(height) => {
                let found = self.archive.get(height).await.map_err(|error| unreadable(&error))?;
                let none = || Refusal::NotFound(format!("a decision at height {height}"));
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

    async fn hear(&self, input: impl FnOnce(Told) -> Input) -> Answer {
        let (sender, receiver) = <RT::Oneshot as Oneshot>::channel();
        let told: Told = Box::new(move |answer| drop(sender.send(answer)));
        let stopped =
            || Refusal::Unavailable("the council replica on this node has stopped".to_owned());
        if self.inputs.push(input(told)).is_err() {
            let what = "the council's mailbox".to_owned();
            let busy = Refusal::Busy { what, retry_after_ms: 50 };
            return Err(if self.inputs.is_closed() { stopped() } else { busy });
        }
        receiver.await.unwrap_or_else(|_ended| Err(stopped()))
    }

    async fn decisions(&self, after: u64, topic: Option<&str>, limit: u32, wait_ms: u64) -> Answer {
        let mut newest = self.newest.clone();
        let begun = <RT::Instant as openraft_rt::Instant>::now();
        let mut page = Decisions { decisions: Vec::new(), after };
        loop {
            // Mark the height as seen before scanning, so that no decision is missed.
            let last = *newest.borrow_and_update();
            self.look(&mut page, topic, limit).await?;
            let waited = <RT::Instant as openraft_rt::Instant>::now() - begun;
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
    async fn look(
        &self,
        page: &mut Decisions,
        topic: Option<&str>,
        limit: u32,
    ) -> Result<(), Refusal> {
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

/// Decodes an archived decision.
pub(crate) fn read(content: &[u8]) -> Option<Decision> {
    cbor::decode(content, FRAME_BYTES_MAX).ok()
}

/// Clients that wait for a proposal, and recently decided proposals.
#[derive(Default)]
pub(crate) struct Askers {
    waiting: HashMap<Digest, Asked>,
    /// The height and index of each recently decided command.
    known: HashMap<Digest, (u64, u32), RandomState>,
    /// The newest height in `by_height`.
    last: u64,
    by_height: VecDeque<Vec<Digest>>,
}

struct Asked {
    motion: Motion,
    told: VecDeque<Told>,
}

fn answer(motion: Motion, (height, place): (u64, u32)) -> Answer {
    Ok(CouncilReply::Decided(Box::new(Decided { height, place, motion })))
}

impl Askers {
    /// Registers a waiter. Returns false, after replying, if the proposal is already decided.
    pub(crate) fn wait(&mut self, digest: Digest, motion: Motion, told: Told) -> bool {
        if let Some(place) = self.known.get(&digest) {
            told(answer(motion, *place));
            return false;
        }
        let asked = self.waiting.entry(digest);
        let all = &mut asked.or_insert(Asked { motion, told: VecDeque::new() }).told;
        all.push_back(told);
        if all.len() > ASKERS_MAX
            && let Some(first) = all.pop_front()
        {
            first(Err(Refusal::Timeout("superseded by newer retries of this proposal".to_owned())));
        }
        // A retry is submitted again, because the first broadcast may have been lost.
        true
    }

    /// Fails all waiters of a proposal that cannot be submitted now.
    pub(crate) fn refuse(&mut self, digest: &Digest, refusal: &Refusal) {
        for told in self.waiting.remove(digest).into_iter().flat_map(|asked| asked.told) {
            told(Err(refusal.clone()));
        }
    }

    /// Records a decision and returns the replies to deliver.
    pub(crate) fn decided(&mut self, height: u64, digests: Vec<Digest>) -> Vec<(Told, Answer)> {
        let mut told = Vec::new();
        for (place, digest) in (0..).zip(&digests) {
            if let Some(Asked { motion, told: all }) = self.waiting.remove(digest) {
                told.extend(
                    all.into_iter().map(|one| (one, answer(motion.clone(), (height, place)))),
                );
            }
        }
        // The replica reports recent heights again after a restart.
        if height <= self.last {
            return told;
        }
        self.last = height;
        self.known.extend(digests.iter().copied().zip((0..).map(|place| (height, place))));
        self.by_height.push_back(digests);
        while self.by_height.len() > KNOWN_HEIGHTS {
            for old in self.by_height.pop_front().unwrap_or_default() {
                self.known.remove(&old);
            }
        }
        told
    }
}
