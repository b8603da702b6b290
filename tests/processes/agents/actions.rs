//! Hosted agents that use tasks, locks, messages, swarms and the council on real nodes.

use std::time::Duration;

use quorate_client::{Client, Message};
use quorate_node::builtin::testing::ACTIONS_PROBE;
use quorate_types::access::Role;
use quorate_types::kv::{LockInfo, LockKind};
use quorate_types::service::Consistency;
use quorate_types::{Digest, TaskState};

use crate::harness::{
    TIMEOUT, TestCluster, agent, assert_mentions, create_cluster, create_cluster_with_workers,
    finished, quorate, read_task, send_signal, until, until_async, worker, write_file,
};

const GRANTS: &str =
    "log,clock,keys,swarms,registry,gossip,tasks,locks,membership,messages,council";

/// Gives commands to one probe.
async fn ask_in(
    client: &Client,
    namespace: &str,
    probe: &str,
    input: &str,
) -> Result<String, String> {
    let mut message = Message::new(input.to_owned());
    (message.namespace, message.deadline) = (namespace.to_owned(), 3 * TIMEOUT);
    let reply = client.call_agent(probe, &message).await.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&reply.body).into_owned())
}

async fn ask(cluster: &TestCluster, probe: &str, input: &str) -> String {
    ask_in(&cluster.client, "default", probe, input).await.expect(input)
}

async fn failure(cluster: &TestCluster, probe: &str, input: &str) -> String {
    ask_in(&cluster.client, "default", probe, input).await.expect_err(input)
}

/// One server, and the probes `p1` and `p2` with one slot each on the worker nodes 1 and 2.
async fn two_probes() -> TestCluster {
    let mut cluster = TestCluster::launch(|dir| {
        let file = write_file(dir, "probe.wasm", ACTIONS_PROBE);
        let workers = ["p1", "p2"].map(|name| worker(&[], vec![agent(name, &file, 1)]));
        create_cluster_with_workers(dir, 1, &workers)
    })
    .await;
    cluster.targets.truncate(1);
    cluster.client = cluster.connect();
    for probe in ["p1", "p2"] {
        let answers = async || ask_in(&cluster.client, "default", probe, "hello").await.ok();
        until_async("the probe's registration", answers).await;
    }
    cluster
}

/// The command that deploys one probe, named `NAME.1`, on the first node.
fn deploy(cluster: &TestCluster, name: &str, flags: &str) -> String {
    let file = write_file(cluster.dir(), "deployed.wasm", ACTIONS_PROBE);
    format!("agent deploy {file} --name {name} --replicas 1 --on name=node-1 {flags}")
}

/// Waits until a probe has logged `last`, and returns its log.
fn log_until(cluster: &TestCluster, probe: &str, last: &str) -> String {
    until(last, || {
        Some(cluster.run(&format!("agent logs {probe}"))).filter(|log| log.contains(last))
    })
}

#[track_caller]
fn assert_notified(cluster: &TestCluster, probe: &str, swarm: &str, expected: &[(&str, u64)]) {
    let expected: Vec<_> =
        expected.iter().map(|(what, token)| format!("{what} {swarm} {token}")).collect();
    let log = log_until(cluster, probe, expected.last().expect("a notification"));
    let lines = log.lines().filter_map(|line| {
        let at =
            line.find(&format!("started {swarm} ")).or(line.find(&format!("stopped {swarm} ")));
        Some(&line[at?..])
    });
    assert_eq!(lines.collect::<Vec<_>>(), expected, "{log}");
}

/// Waits until a probe leads a swarm, and returns its token.
async fn term_of(cluster: &TestCluster, probe: &str, swarm: &str) -> u64 {
    until_async("the election", async || {
        let leader = cluster.client.swarm_leader("default", swarm, Consistency::Linearizable).await;
        leader.ok()?.filter(|leader| leader.name == probe).map(|leader| leader.token.0)
    })
    .await
}

async fn lock_until(cluster: &TestCluster, name: &str, holds: fn(&LockInfo) -> bool) -> LockInfo {
    let session = cluster.client.connect_stream().await.expect("a stream");
    until_async("the lock's state", async || {
        Some(session.lock_info("default", LockKind::Lock, name).await.ok()?.0).filter(holds)
    })
    .await
}

