//! Results of work that are oversized, late, deferred or rejected for overload.

use quorate_types::limits::{INLINE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};

use super::*;
use crate::frame::{CallFrame, CallUpdate};
use crate::io::WorkFailure;

#[test]
fn oversized_error_message_is_truncated() {
    let mut env = Harness::with_agents(&["echo"]);
    let task = env.submit("echo");
    let (work, _order) = env.work.pop().expect("work was started");
    let message = "\u{fc}".repeat(3 << 20);
    env.sent.clear();
    let fault = WorkFailure { retry: false, ..WorkFailure::retryable(message) };
    env.feed(Input::WorkEnded(work, Err(fault)));
    assert_eq!(env.state(task), TaskState::DeadLetter);

    env.feed(Input::Call { id: CallId(1), spec: Box::new(call("echo")) });
    let (work, _order) = env.work.pop().expect("work was started");
    let message = format!("x{}", "\u{fc}".repeat(3 << 20));
    let fault = WorkFailure { retry: false, ..WorkFailure::retryable(message) };
    env.feed(Input::WorkEnded(work, Err(fault)));
    let [Err(RequestError::Agent(why))] = &env.events[..] else { panic!("it failed") };
    assert_eq!(why.len(), REASON_BYTES_MAX - 1, "no character is split");
}

#[test]
fn oversized_result_fails_task_without_retries() {
    let mut env = Harness::with_agents(&["echo"]);
    let task = env.submit("echo");
    let (work, _order) = env.work.pop().expect("work was started");
    let large = Payload::Inline(vec![0; INLINE_BYTES_MAX + 1].into());
    env.feed(Input::WorkEnded(work, Ok(large)));
    assert_eq!(env.state(task), TaskState::DeadLetter);
    let before = env.index(GroupId::SYSTEM);
    env.advance(Duration::from_secs(2));
    assert_eq!(env.index(GroupId::SYSTEM), before, "nothing more is proposed for it");
    let next = env.submit("echo");
    assert_eq!(env.state(next), TaskState::Leased, "its slot is free");
}

#[test]
fn hosted_call_is_cancelled_at_deadline() {
    let mut env = Harness::with_agents(&["echo"]);
    env.host(1, 500);
    env.advance(Duration::from_millis(490));
    assert_eq!(env.work.len(), 1, "the call runs");
    env.advance(Duration::from_millis(20));
    assert!(env.work.is_empty(), "the call was cancelled");
    env.steps = 0;
    env.advance(Duration::from_secs(1));
    assert!(env.steps < 20, "{} steps for a call that is over", env.steps);
}

fn unavailable(ms: u64) -> Result<Payload, WorkFailure> {
    let retry_after = Some(Duration::from_millis(ms));
    Err(WorkFailure { retry_after, ..WorkFailure::retryable("it is unavailable".to_owned()) })
}

fn overloaded() -> Result<Payload, WorkFailure> {
    unavailable(100).map_err(|fault| WorkFailure { overloaded: true, ..fault })
}

impl Harness {
    /// Starts a call from node 2 on the hosted agent.
    fn host(&mut self, call: u64, timeout_ms: u64) {
        let agents = self.ledger().agents().map(|agent| (agent.id, agent.incarnation));
        let (agent, incarnation) = agents.last().expect("the agent is registered");
        let spec = Box::new(super::call("echo"));
        let (call, attempt) = (CallId(call), 1);
        let begin = CallFrame::Start { call, attempt, agent, incarnation, timeout_ms, spec };
        let frame = frame::encode(&begin);
        self.feed(Input::Network(NetworkEvent::Frame { from: NodeId(2), lane: Lane::Call, frame }));
    }
}

#[test]
fn deferred_task_gives_up_its_lease_without_a_failure() {
    let mut env = Harness::with_agents(&["echo"]);
    let timeouts = Timeouts { run_ms: Some(1_000), ..Timeouts::default() };
    let task = env.submit_spec(TaskSpec { timeouts, ..task("echo") });

    env.finish_last(unavailable(30_000));
    env.advance(Duration::from_secs(29));
    assert_eq!((env.state(task), env.work.len()), (TaskState::Retrying, 0));

    env.advance(Duration::from_millis(1_500));
    env.finish_last(unavailable(0));
    env.advance(Duration::from_millis(500));
    env.finish_last(Ok(Payload::default()));
    let view = env.ledger().task(task).expect("a record");
    assert_eq!((view.state, view.attempts, view.failures), (TaskState::Completed, 3, 0));
}

