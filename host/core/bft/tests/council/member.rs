//! Tests of a single replica, usually in a council of four, driven message by message.

mod resending;

use std::time::Duration;

use bytes::Bytes;
use quorate_bft::{
    BATCH_BYTES_MAX, COMMAND_BYTES_MAX, Change, Config, Decision, Effect, Faults, Genesis, Members,
    Message, Reconfiguration, ReconfigureError, Replica, Status, SubmitError, Timeouts,
};
use quorate_signing::council::{Certificate, Signed, Signer, Statement, Step, ValidatorIndex};
use quorate_signing::decision::Batch;
use quorate_types::{Digest, Time, cbor};
use serde::Serialize;

const STATUS: Duration = Duration::from_millis(100);

struct Member {
    replica: Replica,
    index: u8,
    members: Members,
    signers: Vec<Signer>,
    now: Time,
    /// The last decided value.
    parent: Digest,
}

fn command(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn encode(batch: &Batch) -> (Bytes, Digest) {
    let body = Bytes::from(cbor::encode(batch));
    let value = Digest::of(&body);
    (body, value)
}

impl Member {
    fn new(index: u8) -> Self {
        Self::with_window(index, 4096)
    }

    fn with_window(index: u8, window: u64) -> Self {
        Self::in_council(4, index, window)
    }

    fn in_council(size: u8, index: u8, window: u64) -> Self {
        let signers: Vec<Signer> = (1..=size).map(|seed| Signer::from_seed([seed; 32])).collect();
        let keys = signers.iter().map(Signer::key).collect();
        let operators = vec![operator().key()];
        let genesis = Genesis { cluster: "one".to_owned(), members: keys, operators };
        let members = genesis.initial_members().unwrap();
        let config = Config {
            members: members.clone(),
            signer: signers[usize::from(index)].clone(),
            last_signed: None,
            timeouts: Timeouts::default(),
            window,
            faults: Faults::default(),
        };
        let replica = Replica::restored(config, 0, []).unwrap();
        let (now, parent) = (Time::from_millis(1), Digest::default());
        let mut member = Self { replica, index, members, signers, now, parent };
        // Discard the initial status.
        member.replica.tick(now);
        member.effects();
        member
    }

    fn effects(&mut self) -> Vec<Effect> {
        std::iter::from_fn(|| self.replica.poll_effect()).collect()
    }

    /// The messages sent to one peer, so that each broadcast appears once.
    fn sent(&mut self) -> Vec<Message> {
        let other = self.signers[usize::from((self.index + 1) % 4)].key();
        let output = self.effects().into_iter().filter_map(|effect| {
            let Effect::Send { to, message, .. } = effect else { return None };
            (to == other).then_some(message)
        });
        output.collect()
    }

    fn votes(&mut self) -> Vec<(Step, Option<Digest>)> {
        let index = ValidatorIndex(self.index);
        let own = self.sent().into_iter().filter_map(|message| {
            let Message::Vote(Signed { statement: item, .. }) = message else { return None };
            (item.validator == index).then_some((item.step, item.value))
        });
        own.collect()
    }

    fn faulty(&mut self) -> Vec<u8> {
        let named = self.effects().into_iter().filter_map(|effect| {
            let Effect::Accuse { equivocator: byz, .. } = effect else { return None };
            self.members.index_of(byz).map(|index| index.0)
        });
        named.collect()
    }

    fn receive(&mut self, from: u8, message: Message) {
        self.replica.receive(self.now, self.signers[usize::from(from)].key(), message);
    }

    fn signed(
        &self,
        by: u8,
        (height, round): (u64, u32),
        step: Step,
        value: Option<Digest>,
    ) -> Signed {
        let item =
            Statement { validator: ValidatorIndex(by), height, round, step, value, lock: None };
        self.members.council().sign(&self.signers[usize::from(by)], item)
    }

    fn receive_vote(&mut self, by: u8, round: u32, step: Step, value: Option<Digest>) {
        let vote = self.signed(by, (self.replica.height(), round), step, value);
        self.receive(by, Message::Vote(vote));
    }

    fn proposal(&self, batch: &Batch) -> (Message, Digest) {
        let (body, value) = encode(batch);
        let height = self.replica.height();
        let leader = self.members.council().proposer(height, 0);
        let signed = self.signed(leader.0, (height, 0), Step::Propose, Some(value));
        (Message::Proposal { signed, body, polka: None }, value)
    }

    /// Proposes `batch` and returns whether the member prevotes for it.
    fn accepts(&mut self, batch: &Batch) -> bool {
        let (message, value) = self.proposal(batch);
        let leader = self.members.council().proposer(self.replica.height(), 0).0;
        self.receive(leader, message);
        match self.votes().as_slice() {
            [(Step::Prevote, voted)] => voted.map(|voted| assert_eq!(voted, value)).is_some(),
            other => panic!("{other:?}"),
        }
    }

    /// Delivers a certified decision of these commands.
    fn learns(&mut self, commands: Vec<Bytes>) {
        self.adopts(commands);
    }

    /// Like `learns`, but returns the effects.
    fn adopts(&mut self, commands: Vec<Bytes>) -> Vec<Effect> {
        self.adopts_batch(&self.batch(commands), 0)
    }

    /// Delivers `batch` with a certificate of `round`, and returns the effects.
    fn adopts_batch(&mut self, batch: &Batch, round: u32) -> Vec<Effect> {
        let (height, council) = (self.replica.height(), self.members.council());
        let (body, value) = encode(batch);
        let precommit =
            |by: ValidatorIndex| self.signed(by.0, (height, round), Step::Precommit, Some(value));
        let votes: Vec<Signed> = council.indices().skip(1).map(precommit).collect();
        let certificate = Certificate::from_votes(council.epoch, value, &votes).unwrap();
        self.receive((self.index + 1) % 4, Message::Decided(Decision { certificate, body }));
        assert_eq!(self.replica.height(), height + 1);
        self.parent = value;
        self.effects()
    }

    /// Decides `heights` heights and returns those that caused a checkpoint.
    fn forgets(&mut self, heights: u64) -> Vec<u64> {
        let checkpoints = |height: &u64| {
            let effects = self.adopts(vec![command(&height.to_string())]);
            effects.iter().any(|effect| matches!(effect, Effect::Forget { .. }))
        };
        (1..=heights).filter(checkpoints).collect()
    }

    fn batch(&self, commands: Vec<Bytes>) -> Batch {
        Batch { parent: self.parent, commands, reconfiguration: None }
    }

    fn next_status(&mut self) -> Option<Status> {
        self.now += STATUS;
        self.replica.tick(self.now);
        self.sent().into_iter().find_map(|message| {
            let Message::Status(status) = message else { return None };
            Some(status)
        })
    }

    fn statuses(&mut self, span: Duration) -> usize {
        let end = self.now + span;
        let mut count = 0;
        while let Some(due) = self.replica.poll_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.replica.tick(self.now);
            count += self.sent().iter().filter(|item| matches!(item, Message::Status(_))).count();
        }
        self.now = end;
        count
    }
}

