//! A new policy on its way into the slot, as the node sees it through that leads.

use std::collections::BTreeSet;

use quorate_dispatch::{Guarded, PolicyRef, PolicySource};
use quorate_ledger::{FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_ROLLOUTS, Offer, SystemCommand};
use quorate_policy::{Balancer, Snapshot};
use quorate_types::PolicyEpoch;
use quorate_types::door::Steer;
use quorate_types::plugin::{LibraryChange, PluginOrigin, Publisher, PublisherKey};
use quorate_types::rollout::{Plan, Stage, Turn, WHOLE_PPM};
use quorate_types::view::PolicyView;

use super::*;
use crate::io::WorkFault;

/// Native answers; those under the name `bad` are never the component's own, and `absent` is never here.
struct Source;

struct Trapping(Box<dyn Guarded>);

impl Guarded for Trapping {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self.0.balancer()
    }

    fn fell_back(&self) -> bool {
        true
    }

    fn goes_on(&self) -> bool {
        self.0.goes_on()
    }
}

impl PolicySource for Source {
    fn open(&self, policy: &PolicyRef, seed: u64, learnt: Option<&Snapshot>) -> Box<dyn Guarded> {
        let native = NativeSource.open(policy, seed, learnt);
        if policy.name == "bad" { Box::new(Trapping(native)) } else { native }
    }

    fn ready(&self, digest: &Digest) -> bool {
        *digest != Digest::of(b"absent")
    }
}

fn node() -> One {
    let mut one = One::with_agents(&["echo"]);
    one.kernel.source = Box::new(Source);
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_ROLLOUTS));
    let first = one.apply_by("round-robin", Plan::default(), false);
    assert!(matches!(first, Ok(Reply::Applied(_))), "{first:?}");
    one.call_for(1, |_| false);
    one.pass(Duration::from_secs(61));
    one
}

impl One {
    fn try_put(&mut self, name: &str, shares_ppm: &[u32]) -> Result<Reply, Refusal> {
        self.try_force(name, shares_ppm, false)
    }

    fn try_force(&mut self, name: &str, shares_ppm: &[u32], force: bool) -> Result<Reply, Refusal> {
        let stages = shares_ppm.iter().map(|share| Stage { share_ppm: *share, span_ms: 10_000 });
        let limits = "error>1%,traps>0".parse().expect("limits");
        self.apply_by(name, Plan { stages: stages.collect(), limits, ..Plan::default() }, force)
    }

    fn apply_by(&mut self, name: &str, plan: Plan, force: bool) -> Result<Reply, Refusal> {
        let id = self.ask(Request::ApplyPolicy {
            config: String::new(),
            slot: "balancer".to_owned(),
            name: name.to_owned(),
            digest: Digest::of(name.as_bytes()),
            force,
            allow_slow: false,
            plan,
        });
        self.answer(id).expect("answered at once")
    }

    pub(super) fn put(&mut self, name: &str, shares_ppm: &[u32]) -> PolicyView {
        let reply = self.try_put(name, shares_ppm);
        let Ok(Reply::Applied(view)) = reply else { panic!("{reply:?}") };
        *view
    }

    /// Calls that take a while; the epochs that decided them.
    fn call_for(&mut self, seconds: u64, fails: impl Fn(u64) -> bool) -> Vec<u64> {
        for _call in 0..20 * seconds {
            self.next_ask += 1;
            let id = CallId(self.next_ask);
            // Each stands for itself.
            let spec = CallSpec { trace: TraceId::default(), ..call("echo") };
            self.give(Input::Call { id, spec: Box::new(spec) });
            self.pass(Duration::from_millis(50));
            let newest = self.kernel.calls.recorder.newest(self.now, 1);
            let epoch = newest.last().map_or(0, |decision| decision.epoch.0);
            let (work, _order) = self.work.pop().expect("it is routed");
            let fault = WorkFault { retry: false, ..WorkFault::passing("drawn".to_owned()) };
            let ended = if fails(epoch) { Err(fault) } else { Ok(Payload::Inline(Bytes::new())) };
            self.give(Input::WorkEnded(work, ended));
        }
        let told = self.told.drain(..).filter_map(|event| match event {
            Ok(CallEvent::Done { policy_epoch, .. }) => Some(policy_epoch.0),
            Ok(CallEvent::Chunk(_)) | Err(_) => None,
        });
        told.collect()
    }

