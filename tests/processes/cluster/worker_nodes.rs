//! Worker nodes as real processes: a fleet that loses a third of its workers, workers that are cut
//! off or copied, and `quorate dev --workers`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use quorate_cli::local::LocalCluster;
use quorate_client::{CallRequest, Client};
use quorate_types::http::Register;
use quorate_types::problem::ProblemKind;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::{EventKind, NodeId, Payload, TaskId, TaskSpec, TaskState, Timeouts};
use tokio::sync::watch;

use crate::guests;
use crate::harness::{
    Program, TIMEOUT, TestCluster, agent, client, create_cluster_with_workers, finished, quorate,
    read_task, send_signal, until, until_async, worker, write_file,
};
use crate::mounts::{run, text};

const POLL: Duration = Duration::from_millis(20);
/// Every node compiles each component, and all of them share the machine.
const FLEET_TIMEOUT: Duration = Duration::from_secs(300);

/// Writes an agent for `dig` that runs `before` and then returns its input. Returns its path.
fn echo_after(dir: &Path, before: &str) -> String {
    let handle = format!("{before} (call $inline (local.get 9) (local.get 10))");
    write_file(dir, "digger.wasm", &guests::agent(&["sleep", "progress"], &handle))
}

fn spec(input: impl Into<String>) -> TaskSpec {
    let input = Payload::Inline(input.into().into());
    TaskSpec { capabilities: vec!["dig".to_owned()], input, ..TaskSpec::default() }
}

fn signal(cluster: &LocalCluster, index: usize, name: &str) {
    send_signal(cluster.pid(index).expect("a running node"), name);
}

/// The attempts of each completion, by task.
type Completions = BTreeMap<TaskId, Vec<u32>>;

/// Waits until this many tasks have completed. Fails only if the count stalls.
async fn await_completions(seen: &mut watch::Receiver<Completions>, count: usize) {
    while seen.borrow_and_update().len() < count {
        let changed = tokio::time::timeout(TIMEOUT, seen.changed()).await;
        assert!(matches!(changed, Ok(Ok(()))), "{} of {count} tasks", seen.borrow().len());
    }
}

