//! Tests of call routing across two nodes, including lost frames and restored policy state.

mod compat;
mod responses;
mod retries;
mod scale;
mod waiting;

use bytes::Bytes;
use quorate_types::passthrough::{Passthrough, RequestHead, ResponseHead};
use quorate_types::{CapabilitySet, Digest, LoadSample, TraceId};

use self::scale::Metered;
use super::*;
use crate::endpoints::Candidate;
use crate::failure::Failures;
use crate::policy_loader::NativeSource;
use crate::pools::OPEN_POOLS_MAX;
use crate::registry::Entry;
use crate::test_policies::{TestSource, balancers};
use crate::versions::is_in_share;

const CALL: CallId = CallId(1);
/// The node that receives the first attempt.
const FIRST: NodeId = NodeId(1);
const NOW: Time = Time(1_000);

/// Builds the caller's call table, with one agent on each of two other nodes.
fn calls() -> (Calls, Registry) {
    let policy = PolicyRef {
        name: "round-robin".to_owned(),
        digest: Digest::default(),
        epoch: PolicyEpoch(0),
        ..PolicyRef::default()
    };
    let entry = |number: u64| Entry {
        namespace: "default".to_owned(),
        capabilities: CapabilitySet::from(vec!["echo".to_owned()]),
        passthrough: true,
        is_last_resort: false,
        candidate: Candidate {
            node: NodeId(number),
            capacity: 4,
            weight: 1,
            reading: LoadSample { success_ppm: 1_000_000, ..LoadSample::default() },
            ..Candidate::plain(number)
        },
    };
    let mut registry = Registry::default();
    registry.set((1..=2).map(|number| (AgentId(number), entry(number))).collect());
    (Calls::new(policy, 7), registry)
}

fn handler() -> Failures {
    crate::failure::tests::handler().into()
}

fn ctx<'a>(
    registry: &'a Registry,
    source: &'a dyn PolicySource,
    failures: &'a mut Failures,
) -> CallCtx<'a> {
    CallCtx { registry, source, failures }
}

fn spec(idempotent: bool) -> CallSpec {
    CallSpec {
        namespace: "default".to_owned(),
        capabilities: vec!["echo".to_owned()],
        content_type: "text/plain".to_owned(),
        body: Bytes::from_static(b"body"),
        deadline_ms: 1_000,
        idempotent,
        trace: TraceId::default(),
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    }
}

/// Drains the effects into the caller's events and the dispatched attempt numbers.
fn effects(calls: &mut Calls) -> (Vec<Result<CallEvent, RequestError>>, Vec<u32>) {
    let (mut events, mut sent) = (Vec::new(), Vec::new());
    while let Some(effect) = calls.poll_effect() {
        match effect {
            CallEffect::Reply { event, .. } => events.push(event),
            CallEffect::Dispatch { attempt, .. } => sent.push(attempt),
            CallEffect::Abandon { .. } | CallEffect::Acknowledge { .. } | CallEffect::Parse(..) => {
            }
        }
    }
    (events, sent)
}

fn deliver(
    calls: &mut Calls,
    registry: &Registry,
    from: NodeId,
    attempt: (CallId, u32),
    response: Delivery,
) {
    calls.deliver(NOW, from, attempt, response, &mut ctx(registry, &NativeSource, &mut handler()));
}

/// Drains the effects, and returns the target of the last attempt that was dispatched.
fn dispatched(calls: &mut Calls) -> Option<(AgentId, NodeId)> {
    let target = |effect| match effect {
        CallEffect::Dispatch { agent, node, .. } => Some((agent, node)),
        CallEffect::Reply { .. }
        | CallEffect::Abandon { .. }
        | CallEffect::Acknowledge { .. }
        | CallEffect::Parse(..) => None,
    };
    std::iter::from_fn(|| calls.poll_effect()).filter_map(target).last()
}

fn after(
    idempotent: bool,
    responses: Vec<Delivery>,
) -> (Vec<Result<CallEvent, RequestError>>, Vec<u32>) {
    let (mut calls, registry) = calls();
    calls.start(NOW, CALL, spec(idempotent), &mut ctx(&registry, &NativeSource, &mut handler()));
    for response in responses {
        deliver(&mut calls, &registry, FIRST, (CALL, 1), response);
    }
    effects(&mut calls)
}

fn chunk() -> Delivery {
    Delivery::Chunk(Bytes::from_static(b"part"))
}

