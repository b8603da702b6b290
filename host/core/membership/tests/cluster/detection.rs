//! Failure detection: when members become alive, suspect or down.

use quorate_membership::{Reason, Status};
use quorate_types::{AgentId, DisconnectReason, Incarnation};

use crate::harness::{Cluster, StatusChange, ms, n, named};

/// A start time beyond the range of incarnations, in microseconds since 1970.
const YEAR_2200: u64 = 7_258_118_400_000_000;

fn statuses(cluster: &Cluster, of: u64) -> Vec<(Status, Reason)> {
    cluster.status_changes_of(n(of)).map(|change| (change.to, change.reason)).collect()
}

#[test]
fn killed_process_is_down_immediately() {
    for count in [2, 3, 60] {
        let mut cluster = Cluster::settled(count, 21);
        cluster.kill(n(2));
        // Peers see the refused connection after a millisecond and need no timeout.
        cluster.run(ms(1));
        assert!(cluster.all_report(n(2), Status::Down));
        assert!(cluster.status_changes.iter().all(|change| change.reason == Reason::Refused));
        cluster.run(ms(5000));
        let others = usize::try_from(count).unwrap() - 1;
        assert_eq!(cluster.status_changes.len(), others, "nothing else");
        assert!(cluster.all_alive(), "the others are");
    }
}

#[test]
fn silent_node_becomes_suspect_then_down() {
    for (count, seed) in [(3, 1), (5, 2), (crate::sample(20, 60).into(), 3)] {
        let mut cluster = Cluster::settled(count, seed);
        cluster.cut_power(n(2));
        let suspect =
            cluster.run_until(ms(470), |cluster| cluster.all_report(n(2), Status::Suspect));
        let down = cluster.run_until(ms(2500), |cluster| cluster.all_report(n(2), Status::Down));
        println!("{count} nodes: suspect everywhere after {suspect:?}, down {down:?} later");
        assert!(suspect >= ms(200), "not before the probes time out");
        assert!(down >= ms(1500), "others confirmed, but not before the shortest suspicion");
        cluster.run(ms(10_000));
        let others = usize::try_from(count).unwrap() - 1;
        assert_eq!(cluster.status_changes.len(), 2 * others, "each said suspect, then down");
        let reasons = [Reason::ProbesFailed, Reason::SuspicionExpired];
        assert!(cluster.status_changes.iter().all(|change| reasons.contains(&change.reason)));
    }
}

#[test]
fn idle_and_lossy_clusters_have_no_false_suspicions() {
    for (seed, loss_ppm) in [(1, 0), (2, 1_000), (3, 10_000)] {
        let mut cluster = Cluster::settled(12, seed);
        cluster.loss_ppm = loss_ppm;
        cluster.run(ms(120_000));
        let count = |to| cluster.status_changes.iter().filter(|change| change.to == to).count();
        let (down, suspect) = (count(Status::Down), count(Status::Suspect));
        println!("loss {loss_ppm} ppm: {suspect} suspicions, {down} deaths in 24 node-minutes");
        assert_eq!(down, 0);
        assert!(suspect <= usize::try_from(loss_ppm / 5_000).unwrap(), "{suspect} suspicions");
    }
}

#[test]
fn distant_sites_have_no_false_suspicions() {
    let far = |tune| {
        let mut cluster = Cluster::tuned(3, 4, tune);
        cluster.distance = ms(150);
        cluster.connect_all();
        cluster.run(ms(5_000));
        cluster.status_changes.clear();
        cluster.cut(n(1), n(2));
        cluster.run(ms(120_000));
        cluster
    };
    assert_ne!(far(|_of_one_site| {}).status_changes, []);
    let mut cluster = far(|config| *config = config.clone().across_sites());
    assert_eq!(cluster.status_changes, []);
    cluster.cut_power(n(2));
    cluster.run_until(ms(12_500), |cluster| cluster.all_report(n(2), Status::Down));
}

#[test]
fn indirect_probes_mask_one_cut_link() {
    let mut cluster = Cluster::settled(3, 22);
    cluster.cut(n(1), n(2));
    cluster.run(ms(10_000));
    cluster.disconnect(n(1), n(2), DisconnectReason::Timeout);
    cluster.run(ms(10_000));
    assert_eq!(cluster.status_changes, []);
}