    fn slot(&mut self) -> PolicyView {
        let reply = self.reply(Request::Policies(Consistency::Linearizable));
        let Reply::Policies(mut views) = reply else { panic!("{reply:?}") };
        views.remove(0)
    }
}

#[test]
fn a_policy_goes_through_its_stages_and_calls_say_which_one_decided() {
    let mut one = node();
    let view = one.put("least-used", &[0, 700_000]);
    assert_eq!(
        (view.name.as_str(), view.rollout.map(|rollout| rollout.epoch)),
        ("round-robin", Some(PolicyEpoch(2)))
    );
    assert!(one.call_for(9, |_| false).iter().all(|epoch| *epoch == 1), "it is a shadow");
    one.pass(Duration::from_secs(2));
    let by = |epochs: Vec<u64>| epochs.into_iter().filter(|epoch| *epoch == 2).count();
    let tried = by(one.call_for(6, |_| false));
    assert!((60..100).contains(&tried), "{tried} of 120");
    one.pass(Duration::from_secs(20));
    assert_eq!(one.slot().name, "round-robin", "so few calls say nothing, and it waits for more");
    assert!(by(one.call_for(6, |_| false)) > 0);
    assert_eq!(one.slot().name, "least-used");
    let now = by(one.call_for(5, |_| false));
    assert!((80..100).contains(&now), "the one before has some of 100, to be compared with: {now}");
    one.pass(Duration::from_secs(61));
    assert_eq!(one.slot().rollout, None);
    assert_eq!(by(one.call_for(5, |_| false)), 100);
    let turns: Vec<_> = one.slot().history.iter().map(|step| step.turn).collect();
    let all =
        [Turn::Activated, Turn::Kept, Turn::OnTrial, Turn::OnTrial, Turn::Activated, Turn::Kept];
    assert_eq!(turns, all);
}

#[test]
fn one_that_traps_is_gone_within_a_second_and_in_the_end_for_good() {
    let mut one = node();
    for (round, shares) in [(1, &[0][..]), (2, &[WHOLE_PPM]), (3, &[])] {
        one.put("bad", shares);
        one.call_for(1, |_| false);
        let slot = one.slot();
        assert_eq!((slot.name.as_str(), slot.rollout), ("round-robin", None), "{round}");
        let back = slot.history.iter().filter(|step| step.turn == Turn::RolledBack);
        assert!(back.clone().all(|step| step.note.contains("native fallback")));
        assert_eq!(back.count(), round);
    }
    let refused = one.try_put("bad", &[]);
    assert!(
        matches!(&refused, Err(Refusal::Conflict(why)) if why.contains("too often")),
        "{refused:?}"
    );
}

#[test]
fn one_that_was_never_asked_is_not_trusted_however_long_it_was_there() {
    let mut one = node();
    let limits = "traps>8".parse().expect("limits");
    let plan = Plan { limits, ..Plan::default() };
    assert!(matches!(one.apply_by("bad", plan, false), Ok(Reply::Applied(_))));
    one.pass(Duration::from_secs(600));
    assert!(one.slot().rollout.is_some(), "nobody called");
    one.call_for(1, |_| false);
    assert!(one.slot().rollout.is_some(), "its fallback answered, and it has shown nothing");
    one.call_for(10, |_| false);
    assert_eq!((one.slot().name.as_str(), one.slot().rollout), ("round-robin", None));
    one.put("least-used", &[0]);
    one.pass(Duration::from_secs(600));
    assert!(one.slot().rollout.is_some(), "a shadow says nothing without a call");
}

#[test]
fn what_a_node_denies_that_was_away_when_it_came_is_on_record_once() {
    let mut one = node();
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_CAPABILITIES));
    one.unprepared = Some(Unfit::Denied("nobody has signed it".to_owned()));
    one.apply(super::swaps::activate("absent"));
    one.pass(Duration::from_secs(60));
    assert!(one.prepared > 2, "it is looked at again and again");
    let audit = one.ledger().audit(10);
    let denied: Vec<_> = audit.iter().filter(|entry| entry.denied.is_some()).collect();
    assert!(denied.len() == 1 && denied[0].subject == "policy absent at node n1", "{audit:?}");
}

