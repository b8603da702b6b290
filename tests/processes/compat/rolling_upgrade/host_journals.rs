//! The worker core replays the journals that the release's host wrote for a plugin.

use std::time::Duration;

use futures::future::{Either, select};
use quorate_client::{Client, Job, JobError, Worker};
use quorate_node::NodeConfig;
use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{NodeId, Payload, TaskId, TaskSpec, TaskState};

use super::{start, upgrade_node};
use crate::compat::fixture::raise_to_newest;
use crate::harness::{
    QUORATE, TIMEOUT, agent, client, cluster_spec, create_cluster_with_own_caches, finished,
    released_binary, until_async, worker, write_file,
};

const DAY: Duration = Duration::from_secs(86_400);

// The probe's scripts, each of which comes to wait for `go`. `finish` has the same in Rust.
const WAITS: &str = "json a; spawn x hi; need x; sleep nap 1; signal late 1; signal go";
const PATCH: &str = "patched new json a; signal go";
const RACE: &str = "expect yes; timer late 86400000; first yes late; json a; signal go";
const FAILURES: &str = "spawn x fail-until 9; all x; begin f; end f; json a; signal go";
const CANCEL: &str = "json a; signal never; on-cancel; json undo; signal go";

/// The probe's steps return `hosted`.
async fn step(job: &Job, name: &str) -> Result<String, JobError> {
    job.step(name, || async { Ok("external".to_owned()) }).await
}

async fn finish(job: Job) -> Result<String, JobError> {
    let mut seen = Vec::new();
    let mut stop = None;

    match job.text()?.replace('\n', "; ").as_str() {
        WAITS => {
            seen.push(step(&job, "a").await?);
            seen.push(job.spawn("x", "flow", "hi")?.await?.text()?.to_owned());
            job.sleep("nap", Duration::from_millis(1)).await?;
            let late = job.signal_within("late", Duration::from_millis(1)).await?;
            seen.push(late.is_some().to_string());
        }
        PATCH => {
            seen.push(job.patched("new").await?.to_string());
            seen.push(step(&job, "a").await?);
        }
        RACE => {
            let race = select(Box::pin(job.signal("yes")), Box::pin(job.sleep("late", DAY)));
            seen.push(matches!(race.await, Either::Left((Ok(_), _))).to_string());
            seen.push(step(&job, "a").await?);
        }
        FAILURES => {
            seen.push(job.spawn("x", "flow", "fail-until 9")?.await.is_ok().to_string());
            seen.push(step(&job, "f").await.is_ok().to_string());
            seen.push(step(&job, "a").await?);
        }
        CANCEL => {
            step(&job, "a").await?;
            stop = job.signal("never").await.err();
            step(&job, "undo").await?;
        }
        other => panic!("the script `{other}` has run again"),
    }

    job.signal("go").await?;
    seen.push(step(&job, "last").await?);
    stop.map_or_else(|| Ok(seen.join(" ")), Err)
}

async fn submit(client: &Client, script: &str) -> TaskId {
    let input = Payload::Inline(script.replace("; ", "\n").into());
    let spec = TaskSpec { capabilities: vec!["flow".to_owned()], input, ..TaskSpec::default() };
    client.submit(spec).await.expect("submitted").id
}

async fn await_wait(client: &Client, task: TaskId, name: &str) {
    until_async(name, async || {
        let waiting = client.task_with_workflow(task, Linearizable).await.ok()?.waiting?;
        waiting.on.iter().any(|awaited| awaited == name).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: upgrade"]
async fn rust_worker_finishes_the_runs_of_a_released_host() {
    let released = released_binary();
    let dir = tempfile::tempdir().expect("a directory");
    let probe = agent("probe", &write_file(dir.path(), "probe.wasm", WORKFLOW_PROBE), 4);
    let spec = cluster_spec(dir.path(), 1);
    let mut cluster = create_cluster_with_own_caches(QUORATE.as_ref(), &spec);
    cluster.add_workers(&[worker(&[], vec![probe])]).expect("a config");

    let mut server = start(&released, dir.path(), 0);
    cluster.wait_ready(0, TIMEOUT).await.expect("the released server is ready");
    let client = client([cluster.urls().remove(0)], cluster.token());

    // `wait_all_ready` would send the field `unrestricted`, which the release rejects.
    let config = NodeConfig::read(&dir.path().join("node-2/node.toml")).expect("a valid config");
    let own = config.members.iter().find(|member| member.id == 2).expect("its own entry");
    client.add_worker(NodeId(2), &own.name, &own.peer, &own.address).await.expect("admitted");
    let mut host = start(&released, dir.path(), 1);
    cluster.wait_ready(1, TIMEOUT).await.expect("the released host is ready");

    let mut runs = Vec::new();
    for script in [WAITS, PATCH, RACE, FAILURES, CANCEL] {
        runs.push(submit(&client, script).await);
    }
    let (race, cancelled) = (runs[2], runs[4]);
    await_wait(&client, race, "yes").await;
    client.signal(race, "yes", "yes".to_owned().into()).await.expect("signalled");
    await_wait(&client, cancelled, "never").await;
    client.cancel_within(cancelled, DAY).await.expect("cancelled");
    for task in &runs {
        await_wait(&client, *task, "go").await;
    }

    host.signal("TERM");
    assert!(host.end().success(), "the host shuts down cleanly");
    upgrade_node(&mut cluster, 0, &mut server).await;
    raise_to_newest(&client, 1).await;

    let on_core = Worker::new(client.clone()).task("flow", finish);
    let on_core = tokio::spawn(on_core.run_until(std::future::pending()));
    let mut results = Vec::new();
    for task in &runs {
        client.signal(*task, "go", "go".to_owned().into()).await.expect("signalled");
        results.push(finished(&client, *task).await.result);
    }
    on_core.abort();

    let expected = [
        "hosted hi false external",
        "true hosted external",
        "true hosted external",
        "false false hosted external",
    ];
    assert_eq!(results[..4], expected.map(|text| Some(Payload::Inline(text.into()))));

    assert_eq!(finished(&client, cancelled).await.state, TaskState::Cancelled);
    let journal = client.journal(cancelled, Linearizable).await.expect("a journal");
    let value = |name| journal.iter().find(|entry| entry.name == name)?.value.clone();
    let expected = [r#""hosted""#, r#""external""#].map(|json| Some(Payload::Inline(json.into())));
    assert_eq!([value("undo"), value("last")], expected);
}
