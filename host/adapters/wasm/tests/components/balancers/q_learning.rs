//! The built-in balancer `q-learning`.

use quorate_types::Requirements;
use quorate_types::cbor;
use serde::Deserialize;

use super::*;

const ALL_SUCCEED: i64 = 1_000_000;
const EPSILON_MIN: u32 = 10_000_000;

/// Returns a slot's saved record: the slot, the state of its last pick, and a value for each state.
fn record(policy: &mut ComponentBalancer, index: usize) -> Vec<u8> {
    policy.save().unwrap().body[16..].chunks(5 + 4 * 99).nth(index).unwrap().to_vec()
}

fn value(policy: &mut ComponentBalancer, index: usize, state: usize) -> i32 {
    i32::from_le_bytes(*record(policy, index)[5 + 4 * state..].first_chunk().unwrap())
}

/// Returns the state in which the next pick is made. The slots must be 0, 1, 2 and so on.
fn state(policy: &mut ComponentBalancer) -> u8 {
    let slot = policy.pick(0, 1).unwrap().unwrap();
    record(policy, usize::try_from(slot).unwrap())[4]
}

fn epsilon(policy: &mut ComponentBalancer) -> u32 {
    u32::from_le_bytes(*policy.save().unwrap().body[8..].first_chunk().unwrap())
}

fn pool(slots: &[Slot], prior: Option<&Snapshot>) -> ComponentBalancer {
    let mut policy = match prior {
        Some(prior) => restore("q-learning", 3, prior).unwrap(),
        None => open("q-learning", "", 3),
    };
    let columns = [0, ALL_SUCCEED, 1_000].map(|reading| vec![reading; slots.len()]).concat();
    policy.replace(1, slots, &columns).unwrap();
    policy
}

fn end(policy: &mut ComponentBalancer, slot: Slot, latency_us: u64, outcome: Outcome) {
    policy.observe(&[Observation::new(slot, latency_us, outcome)]).unwrap();
}

/// Runs `picks` picks in which slots from `bad` on fail. Returns the number of failures.
fn run(policy: &mut ComponentBalancer, picks: u32, bad: Slot) -> u32 {
    let mut failed = 0;
    for _ in 0..picks {
        let slot = policy.pick(0, 1).unwrap().unwrap();
        let outcome = if slot < bad { Outcome::Ok } else { Outcome::Error };
        failed += u32::from(slot >= bad);
        end(policy, slot, 5_000, outcome);
    }
    failed
}

#[test]
fn state_uses_pool_means() {
    let mut policy = pool(&[0, 1], None);
    assert_eq!(state(&mut policy), 6, "load 0, success 2, latency 0");
    policy.patch(Feature::LatencyUs, &[1], &[99_000]).unwrap();
    assert_eq!(state(&mut policy), 7, "a mean of 50 ms");
    policy.patch(Feature::SuccessPpm, &[0], &[899_999]).unwrap();
    assert_eq!(state(&mut policy), 4, "a mean just below 0.95");
    policy.patch(Feature::SuccessPpm, &[0, 1], &[0, ALL_SUCCEED]).unwrap();
    policy.patch(Feature::Load, &[0, 1], &[i64::MAX, 10]).unwrap();
    policy.patch(Feature::LatencyUs, &[0], &[i64::MAX]).unwrap();
    assert_eq!(state(&mut policy), 92, "load 10, success 0, latency 2");
}

#[test]
fn value_moves_a_tenth_towards_target() {
    let mut policy = pool(&[0, 1], None);
    end(&mut policy, 0, 10_000, Outcome::Ok);
    // 0.1 · 0.99, since all is zero yet; then 0.1 · (0.99 + 0.9 · 0.099) + 0.9 · 0.099.
    assert_eq!(value(&mut policy, 0, 6), 99_000);
    end(&mut policy, 0, 10_000, Outcome::Ok);
    assert_eq!(value(&mut policy, 0, 6), 197_010);
    end(&mut policy, 1, 10_000, Outcome::Error);
    assert_eq!(value(&mut policy, 1, 6), -982_270, "0.1 · (0.9 · 0.19701 − 10)");
}

#[test]
fn outcome_updates_state_at_pick_time() {
    let mut policy = pool(&[4], None);
    assert_eq!(policy.pick(0, 1), Ok(Some(4)));
    policy.patch(Feature::Load, &[4], &[9]).unwrap();
    end(&mut policy, 4, 0, Outcome::Ok);
    assert_eq!([6, 87].map(|state| value(&mut policy, 0, state)), [100_000, 0]);
}

#[test]
fn exploration_decays_to_one_percent() {
    let mut policy = pool(&[0], None);
    for updates in 1..=2_302 {
        assert!(epsilon(&mut policy) > EPSILON_MIN, "after {updates}");
        end(&mut policy, 0, 1_000, Outcome::Ok);
    }
    assert_eq!(epsilon(&mut policy), EPSILON_MIN);
    end(&mut policy, 0, 1_000, Outcome::Ok);
    assert_eq!(epsilon(&mut policy), EPSILON_MIN);
}

#[test]
fn failing_slots_stay_avoided_after_restore() {
    let slots: Vec<Slot> = (0..10).collect();
    let mut policy = pool(&slots, None);
    run(&mut policy, 3_000, 5);
    // One pick in a hundred is random, and half of those fail.
    assert!(run(&mut policy, 2_000, 5) < 20);
    let saved = policy.save().unwrap();
    let mut successor = pool(&slots, Some(&saved));
    assert_eq!(successor.save().unwrap(), saved);
    assert!(run(&mut successor, 2_000, 5) < 20);
}

#[test]
fn corrupt_state_is_rejected() {
    let saved = pool(&[0, 1], None).save().unwrap();
    for (index, byte) in [(11, 9), (12, 3), (16, 1), (20, 99)] {
        let mut broken = saved.clone();
        broken.body[index] = byte;
        let error = restore("q-learning", 0, &broken).err();
        assert!(matches!(error, Some(Fault::Invalid(_))), "{index}: {error:?}");
    }
}

#[test]
fn state_that_a_released_node_saved_is_restored() {
    /// The SHA-256 of the content, then the state of each pool.
    const FILE: &[u8] = include_bytes!("../../../../../../tests/fixtures/v1/policy-state");

    #[derive(Deserialize)]
    struct SavedPool {
        state: Snapshot,
    }

    let pools: Vec<(Requirements, SavedPool)> = cbor::decode(&FILE[32..], FILE.len()).unwrap();
    let saved = &pools[0].1.state;
    assert_eq!(restore("q-learning", 1, saved).unwrap().save().as_ref(), Ok(saved));
}