/// Returns the number of tasks that needed another attempt.
async fn fleet_survives_the_loss_of_a_third(workers: usize, tasks: usize) -> usize {
    const SERVERS: u8 = 3;
    let dir = tempfile::tempdir().expect("a folder");
    let fleet = vec![worker(&[("pool", "diggers")], Vec::new()); workers];
    let mut cluster = create_cluster_with_workers(dir.path(), SERVERS, &fleet);
    cluster.start().expect("the servers start");
    cluster.wait_all_ready(FLEET_TIMEOUT).await.expect("ready nodes");

    // Everything goes through the first worker, which survives.
    let (first, token) = (cluster.servers(), cluster.token().to_owned());
    let url = [cluster.urls().remove(first)];
    let client = client(url.clone(), &token);
    let run = |command: &str| {
        let (code, output) = tokio::task::block_in_place(|| quorate(command, &url, &token));
        assert_eq!(code, Some(0), "{command}: {output}");
        output
    };
    let members = client.member_details().await.expect("the members");
    let labelled =
        members.iter().filter(|it| it.role.is_worker() && it.labels["pool"] == "diggers");
    assert_eq!((members.len(), labelled.count()), (first + workers, workers));
    for group in client.cluster().await.expect("the status").iter().flat_map(|node| &node.groups) {
        assert_eq!((&group.voters[..], group.learners.len()), (&[1, 2, 3].map(NodeId)[..], 0));
    }

    let file = echo_after(dir.path(), "(call $sleep (i64.const 50))");
    run(&format!("agent deploy {file} --every-node --on pool=diggers --concurrency 2 --no-wait"));
    let deployed = async {
        while client.agents(&[], Consistency::Linearizable).await.expect("agents").len() < workers {
            tokio::time::sleep(POLL * 10).await;
        }
    };
    tokio::time::timeout(FLEET_TIMEOUT, deployed).await.expect("each worker hosts a replica");

    let mut events = client.events(None).await.expect("an event stream");
    let (completions, mut seen) = watch::channel(Completions::new());
    let watching = tokio::spawn(async move {
        while let Some(event) = events.next().await {
            let kind = event.expect("the stream goes on").kind;
            if let EventKind::Task { task, state: TaskState::Completed, attempt, .. } = kind {
                completions.send_modify(|all| all.entry(task).or_default().push(attempt));
            }
        }
    });
    let mut submitted = BTreeSet::new();
    let mut submit = async |numbers: std::ops::Range<usize>| {
        for batch in numbers.collect::<Vec<_>>().chunks(500) {
            let specs = batch.iter().map(|number| spec(number.to_string())).collect();
            let answers = client.submit_many(specs).await.expect("accepted");
            submitted.extend(answers.into_iter().map(|answer| answer.expect("valid").id));
        }
    };
    submit(0..tasks / 2).await;
    run("policy apply round-robin");
    submit(tasks / 2..tasks).await;
    let under_way = (seen.borrow().len() + tasks / 20).min(tasks);
    await_completions(&mut seen, under_way).await;
    for victim in (first..first + workers).rev().take(workers.div_ceil(3)) {
        cluster.kill_node(victim).expect("a live worker");
    }
    await_completions(&mut seen, tasks).await;

    // The stream is ordered, so a second completion would have come before a later task's.
    let last = client.submit(spec("last")).await.expect("accepted").id;
    await_completions(&mut seen, tasks + 1).await;
    watching.abort();
    let completions = seen.borrow().clone();
    submitted.insert(last);
    assert!(completions.keys().eq(&submitted), "the completed tasks are the submitted ones");
    let twice: Vec<_> = completions.iter().filter(|(_task, ends)| ends.len() > 1).collect();
    assert!(twice.is_empty(), "completed twice: {twice:?}");
    let filter =
        TaskFilter { namespace: "default".to_owned(), limit: 1_000, ..TaskFilter::default() };
    let page = client.tasks(&filter, Consistency::Linearizable).await.expect("a page");
    assert_eq!(page.counts[&TaskState::Completed], tasks as u64 + 1);
    assert_eq!(page.counts.values().sum::<u64>(), tasks as u64 + 1);
    let retried: Vec<_> = completions.iter().filter(|(_task, ends)| ends[0] > 1).collect();
    for task in retried.iter().map(|(task, _ends)| **task).chain([last]) {
        let task = read_task(&client, task).await;
        assert_eq!(task.result, Some(task.spec.input));
    }
    let why = client.why(last, Consistency::Linearizable).await.expect("a history");
    assert!(format!("{why:?}").contains("round-robin"), "{why:?}");
    let reply = client.call(&CallRequest::new("dig", "x")).await;
    assert_eq!(reply.expect("a surviving replica answers").body, "x");
    assert!(run("member ls").contains("pool=diggers"));
    assert!(run("cluster status").contains("workers: "));
    retried.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn eight_nodes_finish_every_task_once_although_workers_die() {
    fleet_survives_the_loss_of_a_third(5, 300).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn sixty_nodes_finish_every_task_once_although_workers_die() {
    let retried = fleet_survives_the_loss_of_a_third(57, 10_000).await;
    assert!(retried > 0, "the killed workers held no lease");
}

/// Starts a server, and a worker whose agent takes `ms` for the first attempt of a task.
async fn server_and_slow_worker(ms: u64) -> TestCluster {
    let before = format!(
        "(if (i32.and (i32.eqz (local.get 0)) (i32.eq (local.get 3) (i32.const 1))) (then
           (call $progress (i32.const 500000) (i32.const 64) (i32.const 6))
           (call $sleep (i64.const {ms}))))"
    );
    TestCluster::launch(|dir| {
        let hosted = vec![agent("dig", &echo_after(dir, &before), 1)];
        create_cluster_with_workers(dir, 1, &[worker(&[], hosted)])
    })
    .await
}