#[test]
fn complete_reply_is_forwarded() {
    let (events, sent) = after(false, vec![chunk(), chunk(), Delivery::Done(8)]);
    assert!(matches!(events.as_slice(), [Ok(_), Ok(_), Ok(CallEvent::Done { attempts: 1, .. })]));
    assert_eq!(sent, [1]);
    let (events, _sent) = after(false, vec![Delivery::Done(0)]);
    let is_done = matches!(events.as_slice(), [Ok(CallEvent::Done { .. })]);
    assert!(is_done, "an empty reply is complete");
}

#[test]
fn reply_with_gap_is_rejected() {
    let (events, sent) = after(true, vec![chunk(), Delivery::Done(8)]);
    assert!(matches!(
        events.as_slice(),
        [Ok(CallEvent::Chunk(_)), Err(RequestError::Unavailable(_))]
    ));
    assert_eq!(sent, [1], "no retry after a partial reply");
    let (events, sent) = after(false, vec![Delivery::Done(4)]);
    assert!(matches!(events.as_slice(), [Err(RequestError::Unavailable(_))]));
    assert_eq!(sent, [1], "no retry unless idempotent");
}

#[test]
fn idempotent_call_is_retried_if_nothing_was_forwarded() {
    let (events, sent) = after(true, vec![Delivery::Done(4)]);
    assert!(events.is_empty());
    assert_eq!(sent, [1, 2]);
}

#[test]
fn responses_from_other_nodes_are_ignored() {
    let (mut calls, registry) = calls();
    calls.start(NOW, CALL, spec(true), &mut ctx(&registry, &NativeSource, &mut handler()));
    let forged = Delivery::Failed("forged".into());
    for response in [chunk(), Delivery::Busy, forged, Delivery::Done(0)] {
        deliver(&mut calls, &registry, NodeId(2), (CALL, 1), response);
    }
    let (events, sent) = effects(&mut calls);
    assert_eq!((events.len(), sent), (0, vec![1]), "other nodes are ignored");
    for response in [chunk(), Delivery::Done(4)] {
        deliver(&mut calls, &registry, FIRST, (CALL, 1), response);
    }
    let (events, _sent) = effects(&mut calls);
    assert!(matches!(events.as_slice(), [Ok(CallEvent::Chunk(_)), Ok(CallEvent::Done { .. })]));
}

#[test]
fn timeout_on_busy_agents_counts_against_version() {
    let (mut calls, registry) = calls();
    calls.start(NOW, CALL, spec(true), &mut ctx(&registry, &NativeSource, &mut handler()));
    for (attempt, node) in [(1, FIRST), (2, NodeId(2))] {
        deliver(&mut calls, &registry, node, (CALL, attempt), Delivery::Busy);
    }
    let passed = Duration::from_millis(spec(true).deadline_ms);
    calls.tick(NOW + passed, &mut ctx(&registry, &NativeSource, &mut handler()));
    let (events, sent) = effects(&mut calls);
    assert!(matches!(events.as_slice(), [Err(RequestError::Timeout(_))]));
    assert_eq!(sent, [1, 2]);
    let stats = &calls.version_stats.cluster.all()[&PolicyEpoch(0)];
    assert_eq!((stats.calls, stats.errors), (1, 1));
    let caller_waited = u64::try_from(passed.as_micros()).expect("fits");
    assert!(stats.latencies.percentile(500_000) >= Some(caller_waited), "{stats:?}");
}

fn start_for(calls: &mut Calls, registry: &Registry, source: &Metered, id: u64, wanted: String) {
    let spec = CallSpec { capabilities: vec![wanted], ..spec(true) };
    calls.start(NOW, CallId(id), spec, &mut ctx(registry, source, &mut handler()));
}

#[test]
fn calls_without_eligible_agent_open_no_policy() {
    let (mut calls, mut registry) = calls();
    let source = Metered::default();
    for number in 0..1_000 {
        start_for(&mut calls, &registry, &source, number, format!("x{number}"));
    }
    assert_eq!(source.instances(), 0);

    let mut entry = registry.get(AgentId(1)).expect("registered").clone();
    entry.capabilities = CapabilitySet::from(vec!["x7".to_owned()]);
    registry.set([(AgentId(1), entry)].into());
    calls.tick(NOW + BUSY_WAIT, &mut ctx(&registry, &source, &mut handler()));
    assert_eq!(effects(&mut calls).1, [1], "the waiting call is routed");
    assert_eq!(source.instances(), 1);
}

