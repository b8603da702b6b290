//! CPU cost of one BFT round per council member. All members run on one thread, with no network,
//! disk or delay. Each decision holds 256 commands of 256 bytes.
//!
//! `cargo bench -p quorate-bft --bench council`
//!
//! The lower limit is the cryptography that every member must do: sign two votes, verify the
//! proposal, batch-verify a quorum for each step, and hash the content once.
//!
//! The second table counts messages and signatures per decision, including sizes above the ten
//! members that a real council allows. Messages grow with the square of the size.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]
#![allow(
    clippy::disallowed_methods,
    reason = "the benchmark reads the clock, which the council never does"
)]
#![allow(dead_code, unreachable_pub, reason = "this benchmark uses only part of the shared files")]
#![allow(unused_imports, reason = "the tests in these files run in the library target")]

#[path = "args.rs"]
mod args;
#[path = "percentile.rs"]
mod percentile;
#[path = "table.rs"]
mod table;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use args::runs_once;
use bytes::Bytes;
use percentile::percentile;
use quorate_bft::{Config, Effect, Faults, Members, Message, Replica, Timeouts};
use quorate_signing::council::{
    Council, Signed, Signer, Statement, Step, ValidatorIndex, VoteKey, byzantine_max,
};
use quorate_types::{Digest, Time, cbor};
use serde::Serialize;
use table::Table;

const COMMANDS: usize = 256;
const COMMAND_BYTES: usize = 256;
const SAMPLES: usize = 15;
/// Council sizes whose rounds are timed.
const TIMED_SIZES: [u8; 3] = [4, 7, 10];
/// Council sizes whose messages and signatures are counted.
const COUNTED_SIZES: [u8; 7] = [4, 7, 10, 13, 19, 25, 31];

struct InProcessCouncil {
    signers: Vec<Signer>,
    members: Members,
    replicas: Vec<Replica>,
    queue: VecDeque<(usize, VoteKey, Message)>,
    now: Time,
    decided: usize,
    next_command: u64,
    /// Messages and bytes sent, while counting is on.
    sent: Option<[u64; 2]>,
}

/// The serialized form of `Members`. Decoding it bypasses the limit of ten members.
#[derive(Serialize)]
struct AnySize {
    council: Council,
    operators: Vec<VoteKey>,
    former: Vec<VoteKey>,
}

impl InProcessCouncil {
    fn new(members: u8) -> Self {
        let signers: Vec<Signer> =
            (1..=members).map(|seed| Signer::from_seed([seed; 32])).collect();
        let keys = signers.iter().map(Signer::key).collect();
        let operators = vec![Signer::from_seed([99; 32]).key()];
        let council = Council { id: Digest::of(b"bench"), epoch: 0, members: keys };
        let written = cbor::encode(&AnySize { council, operators, former: Vec::new() });
        let members: Members = cbor::decode(&written, written.len()).expect("members");
        let replicas = signers.iter().map(|signer| {
            let config = Config {
                members: members.clone(),
                signer: signer.clone(),
                last_signed: None,
                timeouts: Timeouts::default(),
                window: 1024,
                faults: Faults::default(),
            };
            Replica::restored(config, 0, []).expect("the replica starts")
        });
        let (replicas, queue, now) = (replicas.collect(), VecDeque::new(), Time::from_millis(1));
        Self { replicas, signers, members, queue, now, decided: 0, next_command: 0, sent: None }
    }

    /// Runs one decision, from submission at the proposer until every member has decided.
    fn decide(&mut self) {
        let height = self.replicas[0].height();
        let leader = usize::from(self.members.council().proposer(height, 0).0);
        self.decided = 0;
        let commands = (0..COMMANDS).map(|_command| {
            let mut command = vec![0; COMMAND_BYTES];
            self.next_command += 1;
            command[..8].copy_from_slice(&self.next_command.to_be_bytes());
            command.into()
        });
        let commands: Vec<Bytes> = commands.collect();
        self.replicas[leader].submit(self.now, &commands).expect("the mempool has capacity");
        self.execute_effects(leader);
        while let Some((to, from, message)) = self.queue.pop_front() {
            self.replicas[to].receive(self.now, from, message);
            self.execute_effects(to);
        }
        assert!(self.decided >= self.replicas.len(), "every member has decided");
    }

