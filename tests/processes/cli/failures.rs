//! The commands that wait for a task, while that task fails. The tests are the worker, over plain HTTP.

use serde_json::{Value, json};

use super::pauses::lease;
use super::sessions::await_text;
use super::shared::Shell;

const OUTAGE: &str = "ConnectionError: the bank is down";

/// An attempt at the next task of the `chat` worker.
struct Attempt<'a> {
    shell: &'a Shell,
    path: String,
    token: Value,
}

impl<'a> Attempt<'a> {
    fn begin(shell: &'a Shell) -> Self {
        let (path, token) = lease(shell, json!({ "version": "v1", "failing": [] }));
        Self { shell, path, token }
    }

    fn task(&self) -> &str {
        self.path.trim_start_matches("/v1/tasks/")
    }

    fn report(&self, verb: &str, mut body: Value) {
        body["token"] = self.token.clone();
        self.shell.post(&format!("{}/{verb}", self.path), &body);
    }

    fn fail_step(&self, tries: u32) {
        let note = json!({ "name": format!("$failed/{tries}/charge"), "value": OUTAGE });
        self.report("journal", json!({ "entries": [note] }));
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn waiting_command_prints_a_failing_step_and_a_pause_once() {
    let shell = Shell::open("failing-steps");
    let waiting =
        shell.start("exec quorate task submit -c chat -i '' --heartbeat-timeout 10m --wait");
    let attempt = Attempt::begin(&shell);
    let task = attempt.task();

    attempt.fail_step(1);
    await_text(&waiting, "err", &format!("{task} is failing at step `charge`, 1 try: {OUTAGE}"));

    attempt.fail_step(2);
    for command in ["watch", "output", "events"] {
        let timed_out = shell.run(&format!("quorate task {command} {task} --timeout 3s")).is(6);
        timed_out.says(&format!(
            "error: timed out after 3s: {task} is failing at step `charge`, 2 tries: {OUTAGE}"
        ));
    }

    attempt.report("pause", json!({ "reason": "it has failed for ten minutes" }));
    await_text(&waiting, "err", &format!("{task} is paused: it has failed for ten minutes"));
    await_text(&waiting, "err", &format!("quorate task retry {task}\n"));

    shell.run(&format!("quorate task cancel {task} --grace 0")).is(0);
    let ended = waiting.end().is(1);
    assert_eq!(ended.err.matches("is failing").count(), 1, "{ended:?}");
    assert_eq!(ended.err.matches("is paused").count(), 1, "{ended:?}");
}

#[test]
fn failure_of_a_child_or_of_an_earlier_turn_is_printed_too() {
    let shell = Shell::open("failing-children");
    let turn = shell.run("quorate session send chat ann --heartbeat-timeout 10m").is(0).word();
    let child = json!({ "capabilities": ["chat"], "timeouts": { "heartbeat_ms": 600_000 } });
    let spawn = json!({
        "entries": [{ "name": "pay", "child": child }],
        "suspend": { "on": ["pay"] },
    });
    Attempt::begin(&shell).report("journal", spawn);

    let child = Attempt::begin(&shell);
    child.fail_step(1);

    let failure = format!("{} is failing at step `charge`", child.task());
    for command in [&format!("task watch {turn}"), "session send chat ann -i '' --wait"] {
        await_text(&shell.start(&format!("exec quorate {command}")), "err", &failure);
    }
}

#[test]
fn why_names_the_ways_forward_of_a_paused_run() {
    let shell = Shell::open("ways-forward");
    for until_retry in [false, true] {
        let task = shell.run("quorate task submit -c chat --heartbeat-timeout 10m").is(0).word();
        let pause = json!({ "reason": "it cannot go on", "until_retry": until_retry });
        Attempt::begin(&shell).report("pause", pause);

        let why = shell
            .run(&format!("quorate task why {task}"))
            .is(0)
            .prints(&format!("quorate task retry {task}\n"))
            .prints(&format!("quorate task retry {task} --from NAME\n"))
            .prints(&format!("quorate task cancel {task}\n"));
        assert_eq!(why.out.contains("deploy a fix"), !until_retry, "{why:?}");
        assert_eq!(why.out.contains("resumed by: only"), until_retry, "{why:?}");

        shell.run(&format!("quorate task cancel {task} --grace 0")).is(0);
    }
}

#[test]
fn output_that_starts_over_is_an_error_unless_restarts_are_wanted() {
    let shell = Shell::open("restarts");
    let task = shell.run("quorate task submit -c chat --heartbeat-timeout 10m").is(0).word();
    let first = Attempt::begin(&shell);
    first.report("output", json!({ "offset": 0, "chunk": "1 2 " }));

    let plain = shell.start(&format!("exec quorate task output {task}"));
    let restarting = shell.start(&format!("exec quorate task output {task} --restarts"));
    await_text(&plain, "out", "1 2 ");
    await_text(&restarting, "out", "1 2 ");
    first.report("fail", json!({ "reason": OUTAGE }));
    Attempt::begin(&shell).report("complete", json!({ "result": "1 2 3" }));

    assert_eq!(plain.end().is(4).says("starts over in attempt 2").out, "1 2 ");
    assert_eq!(restarting.end().is(0).out, "1 2 1 2 3");
}

#[test]
fn deadline_of_zero_or_of_a_small_number_is_refused() {
    let shell = Shell::open("deadlines");
    shell.write("task.json", r#"{"capabilities": ["chat"], "deadline": 0}"#);

    for flags in ["--deadline 0", "--deadline 0s", "--deadline 30", "--deadline false"] {
        shell.run(&format!("quorate task submit -c chat {flags}")).is(2).says("--deadline");
        shell.run(&format!("quorate session send chat ann {flags}")).is(2).says("--deadline");
    }
    shell.run("quorate task submit --spec task.json").is(2).says("deadline");

    assert_eq!(shell.run("quorate task ls -o json").is(0).json()["tasks"], json!([]));
}