#[test]
fn stalled_node_refutes_suspicion() {
    let mut cluster = Cluster::settled(5, 23);
    cluster.stall(n(2), ms(900));
    let suspect = cluster.run_until(ms(600), |cluster| cluster.all_report(n(2), Status::Suspect));
    cluster.run(ms(950) - suspect);
    assert!(cluster.core(n(2)).health() > 0, "the stall worsens local health");
    assert!(cluster.all_alive());
    cluster.run(ms(2000));
    let of_it: Vec<StatusChange> = cluster.status_changes_of(n(2)).copied().collect();
    assert!(of_it.iter().all(|change| change.to != Status::Down));
    assert_eq!(of_it.len(), 8, "four suspected it and four took that back");
    let others = cluster.status_changes.iter().filter(|change| change.of != n(2));
    assert_eq!(others.count(), 0, "a stalled node suspects no peer");
    assert_eq!(cluster.core(n(2)).health(), 0, "local health recovers");
}

/// Partitions node 1 until it has probes in flight to all peers, then stalls it. No acks are queued
/// when it resumes, so an immediate timeout would be a false positive.
fn stall_with_probes_in_flight(cluster: &mut Cluster, duration: u64) {
    for peer in [2, 3] {
        cluster.cut(n(1), n(peer));
    }
    cluster.run(ms(240));
    cluster.stall(n(1), ms(duration));
    cluster.run(ms(duration - 1));
    cluster.heal();
}

#[test]
fn late_tick_probes_again_before_suspecting() {
    for duration in [260, 300, 700, 2000, 8000] {
        let mut cluster = Cluster::settled(3, 24);
        stall_with_probes_in_flight(&mut cluster, duration);
        cluster.run(ms(3000));
        let blamed = cluster.status_changes.iter().filter(|change| change.by == n(1)).count();
        assert_eq!(blamed, 0, "after {duration} ms");
        assert!(cluster.all_alive());
    }
}

#[test]
fn suspicion_does_not_expire_during_local_stall() {
    let mut cluster = Cluster::settled(3, 34);
    cluster.stall(n(2), ms(1000));
    cluster.run(ms(600));
    assert_eq!(cluster.status(n(1), n(2)), Status::Suspect);
    stall_with_probes_in_flight(&mut cluster, 9000);
    cluster.run(ms(3000));
    let deaths = |change: &&StatusChange| change.by == n(1) && change.to == Status::Down;
    assert_eq!(cluster.status_changes.iter().find(deaths), None);
    assert!(cluster.all_alive());
}

#[test]
fn always_late_node_still_detects_failures() {
    let mut cluster = Cluster::settled(3, 25);
    cluster.cut_power(n(2));
    cluster.cut_power(n(3));
    // Longer than any of its timeouts, even at ninefold: each of its ticks is late.
    for _ in 0..20 {
        cluster.stall(n(1), ms(2000));
        cluster.run(ms(2001));
    }
    assert_eq!(cluster.status(n(1), n(2)), Status::Down);
    assert_eq!(cluster.core(n(1)).health(), 8);
}

#[test]
fn local_health_recovers_without_pings() {
    let mut cluster = Cluster::settled(3, 33);
    cluster.stall(n(1), ms(500));
    for round in 0..120 {
        for node in cluster.members() {
            cluster.publish(node, node.0, round);
        }
        cluster.run(ms(50));
        if round == 12 {
            assert!(cluster.core(n(1)).health() > 0);
        }
    }
    assert_eq!(cluster.core(n(1)).health(), 0);
}

