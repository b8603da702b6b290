//! Result comparison: Byzantine nodes are outvoted, and no node can attest for another.

use std::time::Duration;

use quorate_signing::attestation::sign;
use quorate_signing::council::Signer;
use quorate_types::attestation::{AttemptFailure, AttemptResult, Attestation, Attester};
use quorate_types::{
    AgentId, Digest, Faults, Incarnation, NodeId, Payload, RequestError, TaskId, TaskSpec,
    TaskState, Token,
};

use crate::tests::fixture::{World, agent, assert_same_indexes, assignment, complete, task, text};
use crate::{AssignError, Assignment, Ledger, Outcome, SLOT_BALANCER, ShardCommand};

/// Nodes with one agent each, and one task whose results are compared.
struct Cluster {
    world: World,
    workers: Vec<(AgentId, Incarnation)>,
    task: TaskId,
}

fn signer(node: u64) -> Signer {
    Signer::from_seed([u8::try_from(node).expect("few"); 32])
}

fn attester(node: u64) -> Attester {
    Attester { node: NodeId(node), key: Digest(signer(node).key().0) }
}

fn compared(byzantine: u8) -> TaskSpec {
    TaskSpec { deterministic: true, liars_max: byzantine, ..task(&["x"]) }
}

impl Cluster {
    fn new() -> Self {
        Self::of(3, 1)
    }

    fn of(nodes: u64, byzantine: u8) -> Self {
        let mut world = World::new();
        let workers = (1..=nodes).map(|node| {
            let worker = world.start(NodeId(node), 1);
            world.register(agent(&format!("at-{node}"), NodeId(node), worker, &["x"]))
        });
        let workers = workers.collect();
        world.adopt();
        let task = world.submit(compared(byzantine));
        Self { world, workers, task }
    }

    fn lease(&mut self, node: u64, attester: Option<Attester>) -> Result<Token, AssignError> {
        let epoch = self.world.ledger.adopted_epoch(SLOT_BALANCER);
        let worker = self.workers[usize::try_from(node).expect("small") - 1];
        self.world.try_assign(Assignment { attester, ..assignment(self.task, worker, epoch) })
    }

    /// The command that attests `result` under this lease, signed by node `by`.
    fn attest(&self, token: Token, result: &str, by: u64) -> ShardCommand {
        self.end(token, Ok(text(result)), by)
    }

    fn end(&self, token: Token, found: AttemptResult, by: u64) -> ShardCommand {
        let task = self.task;
        let attestation = self.world.ledger.attestation(task, token, &found).expect("compared");
        let Attestation { signature, .. } = sign(&signer(by), task, attestation, found.is_err());
        ShardCommand::Attest { task, token, found, signature }
    }

    fn fails(&mut self, node: u64, retry: bool) {
        let token = self.lease(node, Some(attester(node))).expect("a lease");
        let failure = AttemptFailure { error: "reported failure".to_owned(), retry };
        let failed = self.end(token, Err(failure), node);
        assert_eq!(self.world.outcome(failed), Outcome::Done);
        self.world.wait(Duration::from_secs(60));
    }

    fn reports(&mut self, node: u64, result: &str) {
        let token = self.lease(node, Some(attester(node))).expect("a lease");
        let attest = self.attest(token, result, node);
        assert_eq!(self.world.outcome(attest.clone()), Outcome::Done);
        let before = self.world.task(self.task);
        assert_eq!(self.world.outcome(attest), Outcome::Done, "a duplicate");
        assert_eq!(self.world.task(self.task), before);
    }

    fn result(&self) -> (TaskState, Option<Payload>) {
        let task = self.world.task(self.task);
        (task.state, task.result)
    }
}

#[test]
fn two_matching_results_complete_task() {
    let mut cluster = Cluster::new();
    cluster.reports(1, "true");
    assert_eq!(cluster.result(), (TaskState::Queued, None));
    cluster.reports(2, "true");
    assert_eq!(cluster.result(), (TaskState::Completed, Some(text("true"))));
}

#[test]
fn byzantine_node_is_outvoted_in_any_order() {
    for byzantine in 1..=3 {
        let mut cluster = Cluster::new();
        for node in 1..=3 {
            if cluster.result().0 == TaskState::Queued {
                cluster.reports(node, if node == byzantine { "forged" } else { "true" });
            }
        }
        assert_eq!(cluster.result(), (TaskState::Completed, Some(text("true"))));
        let found = cluster.world.task(cluster.task).found;
        let dissenters = found.iter().filter(|signed| signed.result != Digest::of(b"true"));
        let dissenters: Vec<u64> = dissenters.map(|signed| signed.witness.node.0).collect();
        assert_eq!(
            dissenters,
            if byzantine == 3 { vec![] } else { vec![byzantine] },
            "node 3 never ran"
        );
    }
}

#[test]
fn two_byzantine_nodes_are_outvoted_by_three() {
    let mut five = Cluster::of(5, 2);
    for (node, found) in [(1, "forged"), (2, "true"), (3, "forged"), (4, "true"), (5, "true")] {
        assert_eq!(five.result(), (TaskState::Queued, None));
        five.reports(node, found);
    }
    assert_eq!(five.result(), (TaskState::Completed, Some(text("true"))));
}