    fn execute_effects(&mut self, at: usize) {
        let from = self.signers[at].key();
        while let Some(effect) = self.replicas[at].poll_effect() {
            match effect {
                Effect::Send { to, message, .. } => {
                    let to = self.members.index_of(to).expect("a member");
                    if let Some([messages, bytes]) = &mut self.sent {
                        *messages += 1;
                        *bytes += cbor::encode(&message).len() as u64;
                    }
                    self.queue.push_back((usize::from(to.0), from, message));
                }
                Effect::Decided { .. } => self.decided += 1,
                Effect::Log { .. } | Effect::Forget { .. } | Effect::Recall { .. } => {}
                Effect::Accuse { evidence, .. } => {
                    panic!("an honest member was accused: {evidence:?}")
                }
            }
        }
    }
}

/// Times the cryptography that one round requires of every member, in nanoseconds.
fn cryptography_ns(group: &InProcessCouncil, body: &Bytes) -> usize {
    let council = group.members.council();
    let quorum = u8::try_from(council.quorum()).expect("the quorum fits in u8");
    let value = Some(Digest::of(body));
    let sign = |member: u8, step| {
        let statement = Statement {
            validator: ValidatorIndex(member),
            height: 1,
            round: 0,
            step,
            value,
            lock: None,
        };
        council.sign(&group.signers[usize::from(member)], statement)
    };
    // The other members' votes are signed outside the timed section.
    let votes = |step, members: std::ops::Range<u8>| -> Vec<Signed> {
        members.map(|member| sign(member, step)).collect()
    };
    let others = [
        votes(Step::Propose, 1..2),
        votes(Step::Prevote, 1..quorum),
        votes(Step::Precommit, 1..quorum),
    ];
    let rounds = 50;
    let started = Instant::now();
    for _round in 0..rounds {
        std::hint::black_box(Digest::of(body));
        std::hint::black_box([sign(0, Step::Prevote), sign(0, Step::Precommit)]);
        assert!(others.iter().all(|votes| council.verify_batch(votes)));
    }
    usize::try_from((started.elapsed() / rounds).as_nanos()).expect("the duration fits")
}

fn median_us(samples: &mut [Duration]) -> f64 {
    samples.sort_unstable();
    percentile(samples, 50).unwrap().as_secs_f64() * 1e6
}

fn main() {
    let headers = ["members", "µs per round", "µs of cryptography", "ratio"];
    let table = Table::start("council", &headers);
    let rounds = if runs_once() { 1 } else { 20 };
    for members in TIMED_SIZES {
        let mut group = InProcessCouncil::new(members);
        let body = Bytes::from(vec![7; COMMANDS * COMMAND_BYTES]);
        let (mut elapsed, mut limit) = (Vec::new(), Vec::new());
        for _sample in 0..SAMPLES {
            let started = Instant::now();
            (0..rounds).for_each(|_round| group.decide());
            elapsed.push(started.elapsed() / rounds / u32::from(members));
            limit.push(Duration::from_nanos(
                u64::try_from(cryptography_ns(&group, &body)).expect("the duration fits"),
            ));
        }
        let (elapsed, limit) = (median_us(&mut elapsed), median_us(&mut limit));
        table.row([members.into(), elapsed.into(), limit.into(), (elapsed / limit).into()]);
    }
    count_messages(if runs_once() { &COUNTED_SIZES[..1] } else { &COUNTED_SIZES });
}

/// Prints the messages and signatures per decision for each council size.
fn count_messages(sizes: &[u8]) {
    const DECISIONS: u64 = 20;
    let headers =
        ["members", "Byzantine", "messages", "KB sent", "signatures verified", "per member"];
    let table = Table::start("council scaling", &headers);
    for members in sizes {
        let mut group = InProcessCouncil::new(*members);
        // The first decision includes the initial exchange of heights, so it is not counted.
        group.decide();
        let checked = |group: &InProcessCouncil| -> u64 {
            group.replicas.iter().map(Replica::signatures_checked).sum()
        };
        let before = checked(&group);
        group.sent = Some([0; 2]);
        (0..DECISIONS).for_each(|_decision| group.decide());
        let [messages, bytes] = group.sent.expect("counting is on").map(|all| all / DECISIONS);
        let signatures = (checked(&group) - before) / DECISIONS;
        table.row([
            (*members).into(),
            byzantine_max(usize::from(*members)).into(),
            messages.into(),
            (bytes / 1_000).into(),
            signatures.into(),
            (signatures as f64 / f64::from(*members)).into(),
        ]);
    }
}
