//! The host's side of a balancer that reads details, and the conformance checks for it.

use std::sync::{Arc, LazyLock};

use quorate_policy::{Balancer, Decision, Fault, Feature, Observation, Outcome, Slot, Work};
use quorate_types::member::Labels;
use quorate_types::routing::{EndpointDetails, EndpointIdentity, MetricReport, WorkInputs};
use quorate_wasm::conformance::{check_balancer, smoke_test};
use quorate_wasm::{
    GuardCounts, GuardedBalancer, OpenError, PolicyComponent, PolicyHost, PolicyLimits, builtin,
};

use crate::guests::wasi::Probe;

const SLOTS: [Slot; 3] = [5, 6, 7];
/// The journal's line for a pick without optional inputs.
const PICK: &str = "pick [] [] []";

static HOST: LazyLock<PolicyHost> =
    LazyLock::new(|| PolicyHost::new(PolicyLimits::simulated(), crate::shared_cache()).unwrap());

fn probe() -> Arc<PolicyComponent> {
    HOST.admit(&Probe::Balancer.bytes()).unwrap()
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn details(slot: Slot, metrics: Option<MetricReport>) -> (Slot, EndpointDetails) {
    let identity = Arc::new(EndpointIdentity::new("default", &format!("a{slot}")));
    (slot, EndpointDetails { identity, metrics: metrics.map(Arc::new) })
}

fn queue(length: f64, stale: bool) -> Option<MetricReport> {
    Some(MetricReport { values: [("queue".to_owned(), length.into())].into(), at_ms: 9, stale })
}

/// Sends a whole table, as a router does whenever an endpoint joins or leaves.
fn fill(policy: &mut GuardedBalancer, slots: &[Slot]) {
    let columns = vec![1; policy.describe().features.len() * slots.len()];
    policy.replace(1, slots, &columns).unwrap();
    policy.set_details(&Vec::from_iter(slots.iter().map(|slot| details(*slot, None))));
}

fn open(config: &str) -> GuardedBalancer {
    let mut policy = GuardedBalancer::open(probe(), config.as_bytes(), 1).unwrap();
    fill(&mut policy, &SLOTS);
    policy
}

/// Returns the calls that the guest has got since the last time.
fn journal(policy: &mut GuardedBalancer) -> Vec<String> {
    String::from_utf8(policy.save().unwrap().body).unwrap().lines().map(Into::into).collect()
}

/// Makes a pick, which sends the pending changes first.
fn calls_of_a_pick(policy: &mut GuardedBalancer) -> Vec<String> {
    policy.choose(0, &Work::default()).unwrap();
    journal(policy)
}

#[test]
fn only_requested_inputs_are_passed() {
    let inputs = WorkInputs {
        labels: labels(&[("model", "m"), ("other", "o")]),
        headers: labels(&[("x-tier", "t"), ("x-other", "o")]),
        prefix: vec![1, 2, 3],
        ..WorkInputs::default()
    };
    let work = Work { inputs, ..Work::default() };

    for (config, put, pick) in [
        ("journal", "put 5 a5 [] None", PICK),
        (
            "journal metrics label=model label=absent header=X-Tier blocks=2",
            r#"put 5 a5 [] Some(([("queue", Some(4.0))], 9, false))"#,
            r#"pick [("model", "m")] [("x-tier", "t")] [1, 2]"#,
        ),
    ] {
        let mut policy = open(config);
        fill(&mut policy, &[5]);
        policy.set_details(&[details(5, queue(4.0, false))]);
        policy.choose(0, &work).unwrap();
        assert_eq!(journal(&mut policy), [put, pick]);
    }
}

#[test]
fn only_changes_are_sent() {
    let mut policy = open("journal");
    let first = ["put 5 a5 [] None", "put 6 a6 [] None", "put 7 a7 [] None", PICK];
    assert_eq!(calls_of_a_pick(&mut policy), first);

    fill(&mut policy, &SLOTS);
    policy.set_details(&[details(6, queue(1.0, false))]);
    assert_eq!(calls_of_a_pick(&mut policy), [PICK], "the policy does not read metrics");

    fill(&mut policy, &[5, 7, 8]);
    policy.patch(Feature::InFlight, &[5, 7], &[1, 3]).unwrap();
    policy.set_entry_labels(&labels(&[("zone", "a")]));
    let changes =
        [r#"entry [("zone", "a")]"#, "remove [6]", "put 8 a8 [] None", "update 7 3 3", PICK];
    assert_eq!(calls_of_a_pick(&mut policy), changes);

    let identity = EndpointIdentity {
        labels: labels(&[("a", "b")]),
        ..EndpointIdentity::new("default", "a5")
    };
    policy.set_details(&[(5, EndpointDetails { identity: Arc::new(identity), metrics: None })]);
    policy.set_entry_labels(&labels(&[("zone", "a")]));
    assert_eq!(calls_of_a_pick(&mut policy), [r#"put 5 a5 [("a", "b")] None"#, PICK]);
}

#[test]
fn missing_stale_and_non_finite_metrics_stay_distinct() {
    let mut policy = open("journal metrics");
    calls_of_a_pick(&mut policy);

    for (report, seen) in [
        (queue(0.0, false), r#"Some(([("queue", Some(0.0))], 9, false))"#),
        (queue(0.0, true), r#"Some(([("queue", Some(0.0))], 9, true))"#),
        (queue(f64::INFINITY, false), r#"Some(([("queue", None)], 9, false))"#),
        (Some(MetricReport::default()), "Some(([], 0, false))"),
        (None, "None"),
    ] {
        policy.set_details(&[details(6, report)]);
        assert_eq!(calls_of_a_pick(&mut policy), [&*format!("put 6 a6 [] {seen}"), PICK]);
    }
}

#[test]
fn illegal_pick_or_trap_falls_back_and_the_new_instance_gets_the_endpoints() {
    let once = GuardCounts { fallbacks: 1, restarts: 1, ..GuardCounts::default() };
    for (cost, fragment, expected) in [
        (107, "slot 7, which is in `skip`", GuardCounts { illegal: 1, ..once }),
        (199, "slot 99, which is not in the pool", GuardCounts { illegal: 1, ..once }),
        (13, "unlucky work", GuardCounts { traps: 1, ..once }),
    ] {
        let mut policy = open("journal");
        policy.set_entry_labels(&labels(&[("zone", "a")]));
        let inputs = WorkInputs { cost: Some(cost), ..WorkInputs::default() };

        assert_eq!(policy.choose(0, &Work { inputs, skip: &[7], ..Work::default() }), Ok(Some(5)));
        assert_eq!(policy.counters().read(), expected, "{fragment}");
        let fault = policy.last_fault().unwrap().to_string();
        assert!(fault.contains(fragment), "{fault}");

        let calls = calls_of_a_pick(&mut policy);
        assert_eq!(calls[..2], [r#"entry [("zone", "a")]"#, "put 5 a5 [] None"]);
        assert_eq!((calls.len(), policy.last_was_fallback()), (5, false));
    }
}

#[test]
fn without_a_fallback_a_trap_rejects_one_request_and_the_others_wait() {
    let mut policy = open("").rejecting();
    let mut decide = |now_ms, cost| {
        let inputs = WorkInputs { cost: Some(cost), now_ms, ..WorkInputs::default() };
        let decision = policy.decide(0, &Work { inputs, ..Work::default() });
        (decision, policy.last_had_failed())
    };
    let is_rejected =
        |answer| matches!(answer, (Ok(Decision::Reject(it)), true) if it.status == 500);

    assert!(is_rejected(decide(1_000, 13)));
    assert!(is_rejected(decide(1_000, 13)), "the first new instance starts at once");
    assert_eq!(decide(1_002, 1), (Err(Fault::Unavailable(3)), false));
    assert_eq!(decide(1_005, 1), (Ok(Decision::Endpoint(5)), false));

    let expected = GuardCounts { traps: 2, restarts: 2, ..GuardCounts::default() };
    assert_eq!(policy.counters().read(), expected);
}

#[test]
fn declining_every_endpoint_is_no_fault() {
    let mut policy = open("decline");
    assert_eq!(policy.choose(0, &Work::default()), Ok(None));
    assert!(!policy.last_had_failed());
    assert_eq!(policy.counters().read(), GuardCounts::default());
    assert_eq!(smoke_test(&probe(), b"decline", None), Ok(()));
}

#[test]
fn oversized_inputs_are_refused_with_the_limit() {
    for (config, fragment) in
        [("blocks=2049".to_owned(), "2048 blocks"), ("label=a ".repeat(33), "at most 32 labels")]
    {
        let error = GuardedBalancer::open(probe(), config.as_bytes(), 1).err();
        let Some(OpenError::Open(Fault::Invalid(reason))) = error else { panic!("{error:?}") };
        assert!(reason.contains(fragment), "{reason}");
        assert!(smoke_test(&probe(), config.as_bytes(), None).is_err());
    }
}

#[test]
fn state_survives_swaps_with_and_without_batching() {
    let batched = HOST.admit(builtin::find("round-robin").unwrap().bytes).unwrap();
    let mut policy = GuardedBalancer::open(Arc::clone(&batched), b"", 1).unwrap();
    fill(&mut policy, &SLOTS);
    assert_eq!(policy.choose(0, &Work::default()), Ok(Some(5)));

    // A policy that lost the state would start at slot 5 again.
    for (next, expected) in [(probe(), [6, 7, 5]), (probe(), [6, 7, 5]), (batched, [6, 7, 5])] {
        policy = GuardedBalancer::restore(next, b"", 1, &policy.save().unwrap()).unwrap();
        fill(&mut policy, &SLOTS);
        let picks = [0, 1, 2].map(|key| policy.choose(key, &Work::default()).unwrap());
        assert_eq!(picks, expected.map(Some));
        assert!(!policy.last_was_fallback());
    }
}

#[test]
fn stored_balancers_of_superseded_versions_pick_like_the_current_build() {
    const V0_1: &[u8] = include_bytes!("../../../../../tests/fixtures/v1/plugins/balancer.wasm");
    const V0_2: &[u8] =
        include_bytes!("../../../../../tests/fixtures/v14/plugins/balancer-0.2.0.wasm");

    let route = |bytes: &[u8]| {
        let mut policy = GuardedBalancer::open(HOST.admit(bytes).unwrap(), b"", 1).unwrap();
        fill(&mut policy, &SLOTS);

        let mut picked = Vec::new();
        for key in 0..200 {
            let slot = policy.choose(key, &Work::default()).unwrap().unwrap();
            let outcome = if slot == 5 { Outcome::Error } else { Outcome::Ok };
            policy.observe(&[Observation::new(slot, 900, outcome)]).unwrap();
            picked.push(slot);
        }
        assert_eq!(policy.counters().read(), GuardCounts::default());
        (picked, policy.save().unwrap())
    };
    for (name, stored) in [("q-learning", V0_1), ("zone", V0_2)] {
        assert_eq!(route(stored), route(builtin::find(name).unwrap().bytes), "{name}");
    }
}

/// Returns the failed checks with their findings.
fn failed_checks(config: &str) -> Vec<String> {
    let checks = check_balancer(&Probe::Balancer.bytes(), config.as_bytes()).unwrap();
    assert!(checks.iter().any(|check| check.what == "endpoints skipped"), "{checks:?}");
    let failed = checks.into_iter().filter(|check| !check.passed);
    failed.map(|check| format!("{}: {}", check.what, check.found)).collect()
}

#[test]
fn policy_that_declines_passes_the_checks() {
    assert_eq!(failed_checks("decline metrics label=a header=b blocks=1024"), [""; 0]);
}

#[test]
fn pick_of_a_skipped_endpoint_fails_its_check() {
    let expected =
        "endpoints skipped: the policy failed: the policy picked slot 0, which is in `skip`";
    assert_eq!(failed_checks("stubborn"), [expected]);
}
