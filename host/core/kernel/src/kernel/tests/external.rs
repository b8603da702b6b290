//! External workers: lost responses, run timeouts and size limits.

use quorate_types::agent::AgentQuery;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Lane, NetworkEvent, Token};

use super::*;
use crate::frame::{Operation, OperationError};

fn poll_holding(
    env: &mut Harness,
    (agent, incarnation): Worker,
    holding: &[Token],
) -> ApiRequestId {
    let holding = Some(holding.to_vec());
    env.request(Request::Take { agent, incarnation, max: 1, wait_ms: 4_000, holding })
}

fn beat(env: &mut Harness, worker: Worker) {
    let reply = env.reply(Request::Heartbeat(worker.0, worker.1, None));
    assert_eq!(reply, Reply::Done);
}

#[test]
fn registration_is_unavailable_until_the_node_is_registered() {
    let mut env = Harness::with_agents(&[]);
    env.held = Some(Vec::new());
    env.apply(node_down());
    let error = env.error(Request::Register(worker_spec("early", &["echo"])));
    assert!(matches!(error, RequestError::Unavailable(_)), "{error}");
    env.release();
    env.register("echo");
}

#[test]
fn lease_missing_from_poll_is_redelivered() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = poll_holding(&mut env, worker, &[]);
    let task = env.submit("echo");
    let lost = env.leases(poll).remove(0);

    let poll = poll_holding(&mut env, worker, &[]);
    assert!(env.response(poll).is_none(), "the result or the response may be in flight");
    env.advance(Duration::from_secs(2));
    let again = env.leases(poll).remove(0);
    assert_eq!((again.lease.task, again.lease.token), (task, lost.lease.token), "the same lease");
    assert_eq!(again.lease.attempt, 1, "and no other attempt");

    let poll = poll_holding(&mut env, worker, &[again.lease.token]);
    env.advance(Duration::from_secs(3));
    assert!(env.response(poll).is_none(), "a listed lease is not redelivered");
}

#[test]
fn missing_lease_is_redelivered_to_polls_that_never_wait() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = env.register("echo");
    let poll = poll_holding(&mut env, (agent, incarnation), &[]);
    env.submit("echo");
    let lost = env.leases(poll).remove(0).lease.token;
    let tokens = |env: &mut Harness| {
        let holding = Some(Vec::new());
        let poll = env.request(Request::Take { agent, incarnation, max: 1, wait_ms: 0, holding });
        env.advance(Duration::from_secs(2));
        env.leases(poll).iter().map(|grant| grant.lease.token).collect::<Vec<_>>()
    };
    assert_eq!(tokens(&mut env), [], "the response may be in flight");
    assert_eq!(tokens(&mut env), [lost]);
}

#[test]
fn lease_granted_between_polls_answers_the_next_poll_at_once() {
    for holding in [Some(Vec::new()), None] {
        for wait_ms in [0, 500, 4_000] {
            let mut env = Harness::with_agents(&[]);
            let (agent, incarnation) = env.register("echo");
            let task = env.submit("echo");
            env.held = Some(Vec::new());
            let poll = env.take((agent, incarnation), 0);
            env.advance(Duration::from_millis(2_100));
            assert!(env.leases(poll).is_empty(), "the assignment has not committed");
            env.release();
            assert_eq!(env.state(task), TaskState::Leased);

            let later = env.submit("echo");
            env.barriers = 0;
            let holding = holding.clone();
            let poll = env.request(Request::Take { agent, incarnation, max: 1, wait_ms, holding });

            let lease = env.leases(poll).remove(0).lease;
            assert_eq!((lease.task, lease.attempt), (task, 1), "before {later}");
            assert_eq!(env.barriers, 1, "the lease may have ended through another node");
        }
    }
}

#[test]
fn ended_lease_is_not_redelivered() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = poll_holding(&mut env, worker, &[]);
    let task = env.submit("echo");
    let token = env.leases(poll).remove(0).lease.token;
    // Another node acknowledges the result, and this one applies it a little later.
    let poll = poll_holding(&mut env, worker, &[]);
    assert_eq!(env.reply(Request::Complete(task, token, Payload::default())), Reply::Done);
    env.advance(Duration::from_secs(3));
    assert!(env.response(poll).is_none(), "nothing is redelivered");
}

#[test]
fn new_node_delivers_only_unlisted_leases() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = env.take(worker, 4_000);
    env.submit("echo");
    let known = env.leases(poll).remove(0).lease.token;
    // Behave like a node that has not seen the worker before.
    env.kernel.subsystems.agents.external.forget_polls();
    let poll = poll_holding(&mut env, worker, &[known]);
    env.advance(Duration::from_secs(3));
    assert!(env.response(poll).is_none(), "the worker listed the lease");
}

#[test]
fn run_timeout_applies_despite_heartbeats() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = env.take(worker, 1_000);
    let timeouts = Timeouts { run_ms: Some(3_000), ..Timeouts::default() };
    let task = env.submit_spec(TaskSpec { timeouts, ..task("echo") });
    let first = env.leases(poll).remove(0).lease.token;
    for _ in 0..2 {
        env.advance(Duration::from_secs(1));
        beat(&mut env, worker);
    }
    assert_eq!(env.state(task), TaskState::Leased);
    env.advance(Duration::from_millis(1_100));
    assert_eq!(env.state(task), TaskState::Retrying, "heartbeats do not lengthen a run");
    let late = env.request(Request::Complete(task, first, Payload::default()));
    assert!(matches!(env.response(late), Some(Err(RequestError::Conflict(_)))));
    let view = env.ledger().task(task).expect("a record");
    assert_eq!((view.attempts, view.failures), (1, 0), "the attempt is lost");
}

