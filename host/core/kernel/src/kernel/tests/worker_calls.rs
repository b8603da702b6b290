//! Calls to external workers: delivery, replies, limits, cancellation and dead workers.

use quorate_types::LoadSample;
use quorate_types::agent::AgentOptions;
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::worker::{OutputPart, Work, WorkPoll, WorkerCall, WorkerCallId, WorkerRequest};

use super::*;
use crate::frame::{CallFrame, CallUpdate, Pull, RelayFrame, Sighting};

const PEER: NodeId = NodeId(2);

fn register(env: &mut Harness, name: &str, slots: u32) -> Worker {
    let spec = AgentSpec { slots, ..worker_spec(name, &["echo"]) };
    let options = AgentOptions { calls: true, ..AgentOptions::default() };
    env.ask(op::register_with_options(Registration { options, ..spec.into() }))
}

fn start(env: &mut Harness, id: u64, idempotent: bool) {
    let spec = CallSpec { deadline_ms: 60_000, idempotent, ..call("echo") };
    env.feed(Input::Call { id: CallId(id), spec: Box::new(spec) });
}

fn poll(env: &mut Harness, (agent, incarnation): Worker, running: &[WorkerCallId]) -> ApiRequestId {
    let running = running.to_vec();
    let poll = WorkPoll { running, ..WorkPoll::new(agent, incarnation, 16, 3_000) };
    env.request(Request::Worker(WorkerRequest::Poll(poll)))
}

fn work(env: &mut Harness, id: ApiRequestId) -> Work {
    let reply = env.response(id).expect("answered").expect("not refused");
    let Reply::Work(work) = reply else { panic!("{reply:?}") };
    work
}

/// Polls through the original route, without waiting.
fn take_one(env: &mut Harness, worker: Worker) -> WorkerCall {
    let id = env.take(worker, 0);
    work(env, id).calls.pop().expect("a call")
}

fn answer(env: &mut Harness, id: WorkerCallId, result: AttemptResult) -> Result<(), RequestError> {
    env.ask(op::report(WorkerRequest::Reply(vec![(id, result)]))).remove(0)
}

fn is_refused(env: &mut Harness, id: WorkerCallId) -> bool {
    matches!(answer(env, id, Ok(Payload::default())), Err(RequestError::Conflict(_)))
}

fn failure(retry: bool) -> AttemptResult {
    Err(AttemptFailure { error: "broken".to_owned(), retry })
}

fn from_peer(env: &mut Harness, frame: &CallFrame) -> Vec<CallFrame> {
    let frame = frame::encode(frame);
    env.feed(Input::Network(NetworkEvent::Frame { from: PEER, lane: Lane::Call, frame }));
    let sent = env.sent.drain(..).filter(|(_to, lane, _frame)| *lane == Lane::Call);
    sent.map(|(_to, _lane, frame)| frame::decode(&frame).expect("a call frame")).collect()
}

#[test]
fn reply_reaches_the_caller_once_and_without_the_log() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 1);
    let before = env.index(GroupId::SYSTEM);
    start(&mut env, 1, false);
    env.advance(5 * SECOND);
    let call = take_one(&mut env, worker);
    assert_eq!((&call.input, call.deadline_ms), (&Payload::Inline("ask".into()), 55_000));

    assert!(is_refused(&mut env, WorkerCallId { nonce: call.id.nonce ^ 2, ..call.id }));
    assert!(is_refused(&mut env, WorkerCallId { agent: AgentId(99), ..call.id }));
    assert_eq!(answer(&mut env, call.id, Ok(Payload::Inline("reply".into()))), Ok(()));
    assert!(is_refused(&mut env, call.id), "a repeated reply");
    assert_eq!(env.events[0], Ok(CallEvent::Chunk("reply".into())));
    assert!(
        matches!(env.events[1..], [Ok(CallEvent::Done { agent, attempts: 1, .. })] if agent == worker.0)
    );
    assert_eq!(env.index(GroupId::SYSTEM), before);
}

