//! A turn records a step, and then completes with more state than its namespace's cap allows.

use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange, QuotaRequest};
use quorate_types::service::{Consistency, op};
use quorate_types::session::Effects;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};
use quorate_types::{
    AgentId, Faults, Incarnation, NodeId, Payload, Reply, Request, Submission, TaskId, TaskSpec,
    TaskState, Token,
};

use crate::invariant::Invariant;
use crate::runner::Outcome;
use crate::scenarios::Fixture;
use crate::scenarios::steps::{run_script, send, submit};
use crate::workload::workers::external_spec;

const NODE: NodeId = NodeId(1);
const CAPABILITY: &str = "capped";
const STATE: &[u8] = &[b'x'; 512];
/// These polls together outlast a deferral.
const POLLS: usize = 15;
const POLL_MS: u64 = 1_000;

/// Has a workflow meet a cap, which an operator then raises.
pub fn run_capped_workflow(seed: u64, shards: u16, faults: &Faults) -> Outcome {
    run_script(seed, shards, faults, Invariant::BackPressure, meet_cap)
}

async fn meet_cap(fixture: &Fixture) -> Result<(), String> {
    set_cap(fixture, 128).await?;
    let agent = external_spec("capped", NODE, &[CAPABILITY], 1);
    let worker = send(fixture, NODE, op::register(agent)).await?;
    let spec = TaskSpec { capabilities: vec![CAPABILITY.to_owned()], ..TaskSpec::default() };
    let task = submit(fixture, NODE, Submission::new(spec.in_session("chat"), (0, 0, 0))).await?;

    let token = lease(fixture, worker).await?;
    record_step(fixture, task, token).await?;
    complete(fixture, task, token).await?;
    expect_state(fixture, task, TaskState::Retrying).await?;

    set_cap(fixture, 1 << 20).await?;
    let token = lease(fixture, worker).await?;
    complete(fixture, task, token).await?;
    expect_state(fixture, task, TaskState::Completed).await
}

async fn set_cap(fixture: &Fixture, bytes: u64) -> Result<(), String> {
    let mut quota = Quota::default();
    quota.stored.key_bytes = Some(bytes);

    let id = ScopedName::new(NAMESPACE_DEFAULT, "cap");
    let change = Box::new(QuotaChange { id, quota: Some(quota), is_confined: false });
    send(fixture, NODE, op::untyped(Request::Quota(QuotaRequest::Change(change)))).await.map(drop)
}

async fn lease(
    fixture: &Fixture,
    (agent, incarnation): (AgentId, Incarnation),
) -> Result<Token, String> {
    for _poll in 0..POLLS {
        let take = Request::Take { agent, incarnation, max: 1, wait_ms: POLL_MS, holding: None };
        if let Reply::Leases(grants) = send(fixture, NODE, op::untyped(take)).await?
            && let Some(grant) = grants.first()
        {
            return Ok(grant.lease.token);
        }
    }
    Err("the worker got no task".to_owned())
}

async fn record_step(fixture: &Fixture, task: TaskId, token: Token) -> Result<(), String> {
    let step = EntryContent::Step { result: Ok(Payload::default()), took_ms: 0 };
    let write = JournalWrite {
        task,
        token,
        after: 0,
        entries: vec![NewEntry::new("pay".to_owned(), step)],
        handled: Vec::new(),
        suspend: None,
        events: Vec::new(),
    };
    send(fixture, NODE, op::write_journal(write)).await.map(drop)
}

async fn complete(fixture: &Fixture, task: TaskId, token: Token) -> Result<(), String> {
    let state = [("history".to_owned(), Some(Payload::Inline(STATE.into())))].into();
    let mut end = AttemptEnd::new(task, token, Ok(Payload::default()));
    end.effects = Some(Box::new(Effects { state, ..Effects::default() }));

    let finish = Request::Worker(WorkerRequest::Finish { namespace: None, attempts: vec![end] });
    send(fixture, NODE, op::untyped(finish)).await.map(drop)
}

async fn expect_state(fixture: &Fixture, task: TaskId, expected: TaskState) -> Result<(), String> {
    let info = send(fixture, NODE, op::task(task, Consistency::Linearizable)).await?.0;
    if info.state != expected || info.failures > 0 {
        return Err(format!(
            "{task} is {} with {} failures, not {expected} with none",
            info.state, info.failures
        ));
    }
    Ok(())
}
