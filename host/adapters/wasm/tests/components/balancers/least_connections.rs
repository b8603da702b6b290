//! The built-in balancer `least-connections`.

use super::*;

fn pool(config: &str, in_flight: &[i64]) -> ComponentBalancer {
    let mut policy = open("least-connections", config, 3);
    let slots: Vec<Slot> = (0..).take(in_flight.len()).collect();
    policy.replace(1, &slots, in_flight).unwrap();
    policy
}

#[test]
fn two_choices_balance_better_than_one() {
    let spread = |config| {
        let shares = shares(&mut pool(config, &[0; 100]), 100, 10_000);
        shares.iter().max().unwrap() - shares.iter().min().unwrap()
    };
    assert!(spread(r#"{"choices": 1}"#) > 30);
    assert!(spread("") <= 8);
}

#[test]
fn busiest_slot_is_skipped_until_others_catch_up() {
    let mut policy = pool("", &[30, 0, 0, 0]);
    assert_eq!(shares(&mut policy, 4, 60)[0], 0);
    assert!(shares(&mut policy, 4, 200)[0] > 0);
}

#[test]
fn idle_pool_is_shared_evenly() {
    for slots in [2, 10] {
        let mut policy = pool("", &vec![0; slots]);
        let mut times = vec![0_usize; slots];
        for key in 0..10_000 {
            let slot = policy.pick(key, 1).unwrap().unwrap();
            times[usize::try_from(slot).unwrap()] += 1;
            policy.observe(&[Observation::new(slot, 5, Outcome::Ok)]).unwrap();
        }
        let even = 10_000 / slots;
        assert!(times.iter().all(|count| count.abs_diff(even) < 150), "{times:?}");
    }
}

#[test]
fn successor_restores_rng() {
    let mut first = pool("", &[0; 50]);
    picks(&mut first, 77);
    let saved = first.save().unwrap();
    let mut second = restore("least-connections", 99, &saved).unwrap();
    let slots: Vec<Slot> = (0..50).collect();
    for policy in [&mut first, &mut second] {
        policy.replace(2, &slots, &[4; 50]).unwrap();
    }
    assert_eq!(picks(&mut first, 200), picks(&mut second, 200));
    let broken = Snapshot { body: vec![0; 7], ..saved };
    let rejected = restore("least-connections", 0, &broken).err();
    assert!(matches!(rejected, Some(Fault::Invalid(_))), "{rejected:?}");
}
