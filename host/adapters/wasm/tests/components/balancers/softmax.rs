//! The built-in balancer `softmax`.

use super::*;

fn pool(config: &str, slots: u32) -> ComponentBalancer {
    let mut policy = open("softmax", config, 5);
    policy.replace(1, &(0..slots).collect::<Vec<_>>(), &[]).unwrap();
    policy
}

fn end(policy: &mut ComponentBalancer, slot: Slot, latency_us: u64, outcome: Outcome) {
    policy.observe(&[Observation::new(slot, latency_us, outcome)]).unwrap();
}

fn split(policy: &mut ComponentBalancer) -> [usize; 2] {
    shares(policy, 2, 10_000).try_into().unwrap()
}

#[test]
fn slow_and_failing_slots_get_fewer_picks() {
    let mut policy = pool("", 2);
    assert!(split(&mut policy).iter().all(|count| (4_800..5_200).contains(count)));
    for _ in 0..100 {
        end(&mut policy, 0, 10_000, Outcome::Ok);
        end(&mut policy, 1, 60_000, Outcome::Ok);
    }
    // Values of 0.99 and −0.06: exp(−1.05) to 1 are 26 to 74.
    let [fast, slow] = split(&mut policy);
    assert!((2_450..2_750).contains(&slow), "{fast} {slow}");
    for _ in 0..100 {
        end(&mut policy, 1, 10_000, Outcome::Error);
    }
    let [_, failing] = split(&mut policy);
    assert!(failing < 5, "{failing}: exp(−11) is 1 in 60,000");
}

#[test]
fn temperature_controls_greediness() {
    let share_of_slow = |config| {
        let mut policy = pool(config, 2);
        for _ in 0..100 {
            end(&mut policy, 0, 10_000, Outcome::Ok);
            end(&mut policy, 1, 60_000, Outcome::Ok);
        }
        split(&mut policy)[1]
    };
    assert_eq!(share_of_slow(r#"{"temperature": 50}"#), 0);
    assert!(share_of_slow(r#"{"temperature": 100000}"#) > 4_700);
}

#[test]
fn restored_policy_makes_same_picks() {
    let mut first = pool("", 2);
    end(&mut first, 1, 70_000, Outcome::Ok);
    split(&mut first);
    let saved = first.save().unwrap();
    let mut second = restore("softmax", 99, &saved).unwrap();
    second.replace(1, &[0, 1], &[]).unwrap();
    assert_eq!(second.save().unwrap(), saved);
    assert_eq!(split(&mut second), split(&mut first));
}
