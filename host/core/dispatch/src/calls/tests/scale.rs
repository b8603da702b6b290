//! Routing with many agents and many capabilities. The tests count what reaches the policy.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation, Slot};

use super::*;
use crate::policy_loader::GuardedPolicy;

#[derive(Default)]
struct Counts {
    instances: AtomicUsize,
    tables: AtomicUsize,
    patched_rows: AtomicUsize,
}

/// Policies that count their instances and what reaches them.
#[derive(Default)]
pub(super) struct Metered(Arc<Counts>);

impl Metered {
    pub(super) fn instances(&self) -> usize {
        self.0.instances.load(Ordering::Relaxed)
    }
}

struct MeteredPolicy(Box<dyn GuardedPolicy>, Arc<Counts>, Descriptor);

impl PolicySource for Metered {
    fn open(
        &self,
        policy: &PolicyRef,
        seed: u64,
        saved: Option<&Snapshot>,
    ) -> Box<dyn GuardedPolicy> {
        self.0.instances.fetch_add(1, Ordering::Relaxed);
        let mut native = TestSource.open(policy, seed, saved);
        let descriptor = native.balancer().describe().clone();
        Box::new(MeteredPolicy(native, Arc::clone(&self.0), descriptor))
    }

    fn ready(&self, _digest: &Digest) -> bool {
        true
    }
}

impl Drop for MeteredPolicy {
    fn drop(&mut self) {
        self.1.instances.fetch_sub(1, Ordering::Relaxed);
    }
}

impl GuardedPolicy for MeteredPolicy {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }

    fn fell_back(&self) -> bool {
        false
    }

    fn restored_state(&self) -> bool {
        self.0.restored_state()
    }
}

impl Balancer for MeteredPolicy {
    fn describe(&self) -> &Descriptor {
        &self.2
    }

    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        self.1.tables.fetch_add(usize::from(!slots.is_empty()), Ordering::Relaxed);
        self.0.balancer().replace(revision, slots, columns)
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.1.patched_rows.fetch_add(slots.len(), Ordering::Relaxed);
        self.0.balancer().patch(feature, slots, values).inspect_err(|fault| panic!("{fault}"))
    }

    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault> {
        self.0.balancer().pick(key, cost)
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.0.balancer().observe(ended)
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        self.0.balancer().save()
    }
}

struct Node {
    calls: Calls,
    registry: Registry,
    source: Metered,
    failures: Failures,
    last: u64,
}

impl Node {
    fn new(policy: &str) -> Self {
        let calls = Calls::new(PolicyRef { name: policy.to_owned(), ..PolicyRef::default() }, 7);
        let (registry, source) = Default::default();
        Self { calls, registry, source, failures: handler(), last: 0 }
    }

    fn register(&mut self, agent: u64, capabilities: &[&str]) {
        self.registry.insert(Entry {
            namespace: "default".to_owned(),
            capabilities: capabilities.iter().map(|name| (*name).to_owned()).collect(),
            passthrough: false,
            is_last_resort: false,
            candidate: Candidate::plain(agent),
        });
    }

    /// Starts a call, and returns its agent.
    fn start(&mut self, capabilities: &[&str]) -> Option<u64> {
        self.last += 1;
        let capabilities = capabilities.iter().map(|name| (*name).to_owned()).collect();
        let cx = &mut ctx(&self.registry, &self.source, &mut self.failures);
        self.calls.start(NOW, CallId(self.last), CallSpec { capabilities, ..spec(true) }, cx);
        dispatched(&mut self.calls).map(|(agent, _node)| agent.0)
    }

    /// Answers an attempt of the latest call, and returns the agent of the next attempt.
    fn answer(&mut self, attempt: u32, response: Delivery) -> Option<u64> {
        let cx = &mut ctx(&self.registry, &self.source, &mut self.failures);
        self.calls.deliver(NOW, FIRST, (CallId(self.last), attempt), response, cx);
        dispatched(&mut self.calls).map(|(agent, _node)| agent.0)
    }

