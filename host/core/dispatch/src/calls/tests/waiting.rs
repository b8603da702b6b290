//! The queue of waiting calls: their order, and how often each is sent.

use std::sync::atomic::{AtomicU32, Ordering};

use quorate_policy::inputs::{Inputs, Work};
use quorate_policy::{Balancer, Decision, Descriptor, Fault, Feature, Observation, Slot};

use super::*;
use crate::policy_loader::GuardedPolicy;

const STEP: Duration = Duration::from_millis(1);

/// A caller's node with two agents, which take `limit` calls each and run one in `call_time`.
struct Cluster<S> {
    calls: Calls,
    registry: Registry,
    failures: Failures,
    source: S,
    now: Time,
    limit: usize,
    call_time: Duration,
    running: Vec<(Time, NodeId, (CallId, u32))>,
    sent: usize,
    taken: Vec<u64>,
}

impl<S: PolicySource> Cluster<S> {
    fn new(source: S, limit: usize, call_time: Duration) -> Self {
        let (calls, registry) = calls();
        let (failures, running, taken) = (handler(), Vec::new(), Vec::new());
        Self {
            calls,
            registry,
            failures,
            source,
            now: NOW,
            limit,
            call_time,
            running,
            sent: 0,
            taken,
        }
    }

    fn start(&mut self, id: u64, cost: u32) {
        let hints = quorate_types::routing::CallHints::of(Default::default(), Some(cost));
        let spec = CallSpec { deadline_ms: 600_000, hints, ..spec(false) };
        let cx = &mut ctx(&self.registry, &self.source, &mut self.failures);
        self.calls.start(self.now, CallId(id), spec, cx);
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += STEP;
            let now = self.now;
            let cx = &mut ctx(&self.registry, &self.source, &mut self.failures);
            for (_end, node, attempt) in self.running.extract_if(.., |(end, ..)| *end <= now) {
                self.calls.deliver(now, node, attempt, Delivery::Done(0), cx);
            }
            if self.calls.poll_timeout().is_some_and(|due| due <= now) {
                self.calls.tick(now, cx);
            }

            while let Some(effect) = self.calls.poll_effect() {
                let CallEffect::Dispatch { call, attempt, node, .. } = effect else { continue };
                self.sent += 1;
                if self.running.iter().filter(|(_end, at, _)| *at == node).count() < self.limit {
                    self.running.push((now + self.call_time, node, (call, attempt)));
                    self.taken.push(call.0);
                } else {
                    self.calls.deliver(now, node, (call, attempt), Delivery::Busy, cx);
                }
            }
        }
    }
}

#[test]
fn calls_beyond_the_slots_are_sent_about_once_and_in_order() {
    let mut cluster = Cluster::new(NativeSource, 4, Duration::from_millis(200));
    for id in 0..400 {
        cluster.start(id, 1);
        cluster.run(STEP);
    }
    cluster.run(Duration::from_secs(10));

    assert_eq!(cluster.taken, Vec::from_iter(0..400), "no slot was left idle for long");
    assert!(cluster.sent < 520, "400 calls were sent {} times", cluster.sent);
}

#[test]
fn slots_that_other_nodes_have_freed_are_found() {
    let mut cluster = Cluster::new(NativeSource, 0, Duration::from_secs(60));
    for id in 0..200 {
        cluster.start(id, 1);
        cluster.run(STEP);
    }
    cluster.run(Duration::from_secs(5));
    assert!(cluster.sent < 60, "{} probes in five seconds", cluster.sent);

    cluster.limit = 100;
    cluster.run(Duration::from_millis(600));
    assert_eq!(cluster.taken.len(), 200);
}

/// A policy that takes as many calls as it has tokens, and never one that costs more than 1.
#[derive(Default)]
struct TokenBucket(Arc<AtomicU32>, Inputs);

struct TokenPolicy(Box<dyn GuardedPolicy>, Arc<AtomicU32>, Descriptor, Inputs);

impl PolicySource for TokenBucket {
    fn open(
        &self,
        policy: &PolicyRef,
        seed: u64,
        saved: Option<&Snapshot>,
    ) -> Box<dyn GuardedPolicy> {
        let mut native = NativeSource.open(policy, seed, saved);
        let descriptor = native.balancer().describe().clone();
        Box::new(TokenPolicy(native, Arc::clone(&self.0), descriptor, self.1.clone()))
    }

    fn ready(&self, _digest: &Digest) -> bool {
        true
    }
}

impl GuardedPolicy for TokenPolicy {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }

    fn fell_back(&self) -> bool {
        false
    }

    fn restored_state(&self) -> bool {
        false
    }
}

