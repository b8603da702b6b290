//! Tests that a guarded balancer returns a decision however its component fails.

use std::sync::Arc;

use quorate_policy::{Balancer, Feature, Observation, Outcome, Slot};
use quorate_wasm::{GuardCounts, GuardedBalancer, PolicyComponent, PolicyHost, PolicyLimits};

use crate::guests::PolicyGuest;

/// Returns a `pick` body that picks the lowest slot, but runs `defect` when the key is 13.
fn at_13(defect: &str) -> String {
    format!(
        "(if (i64.eq (local.get 1) (i64.const 13)) (then {defect}))
        (i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
        (i32.store offset=4 (i32.const 128) (global.get $lowest)) (i32.const 128)"
    )
}

fn admit(guest: PolicyGuest) -> Arc<PolicyComponent> {
    let host = PolicyHost::new(PolicyLimits::simulated(), None).unwrap();
    host.admit(&guest.component()).unwrap()
}

/// Opens a policy over slots 5, 6 and 7 with this `pick` body.
fn guarded(name: &'static str, pick: &str) -> GuardedBalancer {
    let component = admit(PolicyGuest::named(name).body("pick", pick));
    let mut policy = GuardedBalancer::open(component, b"", 1).unwrap();
    policy.replace(1, &[5, 6, 7], &[]).unwrap();
    policy
}

fn counts(policy: &GuardedBalancer) -> GuardCounts {
    policy.counters().read()
}

#[test]
fn trap_falls_back_and_restarts() {
    let mut policy = guarded("round-robin", &at_13("(unreachable)"));
    assert_eq!(policy.pick(1, 1), Ok(Some(5)));
    assert!(!policy.last_was_fallback());
    assert_eq!(policy.pick(13, 1), Ok(Some(5)), "the first of a native round");
    assert!(policy.last_was_fallback());
    assert_eq!(policy.pick(2, 1), Ok(Some(5)), "a fresh instance has the table");
    assert!(!policy.last_was_fallback());
    let expected = GuardCounts { traps: 1, fallbacks: 1, restarts: 1, ..GuardCounts::default() };
    assert_eq!(counts(&policy), expected);
}

#[test]
fn failures_are_counted_by_kind() {
    let outside = "(i32.store8 (i32.const 128) (i32.const 1))
        (i32.store offset=4 (i32.const 128) (i32.const 99)) (return (i32.const 128))";
    let once = GuardCounts { fallbacks: 1, restarts: 1, ..GuardCounts::default() };
    for (defect, expected) in [
        ("(unreachable)", GuardCounts { traps: 1, ..once }),
        ("(loop $l (br $l))", GuardCounts { over_budget: 1, ..once }),
        (outside, GuardCounts { illegal: 1, ..once }),
    ] {
        let mut policy = guarded("round-robin", &at_13(defect));
        assert_eq!(policy.pick(13, 1), Ok(Some(5)), "{defect}");
        assert_eq!(counts(&policy), expected, "{defect}");
    }
}

#[test]
fn repeated_failures_back_off() {
    let mut policy = guarded("round-robin", "(unreachable)");
    let picked: Vec<Option<Slot>> =
        (0..6_000).map(|key| policy.pick(key, 1).expect("always an answer")).collect();
    let turn = [Some(5), Some(6), Some(7)];
    assert!(
        picked.iter().zip(turn.iter().cycle()).all(|(got, wanted)| got == wanted),
        "one native round-robin gave every answer, in turn"
    );
    let counted = counts(&policy);
    assert_eq!(counted.fallbacks, 6_000);
    assert_eq!(counted.traps, 4, "at once, and after 1,024 and 4,096 native decisions");
}

#[test]
fn unknown_policy_falls_back_to_round_robin() {
    let mut policy = guarded("of-my-own", &at_13("(unreachable)"));
    assert_eq!(policy.pick(13, 1), Ok(Some(5)));
    assert_eq!(policy.pick(13, 1), Ok(Some(6)), "the native round goes on where it was");
    assert!(policy.last_was_fallback());
}

#[test]
fn failed_batch_falls_back_as_a_whole() {
    let component = admit(PolicyGuest::named("round-robin").body("pick-batch", "(unreachable)"));
    let mut policy = GuardedBalancer::open(component, b"", 1).unwrap();
    policy.replace(1, &[5, 6, 7], &[]).unwrap();
    let mut picked = vec![42];
    policy.pick_batch(0, 4, &mut picked).unwrap();
    assert_eq!(picked, [42, 5, 6, 7, 5]);
    assert_eq!(counts(&policy).fallbacks, 1);
}

#[test]
fn fallback_sees_current_columns() {
    let component = admit(
        PolicyGuest::named("peak-ewma").features(&["in-flight"]).body("pick", "(unreachable)"),
    );
    let mut policy = GuardedBalancer::open(component, b"", 1).unwrap();
    policy.replace(1, &[5, 6, 7], &[4, 2, 9]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(6)));
    policy.patch(Feature::InFlight, &[6], &[8]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(5)));
    policy.patch(Feature::InFlight, &[5, 6, 7], &[3, 2, 1]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(7)));
    policy.replace(2, &[5, 6], &[3, 2]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(6)));
}

