//! Routing cost: a pick through each built-in balancer that only weighs load, and a whole router,
//! including leased batches and in-flight counts. A policy's native build is timed too, if it has one.
//!
//! `QUORATE_BASELINE=DIR` also times each `DIR/NAME.wasm`, such as the built-ins of another release.
//!
//! Single picks are also reported in bare WebAssembly calls, timed just before each case, because
//! that unit depends less on the machine's speed than nanoseconds do.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod component;

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use component::{Component, candidates};
use criterion::Criterion;
use quorate_benches::{Case, Report};
use quorate_dispatch::{
    Endpoints, GuardedPolicy, NativeSource, PolicyRef, PolicySource as _, Router, WorkItem,
};
use quorate_policy::{Balancer, Feature, Observation, Outcome, Slot, by_name};
use quorate_types::rng::Rng;
use quorate_wasm::conformance::benchmark::BareCall;
use quorate_wasm::{
    ComponentInfo, PolicyComponent, PolicyHost, PolicyLimits, builtin, can_decline,
};

const SEED: u64 = 7;
const SIZES: [u32; 4] = [3, 60, 100, 1_000];
const BATCH: u32 = 64;
/// Picks in flight at a router.
const IN_FLIGHT: usize = 64;

/// Returns the cases of a built-in balancer: the baseline's component if there is one, and its own.
fn components(host: &PolicyHost, name: &str) -> Vec<(&'static str, Arc<PolicyComponent>)> {
    let mut cases = Vec::new();
    if let Some(folder) = std::env::var_os("QUORATE_BASELINE") {
        let bytes = std::fs::read(Path::new(&folder).join(format!("{name}.wasm"))).unwrap();
        cases.push(("baseline", host.admit(&bytes).unwrap()));
    }
    cases.push(("component", host.admit(builtin::find(name).unwrap().bytes).unwrap()));
    cases
}

fn batched_balancers() -> impl Iterator<Item = &'static str> {
    let balancers = builtin::all().iter().filter(|one| one.world == builtin::World::Balancer);
    let batched = balancers.filter(|one| !can_decline(&ComponentInfo::read(one.bytes).unwrap()));
    batched.map(|one| one.name)
}

/// Gives a policy `count` endpoints with seeded load samples.
fn fill(policy: &mut dyn Balancer, count: u32) {
    let mut random = Rng::new(SEED);
    let slots: Vec<Slot> = (0..count).collect();
    let features = policy.describe().features.clone();
    let mut columns = Vec::new();
    for feature in features {
        let (min, bound) = match feature {
            Feature::InFlight => (0, 8),
            Feature::Load => (0, 11),
            Feature::LatencyUs => (500, 50_000),
            Feature::SuccessPpm => (900_000, 100_001),
            Feature::Weight => (1, 1),
            Feature::Capacity => (16, 1),
            Feature::Local => (0, 2),
            Feature::Id => (0, 1 << 31),
            Feature::TotalInFlight => (0, 8),
        };
        columns.extend(slots.iter().map(|_| min + i64::try_from(random.below(bound)).unwrap()));
    }
    policy.replace(1, &slots, &columns).unwrap();
}

fn pick_once_each(policy: &mut dyn Balancer, key: &mut u64, iterations: u64) {
    for _ in 0..iterations {
        *key += 1;
        black_box(policy.pick(*key, 1).unwrap().unwrap());
    }
}

fn pick_by_batch(policy: &mut dyn Balancer, key: &mut u64, iterations: u64) {
    let mut picked = Vec::new();
    for _ in 0..iterations {
        picked.clear();
        policy.pick_batch(*key, BATCH, &mut picked).unwrap();
        *key += u64::from(BATCH);
        black_box(picked.last().unwrap());
    }
}

/// Runs the given number of picks or batches.
type PickLoop = fn(&mut dyn Balancer, &mut u64, u64);

