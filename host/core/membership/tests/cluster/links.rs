//! The links that partition reports are built on, and other flags that members publish.

use quorate_membership::Link;
use quorate_types::AgentId;

use crate::harness::{Cluster, ms, n};

fn direct(cluster: &Cluster, by: u64) -> Vec<u64> {
    let is_direct = |of: &u64| cluster.core(n(by)).link(n(*of)) == Some(Link::Direct);
    cluster.members().map(|node| node.0).filter(is_direct).collect()
}

#[test]
fn one_way_cut_is_seen_at_both_ends_until_it_heals() {
    for (lost, at_one, at_two) in [(&[2][..], &[3][..], [3]), (&[2, 3], &[], [3])] {
        let mut cluster = Cluster::settled(3, 51);
        for to in lost {
            cluster.cut_one_way(n(1), n(*to));
        }
        cluster.run(ms(600));
        for _ in 0..500 {
            cluster.run(ms(20));
            assert_eq!((direct(&cluster, 1), direct(&cluster, 2)), (at_one.into(), at_two.into()));
        }
        cluster.heal();
        cluster.run_until(ms(2000), |cluster| (1..=3).all(|by| direct(cluster, by).len() == 2));
    }
}

#[test]
fn links_tell_relayed_frozen_and_stopped_peers_apart() {
    let mut cluster = Cluster::settled(7, 52);
    cluster.kill(n(4));
    cluster.cut_power(n(3));
    cluster.run(ms(4000));
    cluster.cut(n(1), n(2));
    cluster.run(ms(1000));
    let links = [1, 2, 3, 4, 5].map(|of| cluster.core(n(1)).link(n(of)));
    assert_eq!(links[0], None);
    assert_eq!(links[1..], [Link::Relayed, Link::Cut, Link::Absent, Link::Direct].map(Some));
}

#[test]
fn ejection_is_visible_while_its_publisher_is_alive() {
    let (mut cluster, agent) = (Cluster::settled(3, 53), AgentId(7));
    for is_ejected in [true, false, true] {
        cluster.command(n(2), |core| core.publish_ejection(agent, is_ejected));
        cluster.run(ms(50));
        assert_eq!(cluster.core(n(1)).is_ejected(agent), is_ejected);
    }
    cluster.kill(n(2));
    cluster.run(ms(50));
    assert!(!cluster.core(n(1)).is_ejected(agent));
}

#[test]
fn relay_of_a_cut_link_is_kept_until_it_fails_or_the_link_heals() {
    let mut cluster = Cluster::settled(5, 54);
    let relay = |cluster: &Cluster| cluster.relays.get(&(n(1), n(2))).copied().flatten();
    cluster.cut(n(1), n(2));
    cluster.run(ms(400));
    assert_eq!(relay(&cluster), None, "one late ack is no cut");
    cluster.run(ms(1000));
    let first = relay(&cluster).unwrap();
    for _ in 0..50 {
        cluster.run(ms(100));
        assert_eq!(relay(&cluster), Some(first));
    }
    cluster.cut(first, n(2));
    cluster.run(ms(1000));
    assert!(relay(&cluster).is_some_and(|second| second != first));
    cluster.heal();
    cluster.run_until(ms(1000), |cluster| relay(cluster).is_none());
}

#[test]
fn workers_find_a_cut_between_them_at_both_ends() {
    let mut cluster = Cluster::settled(12, 55);
    for node in 1..=12 {
        cluster.command(n(node), |core| core.set_workers((4..=12).map(n).collect()));
    }
    cluster.run(ms(10_000));
    cluster.cut(n(4), n(5));
    let is_found =
        |cluster: &Cluster, by, of| cluster.core(n(by)).link(n(of)) == Some(Link::Relayed);
    // A worker that waits for an answer probes before its turn.
    cluster.command(n(4), |core| core.expect_frame(n(5)));
    cluster.run_until(ms(1600), |cluster| is_found(cluster, 4, 5));
    cluster.run_until(ms(9000), |cluster| is_found(cluster, 5, 4));
}