#[test]
fn slots_limit_the_running_and_the_queued_calls() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 2);
    let start = |env: &mut Harness, id| {
        let (spec, (agent, incarnation)) = (Box::new(call("echo")), worker);
        let (call, timeout_ms) = (CallId(id), 60_000);
        from_peer(env, &CallFrame::Start { call, attempt: 1, agent, incarnation, timeout_ms, spec })
    };
    assert!((0..8).all(|id| start(&mut env, id).is_empty()), "two run and six wait");
    assert!(matches!(start(&mut env, 8)[..], [CallFrame::Update { update: CallUpdate::Busy, .. }]));
    let first = poll(&mut env, worker, &[]);
    let running = work(&mut env, first).calls;
    assert_eq!(running.len(), 2);
    let second = poll(&mut env, worker, &[]);
    assert!(env.response(second).is_none(), "no slot is free");
    assert_eq!(answer(&mut env, running[0].id, Ok(Payload::default())), Ok(()));
    assert_eq!(work(&mut env, second).calls.len(), 1);
}

#[test]
fn cancelled_and_expired_calls_end_the_poll_and_refuse_replies() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 1);
    start(&mut env, 1, false);
    start(&mut env, 2, false);
    let first = take_one(&mut env, worker).id;
    env.feed(Input::CancelCall(CallId(2)));
    let watching = poll(&mut env, worker, &[first]);
    assert!(env.response(watching).is_none());
    env.feed(Input::CancelCall(CallId(1)));
    assert_eq!(work(&mut env, watching), Work { cancelled: vec![first], ..Work::default() });
    assert!(is_refused(&mut env, first));

    let spec = Box::new(CallSpec { idempotent: false, ..call("echo") });
    env.feed(Input::Call { id: CallId(3), spec });
    let late = take_one(&mut env, worker).id;
    env.advance(SECOND);
    assert!(matches!(&env.events[..], [Err(error)] if error.is_in_doubt()), "{:?}", env.events);
    assert!(is_refused(&mut env, late));
}

#[test]
fn failure_policy_retries_only_what_is_safe_and_retryable() {
    for (idempotent, retry, is_retried) in
        [(true, true, true), (true, false, false), (false, true, false)]
    {
        let mut env = Harness::with_agents(&[]);
        let worker = register(&mut env, "w", 1);
        start(&mut env, 1, idempotent);
        let first = take_one(&mut env, worker).id;
        assert_eq!(answer(&mut env, first, failure(retry)), Ok(()));
        env.advance(SECOND);
        if is_retried {
            assert_eq!(take_one(&mut env, worker).attempt, 2);
            assert!(is_refused(&mut env, first), "each attempt has its own id");
        } else {
            assert_eq!(env.events, [Err(RequestError::Agent("broken".to_owned()))]);
        }
    }
}

/// Keeps a worker polling for this long, and returns the calls that it gets.
fn serve(env: &mut Harness, worker: Worker, seconds: u32) -> Vec<WorkerCall> {
    let mut calls = Vec::new();
    for _ in 0..seconds {
        env.advance(SECOND);
        let id = env.take(worker, 0);
        env.advance(Duration::from_millis(20));
        calls.extend(work(env, id).calls);
    }
    calls
}

#[test]
fn calls_leave_a_dead_worker_unless_they_may_have_run() {
    let mut env = Harness::with_agents(&[]);
    let dead = register(&mut env, "dead", 2);
    for (id, idempotent) in [(1, false), (2, true), (3, false)] {
        start(&mut env, id, idempotent);
    }
    let taken = poll(&mut env, dead, &[]);
    let taken = work(&mut env, taken).calls;
    let live = register(&mut env, "live", 4);
    let moved = serve(&mut env, live, 20);
    assert_eq!(moved.len(), 2, "the idempotent call and the queued one: {moved:?}");
    assert!(env.events.is_empty(), "{:?}", env.events);
    assert!(is_refused(&mut env, taken[1].id), "that attempt has ended");

    env.reply(Request::Deregister(dead.0, dead.1));
    assert!(is_refused(&mut env, taken[0].id), "the worker is fenced");
    env.advance(SECOND);
    assert!(
        matches!(&env.events[..], [Err(RequestError::Agent(why))] if why.contains("may have run")),
        "{:?}",
        env.events
    );
}

