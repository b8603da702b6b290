//! The council's event loop: feeds inputs and time to the replica, and executes each effect once
//! the log record that it depends on is durable.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Select2, Watch};
use quorate_bft::{
    Byzantine as Tamperer, Config, Decision, Effect, Members, Message, Reconfiguration, Replica,
    RestoreError, SignPosition, Timeouts,
};
use quorate_runtime::queue::{Queue, yield_now};
use quorate_signing::council::{Signer, VoteKey};
use quorate_storage::Log;
use quorate_types::council::{CouncilReply, Equivocation};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::rng::Rng;
use quorate_types::{
    ByzantineBehaviour, Digest, Disk, GroupId, Index, Lane, Network, NodeId, RequestError, Term,
    Time, cbor,
};
use zeroize::Zeroizing;

use crate::archive::Archive;
use crate::archiver::{Job, run_archiver};
use crate::inbox::{CouncilQueue, Input, Responder, StopGuard};
use crate::last_signed::LastSigned;
use crate::log_writer::{self, Batch};
use crate::metrics::{CouncilMetrics, SharedMetrics};
use crate::peer_auth::{RandomSource, Received, Sessions};
use crate::repair::{Repairer, Requests};
use crate::restore;
use crate::service::{CouncilHandle, Waiters, read, rejection};

mod outbound;
mod status;

/// Inputs per step. Bounds how long effects wait behind inputs.
const STEP_INPUTS: usize = 512;
/// Time limit per step, because verifying a signature takes longer than logging it.
const STEP_MAX: Duration = Duration::from_millis(2);
/// Command bytes per broadcast message, not counting the last command.
const SUBMIT_BYTES: usize = 512 << 10;
/// Heights between log checkpoints, and the number of decisions cached in memory.
const WINDOW: u64 = 256;
/// Equivocators remembered: more than a council has members over many epochs.
const EQUIVOCATORS_MAX: usize = 64;

/// A failure to start this node's council replica.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The council's files cannot be read or written.
    #[error("cannot access the council's files: {0}")]
    Disk(#[from] io::Error),
    /// The node's log rejected the reset.
    #[error("cannot reset the council log: {0}")]
    Log(String),
    /// The archive does not match the genesis.
    #[error(
        "`decisions` in the data directory belongs to a council with another genesis; put that \
         genesis back, or move `decisions` away to start the new council"
    )]
    OtherCouncil,
}

/// The dependencies of a council replica.
pub struct CouncilParts<RT: AsyncRuntime, D: Disk, W: Network> {
    /// This node.
    pub node: NodeId,
    /// The genesis validator set.
    pub members: Members,
    /// The seed of this node's key. A node whose key is not a member's follows without voting.
    pub seed: Zeroizing<[u8; 32]>,
    /// The node's log.
    pub log: Log<RT, D>,
    /// The node's data directory.
    pub disk: D,
    /// The key's directory. Separate from the data directory, so that restoring a copy of the data
    /// does not roll back the last-signed position.
    pub key_disk: D,
    /// The network to other nodes.
    pub network: W,
    /// The queue of inbound frames and connection events.
    pub queue: CouncilQueue,
    /// The source of random bytes.
    pub random: RandomSource,
    /// The Byzantine behaviour to inject, in tests.
    pub byzantine: Option<ByzantineBehaviour>,
}

/// An effect that waits for a log record to become durable.
enum Held {
    Send(VoteKey, Box<Message>),
    Forget(u64),
}

struct PendingDecision {
    after: u64,
    decision: Decision,
    digests: Vec<Digest>,
    /// The epoch that the decision starts, if any.
    epoch: Option<u64>,
}

struct EventLoop<RT: AsyncRuntime, W: Network> {
    node: NodeId,
    replica: Replica,
    signer: Signer,
    sessions: Sessions,
    network: W,
    inputs: Queue<Input>,
    batches: Queue<Batch>,
    jobs: Queue<Job>,
    waiters: Waiters,
    repair_requests: Requests,
    reconfiguring: Vec<(Reconfiguration, Responder)>,
    /// Commands to submit at the end of the step.
    proposals: Vec<(Digest, Bytes)>,
    /// This step's records: the number of the first, their CBOR, and the last signed position.
    step_records: (u64, Vec<Bytes>, Option<SignPosition>),
    durable: u64,
    held: VecDeque<(u64, Held)>,
    /// In height order. Separate from `held`, because decisions wait for earlier records.
    decided: VecDeque<PendingDecision>,
    /// The last message sent and its CBOR, cached because most messages are broadcast.
    last_sent: Option<(Message, Bytes)>,
    non_voting: Option<String>,
    accused: BTreeMap<VoteKey, Equivocation>,
    /// The loop's own counters; `metrics` is the published snapshot.
    counts: CouncilMetrics,
    metrics: SharedMetrics,
    /// Tampers with outgoing messages, if a Byzantine behaviour is injected.
    tamperer: Option<Tamperer>,
    origin: RT::Instant,
}

