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
        assert_eq!(verdict(&first), Some(ClaimVerdict::Duplicate));
        assert_eq!(verdict(&second), Some(ClaimVerdict::Valid));

        let as_server = || Listing::Among((1..=4).map(NodeId).collect());
        let rejection = second.admit(&three(), as_server, drop).await;
        assert!(matches!(rejection, Err(AdmissionError::OtherRole { .. })), "{rejection:?}");
    });
}
