//! Ends of work that are too long to be told whole, or come too late.

use quorate_types::WireEvent;
use quorate_types::limits::{INLINE_BYTES_MAX, REASON_BYTES_MAX};

use super::*;
use crate::frame::{self, Routed, Said};
use crate::io::WorkFault;

#[test]
fn a_fault_of_megabytes_is_recorded_as_far_as_it_is_kept() {
    let mut one = One::with_agents(&["echo"]);
    let task = one.submit("echo");
    let (work, _order) = one.work.pop().expect("it was begun");
    let message = "\u{fc}".repeat(3 << 20);
    one.sent.clear();
    one.give(Input::WorkEnded(
        work,
        Err(WorkFault { retry: false, ..WorkFault::passing(message) }),
    ));
    assert_eq!(one.state(task), TaskState::DeadLetter);

    one.give(Input::Call { id: CallId(1), spec: Box::new(call("echo")) });
    let (work, _order) = one.work.pop().expect("it was begun");
    let message = format!("x{}", "\u{fc}".repeat(3 << 20));
    one.give(Input::WorkEnded(
        work,
        Err(WorkFault { retry: false, ..WorkFault::passing(message) }),
    ));
    let [Err(Refusal::Agent(why))] = &one.told[..] else { panic!("it failed") };
    assert_eq!(why.len(), REASON_BYTES_MAX - 1, "no letter is cut in two");
}

#[test]
fn a_result_that_the_log_will_not_take_fails_its_task_and_is_not_sent_for_ever() {
    let mut one = One::with_agents(&["echo"]);
    let task = one.submit("echo");
    let (work, _order) = one.work.pop().expect("it was begun");
    let large = Payload::Inline(vec![0; INLINE_BYTES_MAX + 1].into());
    one.give(Input::WorkEnded(work, Ok(large)));
    assert_eq!(one.state(task), TaskState::DeadLetter);
    let before = one.index(GroupId::SYSTEM);
    one.pass(Duration::from_secs(2));
    assert_eq!(one.index(GroupId::SYSTEM), before, "nothing more is proposed for it");
    let next = one.submit("echo");
    assert_eq!(one.state(next), TaskState::Leased, "its slot is free");
}

#[test]
fn a_hosted_call_ends_at_its_deadline_though_nobody_abandons_it() {
    let mut one = One::with_agents(&["echo"]);
    one.host(1, 500);
    one.pass(Duration::from_millis(490));
    assert_eq!(one.work.len(), 1, "it runs");
    one.pass(Duration::from_millis(20));
    assert!(one.work.is_empty(), "it was cancelled");
    one.steps = 0;
    one.pass(Duration::from_secs(1));
    assert!(one.steps < 20, "{} steps for a call that is over", one.steps);
}

/// An agent that says: not now, ask again after so long.
fn unavailable(ms: u64) -> Result<Payload, WorkFault> {
    let again_after = Some(Duration::from_millis(ms));
    Err(WorkFault { again_after, ..WorkFault::passing("it is unavailable".to_owned()) })
}

/// Its node has no room for it.
fn crowded() -> Result<Payload, WorkFault> {
    unavailable(100).map_err(|fault| WorkFault { crowded: true, ..fault })
}

impl One {
    /// Node 2 has the agent here do a call.
    fn host(&mut self, call: u64, within_ms: u64) {
        let agents = self.ledger().agents().map(|agent| (agent.id, agent.incarnation));
        let (agent, incarnation) = agents.last().expect("it lives");
        let spec = Box::new(super::call("echo"));
        let (call, attempt) = (CallId(call), 1);
        let begin = Routed::Begin { call, attempt, agent, incarnation, within_ms, spec };
        let frame = frame::encode(&begin);
        self.give(Input::Wire(WireEvent::Frame { from: NodeId(2), lane: Lane::Call, frame }));
    }

    fn end_last(&mut self, result: Result<Payload, WorkFault>) {
        let (work, _order) = self.work.pop().expect("it was handed in");
        self.give(Input::WorkEnded(work, result));
    }
}

#[test]
fn a_task_waits_for_its_agent_as_long_as_that_says_and_loses_no_attempt() {
    let mut one = One::with_agents(&["echo"]);
    let task = one.submit("echo");
    for _time in 0..5 {
        one.end_last(unavailable(30_000));
        one.pass(Duration::from_millis(29_990));
        assert!(one.work.is_empty(), "it is not asked before");
        one.pass(Duration::from_millis(20));
        let attempts: Vec<u32> = one.work.iter().map(|(_work, order)| order.attempt).collect();
        assert_eq!(attempts, [1]);
    }
    one.end_last(Ok(Payload::default()));
    assert_eq!(one.state(task), TaskState::Completed);
}

#[test]
fn an_agent_that_is_unavailable_beyond_the_run_timeout_fails_the_attempt_with_its_own_words() {
    let mut one = One::with_agents(&["echo"]);
    let timeouts = Timeouts { run_ms: Some(1_000), ..Timeouts::default() };
    let task = one.submit_spec(TaskSpec { timeouts, ..task("echo") });
    one.end_last(unavailable(30_000));
    one.pass(Duration::from_millis(900));
    assert_eq!(one.state(task), TaskState::Leased);
    one.pass(Duration::from_millis(200));
    let view = one.ledger().task(task).expect("a record");
    assert_eq!(view.failures, 1);
    assert_eq!(view.error.as_deref(), Some("it is unavailable"));
}

