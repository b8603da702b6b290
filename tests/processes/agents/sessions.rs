//! Hosted agents that run the turns of sessions and emit events.

use std::process::Command;

use quorate_node::builtin::testing::SESSION_PROBE;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::task_event::{TaskEvent, TaskEventKind};
use quorate_types::{Payload, TaskId, TaskState};
use serde_json::{Value, json};

use super::workflows::paused;
use crate::harness::{
    QUORATE, TestCluster, assert_mentions, finished, http, leader_index, read_task, until_async,
    worker, write_file,
};

fn deploy(cluster: &TestCluster, flags: &str) {
    let file = write_file(cluster.dir(), "probe.wasm", SESSION_PROBE);
    cluster.run(&format!("agent deploy {file} {flags}"));
}

async fn on_server() -> TestCluster {
    let cluster = TestCluster::of(1).await;
    deploy(&cluster, "--grant journal,blobs,clock,keys,output");
    cluster
}

async fn on_restricted_worker() -> TestCluster {
    let cluster = TestCluster::with_workers(1, &[worker(&[("zone", "edge")], Vec::new())]).await;
    cluster.run("member restrict 2 --namespace default");
    deploy(&cluster, "--on zone=edge");
    cluster
}

pub(super) async fn submit(cluster: &TestCluster, session: Option<&str>, script: &str) -> TaskId {
    let body = json!({ "capabilities": ["chat"], "session": session, "input": script });
    let request = http().post(format!("{}/v1/tasks", cluster.urls()[0]));
    let response = request.bearer_auth(cluster.token()).body(body.to_string()).send().await;

    let text = response.expect("a response").text().await.expect("a body");
    let answer: Value = serde_json::from_str(&text).expect("JSON");
    answer["id"].as_str().expect(&text).parse().expect("an id")
}

async fn answers(cluster: &TestCluster, task: TaskId) -> String {
    let task = finished(&cluster.client, task).await;
    let Some(Payload::Inline(result)) = &task.result else { panic!("{task:?}") };
    String::from_utf8_lossy(result).into_owned()
}

pub(super) async fn turn(cluster: &TestCluster, session: &str, script: &str) -> String {
    answers(cluster, submit(cluster, Some(session), script).await).await
}

/// A reader of a task's events, which resumes at its last offset and applies drops.
struct Reader {
    task: TaskId,
    node: usize,
    after: u64,
    kept: Vec<TaskEvent>,
}

impl Reader {
    const fn of(task: TaskId) -> Self {
        Self { task, node: 0, after: 0, kept: Vec::new() }
    }

    async fn read(&mut self, cluster: &TestCluster) -> Vec<String> {
        let path = format!("/v1/tasks/{}/events?follow=false&after={}", self.task, self.after);
        let request = http().get(cluster.urls()[self.node].clone() + &path);
        let response = request.bearer_auth(cluster.token()).send().await.expect("a response");
        let text = response.text().await.expect("a body");

        for data in text.lines().filter_map(|line| line.strip_prefix("data:")) {
            let event: TaskEvent = serde_json::from_str(data).expect(data);
            self.after = event.offset;
            self.kept.retain(|kept| !event.drops(kept.offset));
            if event.kind == TaskEventKind::Data {
                self.kept.push(event);
            }
        }
        self.kept.iter().map(|event| String::from_utf8_lossy(event.bytes()).into()).collect()
    }

    async fn await_events(&mut self, cluster: &TestCluster, expected: &[&str]) {
        let what = format!("the events {expected:?}");
        until_async(&what, async || (self.read(cluster).await == expected).then_some(())).await;
    }
}