async fn take_lock(cluster: &TestCluster, probe: &str, name: &str) -> u64 {
    ask(cluster, probe, &format!("lock {name} 60000")).await.parse().expect("a token")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn complete_flow_runs_inside_one_agent() {
    let mut cluster = TestCluster::launch(|dir| {
        let file = write_file(dir, "probe.wasm", ACTIONS_PROBE);
        let [r2, r3, r4] = ["r2", "r3", "r4"].map(|name| vec![agent(name, &file, 2)]);
        create_cluster(dir, 4, vec![Vec::new(), r2, r3, r4])
    })
    .await;
    cluster.client = cluster.at(0);
    cluster.run("policy apply load-aware --slot balancer");
    cluster.run(&deploy(&cluster, "flow", &format!("-c flow --grant {GRANTS}")));

    // The test only causes the partition. It reads the first request by gossip at another node.
    let mut frozen = 0;
    let partition = async {
        for (at, key, signal) in [(1, "flow/freeze", "STOP"), (0, "flow/thaw", "CONT")] {
            let client = cluster.at(at);
            let entry =
                until_async(key, async || client.gossip_get("default", key).await.ok()?).await;
            frozen = usize::from(entry.values[0].0[1] - b'0');
            send_signal(cluster.pid(frozen - 1).expect("a live node"), signal);
        }
    };
    let (report, ()) = tokio::join!(ask(&cluster, "flow.1", "flow"), partition);

    let first = format!("r{frozen}");
    let (before, after) = report.split_once("re-elected: ").expect(&report);
    let expected = format!(
        "registered: flow.1\nfound: 3\nassigned: {first}\nrenewed: Leased 1\nelected: {first}\n\
         decided: approved\n"
    );
    assert_eq!(before, expected);
    assert_mentions(after, &["requeued: Completed 2 r", "partitioned: 2 up", "healed: 4 reached"]);
    assert!(!after.contains(&first), "{report}");
    cluster.exits("bft ls --topic agent.default/release", 0, &["approved"]);
    cluster.exits("kv get agent.actions-probe/state", 0, &["majority"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_are_submitted_awaited_and_cancelled_within_the_namespace() {
    let cluster = two_probes().await;
    cluster.run(&deploy(&cluster, "boss", "-c boss"));
    let done = ask(&cluster, "boss.1", "submit try-actions hi\nwait $ 60000").await;
    assert_mentions(&done, &["Completed 1 p"]);
    let dead = ask(&cluster, "p1", "submit boss held\nwait $ 60000").await;
    assert_mentions(&dead, &["DeadLetter 1", "no lock was taken"]);

    let submit = "submit nobody hi key=k queue=q type=a/b priority=7 delay=9 attempts=2 run=8000 \
                  heartbeat=6000 label=x=y";
    let id = ask(&cluster, "p1", submit).await;
    assert_eq!(ask(&cluster, "p2", submit).await, id);
    let spec = read_task(&cluster.client, id.parse().expect("an id")).await.spec;
    assert_eq!((&*spec.queue, &*spec.content_type, &*spec.labels["x"]), ("q", "a/b", "y"));
    assert_eq!((spec.priority, spec.retry.attempts_max, spec.not_before.is_some()), (7, 2, true));
    assert_eq!((spec.timeouts.run_ms, spec.timeouts.heartbeat_ms), (Some(8_000), Some(6_000)));

    cluster.run(&deploy(&cluster, "stranger", "-n other"));
    let stranger = async |input: &str| ask_in(&cluster.client, "other", "stranger.1", input).await;
    for input in [format!("get {id}"), format!("wait {id} 60000"), format!("cancel {id}")] {
        assert_mentions(&stranger(&input).await.expect_err(&input), &["namespace `other`"]);
    }
    let foreign = stranger("submit nobody hi").await.expect("a task").parse().expect("an id");
    assert_eq!(read_task(&cluster.client, foreign).await.spec.namespace, "other");
    let input = format!("wait {id} 20\ncancel {id}\nget $");
    assert_eq!(ask(&cluster, "p1", &input).await, format!("Queued 0\n{id}\nCancelled 0"));

    cluster.client.put_blob("abc".into()).await.expect("stored");
    let (blob, absent) = (Digest::of(b"abc"), Digest::of(b"absent"));
    ask(&cluster, "p1", &format!("submit nobody - blob={blob}=3")).await;
    for (input, cause) in [
        ("get yesterday", "yesterday"),
        ("submit nobody other key=k", "key"),
        ("submit nobody hi priority=10", "priority"),
        (&format!("submit nobody {}", "x".repeat(65_537)), "the input"),
        (&format!("submit nobody - blob={blob}=4"), "has 3 bytes, not 4"),
        (&format!("submit nobody - blob={absent}=6"), "blob"),
        (&format!("cancel {}", done.lines().next().expect("an id")), "already ended"),
        ("lock a//b 0", "empty segment"),
        ("join a,b", "comma"),
        ("flood p2 1048577", "the body of a message"),
        ("propose  value", "topic is empty"),
        ("propose topic value", "must name the grant `council`"),
    ] {
        let refused = quorate_types::problem::INPUT_REFUSED;
        assert_mentions(&failure(&cluster, "p1", input).await, &[refused, cause]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn locks_end_with_their_handle_instance_or_node() {
    let mut cluster = two_probes().await;
    let mut tokens = vec![take_lock(&cluster, "p1", "app/x").await];
    assert_eq!(ask(&cluster, "p2", "lock app/x 0\nlock app/x 50").await, "taken\ntaken");
    assert_eq!(lock_until(&cluster, "app/x", |_| true).await.waiting, []);
    cluster.run(&deploy(&cluster, "stranger", "-n other"));
    let foreign = ask_in(&cluster.client, "other", "stranger.1", "lock app/x 0\nheld").await;
    assert_mentions(&foreign.expect("another lock"), &["true"]);

    // A waiter whose work is cancelled leaves the queue.
    let mut hasty = Message::new("lock app/x 300000");
    hasty.deadline = Duration::from_millis(500);
    cluster.client.call_agent("p2", &hasty).await.expect_err("the deadline passes");
    lock_until(&cluster, "app/x", |lock| lock.waiting.is_empty()).await;

    let trap = async {
        lock_until(&cluster, "app/x", |lock| lock.waiting.len() == 1).await;
        assert_mentions(&failure(&cluster, "p1", "trap").await, &["trapped"]);
    };
    tokens.push(tokio::join!(take_lock(&cluster, "p2", "app/x"), trap).0);
    assert_eq!(
        ask(&cluster, "p2", "held\nrelease\nheld\nrelease").await,
        "true\ndone\nfalse\ndone"
    );
    tokens.push(take_lock(&cluster, "p1", "app/x").await);
    ask(&cluster, "p1", "drop").await;

    // The older lock outlives the TTL that ends the dead node's.
    let kept = take_lock(&cluster, "p1", "app/kept").await;
    tokens.push(take_lock(&cluster, "p2", "app/x").await);
    cluster.kill_node(2).expect("a live node");
    tokens.push(take_lock(&cluster, "p1", "app/x").await);
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
    let holder = lock_until(&cluster, "app/kept", |_| true).await.holder;
    assert_eq!(holder.map(|holder| holder.token.0), Some(kept));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn messages_do_not_wait_and_are_bounded() {
    let cluster = two_probes().await;
    ask(&cluster, "p1", "send p1 log to-itself\nsend p2 log to-another\nsend nobody hi").await;
    log_until(&cluster, "p1", "to-itself");
    log_until(&cluster, "p2", "to-another");
    log_until(&cluster, "p1", "a message to `nobody` failed");

    // The sender occupies its only slot, so none of its messages to itself can finish.
    assert_eq!(ask(&cluster, "p2", "flood p2 1").await, "256");
    until_async("the messages' end", async || {
        (ask(&cluster, "p2", "flood p2 1048000").await == "8").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn leaders_are_notified_in_order_and_only_by_their_node() {
    let mut cluster = two_probes().await;
    ask(&cluster, "p1", "join team").await;
    cluster.run("swarm join team p2");
    let first = term_of(&cluster, "p1", "team").await;
    assert_notified(&cluster, "p1", "team", &[("started", first)]);
    ask(&cluster, "p1", "leave team\nleave team\nleave none\njoin team").await;
    let second = term_of(&cluster, "p2", "team").await;
    assert_notified(&cluster, "p2", "team", &[("started", second)]);

    // A failed notification is repeated, and a swarm's name survives JSON.
    for swarm in ["flaky", r#"a"b\c"#] {
        ask(&cluster, "p2", &format!("join {swarm}")).await;
        assert_notified(
            &cluster,
            "p2",
            swarm,
            &[("started", term_of(&cluster, "p2", swarm).await)],
        );
    }
    log_until(&cluster, "p2", "the first notification fails");

    // This deployment registers a notification, so that calls and tasks are routed to it.
    cluster.run(&deploy(&cluster, "open", "-c started-leading --swarm own"));
    let input = r#"{"swarm":"own","token":99999}"#;
    let (mut named, mut typed) = (Message::new(input), Message::new(input));
    named.capability = Some("started-leading".to_owned());
    typed.content_type = "application/vnd.quorate.ticket".to_owned();
    for (probe, message, cause) in [
        ("p1", &named, "lacks the capability"),
        ("p1", &typed, "only the agent's node"),
        ("open.1", &named, "only the agent's node"),
    ] {
        let error = cluster.client.call_agent(probe, message).await.expect_err(probe);
        assert_mentions(&error.to_string(), &[cause]);
    }
    let task = ask(&cluster, "p1", &format!("submit started-leading {input}")).await;
    let task = finished(&cluster.client, task.parse().expect("an id")).await;
    assert_eq!(task.state, TaskState::DeadLetter);
    assert_notified(
        &cluster,
        "open",
        "own",
        &[("started", term_of(&cluster, "open.1", "own").await)],
    );

    // A leader that is cut off learns of its end when it returns.
    let pid = cluster.pid(2).expect("a live node");
    send_signal(pid, "STOP");
    let third = term_of(&cluster, "p1", "team").await;
    send_signal(pid, "CONT");
    let terms = [("started", first), ("stopped", first), ("started", third)];
    assert_notified(&cluster, "p1", "team", &terms);
    assert_notified(&cluster, "p2", "team", &[("started", second), ("stopped", second)]);

    cluster.kill_node(1).expect("a live node");
    let fourth = term_of(&cluster, "p2", "team").await;
    let terms = [("started", second), ("stopped", second), ("started", fourth)];
    assert_notified(&cluster, "p2", "team", &terms);
}

#[tokio::test(flavor = "multi_thread")]
async fn council_needs_a_named_grant_and_separates_namespaces() {
    let cluster = TestCluster::of(4).await;
    let ask = async |namespace, input: &str| ask_in(&cluster.client, namespace, "p.1", input).await;
    let granted = |namespace| deploy(&cluster, "p", &format!("-n {namespace} --grant {GRANTS}"));
    cluster.run(&granted("a"));
    cluster.run(&granted("a/b"));
    let input = "propose b/t one k\npropose b/t one k\npropose b/t two\npropose b/t two\n\
                 decisions b/t 0\ndecisions b/t 2";
    assert_eq!(ask("a", input).await.as_deref(), Ok("1\n1\n2\n3\none,two,two\ntwo"));
    assert_mentions(&ask("a", "propose b/t other k").await.expect_err("a conflict"), &["key"]);
    assert_eq!(ask("a/b", "decisions t 0\ndecisions b/t 0").await.as_deref(), Ok("\n"));

    // A token that cannot use the council cannot deploy an agent that does.
    let namespaces = ["c".to_owned()];
    let issued = cluster.client.create_token("c", Role::Operator, &namespaces, None).await;
    let token = issued.expect("a token").token;
    let (code, output) = quorate(&granted("c"), &cluster.targets, &token);
    assert!(code == Some(5) && output.contains("the grant `council`"), "{output}");
    let (code, output) = quorate(&deploy(&cluster, "p", "-n c"), &cluster.targets, &token);
    assert_eq!(code, Some(0), "{output}");
    for input in ["propose t one", "decisions t 0"] {
        assert_mentions(&ask("c", input).await.expect_err(input), &["--grant council"]);
    }
}
