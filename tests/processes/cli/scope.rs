//! A command keeps to the namespace that it is given, or refuses.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::shared::Shell;

const REFERENCE: &str = include_str!("../../../docs/reference/cli-reference.md");

/// Gives a namespace one of everything, under names that both namespaces share.
const FILL: &str = r#"set -e
    printf s3cret | quorate secret set KEY --file -
    quorate agent deploy dev-echo --name echo -c echo --secret KEY --swarm all
    quorate quota set cap --queue q --running 6
    quorate schedule add nightly --cron '0 0 0 1 1 * 2099' -c idle
    quorate kv put app/key value
    quorate gossip put key value
    quorate session send idle ann
    quorate task cancel --grace 0 "$(quorate task submit -c idle --queue q)"
    quorate policy apply round-robin -n "$QUORATE_NAMESPACE" --soak 0
    quorate task submit -c idle --queue q > "$QUORATE_NAMESPACE.task"
    quorate kv lease grant app --ttl 1h > "$QUORATE_NAMESPACE.lease""#;

/// The commands that change a namespace, each with its exit code. `$TASK` and `$LEASE` are the ids
/// of the other namespace's.
const WRITES: &[(&str, i32)] = &[
    ("task submit -c idle --queue q", 0),
    ("task signal $TASK go", 3),
    ("task cancel $TASK", 3),
    ("task retry --state cancelled", 0),
    ("session send idle ann", 0),
    ("session signal idle ann go", 4),
    ("session set idle ann --idle-expiry 9h", 0),
    ("session stop idle ann", 0),
    ("task cancel --all --grace 0", 0),
    ("session rm idle ann", 0),
    ("task rm --all", 0),
    ("queue pause q", 0),
    ("blob put txn.json", 0),
    ("queue resume q", 0),
    ("quota set cap --running 3", 0),
    ("quota rm cap", 0),
    ("schedule pause nightly", 0),
    ("schedule resume nightly", 0),
    ("schedule rm nightly", 0),
    ("schedule add nightly --cron '0 0 0 2 1 * 2099' -c idle", 0),
    ("call echo -i hello", 0),
    ("kv put app/key changed", 0),
    ("kv txn txn.json", 0),
    ("kv batch batch.json", 0),
    ("kv del app/ --prefix", 0),
    ("kv lease grant app", 0),
    ("kv lease keep-alive $LEASE --once", 3),
    ("kv lease revoke $LEASE", 3),
    ("gossip put key changed", 0),
    ("gossip del key", 0),
    ("lock app/lock -- true", 0),
    ("elect app/leader -- true", 0),
    ("secret set KEY --file txn.json", 0),
    ("swarm broadcast all hello", 0),
    ("swarm leave all echo.1", 0),
    ("swarm join all echo.1", 0),
    ("agent deploy dev-echo --name echo --concurrency 2 --unset secret", 0),
    ("secret rm KEY", 0),
    ("agent apply nothing@1.0.0", 3),
    ("agent rollback echo", 4),
    ("agent install-runner --from nowhere", 3),
    ("agent promote nobody", 3),
    ("agent rm echo.1", 0),
    ("agent scale echo 2", 0),
    ("agent undeploy echo", 0),
    ("agent proxy -c echo http://127.0.0.1:1 --timeout 1s", 6),
    ("policy apply least-used --soak 1h", 0),
    ("policy rollback", 0),
    ("policy apply peak-ewma --soak 1h", 0),
    ("policy promote", 0),
    ("policy rm", 0),
    ("apply -f setup.toml --prune", 0),
    ("bench calls --timeout 1s", 6),
    ("bench tasks --timeout 1s", 6),
    ("bench kv --timeout 1s", 6),
    ("token create team --role operator", 0),
    ("cluster invite --role worker", 0),
    ("member restrict 1", 4),
    ("cluster member restrict 1", 4),
    ("mcp", 0),
];

/// The commands that only read a namespace.
const READS: [&str; 42] = [
    "task ls",
    "task get",
    "task progress",
    "task output",
    "task events",
    "task why",
    "task watch",
    "task tree",
    "task journal",
    "session ls",
    "session get",
    "session watch",
    "queue ls",
    "quota ls",
    "schedule ls",
    "schedule get",
    "kv get",
    "kv ls",
    "kv watch",
    "kv lease ls",
    "gossip get",
    "gossip ls",
    "gossip watch",
    "lock observe",
    "lock ls",
    "elect observe",
    "elect ls",
    "agent ls",
    "agent get",
    "agent deployments",
    "agent logs",
    "secret ls",
    "swarm ls",
    "swarm members",
    "swarm leader",
    "policy ls",
    "policy history",
    "policy diff",
    "policy explain",
    "policy replay",
    "export",
    "events",
];

/// Each command of the reference that has examples, with the first of them.
fn examples() -> BTreeMap<&'static str, &'static str> {
    let sections = REFERENCE.split("## quorate ").skip(1);
    let with_example = sections.filter_map(|section| {
        let (command, text) = section.split_once('\n')?;
        let mut lines = text.lines().filter_map(|line| line.strip_prefix("  quorate "));
        let line = lines.find(|line| line.contains(command.trim_start_matches("cluster ")))?;
        Some((command, line.split(['#', '|', '>']).next()?))
    });
    with_example.collect()
}

