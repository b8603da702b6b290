//! A Rust workflow that meets a limit gives up its slot, and goes on once there is space.

use std::fs::File;
use std::io;
use std::time::Duration;

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::try_join_all;
use quorate_client::{CallRequest, Job, JobError, Worker};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{TaskId, TaskState};

use super::flow::{Effects, Setup, spec};
use super::relay::{Relay, contains};
use crate::faults::disks::fill_log;
use crate::harness::{
    TIMEOUT, TestCluster, TestNamespace, client, create_cluster, finished, read_task, until_async,
};
use crate::mounts::{Mount, need};

/// Leaves the namespace no space for another session.
async fn fill_cap(setup: &Setup) {
    setup.namespace.run("quota set cap --max-keys 1");
    let session = setup.client.session("inbox", "old").in_namespace(&setup.namespace.name);
    session.send("hi").await.expect("sent");
}

async fn deferred(setup: &Setup, id: TaskId) {
    until_async("a deferral", async || {
        let task = read_task(&setup.client, id).await;
        assert_eq!(task.failures, 0, "{task:?}");
        (task.state == TaskState::Retrying || task.attempts > 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_send_frees_the_slot_and_keeps_the_running_step() {
    let setup = Setup::start(|job: Job, effects| async move {
        let charge = job.step("charge", || async {
            effects.note("charge");
            effects.until("paid").await;
            Ok(())
        });
        let notify = async {
            effects.step(&job, "prepare").await?;
            let sends = [("first", "new"), ("second", "old")];
            try_join_all(sends.map(|(name, to)| job.send(name, "inbox", to, "hi"))).await?;
            effects.step(&job, "finish").await
        };
        Ok(tokio::try_join!(biased; charge, notify)?.1)
    })
    .await;
    fill_cap(&setup).await;
    let id = setup.submit("").await;
    let names = async || -> Vec<String> {
        let journal = setup.client.journal(id, Linearizable).await.expect("the journal");
        journal.into_iter().map(|entry| entry.name).filter(|name| !name.starts_with('$')).collect()
    };

    until_async("the first step", async || names().await.pop()).await;
    setup.effects.note("paid");
    deferred(&setup, id).await;
    let other = setup.client.submit(setup.spec("copy", "other")).await.expect("submitted");
    setup.completed(other.id, "other").await;
    assert_eq!(names().await, ["prepare", "charge"]);

    setup.namespace.run("quota set cap --max-keys 10");
    assert_eq!(setup.completed(id, "finish").await.failures, 0);
    assert_eq!(names().await, ["prepare", "charge", "first", "second", "finish"]);
    assert_eq!(setup.effects.list(), "charge prepare paid finish");
}

#[tokio::test(flavor = "multi_thread")]
async fn send_to_a_full_session_frees_the_slot_until_there_is_space() {
    let setup = Setup::start_in(TestNamespace::alone().await, |job: Job, _effects| async move {
        let count: u32 = job.parse()?;
        let send = |number: u32| job.send(number.to_string(), "inbox", "full", "hi");
        try_join_all((0..count).map(send)).await?;
        Ok("sent".to_owned())
    });
    setup.completed(setup.submit("8192").await, "sent").await;

    let id = setup.submit("1").await;
    deferred(&setup, id).await;
    let other = setup.client.submit(setup.spec("copy", "other")).await.expect("submitted");
    setup.completed(other.id, "other").await;

    setup.namespace.cluster.exits("doctor", 7, &["session `inbox/full`", "8192 unfinished turns"]);

    let session = setup.client.session("inbox", "full").in_namespace(&setup.namespace.name);
    session.delete(true).await.expect("deleted");
    assert_eq!(setup.completed(id, "sent").await.failures, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn turn_that_fills_its_own_session_pauses_and_says_so() {
    let setup = Setup::start_in(TestNamespace::alone().await, |job: Job, _effects| async move {
        let count = if job.text()?.contains("flood") { 10_000 } else { 0 };
        let send = |number: u32| job.send(number.to_string(), "flow", "own", "hi");
        try_join_all((0..count).map(send)).await?;
        Ok("sent".to_owned())
    });

    let session = setup.client.session("flow", "own").in_namespace(&setup.namespace.name);
    let turn = session.send("flood").await.expect("sent");
    setup.paused(turn.id, "cannot send to its own session").await;
}

/// Notes that the node has refused a request for lack of space.
async fn note_full_disk(bytes: Vec<u8>, effects: Effects) -> Option<Vec<u8>> {
    if contains(&bytes, "disk is full") || contains(&bytes, "the disk of n1 is full") {
        effects.note("refused");
    }
    Some(bytes)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn inline_result_of_a_step_outlasts_a_deploy_on_a_full_disk() {
    deploy_on_a_full_disk(60_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn large_result_of_a_step_outlasts_a_deploy_on_a_full_disk() {
    deploy_on_a_full_disk(200_000).await;
}

async fn deploy_on_a_full_disk(result_bytes: usize) {
    let Some(mount) = need("a tmpfs", Mount::tmpfs(100)) else { return };
    let cluster = TestCluster::launch(|_dir| create_cluster(&mount.point, 1, Vec::new())).await;
    let (effects, traffic) = (Effects::default(), Effects::default());
    let relay = Relay::start(&cluster.urls()[0], &traffic, note_full_disk).await;

    let worker = |url: &str| {
        let of_handler = effects.clone();
        let worker = Worker::new(client([url.to_owned()], cluster.token())).concurrency(2);
        let worker = worker.task("copy", |job: Job| async move { Ok(job.data) });
        worker.task("flow", move |job: Job| charge_when_full(job, of_handler.clone(), result_bytes))
    };
    let id = cluster.client.submit(spec("flow", "")).await.expect("submitted").id;
    let mut ballast = File::create(mount.point.join("ballast")).expect("a file");
    let (deploy, deployed) = oneshot::channel();

    let operate = async {
        effects.until("charge").await;
        io::copy(&mut io::repeat(1), &mut ballast).expect_err("the disk fills up");
        fill_log(&cluster.urls()[0], cluster.token()).await;
        effects.note("full");
        // A write is tried at most twice before the worker looks at its refusal.
        let refusals = || traffic.list().matches("refused").count();
        until_async("a repeated write", async || (refusals() > 2).then_some(())).await;

        // A call needs no space.
        let call = CallRequest { deadline: TIMEOUT, ..CallRequest::new("copy", "other") };
        assert_eq!(cluster.client.call(&call).await.expect("a reply").body, "other");

        // The old worker goes on trying, although its drain has no time at all.
        let before = refusals();
        deploy.send(()).expect("the old worker runs");
        until_async("further tries", async || (refusals() > before + 2).then_some(())).await;
        ballast.set_len(0).expect("emptied");
    };
    let old = worker(&relay.url).drain_timeout(Duration::ZERO).run_until(deployed.map(drop));
    tokio::join!(old, operate).0.expect("a clean exit");

    let check = async {
        let task = finished(&cluster.client, id).await;
        assert_eq!(task.state, TaskState::Completed, "{task:?}");
        assert_eq!(effects.list(), "charge full finish");
    };
    worker(&cluster.urls()[0]).run_until(check).await.expect("a clean exit");
}

async fn charge_when_full(job: Job, effects: Effects, bytes: usize) -> Result<String, JobError> {
    let charge = job.step("charge", || async {
        effects.note("charge");
        effects.until("full").await;
        Ok("x".repeat(bytes))
    });
    charge.await?;
    effects.step(&job, "finish").await
}
