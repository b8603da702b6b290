//! HTTP requests to agents: who gets them, back-pressure, and what is repeated.

use quorate_types::deployment::{DeploymentName, DeploymentRequest, DeploymentSpec, Replicas};
use quorate_types::passthrough::{Passthrough, RequestHead, ResponseHead, WINDOW_BYTES};
use quorate_types::worker::{OutputPart, WorkerCallId, WorkerRequest};

use super::*;

fn register(env: &mut Harness, name: &str, passthrough: bool) -> Worker {
    let mut registration = Registration::from(worker_spec(name, &["llm"]));
    registration.options.calls = true;
    registration.profile.passthrough = passthrough;
    env.ask(op::register_with_options(registration))
}

fn start(env: &mut Harness, idempotent: bool) {
    let head = RequestHead::new("POST".to_owned(), "/chat".to_owned(), None, Vec::new());
    let http = Some(Box::new(Passthrough { head, blob: None }));
    let spec = Box::new(CallSpec { deadline_ms: 600_000, idempotent, http, ..call("llm") });
    env.feed(Input::Call { id: CallId(1), spec });
}

fn take(env: &mut Harness, worker: Worker) -> Option<WorkerCallId> {
    let id = env.take(worker, 0);
    let Reply::Work(mut work) = env.await_reply(id) else {
        return None;
    };
    let (id, head) = work.heads.pop()?;
    assert_eq!((id, head.path.as_str()), (work.calls[0].id, "/chat"));
    Some(id)
}

/// Sends these bytes of the body, with a head that has this status.
fn respond(
    env: &mut Harness,
    call: WorkerCallId,
    status: u16,
    bytes: std::ops::Range<u64>,
) -> ApiRequestId {
    let head = Some(ResponseHead::new(status, Vec::new()));
    let part = OutputPart { offset: bytes.start, bytes: bytes.map(|_at| b'x').collect() };
    let is_last = status != 200;
    env.request(Request::Worker(WorkerRequest::CallResponse { call, head, part, is_last }))
}

fn statuses(env: &Harness) -> Vec<u16> {
    let status = |event: &Result<CallEvent, RequestError>| {
        if let Ok(CallEvent::Head { head, .. }) = event { Some(head.status) } else { None }
    };
    env.events.iter().filter_map(status).collect()
}

#[test]
fn agent_that_has_not_opted_in_gets_no_request() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "plain", false);
    start(&mut env, false);
    assert_eq!(take(&mut env, worker), None);
    env.advance(4 * SECOND);
    let [Err(error @ RequestError::Unavailable(_))] = &env.events[..] else {
        panic!("{:?}", env.events)
    };
    assert!(!error.is_in_doubt());
}

#[test]
fn worker_waits_for_a_slow_reader_and_learns_when_it_leaves() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "server", true);
    start(&mut env, false);
    let call = take(&mut env, worker).expect("a request");

    let within = respond(&mut env, call, 200, 0..WINDOW_BYTES);
    assert_eq!(env.response(within), Some(Ok(Reply::Done)));
    let ahead = respond(&mut env, call, 200, WINDOW_BYTES..2 * WINDOW_BYTES);
    assert_eq!(env.response(ahead), None);
    env.feed(Input::CallRead(CallId(1), WINDOW_BYTES));
    assert_eq!(env.response(ahead), Some(Ok(Reply::Done)));
    assert_eq!(statuses(&env), [200]);

    let unread = respond(&mut env, call, 200, 2 * WINDOW_BYTES..3 * WINDOW_BYTES);
    env.feed(Input::CancelCall(CallId(1)));
    assert!(matches!(env.response(unread), Some(Err(RequestError::Conflict(_)))));
}

#[test]
fn server_error_is_retried_only_if_the_request_is_idempotent() {
    for (idempotent, expected) in [(true, 201), (false, 503)] {
        let mut env = Harness::with_agents(&[]);
        let workers = ["a", "b"].map(|name| register(&mut env, name, true));
        start(&mut env, idempotent);
        for status in [503, 201] {
            let calls: Vec<_> = workers.iter().filter_map(|it| take(&mut env, *it)).collect();
            calls.into_iter().for_each(|call| _ = respond(&mut env, call, status, 0..4));
            env.advance(SECOND);
        }
        assert_eq!(statuses(&env), [expected]);
        assert!(matches!(env.events[..], [_, _, Ok(CallEvent::Done { .. })]), "{:?}", env.events);
    }
}