#[test]
fn task_is_dead_lettered_without_matching_results() {
    let mut cluster = Cluster::new();
    for (node, found) in [(1, "a"), (2, "b"), (3, "c")] {
        cluster.reports(node, found);
    }
    assert_eq!(cluster.result(), (TaskState::DeadLetter, None));
    let error = cluster.world.task(cluster.task).error.expect("a reason");
    assert!(error.starts_with("no 2 nodes have found the same: n1 found "), "{error}");
}

#[test]
fn node_cannot_attest_for_another_or_twice() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.lease(1, None), Err(AssignError::Attester), "no attester");
    let token = cluster.lease(1, Some(attester(1))).expect("a lease");
    for rejected in [cluster.attest(token, "true", 2), complete(cluster.task, token, "true")] {
        let error = cluster.world.refusal(rejected);
        assert!(matches!(error, RequestError::Conflict(_)), "{error}");
    }
    let ShardCommand::Attest { task, token, signature, .. } = cluster.attest(token, "true", 1)
    else {
        panic!("not an attestation")
    };
    let other = ShardCommand::Attest { task, token, found: Ok(text("other")), signature };
    cluster.world.refusal(other);
    cluster.world.refusal(crate::tests::fixture::fail(task, token, false));
    let attest = cluster.attest(token, "true", 1);
    cluster.world.apply(attest);
    assert_eq!(cluster.lease(1, Some(attester(1))), Err(AssignError::Attester), "already attested");
    let wanted: Vec<_> = cluster.world.ledger.ready_queues(cluster.world.now).cloned().collect();
    assert_eq!(wanted[0].excluded_nodes, [NodeId(1)]);
}

#[test]
fn byzantine_node_uses_only_its_own_attempts() {
    let mut cluster = Cluster::new();
    cluster.fails(1, false);
    assert_eq!(cluster.lease(1, Some(attester(1))), Err(AssignError::Attester));
    cluster.reports(2, "true");
    cluster.reports(3, "true");
    assert_eq!(cluster.result(), (TaskState::Completed, Some(text("true"))));

    let mut cluster = Cluster::new();
    (0..3).for_each(|_attempt| cluster.fails(1, true));
    assert_eq!(cluster.lease(1, Some(attester(1))), Err(AssignError::Attester), "no attempts left");
    cluster.fails(2, false);
    assert_eq!(cluster.result(), (TaskState::DeadLetter, None), "one failing node is honest");
}

#[test]
fn blob_results_must_match_in_size() {
    let mut cluster = Cluster::new();
    let digest = Digest::of(b"stored");
    let blob = |size| Payload::Blob { digest, size };
    for (node, size) in [(1, 6), (2, 7), (3, 6)] {
        let token = cluster.lease(node, Some(attester(node))).expect("a lease");
        let end = cluster.end(token, Ok(blob(size)), node);
        assert_eq!(cluster.world.outcome(end), Outcome::Done);
        assert!(cluster.world.views().refers_to(&digest), "a candidate result is retained");
    }
    assert_eq!(cluster.result(), (TaskState::Completed, Some(blob(6))));
}

#[test]
fn attestations_survive_snapshot() {
    let mut cluster = Cluster::new();
    cluster.reports(2, "true");
    cluster.lease(1, Some(attester(1))).expect("a lease");
    let ledger = &cluster.world.ledger;
    let restored = Ledger::restore(Ledger::new(&Faults::none()), &ledger.snapshot());
    let restored = restored.expect("a valid snapshot");
    assert_eq!(restored.digest(), ledger.digest());
    assert_eq!(restored.task(cluster.task), ledger.task(cluster.task));
    assert_same_indexes(&restored, ledger);
}

#[test]
fn only_deterministic_tasks_are_compared() {
    let mut world = World::new();
    for rejected in [TaskSpec { deterministic: false, ..compared(1) }, compared(6)] {
        let error = world.submit_with_nonce(rejected, 1);
        assert!(matches!(error, Err(RequestError::Invalid(_))), "{error:?}");
    }
}

#[test]
fn queries_report_comparison_and_last_attestation() {
    let mut cluster = Cluster::new();
    let (compared, plain) = (cluster.task, cluster.world.submit(task(&["x"])));
    let ids = [compared, plain, TaskId(u64::MAX)];
    assert_eq!(ids.map(|id| cluster.world.ledger.is_compared(id)), [true, false, false]);
    assert_eq!(ids.map(|id| cluster.world.views().is_compared(id)), [true, false, false]);
    cluster.reports(1, "true");
    let token = cluster.lease(2, Some(attester(2))).expect("a lease");
    let newest = |cluster: &Cluster| {
        let world = &cluster.world;
        let of = |id| [world.ledger.last_attested_token(id), world.views().last_attested_token(id)];
        [of(compared), of(plain)]
    };
    let [before, none] = newest(&cluster);
    assert!(before[0].is_some_and(|first| first < token) && before[0] == before[1], "{before:?}");
    assert_eq!(none, [None, None]);
    let attest = cluster.attest(token, "false", 2);
    cluster.world.apply(attest);
    assert_eq!(newest(&cluster), [[Some(token); 2], [None; 2]]);
}