fn picks(criterion: &mut Criterion, report: &mut Report, host: &PolicyHost) {
    let modes: [(&str, u64, PickLoop); 2] =
        [("pick", 1, pick_once_each), ("pick-batch", u64::from(BATCH), pick_by_batch)];
    let mut bare = BareCall::new().unwrap();
    for name in batched_balancers() {
        let components = components(host, name);
        for (mode, ops, pick) in modes {
            for count in SIZES {
                let title = format!("{mode}/{name}/{count}");
                let bare_call_ns = (ops == 1).then(|| bare.time().unwrap());
                let mut group = report.group(criterion, &title);

                for (label, component) in &components {
                    let mut plugin = Component::open(component, SEED, None).guarded;
                    fill(&mut plugin, count);
                    let mut key = 0;
                    let case = Case::new(*label).with_ops(ops).with_bare_call(bare_call_ns);
                    report.run(&mut group, &title, case, |iterations| {
                        pick(&mut plugin, &mut key, iterations);
                    });
                    assert_eq!(plugin.counters().read(), <_>::default(), "{title}: {label} failed");
                }

                if let Some(mut native) = by_name(name, b"", SEED) {
                    fill(native.as_mut(), count);
                    let mut key = 0;
                    let case = Case::new("native").with_ops(ops);
                    report.run(&mut group, &title, case, |iterations| {
                        pick(native.as_mut(), &mut key, iterations);
                    });
                }
                group.finish();
            }
        }
    }
}

/// A router with picks in flight. The oldest pick completes before each new one.
struct LoadedRouter {
    router: Router,
    table: Endpoints,
    open: [Option<Slot>; IN_FLIGHT],
    oldest: usize,
}

impl LoadedRouter {
    fn new(policy: Box<dyn GuardedPolicy>, batch: u32) -> Self {
        let mut table = Endpoints::default();
        table.set(candidates(100));
        let router = Router::new(policy, batch, &table);
        Self { router, table, open: [None; IN_FLIGHT], oldest: 0 }
    }

    fn route(&mut self, iterations: u64) {
        for _ in 0..iterations {
            let oldest = &mut self.open[self.oldest];
            if let Some(slot) = oldest.take() {
                self.table.count(slot, -1);
                self.router.on_count(slot, &self.table);
                self.router.learn(Observation::new(slot, 700, Outcome::Ok));
            }
            let pick = self.router.pick(&WorkItem::default(), 0, &self.table).unwrap();
            self.table.count(pick.slot, 1);
            self.router.on_count(pick.slot, &self.table);
            *oldest = Some(black_box(pick).slot);
            self.oldest = (self.oldest + 1) % IN_FLIGHT;
        }
    }
}

fn routers(criterion: &mut Criterion, report: &mut Report, host: &PolicyHost) {
    for name in ["round-robin", "peak-ewma"] {
        let components = components(host, name);
        let title = format!("router/{name}/100");
        let mut group = report.group(criterion, &title);
        for batch in [64, 256] {
            for (label, component) in &components {
                let plugin = Component::open(component, SEED, None);
                let counters = plugin.guarded.counters();
                let mut router = LoadedRouter::new(Box::new(plugin), batch);
                let case = Case::new(format!("{label}-{batch}"));
                report.run(&mut group, &title, case, |iterations| router.route(iterations));
                assert_eq!(counters.read(), <_>::default(), "{title}: {label} failed");
            }

            let policy = PolicyRef { name: name.to_owned(), ..PolicyRef::default() };
            let mut native = LoadedRouter::new(NativeSource.open(&policy, SEED, None), batch);
            report.run(&mut group, &title, Case::new(format!("native-{batch}")), |iterations| {
                native.route(iterations);
            });
        }
        group.finish();
    }
}

fn main() {
    let mut criterion = Criterion::default()
        .sample_size(50)
        .warm_up_time(Duration::from_millis(200))
        .measurement_time(Duration::from_secs(1))
        .configure_from_args();
    let host = PolicyHost::new(PolicyLimits::hot(), None).unwrap();
    let mut report = Report::new();
    picks(&mut criterion, &mut report, &host);
    routers(&mut criterion, &mut report, &host);
    criterion.final_summary();
    report.print();
}
