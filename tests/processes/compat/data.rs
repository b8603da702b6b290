//! The data directories and the backup of a three-node, two-shard cluster.
//!
//! The generator wrote the same kinds of data in two phases: before the snapshots and after them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use quorate_client::{CallRequest, Client};
use quorate_node::storage::inspect_backup;
use quorate_types::http::Register;
use quorate_types::kv::{KvEvent, KvWatch, LockKind, Revision, WatchTarget};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{Digest, Payload, TaskSpec, TaskState};
use serde_json::json;

use super::fixture::{Fixture, PLUGINS, SERVING_LEVEL, assert_contains, path};
use crate::harness::{TIMEOUT, http, until_async};

const NAMESPACE: &str = "default";
const PHASES: [&str; 2] = ["snapshot", "log"];
const PARTITIONS: [&str; 4] = ["app", "jobs", "locks", "users"];

/// The key prefix of each partition and phase.
fn prefixes() -> impl Iterator<Item = String> {
    PARTITIONS.into_iter().flat_map(|name| PHASES.map(|phase| format!("{name}/{phase}")))
}

/// The tasks as the released version reported them, by idempotency key.
fn recorded_tasks(fixture: &Fixture) -> BTreeMap<String, TaskView> {
    let responses = fixture.responses().into_iter();
    let tasks = responses.filter(|(route, _)| route.contains("/tasks/") && !route.ends_with("why"));
    let parse = |(_route, response)| {
        let task: TaskView = serde_json::from_value(response).expect("a task");
        (task.spec.idempotency_key.clone().expect("a name"), task)
    };
    let tasks: BTreeMap<_, _> = tasks.map(parse).collect();
    assert_eq!(tasks.len(), 48, "four tasks for each of six states and two phases");
    tasks
}

/// Checks every task and its routing history. The worker is gone, so its leases are requeued.
async fn assert_tasks(fixture: &Fixture, client: &Client) {
    let (http, responses) = (http(), fixture.responses());
    let mut shards = BTreeSet::new();
    for (name, task) in recorded_tasks(fixture) {
        let route = format!("/v1/tasks/{}", task.id);
        let mut expected = responses[&route].clone();
        assert_eq!(expected["state"], task.spec.labels["state"], "{name}");
        if task.state == TaskState::Leased {
            let requeued = async || {
                let now = client.task(task.id, Linearizable).await.ok()?;
                (now.task.state == TaskState::Queued).then_some(())
            };
            until_async("the lease is requeued", requeued).await;
            expected["state"] = json!("queued");
            expected.as_object_mut().expect("an object").remove("lease");
        }
        fixture.assert_served(&http, &route, &expected).await;
        let reason = format!("{route}/why");
        fixture.assert_served(&http, &reason, &responses[&reason]).await;

        let result = Payload::Inline(format!("result of {name}").into());
        assert_eq!(task.result, (task.state == TaskState::Completed).then_some(result));
        if let Payload::Blob { digest, .. } = task.spec.input {
            let content = format!("blob of the {}\n", task.spec.queue).repeat(5000);
            assert!(client.get_blob(digest).await.expect("the blob") == content, "{name}");
        }
        shards.insert(task.id.shard());
    }
    assert_eq!(shards.len(), 2);
}

/// Checks the keys that have no lease.
pub(super) async fn assert_keys(client: &Client) {
    let link = client.connect_stream().await.expect("a stream");
    let get = async |key: String| {
        let (record, _as_of) = link.get(NAMESPACE, &key, Linearizable).await.expect("a read");
        record.map(|record| (record.value.0.to_vec(), record.version))
    };
    for prefix in prefixes() {
        let plain = format!("value of {prefix}").into_bytes();
        assert_eq!(get(format!("{prefix}/plain")).await, Some((plain, 2)));
        assert_eq!(get(format!("{prefix}/binary")).await, Some(((0..=255).collect(), 1)));
        assert_eq!(get(format!("{prefix}/deleted")).await, None);
    }
}

