//! Deployments from source, with stand-ins for the interpreter. Most answer with one letter, and the
//! test reports for them, as release 0.1.0's library would. `tests/hosted` runs the real interpreters.

mod layers;

use quorate_client::CallRequest;
use quorate_node::source::{Description, Source, WorkerOptions};
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Digest, Payload, TaskId, TaskSpec, TaskState};
use serde_json::{Value, json};

use crate::guests;
use crate::guests::source::Act::{Await, Finish, Send};
use crate::harness::{
    TestCluster, assert_mentions, finished, http, read_task, start_all, until_async, write_file,
};

/// A version's file and its name.
struct Version {
    file: String,
    name: String,
}

fn version_of(cluster: &TestCluster, interpreter: &[u8], tag: char, handlers: &[&str]) -> Version {
    version_with(cluster, interpreter, tag, handlers, WorkerOptions::default())
}

fn version_with(
    cluster: &TestCluster,
    interpreter: &[u8],
    tag: char,
    handlers: &[&str],
    options: WorkerOptions,
) -> Version {
    let capabilities: Vec<String> = handlers.iter().map(|name| (*name).to_owned()).collect();
    let description = Description {
        name: "app".to_owned(),
        entry: format!("{tag}.py"),
        pausing: capabilities.iter().cloned().collect(),
        capabilities,
        options,
        ..Description::default()
    };
    let component = Source { interpreter, description, archive: &[0; 1024] }.encode();

    let file = write_file(&cluster.path(""), &format!("{tag}.wasm"), &component);
    Version { file, name: Digest::of(&component).short() }
}

fn version(cluster: &TestCluster, letter: char, handlers: &[&str]) -> Version {
    let handle = format!(
        "(i32.store8 (i32.const 400) (i32.const {})) (call $inline (i32.const 400) (i32.const 1))",
        u32::from(letter)
    );
    version_of(cluster, &guests::agent(&[], &handle), letter, handlers)
}

fn deploy(cluster: &TestCluster, version: &Version) {
    cluster.run(&format!("agent deploy {} --every-node --concurrency 32", version.file));
}

async fn api(cluster: &TestCluster, path: &str, body: Option<Value>) -> Option<Value> {
    api_at(cluster, 0, path, body).await
}

async fn api_at(
    cluster: &TestCluster,
    node: usize,
    path: &str,
    body: Option<Value>,
) -> Option<Value> {
    let url = format!("{}/v1/{path}", cluster.urls()[node]);
    let request = body.map_or_else(|| http().get(&url), |body| http().post(&url).json(&body));
    let request = request.bearer_auth(cluster.token());
    let response = request.send().await.ok()?.error_for_status().ok()?;
    Some(response.json().await.unwrap_or_default())
}

/// An attempt that holds its lease.
struct Attempt {
    task: TaskId,
    token: Value,
    version: String,
}

impl Attempt {
    async fn of(cluster: &TestCluster, task: TaskId) -> Self {
        until_async("an attempt", async || {
            let read = api(cluster, &format!("tasks/{task}"), None).await?;
            let token = read["lease"].get("token")?.clone();
            Some(Self { task, token, version: read["run"]["version"].as_str()?.to_owned() })
        })
        .await
    }

    async fn report(&self, cluster: &TestCluster, action: &str, mut body: Value) {
        body["token"] = self.token.clone();
        let reported = api(cluster, &format!("tasks/{}/{action}", self.task), Some(body)).await;
        assert!(reported.is_some(), "{action} of {} was refused", self.task);
    }

    async fn suspend(&self, cluster: &TestCluster) {
        let entries = json!([{"name": "go", "signal": true}]);
        let write = json!({"after": 0, "entries": entries, "suspend": {"on": ["go"]}});
        self.report(cluster, "journal", write).await;
    }
}

async fn begin(cluster: &TestCluster, version: &Version) -> Attempt {
    // The shard's leader grants the lease from its own copy of the agents, and any node may lead.
    for node in 0..cluster.urls().len() {
        until_async("replicas with the version", async || {
            let agents = api_at(cluster, node, "agents?capability=flow", None).await?;
            let mut up = agents["agents"].as_array()?.iter().filter(|it| it["status"] == "up");
            up.all(|agent| agent["version"] == *version.name).then_some(())
        })
        .await;
    }

    let spec = TaskSpec { capabilities: vec!["flow".to_owned()], ..TaskSpec::default() };
    let task = cluster.client.submit(spec).await.expect("submitted").id;
    let attempt = Attempt::of(cluster, task).await;
    assert_eq!(attempt.version, version.name);
    attempt
}

async fn wake(cluster: &TestCluster, task: TaskId) -> Attempt {
    cluster.client.signal(task, "go", "now".into()).await.expect("signalled");
    Attempt::of(cluster, task).await
}

