//! Policies that overlap, that are many, and whose components are not here yet.

use std::sync::atomic::{AtomicU32, Ordering};

use quorate_dispatch::{Guarded, POOLS_MAX, PolicyRef, PolicySource};
use quorate_ledger::{Activate, FEATURE_LEVEL_LIBRARY, SystemCommand};
use quorate_policy::Snapshot;
use quorate_types::rollout::Plan;
use quorate_types::{Gone, WireEvent};

use super::*;
use crate::frame::{self, Control, Done, Errand, Setback};

pub(super) fn activate(name: &str) -> SystemCommand {
    SystemCommand::ActivatePolicy(Activate {
        slot: "balancer".to_owned(),
        name: name.to_owned(),
        digest: Digest::of(name.as_bytes()),
        world: "quorate:balancer/policy@0.1.0".to_owned(),
        config: Bytes::new(),
    })
}

#[test]
fn a_leader_rests_while_two_swaps_overlap_and_gives_what_is_due_after_them() {
    let mut one = One::with_agents(&["echo"]);
    let not_before = Some(one.now + Duration::from_millis(100));
    let task = one.submit_spec(TaskSpec { not_before, ..task("echo") });

    one.held = Some(Vec::new());
    one.apply(activate("least-used"));
    one.apply(activate("round-robin"));
    let first = one.held.replace(Vec::new()).unwrap_or_default();
    for effect in first {
        let Effect::Propose(ticket, group, entry) = effect else { continue };
        for input in one.commit(ticket, group, &entry) {
            one.give(input);
        }
    }
    let activated = one.ledger().policy("balancer").map(|policy| policy.epoch);
    assert_ne!(activated, Some(one.ledger().adopted_epoch("balancer")), "the second is to come");

    one.pass(Duration::from_millis(200));
    one.steps = 0;
    one.pass(Duration::from_secs(2));
    assert!(one.steps < 200, "{} steps while it can decide nothing", one.steps);
    assert!(one.work.is_empty());
    one.release();
    one.pass(Duration::from_millis(100));
    assert_eq!(one.state(task), TaskState::Leased);
}

#[test]
fn a_swap_whose_leader_steps_down_is_asked_of_the_next() {
    let mut one = One::with_agents(&["echo"]);
    one.held = Some(Vec::new());
    let swap = one.ask(wanted("least-used"));
    one.lead(false);
    // What was proposed is lost with the leadership.
    one.held = None;
    one.lead(true);
    one.pass(Duration::from_millis(200));
    let Some(Ok(Reply::Applied(view))) = one.answer(swap) else { panic!("it is not answered") };
    assert_eq!(view.name, "least-used");
}

#[test]
fn what_the_cluster_does_not_trust_is_denied_by_force_too_and_stands_in_the_audit() {
    let mut one = One::with_agents(&["echo"]);
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_LIBRARY));
    one.unprepared = Some(Unfit::Denied("nobody has signed it".to_owned()));
    let apply = one.ask(Request::ApplyPolicy {
        config: String::new(),
        slot: "balancer".to_owned(),
        name: "stranger".to_owned(),
        digest: Digest::of(b"stranger"),
        force: true,
        allow_slow: false,
        plan: Plan::default(),
    });
    let refused = one.answer(apply);
    let Some(Err(Refusal::Denied(why))) = &refused else { panic!("{refused:?}") };
    assert!(why.contains("node n1: nobody has signed it"), "{why}");
    let Reply::Audit(entries) = one.reply(Request::Audit(10, Consistency::Linearizable)) else {
        panic!("asked for the audit")
    };
    assert!(entries[0].subject.starts_with("stranger ("), "{entries:?}");
    assert_eq!(entries[0].denied.as_ref(), Some(why));
    assert_eq!(entries[1].act, "raise feature level");

    // Nor is what nobody could judge, since it is not here yet.
    one.unprepared = Some(Unfit::Absent("no node has it".to_owned()));
    let apply = one.ask(Request::ApplyPolicy {
        config: String::new(),
        slot: "balancer".to_owned(),
        name: "stranger".to_owned(),
        digest: Digest::of(b"to come"),
        force: true,
        allow_slow: false,
        plan: Plan::default(),
    });
    let refused = one.answer(apply);
    assert!(matches!(&refused, Some(Err(Refusal::Conflict(why))) if why.contains("store it")));
    assert!(one.ledger().policy("balancer").is_none());
}

