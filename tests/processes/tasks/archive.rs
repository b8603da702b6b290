//! Completed tasks that have moved to disk, on real nodes.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate_client::{Job, Worker};
use quorate_types::http::{Exchange, TaskReport};
use quorate_types::problem::ProblemKind;
use quorate_types::queue::TaskQuery;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{Payload, TaskSpec, Token};
use serde_json::{Value, json};

use crate::harness::{
    TIMEOUT, TestCluster, create_sharded_cluster, external_worker, finished, http, leader_index,
    metric, read_task, start_all, until, until_async, worker,
};

const TASKS: usize = 60;

/// A cluster whose shards keep about five completed tasks in memory.
pub(super) async fn cluster(
    servers: u8,
    shards: u16,
    workers: usize,
    more_settings: &str,
) -> TestCluster {
    TestCluster::launch(|dir| {
        let mut cluster = create_sharded_cluster(dir, servers, shards, Vec::new());
        cluster.add_workers(&vec![worker(&[], Vec::new()); workers]).expect("configs");
        for node in 1..=servers {
            let file = dir.join(format!("node-{node}/node.toml"));
            let settings = format!("[cluster]\ncompleted_tasks_mib = '5KiB'\n{more_settings}\n");
            let text =
                fs::read_to_string(&file).expect("a config").replace("[cluster]\n", &settings);
            fs::write(file, text).expect("writable");
        }
        cluster
    })
    .await
}

fn spec(namespace: &str, nth: usize) -> TaskSpec {
    TaskSpec {
        namespace: namespace.into(),
        capabilities: vec!["work".into()],
        input: Payload::Inline(format!("input {nth}").into()),
        idempotency_key: Some(format!("key-{nth}")),
        labels: [("parity".into(), (nth % 2).to_string())].into(),
        ..TaskSpec::default()
    }
}

/// Runs tasks one after another, and returns them as they were when they completed.
async fn complete(cluster: &TestCluster, namespace: &str, count: usize) -> Vec<TaskView> {
    let worker = Worker::new(cluster.connect()).namespace(namespace);
    let worker = worker.task("work", |_job: Job| async { Ok("done".to_owned()) });
    let (running, mut tasks) = (tokio::spawn(worker.run_until(std::future::pending())), Vec::new());
    for nth in 0..count {
        let id = cluster.client.submit(spec(namespace, nth)).await.expect("submitted").id;
        tasks.push(finished(&cluster.client, id).await);
    }
    running.abort();
    tasks
}

/// Completes `TASKS` tasks, and waits until most are on disk.
async fn fill(cluster: &TestCluster) -> Vec<TaskView> {
    let tasks = complete(cluster, "default", TASKS).await;
    let archived =
        async || metric(&cluster.client, "quorate_tasks_archived").await.filter(|it| *it >= 45);
    until_async("archived tasks", archived).await;
    tasks
}

async fn assert_intact(cluster: &TestCluster, node: usize, tasks: &[TaskView]) {
    let client = cluster.at(node);
    for task in tasks {
        assert_eq!(read_task(&client, task.id).await, *task);
    }
    let again = client.submit(tasks[0].spec.clone()).await.expect("an answer");
    assert_eq!((again.id, again.existed), (tasks[0].id, true));
    assert_eq!(
        client.why(tasks[0].id, Linearizable).await.expect("explained").why.decisions.len(),
        1
    );
    let mut query = TaskQuery { newest_first: true, ..TaskQuery::default() };
    (query.filter.namespace, query.filter.limit) = ("default".into(), 100);
    let listed = client.find_tasks(&query, Linearizable).await.expect("a page").tasks;
    assert!(listed.iter().eq(tasks.iter().rev()), "{listed:?}");
}

pub(super) fn data(cluster: &TestCluster, node: usize) -> PathBuf {
    cluster.path(&format!("node-{}/data", node + 1))
}