async fn await_kept(cluster: &TestCluster, expected: &[&Version]) {
    let id = DeploymentName::new("default", "app");
    until_async("the kept versions", async || {
        let detail = cluster.client.deployment_detail(&id, Linearizable).await.ok()?;
        let kept = detail.kept_versions.iter().map(|version| version.digest.short());
        kept.eq(expected.iter().map(|version| version.name.clone())).then_some(())
    })
    .await;
}

async fn call(cluster: &TestCluster, capability: &str) -> String {
    let reply = cluster.client.call(&CallRequest::new(capability, "")).await.expect("replied");
    String::from_utf8_lossy(&reply.body).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_stay_with_their_version_through_deploys_and_restarts() {
    let mut cluster = TestCluster::of(3).await;
    let first = version(&cluster, 'a', &["flow", "dropped"]);
    let [unused, second, third] = ['b', 'c', 'd'].map(|it| version(&cluster, it, &["flow"]));

    deploy(&cluster, &first);
    let old = begin(&cluster, &first).await;
    old.suspend(&cluster).await;
    deploy(&cluster, &unused);
    deploy(&cluster, &second);
    // This attempt writes to its journal only after a deploy that also changes settings.
    let slow = begin(&cluster, &second).await;
    cluster.run(&format!("agent deploy {} --every-node --concurrency 9 --swarm new", third.file));
    until_async("the new swarm", async || {
        let swarm = api(&cluster, "swarms/new", None).await?;
        (swarm["members"].as_array()?.len() == 3).then_some(())
    })
    .await;
    await_kept(&cluster, &[&second, &first]).await;
    slow.suspend(&cluster).await;

    (0..3).for_each(|node| _ = cluster.kill_node(node).expect("killed"));
    start_all(&mut cluster).await;
    let new = begin(&cluster, &third).await;
    assert_eq!(call(&cluster, "flow").await, "d");
    assert_eq!(call(&cluster, "dropped").await, "a", "an old run may still need this handler");
    assert_mentions(&cluster.run("agent deployments app"), &[&first.name, "unfinished runs: 1"]);

    for (task, version) in [(old.task, &first), (slow.task, &second)] {
        let attempt = wake(&cluster, task).await;
        assert_eq!(attempt.version, version.name);
        attempt.report(&cluster, "complete", json!({})).await;
    }
    new.report(&cluster, "complete", json!({})).await;
    await_kept(&cluster, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_and_rollback_move_a_run_and_bad_source_changes_nothing() {
    let cluster = TestCluster::of(1).await;
    let [faulty, repaired, withdrawn] = ['a', 'b', 'c'].map(|it| version(&cluster, it, &["flow"]));
    deploy(&cluster, &faulty);
    let run = begin(&cluster, &faulty).await;
    run.suspend(&cluster).await;
    wake(&cluster, run.task).await.report(&cluster, "pause", json!({"reason": "a bug"})).await;

    let broken = version_of(&cluster, &guests::agent_crashing_at_start(), 'x', &["flow"]);
    let value = write_file(&cluster.path(""), "key", b"hidden");
    cluster.run(&format!("secret set KEY --file {value}"));
    for flags in ["", "--secret KEY"] {
        cluster.exits(&format!("agent deploy {} {flags}", broken.file), 2, &["cannot be deployed"]);
    }
    assert_eq!(call(&cluster, "flow").await, "a");

    deploy(&cluster, &repaired);
    let resumed = Attempt::of(&cluster, run.task).await;
    assert_eq!(resumed.version, repaired.name);
    resumed.report(&cluster, "complete", json!({})).await;

    cluster.run(&format!("agent apply {}", withdrawn.file));
    let run = begin(&cluster, &withdrawn).await;
    run.suspend(&cluster).await;
    cluster.run("agent rollback app");
    begin(&cluster, &repaired).await;
    assert_eq!(wake(&cluster, run.task).await.version, repaired.name);
}

#[tokio::test(flavor = "multi_thread")]
async fn run_waits_for_its_deployment_until_that_is_removed() {
    let cluster = TestCluster::of(1).await;
    let [own, other] = ['a', 'b'].map(|it| version(&cluster, it, &["flow"]));
    deploy(&cluster, &own);
    let run = begin(&cluster, &own).await;
    run.suspend(&cluster).await;

    cluster.run("agent scale app 0");
    cluster.run(&format!("agent deploy {} --name other --concurrency 8", other.file));
    cluster.client.signal(run.task, "go", "now".into()).await.expect("signalled");
    // The leader has passed over the older run by the time that it assigns this one.
    begin(&cluster, &other).await;
    assert_eq!(read_task(&cluster.client, run.task).await.state, TaskState::Queued);

    cluster.run("agent undeploy app");
    assert_eq!(Attempt::of(&cluster, run.task).await.version, other.name);
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_of_another_project_does_not_replace_one_with_its_name() {
    let cluster = TestCluster::with_workers(1, &[]).await;
    deploy(&cluster, &version(&cluster, 'a', &["order", "refund"]));
    deploy(&cluster, &version(&cluster, 'b', &["order"]));

    let other = format!("agent deploy {}", version(&cluster, 'c', &["chat"]).file);
    cluster.exits(&other, 4, &["serves order", "--name", "--replace"]);
    assert!(cluster.run("call order -i x").starts_with('b'));

    cluster.run(&format!("{other} --replace"));
    assert!(cluster.run("call chat -i x").starts_with('c'));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_runs_the_core_for_a_guest_that_imports_it() {
    let step = r#"[[0, "seen"], [1, {"ask": {"name": "pan", "entry": {"step": {}}}}],
        [1, {"wait": {"request": 1, "operations": [0]}}], [1, "quiet"]]"#;
    let result =
        r#"[[0, "seen"], [1, {"end_try": {"step": 0, "outcome": {"result": {"data": [0, 2]}}}}]]"#;
    let end = r#"[[0, "seen"], [1, {"return": {"result": [0, 4]}}], [1, "end"]]"#;
    let script =
        [Await, Send(step, ""), Await, Send(result, "42"), Await, Send(end, "gold"), Finish];

    let cluster = TestCluster::of(1).await;
    let version = version_of(&cluster, &guests::source::interpreter(&script), 'a', &["dig"]);
    deploy(&cluster, &version);

    let spec = TaskSpec { capabilities: vec!["dig".to_owned()], ..TaskSpec::default() };
    let task = cluster.client.submit(spec).await.expect("submitted").id;
    assert_eq!(finished(&cluster.client, task).await.result, Some(Payload::Inline("gold".into())));

    let journal = cluster.client.journal(task, Linearizable).await.expect("a journal");
    let step = journal.iter().find(|entry| entry.name == "pan").expect("the step");
    assert_eq!(step.value, Some(Payload::Inline("42".into())));
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_after_a_deploy_restores_the_previous_source_and_moves_its_runs() {
    let cluster = TestCluster::of(1).await;
    let [restored, withdrawn] = ['a', 'b'].map(|it| version(&cluster, it, &["flow"]));
    deploy(&cluster, &restored);
    deploy(&cluster, &withdrawn);
    let run = begin(&cluster, &withdrawn).await;
    run.suspend(&cluster).await;
    await_kept(&cluster, &[]).await;

    cluster.run("agent rollback app");
    begin(&cluster, &restored).await;
    assert_eq!(wake(&cluster, run.task).await.version, restored.name);
    assert_eq!(call(&cluster, "flow").await, "a");
}

/// A worker whose source has a concurrency, a weight, a label and a swarm.
fn version_with_options(cluster: &TestCluster, tag: char, concurrency: u32) -> Version {
    let options = WorkerOptions {
        concurrency: Some(concurrency),
        weight: Some(3),
        labels: [("model".to_owned(), tag.to_string())].into(),
        swarms: [tag.to_string()].into(),
    };
    version_with(cluster, &guests::agent(&[], "(call $internal)"), tag, &["flow"], options)
}

async fn settings(cluster: &TestCluster) -> Value {
    let view =
        cluster.client.deployment(&DeploymentName::new("default", "app"), Linearizable).await;
    let DeploymentSpec { slots, weight, labels, swarms, .. } = view.expect("deployed").spec;
    json!([slots, weight, labels, swarms])
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_restores_the_options_of_the_source_and_keeps_the_flags() {
    let cluster = TestCluster::of(1).await;
    let restored = version_with_options(&cluster, 'a', 4);
    let withdrawn = version_with_options(&cluster, 'b', 16);
    cluster.run(&format!("agent deploy {}", restored.file));
    cluster.run(&format!("agent deploy {} --weight 5", withdrawn.file));

    cluster.run("agent rollback app");
    assert_eq!(settings(&cluster).await, json!([4, 5, {"model": "a"}, ["a"]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_file_takes_the_options_of_a_source_and_an_export_changes_nothing() {
    let cluster = TestCluster::of(1).await;
    let worker = version_with_options(&cluster, 'a', 16).file;
    let exported = cluster.path("out");

    for (keys, expected) in [
        ("", json!([16, 3, {"model": "a"}, ["a"]])),
        (
            "concurrency = 1\nlabels.tier = 'gold'\nswarms = ['own']",
            json!([1, 3, {"model": "a", "tier": "gold"}, ["a", "own"]]),
        ),
        ("worker_options = false", json!([1, 1, {}, []])),
    ] {
        let text = format!("[[deployment]]\nname = 'app'\nplugin = '{worker}'\n{keys}\n");
        let file = write_file(cluster.dir(), "setup.toml", text.as_bytes());
        cluster.run(&format!("apply -f {file}"));
        assert_eq!(settings(&cluster).await, expected);

        cluster.run(&format!("export {} --force", exported.display()));
        for file in [file, exported.join("setup.toml").display().to_string()] {
            cluster.exits(&format!("apply -f {file}"), 0, &["nothing to change"]);
        }
    }
}
