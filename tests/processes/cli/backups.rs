//! A scheduled backup through a worker node: its token, its output, its metric and its audit trail.

use quorate_cli::ports;
use serde_json::Value;

use super::shared::{Job, Shell};
use crate::harness::until;

/// Leaves a script only the saved context.
const UNSET: &str = "unset QUORATE_URL QUORATE_TOKEN QUORATE_NAMESPACE;";

/// Returns the command that starts a node whose log is off, and the node's URL.
fn node_command(name: &str, flags: &str) -> (String, String) {
    let [peer, api] = [(); 2].map(|()| ports::free().expect("a free port"));
    let command = format!(
        "{UNSET} QUORATE_LOG=off exec quorate node start --dir {name} --name {name} \
         --listen {peer} --advertise {peer} --api-listen {api} {flags}"
    );
    (command, format!("https://{api}"))
}

fn start(shell: &Shell, command: &str) -> Job {
    let node = shell.start(command);
    until("the node serves", || node.printed("out").contains('\n').then_some(()));
    node
}

/// The operation and the outcome of each audit line of this actor.
fn trail(node: &Job, actor: &str) -> Vec<String> {
    let log = node.printed("err");
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let summary = |event: Value| {
        let fields = &event["fields"];
        let text = format!("{}: {}", fields["operation"].as_str()?, fields["outcome"].as_str()?);
        (event["target"] == "quorate_audit" && fields["actor"] == actor).then_some(text)
    };
    events.filter_map(summary).collect()
}

#[test]
fn backup_token_streams_a_backup_that_is_audited_and_remembered() {
    let shell = Shell::open("backups");
    let run = |script: &str| shell.run(&format!("{UNSET} set -o pipefail; {script}"));
    let (start_server, server_url) = node_command("server", "");
    let server = start(&shell, &start_server);
    let last_backup = || {
        let sample = run(&format!(
            "curl -sf --noproxy '*' --cacert server/ca.pem --oauth2-bearer $(<server/admin-token) \
             {server_url}/metrics | sed -n 's/^quorate_last_backup_timestamp_seconds //p'"
        ));
        sample.out.trim().parse::<u64>().ok()
    };

    let token = run("quorate token create nightly --backup-only --ttl 3d").is(0).word();
    run("quorate token create other --backup-only -n team").is(2);
    run("quorate token ls").is(0).prints("nightly  backup-only");
    run("quorate doctor").prints("token `nightly` expires in 3 days");

    let invitation = run("quorate cluster invite --role worker --unrestricted").is(0).word();
    let (start_worker, url) = node_command("worker", &format!("--join {invitation}"));
    let worker = start(&shell, &format!("HOME=$PWD/elsewhere; {start_worker}"));
    let nightly = format!("QUORATE_TOKEN={token} quorate --url {url} --ca-cert server/ca.pem");

    // A backup counts only if it is complete and its output was accepted.
    run(&format!("{nightly} cluster backup --stdout --without-blobs > partial")).is(0);
    run(&format!("{nightly} token revoke nightly")).is(5);
    run("exec 3> >(:); wait $!; quorate cluster backup --stdout >&3").is(1);
    assert_eq!(last_backup(), Some(0));

    run(&format!("{nightly} cluster backup --stdout -o json | cat > whole")).is(0);
    run("quorate storage verify whole").is(0);
    let taken = until("the backup is recorded", || last_backup().filter(|taken| *taken > 0));

    let mut lines = trail(&worker, "nightly");
    // The client repeats a request for which the new node was not ready.
    lines.retain(|line| !line.ends_with("unknown"));
    let expected = [
        "GET /v1/cluster/backup: ok",
        "DELETE /v1/tokens/{name}: denied",
        "GET /v1/cluster/backup: ok",
        "PUT /v1/cluster/backup/last: ok",
    ];
    assert_eq!(lines, expected);
    assert!(trail(&server, "nightly").is_empty(), "only the receiving node writes a line");

    drop(server);
    let _server = start(&shell, &start_server);
    until("the time survives the restart", || (last_backup() == Some(taken)).then_some(()));
}