#[test]
fn deferred_task_that_compares_results_keeps_its_lease() {
    let mut env = Harness::with_agents(&["echo"]);
    let task = env.submit_spec(TaskSpec { deterministic: true, liars_max: 1, ..task("echo") });
    for _time in 0..5 {
        env.finish_last(unavailable(30_000));
        env.advance(Duration::from_millis(29_990));
        assert!(env.work.is_empty(), "no early redelivery");
        env.advance(Duration::from_millis(20));
        let attempts: Vec<u32> = env.work.iter().map(|(_work, order)| order.attempt).collect();
        assert_eq!(attempts, [1]);
    }
    assert_eq!(env.state(task), TaskState::Leased);
}

#[test]
fn deferral_under_a_lease_ends_at_the_run_timeout() {
    let mut env = Harness::with_agents(&["echo"]);
    let timeouts = Timeouts { run_ms: Some(1_000), ..Timeouts::default() };
    let task =
        env.submit_spec(TaskSpec { timeouts, deterministic: true, liars_max: 1, ..task("echo") });
    env.finish_last(unavailable(30_000));
    env.advance(Duration::from_millis(900));
    assert_eq!(env.state(task), TaskState::Leased);
    env.advance(Duration::from_millis(200));
    let view = env.ledger().task(task).expect("a record");
    assert_eq!(view.failures, 1);
    assert_eq!(view.error.as_deref(), Some("it is unavailable"));
}

#[test]
fn call_is_deferred_only_within_deadline() {
    let mut env = Harness::with_agents(&["echo"]);
    let spec = CallSpec { deadline_ms: 10_000, ..call("echo") };
    env.feed(Input::Call { id: CallId(1), spec: Box::new(spec.clone()) });
    env.finish_last(unavailable(4_000));
    env.advance(Duration::from_millis(3_990));
    assert!(env.work.is_empty() && env.events.is_empty(), "{:?}", env.events);
    env.advance(Duration::from_millis(20));
    env.finish_last(Ok(Payload::default()));
    assert!(
        matches!(env.events[..], [Ok(CallEvent::Done { attempts: 1, .. })]),
        "{:?}",
        env.events
    );

    env.feed(Input::Call { id: CallId(2), spec: Box::new(spec) });
    env.finish_last(unavailable(30_000));
    let [_done, Err(RequestError::Agent(why))] = &env.events[..] else {
        panic!("{:?}", env.events)
    };
    assert_eq!(why, "it is unavailable", "the delay exceeds the deadline");
}

#[test]
fn overloaded_node_rejects_call_as_busy() {
    let mut env = Harness::with_agents(&["echo"]);
    env.queue_work = true;
    env.host(1, 10_000);
    env.sent.clear();
    env.finish_last(overloaded());
    let actual = env.sent.iter().map(|(_to, _lane, frame)| frame::decode(frame));
    let actual: Vec<CallFrame> = actual.collect::<Result<_, _>>().expect("frames about the call");
    assert!(
        matches!(actual[..], [CallFrame::Update { update: CallUpdate::Busy, .. }]),
        "{actual:?}"
    );
}

#[test]
fn overloaded_node_returns_task() {
    let mut env = Harness::with_agents(&["echo"]);
    env.queue_work = true;
    let task = env.submit("echo");
    let full = |env: &mut Harness| {
        env.finish_last(overloaded());
        env.advance(Duration::from_millis(200));
        let view = env.ledger().task(task).expect("a record");
        (view.attempts, view.failures)
    };
    assert!((0..10).all(|_| full(&mut env) == (1, 0)), "the node holds the task at first");
    env.advance(Duration::from_secs(10));
    assert_eq!(full(&mut env), (2, 0), "the task is reassigned without a failure");
}

