//! Tests of Peak-EWMA's estimates, prices, sampling and saved state.

use super::*;

fn pool(config: &str, seed: u64, slots: u32) -> PeakEwma {
    let config = Config::parse(config.as_bytes(), &["choices", "half-life"]).unwrap();
    let mut policy = PeakEwma::open(&config, seed, None).unwrap();
    let slots: Vec<Slot> = (0..slots).collect();
    policy.replace(1, &slots, &vec![0; 3 * slots.len()]).unwrap();
    policy
}

fn end(policy: &mut PeakEwma, slot: Slot, latency_us: u64, outcome: Outcome) {
    policy.observe(&[Observation::new(slot, latency_us, outcome)]).unwrap();
}

fn of(policy: &PeakEwma, slot: Slot) -> Estimate {
    policy.table.rows().iter().find(|(at, _)| *at == slot).unwrap().1
}

#[test]
fn latency_jumps_to_peak_and_decays_by_eighths() {
    let mut policy = pool("", 0, 1);
    for (sample, expected) in [(1_000, 1_000), (3_000, 3_000), (1_000, 2_750), (1_000, 2_531)] {
        end(&mut policy, 0, sample, Outcome::Ok);
        assert_eq!(of(&policy, 0).latency_us, Some(expected));
    }
    for _ in 0..100 {
        end(&mut policy, 0, 1_000, Outcome::Ok);
    }
    assert_eq!(of(&policy, 0).latency_us, Some(1_000), "rounding up converges");
}

#[test]
fn outlier_is_believed_only_if_another_came_within_five_replies() {
    for (between, expected) in [(0, 9_000), (5, 9_000), (6, 1_000)] {
        let mut policy = pool("", 0, 1);
        let samples = [vec![1_000, 9_000], vec![1_000; between], vec![9_000]].concat();
        samples.into_iter().for_each(|sample| end(&mut policy, 0, sample, Outcome::Ok));
        assert_eq!(of(&policy, 0).latency_us, Some(expected), "{between} between");
    }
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
    let half = Estimate {
        in_flight: 3,
        latency_us: Some(100),
        success_ppm: 500_000,
        ..Estimate::unknown(0)
    };
    assert_eq!(half.price(1), 4 * 100 * 4 * 256);
    let unknown = Estimate::unknown(0);
    assert_eq!(unknown.price(70), 70 * 256, "as good as the best that is known, no better");
    let latency_us = Some(LATENCY_US_MAX);
    let worst = Estimate { in_flight: IN_FLIGHT_MAX, latency_us, success_ppm: 0, ..unknown };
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
    policy.replace(2, &[0, 1, 2, 3, 4], &[0; 15]).unwrap();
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
    second.replace(1, &slots, &[0; 120]).unwrap();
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

/// A pool whose slots have a capacity of 16. The last is local, and the others take `remote_us`.
fn pool_with_local(slots: u32, local_us: u64, remote_us: u64) -> PeakEwma {
    let mut policy = pool("", 3, slots);
    let all: Vec<Slot> = (0..slots).collect();
    policy.patch(Feature::Capacity, &all, &vec![16; all.len()]).unwrap();
    policy.patch(Feature::Local, &[slots - 1], &[1]).unwrap();
    for slot in all {
        end(&mut policy, slot, if slot == slots - 1 { local_us } else { remote_us }, Outcome::Ok);
    }
    policy
}

fn picks(policy: &mut PeakEwma, count: u32) -> Vec<Slot> {
    let mut picked = Vec::new();
    policy.pick_batch(0, count, &mut picked).unwrap();
    picked
}

#[test]
fn equal_local_slot_wins_long_calls_only_while_it_is_not_busier() {
    assert_eq!(picks(&mut pool_with_local(3, 20_000, 20_000), 6), [2, 0, 1, 2, 0, 1]);
    assert_eq!(
        picks(&mut pool_with_local(100, 20_000, 20_000), 1),
        [99],
        "even outside the sample"
    );
    assert_eq!(picks(&mut pool_with_local(3, 22_000, 20_000), 1), [0]);
}

#[test]
fn short_calls_stay_on_a_local_slot_that_is_about_as_fast() {
    assert_eq!(picks(&mut pool_with_local(3, 1_500, 1_000), 8), [2; 8]);
    assert_eq!(picks(&mut pool_with_local(3, 1_501, 1_000), 1), [0]);
}

#[test]
fn short_calls_stay_local_up_to_half_the_capacity_and_then_use_the_pool() {
    let picked = picks(&mut pool_with_local(3, 750, 1_000), 30);
    assert_eq!(picked[..9], [2, 2, 2, 2, 2, 2, 2, 2, 0]);
    let counts = [0, 1, 2].map(|slot| picked.iter().filter(|it| **it == slot).count());
    assert_eq!(counts, [9, 9, 12]);
}

#[test]
fn local_slot_that_fails_or_slows_down_is_left() {
    for (latency_us, outcome) in [(10, Outcome::Error), (5_000, Outcome::Ok)] {
        let mut policy = pool_with_local(3, 500, 1_000);
        (0..4).for_each(|_time| end(&mut policy, 2, latency_us, outcome));
        assert_eq!(picks(&mut policy, 2), [0, 1], "{outcome:?}");
    }
}
