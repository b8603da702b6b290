//! The built-in balancer `prequal`.

use super::*;

/// The paper's parameters, which sample every slot of these small pools.
const PAPER: &str = r#"{"choices": 16, "quantile": 84}"#;

fn pool(config: &str, in_flight: &[i64], latency_us: &[i64]) -> ComponentBalancer {
    let mut policy = open("prequal", config, 3);
    let slots: Vec<Slot> = (0..).take(in_flight.len()).collect();
    policy.replace(1, &slots, &[in_flight, latency_us].concat()).unwrap();
    policy
}

#[test]
fn fastest_cold_slot_wins() {
    let mut policy = pool(PAPER, &[9, 4, 0, 4, 4], &[100, 200, 900, 300, 400]);
    assert_eq!(picks(&mut policy, 1), [1], "slot 0 is faster, and hot");
}

#[test]
fn fast_slot_takes_work_until_hot() {
    let mut policy = pool(PAPER, &[0, 2, 2, 2, 3], &[100, 200, 300, 400, 500]);
    // The threshold is 2. Slot 0 exceeds it after three picks, and the next three slots after
    // one each. Then all are equally hot, and the fastest is picked first.
    assert_eq!(picks(&mut policy, 7), [0, 0, 0, 1, 2, 3, 0]);
}

#[test]
fn least_busy_wins_when_all_are_hot() {
    let mut policy = pool(r#"{"quantile": 1}"#, &[0, 5, 6], &[900, 200, 100]);
    assert_eq!(picks(&mut policy, 6), [0, 0, 0, 0, 0, 1], "counts decide, then latency");
}

#[test]
fn busier_of_two_slots_does_not_set_threshold() {
    let mut policy = pool(PAPER, &[0, 0], &[100, 9_000]);
    let mut in_flight = [0, 0];
    for key in 0..100 {
        let slot = policy.pick(key, 1).unwrap().unwrap();
        in_flight[usize::try_from(slot).unwrap()] += 1;
        policy.patch(Feature::InFlight, &[0, 1], &in_flight).unwrap();
    }
    assert_eq!(in_flight, [50, 50], "patched after each pick");
}

#[test]
fn successor_restores_rng() {
    let slots: Vec<Slot> = (0..60).collect();
    let readings: Vec<i64> = (0..120).map(|value| value * 37 % 23).collect();
    let mut first = pool("", &readings[..60], &readings[60..]);
    picks(&mut first, 77);
    let saved = first.save().unwrap();
    let mut second = restore("prequal", 99, &saved).unwrap();
    for policy in [&mut first, &mut second] {
        policy.replace(2, &slots, &readings).unwrap();
    }
    assert_eq!(picks(&mut first, 200), picks(&mut second, 200));
}
