//! The built-in balancer `load-aware`.

use super::*;

#[test]
fn score_weighs_load_latency_and_failures() {
    // Each costs 1,500,000: a load of 3, half a second, and 7.5 % of failures.
    for [load, latency_us, success_ppm] in [[3, 0, 1_000_000], [0, 0, 925_000]] {
        for (rival_us, winner) in [(499_999, 1), (500_001, 0)] {
            let mut policy = open("load-aware", "", 0);
            let columns = [[load, 0], [latency_us, rival_us], [success_ppm, 1_000_000], [8, 8]];
            policy.replace(1, &[0, 1], columns.as_flattened()).unwrap();
            assert_eq!(policy.pick(0, 1), Ok(Some(winner)), "{columns:?}");
        }
    }
}

#[test]
fn lowest_score_wins_at_full_precision() {
    let mut policy = open("load-aware", "", 0);
    let columns = [
        2, 2, 2, /**/ 900, 901, 900, /**/ 999_999, 1_000_000, 999_999, /**/ 8, 8, 8,
    ];
    policy.replace(1, &[1, 2, 3], &columns).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(2)), "3 for a microsecond, 20 for a millionth");
    policy.patch(Feature::LatencyUs, &[2], &[907]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(1)), "a tie goes to the lowest slot");
}

#[test]
fn own_picks_count_until_next_load_sample() {
    let mut policy = open("load-aware", "", 0);
    let columns = [0, 1, /**/ 0, 0, /**/ 1_000_000, 1_000_000, /**/ 10, 10];
    policy.replace(1, &[0, 1], &columns).unwrap();
    let mut picked = Vec::new();
    policy.pick_batch(0, 4, &mut picked).unwrap();
    assert_eq!(picked, [0, 0, 1, 0]);
    policy.patch(Feature::Load, &[0], &[0]).unwrap();
    assert_eq!(policy.pick(0, 1), Ok(Some(0)));
}
