//! Commands for workflows: signals, trees, journals, graphs and cancels.

use quorate_client::{Job, Worker};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::shared::Shell;
use crate::harness::until;

/// Runs a worker on its own thread, until the result is dropped.
fn start_worker(shell: &Shell) -> oneshot::Sender<()> {
    let worker = Worker::new(shell.client())
        .namespace(shell.namespace)
        .task("double", |job: Job| async move { Ok(job.text()?.repeat(2)) })
        .task("review", |job: Job| async move {
            job.spawn("draft", "double", "ab")?.await?;
            let approval = job.signal("approval/1").await;
            if approval.is_err() {
                job.signal("undone").await?;
            }
            Ok(approval?.data)
        });
    let (stop, stopped) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(worker.run_until(async move {
            stopped.await.ok();
        }))
    });
    stop
}

fn await_wait(shell: &Shell, task: &str, name: &str) {
    let get = || shell.run(&format!("quorate task get {task} -o json")).is(0).json();
    until(name, || (get()["waiting"]["on"] == json!([name])).then_some(()));
}

fn count(list: &Value) -> usize {
    list.as_array().expect("a list").len()
}

#[test]
fn run_is_inspected_and_signalled() {
    let shell = Shell::open("signals");
    let _worker = start_worker(&shell);
    let task = shell.run("quorate task submit -c review").is(0).word();
    await_wait(&shell, &task, "approval/1");
    let run = |command: &str| shell.run(&format!("quorate task {}", command.replace("ID", &task)));

    run("get ID").is(0).prints("waiting for   approval/1").prints("1 of 2 entries settled");
    run("why ID").is(0).prints("signal `approval/1`");
    let tree = run("tree ID -o json").is(0).json();
    let child = tree["tasks"][1]["id"].as_str().expect("a child");
    run("tree ID").is(0).prints("waiting for approval/1").prints(&format!("\n  {child}  draft"));
    run("tree ID --limit 1").is(0).says("only the first 1");
    run(&format!("get {child}")).is(0).prints(&format!("{task}, as `draft`"));
    run("journal ID").is(0).prints("abab").prints("signal  pending");
    assert_eq!(count(&run("journal ID -o json").is(0).json()["entries"]), 2);
    assert_eq!(count(&run("ls -o json").is(0).json()["tasks"]), 2);
    let roots = run("ls --roots -o json").is(0).json();
    assert_eq!((count(&roots["tasks"]), &roots["tasks"][0]["waiting"]["need"]), (1, &json!(1)));
    run("ls --waiting").is(0).prints(&task).prints("queued (waiting)");
    for (flags, id) in [("--waiting", &*task), ("--state queued", &task), ("--not-waiting", child)]
    {
        let listed = run(&format!("ls {flags} -o json")).is(0).json();
        assert_eq!(
            (count(&listed["tasks"]), &listed["tasks"][0]["id"]),
            (1, &json!(id)),
            "{flags}"
        );
    }
    for command in ["tree ID", "journal ID", "signal ID approval/1"] {
        run(&format!("{command} -n other")).is(3).says("not `other`");
    }

    run("signal ID Approval/1 -i yes")
        .is(0)
        .says(r#"waits for "approval/1", not for "Approval/1""#);
    let piped = shell.run(&format!("quorate task signal {task} verdict < <(echo no)"));
    piped.is(2).says("`-f -`");
    shell.run(&format!("echo no | quorate task signal {task} verdict -f -")).is(0);
    run("why ID").is(0).prints("unread signals: `Approval/1`, `verdict`");
    let why = run("why ID -o json").is(0).json();
    assert_eq!(why["unread_signals"], json!(["Approval/1", "verdict"]));

    assert_eq!(run("signal ID approval/1 --input yes").is(0).prints("sent").err, "");
    run("watch ID").is(0).prints("completed yes");
    run("signal ID approval/1 -f - < <(printf yes)").is(0);
    run("signal ID approval/1 --input no").is(4).says("another value");
    run("signal ID late -i ''").is(4).says("already ended");
}

#[test]
#[ignore = "soak suite: processes"]
fn cancel_compensates_by_default_and_says_what_remains() {
    let shell = Shell::open("compensations");
    let _worker = start_worker(&shell);
    let submit = || {
        let task = shell.run("quorate task submit -c review").is(0).word();
        await_wait(&shell, &task, "approval/1");
        task
    };
    let run = |command: &str, task: &str| {
        shell.run(&format!("quorate task {}", command.replace("ID", task)))
    };

    let outcome =
        |task: &str| run("get ID -o json", task).json()["run"]["cancel"]["outcome"].clone();

    // The command waits for a compensation that is quick.
    let task = submit();
    run("signal ID undone -i ''", &task).is(0);
    assert_eq!(run("cancel ID", &task).is(0).prints(&format!("{task} cancelled")).err, "");
    assert_eq!(outcome(&task), "compensated");

    for selection in ["ID", "--capability review", "ID --grace 1h"] {
        let task = submit();
        run(&format!("cancel {selection}"), &task)
            .is(0)
            .says(&format!("{task} has yet to compensate"))
            .says(&format!("quorate task cancel {task} --grace 0"));
        await_wait(&shell, &task, "undone");
        run("get ID", &task).is(0).prints("cancelling");

        run(&format!("cancel {} --grace 0", selection.trim_end_matches(" --grace 1h")), &task)
            .is(0);
        assert_eq!(outcome(&task), "aborted");
    }
}

#[test]
fn tasks_are_cancelled_by_id_and_by_filter() {
    let shell = Shell::open("cancels");
    let submit = |flags: &str| shell.run(&format!("quorate task submit {flags}")).is(0).word();
    let [_, _, third, fourth, _] =
        ["-l run=7", "-l run=7", "", "", ""].map(|label| submit(&format!("-c absent {label}")));
    shell.run("quorate task cancel").is(2);
    shell.run("quorate task cancel --label run=7").is(0).prints("2 tasks cancelled");
    let both = shell.run(&format!("quorate task cancel {third} {fourth}")).is(0);
    both.prints(&format!("{third} cancelled\n{fourth} cancelled"));
    shell.run("quorate task cancel --all").is(0).prints("1 task cancelled");
}

#[test]
fn graph_is_submitted_once_and_a_cycle_is_refused() {
    let shell = Shell::open("graphs");
    let _worker = start_worker(&shell);
    let graph = |first_after: &[&str]| {
        let first = json!({"capabilities": ["double"], "input": "x"});
        let tasks = json!([
            {"name": "a", "after": first_after, "task": first},
            {"name": "b", "after": ["a"], "task": {"capabilities": ["double"]}},
        ]);
        json!({ "tasks": tasks }).to_string()
    };
    shell.write("cycle.json", &graph(&["b"]));
    shell.run("quorate task submit --graph cycle.json").is(2).says("cycle");
    assert_eq!(count(&shell.run("quorate task ls -o json").is(0).json()["tasks"]), 0);

    shell.write("graph.json", &graph(&[]));
    let submit = "quorate task submit --graph graph.json --key once";
    let first = shell.run(&format!("{submit} -o json")).is(0).json();
    let last = first["tasks"]["b"].as_str().expect("an id");
    shell.run(submit).is(0).says("no new task").prints(last);
    shell.run(&format!("{submit} --wait")).is(0).prints(&format!("{last} completed xxxx"));
    for flag in ["-c double", "--priority 9", "--delay 1s", "--spec graph.json"] {
        shell.run(&format!("{submit} {flag}")).is(2);
    }
}