#[test]
fn a_call_waits_for_its_agent_within_its_deadline() {
    let mut one = One::with_agents(&["echo"]);
    let spec = CallSpec { deadline_ms: 10_000, ..call("echo") };
    one.give(Input::Call { id: CallId(1), spec: Box::new(spec.clone()) });
    one.end_last(unavailable(4_000));
    one.pass(Duration::from_millis(3_990));
    assert!(one.work.is_empty() && one.told.is_empty(), "{:?}", one.told);
    one.pass(Duration::from_millis(20));
    one.end_last(Ok(Payload::default()));
    assert!(matches!(one.told[..], [Ok(CallEvent::Done { attempts: 1, .. })]), "{:?}", one.told);

    one.give(Input::Call { id: CallId(2), spec: Box::new(spec) });
    one.end_last(unavailable(30_000));
    let [_done, Err(Refusal::Agent(why))] = &one.told[..] else { panic!("{:?}", one.told) };
    assert_eq!(why, "it is unavailable", "no use in waiting");
}

#[test]
fn a_call_that_a_node_has_no_room_for_is_refused_as_busy_and_the_agent_is_not_to_blame() {
    let mut one = One::with_agents(&["echo"]);
    one.queues = true;
    one.host(1, 10_000);
    one.sent.clear();
    one.end_last(crowded());
    let said = one.sent.iter().map(|(_to, _lane, frame)| frame::decode(frame));
    let said: Vec<Routed> = said.collect::<Result<_, _>>().expect("frames about the call");
    assert!(matches!(said[..], [Routed::Said { said: Said::Busy, .. }]), "{said:?}");
}

#[test]
fn a_task_that_a_node_has_no_room_for_is_not_kept_there() {
    let mut one = One::with_agents(&["echo"]);
    one.queues = true;
    let task = one.submit("echo");
    let full = |one: &mut One| {
        one.end_last(crowded());
        one.pass(Duration::from_millis(200));
        let view = one.ledger().task(task).expect("a record");
        (view.attempts, view.failures)
    };
    assert!((0..10).all(|_| full(&mut one) == (1, 0)), "there may be room in a moment");
    one.pass(Duration::from_secs(10));
    assert_eq!(full(&mut one), (2, 0), "another agent is asked, and nobody has failed");
}

#[test]
fn work_that_was_cut_short_for_want_of_room_is_another_attempt_and_no_failure() {
    let mut one = One::with_agents(&["echo"]);
    let task = one.submit("echo");
    let cut_short = || WorkFault { crowded: true, ..WorkFault::passing("no memory".to_owned()) };
    one.end_last(Err(cut_short()));
    one.pass(Duration::from_secs(9));
    assert!(one.work.is_empty(), "what it did may not be done twice under one number");
    one.pass(Duration::from_secs(2));
    let view = one.ledger().task(task).expect("a record");
    assert_eq!((view.attempts, view.failures, one.work.len()), (2, 0, 1));

    one.end_last(Ok(Payload::default()));
    one.give(Input::Call { id: CallId(1), spec: Box::new(call("echo")) });
    one.end_last(Err(cut_short()));
    assert!(matches!(one.told[..], [Err(Refusal::Agent(_))]) && one.work.is_empty());
}

#[test]
fn the_time_of_a_task_runs_from_when_its_agent_begins() {
    let mut one = One::with_agents(&["echo"]);
    one.queues = true;
    let timeouts = Timeouts { run_ms: Some(1_000), ..Timeouts::default() };
    let task = one.submit_spec(TaskSpec { timeouts, ..task("echo") });
    one.pass(Duration::from_secs(5));
    let (work, _order) = one.work[0].clone();
    one.give(Input::WorkSaid(work, Word::Begun));
    one.pass(Duration::from_millis(900));
    assert_eq!(one.work.len(), 1, "what stood before it does not count");
    one.pass(Duration::from_millis(150));
    assert_eq!(one.ledger().task(task).expect("a record").failures, 1);
}

#[test]
fn a_hosted_agent_that_does_not_begin_in_time_loses_the_task() {
    let mut one = One::with_agents(&["echo"]);
    one.queues = true;
    let waits = one.submit_spec(prompt_task("echo", 3_000));
    one.pass(Duration::from_millis(2_900));
    assert_eq!(one.state(waits), TaskState::Leased);
    one.pass(Duration::from_millis(200));
    let view = one.ledger().task(waits).expect("a record");
    assert_eq!((view.attempts, view.failures), (2, 0), "another attempt, and no failure");
}

#[test]
fn a_task_runs_as_long_as_it_says_and_ten_minutes_where_it_says_nothing() {
    let mut one = One::with_agents(&["echo"]);
    let timeouts = Timeouts { run_ms: Some(3_600_000), ..Timeouts::default() };
    let long = one.submit_spec(TaskSpec { timeouts, ..task("echo") });
    let silent = one.submit("echo");
    one.pass(Duration::from_secs(590));
    let failures =
        |one: &One| [long, silent].map(|task| one.ledger().task(task).expect("there").failures);
    assert_eq!(failures(&one), [0, 0]);
    one.pass(Duration::from_secs(20));
    assert_eq!(failures(&one), [0, 1]);
    one.pass(Duration::from_secs(2_900));
    assert_eq!(failures(&one)[0], 0);
}
