//! The council's event loop: feeds inputs and time to the replica, and executes each effect once
//! the log record that it depends on is durable.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Select2, Watch};
use quorate_bft::{
    Amendment, BadLog, Config, Decision, Effect, Liar as Mouth, Mark, Members, Message, Pace,
    Replica,
};
use quorate_crank::queue::{Queue, step_aside};
use quorate_proof::council::{Signer, VoteKey};
use quorate_storage::Log;
use quorate_types::council::{CouncilReply, Liar, Motion};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::rng::Rng;
use quorate_types::{
    Character, Digest, Disk, GroupId, Index, Lane, NodeId, Refusal, Term, Time, Wire, cbor,
};
use zeroize::Zeroizing;

use crate::archive::Archive;
use crate::counts::{Counts, Tally};
use crate::door::{Askers, Chamber, Told};
use crate::guard::Guard;
use crate::hall::{Ear, Place};
use crate::keeping::{Errand, keep};
use crate::lines::{Draw, Heard, Lines};
use crate::scribe::{self, Batch};

mod speech;
mod standing;

/// Inputs per step. Bounds how long effects wait behind inputs.
const STEP_INPUTS: usize = 512;
/// Time limit per step, because verifying a signature takes longer than logging it.
const STEP_MAX: Duration = Duration::from_millis(2);
/// Command bytes per broadcast message, not counting the last command.
const MOVED_BYTES: usize = 512 << 10;
/// Heights between log checkpoints, and the number of decisions cached in memory.
const WINDOW: u64 = 256;
/// Equivocators remembered: more than a council has members over many epochs.
const LIARS_MAX: usize = 64;

/// A failure to start this node's council replica.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The council's files cannot be read or written.
    #[error("cannot access the council's files: {0}")]
    Disk(#[from] io::Error),
    /// The node's log rejected the reset.
    #[error("cannot reset the council log: {0}")]
    Log(String),
}

/// The dependencies of a council replica.
pub struct Parts<RT: AsyncRuntime, D: Disk, W: Wire> {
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
    pub safe: D,
    /// The network to other nodes.
    pub wire: W,
    /// The queue of inbound frames and connection events.
    pub ear: Ear,
    /// The source of random bytes.
    pub draw: Draw,
    /// The Byzantine behaviour to inject, in tests.
    pub character: Option<Character>,
}

/// An input to the event loop.
pub(crate) enum Input {
    Frame(NodeId, Lane, Bytes, Place),
    Up(NodeId),
    Gone(NodeId),
    /// Records up to this number are durable, as is their last-signed position.
    Durable(u64),
    /// An archived decision that a lagging peer needs.
    Recalled(VoteKey, Decision),
    Decide(Motion, Told),
    Amend(Amendment, Told),
    Standing(Told),
}

impl std::fmt::Debug for Input {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Input")
    }
}

/// Stops the replica when dropped, even by a panic, so that waiting clients get an error.
pub(crate) struct Fall(pub(crate) Queue<Input>);

