//! `quorate apply`, `export` and `namespace ls`.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_cli::local::LocalClusterSpec;
use quorate_node::builtin;
use quorate_types::Digest;
use quorate_types::deployment::DeploymentSpec;
use reqwest::Method;
use serde_json::{Map, Value, json};

use crate::guests::wasi::Probe;
use crate::harness::{
    QUORATE, TestCluster, assert_mentions, cluster_spec, create_cluster_of, http, metric, quorate,
    worker, write_file,
};

async fn send(env: &TestCluster, method: Method, path: &str, body: Option<Value>) -> Value {
    let mut request =
        http().request(method, format!("{}/v1/{path}", env.targets[0])).bearer_auth(env.token());
    if let Some(body) = body {
        request = request.header("content-type", "application/json").body(body.to_string());
    }

    let response = request.send().await.expect("a response");
    let is_success = response.status().is_success();
    let text = response.text().await.expect("a body");
    assert!(is_success, "{path}: {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

async fn get(env: &TestCluster, path: &str) -> Value {
    send(env, Method::GET, path, None).await
}

/// The setup as the API shows it, without the fields that depend on time.
async fn observed(env: &TestCluster) -> Vec<Value> {
    let mut all = Vec::new();
    for (path, list) in [
        ("plugins", "publishers"),
        ("deployments", "deployments"),
        ("quotas?namespace=shop", "quotas"),
        ("schedules?namespace=shop", "schedules"),
        ("schedules?namespace=../odd", "schedules"),
    ] {
        all.extend(get(env, path).await[list].as_array().expect("a list").clone());
    }
    for item in &mut all {
        let varies = ["created", "next", "usage"];
        item.as_object_mut().expect("an object").retain(|name, _| !varies.contains(&name.as_str()));
    }

    for policy in get(env, "policies").await["policies"].as_array().expect("a list") {
        let slot = policy["slot"].as_str().expect("a name").replace('/', "%2F");
        all.push(json!({ "slot": slot, "has": get(env, &format!("policies/{slot}")).await }));
    }
    all
}

async fn signed_cluster(shards: u16) -> TestCluster {
    TestCluster::launch(|dir| {
        let spec = LocalClusterSpec { signed: true, shards, ..cluster_spec(dir, 1) };
        let cluster = create_cluster_of(QUORATE, &spec);
        cluster.allow_http(&["site.invalid".to_owned()]).expect("allowed");
        cluster
    })
    .await
}

/// Uses every setting, without the help of `apply`.
async fn set_up_everything(env: &TestCluster, dir: &Path) {
    let at = dir.display();
    fs::create_dir_all(dir.join("assets/sub")).expect("a folder");
    fs::create_dir_all(dir.join("db/empty")).expect("a folder");
    write_file(dir, "assets/sub/a.txt", b"a\r\n");
    write_file(dir, "large", &[0xff; 70_000]);

    // The deployment that sorts first has the newer version, and so must be applied last.
    let tiny = r#"(module (memory (export "memory") 1) (func (export "_start")))"#;
    let tiny = wat::parse_str(tiny).expect("a WASI command");
    for (version, component) in [(1, tiny), (2, Probe::Handler.bytes())] {
        let file = write_file(dir, &format!("{version}.wasm"), &component);
        env.run(&format!("plugin sign {file} --name web --version {version}.0.0 --key {at}/key --grant log --grant http --grant files"));
    }
    let signed = fs::read(dir.join("1.wasm")).expect("readable");
    let key = quorate_signing::verify_plugin(&signed).expect("valid").expect("signed").publisher;
    for command in [
        &format!("plugin trust {key} --name acme --grant log --grant http --grant files"),
        &format!("agent deploy {at}/1.wasm -n shop --name web-old --replicas 0"),
        &format!(
            "agent deploy {at}/2.wasm -n shop --name web --replicas 0 --on zone=a --concurrency 3 \
             --weight 4 --label a.b=c --passthrough -c site --grant log,http,files --env A=\"1' \
             --http site.invalid --secret KEY --arg --x --mount {at}/assets:/data --tmp-size 1MB \
             --mount {at}/db:/db:rw --memory 96MiB --success-status 3 --stream-output --swarm s \
             --fresh --standby-for main --http public --tcp db.invalid:5432"
        ),
        r#"policy apply peak-ewma --config {"choices":3} --for-namespace shop -c site --on-error reject --rollback-if refused>5%"#,
        "policy apply fixed-retry --slot failure",
        "quota set api -n shop --queue q --running 2 --waiting 8 --rate 5/10s --burst 2",
        "quota set keys -n shop --key t/* --ordered --weight 3",
        &format!("schedule add large -n ../odd --cron @yearly --paused -c a -f {at}/large"),
        "schedule add counted -n shop --cron @yearly --paused -c a --attempts 3",
    ] {
        env.run(command);
    }

    let task = json!({
        "queue": "q", "capabilities": ["b", "a"], "content_type": "text/plain", "priority": 7,
        "input": "one\r\n\"two\"\n", "labels": { "a": "b" }, "fairness_key": "t/1", "cost": 4,
        "routing_key": "r", "retention_ms": 7_200_000, "deterministic": true, "liars_max": 1,
        "timeouts": { "queue_ms": 1500, "start_ms": 2000, "heartbeat_ms": 9000, "run_ms": 60_000 },
        "retry": { "attempts_max": 9, "backoff_ms": 7, "backoff_max_ms": 70, "jitter_ppm": 5 },
    });
    let schedule = json!({
        "name": "full", "cron": "30 2 * * MON", "time_zone": "Europe/Berlin", "overlap": "skip",
        "paused": true, "task": task,
    });
    send(env, Method::POST, "schedules?namespace=shop", Some(schedule)).await;

    // The namespace is above these caps already.
    let schema = &get(env, "openapi.json").await["components"]["schemas"]["StoredAmounts"];
    let caps = schema["properties"].as_object().expect("the caps").keys().map(|name| {
        (
            name.to_owned(),
            json!(match name.as_str() {
                "idempotency_keys" => 1000,
                "swarms" | "deployments" => 1,
                _divided_among_shards => 2,
            }),
        )
    });
    let quota = json!({ "stored": Map::from_iter(caps) });
    send(env, Method::PUT, "quotas/caps?namespace=shop", Some(quota)).await;
}

/// Fails for a setting that the API has gained, until the round trip covers it. Those of quotas
/// and schedules are enforced by the compiler.
async fn assert_every_setting_is_used(env: &TestCluster) {
    let schemas = &get(env, "openapi.json").await["components"]["schemas"];
    let spec = &get(env, "deployments/web?namespace=shop").await["spec"];
    let policy = &get(env, "policies/balancer%2Fnamespace=shop%2Fcapability=site").await["active"];

    for (schema, used, default) in [
        ("DeploymentSpec", spec, json!(DeploymentSpec::default())),
        ("Mount", &spec["mounts"]["/db"], json!({ "writable": false })),
        ("AppliedPolicy", policy, json!({ "config": "" })),
    ] {
        for field in schemas[schema]["properties"].as_object().expect(schema).keys() {
            assert_ne!(used[field], default[field], "the test does not set {schema}.{field}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn export_and_apply_reproduce_every_setting_on_an_empty_cluster() {
    let (source, target) = tokio::join!(signed_cluster(2), signed_cluster(1));
    let dir = source.path("work");
    let secret = write_file(source.dir(), "secret", b"hunter2");
    let set_secret = format!("secret set KEY -n shop --file {secret}");
    source.run(&set_secret);
    set_up_everything(&source, &dir).await;
    assert_every_setting_is_used(&source).await;

    let export = format!("export {}/out", dir.display());
    let exported = || fs::read_to_string(dir.join("out/setup.toml")).expect("a file");
    source.run(&export);
    let text = exported();
    assert!(!text.contains("hunter2"));
    assert_mentions(&text, &["prune_shared_policies = true"]);
    assert_mentions(&text, &["memory = \"96MiB\"", "attempts = 3", "-db.tar"]);
    assert_mentions(&text, &["max.deployments = 1", "max.blob_bytes = \"2B\""]);
    assert!(dir.join("out/setup-files/mounts/shop-web-data/sub/a.txt").is_file());
    assert!(dir.join("out/setup-files/inputs/---odd-large").is_file());

    let apply = format!("apply -f {}/out --prune", dir.display());
    target.exits(&apply, 2, &["quorate secret set KEY -n shop"]);
    assert_eq!(observed(&target).await, Vec::<Value>::new());
    target.run(&set_secret);
    target.exits(&apply, 0, &["11 created"]);
    assert_eq!(observed(&target).await, observed(&source).await);
    target.exits(&apply, 0, &["nothing to change, 11 unchanged"]);

    target.exits(&export, 4, &["--force"]);
    target.run(&format!("{export} --force"));
    assert_eq!(exported(), text);
}

const SHOP: &str = r#"
[[deployment]]
name = "echo"
namespace = "shop"
plugin = "dev-echo"
replicas = 1

[[schedule]]
name = "report"
namespace = "shop"
cron = "0 0 29 2 *"
capabilities = ["echo"]
input = """
two
lines"""

[[quota]]
name = "api"
namespace = "shop"
queue = "api"
running = 2
"#;

#[track_caller]
fn apply(env: &TestCluster, text: &str, flags: &str, code: i32, fragments: &[&str]) {
    let file = write_file(env.dir(), "setup.toml", text.as_bytes());
    env.exits(&format!("apply -f {file} {flags}"), code, fragments);
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_changes_only_what_differs_and_prunes_only_named_namespaces() {
    let env = TestCluster::of(1).await;
    env.run("quota set foreign -n other --running 1");
    apply(&env, SHOP, "--dry-run", 0, &["create deployment shop/echo", "3 to create"]);
    apply(&env, SHOP, "", 0, &["3 created"]);

    let audit = env.client.audit(100).await.expect("the audit log");
    let as_windows_saves_it = format!("\u{feff}{}", SHOP.replace('\n', "\r\n"));
    apply(&env, &as_windows_saves_it, "--prune", 0, &["nothing to change, 3 unchanged"]);
    for empty in ["", "\u{feff}# nothing\r\n", "deployment = []"] {
        apply(&env, empty, "--prune", 0, &["nothing is changed or pruned"]);
    }
    assert_eq!(env.client.audit(100).await.expect("the audit log"), audit);

    let scaled = SHOP.replace("replicas = 1", "replicas = 2");
    apply(&env, &scaled, "", 0, &["-   replicas = 1\n+   replicas = 2\n", "1 updated"]);
    assert_mentions(&env.client.audit(1).await.expect("the audit log")[0].act, &["scale"]);

    env.run("schedule pause report -n shop");
    let moved = scaled.replace("0 0 29", "5 0 29");
    apply(&env, &moved, "", 0, &["stays paused", "1 updated"]);
    let paused = get(&env, "schedules/report?namespace=shop").await;
    assert_eq!((&paused["cron"], &paused["paused"]), (&json!("5 0 29 2 *"), &json!(true)));
    apply(&env, &moved.replace("cron", "paused = false\ncron"), "", 0, &["-   paused = true"]);
    let resumed = get(&env, "schedules/report?namespace=shop").await;
    assert_eq!((&resumed["created"], &resumed["paused"]), (&paused["created"], &json!(false)));

    let canary = "[[policy]]\nnamespace = 'shop'\nplugin = 'peak-ewma'\nconfig.choices = 3\n\
                  rollout = { canary = ['5%'], step = '1h' }";
    apply(&env, canary, "", 0, &["1 created, 0 updated, 0 removed"]);
    let respelt = canary.replace(".choices = 3", " = '{ \"choices\": 3 }'");
    apply(&env, &respelt, "", 0, &["on trial", "nothing to change"]);
    apply(&env, &canary.replace('3', "4"), "", 2, &["promote it or roll it back"]);

    apply(&env, "namespaces = ['shop']", "--prune -n other", 2, &["--namespace is `other`"]);
    apply(&env, "namespaces = ['shop']", "--prune", 0, &["4 removed"]);
    apply(&env, "namespaces = ['shop']", "--prune", 0, &["nothing to change"]);
    env.exits("quota ls -n other", 0, &["foreign"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn four_hundred_entries_share_their_commits() {
    let env = TestCluster::of(1).await;
    let entry = |nth| {
        format!(
            "[[quota]]\nname = 'q{nth}'\nqueue = 'q{nth}'\nrunning = 2\n\
             [[schedule]]\nname = 's{nth}'\ncron = '0 0 29 2 *'\ncapabilities = ['a']\n"
        )
    };
    let text: String = (0..200).map(entry).collect();
    let syncs = async || metric(&env.client, "quorate_log_syncs_total").await.expect("a counter");

    let before = syncs().await;
    apply(&env, &text, "", 0, &["400 created"]);
    let syncs = syncs().await - before;
    assert!(syncs < 400, "{syncs} syncs of the log");
    apply(&env, &text, "", 0, &["nothing to change, 400 unchanged"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_within_a_batch_counts_exactly_the_changes_that_were_made() {
    let env = TestCluster::of(1).await;
    env.run("quota set caps --max-schedules 3");
    let entry =
        |nth| format!("[[schedule]]\nname = 's{nth}'\ncron = '@yearly'\ncapabilities = ['a']\n");
    let file =
        write_file(env.dir(), "setup.toml", (0..5).map(entry).collect::<String>().as_bytes());

    let (code, output) = env.try_run(&format!("apply -f {file}"));
    assert_ne!(code, Some(0));
    assert_mentions(&output, &["cannot change schedule", "3 of 5 changes were made"]);
    assert_eq!(get(&env, "schedules").await["schedules"].as_array().map(Vec::len), Some(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn mistake_names_its_line_and_nothing_is_changed() {
    let env = TestCluster::of(1).await;
    write_file(env.dir(), "text.wasm", b"not a component");

    for (entry, line, cause) in [
        ("[[quotas]]", 5, "did you mean `quota`?"),
        ("[[deployment]];name='a';replica=2", 7, "did you mean `deployment.replicas`?"),
        ("[[deployment]];name='a';memory=64", 7, "has no unit"),
        ("[[deployment]];name='a';plugin='absent.wasm'", 5, "cannot read"),
        ("[[deployment]];name='a';plugin='text.wasm'", 5, "bad magic number"),
        ("[[deployment]];name='a';plugin='zone'", 5, "not for `agent`"),
        ("[[deployment]];name='a';plugin='a@1.0.0'", 5, "does not store"),
        ("[[deployment]];name='a';plugin='dev-echo';grants=['logs']", 5, "logs"),
        ("[[quota]];name='a';max.keys=1;max.lokcs=1", 8, "did you mean `locks`?"),
        ("[[quota]];name='a';burst=1", 5, "needs a `rate`"),
        ("[[quota]];name='valid';running=2", 5, "already defined at line 1"),
        ("[[policy]];plugin='round-robbin'", 5, "did you mean `round-robin`?"),
        ("[[policy]];plugin='peak-ewma';config.choice=3", 5, "refuses its config"),
        ("[[schedule]];name='a';capabilities=['a'];cron='61 * * * *'", 5, "61"),
        ("[[schedule]];name='a';capabilities=['a'];cron='@daily';priority=10", 5, "priority"),
    ] {
        let text = format!("[[quota]];name='valid';running=1;;{entry}").replace(';', "\n");
        apply(&env, &text, "", 2, &[&format!("setup.toml:{line}: "), cause]);
    }
    assert_eq!(get(&env, "namespaces").await["namespaces"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_are_paged_and_a_limited_token_sees_only_its_own() {
    let env = TestCluster::sharded(1, 2).await;
    env.run("task submit -c absent -i x -n a");
    env.run("kv put key value -n b");
    env.run("quota set own --queue q --running 2 -n c");
    env.run("schedule add foreign --cron @yearly --paused -c absent -i x -n d");

    let mut query = String::new();
    for (name, count) in [("a", "tasks"), ("b", "keys"), ("c", "quotas"), ("d", "schedules")] {
        let page = get(&env, &format!("namespaces?limit=1{query}")).await;
        let first = &page["namespaces"][0];
        assert_eq!((&first["name"], &first[count]), (&json!(name), &json!(1)));
        assert_eq!(page["cursor"].as_str(), (name != "d").then_some(name));
        query = format!("&cursor={name}");
    }

    let new = json!({ "name": "team", "role": "operator", "namespaces": ["c"] });
    let issued = send(&env, Method::POST, "tokens", Some(new)).await;
    let run =
        |command: &str| quorate(command, &env.targets, issued["token"].as_str().expect("a token"));
    let only: Value = serde_json::from_str(&run("namespace ls -o jsonl").1).expect("one row");
    assert_eq!(only["name"], "c");

    let out = env.path("out").display().to_string();
    assert_mentions(&run(&format!("export {out}")).1, &["entries: 1"]);
    assert_mentions(&run(&format!("apply -f {out} --prune")).1, &["nothing to change"]);
    let text = fs::read_to_string(env.path("out/setup.toml")).expect("a file");
    assert!(!text.contains("prune_shared_policies"), "{text}");

    env.run("quota set platform --running 6 -n c");
    let pruned = run(&format!("apply -f {out} --prune"));
    assert_eq!(pruned.0, Some(0));
    assert_mentions(&format!("{pruned:?}"), &["quota c/platform is not pruned"]);

    for beyond in ["namespaces = ['c', 'd']", "namespaces = ['c']\n[[policy]]\nplugin = 'zone'"] {
        let file = write_file(env.dir(), "beyond.toml", beyond.as_bytes());
        assert_eq!(run(&format!("apply -f {file} --prune")).0, Some(5));
    }
    env.exits("quota ls -n c", 0, &["own", "platform"]);
}

/// Applies the last file again, which has a deployment that no node can host.
#[track_caller]
fn assert_apply_gives_up(env: &TestCluster) {
    let output = Command::new(QUORATE)
        .args(["apply", "--prune", "-f"])
        .arg(env.dir())
        .env("QUORATE_URL", &env.targets[0])
        .env("QUORATE_TOKEN", env.token())
        .output()
        .expect("spawned");
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    assert_mentions(&String::from_utf8_lossy(&output.stderr), &["no node has the label"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn misspelt_label_fails_every_apply_while_the_old_replica_serves() {
    let env = TestCluster::with_workers(1, &[worker(&[("zone", "east")], Vec::new())]).await;
    let on = |label: &str| {
        format!("[[deployment]]\nname = 'echo'\nplugin = 'dev-echo'\nreplicas = 1\non.{label}")
    };
    apply(&env, &on("role = 'server'"), "", 0, &["1 created"]);

    apply(&env, &on("zone = 'eats'"), "--no-wait", 0, &["1 updated"]);
    assert_apply_gives_up(&env);
    env.exits("agent deployments echo", 0, &["serves until a successor runs"]);
    send(&env, Method::POST, "call/echo", Some(json!("hello"))).await;

    apply(&env, &on("zone = 'east'"), "", 0, &["1 updated"]);
    let moved = env.exits("agent deployments echo", 0, &["running on n2"]);
    assert!(!moved.contains("on n1"), "{moved}");
}

#[tokio::test(flavor = "multi_thread")]
async fn applying_the_active_policy_withdraws_the_one_on_trial() {
    let env = TestCluster::of(1).await;
    let active = "[[policy]]\nplugin = 'round-robin'\nrollout.soak = '0s'";
    apply(&env, active, "", 0, &[]);
    let before = get(&env, "policies/balancer").await;

    for stage in ["canary = ['5%'], step = '1h'", "shadow = '1h'"] {
        let trial = format!("[[policy]]\nplugin = 'peak-ewma'\nrollout = {{ {stage} }}");
        apply(&env, &trial, "", 0, &["1 updated"]);
        apply(&env, active, "", 0, &["-   plugin = \"peak-ewma\"", "1 updated"]);
        assert_eq!(get(&env, "policies/balancer").await, before);
    }
    apply(&env, active, "", 0, &["nothing to change"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_with_further_files_is_refused() {
    let env = TestCluster::of(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["setup.toml", "quotas.toml", "Agents.TOML", "README.md"] {
        write_file(dir.path(), name, b"namespaces = ['shop']");
    }

    let command = format!("apply -f {}", dir.path().display());
    env.exits(&command, 2, &["and not Agents.TOML, quotas.toml\n"]);
    env.run(&format!("{command}/setup.toml"));
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_deployment_needs_room_and_stays_until_its_successor_runs() {
    let env = TestCluster::of(1).await;
    let old = "[[quota]]\nname = 'cap'\nmax.deployments = 1\n\
               [[deployment]]\nname = 'old'\nplugin = 'dev-echo'\nreplicas = 1\n";
    apply(&env, old, "", 0, &["2 created"]);

    let renamed = old.replace("'old'", "'new'\non.zone = 'nowhere'");
    apply(&env, &renamed, "--prune", 2, &["nothing was changed", "raise the cap to 2"]);

    let raised = renamed.replace("deployments = 1", "deployments = 2");
    apply(&env, &raised, "--no-wait", 0, &["1 created, 1 updated"]);
    assert_apply_gives_up(&env);
    apply(&env, &raised, "--prune --no-wait", 0, &["1 removed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn schedule_above_a_cap_is_edited_in_place() {
    let env = TestCluster::of(1).await;
    env.run("schedule add other --cron @yearly --paused -c a -i x");
    let text = "[[quota]]\nname = 'cap'\nmax.schedules = 1\n\
                [[schedule]]\nname = 's'\ncron = '0 0 29 2 *'\ncapabilities = ['a']";
    apply(&env, text, "", 0, &["2 created"]);
    let before = get(&env, "schedules/s").await;

    apply(&env, &text.replace("0 0 29", "5 0 29"), "", 0, &["1 updated"]);
    let after = get(&env, "schedules/s").await;
    assert_eq!(after["created"], before["created"]);
    assert_ne!(after["next"], before["next"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_without_a_namespace_is_pruned_only_on_request() {
    let env = TestCluster::of(1).await;
    let ours = "[[policy]]\ncapability = 'ours'\nplugin = 'round-robin'";
    apply(&env, &ours.replace("ours", "theirs"), "", 0, &["1 created"]);
    apply(&env, ours, "--prune", 0, &["theirs is not pruned", "0 removed"]);

    let key = "prune_shared_policies = true";
    apply(&env, key, "--prune -n shop", 2, &["reaches beyond --namespace"]);
    apply(&env, &format!("{key}\n{ours}"), "--prune", 0, &["1 removed, 1 unchanged"]);
}

/// A built-in plugin with an empty custom section, which changes only its digest.
fn another_build(name: &str) -> Vec<u8> {
    [builtin::find(name).expect("built in").bytes, &[0, 2, 1, b'x']].concat()
}

/// Starts a node whose earlier binary had these built-in plugins.
async fn upgraded_node(earlier: &[&str]) -> TestCluster {
    let digests: Vec<u8> =
        earlier.iter().flat_map(|name| Digest::of(&another_build(name)).0).collect();

    TestCluster::launch(|dir| {
        let cluster = create_cluster_of(QUORATE, &cluster_spec(dir, 1));
        let config = quorate_node::NodeConfig::read(&dir.join("node-1/node.toml"));
        let data = config.expect("a config").node.data_dir;
        fs::create_dir_all(&data).expect("a folder");
        write_file(&data, "shipped", &[&Digest::of(&digests).0[..], &digests].concat());
        cluster
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn earlier_build_of_a_builtin_is_unchanged_and_exported_by_name() {
    let env = upgraded_node(&["dev-echo", "peak-ewma"]).await;
    for name in ["dev-echo", "peak-ewma", "round-robin"] {
        write_file(env.dir(), &format!("{name}.wasm"), &another_build(name));
    }
    let by_file = "[[deployment]]\nname = 'echo'\nplugin = 'dev-echo.wasm'\nreplicas = 1\n\
                   [[policy]]\ncapability = 'a'\nplugin = 'peak-ewma.wasm'\nname = 'fast'\n\
                   [[policy]]\ncapability = 'b'\nplugin = 'round-robin.wasm'\n";
    apply(&env, by_file, "", 0, &["3 created"]);
    apply(&env, by_file, "", 0, &["nothing to change"]);

    // No binary had this `round-robin`, so it is the user's own plugin.
    let by_name = by_file.replace(".wasm", "");
    apply(&env, &by_name, "--dry-run", 0, &["1 to update", "2 unchanged", "another build"]);

    let exported = env.path("exported");
    env.run(&format!("export {}", exported.display()));
    let text = fs::read_to_string(exported.join("setup.toml")).expect("written");
    assert_mentions(
        &text,
        &["plugin = \"dev-echo\"", "plugin = \"peak-ewma\"", "round-robin.wasm"],
    );
    env.exits(&format!("apply -f {}", exported.display()), 0, &["nothing to change"]);

    let digest = async || get(&env, "deployments/echo").await["digest"].take();
    let scaled = "[[deployment]]\nname = 'echo'\nplugin = 'dev-echo'\nreplicas = 0\n";
    apply(&env, scaled, "--no-wait", 0, &["1 updated"]);
    assert_eq!(digest().await, json!(Digest::of(&another_build("dev-echo"))));

    apply(&env, &format!("{scaled}weight = 2"), "--no-wait", 0, &["1 updated"]);
    let current = builtin::find("dev-echo").expect("built in").bytes;
    assert_eq!(digest().await, json!(Digest::of(current)));
}
