//! Commands for sessions and events. The tests are the worker, over plain HTTP.

use serde_json::{Value, json};

use super::shared::{Job, Shell};
use crate::harness::until;

struct Attempt<'a> {
    shell: &'a Shell,
    lease: Value,
}

impl<'a> Attempt<'a> {
    /// Registers a new incarnation of the `chat` worker, and takes its first task.
    fn begin(shell: &'a Shell) -> Self {
        let worker = json!({ "name": "w", "capabilities": ["chat"], "slots": 1 });
        let agent = shell.post(&format!("/v1/agents?namespace={}", shell.namespace), &worker);

        let path = format!("/v1/agents/{}/leases", agent["id"]);
        let poll = json!({ "incarnation": agent["incarnation"], "wait_ms": 1000 });
        let lease =
            until("a lease", || shell.post(&path, &poll).pointer("/leases/0/lease").cloned());
        Self { shell, lease }
    }

    fn report(&self, verb: &str, mut body: Value) {
        let task = self.lease["task"].as_str().expect("an id");
        body["token"] = self.lease["token"].clone();
        self.shell.post(&format!("/v1/tasks/{task}/{verb}"), &body);
    }
}

pub(super) fn await_text(job: &Job, stream: &str, text: &str) {
    until(text, || job.printed(stream).contains(text).then_some(()));
}

#[test]
fn turn_is_watched_through_a_drop_and_a_wait() {
    let shell = Shell::open("conversations");
    let run = |command: &str| shell.run(&format!("quorate {command}"));
    let watch = shell.start("exec quorate session watch chat ann");
    await_text(&watch, "err", "waiting for its first message");

    let turn = run("session send chat ann -i hello --heartbeat-timeout 10m").is(0).word();
    let attempt = Attempt::begin(&shell);
    attempt.report("events", json!({ "events": [{ "seq": 1, "data": "lost", "in_step": true }] }));
    await_text(&watch, "out", &format!("{turn} data lost\n"));
    attempt.report("events", json!({ "drops": [{ "seq": 2, "ranges": [[1, 1]] }] }));
    attempt.report("progress", json!({ "done_ppm": 500_000, "note": "asking" }));
    attempt.report("output", json!({ "offset": 0, "chunk": "draft" }));
    let suspension = json!({
        "entries": [{ "name": "approve", "signal": true }],
        "events": [{ "seq": 3, "data": "two\nlines" }],
        "suspend": { "on": ["approve"] },
    });
    attempt.report("journal", suspension);

    let printed = watch.printed("out");
    let (lost, _rest) = printed.split_once(' ').expect("an offset");
    await_text(&watch, "out", &format!("drop {lost}-"));
    let kept = run(&format!("task events {turn} --no-follow")).is(0).word();
    let (offset, rest) = kept.split_once(' ').expect("an offset");
    assert!(rest.starts_with(&format!(r"{turn} data two\nlines")), "{kept}");

    run("session get chat ann").is(0).prints("approve").prints(&format!("turn {turn}"));
    run(&format!("task get {turn}")).is(0).prints("  chat ann\n");
    run(&format!("task progress {turn}")).is(0).prints("50 % asking");
    let states = shell.start(&format!("exec quorate task watch {turn}"));
    let output = shell.start(&format!("exec quorate task output {turn} --restarts"));
    let events = shell.start(&format!("exec quorate task events {turn} --after {offset} -o json"));
    await_text(&states, "err", "50 % asking");
    await_text(&output, "out", "draft");

    let later = run("session send chat ann -i later --delay 1h").is(0).word();
    run(&format!("session signal chat ann approve -i yes --turn {later}")).is(4);
    run("session signal chat ann approve -i yes").is(0).prints(&turn);
    run(&format!("task journal {turn}")).is(0).prints("yes");
    Attempt::begin(&shell).report("complete", json!({ "result": "done" }));
    run("session signal chat ann approve -i yes").is(4).says("next: quorate session get chat ann");

    let resumed = events.end().is(0).prints(r#""state":"completed""#);
    assert!(!resumed.out.contains("lines"), "{resumed:?}");
    assert_eq!(states.end().is(0).err.matches("asking").count(), 1);
    output.end().is(0).prints("done");
    await_text(&watch, "out", &format!("{turn} end completed\n"));
}

#[test]
fn state_is_shown_and_printed_whole() {
    let shell = Shell::open("memories");
    let run = |command: &str| shell.run(&format!("quorate {command}"));
    let long = "line\n".repeat(20_000);
    shell.write("long", &long);
    let stored = run("blob put long -o json").is(0).json();

    let send = shell.start("exec quorate session send chat 'a/b c' -f long --wait");
    let state = json!({ "count": "7", "notes": { "blob": stored["sha256"], "size": long.len() } });
    Attempt::begin(&shell).report("complete", json!({ "result": "noted", "state": state }));
    send.end().is(0).prints("completed noted");

    let get = |flags: &str| run(&format!("session get chat 'a/b c' {flags}"));
    get("").is(0).prints("state count").prints("1 ended, 0 unfinished");
    assert_eq!(get("-o json").is(0).json()["state"]["count"]["text"], "7");
    assert_eq!(get("--key count -o json").is(0).json()["value"]["text"], "7");
    assert_eq!(get("--key notes").is(0).out, long);
    get("--key absent").is(3);
    get("-n other").is(3);

    run("session watch chat 'a/b c' --no-follow").is(0).prints("end completed");
    run("session watch chat 'a/b c' --after 9000000000000000").is(3);
    run("session watch chat absent --no-follow").is(3);
}

#[test]
fn sessions_are_listed_configured_and_removed() {
    let shell = Shell::open("lines");
    let run = |command: &str| shell.run(&format!("quorate session {command}"));
    let settings = |command: &str| {
        let session = run(&format!("{command} -o json")).is(0).json();
        json!([session["idle_ms"], session["events_ms"]])
    };

    let send = "send chat a -i hi --key once --idle-expiry 1h --event-retention 1m";
    let turn = run(send).is(0).word();
    run(send).is(0).says("no new task").prints(&turn);
    assert_eq!(settings("get chat a"), json!([3_600_000, 60_000]));
    assert_eq!(settings("set chat a --idle-expiry 0"), json!([null, 60_000]));
    assert_eq!(settings("set chat a --event-retention 0"), json!([null, 0]));
    run("set chat a").is(2);
    run("set chat absent --idle-expiry 1h").is(3);
    run("send chat '' -i hi").is(2);

    shell.write("turn.json", r#"{"session": "b", "session_settings": {"idle_ms": 90000}}"#);
    run("send mail c --spec turn.json").is(2);
    run("send mail b --spec turn.json --event-retention 5s").is(0);
    assert_eq!(settings("get mail b"), json!([90_000, 5_000]));

    run("ls --limit 1").is(0).prints(&turn).says("more: --cursor");
    let cursor = run("ls --limit 1 -o json").is(0).json()["cursor"].take();
    assert_eq!(run(&format!("ls --cursor {cursor} -o jsonl")).is(0).json()["name"], "b");
    assert_eq!(run("ls -c chat -o jsonl").is(0).json()["name"], "a");

    run("rm chat a").is(4).says("next: quorate session rm --force chat a -n lines");
    shell.run(&format!("quorate task events {turn} -n other")).is(3);
    run("rm --force chat a").is(0);
    run("get chat a").is(3);
    shell.run(&format!("quorate task get {turn}")).is(3);
}
