//! The commands that `quorate lock` and `quorate elect` run, and their process trees.

use super::shared::{Job, Shell};
use crate::harness::until;

/// Starts a child, an orphan in its own session and a child that ignores SIGTERM, records their
/// pids, and then runs its arguments.
const TREE: &str = r#"
sleep 600 & child=$!
orphan=$(setsid sleep 600 > /dev/null & echo $!)
(trap '' TERM; exec sleep 600) &
echo $$ $child $orphan $! > pids
"$@"
"#;

/// Starts `command -- sh tree …`, and returns the job and the pids of the tree.
fn start_tree(shell: &Shell, command: &str) -> (Job, String) {
    shell.write("tree", TREE);
    std::fs::remove_file(shell.path("pids")).ok();
    let job = shell.start(&format!("exec {command}"));
    (job, shell.await_file("pids"))
}

fn is_running(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

fn await_gone(pids: &str) {
    until("the command's processes end", || (!pids.split(' ').any(is_running)).then_some(()));
}

fn revoke_holder(shell: &Shell, kind: &str) {
    let held = shell.run(&format!("quorate {kind} ls -o json")).is(0).json();
    let lease = held[0]["holder"]["lease"].as_str().expect("a holder");
    shell.run(&format!("quorate kv lease revoke {lease}")).is(0);
}

#[test]
fn process_tree_ends_whenever_the_lock_is_lost() {
    let shell = Shell::open("trees");
    // With this TTL, no keepalive is sent during the test.
    let lock = "quorate lock app/x --ttl 1h -- sh tree wait";
    for target in ["", "-"] {
        let (holder, pids) = start_tree(&shell, lock);
        shell.run(&format!("kill -KILL -- {target}{}", holder.pid())).is(0);
        await_gone(&pids);
    }
    for (kind, lost) in [("lock", "lock lost"), ("elect", "leadership lost")] {
        let (holder, pids) =
            start_tree(&shell, &format!("quorate {kind} app/x --ttl 1h -- sh tree wait"));
        revoke_holder(&shell, kind);
        holder.end().is(4).says(lost).says(&format!("quorate {kind} observe app/x -n trees"));
        assert!(!pids.split(' ').any(is_running), "the tree ends before `quorate` does");
    }
    let (holder, pids) = start_tree(&shell, "quorate lock app/x --ttl 4s -- sh tree wait");
    shell.run(&format!("kill -STOP {}", holder.pid())).is(0);
    await_gone(&pids);
    shell.run(&format!("kill -CONT {}", holder.pid())).is(0);
    holder.end().is(4).says("lock lost");

    let (holder, pids) = start_tree(&shell, lock);
    shell.run(&format!("kill -TERM {}", holder.pid())).is(0);
    holder.end().is(143);
    assert!(!pids.split(' ').any(is_running), "no process outlives the lock");
}

#[test]
fn command_that_ends_after_its_lock_was_lost_fails() {
    let shell = Shell::open("frozen");
    for (kind, lost) in [("lock", "lock lost"), ("elect", "leadership lost")] {
        let script = format!("echo $PPID > {kind}; read -r line");
        let mut holder =
            shell.start(&format!("exec quorate {kind} app/x --ttl 1h -- sh -c '{script}'"));
        let supervisor = shell.await_file(kind);

        // When the holder wakes, the loss and the command's exit have both happened.
        shell.run(&format!("kill -STOP {}", holder.pid())).is(0);
        revoke_holder(&shell, kind);
        holder.types("done\n");
        await_gone(&supervisor);
        shell.run(&format!("kill -CONT {}", holder.pid())).is(0);

        holder.end().is(4).says(lost);
    }
}

#[test]
fn command_at_a_terminal_reads_it_and_gets_each_signal_once() {
    let shell = Shell::open("terminal");
    shell.write(
        "traps",
        r#"trap 'echo INT >> signals' INT; trap 'echo USR1 > usr1' USR1; trap 'exit 9' TERM
        read -r line; echo "$line" > line
        while :; do sleep 600 & wait $!; done"#,
    );
    let at_terminal = |command: &str| {
        format!(
            "script -qec 'echo $$ > holder; exec quorate lock app/x --ttl 1h -- {command}' /dev/null"
        )
    };
    let mut job = shell.start(&format!("exec {}", at_terminal("sh traps")));
    job.types("typed\n");
    assert_eq!(shell.await_file("line"), "typed");
    job.types("\x03");
    assert_eq!(shell.await_file("signals"), "INT");
    // This signal passes through the same processes, after any copy of the first.
    shell.run("kill -USR1 $(<holder)").is(0);
    shell.await_file("usr1");
    assert_eq!(shell.await_file("signals"), "INT");
    shell.run("kill -INT $(<holder)").is(0);
    until("SIGINT is forwarded", || (shell.await_file("signals") == "INT\nINT").then_some(()));
    shell.run("kill -TERM $(<holder)").is(0);
    job.end().is(9);

    let (holder, pids) = start_tree(&shell, &at_terminal("sh tree wait"));
    revoke_holder(&shell, "lock");
    holder.end().is(4);
    await_gone(&pids);
}

#[test]
fn exit_codes_follow_the_shell() {
    let shell = Shell::open("codes");
    shell.write("data", "not executable");
    for kind in ["lock", "elect"] {
        let run = |command: &str| shell.run(&format!("quorate {kind} app/x --wait 0 -- {command}"));
        run("true").is(0);
        run("sh -c 'exit 42'").is(42);
        run("./data").is(126).says("./data");
        run("no-such-command").is(127).says("no-such-command");
        run("sh -c 'kill -KILL $$'").is(137);
    }
    let nohup = "trap '' HUP; quorate lock app/x -- sh -c 'kill -HUP $$; exit 5'";
    shell.run(nohup).is(5);
}

#[test]
fn waiting_for_a_held_lock_is_bounded() {
    let shell = Shell::open("waiting");
    for (kind, held) in
        [("lock", "lock `app/x` is held"), ("elect", "leadership of `app/x` is held")]
    {
        let _holder = shell.start(&format!(
            "exec quorate {kind} app/x --ttl 1h -- sh -c 'echo > {kind}; exec cat'"
        ));
        shell.await_file(kind);
        let run = |flags: &str| shell.run(&format!("quorate {kind} app/x {flags} -- touch ran"));
        run("--wait 0").is(4).says(held);
        run("--wait 200ms").is(4).says("timed out");
        run("--timeout 1").is(6);
    }
    assert!(!shell.path("ran").exists());
    shell.run("quorate lock app/y --timeout 1 -- sleep 600").is(6);
}