fn operator() -> Signer {
    Signer::from_seed([99; 32])
}

/// A reconfiguration signed by the operator.
fn wanted(members: &Members, change: Change) -> Reconfiguration {
    let signed = members.sign(&change, &operator()).unwrap();
    let authorization = members.authorize(&change, &[signed]).unwrap();
    Reconfiguration { change, authorization }
}

#[test]
fn only_valid_batches_get_prevote() {
    let mut initial = Member::new(0);
    initial.learns(vec![command("known")]);
    let admit = wanted(&initial.members, Change::Admit(Signer::from_seed([5; 32]).key()));
    let other = Change::Admit(Signer::from_seed([6; 32]).key());
    let forged = Reconfiguration { change: other, ..admit.clone() };
    let many = |count: usize, bytes: usize| -> Vec<Bytes> {
        let number =
            |number: usize| [&number.to_be_bytes()[..], &vec![0; bytes - 8]].concat().into();
        (0..count).map(number).collect()
    };
    let valid = initial.batch(vec![command("one")]);
    let with = |commands| Batch { commands, ..valid.clone() };
    for (what, batch, is_valid) in [
        ("one command", valid.clone(), true),
        ("a change alone", Batch { reconfiguration: Some(admit), ..with(Vec::new()) }, true),
        (
            "as much as may be",
            with(many(BATCH_BYTES_MAX / COMMAND_BYTES_MAX, COMMAND_BYTES_MAX)),
            true,
        ),
        ("after something else", Batch { parent: Digest::of(b"else"), ..valid.clone() }, false),
        ("nothing", with(Vec::new()), false),
        ("one thing twice", with(vec![command("one"), command("one")]), false),
        ("what was decided", with(vec![command("known")]), false),
        ("too many", with(many(4097, 8)), false),
        ("a large one", with(many(1, COMMAND_BYTES_MAX + 1)), false),
        ("too much", with(many(BATCH_BYTES_MAX / COMMAND_BYTES_MAX + 1, COMMAND_BYTES_MAX)), false),
        ("an unauthorized change", Batch { reconfiguration: Some(forged), ..valid.clone() }, false),
    ] {
        let mut member = Member::new(0);
        member.learns(vec![command("known")]);
        assert_eq!(member.accepts(&batch), is_valid, "{what}");
    }
}

