//! Kills nodes with SIGKILL while an HTTP client submits tasks and an HTTP worker completes them.
//! Every acknowledged task must end up completed under exactly one lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_cli::local::LocalCluster;
use quorate_client::Client;
use quorate_types::rng::Rng;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::{NodeId, Payload, TaskId, TaskSpec, TaskState, Token};
use tokio::sync::watch;

use crate::harness::{TIMEOUT, TestCluster, client_with_timeout, external_worker, until_async};

const LEADER_KILLS_MIN: usize = 3;
const IN_FLIGHT: usize = 50;

/// The tasks as clients observed them.
#[derive(Default)]
struct Record {
    acked: BTreeSet<TaskId>,
    /// Completions that the cluster acknowledged, by task.
    completed: BTreeMap<TaskId, Vec<Token>>,
}

impl Record {
    fn in_flight(&self) -> usize {
        self.acked.len().saturating_sub(self.completed.len())
    }
}

/// A watch channel, so that waiters see each change.
type Shared = Arc<watch::Sender<Record>>;

async fn wait_for(shared: &Shared, is_so: impl FnMut(&Record) -> bool) {
    let mut changes = shared.subscribe();
    let waited = tokio::time::timeout(TIMEOUT, changes.wait_for(is_so)).await;
    drop(waited.expect("the workload makes progress").expect("the test has the record"));
}

fn client(cluster: &LocalCluster) -> Client {
    client_with_timeout(cluster.urls(), cluster.token(), Duration::from_secs(30))
}

/// Submits tasks, keeping somewhat more in flight than a kill requires.
async fn submit(client: Client, shared: Shared, stop: Arc<AtomicBool>) {
    let mut number = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        wait_for(&shared, |record| record.in_flight() <= 2 * IN_FLIGHT).await;
        let batch: Vec<TaskSpec> = (0..8).map(|at| spec(number + at)).collect();
        number += 8;
        let answers = client.submit_many(batch).await.expect("some node serves within 30 s");
        let acked = answers.into_iter().map(|answer| answer.expect("the task is valid").id);
        shared.send_modify(|record| record.acked.extend(acked));
    }
}

fn spec(number: u64) -> TaskSpec {
    TaskSpec {
        capabilities: vec!["echo".to_owned()],
        input: Payload::Inline(number.to_string().into()),
        idempotency_key: Some(format!("task-{number}")),
        ..TaskSpec::default()
    }
}

/// An external worker, which registers again when its node dies.
async fn work(client: Client, shared: Shared, stop: Arc<AtomicBool>) {
    let agent = external_worker("worker", &["echo"], 32);
    while !stop.load(Ordering::Relaxed) {
        let Ok(registered) = client.register(&agent).await else { continue };
        while !stop.load(Ordering::Relaxed) {
            let wait = Duration::from_millis(500);
            let taken = client.take(registered.id, registered.incarnation, &[], 16, wait).await;
            // Fenced, or no node is reachable: register again.
            let Ok(leases) = taken else { break };
            for grant in leases {
                let (task, token) = (grant.lease.task, grant.lease.token);
                if client.complete(task, token, grant.spec.input).await.is_ok() {
                    shared.send_modify(|record| {
                        record.completed.entry(task).or_default().push(token);
                    });
                }
            }
        }
    }
}

async fn leader(client: &Client) -> Option<NodeId> {
    let nodes = client.cluster().await.ok()?;
    let leaders: Vec<NodeId> =
        nodes.iter().filter_map(|view| view.groups.first()?.leader).collect();
    let first = *leaders.first()?;
    (leaders.len() >= 2 && leaders.iter().all(|leader| *leader == first)).then_some(first)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_kills_lose_nothing_and_complete_nothing_twice() {
    kill_under_load(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn ten_kills_lose_nothing_and_complete_nothing_twice() {
    kill_under_load(10).await;
}

async fn kill_under_load(kills: usize) {
    let mut cluster = TestCluster::of(3).await;
    let client = client(&cluster);
    let shared = Shared::default();
    let (stop_submitting, stop_working) =
        (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
    let submitting =
        tokio::spawn(submit(client.clone(), Arc::clone(&shared), Arc::clone(&stop_submitting)));
    let working =
        tokio::spawn(work(client.clone(), Arc::clone(&shared), Arc::clone(&stop_working)));

    let mut rng = Rng::new(1);
    let mut leaders = 0;
    for kill in 0..kills {
        let leads = until_async("a leader that all agree on", async || leader(&client).await).await;
        let leader_at = usize::try_from(leads.0 - 1).expect("few nodes");
        // The last kills target the leader if too few have so far.
        let must = kills - kill <= LEADER_KILLS_MIN.saturating_sub(leaders);
        let sampled = usize::try_from(rng.below(3)).expect("few nodes");
        let victim = if must { leader_at } else { sampled };
        leaders += usize::from(victim == leader_at);
        wait_for(&shared, |record| record.in_flight() >= IN_FLIGHT).await;
        cluster.kill_node(victim).expect("a live node");
        cluster.start_node(victim).expect("the node restarts");
        cluster.wait_ready(victim, TIMEOUT).await.expect("the node restarts");
    }
    assert!(leaders >= LEADER_KILLS_MIN);

    stop_submitting.store(true, Ordering::Relaxed);
    submitting.await.expect("the submitter finishes");
    let acked = shared.borrow().acked.clone();
    // A completion is in the log even if its acknowledgement was lost with its node.
    until_async("the end of every acknowledged task", async || {
        let filter = TaskFilter {
            namespace: "default".to_owned(),
            state: Some(TaskState::Completed),
            limit: 1,
            ..TaskFilter::default()
        };
        let page = client.tasks(&filter, Consistency::Linearizable).await.ok()?;
        let completed = page.counts.get(&TaskState::Completed).copied().unwrap_or(0);
        (completed >= u64::try_from(acked.len()).ok()?).then_some(())
    })
    .await;
    stop_working.store(true, Ordering::Relaxed);
    working.await.expect("the worker finishes");

    let mut lost = Vec::new();
    for task in &acked {
        match client.task(*task, Consistency::Linearizable).await {
            Ok(read) if read.task.state == TaskState::Completed => {}
            Ok(read) => lost.push(format!("{task} is {}", read.task.state)),
            Err(error) => lost.push(format!("{task}: {error}")),
        }
    }
    assert!(lost.is_empty(), "acknowledged and not completed: {lost:?}");
    let record = shared.borrow();
    let twice: Vec<_> = record
        .completed
        .iter()
        .filter(|(_task, tokens)| tokens.iter().collect::<BTreeSet<_>>().len() > 1)
        .collect();
    assert!(twice.is_empty(), "completed under two leases: {twice:?}");
    eprintln!("{} tasks, {kills} kills, {leaders} of them of the leader", acked.len());
}
