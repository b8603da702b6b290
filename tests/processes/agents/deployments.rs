//! Deployments on real nodes, through the command line.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;

use quorate_cli::local::LocalClusterSpec;
use quorate_client::CallRequest;
use quorate_types::deployment::{DeploymentName, DeploymentState, DeploymentView};
use quorate_types::plugin::{Manifest, PublisherKey};
use quorate_types::service::Consistency;
use quorate_types::{TaskSpec, TaskState};
use serde_json::{Value, json};

use crate::guests;
use crate::harness::{
    QUORATE, TIMEOUT, TestCluster, agent, cluster_spec, create_cluster, create_cluster_of,
    finished, http, quorate, until_async, worker, write_file,
};

/// The agent `digger`, which logs its name and returns one letter.
fn version(letter: u8) -> Vec<u8> {
    let handle = format!(
        "(call $log (i32.const 1) (i32.const 64) (i32.const 6))
        (call $sleep (i64.const 20))
        (i32.store8 (i32.const 400) (i32.const {letter}))
        (call $inline (i32.const 400) (i32.const 1))"
    );
    guests::agent(&["log", "sleep"], &handle)
}

/// An agent that fetches the URL in its input, and returns `0` for success or `1` for an error.
fn fetcher() -> Vec<u8> {
    let get = u32::from_le_bytes(*b"GET\0");
    let handle = format!(
        "(i32.store (i32.const 408) (i32.const {get}))
        (call $send (i32.const 408) (i32.const 3) (local.get 9) (local.get 10) (i32.const 0)
          (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 30000) (i32.const 512))
        (i32.store8 (i32.const 400) (i32.add (i32.const 48) (i32.load8_u (i32.const 512))))
        (call $inline (i32.const 400) (i32.const 1))"
    );
    guests::agent(&["send"], &handle)
}

async fn until_deployment(
    env: &TestCluster,
    name: &str,
    is: impl Fn(&DeploymentView) -> bool,
) -> DeploymentView {
    let id = DeploymentName::new("default", name);
    until_async(name, async || {
        env.client.deployment(&id, Consistency::Linearizable).await.ok().filter(&is)
    })
    .await
}

/// Waits until a deployment runs on exactly these nodes.
async fn runs_on(env: &TestCluster, name: &str, nodes: &[u64]) {
    until_deployment(env, name, |view| {
        let mut placed: Vec<u64> = view.replicas.iter().map(|replica| replica.node.0).collect();
        placed.sort_unstable();
        view.state == DeploymentState::Running && placed == nodes
    })
    .await;
}

async fn waits(env: &TestCluster, name: &str, fragment: &str) -> DeploymentView {
    until_deployment(env, name, |view| {
        view.state == DeploymentState::Waiting
            && view.reason.as_ref().is_some_and(|reason| reason.contains(fragment))
    })
    .await
}

