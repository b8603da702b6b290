//! `task rm` and `session rm`, on nodes that archive nearly all completed tasks.

use quorate_client::{Job, JobError, Worker};
use quorate_types::queue::TaskQuery;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::session::SessionSettings;
use quorate_types::{Payload, TaskId, TaskSpec};

use crate::harness::{TestCluster, finished, http, metric, until_async};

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
            let mut rivals = vec![job.spawn("winner", "grow", "leaf")?];
            for nth in 1..1100 {
                rivals.push(job.spawn(format!("child-{nth}"), "nobody", "")?);
            }
            job.first(&rivals).await?;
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

    cluster.run(&format!("task rm --keep-children {}", with_gap[1]));
    cluster.exits("task rm --label customer=a", 0, &["1108 tasks removed"]);
    assert_eq!(stored(&cluster).await, other);

    let remove_rest = format!("task rm --tree {}", other[1]);
    cluster.exits("task rm --keep-children --label customer=b", 2, &[]);
    cluster.run(&format!("task rm --keep-children {}", other[0]));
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

    cluster.exits(&format!("task rm {}", open[0]), 4, &[&detached, "unfinished"]);
    let report = cluster.exits("task rm --label customer=a", 4, &["2 tasks removed", &detached]);
    assert!(!report.contains(&queued), "{report}");
    let remove = "task rm --tree --label customer=a";
    cluster.exits(remove, 4, &["0 tasks removed", &detached, &queued]);
    assert_eq!(stored(&cluster).await.len(), 4);

    cluster.run(&format!("task cancel {detached} {queued}"));
    cluster.exits(remove, 0, &["4 tasks removed"]);

    run(&cluster, "deep", "a").await;
    assert_eq!(cluster.run("task rm --all").trim(), "3 tasks removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn descendants_are_found_below_several_missing_generations() {
    let cluster = start().await;
    let other = run(&cluster, ">>>leaf", "b").await;
    let chain = run(&cluster, ">>>>>open", "a").await;
    until_archived(&cluster, 10).await;
    for missing in chain[2..6].iter().chain(&other[1..3]) {
        cluster.run(&format!("task rm --keep-children {missing}"));
    }

    let remove = format!("task rm --tree {}", chain[1]);
    let detached = chain[6].to_string();
    cluster.exits(&remove, 4, &[&detached, "unfinished"]);
    cluster.run(&format!("task cancel {detached}"));
    cluster.exits(&remove, 0, &["3 tasks"]);

    cluster.exits("task rm --tree --label customer=b", 0, &["2 tasks removed"]);
    assert_eq!(stored(&cluster).await, [chain[0]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_is_removed_with_its_children_by_default() {
    let cluster = start().await;
    let kept = run(&cluster, "branch", "a").await;

    let root = run(&cluster, "deep", "a").await[0];
    cluster.exits(&format!("task rm {root}"), 0, &["3 tasks"]);
    assert_eq!(stored(&cluster).await, kept);

    let root = run(&cluster, "deep", "a").await[0];
    let request = http().delete(format!("{}/v1/tasks/{root}", cluster.urls()[0]));
    let response = request.bearer_auth(cluster.token()).send().await.expect("an answer");
    assert_eq!(response.status(), 204);
    assert_eq!(stored(&cluster).await, kept);
}

async fn take_turn(cluster: &TestCluster, session: &str, shape: &str) -> Vec<TaskId> {
    let session = cluster.client.session("grow", session);
    let input = Payload::Inline(shape.to_owned().into());
    let turn = session.submit(TaskSpec { input, ..TaskSpec::default() }).await.expect("sent").id;
    finished(&cluster.client, turn).await;
    let tree = cluster.client.tree(turn, 10, Linearizable).await.expect("a tree");
    tree.tasks.iter().map(|task| task.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn session_is_removed_with_its_own_turns_and_their_children() {
    let cluster = start().await;
    let mut kept = take_turn(&cluster, "bob", "branch").await;
    // Neither the label nor the name makes these tasks turns of the session.
    let labelled = TaskSpec {
        capabilities: vec!["grow".into()],
        labels: [("quorate.session".into(), "ann".into())].into(),
        ..TaskSpec::default()
    };
    kept.push(cluster.client.submit(labelled).await.expect("submitted").id);
    kept.push(cluster.client.session("nobody", "ann").send("hi").await.expect("sent").id);
    kept.sort_unstable();

    take_turn(&cluster, "ann", "deep").await;
    take_turn(&cluster, "ann", "leaf").await;
    until_archived(&cluster, 6).await;
    cluster.run("session rm grow ann");
    assert_eq!(stored(&cluster).await, kept);
    cluster.exits("session rm grow ann", 3, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn session_with_an_unfinished_child_stays_until_its_removal_is_forced() {
    let cluster = start().await;
    let open = take_turn(&cluster, "ann", "open").await;

    let detached = open[1].to_string();
    cluster.exits("session rm grow ann", 4, &[&detached, "quorate session rm --force grow ann"]);
    cluster.run("session get grow ann");
    assert_eq!(stored(&cluster).await, open);

    cluster.run("session send grow ann --input later --delay 1h");
    cluster.run("session rm --force grow ann");
    assert_eq!(stored(&cluster).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_of_an_expired_session_are_removed() {
    let cluster = start().await;
    take_turn(&cluster, "ann", "branch").await;
    let session = cluster.client.session("grow", "ann");
    session.configure(SessionSettings::new(Some(1000), None)).await.expect("configured");
    until_async("the expiry", async || session.info(Linearizable).await.err()).await;

    cluster.run("session rm grow ann");
    assert_eq!(stored(&cluster).await, []);
}
