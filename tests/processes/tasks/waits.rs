//! Waits for the ends of tasks: many in one request, and one with its submission.

use std::future::pending;

use futures::future::join_all;
use quorate_client::{Job, Worker};
use quorate_types::problem::ProblemKind;
use quorate_types::{TaskId, TaskSpec, TaskState};

use crate::harness::{TestCluster, create_sharded_cluster, until_async, worker};

fn spec() -> TaskSpec {
    TaskSpec { capabilities: vec!["work".into()], ..TaskSpec::default() }
}

fn start_worker(cluster: &TestCluster) {
    let work =
        Worker::new(cluster.connect()).task("work", |_job: Job| async { Ok("done".to_owned()) });
    tokio::spawn(work.run_until(pending()));
}

/// The number of requests that a node has answered on a route.
async fn requests(cluster: &TestCluster, node: usize, route: &str) -> u64 {
    let page = cluster.at(node).metrics().await.expect("metrics");
    let label = format!("route=\"{route}\"");
    let counts = page.lines().filter(|line| line.contains("_count{") && line.contains(&label));
    counts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_waits_share_requests_at_servers_and_worker_nodes() {
    let cluster = TestCluster::launch(|dir| {
        let mut cluster = create_sharded_cluster(dir, 1, 2, Vec::new());
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("a config");
        cluster
    })
    .await;
    let submitted = cluster.client.submit_many(vec![spec(); 100]).await.expect("answered");
    let ids: Vec<_> = submitted.into_iter().map(|it| it.expect("accepted").id).collect();

    let wait_at = async |node| {
        let client = cluster.at(node);
        let missing = TaskId::new(0, 1 << 20);
        let mut ends = join_all(ids.iter().chain([&missing]).map(|id| client.wait(*id))).await;

        let error = ends.pop().expect("a result").expect_err("no such task");
        assert_eq!(error.kind(), Some(ProblemKind::NotFound));
        for (id, end) in ids.iter().zip(ends) {
            let task = end.expect("finished");
            assert_eq!((task.id, task.state), (*id, TaskState::Completed));
        }
        let watches = requests(&cluster, node, "/v1/tasks/{id}/watch").await;
        assert_eq!(watches, 9, "the first eight waits, and the missing task");
    };
    start_worker(&cluster);
    join_all([0, 1].map(wait_at)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn submission_of_a_finished_task_needs_no_further_request() {
    let cluster = TestCluster::of(1).await;
    start_worker(&cluster);
    let keyed = TaskSpec { idempotency_key: Some("once".into()), ..spec() };
    let task = cluster.client.submit_and_wait(keyed.clone()).await.expect("finished");
    assert_eq!(task.state, TaskState::Completed);

    let watches = requests(&cluster, 0, "/v1/tasks/{id}/watch").await;
    assert_eq!(cluster.client.submit_and_wait(keyed).await.expect("finished"), task);
    assert_eq!(requests(&cluster, 0, "/v1/tasks/{id}/watch").await, watches);
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_wait_outlasts_a_lost_quorum() {
    let mut cluster = TestCluster::of(3).await;
    let id = cluster.client.submit(spec()).await.expect("accepted").id;
    let client = cluster.at(0);
    let start_wait = || {
        let client = client.clone();
        tokio::spawn(async move { client.wait(id).await })
    };

    // The first eight waits have watches of their own.
    let mut waits: Vec<_> = (0..8).map(|_nth| start_wait()).collect();
    let are_open =
        async || (requests(&cluster, 0, "/v1/tasks/{id}/watch").await >= 8).then_some(());
    until_async("eight watches", are_open).await;

    (1..3).for_each(|node| _ = cluster.kill_node(node).expect("killed"));
    waits.push(start_wait());
    let is_repeated = async || (requests(&cluster, 0, "/v1/tasks:wait").await >= 2).then_some(());
    until_async("a repeated wait", is_repeated).await;

    cluster.start_node(1).expect("started");
    start_worker(&cluster);
    for end in join_all(waits).await {
        assert_eq!(end.expect("no panic").expect("finished").state, TaskState::Completed);
    }
}