#[test]
fn what_no_node_can_run_is_taken_back_once_its_time_is_over() {
    let mut one = node();
    for shares in [&[][..], &[0], &[50_000]] {
        one.unprepared = Some(Unfit::NotReady("it does not compile here".to_owned()));
        let refused = one.try_put("absent", shares);
        assert!(matches!(&refused, Err(Refusal::Conflict(why)) if why.contains("--force")));
        let applied = one.try_force("absent", shares, true);
        let Ok(Reply::Applied(view)) = applied else { panic!("{applied:?}") };
        assert_eq!(view.nodes[&NODE], "it does not compile here");
        let Reply::Node(node) = one.reply(Request::NodeStatus) else { panic!("asked how it is") };
        let is_shadow = !shares.is_empty();
        assert_eq!(node.policies["balancer"] == "ready", is_shadow, "{:?}", node.policies);
        one.pass(Duration::from_secs(62));
        let slot = one.slot();
        assert_eq!((slot.name.as_str(), slot.rollout), ("round-robin", None));
        let back = slot.history.iter().rfind(|step| step.turn == Turn::RolledBack);
        assert!(back.is_some_and(|step| step.note == "no node can run it"), "{:?}", slot.history);
    }
}

#[test]
fn shares_that_fall_and_a_configuration_that_is_refused_are_no_matter_of_force() {
    let mut one = node();
    let refused = one.try_force("least-used", &[250_000, 50_000], true);
    assert!(matches!(&refused, Err(Refusal::Invalid(why)) if why.contains("never fewer")));
    one.unprepared = Some(Unfit::Misconfigured("there is no key `choice`".to_owned()));
    for force in [false, true] {
        let refused = one.try_force("least-used", &[], force);
        let Err(Refusal::Invalid(why)) = &refused else { panic!("{refused:?}") };
        assert!(why.contains("no key `choice`") && !why.contains("--force"), "{why}");
    }
    assert_eq!(one.slot().name, "round-robin");
}

#[test]
fn one_under_which_calls_fail_goes_back() {
    let mut one = node();
    one.put("least-used", &[]);
    one.call_for(3, |epoch| epoch == 2);
    let slot = one.slot();
    assert_eq!((slot.name.as_str(), slot.epoch), ("round-robin", PolicyEpoch(3)));
    assert!(slot.history[3].note.contains("of its calls failed"), "{:?}", slot.history);
    assert!(one.call_for(1, |epoch| epoch == 2).iter().all(|epoch| *epoch == 3));
}

#[test]
fn one_without_stages_is_watched_until_enough_calls_have_shown_that_it_keeps_its_limits() {
    let mut one = node();
    one.put("least-used", &[]);
    one.call_for(1, |_| false);
    one.pass(Duration::from_secs(600));
    assert!(one.slot().rollout.is_some(), "so few calls say nothing");
    one.call_for(9, |_| false);
    assert_eq!((one.slot().name.as_str(), one.slot().rollout), ("least-used", None));
}

#[test]
fn one_on_trial_goes_when_its_publisher_falls_from_trust() {
    let mut one = node();
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_CAPABILITIES));
    let key = PublisherKey::new([7; 32]);
    let publisher = Publisher { key, name: "acme".to_owned(), grants: BTreeSet::new() };
    one.apply(SystemCommand::ChangeLibrary(LibraryChange::Trust(publisher)));
    let SystemCommand::ActivatePolicy(activate) = swaps::activate("least-used") else {
        unreachable!("it is")
    };
    let stages = vec![Stage { share_ppm: 500_000, span_ms: 10_000 }];
    let plan = Plan { stages, ..Plan::default() };
    let (name, version) = ("fewest".to_owned(), "1.0.0".parse().expect("a version"));
    let origin = Some(Box::new(PluginOrigin { publisher: key, name, version }));
    one.apply(SystemCommand::OfferPolicy(Offer { activate, plan, origin }));
    one.call_for(2, |_| false);
    assert!(one.slot().rollout.is_some(), "it is on trial");
    one.apply(SystemCommand::ChangeLibrary(LibraryChange::Distrust(key)));
    one.call_for(1, |_| false);
    let slot = one.slot();
    assert_eq!((slot.name.as_str(), slot.rollout), ("round-robin", None));
    let last = slot.history.last().expect("a step");
    assert!(last.turn == Turn::Withdrawn && last.note.contains("trusted no more"), "{last:?}");
}

