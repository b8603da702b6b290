//! Fairness keys, quotas and overlap rules on real nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_client::{Client, Job, Worker};
use quorate_types::http::Registered;
use quorate_types::queue::ScopedName;
use quorate_types::schedule::{Overlap, ScheduleSpec};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::LeaseGrant;
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};
use tokio::task::JoinSet;

use crate::harness::{TestCluster, external_worker, finished, leader_index, metric, until_async};

fn keyed(key: &str) -> TaskSpec {
    TaskSpec { capabilities: vec!["work".into()], ..TaskSpec::default() }.with_fairness_key(key)
}

async fn submit(client: &Client, spec: &TaskSpec, count: usize) -> Vec<TaskId> {
    let mut ids = Vec::new();
    for batch in vec![spec.clone(); count].chunks(500) {
        let each = client.submit_many(batch.to_vec()).await.expect("a batch");
        ids.extend(each.into_iter().map(|one| one.expect("submitted").id));
    }
    ids
}

/// An external worker that the test drives by hand.
struct Puller {
    client: Client,
    agent: Registered,
    held: Vec<LeaseGrant>,
}

impl Puller {
    async fn register(cluster: &TestCluster, slots: u32) -> Self {
        let agent = cluster.client.register(&external_worker("puller", &["work"], slots)).await;
        Self { client: cluster.connect(), agent: agent.expect("registered"), held: Vec::new() }
    }

    /// Polls until it holds this many leases.
    async fn fill(&mut self, count: usize) {
        while let Ok(missing @ 1..) = u32::try_from(count - self.held.len()) {
            let holding: Vec<_> = self.held.iter().map(|grant| grant.lease.token).collect();
            let (Registered { id, incarnation, .. }, wait) = (self.agent, Duration::from_secs(1));
            let take = async || {
                let grants = self.client.take(id, incarnation, &holding, missing, wait).await;
                Some(grants.expect("a poll")).filter(|grants| !grants.is_empty())
            };
            let grants = until_async("a lease", take).await;
            self.held.extend(grants);
        }
    }

    async fn complete(&mut self, key: &str) {
        let at = self.held.iter().position(|grant| grant.spec.fairness_key() == Some(key));
        let lease = self.held.remove(at.expect(key)).lease;
        self.client.complete(lease.task, lease.token, Payload::default()).await.expect("completed");
    }

    fn holds(&self, key: &str) -> usize {
        self.held.iter().filter(|grant| grant.spec.fairness_key() == Some(key)).count()
    }
}

