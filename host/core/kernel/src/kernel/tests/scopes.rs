//! Policies that serve only a namespace or a capability.

use quorate_types::policy_slot::SlotRequest;
use quorate_types::rollout::{Stage, WHOLE_PPM};
use quorate_types::service::RolloutAction;
use quorate_types::view::PolicyView;

use super::*;

const LLM: &str = "balancer/capability=llm";
const SHOP: &str = "balancer/namespace=shop";
const SHOP_LLM: &str = "balancer/namespace=shop/capability=llm";

const WORK: [(&str, &str); 4] =
    [("default", "echo"), ("default", "llm"), ("shop", "mail"), ("shop", "llm")];

fn node() -> Harness {
    let mut env = Harness::with_agents_of(&WORK);
    env.use_source(FakeSource::default());
    env
}

fn apply(env: &mut Harness, slot: &str, name: &str, plan: Plan) -> PolicyView {
    let reply = env.reply(apply_policy(slot, name, plan, false));
    let Reply::Applied(view) = reply else { panic!("{reply:?}") };
    *view
}

fn activate(env: &mut Harness, slot: &str, name: &str) -> u64 {
    apply(env, slot, name, Plan { soak_ms: 0, ..Plan::default() }).epoch.0
}

fn remove(env: &mut Harness, slot: &str) {
    env.reply(Request::Slot(SlotRequest::Remove(slot.to_owned())));
}

fn start_call(env: &mut Harness, (namespace, capability): (&str, &str)) {
    env.last_id += 1;
    let (namespace, trace) = (namespace.to_owned(), TraceId::default());
    let spec = Box::new(CallSpec { namespace, trace, ..call(capability) });
    env.feed(Input::Call { id: CallId(env.last_id), spec });
}

fn call_epoch(env: &mut Harness, work: (&str, &str)) -> u64 {
    start_call(env, work);
    env.finish_last(Ok(Payload::default()));
    let event = env.events.pop();
    let Some(Ok(CallEvent::Done { policy_epoch, .. })) = event else { panic!("{event:?}") };
    policy_epoch.0
}

fn task_epoch(env: &mut Harness, (namespace, capability): (&str, &str)) -> u64 {
    let task = env.submit_spec(TaskSpec { namespace: namespace.to_owned(), ..task(capability) });
    let lease = env.ledger().task(task).and_then(|task| task.lease).expect("leased");
    env.finish_last(Ok(Payload::default()));
    lease.policy_epoch.0
}

/// The epoch that serves each kind of `WORK`, on which calls and tasks must agree.
fn epochs(env: &mut Harness) -> [u64; 4] {
    let of_calls = WORK.map(|work| call_epoch(env, work));
    assert_eq!(WORK.map(|work| task_epoch(env, work)), of_calls);
    of_calls
}

#[test]
fn most_specific_scope_serves_calls_and_tasks() {
    let mut env = node();
    let cluster = activate(&mut env, "balancer", "round-robin");
    let shop = activate(&mut env, SHOP, "least-used");
    assert_eq!(epochs(&mut env), [cluster, cluster, shop, shop]);
    let llm = activate(&mut env, LLM, "peak-ewma");
    assert_eq!(epochs(&mut env), [cluster, llm, shop, llm]);
    let both = activate(&mut env, SHOP_LLM, "load-aware");
    assert_eq!(epochs(&mut env), [cluster, llm, shop, both]);

    remove(&mut env, SHOP_LLM);
    remove(&mut env, LLM);
    assert_eq!(epochs(&mut env), [cluster, cluster, shop, shop]);
    assert!(activate(&mut env, LLM, "peak-ewma") > both, "an epoch is never used again");
}

#[test]
fn first_version_is_tried_against_the_wider_policy_and_rolls_back_to_it() {
    let mut env = node();
    let cluster = activate(&mut env, "balancer", "round-robin");
    let stages = vec![Stage { share_ppm: WHOLE_PPM / 2, span_ms: 600_000 }];
    let view = apply(&mut env, LLM, "least-used", Plan { stages, ..Plan::default() });
    let epoch = view.rollout.expect("on trial").epoch;

    let tried: Vec<_> = (0..60).map(|_call| call_epoch(&mut env, WORK[1])).collect();
    assert!(tried.contains(&epoch.0) && tried.contains(&cluster), "{tried:?}");
    assert!((0..20).all(|_call| call_epoch(&mut env, WORK[0]) == cluster));
    assert_eq!(task_epoch(&mut env, WORK[1]), cluster, "tasks follow only an active policy");

    let control = |action| Request::ControlRollout { slot: LLM.to_owned(), epoch, action };
    env.reply(control(RolloutAction::Promote));
    assert_eq!(task_epoch(&mut env, WORK[1]), epoch.0);
    env.reply(control(RolloutAction::RollBack));
    assert_eq!(epochs(&mut env), [cluster; 4]);

    let next = activate(&mut env, "balancer", "peak-ewma");
    assert_eq!(epochs(&mut env), [next; 4], "the scope follows the wider policy");
}

#[test]
fn trapping_policy_is_rolled_back_in_its_scope_alone() {
    let mut env = node();
    let cluster = activate(&mut env, "balancer", "round-robin");
    let limits = "traps>0".parse().expect("limits");
    apply(&mut env, LLM, "bad", Plan { limits, ..Plan::default() });
    for _call in 0..40 {
        call_epoch(&mut env, WORK[1]);
        env.advance(Duration::from_millis(50));
    }
    assert_eq!(epochs(&mut env), [cluster; 4]);
}

#[test]
fn scope_records_its_own_decisions() {
    let mut env = node();
    activate(&mut env, LLM, "least-used");
    epochs(&mut env);
    let mut is_llm = |slot: &str| -> Vec<bool> {
        let decisions = env.ask(op::decisions(slot.to_owned(), 100));
        decisions.iter().map(|it| it.decision.pool.starts_with("[llm]")).collect()
    };
    assert_eq!((is_llm(LLM), is_llm("balancer")), (vec![true; 4], vec![false; 4]));
}

#[test]
fn scoped_failure_policy_decides_only_its_own_work() {
    let mut env = node();
    activate(&mut env, "failure/namespace=shop", "quitter");
    for (work, is_retried) in [(WORK[3], false), (WORK[1], true)] {
        env.events.clear();
        start_call(&mut env, work);
        env.finish_last(Err(WorkFailure::retryable("broken".to_owned())));
        env.advance(Duration::from_millis(400));
        assert_eq!(env.work.len(), usize::from(is_retried), "{work:?}: {:?}", env.events);
    }
}

#[test]
fn work_waits_a_while_for_the_component_of_its_scope() {
    let mut env = node();
    let cluster = activate(&mut env, "balancer", "round-robin");
    activate(&mut env, LLM, "absent");
    start_call(&mut env, WORK[1]);
    let task = env.submit("llm");
    env.advance(SECOND);
    assert!(env.work.is_empty());
    assert!(matches!(&env.events[..], [Err(RequestError::Timeout(why))] if why.contains("loaded")));
    assert_eq!(call_epoch(&mut env, WORK[0]), cluster);

    env.advance(30 * SECOND);
    assert_eq!(env.state(task), TaskState::Leased);
}
