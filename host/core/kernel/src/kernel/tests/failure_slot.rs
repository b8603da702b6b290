//! Rollouts in the failure slot, and the policy's effect on calls.

use quorate_types::rollout::{RolloutEvent, Stage};
use quorate_types::view::PolicyView;

use super::*;
use crate::io::WorkFailure;

fn node() -> Harness {
    let mut env = Harness::with_agents(&["echo"]);
    env.use_source(FakeSource::default());
    env
}

fn offer(env: &mut Harness, name: &str, plan: Plan) -> Result<Reply, RequestError> {
    let id = env.request(apply_policy("failure", name, plan, false));
    env.response(id).expect("answered at once")
}

fn staged(share_ppm: u32) -> Plan {
    Plan { stages: vec![Stage { share_ppm, span_ms: 10_000 }], ..Plan::default() }
}

fn slot(env: &mut Harness) -> PolicyView {
    let views = env.ask(op::policies(Consistency::Linearizable));
    views.into_iter().find(|view| view.slot == "failure").expect("the slot is in use")
}

fn turns(env: &mut Harness) -> Vec<RolloutEvent> {
    slot(env).history.iter().map(|step| step.turn).collect()
}

/// Makes a call whose first attempt fails, and returns whether a retry made it succeed.
fn is_retried(env: &mut Harness) -> bool {
    env.last_id += 1;
    env.feed(Input::Call { id: CallId(env.last_id), spec: Box::new(call("echo")) });
    let (work, _order) = env.work.pop().expect("the call is routed");
    env.feed(Input::WorkEnded(work, Err(WorkFailure::retryable("injected".to_owned()))));
    env.advance(Duration::from_millis(150));
    if let Some((work, _order)) = env.work.pop() {
        env.feed(Input::WorkEnded(work, Ok(Payload::Inline(Bytes::new()))));
    }
    env.events.pop().expect("the call has ended").is_ok()
}

#[test]
fn default_policy_retries_an_agents_error() {
    assert!(is_retried(&mut node()));
}

#[test]
fn stages_end_on_time_and_soak_waits_for_a_decision() {
    use RolloutEvent::{Activated, Kept, OnTrial};
    let mut env = node();
    offer(&mut env, "quitter", staged(0)).expect("offered");
    assert_eq!(slot(&mut env).name, "standard");
    env.advance(Duration::from_secs(100));
    assert_eq!(turns(&mut env), [OnTrial, Activated]);
    assert!(!is_retried(&mut env));
    env.advance(Duration::from_secs(1));
    assert_eq!(turns(&mut env), [OnTrial, Activated, Kept]);
}

#[test]
fn idle_soak_blocks_no_rollout_and_is_the_next_rollback_target() {
    let mut env = node();
    offer(&mut env, "quitter", Plan::default()).expect("applied");
    assert!(offer(&mut env, "bad", staged(0)).is_err(), "the soak period has just started");
    env.advance(Duration::from_secs(61));
    offer(&mut env, "bad", Plan::default()).expect("applied");
    for _call in 0..3 {
        assert!(is_retried(&mut env), "the native fallback decides");
    }
    env.advance(Duration::from_secs(1));
    assert!(turns(&mut env).contains(&RolloutEvent::RolledBack));
    assert_eq!(slot(&mut env).name, "quitter");
    assert!(!is_retried(&mut env));
}

#[test]
fn canary_that_fails_more_calls_is_rolled_back() {
    let mut env = node();
    let limits = "error>1%".parse().expect("limits");
    offer(&mut env, "quitter", Plan { limits, ..staged(500_000) }).expect("offered");
    let succeeded = (0..100).filter(|_call| is_retried(&mut env)).count();
    assert!((50..100).contains(&succeeded), "{succeeded}");
    let view = slot(&mut env);
    assert_eq!((view.name.as_str(), view.rollout), ("standard", None));
    assert!(view.history.last().is_some_and(|step| step.note.contains("of its calls failed")));
}
