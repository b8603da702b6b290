//! WASI programs as agents, on real nodes and under `quorate plugin run`.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_cli::local::LocalClusterSpec;
use quorate_types::service::Consistency;
use quorate_types::{Payload, TaskSpec, TaskState};
use tokio::task::block_in_place;

use crate::guests::text;
use crate::guests::wasi::Probe;
use crate::harness::{
    QUORATE, TestCluster, agent, assert_mentions, cluster_spec, create_cluster_of, finished,
    quorate, until, until_async, write_file,
};

pub(crate) fn probe() -> PathBuf {
    Probe::Module.path()
}

/// Returns the exit code, standard output and standard error of a command that needs no cluster.
pub(super) fn offline(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = Command::new(QUORATE).args(arguments).output().expect("spawned");
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).expect("text"));
    (output.status.code(), out, err)
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_serve_calls_and_tasks_and_are_upgraded() {
    let [module, handler] = [Probe::Module, Probe::Handler].map(Probe::bytes);
    let env = TestCluster::of(3).await;
    for (name, bytes) in [("upper", &module), ("web", &handler)] {
        let file = write_file(env.dir(), &format!("{name}.wasm"), bytes);
        env.exits(&format!("agent deploy {file} --replicas 3"), 0, &["3 of 3"]);
        env.exits(&format!("call {name} --input hello"), 0, &["HELLO"]);
        let input = write_file(env.dir(), "input", b"repeat 3000000");
        let reply = env.run(&format!("call {name} --file {input}"));
        assert_eq!(reply.matches('x').count(), 3_000_000);
        let (capabilities, input) = (vec![name.into()], Payload::Inline("repeat 100000".into()));
        let spec = TaskSpec { capabilities, input, ..TaskSpec::default() };
        let task = env.client.submit(spec).await.expect("submitted").id;
        let output = finished(&env.client, task).await.result;
        assert!(matches!(output, Some(Payload::Blob { size: 100_000, .. })), "{output:?}");

        let input = write_file(env.dir(), "input", b"panic out of cheese");
        let fragments = ["out of cheese", "src/lib.rs:"];
        let error = env.exits(&format!("call {name} --file {input}"), 1, &fragments);
        assert_eq!(error.matches("the agent failed").count(), 1, "{error}");
        let task = env.run(&format!("task submit -c {name} --file {input} --max-attempts 1"));
        let task = task.split_whitespace().find_map(|word| word.parse().ok()).expect("an id");
        finished(&env.client, task).await;
        env.exits(&format!("task why {task}"), 0, &fragments);
        env.exits(&format!("agent logs {name}"), 0, &fragments);
    }

    // One file runs under two names, and a new version may have another shape.
    env.run(&format!("agent apply {} --plugin upper", env.path("web.wasm").display()));
    env.exits("call upper --input request", 0, &["/upper"]);
    env.run("agent rollback upper");
    env.exits("call upper --input request", 0, &["REQUEST"]);

    let other = text(r#"(component (instance $i) (export "a:b/c" (instance $i)))"#);
    let other = write_file(env.dir(), "other.wasm", &other);
    env.exits(&format!("agent deploy {other}"), 2, &["exports `a:b/c`", "wasi:cli/run"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_program_has_the_name_and_grants_of_its_manifest() {
    let module = Probe::Module.bytes();
    let agents = vec![vec![agent("configured", "upper@1.0.0", 1)]];
    let spec = |dir: &Path| LocalClusterSpec { agents, signed: true, ..cluster_spec(dir, 1) };
    let env = TestCluster::launch(|dir| create_cluster_of(QUORATE, &spec(dir))).await;
    let file = write_file(env.dir(), "main.wasm", &module);
    env.exits(&format!("agent deploy {file}"), 5, &["is not signed"]);

    let key = env.path("publisher.key");
    let sign = format!("plugin sign {file} --name upper --version 1.0.0 --key {}", key.display());
    let sign = |more: &str| offline(&format!("{sign}{more}").split(' ').collect::<Vec<_>>());
    assert_mentions(&sign("").1, &["clock, log, random"]);
    let manifest: serde_json::Value =
        serde_json::from_str(&sign(" --grant log -o json").1).expect("JSON");
    let publisher = manifest["publisher"].as_str().expect("a key");
    env.run(&format!("plugin trust {publisher} --name acme --grant log"));
    env.run(&format!("plugin push {file}"));
    env.exits("call upper --input hello", 0, &["HELLO"]);
    env.exits(&format!("agent deploy {file} --name second -c second"), 0, &["1 of 1"]);
    env.exits("call second --input hash", 1, &["need the grant `random`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_of_a_policy_is_explained() {
    let [policy, program] =
        [Probe::Policy, Probe::Module].map(|it| it.path().display().to_string());
    let env = TestCluster::of(1).await;
    env.run(&format!("agent deploy {program} --name probe"));
    let apply =
        |after| format!(r#"policy apply {policy} --slot failure --config {{"after":{after}}}"#);
    let fragments = ["out of plans", "policy.rs:"];
    assert_mentions(&env.try_run(&apply(1)).1, &fragments);
    env.run(&apply(3));
    for _plan in 0..3 {
        env.exits("call probe --input panic", 1, &["panicked"]);
    }
    let explained = until("the panic is shown", || {
        Some(env.try_run("policy explain").1).filter(|text| text.contains("failed on n1"))
    });
    assert_mentions(&explained, &fragments);
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_token_sees_the_panics_of_only_its_own_policy() {
    let policy = Probe::Policy.path().display().to_string();
    let program = Probe::Module.path().display().to_string();
    let env = TestCluster::of(1).await;
    for namespace in ["shop", "bank"] {
        env.run(&format!("agent deploy {program} --name probe -n {namespace}"));
        let slot = format!("--slot failure --for-namespace {namespace}");
        env.run(&format!(r#"policy apply {policy} {slot} --config {{"after":3}}"#));
    }
    let explain = |namespace: &str, token: &str| {
        let command = format!("policy explain --slot failure --for-namespace {namespace}");
        block_in_place(|| quorate(&command, &env.targets, token)).1
    };
    let panic_in = |namespace: &str, token: &str| {
        for _plan in 0..3 {
            env.exits(&format!("call probe --input panic -n {namespace}"), 1, &["panicked"]);
        }
        let shown = || Some(explain(namespace, token)).filter(|text| text.contains("failed on n1"));
        assert_mentions(&until("the panic is shown", shown), &["out of plans"]);
    };
    let created = env.run("token create shop-ops --role operator -n shop");
    let token = created.lines().next().expect("a secret");

    panic_in("bank", env.token());
    for namespace in ["shop", "bank"] {
        let explained = explain(namespace, token);
        assert!(!explained.contains("out of plans"), "{explained}");
    }
    panic_in("shop", token);
}

#[test]
fn agent_runs_once_without_a_cluster() {
    let run = |probe: Probe, arguments: &[&str]| {
        offline(&[&["plugin", "run", probe.path().to_str().expect("text")], arguments].concat())
    };
    let (code, out, err) = run(Probe::Module, &["--input", "print a"]);
    assert_eq!((code, &*out, &*err), (Some(0), "out a\n", "warn: err a\n"));
    assert_eq!(run(Probe::Module, &["-i", "env A", "--env", "A=b=c"]).1.trim_end(), "b=c");

    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let host = server.local_addr().expect("an address").to_string();
    std::thread::spawn(move || {
        let (mut stream, mut request) = (server.accept()?.0, Vec::new());
        while !request.ends_with(b"ping") {
            let mut byte = [0];
            stream.read_exact(&mut byte)?;
            request.extend(byte);
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\npong")
    });
    let post = format!("post {host}");
    assert_eq!(run(Probe::Agent, &["-i", &post, "--http", &host]).1.trim_end(), "pong");
    for (probe, arguments, expected, fragment) in [
        (Probe::Command, &["-i", &post][..], 1, "is not allowed"),
        (Probe::Module, &["-i", "sleep 3600000", "--deadline", "50"], 1, "timed out after 50 ms"),
        (Probe::Policy, &[], 2, "is a policy"),
    ] {
        let (code, _out, err) = run(probe, arguments);
        assert!(code == Some(expected) && err.contains(fragment), "{code:?} {err}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_task_frees_its_slot() {
    let env = TestCluster::of(1).await;
    env.run(&format!("agent deploy {} --name web", Probe::Handler.path().display()));
    let input = Payload::Inline("retry 3600".into());
    let spec = TaskSpec { capabilities: vec!["web".into()], input, ..TaskSpec::default() };
    let task = env.client.submit(spec).await.expect("submitted").id;

    let deferred = until_async("the task is deferred", async || {
        let view = env.client.task(task, Consistency::Linearizable).await.ok()?.task;
        (view.state == TaskState::Retrying).then_some(view)
    });
    assert_eq!(deferred.await.failures, 0);
    env.exits(&format!("task why {task}"), 0, &["3600000 ms"]);
    env.exits("task submit -c web --input next --wait", 0, &["NEXT"]);
}

#[test]
fn standard_interfaces_reach_keys_variables_and_the_log() {
    let file = Probe::Standard.path().display().to_string();
    let (_code, out, err) = offline(&["plugin", "run", &file, "--env", "MODEL=small"]);
    assert_eq!(err, "error: probe: started\n");
    let expected = [
        r#"[Some("small"), None]"#,
        r#"[Some(("a", [55])), None]"#,
        r#"[("a", None), ("cart/a", Some([55]))]"#,
        "9",
        "Some([57])",
        "-2",
        "501",
        "501 None",
        "None true",
    ];
    assert_eq!(out.lines().collect::<Vec<_>>(), expected);

    let (code, _out, err) = offline(&["plugin", "run", &file, "--grant", "clock"]);
    assert!(code == Some(1) && !err.contains("started"), "{err}");
    assert_mentions(&err, &["AccessDenied", "the grant `keys`"]);
}
