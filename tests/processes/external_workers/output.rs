//! A worker's progress, output and stack traces, as the CLI shows them, through a worker node and
//! across a change of leader. The conformance suite in `host/clients` tests the libraries' side.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Client, OutputEvent, TaskOutput};
use quorate_types::http::{Registered, Registration};
use quorate_types::progress::Progress;
use quorate_types::view::LeaseView;
use quorate_types::{GroupId, Payload, TaskSpec, TaskState, Timeouts};
use tokio::time::timeout;

use crate::harness::{Program, TIMEOUT, TestCluster, client, quorate, until, until_async, worker};

const FAILURE: &str = "KeyError: 'name'\n  File \"app.py\", line 7, in write\n    user['name']";

async fn lease(client: &Client, agent: Registered) -> LeaseView {
    let take = async || {
        let wait = Duration::from_secs(5);
        client.take(agent.id, agent.incarnation, &[], 1, wait).await.ok()?.pop()
    };
    until_async("a lease", take).await.lease
}

/// A new leader refuses the chunk until it has applied the lease.
async fn write(client: &Client, lease: &LeaseView, offset: u64, text: &'static str) {
    let write =
        async || client.write_output(lease.task, lease.token, offset, text.into()).await.ok();
    until_async("the chunk is accepted", write).await;
}

async fn next(output: &mut TaskOutput) -> OutputEvent {
    timeout(TIMEOUT, output.next()).await.expect("in time").expect("an event").expect("no error")
}

async fn next_chunk(output: &mut TaskOutput) -> (u32, u64, Bytes) {
    let event = next(output).await;
    let OutputEvent::Chunk { attempt, offset, data } = event else { panic!("{event:?}") };
    (attempt, offset, data)
}

#[tokio::test(flavor = "multi_thread")]
async fn output_is_followed_across_a_retry_and_a_change_of_leader() {
    let cluster = TestCluster::with_workers(2, &[worker(&[], Vec::new())]).await;
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let (server, edge) = (client(urls[..1].to_vec(), &token), client(urls[2..].to_vec(), &token));
    let agent = server.register_worker(&Registration::new("w", ["write"], 1)).await;
    let agent = agent.expect("registered");
    let timeouts = Timeouts { heartbeat_ms: Some(600_000), ..Timeouts::default() };
    let spec = TaskSpec { capabilities: vec!["write".into()], timeouts, ..TaskSpec::default() };
    let id = server.submit(spec).await.expect("submitted").id;
    let mut output = edge.follow(id).await.expect("a stream").with_restarts();

    let first = lease(&server, agent).await;
    write(&edge, &first, 0, "draft").await;
    assert_eq!(next_chunk(&mut output).await, (1, 0, "draft".into()));
    let progress = Progress { done_ppm: 400_000, note: "chapter 2".to_owned() };
    edge.report_progress(id, first.token, &progress).await.expect("reported");
    for url in &urls {
        let shown = quorate(&format!("task progress {id}"), std::slice::from_ref(url), &token);
        assert_eq!(shown, (Some(0), "40 % chapter 2\n".to_owned()), "{url}");
    }
    let (log, variables) =
        (cluster.dir().join("watch.log"), [("QUORATE_URL", &*urls[0]), ("QUORATE_TOKEN", &*token)]);
    let mut watch = Program::start(&["task", "watch", &id.to_string()], log.clone(), &variables);
    let shows_progress = |text: &String| text.contains(&format!("{id} 40 % chapter 2\n"));
    until("`task watch` shows it", || std::fs::read_to_string(&log).ok().filter(shows_progress));

    server.fail(id, first.token, FAILURE, true).await.expect("failed");
    let second = lease(&server, agent).await;
    write(&server, &second, 0, "one ").await;
    assert_eq!(next_chunk(&mut output).await, (2, 0, "one ".into()));
    let move_leader = async || server.move_leader(GroupId::SYSTEM, None).await.ok();
    until_async("another leader", move_leader).await;
    write(&server, &second, 4, "two ").await;
    assert_eq!(next_chunk(&mut output).await, (2, 4, "two ".into()));
    let result = Payload::Inline("one two three".into());
    server.complete(id, second.token, result).await.expect("completed");
    assert_eq!(next_chunk(&mut output).await, (2, 8, "three".into()));
    assert!(
        matches!(next(&mut output).await, OutputEvent::End(task) if task.state == TaskState::Completed)
    );
    assert!(watch.end().success());

    let run = |verb: &str| quorate(&format!("task {verb} {id}"), &urls[..1], &token);
    assert_eq!(run("output"), (Some(0), "one two three".to_owned()));
    assert_eq!(run("watch"), (Some(0), format!("{id} completed one two three\n")));
    let (_code, why) = run("why");
    assert!(why.contains("failed: KeyError: 'name'\n"), "{why}");
    assert!(
        why.contains("\n  |   File \"app.py\", line 7, in write\n  |     user['name']\n"),
        "{why}"
    );
}
