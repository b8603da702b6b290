//! The cost of routing a call at the caller's node, from its start to its reply, with the default
//! balancer as a component. Each reply changes its agent's load sample, as on a busy node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_dispatch::{
    CallCtx, CallEffect, Calls, Delivery, Entry, FailureControl, Failures, GuardedPolicy,
    NativeSource, PolicyRef, PolicySource, Registry,
};
use quorate_policy::Snapshot;
use quorate_types::view::CallSpec;
use quorate_types::{CallId, Digest, LoadSample, Time, TraceId};
use quorate_wasm::{PolicyComponent, PolicyHost, PolicyLimits, builtin};

use crate::cluster::args::runs_once;
use crate::cluster::table::{Table, note};
use crate::component::{Component, candidates};

const POLICY: &str = "peak-ewma";
const IN_FLIGHT: usize = 64;
/// The simulated time between two calls, and the calls between two merges of load samples (10 ms).
const GAP: Duration = Duration::from_micros(50);
const CALLS_PER_MERGE: usize = 200;

struct Source(Arc<PolicyComponent>);

impl PolicySource for Source {
    fn open(&self, _: &PolicyRef, seed: u64, saved: Option<&Snapshot>) -> Box<dyn GuardedPolicy> {
        Box::new(Component::open(&self.0, seed, saved))
    }

    fn ready(&self, _digest: &Digest) -> bool {
        true
    }
}

fn call(capability: &str) -> CallSpec {
    CallSpec {
        namespace: "default".to_owned(),
        capabilities: vec![capability.to_owned()],
        content_type: "text/plain".to_owned(),
        body: "hello".into(),
        deadline_ms: 10_000,
        idempotent: false,
        trace: TraceId::default(),
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    }
}

/// Returns the mean time of a call in microseconds. Calls take the capabilities in turn.
fn measure(source: &Source, agents: u64, capabilities: usize, count: usize) -> f64 {
    let names: Vec<_> = (0..capabilities).map(|nth| format!("kind-{nth}")).collect();
    let mut registry = Registry::default();
    for (candidate, name) in candidates(agents).into_iter().zip(names.iter().cycle()) {
        let (namespace, capabilities) = ("default".to_owned(), vec![name.clone()].into());
        registry.insert(Entry {
            namespace,
            capabilities,
            passthrough: false,
            is_last_resort: false,
            candidate,
        });
    }
    let named = |name: &str| PolicyRef { name: name.to_owned(), ..PolicyRef::default() };
    let mut failures = Failures::from(FailureControl::new(
        named(quorate_policy::failure::DEFAULT),
        7,
        &NativeSource,
    ));
    let mut calls = Calls::new(named(POLICY), 7);
    let (mut now, mut open, mut samples) = (Time::ZERO, VecDeque::new(), Vec::new());
    let mut started = Instant::now();
    for (number, name) in (0_u64..).zip(names.iter().cycle()).take(2 * count) {
        // The first half opens the pools and fills the sample of decisions.
        if number == count as u64 {
            started = Instant::now();
        }
        now += GAP;
        let cx = &mut CallCtx { registry: &registry, source, failures: &mut failures };
        calls.start(now, CallId(number), call(name), cx);
        let Some(CallEffect::Dispatch { call, agent, node, .. }) = calls.poll_effect() else {
            panic!("call {number} was not routed")
        };
        open.push_back((call, agent, node));
        if open.len() > IN_FLIGHT {
            let (call, agent, node) = open.pop_front().unwrap();
            calls.deliver(now, node, (call, 1), Delivery::Done(0), cx);
            assert!(matches!(calls.poll_effect(), Some(CallEffect::Reply { event: Ok(_), .. })));
            samples.push((agent, LoadSample { latency_us: number, ..LoadSample::default() }));
        }
        failures.tick(now);
        if samples.len() == CALLS_PER_MERGE {
            // Only an agent's latest sample is merged.
            samples.sort_by_key(|(agent, _sample)| *agent);
            samples.dedup_by_key(|(agent, _sample)| *agent);
            registry.set_readings(samples.drain(..));
        }
    }
    started.elapsed().as_secs_f64() * 1e6 / count as f64
}

pub(crate) fn run() {
    let host = PolicyHost::new(PolicyLimits::hot(), None).unwrap();
    let source = Source(host.admit(builtin::find(POLICY).unwrap().bytes).unwrap());
    let count = if runs_once() { 100 } else { 100_000 };
    let headers = ["capabilities", "agents", "µs per call", "× 100 agents"];
    let table = Table::start("agents-routing", &headers);
    for capabilities in [1, 30] {
        let mut base = None;
        for agents in [100, 1_000, 10_000] {
            let us = measure(&source, agents, capabilities, count);
            let ratio = us / *base.get_or_insert(us);
            table.row([capabilities.into(), agents.into(), us.into(), ratio.into()]);
        }
    }
    // Every one of these calls reopens a parked pool.
    let us = measure(&source, 10_000, 1_000, count / 20);
    table.row([1_000.into(), 10_000.into(), us.into(), serde_json::Value::Null]);
    note("");
}
