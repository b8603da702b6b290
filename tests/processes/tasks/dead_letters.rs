//! Dead letters that have moved to disk, on real nodes.

use std::fs;

use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{TaskSpec, TaskState};

use super::archive::{cluster, data, packs};
use crate::harness::{TestCluster, finished, leader_index, metric, read_task, until_async};

const TASKS: usize = 20;

/// Makes dead letters by their queue timeout, and waits until most are on disk.
async fn fill(cluster: &TestCluster) -> Vec<TaskView> {
    let mut tasks = Vec::new();
    for nth in 0..TASKS {
        let mut spec = TaskSpec {
            capabilities: vec!["nobody".into()],
            idempotency_key: Some(format!("key-{nth}")),
            labels: [("parity".into(), (nth % 2).to_string())].into(),
            ..TaskSpec::default()
        };
        spec.timeouts.queue_ms = Some(1);
        let id = cluster.client.submit(spec).await.expect("submitted").id;
        tasks.push(finished(&cluster.client, id).await);
    }

    let archived = async || metric(&cluster.client, "quorate_dead_letters_archived").await;
    until_async("archived dead letters", async || archived().await.filter(|it| *it >= 14)).await;
    tasks
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_dead_letters_survive_a_killed_leader_and_are_retried_and_removed() {
    let mut cluster = cluster(3, 1, 0, "").await;
    let tasks = fill(&cluster).await;
    let leader = leader_index(&cluster.client).await;
    cluster.kill_node(leader).expect("killed");
    cluster.targets = vec![cluster.urls().remove((leader + 1) % 3)];

    let client = cluster.connect();
    for task in &tasks {
        assert_eq!(task.state, TaskState::DeadLetter);
        assert_eq!(read_task(&client, task.id).await, *task);
    }
    assert!(client.submit(tasks[0].spec.clone()).await.expect("an answer").existed);
    cluster.exits("task ls --state dead-letter --limit 100", 0, &[&tasks[1].id.to_string()]);

    // Each retried task times out again.
    cluster.run(&format!("task retry {}", tasks[0].id));
    assert!(finished(&client, tasks[0].id).await.finished > tasks[0].finished);
    cluster.exits("task retry --label parity=1", 0, &["10"]);
    for task in tasks.iter().skip(1).step_by(2) {
        assert!(finished(&client, task.id).await.finished > task.finished);
    }
    assert_eq!(read_task(&client, tasks[2].id).await, tasks[2]);

    cluster.run(&format!("task rm {}", tasks[2].id));
    cluster.exits("task rm --state dead-letter", 0, &["19"]);
    cluster.exits(&format!("task get {}", tasks[4].id), 3, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_dead_letters_and_their_lost_pack_is_an_error() {
    let cluster = cluster(1, 1, 0, "").await;
    let tasks = fill(&cluster).await;
    cluster.exits("doctor", 0, &["has 20 dead letters", "quorate task rm --state dead-letter"]);

    for pack in packs(&cluster, 0) {
        fs::write(data(&cluster, 0).join(pack), "rot").expect("writable");
    }

    let first = tasks[0].id;
    let error = cluster.client.task(first, Linearizable).await.expect_err("a lost pack");
    assert!(error.to_string().contains("cannot be read from pack"), "{error}");
    cluster.exits(&format!("task retry {first}"), 4, &["cannot be read from pack"]);
    cluster.exits("task ls --state dead-letter --limit 100", 0, &["warning: skipped"]);
    cluster.run(&format!("task rm --keep-children {first}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_line_sets_a_retention_only_when_asked() {
    let cluster = TestCluster::of(1).await;
    for (flags, retention_ms) in
        [("", 86_400_000), ("--attempts 5", 86_400_000), ("--retention 24h", 86_400_001)]
    {
        let output = cluster.run(&format!("task submit --capability nobody {flags}"));
        let id = output.split_whitespace().find_map(|word| word.parse().ok()).expect("an id");
        assert_eq!(read_task(&cluster.client, id).await.spec.retention_ms, retention_ms, "{flags}");
    }
}