    /// Completes a call, after which its agent reports a new load sample.
    fn call(&mut self, capabilities: &[&str]) -> u64 {
        let agent = self.start(capabilities).expect("routed");
        self.answer(1, Delivery::Done(0));
        let sample = LoadSample { latency_us: self.last, ..LoadSample::default() };
        self.registry.set_readings([(AgentId(agent), sample)]);
        agent
    }
}

#[test]
fn work_per_call_does_not_grow_with_the_pool() {
    for policy in ["peak-ewma", "lowest-latency-us"] {
        let mut node = Node::new(policy);
        (1..=10_000).for_each(|agent| node.register(agent, &["echo"]));
        for number in 0..1_000 {
            node.call(&["echo"]);
            node.register(20_000 + number, &["unrelated"]);
        }
        let Counts { tables, patched_rows, .. } = &*node.source.0;
        assert_eq!(tables.load(Ordering::Relaxed), 1, "{policy} got one table");
        assert!(patched_rows.load(Ordering::Relaxed) <= 2 * 1_000, "{policy}");
    }
}

#[test]
fn thousand_capabilities_keep_their_policy_state_in_few_instances() {
    let mut node = Node::new("round-robin");
    let names: Vec<String> = (0..1_000).map(|number| format!("kind-{number}")).collect();
    for (number, name) in (0..).zip(&names) {
        (0..3).for_each(|nth| node.register(3 * number + nth, &[name]));
    }
    for round in 0..7 {
        for (number, name) in (0..).zip(&names) {
            assert_eq!(node.call(&[name]), 3 * number + round % 3, "{name} continues its rotation");
            assert!(node.source.instances() <= OPEN_POOLS_MAX);
        }
    }
    let later = NOW + Duration::from_secs(60);
    let saved = (0..1_000).find_map(|_step| node.calls.poll_saved_state(later));
    let mut restarted = Node { registry: node.registry, ..Node::new("round-robin") };
    restarted.calls.restore_state(&saved.expect("every pool was saved")).expect("valid state");
    assert_eq!(restarted.call(&["kind-0"]), 1, "the state of a parked pool is saved too");
}

#[test]
fn parked_pool_still_counts_its_open_calls() {
    let mut node = Node::new("lowest-total-in-flight");
    (1..=2).for_each(|agent| node.register(agent, &["slow"]));
    assert_eq!(node.start(&["slow"]), Some(1));
    for number in 0..3 * OPEN_POOLS_MAX as u64 {
        let name = format!("kind-{number}");
        node.register(10 + number, &[&name]);
        node.call(&[&name]);
    }
    assert_eq!([node.call(&["slow"]), node.call(&["slow"])], [2, 2], "the first agent is busy");
}

#[test]
fn pool_of_several_capabilities_follows_its_agents() {
    let mut node = Node::new("lowest-load");
    node.register(1, &["a"]);
    node.register(2, &["b"]);
    assert_eq!(node.start(&["a", "b"]), None);
    (3..=4).for_each(|agent| node.register(agent, &["a", "b"]));
    let loaded = |load| LoadSample { load, ..LoadSample::default() };
    for (busy, idle) in [(3, 4), (4, 3), (3, 4)] {
        let samples = [(busy, loaded(9)), (idle, loaded(0))];
        node.registry.set_readings(samples.map(|(agent, sample)| (AgentId(agent), sample)));
        assert_eq!(node.call(&["b", "a"]), idle);
    }
    node.register(4, &["a"]);
    assert_eq!(node.call(&["a", "b"]), 3);
    node.registry.remove(AgentId(3));
    assert_eq!(node.start(&["a", "b"]), None);
}

#[test]
fn call_tries_a_bounded_number_of_busy_agents_before_it_waits() {
    let mut node = Node::new("round-robin");
    (1..=1_000).for_each(|agent| node.register(agent, &["echo"]));
    node.start(&["echo"]);
    let last = (1..).find(|attempt| node.answer(*attempt, Delivery::Busy).is_none());
    assert_eq!((last, node.calls.in_flight()), (Some(128), 1));
}