#[test]
fn worker_that_does_not_poll_is_passed_over() {
    let mut env = Harness::with_agents(&[]);
    register(&mut env, "absent", 4);
    start(&mut env, 1, false);
    let live = register(&mut env, "live", 4);
    assert_eq!(serve(&mut env, live, 3).len(), 1);
}

#[test]
fn another_node_pulls_calls_and_returns_those_that_missed_their_poll() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 1);
    let pull =
        Pull { poll: 7, worker, max: 1, running: Vec::new(), confirm: true, feeds_stream: false };
    let handed = |frames: Vec<CallFrame>| match &frames[..] {
        [CallFrame::Relay(RelayFrame::Hand { poll: 7, calls, .. })] => calls.clone(),
        other => panic!("{other:?}"),
    };
    let pull = CallFrame::Relay(RelayFrame::Pull(pull));
    assert_eq!(handed(from_peer(&mut env, &pull)), [], "a short poll learns that nothing waits");
    from_peer(&mut env, &CallFrame::Relay(RelayFrame::Withdraw(7, worker)));
    start(&mut env, 1, false);
    let calls = handed(from_peer(&mut env, &pull));
    let id = calls[0].id;
    from_peer(&mut env, &CallFrame::Relay(RelayFrame::Return(vec![id])));
    assert_eq!(take_one(&mut env, worker).id, id);

    let late = RelayFrame::Hand {
        poll: 7,
        calls,
        cancelled: Vec::new(),
        heads: Vec::new(),
        broadcasts: Vec::new(),
    };
    let sent = from_peer(&mut env, &CallFrame::Relay(late));
    assert!(matches!(&sent[..], [CallFrame::Relay(RelayFrame::Return(ids))] if *ids == [id]));
}

#[test]
fn steady_calls_do_not_starve_tasks() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 1);
    env.submit("echo");
    (1..=3).for_each(|id| start(&mut env, id, false));
    let (mut leases, mut calls) = (0, 0);
    for _ in 0..3 {
        let id = poll(&mut env, worker, &[]);
        env.advance(Duration::from_millis(100));
        let work = work(&mut env, id);
        (leases, calls) = (leases + work.leases.len(), calls + work.calls.len());
        for call in work.calls {
            assert_eq!(answer(&mut env, call.id, Ok(Payload::default())), Ok(()));
        }
    }
    assert_eq!((leases, calls), (1, 2));
}

#[test]
fn load_is_measured_unless_the_worker_reports_it() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 2);
    let load_after_call = |env: &mut Harness, id| {
        start(env, id, false);
        env.advance(Duration::from_millis(300));
        let detail = env.ask(op::agent(worker.0, Consistency::Stale));
        detail.agent.reading.expect("a load sample").load
    };
    assert_eq!(load_after_call(&mut env, 1), 5);
    let own = LoadSample { load: 9, ..LoadSample::default() };
    env.reply(Request::Heartbeat(worker.0, worker.1, Some(own)));
    assert_eq!(load_after_call(&mut env, 2), 9);
}

fn newest_with_call() -> (Harness, Worker, WorkerCallId) {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 1);
    start(&mut env, 1, false);
    let call = take_one(&mut env, worker).id;
    (env, worker, call)
}

fn part(call: WorkerCallId, offset: u64, text: &'static str, is_last: bool) -> Request {
    let part = OutputPart { offset, bytes: text.into() };
    Request::Worker(WorkerRequest::CallOutput { call, part, is_last })
}

fn defer(call: WorkerCallId, delay_ms: u64) -> Request {
    Request::Worker(WorkerRequest::DeferCall { call, delay_ms, reason: "busy".to_owned() })
}

