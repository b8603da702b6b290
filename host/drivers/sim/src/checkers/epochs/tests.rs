use quorate_ledger::PolicyAdoption;
use quorate_types::{LoadSample, NodeId, Token};

use super::*;
use crate::invariant::assert_violates;

const SYSTEM: GroupId = GroupId::SYSTEM;
const SHARD: GroupId = GroupId(1);
const AGENT: AgentId = AgentId(7);

fn up(state: u64) -> EventKind {
    let name = "worker".to_owned();
    EventKind::AgentUp { agent: AGENT, incarnation: Incarnation(state), node: NodeId(1), name }
}

fn down(state: u64) -> EventKind {
    let reason = "gone".to_owned();
    EventKind::AgentDown { agent: AGENT, incarnation: Incarnation(state), reason }
}

fn task(state: TaskState) -> EventKind {
    EventKind::Task {
        task: TaskId(1),
        namespace: "default".to_owned(),
        state,
        agent: Some(AGENT),
        token: Some(Token(1)),
        attempt: 1,
        policy_epoch: None,
        reason: None,
        result: None,
        labels: BTreeMap::new(),
    }
}

fn adopt(from: u64, state: u64, status: AdoptedStatus) -> Command {
    let (incarnation, reason) = (Incarnation(state), String::new());
    let agents = vec![AgentAdoption { agent: AGENT, incarnation, status, reason, loss: None }];
    ShardCommand::AdoptAgents { from: Index(from), agents }.into()
}

fn assign(state: u64) -> Command {
    let assignment = Assignment {
        task: TaskId(1),
        agent: AGENT,
        incarnation: Incarnation(state),
        policy_epoch: PolicyEpoch(0),
        policy: "native".to_owned(),
        fallback: false,
        candidates: 1,
        load: LoadSample::default(),
        term_ms: 1,
        attester: None,
        version: None,
        pauses: false,
        pauses_once_begun: false,
        checks_replay: false,
    };
    ShardCommand::Assign(vec![assignment]).into()
}

/// The agent's first incarnation starts at system index 3, and its second at 8.
fn two_incarnations() -> Epochs {
    let mut checker = Epochs::default();
    assert_eq!(checker.observe(SYSTEM, Index(3), None, &[up(1)]), Ok(()));
    assert_eq!(checker.observe(SYSTEM, Index(8), None, &[down(1), up(2)]), Ok(()));
    checker
}

#[test]
fn detects_adoption_without_decision() {
    let seen = |from, state, status| {
        let verdict =
            two_incarnations().observe(SHARD, Index(1), Some(&adopt(from, state, status)), &[]);
        verdict.err().map(|error| error.invariant)
    };
    assert_eq!(seen(5, 1, AdoptedStatus::Live), None);
    assert_eq!(seen(9, 2, AdoptedStatus::Live), None);
    assert_eq!(seen(2, 1, AdoptedStatus::Evicted), None);
    assert_eq!(seen(9, 1, AdoptedStatus::Live), Some(Invariant::Adoption));
    assert_eq!(seen(5, 2, AdoptedStatus::Live), Some(Invariant::Adoption));
    assert_eq!(seen(5, 1, AdoptedStatus::Retired), Some(Invariant::Adoption));
    assert_eq!(seen(5, 1, AdoptedStatus::Evicted), Some(Invariant::Adoption));
}

#[test]
fn ignores_stale_adoption_and_detects_its_effects() {
    let mut checker = two_incarnations();
    let (newer, older) = (adopt(9, 2, AdoptedStatus::Live), adopt(5, 1, AdoptedStatus::Live));
    assert_eq!(checker.observe(SHARD, Index(1), Some(&newer), &[]), Ok(()));
    assert_eq!(checker.observe(SHARD, Index(2), Some(&older), &[]), Ok(()));
    let leased = [task(TaskState::Leased)];
    assert_eq!(checker.observe(SHARD, Index(3), Some(&assign(2)), &leased), Ok(()));
    let verdict = checker.observe(SHARD, Index(4), Some(&assign(1)), &leased);
    assert_violates(verdict, Invariant::Adoption);
    let state = Ledger::new(&quorate_types::Faults::none());
    assert_violates(checker.compare(SHARD, &state), Invariant::Adoption); // The state has no adoptions.
}

#[test]
fn detects_lease_outliving_incarnation() {
    let agents = || {
        let mut checker = two_incarnations();
        let first = adopt(5, 1, AdoptedStatus::Live);
        assert_eq!(checker.observe(SHARD, Index(1), Some(&first), &[]), Ok(()));
        let leased = [task(TaskState::Leased)];
        assert_eq!(checker.observe(SHARD, Index(2), Some(&assign(1)), &leased), Ok(()));
        checker
    };
    let second = adopt(8, 2, AdoptedStatus::Live);
    let queued = [task(TaskState::Queued)];
    assert_eq!(agents().observe(SHARD, Index(3), Some(&second), &queued), Ok(()));
    assert_violates(agents().observe(SHARD, Index(3), Some(&second), &[]), Invariant::Adoption);
}

#[test]
fn detects_adoption_of_inactive_policy() {
    let policy = PolicyAdoption {
        slot: "balancer".to_owned(),
        epoch: PolicyEpoch(1),
        name: "round-robin".to_owned(),
    };
    let policy = ShardCommand::AdoptPolicy(policy).into();
    let seen = Epochs::default().observe(SHARD, Index(1), Some(&policy), &[]);
    assert_violates(seen, Invariant::Adoption);
}