#[test]
fn restarted_node_is_alive_without_old_records() {
    for (incarnation, seed) in [(2_000_000, 26), (500_000, 27), (1_000_000, 28), (YEAR_2200, 29)] {
        let mut cluster = Cluster::settled(3, seed);
        cluster.command(n(2), |core| core.set_presence(named("first")).unwrap());
        for agent in 0..5 {
            cluster.publish(n(2), agent, 1);
        }
        cluster.run(ms(50));
        cluster.kill(n(2));
        cluster.run(ms(100));
        assert_eq!(cluster.holders(1, 1), 2, "the last records are retained");
        cluster.start(n(2), incarnation);
        cluster.command(n(2), |core| core.set_presence(named("second")).unwrap());
        cluster.publish(n(2), 77, 7);
        cluster.connect(n(2), n(1));
        cluster.connect(n(2), n(3));
        let restarted = |cluster: &Cluster| {
            let second = |by| cluster.core(by).presence(n(2)).is_some_and(|it| it.name == "second");
            cluster.all_alive() && cluster.running().all(second) && cluster.holders(77, 7) == 3
        };
        let took = cluster.run_until(ms(50), restarted);
        println!("incarnation {incarnation}: back after {took:?}");
        assert_eq!(cluster.holders(1, 1), 0, "the old incarnation's samples are gone");
        let seen_by =
            |by| cluster.core(by).members().find(|it| it.node == n(2)).unwrap().incarnation;
        assert!(seen_by(n(1)) > Incarnation(1_000_000) && seen_by(n(1)) == seen_by(n(2)));
    }
}

#[test]
fn down_node_recovers_once_any_peer_reaches_it() {
    let mut cluster = Cluster::settled(4, 29);
    for peer in [1, 3, 4] {
        cluster.cut(n(2), n(peer));
        cluster.disconnect(n(2), n(peer), DisconnectReason::Timeout);
    }
    cluster.run(ms(15_000));
    assert!(cluster.all_report(n(2), Status::Down) && cluster.status(n(2), n(1)) == Status::Down);
    cluster.status_changes.clear();
    // One link heals, and the other nodes learn of the recovery through it.
    cluster.heal();
    cluster.connect(n(2), n(3));
    let took = cluster.run_until(ms(4000), Cluster::all_alive);
    println!("reachable through one node again after {took:?}");
    let reasons = cluster.status_changes_of(n(2)).map(|change| change.reason).collect::<Vec<_>>();
    assert_eq!(reasons[0], Reason::FrameReceived, "by the one that is connected");
    assert_eq!(reasons[1..], [Reason::IndirectAck; 2]);
}

#[test]
fn member_that_never_responds_becomes_down() {
    let mut cluster = Cluster::of(3, 30);
    cluster.cut_power(n(3));
    cluster.connect(n(1), n(2));
    cluster.run(ms(9000));
    assert!(cluster.all_report(n(3), Status::Suspect));
    assert_eq!(cluster.status(n(1), n(2)), Status::Alive);
    cluster.run(ms(2000));
    assert_eq!(statuses(&cluster, 3), [(Status::Down, Reason::SuspicionExpired); 2]);
}

#[test]
fn samples_from_live_nodes_take_precedence() {
    let mut cluster = Cluster::settled(3, 31);
    cluster.publish(n(2), 5, 2);
    cluster.run(ms(50));
    cluster.publish(n(3), 5, 3);
    cluster.run(ms(50));
    cluster.publish(n(2), 5, 4);
    cluster.run(ms(50));
    let held = |cluster: &Cluster| cluster.core(n(1)).reading(AgentId(5)).unwrap().0.in_flight;
    assert_eq!(held(&cluster), 4, "the newest");
    let (_, received) = cluster.core(n(1)).reading(AgentId(5)).unwrap();
    assert!(cluster.now.since(received) <= ms(50));
    cluster.kill(n(2));
    cluster.run(ms(50));
    assert_eq!(held(&cluster), 3);
}

#[test]
fn two_nodes_detect_failure_without_relays() {
    let mut cluster = Cluster::settled(2, 32);
    cluster.cut_power(n(2));
    cluster.run_until(ms(470), |cluster| cluster.all_report(n(2), Status::Suspect));
    cluster.run_until(ms(2100), |cluster| cluster.all_report(n(2), Status::Down));
}

#[test]
fn only_one_of_two_idle_peers_pings() {
    // Disable digests, which also count as acks.
    let mut cluster = Cluster::tuned(2, 33, |config| config.sync_every = ms(3_600_000));
    cluster.connect_all();
    cluster.run(ms(2000));
    let before = cluster.frames;
    cluster.run(ms(10_000));
    assert!(cluster.all_alive());
    let (pings, least) = ((cluster.frames - before) / 2, 10_000 / 200);
    assert!((least - 5..least + 10).contains(&pings), "{pings} times, where {least} are a must");
}
