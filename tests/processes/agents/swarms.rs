//! Swarms on real servers and a worker node: every way of joining, broadcasts to hosted and external
//! members, direct calls, and a leader that moves when its agent dies.

use quorate_cli::local::{LocalAgent, LocalCluster};
use quorate_client::{Client, LeaderStream, Message};
use quorate_types::Payload;
use quorate_types::agent::AgentStatus;
use quorate_types::http::{Exchange, Registration};
use quorate_types::service::Consistency;
use quorate_types::swarm::{Gather, SwarmLeader};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::harness::{
    Program, TIMEOUT, TestCluster, agent, client, create_cluster, http, quorate, start_all, until,
    until_async, worker,
};

const SWARM: &str = "team";

fn member(name: &str) -> LocalAgent {
    LocalAgent { swarms: vec![SWARM.to_owned()], ..agent(name, "dev-echo", 2) }
}

fn message(body: &'static str) -> Message {
    let mut message = Message::new(body);
    message.deadline = TIMEOUT / 2;
    message
}

/// Registers a member at one node, which polls another, echoes calls and reports their inputs.
async fn external(
    (home, polled): (&Client, Client),
    name: &str,
    swarm: &str,
) -> (JoinHandle<()>, mpsc::UnboundedReceiver<Payload>) {
    let mut registration = Registration::new(name, ["external"], 4);
    (registration.calls, registration.swarms) = (true, [swarm.to_owned()].into());
    let registered = home.register_worker(&registration).await.expect("registered");
    let (sender, inputs) = mpsc::unbounded_channel();
    let poll = Exchange::new(registered.incarnation, 4, 20_000);
    let running = tokio::spawn(async move {
        while let Ok(work) = polled.exchange(registered.id, &poll).await {
            for call in work.calls {
                sender.send(call.input.clone()).ok();
                // A reply is harmless even if the sender wants none.
                polled.reply(call.id, Ok(call.input)).await.expect("an accepted reply");
            }
        }
    });
    (running, inputs)
}

async fn post(cluster: &LocalCluster, path: &str, body: impl Into<reqwest::Body>) -> (u16, Value) {
    let request = http().post(format!("{}/v1/{path}", cluster.urls()[1]));
    let response =
        request.bearer_auth(cluster.token()).body(body).send().await.expect("a response");
    let status = response.status().as_u16();
    let body = response.bytes().await.expect("a body");
    (
        status,
        serde_json::from_slice(&body).unwrap_or_else(|_text| String::from_utf8_lossy(&body).into()),
    )
}

async fn next_leader(leaders: &mut LeaderStream) -> SwarmLeader {
    let next = tokio::time::timeout(TIMEOUT, leaders.next()).await.expect("a change in time");
    next.expect("an open stream").expect("no error").leader.expect("a leader")
}

