//! External workers on real clusters: the manual's curl sessions, and the Rust client.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_client::{CallRequest, Client, StreamSession};
use quorate_types::http::{CallReport, Exchange, Registered, Registration, TaskReport};
use quorate_types::problem::ProblemKind;
use quorate_types::worker::WorkerCall;
use quorate_types::{Payload, TaskSpec, TaskState};
use tokio::task::JoinSet;

use crate::harness::{Program, QUORATE, TIMEOUT, TestCluster, client, until_async, worker};
use crate::mounts::has_programs;

/// The first shell block under a heading.
fn block<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_before, section) = page.split_once(&format!("# {heading}\n")).expect("the heading");
    let (_text, block) = section.split_once("```sh\n").expect("a shell block");
    block.split_once("```").expect("its end").0
}

#[test]
fn curl_worker_of_the_manual_answers_a_call_made_at_another_node() {
    if !has_programs(&["curl", "jq"]) {
        return;
    }

    let home = tempfile::tempdir().expect("a temporary directory");
    let home_path = home.path().to_str().expect("a UTF-8 path");
    let binaries = std::path::Path::new(QUORATE).parent().expect("a directory");
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").expect("a PATH"));
    let environment = [
        ("HOME", home_path),
        ("XDG_STATE_HOME", home_path),
        ("QUORATE_CONTEXT", ""),
        ("TMPDIR", home_path),
        ("PATH", &path),
    ];
    let mut dev = Program::start(&["dev", "-o", "json"], home.path().join("dev.log"), &environment);
    dev.first_json();
    let run = |page, heading, check| {
        let login = block(include_str!("../../../docs/reference/api.md"), "Authentication");
        let script = format!("{{\n{login}}} >/dev/null\n{}{check}", block(page, heading));
        let mut shell = Command::new("sh");
        let output = shell.args(["-ec", &script]).env_clear().envs(environment).output();
        let output = output.expect("sh starts");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8 output")
    };
    let calls = include_str!("../../../docs/guides/calls.md");
    assert_eq!(run(calls, "External workers", r#"test "$URL" != "$OTHER""#), "hello world");
    let receipts = run(include_str!("../../../docs/reference/worker-protocol.md"), "Exchange", "");
    assert_eq!(receipts.trim(), r#"[{"accepted":true},{"accepted":true}]"#);
    let streamed = run(include_str!("../../../docs/guides/tasks.md"), "Reporting with curl", "");
    assert_eq!(streamed, "50 % page 1 of 2\npage 1\npage 2\n");
    dev.signal("INT");
    assert!(dev.end().success());
}

fn patient(capability: &str, body: impl Into<String>) -> CallRequest {
    CallRequest { deadline: TIMEOUT, ..CallRequest::new(capability, body.into()) }
}

async fn register(client: &Client, name: &str, capability: &str, slots: u32) -> Registered {
    let worker = Registration { calls: true, ..Registration::new(name, [capability], slots) };
    client.register_worker(&worker).await.expect("registered")
}

async fn next_call(client: &Client, agent: Registered) -> WorkerCall {
    let poll = Exchange::new(agent.incarnation, 1, 1_000);
    until_async("a call", async || {
        client.exchange(agent.id, &poll).await.expect("work").calls.pop()
    })
    .await
}

/// Echoes tasks and calls until it is aborted.
async fn echo(session: StreamSession, agent: Registered) {
    let mut next = Exchange::new(agent.incarnation, 16, 5_000);
    loop {
        let work = session.exchange(agent.id, &next).await.expect("work");
        assert!(work.replies.iter().all(|receipt| receipt.accepted), "{:?}", work.replies);
        let (tasks, calls) = (work.leases.into_iter(), work.calls.into_iter());
        next.results = tasks.map(|one| TaskReport::new(&one.lease, Ok(one.spec.input))).collect();
        next.replies = calls.map(|call| CallReport::new(call.id, Ok(call.input))).collect();
    }
}

/// Node 3 is a worker node, and the others are servers.
#[tokio::test(flavor = "multi_thread")]
async fn workers_register_poll_and_reply_at_any_node() {
    let cluster = TestCluster::with_workers(3, &[worker(&[], Vec::new())]).await;
    let at: Vec<_> = cluster.urls().into_iter().map(|url| client([url], cluster.token())).collect();

    // The worker node takes each of the four parts once.
    for turn in 0..4 {
        let [home, polled, replied, caller] = [0, 1, 2, 3].map(|part| &at[(turn + part) % 4]);
        let capability = format!("manual-{turn}");
        let agent = register(home, &capability, &capability, 1).await;
        let answer = async {
            let call = next_call(polled, agent).await;
            assert_eq!(call.input, Payload::Inline("ping".into()));
            let pong = || Ok(Payload::Inline(vec![0xff; 1 << 20].into()));
            replied.reply(call.id, pong()).await.expect("accepted");
            let again = polled.reply(call.id, pong()).await.expect_err("a repeated reply");
            assert_eq!(again.kind(), Some(ProblemKind::Conflict));
        };
        let request = patient(&capability, "ping");
        let (reply, ()) = tokio::join!(caller.call(&request), answer);
        let reply = reply.expect("a reply");
        assert_eq!((reply.agent, reply.body.len()), (agent.id, 1 << 20));
    }

    // A caller that gives up cancels its call, and the worker's poll at another node says so.
    let agent = register(&at[0], "slow", "slow", 1).await;
    let (session, request) =
        (at[3].connect_stream().await.expect("connected"), patient("slow", ""));
    let call = tokio::select! {
        ended = session.call(&request) => panic!("{ended:?}"),
        call = next_call(&at[1], agent) => call,
    };
    let mut watch = Exchange::new(agent.incarnation, 1, 1_000);
    watch.running = vec![call.id];
    let cancelled = async || at[2].exchange(agent.id, &watch).await.expect("work").cancelled.pop();
    assert_eq!(until_async("the cancellation", cancelled).await, call.id);
    let late = at[1].reply(call.id, Ok(Payload::default())).await.expect_err("a late reply");
    assert_eq!(late.kind(), Some(ProblemKind::Conflict));

    // Calls and tasks are pipelined. One worker shares its stream with the caller, and one is dead.
    let mut workers = JoinSet::new();
    let mut live = BTreeSet::new();
    for (name, home, polled) in
        [("a", 3, session.clone()), ("b", 0, at[1].connect_stream().await.expect("connected"))]
    {
        let queues = BTreeSet::from(["served".to_owned()]);
        let worker =
            Registration { calls: true, queues, ..Registration::new(name, ["mirror"], 16) };
        let agent = at[home].register_worker(&worker).await.expect("registered");
        live.insert(agent.id);
        workers.spawn(echo(polled, agent));
    }
    register(&at[2], "dead", "mirror", 16).await;
    let spec = |queue: &str, input: String| TaskSpec {
        queue: queue.to_owned(),
        capabilities: vec!["mirror".to_owned()],
        input: Payload::Inline(input.into()),
        ..TaskSpec::default()
    };
    let unserved = at[0].submit(spec("other", String::new())).await.expect("submitted").id;
    let specs = (0..100).map(|n| spec("served", n.to_string())).collect();
    let tasks = session.submit(specs).await.expect("submitted");
    let mut calls = JoinSet::new();
    for n in 0..500 {
        let session = session.clone();
        calls.spawn(async move {
            let reply = session.call(&patient("mirror", n.to_string())).await.expect("a reply");
            assert_eq!(reply.body, n.to_string());
            reply.agent
        });
    }
    assert_eq!(calls.join_all().await.into_iter().collect::<BTreeSet<_>>(), live);
    for (n, task) in tasks.into_iter().enumerate() {
        let done = at[0].wait(task.expect("accepted").id).await.expect("finished");
        assert_eq!(done.result, Some(Payload::Inline(n.to_string().into())));
    }
    let stopped = workers.try_join_next();
    assert!(stopped.is_none(), "a worker has stopped: {stopped:?}");
    let task = at[0].task(unserved, Default::default()).await.expect("the task").task;
    assert_eq!((task.state, task.attempts), (TaskState::Queued, 0));
}
