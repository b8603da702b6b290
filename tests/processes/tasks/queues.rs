//! Queues, schedules, submission flags and blobs on real nodes, through a worker node.

use std::time::Duration;

use quorate_types::queue::{ScopedName, TaskQuery};
use quorate_types::schedule::ScheduleSpec;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::{TaskSpec, TaskState, parse};
use serde_json::{Value, json};

use crate::harness::{TIMEOUT, TestCluster, agent, create_sharded_cluster, until_async, worker};

const READ: Consistency = Consistency::Linearizable;
const POLL: Duration = Duration::from_millis(100);
/// The index of the worker node.
const WORKER: usize = 3;

/// Three servers with two shards, and a worker node that hosts an `echo` agent.
async fn start() -> TestCluster {
    let cluster = TestCluster::launch(|dir| {
        let mut cluster = create_sharded_cluster(dir, 3, 2, Vec::new());
        let workers = [worker(&[], vec![agent("echo", "dev-echo", 4)])];
        cluster.add_workers(&workers).expect("the worker's config");
        cluster
    })
    .await;
    let client = cluster.at(WORKER);
    until_async("the worker node reads queues", async || {
        client.queue(&ScopedName::new("default", "default"), READ).await.ok()
    })
    .await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_work_at_a_worker_node() {
    let mut cluster = start().await;
    cluster.targets.drain(..WORKER);
    let run = |command: &str, code: i32| cluster.exits(command, code, &[]);
    let json = |command: &str| -> Value {
        let output = run(&format!("{command} -o json"), 0);
        let mut documents = serde_json::Deserializer::from_str(&output).into_iter();
        documents.next().expect("a document").expect("JSON")
    };

    let delayed = "task submit -c echo -q mail -l to=b -k k --delay 1h --attempts 5 --backoff 1m \
                   --run-timeout 30s --heartbeat-timeout 2s";
    let id = json(delayed)["id"].take();
    assert_eq!(json(delayed), json!({ "id": id, "existed": true }));
    let found = json("task ls --label to=b --capability echo")["tasks"].take();
    let (spec, created) = (&found[0]["spec"], found[0]["created"].as_u64().expect("a time"));
    assert_eq!(spec["not_before"], created + 3_600_000_000);
    assert_eq!(spec["timeouts"], json!({ "heartbeat_ms": 2_000, "run_ms": 30_000 }));
    let retry = ["attempts_max", "backoff_ms", "backoff_max_ms"].map(|name| &spec["retry"][name]);
    assert_eq!(json!(retry), json!([5, 60_000, 60_000]));
    assert_eq!(json("task ls --label to=c")["tasks"], json!([]));
    run("task submit -c echo --backoff 2s --backoff-max 1s", 2);

    run("queue pause mail", 0);
    let held = json("task submit -c echo -q mail -i held")["id"].take();
    let held = held.as_str().expect("an id");
    run("task submit -c echo -q other -i free --wait", 0);
    assert!(run(&format!("task why {held}"), 0).contains("queue `mail` is paused"));
    let mail = json("queue ls")["queues"][0].take();
    assert_eq!(json!([mail["paused"], mail["depth"], mail["delayed"]]), json!([true, 2, 1]));
    assert!(run("queue ls --stale", 0).contains("OLDEST AGE"));
    run("queue resume mail", 0);
    run(&format!("task watch {held}"), 0);

    run(&format!("task cancel {}", id.as_str().expect("an id")), 0);
    assert_eq!(json("task retry --state cancelled --label to=c")["count"], 0);
    assert_eq!(json("task rm --label to --capability other")["count"], 0);
    assert_eq!(json("task rm --label to=b --capability echo")["count"], 1);
    run(&format!("task rm {held} --label to"), 2);

    assert!(run("schedule add s --cron soon -c echo", 2).contains("`cron`"));
    assert!(run("schedule add s --cron @daily --tz Mars -c echo", 2).contains("`time_zone`"));
    assert!(json("schedule add s --cron @yearly --tz Asia/Tokyo -c echo")["next"].is_u64());
    run("schedule add s --cron @hourly -c echo", 4);
    assert_eq!(json("schedule pause s")["next"], Value::Null);
    assert!(run("schedule ls", 0).contains("Asia/Tokyo"));
    assert_eq!(json("schedule ls -n other")["schedules"], json!([]));
    run("schedule rm s", 0);
    run("schedule rm s", 3);

    let (original, copy) = (cluster.path("original"), cluster.path("copy"));
    let content: Vec<u8> = (0..=255).cycle().take(200_000).collect();
    std::fs::write(&original, &content).expect("written");
    let sha256 = json(&format!("blob put {}", original.display()))["sha256"].take();
    run(&format!("blob get {} -f {}", sha256.as_str().expect("a digest"), copy.display()), 0);
    assert!(std::fs::read(copy).expect("the copy") == content);
    run(&format!("blob get {}", "0".repeat(64)), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn schedules_fire_once_across_a_leader_kill() {
    let mut cluster = start().await;
    let client = cluster.connect();
    let ids = ["a", "b", "c"].map(|name| ScopedName::new("default", name));
    for id in &ids {
        let task = TaskSpec { capabilities: vec!["none".to_owned()], ..TaskSpec::default() };
        let spec = ScheduleSpec::new(&id.name, "* * * * * *", task);
        client.add_schedule(&spec).await.expect("added");
    }
    // Every server dies once, so every shard loses its leader.
    for node in 0..WORKER {
        cluster.kill_node(node).expect("killed");
        for id in &ids {
            let fired = async || client.schedule(id, READ).await.ok().map(|view| view.fired);
            let before = until_async("a leader", &fired).await;
            until_async("another firing", async || {
                tokio::time::sleep(POLL).await;
                fired().await.filter(|fired| *fired > before)
            })
            .await;
        }
        cluster.start_node(node).expect("restarted");
        cluster.wait_ready(node, TIMEOUT).await.expect("ready");
    }
    for id in &ids {
        client.pause_schedule(id).await.expect("paused");
        let view = client.schedule(id, READ).await.expect("the schedule");
        let (namespace, state) = ("default".to_owned(), Some(TaskState::Queued));
        let query = TaskQuery {
            labels: vec![format!("schedule={}", id.name).parse().expect("a label")],
            ..TaskQuery::from(TaskFilter { namespace, state, limit: 1000, ..TaskFilter::default() })
        };
        let tasks = client.find_tasks(&query, READ).await.expect("the tasks").tasks;
        let times = tasks.iter().map(|task| parse::time(&task.spec.labels["scheduled-for"]));
        let seconds: Vec<u64> = times.map(|time| time.expect("a time").0 / 1_000_000).collect();
        let first = view.created.0 / 1_000_000 + 1;
        assert_eq!(seconds, (first..first + view.fired).collect::<Vec<_>>(), "{view:?}");
    }
}