/// Opens this node's council replica and spawns its event loop on `RT`.
///
/// # Errors
/// Fails if the files are unusable. A stale log is not an error: the member follows without voting.
pub async fn open<RT: AsyncRuntime, D: Disk, W: Network>(
    parts: CouncilParts<RT, D, W>,
) -> Result<CouncilHandle<RT, D>, OpenError> {
    let CouncilParts {
        node,
        members,
        seed,
        log,
        disk,
        key_disk,
        network,
        queue,
        random,
        byzantine,
    } = parts;
    let archive = Archive::open(disk).await?;
    let key = Signer::from_seed(*seed).key();
    let (signed, position) = LastSigned::open(&key_disk, key).await?;
    let council = members.council().id;
    let config = |signer, last_signed| Config {
        members: members.clone(),
        signer,
        last_signed,
        timeouts: Timeouts::default(),
        window: WINDOW,
        faults: quorate_bft::Faults::default(),
    };
    let mut forgotten = log.purged(GroupId::COUNCIL).map_or(0, |(index, _term)| index.0);
    let mut records = log.read(GroupId::COUNCIL, Index(0)..Index(u64::MAX));
    let written = forgotten + u64::try_from(records.len()).unwrap_or(u64::MAX);
    let forgets = byzantine == Some(ByzantineBehaviour::Amnesiac);
    let mut position = position.filter(|_position| !forgets);
    let own = Bytes::copy_from_slice(&Digest::from(key).0);
    let wrote = archive.key().await?;
    if forgets || wrote.as_ref() != Some(&own) {
        if wrote.is_some() {
            tracing::info!(%key, "new council key; following without a vote until the key is admitted");
            reset_log(&log, written).await?;
            (forgotten, records) = (written, Vec::new());
        }
        archive.write_key(own).await?;
    }

    let mut checkpoint = None;
    if records.is_empty() && archive.last() > 0 {
        if restore::is_foreign(&archive, &members).await {
            return Err(OpenError::OtherCouncil);
        }
        checkpoint = restore::checkpoint(&archive, &members).await;
        // Even without a checkpoint, the member must not vote on a height that is decided.
        position = position.max(Some(SignPosition::end_of(archive.last())));
    }

    let records = records.iter().map(|record| cbor::decode(&record.payload, FRAME_BYTES_MAX).ok());
    let records: Option<Vec<_>> = records.chain(checkpoint.clone().map(Some)).collect();
    let restored = records.ok_or(RestoreError::Inconsistent(forgotten + 1)).and_then(|records| {
        Replica::restored(config(Signer::from_seed(*seed), position), forgotten, records)
    });
    let (mut replica, seed, non_voting) = match restored {
        Ok(replica) => (replica, seed, None),
        Err(error) => {
            tracing::error!(%error, "council log is unusable; following without a vote");
            reset_log(&log, written).await?;
            if checkpoint.is_none() {
                checkpoint = restore::checkpoint(&archive, &members).await;
            }
            // Follow under a random key, which has signed nothing.
            let random_seed =
                Zeroizing::new(Digest::of(&Zeroizing::new([&seed[..], &random()].concat())).0);
            let config = config(Signer::from_seed(*random_seed), None);
            let follower = Replica::restored(config, written, checkpoint.clone());
            let Ok(replica) = follower else { unreachable!("a new log always restores") };
            (replica, random_seed, Some(error.to_string()))
        }
    };
    for height in replica.heights_without_keys() {
        // An unreadable decision only leaves its keys free for reuse.
        let archived = archive.get(height).await.ok().flatten();
        if let Some(decision) = archived.as_deref().and_then(read) {
            replica.recall_keys(height, &decision.commands());
        }
    }
    let (batches, jobs) = (Queue::new(usize::MAX), Queue::new(usize::MAX));
    let (notify, newest) = <RT::Watch as Watch>::channel(archive.last());
    let inputs = queue.inputs;
    drop(RT::spawn(log_writer::write(log.clone(), signed, batches.clone(), inputs.clone())));
    let archiving = run_archiver(log, archive.clone(), jobs.clone(), inputs.clone(), notify);
    drop(RT::spawn(archiving));
    let tamperer = byzantine.map(|behaviour| {
        let rng_seed = random().first_chunk().map_or(0, |drawn| u64::from_le_bytes(*drawn));
        Tamperer::new(behaviour, Signer::from_seed(*seed), Rng::new(rng_seed))
    });
    let metrics = SharedMetrics::default();
    let mut waiters = Waiters::default();
    for (height, digests) in replica.decided() {
        waiters.decided(height, digests.to_vec());
    }

    let handle =
        CouncilHandle { inputs: inputs.clone(), archive, newest, metrics: metrics.clone() };
    let (repairer, repair_requests) = Repairer::new(handle.clone(), members, jobs.clone());
    drop(RT::spawn(repairer.run(replica.height() - 1)));

    let unwritten = checkpoint.iter().map(|record| cbor::encode(record).into()).collect();
    let event_loop = EventLoop::<RT, W> {
        node,
        signer: Signer::from_seed(*seed),
        sessions: Sessions::new(&seed, council, node, random),
        replica,
        network,
        inputs,
        batches,
        jobs,
        waiters,
        repair_requests,
        reconfiguring: Vec::new(),
        proposals: Vec::new(),
        step_records: (written + 1, unwritten, None),
        durable: written,
        held: VecDeque::new(),
        decided: VecDeque::new(),
        last_sent: None,
        non_voting,
        accused: BTreeMap::new(),
        counts: CouncilMetrics::default(),
        metrics,
        tamperer,
        origin: <RT::Instant as Instant>::now(),
    };
    drop(RT::spawn(event_loop.run()));
    Ok(handle)
}

