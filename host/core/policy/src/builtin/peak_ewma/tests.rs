//! Tests of Peak-EWMA's estimates, prices, sampling and saved state.

use super::*;

fn pool(config: &str, seed: u64, slots: u32) -> PeakEwma {
    let config = Config::parse(config.as_bytes(), &["choices", "half-life"]).unwrap();
    let mut policy = PeakEwma::open(&config, seed, None).unwrap();
    let slots: Vec<Slot> = (0..slots).collect();
    policy.replace(1, &slots, &vec![0; slots.len()]).unwrap();
    policy
}

fn end(policy: &mut PeakEwma, slot: Slot, latency_us: u64, outcome: Outcome) {
    policy.observe(&[Observation { slot, latency_us, outcome }]).unwrap();
}

fn of(policy: &PeakEwma, slot: Slot) -> Estimate {
    policy.table.rows().iter().find(|(at, _)| *at == slot).unwrap().1
}

#[test]
fn latency_jumps_to_peak_and_decays_by_eighths() {
    let mut policy = pool("", 0, 1);
    for (sample, expected) in [(1_000, 1_000), (9_000, 9_000), (1_000, 8_000), (1_000, 7_125)] {
        end(&mut policy, 0, sample, Outcome::Ok);
        assert_eq!(of(&policy, 0).latency_us, Some(expected));
    }
    for _ in 0..100 {
        end(&mut policy, 0, 1_000, Outcome::Ok);
    }
    assert_eq!(of(&policy, 0).latency_us, Some(1_000), "rounding up converges");
}

#[test]
fn fast_error_lowers_success_but_not_latency() {
    let mut policy = pool("", 0, 1);
    end(&mut policy, 0, 5, Outcome::Error);
    assert_eq!(of(&policy, 0).latency_us, None);
    assert_eq!(of(&policy, 0).success_ppm, 875_000);
    end(&mut policy, 0, 10_000, Outcome::Ok);
    end(&mut policy, 0, 5, Outcome::Error);
    assert_eq!(of(&policy, 0).latency_us, Some(10_000));
    end(&mut policy, 0, 30_000, Outcome::Timeout);
    assert_eq!(of(&policy, 0).latency_us, Some(30_000));
}

#[test]
fn price_is_requests_times_latency_over_squared_success() {
    let half = Estimate { in_flight: 3, latency_us: Some(100), success_ppm: 500_000, at: 0 };
    assert_eq!(half.price(1), 4 * 100 * 4 * 256);
    let unknown = Estimate::unknown(0);
    assert_eq!(unknown.price(70), 70 * 256, "as good as the best that is known, no better");
    let latency_us = Some(LATENCY_US_MAX);
    let worst = Estimate { in_flight: IN_FLIGHT_MAX, latency_us, success_ppm: 0, at: 0 };
    assert_eq!(worst.price(1), u64::MAX - LATENCY_US_MAX, "the highest price fits: 2^64 - 2^32");
}

#[test]
fn failing_slot_is_avoided_then_retried() {
    let mut policy = pool(r#"{"half-life": 4}"#, 0, 2);
    for slot in [0, 1] {
        end(&mut policy, slot, 1_000, Outcome::Ok);
    }
    for _ in 0..20 {
        end(&mut policy, 0, 1_000, Outcome::Error);
    }
    let mut until_retry = 0;
    while policy.pick(0, 1).unwrap() == Some(1) {
        end(&mut policy, 1, 1_000, Outcome::Ok);
        until_retry += 1;
    }
    // Twenty failures leave an error rate of 930,000 ppm, and a half-life here is 8 ticks. After
    // nine half-lives the rate is below 2,000 ppm, so 256 / success² rounds down to the 256 of a
    // healthy slot. The tie then goes to the lower slot.
    assert_eq!(until_retry, 72);
}

#[test]
fn new_slot_gets_only_its_share() {
    let mut policy = pool("", 3, 4);
    for slot in 0..4 {
        end(&mut policy, slot, 20_000, Outcome::Ok);
    }
    policy.replace(2, &[0, 1, 2, 3, 4], &[0; 5]).unwrap();
    let mut picked = Vec::new();
    policy.pick_batch(0, 50, &mut picked).unwrap();
    assert_eq!(picked.iter().filter(|slot| **slot == 4).count(), 10);
}

#[test]
fn samples_are_distinct_and_cover_all_slots() {
    let mut policy = pool(r#"{"choices": 3}"#, 11, 7);
    let mut reached = [0_u32; 7];
    for _ in 0..7_000 {
        let mut sampled = policy.sample();
        for index in &sampled {
            reached[*index] += 1;
        }
        sampled.sort_unstable();
        sampled.dedup();
        assert_eq!(sampled.len(), 3);
    }
    assert!(reached.iter().all(|count| (2_800..3_200).contains(count)), "{reached:?}");
}

#[test]
fn restored_policy_makes_same_picks() {
    let mut first = pool("", 5, 40);
    for key in 0..500_u64 {
        let slot = first.pick(key, 1).unwrap().unwrap();
        let outcome = if key % 7 == 0 { Outcome::Error } else { Outcome::Ok };
        end(&mut first, slot, 1_000 + 300 * u64::from(slot), outcome);
    }
    let saved = first.save().unwrap();
    let mut second = PeakEwma::open(&Config::default(), 99, Some(&saved)).unwrap();
    let slots: Vec<Slot> = (0..40).collect();
    second.replace(1, &slots, &[0; 40]).unwrap();
    assert_eq!(second.save().unwrap(), saved);
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    first.pick_batch(0, 200, &mut ours).unwrap();
    second.pick_batch(0, 200, &mut theirs).unwrap();
    assert_eq!(ours, theirs);
}

#[test]
fn corrupt_state_is_rejected() {
    let mut policy = pool("", 5, 2);
    let saved = policy.save().unwrap();
    let broken = |edit: fn(&mut Vec<u8>)| {
        let mut snapshot = saved.clone();
        edit(&mut snapshot.body);
        PeakEwma::open(&Config::default(), 0, Some(&snapshot)).err()
    };
    for error in [
        broken(|body| body.truncate(10)),
        broken(|body| body.push(0)),
        broken(|body| body[16] = 9),
        broken(|body| body[20] = 7),
        broken(|body| body[28..32].fill(0xff)),
        broken(|body| body[32] = 1),
    ] {
        assert!(matches!(error, Some(Fault::Invalid(_))), "{error:?}");
    }
}
