//! The built-in balancer `weighted`.

use super::*;

fn pool(weights: &[i64]) -> ComponentBalancer {
    let mut policy = open("weighted", "", 0);
    let slots: Vec<Slot> = (0..).take(weights.len()).collect();
    policy.replace(1, &slots, weights).unwrap();
    policy
}

#[test]
fn picks_follow_weights_smoothly() {
    let mut policy = pool(&[5, 1, 1]);
    assert_eq!(picks(&mut policy, 7), [0, 0, 1, 0, 2, 0, 0], "nginx's own example");
    assert_eq!(picks(&mut policy, 7), [0, 0, 1, 0, 2, 0, 0], "and round again");
}

#[test]
fn zero_weight_excludes_slot_unless_all_are_zero() {
    let mut policy = pool(&[0, 1, 1]);
    assert_eq!(picks(&mut policy, 4), [1, 2, 1, 2]);
    policy.patch(Feature::Weight, &[1, 2], &[0, 0]).unwrap();
    assert_eq!(picks(&mut policy, 6), [0, 1, 2, 0, 1, 2]);
    assert_eq!(pool(&[]).pick(0, 1), Ok(None));
}

#[test]
fn credit_is_clamped_when_weights_change() {
    let mut policy = pool(&[1_000_000, 999_999]);
    assert_eq!(picks(&mut policy, 1), [0]);
    policy.patch(Feature::Weight, &[0, 1], &[1, 1]).unwrap();
    let zeros = picks(&mut policy, 12).iter().filter(|slot| **slot == 0).count();
    assert_eq!(zeros, 5, "one turn late, not a million");
}

#[test]
fn successor_continues_mid_round() {
    let mut first = pool(&[5, 1, 1]);
    assert_eq!(picks(&mut first, 3), [0, 0, 1]);
    let saved = first.save().unwrap();
    let mut second = restore("weighted", 0, &saved).unwrap();
    second.replace(1, &[0, 1, 2], &[5, 1, 1]).unwrap();
    assert_eq!(picks(&mut second, 4), [0, 2, 0, 0]);
    for bytes in [11, 13] {
        let broken = Snapshot { body: vec![0; bytes], ..saved.clone() };
        assert!(matches!(restore("weighted", 0, &broken), Err(Fault::Invalid(_))), "{bytes}");
    }
}
