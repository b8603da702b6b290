//! The quota workload. An operator sets quotas, owners keep a backlog under each of them, and
//! external workers complete or fail the tasks. The checker has the limits.

use openraft_rt::AsyncRuntime as _;
use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange, QuotaRequest};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::LeaseGrant;
use quorate_types::{NodeService as _, Payload, Request, Retry, Submission, TaskSpec, Timeouts};

use super::Api;
use super::lease_loop::{Worker, pause};
use crate::checkers::quotas::{BURST, Class, RATE, RUNNING_MAX, SLOTS};
use crate::runtime::SimRuntime;

const CAPABILITY: &str = "quota";
/// No attempt renews its lease, so an abandoned one ends soon.
const LEASE_TTL_MS: u64 = 3_000;

pub(crate) fn start(api: &Api, rng: &mut Rng) {
    drop(SimRuntime::spawn(operate(api.clone(), rng.fork())));
    for name in ["quotas-0", "quotas-1"] {
        let worker = Worker { name, capability: CAPABILITY, slots: SLOTS / 2, perform };
        drop(SimRuntime::spawn(worker.run(api.clone(), rng.fork())));
    }
}

/// Repeats the change until every shard has it. Returns `None` if the run ends first.
async fn set(api: &Api, rng: &mut Rng, name: &str, edit: impl FnOnce(&mut Quota)) -> Option<()> {
    let id = ScopedName::new(NAMESPACE_DEFAULT, name);
    let mut quota = Quota::default();
    edit(&mut quota);
    let change = Box::new(QuotaChange { id, quota: Some(quota), is_confined: false });
    while !api.is_over() {
        let request = Request::Quota(QuotaRequest::Change(change.clone()));
        if let Some(Ok(_done)) = api.request_any(rng, "set quota", request).await {
            return Some(());
        }
        pause(rng, 400).await;
    }
    None
}

async fn operate(api: Api, mut rng: Rng) -> Option<()> {
    let (api, rng, named) = (&api, &mut rng, |name: &str| Some(name.to_owned()));
    let rate = format!("{RATE}/s").parse().ok();
    set(api, rng, "narrow", |it| (it.queue, it.running) = (named("narrow"), Some(RUNNING_MAX)))
        .await?;
    set(api, rng, "paced", |it| {
        (it.queue, it.rate, it.burst) = (named("paced"), rate, Some(BURST))
    })
    .await?;
    set(api, rng, "user", |it| (it.key, it.rate, it.burst) = (named("user/*"), rate, Some(BURST)))
        .await?;
    set(api, rng, "accounts", |it| (it.key, it.ordered) = (named("account/*"), true)).await?;
    let shards = loop {
        match api.any(rng) {
            Some(endpoint) => break endpoint.handle.layout().shard_count(),
            None => pause(rng, 400).await,
        }
    };
    api.world().update(|checkers| checkers.quotas.expect(shards));
    for class in Class::ALL {
        drop(SimRuntime::spawn(fill(api.clone(), rng.fork(), class)));
    }
    // Changing a quota lists its keys again while their tasks wait.
    loop {
        let weight = u32::try_from(1 + rng.below(3)).ok();
        set(api, rng, "weights", |it| (it.key, it.weight) = (named("*"), weight)).await?;
        pause(rng, 5_000).await;
    }
}

/// Submits a batch whenever the class's backlog is low.
async fn fill(api: Api, mut rng: Rng, class: Class) {
    let backlog = if class == Class::Bulk { 100 } else { 6 };
    let spec = TaskSpec {
        capabilities: vec![CAPABILITY.to_owned()],
        retry: Retry { attempts_max: 100, backoff_ms: 50, backoff_max_ms: 400, jitter_ppm: 0 },
        timeouts: Timeouts { heartbeat_ms: Some(LEASE_TTL_MS), ..Timeouts::default() },
        ..TaskSpec::default()
    };
    while !api.is_over() {
        if api.world().inspect(|checkers| checkers.quotas.unfinished(class)) < backlog {
            let mut submission = || {
                let idempotency_key = Some(format!("quota-{}", rng.next_u64()));
                Submission::new(class.mark(TaskSpec { idempotency_key, ..spec.clone() }), (0, 0, 0))
            };
            let batch = Request::Submit((0..backlog).map(|_nth| submission()).collect());
            api.request_any(&mut rng, "submit", batch).await;
        }
        pause(&mut rng, 600).await;
    }
}

fn perform(api: Api, mut rng: Rng, LeaseGrant { lease, .. }: LeaseGrant) {
    drop(SimRuntime::spawn(async move {
        pause(&mut rng, 300).await;
        let report = if rng.bernoulli(100_000) {
            Request::Fail(lease.task, lease.token, "it failed".to_owned(), true)
        } else {
            Request::Complete(lease.task, lease.token, Payload::default())
        };
        api.request_any(&mut rng, "report", report).await;
    }));
}