#[test]
fn policy_instances_are_bounded() {
    let (mut calls, mut registry) = calls();
    let source = Metered::default();
    let able: Vec<String> = (0..200).map(|number| format!("x{number}")).collect();
    let mut entry = registry.get(AgentId(1)).expect("registered").clone();
    entry.capabilities = CapabilitySet::from(able.clone());
    registry.set([(AgentId(1), entry)].into());
    for (number, capability) in (0..).zip(able) {
        start_for(&mut calls, &registry, &source, number, capability);
    }
    assert_eq!(effects(&mut calls).1.len(), 200, "every call is routed");
    assert_eq!(source.instances(), OPEN_POOLS_MAX);

    for number in 0..200 {
        calls.deliver(
            NOW,
            FIRST,
            (CallId(number), 1),
            Delivery::Done(0),
            &mut ctx(&registry, &source, &mut handler()),
        );
    }
    assert_eq!(effects(&mut calls).0.len(), 200, "calls of parked pools also end");
    start_for(&mut calls, &registry, &source, 900, "x199".to_owned());
    assert_eq!(source.instances(), OPEN_POOLS_MAX, "the latest pool is still open");
}

#[test]
fn keys_spread_for_counter_in_either_half_of_trace_id() {
    let origin = 0x0123_4567_89ab_cdef_0011_2233_4455_6677_u128;
    for shift in [0, 64] {
        let trace = |count: u128| TraceId(origin.wrapping_add(count << shift));
        let keys = (0..10_000)
            .map(|count| key_of(CallId(1), &CallSpec { trace: trace(count), ..spec(true) }));
        let within = keys.filter(|key| is_in_share(*key, &(0..250_000))).count();
        assert!((2_300..2_700).contains(&within), "{within} of 10,000");
    }
}

#[test]
fn calls_with_same_key_or_trace_stick_to_one_agent() {
    let (_calls, mut registry) = calls();
    let entry = registry.get(AgentId(1)).expect("registered").clone();
    let of = |agent: u64| {
        let candidate = Candidate::plain(agent);
        (AgentId(agent), Entry { candidate, ..entry.clone() })
    };
    registry.set((1..=8).map(of).collect());
    let policy = |name: &str| PolicyRef { name: name.to_owned(), ..PolicyRef::default() };
    let mut calls = Calls::new(policy("bounded-hash"), 7);
    let mut number = 0;
    let mut agent_of = |calls: &mut Calls, key: Option<String>, trace: u128, refused: bool| {
        number += 1;
        let (id, spec) = (CallId(number), CallSpec { trace: TraceId(trace), key, ..spec(true) });
        calls.start(NOW, id, spec, &mut ctx(&registry, &NativeSource, &mut handler()));
        if refused {
            deliver(calls, &registry, FIRST, (id, 1), Delivery::Busy);
        }
        let (agent, _node) = dispatched(calls).expect("routed");
        let attempt = if refused { 2 } else { 1 };
        deliver(calls, &registry, FIRST, (id, attempt), Delivery::Done(0));
        agent
    };
    let owl = || Some("owl".to_owned());
    let home = agent_of(&mut calls, owl(), 1, false);
    assert!((2..50).all(|trace| agent_of(&mut calls, owl(), trace, false) == home));
    let next = agent_of(&mut calls, owl(), 1, true);
    assert_ne!(next, home, "a busy agent is skipped");
    assert_eq!(agent_of(&mut calls, owl(), 2, true), next, "the second choice is stable");
    let homes: BTreeSet<_> =
        (0..50).map(|key| agent_of(&mut calls, Some(format!("bird {key}")), 1, false)).collect();
    assert_eq!(homes.len(), 8, "keys spread over all agents");
    for trace in 1..20 {
        let home = agent_of(&mut calls, None, trace, false);
        assert!((0..5).all(|_| agent_of(&mut calls, None, trace, false) == home), "{trace}");
    }
}

/// Routes and completes `count` calls, and returns the chosen agents.
fn next_agents(calls: &mut Calls, registry: &Registry, now: Time, count: u64) -> Vec<u64> {
    let route = |_| {
        calls.start(now, CALL, spec(true), &mut ctx(registry, &NativeSource, &mut handler()));
        let (agent, node) = dispatched(calls).expect("routed");
        calls.deliver(
            now,
            node,
            (CALL, 1),
            Delivery::Done(0),
            &mut ctx(registry, &NativeSource, &mut handler()),
        );
        agent.0
    };
    (0..count).map(route).collect()
}