#[test]
fn response_that_has_begun_is_never_repeated() {
    let mut env = Harness::with_agents(&[]);
    let workers = ["a", "b"].map(|name| register(&mut env, name, true));
    start(&mut env, true);
    let call = workers.iter().find_map(|it| take(&mut env, *it)).expect("a request");
    respond(&mut env, call, 200, 0..0);

    let (agent, incarnation) = workers.into_iter().find(|it| it.0 == call.agent).expect("a worker");
    env.reply(Request::Deregister(agent, incarnation));
    env.advance(SECOND);
    assert!(matches!(env.events[..], [Ok(CallEvent::Head { .. }), Err(_)]), "{:?}", env.events);
}

#[test]
fn request_ends_early_if_its_only_worker_has_died_or_lost_it() {
    for was_taken in [false, true] {
        let mut env = Harness::with_agents(&[]);
        let worker = register(&mut env, "server", true);
        take(&mut env, worker);
        start(&mut env, false);
        for _second in 0..30 {
            // The worker goes on polling, and never lists the request.
            if was_taken {
                take(&mut env, worker);
            }
            env.advance(SECOND);
        }
        let [Err(error)] = &env.events[..] else { panic!("{was_taken}: {:?}", env.events) };
        assert_eq!(matches!(error, RequestError::Unavailable(_)), !was_taken, "{error:?}");
    }
}

fn load_of(env: &mut Harness, agent: AgentId) -> LoadSample {
    env.advance(Duration::from_millis(300));
    env.ask(op::agent(agent, Consistency::Stale)).agent.reading.expect("a load sample")
}

#[test]
fn client_error_leaves_a_workers_load_sample_unchanged() {
    let mut env = Harness::with_agents(&[]);
    let worker = register(&mut env, "server", true);
    let mut load_after = |status, took| {
        start(&mut env, false);
        let call = take(&mut env, worker).expect("a request");
        env.advance(took);
        respond(&mut env, call, status, 0..4);
        load_of(&mut env, worker.0)
    };

    let measured = load_after(500, SECOND);
    assert!(measured.latency_us >= 1_000_000 && measured.success_ppm < 1_000_000, "{measured:?}");
    for status in [404, 429] {
        assert_eq!(load_after(status, Duration::ZERO), measured, "{status}");
    }
}

/// A node with one hosted agent that takes HTTP requests.
fn hosting_node() -> (Harness, AgentId) {
    let mut env = Harness::with_agents(&[]);
    env.group(&[1], &[]);
    let mut spec = DeploymentSpec::new(Replicas::Count(1));
    spec.passthrough = true;
    let name = DeploymentName::new("default", "llm");
    let deploy = DeploymentRequest::Deploy(name, Digest::of(b"handler"), Box::new(spec));
    env.reply(Request::Deployment(deploy));
    env.advance(SECOND);

    let agent = env.ledger().agents().next().expect("a replica").id;
    (env, agent)
}

#[test]
fn hosted_agent_gets_a_streamed_body_whole() {
    let (mut env, _agent) = hosting_node();
    let body: Bytes = (0..=250).cycle().take(2 << 20).collect();
    let mut head = RequestHead::new("POST".to_owned(), "/chat".to_owned(), None, Vec::new());
    head.streamed_bytes = Some(2 << 20);
    let http = Some(Box::new(Passthrough { head, blob: None }));
    let spec = Box::new(CallSpec { deadline_ms: 600_000, body: body.clone(), http, ..call("llm") });
    env.feed(Input::Call { id: CallId(1), spec });
    env.advance(SECOND);

    assert_eq!(env.work.len(), 1, "{:?}", env.events);
    assert!(env.work[0].1.input == Payload::Inline(body), "other bytes arrived");
}

#[test]
fn client_error_leaves_a_hosted_agents_load_sample_unchanged() {
    let (mut env, agent) = hosting_node();
    let mut load_after = |status, took| {
        start(&mut env, false);
        env.advance(took);
        let work = env.work.last().expect("a request").0;
        env.feed(Input::WorkUpdate(work, AgentUpdate::Head(ResponseHead::new(status, Vec::new()))));
        env.finish_last(Ok(Payload::default()));
        load_of(&mut env, agent)
    };

    let measured = load_after(200, SECOND);
    assert!(measured.latency_us > 0, "{measured:?}");
    assert_eq!(load_after(429, Duration::from_millis(1)), measured);
}

#[test]
fn load_does_not_count_the_calls_of_a_replaced_worker() {
    let mut env = Harness::with_agents(&[]);
    let old = register(&mut env, "server", true);
    start(&mut env, false);
    take(&mut env, old).expect("a request");
    assert_eq!(load_of(&mut env, old.0).in_flight, 1);

    let new = register(&mut env, "server", true);
    assert_eq!(new.0, old.0);
    assert_eq!(load_of(&mut env, new.0).in_flight, 0);

    start(&mut env, false);
    assert_eq!(load_of(&mut env, new.0).in_flight, 1);
}