#[test]
fn old_commands_leave_dedup_window() {
    for (heights, each) in [(1024, 1), (16, 4096)] {
        let mut member = Member::new(0);
        let commands = |height: usize| -> Vec<Bytes> {
            (0..each).map(|nth| command(&format!("{height} {nth}"))).collect()
        };
        (0..heights).for_each(|height| member.learns(commands(height)));
        let again = member.batch(vec![command("0 0")]);
        assert!(!member.accepts(&again), "it is known after {heights} heights");
        member.learns(commands(heights));
        let again = member.batch(vec![command("0 0")]);
        assert!(member.accepts(&again), "it is forgotten after {heights} heights and one");
    }
}

#[test]
fn decided_commands_are_listed_by_height() {
    let mut member = Member::new(0);
    let [one, two, three] = ["one", "two", "three"].map(command);
    member.learns(vec![one.clone()]);
    member.learns(vec![two.clone(), three.clone()]);
    let decided: Vec<_> = member.replica.decided().collect();
    let [one, two, three] = [one, two, three].map(|command| Digest::of(&command));
    assert_eq!(decided, [(1, &[one][..]), (2, &[two, three])]);
}

#[test]
fn mempool_is_bounded() {
    let mut member = Member::new(1);
    let commands: Vec<Bytes> = (0..16_384).map(|number| command(&number.to_string())).collect();
    assert_eq!(member.replica.submit(member.now, &commands), Ok(()));
    assert_eq!(member.replica.submit(member.now, &[command("more")]), Err(SubmitError::Busy));
    let large = Bytes::from(vec![0; COMMAND_BYTES_MAX + 1]);
    let refused = member.replica.submit(member.now, &[large]);
    assert!(matches!(refused, Err(SubmitError::TooLarge { .. })), "{refused:?}");
}

#[test]
fn proposer_fills_batch_to_limit() {
    let mut member = Member::new(1);
    let commands: Vec<Bytes> = (0..20_u8).map(|number| Bytes::from(vec![number; 60_000])).collect();
    member.replica.submit(member.now, &commands).unwrap();
    let item = member.sent();
    let outlined = item.iter().find_map(|message| {
        let Message::CompactProposal { digests, .. } = message else { return None };
        Some(digests.len())
    });
    assert_eq!(outlined, Some(BATCH_BYTES_MAX / 60_000), "{item:?}");
}

#[test]
fn compact_proposal_uses_pending_commands() {
    let mut member = Member::new(0);
    let (one, other) = (command("one"), command("other"));
    let batch = member.batch(vec![other.clone(), one.clone()]);
    let (Message::Proposal { signed, .. }, value) = member.proposal(&batch) else { unreachable!() };
    let digests = batch.commands.iter().map(|command| Digest::of(command)).collect();
    let outline = Message::CompactProposal { signed, digests, reconfiguration: None, polka: None };
    member.receive(2, Message::Commands(vec![one]));
    member.votes();
    member.receive(1, outline.clone());
    assert_eq!((member.votes(), member.replica.poll_timeout()), (vec![], Some(member.now)));
    member.replica.tick(member.now);
    assert!(matches!(member.sent()[..], [Message::Status(_)]), "it requests the full proposal");
    member.receive(1, outline.clone());
    assert_ne!(member.replica.poll_timeout(), Some(member.now), "and does so once");
    member.receive(2, Message::Commands(vec![other]));
    member.receive(1, outline);
    assert_eq!(member.votes(), [(Step::Prevote, Some(value))]);
}