#[test]
fn work_aborted_by_overload_is_retried_without_failure() {
    let mut env = Harness::with_agents(&["echo"]);
    let task = env.submit("echo");
    let cut_short =
        || WorkFailure { overloaded: true, ..WorkFailure::retryable("no memory".to_owned()) };
    env.finish_last(Err(cut_short()));
    env.advance(Duration::from_secs(9));
    assert!(env.work.is_empty(), "a partly run attempt is not redelivered");
    env.advance(Duration::from_secs(2));
    let view = env.ledger().task(task).expect("a record");
    assert_eq!((view.attempts, view.failures, env.work.len()), (2, 0, 1));

    env.finish_last(Ok(Payload::default()));
    let once = CallSpec { idempotent: false, ..call("echo") };
    env.feed(Input::Call { id: CallId(1), spec: Box::new(once) });
    env.finish_last(Err(cut_short()));
    assert!(matches!(env.events[..], [Err(RequestError::Agent(_))]) && env.work.is_empty());
}

#[test]
fn run_timeout_starts_when_agent_starts() {
    let mut env = Harness::with_agents(&["echo"]);
    env.queue_work = true;
    let timeouts = Timeouts { run_ms: Some(1_000), ..Timeouts::default() };
    let task = env.submit_spec(TaskSpec { timeouts, ..task("echo") });
    env.advance(Duration::from_secs(5));
    let (work, _order) = env.work[0].clone();
    env.feed(Input::WorkUpdate(work, AgentUpdate::Started));
    env.advance(Duration::from_millis(900));
    assert_eq!(env.work.len(), 1, "time in the queue does not count");
    env.advance(Duration::from_millis(150));
    assert_eq!(env.ledger().task(task).expect("a record").failures, 1);
}

#[test]
fn hosted_agent_loses_task_at_start_timeout() {
    let mut env = Harness::with_agents(&["echo"]);
    env.queue_work = true;
    let waits = env.submit_spec(with_start_timeout("echo", 3_000));
    env.advance(Duration::from_millis(2_900));
    assert_eq!(env.state(waits), TaskState::Leased);
    env.advance(Duration::from_millis(200));
    assert_eq!(env.state(waits), TaskState::Retrying);
    env.advance(2 * SECOND);
    let view = env.ledger().task(waits).expect("a record");
    assert_eq!((view.attempts, view.failures), (2, 0), "another attempt, and no failure");
}

#[test]
fn default_run_timeout_starts_again_at_each_step() {
    let mut env = Harness::with_agents(&["echo"]);
    let timeouts = Timeouts { run_ms: Some(600_000), ..Timeouts::default() };
    let tasks = [env.submit_spec(TaskSpec { timeouts, ..task("echo") }), env.submit("echo")];
    env.advance(Duration::from_secs(400));

    for task in tasks {
        let token = env.ledger().lease(task).expect("a lease").token;
        let step = EntryContent::Step { result: Ok(Payload::default()), took_ms: 0 };
        env.ask(op::write_journal(JournalWrite {
            task,
            token,
            after: 0,
            entries: vec![NewEntry::new("first".to_owned(), step)],
            handled: Vec::new(),
            events: Vec::new(),
            suspend: None,
        }));
    }

    let failures =
        |env: &Harness| tasks.map(|task| env.ledger().task(task).expect("there").failures);
    env.advance(Duration::from_secs(590));
    assert_eq!(failures(&env), [1, 0], "a limit that the task has set stays");
    env.advance(Duration::from_secs(20));
    assert_eq!(failures(&env)[1], 1);
}

#[test]
fn run_timeout_defaults_to_ten_minutes() {
    let mut env = Harness::with_agents(&["echo"]);
    let timeouts = Timeouts { run_ms: Some(3_600_000), ..Timeouts::default() };
    let long = env.submit_spec(TaskSpec { timeouts, ..task("echo") });
    let silent = env.submit("echo");
    env.advance(Duration::from_secs(590));
    let failures =
        |env: &Harness| [long, silent].map(|task| env.ledger().task(task).expect("there").failures);
    assert_eq!(failures(&env), [0, 0]);
    env.advance(Duration::from_secs(20));
    assert_eq!(failures(&env), [0, 1]);
    env.advance(Duration::from_secs(2_900));
    assert_eq!(failures(&env)[0], 0);
}
