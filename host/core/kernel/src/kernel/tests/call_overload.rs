//! More calls than the agents can answer before their deadlines.

use std::collections::BTreeSet;

use quorate_types::agent::AgentOptions;
use quorate_types::worker::{WorkerCallId, WorkerRequest};

use super::*;

const STEP_MS: u64 = 5;
const DEADLINE_MS: u64 = 1_800;

/// An external worker with four slots, which polls all the time.
struct Worker {
    agent: (AgentId, Incarnation),
    call_time: Duration,
    poll: Option<ApiRequestId>,
    running: Vec<(Time, WorkerCallId, Payload)>,
}

struct Pool {
    env: Harness,
    workers: Vec<Worker>,
    sent: u64,
    started: usize,
    /// The numbers of the calls whose replies were in time.
    answered: BTreeSet<u64>,
}

fn start_call(env: &mut Harness, number: u64) {
    let body = number.to_string().into();
    let spec = CallSpec { body, deadline_ms: DEADLINE_MS, idempotent: false, ..call("echo") };
    let spec = Box::new(CallSpec { trace: TraceId::default(), ..spec });
    env.feed(Input::Call { id: CallId(number), spec });
}

fn number_of(input: &Payload) -> u64 {
    let Payload::Inline(body) = input else { panic!("{input:?}") };
    String::from_utf8_lossy(body).parse().expect("a number")
}

fn errors(env: &Harness) -> Vec<&RequestError> {
    env.events.iter().filter_map(|event| event.as_ref().err()).collect()
}

impl Pool {
    fn new(call_times_ms: &[u64]) -> Self {
        let mut env = Harness::with_agents(&[]);
        let register = |(nth, ms): (usize, &u64)| {
            let options = AgentOptions { calls: true, ..AgentOptions::default() };
            let spec = worker_spec(&format!("w{nth}"), &["echo"]);
            let (agent, incarnation) =
                env.ask(op::register_with_options(Registration { options, ..spec.into() }));
            let (agent, call_time) = ((agent, incarnation), Duration::from_millis(*ms));
            Worker { agent, call_time, poll: None, running: Vec::new() }
        };
        let workers = call_times_ms.iter().enumerate().map(register).collect();
        Self { env, workers, sent: 0, started: 0, answered: BTreeSet::new() }
    }

    fn offer(&mut self, per_second: u64, seconds: u64) {
        let first = self.sent;
        for step in 1..=seconds * 1_000 / STEP_MS {
            while self.sent - first < per_second * step * STEP_MS / 1_000 {
                self.sent += 1;
                start_call(&mut self.env, self.sent);
            }
            (0..self.workers.len()).for_each(|worker| self.serve(worker));
            self.env.advance(Duration::from_millis(STEP_MS));
        }
    }

    fn serve(&mut self, worker: usize) {
        let (env, worker) = (&mut self.env, &mut self.workers[worker]);
        let now = env.now;
        for (_end, id, input) in worker.running.extract_if(.., |(end, ..)| *end <= now) {
            let replies = vec![(id, Ok(Payload::default()))];
            let reply = env.reply(Request::Worker(WorkerRequest::Reply(replies)));
            if reply == Reply::Reported(vec![Ok(())]) {
                self.answered.insert(number_of(&input));
            }
        }
        loop {
            let poll = *worker.poll.get_or_insert_with(|| env.take(worker.agent, 1_000));
            let Some(reply) = env.response(poll) else { return };
            worker.poll = None;
            let Ok(Reply::Work(work)) = reply else { return };
            self.started += work.calls.len();
            let end = now + worker.call_time;
            worker.running.extend(work.calls.into_iter().map(|call| (end, call.id, call.input)));
        }
    }
}

#[test]
fn burst_of_calls_ejects_no_worker_and_leaves_no_failures_behind() {
    let mut pool = Pool::new(&[500, 500]);
    pool.offer(32, 8);
    let (burst, answered_in_burst) = (pool.sent, pool.answered.len());
    pool.offer(12, 6);
    pool.offer(0, 2);
    let answered_later = pool.answered.range(burst + 1..).count();
    let ejections = pool.env.kernel.failures.counts().breakers_opened;
    assert_eq!((ejections, answered_later), (0, 72), "{answered_in_burst} in the burst");
    assert!(answered_in_burst >= 116, "{answered_in_burst} of a possible 120");
    assert_eq!(pool.started, pool.answered.len(), "every call that starts is in time");
    let errors = errors(&pool.env);
    assert_eq!(errors.len() + pool.answered.len(), 256 + 72);
    assert!(errors.iter().all(|error| matches!(error, RequestError::Busy { .. })), "{errors:?}");
}

#[test]
fn worker_that_hangs_is_still_ejected_during_a_burst() {
    let mut pool = Pool::new(&[500, 600_000]);
    pool.offer(32, 20);
    let ejected: Vec<_> = pool.env.kernel.failures.ejected().collect();
    assert_eq!(ejected, [pool.workers[1].agent.0]);
}

#[test]
fn timeout_counts_against_a_worker_only_if_the_call_did_not_wait() {
    let mut pool = Pool::new(&[1_000]);
    pool.offer(4, 1);
    pool.offer(0, 1);
    // Four calls take the slots for 300 ms. Two more wait for them, and then take too long.
    pool.workers[0].call_time = Duration::from_millis(300);
    (5..=10).for_each(|number| start_call(&mut pool.env, number));
    pool.serve(0);
    pool.workers[0].call_time = Duration::from_millis(1_600);
    pool.offer(0, 3);
    assert_eq!((pool.started, errors(&pool.env).len()), (10, 2));
    assert_eq!(pool.env.kernel.failures.counts().decisions, 0);

    pool.workers[0].call_time = Duration::from_millis(1_900);
    start_call(&mut pool.env, 11);
    pool.offer(0, 3);
    assert_eq!(pool.env.kernel.failures.counts().decisions, 1);
}

#[test]
fn hosted_agent_gets_no_call_that_would_start_too_late() {
    let mut env = Harness::with_agents(&["echo"]);
    let finish = |env: &mut Harness, ms| {
        env.advance(Duration::from_millis(ms));
        let (work, _order) = env.work.remove(0);
        env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    };
    start_call(&mut env, 1);
    finish(&mut env, 800);
    (2..=3).for_each(|number| start_call(&mut env, number));
    env.queue_work = true;
    (4..=5).for_each(|number| start_call(&mut env, number));
    let limits: Vec<_> = env.work.iter().map(|(_work, order)| order.start_within).collect();
    assert_eq!(limits, [None, None, Some(Duration::from_millis(800))], "the agent has two slots");
    assert!(matches!(errors(&env)[..], [RequestError::Busy { .. }]), "{:?}", env.events);

    finish(&mut env, 700);
    finish(&mut env, 0);
    env.feed(Input::WorkUpdate(env.work[0].0, AgentUpdate::Started));
    env.advance(2 * SECOND);
    assert!(matches!(errors(&env)[..], [_, RequestError::Timeout(_)]), "{:?}", env.events);
    assert_eq!(env.kernel.failures.counts().decisions, 0, "the call had waited");
}