#[test]
fn oversized_compact_proposal_is_ignored() {
    let mut member = Member::new(0);
    let large = Bytes::from(vec![7; COMMAND_BYTES_MAX]);
    member.receive(1, Message::Commands(vec![large.clone(), command("small")]));
    for (command, times) in [(large, 17), (command("small"), 4097)] {
        let batch = member.batch(vec![command.clone(); times]);
        let (Message::Proposal { signed, .. }, _value) = member.proposal(&batch) else {
            unreachable!()
        };
        member.effects();
        let digests = vec![Digest::of(&command); times];
        member.receive(
            1,
            Message::CompactProposal { signed, digests, reconfiguration: None, polka: None },
        );
        assert_eq!(member.effects(), [], "nothing is logged or sent");
    }
}

#[test]
fn only_one_reconfiguration_is_pending() {
    let mut member = Member::new(0);
    let [one, other] = [5, 6]
        .map(|seed| wanted(&member.members, Change::Admit(Signer::from_seed([seed; 32]).key())));
    let forged = Reconfiguration { change: other.change.clone(), ..one.clone() };
    let idle = member.replica.poll_timeout();
    member.receive(1, Message::Reconfigure(forged));
    assert_eq!(member.replica.poll_timeout(), idle, "nobody has signed it");
    member.receive(1, Message::Reconfigure(one.clone()));
    assert!(member.replica.poll_timeout() < idle, "there is something to decide");
    assert_eq!(member.replica.reconfigure(member.now, one), Ok(()));
    assert_eq!(member.replica.reconfigure(member.now, other), Err(ReconfigureError::Busy));
}

#[test]
fn signatures_are_verified_lazily() {
    let mut member = Member::new(0);
    let batch = member.batch(vec![command("one")]);
    assert!(member.accepts(&batch));
    let (_message, value) = member.proposal(&batch);
    let value = Some(value);
    let mut heard = |by, step| {
        member.receive_vote(by, 0, step, value);
        (member.replica.signatures_checked(), member.votes())
    };
    assert_eq!(heard(1, Step::Prevote), (1, vec![]), "the proposal, and no vote yet");
    assert_eq!(heard(2, Step::Prevote), (3, vec![(Step::Precommit, value)]), "both at once");
    assert_eq!(heard(3, Step::Prevote), (3, vec![]), "the quorum is already reached");
    assert_eq!(heard(1, Step::Precommit), (3, vec![]));
    assert_eq!(heard(2, Step::Precommit), (5, vec![]));
    assert_eq!(member.replica.height(), 2);
}

#[test]
fn round_skip_needs_two_members_and_is_bounded() {
    let round = |member: &Member| {
        let shown = format!("{:?}", member.replica);
        shown.split("round: ").nth(1).unwrap().split(',').next().unwrap().parse::<u32>().unwrap()
    };
    for (later, reached) in [(2, 2), (16, 16), (17, 0)] {
        let mut member = Member::new(0);
        member.receive_vote(1, later, Step::Prevote, None);
        member.receive_vote(1, later, Step::Precommit, None);
        assert_eq!((round(&member), member.replica.signatures_checked()), (0, 0), "one may lie");
        member.receive_vote(2, later, Step::Prevote, None);
        assert_eq!(round(&member), reached);
    }
}

