//! Result comparison: Byzantine nodes are outvoted, and no node can attest for another.

use std::time::Duration;

use quorate_proof::council::Signer;
use quorate_proof::finding::sign;
use quorate_types::finding::{Failure, Finding, Found, Witness};
use quorate_types::{
    AgentId, Digest, Faults, Incarnation, NodeId, Payload, Refusal, TaskId, TaskSpec, TaskState,
    Token,
};

use crate::tests::fixture::{World, agent, assignment, complete, task, text};
use crate::{
    Assignment, FEATURE_LEVEL_COMPARED, Ledger, Outcome, SLOT_BALANCER, ShardCommand,
    SystemCommand, Unassigned,
};

/// Nodes with one agent each, and one task whose results are compared.
struct Panel {
    world: World,
    lives: Vec<(AgentId, Incarnation)>,
    task: TaskId,
}

fn signer(node: u64) -> Signer {
    Signer::from_seed([u8::try_from(node).expect("few"); 32])
}

fn witness(node: u64) -> Witness {
    Witness { node: NodeId(node), key: Digest(signer(node).key().0) }
}

fn compared(liars_max: u8) -> TaskSpec {
    TaskSpec { deterministic: true, liars_max, ..task(&["x"]) }
}

impl Panel {
    fn new() -> Self {
        Self::of(3, 1)
    }

    fn of(nodes: u64, liars_max: u8) -> Self {
        let mut world = World::new();
        world.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_COMPARED));
        let lives = (1..=nodes).map(|node| {
            let life = world.start(NodeId(node), 1);
            world.register(agent(&format!("at-{node}"), NodeId(node), life, &["x"]))
        });
        let lives = lives.collect();
        world.adopt();
        let task = world.submit(compared(liars_max));
        Self { world, lives, task }
    }

    fn lease(&mut self, node: u64, witness: Option<Witness>) -> Result<Token, Unassigned> {
        let epoch = self.world.ledger.adopted_epoch(SLOT_BALANCER);
        let life = self.lives[usize::try_from(node).expect("small") - 1];
        self.world.try_assign(Assignment { witness, ..assignment(self.task, life, epoch) })
    }

    /// The command that attests `result` under this lease, signed by node `by`.
    fn vouch(&self, token: Token, result: &str, by: u64) -> ShardCommand {
        self.end(token, Ok(text(result)), by)
    }

    fn end(&self, token: Token, found: Found, by: u64) -> ShardCommand {
        let task = self.task;
        let finding = self.world.ledger.finding(task, token, &found).expect("compared");
        let Finding { signature, .. } = sign(&signer(by), task, finding, found.is_err());
        ShardCommand::Vouch { task, token, found, signature }
    }

    /// Leases the task to a node's agent, which reports a failure.
    fn fails(&mut self, node: u64, retry: bool) {
        let token = self.lease(node, Some(witness(node))).expect("a lease");
        let failure = Failure { error: "reported failure".to_owned(), retry };
        let failed = self.end(token, Err(failure), node);
        assert_eq!(self.world.outcome(failed), Outcome::Done);
        self.world.wait(Duration::from_secs(60));
    }

    /// Leases the task to a node's agent, which reports `result`.
    fn finds(&mut self, node: u64, result: &str) {
        let token = self.lease(node, Some(witness(node))).expect("a lease");
        let vouch = self.vouch(token, result, node);
        assert_eq!(self.world.outcome(vouch.clone()), Outcome::Done);
        let before = self.world.task(self.task);
        assert_eq!(self.world.outcome(vouch), Outcome::Done, "a duplicate");
        assert_eq!(self.world.task(self.task), before);
    }

    fn result(&self) -> (TaskState, Option<Payload>) {
        let task = self.world.task(self.task);
        (task.state, task.result)
    }
}

#[test]
fn two_that_agree_are_enough() {
    let mut trio = Panel::new();
    trio.finds(1, "true");
    assert_eq!(trio.result(), (TaskState::Queued, None));
    trio.finds(2, "true");
    assert_eq!(trio.result(), (TaskState::Completed, Some(text("true"))));
}

#[test]
fn a_liar_is_outvoted_and_named_whenever_it_comes() {
    for liar in 1..=3 {
        let mut trio = Panel::new();
        for node in 1..=3 {
            if trio.result().0 == TaskState::Queued {
                trio.finds(node, if node == liar { "forged" } else { "true" });
            }
        }
        assert_eq!(trio.result(), (TaskState::Completed, Some(text("true"))));
        let found = trio.world.task(trio.task).found;
        let lied = found.iter().filter(|finding| finding.result != Digest::of(b"true"));
        let lied: Vec<u64> = lied.map(|finding| finding.witness.node.0).collect();
        assert_eq!(lied, if liar == 3 { vec![] } else { vec![liar] }, "node 3 never ran");
    }
}

#[test]
fn two_liars_are_outvoted_by_the_three_that_are_asked_with_them() {
    let mut five = Panel::of(5, 2);
    for (node, found) in [(1, "forged"), (2, "true"), (3, "forged"), (4, "true"), (5, "true")] {
        assert_eq!(five.result(), (TaskState::Queued, None));
        five.finds(node, found);
    }
    assert_eq!(five.result(), (TaskState::Completed, Some(text("true"))));
}

