//! The priority workload. An owner submits a backlog of tasks with different capabilities and
//! priorities, and then starts one worker that takes them one at a time.

use std::cmp::Reverse;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::worker::{WorkPoll, WorkerRequest};
use quorate_types::{
    NodeService as _, Payload, Reply, Request, ShardLayout, Submission, TaskId, TaskSpec,
};

use super::workers::external_spec;
use super::{Api, TIMEOUT_MS};
use crate::runtime::SimRuntime;

const TASKS: u64 = 12;
const CAPABILITIES: [&str; 3] = ["bulk", "normal", "urgent"];
const RETRY_DELAY: Duration = Duration::from_millis(200);
const WAIT_MS: u64 = 1_000;

/// Runs under faults only if there is one shard. The leaders of several shards go by their views of
/// each other, which a partition makes stale.
pub(super) async fn run_in_one_shard(api: Api, mut rng: Rng) {
    SimRuntime::sleep(Duration::from_millis(2_000 + rng.below(20_000))).await;
    if api.any(&mut rng).is_some_and(|endpoint| endpoint.handle.layout() == ShardLayout::ONE) {
        run(api, rng).await;
    }
}

pub(crate) async fn run(api: Api, mut rng: Rng) {
    let mut order = Vec::new();
    for (number, capability) in (0..TASKS).zip(CAPABILITIES.into_iter().cycle()) {
        let priority = u8::try_from(rng.below(4)).unwrap_or(0);
        let spec = TaskSpec {
            capabilities: vec![capability.to_owned()],
            priority,
            idempotency_key: Some(format!("backlog-{number}")),
            ..TaskSpec::default()
        };
        let Some(task) = submit(&api, &mut rng, spec).await else { return };
        order.push((Reverse(priority), number, task));
    }
    order.sort_unstable();
    api.world().update(|checkers| checkers.priority.expect(order.iter().map(|(.., task)| *task)));
    let is_done = |(.., task): &(_, _, TaskId)| {
        api.world()
            .inspect(|checkers| checkers.tasks.state(*task).is_some_and(|state| state.is_final()))
    };
    while !api.is_over() && !order.iter().all(is_done) {
        work(&api, &mut rng).await;
        SimRuntime::sleep(RETRY_DELAY).await;
    }
}

async fn submit(api: &Api, rng: &mut Rng, spec: TaskSpec) -> Option<TaskId> {
    while !api.is_over() {
        let request = Request::Submit(vec![Submission::new(spec.clone(), (0, 0, 0))]);
        if let Some(Ok(Reply::Submitted(each))) = api.request_any(rng, "submit", request).await
            && let [Ok(submitted)] = each.as_slice()
        {
            return Some(submitted.id);
        }
        SimRuntime::sleep(RETRY_DELAY).await;
    }
    None
}

/// Registers the worker, and completes tasks until a poll fails or returns none.
async fn work(api: &Api, rng: &mut Rng) -> Option<()> {
    let endpoint = api.any(rng)?;
    let register = Request::Register(external_spec("backlog", endpoint.node, &CAPABILITIES, 1));
    let Ok(Reply::Registered(agent, incarnation)) =
        api.request(&endpoint, "register", register, TIMEOUT_MS).await?
    else {
        return None;
    };
    let may_exchange = endpoint.handle.layout() == ShardLayout::ONE;
    let mut reported = Vec::new();
    loop {
        let (max, wait_ms, holding, running) = (1, WAIT_MS, None, Vec::new());
        let take = if reported.is_empty() {
            Request::Take { agent, incarnation, max, wait_ms, holding }
        } else {
            let reported = std::mem::take(&mut reported);
            let poll = WorkPoll {
                holding,
                running,
                reported,
                ..WorkPoll::new(agent, incarnation, max, wait_ms)
            };
            Request::Worker(WorkerRequest::Poll(poll))
        };
        let Ok(Reply::Leases(grants)) =
            api.request(&endpoint, "take", take, WAIT_MS + TIMEOUT_MS).await?
        else {
            return None;
        };
        let lease = &grants.first()?.lease;
        let complete = Request::Complete(lease.task, lease.token, Payload::default());
        if may_exchange && rng.bernoulli(500_000) {
            // Like an exchange, poll while the result commits. If it does not, the lease expires.
            reported.push((lease.task, lease.token));
            let (api, mut rng) = (api.clone(), rng.fork());
            drop(SimRuntime::spawn(async move {
                drop(api.request_any(&mut rng, "complete", complete).await);
            }));
        } else {
            api.request(&endpoint, "complete", complete, TIMEOUT_MS).await?.ok()?;
        }
    }
}
