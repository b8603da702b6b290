//! `task rm --tree`, on nodes that archive nearly all completed tasks.

use quorate_client::{Job, JobError, Worker};
use quorate_types::queue::TaskQuery;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Payload, TaskId, TaskSpec};

use crate::harness::{TestCluster, finished, metric, until_async};

/// Builds the tree that the input names. No worker has the capability `nobody`.
async fn grow(job: Job) -> Result<String, JobError> {
    match job.text()? {
        "deep" => _ = job.all(&[job.spawn("child", "grow", "branch")?]).await?,
        "branch" => _ = job.all(&[job.spawn("child", "grow", "leaf")?]).await?,
        "failing" => {
            job.all(&[job.spawn("child", "grow", "branch")?]).await?;
            return Err(JobError::permanent("on purpose"));
        }
        "open" => {
            job.spawn_detached("open", job.child_spec("nobody", "")?)?;
            job.all(&[job.spawn("child", "grow", "leaf")?]).await?;
        }
        shape if shape.starts_with('>') => {
            job.all(&[job.spawn("child", "grow", shape[1..].to_owned())?]).await?;
        }
        "wide" => {
            for nth in 0..1100 {
                job.spawn(format!("child-{nth}"), "nobody", "")?;
            }
        }
        _ => {}
    }
    // One result is more than a shard keeps in memory.
    Ok("x".repeat(6000))
}

async fn start() -> TestCluster {
    let cluster = super::archive::cluster(1, 2, 0, "").await;
    let worker = Worker::new(cluster.connect()).task("grow", grow);
    tokio::spawn(worker.run_until(std::future::pending()));
    cluster
}

async fn submit(cluster: &TestCluster, capability: &str, shape: &str, customer: &str) -> TaskId {
    let spec = TaskSpec {
        capabilities: vec![capability.into()],
        input: Payload::Inline(shape.to_owned().into()),
        labels: [("customer".into(), customer.into())].into(),
        ..TaskSpec::default()
    };
    cluster.client.submit(spec).await.expect("submitted").id
}

/// Runs a workflow to its end, and returns the start of its tree.
async fn run(cluster: &TestCluster, shape: &str, customer: &str) -> Vec<TaskId> {
    let root = submit(cluster, "grow", shape, customer).await;
    finished(&cluster.client, root).await;
    let tree = cluster.client.tree(root, 10, Linearizable).await.expect("a tree");
    tree.tasks.iter().map(|task| task.id).collect()
}

async fn until_archived(cluster: &TestCluster, count: u64) {
    let archived =
        async || metric(&cluster.client, "quorate_tasks_archived").await.filter(|it| *it >= count);
    until_async("archived tasks", archived).await;
}

async fn stored(cluster: &TestCluster) -> Vec<TaskId> {
    let mut query = TaskQuery::default();
    query.filter.namespace = "default".into();
    query.filter.limit = 100;
    let page = cluster.client.find_tasks(&query, Linearizable).await.expect("a page");
    page.tasks.iter().map(|task| task.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_removes_archived_forgotten_and_numerous_descendants() {
    let cluster = start().await;
    let other = run(&cluster, "deep", "b").await;
    let with_gap = run(&cluster, "deep", "a").await;
    let rewound = run(&cluster, "failing", "a").await[0];
    cluster.run(&format!("task retry {rewound} --from child"));
    finished(&cluster.client, rewound).await;
    until_archived(&cluster, 10).await;
    run(&cluster, "wide", "a").await;

    let warning = format!("quorate task rm --tree {}`", with_gap[2]);
    cluster.exits(&format!("task rm {}", with_gap[1]), 0, &[&warning]);
    cluster.exits("task rm --tree --label customer=a", 0, &["1108 tasks removed"]);
    assert_eq!(stored(&cluster).await, other);

    let remove_rest = format!("task rm --tree {}", other[1]);
    cluster.exits("task rm --label customer=b", 0, &["1 task removed", &remove_rest]);
    cluster.exits(&remove_rest, 0, &["2 tasks"]);
    cluster.exits(&remove_rest, 3, &[]);
    assert_eq!(stored(&cluster).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn tree_with_an_unfinished_task_stays_whole() {
    let cluster = start().await;
    let open = run(&cluster, "open", "a").await;
    let queued = submit(&cluster, "nobody", "", "a").await.to_string();
    run(&cluster, "branch", "a").await;
    let detached = open[1].to_string();

    cluster.exits(&format!("task rm --tree {}", open[0]), 4, &[&detached, "unfinished"]);
    let remove = "task rm --tree --label customer=a";
    cluster.exits(remove, 4, &["2 tasks removed", &detached, &queued]);
    assert_eq!(stored(&cluster).await.len(), 4);

    cluster.run(&format!("task cancel {detached} {queued}"));
    cluster.exits(remove, 0, &["4 tasks removed"]);

    run(&cluster, "deep", "a").await;
    assert_eq!(
        cluster.run("task rm --all").trim(),
        "3 tasks removed",
        "no child remains to warn of"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn descendants_are_found_below_several_missing_generations() {
    let cluster = start().await;
    let other = run(&cluster, ">>>leaf", "b").await;
    let chain = run(&cluster, ">>>>>open", "a").await;
    until_archived(&cluster, 10).await;
    for missing in chain[2..6].iter().chain(&other[1..3]) {
        cluster.run(&format!("task rm {missing}"));
    }

    let remove = format!("task rm --tree {}", chain[1]);
    let detached = chain[6].to_string();
    cluster.exits(&remove, 4, &[&detached, "unfinished"]);
    cluster.run(&format!("task cancel {detached}"));
    cluster.exits(&remove, 0, &["3 tasks"]);

    cluster.exits("task rm --tree --label customer=b", 0, &["2 tasks removed"]);
    assert_eq!(stored(&cluster).await, [chain[0]]);
}