#[test]
fn streamed_reply_arrives_early_and_has_no_byte_twice() {
    let (mut env, _worker, call) = newest_with_call();
    env.reply(part(call, 0, "one ", false));
    assert_eq!(env.events, [Ok(CallEvent::Chunk("one ".into()))]);
    env.reply(part(call, 0, "one ", false));
    for wrong in [part(call, 5, "gap", false), part(call, 0, "on", true)] {
        assert!(matches!(env.error(wrong), RequestError::Invalid(_)));
    }
    env.reply(part(call, 0, "one two", true));
    assert_eq!(env.events[1], Ok(CallEvent::Chunk("two".into())));
    assert!(matches!(env.events[2..], [Ok(CallEvent::Done { attempts: 1, .. })]));
    assert!(matches!(env.error(part(call, 7, "late", false)), RequestError::Conflict(_)));
}

#[test]
fn deferred_call_frees_its_slot_and_returns_after_its_delay() {
    let (mut env, worker, first) = newest_with_call();
    start(&mut env, 2, false);
    env.reply(defer(first, 2_000));
    let second = take_one(&mut env, worker).id;
    assert_eq!(answer(&mut env, second, Ok(Payload::default())), Ok(()));
    let waiting = poll(&mut env, worker, &[]);
    env.advance(SECOND * 19 / 10);
    assert!(env.response(waiting).is_none());
    env.advance(SECOND / 5);
    let again = work(&mut env, waiting).calls[0].id;
    assert!(is_refused(&mut env, first));
    assert_eq!(answer(&mut env, again, Ok(Payload::default())), Ok(()));
    assert!(matches!(env.events[..], [Ok(CallEvent::Done { .. }), Ok(CallEvent::Done { .. })]));
}

#[test]
fn call_that_is_deferred_again_and_again_waits_longer() {
    let (mut env, worker, mut call) = newest_with_call();
    for wait_ms in [20, 40, 80, 160, 320, 640, 640] {
        env.reply(defer(call, 1));
        let waiting = poll(&mut env, worker, &[]);
        env.advance(Duration::from_millis(wait_ms - 1));
        assert!(env.response(waiting).is_none(), "{wait_ms} ms");
        env.advance(SECOND / 5);
        call = work(&mut env, waiting).calls[0].id;
    }
}

#[test]
fn streamed_reply_fails_before_its_deadline_when_the_worker_is_down() {
    let (mut env, _worker, call) = newest_with_call();
    env.reply(part(call, 0, "one", false));
    env.advance(50 * SECOND);
    let error = env.events[1].clone().expect_err("the call fails").to_string();
    assert!(error.contains("stopped responding during the call"), "{error}");
}

#[test]
fn call_that_cannot_be_deferred_ends_at_once() {
    let (mut env, _worker, call) = newest_with_call();
    env.reply(defer(call, 3_600_000));
    let error = env.events[0].clone().expect_err("the call fails").to_string();
    assert!(error.contains("3600000 ms (busy), but the deadline is earlier"), "{error}");

    let (mut env, _worker, call) = newest_with_call();
    env.reply(part(call, 0, "one", false));
    env.reply(defer(call, 10));
    let error = env.events[1].clone().expect_err("the call fails").to_string();
    assert!(error.contains("(busy), but part of its reply was already sent"), "{error}");
}

#[test]
fn calls_pass_over_a_worker_that_polls_only_for_leases() {
    let mut env = Harness::with_agents(&[]);
    let (stuck, free) = (register(&mut env, "stuck", 1), register(&mut env, "free", 4));
    let only_leases = WorkPoll { max_calls: Some(0), ..WorkPoll::new(stuck.0, stuck.1, 1, 3_000) };
    let only_leases = env.request(Request::Worker(WorkerRequest::Poll(only_leases)));
    (1..=4).for_each(|id| start(&mut env, id, false));
    let taking = poll(&mut env, free, &[]);
    assert_eq!(work(&mut env, taking).calls.len(), 4);
    assert!(env.response(only_leases).is_none());
}