impl Fall {
    /// Logs the failure, unless the replica is shutting down anyway.
    pub(crate) fn because(&self, cannot: &str, error: &(dyn std::error::Error + 'static)) {
        if !self.0.is_closed() {
            tracing::error!(cannot, error, "the council replica on this node has stopped");
        }
    }
}

impl Drop for Fall {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// An effect that waits for a log record to become durable.
enum Held {
    Send(VoteKey, Box<Message>),
    Forget(u64),
}

/// A decision to report once record `after` is durable.
struct Settled {
    after: u64,
    decision: Decision,
    digests: Vec<Digest>,
    /// The epoch that the decision starts, if any.
    epoch: Option<u64>,
}

struct Turning<RT: AsyncRuntime, W: Wire> {
    node: NodeId,
    replica: Replica,
    signer: Signer,
    lines: Lines,
    wire: W,
    inputs: Queue<Input>,
    batches: Queue<Batch>,
    errands: Queue<Errand>,
    askers: Askers,
    /// Pending reconfigurations and their clients.
    amending: Vec<(Amendment, Told)>,
    /// Commands to submit at the end of the step.
    moved: Vec<(Digest, Bytes)>,
    /// This step's records: the number of the first, their CBOR, and the last signed position.
    fresh: (u64, Vec<Bytes>, Option<Mark>),
    durable: u64,
    held: VecDeque<(u64, Held)>,
    /// In height order. Separate from `held`, because decisions wait for earlier records.
    settled: VecDeque<Settled>,
    /// The last message sent and its CBOR, cached because most messages are broadcast.
    said: Option<(Message, Bytes)>,
    barred: Option<String>,
    liars: BTreeMap<VoteKey, Liar>,
    /// The loop's own counters; `tally` is the published snapshot.
    counts: Counts,
    tally: Tally,
    /// Tampers with outgoing messages, if a Byzantine behaviour is injected.
    mouth: Option<Mouth>,
    origin: RT::Instant,
}

/// Opens this node's council replica and spawns its event loop on `RT`.
///
/// # Errors
/// Fails if the files are unusable. A stale log is not an error: the member follows without voting.
pub async fn open<RT: AsyncRuntime, D: Disk, W: Wire>(
    parts: Parts<RT, D, W>,
) -> Result<Chamber<RT, D>, OpenError> {
    let Parts { node, members, seed, log, disk, safe, wire, ear, draw, character } = parts;
    let archive = Archive::open(disk).await?;
    let key = Signer::from_seed(*seed).key();
    let (guard, said) = Guard::open(&safe, key).await?;
    let council = members.council().id;
    let config = |signer, guard| Config {
        members: members.clone(),
        signer,
        guard,
        pace: Pace::default(),
        window: WINDOW,
        faults: quorate_bft::Faults::default(),
    };
    let mut forgotten = log.purged(GroupId::COUNCIL).map_or(0, |(index, _term)| index.0);
    let mut records = log.read(GroupId::COUNCIL, Index(0)..Index(u64::MAX));
    let written = forgotten + u64::try_from(records.len()).unwrap_or(u64::MAX);
    let forgets = character == Some(Character::Amnesiac);
    let said = said.filter(|_said| !forgets);
    let own = Bytes::copy_from_slice(&Digest::from(key).0);
    let wrote = archive.key().await?;
    if forgets || wrote.as_ref() != Some(&own) {
        if wrote.is_some() {
            tracing::info!(%key, "new council key; following without a vote until the key is admitted");
            begin_anew(&log, written).await?;
            (forgotten, records) = (written, Vec::new());
        }
        archive.keep_key(own).await?;
    }
    let records: Option<Vec<_>> =
        records.iter().map(|record| cbor::decode(&record.payload, FRAME_BYTES_MAX).ok()).collect();
    let restored = records.ok_or(BadLog::Differs(forgotten + 1)).and_then(|records| {
        Replica::restored(config(Signer::from_seed(*seed), said), forgotten, records)
    });
    let (replica, seed, barred) = match restored {
        Ok(replica) => (replica, seed, None),
        Err(bad) => {
            tracing::error!(%bad, "council log is unusable; following without a vote");
            begin_anew(&log, written).await?;
            // Follow under a random key, which has signed nothing.
            let nobody =
                Zeroizing::new(Digest::of(&Zeroizing::new([&seed[..], &draw()].concat())).0);
            let follower = Replica::restored(config(Signer::from_seed(*nobody), None), written, []);
            let Ok(replica) = follower else { unreachable!("an empty log always restores") };
            (replica, nobody, Some(bad.to_string()))
        }
    };
    let (batches, errands) = (Queue::new(usize::MAX), Queue::new(usize::MAX));
    let (tell, newest) = <RT::Watch as Watch>::channel(archive.last());
    let inputs = ear.inputs;
    drop(RT::spawn(scribe::write(log.clone(), guard, batches.clone(), inputs.clone())));
    let keeping = keep(log, archive.clone(), errands.clone(), inputs.clone(), tell);
    drop(RT::spawn(keeping));
    let mouth = character.map(|character| {
        let chance = draw().first_chunk().map_or(0, |drawn| u64::from_le_bytes(*drawn));
        Mouth::new(character, Signer::from_seed(*seed), Rng::new(chance))
    });
    let tally = Tally::default();
    let mut askers = Askers::default();
    for (height, digests) in replica.decided() {
        askers.decided(height, digests.to_vec());
    }
    let turning = Turning::<RT, W> {
        node,
        signer: Signer::from_seed(*seed),
        lines: Lines::new(&seed, council, node, draw),
        replica,
        wire,
        inputs: inputs.clone(),
        batches,
        errands,
        askers,
        amending: Vec::new(),
        moved: Vec::new(),
        fresh: (written + 1, Vec::new(), None),
        durable: written,
        held: VecDeque::new(),
        settled: VecDeque::new(),
        said: None,
        barred,
        liars: BTreeMap::new(),
        counts: Counts::default(),
        tally: tally.clone(),
        mouth,
        origin: <RT::Instant as Instant>::now(),
    };
    drop(RT::spawn(turning.turn()));
    Ok(Chamber { inputs, archive, newest, tally })
}

/// Discards all council records in the log.
async fn begin_anew<RT: AsyncRuntime, D: Disk>(
    log: &Log<RT, D>,
    written: u64,
) -> Result<(), OpenError> {
    use openraft_rt::{Oneshot, OneshotSender as _};
    let (done, purged) = <RT::Oneshot as Oneshot>::channel();
    log.purge_upto(GroupId::COUNCIL, Index(written), Term(0), move |result| {
        drop(done.send(result))
    })
    .map_err(|error| OpenError::Log(error.to_string()))?;
    match purged.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(OpenError::Log(error.to_string())),
        Err(_ended) => Err(OpenError::Log("the log has stopped".to_owned())),
    }
}

impl<RT: AsyncRuntime, W: Wire> Turning<RT, W> {
    fn now(&self) -> Time {
        Time::from_millis(1) + (<RT::Instant as Instant>::now() - self.origin)
    }

