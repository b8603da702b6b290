//! The built-in balancer `least-used`.

use super::*;

#[test]
fn own_picks_count_immediately_and_ties_go_to_lowest_slot() {
    let mut policy = open("least-used", "", 0);
    policy.replace(1, &[3, 4, 7], &[2, 0, 0]).unwrap();
    let mut picked = Vec::new();
    policy.pick_batch(0, 6, &mut picked).unwrap();
    assert_eq!(picked, [4, 7, 4, 7, 3, 4]);
}

#[test]
fn finished_pick_decrements_count() {
    let mut policy = open("least-used", "", 0);
    policy.replace(1, &[0, 1], &[0, 0]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(0)));
    let ended = Observation::new(0, 0, Outcome::Unused);
    policy.observe(&[ended]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(0)));
    policy.patch(Feature::TotalInFlight, &[0, 1], &[1, 0]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(1)));
}

#[test]
fn invalid_update_changes_nothing() {
    let mut policy = open("least-used", "", 0);
    policy.replace(1, &[0, 1], &[0, 5]).unwrap();
    for rejected in [
        policy.patch(Feature::TotalInFlight, &[0, 2], &[9, 9]),
        policy.patch(Feature::TotalInFlight, &[0, 1], &[9]),
        policy.patch(Feature::Load, &[0], &[9]),
        policy.replace(2, &[1, 0], &[9, 9]),
        policy.replace(2, &[0, 1], &[9]),
    ] {
        assert!(matches!(rejected, Err(Fault::Invalid(_))), "{rejected:?}");
    }
    assert_eq!(policy.pick(0, 1), Ok(Some(0)), "nothing had changed");
}
