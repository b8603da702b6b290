//! Tests of commit notices: empty appends that only carry the commit index.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_sim_runtime::SimRuntime;
use quorate_types::Lane;

use super::cluster::Cluster;
use super::mesh::Conditions;

/// The first reply commits an entry and triggers a notice to the other follower, whose reply to the
/// entry arrives afterwards. Both followers may have elected another leader since replying.
#[test]
fn replies_sent_before_a_read_do_not_confirm_it() {
    SimRuntime::with_seed(1).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::settled(3, 1).await;
        let leader = cluster.leader().await;
        cluster.set_conditions(Conditions { loss_ppm: 0, delay_us: (20_000, 24_000) });
        let (raft, command) = (cluster.handle(leader), cluster.submission());
        let read = async {
            SimRuntime::sleep(Duration::from_millis(35)).await;
            cluster.drop_outbound(leader);
            raft.read_barrier().await
        };
        let (written, read) = futures::join!(raft.propose(command), read);
        written.expect("the replies were in flight");
        read.expect_err("no reply was sent after the read started");
    });
}

#[test]
fn commit_notice_gets_no_reply() {
    SimRuntime::with_seed(1).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::settled(3, 1).await;
        let ends = [cluster.follower().await, cluster.leader().await];
        cluster.handle(ends[1]).read_barrier().await.expect("the read succeeds");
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
