//! Admission in a cluster whose nodes 4 and 5 are workers.

use super::*;

const WORKERS: [NodeId; 2] = [NodeId(4), NodeId(5)];
const LONG: Duration = Duration::from_secs(60);

async fn member(mesh: &Mesh, node: u64, directory: DirectoryId) -> SimNode {
    let (admission, _passed) = voter(mesh, local(node, directory, 1, 0), &MemoryDisk::new()).await;
    set_role(&admission);
    admission
}

fn set_role(node: &SimNode) {
    let role = if WORKERS.contains(&node.0.own.node) { NodeRole::Worker } else { NodeRole::Server };
    node.set_roles(role, Box::new(|| Arc::new(WORKERS.into())));
}

#[test]
fn workers_are_no_witnesses_of_a_new_server() {
    run(async {
        let mesh = Mesh::default();
        let _workers = [member(&mesh, 4, own(4)).await, member(&mesh, 5, own(5)).await];
        let server = member(&mesh, 1, own(1)).await;
        SimRuntime::timeout(LONG, admit(&server)).await.expect_err("no server has answered");
        assert!(WORKERS.iter().all(|worker| server.is_accepted_by(*worker)));
        assert_eq!(server.0.heartbeat_peers(1), [], "accepted workers get few claims");
    });
}

#[test]
fn worker_may_lose_its_directory_but_not_run_twice_or_change_its_role() {
    run(async {
        let cluster = cluster().await;
        cluster.nodes.iter().for_each(set_role);
        let first = member(&cluster.mesh, 4, FIRST).await;
        assert_eq!(admit(&first).await, Ok(()));
        let second = member(&cluster.mesh, 4, SECOND).await;
        assert_eq!(admit(&second).await, Ok(()));
        let verdict =
            |node: &SimNode| cluster.nodes[0].0.worker_verdict(WORKERS[0], &node.0.own.claim());
        assert_eq!(verdict(&first), Some(ClaimVerdict::Valid));
        assert_eq!(verdict(&second), Some(ClaimVerdict::Duplicate));

        let other = member(&cluster.mesh, 5, own(5)).await;
        let as_server = || Listing::Among((1..=5).map(NodeId).collect());
        let rejection = other.admit(&three(), as_server, drop).await;
        assert!(matches!(rejection, Err(AdmissionError::OtherRole { .. })), "{rejection:?}");
    });
}

#[test]
fn copy_of_a_worker_is_rejected_whichever_process_a_server_meets_first() {
    run(async {
        let cluster = cluster().await;
        cluster.nodes.iter().for_each(set_role);
        let original = local(4, FIRST, 1, 0).claim();
        let (copy, _passed) = voter(&cluster.mesh, local(4, FIRST, 2, 0), &MemoryDisk::new()).await;
        set_role(&copy);
        let claims = [original, copy.0.own.claim()];
        for (server, order) in cluster.nodes.iter().zip([[0, 1, 0], [1, 0, 1]]) {
            let verdict = |at: usize| server.0.worker_verdict(WORKERS[0], &claims[at]);
            assert_eq!(order.map(verdict)[..2], [Some(ClaimVerdict::Valid); 2]);
            assert_eq!(
                [0, 1].map(verdict),
                [ClaimVerdict::Valid, ClaimVerdict::Duplicate].map(Some)
            );
        }
        pause(LONG).await;
        let advice = copy.failure().expect("the copy is rejected").to_string();
        assert!(advice.contains("cluster invite --role worker"), "{advice}");
    });
}
