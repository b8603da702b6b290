//! Four members with in-memory disks, in simulated time.

mod restore;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use quorate_bft::{Change, Decision, Genesis, Members, Reconfiguration};
use quorate_runtime::queue::Queue;
use quorate_signing::council::{Certificate, Signer, Statement, Step, ValidatorIndex};
use quorate_sim_runtime::SimRuntime;
use quorate_storage::{DirectoryId, Log, LogOptions, MemoryDisk};
use quorate_types::council::{CouncilRequest, PolicyPin, Proposal, ReconfigureRequest};
use quorate_types::kv::Value;
use quorate_types::{Digest, Disk as _, Faults, Lane, Network, NodeId, SendError, cbor};
use zeroize::Zeroizing;

use super::{RETRY, Requests};
use crate::archive::Archive;
use crate::epochs::Epochs;
use crate::inbox::Input;
use crate::service::read;
use crate::{CouncilHandle, CouncilParts, CouncilQueue};

/// More heights than a replica caches or its log holds, so that the early ones are only archived.
const HEIGHTS: u64 = 280;
/// The height that ends epoch 0.
const RECONFIGURED: u64 = 5;
const OPERATOR: u8 = 100;
const FIRST_FILE: &str = "decisions/000000000000";
const EPOCH_FILE: &str = "decisions/epoch-1";

fn signer(seed: u8) -> Signer {
    Signer::from_seed([seed; 32])
}

fn genesis() -> Members {
    let members = (1..=4).map(|id| signer(id).key()).collect();
    let operators = vec![signer(OPERATOR).key()];
    let genesis = Genesis { cluster: "test".to_owned(), members, operators };
    genesis.initial_members().expect("a valid genesis")
}

/// A made-up decision that the first `signers` members have signed in epoch 0.
fn signed_in_epoch_0(height: u64, signers: u8) -> Decision {
    let body = Bytes::from_static(b"forged");
    let value = Digest::of(&body);
    let vote = |index: u8| {
        let statement = Statement {
            validator: ValidatorIndex(index),
            height,
            round: 0,
            step: Step::Precommit,
            value: Some(value),
            lock: None,
        };
        genesis().council().sign(&signer(index + 1), statement)
    };

    let votes: Vec<_> = (0..signers).map(vote).collect();
    let certificate = Certificate::from_votes(0, value, &votes).expect("at least one vote");
    Decision { certificate, body }
}

type Queues = Arc<Mutex<BTreeMap<NodeId, CouncilQueue>>>;

#[derive(Clone)]
struct Endpoint(NodeId, Queues);

impl Network for Endpoint {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        self.1.lock().get(&to).ok_or(SendError::Unconnected)?.receive(self.0, lane, frame);
        Ok(())
    }
}

struct Member {
    id: NodeId,
    handle: CouncilHandle<SimRuntime, MemoryDisk>,
    disk: MemoryDisk,
    key_disk: MemoryDisk,
}

impl Member {
    async fn start(id: u8, queues: &Queues, disk: MemoryDisk, key_disk: MemoryDisk) -> Self {
        static DRAWS: AtomicU64 = AtomicU64::new(0);
        let node = NodeId(id.into());
        let options = LogOptions { directory: DirectoryId([id; 16]), segment_bytes: 1 << 20 };
        let opened = Log::open(disk.clone(), options, &Faults::default()).await;
        let queue = CouncilQueue::default();
        queues.lock().insert(node, queue.clone());

        let parts = CouncilParts {
            node,
            members: genesis(),
            seed: Zeroizing::new([id; 32]),
            log: opened.expect("a log").0,
            disk: disk.clone(),
            key_disk: key_disk.clone(),
            network: Endpoint(node, Arc::clone(queues)),
            queue,
            random: Arc::new(|| u128::from(DRAWS.fetch_add(1, Ordering::Relaxed)).to_le_bytes()),
            byzantine: None,
        };
        let handle = crate::open(parts).await.expect("a replica");
        Self { id: node, handle, disk, key_disk }
    }

    fn connect(&self, other: &Self) {
        self.handle.inputs.push_always(Input::Up(other.id));
        other.handle.inputs.push_always(Input::Up(self.id));
    }

    fn disconnect(&self, other: &Self) {
        self.handle.inputs.push_always(Input::Down(other.id));
        other.handle.inputs.push_always(Input::Down(self.id));
    }

    async fn request(&self, request: CouncilRequest) {
        self.handle.request(request, 60_000).await.expect("a reply");
    }