impl Balancer for TokenPolicy {
    fn describe(&self) -> &Descriptor {
        &self.2
    }

    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        self.0.balancer().replace(revision, slots, columns)
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.0.balancer().patch(feature, slots, values)
    }

    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault> {
        self.0.balancer().pick(key, cost)
    }

    fn inputs(&self) -> Option<&Inputs> {
        Some(&self.3)
    }

    fn decide(&mut self, key: u64, work: &Work<'_>) -> Result<Decision, Fault> {
        if work.inputs.cost > Some(1) || self.1.load(Ordering::Relaxed) == 0 {
            return Ok(Decision::Wait);
        }
        self.1.fetch_sub(1, Ordering::Relaxed);
        self.pick(key, 1).map(Decision::from)
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.0.balancer().observe(ended)
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        self.0.balancer().save()
    }
}

#[test]
fn declined_calls_start_in_order_of_arrival() {
    let mut cluster = Cluster::new(TokenBucket::default(), 1_000, STEP);
    for id in 0..300 {
        if id % 3 == 0 {
            cluster.source.0.fetch_add(1, Ordering::Relaxed);
        }
        cluster.start(id, 1);
        cluster.run(10 * STEP);
    }
    assert_eq!(cluster.taken, Vec::from_iter(0..100));
}

#[test]
fn calls_that_are_always_declined_hold_up_no_others() {
    let mut cluster = Cluster::new(TokenBucket::default(), 1_000, STEP);
    (0..100).for_each(|id| cluster.start(id, 2));
    cluster.start(100, 1);
    cluster.run(Duration::from_secs(1));

    cluster.source.0.store(2, Ordering::Relaxed);
    cluster.run(Duration::from_millis(300));
    cluster.start(101, 1);
    cluster.run(STEP);
    assert_eq!(cluster.taken, [100, 101]);
}

#[test]
fn few_bodies_are_decoded_at_once_and_a_cancelled_one_is_skipped() {
    let inputs = Inputs { attributes: vec!["body:/model".to_owned()], ..Inputs::default() };
    let source = TokenBucket(Arc::new(AtomicU32::new(9)), inputs);
    let (mut calls, registry) = calls();
    let mut failures = handler();
    let cx = &mut ctx(&registry, &source, &mut failures);
    let headers = vec![("content-encoding".to_owned(), "gzip".to_owned())];
    let head = RequestHead::new("POST".to_owned(), String::new(), None, headers);
    let http = Some(Box::new(Passthrough { head, blob: None }));
    let request = CallSpec { http, body: "not gzip".into(), ..spec(false) };

    for id in 1..=4 {
        calls.start(NOW, CallId(id), request.clone(), cx);
    }
    let Some(CallEffect::Parse(CallId(1), body)) = calls.poll_effect() else { panic!("no parse") };
    assert!(matches!(calls.poll_effect(), Some(CallEffect::Parse(CallId(2), _))));
    assert_eq!(calls.poll_effect(), None);

    // The first call's thread is still at work.
    calls.cancel(NOW, CallId(1), cx.failures);
    calls.cancel(NOW, CallId(3), cx.failures);
    assert_eq!(calls.poll_effect(), None);

    calls.on_parsed(NOW, CallId(1), body.parse(), cx);
    assert!(matches!(calls.poll_effect(), Some(CallEffect::Parse(CallId(4), _))));
    assert_eq!(calls.poll_effect(), None);
}

#[test]
fn large_body_is_parsed_elsewhere_and_a_missing_one_gets_429() {
    let inputs = Inputs { attributes: vec!["body:/model".to_owned()], ..Inputs::default() };
    let source = TokenBucket(Arc::new(AtomicU32::new(9)), inputs);
    let (mut calls, registry) = calls();
    let mut failures = handler();
    let cx = &mut ctx(&registry, &source, &mut failures);
    let request = |blob_bytes| {
        let head = RequestHead::new("POST".to_owned(), String::new(), None, Vec::new());
        let http = Passthrough { head, blob: Some((Digest::default(), blob_bytes)) };
        CallSpec { http: Some(Box::new(http)), body: vec![b' '; 20_000].into(), ..spec(false) }
    };

    calls.start(NOW, CALL, request(20_000), cx);
    let Some(CallEffect::Parse(CALL, body)) = calls.poll_effect() else { panic!("not parsed") };
    assert_eq!(calls.poll_effect(), None);
    calls.on_parsed(NOW, CALL, body.parse(), cx);
    assert_eq!(effects(&mut calls).1, [1]);

    calls.start(NOW, CallId(2), request(20_001), cx);
    assert!(matches!(effects(&mut calls).0[..], [Err(RequestError::Busy { .. })]));
}
