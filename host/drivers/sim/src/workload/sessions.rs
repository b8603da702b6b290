//! The session workload. Clients send random scripts to a few sessions, or submit them as plain tasks.
//! They cancel some, and retry those that fail. External workers run the scripts, and readers follow
//! the events and the state.

mod attempt;
mod emitter;
mod readers;

use openraft_rt::AsyncRuntime as _;
use quorate_types::recovery::TaskSelector;
use quorate_types::rng::Rng;
use quorate_types::service::{SessionRequest, TypedRequest, op};
use quorate_types::view::LeaseGrant;
use quorate_types::{
    Request, RequestError, Retry, Submission, TaskId, TaskSpec, TaskState, Timeouts,
};

pub(crate) use self::readers::Readers;
use super::Api;
use super::lease_loop::{Worker, pause};
use crate::checkers::sessions::script::{CAPABILITY, Script};
use crate::runtime::SimRuntime;

const WORKERS: [&str; 2] = ["sessions-0", "sessions-1"];
const SLOTS: u32 = 4;
/// No attempt renews its lease, so an abandoned one ends soon.
const LEASE_TTL_MS: u64 = 3_000;
/// Clients send nothing while this many tasks are unfinished, so that the lines can drain in time.
const BACKLOG_MAX: usize = 8;
const TRIES: usize = 5;

pub(crate) fn start(api: &Api, rng: &mut Rng) -> Readers {
    drop(SimRuntime::spawn(generate(api.clone(), rng.fork())));
    drop(SimRuntime::spawn(repeat_deliveries(api.clone(), rng.fork())));
    for name in WORKERS {
        let worker = Worker { name, capability: CAPABILITY, slots: SLOTS, perform };
        drop(SimRuntime::spawn(worker.run(api.clone(), rng.fork())));
    }
    Readers::start(api, rng)
}

fn submission(script: Script) -> Submission {
    let mut spec = TaskSpec {
        capabilities: vec![CAPABILITY.to_owned()],
        labels: script.labels(),
        retry: Retry { attempts_max: 3, backoff_ms: 50, backoff_max_ms: 500, ..Retry::default() },
        timeouts: Timeouts { heartbeat_ms: Some(LEASE_TTL_MS), ..Timeouts::default() },
        ..TaskSpec::default()
    };
    if let Some(session) = script.session() {
        spec = spec.in_session(session.name());
    }
    Submission { delay_ms: script.delay_ms(), ..Submission::new(spec, (0, 0, 0)) }
}

fn is_final(error: &RequestError) -> bool {
    use RequestError::{Compacted, Conflict, NotFound};
    matches!(error, Conflict(_) | NotFound(_) | Compacted(_))
}

/// Sends a request to one node after another, until it gets an answer that a repeat would not change.
async fn send<T>(
    api: &Api,
    rng: &mut Rng,
    typed: TypedRequest<T>,
) -> Option<Result<T, RequestError>> {
    let TypedRequest { request, unwrap_reply } = typed;
    for _ in 0..TRIES {
        match api.request_any(rng, request.spec().name, request.clone()).await {
            Some(Ok(reply)) => return Some(unwrap_reply(reply)),
            Some(Err(error)) if is_final(&error) => return Some(Err(error)),
            Some(Err(_)) | None => pause(rng, 200).await,
        }
    }
    None
}

async fn generate(api: Api, mut rng: Rng) {
    while !api.is_over() {
        let script = Script::draw(&mut rng);
        let backlog = api.world().inspect(|checkers| checkers.sessions.open_tasks().count());
        if backlog < BACKLOG_MAX {
            drop(SimRuntime::spawn(own(api.clone(), rng.fork(), script)));
        }
        pause(&mut rng, 800).await;
    }
}

/// Submits one script and follows its events. The checker follows the log, so a lost reply is harmless.
async fn own(api: Api, mut rng: Rng, script: Script) -> Option<()> {
    let mut submission = submission(script);
    submission.spec.idempotency_key = Some(format!("script-{}", script.seed));
    let mut accepted = send(&api, &mut rng, op::submit(vec![submission])).await?.ok()?;
    let task = accepted.pop()?.ok()?.id;
    if rng.bernoulli(200_000) {
        drop(SimRuntime::spawn(cancel(api.clone(), rng.fork(), task)));
    }

    loop {
        let end = readers::follow_task(&api, &mut rng, script, task).await;
        if end == TaskState::Completed || api.is_over() || rng.bernoulli(200_000) {
            return Some(());
        }
        // The retry races the start of the next turn.
        send(&api, &mut rng, op::retry_tasks(TaskSelector::Id(task))).await?.ok()?;
    }
}

async fn cancel(api: Api, mut rng: Rng, task: TaskId) {
    pause(&mut rng, 600).await;
    drop(api.request_any(&mut rng, "cancel turn", Request::Cancel(task)).await);
}

/// Repeats deliveries between shards, as a deposed leader does. Faults alone seldom hit that moment.
async fn repeat_deliveries(api: Api, mut rng: Rng) {
    while !api.is_over() {
        pause(&mut rng, 50).await;
        let Some(endpoint) = api.any(&mut rng) else { continue };
        let pending = endpoint.handle.views().shards().find_map(|shard| {
            let to = shard.recipients().next()?;
            Some((to, shard.delivery(to, 0)))
        });
        let Some((to, delivery)) = pending else { continue };

        // A first delivery from here would hide a leader that fails to make it.
        pause(&mut rng, 1_000).await;
        let mut scripts =
            delivery.messages.iter().filter_map(|(_, it)| Script::of(&it.spec.labels));
        if api.world().inspect(|checkers| scripts.all(|it| checkers.sessions.has_arrived(it))) {
            let request = Request::Session(SessionRequest::Deliver(to, delivery));
            drop(api.request_any(&mut rng, "repeat delivery", request).await);
        }
    }
}

fn perform(api: Api, rng: Rng, grant: LeaseGrant) {
    drop(SimRuntime::spawn(attempt::perform(api, rng, grant)));
}