/// Opens the poll of a draining worker.
fn poll_for_nothing(env: &mut Harness, (agent, incarnation): Worker) -> ApiRequestId {
    let poll = WorkPoll::new(agent, incarnation, 16, 30_000);
    let poll = WorkPoll { max_leases: Some(0), max_calls: Some(0), ..poll };
    env.request(Request::Worker(WorkerRequest::Poll(poll)))
}

#[test]
fn draining_worker_attracts_no_calls_and_gives_up_its_queue() {
    let mut env = Harness::with_agents(&[]);
    let draining = register(&mut env, "draining", 16);
    start(&mut env, 1, false);
    let running = take_one(&mut env, draining);
    start(&mut env, 2, false);
    let free = register(&mut env, "free", 16);

    poll_for_nothing(&mut env, draining);
    assert_eq!(take_one(&mut env, free).attempt, 2, "the queued call moves");

    env.advance(5 * SECOND);
    let taking = poll(&mut env, free, &[]);
    start(&mut env, 3, false);
    let mut calls = work(&mut env, taking).calls;
    (4..=10).for_each(|id| start(&mut env, id, false));
    let taking = poll(&mut env, free, &[]);
    calls.extend(work(&mut env, taking).calls);
    let attempts: Vec<_> = calls.iter().map(|call| call.attempt).collect();
    assert_eq!(attempts, [1; 8], "the router never picks the draining worker");

    assert_eq!(answer(&mut env, running.id, Ok(Payload::default())), Ok(()));
}

#[test]
fn draining_worker_refuses_a_router_that_has_not_heard_of_it() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = register(&mut env, "draining", 4);
    poll_for_nothing(&mut env, (agent, incarnation));

    let spec = Box::new(call("echo"));
    let call = CallId(1);
    let start = CallFrame::Start { call, attempt: 3, agent, incarnation, timeout_ms: 60_000, spec };
    let answers = from_peer(&mut env, &start);
    assert!(matches!(answers[..], [CallFrame::Update { update: CallUpdate::Busy, .. }]));
}

#[test]
fn paused_worker_gets_calls_once_it_asks_for_work_again() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 1);
    let paused = poll_for_nothing(&mut env, worker);
    start(&mut env, 1, false);
    env.feed(Input::CancelRequest(paused));

    let taking = poll(&mut env, worker, &[]);
    env.advance(SECOND / 4);
    assert_eq!(work(&mut env, taking).calls.len(), 1);
}

