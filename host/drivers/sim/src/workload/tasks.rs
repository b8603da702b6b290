//! The task workload. An owner submits a task with an idempotency key, and retries on random nodes
//! until one acknowledges. Some owners then cancel or read the task.

use std::time::Duration;

use crate::runtime::{SimRuntime, WORLD, elapsed, wall};
use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::{
    Digest, Payload, Reply, Request, RequestError, Retry, Submission, TaskId, TaskSpec,
};

use super::workers::EXTERNAL;
use super::{Api, TIMEOUT_MS};
use crate::checkers::DEPLOYED;
use crate::cluster::fake_agents::{LARGE, result_of, slow_input};
use crate::cluster::node::CAPABILITY;
use crate::invariant::Invariant;

const TRIES: usize = 12;
/// The largest blob. Some blobs span two or more chunks.
const BLOB_BYTES_MAX: u64 = 150_000;
/// The limit for most blobs. With only large ones, hashing and copying take a sixth of a run.
const SMALL_BLOB_BYTES_MAX: u64 = 4_000;

pub(super) async fn inline(api: Api, rng: Rng, count: u64) {
    let content = Bytes::from(format!("task-{count}"));
    submit(api, rng, CAPABILITY, Payload::Inline(content.clone()), &content).await;
}

pub(super) async fn external(api: Api, rng: Rng, count: u64) {
    let content = Bytes::from(format!("outside-{count}"));
    submit(api, rng, EXTERNAL, Payload::Inline(content.clone()), &content).await;
}

/// Submits a task for a deployed replica. One in eight outlasts every fault, but not the workload.
pub(super) async fn deployed(api: Api, mut rng: Rng, count: u64) {
    let duration_ms = if rng.bernoulli(125_000) { 25_000 } else { 100 + rng.below(3_000) };
    let until = elapsed() + api.remaining();
    let content = slow_input(count, Duration::from_millis(duration_ms), until);
    submit(api, rng, DEPLOYED, Payload::Inline(content.clone()), &content).await;
}

/// Submits a task whose input is a blob. Sometimes the result is a blob too.
pub(super) async fn with_blob(api: Api, mut rng: Rng, count: u64) {
    let mut content = if rng.bernoulli(150_000) { LARGE.to_vec() } else { Vec::new() };
    content.extend_from_slice(format!("blob-{count}-").as_bytes());
    let most = if rng.bernoulli(200_000) { BLOB_BYTES_MAX } else { SMALL_BLOB_BYTES_MAX };
    let size = usize::try_from(rng.below(most)).unwrap_or(0);
    content.resize(content.len() + size, b'.');
    let content = Bytes::from(content);
    for _ in 0..TRIES {
        if api.put_blob(&mut rng, &content).await {
            let size = u64::try_from(content.len()).unwrap_or(u64::MAX);
            let input = Payload::Blob { digest: Digest::of(&content), size };
            submit(api, rng, CAPABILITY, input, &content).await;
            return;
        }
        pause(&mut rng).await;
    }
}

/// How many of every 256 tasks require attested results.
const ATTESTED: u8 = 24;

async fn pause(rng: &mut Rng) {
    SimRuntime::sleep(Duration::from_millis(50 + rng.below(400))).await;
}