/// The paths of a server's packs within its data directory.
pub(super) fn packs(cluster: &TestCluster, node: usize) -> BTreeSet<PathBuf> {
    let root = data(cluster, node);
    let list =
        |dir: PathBuf| fs::read_dir(dir).expect("a folder").map(|it| it.expect("listed").path());
    let files = list(root.join("blobs")).filter(|it| !it.ends_with("tmp")).flat_map(list);
    let packs = files.filter(|file| fs::read(file).is_ok_and(|it| it.starts_with(b"QPAK")));
    packs.map(|file| file.strip_prefix(&root).expect("inside").to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn archived_tasks_survive_a_killed_leader_and_are_removed_by_label() {
    let mut cluster = cluster(3, 2, 1, "").await;
    let tasks = fill(&cluster).await;
    assert_intact(&cluster, 3, &tasks).await;
    let leader = leader_index(&cluster.client).await;
    cluster.kill_node(leader).expect("killed");
    assert_intact(&cluster, (leader + 1) % 3, &tasks).await;

    cluster.targets = vec![cluster.urls().remove((leader + 1) % 3)];
    cluster.exits("task rm --label parity=1", 0, &["30"]);
    let even: Vec<_> = tasks.iter().step_by(2).cloned().collect();
    assert_intact(&cluster, (leader + 2) % 3, &even).await;
    cluster.exits(&format!("task get {}", tasks[1].id), 3, &[]);
    assert!(!cluster.connect().submit(spec("default", 1)).await.expect("accepted").existed);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_without_blobs_restores_the_archive() {
    let mut cluster = cluster(1, 1, 0, "").await;
    let tasks = fill(&cluster).await;
    let (file, config) = (cluster.path("backup"), cluster.path("node-1/node.toml"));
    cluster.run(&format!("cluster backup {} --without-blobs", file.display()));
    cluster.stop(TIMEOUT);
    fs::remove_dir_all(data(&cluster, 0)).expect("removed");
    cluster.run(&format!("cluster restore {} -f {}", file.display(), config.display()));
    start_all(&mut cluster).await;
    assert_intact(&cluster, 0, &tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn damaged_pack_is_repaired_from_a_peer_or_reported() {
    let cluster = cluster(3, 1, 0, "").await;
    let tasks = fill(&cluster).await;
    let everywhere =
        || Some(packs(&cluster, 0)).filter(|all| (1..3).all(|it| packs(&cluster, it) == *all));
    let files = until("every server has every pack", everywhere);
    let saved: Vec<_> =
        files.iter().map(|it| fs::read(data(&cluster, 0).join(it)).expect("a pack")).collect();
    let damage = |node| {
        for (nth, file) in files.iter().map(|it| data(&cluster, node).join(it)).enumerate() {
            if nth % 2 == 0 { fs::remove_file(file) } else { fs::write(file, "rot") }.ok();
        }
    };
    damage(0);
    assert_intact(&cluster, 0, &tasks).await;
    assert!(packs(&cluster, 0).is_superset(&files));

    let client = cluster.at(0);
    // A server that verifies a pack meanwhile may copy it from one that still has it.
    let lost = async || {
        (0..3).for_each(damage);
        client.task(tasks[0].id, Linearizable).await.err()
    };
    let error = until_async("a lost pack", lost).await;
    assert_eq!(error.kind(), Some(ProblemKind::Conflict), "{error}");
    assert!(error.to_string().contains("no reachable server has a valid copy"), "{error}");
    let unreadable = async || metric(&client, "quorate_archive_packs_unreadable").await;
    until_async("a report", async || unreadable().await.filter(|it| *it > 0)).await;
    cluster.exits("doctor", 7, &["archive-unreadable", "quorate blob put"]);
    let backup = format!("cluster backup {} --without-blobs", cluster.path("backup").display());
    cluster.exits(&backup, 7, &["packs of completed tasks or sessions are missing"]);
    assert!(cluster.path("backup").exists());
    assert!(client.submit(spec("default", 0)).await.expect("an answer").existed);

    for content in saved {
        client.put_blob(content.into()).await.expect("stored");
    }
    until_async("no report", async || unreadable().await.filter(|it| *it == 0)).await;
    assert_intact(&cluster, 1, &tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_archive_spares_a_small_namespace_and_says_so() {
    let cluster = cluster(1, 1, 0, "archived_tasks_max = 20").await;
    let quiet = complete(&cluster, "quiet", 3).await;
    let busy = complete(&cluster, "busy", TASKS).await;
    let evicted = async || {
        metric(&cluster.client, "quorate_tasks_evicted_total").await.filter(|it| *it >= 30)
    };
    until_async("evictions", evicted).await;
    assert_eq!(read_task(&cluster.client, quiet[0].id).await, quiet[0]);
    cluster.exits(&format!("task get {}", busy[0].id), 3, &["record expired"]);
    cluster.exits("doctor", 7, &["retention-shortened", "`busy`", "archived_tasks_max"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_signals_can_be_repeated_for_an_archived_task() {
    let cluster = cluster(1, 1, 0, "").await;
    let client = &cluster.client;
    let agent =
        client.register(&external_worker("manual", &["manual"], 1)).await.expect("an agent");
    let mut task = TaskSpec { capabilities: vec!["manual".into()], ..TaskSpec::default() };
    task.retry.backoff_ms = 1;
    task.timeouts.heartbeat_ms = Some(600_000);
    let id = client.submit(task).await.expect("submitted").id;

    let lease = async || {
        let take = async || {
            let wait = Duration::from_secs(1);
            client.take(agent.id, agent.incarnation, &[], 1, wait).await.expect("polled").pop()
        };
        until_async("a lease", take).await.lease.token
    };
    let post = async |action: &str, body: Value| {
        let url = format!("{}/v1/tasks/{id}/{action}", cluster.urls()[0]);
        let request = http().post(url).bearer_auth(cluster.token()).json(&body);
        request.send().await.expect("a response").status().as_u16()
    };
    let defer = async |token: Token| post("defer", json!({ "token": token, "delay_ms": 1 })).await;
    let suspend = async |token: Token| {
        let entries = json!([{ "name": "go", "signal": true }]);
        post("journal", json!({ "token": token, "entries": entries, "suspend": { "on": ["go"] } }))
            .await
    };

    let deferred = lease().await;
    assert_eq!(defer(deferred).await, 204);
    let suspended = lease().await;
    assert_eq!(suspend(suspended).await, 200);
    client.signal(id, "go", "yes".into()).await.expect("sent");
    let failed = lease().await;
    client.fail(id, failed, "once", true).await.expect("failed");
    let completed = lease().await;
    client.complete(id, completed, Payload::default()).await.expect("completed");

    // The task that completed first is the first to leave memory.
    fill(&cluster).await;
    client.complete(id, completed, Payload::default()).await.expect("a repeated completion");
    client.fail(id, failed, "once", true).await.expect("a repeated failure");
    client.signal(id, "go", "yes".into()).await.expect("a repeated signal");
    assert_eq!((defer(deferred).await, suspend(suspended).await), (204, 200));

    let conflict = Some(ProblemKind::Conflict);
    let stale = client.complete(id, failed, Payload::default()).await;
    assert_eq!(stale.expect_err("a stale token").kind(), conflict);
    assert_eq!(
        client.signal(id, "go", "no".into()).await.expect_err("a new value").kind(),
        conflict
    );

    let report = |token| TaskReport { task: id, token, result: None, error: None, retry: true };
    let mut exchange = Exchange::new(agent.incarnation, 0, 0);
    exchange.results = vec![report(deferred), report(completed)];
    let receipts = client.exchange(agent.id, &exchange).await.expect("exchanged").results;
    assert_eq!(Vec::from_iter(receipts.iter().map(|receipt| receipt.accepted)), [false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_and_removal_go_on_past_a_lost_pack_and_say_so() {
    let cluster = cluster(1, 1, 1, "").await;
    let tasks = fill(&cluster).await;
    let client = &cluster.client;

    // Packs are lost until one of them is the first task's.
    for file in packs(&cluster, 0) {
        fs::remove_file(data(&cluster, 0).join(file)).expect("removed");
        if client.task(tasks[0].id, Linearizable).await.is_err() {
            break;
        }
    }
    let mut unreadable = Vec::new();
    for task in &tasks {
        if client.task(task.id, Linearizable).await.is_err() {
            unreadable.push(task.id);
        }
    }
    assert_eq!(unreadable.first(), Some(&tasks[0].id));

    // The second node is a worker node, which gets its pages from the server.
    for (node, newest_first) in [(0, false), (1, true)] {
        let mut query = TaskQuery { newest_first, ..TaskQuery::default() };
        query.filter.namespace = "default".into();
        query.filter.limit = 100;
        let page =
            cluster.at(node).find_with_workflows(&query, Linearizable).await.expect("a page");

        let mut all: Vec<_> = page.tasks.iter().map(|listed| listed.task.id).collect();
        all.extend(&page.skipped.ids);
        all.sort_unstable();
        assert!(all.iter().eq(tasks.iter().map(|task| &task.id)), "{page:?}");
        assert!(unreadable.iter().all(|id| page.skipped.ids.contains(id)), "{page:?}");
    }

    let request = http().get(format!("{}/v1/tasks", cluster.urls()[0]));
    let response = request.bearer_auth(cluster.token()).send().await.expect("a response");
    assert!(response.headers().contains_key("quorate-warning"), "{response:?}");
    let last = tasks[TASKS - 1].id;
    cluster.exits("task ls --limit 100", 0, &["warning: skipped", "doctor", &last.to_string()]);

    cluster.exits("task rm --label parity=1", 4, &["the filter skipped"]);
    cluster.exits(&format!("task get {last}"), 3, &[]);
    cluster.exits(&format!("task get {}", tasks[0].id), 4, &["valid copy"]);
}