/// Ends the probe's command `await KEY`.
fn release(cluster: &TestCluster, key: &str) {
    cluster.run(&format!("kv put agent.session-probe/{key} yes"));
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_keep_their_state_when_their_agent_is_upgraded() {
    let cluster = on_server().await;
    for name in ["ann", "bob"] {
        let script = format!("version; get log; append log {name}; append draft x; get log");
        assert_eq!(turn(&cluster, name, &script).await, format!("edition-1; none; {name}"));
    }

    let mut second = SESSION_PROBE.to_vec();
    let at = second.windows(9).position(|bytes| bytes == b"edition-1").expect("the version");
    second[at..at + 9].copy_from_slice(b"edition-2");
    cluster.run(&format!("agent apply {}", write_file(cluster.dir(), "second.wasm", &second)));

    for name in ["ann", "bob"] {
        let got =
            turn(&cluster, name, "version; name; append log !; keys; delete draft; keys").await;
        assert_eq!(got, format!("edition-2; {name}; draft,log; log"));
        assert_eq!(turn(&cluster, name, "get log; get draft").await, format!("{name}!; none"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn send_to_a_name_that_no_url_can_address_is_refused() {
    let cluster = on_server().await;
    let task = submit(&cluster, None, "send hello /. 0 append log hello").await;

    let error = async || read_task(&cluster.client, task).await.error;
    assert_mentions(&until_async("the refusal", error).await, &["use another name"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_and_progress_outlast_a_wait_and_are_not_repeated() {
    let cluster = on_restricted_worker().await;
    let script = "emit a; append log x; step model emit b, progress halfway; emit c; signal go; \
                  emit d; sleep nap; emit e";
    let task = submit(&cluster, Some("ann"), script).await;
    until_async("the wait", async || {
        cluster.client.task_with_workflow(task, Linearizable).await.ok()?.waiting
    })
    .await;

    let mut reader = Reader::of(task);
    assert_eq!(reader.read(&cluster).await, ["a", "b", "c"]);
    cluster.exits(&format!("task progress {task}"), 0, &["halfway"]);

    cluster.run(&format!("task signal {task} go --input yes"));
    assert_eq!(turn(&cluster, "ann", "get log").await, "x");
    assert_eq!(read_task(&cluster.client, task).await.attempts, 3);
    assert_eq!(reader.read(&cluster).await, ["a", "b", "c", "d", "e"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn resumed_task_shows_its_progress_from_before_the_wait() {
    for cluster in [on_server().await, on_restricted_worker().await] {
        let script = "step model progress halfway; signal go; emit resumed; await end";
        let task = submit(&cluster, None, script).await;
        until_async("the wait", async || {
            cluster.client.task_with_workflow(task, Linearizable).await.ok()?.waiting
        })
        .await;

        cluster.run(&format!("task signal {task} go --input yes"));
        Reader::of(task).await_events(&cluster, &["resumed"]).await;
        cluster.exits(&format!("task progress {task}"), 0, &["halfway"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn live_events_of_a_failed_try_or_step_are_dropped() {
    let cluster = on_restricted_worker().await;
    let script = "emit a; step model emit b, await one, drop, emit c, await two, fail; emit d; \
                  await three; name";
    let task = submit(&cluster, None, script).await;

    let mut reader = Reader::of(task);
    for (last, key) in [("b", "one"), ("c", "two"), ("d", "three")] {
        reader.await_events(&cluster, &["a", last]).await;
        release(&cluster, key);
    }

    assert_eq!(answers(&cluster, task).await, "none");
    assert_eq!(Reader::of(task).read(&cluster).await, ["a", "d"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn event_before_a_step_outlasts_a_cancel_and_a_final_failure() {
    let cluster = on_server().await;

    let cancelled = submit(&cluster, Some("ann"), "emit hi; step model emit a, await never").await;
    Reader::of(cancelled).await_events(&cluster, &["hi", "a"]).await;
    cluster.run(&format!("task cancel {cancelled} --grace 0"));
    assert_eq!(finished(&cluster.client, cancelled).await.state, TaskState::Cancelled);
    assert_eq!(Reader::of(cancelled).read(&cluster).await, ["hi"]);

    for script in ["emit hi; begin model; emit a; fail", "emit hi; fail"] {
        let failed = submit(&cluster, Some("bob"), script).await;
        assert_eq!(finished(&cluster.client, failed).await.state, TaskState::DeadLetter);
        assert_eq!(Reader::of(failed).read(&cluster).await, ["hi"], "{script}");

        cluster.run(&format!("task retry {failed}"));
        assert_eq!(finished(&cluster.client, failed).await.attempts, 2);
        assert_eq!(Reader::of(failed).read(&cluster).await, ["hi"], "{script}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_gets_the_live_events_again() {
    let mut cluster = TestCluster::with_workers(3, &[worker(&[], Vec::new())]).await;
    deploy(&cluster, "--on role=worker");
    let task = submit(&cluster, None, "step a emit lost, fail; step b emit live, await go").await;
    Reader::of(task).await_events(&cluster, &["live"]).await;

    let leader = leader_index(&cluster.client).await;
    cluster.kill_node(leader).expect("killed");
    let mut reader = Reader { node: (leader + 1) % 3, ..Reader::of(task) };
    reader.await_events(&cluster, &["live"]).await;

    release(&cluster, "go");
    answers(&cluster, task).await;
    assert_eq!(reader.read(&cluster).await, ["live"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_sends_each_message_once_and_a_delay_blocks_no_turn() {
    let cluster = on_restricted_worker().await;
    let script = "send later bob 3600000 append log 3; send now bob 0 append log 1; sleep nap";
    turn(&cluster, "ann", script).await;
    assert_eq!(turn(&cluster, "bob", "get log").await, "1");

    turn(&cluster, "bob", "send soon bob 50 append log 2").await;
    until_async("the delayed turn", async || {
        (turn(&cluster, "bob", "get log").await == "12").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_and_events_may_exceed_one_request() {
    let cluster = on_restricted_worker().await;
    let keys: Vec<String> = (10..40).map(|nth| format!("k{nth}")).collect();
    let fills: String = keys.iter().map(|key| format!("fill {key} 60000; ")).collect();
    let script =
        fills + "fill large 300000; flood 9 60000; step a flood 17 60000; sleep nap; flood 4 60000";

    let task = submit(&cluster, Some("ann"), &script).await;
    answers(&cluster, task).await;
    assert_eq!(Reader::of(task).read(&cluster).await.len(), 30);

    let got = turn(&cluster, "ann", "size large; size k10; size k39; keys").await;
    assert_eq!(got, format!("300000; 60000; 60000; {},large", keys.join(",")));
}

#[tokio::test(flavor = "multi_thread")]
async fn misuse_pauses_its_turn_and_changes_nothing() {
    let cluster = on_server().await;
    let too_many_keys = Vec::from_iter((0..4097).map(|nth| format!("fill {nth} 1"))).join("; ");
    for (session, script, reason) in [
        (None, "get log", "only a turn has state"),
        (Some("ann"), "append log x; fail", "unknown command"),
    ] {
        let task = finished(&cluster.client, submit(&cluster, session, script).await).await;
        assert_eq!((task.state, task.attempts), (TaskState::DeadLetter, 1), "{reason}");
        assert_mentions(&task.error.expect(reason), &[reason]);
    }

    for (script, reason) in [
        ("begin a; append log x", "in the step `a`"),
        ("begin a; send m ann 0 keys", "in the step `a`"),
        ("append log x; begin a; emit b", "`a` has not ended"),
        ("begin a; flood 18 60000", "split the step"),
        ("flood 1 70000", "an event has 70000 bytes"),
        ("drop", "only a running step"),
        ("fill  1", "must not be empty"),
        ("send m  0 keys", "must not be empty"),
        (&too_many_keys, "4096"),
    ] {
        let task = submit(&cluster, Some("ann"), script).await;
        assert_mentions(&paused(&cluster, task).await, &[reason]);
        cluster.run(&format!("task cancel {task} --grace 0"));
    }
    assert_eq!(turn(&cluster, "ann", "keys").await, "");

    let call = quorate_client::CallRequest::new("chat", "emit a");
    let refusal = cluster.client.call(&call).await.expect_err("a call has no events");
    assert_mentions(&refusal.to_string(), &["submit a task"]);
}

#[test]
fn local_run_shows_the_effects_of_a_first_turn() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = write_file(dir.path(), "probe.wasm", SESSION_PROBE);
    let script = "name; append log hi; get log; emit token; send m bob 0 hello";

    let mut run = Command::new(QUORATE.as_str());
    run.args(["plugin", "run", &file, "--session", "ann", "--input", script]);
    let output = run.env("XDG_CACHE_HOME", dir.path()).output().expect("a run");

    let lines = ["emitted token", "would send to chat/bob: hello", "set `log` to hi"];
    assert_mentions(&String::from_utf8_lossy(&output.stderr), &lines);
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), "ann; hi");
}