#[test]
fn policy_without_a_native_build_falls_back_to_round_robin() {
    let component = admit(
        PolicyGuest::named("least-used").features(&["in-flight"]).body("pick", "(unreachable)"),
    );
    let mut policy = GuardedBalancer::open(component, b"", 1).unwrap();
    policy.replace(1, &[5, 6, 7], &[9, 0, 9]).unwrap();
    assert_eq!([0, 1, 2].map(|key| policy.pick(key, 1).unwrap()), [5, 6, 7].map(Some));
}

#[test]
fn rejected_table_or_observe_trap_loses_no_decision() {
    let refuse = "(i32.store8 (i32.const 128) (i32.const 1))
        (i32.store8 offset=8 (i32.const 128) (i32.const 2)) (i32.const 128)";
    let component = admit(PolicyGuest::named("round-robin").body("replace", refuse));
    let mut policy = GuardedBalancer::open(component, b"", 1).unwrap();
    policy.replace(1, &[5, 6], &[]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(5)));
    assert!(policy.last_was_fallback());
    assert_eq!(counts(&policy).refused, 2, "by the first instance and by its successor");

    let component = admit(PolicyGuest::named("round-robin").body("observe", "(unreachable)"));
    let mut policy = GuardedBalancer::open(component, b"", 1).unwrap();
    policy.replace(1, &[5, 6], &[]).unwrap();
    let ended = Observation::new(5, 10, Outcome::Ok);
    policy.observe(&[ended]).unwrap();
    assert_eq!(counts(&policy).traps, 1);
    assert_eq!(policy.pick(0, 1), Ok(Some(5)));
    assert!(!policy.last_was_fallback(), "a fresh instance is there already");
}

#[test]
fn malformed_table_does_not_fail_instance() {
    let mut policy = guarded("round-robin", &at_13("(unreachable)"));
    assert!(policy.replace(2, &[7, 5], &[]).is_err(), "not ascending");
    assert!(policy.replace(2, &[5, 5], &[]).is_err(), "twice");
    assert!(policy.replace(2, &[5], &[1]).is_err(), "a column too many");
    assert!(policy.patch(Feature::Load, &[5], &[1]).is_err(), "a feature it did not ask for");
    assert_eq!(policy.pick(0, 1), Ok(Some(5)));
    assert_eq!(counts(&policy), GuardCounts::default());
}

#[test]
fn empty_pool_picks_nothing() {
    let mut policy = guarded("round-robin", &at_13("(unreachable)"));
    policy.replace(2, &[], &[]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(None));
    let mut picked = Vec::new();
    policy.pick_batch(0, 100, &mut picked).unwrap();
    assert!(picked.is_empty());
    assert_eq!(counts(&policy), GuardCounts::default());
}

#[test]
fn long_batch_is_split() {
    let component = admit(PolicyGuest::named("round-robin").max_batch(10));
    let mut policy = GuardedBalancer::open(component, b"", 1).unwrap();
    policy.replace(1, &[5], &[]).unwrap();
    let mut picked = Vec::new();
    policy.pick_batch(0, 64, &mut picked).unwrap();
    assert_eq!(picked, [5; 64]);
    assert!(!policy.last_was_fallback());
}
