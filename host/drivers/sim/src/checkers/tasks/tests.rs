//! Hand-written task histories, each with one violation.

use TaskState::{Cancelled, Completed, DeadLetter, Leased, Queued, Retrying};
use quorate_types::attestation::{Attestation, Attester};
use quorate_types::{AgentId, Digest, TaskSpec, Time};

use super::*;
use crate::invariant::assert_violates;

const T: TaskId = TaskId(7);
const SERVERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn event(state: TaskState, token: u64) -> EventKind {
    EventKind::Task {
        task: T,
        namespace: "default".to_owned(),
        state,
        agent: None,
        token: (token > 0).then_some(Token(token)),
        attempt: 0,
        policy_epoch: None,
        reason: None,
        result: None,
        labels: BTreeMap::new(),
    }
}

/// The checker after these (state, token) events, and the invariant that the last one violated.
fn after(history: &[(TaskState, u64)]) -> (Tasks, Option<Invariant>) {
    let (mut checker, mut invariant) = (Tasks::default(), None);
    for (state, token) in history {
        assert_eq!(invariant, None, "only the last event may fail");
        let verdict = checker.observe(Index(1), &event(*state, *token), &mut Stats::default());
        invariant = verdict.err().map(|error| error.invariant);
    }
    (checker, invariant)
}

fn view(state: TaskState, result: Option<Payload>) -> TaskView {
    TaskView {
        id: T,
        spec: TaskSpec::default(),
        state,
        attempts: 1,
        failures: 0,
        lease: None,
        result,
        error: None,
        created: Time(0),
        finished: None,
        found: Vec::new(),
        workflow: None,
        run: None,
    }
}

#[test]
fn accepts_valid_history() {
    let history = [(Queued, 0), (Leased, 1), (Queued, 1), (Leased, 2), (Retrying, 2), (Leased, 3)];
    assert_eq!(after(&history).1, None);
    for end in [Completed, DeadLetter, Cancelled] {
        let history: Vec<_> = history.into_iter().chain([(end, 3)]).collect();
        assert_eq!(after(&history).1, None, "{end}");
    }
}

#[test]
fn detects_invalid_transitions() {
    let ended = [(Queued, 0), (Leased, 1), (Completed, 1)];
    for again in [Completed, Queued, Leased, Cancelled] {
        let history: Vec<_> = ended.into_iter().chain([(again, 1)]).collect();
        assert_eq!(after(&history).1, Some(Invariant::Conservation), "{again}");
    }
    assert_eq!(after(&[(Completed, 1)]).1, Some(Invariant::Conservation), "never submitted");
    let unleased = [(Queued, 0), (Completed, 1)];
    assert_eq!(after(&unleased).1, Some(Invariant::Conservation), "never leased");
}

#[test]
fn detects_stale_token() {
    let other = [(Queued, 0), (Leased, 1), (Queued, 1), (Leased, 2), (Completed, 1)];
    assert_eq!(after(&other).1, Some(Invariant::Fencing));
    let reused = [(Queued, 0), (Leased, 2), (Queued, 2), (Leased, 2)];
    assert_eq!(after(&reused).1, Some(Invariant::Fencing));
}

#[test]
fn detects_false_acknowledgements() {
    let (mut checker, _) = after(&[(Queued, 0), (Leased, 1)]);
    let result = Payload::default();
    assert_eq!(checker.acknowledged("key", T, result.clone()), Ok(()));
    let other = checker.acknowledged("key", TaskId(8), result.clone());
    assert_violates(other, Invariant::Idempotency);
    let unknown = checker.acknowledged("other", TaskId(9), result);
    assert_violates(unknown, Invariant::ReadYourWrites);
    assert_violates(checker.completed(T, Token(1)), Invariant::Fencing);
    assert_violates(checker.cancelled(T), Invariant::ReadYourWrites);

    let (checker, _) = after(&[(Queued, 0), (Leased, 1), (Completed, 1)]);
    assert_eq!(checker.completed(T, Token(1)), Ok(()));
    assert_violates(checker.completed(T, Token(2)), Invariant::Fencing);
    assert_eq!(checker.read(T, Some(Completed), Completed), Ok(()));
    assert_eq!(checker.read(T, Some(Leased), Completed), Ok(()));
    assert_violates(checker.read(T, Some(Completed), Leased), Invariant::ReadYourWrites);
}

#[test]
fn final_check_detects_lost_unfinished_or_wrong_task() {
    let (mut checker, _) = after(&[(Queued, 0), (Leased, 1)]);
    let expected = Payload::Inline("right".into());
    assert_eq!(checker.acknowledged("key", T, expected.clone()), Ok(()));
    assert!(!checker.is_settled());
    assert_violates(checker.end(|_| None, 1, &SERVERS), Invariant::Conservation);
    assert_violates(checker.end(|_| Some(view(Leased, None)), 1, &SERVERS), Invariant::Liveness);

    let done = checker.observe(Index(2), &event(Completed, 1), &mut Stats::default());
    assert_eq!(done, Ok(()));
    assert!(checker.is_settled());
    let end = |state, result: &Payload, counted| {
        let verdict = checker.end(|_| Some(view(state, Some(result.clone()))), counted, &SERVERS);
        verdict.err().map(|error| error.invariant)
    };
    assert_eq!(end(Completed, &expected, 1), None);
    assert_eq!(end(Completed, &Payload::default(), 1), Some(Invariant::Conservation));
    assert_eq!(end(Cancelled, &expected, 1), Some(Invariant::Conservation));
    assert_eq!(end(Completed, &expected, 2), Some(Invariant::Conservation));
}

#[test]
fn compared_task_may_wait_only_for_a_lost_node() {
    let (mut checker, _) = after(&[(Queued, 0)]);
    assert_eq!(checker.acknowledged("key", T, Payload::default()), Ok(()));
    let mut task = view(Queued, None);
    task.spec.liars_max = 1;
    task.found.push(Attestation {
        witness: Attester { node: SERVERS[0], key: Digest::default() },
        agent: AgentId(1),
        token: Token(1),
        spec: Digest::default(),
        result: Digest::default(),
        signature: [Digest::default(); 2],
    });
    let find = |_id| Some(task.clone());
    assert_violates(checker.end(find, 1, &SERVERS[..2]), Invariant::Liveness);

    checker.gave_up(T, SERVERS[1]);
    assert_eq!(checker.end(find, 1, &SERVERS[..2]), Ok(()));
    assert_violates(checker.end(find, 1, &SERVERS), Invariant::Liveness);

    checker.gave_up(T, SERVERS[2]);
    assert_violates(checker.end(find, 1, &SERVERS), Invariant::Liveness);
}

#[test]
fn awaited_task_is_stalled_until_it_finishes() {
    let (mut checker, _) = after(&[(Queued, 0), (Leased, 1)]);
    checker.awaits(T, Duration::from_secs(3));
    assert_eq!(checker.stalled(Duration::from_secs(2)), None, "the task was acknowledged later");
    assert_eq!(checker.stalled(Duration::from_secs(3)), Some((T, Some(Leased))));
    assert_eq!(checker.observe(Index(2), &event(Completed, 1), &mut Stats::default()), Ok(()));
    assert_eq!(checker.stalled(Duration::from_secs(3)), None);
    checker.awaits(T, Duration::from_secs(3));
    assert_eq!(checker.stalled(Duration::from_secs(3)), None, "the task had already finished");
}
