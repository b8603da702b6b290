//! The built-in balancer `bandit`.

use super::*;

fn pool(slots: Slot) -> ComponentBalancer {
    let mut policy = open("bandit", "", 0);
    admit(&mut policy, slots);
    policy
}

fn admit(policy: &mut ComponentBalancer, slots: Slot) {
    let slots: Vec<Slot> = (0..slots).collect();
    let columns = [0, 1].map(|value| vec![value; slots.len()]).concat();
    policy.replace(1, &slots, &columns).unwrap();
}

fn end(policy: &mut ComponentBalancer, slot: Slot, outcome: Outcome) {
    policy.observe(&[Observation::new(slot, 10_000, outcome)]).unwrap();
}

fn settle(policy: &mut ComponentBalancer, slots: Slot) {
    for nth in 0..40 * slots {
        end(policy, nth % slots, Outcome::Ok);
    }
}

#[test]
fn in_flight_picks_spread_evenly() {
    let mut policy = pool(10);
    assert_eq!(shares(&mut policy, 10, 100), [10; 10], "nothing known");
    admit(&mut policy, 10);
    settle(&mut policy, 10);
    assert_eq!(shares(&mut policy, 10, 100), [10; 10], "all alike");
}

#[test]
fn new_slot_gets_little_more_than_its_share() {
    let mut policy = pool(4);
    settle(&mut policy, 4);
    admit(&mut policy, 5);
    let picked = shares(&mut policy, 5, 50);
    assert!((10..16).contains(&picked[4]), "{picked:?}");
}

#[test]
fn picks_follow_capacity() {
    let mut policy = pool(2);
    settle(&mut policy, 2);
    assert_eq!(shares(&mut policy, 2, 17), [9, 8], "equal capacities");
    policy.replace(1, &[0, 1], &[0, 0, 16, 1]).unwrap();
    assert_eq!(shares(&mut policy, 2, 17), [15, 2], "capacities 16 and 1");
}

#[test]
fn failing_slot_is_avoided_retried_and_readmitted() {
    let mut policy = pool(2);
    settle(&mut policy, 2);
    for _ in 0..40 {
        end(&mut policy, 0, Outcome::Error);
    }
    let mut picks_until = |outcome| {
        let mut others = 0;
        while policy.pick(0, 1).unwrap() == Some(1) {
            end(&mut policy, 1, Outcome::Ok);
            others += 1;
        }
        end(&mut policy, 0, outcome);
        others
    };
    let [first, second] = [Outcome::Error, Outcome::Ok].map(&mut picks_until);
    assert!((100..1_000).contains(&first), "{first}");
    assert!((50..first).contains(&second), "one more failure, shorter: {second}");
    assert_eq!([(); 5].map(|()| picks_until(Outcome::Ok)), [0; 5], "readmitted after success");
}

#[test]
fn restored_policy_makes_same_picks() {
    let mut first = pool(3);
    settle(&mut first, 3);
    end(&mut first, 1, Outcome::Timeout);
    let saved = first.save().unwrap();
    let mut second = restore("bandit", 0, &saved).unwrap();
    admit(&mut first, 3);
    admit(&mut second, 3);
    assert_eq!(second.save().unwrap(), saved);
    assert_eq!(picks(&mut second, 50), picks(&mut first, 50));
}

#[test]
fn corrupt_state_is_rejected() {
    let saved = pool(2).save().unwrap();
    for (index, byte) in [(11, 1), (12, 3), (16, 1), (23, 1)] {
        let mut broken = saved.clone();
        broken.body[index] = byte;
        let error = restore("bandit", 0, &broken).err();
        assert!(matches!(error, Some(Fault::Invalid(_))), "{index}: {error:?}");
    }
}
