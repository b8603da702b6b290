//! One idempotency key makes one task, while the leaders of two shards change or fall silent.

use quorate_ledger::ShardCommand;

use super::*;
use crate::frame::{Operation, Response};

const OWN: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
const PEER: NodeId = NodeId(2);

fn layout() -> ShardLayout {
    ShardLayout::new(2).expect("a number of shards")
}

fn two_leaders() -> Harness {
    let mut env = Harness::with_layout(layout(), &[], &[NODE, PEER]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    env.lead(true);
    env.feed(Input::Leadership { group: OTHER, leader: Some(PEER), term: Term(2) });
    env
}

/// A task of `shard`, whose idempotency key alone would choose `home`.
fn submission(home: GroupId, shard: GroupId) -> Submission {
    let mut one = Submission::new(task("echo"), (1, 1, 1));
    for number in 0..64 {
        one.spec.idempotency_key = Some(number.to_string());
        if layout().group_of_submission(&one) == home {
            break;
        }
    }
    for number in 0..64 {
        if layout().group_of_submission(&one) == shard {
            return one;
        }
        one.spec.fairness_key = Some(number.to_string());
    }
    panic!("no fairness key chooses {shard}")
}

/// Answers the one request of this kind that the peer has got since the last call.
fn answer(env: &mut Harness, is_wanted: fn(&Operation) -> bool, response: Response) {
    let ids = env.take_frames().into_iter().filter_map(|frame| {
        let ControlFrame::Request { id, operation, .. } = frame else { return None };
        is_wanted(&operation).then_some(id)
    });
    let [id] = ids.collect::<Vec<_>>()[..] else { panic!("expected one request") };
    env.control(PEER, &ControlFrame::Response { id, result: Ok(response) });
}

fn assert_conflict(env: &mut Harness, id: ApiRequestId) {
    let reply = env.response(id).expect("answered");
    let Ok(Reply::Submitted(each)) = &reply else { panic!("{reply:?}") };
    assert!(matches!(each[..], [Err(RequestError::Conflict(_))]), "{each:?}");
}

#[test]
fn new_arbiter_finds_the_task_that_its_predecessor_allowed() {
    let mut env = two_leaders();
    let id = env.request(Request::Submit(vec![submission(OWN, OWN)]));

    let flushed = Response::Api(Box::new(Reply::Submitted(Vec::new())));
    answer(&mut env, |it| *it == Operation::FlushSubmissions, flushed);
    let committed = Index(env.index(OTHER) + 1);
    answer(&mut env, |it| *it == Operation::Barrier, Response::Barrier(committed));
    assert_eq!(env.response(id), None);

    env.apply_in(OTHER, ShardCommand::submit(vec![submission(OWN, OTHER)]));
    assert_conflict(&mut env, id);
}

#[test]
fn no_task_is_made_while_its_arbiter_is_silent() {
    let mut env = two_leaders();
    let id = env.request(Request::Submit(vec![submission(OTHER, OWN)]));

    let mut unrelated = submission(OTHER, OWN);
    unrelated.spec.idempotency_key = None;
    let behind = env.request(Request::Submit(vec![unrelated.clone()]));
    assert_eq!(env.response(behind), None, "a fairness key keeps its order");
    let others = (64..128).map(|key| {
        unrelated.spec.fairness_key = Some(key.to_string());
        unrelated.clone()
    });
    assert_eq!(
        env.submit_all(
            others.filter(|it| layout().group_of_submission(it) == OWN).take(1).collect()
        )
        .len(),
        1
    );

    env.advance(TIMEOUT + SECOND);
    assert!(matches!(env.response(id), Some(Err(RequestError::Timeout(_)))));
}

#[test]
fn answer_of_a_replaced_arbiter_does_not_count() {
    let mut env = two_leaders();
    let id = env.request(Request::Submit(vec![submission(OTHER, OWN)]));
    let is_reservation = |it: &Operation| matches!(it, Operation::ReserveKeys { .. });

    let operation = Operation::FlushSubmissions;
    env.control(
        PEER,
        &ControlFrame::Request { id: 7, group: Some(OWN), operation, timeout_ms: 900 },
    );
    answer(&mut env, is_reservation, Response::ReserveKeys(Vec::new()));
    assert_eq!(env.response(id), None);

    let refusal = (0, RequestError::Conflict("taken".to_owned()));
    answer(&mut env, is_reservation, Response::ReserveKeys(vec![refusal]));
    assert_conflict(&mut env, id);
}
