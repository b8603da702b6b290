//! Benchmarks a component against the built-in plugins and their native implementations.
//!
//! Each result is the median of interleaved rounds, so background load favours no candidate.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_policy::{Balancer, by_name};
use quorate_types::text::error_chain;
use quorate_types::{Payload, TraceId};
use serde::Serialize;
use wasmtime::{Engine, Instance, Module, Store, TypedFunc};

use crate::agent::{AgentHost, Grants, Work, WorkKind};
use crate::builtin::{self, World};
use crate::conformance::{InMemoryEnv, fill, slots_of};
use crate::error::HostError;
use crate::limits::{AgentLimits, PolicyLimits};
use crate::policy::host::PolicyHost;
use crate::trap::reason;

const SEED: u64 = 7;
const ROUNDS: usize = 9;
const ROUND: Duration = Duration::from_millis(4);
/// The batch size that a router uses when it prefetches picks.
const BATCH: u32 = 64;
const WORKS: usize = 200;
const WORK_MS_MAX: u64 = 10_000;

/// Pick latency of one policy.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PolicyTiming {
    /// The policy's name.
    pub policy: String,
    /// Nanoseconds per single pick.
    pub pick_ns: f64,
    /// The same latency in multiples of a [`BareCall`], which factors out machine speed.
    pub pick_calls: f64,
    /// Nanoseconds per pick in batches of 64.
    pub batched_ns: f64,
    /// Nanoseconds per single pick of the native policy of the same name, if there is one.
    pub native_ns: Option<f64>,
}

/// Work latency of an agent, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct AgentTiming {
    /// The first work item, including instantiation.
    pub first_us: f64,
    /// Median of the remaining work items.
    pub p50_us: f64,
    /// 99th percentile of the remaining work items.
    pub p99_us: f64,
}

/// A core-module function that adds two numbers. Measures the minimum cost of entering the sandbox
/// on this machine under its current load.
pub struct BareCall {
    store: Store<()>,
    add: TypedFunc<(i32, i32), i32>,
}

/// `(module (func (export "add") (param i32 i32) (result i32) local.get 0 local.get 1 i32.add))`
const BARE: &[u8] = b"\0asm\x01\0\0\0\
    \x01\x07\x01\x60\x02\x7f\x7f\x01\x7f\
    \x03\x02\x01\0\
    \x07\x07\x01\x03add\0\0\
    \x0a\x09\x01\x07\0\x20\0\x20\x01\x6a\x0b";

impl BareCall {
    /// Compiles and instantiates the module.
    ///
    /// # Errors
    /// Returns the engine's error message.
    pub fn new() -> Result<Self, String> {
        let made = || {
            let engine = Engine::default();
            let mut store = Store::new(&engine, ());
            let instance = Instance::new(&mut store, &Module::new(&engine, BARE)?, &[])?;
            let add = instance.get_typed_func(&mut store, "add")?;
            Ok(Self { store, add })
        };
        made().map_err(|error: wasmtime::Error| reason(&error))
    }

    /// Returns the nanoseconds per call, averaged over a few milliseconds.
    ///
    /// # Errors
    /// Returns the trap message.
    pub fn time(&mut self) -> Result<f64, String> {
        time(1, |call| {
            let sum = self.add.call(&mut self.store, (1, i32::from(call % 2 == 0)));
            sum.map(|sum| {
                black_box(sum);
            })
            .map_err(|error| reason(&error))
        })
    }
}

struct Runner {
    name: String,
    component: Box<dyn Balancer>,
    native: Option<Box<dyn Balancer>>,
    rounds: Vec<[f64; 4]>,
}

