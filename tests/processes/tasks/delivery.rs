//! Tasks and workers on real nodes: priority, lease times, liveness, standbys and poison tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_cli::local::LocalAgent;
use quorate_client::Client;
use quorate_types::agent::{AgentDetail, AgentStatus};
use quorate_types::http::Registered;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::view::LeaseView;
use quorate_types::{Payload, TaskId, TaskSpec, TaskState, Timeouts, Token};
use reqwest::Method;
use serde_json::{Value, json};

use crate::guests;
use crate::harness::{
    TIMEOUT, TestCluster, advances, agent, checks_timing, create_sharded_cluster, external_worker,
    finished, http, metric, read_task, send_signal, until_async, write_file,
};

const POLL: Duration = Duration::from_millis(50);

async fn api(
    env: &TestCluster,
    node: usize,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> (u16, Value) {
    let request = http().request(method, format!("{}{path}", env.urls()[node]));
    let request = request.bearer_auth(env.token());
    let request = request.body(body.map(|body| body.to_string()).unwrap_or_default());
    let response = request.send().await.expect("a response");
    let status = response.status().as_u16();
    (status, serde_json::from_slice(&response.bytes().await.expect("a body")).unwrap_or_default())
}

/// Makes the node with this index lead a group.
async fn transfer(env: &TestCluster, group: u32, node: usize) {
    let body = json!({"group": group, "to": node + 1});
    until_async("the transfer succeeds", async || {
        let sent = api(env, node, Method::POST, "/v1/cluster/leader", Some(body.clone())).await;
        assert!(sent.0 != 400, "{sent:?}");
        (sent.0 < 300).then_some(())
    })
    .await;
}

fn spec(capability: &str) -> TaskSpec {
    TaskSpec { capabilities: vec![capability.to_owned()], ..TaskSpec::default() }
}

async fn take(client: &Client, worker: &Registered, max: u32, wait: Duration) -> Vec<LeaseView> {
    let grants = client.take(worker.id, worker.incarnation, &[], max, wait).await;
    grants.expect("the poll succeeds").into_iter().map(|grant| grant.lease).collect()
}

async fn take_one(client: &Client, worker: &Registered) -> LeaseView {
    until_async("a lease", async || take(client, worker, 1, POLL).await.pop()).await
}

async fn complete(client: &Client, lease: &LeaseView) {
    client.complete(lease.task, lease.token, Payload::default()).await.expect("the lease is held");
}

/// Waits until the named agent has a status.
async fn has_status(client: &Client, name: &str, status: AgentStatus) -> AgentDetail {
    until_async(&format!("{name} is {status}"), async || {
        tokio::time::sleep(POLL).await;
        let agents = client.agent_details(&[], Consistency::Linearizable).await.ok()?;
        agents.into_iter().find(|one| one.agent.spec.name == name && one.status == status)
    })
    .await
}

/// Submits 24 tasks of mixed priority, and takes up to `max` per poll. Returns the leases in the
/// order of delivery, and the tasks by priority and arrival.
async fn drain_mixed_backlog(
    env: &TestCluster,
    agent: &Registered,
    max: u32,
) -> (Vec<LeaseView>, Vec<TaskId>) {
    let mut expected = Vec::new();
    for (nth, priority) in [0, 0, 5, 0, 9, 5].repeat(4).into_iter().enumerate() {
        let spec = TaskSpec { priority, ..spec(if priority == 9 { "urgent" } else { "bulk" }) };
        expected.push((9 - priority, env.at(nth % 3).submit(spec).await.expect("accepted").id));
    }
    expected.sort_by_key(|(rank, _task)| *rank);
    let expected: Vec<_> = expected.into_iter().map(|(_rank, task)| task).collect();
    assert!(expected.iter().map(|task| task.shard()).collect::<BTreeSet<_>>().len() > 1);
    let (client, mut order) = (env.at(0), Vec::new());
    until_async("all tasks run", async || {
        for lease in take(&client, agent, max, Duration::ZERO).await {
            complete(&client, &lease).await;
            order.push(lease);
        }
        (order.len() == expected.len()).then_some(())
    })
    .await;
    (order, expected)
}

/// A leader waits only 250 ms for the more urgent tasks of another leader, so the order between
/// shards needs an idle machine. The kernel's tests and the simulator check it in simulated time.
#[tokio::test(flavor = "multi_thread")]
async fn priority_holds_across_shards_with_different_leaders() {
    let env = TestCluster::sharded(3, 3).await;
    for (group, node) in [(1, 0), (2, 1), (3, 2)] {
        transfer(&env, group, node).await;
    }
    let both =
        env.client.register(&external_worker("both", &["bulk", "urgent"], 4)).await.expect("new");
    for max in [1, 4] {
        let (mut leases, mut expected) = drain_mixed_backlog(&env, &both, max).await;
        let tasks = |leases: &[LeaseView]| leases.iter().map(|it| it.task).collect::<Vec<_>>();
        if checks_timing() {
            assert_eq!(tasks(&leases), expected, "{max} per poll");
        }
        // A shard's fencing tokens increase in the order in which it grants leases.
        leases.sort_by_key(|lease| (lease.task.shard(), lease.token));
        expected.sort_by_key(|task| task.shard());
        assert_eq!(tasks(&leases), expected, "{max} per poll, shard by shard: {leases:?}");
    }

    let assignments = async || metric(&env.at(0), "quorate_assignments_total").await;
    let before = assignments().await;
    transfer(&env, 1, 1).await;
    assert!(before > Some(0) && assignments().await >= before);
    let poll = Some(json!({"incarnation": 1, "wait_ms": 10_000}));
    assert_eq!(api(&env, 1, Method::POST, "/v1/agents/999/leases", poll).await.0, 404);
    let waiting = env.client.submit(spec(" bulk ")).await.expect("accepted").id;
    let why = env.run(&format!("task why {waiting}"));
    assert!(why.contains("\" bulk \""), "{why}");
}

/// A task lease and a key lease that nobody renews.
struct Unrenewed {
    task: TaskId,
    key: String,
    granted_after: Instant,
}

impl Unrenewed {
    async fn grant(env: &TestCluster, name: &str, ttl_ms: u64) -> Self {
        let (client, granted_after) = (env.at(0), Instant::now());
        let timeouts = Timeouts { heartbeat_ms: Some(ttl_ms), ..Timeouts::default() };
        client.submit(TaskSpec { timeouts, ..spec(name) }).await.expect("accepted");
        let holder = client.register(&external_worker(name, &[name], 1)).await.expect("new");
        let task = take_one(&client, &holder).await.task;
        let body = Some(json!({"segment": "app", "ttl_ms": ttl_ms}));
        let (_status, lease) = api(env, 0, Method::POST, "/v1/leases", body).await;
        let key = format!("/v1/leases/{}", lease["lease"].as_str().expect("an id"));
        Self { task, key, granted_after }
    }

    async fn alive(&self, env: &TestCluster) -> [bool; 2] {
        let key = api(env, 0, Method::GET, &self.key, None).await.0 != 404;
        [read_task(&env.client, self.task).await.state == TaskState::Leased, key]
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn planned_transfers_and_shutdown_do_not_extend_leases() {
    let env = TestCluster::sharded(3, 1).await;
    let ttl = Duration::from_secs(6);
    let leases = Unrenewed::grant(&env, "transfers", 6_000).await;
    // If each transfer restarted the timers, these leases would never end.
    let (mut transfers, mut pace) = (0, tokio::time::interval(ttl / 8));
    until_async("the leases expire between transfers", async || {
        pace.tick().await;
        transfers += 1;
        transfer(&env, 0, transfers % 3).await;
        let alive = leases.alive(&env).await;
        assert!(alive == [true; 2] || leases.granted_after.elapsed() >= ttl, "none ends early");
        (transfers >= 5 && alive == [false; 2]).then_some(())
    })
    .await;
    assert!(!checks_timing() || leases.granted_after.elapsed() < ttl * 4 / 3);

    transfer(&env, 0, 2).await;
    let leases = Unrenewed::grant(&env, "shutdown", 6_000).await;
    tokio::time::sleep(ttl / 2).await;
    send_signal(env.pid(2).expect("a running node"), "TERM");
    until_async("the leases expire", async || {
        tokio::time::sleep(POLL).await;
        (leases.alive(&env).await == [false; 2]).then_some(())
    })
    .await;
    let lived = leases.granted_after.elapsed();
    assert!(lived >= ttl && (!checks_timing() || lived < ttl * 4 / 3), "{lived:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn killed_worker_goes_down_on_every_node_and_its_standby_takes_over() {
    let env = TestCluster::sharded(3, 1).await;
    env.run(r#"policy apply standard --slot failure --config {"agent-down-ms":5000}"#);
    let (first, second) = (env.at(1), env.at(2));
    let lone = first.register(&external_worker("lone", &["sing"], 1)).await.expect("new");
    let primary = first.register(&external_worker("primary", &["dig"], 1)).await.expect("new");
    let spare = external_worker("standby", &["dig"], 1);
    let unknown = second.register_standby(&spare, "nobody").await.expect_err("refused");
    assert!(unknown.to_string().contains("nobody"), "{unknown}");
    let standby = second.register_standby(&spare, "primary").await.expect("new");
    let cycle = first.register_standby(&external_worker("primary", &["dig"], 1), "standby").await;
    assert!(cycle.expect_err("refused").to_string().contains("cycle"));

    // Both workers die: one in its poll, and the other while it holds a task.
    let timeouts = Timeouts { heartbeat_ms: Some(1_000), ..Timeouts::default() };
    let task = env.client.submit(TaskSpec { timeouts, ..spec("dig") }).await.expect("accepted").id;
    let stale = take_one(&first, &primary).await;
    assert!(tokio::time::timeout(POLL * 10, take(&first, &lone, 1, TIMEOUT)).await.is_err());
    let lease = take_one(&second, &standby).await;
    assert_eq!(lease.task, task);
    assert!(first.complete(task, stale.token, Payload::default()).await.is_err(), "fenced");
    complete(&second, &lease).await;
    assert!(first.heartbeat(primary.id, primary.incarnation, None).await.is_err(), "fenced");
    first.register(&external_worker("primary", &["dig"], 1)).await.expect("it returns");
    has_status(&env.client, "primary", AgentStatus::Standby).await;

    let mut last_seen = BTreeSet::new();
    for node in 0..3 {
        last_seen.insert(has_status(&env.at(node), "lone", AgentStatus::Down).await.last_seen);
    }
    assert!(last_seen.len() == 1 && !last_seen.contains(&None), "{last_seen:?}");
    let task = env.client.submit(spec("sing")).await.expect("accepted").id;
    let why = env.run(&format!("task why {task}"));
    assert!(why.contains("no live agent"), "{why}");
    assert_eq!(
        take_one(&second, &lone).await.task,
        task,
        "the same id and incarnation, at any node"
    );
    for node in 0..3 {
        let revived = has_status(&env.at(node), "lone", AgentStatus::Up).await;
        assert_eq!(revived.agent.id, lone.id);
    }
}

/// An agent that writes its durable key `dig` for each task. The name has six letters.
fn key_writer(dir: &std::path::Path, name: &str) -> LocalAgent {
    let handle = "(call $put (i32.const 80) (i32.const 3) (i32.const 64) (i32.const 6)
          (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 512))
        (if (i32.load8_u (i32.const 512)) (then (return (call $internal))))
        (call $inline (i32.const 64) (i32.const 6))";
    let mut component = guests::agent(&["put"], handle);
    let at = component.windows(6).position(|part| part == b"digger").expect("the plugin's name");
    component[at..at + 6].copy_from_slice(name.as_bytes());
    agent(name, &write_file(dir, &format!("{name}.wasm"), &component), 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn hosted_standby_takes_over_the_durable_keys_of_its_primary() {
    let mut env = TestCluster::launch(|dir| {
        let agents = ["master", "backup"].map(|name| vec![key_writer(dir, name)]);
        let cluster = create_sharded_cluster(dir, 3, 2, agents.into());
        let config = dir.join("node-2/node.toml");
        let text = std::fs::read_to_string(&config).expect("readable");
        std::fs::write(&config, text + "standby_for = \"master\"\n").expect("writable");
        cluster
    })
    .await;
    let runs_on = async |env: &TestCluster, name: &str| {
        let task = env.client.submit(spec("dig")).await.expect("accepted").id;
        let ended = finished(&env.client, task).await;
        assert_eq!(ended.result, Some(Payload::Inline(name.to_owned().into())), "{ended:?}");
        assert_eq!(env.run("kv get agent.master/dig").lines().next(), Some(name));
    };
    has_status(&env.client, "backup", AgentStatus::Standby).await;
    runs_on(&env, "master").await;

    env.kill_node(0).expect("a live node");
    has_status(&env.client, "backup", AgentStatus::Up).await;
    runs_on(&env, "backup").await;
    env.start_node(0).expect("spawned");
    has_status(&env.client, "master", AgentStatus::Standby).await;
    runs_on(&env, "backup").await;

    env.run("agent promote master");
    let fenced = has_status(&env.client, "backup", AgentStatus::Standby).await;
    assert!(fenced.agent.incarnation.0 > 1, "{fenced:?}");
    runs_on(&env, "master").await;
    assert_eq!(api(&env, 1, Method::GET, "/v1/kv/agent.backup/dig", None).await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn poison_task_dies_alone_and_can_be_retried_or_removed() {
    for shards in [1, 2] {
        poison_task_dies_alone(shards).await;
    }
}

async fn poison_task_dies_alone(shards: u16) {
    let env = TestCluster::sharded(3, shards).await;
    let retry = json!({"attempts_max": 3, "backoff_ms": 500, "jitter_ppm": 0});
    let one = |nth: u8| json!({"capabilities": ["work"], "retry": retry, "idempotency_key": nth.to_string()});
    let mut tasks = Vec::new();
    for nth in 0..6 {
        let (_status, body) = api(&env, 0, Method::POST, "/v1/tasks", Some(one(nth))).await;
        tasks.push(body["id"].as_str().expect("an id").parse::<TaskId>().expect("an id"));
    }
    let (client, poison) = (env.at(0), tasks.remove(0));
    let restart =
        async || client.register(&external_worker("crashy", &["work"], 8)).await.expect("new");
    let (mut process, mut deliveries) = (restart().await, Vec::new());
    until_async("the poison task is a dead letter", async || {
        let leases = take(&client, &process, 8, POLL).await;
        if leases.iter().any(|lease| lease.task == poison) {
            deliveries.push((Instant::now(), leases.len()));
            process = restart().await;
        } else {
            for lease in &leases {
                complete(&client, lease).await;
            }
        }
        let mut states = BTreeSet::new();
        for task in &tasks {
            states.insert(read_task(&env.client, *task).await.state);
        }
        assert!(!states.contains(&TaskState::DeadLetter), "healthy tasks survive");
        let is_over = read_task(&env.client, poison).await.state == TaskState::DeadLetter;
        (is_over && states == [TaskState::Completed].into()).then_some(())
    })
    .await;
    // Two shards can each lease a suspect to the idle worker at once. Neither loses an attempt.
    while shards == 2 && deliveries.get(2).is_some_and(|(_at, leases)| *leases == 2) {
        deliveries.remove(2);
    }
    let [(first, _), (second, _), (third, 1)] = deliveries[..] else { panic!("{deliveries:?}") };
    assert!(
        second - first >= Duration::from_millis(490)
            && third - second >= Duration::from_millis(990)
    );
    let why = env.run(&format!("task why {poison}"));
    assert!(why.contains("failure policy standard"), "{why}");

    for selection in [poison.to_string(), "--state dead-letter".to_owned()] {
        env.run(&format!("task retry {selection}"));
        let lease = take_one(&client, &process).await;
        client.fail(poison, lease.token, "still bad", false).await.expect("the lease is held");
    }
    env.run(&format!("task rm {poison}"));
    assert_eq!(api(&env, 1, Method::GET, &format!("/v1/tasks/{poison}"), None).await.0, 404);
    env.run("task rm --state completed");
    assert_eq!(api(&env, 2, Method::GET, "/v1/tasks", None).await.1["tasks"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_worker_runs_a_retried_task_and_its_child_together() {
    let env = TestCluster::sharded(3, 1).await;
    let client = env.at(0);
    let start =
        async || client.register(&external_worker("big", &["work"], 100)).await.expect("new");
    let submit = async || {
        let task = json!({"capabilities": ["work"], "timeouts": {"heartbeat_ms": 600_000}});
        let (_status, body) = api(&env, 0, Method::POST, "/v1/tasks", Some(task)).await;
        body["id"].as_str().expect("an id").parse::<TaskId>().expect("an id")
    };
    let parent = submit().await;
    assert_eq!(take_one(&client, &start().await).await.task, parent);
    let restarted = start().await;
    let running = take_one(&client, &restarted).await;
    assert_eq!(running.task, parent);
    let child = submit().await;
    let why = env.run(&format!("task why {child}"));
    assert!(why.contains("to poll for work"), "{why}");
    let grant = until_async("the child starts", async || {
        let holding = [running.token];
        let grants = client.take(restarted.id, restarted.incarnation, &holding, 1, POLL).await;
        grants.expect("the poll succeeds").pop()
    });
    assert_eq!(grant.await.lease.task, child);
    assert_eq!(read_task(&env.client, parent).await.attempts, 2);
}

/// The completions that the cluster acknowledged, and their number.
type Acknowledged = Arc<(tokio::sync::Mutex<BTreeMap<TaskId, BTreeSet<Token>>>, AtomicU64)>;

/// Registers and works until it is aborted. Each result is the token of its attempt.
async fn work(client: Client, name: String, acknowledged: Acknowledged) {
    let process = client.register(&external_worker(&name, &["work"], 16)).await.expect("accepted");
    loop {
        let wait = Duration::from_secs(5);
        // A registration that was sent just before a kill can replace this one.
        let Ok(grants) = client.take(process.id, process.incarnation, &[], 16, wait).await else {
            return Box::pin(work(client, name, acknowledged)).await;
        };
        let mut running = tokio::task::JoinSet::new();
        for LeaseView { task, token, .. } in grants.into_iter().map(|grant| grant.lease) {
            let (client, acknowledged) = (client.clone(), Arc::clone(&acknowledged));
            running.spawn(async move {
                let result = Payload::Inline(token.0.to_string().into());
                if client.complete(task, token, result).await.is_ok() {
                    acknowledged.0.lock().await.entry(task).or_default().insert(token);
                    acknowledged.1.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        running.join_all().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn four_thousand_tasks_complete_exactly_once_despite_worker_kills() {
    complete_despite_worker_kills(4_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn ten_thousand_tasks_complete_exactly_once_despite_worker_kills() {
    complete_despite_worker_kills(10_000).await;
}

/// Kills one of four workers every 200 ms, twenty times, while they work through `count` tasks.
async fn complete_despite_worker_kills(count: usize) {
    let env = TestCluster::sharded(3, 2).await;
    let acknowledged = Acknowledged::default();
    let start = |nth: usize| {
        tokio::spawn(work(
            env.at(nth % 3),
            format!("worker-{}", nth % 4),
            Arc::clone(&acknowledged),
        ))
    };
    let mut workers: Vec<_> = (0..4).map(start).collect();
    let (mut tasks, mut pace) = (Vec::new(), tokio::time::interval(Duration::from_millis(200)));
    for kill in 0..20 {
        pace.tick().await;
        // Each kill follows a batch, so it finds work in flight however fast the machine is.
        let batch = (0..count / 20).map(|_| spec("work"));
        let submitted = env.client.submit_many(batch.collect()).await.expect("accepted");
        tasks.extend(submitted.into_iter().map(|one| one.expect("accepted").id));
        advances("work goes on", &acknowledged.1, 1).await;
        workers[kill % 4].abort();
        workers[kill % 4] = start(kill + 4);
    }

    let mut pace = tokio::time::interval(POLL * 4);
    let (mut done, mut deadline) = (0, Instant::now() + TIMEOUT);
    while done < count {
        pace.tick().await;
        let counts = api(&env, 0, Method::GET, "/v1/tasks?limit=1", None).await.1["counts"].take();
        let now: usize = serde_json::from_value(counts["completed"].clone()).unwrap_or(0);
        assert!(counts["dead-letter"].is_null() && Instant::now() < deadline, "{counts}");
        if now > done {
            (done, deadline) = (now, Instant::now() + TIMEOUT);
        }
    }
    let (mut results, mut repeated) = (BTreeMap::new(), 0);
    let mut filter =
        TaskFilter { namespace: "default".to_owned(), limit: 1_000, ..TaskFilter::default() };
    loop {
        let page = env.client.tasks(&filter, Consistency::Linearizable).await.expect("a page");
        repeated += page.tasks.iter().filter(|task| task.attempts > 1).count();
        results.extend(page.tasks.into_iter().map(|task| (task.id, task.result)));
        filter.cursor = page.cursor;
        if filter.cursor.is_none() {
            break;
        }
    }
    workers.iter().for_each(tokio::task::JoinHandle::abort);
    assert!(repeated > 0, "the kills interrupted attempts");
    for (task, tokens) in acknowledged.0.lock().await.iter() {
        let claimed = tokens.iter().map(|token| Some(Payload::Inline(token.0.to_string().into())));
        assert_eq!(claimed.collect::<Vec<_>>(), [results[task].clone()], "{task}");
    }
    tasks.sort_unstable();
    assert_eq!(results.into_keys().collect::<Vec<_>>(), tasks);
}
