//! Staged rollouts of the balancer, as run by the leader.

use std::collections::BTreeSet;

use quorate_ledger::{Offer, SystemCommand};
use quorate_types::PolicyEpoch;
use quorate_types::plugin::{PluginOrigin, Publisher, PublisherKey, RegistryChange};
use quorate_types::rollout::{Plan, RolloutEvent, Stage, WHOLE_PPM};
use quorate_types::service::RolloutAction;
use quorate_types::view::PolicyView;

use super::*;
use crate::io::WorkFailure;

fn node() -> Harness {
    let mut env = Harness::with_agents(&["echo"]);
    env.use_source(FakeSource::default());
    let first = env.apply_by("round-robin", Plan::default(), false);
    assert!(matches!(first, Ok(Reply::Applied(_))), "{first:?}");
    env.call_for(1, |_| false);
    env.advance(Duration::from_secs(61));
    env
}

impl Harness {
    fn try_put(&mut self, name: &str, shares_ppm: &[u32]) -> Result<Reply, RequestError> {
        self.try_force(name, shares_ppm, false)
    }

    fn try_force(
        &mut self,
        name: &str,
        shares_ppm: &[u32],
        force: bool,
    ) -> Result<Reply, RequestError> {
        let stages = shares_ppm.iter().map(|share| Stage { share_ppm: *share, span_ms: 10_000 });
        let limits = "error>1%,traps>0".parse().expect("limits");
        self.apply_by(name, Plan { stages: stages.collect(), limits, ..Plan::default() }, force)
    }

    fn apply_by(&mut self, name: &str, plan: Plan, force: bool) -> Result<Reply, RequestError> {
        let id = self.request(apply_policy("balancer", name, plan, force));
        self.response(id).expect("answered at once")
    }

    pub(super) fn put(&mut self, name: &str, shares_ppm: &[u32]) -> PolicyView {
        let reply = self.try_put(name, shares_ppm);
        let Ok(Reply::Applied(view)) = reply else { panic!("{reply:?}") };
        *view
    }

    /// Makes 20 calls per second, and returns the epoch that routed each successful one.
    fn call_for(&mut self, seconds: u64, fails: impl Fn(u64) -> bool) -> Vec<u64> {
        for _call in 0..20 * seconds {
            self.last_id += 1;
            let id = CallId(self.last_id);
            // Without a trace id, each call is sampled independently.
            let spec = CallSpec { trace: TraceId::default(), ..call("echo") };
            self.feed(Input::Call { id, spec: Box::new(spec) });
            self.advance(Duration::from_millis(50));
            let newest =
                self.kernel.subsystems.routing.calls().recorder.cluster.newest(self.now, 1);
            let epoch = newest.last().map_or(0, |last| last.decision.epoch.0);
            let (work, _order) = self.work.pop().expect("the call is routed");
            let fault =
                WorkFailure { retry: false, ..WorkFailure::retryable("injected".to_owned()) };
            let ended = if fails(epoch) { Err(fault) } else { Ok(Payload::Inline(Bytes::new())) };
            self.feed(Input::WorkEnded(work, ended));
        }
        let events = self.events.drain(..).filter_map(|event| match event {
            Ok(CallEvent::Done { policy_epoch, .. }) => Some(policy_epoch.0),
            Ok(CallEvent::Chunk(_) | CallEvent::Head { .. } | CallEvent::Rejected(_)) | Err(_) => {
                None
            }
        });
        events.collect()
    }

    fn slot(&mut self) -> PolicyView {
        let mut views = self.ask(op::policies(Consistency::Linearizable));
        views.remove(0)
    }
}

#[test]
fn rollout_advances_through_stages() {
    let mut env = node();
    let view = env.put("least-used", &[0, 700_000]);
    assert_eq!(
        (view.name.as_str(), view.rollout.map(|rollout| rollout.epoch)),
        ("round-robin", Some(PolicyEpoch(2)))
    );
    assert!(env.call_for(9, |_| false).iter().all(|epoch| *epoch == 1), "a shadow routes nothing");
    env.advance(Duration::from_secs(2));
    let by = |epochs: Vec<u64>| epochs.into_iter().filter(|epoch| *epoch == 2).count();
    let tried = by(env.call_for(6, |_| false));
    assert!((60..100).contains(&tried), "{tried} of 120");
    env.advance(Duration::from_secs(20));
    assert_eq!(env.slot().name, "round-robin", "the rollout waits for more calls");
    assert!(by(env.call_for(6, |_| false)) > 0);
    assert_eq!(env.slot().name, "least-used");
    let now = by(env.call_for(5, |_| false));
    assert!((80..100).contains(&now), "the old version keeps a control share of 100: {now}");
    env.advance(Duration::from_secs(61));
    assert_eq!(env.slot().rollout, None);
    assert_eq!(by(env.call_for(5, |_| false)), 100);
    let events: Vec<_> = env.slot().history.iter().map(|step| step.turn).collect();
    let all = [
        RolloutEvent::Activated,
        RolloutEvent::Kept,
        RolloutEvent::OnTrial,
        RolloutEvent::OnTrial,
        RolloutEvent::Activated,
        RolloutEvent::Kept,
    ];
    assert_eq!(events, all);
}

