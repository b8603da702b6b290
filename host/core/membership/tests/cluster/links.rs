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
