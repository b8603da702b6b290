//! Balancers that must not be replaced by a policy that ignores their rules.

use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::policy_slot::{OnError, PolicyKind};

use super::*;

#[test]
fn stored_policy_that_reads_requests_is_closed_after_the_raise() {
    const READING: &str = "balancer/capability=llm";

    let mut env = Harness::with_empty_log(ShardLayout::ONE, &[], &[NODE]);
    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS - 1));
    env.lead(true);
    env.use_source(FakeSource::default());
    env.reply(apply_policy("balancer", "least-used", Plan::default(), false));
    env.reply(apply_policy(READING, "short-queue", Plan::default(), false));

    // Whether each policy fails closed, and whether it soaks.
    let states = |env: &Harness| {
        ["balancer", READING].map(|slot| {
            let is_closed = env.ledger().policy(slot).expect("a policy").fails_closed();
            (is_closed, env.ledger().slot_history(slot).expect("a history").rollout.is_some())
        })
    };
    env.advance(Duration::from_secs(5));
    assert_eq!(states(&env), [(false, true), (false, true)]);

    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS));
    env.advance(Duration::from_secs(5));
    assert_eq!(states(&env), [(false, true), (true, false)]);

    let scopes = env.kernel.subsystems.plugins.scopes(PolicyKind::Balancer);
    let modes: Vec<_> =
        scopes.iter().flat_map(|it| it.versions.all()).map(|it| it.on_error).collect();
    assert_eq!(modes, [OnError::Reject]);
}

#[test]
fn starting_node_holds_calls_for_a_while_until_it_has_the_log() {
    let mut env = Harness::with_empty_log(ShardLayout::ONE, &[], &[NODE]);
    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS));

    let mut reason_for_waiting = |id| {
        let spec = CallSpec { deadline_ms: 6_000, ..call("echo") };
        env.feed(Input::Call { id: CallId(id), spec: Box::new(spec) });
        env.advance(Duration::from_secs(7));
        format!("{:?}", env.events.pop())
    };

    let first = reason_for_waiting(1);
    assert!(first.contains("has not loaded the policy"), "{first}");
    let later = reason_for_waiting(2);
    assert!(later.contains("no reachable agent"), "{later}");
}