/// Submits a task, and returns once its first attempt runs or is over.
async fn start_task(client: &Client, spec: TaskSpec) -> TaskId {
    let task = client.submit(spec).await.expect("accepted").id;
    until_async("the task starts", async || {
        tokio::time::sleep(POLL).await;
        let runs = client.progress(task).await.ok()?.is_some();
        (runs || read_task(client, task).await.state == TaskState::Completed).then_some(task)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_without_a_server_stops_its_task_when_the_lease_runs_out() {
    let cluster = server_and_slow_worker(600_000).await;
    let (server, worker) = (cluster.at(0), cluster.at(1));
    let timeouts = Timeouts { heartbeat_ms: Some(3_000), ..Timeouts::default() };
    let task = start_task(&server, TaskSpec { timeouts, ..spec("x") }).await;

    signal(&cluster, 0, "STOP");
    // The agent has one slot, so it answers only once the task has been stopped.
    let mut call = CallRequest::new("dig", "free");
    call.deadline = Duration::from_secs(1);
    let reply = until_async("the worker frees the slot", async || {
        tokio::time::sleep(POLL).await;
        worker.call(&call).await.ok()
    });
    assert_eq!(reply.await.body, "free");
    signal(&cluster, 0, "CONT");

    let ended = finished(&worker, task).await;
    assert!(ended.state == TaskState::Completed && ended.attempts > 1, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn late_result_of_a_cut_off_worker_is_fenced() {
    let cluster = server_and_slow_worker(3_000).await;
    let (server, worker) = (cluster.at(0), cluster.at(1));
    let (task, old) = until_async("the worker is cut off during a task", async || {
        let task = start_task(&server, spec("late")).await;
        signal(&cluster, 1, "STOP");
        let lease = read_task(&server, task).await.lease;
        // On a stalled machine, the task can end first.
        if lease.is_none() {
            signal(&cluster, 1, "CONT");
        }
        Some((task, lease?.token))
    })
    .await;

    let (namespace, name) = ("default".to_owned(), "rival".to_owned());
    let rival = Register { namespace, name, capabilities: vec!["dig".to_owned()], slots: 1 };
    let rival = server.register(&rival).await.expect("registered");
    let take = async || {
        server.take(rival.id, rival.incarnation, &[], 1, Duration::from_secs(1)).await.ok()?.pop()
    };
    let new = until_async("the task moves to the rival", take).await.lease.token;
    signal(&cluster, 1, "CONT");

    let late = worker.complete(task, old, Payload::Inline("late".into())).await;
    let error = late.expect_err("the old lease is fenced");
    assert_eq!(error.kind(), Some(ProblemKind::Conflict), "{error}");
    let fresh = Payload::Inline("fresh".into());
    worker.complete(task, new, fresh.clone()).await.expect("the new lease is current");
    // The agent has one slot, so its late attempt is over once it has finished another task.
    let next = tokio::time::timeout(TIMEOUT, async {
        worker.wait(worker.submit(spec("next")).await.expect("accepted").id).await
    });
    assert_eq!(
        next.await.expect("the worker is back").expect("an answer").state,
        TaskState::Completed
    );
    assert_eq!(read_task(&server, task).await.result, Some(fresh));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_running_worker_exits_and_leaves_the_original_alone() {
    let mut cluster = server_and_slow_worker(0).await;
    let server = cluster.at(0);
    let incarnation = async || server.members().await.expect("the members")[1].incarnation;
    let before = incarnation().await;

    let (original, copy) = (cluster.path("node-2"), cluster.path("copy"));
    run("cp", &["-a", text(&original), text(&copy)]).expect("copied");
    let file = copy.join("node.toml");
    let elsewhere = [("QUORATE_NODE_LISTEN", "127.0.0.1:0"), ("QUORATE_API_LISTEN", "127.0.0.1:0")];
    let mut copy =
        Program::start(&["node", "run", "-f", text(&file)], copy.join("log"), &elsewhere);
    let advice = until("the copy says why it stops", || {
        assert_eq!(cluster.exit_status(1), None, "the original has exited");
        std::fs::read_to_string(&copy.log).ok().filter(|log| log.contains("another process"))
    });
    assert_eq!(copy.end().code(), Some(1));
    assert!(
        advice.contains("cluster invite --role worker") && !advice.contains("vote"),
        "{advice}"
    );

    let task = server.submit(spec("x")).await.expect("accepted").id;
    let ended = tokio::time::timeout(TIMEOUT, server.wait(task)).await.expect("the original works");
    assert_eq!(ended.expect("an answer").state, TaskState::Completed);
    assert_eq!(incarnation().await, before, "the original never had to register again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn dev_starts_workers_and_finds_them_again() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, context) = (path("data"), path("context.json"));
    for _start in 0..2 {
        let arguments = ["dev", "--nodes", "1", "--workers", "2", "--data", &data, "-o", "json"];
        let mut dev =
            Program::start(&arguments, path("log").into(), &[("QUORATE_CONTEXT", &context)]);
        let up = dev.first_json();
        let text = |value: &serde_json::Value| value.as_str().expect("text").to_owned();
        let last = client([text(&up["urls"][2])], &text(&up["token"]));
        let members = last.member_details().await.expect("the members");
        assert!(
            members.iter().map(|it| it.role.is_worker()).eq([false, true, true]),
            "{members:?}"
        );
        let reply = last.call(&CallRequest::new("echo", "x")).await;
        assert_eq!(reply.expect("the worker routes to the server's agent").body, "x");
        dev.signal("TERM");
        assert_eq!(dev.end().code(), Some(0));
    }
    let has_cache = |folder| dir.path().join("data").join(folder).join("compiled").exists();
    let caches = [".", "node-1/data", "node-2/data", "node-3/data"].map(has_cache);
    assert_eq!(caches, [false; 4], "the nodes share the user's compile cache");
}
