//! Appends that only say what is committed.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use openraft_rt_sim::SimRuntime;
use quorate_types::Lane;

use super::cluster::Cluster;
use super::mesh::Weather;

/// The first answer commits an entry, of which the other follower is sent a notice; then its answer
/// to the entry comes. Both may have elected another since they gave them.
#[test]
fn answers_that_were_given_before_a_read_do_not_confirm_it() {
    SimRuntime::with_seed(1).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::raft(3, 1).await;
        cluster.submit(1).await;
        cluster.settle().await;
        let leader = cluster.leader().await;
        cluster.weather(Weather { loss_ppm: 0, delay_us: (20_000, 24_000) });
        let (raft, command) = (cluster.handle(leader), cluster.submission());
        let read = async {
            SimRuntime::sleep(Duration::from_millis(35)).await;
            cluster.mute(leader);
            raft.read_barrier().await
        };
        let (written, read) = futures::join!(raft.propose(command), read);
        written.expect("the answers were on their way");
        read.expect_err("nobody has heard of this node since the read began");
    });
}

#[test]
fn a_follower_is_told_what_is_committed_and_does_not_answer_that() {
    SimRuntime::with_seed(1).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::raft(3, 1).await;
        cluster.submit(1).await;
        cluster.settle().await;
        let ends = [cluster.follower().await, cluster.leader().await];
        cluster.handle(ends[1]).read_barrier().await.expect("a read that is over changes nothing");
        let [sent, answers] = ends.map(|to| cluster.carried(to, Lane::Append).0);
        cluster.submit(1).await;
        cluster.settle().await;
        let carried = ends.map(|to| cluster.carried(to, Lane::Append).0);
        assert_eq!(
            carried,
            [sent + 2, answers + 2],
            "entry and notice; an answer of each follower"
        );
    });
}