#[tokio::test(flavor = "multi_thread")]
async fn swarm_spans_servers_workers_and_external_members() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents =
        vec![vec![member("on-1")], vec![member("on-2")], vec![agent("later", "dev-echo", 1)]];
    let mut cluster = create_cluster(dir.path(), 3, agents);
    cluster.add_workers(&[worker(&[], vec![member("on-worker")])]).expect("a config");
    start_all(&mut cluster).await;
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let nodes: Vec<Client> = urls.iter().map(|url| client([url.clone()], &token)).collect();
    let cli = |command: &str| quorate(command, &urls[..1], &token);

    // By config, at registration, by command and at deployment.
    let (_running, mut inputs) = external((&nodes[0], nodes[1].clone()), "outside", SWARM).await;
    until("the agent joins", || (cli("swarm join team later").0 == Some(0)).then_some(()));
    let deployed =
        cli("agent deploy dev-echo --name copy --replicas 1 --swarm team --on name=node-1");
    assert_eq!(deployed.0, Some(0), "{}", deployed.1);
    until_async("all members are up", async || {
        for node in &nodes {
            let swarm = node.swarm("default", SWARM, Consistency::Linearizable).await.ok()?;
            let up = swarm.members.iter().filter(|member| member.status == AgentStatus::Up);
            (up.count() == 6).then_some(())?;
        }
        Some(())
    })
    .await;
    assert!(cli("swarm ls").1.contains(SWARM) && cli("swarm members team").1.contains("external"));

    for node in &nodes {
        let report = node.broadcast(SWARM, &message("ping"), Gather::All).await.expect("a report");
        assert_eq!((report.delivered, &report.missing, &report.unanswered), (6, &vec![], &vec![]));
        let replies = report.replies.expect("replies").into_iter().map(|reply| reply.result);
        assert_eq!(replies.collect::<Vec<_>>(), vec![Some(Payload::Inline("ping".into())); 6]);
        assert_eq!(inputs.recv().await, Some(Payload::Inline("ping".into())));
    }
    let sent = post(&cluster, "swarms/team/broadcast", "one way").await;
    assert_eq!(sent, (200, json!({ "delivered": 6, "missing": [] })));
    assert_eq!(inputs.recv().await, Some(Payload::Inline("one way".into())));
    for name in ["outside", "on-worker", "copy.1"] {
        let answer = nodes[2].call_agent(name, &message("direct")).await.expect("an answer");
        let by_id = post(&cluster, &format!("agents/{}/call", answer.agent), "direct").await;
        assert_eq!((&answer.body[..], by_id), (&b"direct"[..], (200, json!("direct"))));
    }

    // A member that never polls delays nobody.
    let silent = json!({ "name": "silent", "capabilities": ["x"], "slots": 1, "swarms": [SWARM] });
    assert_eq!(post(&cluster, "agents", silent.to_string()).await.0, 201);
    let (status, report) = post(&cluster, "swarms/team/broadcast?replies=true&first=6", "?").await;
    assert_eq!((status, &report["unanswered"][0]["name"]), (200, &json!("silent")), "{report}");
    assert_eq!(cli("swarm leave team silent").0, Some(0));

    for (path, body, status) in [
        ("swarms/unknown/broadcast", String::new(), 404),
        ("swarms/team/broadcast?namespace=other", String::new(), 404),
        ("swarms/team/broadcast?first=0", String::new(), 400),
        ("swarms/team/broadcast", "x".repeat((1 << 20) + 1), 413),
        ("swarms/team/join", json!({ "agents": ["silent", "nobody"] }).to_string(), 404),
        ("swarms/team/join", "{}".to_owned(), 400),
        ("agents/nobody/call", String::new(), 404),
    ] {
        let (got, problem) = post(&cluster, path, body).await;
        assert_eq!(got, status, "{path}: {problem}");
    }
    assert_eq!(cli("swarm broadcast unknown --input x").0, Some(3));
    let (status, problem) = post(&cluster, "swarms/unknown/call?deadline_ms=1", "x").await;
    assert_eq!(status, 404, "{problem}");
    assert!(cli("swarm broadcast team --input x --replies").1.contains("delivered to 6 of 6"));

    // An external leader loses its connection, and then a hosted leader loses its node.
    let (running, mut inputs) = external((&nodes[0], nodes[0].clone()), "first", "led").await;
    nodes[0].join_swarm("default", "led", &["on-worker"]).await.expect("joined");
    let mut leaders = nodes[1].watch_swarm_leader("default", "led").await.expect("a watch");
    let first = next_leader(&mut leaders).await;
    let answer = nodes[3].call_leader("led", &message("hello")).await.expect("an answer");
    assert_eq!((answer.agent, answer.token), (first.agent, Some(first.token)));
    assert!(first.name == "first" && inputs.recv().await.is_some());
    running.abort();
    let second = next_leader(&mut leaders).await;
    assert!(second.name == "on-worker" && second.token > first.token, "{second:?}");

    nodes[0].leave_swarm("default", "led", &["first"]).await.expect("left");
    nodes[0].join_swarm("default", "led", &["later"]).await.expect("joined");
    cluster.kill_node(3).expect("killed");
    let third = next_leader(&mut leaders).await;
    assert!(third.name == "later" && third.token > second.token, "{third:?}");
    let (code, printed) = cli("call --leader led --input hello");
    assert!(code == Some(0) && printed.contains(&format!("token {}", third.token)), "{printed}");
    let report = nodes[0].broadcast("led", &message("who?"), Gather::Nothing).await.expect("sent");
    assert_eq!((report.delivered, report.missing[0].name.as_str()), (1, "on-worker"));

    // A membership by command survives the restart of the agent's node.
    cluster.start_node(3).expect("restarted");
    until_async("the member returns", async || {
        let report = nodes[0].broadcast("led", &message("back?"), Gather::All).await.ok()?;
        (report.replies?.len() == 2).then_some(())
    })
    .await;
    let leader = nodes[3].swarm_leader("default", "led", Consistency::Linearizable).await;
    assert_eq!(leader.expect("a leader"), Some(third), "leadership does not move back");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_wait_for_what_does_not_exist_yet() {
    let cluster = TestCluster::of(1).await;
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let node = client(urls.clone(), &token);
    for (path, status) in [
        ("kv:watch?key=app/absent", 200),
        ("gossip:watch?prefix=absent/", 200),
        ("locks/app/absent?watch=true", 200),
        ("elections/app/absent?watch=true", 200),
        ("events?namespace=absent", 200),
        ("swarms/team/leader", 404),
        ("swarms/team/leader?watch=true", 200),
        ("swarms/a,b/leader?watch=true", 400),
    ] {
        let request = http().get(format!("{}/v1/{path}", urls[0])).bearer_auth(&token);
        assert_eq!(request.send().await.expect("a response").status(), status, "{path}");
    }

    let mut leaders = node.watch_swarm_leader("default", SWARM).await.expect("a watch");
    let line = ["swarm", "leader", SWARM, "--watch", "-o", "jsonl"];
    let settings = [("QUORATE_URL", urls[0].as_str()), ("QUORATE_TOKEN", &token)];
    let mut command = Program::start(&line, cluster.dir().join("watch.log"), &settings);
    let mut printed = command.json_lines();
    assert_eq!(leaders.next().await.expect("an open stream").expect("no error").leader, None);
    assert_eq!(printed(), json!({ "swarm": SWARM, "leader": null }));

    let (running, _inputs) = external((&node, node.clone()), "first", SWARM).await;
    assert_eq!(next_leader(&mut leaders).await.name, "first");
    assert_eq!(printed()["leader"]["name"], "first");
    running.abort();
}
