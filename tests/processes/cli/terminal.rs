//! Colour and progress bars on a terminal, shell completion and man pages.

use quorate_cli::ports;

use super::shared::{Ran, Shell};
use crate::harness::until;
use crate::mounts::has_programs;

/// Runs a command with a pseudo-terminal as its standard output and error.
fn on_terminal(shell: &Shell, variables: &str, command: &str) -> Ran {
    shell.run(&format!("TERM=xterm {variables} script -qec '{command}' /dev/null </dev/null"))
}

#[test]
fn colour_appears_only_on_a_terminal_that_wants_it() {
    if !has_programs(&["jq"]) {
        return;
    }

    let shell = Shell::open("colour");
    shell.run("quorate task cancel $(quorate task submit -c none -o json | jq -r .id)").is(0);
    on_terminal(&shell, "", "quorate task ls")
        .is(0)
        .prints("\x1b[1mID")
        .prints("\x1b[33mcancelled");
    on_terminal(&shell, "", "quorate kv get a/absent").is(3).prints("\x1b[31merror:");
    for plain in [
        on_terminal(&shell, "NO_COLOR=1", "quorate task ls; quorate kv get a/absent"),
        on_terminal(&shell, "", "quorate task ls -o json"),
        shell.run("export TERM=xterm; quorate task ls; quorate kv get a/absent 2>&1"),
    ] {
        assert!(plain.out.contains("cancelled") && !plain.out.contains('\x1b'), "{plain:?}");
    }
}

#[test]
fn progress_appears_only_on_a_terminal_without_json() {
    let shell = Shell::open("progress");
    let simulate = "quorate sim run --seeds 1..2 --seconds 1";
    on_terminal(&shell, "", simulate).is(0).prints("simulating seeds");
    let json = on_terminal(&shell, "", &format!("{simulate} -o json")).is(0);
    assert_eq!(json.json()["seeds"], 1);
    let piped = shell.run(&format!("TERM=xterm {simulate} 2>&1")).is(0);
    assert!(!piped.out.contains("simulating") && !piped.out.contains('\x1b'), "{piped:?}");
}

#[test]
fn node_start_on_a_terminal_logs_only_on_request() {
    let shell = Shell::open("start");
    let [peer, api] = [(); 2].map(|()| ports::free().expect("a free port"));
    // The time limit stops the node if the test fails.
    let start = format!(
        "exec quorate node start --dir node --timeout 120 --listen {peer} --advertise {peer} \
         --api-listen {api}"
    );
    for (filter, is_brief) in [("", true), ("info", false)] {
        let mut node =
            shell.start(&format!("QUORATE_LOG={filter} script -qec '{start}' /dev/null"));
        until("the node serves", || node.printed("out").contains("is serving on").then_some(()));
        node.types("\x03");
        let out = node.end().is(0).out;
        assert_eq!((out.contains("next:"), out.contains("INFO")), (is_brief, !is_brief), "{out}");
    }
}

#[test]
fn completions_and_man_pages_cover_the_commands() {
    let shell = Shell::open("manual");
    for name in ["bash", "zsh", "fish", "elvish", "powershell"] {
        shell.run(&format!("quorate completion {name}")).is(0).prints("content-type");
    }
    shell.run("quorate completion sh").is(2).says("bash");
    shell.run("quorate completion bash | head -c 1").is(0);
    let complete = "source <(quorate completion bash); COMP_WORDS=(quorate task sub); COMP_CWORD=2; \
                    _quorate quorate sub task; echo ${COMPREPLY[*]}";
    assert_eq!(shell.run(complete).is(0).word(), "submit");

    shell.run("quorate man new/man1 && cat new/man1/quorate.1").is(0).prints(r"quorate\-task(1)");
    let page = shell.run("cat new/man1/quorate-task-submit.1").is(0).prints("capability");
    assert!(page.out.contains("\n.SH EXAMPLES\n.nf\n  quorate task submit"), "{page:?}");
    let token = shell.run("echo $QUORATE_TOKEN").word();
    assert!(!page.out.contains(&token), "a man page must not show a variable's value");
    shell.run("touch file; quorate man file").is(1).says("cannot write the man pages");
}