fn wanted(name: &str) -> Request {
    Request::ApplyPolicy {
        config: String::new(),
        slot: "balancer".to_owned(),
        name: name.to_owned(),
        digest: Digest::of(name.as_bytes()),
        force: false,
        allow_slow: false,
        plan: Plan::default(),
    }
}

/// A leader, and another member that is up, which the test plays.
fn leads_another() -> (One, NodeId) {
    let peer = NodeId(2);
    let mut one = One::made(&[], &[NODE, peer]);
    one.give(Input::Wire(WireEvent::PeerUp(peer)));
    one.lead(true);
    (one, peer)
}

#[test]
fn no_more_comes_at_a_time_than_members_keep() {
    let (mut one, _peer) = leads_another();
    let mut apply = |name: &str| {
        let ask = one.ask(wanted(name));
        one.answer(ask)
    };
    assert!(["a", "b", "c", "d"].iter().all(|name| apply(name).is_none()), "node 2 compiles");
    assert!(matches!(apply("e"), Some(Err(Refusal::Busy { .. }))));
}

#[test]
fn one_member_that_is_up_and_not_ready_stands_in_the_way() {
    let (mut one, peer) = leads_another();
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_LIBRARY));
    let mut apply = |result: Result<Done, Setback>| {
        one.sent.clear();
        let ask = one.ask(wanted("mine"));
        assert_eq!(one.answer(ask), None, "node 2 has not said anything");
        let asked = one.sent.iter().find_map(|(_to, _lane, frame)| match frame::decode(frame) {
            Ok(Control::Ask { id, errand: Errand::Door(request), .. })
                if matches!(*request, Request::PreparePolicy { .. }) =>
            {
                Some(id)
            }
            _ => None,
        });
        let frame = frame::encode(&Control::Answer { id: asked.expect("it is asked"), result });
        one.give(Input::Wire(WireEvent::Frame { from: peer, lane: Lane::Control, frame }));
        let in_slot = one.ledger().policy("balancer").is_some();
        (one.answer(ask).expect("it is answered"), in_slot)
    };
    let refused = |refusal| Err(Setback::Refused(refusal));
    let (said, in_slot) = apply(refused(Refusal::Invalid("it does not compile here".to_owned())));
    let Err(Refusal::Conflict(why)) = &said else { panic!("{said:?}") };
    assert!(why.contains("node n2 is not ready") && why.contains("does not compile"), "{why}");
    assert!(!in_slot);
    let (said, in_slot) = apply(refused(Refusal::Denied("nobody has signed it".to_owned())));
    let Err(Refusal::Denied(why)) = &said else { panic!("{said:?}") };
    assert!(why.contains("node n2: nobody has signed it") && !in_slot, "{why}");
    let (said, in_slot) = apply(Ok(Done::Door(Box::new(Reply::Done))));
    assert!(matches!(said, Ok(Reply::Applied(_))) && in_slot, "{said:?}");
}

/// Native answers under names whose components are not here, and how often one was opened.
#[derive(Clone, Default)]
struct Absent(Arc<AtomicU32>);

impl PolicySource for Absent {
    fn open(&self, policy: &PolicyRef, seed: u64, learnt: Option<&Snapshot>) -> Box<dyn Guarded> {
        self.0.fetch_add(1, Ordering::Relaxed);
        NativeSource.open(policy, seed, learnt)
    }

    fn ready(&self, _digest: &Digest) -> bool {
        false
    }
}

#[test]
fn a_component_that_no_peer_had_yet_is_prepared_until_it_is_here() {
    let peer = NodeId(2);
    let mut one = One::with_agents(&["echo"]);
    let source = Absent::default();
    one.kernel.source = Box::new(source.clone());
    one.unprepared = Some(Unfit::NotReady("no peer that is up has it".to_owned()));
    one.apply(activate("least-used"));
    assert_eq!(one.prepared, 1, "it is not here when the entry is applied");
    one.pass(Duration::from_millis(1_100));
    assert_eq!(one.prepared, 2, "once more after a pause");
    one.pass(Duration::from_secs(3_600));
    assert!((50..70).contains(&one.prepared), "{} times in an hour", one.prepared);

    let before = one.prepared;
    one.give(Input::Wire(WireEvent::PeerUp(peer)));
    assert_eq!(one.prepared, before + 1, "at once when a peer comes up");
    one.give(Input::Wire(WireEvent::PeerGone(peer, Gone::Closed)));
    one.submit("echo");
    let opened = source.0.load(Ordering::Relaxed);
    one.unprepared = None;
    one.give(Input::Wire(WireEvent::PeerUp(peer)));
    assert_eq!(one.prepared, before + 2);
    one.submit("echo");
    assert_eq!(source.0.load(Ordering::Relaxed), opened + 1, "the component decides from now on");

    one.pass(Duration::from_secs(120));
    assert_eq!(one.prepared, before + 2, "and is not prepared again");
}