#[test]
fn equivocator_is_accused_at_once() {
    let [one, other] = [b"one", b"two"].map(|value| Some(Digest::of(value)));
    let mut member = Member::new(0);
    member.receive_vote(1, 0, Step::Prevote, one);
    assert!(member.faulty().is_empty());
    member.receive_vote(1, 0, Step::Prevote, one);
    assert!(member.faulty().is_empty(), "a duplicate is not equivocation");
    member.receive_vote(1, 0, Step::Prevote, other);
    assert_eq!(member.faulty(), [1]);
    // The conflicting vote may also be relayed by another member.
    let mut member = Member::new(0);
    member.receive_vote(1, 0, Step::Prevote, one);
    let shown = member.signed(1, (1, 0), Step::Prevote, other);
    member.receive(2, Message::Vote(shown));
    assert_eq!(member.faulty(), [1]);
}

#[test]
fn only_proposer_may_propose() {
    let mut member = Member::new(0);
    let (body, value) = encode(&member.batch(vec![command("one")]));
    let (value, proc) = (Some(value), (1, 0));
    let propose = |signed| Message::Proposal { signed, body: body.clone(), polka: None };
    let other = member.signed(2, proc, Step::Propose, value);
    let vote = member.signed(1, proc, Step::Prevote, value);
    let mut locked = member.signed(1, proc, Step::Propose, value).statement;
    locked.lock = Some(0);
    let locked = member.members.council().sign(&member.signers[1], locked);
    let mut forged = member.signed(1, proc, Step::Propose, value);
    forged.signature.0[0] ^= 1;
    let changed = member.signed(1, proc, Step::Propose, Some(Digest::of(b"other")));
    for (what, signed) in [
        ("another leads", other),
        ("a vote is no proposal", vote),
        ("no quorum was before the first round", locked),
        ("nobody has signed it", forged),
        ("it is of something else", changed),
    ] {
        member.receive(1, propose(signed));
        assert_eq!(member.votes(), [], "{what}");
    }
    member.receive(1, propose(member.signed(1, proc, Step::Propose, value)));
    assert_eq!(member.votes(), [(Step::Prevote, value)]);
}

#[test]
fn proposer_waits_for_commands() {
    let mut member = Member::new(1);
    member.receive_vote(2, 0, Step::Prevote, None);
    let is_proposal = |message: &Message| matches!(message, Message::CompactProposal { .. });
    assert!(!member.sent().iter().any(is_proposal), "the other has something to decide");
    member.replica.submit(member.now, &[command("one")]).unwrap();
    assert!(member.sent().iter().any(is_proposal));
}

fn proposal_timeout(member: &mut Member) -> Duration {
    let (initial, text) = (member.now, format!("{}", member.replica.height()));
    member.receive(1, Message::Commands(vec![command(&text)]));
    member.effects();
    loop {
        member.now = member.replica.poll_timeout().unwrap();
        member.replica.tick(member.now);
        if member.votes() == [(Step::Prevote, None)] {
            return member.now.since(initial);
        }
    }
}

#[test]
fn suspected_proposer_gets_shorter_timeout() {
    let ms = Duration::from_millis;
    let mut member = Member::new(0);
    let next_turn = |member: &mut Member| {
        (0..4).for_each(|nth| member.learns(vec![command(&format!("{nth} of {}", member.now))]));
    };
    assert_eq!(proposal_timeout(&mut member), ms(100));
    // The others vote nil, and the member does not wait for the suspected proposer.
    member.receive_vote(2, 0, Step::Prevote, None);
    member.receive_vote(3, 0, Step::Prevote, None);
    assert_eq!(member.votes(), [(Step::Precommit, None)]);
    member.receive_vote(2, 0, Step::Precommit, None);
    member.receive_vote(3, 0, Step::Precommit, None);
    assert_eq!(member.replica.poll_timeout(), Some(member.now), "the round is over");
    next_turn(&mut member);
    assert_eq!(proposal_timeout(&mut member), ms(25), "it was missing");
    next_turn(&mut member);
    let batch = member.batch(vec![command("again")]);
    assert!(member.accepts(&batch));
    next_turn(&mut member);
    assert_eq!(proposal_timeout(&mut member), ms(100), "it is there again");
}

