//! Tasks that are put off, and polls of a worker whose slots are stuck.

use quorate_ledger::CommandKind;
use quorate_types::Retry;
use quorate_types::agent::AgentStatus;
use quorate_types::service::WorkflowRequest;
use quorate_types::view::LeaseView;
use quorate_types::worker::{Deferral, WorkPoll, WorkerRequest};
use quorate_types::workflow::GraphTask;

use super::*;

fn cluster() -> (Harness, Worker) {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    (env, worker)
}

fn lease(env: &mut Harness, worker: Worker) -> LeaseView {
    let poll = env.take(worker, 0);
    env.leases(poll).pop().expect("a lease").lease
}

fn defer(LeaseView { task, token, .. }: &LeaseView, delay_ms: u64) -> Request {
    let (task, token, reason) = (*task, *token, "rate-limited".to_owned());
    Request::Worker(WorkerRequest::DeferTask(Deferral { task, token, delay_ms, reason }))
}

#[test]
fn deferrals_use_no_attempt_and_do_not_eject_the_worker() {
    let (mut env, worker) = cluster();
    env.register_as("idle", &["echo"], None);
    let retry = Retry { attempts_max: 1, ..Retry::default() };
    let id = env.submit_spec(TaskSpec { retry, ..task("echo") });
    for attempt in 1..=40 {
        let held = lease(&mut env, worker);
        assert_eq!(held.attempt, attempt);
        assert_eq!(env.reply(defer(&held, 100)), Reply::Done);
        assert_eq!(env.reply(defer(&held, 100)), Reply::Done, "a repeat");
        assert_eq!(env.state(id), TaskState::Retrying);
        env.advance(SECOND / 10);
    }
    let agent = env.ask(op::agent(worker.0, Consistency::Stale));
    assert_eq!(agent.status, AgentStatus::Up);
    let why = env.explain(id);
    assert_eq!(
        why.history.decisions[15].ended.as_deref(),
        Some("deferred for 100 ms: rate-limited")
    );
    assert_eq!(why.recoveries, [], "the failure policy was not asked");
    let token = lease(&mut env, worker).token;
    env.reply(Request::Complete(id, token, Payload::default()));
    let (done, _) = env.ask(op::task(id, Consistency::Stale));
    assert_eq!((done.state, done.failures, done.error), (TaskState::Completed, 0, None));
}

#[test]
fn deferred_task_frees_its_slot_and_waits_for_its_delay() {
    let (mut env, worker) = cluster();
    let (first, second) = (env.submit("echo"), env.submit("echo"));
    let held = lease(&mut env, worker);
    env.reply(defer(&held, 2_000));
    let next = lease(&mut env, worker);
    assert_eq!((held.task, next.task), (first, second));
    env.reply(Request::Complete(second, next.token, Payload::default()));
    let poll = env.take(worker, 5_000);
    env.advance(SECOND * 19 / 10);
    assert!(env.response(poll).is_none());
    env.advance(SECOND / 5);
    assert_eq!(env.leases(poll)[0].lease.task, first);
    let late = env.error(Request::Complete(first, held.token, Payload::default()));
    assert!(matches!(late, RequestError::Conflict(_)), "{late}");
}

#[test]
fn deadline_ends_a_deferred_task() {
    let (mut env, worker) = cluster();
    let deadline = Some(env.now().wall + 5 * SECOND);
    let id = env.submit_spec(TaskSpec { deadline, ..task("echo") });
    let held = lease(&mut env, worker);
    env.reply(defer(&held, 3_600_000));
    env.advance(7 * SECOND);
    assert_eq!(env.state(id), TaskState::DeadLetter);
}

#[test]
fn deferral_needs_the_lease() {
    let (mut env, worker) = cluster();
    let id = env.submit("echo");
    let held = lease(&mut env, worker);
    env.reply(Request::Fail(id, held.token, "broken".to_owned(), true));
    assert!(matches!(env.error(defer(&held, 0)), RequestError::Conflict(_)));
}

#[test]
fn poll_that_wants_no_lease_gets_none() {
    let (mut env, worker) = cluster();
    let id = env.submit("echo");
    let poll = WorkPoll { max_leases: Some(0), ..WorkPoll::new(worker.0, worker.1, 1, 1_000) };
    let poll = env.request(Request::Worker(WorkerRequest::Poll(poll)));
    env.advance(SECOND * 11 / 10);
    assert_eq!((env.leases(poll), env.state(id)), (Vec::new(), TaskState::Queued));
    assert_eq!(lease(&mut env, worker).task, id);
}

#[test]
fn delayed_graph_is_logged_as_timed() {
    let mut env = Harness::with_agents(&[]);
    let submission = Submission { delay_ms: 1, ..Submission::new(task("echo"), (1, 1, 1)) };
    let only = GraphTask { name: "only".to_owned(), after: Vec::new(), submission };

    env.held = Some(Vec::new());
    env.request(Request::Workflow(WorkflowRequest::SubmitGraph(vec![only])));
    let Some([Effect::Propose(_ticket, _group, entry)]) = env.held.as_deref() else {
        panic!("expected one proposal, not {:?}", env.held);
    };
    assert_eq!(CommandKind::of(entry), Some(CommandKind::SubmitTimedGraph));
}