async fn submit(api: Api, mut rng: Rng, capability: &str, input: Payload, content: &[u8]) {
    let key = format!("key-{}", Digest::of(content).short());
    let attempts_max = 1 + u32::try_from(rng.below(4)).unwrap_or(0);
    let in_a_while = Duration::from_millis(2_000 + rng.below(20_000));
    // External workers complete tasks at any node, not only their own, so they cannot attest.
    let is_attested = capability == CAPABILITY && Digest::of(content).0[0] < ATTESTED;
    let spec = TaskSpec {
        capabilities: vec![capability.to_owned()],
        input,
        priority: u8::try_from(rng.below(10)).unwrap_or(5),
        deadline: rng.bernoulli(50_000).then(|| wall(WORLD) + in_a_while),
        retry: Retry { attempts_max, backoff_ms: 50, ..Retry::default() },
        idempotency_key: Some(key.clone()),
        deterministic: is_attested,
        liars_max: is_attested.into(),
        ..TaskSpec::default()
    };
    // An external worker may abandon a lease, and a blob may be unreachable for a while.
    let is_prompt =
        capability == CAPABILITY && matches!(spec.input, Payload::Inline(_)) && !is_attested;
    let counts_lost = rng.bernoulli(500_000);
    let mut resubmits = 0;
    for _ in 0..TRIES {
        let submission = Submission { counts_lost, ..Submission::new(spec.clone(), (0, 0, 0)) };
        let answer = api.request_any(&mut rng, "submit", Request::Submit(vec![submission])).await;
        if let Some(Ok(Reply::Submitted(each))) = &answer
            && let [Ok(submitted)] = each.as_slice()
        {
            let (task, result) = (submitted.id, result_of(content));
            api.world().count(|stats| stats.acks += 1);
            api.world().check(|checkers| {
                if is_prompt {
                    checkers.tasks.awaits(task, elapsed());
                }
                checkers.tasks.acknowledged(&key, task, result)
            });
            // Sometimes resubmit, as if the reply was lost. The same task must be returned.
            if resubmits == 0 && rng.bernoulli(150_000) {
                resubmits += 1;
                SimRuntime::sleep(Duration::from_millis(rng.below(15_000))).await;
                continue;
            }
            follow_up(api, rng, task).await;
            return;
        }
        pause(&mut rng).await;
    }
}

async fn follow_up(api: Api, mut rng: Rng, task: TaskId) {
    let choice = rng.below(100);
    SimRuntime::sleep(Duration::from_millis(rng.below(400))).await;
    match choice {
        0..6 => cancel(&api, &mut rng, task).await,
        6..18 => read(&api, &mut rng, task).await,
        18..21 => read_for_a_while(&api, &mut rng, task).await,
        _content => {}
    }
}

async fn read_for_a_while(api: &Api, rng: &mut Rng, task: TaskId) {
    for _ in 0..6 {
        SimRuntime::sleep(Duration::from_millis(rng.below(300))).await;
        read(api, rng, task).await;
    }
}

async fn cancel(api: &Api, rng: &mut Rng, task: TaskId) {
    let Some(answer) = api.request_any(rng, "cancel", Request::Cancel(task)).await else { return };
    match answer {
        Ok(_done) => {
            api.world().count(|stats| stats.cancelled += 1);
            api.world().check(|checkers| checkers.tasks.cancelled(task));
            read(api, rng, task).await;
        }
        Err(error) => expect_known(api, task, &error),
    }
}

/// Makes a linearizable read, which must reflect every earlier acknowledgement.
async fn read(api: &Api, rng: &mut Rng, task: TaskId) {
    let Some(endpoint) = api.any(rng) else { return };
    let since = api.world().inspect(|checkers| checkers.tasks.state(task));
    let request = Request::Task(task, Consistency::Linearizable);
    match api.request(&endpoint, "read", request, TIMEOUT_MS).await {
        Some(Ok(Reply::Task(view, false))) => {
            api.world().count(|stats| stats.reads += 1);
            api.world().check(|checkers| checkers.tasks.read(task, since, view.state));
        }
        Some(Ok(other)) => {
            let message = format!("unexpected reply to a linearizable read of {task}: {other:?}");
            api.world().report(Invariant::ReadYourWrites, message);
        }
        Some(Err(error)) => expect_known(api, task, &error),
        None => {}
    }
}

/// Any error is allowed except `NotFound`, because an acknowledged task exists.
fn expect_known(api: &Api, task: TaskId, error: &RequestError) {
    if let RequestError::NotFound(message) = error {
        api.world().report(Invariant::ReadYourWrites, format!("{task} was not found: {message}"));
    }
}
