//! Tests of restored and recovered clusters that meet other generations, and of nodes that are
//! configured with the wrong cluster id.

use quorate_storage::rejected_generations;

use super::*;
use crate::recovery::admission::foreign_cluster::{CHALLENGE_TIMEOUT, STABLE_AFTER};

pub(super) const LATER: Generation = Generation { number: 1, nonce: 0xabc };

pub(super) fn in_generation(
    generation: Option<Generation>,
    voters: &[u64],
    local: LocalNode,
) -> LocalNode {
    let voters: BTreeSet<NodeId> = voters.iter().copied().map(NodeId).collect();
    LocalNode { generation: generation.into(), voters: Box::new(move || voters.clone()), ..local }
}

async fn directory(generation: Option<Generation>, node: u64) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let (cluster, peer, directory) = ("harbour".to_owned(), "peer".to_owned(), own(9));
    let identity =
        quorate_storage::Identity { cluster, node: NodeId(node), peer, directory, generation };
    quorate_storage::DataDir::open_or_create(&disk, identity).await.expect("written");
    disk
}

/// Starts a node that is the only voter of its generation.
async fn sole(generation: Generation, node: u64, mesh: &Mesh) -> (SimNode, Passed) {
    let local = in_generation(Some(generation), &[node], local(node, own(9), 1, 100));
    voter(mesh, local, &directory(Some(generation), node).await).await
}

#[track_caller]
fn assert_has(text: &str, fragments: &[&str]) {
    for fragment in fragments {
        assert!(text.contains(fragment), "no `{fragment}` in: {text}");
    }
}

impl Cluster {
    /// Ends the first node and notifies the others.
    fn lose_first(&mut self) {
        drop((self.nodes.remove(0), self.passed.remove(0)));
        if let Some(end) = self.mesh.lock().remove(&NodeId(1)) {
            end.close();
        }
        for admission in &self.nodes {
            admission.peer_gone(NodeId(1), DisconnectReason::Refused);
        }
    }

    fn assert_running(&self) {
        let [two, three] = &self.nodes[..] else { panic!("two are left") };
        assert!(two.failure().is_none() && three.failure().is_none(), "{:?}", two.failure());
        assert!(two.is_accepted_by(NodeId(3)) && three.is_accepted_by(NodeId(2)));
    }
}

#[test]
fn earlier_generation_is_rejected_and_filtered() {
    run(async {
        let mesh = Mesh::default();
        let (now, inner) = sole(LATER, 1, &mesh).await;
        let (old, _) = sole(Generation::FIRST, 2, &mesh).await;
        let text = admit(&old).await.expect_err("the cluster has a later generation");
        let advice = ["member replace 2", "member add", "join = true"];
        assert_has(&text, &["generation 0", "generation 1:0", "node n1 reports"]);
        assert_has(&text, &advice);
        pause(HEARTBEAT * 3).await;
        assert!(now.failure().is_none() && !now.is_accepted_by(NodeId(2)));
        // All its other frames are dropped.
        assert!(now.is_foreign(NodeId(2)));
        for lane in [Lane::Gossip, Lane::Call, Lane::Control, Lane::Blob, Lane::Append] {
            let frame = Bytes::from_static(b"stale frame");
            let net = TestNet { me: NodeId(2), mesh: Arc::clone(&mesh) };
            net.send(NodeId(1), lane, frame).expect("connected");
        }
        pause(HEARTBEAT).await;
        assert!(inner.try_pop().is_none(), "nothing was passed on");
    });
}

#[test]
fn node_restored_beside_running_cluster_is_rejected() {
    run(async {
        // The age of the cluster does not matter.
        for age in [HEARTBEAT, STABLE_AFTER * 2] {
            let mut cluster = cluster().await;
            pause(age).await;
            cluster.lose_first();
            let restored = in_generation(Some(LATER), &[], local(1, SECOND, 1, 0));
            let disk = directory(Some(LATER), 1).await;
            let (restored, _) = voter(&cluster.mesh, restored, &disk).await;
            connect(&[&restored, &cluster.nodes[0], &cluster.nodes[1]]);
            let text = admit(&restored).await.expect_err("a majority of the voters is foreign");
            assert_has(
                &text,
                &[
                    "node n1 belongs to generation 1:0",
                    "node n2 in generation 0, node n3 in generation 0",
                ],
            );
            assert_has(&text, &["quorate cluster member replace 1 NEW@ADDRESS", "--generation"]);
            pause(STABLE_AFTER).await;
            cluster.assert_running();
        }
    });
}