async fn lone_key_gets_the_next_slot(backlog: usize) {
    let cluster = TestCluster::of(1).await;
    submit(&cluster.client, &keyed("bulk"), backlog).await;
    let mut worker = Puller::register(&cluster, 1).await;
    worker.fill(1).await;
    cluster.run("task submit -c work --fairness-key lone");
    worker.complete("bulk").await;
    worker.fill(1).await;
    assert_eq!(worker.holds("lone"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn task_of_another_key_passes_a_backlog() {
    lone_key_gets_the_next_slot(500).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn task_of_another_key_passes_a_hundred_thousand() {
    lone_key_gets_the_next_slot(100_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_with_short_tasks_keeps_half_of_the_slots() {
    let cluster = TestCluster::of(1).await;
    for key in ["long", "short"] {
        submit(&cluster.client, &keyed(key), 60).await;
    }
    let mut worker = Puller::register(&cluster, 8).await;
    for round in 0..40 {
        worker.fill(8).await;
        assert_eq!([worker.holds("long"), worker.holds("short")], [4, 4], "round {round}");
        worker.complete(if round % 10 == 9 { "long" } else { "short" }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn keys_with_tasks_of_a_second_and_of_ten_milliseconds_share_the_slots() {
    let cluster = TestCluster::of(3).await;
    for (key, count) in [("long", 100), ("short", 10_000)] {
        submit(&cluster.client, &keyed(key), count).await;
    }
    let worker = Worker::new(cluster.connect()).concurrency(8).task("work", async |job: Job| {
        let is_long = job.labels.values().any(|key| key == "long");
        tokio::time::sleep(Duration::from_millis(if is_long { 1000 } else { 10 })).await;
        Ok(String::new())
    });
    let _running = tokio::spawn(worker.run_until(std::future::pending()));
    let mut query = quorate_types::queue::TaskQuery::default();
    query.filter.namespace = "default".into();
    (query.filter.state, query.filter.limit) = (Some(TaskState::Leased), 100);
    let (mut held, mut samples) = ([0, 0], tokio::time::interval(Duration::from_millis(97)));
    for _sample in 0..100 {
        samples.tick().await;
        for task in cluster.client.find_tasks(&query, Linearizable).await.expect("a page").tasks {
            held[usize::from(task.spec.fairness_key() == Some("short"))] += 1;
        }
    }
    // A slot that a short task frees has no lease until the next assignment commits.
    eprintln!("leases of 8 slots in 100 samples: {held:?}");
    assert!((360..=400).contains(&held[0]) && held[1] > 0, "{held:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_is_set_explained_and_lifted_while_tasks_wait() {
    let cluster = TestCluster::sharded(1, 2).await;
    let tasks = submit(&cluster.client, &keyed("tenant/1"), 4).await;
    let set = "quota set tenants --key tenant/* --running 2 --waiting 2";
    cluster.exits(set, 0, &["each key tenant/*", "2 running, 2 waiting"]);
    let mut worker = Puller::register(&cluster, 4).await;
    worker.fill(2).await;
    cluster.exits(&format!("task why {}", tasks[2]), 0, &["quota `tenants` allows 2 running"]);
    cluster.exits("quota ls", 0, &["tenants"]);
    let waiting = r#"quorate_quota_tasks{namespace="default",quota="tenants",state="waiting"}"#;
    assert_eq!(metric(&cluster.client, waiting).await, Some(2));

    let body = serde_json::json!({ "capabilities": ["work"], "fairness_key": "tenant/1" });
    let request = crate::harness::http().post(format!("{}/v1/tasks", cluster.urls()[0]));
    let refusal = request.bearer_auth(cluster.token()).json(&body).send().await.expect("an answer");
    assert_eq!(refusal.status(), 429);

    cluster.exits("quota rm tenants", 0, &["removed"]);
    worker.fill(4).await;
    cluster.exits("quota rm tenants", 3, &["quota `tenants`"]);
    for (flags, reason) in [
        ("--running 0", "from 1"),
        ("--waiting -5", "from 1"),
        ("--rate 20", "no period"),
        ("--key a*b --ordered", "pattern"),
        ("--queue q", "sets nothing"),
    ] {
        cluster.exits(&format!("quota set bad {flags}"), 2, &[reason]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_that_four_shards_would_exceed_is_refused() {
    let cluster = TestCluster::sharded(1, 4).await;
    for flags in [
        "--queue q --running 1",
        "--running 10",
        "--waiting 3",
        "--rate 1/m",
        "--rate 20/s --burst 2",
        "--max-locks 1",
    ] {
        cluster.exits(&format!("quota set one {flags}"), 2, &["use a multiple of 4"]);
    }

    let request = crate::harness::http().put(format!("{}/v1/quotas/one", cluster.urls()[0]));
    let request = request.bearer_auth(cluster.token()).json(&serde_json::json!({ "running": 1 }));
    assert_eq!(request.send().await.expect("an answer").status(), 400);

    let setup = b"[[quota]]\nname = 'a'\nrunning = 4\n[[quota]]\nname = 'b'\nrunning = 1\n";
    let file = crate::harness::write_file(cluster.dir(), "setup.toml", setup);
    cluster.exits(&format!("apply -f {file}"), 2, &["use a multiple of 4"]);
    assert_eq!(cluster.client.quotas("default", Linearizable).await.expect("a list").quotas, []);

    cluster.run("quota set each --key * --running 1");
    cluster.run("quota set four --running 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_on_a_key_within_a_queue_leaves_its_other_queues_alone() {
    let cluster = TestCluster::sharded(1, 2).await;
    cluster.exits("quota set calls --queue api --key account/* --running 1", 0, &["api"]);
    let in_queue = |queue: &str, key| TaskSpec { queue: queue.into(), ..keyed(key) };
    let held = submit(&cluster.client, &in_queue("api", "account/1"), 2).await[1];
    submit(&cluster.client, &in_queue("mail", "account/1"), 2).await;
    submit(&cluster.client, &in_queue("api", "account/2"), 1).await;

    let mut worker = Puller::register(&cluster, 8).await;
    worker.fill(4).await;
    assert_eq!([worker.holds("account/1"), worker.holds("account/2")], [3, 1]);
    cluster.exits(&format!("task why {held}"), 0, &["quota `calls` allows 1 running"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_finds_its_one_task_whatever_the_fairness_key() {
    let cluster = TestCluster::sharded(1, 4).await;
    let order = |key: &str| TaskSpec { idempotency_key: Some("order-7".into()), ..keyed(key) };
    let first = submit(&cluster.client, &order("tenant/0"), 1).await[0];

    for number in 1..12 {
        let batch = vec![keyed(&format!("tenant/{number}")), order(&format!("tenant/{number}"))];
        let each = cluster.client.submit_many(batch).await.expect("a batch");
        assert!(each[0].is_ok() && each[1].is_err(), "tenant/{number}: {each:?}");
    }
    assert_eq!(submit(&cluster.client, &order("tenant/0"), 1).await, [first]);

    for (key, expected) in [("order-7", vec![first.to_string()]), ("order-8", vec![])] {
        let listed = cluster.run(&format!("task ls --key {key} -o json"));
        let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
        let tasks = listed["tasks"].as_array().expect("a list");
        assert_eq!(
            tasks.iter().filter_map(|task| task["id"].as_str()).collect::<Vec<_>>(),
            expected
        );
    }

    // Removing a task frees its key for every shard at once.
    let mut holder = first;
    for number in 1..4 {
        cluster.run(&format!("task cancel {holder}"));
        cluster.run(&format!("task rm {holder}"));
        holder = submit(&cluster.client, &order(&format!("tenant/{number}")), 1).await[0];
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_submissions_of_an_idempotency_key_make_one_task() {
    let cluster = TestCluster::sharded(3, 3).await;
    // Each server leads one shard. A transfer also pins the leader, whose change would end reservations.
    for shard in 1..=3 {
        cluster.run(&format!("cluster leader transfer --to {shard} --group {shard}"));
    }

    for number in 0..6 {
        let mut batch: Vec<_> = (0..8).map(|tenant| keyed(&format!("tenant/{tenant}"))).collect();
        batch.push(TaskSpec { capabilities: vec!["work".into()], ..TaskSpec::default() });
        for spec in &mut batch {
            spec.idempotency_key = Some(format!("order-{number}"));
        }

        // The node sends the parts of a batch to their shards at once.
        let each = cluster.at(number % 3).submit_many(batch.clone()).await.expect("a batch");
        let accepted: Vec<_> = each.iter().flatten().map(|task| task.id).collect();
        assert_eq!(accepted.len(), 1, "{each:?}");

        let repeated = cluster.client.submit_many(batch).await.expect("a batch");
        assert_eq!(repeated.iter().flatten().map(|task| task.id).collect::<Vec<_>>(), accepted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn demand_has_30_seconds_of_an_unused_rate() {
    let cluster = TestCluster::of(1).await;
    submit(&cluster.client, &keyed("tenant"), 500).await;

    for scope in ["--queue default", "--key tenant", ""] {
        cluster.run(&format!("quota set api --unset queue,key {scope} --rate 600/m"));
        let listed: serde_json::Value =
            serde_json::from_str(&cluster.run("queue ls -o json")).expect("JSON");
        assert_eq!(listed["queues"][0]["demand"], 301, "{scope}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn schedule_cancels_its_previous_task() {
    let cluster = TestCluster::of(1).await;
    let spec = ScheduleSpec::new("tick", "* * * * * *", keyed("a")).with_overlap(Overlap::Cancel);
    cluster.client.add_schedule(&spec).await.expect("added");
    cluster.run("schedule add daily --cron @daily --overlap skip -c work");
    cluster.exits("schedule get daily", 0, &["skip"]);
    let id = ScopedName::new("default", "tick");
    let last = async || cluster.client.schedule(&id, Linearizable).await.ok()?.last_task;
    let first = until_async("a firing", last).await;
    assert_eq!(finished(&cluster.client, first).await.state, TaskState::Cancelled);
}

/// An API that allows 20 requests a second, and counts the requests that it refuses.
struct LimitedApi {
    tokens: f64,
    at: Instant,
    served: usize,
    refused: usize,
}

impl LimitedApi {
    fn request(&mut self) {
        let elapsed = std::mem::replace(&mut self.at, Instant::now()).elapsed();
        self.tokens = elapsed.as_secs_f64().mul_add(20.0, self.tokens).min(20.0);
        if self.tokens < 1.0 {
            self.refused += 1;
        } else {
            (self.tokens, self.served) = (self.tokens - 1.0, self.served + 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn rate_holds_on_three_workers_across_a_killed_leader() {
    let mut cluster = TestCluster::of(3).await;
    cluster.run("quota set api --queue embed --rate 20/s --burst 5");
    let api = LimitedApi { tokens: 20.0, at: Instant::now(), served: 0, refused: 0 };
    let (api, mut workers) = (Arc::new(Mutex::new(api)), JoinSet::new());
    for _worker in 0..3 {
        let api = Arc::clone(&api);
        let worker =
            Worker::new(cluster.connect()).concurrency(8).task("work", move |_job: Job| {
                api.lock().request();
                async { Ok("done".to_owned()) }
            });
        workers.spawn(worker.run_until(std::future::pending()));
    }
    let spec = TaskSpec {
        queue: "embed".into(),
        capabilities: vec!["work".into()],
        ..TaskSpec::default()
    };
    let (started, tasks) = (Instant::now(), submit(&cluster.client, &spec, 500).await);
    finished(&cluster.client, tasks[150]).await;
    let leader = leader_index(&cluster.client).await;
    cluster.kill_node(leader).expect("killed");
    for task in tasks {
        assert_eq!(finished(&cluster.client, task).await.state, TaskState::Completed);
    }
    let api = api.lock();
    eprintln!("{} requests in {:.1?}", api.served, started.elapsed());
    assert_eq!((api.refused, api.served >= 500), (0, true));
}