/// Benchmarks a balancer and all built-in balancers with the same number of endpoints.
///
/// # Errors
/// Returns a human-readable message if the component cannot run.
pub fn benchmark_balancer(component: &[u8], slots: usize) -> Result<Vec<PolicyTiming>, String> {
    let host = |limits| PolicyHost::new(limits, None).map_err(|error| error_chain(&error));
    let (trial, hot) = (host(PolicyLimits::trial())?, host(PolicyLimits::hot())?);
    let ships = builtin::all().iter().filter(|one| one.world == World::Balancer);
    let ships = ships.map(|one| (one.name.to_owned(), one.bytes, &hot));
    let mut runners = Vec::new();
    for (name, bytes, host) in std::iter::once((String::new(), component, &trial)).chain(ships) {
        let admitted = host.admit(bytes).map_err(|error| error_chain(&error))?;
        let mut policy = admitted.open(b"", SEED).map_err(|error| error_chain(&error))?;
        fill(&mut policy, &slots_of(slots))?;
        let descriptor = &admitted.descriptor().name;
        let mut native = by_name(descriptor, b"", SEED);
        if let Some(native) = &mut native {
            fill(native.as_mut(), &slots_of(slots))?;
        }
        let name = if name.is_empty() { format!("{descriptor} (yours)") } else { name };
        runners.push(Runner { name, component: Box::new(policy), native, rounds: Vec::new() });
    }
    let mut bare = BareCall::new()?;
    for _round in 0..ROUNDS {
        for runner in &mut runners {
            let call = bare.time()?;
            let one = time_picks(runner.component.as_mut(), 1)?;
            let many = time_picks(runner.component.as_mut(), BATCH)?;
            let native = runner.native.as_mut().map(|native| time_picks(native.as_mut(), 1));
            runner.rounds.push([one, one / call, many, native.transpose()?.unwrap_or(f64::NAN)]);
        }
    }
    let pace = |runner: Runner| {
        let [pick_ns, pick_calls, batched_ns, native_ns] = [0, 1, 2, 3]
            .map(|column| median(runner.rounds.iter().map(|round| round[column]).collect()));
        let native_ns = runner.native.is_some().then_some(native_ns);
        PolicyTiming { policy: runner.name, pick_ns, pick_calls, batched_ns, native_ns }
    };
    Ok(runners.into_iter().map(pace).collect())
}

fn time_picks(policy: &mut dyn Balancer, at_once: u32) -> Result<f64, String> {
    let mut picked = Vec::new();
    time(at_once, |picks| {
        if at_once == 1 {
            return policy.pick(u64::from(picks), 1).map(drop).map_err(|fault| error_chain(&fault));
        }
        picked.clear();
        let result = policy.pick_batch(u64::from(picks), at_once, &mut picked);
        result.map_err(|fault| error_chain(&fault))
    })
}

/// Returns the nanoseconds per operation over one round. Each call performs `at_once` operations.
fn time(at_once: u32, mut call: impl FnMut(u32) -> Result<(), String>) -> Result<f64, String> {
    let (started, mut done) = (Instant::now(), 0_u32);
    while started.elapsed() < ROUND {
        // Read the clock once per 64 operations, whatever the batch size.
        for _call in 0..BATCH / at_once {
            call(done)?;
            done += at_once;
        }
    }
    Ok(started.elapsed().as_secs_f64() * 1e9 / f64::from(done))
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Times an agent by sending `input` to its first capability. Needs a tokio runtime with timers.
///
/// # Errors
/// Returns a human-readable message if the agent cannot run or the work fails.
pub async fn benchmark_agent(component: &[u8], input: Bytes) -> Result<AgentTiming, String> {
    let host = |error: HostError| error_chain(&error);
    let host = AgentHost::new(AgentLimits::trial(), None).map_err(host)?;
    let agent = host.admit(component, Grants::ALL).map_err(|error| error_chain(&error))?;
    let capability = agent.descriptor().capabilities.names().first().cloned();
    let work = Work {
        kind: WorkKind::Call,
        id: "1".to_owned(),
        attempt: 1,
        lease: None,
        capability: capability.ok_or("the agent declares no capability")?,
        content_type: "text/plain".to_owned(),
        input: Payload::Inline(input),
        trace: TraceId(1),
        deadline_ms: WORK_MS_MAX,
        http: None,
    };
    let mut instance = agent.start(Arc::new(InMemoryEnv::default()), SEED);
    let mut took = Vec::new();
    for _work in 0..=WORKS {
        let started = Instant::now();
        instance.handle(work.clone()).await.map_err(|fault| error_chain(&fault))?;
        took.push(started.elapsed().as_secs_f64() * 1e6);
    }
    let first_us = took.remove(0);
    took.sort_by(f64::total_cmp);
    Ok(AgentTiming { first_us, p50_us: took[WORKS / 2], p99_us: took[WORKS * 99 / 100] })
}
