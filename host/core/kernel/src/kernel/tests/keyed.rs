//! Requests with idempotency keys.

use quorate_types::idempotency::Idempotency;

use super::*;

fn keyed(key: &str, request: Request) -> Request {
    let digest = Digest::of(format!("{request:?}").as_bytes());
    Request::Keyed(Idempotency::new("default", key, digest), Box::new(request))
}

#[test]
fn repeated_registration_starts_one_incarnation() {
    let mut env = Harness::with_shards(3);
    let register = |key| keyed(key, Request::Register(worker_spec("w", &["echo"])));
    let replies = ["k", "k", "other"].map(|key| env.reply(register(key)));
    assert_eq!(replies, [1, 1, 2].map(|nth| Reply::Registered(AgentId(1), Incarnation(nth))));
}

#[test]
fn reused_key_conflicts_in_any_group() {
    let mut env = Harness::with_shards(3);
    let tasks: Vec<_> = (0..12)
        .map(|at| env.submit_spec(TaskSpec { idempotency_key: Some(at.to_string()), ..task("a") }))
        .collect();
    assert_eq!(env.reply(keyed("k", Request::Cancel(tasks[0]))), Reply::Done);
    for task in &tasks[1..] {
        let error = env.error(keyed("k", Request::Cancel(*task)));
        assert!(matches!(error, RequestError::Conflict(_)), "{error}");
        assert_eq!(env.state(*task), TaskState::Queued);
    }
}

#[test]
fn request_of_several_steps_gets_its_recorded_reply() {
    let mut env = Harness::with_shards(3);
    let apply = |name| apply_policy("balancer", name, Plan::default(), false);
    let first = env.reply(keyed("k", apply("round-robin")));
    env.reply(apply("least-used"));
    assert_eq!(env.reply(keyed("k", apply("round-robin"))), first);
    assert_eq!(env.ledger().policy("balancer").map(|policy| &*policy.name), Some("least-used"));
}

#[test]
fn reply_is_recorded_although_the_client_has_gone() {
    let mut env = Harness::with_shards(3);
    let apply = |name| apply_policy("balancer", name, Plan::default(), false);
    env.held = Some(Vec::new());
    let abandoned = env.request(keyed("k", apply("round-robin")));
    env.feed(Input::CancelRequest(abandoned));
    env.release();
    assert_eq!(env.ledger().policy("balancer").map(|policy| &*policy.name), Some("round-robin"));
    env.reply(apply("least-used"));
    env.reply(keyed("k", apply("round-robin")));
    assert_eq!(env.ledger().policy("balancer").map(|policy| &*policy.name), Some("least-used"));
}