async fn call(env: &TestCluster, capability: &str, input: &str) -> String {
    let mut call = CallRequest::new(capability, input.to_owned());
    call.deadline = TIMEOUT / 2;
    let reply = env.client.call(&call).await.expect("a reply");
    String::from_utf8_lossy(&reply.body).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn deployment_is_placed_upgraded_replaced_scaled_and_removed() {
    let workers = [(); 2].map(|()| worker(&[("zone", "a")], Vec::new()));
    let mut env = TestCluster::with_workers(1, &workers).await;
    let (first, second) = (
        write_file(env.dir(), "a.wasm", &version(b'a')),
        write_file(env.dir(), "b.wasm", &version(b'b')),
    );
    let deploy =
        format!("agent deploy {first} --replicas 2 --on zone=a --concurrency 3 --grant log,clock");
    env.exits(&deploy, 0, &["`digger` is running, with 2 of 2"]);
    let agents = env.client.agents(&["dig".to_owned()], Consistency::Linearizable).await;
    let agents = agents.expect("replies").into_iter().map(|it| (it.spec.node.0, it.spec.slots));
    assert_eq!(agents.collect::<BTreeSet<_>>(), [(2, 3), (3, 3)].into());
    assert_eq!(call(&env, "dig", "x").await, "a");
    env.exits("agent logs digger", 0, &["info: digger"]);
    env.exits("agent logs nobody", 3, &["no deployment or agent"]);
    env.exits("agent logs digger -n other", 3, &["no deployment or agent"]);

    let greedy = write_file(env.dir(), "f.wasm", &fetcher());
    env.exits(&format!("agent apply {greedy}"), 4, &["deployment `digger` in namespace `default`"]);
    env.exits(&format!("agent apply {second}"), 0, &["agent:digger"]);
    for _call in 0..6 {
        assert_eq!(call(&env, "dig", "x").await, "b");
    }
    env.run("agent rollback digger");
    assert_eq!(call(&env, "dig", "x").await, "a");
    assert!(
        env.client
            .agents(&[], Consistency::Linearizable)
            .await
            .expect("replies")
            .iter()
            .all(|it| it.incarnation.0 == 1)
    );

    // No task is lost when a replica's node dies.
    let spec = TaskSpec { capabilities: vec!["dig".to_owned()], ..TaskSpec::default() };
    let mut tasks = Vec::new();
    for _task in 0..30 {
        tasks.push(env.client.submit(spec.clone()).await.expect("accepted").id);
    }
    env.kill_node(2).expect("a live node");
    runs_on(&env, "digger", &[2, 2]).await;
    for task in tasks {
        assert_eq!(finished(&env.client, task).await.state, TaskState::Completed);
    }
    env.exits("agent logs digger", 0, &["did not answer are missing: n3"]);
    env.start_node(2).expect("spawned");
    env.wait_ready(2, TIMEOUT).await.expect("the node restarts");
    env.exits("node drain 2", 0, &["is drained"]);
    runs_on(&env, "digger", &[3, 3]).await;
    env.run("node drain 2 --undo");

    env.exits("agent scale digger --every-node", 0, &["2 of 2"]);
    runs_on(&env, "digger", &[2, 3]).await;
    env.exits("agent scale digger 5", 0, &["5 of 5"]);
    env.exits("agent deployments", 0, &["5/5"]);
    env.exits("agent deploy dev-echo --every-node -n other", 0, &["3 of 3"]);
    env.exits("agent undeploy digger", 0, &["is removed"]);
    env.exits("agent undeploy digger", 3, &["does not exist"]);
    env.exits("agent scale digger 1", 3, &["`quorate agent deployments`"]);
    let agents = env.client.agents(&[], Consistency::Linearizable).await.expect("replies");
    assert!(
        agents.len() == 3 && agents.iter().all(|it| it.spec.namespace == "other"),
        "{agents:?}"
    );
    env.exits("audit ls", 0, &["undeploy agent"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn deployment_that_cannot_run_says_why() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let host = server.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        let (mut stream, _peer) = server.accept().expect("a client");
        assert!(stream.read(&mut [0; 4096]).expect("a request") > 0);
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").expect("written");
    });
    let env = TestCluster::launch(|dir| {
        let mut cluster = create_cluster(dir, 1, Vec::new());
        cluster.allow_http(std::slice::from_ref(&host)).expect("allowed on the server");
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("a worker that allows no host");
        cluster
    })
    .await;
    let (plain, fetcher) = (
        write_file(env.dir(), "a.wasm", &version(b'a')),
        write_file(env.dir(), "f.wasm", &fetcher()),
    );

    let nowhere = format!("agent deploy {plain} --name lost --on zone=b");
    let mut command = std::process::Command::new(QUORATE);
    command.args(nowhere.split(' ')).env("QUORATE_URL", &env.urls()[0]);
    let output = command.env("QUORATE_TOKEN", env.token()).output().expect("spawned");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(6) && error.contains("no node has the label zone=b"),
        "{error}"
    );
    env.exits("agent deployments", 0, &["no node has the label zone=b"]);
    env.exits("agent undeploy lost", 0, &["is removed"]);

    // The worker is tried first, and refuses.
    env.exits(&format!("agent deploy {fetcher} --name in -c in --http {host}"), 0, &["1 of 1"]);
    runs_on(&env, "in", &[1]).await;
    assert_eq!(call(&env, "in", &format!("http://{host}/")).await, "0");
    env.exits(&format!("agent deploy {fetcher} --name in --unset http"), 0, &["1 of 1"]);
    assert_eq!(call(&env, "in", &format!("http://{host}/")).await, "1", "the host is withdrawn");
    env.run(&format!("agent deploy {fetcher} --name out --http a.test --no-wait"));
    waits(&env, "out", "node n2 refuses it (`a.test` is not in `http`").await;

    let crashing = write_file(env.dir(), "c.wasm", &guests::agent_crashing_at_start());
    env.run(&format!("agent deploy {crashing} --name crash --no-wait"));
    let placed = waits(&env, "crash", "backing off").await.replicas;
    let id = DeploymentName::new("default", "crash");
    until_async("the start is tried again", async || {
        let logs = env.client.deployment_logs(&id, Default::default(), 10).await.ok()?;
        assert!(logs.lines.iter().all(|line| line.node == placed[0].node && line.level == "error"));
        (logs.lines.len() > 1).then_some(())
    })
    .await;
    assert_eq!(waits(&env, "crash", "backing off").await.replicas, placed);

    let garbage = write_file(env.dir(), "g.wasm", b"\0asm garbage");
    for (flags, code, fragment) in [
        (format!("{plain} --name bad --grant clock"), 2, "not granted"),
        (format!("{plain} --name bad --grant everything"), 2, "unknown grant"),
        (format!("{plain} --name bad --concurrency 5000"), 2, "at most"),
        (format!("{plain} --name bad --http a.test/path"), 2, "allows nothing"),
        (format!("{plain} --replicas 2 --every-node"), 2, "cannot be used with"),
        ("dev-echo --name crash".to_owned(), 4, "runs plugin `digger`"),
        ("digger@1.0.0".to_owned(), 3, "digger"),
    ] {
        env.exits(&format!("agent deploy {flags}"), code, &[fragment]);
    }
    let refused = env.try_run(&format!("agent deploy {garbage} --name bad"));
    assert_ne!(refused.0, Some(0), "{refused:?}");
    env.exits("agent deployments bad", 3, &["does not exist"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn signatures_are_enforced_and_releases_run_by_name() {
    const SEED: [u8; 32] = [5; 32];
    let agents = vec![vec![agent("configured", "digger@1.0.0", 1)]];
    let spec = |dir: &Path| LocalClusterSpec { agents, signed: true, ..cluster_spec(dir, 1) };
    let env = TestCluster::launch(|dir| create_cluster_of(QUORATE, &spec(dir))).await;
    let signed = |letter, number: &str| {
        let manifest = Manifest {
            name: "digger".to_owned(),
            version: number.parse().expect("a version"),
            world: "agent".to_owned(),
            grants: ["log", "clock"].map(str::to_owned).into(),
            publisher: PublisherKey::new([0; 32]),
        };
        let component = quorate_signing::sign_plugin(&version(letter), manifest, &SEED);
        write_file(env.dir(), &format!("{number}.wasm"), &component)
    };
    let (old, new) = (signed(b'a', "1.0.0"), signed(b'b', "2.0.0"));
    let trust = format!("plugin trust {} --name acme", quorate_signing::publisher_of(&SEED));
    env.exits(
        &format!("agent deploy {}", write_file(env.dir(), "u.wasm", &version(b'u'))),
        5,
        &["is not signed"],
    );
    env.exits(&format!("agent deploy {old}"), 5, &["does not trust"]);
    env.run(&trust);
    env.exits(&format!("agent deploy {old}"), 5, &["not granted to publisher"]);
    env.run(&format!("{trust} --grant log --grant clock"));
    env.exits("audit ls", 0, &["is not signed"]);

    env.run(&format!("plugin push {old}"));
    assert_eq!(call(&env, "dig", "x").await, "a", "the configured agent starts");
    env.exits("agent logs configured", 0, &["configured info: digger"]);
    env.exits("agent deploy digger@1.0.0 -c old", 0, &["1 of 1"]);

    env.run(&format!("plugin push {new}"));
    let url = format!("{}/v1/deployments/next", env.urls()[0]);
    let body =
        json!({ "plugin": "digger@2.0.0", "replicas": "every-node", "capabilities": ["new"] });
    let request = http().put(url).bearer_auth(env.token()).body(body.to_string());
    let response = request.send().await.expect("a response").bytes().await.expect("a body");
    let view: Value = serde_json::from_slice(&response).expect("JSON");
    assert_eq!(view["version"], "2.0.0", "{view}");
    assert_eq!([call(&env, "old", "x").await, call(&env, "new", "x").await], ["a", "b"]);
    env.exits("agent deploy digger@1.0.0 --name again", 5, &["older than 2.0.0"]);
    env.exits("agent deploy digger@1.0.0 -c old --replicas 2", 0, &["2 of 2"]);

    // A rollback may restore an older version, but only that of a trusted publisher.
    env.run("agent deploy digger@2.0.0");
    env.run("plugin distrust acme");
    env.exits("agent rollback digger", 5, &["`digger` 1.0.0 is signed by", "trusted"]);
    assert_eq!(call(&env, "old", "x").await, "b");

    env.run(&format!("{trust} --grant log --grant clock"));
    env.exits("agent rollback digger", 0, &["digger@2.0.0 -> digger@1.0.0"]);
    assert_eq!(call(&env, "old", "x").await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_in_one_namespace_leaves_another_on_its_own_code() {
    let env = TestCluster::with_workers(1, &[]).await;
    let file = |letter: u8| write_file(env.dir(), &format!("{letter}.wasm"), &version(letter));
    let answers = || ["a", "b"].map(|namespace| env.run(&format!("call dig -i x -n {namespace}")));
    let letters = || answers().map(|answer| answer.chars().next());
    env.run(&format!("agent deploy {} -n a --grant log,clock", file(b'1')));
    env.run(&format!("agent deploy {} -n b", file(b'2')));

    let upgrade = format!("agent apply {}", file(b'3'));
    env.run(&format!("{upgrade} -n a"));
    assert_eq!(letters(), [Some('3'), Some('2')]);
    env.exits("agent deployments digger -n a", 0, &["clock,log"]);

    env.exits(&format!("{upgrade} -n c"), 3, &["no deployment of plugin `digger`"]);
    env.exits(&upgrade, 2, &["a,b", "--all-namespaces"]);
    env.exits("agent rollback digger", 2, &["a,b", "--all-namespaces"]);
    assert_eq!(letters(), [Some('3'), Some('2')]);

    env.run(&format!("{upgrade} --all-namespaces"));
    assert_eq!(letters(), [Some('3'), Some('3')]);
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_of_a_namespace_rolls_back_only_its_own_deploy() {
    let env = TestCluster::with_workers(1, &[]).await;
    let file = |letter: u8| write_file(env.dir(), &format!("{letter}.wasm"), &version(letter));
    let answer = |namespace| env.run(&format!("call dig -i x -n {namespace}")).chars().next();
    for namespace in ["a", "b"] {
        for letter in [b'1', b'2'] {
            env.run(&format!("agent deploy {} --name mine -n {namespace}", file(letter)));
        }
    }

    let created = env.run("token create team --role operator -n a");
    let token = created.lines().next().expect("a secret");
    let roll_back = |namespace: &str| {
        let line = format!("agent rollback mine -n {namespace}");
        tokio::task::block_in_place(|| quorate(&line, &env.urls(), token))
    };

    let (code, output) = roll_back("b");
    assert_eq!(code, Some(5), "{output}");
    let (code, output) = roll_back("a");
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(["a", "b"].map(answer), [Some('1'), Some('2')]);

    env.exits("agent rollback mine -n a", 4, &["has no previous version"]);
    env.exits("agent rollback nobody", 3, &["no deployment or plugin `nobody`"]);
    env.exits("audit ls", 0, &["roll back agent"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_lines_name_their_task_and_are_selected_by_it() {
    let env = TestCluster::with_workers(1, &[]).await;
    env.run(&format!("agent deploy {}", write_file(env.dir(), "a.wasm", &version(b'a'))));

    let spec = TaskSpec { capabilities: vec!["dig".to_owned()], ..TaskSpec::default() };
    let mut tasks = Vec::new();
    for _task in 0..2 {
        let task = env.client.submit(spec.clone()).await.expect("accepted").id;
        finished(&env.client, task).await;
        tasks.push(task.to_string());
    }
    call(&env, "dig", "x").await;

    let tasks_of = |arguments: &str| -> Value {
        let output = env.run(&format!("agent logs {arguments} -o json"));
        let logs: Value = serde_json::from_str(&output).expect("JSON");
        logs["lines"].as_array().expect("lines").iter().map(|line| line["task"].clone()).collect()
    };
    let first = &tasks[0];
    assert_eq!(tasks_of("digger"), json!([first, tasks[1], null]));
    assert_eq!(tasks_of(&format!("--task {first}")), json!([first]));
    assert_eq!(tasks_of(&format!("digger --task {first}")), json!([first]));
    assert_eq!(tasks_of(&format!("other --task {first}")), json!([]));

    env.exits("agent logs digger", 0, &[&format!("digger.1 {first} info: digger")]);
    env.exits(&format!("agent logs --task {first} -n other"), 3, &["not `other`"]);
}