#[test]
fn a_rollout_is_steered_by_command_and_each_command_means_one_version() {
    let mut one = node();
    let steer = |epoch, steer| Request::SteerPolicy {
        slot: "balancer".to_owned(),
        epoch: PolicyEpoch(epoch),
        steer,
    };
    let id = one.ask(steer(2, Steer::Promote));
    assert!(matches!(one.answer(id), Some(Err(Refusal::Conflict(_)))), "nothing is on its way");
    one.put("least-used", &[0, 0]);
    for _said in 0..2 {
        assert_eq!(one.reply(steer(2, Steer::Promote)), Reply::Done);
        assert!(one.slot().rollout.is_some(), "it is in the slot and still watched");
    }
    for _said in 0..2 {
        assert_eq!(one.reply(steer(2, Steer::RollBack)), Reply::Done);
        assert_eq!(one.slot().name, "round-robin", "and what is there now stays");
    }
    let task = one.submit("echo");
    assert_eq!(one.state(task), TaskState::Leased, "tasks go on under the new epoch");
    one.put("least-used", &[0]);
    one.call_for(1, |_| false);
    let reply = one.reply(Request::PolicyTrial);
    let Reply::Arms(arms) = reply else { panic!("{reply:?}") };
    let calls = arms[&PolicyEpoch(3)].calls;
    assert!(calls > 10 && arms.contains_key(&PolicyEpoch(4)), "{arms:?}");
    one.reply(steer(4, Steer::RollBack));
    assert_eq!((one.slot().epoch, one.slot().rollout), (PolicyEpoch(3), None));
}

#[test]
fn before_every_member_knows_rollouts_none_is_proposed() {
    let mut one = One::with_agents(&["echo"]);
    assert_eq!(one.put("round-robin", &[]).epoch, PolicyEpoch(1));
    assert!(matches!(one.try_put("least-used", &[0]), Err(Refusal::Conflict(_))));
    let (slot, epoch) = ("balancer".to_owned(), PolicyEpoch(1));
    let id = one.ask(Request::SteerPolicy { slot, epoch, steer: Steer::RollBack });
    assert!(matches!(one.answer(id), Some(Err(Refusal::Conflict(_)))));
    assert_eq!(one.slot().epoch, PolicyEpoch(1));
}

#[test]
fn an_agent_that_went_back_already_is_told_so_by_the_history_of_its_own_slot() {
    let mut one = node();
    let slot = "agent:echo".to_owned();
    let apply = Request::ApplyPolicy {
        config: String::new(),
        slot: slot.clone(),
        name: "second".to_owned(),
        digest: Digest::of(b"second"),
        force: false,
        allow_slow: false,
        plan: Plan::default(),
    };
    assert!(matches!(one.reply(apply), Reply::Applied(_)));
    // Another version of the balancer has the same number, and is none of its business.
    one.put("least-used", &[0]);
    one.reply(Request::SteerPolicy {
        slot: "balancer".to_owned(),
        epoch: PolicyEpoch(2),
        steer: Steer::RollBack,
    });
    let back = |epoch| Request::SteerPolicy {
        slot: slot.clone(),
        epoch: PolicyEpoch(epoch),
        steer: Steer::RollBack,
    };
    for _said in 0..2 {
        assert_eq!(one.reply(back(1)), Reply::Done, "also to who did not hear the first answer");
    }
    assert_eq!(one.ledger().policy(&slot).map(|policy| policy.epoch), Some(PolicyEpoch(2)));
    let id = one.ask(back(3));
    assert!(matches!(one.answer(id), Some(Err(Refusal::Conflict(_)))), "it never was");
}

#[test]
fn what_is_in_the_slot_stays_while_another_is_on_trial() {
    let mut one = node();
    one.put("least-used", &[0]);
    let epoch = one.ledger().policy("balancer").expect("the one before").epoch;
    let slot = "balancer".to_owned();
    let id = one.ask(Request::SteerPolicy { slot, epoch, steer: Steer::RollBack });
    let Some(Err(Refusal::Conflict(why))) = one.answer(id) else { panic!("it is refused") };
    assert!(why.contains("`least-used` is on trial"), "{why}");
}