#[test]
fn policy_state_survives_restart_as_agents_return() {
    let (mut calls, mut registry) = calls();
    // Picks are leased eight at a time, so with five agents the rotation is back at its start only
    // after a multiple of five leases.
    let plain = registry.get(AgentId(1)).expect("registered").clone();
    let entry =
        |agent| (AgentId(agent), Entry { candidate: Candidate::plain(agent), ..plain.clone() });
    registry.set((1..=5).map(entry).collect());
    next_agents(&mut calls, &registry, NOW, 999);
    let later = NOW + Duration::from_secs(10);
    assert_eq!(calls.poll_saved_state(later), None, "too few calls for a save");
    next_agents(&mut calls, &registry, later, 2);
    let saved = calls.poll_saved_state(later).expect("a save is due");
    assert_eq!(calls.poll_saved_state(later), None, "no second save is due");
    let expected = next_agents(&mut calls, &registry, later, 6);

    let fresh = || self::calls().0;
    let mut empty = fresh();
    assert_ne!(next_agents(&mut empty, &registry, NOW, 6), expected, "an empty state must differ");
    let mut next = fresh();
    next.restore_state(&saved).expect("valid state");
    let mut returning = Registry::default();
    returning.set([entry(2)].into());
    assert_eq!(next_agents(&mut next, &returning, NOW, 1), [2]);
    returning.set((1..=5).map(entry).collect());
    assert_eq!(next_agents(&mut next, &returning, NOW, 6), expected);
    assert!(fresh().restore_state(b"else").is_err());

    next_agents(&mut calls, &registry, later, 1000);
    let too_soon = later + Duration::from_millis(999);
    assert_eq!(calls.poll_saved_state(too_soon), None, "once a second at most");
    assert!(calls.poll_saved_state(later + Duration::from_secs(1)).is_some());
}

#[test]
fn round_robin_rotates_when_every_call_sees_a_new_load_sample() {
    let (mut calls, mut registry) = calls();
    let route = |latency_us| {
        registry.set_readings([(AgentId(1), LoadSample { latency_us, ..LoadSample::default() })]);
        next_agents(&mut calls, &registry, NOW, 1)
    };
    assert_eq!((1..=6).flat_map(route).collect::<Vec<_>>(), [1, 2, 1, 2, 1, 2]);
}

fn start_http(calls: &mut Calls, cx: &mut CallCtx<'_>) {
    let head = RequestHead::new("POST".to_owned(), String::new(), None, Vec::new());
    let http = Some(Box::new(Passthrough { head, blob: None }));
    calls.start(NOW, CALL, CallSpec { http, ..spec(false) }, cx);
    let head = Delivery::Head(Box::new(ResponseHead::new(200, Vec::new())));
    for delivery in [head, Delivery::Part(0, "abc".into())] {
        calls.deliver(NOW, FIRST, (CALL, 1), delivery, cx);
    }
    assert_eq!(effects(calls).0.len(), 2);
}

#[test]
fn http_response_ends_at_its_first_gap_and_repeats_a_lost_acknowledgement() {
    let ((mut calls, registry), mut failures) = (calls(), handler());
    let cx = &mut ctx(&registry, &NativeSource, &mut failures);
    start_http(&mut calls, cx);
    calls.on_read(CALL, 2);
    calls.poll_effect();
    calls.deliver(NOW, FIRST, (CALL, 1), Delivery::Part(3, Bytes::new()), cx);
    assert!(matches!(calls.poll_effect(), Some(CallEffect::Acknowledge { bytes: 2, .. })));

    calls.deliver(NOW, FIRST, (CALL, 1), Delivery::Part(5, "[DONE]".into()), cx);
    assert!(matches!(calls.poll_effect(), Some(CallEffect::Abandon { .. })));
    assert!(matches!(effects(&mut calls).0[..], [Err(RequestError::Unavailable(_))]));
}

#[test]
fn stream_that_outlasts_its_deadline_is_no_failure_of_the_agent() {
    let ((mut calls, registry), mut failures) = (calls(), handler());
    let cx = &mut ctx(&registry, &NativeSource, &mut failures);
    start_http(&mut calls, cx);
    calls.tick(NOW + Duration::from_secs(2), cx);
    assert!(matches!(effects(&mut calls).0[..], [Err(RequestError::Timeout(_))]));
    assert_eq!(failures.counts().decisions, 0);
}