/// Checks that the audit log has the recorded entries, and since then only the cluster's own raise.
pub(super) async fn assert_audit_log(fixture: &Fixture) {
    let recorded = &fixture.responses()["/v1/audit"]["entries"];
    let recorded_count = recorded.as_array().expect("a list").len();
    let raise = json!({"act": "raise feature level", "subject": SERVING_LEVEL.to_string()});

    for url in fixture.cluster.urls() {
        let served = fixture.get(&http(), &url, "/v1/audit").await;
        let newest_first = served["entries"].as_array().expect("a list");
        let (added, kept) = newest_first.split_at(newest_first.len() - recorded_count);
        assert_contains(&json!(kept), recorded, &url);

        // Every server may ask for the raise.
        assert!(!added.is_empty(), "{served}");
        added.iter().for_each(|entry| assert_contains(entry, &raise, &url));
    }
}

/// Checks that the stored plugins are intact and serve calls.
async fn assert_plugins(fixture: &Fixture, client: &Client) {
    fixture.assert_routes(&["/v1/plugins", "/v1/policies"]).await;
    let library = client.registry().await.expect("the plugin registry");
    assert_eq!((library.publishers[0].name.as_str(), library.releases.len()), ("acme", 3));
    for (name, world) in PLUGINS {
        let release = library.releases.iter().find(|release| release.name == name).expect(name);
        let file = fs::read(path(&format!("v1/plugins/{world}.wasm"))).expect("a plugin");
        assert_eq!(release.digest, Digest::of(&file));
        assert!(client.get_blob(release.digest).await.expect("the component") == file);
    }
    let policies = client.policies(Linearizable).await.expect("the policies").policies;
    let balancer = policies.iter().find(|policy| policy.slot == "balancer").expect("a balancer");
    assert_eq!((balancer.name.as_str(), balancer.history.len()), ("q-learning", 5));
    let call = CallRequest::new("echo", "hello");
    let reply = until_async("a call succeeds", async || client.call(&call).await.ok()).await;
    assert_eq!((&reply.body[..], reply.policy_epoch), (&b"hello"[..], balancer.epoch));
}

/// Writes on top of the old data: IDs, tokens and versions continue, and old tasks complete.
async fn assert_writable(fixture: &Fixture, client: &Client) {
    let tasks = recorded_tasks(fixture);
    let old = &tasks["snapshot-queued-1"];
    let repeated = client.submit(old.spec.clone()).await.expect("submitted");
    assert_eq!((repeated.id, repeated.existed), (old.id, true));
    // No agent has this capability, so the task stays queued until it is cancelled.
    let unserved = TaskSpec { capabilities: vec!["unserved".into()], ..TaskSpec::default() };
    let new = client.submit(unserved).await.expect("submitted").id;
    let mut same_shard = tasks.values().filter(|task| task.id.shard() == new.shard());
    assert!(same_shard.all(|task| task.id < new));
    client.cancel(new).await.expect("cancelled");

    let capabilities = vec!["work".to_owned()];
    let worker =
        Register { namespace: NAMESPACE.into(), name: "new".into(), capabilities, slots: 1 };
    let worker = client.register(&worker).await.expect("registered");
    let wait = Duration::from_secs(1);
    let take = async || client.take(worker.id, worker.incarnation, &[], 1, wait).await.ok()?.pop();
    let grant = until_async("a requeued task is leased", take).await;
    let before = &tasks[grant.spec.idempotency_key.as_ref().expect("a name")];
    let old_lease = before.lease.as_ref().expect("only the leased tasks are ready for it");
    assert!(grant.lease.token > old_lease.token);
    assert_eq!(grant.lease.attempt, 2);
    let result = Payload::Inline("done".into());
    client.complete(before.id, old_lease.token, result.clone()).await.expect_err("a stale token");
    client.complete(before.id, grant.lease.token, result.clone()).await.expect("completed");
    let completed = client.task(before.id, Linearizable).await.expect("the task").task;
    assert_eq!(completed.result, Some(result));

    let link = client.connect_stream().await.expect("a stream");
    for prefix in prefixes() {
        let put = link.put(NAMESPACE, &format!("{prefix}/plain"), "third".into()).await;
        assert_eq!(put.expect("written").1, 3);
    }
    let locks = &fixture.responses()["/v1/locks"]["seats"];
    for lock in locks.as_array().expect("a list") {
        let name = lock["name"].as_str().expect("a name");
        let (now, _as_of) =
            link.lock_info(NAMESPACE, LockKind::Lock, name).await.expect("the lock");
        if let Some(holder) = now.holder {
            link.revoke(NAMESPACE, holder.lease).await.expect("revoked");
        }
        let guard = link.lock(NAMESPACE, name, TIMEOUT).await.expect("the lock is free");
        assert!(guard.token().0 > lock["holder"]["token"].as_u64().expect("a token"));
    }
}