    async fn decision(&self, height: u64) -> Decision {
        let content = self.handle.archive.get(height).await.expect("intact").expect("archived");
        read(&content).expect("a decision")
    }

    /// Flips a bit in the entry's checksum.
    fn corrupt(&self, height: u64) {
        let slot = 8 * usize::try_from(height).expect("a low height");
        assert!(self.disk.tamper(FIRST_FILE, |bytes| {
            let offset = usize::from_le_bytes(*bytes[slot..].first_chunk().expect("a table"));
            bytes[offset + 4] ^= 1;
        }));
    }

    /// Makes the member answer requests for that height with `forged`.
    async fn plant(&self, forged: &Decision) {
        let archive = &self.handle.archive;
        let height = forged.certificate.height;

        self.corrupt(height);
        archive.get(height).await.expect_err("corrupt");
        archive.append(height, cbor::encode(forged).into()).await.expect("written");
    }
}

/// Advances the simulated time until `holds` does.
async fn until(what: &str, holds: impl Fn() -> bool) {
    for _step in 0..600 {
        if holds() {
            return;
        }
        SimRuntime::sleep(Duration::from_millis(100)).await;
    }
    panic!("not within a simulated minute: {what}");
}

fn proposal(height: u64) -> CouncilRequest {
    CouncilRequest::Decide(Proposal {
        topic: "t".to_owned(),
        value: "v".into(),
        key: height.to_string(),
    })
}

fn reconfiguration() -> CouncilRequest {
    let pin = PolicyPin { slot: "balancer".to_owned(), component: None, config: String::new() };
    let change = Change::Pin(pin);
    let signed = genesis().sign(&change, &signer(OPERATOR)).expect("an operator");
    let authorization = genesis().authorize(&change, &[signed]).expect("signed");

    let amendment = Value(cbor::encode(&Reconfiguration { change, authorization }).into());
    CouncilRequest::Reconfigure(ReconfigureRequest { amendment })
}

/// Runs a scenario on a council that has decided [`HEIGHTS`] heights in two epochs.
fn run(scenario: impl AsyncFnOnce(Vec<Member>, Queues)) {
    SimRuntime::with_seed(1).block_on(async {
        let queues = Queues::default();
        let mut members: Vec<Member> = Vec::new();
        for id in 1..=4 {
            let member = Member::start(id, &queues, MemoryDisk::new(), MemoryDisk::new()).await;
            members.iter().for_each(|other| member.connect(other));
            members.push(member);
        }

        for height in 1..=HEIGHTS {
            let request = if height == RECONFIGURED { reconfiguration() } else { proposal(height) };
            members[0].request(request).await;
        }
        until("all are archived", || members.iter().all(|it| it.handle.archive.last() == HEIGHTS))
            .await;

        scenario(members, queues).await;
    });
}

/// Cuts the power of `member`, and checks that its disk holds the same decisions as `other`.
async fn assert_durable(member: &Member, other: &Member) {
    let archive = Archive::open(member.disk.crash()).await.expect("opened");
    for height in 1..=HEIGHTS {
        let content = archive.get(height).await.expect("intact").expect("archived");
        assert_eq!(read(&content).expect("a decision").body, other.decision(height).await.body);
    }
}

#[test]
fn failed_read_is_reported_until_a_member_supplies_the_decision() {
    run(async |members, _queues| {
        let [victim, others @ ..] = &members[..] else { unreachable!() };
        others.iter().for_each(|other| victim.disconnect(other));

        for height in [2, RECONFIGURED, RECONFIGURED + 1, HEIGHTS] {
            victim.corrupt(height);
            victim.handle.request(CouncilRequest::Proof(height), 1_000).await.expect_err("corrupt");
        }
        assert_eq!(victim.handle.damaged_decisions(), [2..=2, 5..=6, HEIGHTS..=HEIGHTS]);

        victim.connect(&others[2]);
        until("repaired", || victim.handle.damaged_decisions().is_empty()).await;
        assert_durable(victim, &others[0]).await;
    });
}