#[test]
fn status_replies_are_rate_limited() {
    let mut member = Member::with_window(0, 2);
    let status = |height| Message::Status(Status { height, received: Vec::new(), accused: 0 });
    let answers = |member: &mut Member, height| {
        member.receive(1, status(height));
        let effects = member.effects();
        let shown = effects.iter().filter(|effect| {
            matches!(
                effect,
                Effect::Recall { .. } | Effect::Send { message: Message::Decided(_), .. }
            )
        });
        shown.count()
    };
    (0..3).for_each(|nth| member.learns(vec![command(&nth.to_string())]));
    let answered: usize = (0..100).map(|_time| answers(&mut member, 1)).sum();
    assert_eq!(answered, 64);
    member.now += STATUS;
    assert_eq!(answers(&mut member, 1), 1);
    // Replies about the current height are larger, so their limit is lower.
    member.receive(2, Message::Commands(vec![command("open")]));
    let batch = member.batch(vec![command("open")]);
    assert!(member.accepts(&batch));
    let mut open = 0;
    for _time in 0..5 {
        member.receive(2, status(4));
        open += usize::from(!member.effects().is_empty());
    }
    assert_eq!(open, 2);
}

#[test]
fn recent_decisions_are_cached_and_log_is_checkpointed() {
    let mut member = Member::with_window(0, 2);
    assert_eq!(member.forgets(4), [1, 3]);
    for (height, is_cached) in [(2, false), (3, true), (4, true)] {
        member.receive(1, Message::Status(Status { height, received: Vec::new(), accused: 0 }));
        let effects = member.effects();
        let recalls = effects.iter().any(|effect| matches!(effect, Effect::Recall { .. }));
        assert_eq!(!recalls, is_cached, "height {height}");
    }
}

#[test]
fn checkpoints_are_staggered() {
    let heights = [0, 1, 2, 3].map(|index| Member::with_window(index, 8).forgets(16));
    assert_eq!(heights, [[7, 15], [5, 13], [3, 11], [1, 9]]);
}

#[test]
fn lagging_member_sends_status_at_once() {
    let mut member = Member::new(0);
    member.learns(vec![command("one")]);
    assert_ne!(member.replica.poll_timeout(), Some(member.now), "it is not late");
    member.receive(1, Message::Status(Status { height: 4, received: Vec::new(), accused: 0 }));
    member.learns(vec![command("two")]);
    assert_eq!(member.replica.poll_timeout(), Some(member.now));
}

#[test]
fn evidence_is_sent_to_members_that_lack_it() {
    let mut member = Member::new(0);
    let [one, other] = [b"one", b"two"].map(|value| Some(Digest::of(value)));
    for byz in [1, 3] {
        member.receive_vote(byz, 0, Step::Prevote, one);
        member.receive_vote(byz, 0, Step::Prevote, other);
    }
    member.effects();
    let proofs = |member: &mut Member, named| {
        member.receive(
            1,
            Message::Status(Status { height: 1, received: Vec::new(), accused: named }),
        );
        member.sent().iter().filter(|item| matches!(item, Message::Evidence(_))).count()
    };
    assert_eq!([0b1010, 0b0010].map(|named| proofs(&mut member, named)), [0, 1]);
    let named = member.next_status().map(|status| status.accused);
    assert_eq!(named, Some(0b1010));
}

#[test]
fn status_lists_received_votes() {
    let mut member = Member::new(0);
    let batch = member.batch(vec![command("one")]);
    assert!(member.accepts(&batch));
    member.receive_vote(2, 0, Step::Prevote, None);
    member.receive_vote(3, 0, Step::Prevote, None);
    member.effects();
    let output = member.next_status();
    let heard = vec![(0, [0b0010, 0b1101, 0b0001])];
    assert_eq!(output, Some(Status { height: 1, received: heard, accused: 0 }));
}

