//! Restricted worker nodes that have joined with `quorate node start`.

use std::fs;

use serde_json::{Value, json};

use super::{Flags, Machine, Program};
use crate::harness::{assert_mentions, until};

impl Machine {
    /// Runs a command at a worker, with the admin token of server `a`.
    fn at(&self, worker: &Flags, line: &str) -> Result<Value, String> {
        let (ca, token) = (self.path("a/ca.pem"), self.read("a/admin-token"));
        let (url, ca) = (&worker.api, ca.display());
        self.try_run(&format!("{line} --url https://{url} --ca-cert {ca} --token {token}"))
    }
}

#[test]
fn restricted_worker_serves_its_namespace_and_refuses_even_the_admin_anything_else() {
    let machine = Machine::new();
    let [a, w] = ["a", "w"].map(Flags::new);
    let _server = machine.start(&a, &[], 1);
    for (flags, cause) in [
        ("--restricted", "add --role worker"),
        ("--role worker --unrestricted --label gpu=a100", "for restricted workers"),
        ("--role worker --restricted --host host:7400", "invalid host"),
    ] {
        assert_mentions(
            &machine.try_run(&format!("cluster invite {flags}")).expect_err(flags),
            &[cause],
        );
    }
    let (token, _id) = machine.invite("--role worker --namespace team --label gpu=a100");
    let restriction = json!({ "namespaces": ["team"], "labels": { "gpu": "a100" }, "hosts": [] });
    assert_eq!(machine.run("cluster invite ls")["invitations"][0]["restriction"], restriction);
    let flags = ["--join", &token, "--label", "gpu=forged"];
    let worker = machine.start(&w, &flags, 2);
    let listed = machine.run("member ls")["members"][1].take();
    assert_eq!((&listed["restriction"], &listed["labels"]), (&restriction, &restriction["labels"]));

    machine.run("agent deploy dev-echo -n team --on gpu=a100");
    let works = || {
        for line in [
            "kv put app/key value",
            "gossip put key value",
            "call echo --input hello",
            "task submit -c echo --input hello --wait",
        ] {
            until(line, || {
                machine
                    .at(&w, &format!("{line} -n team"))
                    .inspect_err(|error| eprintln!("{error}"))
                    .ok()
            });
        }
    };
    works();
    until("the gossip key at the server", || machine.try_run("gossip get key -n team").ok());

    let foreign = machine.run("task submit -c echo --input private")["id"].take();
    let listed = machine.at(&w, "namespace ls").expect("a listing")["namespaces"].take();
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "{listed}");
    assert_eq!(listed[0]["name"], "team");

    let backup = machine.path("backup");
    for line in [
        "kv get app/key",
        "gossip put key value",
        "call echo --input hello",
        &format!("task get {}", foreign.as_str().expect("an id")),
        "queue pause default -n team",
        "token create mine --role admin",
        "cluster invite",
        "audit ls",
        "events -n other",
        &format!("cluster backup {}", backup.display()),
    ] {
        let refusal = machine.at(&w, line).expect_err(line);
        assert_mentions(
            &refusal,
            &["n2 is restricted", &format!("such as n1 at https://{}", a.api), "--url"],
        );
    }

    // The restriction is the cluster's record, which nothing in the worker's directory can change.
    drop(worker);
    fs::remove_dir_all(machine.path("w/data")).expect("written");
    let _worker = machine.start(&w, &flags, 2);
    works();
    assert_mentions(&machine.at(&w, "token ls").expect_err("restricted"), &["n2 is restricted"]);
}

#[test]
fn existing_worker_is_audited_and_can_be_restricted() {
    let machine = Machine::new();
    let [a, w] = ["a", "w"].map(Flags::new);
    let _server = machine.start(&a, &[], 1);
    let (token, _id) = machine.invite("--role worker --unrestricted");
    let _worker = machine.start(&w, &["--join", &token, "--label", "zone=b"], 2);
    machine.at(&w, "token create early --role viewer").expect("a worker keeps its released rights");
    let entry = machine.run("audit ls")[0].take();
    assert_eq!(
        (&entry["act"], &entry["actor"], &entry["node"]),
        (&json!("create token"), &json!("admin"), &json!(2))
    );
    // The command fails on other findings, such as a cluster with one server.
    let is_advised = || {
        let report: Value = serde_json::from_slice(&machine.output("doctor").stdout).expect("JSON");
        report.to_string().contains("worker-unrestricted")
    };
    assert!(is_advised());

    let restricted = machine.run("member restrict 2 --namespace a,b");
    assert_eq!(restricted["restriction"]["labels"], json!({ "zone": "b" }));
    assert!(!is_advised());
    let unchanged = machine.output_with("member restrict 2", &[("QUORATE_NAMESPACE", "a")]);
    assert_mentions(&String::from_utf8_lossy(&unchanged.stderr), &["QUORATE_NAMESPACE is `a`"]);
    machine.at(&w, "kv put app/key value -n b").expect("allowed");
    machine.at(&w, "gossip put key value -n b").expect("allowed");
    let (url, ca) = (format!("https://{}", w.api), machine.path("a/ca.pem"));
    let (token, ca) = (machine.read("a/admin-token"), ca.display());
    let line = format!("gossip watch key --initial -n b -o jsonl --url {url} --ca-cert {ca}");
    let (arguments, log) = (Vec::from_iter(line.split(' ')), machine.path("watch.log"));
    let mut watch = Program::start(&arguments, log, &[("QUORATE_TOKEN", &token)]);
    watch.first_json();
    machine.run("member restrict 2 --namespace a");
    assert!(!watch.end().success());
    assert_mentions(&machine.read("watch.log"), &["n2 is restricted"]);
    for line in ["kv get app/key -n b", "token create late --role viewer"] {
        assert_mentions(&machine.at(&w, line).expect_err(line), &["n2 is restricted"]);
    }
    for (line, cause) in
        [("member restrict 2 -n b", "cannot gain"), ("member restrict 1", "is a server")]
    {
        assert_mentions(&machine.try_run(line).expect_err(line), &[cause]);
    }
}