#[test]
fn forged_answers_are_dropped_and_another_member_is_asked() {
    run(async |members, _queues| {
        let [victim, forger, honest, absent] = &members[..] else { unreachable!() };
        victim.disconnect(honest);
        victim.disconnect(absent);

        let other_body = Decision { body: "forged".into(), ..honest.decision(1).await };
        let no_quorum = signed_in_epoch_0(2, 2);
        let former_epoch = signed_in_epoch_0(RECONFIGURED + 1, 4);
        for forged in [other_body, no_quorum, former_epoch] {
            forger.plant(&forged).await;
        }
        for height in [1, 2, 6, 9] {
            victim.corrupt(height);
            victim.handle.archive.get(height).await.expect_err("corrupt");
        }

        // The forger's true answer for height 9 follows its forgeries.
        until("the forger has answered", || !victim.handle.archive.is_damaged(9)).await;
        assert_eq!(victim.handle.damaged_decisions(), [1..=2, 6..=6]);

        victim.connect(honest);
        until("repaired", || victim.handle.damaged_decisions().is_empty()).await;
        assert_durable(victim, honest).await;
    });
}

#[test]
fn decision_that_all_have_lost_does_not_hold_up_others() {
    run(async |members, _queues| {
        let victim = &members[0];
        for height in 10..=14 {
            members.iter().for_each(|member| member.corrupt(height));
        }
        victim.corrupt(15);
        for height in 10..=15 {
            victim.handle.archive.get(height).await.expect_err("corrupt");
        }

        until("repaired", || victim.handle.damaged_decisions() == [10..=14]).await;
        victim.request(proposal(HEIGHTS + 1)).await;
    });
}

#[test]
fn repair_resumes_after_a_full_disk_is_freed() {
    run(async |members, _queues| {
        let victim = &members[0];
        victim.corrupt(3);
        victim.handle.archive.get(3).await.expect_err("corrupt");

        victim.disk.fill_after(0);
        SimRuntime::sleep(2 * RETRY).await;
        assert_eq!(victim.handle.damaged_decisions(), [3..=3]);

        victim.disk.free_up();
        until("repaired", || victim.handle.damaged_decisions().is_empty()).await;
        assert_durable(victim, &members[1]).await;
    });
}

#[test]
fn scrub_finds_damage_that_no_request_reads() {
    run(async |members, _queues| {
        let [victim, others @ ..] = &members[..] else { unreachable!() };
        others.iter().for_each(|other| victim.disconnect(other));
        let epoch_file = victim.disk.bytes(EPOCH_FILE);
        victim.corrupt(20);
        assert!(victim.disk.tamper(EPOCH_FILE, |bytes| *bytes.last_mut().expect("a byte") ^= 1));

        until("found", || victim.handle.damaged_decisions() == [20..=20]).await;
        assert_eq!(victim.disk.bytes(EPOCH_FILE), epoch_file, "copied from the archive");

        victim.connect(&others[0]);
        until("repaired", || victim.handle.damaged_decisions().is_empty()).await;
        assert_durable(victim, &others[0]).await;
    });
}

#[test]
fn deleted_files_are_rebuilt_across_epochs() {
    run(async |mut members, queues| {
        let victim = members.remove(0);
        victim.handle.close();
        let disk = victim.disk.crash();
        for file in [FIRST_FILE, EPOCH_FILE] {
            disk.remove(file).await.expect("removed");
        }

        let victim = Member::start(1, &queues, disk, victim.key_disk.crash()).await;
        until("found", || !victim.handle.damaged_decisions().is_empty()).await;
        members.iter().for_each(|other| victim.connect(other));

        until("repaired", || victim.handle.damaged_decisions().is_empty()).await;
        assert_eq!(victim.handle.archive.epochs().await.expect("read").len(), 1);
        assert_durable(&victim, &members[0]).await;
    });
}

#[test]
fn height_of_an_unknown_epoch_does_not_verify() {
    let mut epochs = Epochs::new(genesis());
    epochs.extend_to(3);

    assert!(epochs.verify(&signed_in_epoch_0(3, 3)));
    assert!(!epochs.verify(&signed_in_epoch_0(4, 3)));
}

#[test]
fn request_admits_one_answer_from_the_member_asked() {
    let answers = Queue::new(usize::MAX);
    let mut requests = Requests { open: BTreeMap::new(), answers: answers.clone() };
    requests.ask(&genesis(), signer(2).key(), vec![7]);

    for (from, height) in [(3, 7), (2, 8), (2, 7), (2, 7)] {
        requests.answer(signer(from).key(), signed_in_epoch_0(height, 1));
    }

    assert_eq!(answers.try_pop(), Some((signer(2).key(), signed_in_epoch_0(7, 1))));
    assert!(answers.is_empty());
}