#[test]
fn late_conflicting_vote_is_accused() {
    let mut member = Member::new(0);
    let batch = member.batch(vec![command("one")]);
    assert!(member.accepts(&batch));
    let value = Some(member.proposal(&batch).1);
    for step in [Step::Prevote, Step::Precommit] {
        (1..3).for_each(|by| member.receive_vote(by, 0, step, value));
    }
    assert_eq!(member.replica.height(), 2);
    member.effects();
    let late = |member: &mut Member, round, value: Option<Digest>| {
        let vote = member.signed(3, (1, round), Step::Precommit, value);
        member.receive(3, Message::Vote(vote));
        member.effects()
    };
    let shown = |effects: Vec<Effect>| {
        effects.iter().filter(|effect| matches!(effect, Effect::Send { .. })).count()
    };
    assert_eq!(shown(late(&mut member, 1, Some(Digest::of(b"x")))), 0, "a later round is ignored");
    assert_eq!(shown(late(&mut member, 0, value)), 0, "it was for the same");
    let both = late(&mut member, 0, Some(Digest::of(b"other")));
    assert!(both.iter().any(|effect| matches!(effect, Effect::Accuse { .. })), "{both:?}");
}

#[test]
fn dissenting_vote_is_relayed_once() {
    let mut member = Member::new(0);
    let batch = member.batch(vec![command("one")]);
    assert!(member.accepts(&batch));
    let value = Some(member.proposal(&batch).1);
    for step in [Step::Prevote, Step::Precommit] {
        (1..3).for_each(|by| member.receive_vote(by, 0, step, value));
    }
    member.effects();
    let stray = member.signed(3, (1, 0), Step::Precommit, Some(Digest::of(b"other")));
    member.receive(3, Message::Vote(stray));
    assert_eq!(member.sent(), [Message::Vote(stray)]);
    member.receive(3, Message::Vote(stray));
    assert_eq!(member.sent(), []);
}

#[test]
fn early_messages_are_buffered_for_next_height() {
    // Messages buffered per member.
    const EARLY: u32 = 64;
    for (before, is_buffered) in [(EARLY - 1, true), (EARLY, false)] {
        let mut member = Member::new(0);
        let (_body, first) = encode(&member.batch(vec![command("one")]));
        let next = Batch { parent: first, commands: vec![command("two")], reconfiguration: None };
        let (body, value) = encode(&next);
        for round in 0..before {
            let noise = member.signed(2, (2, round), Step::Prevote, None);
            member.receive(2, Message::Vote(noise));
        }
        let signed = member.signed(2, (2, 0), Step::Propose, Some(value));
        member.receive(2, Message::Proposal { signed, body, polka: None });
        member.effects();
        let votes = [1, 2, 3].map(|by| member.signed(by, (1, 0), Step::Precommit, Some(first)));
        let certificate = Certificate::from_votes(0, first, &votes).unwrap();
        let (body, _value) = encode(&member.batch(vec![command("one")]));
        member.receive(1, Message::Decided(Decision { certificate, body }));
        let voted = member.votes().contains(&(Step::Prevote, Some(value)));
        assert_eq!(voted, is_buffered, "after {before} others");
    }
}

#[test]
fn idle_member_sends_status_less_often() {
    let second = Duration::from_secs(1);
    let mut member = Member::new(0);
    assert_eq!(member.statuses(10 * second), 10);
    let status = |height| Message::Status(Status { height, received: Vec::new(), accused: 0 });
    member.receive(1, status(1));
    member.effects();
    assert_eq!(member.statuses(10 * second), 10, "the other is no further");
    member.receive(1, Message::Commands(Vec::new()));
    assert_eq!(member.statuses(10 * second), 10, "there is nothing to decide");
    member.receive(1, status(2));
    member.effects();
    assert_eq!(member.replica.poll_timeout(), Some(member.now + STATUS), "it is late");
    assert_eq!(member.statuses(second), 10);
    let mut member = Member::new(0);
    member.receive(1, Message::Commands(vec![command("one")]));
    assert_eq!(member.statuses(second), 10, "there is something to decide");
}

/// `Status` as encoded by releases without the equivocator bitmask.
#[derive(Serialize)]
struct Older {
    height: u64,
    heard: Vec<(u32, [u32; 3])>,
}

#[test]
fn status_without_accused_matches_old_encoding() {
    let status = |accused| Status { height: 7, received: vec![(0, [1, 2, 3])], accused };
    let older = cbor::encode(&Older { height: 7, heard: vec![(0, [1, 2, 3])] });
    assert_eq!(cbor::encode(&status(0)), older);
    let written = cbor::encode(&status(8));
    assert_eq!(cbor::decode::<Status>(&written, written.len()).unwrap(), status(8));
}