#[test]
fn a_node_that_starts_is_ready_once_it_has_the_policy_in_use_or_has_waited_long() {
    let behind = |unfit| {
        let mut one = One::made(&[], &[NODE, NodeId(2)]);
        one.kernel.source = Box::new(Absent::default());
        one.unprepared = Some(unfit);
        one.apply(activate("mine"));
        one.lead(true);
        one
    };
    let absent = || Unfit::Absent("no peer that is up has it".to_owned());
    let mut one = behind(absent());
    let why = one.kernel.ready().expect_err("it would route as nobody else does");
    assert!(why.contains("the policy in use"), "{why}");
    one.unprepared = None;
    one.give(Input::Wire(WireEvent::PeerUp(NodeId(2))));
    assert_eq!(one.kernel.ready(), Ok(()));
    one.unprepared = Some(absent());
    one.apply(activate("forced"));
    assert_eq!(one.kernel.ready(), Ok(()), "who serves goes on");

    let mut one = behind(absent());
    one.pass(Duration::from_secs(30));
    assert!(one.kernel.ready().is_err());
    one.pass(Duration::from_secs(20));
    assert_eq!(one.kernel.ready(), Ok(()), "it may never be had");

    let one = behind(Unfit::NotReady("it does not compile here".to_owned()));
    assert_eq!(one.kernel.ready(), Ok(()), "nor does it help to wait for what is not fit");
}

#[test]
fn a_component_that_a_leader_asks_for_again_and_again_is_prepared_once() {
    let leader = NodeId(2);
    let mut one = One::made(&[], &[NODE, leader]);
    one.give(Input::Wire(WireEvent::PeerUp(leader)));
    let request = Request::PreparePolicy {
        config: String::new(),
        slot: "balancer".to_owned(),
        digest: Digest::of(b"slow"),
        allow_slow: true,
    };
    let errand = Errand::Door(Box::new(request));
    let ask = Control::Ask { id: 7, group: None, errand, within_ms: 120_000 };
    let frame = frame::encode(&ask);
    // It is sent again each second for as long as it compiles.
    for _second in 0..15 {
        let event = WireEvent::Frame { from: leader, lane: Lane::Control, frame: frame.clone() };
        one.kernel.handle(one.now(), Input::Wire(event));
    }
    let effects = std::iter::from_fn(|| one.kernel.poll_effect());
    let begun = effects.filter(|effect| matches!(effect, Effect::Prepare(..)));
    assert_eq!(begun.count(), 1);
}

/// Native answers, each of which holds on to one thing while it is open.
struct Held(Arc<()>);

struct Holding(Box<dyn Guarded>, #[expect(dead_code, reason = "counted")] Arc<()>);

impl Guarded for Holding {
    fn balancer(&mut self) -> &mut dyn quorate_policy::Balancer {
        self.0.balancer()
    }

    fn fell_back(&self) -> bool {
        self.0.fell_back()
    }

    fn goes_on(&self) -> bool {
        self.0.goes_on()
    }
}

impl PolicySource for Held {
    fn open(&self, policy: &PolicyRef, seed: u64, learnt: Option<&Snapshot>) -> Box<dyn Guarded> {
        Box::new(Holding(NativeSource.open(policy, seed, learnt), Arc::clone(&self.0)))
    }

    fn ready(&self, _digest: &Digest) -> bool {
        true
    }
}

#[test]
fn tasks_of_many_kinds_are_placed_by_a_bounded_number_of_policies() {
    let kinds: Vec<String> = (0..2 * POOLS_MAX).map(|number| format!("kind{number}")).collect();
    let agents: Vec<&str> = kinds.iter().map(String::as_str).collect();
    let mut one = One::with_agents(&agents);
    let held = Arc::new(());
    one.kernel.source = Box::new(Held(Arc::clone(&held)));
    for kind in &agents {
        one.submit(kind);
    }
    assert_eq!(one.work.len(), kinds.len(), "every task is placed");
    let open = Arc::strong_count(&held) - 2;
    assert_eq!(open, POOLS_MAX, "and the policies placed first have made room");
    while let Some((work, _order)) = one.work.pop() {
        one.give(Input::WorkEnded(work, Ok(Payload::default())));
    }
    assert_eq!(Arc::strong_count(&held) - 2, POOLS_MAX, "an end opens none");
}