    async fn turn(mut self) {
        let _fall = Fall(self.inputs.clone());
        loop {
            let Some(first) = self.next_input().await else { break };
            let now = self.now();
            if let Some(input) = first {
                self.take(now, input);
            }
            for _ in 1..STEP_INPUTS {
                if self.now() > now + STEP_MAX {
                    break;
                }
                let Some(input) = self.inputs.try_pop() else { break };
                self.take(now, input);
            }
            self.put_forward(now);
            if self.replica.poll_timeout().is_some_and(|due| due <= now) {
                self.replica.tick(now);
            }
            self.carry_out();
            self.tally.set(self.counted());
            if !self.inputs.is_empty() {
                // Yield, above all so that the log writer can persist pending votes.
                step_aside().await;
            }
        }
        self.batches.close();
        self.errands.close();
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

    fn take(&mut self, now: Time, input: Input) {
        match input {
            Input::Frame(from, lane, frame, _place) => match self.lines.hear(from, lane, &frame) {
                Heard::Message(key, body) => {
                    match cbor::decode::<Message>(&body, FRAME_BYTES_MAX) {
                        Ok(message) => self.replica.receive(now, key, message),
                        Err(error) => {
                            tracing::warn!(%from, %error, "cannot decode a council message")
                        }
                    }
                }
                Heard::Answer(answer) => self.send(from, Lane::Vote, answer),
                Heard::Nothing => {}
            },
            Input::Up(peer) => {
                let greeting = self.lines.up(peer);
                self.send(peer, Lane::Vote, greeting);
            }
            Input::Gone(peer) => self.lines.gone(peer),
            Input::Durable(upto) => {
                self.durable = self.durable.max(upto);
                self.tell_settled();
                while let Some((_after, held)) =
                    self.held.pop_front_if(|(after, _held)| *after <= self.durable)
                {
                    self.release(held);
                }
            }
            Input::Recalled(to, decision) => self.say(to, Message::Decided(decision)),
            Input::Decide(motion, told) => {
                let command = Bytes::from(cbor::encode(&motion));
                let digest = Digest::of(&command);
                if self.askers.wait(digest, motion, told) {
                    self.moved.push((digest, command));
                }
            }
            Input::Amend(amendment, told) => match self.replica.amend(now, amendment.clone()) {
                Ok(()) => self.amending.push((amendment, told)),
                Err(bad) => told(Err(Refusal::Conflict(bad.to_string()))),
            },
            Input::Standing(told) => {
                told(Ok(CouncilReply::Standing(Box::new(self.standing()))));
            }
        }
    }

    /// Submits this step's client commands, in chunks that fit a frame.
    fn put_forward(&mut self, now: Time) {
        let mut moved = std::mem::take(&mut self.moved).into_iter().peekable();
        while moved.peek().is_some() {
            let mut bytes = 0;
            let (digests, commands): (Vec<_>, Vec<_>) = std::iter::from_fn(|| {
                let next = moved.next_if(|_next| bytes < MOVED_BYTES)?;
                bytes += next.1.len();
                Some(next)
            })
            .unzip();
            if let Err(refused) = self.replica.submit(now, &commands) {
                let refusal = Refusal::Busy { what: refused.to_string(), retry_after_ms: 50 };
                digests.iter().for_each(|digest| self.askers.refuse(digest, &refusal));
            }
        }
    }

    fn carry_out(&mut self) {
        while let Some(effect) = self.replica.poll_effect() {
            match effect {
                Effect::Log { record, mark } => {
                    self.fresh.1.push(cbor::encode(&record).into());
                    self.fresh.2 = mark.or(self.fresh.2);
                }
                Effect::Forget { before } => self.hold(before, Held::Forget(before)),
                Effect::Send { to, message, after } => {
                    self.hold(after, Held::Send(to, message.into()))
                }
                Effect::Decided { decision, digests, amends, after, .. } => {
                    let epoch = amends.then_some(decision.certificate.epoch + 1);
                    self.settled.push_back(Settled { after, decision, digests, epoch });
                    self.tell_settled();
                }
                Effect::Recall { to, height } => {
                    self.errands.push_always(Errand::Recall(to, height));
                }
                Effect::Accuse { liar, evidence } => self.accuse(liar, &evidence),
            }
        }
        let (first, records, mark) = &mut self.fresh;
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

    fn tell_settled(&mut self) {
        while let Some(settled) = self.settled.pop_front_if(|one| one.after <= self.durable) {
            let Settled { decision, digests, epoch, .. } = settled;
            self.counts.decided += digests.len() as u64;
            self.counts.rounds_lost += u64::from(decision.certificate.round);
            let mut told = self.askers.decided(decision.certificate.height, digests);
            if epoch.is_some() {
                told.extend(self.amended(&decision));
            }
            self.errands.push_always(Errand::Keep { decision, epoch, told });
        }
    }

    fn release(&mut self, held: Held) {
        match held {
            Held::Send(to, message) => self.say(to, *message),
            Held::Forget(before) => self.errands.push_always(Errand::Forget(before)),
        }
    }
}