/// Checks the files of a stopped node: each group has a snapshot, and entries after it.
pub(super) fn assert_directory(fixture: &Fixture, node: u64) {
    fixture.run(&format!("storage verify DIR/node-{node}/data"));
    let found = fixture.run(&format!("storage inspect DIR/node-{node}/data"));
    let expected = json!({"cluster": "fixture", "closed_in_order": node != 1, "damage": null});
    assert_contains(&found, &expected, "inspect");
    let list = |name: &str| found[name].as_array().expect("a list");
    assert_eq!((list("groups").len(), list("snapshots").len()), (3, 3));
    for (log, snapshot) in list("groups").iter().zip(list("snapshots")) {
        assert!(log["last"].as_u64() > snapshot["index"].as_u64(), "{log} after {snapshot}");
    }
    assert!(list("groups").iter().all(|log| log["purged"].is_u64() == (node == 3)), "{found}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_released_data_directories() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v1/cluster.tar.gz", 3) else { return };
    (1..=3).for_each(|node| assert_directory(&fixture, node));

    let client = fixture.start().await;

    assert_tasks(&fixture, &client).await;
    assert_keys(&client).await;
    let ranges = PARTITIONS.map(|partition| format!("/v1/kv?prefix={partition}/"));
    fixture.assert_routes(&ranges.each_ref().map(String::as_str)).await;
    fixture.assert_routes(&["/v1/leases", "/v1/locks", "/v1/elections"]).await;
    assert_audit_log(&fixture).await;
    let link = client.connect_stream().await.expect("a stream");
    let leases = link.leases(NAMESPACE, None, 100).await.expect("the leases");
    let shards: BTreeSet<u16> = leases.iter().map(|lease| lease.lease.shard()).collect();
    assert_eq!((leases.len(), shards.len()), (8, 2));

    // A watch replays the history that the snapshot holds.
    let subject = WatchTarget::Key("app/snapshot/deleted".into());
    let watch = KvWatch { namespace: NAMESPACE.into(), subject, after: Some(Revision::default()) };
    let mut history = link.watch(watch).await.expect("a watch");
    let mut next = async || until_async("a change", async || history.next().await?.ok()).await.what;
    assert!(matches!(next().await, KvEvent::Put(record) if record.value == "gone".into()));
    assert!(matches!(next().await, KvEvent::Deleted { expired: false, .. }));

    assert_plugins(&fixture, &client).await;
    assert_writable(&fixture, &client).await;
    // The rollback target is the released build of a built-in policy.
    fixture.run("policy rollback");
    let policies = client.policies(Linearizable).await.expect("the policies").policies;
    assert!(policies.iter().any(|policy| policy.name == "round-robin"), "{policies:?}");

    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn released_backup_is_verified_and_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v1/cluster.tar.gz", 3) else { return };
    fixture.restore("v1/backup.tar.gz");
    let summary = inspect_backup(&fixture.file("cluster.backup")).expect("a backup");
    assert_eq!((summary.head.cluster.as_str(), summary.head.shards), ("fixture", 2));
    assert_eq!((summary.groups.len(), summary.blobs, summary.missing.len()), (3, 6, 0));

    let client = fixture.start().await;

    assert_tasks(&fixture, &client).await;
    assert_keys(&client).await;
    // A restore ends every lease, with its keys and locks.
    let link = client.connect_stream().await.expect("a stream");
    assert_eq!(link.leases(NAMESPACE, None, 100).await.expect("the leases"), []);
    let leased = link.get(NAMESPACE, "app/log/leased", Linearizable).await.expect("a read");
    assert_eq!(leased.0, None);
    assert_plugins(&fixture, &client).await;
    assert_writable(&fixture, &client).await;
    fixture.raise_and_verify().await;
}
