//! The balancer API for `quorate:balancer@0.3.0`, as a policy's author uses it.

use std::collections::BTreeSet;

use quorate_sdk::routing::{
    Endpoint, Metric, Observation, Policy, TestPool, Work, least_loaded, lowest_score, rendezvous,
    rendezvous_hash,
};
use quorate_sdk::{Fault, Outcome, Snapshot};

/// Follows a header or a label that names an endpoint. It does not ask for the label `ignored`.
fn choose<'a>(work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint> {
    match work.header("X-Agent").or(work.label("agent")).or(work.label("ignored")) {
        Some(name) => endpoints.iter().find(|one| one.name == name),
        None => least_loaded(work, endpoints),
    }
}

quorate_sdk::export_routing!("named", choose = choose, labels = ["agent"], headers = ["x-Agent"]);

/// Remembers the names that it was offered, and counts failures.
#[derive(Default)]
struct Recorder {
    offered: BTreeSet<String>,
    failures: u8,
}

impl Policy for Recorder {
    const NAME: &'static str = "recorder";
    const STATE_SCHEMA: u32 = 7;

    fn open(_config: &[u8]) -> Result<Self, Fault> {
        Ok(Self::default())
    }

    fn choose<'a>(&mut self, _work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint> {
        assert!(endpoints.iter().all(|one| one.metric_state("queue") == Metric::Missing));
        self.offered = endpoints.iter().map(|one| one.name.clone()).collect();
        Some(&endpoints[0])
    }

    fn observe(&mut self, _endpoint: &Endpoint, observation: &Observation) {
        self.failures += u8::from(observation.outcome == Outcome::Error);
    }

    fn save(&self) -> Vec<u8> {
        vec![self.failures]
    }

    fn restore(&mut self, _schema: u32, state: &[u8]) -> Result<(), Fault> {
        self.failures = state[0];
        Ok(())
    }
}

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn endpoints() -> [Endpoint; 5] {
    NAMES.map(Endpoint::new)
}

#[test]
fn policy_is_offered_exactly_the_endpoints_that_are_not_skipped() {
    let mut pool = TestPool::<Recorder>::new(endpoints().map(|one| one.with_metric("queue", 1.0)));

    for subset in 0..31 {
        let is_skipped = |index: &usize| (subset >> index) & 1 == 1;
        // Descending, and each twice.
        let skip: Vec<&str> = (0..5).rev().filter(is_skipped).flat_map(|n| [NAMES[n]; 2]).collect();
        let rest = NAMES.into_iter().filter(|name| !skip.contains(name));

        assert!(pool.pick_except(Work::default(), &skip).is_some());
        assert_eq!(pool.policy().offered, rest.map(String::from).collect());
    }
    assert_eq!(pool.pick_except(Work::default(), &NAMES), None);

    pool.remove("a");
    assert_eq!(pool.pick(Work::default()), Some("b"));
}

#[test]
fn policy_sees_only_the_inputs_that_it_asks_for() {
    let mut pool = TestPool::<ExportedPolicy>::new(endpoints());

    assert_eq!(pool.pick(Work::default().with_header("X-AGENT", "d")), Some("d"));
    assert_eq!(pool.pick(Work::default().with_label("agent", "d")), Some("d"));
    assert_eq!(pool.pick(Work::default().with_label("agent", "unknown")), None);
    assert!(pool.pick(Work::default().with_label("ignored", "unknown")).is_some());
    assert!(TestPool::<ExportedPolicy>::open(r#"{"choices": 2}"#, 0).is_err());
}

#[test]
fn agent_label_hides_node_label() {
    let on_node = Endpoint::new("a").with_node_label("zone", "node");
    assert_eq!(on_node.label("zone"), Some("node"));
    assert_eq!(on_node.label("rack"), None);
    assert_eq!(on_node.with_label("zone", "own").label("zone"), Some("own"));
}

#[test]
fn only_a_fresh_and_finite_metric_has_a_value() {
    let fresh = Endpoint::new("a").with_metric("zero", 0.0).with_metric("nan", f64::NAN);
    let stale = fresh.clone().with_stale_metrics();
    let read = |endpoint: &Endpoint, name| (endpoint.metric(name), endpoint.metric_state(name));

    assert_eq!(read(&fresh, "zero"), (Some(0.0), Metric::Fresh(0.0)));
    assert_eq!(read(&stale, "zero"), (None, Metric::Stale(0.0)));
    assert_eq!(read(&fresh, "nan"), (None, Metric::NotFinite));
    assert_eq!(read(&fresh, "other"), (None, Metric::Missing));
}

#[test]
fn ties_go_to_the_least_loaded_and_then_at_random() {
    let mut endpoints = endpoints();
    endpoints[2].total_in_flight = 1;
    let score = |one: &Endpoint| match one.name.as_str() {
        "a" => Some(f64::NAN),
        "b" => Some(2.0),
        _ => Some(1.0),
    };

    let mut work = Work::default();
    let mut winners = BTreeSet::new();
    for random in 0..50 {
        work.random = random;
        winners.extend(lowest_score(&work, &endpoints, score).map(|one| one.name.as_str()));
    }

    assert_eq!(winners, BTreeSet::from(["d", "e"]));
    assert!(lowest_score(&work, &endpoints, |_one| None).is_none());
    assert!(lowest_score(&work, &endpoints, |_one| Some(f64::INFINITY)).is_some());
}

#[test]
fn rendezvous_moves_only_the_keys_of_a_removed_endpoint() {
    let endpoints = endpoints();
    for key in 0..1_000 {
        let owner = rendezvous(key, &endpoints).map(|one| one.id);
        let highest = endpoints.iter().map(|one| one.id).max_by_key(|id| rendezvous_hash(key, *id));
        assert_eq!(owner, highest);

        let without_first = rendezvous(key, endpoints[1..].iter().rev()).map(|one| one.id);
        assert!(owner == without_first || owner == Some(endpoints[0].id));
    }
}

#[test]
fn rendezvous_follows_weights() {
    let endpoints = [0, 1, 3].map(|weight| Endpoint::new(&weight.to_string()).with_weight(weight));
    let owned = |weight| {
        let owners = (0..8_000).filter_map(|key| rendezvous(key, &endpoints));
        owners.filter(|one| one.weight == weight).count()
    };

    assert_eq!(owned(0), 0);
    assert!((5_800..6_200).contains(&owned(3)), "{}", owned(3));
}

#[test]
fn state_passes_to_a_policy_that_reads_its_schema() -> Result<(), Fault> {
    let mut pool = TestPool::<Recorder>::new(endpoints());
    pool.finish("a", Outcome::Error, 10);
    pool.finish("b", Outcome::Ok, 10);
    let saved = pool.save()?;

    let restored = TestPool::<Recorder>::restore("", &saved)?;
    assert_eq!(restored.policy().failures, 1);
    assert_eq!(restored.save()?.applied, 2);

    let unsupported = Some(Fault::UnsupportedSchema(7));
    assert_eq!(TestPool::<ExportedPolicy>::restore("", &saved).err(), unsupported);
    let foreign = Snapshot { body: Vec::new(), ..saved };
    assert_eq!(TestPool::<Recorder>::restore("", &foreign).err(), unsupported);
    Ok(())
}