#[test]
fn pause_is_reported_to_peers_and_ends_unless_it_is_repeated() {
    let reports_pause = |env: &mut Harness| {
        let is_pause = |frame: &_| matches!(frame, ControlFrame::Seen(all) if all[0].is_paused);
        env.take_frames().iter().any(is_pause)
    };
    let mut env = Harness::with_agents(&[]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    let (agent, incarnation) = register(&mut env, "w", 1);

    let sighting = Sighting { agent, incarnation, ago_ms: 0, at: env.now, is_paused: true };
    env.control(PEER, &ControlFrame::Seen(vec![sighting]));
    start(&mut env, 1, false);
    env.advance(3 * SECOND);
    assert!(!reports_pause(&mut env), "only the node with the poll reports");
    let call = take_one(&mut env, (agent, incarnation));
    assert_eq!(call.attempt, 1, "the call has waited at its router");

    poll_for_nothing(&mut env, (agent, incarnation));
    env.advance(SECOND / 20);
    assert!(reports_pause(&mut env));
}

#[test]
fn stopping_node_notes_the_pause_of_a_worker_whose_poll_it_refuses() {
    let mut env = Harness::with_agents(&[]);
    let worker @ (agent, _incarnation) = register(&mut env, "w", 1);
    env.feed(Input::Stopping);

    let refused = poll_for_nothing(&mut env, worker);
    assert!(matches!(env.response(refused), Some(Err(RequestError::Unavailable(_)))));

    let reply = env.reply(Request::AgentRouting(vec![agent]));
    assert!(matches!(&reply, Reply::AgentRouting(all) if all[&agent].paused), "{reply:?}");
}

#[test]
fn new_credits_end_a_pause_at_once() {
    let mut env = Harness::with_agents(&[]);
    let worker @ (agent, incarnation) = register(&mut env, "w", 1);
    poll_for_nothing(&mut env, worker);

    let mut credits = WorkPoll { is_standing: true, ..WorkPoll::new(agent, incarnation, 1, 500) };
    credits.holding = Some(Vec::new());
    let credits = env.request(Request::Worker(WorkerRequest::Poll(credits)));
    start(&mut env, 1, false);
    assert_eq!(work(&mut env, credits).calls.len(), 1);
}

#[test]
fn drain_ends_the_polls_that_can_take_calls() {
    let mut env = Harness::with_agents(&[]);
    let worker @ (agent, incarnation) = register(&mut env, "w", 4);
    let earlier = poll(&mut env, worker, &[]);

    let paused = poll_for_nothing(&mut env, worker);
    assert_eq!(work(&mut env, earlier), Work::default());

    // The node polls for standing credits by itself, so that poll does not end the pause.
    let standing = WorkPoll { is_standing: true, ..WorkPoll::new(agent, incarnation, 4, 500) };
    let standing = env.request(Request::Worker(WorkerRequest::Poll(standing)));
    start(&mut env, 1, false);
    assert_eq!(work(&mut env, standing), Work::default());
    assert!(env.response(paused).is_none());

    let reply = env.reply(Request::AgentRouting(vec![agent]));
    assert!(matches!(&reply, Reply::AgentRouting(all) if all[&agent].paused), "{reply:?}");
}

#[test]
fn only_the_node_that_holds_a_call_cancels_it() {
    let mut env = Harness::with_agents(&[]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    let worker = register(&mut env, "w", 1);
    let elsewhere = WorkerCallId { node: PEER, agent: worker.0, nonce: 2 };

    let open = poll(&mut env, worker, &[elsewhere]);
    start(&mut env, 1, false);
    assert!(env.response(open).is_none(), "the call runs on, and takes the only slot");

    let (_to, _lane, asked) = env.sent.iter().find(|sent| sent.1 == Lane::Call).expect("a frame");
    let Ok(CallFrame::Relay(RelayFrame::Pull(Pull { poll, max: 0, .. }))) = frame::decode(asked)
    else {
        panic!("the call's node must be asked");
    };
    let cancelled = vec![elsewhere];
    let answer = RelayFrame::Hand {
        poll,
        calls: Vec::new(),
        cancelled,
        heads: Vec::new(),
        broadcasts: Vec::new(),
    };
    from_peer(&mut env, &CallFrame::Relay(answer));
    assert_eq!(work(&mut env, open).cancelled, [elsewhere]);
}

#[test]
fn full_worker_gives_a_node_whose_calls_have_waited_an_equal_share() {
    let mut env = Harness::with_agents(&[]);
    let (agent, incarnation) = register(&mut env, "w", 1);
    (1..=10).for_each(|id| start(&mut env, id, false));

    let mut is_taken = |id, waited_ms: u64| {
        let spec = Box::new(CallSpec { deadline_ms: 60_000, ..call("echo") });
        let timeout_ms = 60_000 - waited_ms;
        let start =
            CallFrame::Start { call: CallId(id), attempt: 1, agent, incarnation, timeout_ms, spec };
        from_peer(&mut env, &start).is_empty()
    };
    assert!(!is_taken(1, 0), "a new call tries the other agents first");
    assert_eq!([2, 3, 4].map(|id| is_taken(id, 500)), [true, true, false]);
}

#[test]
fn workers_own_reply_does_not_end_its_poll() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "w", 2);
    start(&mut env, 1, false);
    let first = take_one(&mut env, worker).id;
    answer(&mut env, first, Ok(Payload::default())).expect("accepted");

    let next = poll(&mut env, worker, &[first]);
    assert!(env.response(next).is_none());
    start(&mut env, 2, false);
    let work = work(&mut env, next);
    assert_eq!((work.calls.len(), work.cancelled), (1, vec![first]));
}