#[test]
fn trapping_policy_is_rolled_back_then_quarantined() {
    let mut env = node();
    for (round, shares) in [(1, &[0][..]), (2, &[WHOLE_PPM]), (3, &[])] {
        env.put("bad", shares);
        env.call_for(1, |_| false);
        let slot = env.slot();
        assert_eq!((slot.name.as_str(), slot.rollout), ("round-robin", None), "{round}");
        let back = slot.history.iter().filter(|step| step.turn == RolloutEvent::RolledBack);
        assert!(back.clone().all(|step| step.note.contains("native fallback")));
        assert_eq!(back.count(), round);
    }
    let refused = env.try_put("bad", &[]);
    assert!(
        matches!(&refused, Err(RequestError::Conflict(why)) if why.contains("too often")),
        "{refused:?}"
    );
}

#[test]
fn rollout_does_not_advance_without_calls() {
    let mut env = node();
    let limits = "traps>20".parse().expect("limits");
    let plan = Plan { limits, ..Plan::default() };
    assert!(matches!(env.apply_by("bad", plan, false), Ok(Reply::Applied(_))));
    env.advance(Duration::from_secs(600));
    assert!(env.slot().rollout.is_some(), "there were no calls");
    env.call_for(1, |_| false);
    assert!(env.slot().rollout.is_some(), "calls routed by the fallback prove nothing");
    env.call_for(10, |_| false);
    assert_eq!((env.slot().name.as_str(), env.slot().rollout), ("round-robin", None));
    env.put("least-used", &[0]);
    env.advance(Duration::from_secs(600));
    assert!(env.slot().rollout.is_some(), "a shadow needs calls to advance");
}

#[test]
fn denial_during_catch_up_is_audited_once() {
    let mut env = node();
    env.prepare_error = Some(PreparationError::Denied("nobody has signed it".to_owned()));
    env.apply(super::activation::activate("absent"));
    env.advance(Duration::from_secs(60));
    assert!(env.prepared > 2, "the preparation is retried");
    let audit = env.ledger().audit(10);
    let denied: Vec<_> = audit.iter().filter(|entry| entry.denied.is_some()).collect();
    assert!(denied.len() == 1 && denied[0].subject == "policy absent at node n1", "{audit:?}");
}

#[test]
fn policy_that_runs_nowhere_is_rolled_back() {
    let mut env = node();
    for shares in [&[][..], &[0], &[50_000]] {
        env.prepare_error = Some(PreparationError::NotReady("it does not compile here".to_owned()));
        let refused = env.try_put("absent", shares);
        assert!(matches!(&refused, Err(RequestError::Conflict(why)) if why.contains("--force")));
        let applied = env.try_force("absent", shares, true);
        let Ok(Reply::Applied(view)) = applied else { panic!("{applied:?}") };
        assert_eq!(view.nodes[&NODE], "it does not compile here");
        let node = env.ask(op::node_status());
        let is_shadow = !shares.is_empty();
        assert_eq!(node.policies["balancer"] == "ready", is_shadow, "{:?}", node.policies);
        env.advance(Duration::from_secs(62));
        let slot = env.slot();
        assert_eq!((slot.name.as_str(), slot.rollout), ("round-robin", None));
        let back = slot.history.iter().rfind(|step| step.turn == RolloutEvent::RolledBack);
        assert!(back.is_some_and(|step| step.note == "no node can run it"), "{:?}", slot.history);
    }
}

#[test]
fn force_cannot_override_invalid_plan_or_config() {
    let mut env = node();
    let refused = env.try_force("least-used", &[250_000, 50_000], true);
    assert!(
        matches!(&refused, Err(RequestError::Invalid(why)) if why.contains("must not decrease"))
    );
    env.prepare_error =
        Some(PreparationError::Misconfigured("there is no key `choice`".to_owned()));
    for force in [false, true] {
        let refused = env.try_force("least-used", &[], force);
        let Err(RequestError::Invalid(why)) = &refused else { panic!("{refused:?}") };
        assert!(why.contains("no key `choice`") && !why.contains("--force"), "{why}");
    }
    assert_eq!(env.slot().name, "round-robin");
}

#[test]
fn policy_with_failing_calls_is_rolled_back() {
    let mut env = node();
    env.put("least-used", &[]);
    env.call_for(3, |epoch| epoch == 2);
    let slot = env.slot();
    assert_eq!((slot.name.as_str(), slot.epoch), ("round-robin", PolicyEpoch(3)));
    assert!(slot.history[3].note.contains("of its calls failed"), "{:?}", slot.history);
    assert!(env.call_for(1, |epoch| epoch == 2).iter().all(|epoch| *epoch == 3));
}

