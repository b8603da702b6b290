//! The items for routing policies, their configuration, and the metrics that agents report to them.

use std::fmt::Debug;
use std::ops::RangeInclusive;

use quorate_sdk::routing::{
    self, Endpoint, Inputs, Metric, Observation, Policy, TestPool, Work, contract,
};
use quorate_sdk::{Config, Fault, Outcome, Snapshot, metrics};

type Pool = TestPool<First>;
type Score = fn(&Endpoint) -> Option<f64>;

traits! {
    [Clone + Debug] Endpoint;
    [Clone + Debug + Default] Inputs, Work;
    [Copy + Debug] Observation;
    [Copy + Debug + PartialEq] Metric, contract::WorkKind;
    [Extend<Endpoint>] Pool;
}

fields! {
    Endpoint {
        id: u64, name: String, weight: u32, capacity: u32, local: bool, in_flight: u32,
        total_in_flight: u32, latency_us: u64, success_ppm: u32
    }
    Observation { outcome: Outcome, latency_us: u64, duration_us: u64 }
    Work {
        kind: contract::WorkKind, key: Option<u64>, cost: u32, size: u64, priority: u8,
        attempt: u32, prefix: Vec<u64>, now_ms: u64, random: u64
    }
}

enums! {
    Metric { Fresh { 0: f64 }, Stale { 0: f64 }, NotFinite {}, Missing {} }
    contract::WorkKind { Call {}, Task {} }
}

functions! {
    fn Config::in_range(&Config, &str, u32, RangeInclusive<u32>) -> Result<u32, Fault>;
    fn Config::parse_with_text(&[u8], &[&str], &[&str]) -> Result<Config, Fault>;
    fn Config::text(&Config, &str) -> Option<&str>;
    fn Endpoint::label(&Endpoint, &str) -> Option<&str>;
    fn Endpoint::metric(&Endpoint, &str) -> Option<f64>;
    fn Endpoint::metric_state(&Endpoint, &str) -> Metric;
    fn Endpoint::new(&str) -> Endpoint;
    fn Endpoint::node_label(&Endpoint, &str) -> Option<&str>;
    fn Endpoint::with_capacity(Endpoint, u32) -> Endpoint;
    fn Endpoint::with_label(Endpoint, &str, &str) -> Endpoint;
    fn Endpoint::with_metric(Endpoint, &str, f64) -> Endpoint;
    fn Endpoint::with_node_label(Endpoint, &str, &str) -> Endpoint;
    fn Endpoint::with_stale_metrics(Endpoint) -> Endpoint;
    fn Endpoint::with_total_in_flight(Endpoint, u32) -> Endpoint;
    fn Endpoint::with_weight(Endpoint, u32) -> Endpoint;
    fn Inputs::block_bytes(Inputs, u32) -> Inputs;
    fn Inputs::headers(Inputs, [&str; 1]) -> Inputs;
    fn Inputs::labels(Inputs, [&str; 1]) -> Inputs;
    fn Inputs::metrics(Inputs, bool) -> Inputs;
    fn Inputs::prefix_blocks(Inputs, u32) -> Inputs;
    fn Policy::inputs(&First) -> Inputs;
    fn Policy::observe(&mut First, &Endpoint, &Observation) -> ();
    fn Pool::endpoint(&mut Pool, &str) -> &mut Endpoint;
    fn Pool::finish(&mut Pool, &str, Outcome, u64) -> ();
    fn Pool::new([Endpoint; 1]) -> Pool;
    fn Pool::open(&str, u64) -> Result<Pool, Fault>;
    fn Pool::pick(&mut Pool, Work) -> Option<&str>;
    fn Pool::pick_except(&mut Pool, Work, &[&str]) -> Option<&str>;
    fn Pool::policy(&Pool) -> &First;
    fn Pool::put(&mut Pool, Endpoint) -> ();
    fn Pool::remove(&mut Pool, &str) -> ();
    fn Pool::restore(&str, &Snapshot) -> Result<Pool, Fault>;
    fn Pool::save(&Pool) -> Result<Snapshot, Fault>;
    fn Pool::set_entry_label(&mut Pool, &str, &str) -> ();
    fn Work::entry_label(&Work, &str) -> Option<&str>;
    fn Work::header(&Work, &str) -> Option<&str>;
    fn Work::label(&Work, &str) -> Option<&str>;
    fn Work::with_header(Work, &str, &str) -> Work;
    fn Work::with_key(Work, u64) -> Work;
    fn Work::with_label(Work, &str, &str) -> Work;
    fn Work::with_prefix(Work, Vec<u64>) -> Work;
    fn metrics::report(&[(&str, f64)]) -> Result<(), Fault>;
    fn routing::least_loaded(&Work, &[Endpoint]) -> Option<&Endpoint>;
    fn routing::lowest_score(&Work, &[Endpoint], Score) -> Option<&Endpoint>;
    fn routing::rendezvous(u64, &[Endpoint]) -> Option<&Endpoint>;
    fn routing::rendezvous_hash(u64, u64) -> u64;
}

/// Implements only the required items.
struct First;

impl Policy for First {
    const NAME: &'static str = "first";
    const STATE_SCHEMA: u32 = 6;

    fn open(_config: &[u8]) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn choose<'a>(&mut self, _work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint> {
        endpoints.first()
    }
}

fn score(_work: &Work, endpoint: &Endpoint) -> Option<f64> {
    endpoint.metric("queue")
}

// A program can export only one routing policy. This form expands to the macro's other two.
quorate_sdk::export_routing!(
    "shortest-queue",
    score = score,
    metrics = true,
    labels = ["tier"],
    headers = ["x-user"],
    prefix_blocks = 8,
    block_bytes = 256,
);

traits! {
    [Policy] ExportedPolicy;
}

#[test]
fn provided_policy_items_keep_their_defaults() {
    assert_eq!(First::READS_SCHEMAS, [6]);
    assert_eq!(First.save(), [0; 0]);
    assert_eq!(First.restore(6, b"state"), Ok(()));
}