#[test]
fn polls_never_exceed_worker_slots() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = env.register("echo");
    let tasks: Vec<TaskId> = (0..6).map(|_| env.submit("echo")).collect();
    env.held = Some(Vec::new());
    let take = |max| Request::Take { agent, incarnation, max, wait_ms: 1_000, holding: None };
    for max in [u32::MAX, 0] {
        env.request(take(max));
    }
    env.release();
    env.advance(Duration::from_millis(900));
    assert_eq!(env.ledger().leases_count(agent), 4, "of {} tasks", tasks.len());
}

#[test]
fn oversized_response_becomes_an_error() {
    let mut env = Harness::with_agents(&[]);
    let capabilities: Vec<String> = (0..64).map(|at| format!("{at:0>128}")).collect();
    let capabilities: Vec<&str> = capabilities.iter().map(String::as_str).collect();
    for at in 0..FRAME_BYTES_MAX / (64 * 128) + 1 {
        let spec = worker_spec(&format!("outside-{at}"), &capabilities);
        let spec = AgentSpec { node: NODE, slots: 1, ..spec };
        let reply = env.reply(Request::Register(spec));
        assert!(matches!(reply, Reply::Registered(..)), "{reply:?}");
    }
    let query = AgentQuery { namespace: Some("default".to_owned()), ..AgentQuery::default() };
    let request = Request::FindAgents(query.clone(), Consistency::Stale);
    let here = env.ask(op::find_agents(query, Consistency::Stale)).agents;
    assert!(here.len() > 500, "a local client gets the full reply");

    let operation = Operation::Api(Box::new(request));
    let sent =
        frame::encode(&ControlFrame::Request { id: 9, group: None, operation, timeout_ms: 1_000 });
    let requested = NetworkEvent::Frame { from: NodeId(2), lane: Lane::Control, frame: sent };
    let now = env.now();
    env.kernel.handle(now, Input::Network(requested));
    env.kernel.tick(now);
    let responses = std::iter::from_fn(|| env.kernel.poll_effect()).filter_map(|effect| {
        let Effect::Send(NodeId(2), Lane::Control, sent) = effect else { return None };
        assert!(sent.len() < FRAME_BYTES_MAX, "{} bytes", sent.len());
        let control = frame::decode(&sent).expect("a valid frame");
        if let ControlFrame::Response { id: 9, result } = control { Some(result) } else { None }
    });
    let responses: Vec<_> = responses.collect();
    let [Err(OperationError::Refused(RequestError::Invalid(why)))] = &responses[..] else {
        panic!("one refusal: {}", responses.len());
    };
    assert!(why.contains("narrow the request"), "{why}");
}

#[test]
fn retry_is_on_time_after_leader_with_fast_clock() {
    let mut env = Harness::with_agents(&["echo"]);
    let task = env.submit("echo");
    let token = env.ledger().lease(task).expect("leased at once").token;
    env.lead(false);
    let error = "first attempt".to_owned();
    let fail = quorate_ledger::ShardCommand::Fail { task, token, error, retry: true };
    let ahead = env.now + Duration::from_secs(3_600);
    let entry = quorate_ledger::Command::from(fail).encode(ahead);
    let [applied, _answer] = env.commit(Ticket(0), GroupId::SYSTEM, &entry);
    env.feed(applied);
    assert_eq!(env.ledger().task(task).expect("a record").state, TaskState::Retrying);

    env.lead(true);
    env.advance(Duration::from_secs(2));
    assert_eq!(env.state(task), TaskState::Leased, "the retry is not an hour late");
    let passed = env.ledger().time().since(ahead);
    assert!(passed < Duration::from_secs(2), "ledger time advances at the normal rate: {passed:?}");
    env.submit("echo");
    assert!(env.ledger().time() > ahead, "new entries continue from ledger time");
}

#[test]
fn poll_of_unknown_agent_or_incarnation_fails() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = env.register("echo");
    let unknown = env.take((AgentId(99), incarnation), 4_000);
    assert!(matches!(env.response(unknown), Some(Err(RequestError::NotFound(_)))));
    let future = env.take((agent, Incarnation(7)), 4_000);
    assert!(matches!(env.response(future), Some(Err(RequestError::Conflict(_)))));
}

#[test]
fn poll_without_wait_stays_open_only_for_a_ready_task() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    env.submit("sing");
    let poll = env.take(worker, 0);
    assert_eq!(env.leases(poll), []);

    let task = env.submit("echo");
    env.held = Some(Vec::new());
    let poll = env.take(worker, 0);
    env.advance(Duration::from_millis(300));
    env.release();
    assert_eq!(env.leases(poll)[0].lease.task, task);

    env.submit("echo");
    env.held = Some(Vec::new());
    let poll = env.take(worker, 0);
    env.advance(Duration::from_millis(2_100));
    assert_eq!(env.leases(poll), [], "a stalled log does not hold the poll for long");
}
