//! Input as people type it, and users' text in the output.

use std::net::TcpListener;

use quorate_types::http::Register;
use serde_json::json;

use super::shared::Shell;
use crate::harness::until;

#[test]
fn namespace_is_honoured_and_contradictions_are_errors() {
    let shell = Shell::open("names");
    shell.write("plain.json", r#"{"capabilities": ["a"]}"#);
    shell.write("named.json", r#"{"capabilities": ["a"], "namespace": "names-file"}"#);
    let namespace_of = |flags: &str| {
        let script =
            format!("QUORATE_NAMESPACE= quorate task get -o json $(quorate task submit {flags})");
        shell.run(&script).is(0).json()["spec"]["namespace"].clone()
    };
    assert_eq!(namespace_of("--spec plain.json -n names-flag"), "names-flag");
    assert_eq!(namespace_of("--spec plain.json"), "names");
    assert_eq!(namespace_of("--spec named.json -n names-file"), "names-file");
    shell.run("quorate task submit --spec named.json -n other").is(2).says("`names-file`");
    shell.run("quorate task submit --spec named.json").is(2).says("QUORATE_NAMESPACE is `names`");

    let task = shell.run("quorate task submit -c a").is(0).word();
    for command in ["get", "why", "progress", "watch", "cancel", "retry", "rm"] {
        let script = format!("quorate task {command} {task} -n other");
        shell.run(&script).is(3).says("is in namespace `names`, not `other`");
    }
    let lease = shell.run("quorate kv lease grant app").is(0).word();
    shell.run(&format!("quorate kv lease revoke {lease} -n other")).is(3);
    shell.run(&format!("quorate kv lease keep-alive {lease} --once -n other")).is(3);
    shell.run(&format!("quorate kv lease revoke {lease} -n names")).is(0);

    let (namespace, capabilities) = ("names".to_owned(), vec!["b".to_owned()]);
    let worker = Register { namespace, name: "named".to_owned(), capabilities, slots: 1 };
    let agent = shell.runtime.block_on(shell.client().register(&worker)).expect("registered").id;
    shell.run("quorate agent ls -n names").is(0).prints("named");
    assert_eq!(shell.run("quorate agent ls -n other -o json").is(0).json()["agents"], json!([]));
    shell.run(&format!("quorate agent rm {agent} -n other")).is(3).says("not `other`");
    shell.run("quorate member ls -n names").is(2).says("cannot keep to a namespace");

    let events = shell.start("exec quorate events -n names-events -o jsonl");
    until("an event of the namespace", || {
        shell.run("quorate task submit -c a && quorate task submit -c a -n names-events").is(0);
        (events.printed("out").matches("names-events").count() > 1).then_some(())
    });
    assert!(!events.printed("out").contains(r#""namespace":"names""#));
}

#[test]
fn suspicious_names_get_a_warning() {
    let shell = Shell::open("warnings");
    shell.run("quorate task submit -c x,y").is(0).says("warning: ").says("comma");
    let task = shell.run("quorate task submit -c ' a '").is(0).says("whitespace").word();
    shell.run(&format!("quorate task why {task}")).is(0).prints(" a ");
    shell.run(r"QUORATE_NAMESPACE=$'warnings\r' quorate kv get a/k").is(3).says("whitespace");
    shell.run("quorate agent ls -c x,y").is(0).says("comma");
    shell.run("quorate quota set q --queue embed,mail --running 3").is(0).says("contains a comma");
    shell.run("quorate task submit -c a -l k=1 -l k=2").is(2).says("given twice");
    shell
        .run("quorate kv put b/k plain && quorate kv put a/../b/k dots")
        .is(0)
        .says("`..` segment");
    assert_eq!(shell.run("quorate kv get a/../b/k; quorate kv get b/k").is(0).out, "dotsplain");
}

#[test]
fn mistakes_with_secrets_and_components_name_their_cause() {
    let shell = Shell::open("files");

    shell.write("key", "hunter2\n\n");
    for (command, code, cause) in [
        ("secret set KEY --file key", 0, "ends in a blank line"),
        ("secret set KEY --file hunter2", 3, "not its content"),
        ("secret set KEY two hunter2", 2, "unexpected argument '[hidden]'"),
    ] {
        let ran = shell.run(&format!("quorate {command}")).is(code).says(cause);
        assert!(!ran.err.contains("hunter2"), "{ran:?}");
    }

    let sparse = std::fs::File::create(shell.path("huge.wasm")).expect("a file");
    sparse.set_len(5 << 30).expect("resized");
    for command in ["agent deploy", "agent apply", "policy apply", "plugin push"] {
        shell
            .run(&format!("QUORATE_NAMESPACE= quorate {command} huge.wasm"))
            .is(2)
            .says("limit of 67108864 bytes");
    }
}

#[test]
fn ordinary_spellings_are_accepted() {
    let shell = Shell::open("spellings");
    let granted = shell.run("quorate kv lease grant app --ttl 1m --timeout 60s -o JSON").is(0);
    assert_eq!(granted.json()["ttl_ms"], 60_000);
    shell.run("QUORATE_TIMEOUT=1m QUORATE_OUTPUT=Jsonl quorate task ls --state DEAD_LETTER").is(0);
    shell.run(r#"quorate kv put a/k v --url "${QUORATE_URL#http://}""#).is(0);
    shell.run(r#"QUORATE_TOKEN=$'\xef\xbb\xbf'"$QUORATE_TOKEN"$'\r\n' quorate kv get a/k"#).is(0);
    shell.run(r#"quorate task ls --token "$QUORATE_TOKEN"$'\n'"#).is(0);
    shell.run(r#"printf '\xef\xbb\xbf%s\r\n' "$QUORATE_TOKEN" > token; : > empty"#).is(0);
    shell.run("QUORATE_TOKEN=wrong quorate task ls --token-file token").is(0);
    shell.run("QUORATE_TOKEN_FILE=empty quorate task ls").is(0);
    shell.run("QUORATE_TOKEN= QUORATE_TOKEN_FILE=empty quorate task ls").is(2).says("empty");
    let refused = shell.run(r"quorate task ls --token $'top\nsecret'").is(2).says("token");
    assert!(!refused.err.contains("secret"), "{refused:?}");

    shell.run("QUORATE_TIMEOUT= QUORATE_OUTPUT= QUORATE_NAMESPACE= quorate task ls").is(0);
    shell.run("quorate task ls --limit ten").is(2).says("expected a whole number");
    shell.write("spec.json", "\u{feff}{\"capabilities\": [\"a\"],\r\n\"input\": \"hello\"}");
    shell.run("quorate task get $(quorate task submit --spec='~/spec.json')").is(0).prints("hello");
    for (time, shown) in [
        ("5000", "1970-01-01T"),
        ("4102444800000", "2100-01-01T00:00:00"),
        (r#""9000-01-01T01:00:00+01:00""#, "9000-01-01T00:00:00"),
    ] {
        shell.write("timed.json", &format!(r#"{{"capabilities": ["a"], "not_before": {time}}}"#));
        shell.run("quorate task get $(quorate task submit --spec timed.json)").is(0).prints(shown);
    }
    shell.write("batch.json", "\u{feff}{\"ops\": [{\"get\": {\"key\": \"a/k\"}}]}");
    shell.run("quorate kv batch - < batch.json").is(0);
    let context = r#"printf '\xef\xbb\xbf{"urls": ["%s"], "token": "%s\\r\\n"}' "$QUORATE_URL" "$QUORATE_TOKEN" > context.json
        QUORATE_URL= QUORATE_TOKEN= QUORATE_CONTEXT='~/context.json' quorate kv get a/k"#;
    shell.run(context).is(0);
    for wrong in [r#"{"retry": 3}"#, r#"{"priority": "high"}"#, r#"{"input": 1}"#, "[]"] {
        shell.write("wrong.json", wrong);
        let ran = shell.run("quorate task submit --spec wrong.json").is(2).says("wrong.json");
        assert!(
            ["struct", "u8", "Json", "sequence"].iter().all(|it| !ran.err.contains(it)),
            "{ran:?}"
        );
    }
    let broken = r#"mkdir broken; printf 'name = "x"\nworld = \n' > broken/plugin.toml
        quorate plugin inspect broken"#;
    shell.run(broken).says("plugin.toml:2");
}

#[test]
fn client_needs_no_home_and_no_certificates() {
    let shell = Shell::open("bare");
    let script = r#"env -i SSL_CERT_FILE=/dev/null SSL_CERT_DIR="$HOME" "$(type -P quorate)" \
        --url "$QUORATE_URL" --token "$QUORATE_TOKEN" -n bare"#;
    shell.run(&format!("{script} kv put a/k v && {script} task ls")).is(0);
    shell.run("echo broken > context.json; QUORATE_CONTEXT=context.json quorate kv get a/k").is(0);
}

#[test]
fn keys_are_listed_across_shards() {
    let shell = Shell::open("listing");
    let keys = ["a/1", "b b/1", "c/1", "d/1", "foo", "fop/x"];
    shell.run(&keys.map(|key| format!("quorate kv put '{key}' x")).join(" && ")).is(0);
    let (mut listed, mut more) = (Vec::new(), Some(String::new()));
    while let Some(flags) = more {
        let page = shell.run(&format!("quorate kv ls --limit 2 {flags}")).is(0).out;
        more = page.lines().find_map(|line| line.strip_prefix("more: ")).map(str::to_owned);
        let rows = page.lines().skip(1).filter(|line| !line.starts_with("more: "));
        listed.extend(rows.filter_map(|row| row.split("  ").next()).map(str::to_owned));
    }
    assert_eq!(listed, keys);
    assert_eq!(shell.run("quorate kv ls fo -o jsonl").is(0).out.lines().count(), 2);
}

#[test]
fn users_text_cannot_forge_output() {
    const TEXT: &str = "x\nstate  completed\x1b[2J\u{9b}\u{202e}";
    let shell = Shell::open("forgery");
    shell.write("text", TEXT);
    let task =
        shell.run(r#"quorate task submit -c "$(<text)" -q "$(<text)" -l "$(<text)=$(<text)""#);
    let task = task.is(0).word();
    shell.runtime.block_on(async {
        let (client, namespace) = (shell.client(), shell.namespace.to_owned());
        let worker = Register {
            namespace,
            name: TEXT.to_owned(),
            capabilities: vec![TEXT.to_owned()],
            slots: 1,
        };
        let agent = client.register(&worker).await.expect("registered");
        let taken =
            client.take(agent.id, agent.incarnation, &[], 1, crate::harness::TIMEOUT / 2).await;
        let lease = &taken.expect("a lease")[0].lease;
        client.fail(lease.task, lease.token, TEXT, false).await.expect("failed");
    });
    shell.run(r#"quorate kv put "a/$(<text)" --file text"#).is(0);
    for command in [
        format!("task get {task}"),
        format!("task get {task} -o json"),
        format!("task why {task}"),
        format!("task watch {task}"),
        "task ls".to_owned(),
        "agent ls".to_owned(),
        r#"agent get "$(<text)""#.to_owned(),
        "kv ls".to_owned(),
        r#"kv get "$(<text)""#.to_owned(),
        r#"task get "$(<text)""#.to_owned(),
        r#"task ls --state "$(<text)""#.to_owned(),
        r#"task ls "--$(<text)""#.to_owned(),
    ] {
        // A failure's further lines are its stack trace, which `task watch` leaves out.
        let shown = match command.split(' ').nth(1) {
            Some("why") => "\n  | failed: x\n  | state  completed",
            Some("watch") => "dead-letter (x)\n",
            Some(_) | None => r"x\nstate  completed",
        };
        let all = shell.run(&format!("quorate {command} 2>&1")).prints(shown).out;
        assert!(
            !all.contains(['\x1b', '\u{9b}', '\u{202e}']) && !all.contains("\nstate  c"),
            "{all}"
        );
    }
    assert_eq!(shell.run(r#"quorate kv get "a/$(<text)""#).is(0).out, TEXT);
    let component =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/v1/plugins/balancer.wasm");
    let sign = r"quorate plugin sign p.wasm --version 1.0.0 --name $'x\npublisher  good' > signed";
    let inspected = shell
        .run(&format!("cat '{component}' > p.wasm && {sign} && quorate plugin inspect p.wasm"));
    let inspected = inspected.is(0).prints(r"x\npublisher  good").out;
    assert_eq!(inspected.lines().filter(|line| line.starts_with("publisher")).count(), 1);
    shell.write("my worker.py", "worker.run()");
    shell
        .run("quorate plugin sign 'my worker.py' --version 1.0.0")
        .is(7)
        .says("build 'my worker.py'");
    shell.write("my plugin; x.wasm", "no component");
    shell.run("quorate plugin bench 'my plugin; x.wasm'").says("check 'my plugin; x.wasm'");
}

#[test]
fn closed_pipe_keeps_the_exit_code() {
    let shell = Shell::open("pipes");
    let waiting = shell.start(
        "quorate task submit -c nobody -i '' --wait | { head -1; exec <&-; echo > closed; }",
    );
    shell.await_file("closed");
    let task =
        until("the first state", || Some(waiting.printed("out").split_once(' ')?.0.to_owned()));
    shell.run(&format!("quorate task cancel {task}")).is(0);
    waiting.end().is(1).says("ended as cancelled");
    // The reader of descriptor 3 has exited before the command starts.
    let closed = "exec 3> >(:); wait $!; quorate >&3";
    shell.run(&format!("{closed} task ls")).is(0);
    shell.write("batch.json", r#"{"ops": [{"delete": {"key": "a/b", "expect": {"version": 7}}}]}"#);
    shell.run(&format!("{closed} kv batch batch.json")).is(4);
}

#[test]
fn timeout_bounds_every_command() {
    let shell = Shell::open("timeouts");
    // The kernel accepts connections to this socket, and nothing answers them.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = silent.local_addr().expect("bound");
    let jobs = [
        "task submit -c nobody -i '' --wait".to_owned(),
        "kv put a/k --file -".to_owned(),
        "kv watch a/k".to_owned(),
        "events".to_owned(),
        "elect a/leader".to_owned(),
        format!("plugin pull acme:echo@1.0.0 --registry {silent}"),
        format!("cluster voters set 1,2,3 --group 0 --url {silent}"),
        "dev --nodes 1".to_owned(),
    ]
    .map(|command| shell.start(&format!("exec quorate --timeout 1s {command}")));
    for job in jobs {
        job.end().is(6);
    }
    shell.run("QUORATE_TIMEOUT=1 quorate task submit -c nobody --wait").is(6);
}
