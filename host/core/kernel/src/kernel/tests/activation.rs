//! Activation of policies: overlap, limits, trust, and components that are missing.

use std::sync::atomic::Ordering;

use quorate_dispatch::OPEN_POOLS_MAX;
use quorate_ledger::{Activate, Offer, SystemCommand};
use quorate_types::rollout::Plan;
use quorate_types::{DisconnectReason, NetworkEvent};

use super::*;
use crate::frame::{Operation, OperationError, Response};

pub(super) fn activate(name: &str) -> SystemCommand {
    let activate = Activate {
        slot: "balancer".to_owned(),
        name: name.to_owned(),
        digest: Digest::of(name.as_bytes()),
        world: "quorate:balancer/policy@0.1.0".to_owned(),
        config: Bytes::new(),
        rules: Default::default(),
    };
    let plan = Plan { soak_ms: 0, ..Plan::default() };
    SystemCommand::OfferPolicy(Offer { activate, plan, origin: None })
}

#[test]
fn placement_pauses_during_overlapping_activations() {
    let mut env = Harness::with_agents(&["echo"]);
    let not_before = Some(env.now + Duration::from_millis(100));
    let task = env.submit_spec(TaskSpec { not_before, ..task("echo") });

    env.held = Some(Vec::new());
    env.apply(activate("least-used"));
    env.apply(activate("round-robin"));
    let first = env.held.replace(Vec::new()).unwrap_or_default();
    for effect in first {
        let Effect::Propose(ticket, group, entry) = effect else { continue };
        for input in env.commit(ticket, group, &entry) {
            env.feed(input);
        }
    }
    let activated = env.ledger().policy("balancer").map(|policy| policy.epoch);
    assert_ne!(activated, Some(env.ledger().adopted_epoch("balancer")), "adoption lags");

    env.advance(Duration::from_millis(200));
    env.steps = 0;
    env.advance(Duration::from_secs(2));
    assert!(env.steps < 200, "{} steps while it can decide nothing", env.steps);
    assert!(env.work.is_empty());
    env.release();
    env.advance(Duration::from_millis(100));
    assert_eq!(env.state(task), TaskState::Leased);
}

#[test]
fn activation_is_retried_at_next_leader() {
    let mut env = Harness::with_agents(&["echo"]);
    env.held = Some(Vec::new());
    let activation = env.request(wanted("least-used"));
    env.lead(false);
    // The proposal is lost along with the leadership.
    env.held = None;
    env.lead(true);
    env.advance(Duration::from_millis(200));
    let Some(Ok(Reply::Applied(view))) = env.response(activation) else { panic!("no response") };
    assert_eq!(view.name, "least-used");
}

#[test]
fn untrusted_component_is_denied_and_audited_despite_force() {
    let mut env = Harness::with_agents(&["echo"]);
    env.prepare_error = Some(PreparationError::Denied("nobody has signed it".to_owned()));
    let apply = env.request(apply_policy("balancer", "stranger", Plan::default(), true));
    let refused = env.response(apply);
    let Some(Err(RequestError::Denied(why))) = &refused else { panic!("{refused:?}") };
    assert!(why.contains("node n1: nobody has signed it"), "{why}");
    let entries = env.ledger().audit(10);
    assert!(entries[0].subject.starts_with("stranger ("), "{entries:?}");
    assert_eq!(entries[0].denied.as_ref(), Some(why));
    assert_eq!(entries[1].act, "raise feature level");

    // Force also cannot activate a component that the leader could not fetch and check.
    env.prepare_error = Some(PreparationError::Absent("no node has it".to_owned()));
    let apply = env.request(apply_policy("balancer", "missing", Plan::default(), true));
    let refused = env.response(apply);
    assert!(matches!(&refused, Some(Err(RequestError::Conflict(why))) if why.contains("store it")));
    assert!(env.ledger().policy("balancer").is_none());
}

fn wanted(name: &str) -> Request {
    apply_policy("balancer", name, Plan::default(), false)
}

/// A leader with one connected member, which the test plays.
fn leads_another() -> (Harness, NodeId) {
    let peer = NodeId(2);
    let mut env = Harness::with_members(&[], &[NODE, peer]);
    env.feed(Input::Network(NetworkEvent::PeerUp(peer)));
    env.lead(true);
    (env, peer)
}

#[test]
fn concurrent_activations_are_limited() {
    let (mut env, _peer) = leads_another();
    let mut apply = |name: &str| {
        let sent = env.request(wanted(name));
        env.response(sent)
    };
    assert!(["a", "b", "c", "d"].iter().all(|name| apply(name).is_none()), "node 2 compiles");
    assert!(matches!(apply("e"), Some(Err(RequestError::Busy { .. }))));
}

#[test]
fn unready_member_blocks_activation() {
    let (mut env, peer) = leads_another();
    let mut apply = |result: Result<Response, OperationError>| {
        env.sent.clear();
        let sent = env.request(wanted("mine"));
        assert_eq!(env.response(sent), None, "node 2 has not responded");
        let requested =
            env.sent.iter().find_map(|(_to, _lane, frame)| match frame::decode(frame) {
                Ok(ControlFrame::Request { id, operation, .. }) => {
                    matches!(operation.as_request(), Some(Request::PreparePolicy { .. }))
                        .then_some(id)
                }
                _ => None,
            });
        let id = requested.expect("the peer got a request");
        env.control(peer, &ControlFrame::Response { id, result });
        let in_slot = env.ledger().policy("balancer").is_some();
        (env.response(sent).expect("a response"), in_slot)
    };
    let refused = |error| Err(OperationError::Refused(error));
    let (actual, in_slot) =
        apply(refused(RequestError::Invalid("it does not compile here".to_owned())));
    let Err(RequestError::Conflict(why)) = &actual else { panic!("{actual:?}") };
    assert!(why.contains("node n2 is not ready") && why.contains("does not compile"), "{why}");
    assert!(!in_slot);
    let (actual, in_slot) = apply(refused(RequestError::Denied("nobody has signed it".to_owned())));
    let Err(RequestError::Denied(why)) = &actual else { panic!("{actual:?}") };
    assert!(why.contains("node n2: nobody has signed it") && !in_slot, "{why}");
    let (actual, in_slot) = apply(Ok(Response::Api(Box::new(Reply::Done))));
    assert!(matches!(actual, Ok(Reply::Applied(_))) && in_slot, "{actual:?}");
}