#[test]
fn old_node_is_rejected_before_restored_cluster_starts() {
    run(async {
        let mesh = Mesh::default();
        let mut nodes = Vec::new();
        for (node, generation) in [(1, LATER), (2, LATER), (3, Generation::FIRST)] {
            let local = in_generation(Some(generation), &[], local(node, own(9), 1, 0));
            nodes.push(voter(&mesh, local, &directory(Some(generation), node).await).await.0);
        }
        connect(&nodes.iter().collect::<Vec<_>>());
        let limit = Duration::from_secs(5);
        let wait = |at: usize| SimRuntime::timeout(limit, admit(&nodes[at]));
        let (one, two, old) = futures::join!(wait(0), wait(1), wait(2));
        assert!(one.is_err() && two.is_err(), "the restored nodes wait for the third");
        assert_has(
            &old.expect("finishes in time").expect_err("refused"),
            &["belongs to generation 0", "as generation 1:0"],
        );
    });
}

#[test]
fn majority_outlives_node_recovered_during_partition() {
    run(async {
        let mut cluster = cluster().await;
        pause(STABLE_AFTER * 2).await;
        cluster.lose_first();
        let (recovered, _) = sole(LATER, 1, &cluster.mesh).await;
        connect(&[&recovered, &cluster.nodes[0], &cluster.nodes[1]]);
        pause(STABLE_AFTER).await;
        cluster.assert_running();
        assert!(recovered.failure().is_none(), "only an operator may discard its writes");
        assert!(!recovered.is_accepted_by(NodeId(2)));

        // The rejection survives a restart.
        let disk = cluster.disks[1].crash();
        assert_eq!(rejected_generations(&disk).await.expect("readable"), [LATER].into());
        drop((cluster.nodes.remove(0), cluster.passed.remove(0)));
        cluster.nodes[0].peer_gone(NodeId(2), DisconnectReason::Refused);
        let again = in_generation(Some(Generation::FIRST), &[1, 2, 3], local(2, own(2), 2, 100));
        let (again, inner) = voter(&cluster.mesh, again, &disk).await;
        connect(&[&recovered, &again, &cluster.nodes[0]]);
        assert_eq!(admit(&again).await, Ok(()));
        pause(HEARTBEAT * 5).await;
        cluster.nodes.insert(0, again);
        cluster.passed.insert(0, inner);
        cluster.assert_running();
    });
}

#[test]
fn abandoned_majority_stops_on_return() {
    run(async {
        let cluster = cluster().await;
        pause(STABLE_AFTER * 2).await;
        let Cluster { mesh, disks, nodes, passed } = cluster;
        drop((nodes, passed));
        std::mem::take(&mut *mesh.lock()).values().for_each(Queue::close);
        let (recovered, _) = sole(LATER, 1, &mesh).await;
        pause(STABLE_AFTER * 2).await;
        // The abandoned nodes meet each other first.
        let endpoint = mesh.lock().remove(&NodeId(1)).expect("exists");
        let mut back = Vec::new();
        for (node, disk) in [(2, &disks[1]), (3, &disks[2])] {
            let own = local(node, own(u8::try_from(node).expect("fits")), 2, 100);
            let own = in_generation(Some(Generation::FIRST), &[1, 2, 3], own);
            back.push(voter(&mesh, own, &disk.crash()).await.0);
        }
        connect(&[&back[0], &back[1]]);
        pause(HEARTBEAT).await;
        assert!(back[0].is_accepted_by(NodeId(3)), "they would be a quorum");
        mesh.lock().insert(NodeId(1), endpoint);
        connect(&[&recovered, &back[0], &back[1]]);
        pause(HEARTBEAT).await;
        let pass = back[0].is_accepted_by(NodeId(3)) || back[1].is_accepted_by(NodeId(2));
        assert!(!pass, "Raft frames are fenced");
        pause(CHALLENGE_TIMEOUT + HEARTBEAT).await;
        for old in &back {
            let failure = old.failure().expect("the node was abandoned");
            assert!(
                matches!(failure, AdmissionError::EarlierGeneration { now: LATER, .. }),
                "{failure}"
            );
        }
        assert!(recovered.failure().is_none());
    });
}