#[test]
fn unstaged_policy_soaks_until_enough_calls() {
    let mut env = node();
    env.put("least-used", &[]);
    env.call_for(1, |_| false);
    env.advance(Duration::from_secs(600));
    assert!(env.slot().rollout.is_some(), "too few calls to decide");
    env.call_for(9, |_| false);
    assert_eq!((env.slot().name.as_str(), env.slot().rollout), ("least-used", None));
}

#[test]
fn canary_is_withdrawn_when_publisher_is_distrusted() {
    let mut env = node();
    let key = PublisherKey::new([7; 32]);
    let publisher = Publisher { key, name: "acme".to_owned(), grants: BTreeSet::new() };
    env.apply(SystemCommand::ChangeRegistry(RegistryChange::Trust(publisher)));
    let SystemCommand::OfferPolicy(Offer { activate, .. }) = activation::activate("least-used")
    else {
        unreachable!("`activate` returns an activation")
    };
    let stages = vec![Stage { share_ppm: 500_000, span_ms: 10_000 }];
    let plan = Plan { stages, ..Plan::default() };
    let (name, version) = ("fewest".to_owned(), "1.0.0".parse().expect("a version"));
    let origin = Some(Box::new(PluginOrigin { publisher: key, name, version }));
    env.apply(SystemCommand::OfferPolicy(Offer { activate, plan, origin }));
    env.call_for(2, |_| false);
    assert!(env.slot().rollout.is_some(), "the version is a canary");
    env.apply(SystemCommand::ChangeRegistry(RegistryChange::Distrust(key)));
    env.call_for(1, |_| false);
    let slot = env.slot();
    assert_eq!((slot.name.as_str(), slot.rollout), ("round-robin", None));
    let last = slot.history.last().expect("a step");
    assert!(
        last.turn == RolloutEvent::Withdrawn && last.note.contains("trusted no more"),
        "{last:?}"
    );
}

#[test]
fn promote_and_rollback_are_idempotent_per_epoch() {
    let mut env = node();
    let control_rollout = |n, action| Request::ControlRollout {
        slot: "balancer".into(),
        epoch: PolicyEpoch(n),
        action,
    };
    let id = env.request(control_rollout(2, RolloutAction::Promote));
    assert!(
        matches!(env.response(id), Some(Err(RequestError::Conflict(_)))),
        "there is no rollout"
    );
    env.put("least-used", &[0, 0]);
    for _repeat in 0..2 {
        assert_eq!(env.reply(control_rollout(2, RolloutAction::Promote)), Reply::Done);
        assert!(env.slot().rollout.is_some(), "the version is active and soaking");
    }
    for _repeat in 0..2 {
        assert_eq!(env.reply(control_rollout(2, RolloutAction::RollBack)), Reply::Done);
        assert_eq!(env.slot().name, "round-robin", "a repeated rollback changes nothing");
    }
    let task = env.submit("echo");
    assert_eq!(env.state(task), TaskState::Leased, "tasks go on under the new epoch");
    env.put("least-used", &[0]);
    env.call_for(1, |_| false);
    let arms = env.ask(op::canary_stats());
    let calls = arms[&PolicyEpoch(3)].calls;
    assert!(calls > 10 && arms.contains_key(&PolicyEpoch(4)), "{arms:?}");
    env.reply(control_rollout(4, RolloutAction::RollBack));
    assert_eq!((env.slot().epoch, env.slot().rollout), (PolicyEpoch(3), None));
}

#[test]
fn repeated_rollback_uses_history_of_own_slot() {
    let mut env = node();
    let slot = "agent:echo".to_owned();
    let apply = apply_policy(&slot, "second", Plan::default(), false);
    assert!(matches!(env.reply(apply), Reply::Applied(_)));
    // A balancer version with the same epoch must not affect the agent's slot.
    env.put("least-used", &[0]);
    let action = RolloutAction::RollBack;
    env.reply(Request::ControlRollout { slot: "balancer".into(), epoch: PolicyEpoch(2), action });
    let back = |n| Request::ControlRollout { slot: slot.clone(), epoch: PolicyEpoch(n), action };
    for _repeat in 0..2 {
        assert_eq!(env.reply(back(1)), Reply::Done, "a repeated rollback succeeds");
    }
    assert_eq!(env.ledger().policy(&slot).map(|policy| policy.epoch), Some(PolicyEpoch(2)));
    let id = env.request(back(3));
    assert!(
        matches!(env.response(id), Some(Err(RequestError::Conflict(_)))),
        "the epoch never existed"
    );
}

#[test]
fn active_policy_cannot_roll_back_during_canary() {
    let mut env = node();
    env.put("least-used", &[0]);
    let epoch = env.ledger().policy("balancer").expect("an active policy").epoch;
    let slot = "balancer".to_owned();
    let id = env.request(Request::ControlRollout { slot, epoch, action: RolloutAction::RollBack });
    let Some(Err(RequestError::Conflict(why))) = env.response(id) else {
        panic!("expected a conflict")
    };
    assert!(why.contains("`least-used` is a canary"), "{why}");
}