async fn reset_log<RT: AsyncRuntime, D: Disk>(
    log: &Log<RT, D>,
    written: u64,
) -> Result<(), OpenError> {
    use openraft_rt::{Oneshot, OneshotSender as _};
    let (done, purged) = <RT::Oneshot as Oneshot>::channel();
    let on_done = move |result| drop(done.send(result));
    log.purge_upto(GroupId::COUNCIL, Index(written), Term(0), on_done)
        .map_err(|error| OpenError::Log(error.to_string()))?;
    match purged.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(OpenError::Log(error.to_string())),
        Err(_ended) => Err(OpenError::Log("the log has stopped".to_owned())),
    }
}

impl<RT: AsyncRuntime, W: Network> EventLoop<RT, W> {
    fn now(&self) -> Time {
        Time::from_millis(1) + (<RT::Instant as Instant>::now() - self.origin)
    }

    async fn run(mut self) {
        let _stop = StopGuard(self.inputs.clone());
        loop {
            let Some(first) = self.next_input().await else { break };
            let now = self.now();
            if let Some(input) = first {
                self.handle(now, input);
            }
            for _ in 1..STEP_INPUTS {
                if self.now() > now + STEP_MAX {
                    break;
                }
                let Some(input) = self.inputs.try_pop() else { break };
                self.handle(now, input);
            }
            self.submit_proposals(now);
            if self.replica.poll_timeout().is_some_and(|due| due <= now) {
                self.replica.tick(now);
            }
            self.execute_effects();
            self.replica.take_conflicts().iter().for_each(|digest| self.waiters.conflict(digest));
            self.metrics.set(self.current_metrics());
            if !self.inputs.is_empty() {
                // Yield, above all so that the log writer can persist pending votes.
                yield_now().await;
            }
        }
        self.batches.close();
        self.jobs.close();
    }

    /// Returns the next input, `Some(None)` when a timeout is due, or `None` at shutdown.
    async fn next_input(&mut self) -> Option<Option<Input>> {
        let inputs = self.inputs.clone();
        let now = self.now();
        let due = self.replica.poll_timeout().unwrap_or(now + Duration::from_secs(1));
        if due <= now {
            let next = inputs.try_pop();
            return (next.is_some() || !inputs.is_closed()).then_some(next);
        }
        match RT::select2(inputs.pop(), RT::sleep(due.since(now))).await {
            Select2::First(input) => input.map(Some),
            Select2::Second(()) => Some(None),
        }
    }