#[test]
fn foreign_verdicts_are_ignored() {
    run(async {
        let mesh = Mesh::default();
        let (now, _inside) = sole(LATER, 1, &mesh).await;
        let boot = now.0.own.boot;
        let known = VoterClaim { directory: own(9), boot_count: 7, boot_id: 5, position: 5_000 };
        for verdict in [ClaimVerdict::Stale, ClaimVerdict::OtherDirectory, ClaimVerdict::Duplicate]
        {
            let message = Message::Response { boot, verdict, known };
            assert!(
                !now.handle_message(
                    NodeId(2),
                    Envelope { generation: Some(Generation::FIRST), message }
                )
                .await
            );
            now.handle_cluster_id(NodeId(3), "lagoon");
            assert!(
                !now.handle_message(NodeId(3), Envelope { generation: Some(LATER), message }).await
            );
            assert!(now.failure().is_none(), "{:?}", now.failure());
        }
        let message = Message::Response { boot, verdict: ClaimVerdict::Stale, known };
        now.handle_message(NodeId(4), Envelope { generation: Some(LATER), message }).await;
        assert!(now.failure().is_some(), "a member of the same generation is trusted");
    });
}

#[test]
fn sibling_generations_ignore_each_other() {
    run(async {
        let mesh = Mesh::default();
        let (one_side, _a) = sole(LATER, 1, &mesh).await;
        let (other_side, _b) = sole(Generation { nonce: 0xdef, ..LATER }, 2, &mesh).await;
        connect(&[&one_side, &other_side]);
        pause(HEARTBEAT * 3).await;
        for admission in [&one_side, &other_side] {
            assert!(admission.failure().is_none(), "{:?}", admission.failure());
            assert!(!admission.is_accepted_by(NodeId(1)) && !admission.is_accepted_by(NodeId(2)));
        }
    });
}

#[test]
fn joining_node_learns_and_persists_generation() {
    run(async {
        let mesh = Mesh::default();
        let (_now, _inside) = sole(LATER, 1, &mesh).await;
        let disk = directory(None, 4).await;
        let joiner = in_generation(None, &[], local(4, own(4), 1, 0));
        let (new, _) = voter(&mesh, joiner, &disk).await;
        let members = [1, 4].map(NodeId).into();
        new.admit(&members, || Listing::Unknown, drop).await.expect("admitted");
        assert_eq!(new.generation(), LATER);
        let stored = quorate_storage::DataDir::read(&disk.crash()).await.expect("valid");
        assert_eq!(stored.expect("exists").generation, Some(LATER));
    });
}

#[test]
fn wrong_cluster_id_is_rejected() {
    run(async {
        let mesh = Mesh::default();
        let mut nodes = Vec::new();
        for (node, cluster) in [(1, "harbour"), (2, "harbour"), (3, "lagoon")] {
            let cluster = cluster.to_owned();
            let own = local(node, own(u8::try_from(node).expect("fits")), 1, 0);
            nodes.push(voter(&mesh, LocalNode { cluster, ..own }, &MemoryDisk::new()).await.0);
        }
        connect(&nodes.iter().collect::<Vec<_>>());
        let text = admit(&nodes[2]).await.expect_err("the members belong to another cluster");
        assert_has(
            &text,
            &["node n3 is configured for cluster `lagoon`", "belong to `harbour`", "[cluster]"],
        );
        pause(HEARTBEAT * 3).await;
        for admission in &nodes[..2] {
            assert!(admission.failure().is_none() && !admission.is_accepted_by(NodeId(3)));
            let directories = admission.0.directories.lock().await;
            assert_eq!(directories.get(NodeId(3)), None, "a foreign directory is not recorded");
        }
        // A joining node is rejected by the single member that it contacts.
        let local = LocalNode { cluster: "lagoon".to_owned(), ..local(4, own(4), 1, 0) };
        let (joiner, _) = voter(&mesh, in_generation(None, &[], local), &MemoryDisk::new()).await;
        connect(&[&nodes[0], &joiner]);
        let text = joiner
            .admit(&[1, 4].map(NodeId).into(), || Listing::Unknown, drop)
            .await
            .expect_err("refused");
        assert!(matches!(text, AdmissionError::OtherCluster { .. }), "{text}");
    });
}
