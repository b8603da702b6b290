//! Contexts, tokens, invitations and draining, on a TLS cluster that `node start` forms on loopback.

use quorate_cli::ports;
use serde_json::json;

use super::shared::{Job, Ran, Shell};
use crate::harness::until;

/// Leaves a script only the saved contexts.
const UNSET: &str = "unset QUORATE_URL QUORATE_TOKEN QUORATE_NAMESPACE;";

fn run(shell: &Shell, script: &str) -> Ran {
    shell.run(&format!("{UNSET} {script}"))
}

/// Starts a node whose home is `home`, and returns it with its API address.
fn start_node(shell: &Shell, home: &str, dir: &str, flags: &str) -> (Job, String) {
    let [peer, api] = [(); 2].map(|()| ports::free().expect("a free port"));
    let job = shell.start(&format!(
        "{UNSET} HOME={home} exec quorate node start --dir {dir} --name {dir} --listen {peer} \
         --advertise {peer} --api-listen {api} {flags}"
    ));
    until("the node serves", || job.printed("out").contains('\n').then_some(()));
    (job, api.to_string())
}

#[test]
fn contexts_are_added_selected_and_removed() {
    let shell = Shell::open("contexts");
    shell.run("quorate context add real").is(0).prints("saved and selected");
    run(&shell, "quorate task ls").is(0);
    shell.run("quorate context add real").is(0);
    shell.run("quorate context add real --token other").is(4).says("--replace");
    shell.run("quorate context add wrong --token hidden").is(0).says("quorate context use wrong");
    run(&shell, "quorate task ls --context wrong").is(5);
    shell.run("quorate task ls --context wrong").is(5);
    run(&shell, "quorate context use wrong && quorate task ls").is(5);
    let listed = run(&shell, "quorate context ls -o json").is(0);
    assert!(!listed.out.contains("hidden"), "{listed:?}");
    let listed = &listed.json()["contexts"];
    assert_eq!((&listed[0]["current"], &listed[1]["current"]), (&json!(false), &json!(true)));
    run(&shell, "quorate context rm wrong && quorate task ls").is(2).says("no cluster configured");
    for missing in ["context use wrong", "context rm wrong", "task ls --context wrong"] {
        run(&shell, &format!("quorate {missing}")).is(3).says("no context is named");
    }
    run(&shell, "quorate context add ../x --url 127.0.0.1:1").is(2);
    run(&shell, "quorate context add empty").is(2).says("--url");
    shell.run("echo text > ca.pem; quorate context add x --ca-cert ca.pem").is(2).says("ca.pem");
    shell
        .run(r#"quorate task ls --url "${QUORATE_URL/http/https}""#)
        .is(5)
        .says("does not speak TLS");
    let modes = run(&shell, "stat -c %a .local/state/quorate/context.d/*").is(0);
    assert_eq!(modes.word(), "600");
}

#[test]
#[ignore = "soak suite: processes"]
fn tls_cluster_is_joined_limited_drained_and_survives_its_first_node() {
    let shell = Shell::open("access");
    let run = |script: &str| run(&shell, script);
    let (first, api) = start_node(&shell, "$PWD", "one", "");
    until("the saved context works", || {
        (run("quorate cluster status").code == Some(0)).then_some(())
    });

    let remote =
        format!("HOME=$PWD/remote QUORATE_TOKEN=$(<one/admin-token) quorate --url https://{api}");
    run(&format!("{remote} kv put a/k v --ca-cert one/ca.pem")).is(0);
    run(&format!("QUORATE_CA_CERT=one/ca.pem {remote} task ls")).is(0);
    for command in ["task ls", "kv get a/k"] {
        run(&format!("{remote} {command}"))
            .is(5)
            .says("not signed by a trusted CA")
            .says("--ca-cert");
    }

    let create = "quorate token create ci --role Worker -n a -n b --ttl 1h -o json";
    let issued = run(create).is(0).json();
    assert_eq!(issued["namespaces"], json!(["a", "b"]));
    let token = issued["token"].as_str().expect("a secret");
    run(create).is(4);
    assert!(!run("quorate token ls").is(0).prints("ci    worker  a,b").out.contains(token));
    let limited = format!("QUORATE_TOKEN={token} exec quorate");
    run(&format!("{limited} kv put x/k v -n c")).is(5).says("permission denied");
    run(&format!("{limited} token ls")).is(5);
    let watch = shell.start(&format!("{UNSET} {limited} kv watch x/k -n a"));
    until("the watch runs", || {
        run(&format!("{limited} kv put x/k v -n a")).is(0);
        watch.printed("out").contains("put x/k").then_some(())
    });
    run("quorate token revoke ci").is(0);
    watch.end().is(5);
    run("quorate token revoke ci").is(3);
    run("quorate audit ls").is(0).prints("ACTOR").prints("admin");

    let revoked = run("quorate cluster invite -o json").is(0).json();
    run(&format!("quorate cluster invite revoke {}", revoked["id"])).is(0);
    let invitation = run("quorate cluster invite --uses 2").is(0).word();
    let join = format!("--join {invitation}");

    // A token in the wrong place is neither shown nor stored.
    for (command, secret, code, cause) in [
        ("token revoke", token, 2, "not a token's name"),
        ("token create --role viewer", token, 2, "not a token's name"),
        ("cluster invite revoke", invitation.as_str(), 2, "not an invitation's id"),
        ("node start --dir lost", invitation.as_str(), 2, "unexpected argument"),
        ("node start --dir lost --join-file", invitation.as_str(), 3, "cannot read"),
    ] {
        let refused = run(&format!("quorate {command} {secret}")).is(code).says(cause);
        assert!(!refused.err.contains(secret), "{refused:?}");
        run(&format!("! grep -rqsF {secret} one")).is(0);
    }
    // An unusable certificate costs no invitation: both uses are needed below.
    let [peer, spare] = [(); 2].map(|()| ports::free().expect("a free port"));
    run(&format!(
        "QUORATE_API_TLS_CERT=missing.pem QUORATE_API_TLS_KEY=missing.pem quorate node start \
         --dir lost --listen {peer} --api-listen {spare} {join}"
    ))
    .is(1)
    .says("missing.pem");
    run("test -e lost").is(1);
    run(&format!("quorate task ls --url http://{api} --token any")).is(2).says("serves TLS");

    let _others = ["two", "three"].map(|dir| start_node(&shell, "$PWD/others", dir, &join));
    run("quorate cluster invite ls").is(0).prints("revoked").prints("used up  2/2");
    until("three voters are known to the context", || {
        let voters = run("quorate cluster status").out.matches("n1,n2,n3").count();
        let urls = run("quorate context ls").out.matches("https://").count();
        (voters == 3 && urls == 3).then_some(())
    });

    run("quorate node drain").is(0).prints("n1 is drained");
    run("quorate member ls").is(0).prints("drained");
    run("quorate node drain one --undo").is(0).prints("n1 takes work again");
    drop(first);
    assert_eq!(
        run("quorate kv put a/k again --timeout 50 >&2 && quorate kv get a/k").is(0).out,
        "again"
    );
}