#[test]
fn missing_component_is_fetched_until_loaded() {
    let peer = NodeId(2);
    let mut env = Harness::with_agents(&["echo"]);
    let counts = env.use_source(FakeSource { all_absent: true, ..FakeSource::default() });
    env.prepare_error = Some(PreparationError::NotReady("no peer that is up has it".to_owned()));
    env.apply(activate("least-used"));
    assert_eq!(env.prepared, 1, "the component is missing when the entry is applied");
    env.advance(Duration::from_millis(1_100));
    assert_eq!(env.prepared, 2, "once more after a pause");
    env.advance(Duration::from_secs(3_600));
    assert!((50..70).contains(&env.prepared), "{} times in an hour", env.prepared);

    let before = env.prepared;
    env.feed(Input::Network(NetworkEvent::PeerUp(peer)));
    assert_eq!(env.prepared, before + 1, "at once when a peer comes up");
    env.feed(Input::Network(NetworkEvent::PeerDown(peer, DisconnectReason::Closed)));
    env.submit("echo");
    let opened = counts.opened.load(Ordering::Relaxed);
    env.prepare_error = None;
    env.feed(Input::Network(NetworkEvent::PeerUp(peer)));
    assert_eq!(env.prepared, before + 2);
    env.submit("echo");
    assert_eq!(
        counts.opened.load(Ordering::Relaxed),
        opened + 1,
        "the component decides from now on"
    );

    env.advance(Duration::from_secs(120));
    assert_eq!(env.prepared, before + 2, "and is not prepared again");
}

#[test]
fn starting_node_waits_for_active_policy_with_timeout() {
    let behind = |bad| {
        let mut env = Harness::with_members(&[], &[NODE, NodeId(2)]);
        env.use_source(FakeSource { all_absent: true, ..FakeSource::default() });
        env.prepare_error = Some(bad);
        env.apply(activate("mine"));
        env.lead(true);
        env
    };
    let absent = || PreparationError::Absent("no peer that is up has it".to_owned());
    let mut env = behind(absent());
    let why = env.kernel.ready().expect_err("the node would route unlike its peers");
    assert!(why.contains("the active policy"), "{why}");
    env.prepare_error = None;
    env.feed(Input::Network(NetworkEvent::PeerUp(NodeId(2))));
    assert_eq!(env.kernel.ready(), Ok(()));
    env.prepare_error = Some(absent());
    env.apply(activate("forced"));
    assert_eq!(env.kernel.ready(), Ok(()), "a serving node stays ready");

    let mut env = behind(absent());
    env.advance(Duration::from_secs(30));
    assert!(env.kernel.ready().is_err());
    env.advance(Duration::from_secs(20));
    assert_eq!(env.kernel.ready(), Ok(()), "the wait is bounded");

    let env = behind(PreparationError::NotReady("it does not compile here".to_owned()));
    assert_eq!(env.kernel.ready(), Ok(()), "a failed check ends the wait");
}

#[test]
fn resent_prepare_request_compiles_once() {
    let leader = NodeId(2);
    let mut env = Harness::with_members(&[], &[NODE, leader]);
    env.feed(Input::Network(NetworkEvent::PeerUp(leader)));
    let (slot, digest) = ("balancer".to_owned(), Digest::of(b"slow"));
    let request = Request::PreparePolicy { config: String::new(), slot, digest, allow_slow: true };
    let operation = Operation::Api(Box::new(request));
    let sent = ControlFrame::Request { id: 7, group: None, operation, timeout_ms: 120_000 };
    let frame = frame::encode(&sent);
    // The leader resends the request every second while the component compiles.
    for _second in 0..15 {
        let event = NetworkEvent::Frame { from: leader, lane: Lane::Control, frame: frame.clone() };
        env.kernel.handle(env.now(), Input::Network(event));
    }
    let effects = std::iter::from_fn(|| env.kernel.poll_effect());
    let started = effects.filter(|effect| matches!(effect, Effect::Prepare(..)));
    assert_eq!(started.count(), 1);
}

#[test]
fn task_pools_are_bounded() {
    let kinds: Vec<String> =
        (0..2 * OPEN_POOLS_MAX).map(|number| format!("kind{number}")).collect();
    let agents: Vec<&str> = kinds.iter().map(String::as_str).collect();
    let mut env = Harness::with_agents(&agents);
    let counts = env.use_source(FakeSource::default());
    for kind in &agents {
        env.submit(kind);
    }
    assert_eq!(env.work.len(), kinds.len(), "every task is placed");
    let open = counts.open.load(Ordering::Relaxed);
    assert_eq!(open, OPEN_POOLS_MAX, "the oldest pools were parked");
    while let Some((work, _order)) = env.work.pop() {
        env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    }
    assert_eq!(counts.open.load(Ordering::Relaxed), OPEN_POOLS_MAX, "a completion opens no pool");
}
