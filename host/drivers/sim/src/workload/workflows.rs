//! The workflow workload. Owners submit random programs, alone or as graphs, send them signals that
//! race their timeouts, and cancel some of them. External workers run the programs.

mod attempt;

use openraft_rt::AsyncRuntime as _;
use quorate_types::recovery::TaskSelector;
use quorate_types::rng::Rng;
use quorate_types::service::{WorkflowRequest, op};
use quorate_types::view::LeaseGrant;
use quorate_types::workflow::{GraphTask, Signal};
use quorate_types::{Reply, Request, Retry, Submission, TaskId, TaskSpec, Timeouts};

use super::Api;
use super::lease_loop::{Worker, pause};
use crate::checkers::program::{Op, Program, number_value, signal_number};
use crate::runtime::SimRuntime;

const CAPABILITY: &str = "workflow";
const WORKERS: [&str; 2] = ["workflows-0", "workflows-1"];
const SLOTS: u32 = 8;
/// No attempt renews its lease, so an abandoned one ends soon.
const LEASE_TTL_MS: u64 = 3_000;
/// Signals and cancels follow a submission within this time, which is about one workflow's duration.
const FOLLOW_UP_MS_MAX: u64 = 3_000;

pub(crate) fn start(api: &Api, rng: &mut Rng) {
    drop(SimRuntime::spawn(generate(api.clone(), rng.fork())));
    for name in WORKERS {
        let worker = Worker { name, capability: CAPABILITY, slots: SLOTS, perform };
        drop(SimRuntime::spawn(worker.run(api.clone(), rng.fork())));
    }
}

fn submission(program: Program) -> Submission {
    let spec = TaskSpec {
        capabilities: vec![CAPABILITY.to_owned()],
        labels: program.labels(),
        retry: Retry { attempts_max: 5, backoff_ms: 50, backoff_max_ms: 500, ..Retry::default() },
        timeouts: Timeouts { heartbeat_ms: Some(LEASE_TTL_MS), ..Timeouts::default() },
        ..TaskSpec::default()
    };
    Submission::new(spec, (0, 0, 0))
}

async fn generate(api: Api, mut rng: Rng) {
    while !api.is_over() {
        drop(SimRuntime::spawn(own(api.clone(), rng.fork())));
        pause(&mut rng, 2_000).await;
    }
}

/// Submits one workflow, signals it, and may cancel it.
async fn own(api: Api, mut rng: Rng) {
    let program = Program::draw(&mut rng);
    let Some(task) = submit(&api, &mut rng, program).await else { return };
    for (name, op) in program.ops() {
        if matches!(op, Op::Signal { .. }) {
            drop(SimRuntime::spawn(signal(api.clone(), rng.fork(), task, name)));
        }
    }
    pause(&mut rng, FOLLOW_UP_MS_MAX).await;
    let cancel = match rng.below(10) {
        0 => Request::Cancel(task),
        1 => op::cancel_tasks(TaskSelector::Id(task), 1 + rng.below(2_000)).request,
        2 => op::cancel_and_compensate(TaskSelector::Id(task)).request,
        _none => return,
    };
    // The checker follows the log, so the reply does not matter.
    drop(api.request_any(&mut rng, "cancel workflow", cancel).await);
}

/// Submits a program, sometimes as the first of two dependencies of a third one.
async fn submit(api: &Api, rng: &mut Rng, program: Program) -> Option<TaskId> {
    let mut first = submission(program);
    let key = format!("workflow-{}", program.seed);
    first.spec.idempotency_key = Some(key.clone());
    let request = if rng.bernoulli(200_000) {
        let task = |name: &str, after: &[&str], submission| {
            let after = after.iter().copied().map(str::to_owned).collect();
            GraphTask { name: name.to_owned(), after, submission }
        };
        let [second, last] = [(); 2].map(|()| submission(Program::draw(rng)));
        let graph = [task("a", &[], first), task("b", &[], second), task("c", &["a", "b"], last)];
        let request = op::submit_graph(graph.into()).request;
        api.world().update(|checkers| checkers.archive.expect_graph(key, request.clone()));
        request
    } else {
        Request::Submit(vec![first])
    };
    while !api.is_over() {
        match api.request_any(rng, "submit workflow", request.clone()).await {
            Some(Ok(Reply::GraphSubmitted(graph))) => return graph.tasks.get("a").copied(),
            Some(Ok(Reply::Submitted(each))) => return Some(each.first()?.as_ref().ok()?.id),
            Some(Ok(_) | Err(_)) | None => pause(rng, 400).await,
        }
    }
    None
}

/// Sends a signal before, during or after the task's wait for it.
async fn signal(api: Api, mut rng: Rng, task: TaskId, name: String) {
    pause(&mut rng, FOLLOW_UP_MS_MAX).await;
    let signal = Signal { task, name: name.clone(), value: number_value(signal_number(task)) };
    let request = Request::Workflow(WorkflowRequest::Signal(signal));
    if let Some(Ok(_done)) = api.request_any(&mut rng, "signal", request).await {
        api.world().count(|stats| stats.signals += 1);
        api.world().check(|checkers| checkers.workflows.signalled(task, &name));
    }
}

fn perform(api: Api, rng: Rng, grant: LeaseGrant) {
    drop(SimRuntime::spawn(attempt::perform(api, rng, grant)));
}