    fn handle(&mut self, now: Time, input: Input) {
        match input {
            Input::Frame(from, lane, frame, _permit) => {
                match self.sessions.receive(from, lane, &frame) {
                    Received::Message(key, body) => {
                        match cbor::decode::<Message>(&body, FRAME_BYTES_MAX) {
                            Ok(Message::Decided(decision)) => {
                                if let Some(other) = self.repair_requests.answer(key, decision) {
                                    self.replica.receive(now, key, Message::Decided(other));
                                }
                            }
                            Ok(message) => self.replica.receive(now, key, message),
                            Err(error) => {
                                tracing::warn!(%from, %error, "cannot decode a council message")
                            }
                        }
                    }
                    Received::Reply(answer) => self.send(from, Lane::Vote, answer),
                    Received::Nothing => {}
                }
            }
            Input::Up(peer) => {
                let greeting = self.sessions.up(peer);
                self.send(peer, Lane::Vote, greeting);
            }
            Input::Down(peer) => self.sessions.down(peer),
            Input::Durable(upto) => {
                self.durable = self.durable.max(upto);
                self.report_decided();
                while let Some((_, held)) = self.held.pop_front_if(|(at, _)| *at <= self.durable) {
                    self.release(held);
                }
            }
            Input::Recalled(to, decision) => self.send_message(to, Message::Decided(decision)),
            Input::Fetch(from, heights) => {
                for request in self.repair_requests.ask(self.replica.members(), from, heights) {
                    self.send_message(from, request);
                }
            }
            Input::Decide(proposal, reply_to) => {
                let command = Bytes::from(cbor::encode(&proposal));
                let digest = Digest::of(&command);
                if self.waiters.wait(digest, proposal, reply_to) {
                    self.proposals.push((digest, command));
                }
            }
            Input::Reconfigure(change, reply_to) => {
                match self.replica.reconfigure(now, change.clone()) {
                    Ok(()) => self.reconfiguring.push((change, reply_to)),
                    Err(error) => reply_to(Err(RequestError::Conflict(error.to_string()))),
                }
            }
            Input::Status(reply_to) => {
                reply_to(Ok(CouncilReply::Status(Box::new(self.status()))));
            }
        }
    }

    /// Submits this step's client commands, in chunks that fit a frame.
    fn submit_proposals(&mut self, now: Time) {
        let mut proposals = std::mem::take(&mut self.proposals).into_iter().peekable();
        while proposals.peek().is_some() {
            let mut bytes = 0;
            let (digests, commands): (Vec<_>, Vec<_>) = std::iter::from_fn(|| {
                let next = proposals.next_if(|_next| bytes < SUBMIT_BYTES)?;
                bytes += next.1.len();
                Some(next)
            })
            .unzip();
            if let Err(refused) = self.replica.submit(now, &commands) {
                let error = rejection(refused);
                digests.iter().for_each(|digest| self.waiters.reject(digest, &error));
            }
        }
    }

    fn execute_effects(&mut self) {
        while let Some(effect) = self.replica.poll_effect() {
            match effect {
                Effect::Log { record, mark } => {
                    self.step_records.1.push(cbor::encode(&record).into());
                    self.step_records.2 = mark.or(self.step_records.2);
                }
                Effect::Forget { before } => self.hold(before, Held::Forget(before)),
                Effect::Send { to, message, after } => {
                    self.hold(after, Held::Send(to, message.into()))
                }
                Effect::Decided { decision, digests, reconfigures, after, .. } => {
                    let epoch = reconfigures.then_some(decision.certificate.epoch + 1);
                    self.decided.push_back(PendingDecision { after, decision, digests, epoch });
                    self.report_decided();
                }
                Effect::Recall { to, height } => {
                    self.jobs.push_always(Job::Recall(to, height));
                }
                Effect::Accuse { equivocator, evidence } => self.accuse(equivocator, &evidence),
            }
        }
        let (first, records, mark) = &mut self.step_records;
        if !records.is_empty() {
            let batch =
                Batch { first: *first, records: std::mem::take(records), mark: mark.take() };
            *first += batch.records.len() as u64;
            self.batches.push_always(batch);
        }
    }

    fn hold(&mut self, after: u64, held: Held) {
        if after <= self.durable {
            self.release(held);
        } else {
            self.held.push_back((after, held));
        }
    }

    fn report_decided(&mut self) {
        while let Some(decided) = self.decided.pop_front_if(|one| one.after <= self.durable) {
            let PendingDecision { decision, digests, epoch, .. } = decided;
            self.counts.decided += digests.len() as u64;
            self.counts.rounds_lost += u64::from(decision.certificate.round);
            let mut replies = self.waiters.decided(decision.certificate.height, digests);
            if epoch.is_some() {
                replies.extend(self.reconfigured(&decision));
            }
            self.jobs.push_always(Job::Store { decision, epoch, replies });
        }
    }

    fn release(&mut self, held: Held) {
        match held {
            Held::Send(to, message) => self.send_message(to, *message),
            Held::Forget(before) => self.jobs.push_always(Job::Forget(before)),
        }
    }
}
