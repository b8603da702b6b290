//! The failure policy's part in failure detection, and the limits on it.

use quorate_membership::{Link, Silence, Status};

use crate::harness::{Cluster, ms, n};

#[test]
fn policy_sets_the_times_of_suspicion_and_failure() {
    let mut cluster = Cluster::settled(3, 41);
    cluster.policy = |silence| match silence.elapsed.as_secs() {
        0..4 => Status::Alive,
        4..7 => Status::Suspect,
        7.. => Status::Down,
    };
    cluster.cut_power(n(2));
    cluster.run(ms(3700));
    assert_eq!(cluster.status_changes, []);
    assert_eq!(cluster.core(n(1)).link(n(2)), Some(Link::Cut), "links depend on no policy");
    cluster.run_until(ms(400), |cluster| cluster.all_report(n(2), Status::Suspect));
    cluster.run(ms(2600));
    assert!(cluster.all_report(n(2), Status::Suspect));
    cluster.run_until(ms(500), |cluster| cluster.all_report(n(2), Status::Down));
}

#[test]
fn policy_is_asked_only_about_silent_peers() {
    let mut cluster = Cluster::settled(5, 42);
    cluster.cut(n(1), n(3));
    cluster.run(ms(20_000));
    assert_eq!(cluster.assessed, [], "a peer that answers through a relay is not silent");
    cluster.cut_power(n(2));
    cluster.run(ms(500));
    assert_eq!(cluster.assessed.len(), 4, "one question by each survivor");
    for Silence { elapsed, mean, deviation } in &cluster.assessed {
        assert!(
            (ms(170)..ms(260)).contains(mean) && *deviation < ms(100),
            "{mean:?} {deviation:?}"
        );
        assert!(elapsed > mean);
    }
}

#[test]
fn stall_that_the_policy_tolerates_leaves_no_suspicion() {
    let mut cluster = Cluster::settled(3, 43);
    cluster.policy =
        |silence| if silence.elapsed < ms(5000) { Status::Alive } else { Status::Down };
    for _ in 0..3 {
        cluster.stall(n(2), ms(4000));
        cluster.run(ms(4500));
    }
    assert_eq!(cluster.status_changes, []);
    assert!(!cluster.assessed.is_empty());
}

#[test]
fn refused_connection_needs_no_verdict() {
    let mut cluster = Cluster::settled(3, 44);
    cluster.policy = |_silence| Status::Alive;
    cluster.kill(n(2));
    cluster.run(ms(1));
    assert!(cluster.all_report(n(2), Status::Down));
}
