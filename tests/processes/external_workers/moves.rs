//! An external worker keeps its identity and its leases when its node restarts or crashes.
//!
//! `host/clients/conformance/cases/nodes.py` runs this scenario over TLS, with all three clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use quorate_cli::local::LocalCluster;
use quorate_client::{CallRequest, Client, Job, Worker};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::AgentView;
use quorate_types::{NodeId, TaskId, TaskSpec, TaskState, Timeouts};
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::harness::{TIMEOUT, TestCluster, advances, client, until, until_async};

/// The lease outlasts a stalled machine.
async fn submit(client: &Client, capability: &str) -> TaskId {
    let timeouts = Timeouts { heartbeat_ms: Some(120_000), ..Timeouts::default() };
    let spec = TaskSpec { capabilities: vec![capability.into()], timeouts, ..TaskSpec::default() };
    client.submit(spec).await.expect("submitted").id
}

async fn assert_completes_at_first_attempt(client: &Client, id: TaskId) {
    let task = timeout(TIMEOUT, client.wait(id)).await.expect("the task ends").expect("a task");
    assert_eq!((task.state, task.attempts), (TaskState::Completed, 1), "task {id}");
}

#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    completed: AtomicU64,
}

async fn run_short_tasks(client: Client, load: Arc<Load>) {
    while !load.is_stopped.load(Relaxed) {
        assert_completes_at_first_attempt(&client, submit(&client, "short").await).await;
        load.completed.fetch_add(1, Relaxed);
    }
}

async fn worker_record(client: &Client) -> Option<AgentView> {
    client.agents(&["long".to_owned()], Linearizable).await.ok()?.pop()
}

async fn drain_and_stop(cluster: &mut LocalCluster, client: &Client, node: NodeId, index: usize) {
    until_async("the node is drained", async || client.drain(node, TIMEOUT).await.ok()).await;
    let pid = cluster.pid(index).and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
    kill_process(pid.expect("a running node"), Signal::TERM).expect("a signal");
    assert!(until("the node exits", || cluster.exit_status(index)).success());
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_and_crash_under_load_repeat_no_task() {
    let mut cluster = TestCluster::of(3).await;
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let user = client(urls.clone(), &token);

    let ((starts, mut started), (release, released)) =
        (mpsc::unbounded_channel(), watch::channel(false));
    let serve = move |job: Job| {
        let mut released = released.clone();
        starts.send(job.id.clone()).ok();
        async move {
            released.wait_for(|is_released| *is_released || job.capability == "short").await?;
            Ok(job.data)
        }
    };
    let worker = Worker::new(client(urls, &token)).concurrency(8);
    let worker = worker.task("long", serve.clone()).task("short", serve);
    let worker = worker.task("echo", |job: Job| async move { Ok(job.data) });
    let worker = tokio::spawn(worker.run_until(std::future::pending()));
    let long = submit(&user, "long").await;
    let first = timeout(TIMEOUT, started.recv()).await.expect("the task starts");
    assert_eq!(first, Some(long.to_string()));
    let before = until_async("the worker is listed", async || worker_record(&user).await).await;

    let load = Arc::new(Load::default());
    let submitters = [(); 3].map(|()| tokio::spawn(run_short_tasks(user.clone(), load.clone())));
    // Every node restarts in turn. Then the node to which the worker has moved crashes.
    let mut home = before.spec.node;
    for planned in [Some(1), Some(2), Some(3), None] {
        advances("short tasks", &load.completed, 10).await;
        let node = planned.map_or(home, NodeId);
        let index = usize::try_from(node.0 - 1).expect("a small id");
        if planned.is_some() {
            drain_and_stop(&mut cluster, &user, node, index).await;
        } else {
            cluster.kill_node(index).expect("killed");
        }
        let moved = async || worker_record(&user).await.filter(|now| now.spec.node != node);
        let now = until_async("the worker is at another node", moved).await;
        assert_eq!((now.id, now.incarnation), (before.id, before.incarnation), "without {node}");
        home = now.spec.node;
        let call =
            CallRequest { idempotent: true, deadline: TIMEOUT, ..CallRequest::new("echo", "a") };
        assert_eq!(user.call(&call).await.expect("a reply").body, "a");
        cluster.start_node(index).expect("the node starts");
        cluster.wait_ready(index, TIMEOUT).await.expect("the node is ready");
        user.undrain(node).await.expect("undrained");
    }
    advances("short tasks", &load.completed, 10).await;
    load.is_stopped.store(true, Relaxed);
    for submitter in submitters {
        submitter.await.expect("every task completes at its first attempt");
    }
    release.send_replace(true);
    assert_completes_at_first_attempt(&user, long).await;

    worker.abort();
    let mut runs = BTreeMap::from([(long.to_string(), 1)]);
    while let Ok(id) = started.try_recv() {
        *runs.entry(id).or_default() += 1;
    }
    runs.retain(|_id, count| *count > 1);
    assert_eq!(runs, BTreeMap::new(), "tasks that ran more than once");
}
