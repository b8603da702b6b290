//! Input that is valid but probably mistaken, and commands that have no effect. A command that can
//! do as it is told gets a warning on standard error. Any other exits 2.

use quorate_types::http::Register;
use serde_json::json;

use super::shared::Shell;
use crate::mounts::has_programs;

const CURL: &str = r#"curl -isS -H "authorization: Bearer $QUORATE_TOKEN""#;

#[test]
fn misleading_cron_expression_is_refused_or_gets_a_warning() {
    if !has_programs(&["curl"]) {
        return;
    }

    let shell = Shell::open("cron-warnings");
    let add = |name: &str, cron: &str| {
        shell
            .run(&format!("quorate schedule add {name} -c a -i x --paused -o json --cron {cron}"))
            .is(0)
    };
    shell.run("quorate schedule add large -c a --cron '*/90 * * * *'").is(2).says("`@every 90m`");
    assert_eq!(add("step", "'*/45 * * * *'").says("`@every 45m`").json()["cron"], "*/45 * * * *");
    add("quartz", "'0 0 12 ? * 2'").says("Tuesday here, but Monday in Quartz");
    assert_eq!(add("plain", "'*/15 * * * 2'").err, "");
    let body = r#"{"name": "http", "cron": "*/45 * * * *", "paused": true, "task": {}}"#;
    let post = format!(r#"{CURL} "$QUORATE_URL/v1/schedules?namespace=cron-warnings" -d '{body}'"#);
    let post = format!("{post} -H 'content-type: application/json'");
    shell.run(&post).is(0).prints("201 Created").prints("quorate-warning: the step in `*/45`");
    shell.run(&post.replace("*/45", "*/90")).is(0).prints("400 Bad Request");
}

#[test]
fn full_names_wrapping_ranges_and_intervals_are_accepted() {
    const MINUTE: u64 = 60_000_000;
    let shell = Shell::open("cron-forms");
    let next = |name: &str, cron: &str| {
        let add = format!("quorate schedule add {name} -c a -o json --cron '{cron}'");
        let added = shell.run(&add).is(0).json();
        assert_eq!(added["cron"], cron);
        added["next"].as_u64().expect("a firing")
    };
    let monday = next("names", "0 0 9 * January Monday 2099");
    assert_eq!(monday, 4_071_286_800 * 1_000_000, "2099-01-05T09:00:00Z");
    let friday = next("ranges", "0 0 22-2 * * FRI-MON 2099");
    assert_eq!(friday, 4_070_995_200 * 1_000_000, "2099-01-02T00:00:00Z");
    assert_eq!(next("interval", "@every 90m") % (90 * MINUTE), 0);
    let zoned = "quorate schedule add zoned -c a --cron '@every 24h' --tz Asia/Tokyo";
    shell.run(zoned).is(2).says("takes no time zone");
    shell.run("quorate schedule add bare -c a --cron '@every 90'").is(2).says("a unit");
}

#[test]
fn standard_input_without_a_flag_is_refused() {
    let shell = Shell::open("stdin");
    shell.write("note", "one\ntwo\n");
    let task = shell.run("quorate task submit -c a").is(0).word();

    for command in [
        "task submit -c a",
        &format!("task signal {task} approval"),
        "session send chat ann",
        "schedule add s --cron @daily --paused -c a",
        "call nobody --no-wait",
        "call --agent nobody",
        "call --leader nobody",
        "swarm broadcast nobody",
    ] {
        shell.run(&format!("quorate {command} < note")).is(2).says("`-f -`");
        // The pipe stays open and empty, as that of a slow writer does.
        shell.start(&format!("quorate {command}")).end().is(2).says("`-f -`");
    }

    let each = "while read -r line; do quorate task submit -c a -i ''; done < note";
    assert_eq!(shell.run(each).is(0).out.lines().count(), 2);
    for input in ["< /dev/null", "-i '' < note", "-i x < note", "-f - < note", "-i @nobody"] {
        assert_eq!(shell.run(&format!("quorate task submit -c a {input}")).is(0).err, "");
    }
}

#[test]
fn flag_without_an_effect_is_refused() {
    let shell = Shell::open("idle-flags");
    let apply = "quorate policy apply round-robin -n idle-flags --step 1s";
    shell.run(apply).is(2).says("--step needs --canary");
}

#[test]
fn task_that_could_never_start_is_refused() {
    let shell = Shell::open("late-starts");
    shell.run("quorate task submit -c a --delay 2h --deadline 1h").is(2).says("can never run");
    assert_eq!(shell.run("quorate task ls -o jsonl").is(0).out, "");
}

#[test]
fn text_that_may_stand_for_a_file_is_refused() {
    let shell = Shell::open("dashes");
    for store in ["kv", "gossip"] {
        shell.run(&format!("quorate {store} put a/k -")).is(2).says("pass `-f -`");
        let script =
            format!("printf - | quorate {store} put a/k -f - >&2 && quorate {store} get a/k");
        assert_eq!(shell.run(&script).is(0).out, "-");
    }
    shell.run("quorate task submit -c a -i -").is(2).says("pass `-f -`");
    shell.run("echo x > note; quorate task submit -c a -i @note").is(2).says("pass `-f note`");
}

#[test]
fn comma_in_a_label_or_selector_gets_a_warning() {
    if !has_programs(&["curl"]) {
        return;
    }

    let shell = Shell::open("commas");
    let script = "quorate task get -o json $(quorate task submit -c a -i x -l a=1,b=2)";
    let task = shell.run(script).is(0).says("label \"a=1,b=2\" contains a comma").json();
    assert_eq!(task["spec"]["labels"], json!({ "a": "1,b=2" }));
    for command in [
        "schedule add s --cron @daily --paused -c a -i x -l a=1,b=2",
        "task ls --label a=1,b=2",
        "task ls -c a,b",
        "task ls -q a,b",
        "task ls -n a,b",
        "task retry --label a,b",
        "task rm --label a=1,b=2",
        "agent deploy dev-echo --replicas 0 --no-wait --on role=server,name=n1",
    ] {
        shell.run(&format!("quorate {command}")).is(0).says("contains a comma");
    }
    let list = format!(r#"{CURL} "$QUORATE_URL/v1/tasks?label=a=1,b=2""#);
    shell.run(&list).is(0).prints("200 OK").prints("quorate-warning: label");
}

#[test]
fn delete_that_finds_no_key_says_so() {
    let shell = Shell::open("misses");
    shell.run("quorate kv put st/a v && quorate gossip put st/a v").is(0);
    for store in ["kv", "gossip"] {
        let run = |command: &str| shell.run(&format!("quorate {store} {command}")).is(0);
        assert!(!run("del st/b").says("nothing was deleted").err.contains("pattern"));
        run("del 'st/*'").says("nothing was deleted").says("patterns are not expanded");
        run("ls 'st/*'").says("ordinary character");
        assert_eq!(run("get st/a").out, "v");
        assert_eq!(run("del st/a").err, "");
        run("del st/a").says("nothing was deleted");
    }
    let missed = shell.run("quorate gossip del none -o json").is(0).json();
    assert_eq!(missed, json!({ "siblings": 0, "clock": "" }));
    shell.run("quorate kv del 'st/*' --prefix").is(0).says("no key starts with `st/*`");
    shell.write("batch.json", r#"{"ops": [{"delete": {"key": "st/c"}}]}"#);
    shell.run("quorate kv batch batch.json").is(0).says("key `st/c` does not exist");
    let old = shell.run("quorate gossip put k 1 -o json").is(0).json()["clock"].take();
    let script = format!("quorate gossip put k 2 --lww && quorate gossip del k --clock {old}");
    shell.run(&script).is(0).says("still has values");
}

#[test]
fn change_that_has_no_effect_says_so() {
    let shell = Shell::open("repeats");
    let run = |command: &str| shell.run(&format!("quorate {command}")).is(0);
    let [one, _two] = ["one", "two"].map(|name| {
        let (namespace, capabilities) = (shell.namespace.to_owned(), vec!["b".to_owned()]);
        let worker = Register { namespace, name: name.to_owned(), capabilities, slots: 1 };
        shell.runtime.block_on(shell.client().register(&worker)).expect("registered").id
    });
    assert_eq!(run("swarm join s one").prints("one joined s").err, "");
    run(&format!("swarm join s {one}")).says("was already a member").prints("s is unchanged");
    run("swarm leave s two").says("two was not a member of s").prints("s is unchanged");
    assert_eq!(run("swarm leave s two -o json").json(), json!({ "swarm": "s", "left": ["two"] }));
    assert_eq!(run("swarm leave s name:one two").says("two was not").word(), "name:one left s");

    let lease = run("kv lease grant app --ttl 5m").word();
    assert_eq!(run(&format!("kv lease revoke {lease}")).prints("revoked").err, "");
    let again = shell.run(&format!("QUORATE_NAMESPACE= quorate kv lease revoke {lease}"));
    again.is(0).says("nothing was revoked").prints("does not exist");

    let task = run("task submit -c a -i x -k once").word();
    assert_eq!(run("task submit -c a -i x -k once").says("no new task").word(), task);
    assert_eq!(run(&format!("task cancel {task}")).err, "");
    run(&format!("task cancel {task}")).says("was already cancelled");
    run("node drain 1 --undo").says("n1 was not drained");
}

#[test]
fn token_may_be_pasted_with_its_scheme() {
    let shell = Shell::open("bearer");
    shell.run(r#"quorate task ls --token "Bearer $QUORATE_TOKEN""#).is(0);
    shell.run(r#"QUORATE_TOKEN=" Authorization: bearer  $QUORATE_TOKEN " quorate task ls"#).is(0);
    let saved = r#"quorate context add c --token "Bearer $QUORATE_TOKEN" &&
        grep -F "\"$QUORATE_TOKEN\"" .local/state/quorate/context.d/c.json &&
        quorate task ls --context c"#;
    shell.run(saved).is(0);
    shell.run("quorate context add empty --token 'Bearer '").is(0).says("only the word `Bearer`");
    shell.run("quorate task ls --token 'Bearer wrong'").is(5);
}