#[test]
fn where_no_two_agree_there_is_no_result() {
    let mut trio = Panel::new();
    for (node, found) in [(1, "a"), (2, "b"), (3, "c")] {
        trio.finds(node, found);
    }
    assert_eq!(trio.result(), (TaskState::DeadLetter, None));
    let error = trio.world.task(trio.task).error.expect("a reason");
    assert!(error.starts_with("no 2 nodes have found the same: n1 found "), "{error}");
}

#[test]
fn nobody_speaks_for_another_or_twice() {
    let mut trio = Panel::new();
    assert_eq!(trio.lease(1, None), Err(Unassigned::Witness), "no attester");
    let token = trio.lease(1, Some(witness(1))).expect("a lease");
    for refused in [trio.vouch(token, "true", 2), complete(trio.task, token, "true")] {
        let refusal = trio.world.refusal(refused);
        assert!(matches!(refusal, Refusal::Conflict(_)), "{refusal}");
    }
    let ShardCommand::Vouch { task, token, signature, .. } = trio.vouch(token, "true", 1) else {
        panic!("not an attestation")
    };
    let other = ShardCommand::Vouch { task, token, found: Ok(text("other")), signature };
    trio.world.refusal(other);
    trio.world.refusal(crate::tests::fixture::fail(task, token, false));
    let vouch = trio.vouch(token, "true", 1);
    trio.world.apply(vouch);
    assert_eq!(trio.lease(1, Some(witness(1))), Err(Unassigned::Witness), "already attested");
    let wanted: Vec<_> = trio.world.ledger.wanted(trio.world.now).cloned().collect();
    assert_eq!(wanted[0].elsewhere, [NodeId(1)]);
}

#[test]
fn a_liar_uses_up_no_attempts_but_its_own() {
    let mut trio = Panel::new();
    trio.fails(1, false);
    assert_eq!(trio.lease(1, Some(witness(1))), Err(Unassigned::Witness));
    trio.finds(2, "true");
    trio.finds(3, "true");
    assert_eq!(trio.result(), (TaskState::Completed, Some(text("true"))));

    let mut trio = Panel::new();
    (0..3).for_each(|_attempt| trio.fails(1, true));
    assert_eq!(trio.lease(1, Some(witness(1))), Err(Unassigned::Witness), "no attempts left");
    trio.fails(2, false);
    assert_eq!(trio.result(), (TaskState::DeadLetter, None), "one failing node is honest");
}

#[test]
fn a_blob_is_the_same_only_where_its_length_is() {
    let mut trio = Panel::new();
    let digest = Digest::of(b"stored");
    let blob = |size| Payload::Blob { digest, size };
    for (node, size) in [(1, 6), (2, 7), (3, 6)] {
        let token = trio.lease(node, Some(witness(node))).expect("a lease");
        let end = trio.end(token, Ok(blob(size)), node);
        assert_eq!(trio.world.outcome(end), Outcome::Done);
        assert!(trio.world.views().refers_to(&digest), "it may become the result");
    }
    assert_eq!(trio.result(), (TaskState::Completed, Some(blob(6))));
}

#[test]
fn what_was_found_is_in_a_snapshot() {
    let mut trio = Panel::new();
    trio.finds(2, "true");
    trio.lease(1, Some(witness(1))).expect("a lease");
    let ledger = &trio.world.ledger;
    let restored = Ledger::restore(Ledger::new(&Faults::none()), &ledger.snapshot());
    let restored = restored.expect("a valid snapshot");
    assert_eq!(restored.digest(), ledger.digest());
    assert_eq!(restored.task(trio.task), ledger.task(trio.task));
    assert_eq!(restored.shard.places, ledger.shard.places);
}

#[test]
fn only_what_is_deterministic_is_compared() {
    let mut world = World::new();
    for refused in [TaskSpec { deterministic: false, ..compared(1) }, compared(6)] {
        let refusal = world.submit_with_nonce(refused, 1);
        assert!(matches!(refusal, Err(Refusal::Invalid(_))), "{refusal:?}");
    }
}

#[test]
fn it_is_known_which_tasks_are_compared_and_what_was_found_last() {
    let mut trio = Panel::new();
    let (compared, plain) = (trio.task, trio.world.submit(task(&["x"])));
    let ids = [compared, plain, TaskId(u64::MAX)];
    assert_eq!(ids.map(|id| trio.world.ledger.is_compared(id)), [true, false, false]);
    assert_eq!(ids.map(|id| trio.world.views().is_compared(id)), [true, false, false]);
    trio.finds(1, "true");
    let token = trio.lease(2, Some(witness(2))).expect("a lease");
    let newest = |trio: &Panel| {
        let of = |id| [trio.world.ledger.newest_finding(id), trio.world.views().newest_finding(id)];
        [of(compared), of(plain)]
    };
    let [before, none] = newest(&trio);
    assert!(before[0].is_some_and(|first| first < token) && before[0] == before[1], "{before:?}");
    assert_eq!(none, [None, None]);
    let vouch = trio.vouch(token, "false", 2);
    trio.world.apply(vouch);
    assert_eq!(newest(&trio), [[Some(token); 2], [None; 2]]);
}