/// The state that a command with `-n a` must leave alone: that of `b`, and that of the cluster.
fn other_state(shell: &Shell) -> Vec<Value> {
    let reads = [
        "task ls -n b",
        "session ls -n b",
        "quota ls -n b",
        "schedule ls -n b",
        "secret ls -n b",
        "gossip ls -n b",
        "swarm members all -n b",
        "agent deployments echo -n b",
        "plugin publishers",
    ];
    let read = |line: &str| shell.run(&format!("quorate {line} -o json")).is(0).json();
    let mut state: Vec<Value> = reads.map(read).into();

    // The rest of these answers changes with the time.
    state.push(read("kv ls -n b")["keys"].take());
    let queues = read("queue ls -n b")["queues"].take();
    let queues = queues.as_array().expect("queues").iter();
    state.extend(queues.map(|it| json!([it["name"], it["paused"], it["counts"]])));

    let policies = read("policy ls")["policies"].take();
    let slots = policies.as_array().expect("policies").iter();
    // A slot at epoch 0 has no policy, but keeps the last epoch of a removed slot.
    let others = slots.filter(|it| it["slot"] != "balancer/namespace=a" && it["epoch"] != 0);
    state.extend(others.map(|it| json!([it["slot"], it["name"], it["epoch"]])));
    state.push(json!(read("kv lease ls -n b")["leases"].as_array().expect("leases").len()));
    state
}

#[test]
fn every_command_leaves_another_namespace_unchanged() {
    let shell = Shell::alone("a");
    shell.run(FILL).is(0);
    shell.run(&format!("export QUORATE_NAMESPACE=b; {FILL}")).is(0);
    shell.write("txn.json", r#"{"then": [{"put": {"key": "app/key", "value": "txn"}}]}"#);
    shell.write("batch.json", r#"{"ops": [{"put": {"key": "app/key", "value": "batch"}}]}"#);
    shell.write("setup.toml", "[[quota]]\nname = 'cap'\nqueue = 'q'\nrunning = 9\n");
    let before = other_state(&shell);

    let mut remaining = examples();
    assert!(remaining.len() > 130, "the reference has only {} commands", remaining.len());
    let mut surprises = Vec::new();
    for (line, code) in WRITES {
        let (flags, command) = line.split_once(" -- ").unwrap_or((line, ""));
        let separator = if command.is_empty() { "" } else { "--" };
        let ids = "unset QUORATE_NAMESPACE; TASK=$(cat b.task); LEASE=$(cat b.lease)";
        let ran = shell.run(&format!("{ids}; quorate {flags} -n a {separator} {command}"));

        remaining.retain(|name, _example| !format!("{line} ").starts_with(&format!("{name} ")));
        surprises.extend((ran.code != Some(*code)).then_some(ran));
    }
    assert_eq!(other_state(&shell), before);
    assert!(surprises.is_empty(), "{surprises:#?}");

    let limited = json!(["a"]);
    let tokens = shell.run("quorate token ls -o json").is(0).json();
    assert_eq!(tokens["tokens"][0]["namespaces"], limited);
    let invitations = shell.run("quorate cluster invite ls -o json").is(0).json();
    assert_eq!(invitations["invitations"][0]["restriction"]["namespaces"], limited);

    remaining.retain(|name, _example| !READS.contains(name) && *name != "token ls");
    for example in remaining.values() {
        let placeholders = ["8f0c…64 digits…", "\"$sha256\"", "KEY", "OLD", "NEW"];
        let fill = |line: String, placeholder: &&str| line.replace(placeholder, &"ab".repeat(32));
        let example = placeholders.iter().fold((*example).to_owned(), fill);
        shell.run(&format!("quorate -n a {example}")).is(2).says("cannot keep to a namespace");
    }
}

#[test]
fn variable_never_lets_a_command_reach_all_namespaces() {
    let shell = Shell::alone("staging");
    for line in [
        "policy apply round-robin",
        "policy rollback",
        "token create ci --role operator",
        "cluster invite --role worker",
        "cluster invite",
        "plugin rm crier@1.0.0",
        "token revoke production",
    ] {
        shell.run(&format!("quorate {line}")).is(2).says("QUORATE_NAMESPACE is `staging`");
    }
    let task = shell.run("quorate task submit -c a -n production").is(0).word();
    shell.run(&format!("quorate task cancel {task}")).is(3).says("not `staging`");
    shell.write("setup.toml", "[[quota]]\nname = 'q'\nnamespace = 'production'\nrunning = 1\n");
    shell.run("quorate apply -f setup.toml").is(2).says("beyond QUORATE_NAMESPACE `staging`");
    shell.run("quorate cluster invite -n staging").is(2).says("cannot keep to a namespace");

    shell.run("quorate cluster status && quorate member ls && quorate policy ls").is(0);
    shell.run("quorate policy apply round-robin --for-namespace staging --soak 0").is(0);
}

#[test]
fn invited_workers_are_restricted_unless_the_invitation_says_otherwise() {
    let shell = Shell::alone("invitations");
    let invite = |flags: &str| {
        let line =
            format!("QUORATE_NAMESPACE= quorate cluster invite --role worker -o json {flags}");
        shell.run(&line).is(0).json()["id"].take()
    };
    let is_restricted = |id: Value| {
        let all = shell.run("quorate cluster invite ls -o json").is(0).json()["invitations"].take();
        let found = all.as_array().expect("invitations").iter().find(|it| it["id"] == id);
        found.expect("the invitation")["restriction"].is_object()
    };

    assert!(is_restricted(invite("")));
    let over_http = shell.post("/v1/cluster/invitations", &json!({ "role": "worker" }));
    assert!(is_restricted(over_http["id"].clone()));
    assert!(!is_restricted(invite("--unrestricted")));
}
