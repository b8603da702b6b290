//! Commands for failed tasks and agents: retry, remove, status and promotion.

use quorate_types::NodeId;
use quorate_types::http::{Register, Registered};
use quorate_types::problem::ProblemKind;
use serde_json::json;

use super::shared::Shell;
use crate::harness::{TIMEOUT, until};

fn worker(shell: &Shell, name: &str) -> Register {
    let (namespace, capabilities) = (shell.namespace.to_owned(), vec!["work".to_owned()]);
    Register { namespace, name: name.to_owned(), capabilities, slots: 1 }
}

fn fail_next(shell: &Shell, agent: &Registered) {
    shell.runtime.block_on(async {
        let client = shell.client();
        let taken = client.take(agent.id, agent.incarnation, &[], 1, TIMEOUT / 2).await;
        let lease = &taken.expect("a lease")[0].lease;
        client.fail(lease.task, lease.token, "it broke", true).await.expect("failed");
    });
}

#[test]
fn dead_letters_are_explained_retried_and_removed() {
    let shell = Shell::open("dead");
    let agent =
        shell.runtime.block_on(shell.client().register(&worker(&shell, "w"))).expect("registered");
    shell.write("spec.json", r#"{"capabilities": ["work"], "retry": {"attempts_max": 2}}"#);
    let task = shell.run("quorate task submit --spec spec.json").is(0).word();
    shell.run(&format!("quorate task rm {task}")).is(4);
    (0..2).for_each(|_attempt| fail_next(&shell, &agent));
    let why = shell.run(&format!("quorate task why {task}")).is(0);
    why.prints("after attempt 1: failure policy standard").prints("next attempt after");
    let why = shell.run(&format!("quorate task why {task} -o json")).is(0).json();
    assert_eq!(why["recoveries"][0]["policy"], "standard");
    shell.run("quorate agent rm w").is(0);

    let state =
        || shell.run(&format!("quorate task get {task} -o json")).is(0).json()["state"].clone();
    assert_eq!(state(), "dead-letter");
    shell.run("quorate task retry --queue other").is(0).prints("0 tasks retried");
    assert_eq!(shell.run("quorate task retry --all -o json").is(0).json()["count"], 1);
    assert_eq!(state(), "queued");
    let cancel = format!("quorate task cancel {task}");
    shell.run(&format!("{cancel} && quorate task retry {task}")).is(0).prints("retried");
    assert_eq!(state(), "queued");
    let both = shell.run(&format!("{cancel} && quorate task rm t00000000000fffff {task}"));
    both.is(3).says("1 of 2 tasks").prints(&format!("{task} removed"));
    shell.run(&format!("quorate task get {task}")).is(3);

    shell.run("for n in 1 2 3 4 5; do quorate task cancel $(quorate task submit -c x); done").is(0);
    shell.run("quorate task rm --state queued").is(2);
    shell.run("quorate task rm --state cancelled").is(0).prints("5 tasks removed");
    assert_eq!(shell.run("quorate task ls -o json").is(0).json()["tasks"], json!([]));
}

#[test]
fn standby_is_shown_promoted_and_reported() {
    let shell = Shell::open("standby");
    let client = shell.client();
    let (primary, standby) = shell.runtime.block_on(async {
        let unknown = client.register_standby(&worker(&shell, "second"), "nobody").await;
        assert_eq!(unknown.expect_err("no such primary").kind(), Some(ProblemKind::NotFound));
        let primary = client.register(&worker(&shell, "first")).await.expect("registered");
        let standby = client.register_standby(&worker(&shell, "second"), "first").await;
        (primary.id, standby.expect("registered").id)
    });
    let listed = shell.run("quorate agent ls").is(0).prints("STATUS   LAST SEEN").out;
    assert!(
        listed.lines().any(|row| row.contains("second") && row.contains("standby")),
        "{listed}"
    );
    shell.run(&format!("quorate agent get {standby}")).is(0).prints("standby for   first");
    let promoted = shell.run("quorate agent promote second").is(0).word();
    assert_eq!(promoted, format!("{standby} `second` is the primary in place of {primary}"));
    assert_ne!(shell.run("quorate agent get second -o json").is(0).json()["status"], "standby");
    shell.run("quorate agent promote nobody").is(3).says("`nobody`");

    let events = shell.start("exec quorate cluster events");
    until("the promotion event", || {
        events.printed("out").contains(" n1 agent-promoted ").then_some(())
    });
}

#[test]
fn waiting_for_an_absent_member_times_out() {
    let shell = Shell::open("members");
    let (client, timeout) = (shell.client(), std::time::Duration::from_millis(100));
    let absent = shell.runtime.block_on(client.follows_within(NodeId(9), timeout));
    assert_eq!(absent.expect_err("no such member").kind(), Some(ProblemKind::Timeout));
    shell.runtime.block_on(client.follows(NodeId(1))).expect("the node is a voter");
}

#[test]
fn decision_key_conflicts_and_certificate_prints_as_json() {
    let shell = Shell::open("council");
    let dev = shell.start("exec quorate dev --nodes 4 -o json");
    until("the cluster is ready", || dev.printed("out").contains("urls").then_some(()));
    let run = |command: &str| {
        let context = "$(grep -o 'http://[0-9.:]*' .local/state/quorate/context.json | head -1)";
        shell.run(&format!("QUORATE_TOKEN= quorate --timeout 50 --url {context} {command}"))
    };
    let decided = run("decide budget 1200 --key k -o json").is(0).json();
    assert_eq!(run("decide budget 1200 --key k -o json").is(0).json(), decided);
    run("decide budget 999 --key k").is(4);
    let saved = run(&format!("bft get {} --out cert -o json", decided["height"])).is(0).json();
    assert_eq!((&saved["out"], &saved["decisions"]), (&json!("cert"), &json!([decided])));
    let height =
        run(r"decide $'to\npic' v --key '' -o json").is(0).says("--key is empty").json()["height"]
            .clone();
    run(&format!("bft ls --after {}", height.as_u64().expect("a height") - 1))
        .is(0)
        .prints(r"to\npic");
    shell.run(&format!("kill -TERM {}", dev.pid())).is(0);
    dev.end().is(0);
}
